//! The files of one core's log, created, recycled and removed by calls that block.
//!
//! A segment is `<number>-<bytes>.log`; the length in the name tells a file that was cut short. A
//! file becomes one in three steps: it is made under a name of its own, with all its [`Blocks`]; it
//! is synced; it is renamed to its number, and the directory is synced. A released segment becomes
//! a spare by a rename, and a later segment by another, without being filled: its old content does
//! no harm, because every frame names its segment.
//!
//! Invariants: segments are removed in the order of their numbers, so that what a crash leaves of a
//! file system with a journal is the end of the log, and never one with a hole. Not more spares are
//! kept than segments are in use (at least [`SPARES_MIN`]).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use shards::wal::BLOCK_BYTES;

use super::file::open_direct;
use super::{number_in, sync_directory};

/// The file that is being made. Its name is none of a spare, since those may be removed.
const INCOMPLETE: &str = "next.incomplete";
/// Spares that are kept however small the log is.
const SPARES_MIN: usize = 2;
/// Zeroes are written in pieces of this size, in bytes.
const FILL_BYTES: usize = 256 << 10;
/// After each piece the disk is left to others for so many times as long as that took, at most for
/// [`FILL_PAUSE_MAX`].
const FILL_PAUSE: u32 = 2;
/// See [`FILL_PAUSE`].
const FILL_PAUSE_MAX: Duration = Duration::from_millis(2);

/// What is done to the blocks of a new file. Either way they are its own, and read as zeroes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// They are written once, so that a later write changes nothing but them.
    Filled,
    /// They are only set aside. Each later write has the file system note that they are in use.
    Reserved,
}

/// The files of one core's log.
#[derive(Debug)]
pub struct SegmentFiles {
    directory: PathBuf,
    /// Length of new segments, in bytes.
    segment_bytes: u64,
    /// Segments by number.
    segments: BTreeMap<u64, SegmentName>,
    /// Spares, all of `segment_bytes`.
    spares: Vec<PathBuf>,
    /// Number in the name of the next spare.
    next_spare: u64,
}

/// A segment as its name tells.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// Its number.
    pub number: u64,
    /// The length it was made with, in bytes.
    pub bytes: u64,
    /// Where it is.
    pub path: PathBuf,
}

impl SegmentName {
    fn new(directory: &Path, number: u64, bytes: u64) -> Self {
        let path = directory.join(format!("{number:010}-{bytes}.log"));
        SegmentName { number, bytes, path }
    }

    fn parse(directory: &Path, name: &str) -> Option<Self> {
        let (number, bytes) = name.split_once('-')?;
        let (number, bytes) = (number_in(number, "", "")?, number_in(bytes, "", ".log")?);
        Some(SegmentName { number, bytes, path: directory.join(name) })
    }
}

/// The segments in a directory, ascending.
///
/// # Errors
/// If the directory cannot be read.
pub fn list(directory: &Path) -> io::Result<Vec<SegmentName>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        segments.extend(SegmentName::parse(directory, &name.to_string_lossy()));
    }
    segments.sort();
    Ok(segments)
}

impl SegmentFiles {
    /// Takes over what is in `directory`. Half-made files are removed, as are spares of another
    /// length.
    ///
    /// # Errors
    /// If the directory cannot be read or cleaned.
    pub fn open(directory: &Path, segment_bytes: u64) -> io::Result<Self> {
        let mut files = SegmentFiles {
            directory: directory.to_owned(),
            segment_bytes,
            segments: BTreeMap::new(),
            spares: Vec::new(),
            next_spare: 0,
        };
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(segment) = SegmentName::parse(directory, &name) {
                files.segments.insert(segment.number, segment);
            } else if let Some(number) = number_in(&name, "spare-", "") {
                files.next_spare = files.next_spare.max(number + 1);
                match entry.metadata()?.len() == segment_bytes {
                    true => files.spares.push(entry.path()),
                    false => fs::remove_file(entry.path())?,
                }
            } else if name == INCOMPLETE || number_in(&name, "spare-", ".incomplete").is_some() {
                // Earlier versions had the second name for it.
                fs::remove_file(entry.path())?;
            }
        }
        // A name that a killed process gave may be in memory alone, and what is written under it
        // from now on must be found after a loss of power.
        sync_directory(directory)?;
        Ok(files)
    }

    /// Where the files are.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Length of a segment unless said otherwise, in bytes.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Makes the segment `number` ready to be written, with `bytes` bytes, unless it is, and
    /// returns its path. An existing file of another length is replaced, and those behind it go.
    /// `blocks` counts only where there is no spare, and not for a longer segment: that is made for
    /// one write, which waits.
    ///
    /// # Errors
    /// If the file cannot be made; see [`is_full`].
    pub fn provide(&mut self, number: u64, bytes: u64, blocks: Blocks) -> io::Result<PathBuf> {
        let segment = SegmentName::new(&self.directory, number, bytes);
        let path = segment.path.clone();
        if self.segments.get(&number) == Some(&segment) {
            return Ok(path);
        }
        // These were made ahead of need, and nothing was written into them. A crash may have left
        // two, and the later one alone would tell of a segment that is missing.
        while let Some(last) = self.segments.last_entry().filter(|last| *last.key() >= number) {
            remove_unless_gone(&last.get().path)?;
            sync_directory(&self.directory)?;
            last.remove();
        }
        if bytes != self.segment_bytes || !self.rename_spare(&path)? {
            let blocks = if bytes > self.segment_bytes { Blocks::Reserved } else { blocks };
            self.make_in_place_of_spares(&path, bytes, blocks)?;
        }
        sync_directory(&self.directory)?;
        self.segments.insert(number, segment);
        Ok(path)
    }

    /// Takes the segments below `before` back: they become spares, or are removed.
    ///
    /// # Errors
    /// If one cannot be removed. It is tried again with the next release.
    pub fn release(&mut self, before: u64) -> io::Result<u64> {
        let mut released = 0;
        while let Some(first) = self.segments.first_entry()
            && *first.key() < before
        {
            let SegmentName { number, bytes, path } = first.get().clone();
            let spares_max = SPARES_MIN.max(self.segments.range(before..).count());
            let spare = self.directory.join(format!("spare-{:010}", self.next_spare));
            let is_wanted = bytes == self.segment_bytes && self.spares.len() < spares_max;
            // A new name may need room, and on a full disk no further release would come.
            if is_wanted && fs::rename(&path, &spare).is_ok() {
                self.next_spare += 1;
                self.spares.push(spare);
            } else {
                remove_unless_gone(&path)?;
            }
            self.segments.remove(&number);
            released += 1;
        }
        // Those of a log that was longer.
        while self.spares.len() > SPARES_MIN.max(self.segments.len())
            && let Some(spare) = self.spares.last()
        {
            remove_unless_gone(spare)?;
            self.spares.pop();
        }
        Ok(released)
    }

    /// Number of segments.
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Number of spares.
    pub fn spares(&self) -> usize {
        self.spares.len()
    }

    /// Bytes for which there is room: on the disk, for whoever comes first, and in spares.
    pub fn room_bytes(&self) -> (u64, u64) {
        let disk = rustix::fs::statvfs(&self.directory);
        let free_bytes = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        (free_bytes, self.spares.len() as u64 * self.segment_bytes)
    }

    /// Gives a spare this path, if there is one. They are what an operator removes first from a
    /// disk that fills up.
    fn rename_spare(&mut self, path: &Path) -> io::Result<bool> {
        while let Some(spare) = self.spares.last() {
            let is_renamed = rename_unless_gone(spare, path)?;
            self.spares.pop();
            if is_renamed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Spares count as room, and are of no use for a segment of another length unless they go.
    fn make_in_place_of_spares(
        &mut self,
        path: &Path,
        bytes: u64,
        blocks: Blocks,
    ) -> io::Result<()> {
        loop {
            match (self.make(path, bytes, blocks), self.spares.last()) {
                (Err(error), Some(other)) if is_full(&error) => remove_unless_gone(other)?,
                (made, _) => return made,
            }
            self.spares.pop();
        }
    }

    fn make(&self, path: &Path, bytes: u64, blocks: Blocks) -> io::Result<()> {
        let incomplete = self.directory.join(INCOMPLETE);
        if let Err(error) = make_file(&incomplete, bytes, blocks) {
            // It is named so that nobody takes it for a segment, should this fail too.
            let _ = fs::remove_file(&incomplete);
            return Err(error);
        }
        fs::rename(&incomplete, path)
    }
}

/// Whether an error says that there is no room on the disk, which may come back.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether it was there.
fn rename_unless_gone(from: &Path, to: &Path) -> io::Result<bool> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        renamed => renamed.map(|()| true),
    }
}

fn remove_unless_gone(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Makes a file with so many zero bytes, and syncs it.
fn make_file(path: &Path, bytes: u64, blocks: Blocks) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(true).open(path)?;
    match (fallocate(&file, FallocateFlags::empty(), 0, bytes), blocks) {
        (Ok(()), Blocks::Reserved) => {}
        // A file system that cannot reserve blocks allocates them while the zeroes are written.
        (Ok(()), Blocks::Filled) | (Err(Errno::OPNOTSUPP | Errno::NOSYS), _) => fill(path, bytes)?,
        (Err(error), _) => return Err(error.into()),
    }
    file.sync_all()
}

/// Writes so many zeroes to a file.
///
/// The log is written to the same disk meanwhile, and a write that is to be durable waits for what
/// the disk was given before. So it gets the zeroes piece by piece: all at once they held up the
/// log for tens of milliseconds.
fn fill(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = open_direct(path, 0)?;
    let room = vec![0; FILL_BYTES + BLOCK_BYTES];
    let zeroes = &room[room.as_ptr().align_offset(BLOCK_BYTES)..][..FILL_BYTES];
    let mut left = bytes;
    while left > 0 {
        let piece = left.min(zeroes.len() as u64);
        let began = Instant::now();
        file.write_all(&zeroes[..piece as usize])?;
        std::thread::sleep((began.elapsed() * FILL_PAUSE).min(FILL_PAUSE_MAX));
        left -= piece;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 64 << 10;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("a directory");
        let name = |entry: io::Result<fs::DirEntry>| {
            entry.expect("an entry").file_name().to_string_lossy().into_owned()
        };
        let mut names: Vec<String> = entries.map(name).collect();
        names.sort();
        names
    }

    fn open(directory: &Path) -> SegmentFiles {
        SegmentFiles::open(directory, BYTES).expect("a readable directory")
    }

    #[test]
    fn a_segment_has_its_length_and_its_blocks_from_the_start() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().expect("a directory");
        let path = open(directory.path()).provide(3, BYTES, Blocks::Filled).expect("room");
        let metadata = fs::metadata(&path).expect("the file");
        assert_eq!(metadata.len(), BYTES);
        assert!(metadata.blocks() * 512 >= BYTES, "the blocks are allocated");
        assert_eq!(names(directory.path()), ["0000000003-65536.log"]);
    }

    #[test]
    fn released_segments_become_later_ones_under_their_new_numbers() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        for number in 1..=6 {
            let path = files.provide(number, BYTES, Blocks::Filled).expect("room");
            fs::write(&path, vec![number as u8; BYTES as usize]).expect("a write");
        }
        assert_eq!(files.release(6).expect("a release"), 5);
        assert_eq!((files.segments(), files.spares()), (1, SPARES_MIN));
        let path = files.provide(7, BYTES, Blocks::Filled).expect("room");
        let content = fs::read(&path).expect("the file");
        assert_eq!(content.len() as u64, BYTES);
        assert!((1..6).contains(&content[0]), "it is one of the released");
        assert_eq!(fs::read(&files.segments[&6].path).expect("the file")[0], 6);
        let listed = list(directory.path()).expect("a list");
        let numbers: Vec<u64> = listed.iter().map(|segment| segment.number).collect();
        assert_eq!(numbers, [6, 7]);
    }

    #[test]
    fn a_released_segment_that_cannot_become_a_spare_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        files.provide(1, BYTES, Blocks::Reserved).expect("room");
        fs::create_dir(directory.path().join("spare-0000000000")).expect("an obstacle");
        assert_eq!((files.release(2).expect("a release"), files.spares()), (1, 0));
        assert_eq!(list(directory.path()).expect("a list"), []);
    }

    #[test]
    fn as_many_spares_are_kept_as_segments_are_in_use() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        for number in 0..12 {
            files.provide(number, BYTES, Blocks::Filled).expect("room");
        }
        files.release(8).expect("a release");
        assert_eq!((files.segments(), files.spares()), (4, 4));
        assert_eq!(files.release(8).expect("nothing left to release"), 0);
        assert_eq!(names(directory.path()).len(), 8);
        files.release(11).expect("a release");
        assert_eq!(names(directory.path()).len(), 1 + SPARES_MIN, "the log has shrunk");
    }

    #[test]
    fn what_a_crash_left_half_made_is_removed_and_the_rest_is_used_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        files.provide(1, BYTES, Blocks::Filled).expect("room");
        files.provide(2, BYTES, Blocks::Filled).expect("room");
        files.provide(3, BYTES, Blocks::Filled).expect("room");
        assert_eq!(files.release(2).expect("a release"), 1);
        let at = |name: &str| directory.path().join(name);
        fs::write(at("spare-0000000009.incomplete"), b"half").expect("a write");
        fs::write(at(INCOMPLETE), b"half").expect("a write");
        fs::write(at("spare-0000000008"), b"of another length").expect("a write");
        fs::write(at("not-ours"), b"").expect("a write");
        let mut files = open(directory.path());
        assert_eq!((files.segments(), files.spares(), at(INCOMPLETE).exists()), (2, 1, false));
        files.provide(3, BYTES, Blocks::Filled).expect("it is there");
        files.provide(4, BYTES, Blocks::Filled).expect("the spare");
        files.provide(5, BYTES, Blocks::Filled).expect("room");
        let listed = list(directory.path()).expect("a list");
        let numbers: Vec<u64> = listed.iter().map(|segment| segment.number).collect();
        assert_eq!(numbers, [2, 3, 4, 5]);
        assert_eq!(names(directory.path()).len(), 5, "and what is not ours");
    }

    #[test]
    fn segments_of_another_length_are_read_but_not_written_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut before = SegmentFiles::open(directory.path(), BYTES / 2).expect("a directory");
        for number in 1..=3 {
            before.provide(number, BYTES / 2, Blocks::Filled).expect("room");
        }
        let mut files = open(directory.path());
        files.provide(4, BYTES, Blocks::Filled).expect("room");
        assert_eq!(files.release(3).expect("a release"), 2);
        assert_eq!((files.segments(), files.spares()), (2, 0));
        let path = files.provide(3, BYTES, Blocks::Filled).expect("room");
        assert_eq!(fs::metadata(path).expect("the file").len(), BYTES);
    }

    #[test]
    fn a_longer_segment_takes_the_place_of_one_that_was_made_too_short() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        files.provide(1, BYTES, Blocks::Filled).expect("room");
        let path = files.provide(1, 3 * BYTES, Blocks::Filled).expect("room");
        assert_eq!(fs::metadata(&path).expect("the file").len(), 3 * BYTES);
        files.provide(2, BYTES, Blocks::Filled).expect("room");
        assert_eq!(files.release(2).expect("a release"), 1);
        assert_eq!((files.segments(), files.spares()), (1, 0));
        assert_eq!(names(directory.path()), ["0000000002-65536.log"]);
    }

    #[test]
    fn a_segment_that_cannot_be_replaced_leaves_no_gap_in_the_numbers() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        for number in 1..=3 {
            files.provide(number, BYTES, Blocks::Reserved).expect("room");
        }
        fs::create_dir(directory.path().join(INCOMPLETE)).expect("an obstacle");
        files.provide(2, 3 * BYTES, Blocks::Reserved).expect_err("it cannot be made");
        assert_eq!(names(directory.path()), ["0000000001-65536.log", INCOMPLETE]);
    }

    #[test]
    fn files_that_are_not_needed_may_be_removed_by_somebody_else() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        let paths = [1, 2, 3, 4].map(|number| files.provide(number, BYTES, Blocks::Filled));
        fs::remove_file(paths[0].as_ref().expect("room")).expect("removed");
        assert_eq!(files.release(4).expect("a release"), 3);
        files.spares.iter().for_each(|spare| fs::remove_file(spare).expect("removed"));
        files.provide(5, BYTES, Blocks::Filled).expect("a new file");
        assert_eq!((files.segments(), files.spares()), (2, 0));
    }

    #[test]
    fn spares_may_be_removed_at_any_moment() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        std::thread::scope(|scope| {
            let log = scope.spawn(|| {
                for number in 1..=40 {
                    files.provide(number, BYTES, Blocks::Filled).expect("a segment");
                    files.release(number).expect("a release");
                }
            });
            while !log.is_finished() {
                for name in names(directory.path()).iter().filter(|it| it.starts_with("spare-")) {
                    remove_unless_gone(&directory.path().join(name)).expect("removed");
                }
            }
        });
    }

    #[test]
    fn a_directory_that_is_gone_is_an_error_and_not_a_full_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = open(directory.path());
        fs::remove_dir(directory.path()).expect("an empty directory");
        assert!(!is_full(&files.provide(1, BYTES, Blocks::Filled).expect_err("no directory")));
    }
}
