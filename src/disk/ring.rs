//! One write to a file at a time, which the core goes on beside and is woken by.
//!
//! The executor has files of its own, but each wait for them is one of its long sleeps: half a
//! dozen system calls, which was more than the write itself. This ring has one request in it, is
//! submitted at once, and its descriptor is in the set that the core sleeps on anyway. While there
//! is nothing but the write to wait for, [`wait`](DiskRing::wait) does so with a single call.
//!
//! Invariant: from a write's submission to its end the buffer belongs to the kernel. A ring that is
//! dropped in between leaves it behind for good, since nothing says when the kernel is done with
//! it.

use std::cell::RefCell;
use std::fs::File;
use std::io;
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
    /// What is being written, aligned as direct writes have to be.
    buffer: Vec<Block>,
    /// Writes since the last one of more than [`KEPT_BLOCKS`].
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

    /// Whether the write has ended, and what it came to.
    fn take_end(&mut self) -> Option<io::Result<usize>> {
        let end = self.ring.completion().next()?;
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
        let inner = Inner { ring, buffer: Vec::new(), short_writes: 0, is_under_way: false };
        let registration = set.register(inner.descriptor())?;
        Ok(Rc::new(DiskRing { inner: RefCell::new(inner), registration }))
    }

    /// Writes some of `bytes`, which are whole blocks and at most [`WRITE_BYTES_MAX`], at `offset`.
    /// Returns how many when the kernel says that they are written, which with a file opened for
    /// synchronous writes means durable.
    ///
    /// # Errors
    /// What the operating system says.
    ///
    /// # Panics
    /// If `bytes` are not what they should be, or another write is under way.
    pub async fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.begin(file, offset, bytes)?;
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

    fn begin(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.inner.borrow_mut();
        let inner = &mut *inner;
        assert!(!inner.is_under_way, "one write at a time");
        assert!(bytes.len() <= WRITE_BYTES_MAX && bytes.len().is_multiple_of(BLOCK_BYTES));
        let blocks = bytes.len() / BLOCK_BYTES;
        inner.fit_buffer(blocks);
        for (block, bytes) in inner.buffer.iter_mut().zip(bytes.chunks_exact(BLOCK_BYTES)) {
            block.0.copy_from_slice(bytes);
        }
        let (descriptor, start) = (types::Fd(file.as_raw_fd()), inner.buffer.as_ptr().cast());
        let write = opcode::Write::new(descriptor, start, bytes.len() as u32).offset(offset);
        // SAFETY: the buffer is as long as the write, and neither changes nor goes away until the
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
            std::mem::forget(std::mem::take(&mut inner.buffer));
        }
    }
}

impl std::fmt::Debug for DiskRing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("DiskRing").finish_non_exhaustive()
    }
}
