//! Whether the disk is large enough for the logs of a full cache.
//!
//! A log gets shorter by a checkpoint, which needs room itself (ADR 7). On a disk that is too small
//! a node runs well until its stores have filled, and then its writes wait for an operator. This is
//! told at the start instead. It is no reason not to start: the stores may never fill.

use std::fs;
use std::path::Path;

/// Times what the stores may hold: the three and a half of ADR 7, rounded up.
const STORE_FACTOR: u64 = 4;
/// The same where a core holds one shard. A restart leaves its checkpoint half written, and of no
/// use: that is all its store once more, where others lose that of one shard among many.
const LONE_STORE_FACTOR: u64 = 5;
/// Segments that a core takes beside that.
const SEGMENTS_PER_CORE: u64 = 5;

/// A disk that is too small, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// What is free, and what the logs have already.
    pub room_bytes: u64,
    /// What they may come to.
    pub needed_bytes: u64,
}

/// What is missing for the logs in `directories`, one for each core and all on one disk, when the
/// stores of `shards` shards hold `memory_bytes`. `None` if nothing is, or the disk does not tell.
pub fn shortfall(
    directories: &[&Path],
    shards: u64,
    memory_bytes: u64,
    segment_bytes: u64,
) -> Option<Shortfall> {
    let disk = rustix::fs::statvfs(*directories.first()?).ok()?;
    let taken_bytes = directories.iter().map(|directory| file_bytes(directory)).sum();
    let room_bytes = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_add(taken_bytes);
    let beside_bytes = directories.len() as u64 * SEGMENTS_PER_CORE * segment_bytes;
    let factor =
        if shards < 2 * directories.len() as u64 { LONE_STORE_FACTOR } else { STORE_FACTOR };
    let needed_bytes = memory_bytes.saturating_mul(factor).saturating_add(beside_bytes);
    (room_bytes < needed_bytes).then_some(Shortfall { room_bytes, needed_bytes })
}

fn file_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Others use the disk meanwhile, so the sizes are far apart; the file has no blocks.
    #[test]
    fn what_the_logs_have_already_counts_as_room() {
        const TEBIBYTE: u64 = 1 << 40;
        let directory = tempfile::tempdir().expect("a directory");
        let directories = [directory.path()];
        assert_eq!(shortfall(&directories, 2, 1, 1), None);
        let free_bytes = shortfall(&directories, 2, u64::MAX, 1).expect("too much").room_bytes;
        let memory_bytes = (free_bytes + TEBIBYTE) / 4;
        let missing = shortfall(&directories, 2, memory_bytes, 100).expect("too much");
        assert_eq!(missing.needed_bytes, 4 * memory_bytes + 500);
        let missing = shortfall(&directories, 1, memory_bytes, 100).expect("too much");
        assert_eq!(missing.needed_bytes, 5 * memory_bytes + 500);
        let segment = fs::File::create(directory.path().join("segment")).expect("a file");
        segment.set_len(2 * TEBIBYTE).expect("a length");
        assert_eq!(shortfall(&directories, 2, memory_bytes, 100), None);
    }
}
