//! Writes a core's log, from the core's own thread.
//!
//! One write at a time: the engine asks for the next one when it was told of the last. A write into
//! a segment that is not there yet waits for it, and so does a core whose disk is full; nothing
//! else does. Failure is final, because what a disk holds after a failed write is unknown: the same
//! pages could be reported clean by a second sync.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use shards::ids::CoreIndex;

use super::file::SegmentFile;
use super::provisioner::{FileCounts, Provisioner};
use super::ring::DiskRing;
use super::segments::{Blocks, SegmentFiles};
use crate::net::outside::Outside;
use crate::net::readiness::ReadySet;

/// Where writes are so long on average, new segments are not filled: their share of the zeroes
/// would keep the disk for longer than the file system's note that each of them needs without.
const LONG_WRITE_BYTES: u64 = 64 << 10;
/// A write that takes so long hangs. Requests have run out of time by then.
const HANGING_SECONDS: u64 = 5;

/// What a core's log has done. All but the gauges only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounters {
    /// Durable writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Nanoseconds from a write's start to its end, summed up.
    pub write_ns: u64,
    /// The longest write since this was last looked at, in nanoseconds (a gauge).
    pub write_ns_max: u64,
    /// Segments in use (a gauge).
    pub segments: u64,
    /// Files ready to become segments (a gauge).
    pub spares: u64,
    /// Segments released.
    pub released: u64,
    /// 1 while there is no room for the next segment (a gauge).
    pub disk_full: u64,
    /// 1 once a write has failed (a gauge).
    pub failed: u64,
    /// For how many seconds the write under way has not ended, rounded either way (a gauge).
    pub waiting_seconds: u64,
}

impl LogCounters {
    /// Whether the write under way takes longer than any disk that works.
    pub fn hangs(&self) -> bool {
        self.waiting_seconds >= HANGING_SECONDS
    }

    /// Takes over what the thread beside the core counts.
    pub fn add_files(&mut self, counts: &FileCounts) {
        self.segments = counts.segments.load(Ordering::Relaxed);
        self.spares = counts.spares.load(Ordering::Relaxed);
        self.released = counts.released.load(Ordering::Relaxed);
        self.disk_full = u64::from(counts.is_full.load(Ordering::Relaxed));
    }
}

/// The writing end of a core's log.
#[derive(Debug)]
pub struct LogWriter {
    ring: Rc<DiskRing>,
    provisioner: Provisioner,
    /// Wakes who waits for the provisioner.
    outside: Outside,
    /// Length of a segment unless said otherwise, in bytes.
    segment_bytes: u64,
    current: Option<(u64, SegmentFile)>,
    /// The segment asked for ahead of need.
    ahead: Option<u64>,
    /// How many writes went to the current segment.
    writes: u64,
}

/// A write: whole blocks at a place in a segment.
#[derive(Clone, Debug)]
pub struct LogWrite {
    /// Number of the segment.
    pub segment: u64,
    /// Its length in bytes, with which it is made unless it is there.
    pub segment_bytes: u64,
    /// Where in the segment.
    pub offset: u64,
    /// What. It is shared with the kernel until the write has ended.
    pub bytes: Rc<Vec<u8>>,
}

impl LogWriter {
    /// A writer over `files`. The ends of writes are waited for in `set`.
    ///
    /// # Errors
    /// If the thread beside the core cannot be started, or the kernel gives no ring.
    pub fn start(core: CoreIndex, files: SegmentFiles, set: &Rc<ReadySet>) -> io::Result<Self> {
        let segment_bytes = files.segment_bytes();
        let provisioner = Provisioner::start(core, files)?;
        Ok(LogWriter {
            ring: DiskRing::new(set)?,
            provisioner,
            outside: Outside::new(set)?,
            segment_bytes,
            current: None,
            ahead: None,
            writes: 0,
        })
    }

    /// What it writes with.
    pub fn ring(&self) -> Rc<DiskRing> {
        self.ring.clone()
    }

    /// What the thread beside the core counts.
    pub fn counts(&self) -> Arc<FileCounts> {
        self.provisioner.counts().clone()
    }

    /// Carries a write out and returns once it is durable. Returns how long that took, without the
    /// wait for the segment, in nanoseconds.
    ///
    /// # Errors
    /// If it failed. The log must not be written again.
    pub async fn write(&mut self, write: LogWrite) -> io::Result<u64> {
        self.turn_to(write.segment, write.segment_bytes).await?;
        let Some((_, file)) = &self.current else {
            return Err(io::Error::other("the segment is not open"));
        };
        self.writes += 1;
        let began = Instant::now();
        file.write(&self.ring, write.offset, &write.bytes).await?;
        Ok(u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Gives back all segments below `before`. One that is open stays until another is.
    pub fn release(&self, before: u64) {
        let open = self.current.as_ref().map_or(u64::MAX, |(number, _)| *number);
        self.provisioner.release(before.min(open));
    }

    /// Puts another file in the place of the open one.
    #[cfg(test)]
    pub fn replace_current(&mut self, number: u64, file: SegmentFile) {
        self.current = Some((number, file));
    }

    /// Opens a segment in place of the current one, and asks for the one after it.
    async fn turn_to(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        if self.current.as_ref().is_some_and(|(current, _)| *current == number) {
            return Ok(());
        }
        self.current = None;
        let blocks = match std::mem::take(&mut self.writes) {
            0 => Blocks::Filled,
            writes if self.segment_bytes / writes < LONG_WRITE_BYTES => Blocks::Filled,
            _ => Blocks::Reserved,
        };
        let ahead = match self.ahead.take() {
            Some(ahead) => Some((ahead, self.next_provided().await?)),
            None => None,
        };
        // That is of the usual length. One that will not do is closed before it is removed: an open
        // file would keep its room from the one in its place, and the core would have to free it.
        let ahead = ahead.filter(|(ahead, _)| *ahead == number && bytes == self.segment_bytes);
        let file = match ahead {
            Some((_, file)) => file,
            None => {
                self.provisioner.ask_for(number, bytes, blocks)?;
                self.next_provided().await?
            }
        };
        self.current = Some((number, file));
        self.provisioner.ask_for(number + 1, self.segment_bytes, blocks)?;
        self.ahead = Some(number + 1);
        Ok(())
    }

    /// The segment that was asked for last. Only one is at a time.
    async fn next_provided(&mut self) -> io::Result<SegmentFile> {
        self.outside.wait_for(self.provisioner.next()).await
    }
}
