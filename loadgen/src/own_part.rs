//! The generator's own part of a latency: how late it took a request up, and how long the reply lay
//! unread.
//!
//! A generator that shares CPUs with servers waits for one as they do, and measures its own waits
//! with theirs. When a reply came is known to the kernel alone, which stamps what arrives
//! (`SO_TIMESTAMPNS`).
//!
//! What is in doubt is not the generator's: the call that sends, a wait for room on a connection,
//! and the time between replies that are read together, which all have the stamp of the last. So
//! its part is never too long. Stamps are of the wall clock; a step of that misleads about the
//! replies that are unread at the time.

use std::io::{self, IoSlice, Write as _};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::{Duration, SystemTime};

use hdrhistogram::Histogram;
use sockets::Transfer;
use sockets::encryption::Carrier;

use crate::record::histogram;
use crate::second::add;

/// Latencies in two parts, in nanoseconds. Each request is in both.
#[derive(Clone, Debug)]
pub struct Parts {
    /// What is the generator's own.
    pub own: Histogram<u64>,
    /// What is left: the servers', the network's and the kernels'.
    pub rest: Histogram<u64>,
}

impl Default for Parts {
    fn default() -> Self {
        Parts { own: histogram(), rest: histogram() }
    }
}

impl Parts {
    pub(crate) fn record(&mut self, latency_ns: u64, own_ns: u64) {
        let own_ns = own_ns.min(latency_ns);
        self.own.saturating_record(own_ns);
        self.rest.saturating_record(latency_ns - own_ns);
    }

    pub(crate) fn add(&mut self, other: &Parts) {
        add(&mut self.own, &other.own);
        add(&mut self.rest, &other.rest);
    }

    pub(crate) fn clear(&mut self) {
        self.own.reset();
        self.rest.reset();
    }
}

/// Has the kernel stamp what arrives at a socket.
///
/// # Errors
/// If it refuses.
pub fn ask_for_stamps(socket: &TcpStream) -> io::Result<()> {
    let on: libc::c_int = 1;
    let (level, name) = (libc::SOL_SOCKET, libc::SO_TIMESTAMPNS);
    let length = size_of_val(&on) as libc::socklen_t;
    // SAFETY: the kernel reads `length` bytes, which is all of the number.
    match unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), length)
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A socket that is received from together with the kernel's stamps.
pub struct Stamped<'a> {
    socket: &'a TcpStream,
    /// When the last bytes came that were received.
    arrival: Option<SystemTime>,
}

/// The one control message that comes with bytes. The header's length is a multiple of the
/// alignment of the time, so this is how the kernel lays it out.
#[repr(C)]
struct Stamp {
    header: libc::cmsghdr,
    time: libc::timespec,
}

impl<'a> Stamped<'a> {
    /// Of a socket for which stamps were [asked for](ask_for_stamps).
    pub fn new(socket: &'a TcpStream) -> Self {
        Stamped { socket, arrival: None }
    }

    /// For how long the last bytes that were received have been here. Zero where that is not known:
    /// the kernel begins to stamp a moment after it was first asked to.
    pub fn unread_ns(&self) -> u64 {
        let unread = self.arrival.and_then(|arrival| arrival.elapsed().ok());
        unread.map_or(0, |unread| unread.as_nanos() as u64)
    }

    fn receive_once(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // SAFETY: both are numbers and pointers, for which zeroes are valid values.
        let (mut message, mut stamp): (libc::msghdr, Stamp) = unsafe { std::mem::zeroed() };
        let mut room = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        (message.msg_iov, message.msg_iovlen) = (&raw mut room, 1);
        message.msg_control = (&raw mut stamp).cast();
        message.msg_controllen = size_of::<Stamp>() as _;
        // SAFETY: the message names the buffer and the stamp with their lengths, and both outlive
        // the call.
        let received = unsafe { libc::recvmsg(self.socket.as_raw_fd(), &raw mut message, 0) };
        let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        let Stamp { header, time } = stamp;
        if (header.cmsg_level, header.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS) {
            let since_epoch = Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
            self.arrival = SystemTime::UNIX_EPOCH.checked_add(since_epoch);
        }
        Ok(received)
    }
}

impl Carrier for Stamped<'_> {
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer> {
        Transfer::by(|| self.receive_once(buffer))
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        Transfer::by(|| self.socket.write_vectored(parts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_wall_clock_makes_no_part_longer_than_the_whole() {
        let mut parts = Parts::default();
        parts.record(1_000, 3_600_000_000_000);
        assert_eq!((parts.own.max(), parts.rest.max()), (1_000, 0));
    }
}
