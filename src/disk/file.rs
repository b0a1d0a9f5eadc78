//! A segment that is open for writing.
//!
//! It is opened with `O_DIRECT|O_DSYNC`, so that a write that has returned is durable. A file
//! system that refuses direct access gets writes through the page cache, which are as durable.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::rc::Rc;

use shards::wal::BLOCK_BYTES;

use super::ring::{DiskRing, WRITE_BYTES_MAX};

/// A segment that is open for writing.
#[derive(Debug)]
pub struct SegmentFile(File);

impl SegmentFile {
    /// Opens an existing file, which can take a moment.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = open_direct(path, libc::O_DSYNC)?;
        lock(&file)?;
        // Recovery has read it, if it is used again. A direct write over pages in the cache waits
        // for a thread of the kernel to drop them. Without this advice it is only slower.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        Ok(SegmentFile(file))
    }

    /// Opens a file so that every write to it fails.
    #[cfg(test)]
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        Ok(SegmentFile(File::open(path)?))
    }

    /// Writes all of `bytes` at `offset` and returns once they are durable. Both are whole blocks.
    ///
    /// # Errors
    /// What the operating system says. What the file then holds is unknown.
    pub async fn write(&self, ring: &DiskRing, offset: u64, bytes: &Rc<Vec<u8>>) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            let piece = done..bytes.len().min(done + WRITE_BYTES_MAX);
            let written = ring.write(&self.0, offset + done as u64, bytes, piece).await?;
            // A part of a block could not be continued: direct writes begin at blocks.
            let whole = written - written % BLOCK_BYTES;
            if whole == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            done += whole;
        }
        Ok(())
    }
}

/// Opens an existing file for writing past the page cache, if the file system lets it. Whoever
/// writes to it does so from aligned memory, and whole blocks.
///
/// # Errors
/// What the operating system says.
pub fn open_direct(path: &Path, flags: i32) -> io::Result<File> {
    let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(path);
    match open(flags | libc::O_DIRECT) {
        Err(error) if is_refusal(&error) => open(flags),
        opened => opened,
    }
}

/// Locks the file until it is closed and no write to it is under way any more. A write outlives
/// its process if that is killed, and whoever reads the log then must wait for it.
fn lock(file: &File) -> io::Result<()> {
    // SAFETY: a plain system call on a descriptor that is open.
    match unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether a file system says that it has no direct access.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}
