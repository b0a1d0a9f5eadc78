//! One write to a file at a time, which the core goes on beside and is woken by.
//!
//! The executor has files of its own, but each wait for them is one of its long sleeps: half a
//! dozen system calls, which was more than the write itself. This ring has one request in it, is
//! submitted at once, and its descriptor is in the set that the core sleeps on anyway. While there
//! is nothing but the write to wait for, [`wait`](DiskRing::wait) does so with a single call.
//!
//! Direct writes need memory that begins at a block. The allocator gives that to buffers of 16 KiB
//! and more without being asked, and they are written from where they lie. Others are copied.
//!
//! Invariant: from a write's submission to its end its memory belongs to the kernel. A ring that is
//! dropped in between leaves it behind for good, since nothing says when the kernel is done with
//! it.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use io_uring::{IoUring, opcode, types};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shards::wal::BLOCK_BYTES;

use crate::net::readiness::{ReadySet, Registration};

/// Bytes written by one request to the kernel, at most. Each request waits for the disk to sync, so
/// a frame should be one: a full one has one to two megabytes of entries, and up to three times as
/// much of a checkpoint.
pub const WRITE_BYTES_MAX: usize = 8 << 20;

/// The aligned copy keeps so many blocks (1 MiB),
const KEPT_BLOCKS: usize = (1 << 20) / BLOCK_BYTES;
/// and more until so many writes in a row have done without.
const SHORT_WRITES_MAX: u32 = 256;

/// Room in the ring. One place is used; two is the least that makes sense to the kernel.
const ENTRIES: u32 = 2;

/// See the module's description.
pub struct DiskRing {
    inner: RefCell<Inner>,
    /// Dropped after the ring is closed.
    registration: Registration,
}

struct Inner {
    ring: IoUring,
    /// What is being written, if that is aligned as direct writes have to be,
    shared: Option<Rc<Vec<u8>>>,
    /// and a copy of it otherwise.
    buffer: Vec<Block>,
    /// Writes since the last one of which more than [`KEPT_BLOCKS`] were copied.
    short_writes: u32,
    is_under_way: bool,
}

#[repr(C, align(4096))]
struct Block([u8; BLOCK_BYTES]);

impl Inner {
    fn descriptor(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring is open for as long as `self` lives.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }

    /// Gives the buffer so many blocks or more. No write is under way.
    fn fit_buffer(&mut self, blocks: usize) {
        self.short_writes = match blocks <= KEPT_BLOCKS {
            true => self.short_writes.saturating_add(1),
            false => 0,
        };
        if self.short_writes == SHORT_WRITES_MAX && self.buffer.len() > KEPT_BLOCKS {
            self.buffer = Vec::new();
        }
        if self.buffer.len() < blocks {
            self.buffer.resize_with(blocks, || Block([0; BLOCK_BYTES]));
        }
    }

    /// Where aligned memory begins that has this `range` of `bytes`, and that stays as it is until
    /// the end of the write is taken.
    fn hold(&mut self, bytes: &Rc<Vec<u8>>, range: Range<usize>) -> *const u8 {
        let piece = &bytes[range];
        if piece.as_ptr().cast::<Block>().is_aligned() {
            self.shared = Some(bytes.clone());
            self.fit_buffer(0);
            return piece.as_ptr();
        }
        self.fit_buffer(piece.len() / BLOCK_BYTES);
        for (block, bytes) in self.buffer.iter_mut().zip(piece.chunks_exact(BLOCK_BYTES)) {
            block.0.copy_from_slice(bytes);
        }
        self.buffer.as_ptr().cast()
    }

    /// Whether the write has ended, and what it came to.
    fn take_end(&mut self) -> Option<io::Result<usize>> {
        let end = self.ring.completion().next()?;
        self.shared = None;
        self.is_under_way = false;
        Some(match usize::try_from(end.result()) {
            Ok(written) => Ok(written),
            Err(_) => Err(io::Error::from_raw_os_error(-end.result())),
        })
    }
}

impl DiskRing {
    /// A ring whose ends of writes wake those who look at `set`.
    ///
    /// # Errors
    /// If the kernel gives none.
    pub fn new(set: &Rc<ReadySet>) -> io::Result<Rc<Self>> {
        let ring = IoUring::new(ENTRIES)?;
        let (shared, buffer) = (None, Vec::new());
        let inner = Inner { ring, shared, buffer, short_writes: 0, is_under_way: false };
        let registration = set.register(inner.descriptor())?;
        Ok(Rc::new(DiskRing { inner: RefCell::new(inner), registration }))
    }

    /// Writes some of this `range` of `bytes`, which is whole blocks and at most
    /// [`WRITE_BYTES_MAX`], at `offset`. Returns how many when the kernel says that they are
    /// written, which with a file opened for synchronous writes means durable.
    ///
    /// # Errors
    /// What the operating system says.
    ///
    /// # Panics
    /// If `range` is not what it should be, or another write is under way.
    pub async fn write(
        &self,
        file: &File,
        offset: u64,
        bytes: &Rc<Vec<u8>>,
        range: Range<usize>,
    ) -> io::Result<usize> {
        self.begin(file, offset, bytes, range)?;
        loop {
            if let Some(end) = self.inner.borrow_mut().take_end() {
                return end;
            }
            self.registration.ready().await;
        }
    }

    /// Waits for the end of the write and for nothing else, at most for `span`. The thread sleeps,
    /// and the executor with everything on it. Returns whether one has ended.
    pub fn wait(&self, span: Duration) -> bool {
        let mut inner = self.inner.borrow_mut();
        if inner.is_under_way && inner.ring.completion().is_empty() {
            let mut end = [PollFd::from_borrowed_fd(inner.descriptor(), PollFlags::IN)];
            let span = Timespec {
                tv_sec: i64::try_from(span.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: span.subsec_nanos().into(),
            };
            // Interrupted or not, the ring itself says whether the write has ended.
            let _ = poll(&mut end, Some(&span));
        }
        drop(inner);
        self.look()
    }

    /// Wakes who waits for the write, if it has ended. It costs no system call. Returns whether one
    /// has.
    pub fn look(&self) -> bool {
        let has_ended = !self.inner.borrow_mut().ring.completion().is_empty();
        if has_ended {
            self.registration.wake();
        }
        has_ended
    }

    /// Whether the kernel has a write that nobody has taken the end of.
    pub fn is_writing(&self) -> bool {
        self.inner.borrow().is_under_way
    }

    fn begin(
        &self,
        file: &File,
        offset: u64,
        bytes: &Rc<Vec<u8>>,
        range: Range<usize>,
    ) -> io::Result<()> {
        let mut inner = self.inner.borrow_mut();
        let (inner, length) = (&mut *inner, range.len());
        assert!(!inner.is_under_way, "one write at a time");
        assert!(length <= WRITE_BYTES_MAX && length.is_multiple_of(BLOCK_BYTES));
        let (descriptor, start) = (types::Fd(file.as_raw_fd()), inner.hold(bytes, range));
        let write = opcode::Write::new(descriptor, start, length as u32).offset(offset);
        // SAFETY: what is held is as long as the write, and neither changes nor goes away until the
        // write has ended. The file is open until the kernel has taken the request, below, and
        // is kept open by the kernel from then on.
        let pushed = unsafe { inner.ring.submission().push(&write.build()) };
        pushed.map_err(|_| io::Error::other("the ring has no room for a write"))?;
        inner.is_under_way = true;
        loop {
            match inner.ring.submit() {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Drop for DiskRing {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        if inner.is_under_way {
            std::mem::forget((inner.shared.take(), std::mem::take(&mut inner.buffer)));
        }
    }
}

impl std::fmt::Debug for DiskRing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("DiskRing").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::file::open_direct;
    use crate::net::runtime::{ExecutorSettings, start_executor};

    #[test]
    fn aligned_memory_is_written_as_it_lies_and_other_memory_from_a_copy() {
        let test = || async {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("segment");
            File::create(&path).expect("a file");
            let file = open_direct(&path, libc::O_DSYNC).expect("the file");
            let ring = DiskRing::new(&ReadySet::attended()).expect("a ring");
            let bytes =
                Rc::new((0..4 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect::<Vec<_>>());
            let aligned = bytes.as_ptr().align_offset(BLOCK_BYTES);
            for (start, copied_blocks) in [(aligned, 0), (aligned + 1, 2)] {
                let range = start..start + 2 * BLOCK_BYTES;
                let written = ring.write(&file, 0, &bytes, range.clone()).await.expect("a write");
                assert_eq!(written, range.len());
                assert!(std::fs::read(&path).expect("the file") == bytes[range]);
                assert_eq!(ring.inner.borrow().buffer.len(), copied_blocks);
                assert_eq!(Rc::strong_count(&bytes), 1, "its memory is free for the next frame");
            }
            ring.begin(&file, 0, &bytes, aligned..aligned + BLOCK_BYTES).expect("a write");
            drop(ring);
            assert_eq!(Rc::strong_count(&bytes), 2, "the kernel may still read it");
        };
        let settings = ExecutorSettings { name: "disk-test".into(), cpu: None };
        start_executor(&settings, test).expect("an executor").join().expect("the test holds");
    }
}
