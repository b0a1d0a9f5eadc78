//! A connected TCP socket: receive first, wait only when there is nothing.
//!
//! The calls are plain `recv` and `send` with MSG_DONTWAIT, because a well-fed connection never
//! waits then; the set is asked for readiness only after a call would have blocked. Who has several
//! sockets to deal with at once makes the same calls for all of them together
//! ([`SocketRing`](sockets::SocketRing)). The two calls stand behind [`Transport`]. Where a
//! connection is [protected](Protection), they encrypt and decrypt on the way.
//!
//! It keeps no buffers and does not retry; EINTR alone is retried here.

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};
use sockets::SEND_FLAGS;
pub use sockets::Transfer;

use super::protection::Protection;
use super::readiness::{ReadySet, Registration};
use super::timers::with_deadline;

/// The bytes that a receive has written at the front of `buffer`.
///
/// # Safety
/// All of `buffer` was written.
pub unsafe fn received(buffer: &[MaybeUninit<u8>]) -> &[u8] {
    // SAFETY: the two types have the same layout, and the caller vouches for the content.
    unsafe { std::slice::from_raw_parts(buffer.as_ptr().cast(), buffer.len()) }
}

/// Copies `bytes` to a buffer of the same length.
///
/// # Panics
/// If the lengths differ.
pub fn fill(buffer: &mut [MaybeUninit<u8>], bytes: &[u8]) {
    assert_eq!(buffer.len(), bytes.len(), "a copy between different lengths");
    // SAFETY: the lengths are equal, and what is borrowed mutably overlaps nothing. A safe loop
    // went byte by byte in a build with a profile, for a sixth of the time of a SET of 16 KiB.
    unsafe {
        std::ptr::copy_nonoverlapping(bytes.as_ptr(), buffer.as_mut_ptr().cast(), bytes.len())
    }
}

/// What moves bytes without waiting.
pub trait Transport {
    /// Fills the beginning of `buffer` with what has arrived.
    ///
    /// # Errors
    /// If the connection is broken.
    fn receive(&self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<Transfer>;

    /// Sends as much of `bytes`, which is not empty, as there is room for. What was not sent has to
    /// be what is sent next.
    ///
    /// # Errors
    /// If the connection is broken.
    fn send(&self, bytes: &[u8]) -> io::Result<Transfer>;

    /// Sends as much of `parts`, one after the other, as there is room for.
    ///
    /// # Errors
    /// If the connection is broken.
    fn send_vectored(&self, parts: &[IoSlice<'_>]) -> io::Result<Transfer>;
}

/// A connected TCP socket of this executor.
#[derive(Debug)]
pub struct Stream {
    pub(super) socket: Socket,
    /// How it learns that there is something to receive, or room to send. Dropped after the socket.
    pub(super) registration: Registration,
    protection: Option<Box<RefCell<Protection>>>,
    /// What the protection has taken off the socket, and [`Stream::taken_bytes`] has not told of.
    pub(super) encrypted_bytes: Cell<u32>,
}

impl Transport for Stream {
    fn receive(&self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<Transfer> {
        match &self.protection {
            None => self.receive_as_it_is(buffer),
            Some(protection) => protection.borrow_mut().receive(buffer, self),
        }
    }

    fn send(&self, bytes: &[u8]) -> io::Result<Transfer> {
        match &self.protection {
            None => Transfer::by(|| self.socket.send_with_flags(bytes, SEND_FLAGS)),
            Some(_) => self.send_vectored(&[IoSlice::new(bytes)]),
        }
    }

    fn send_vectored(&self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        match &self.protection {
            None => self.send_as_it_is(parts),
            Some(protection) => protection.borrow_mut().send(parts, self),
        }
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Stream {
    /// Takes an accepted or connected socket, which is waited for in `set`.
    ///
    /// # Errors
    /// If the set does not take it.
    pub fn new(socket: Socket, set: &Rc<ReadySet>) -> io::Result<Self> {
        let registration = set.register(&socket)?;
        Ok(Stream { socket, registration, protection: None, encrypted_bytes: Cell::new(0) })
    }

    /// The same with protection, before anything was received or sent.
    pub fn protected(mut self, protection: Option<Protection>) -> Self {
        self.protection = protection.map(|protection| RefCell::new(protection).into());
        self
    }

    /// Whether bytes are received and sent as they are, and others may do that for it.
    pub fn is_plain(&self) -> bool {
        self.protection.as_ref().is_none_or(|protection| protection.borrow().is_none())
    }

    /// Whether the two ends are still about to agree on how they encrypt.
    pub fn is_shaking_hands(&self) -> bool {
        let protection = self.protection.as_ref();
        protection.is_some_and(|protection| protection.borrow().is_shaking_hands())
    }

    /// The same, but not where the other end has said nothing yet and may do without.
    pub fn owes_handshake(&self) -> bool {
        let is_optional = |protection: &RefCell<Protection>| {
            matches!(*protection.borrow(), Protection::Expected { is_optional: true, .. })
        };
        self.is_shaking_hands() && !self.protection.as_deref().is_some_and(is_optional)
    }

    /// Whether the first message of TLS was looked at.
    pub fn has_begun_handshake(&self) -> bool {
        let protection = self.protection.as_deref();
        protection.is_some_and(|protection| matches!(*protection.borrow(), Protection::Tls(_)))
    }

    /// Has what comes on it heard before the clients that were ready earlier.
    pub fn make_urgent(&self) {
        self.registration.make_urgent(&self.socket);
    }

    /// Lets the next wait for something to receive end at once.
    pub fn look_again(&self) {
        self.registration.wake_behind_others();
    }

    /// Receives past the protection.
    pub fn receive_as_it_is(&self, buffer: &mut [MaybeUninit<u8>]) -> io::Result<Transfer> {
        if let Some(arrived) = self.registration.take_arrived(buffer) {
            return arrived;
        }
        Transfer::by(|| self.socket.recv_with_flags(buffer, libc::MSG_DONTWAIT))
    }

    /// Sends past the protection.
    pub(super) fn send_as_it_is(&self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        Transfer::by(|| self.socket.send_vectored_with_flags(parts, SEND_FLAGS))
    }

    /// The same for one of many, whose input is received together with that of others
    /// ([`reception`](super::reception)).
    ///
    /// # Errors
    /// If the set does not take it.
    pub fn with_reception(socket: Socket, set: &Rc<ReadySet>) -> io::Result<Self> {
        let stream = Stream::new(socket, set)?;
        stream.registration.receive_ahead(&stream.socket);
        Ok(stream)
    }

    /// Connects to `address` within `deadline`. The connection is waited for in `set`.
    ///
    /// # Errors
    /// If the connection is refused or cannot be made in time.
    pub async fn connect(
        address: SocketAddr,
        deadline: Duration,
        set: &Rc<ReadySet>,
    ) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        match socket.connect(&SockAddr::from(address)) {
            Ok(()) => return Stream::new(socket, set),
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
            Err(error) => return Err(error),
        }
        let stream = Stream::new(socket, set)?;
        match with_deadline(deadline, stream.writable()).await {
            Some(ready) => ready?,
            None => return Err(io::ErrorKind::TimedOut.into()),
        }
        match stream.socket.take_error()? {
            Some(error) => Err(error),
            None => Ok(stream),
        }
    }

    /// Makes the kernel give the connection up when the other end has not acknowledged anything
    /// for `span`, whether data is under way or not. A host that vanished is noticed by this, and
    /// so is one that has had no room for so long. An idle connection is probed each second, and
    /// ends when the first probe behind `span` is due.
    ///
    /// # Errors
    /// If the socket refuses.
    pub fn give_up_after(&self, span: Duration) -> io::Result<()> {
        let second = Duration::from_secs(1);
        let probes = TcpKeepalive::new().with_time(second).with_interval(second);
        self.socket.set_tcp_keepalive(&probes)?;
        self.socket.set_tcp_user_timeout(Some(span))
    }

    /// Whether the other end will send no more, also where it has sent something before.
    pub fn has_hung_up(&self) -> bool {
        let gone = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
        let mut looked_at = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        let found = poll(&mut looked_at, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        found.is_ok() && looked_at[0].revents().intersects(gone)
    }

    /// The same, or whether it has said so with TLS. Some wait for an answer to that before they
    /// close.
    pub fn has_left(&self) -> bool {
        let has_heard_end = |tls: &RefCell<Protection>| tls.borrow_mut().has_heard_end(self);
        self.has_hung_up() || self.protection.as_deref().is_some_and(has_heard_end)
    }

    /// Whether a wait for room to send would end at once.
    pub fn has_room(&self) -> bool {
        let mut looked_at = [PollFd::new(&self.socket, PollFlags::OUT)];
        poll(&mut looked_at, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
    }

    /// How many bytes have arrived that were not received.
    pub fn unread_bytes(&self) -> usize {
        let waiting = rustix::io::ioctl_fionread(&self.socket).map_or(0, |bytes| bytes as usize);
        waiting + self.received_ahead_bytes() + self.kept_bytes()
    }

    /// How many of those a receive has taken that has just brought `count` bytes. With TLS they are
    /// more: half of a short record is its header and its tag.
    pub fn taken_bytes(&self, count: usize) -> usize {
        if self.is_plain() {
            return count;
        }
        let untold = self.encrypted_bytes.get() as usize;
        let kept = self.kept_bytes().min(untold);
        self.encrypted_bytes.set(kept as u32);
        untold - kept
    }

    /// How many unread bytes the protection has: it takes more off the socket than is asked for.
    fn kept_bytes(&self) -> usize {
        self.protection.as_ref().map_or(0, |protection| protection.borrow().kept_bytes())
    }

    /// Gives back memory that the protection needs only while something comes.
    pub fn trim(&self) {
        if let Some(protection) = &self.protection {
            protection.borrow_mut().trim();
        }
    }

    /// How many unread bytes were received together with those of other streams.
    pub fn received_ahead_bytes(&self) -> usize {
        self.registration.arrived_bytes()
    }

    /// How many bytes were sent that the other end has not acknowledged. The end of sending counts
    /// as one.
    pub fn unacknowledged_bytes(&self) -> usize {
        // It stays zero if the call fails: a socket that cannot tell delivers nothing any more.
        let mut bytes: libc::c_int = 0;
        // SAFETY: the request writes one integer, to a place that outlives the call. Neither rustix
        // nor socket2 has a safe form of it.
        unsafe { libc::ioctl(self.as_raw_fd(), libc::TIOCOUTQ, &mut bytes) };
        usize::try_from(bytes).unwrap_or(0)
    }

    /// Waits until a receive finds something: bytes, the end or an error. It may be woken for
    /// nothing.
    pub async fn readable(&self) {
        self.registration.ready().await;
    }

    /// Waits until a send finds room, or an error.
    ///
    /// # Errors
    /// If the kernel does not watch the socket for that.
    pub async fn writable(&self) -> io::Result<()> {
        self.registration.room(&self.socket).await
    }

    /// The same, for as long as the other end takes something within each `patience`. Returns
    /// whether there is room. Linux tells of that only when a third of the socket is free, which
    /// may be more than a megabyte.
    pub async fn writable_unless_stalled(&self, patience: Duration) -> bool {
        const LOOKS: u32 = 8;
        // Nearly all waits end before the first look, and so cost no system call for it.
        let (mut left, mut looks_in_vain) = (usize::MAX, 0);
        while looks_in_vain < LOOKS {
            if let Some(ready) = with_deadline(patience / LOOKS, self.writable()).await {
                return ready.is_ok();
            }
            let before = std::mem::replace(&mut left, self.unacknowledged_bytes());
            looks_in_vain = if left < before { 0 } else { looks_in_vain + 1 };
        }
        false
    }

    /// Ends sending, or both directions. Whoever waits for readability is woken by the end of both,
    /// and input that comes after it resets the connection. A socket that is already broken has
    /// nothing left to end, so failure is of no interest.
    pub fn shutdown(&self, how: Shutdown) {
        if let Some(protection) = &self.protection {
            protection.borrow_mut().close(self);
        }
        let _ = self.socket.shutdown(how);
    }

    /// Lets the kernel take in about so many bytes ahead of their receiver, if it takes fewer.
    ///
    /// Linux makes room for what a receiver says it waits for, up to half of the largest size in
    /// `tcp_rmem`, and keeps that. `SO_RCVBUF` would end its own tuning, and is mostly limited to
    /// what a connection begins with. A socket that refuses stays as it is.
    pub fn widen(&self, bytes: libc::c_int) {
        for awaited in [bytes, 1] {
            let (value, length) = ((&raw const awaited).cast(), size_of::<libc::c_int>() as _);
            // SAFETY: the option is an `int`, which lives through the call. No crate here has it.
            unsafe {
                libc::setsockopt(
                    self.as_raw_fd(),
                    libc::SOL_SOCKET,
                    libc::SO_RCVLOWAT,
                    value,
                    length,
                )
            };
        }
    }

    /// How many it takes in, with what it needs beside them.
    #[cfg(test)]
    pub fn receive_buffer_bytes(&self) -> usize {
        self.socket.recv_buffer_size().expect("an open socket")
    }

    /// Resets the connection now, and drops what has not left. Whoever waits for it is woken.
    ///
    /// Linux does that for a socket that is connected to no address. To close the socket would
    /// have to wait for all who hold it, and a shutdown that wakes them is an end in order.
    pub fn reset(&self) {
        if rustix::net::connect_unspec(&self.socket).is_err() {
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Lets the other end see a reset instead of an end when the socket is closed. One that refuses
    /// is broken already.
    pub fn reset_on_close(&self) {
        let _ = self.socket.set_linger(Some(Duration::ZERO));
    }

    /// Takes [`Stream::reset_on_close`] back.
    pub fn end_in_order_on_close(&self) {
        let _ = self.socket.set_linger(None);
    }

    /// The other end's address, while there is one.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.socket.peer_addr().ok()?.as_socket()
    }
}

/// Both ends of a connection, first the one that has accepted it.
#[cfg(test)]
pub fn socket_pair() -> (std::net::TcpStream, std::net::TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let far = std::net::TcpStream::connect(listener.local_addr().expect("an address"));
    (listener.accept().expect("accepted").0, far.expect("connected"))
}
