//! TLS on a socket that is never waited for: plain bytes on one side, calls of a [`Carrier`] on the
//! other.
//!
//! Whoever has an [`Encryption`] receives and sends with it as with the socket itself, by the same
//! rules: a receive that fills less room than it had has taken all that had arrived, and what was
//! not sent is offered again, from the same byte on. The handshake happens on the way.
//!
//! What a caller offers is encrypted as a whole. If the socket has no room for all of that, the
//! caller is told that nothing was sent, and hears the number when the rest has gone: so he knows
//! to call again, and needs no queue for what he cannot see.

use std::cell::RefCell;
use std::io::{self, BufRead as _, IoSlice, Read, Write};
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, Connection, RootCertStore};

use crate::Transfer;

/// Received with one call, in bytes: a few records.
const RECEIVED_BYTES_MAX: usize = 64 << 10;
/// Behind so many bytes that nobody has taken, an end is not looked for. rustls holds little more.
const AHEAD_BYTES_MAX: usize = 16 << 10;

thread_local! {
    /// What is received before it is decrypted. It is empty between two calls, so one is enough.
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVED_BYTES_MAX]);
}

/// The algorithms.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// The certificates in a PEM file.
///
/// # Errors
/// If there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err("there is no certificate in it".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// The authorities in a PEM file.
///
/// # Errors
/// If there are none.
pub fn authorities(path: &Path) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// How somebody connects who trusts the authorities in a PEM file, and shows nothing himself.
///
/// # Errors
/// If there are none.
pub fn trusting(path: &Path) -> Result<Arc<ClientConfig>, String> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(Arc::new(config.with_root_certificates(authorities(path)?).with_no_client_auth()))
}

/// A socket, with calls that do not wait.
pub trait Carrier {
    /// Fills the front of `buffer` with what has arrived.
    ///
    /// # Errors
    /// If the connection is broken.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer>;

    /// Sends as much of `parts` as there is room for.
    ///
    /// # Errors
    /// If the connection is broken.
    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Transfer>;
}

/// Any socket will do, as long as its calls do not wait.
impl<S: Read + Write> Carrier for S {
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer> {
        Transfer::by(|| self.read(buffer))
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        Transfer::by(|| self.write_vectored(parts))
    }
}

/// See the module's description.
#[derive(Debug)]
pub struct Encryption {
    connection: Box<Connection>,
    /// Received and not decrypted, because there was no room for more.
    left: Vec<u8>,
    /// Bytes that are decrypted, and not given away.
    decrypted_bytes: usize,
    has_ended: bool,
    /// Bytes that were encrypted, and whose caller was told that they were not sent.
    untold: usize,
}

/// Where decrypted bytes go, and how much of them.
struct Sink<F> {
    room: usize,
    take: F,
}

impl Encryption {
    /// That of a connection which begins now.
    pub fn new(connection: impl Into<Connection>) -> Self {
        let mut connection = Box::new(connection.into());
        // Callers limit what they offer.
        connection.set_buffer_limit(None);
        Encryption { connection, left: Vec::new(), decrypted_bytes: 0, has_ended: false, untold: 0 }
    }

    /// Takes bytes that were received before anybody knew that they are encrypted.
    pub fn begin_with(&mut self, received: &[u8]) {
        self.left.extend_from_slice(received);
    }

    /// About how many bytes it has taken off the socket for which there was no room yet. The start
    /// of the record that is decrypted next may be missing.
    pub fn kept_bytes(&self) -> usize {
        self.left.len() + self.decrypted_bytes
    }

    /// Gives back the memory that long records have needed.
    pub fn trim(&mut self) {
        struct Silence;
        impl Read for Silence {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
        self.left.shrink_to_fit();
        // rustls shrinks its buffer only when it is about to receive.
        let _ = self.connection.read_tls(&mut Silence);
    }

    /// Whether the two ends have not agreed on keys yet.
    pub fn is_shaking_hands(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the other end has said that it sends nothing more, or has just closed. There may be
    /// something that was not received before that.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the other end has said that it sends nothing more, as far as that shows behind some
    /// bytes that were not asked for. They are kept for the next receive.
    ///
    /// # Errors
    /// If the connection is broken, or the other end cannot be trusted.
    pub fn look_for_end(&mut self, carrier: &mut impl Carrier) -> io::Result<bool> {
        let mut may_receive = true;
        loop {
            let state = self.connection.process_new_packets().map_err(invalid)?;
            self.decrypted_bytes = state.plaintext_bytes_to_read();
            if state.peer_has_closed() || self.decrypted_bytes >= AHEAD_BYTES_MAX {
                return Ok(state.peer_has_closed());
            }
            if self.left.is_empty() && std::mem::take(&mut may_receive) {
                RECEIVED.with_borrow_mut(|buffer| {
                    if let Transfer::Bytes(count) = carrier.receive(buffer)? {
                        self.left.extend_from_slice(&buffer[..count]);
                    }
                    Ok::<_, io::Error>(())
                })?;
            }
            if self.left.is_empty() {
                return Ok(false);
            }
            let count = self.connection.read_tls(&mut &self.left[..])?;
            self.left.drain(..count);
        }
    }

    /// Takes the handshake as far as that goes without waiting, for the end that has connected.
    /// Returns whether it is over. Who waits for that with everything else knows why a connection
    /// was never made, and that the other end has heard nothing.
    ///
    /// # Errors
    /// If the connection is broken, or the other end cannot be trusted.
    pub fn shake_hands(&mut self, carrier: &mut impl Carrier) -> io::Result<bool> {
        if self.is_shaking_hands() {
            self.send(&[], carrier)?;
            if self.receive(1, |_| {}, carrier)? != Transfer::WouldBlock {
                let text = "the other end did not end the handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
        }
        Ok(!self.is_shaking_hands())
    }

    /// Fills the front of `buffer` with what has arrived, as [`receive`](Self::receive) does.
    ///
    /// # Errors
    /// As there.
    pub fn receive_to(
        &mut self,
        buffer: &mut [u8],
        carrier: &mut impl Carrier,
    ) -> io::Result<Transfer> {
        let (room, mut filled) = (buffer.len(), 0);
        let take = |bytes: &[u8]| {
            buffer[filled..filled + bytes.len()].copy_from_slice(bytes);
            filled += bytes.len();
        };
        self.receive(room, take, carrier)
    }

    /// Gives at most `room` bytes of what has arrived to `take`, in pieces.
    ///
    /// # Errors
    /// If the connection is broken, or the other end cannot be trusted.
    pub fn receive(
        &mut self,
        room: usize,
        take: impl FnMut(&[u8]),
        carrier: &mut impl Carrier,
    ) -> io::Result<Transfer> {
        let mut sink = Sink { room, take };
        let mut is_drained = false;
        loop {
            if !self.left.is_empty() {
                let left = std::mem::take(&mut self.left);
                self.decrypt(&left, &mut sink, carrier)?;
            }
            let is_over = self.hand_over(&mut sink)?;
            self.has_ended |= is_over;
            match room - sink.room {
                moved if moved > 0 && (sink.room == 0 || is_over || is_drained) => {
                    return Ok(Transfer::Bytes(moved));
                }
                _ if is_over => return Ok(Transfer::End),
                _ if is_drained => return Ok(Transfer::WouldBlock),
                _ => {}
            }
            is_drained = RECEIVED.with_borrow_mut(|buffer| {
                let received = match carrier.receive(buffer) {
                    // An error would hide what has been given away.
                    Err(_) if sink.room < room => Transfer::End,
                    received => received?,
                };
                Ok::<_, io::Error>(match received {
                    Transfer::Bytes(count) => {
                        self.decrypt(&buffer[..count], &mut sink, carrier)?;
                        count < buffer.len()
                    }
                    Transfer::WouldBlock => true,
                    Transfer::End => {
                        self.connection.read_tls(&mut io::empty())?;
                        false
                    }
                })
            })?;
        }
    }

    /// Sends `parts`, one after the other. If it returns that it would have to wait, the same bytes
    /// have to be offered again, in whatever parts.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn send(
        &mut self,
        parts: &[IoSlice<'_>],
        carrier: &mut impl Carrier,
    ) -> io::Result<Transfer> {
        if !self.flush(carrier)? {
            return Ok(Transfer::WouldBlock);
        }
        let offered: usize = parts.iter().map(|part| part.len()).sum();
        if self.untold == 0 {
            self.untold = self.connection.writer().write_vectored(parts)?;
            if !self.flush(carrier)? {
                return Ok(Transfer::WouldBlock);
            }
        }
        let told = self.untold.min(offered);
        self.untold -= told;
        Ok(Transfer::Bytes(told))
    }

    /// Says to the other end that nothing more comes, if there is room for that.
    pub fn close(&mut self, carrier: &mut impl Carrier) {
        self.connection.send_close_notify();
        // Who does not hear of it sees the connection end.
        let _ = self.flush(carrier);
    }

    /// Decrypts bytes as long as there is room, and keeps the rest.
    fn decrypt(
        &mut self,
        mut received: &[u8],
        sink: &mut Sink<impl FnMut(&[u8])>,
        carrier: &mut impl Carrier,
    ) -> io::Result<()> {
        while !received.is_empty() {
            if self.hand_over(sink)? || sink.room == 0 {
                self.left.extend_from_slice(received);
                break;
            }
            self.connection.read_tls(&mut received)?;
            let processed = self.connection.process_new_packets();
            // The handshake's next step, or what is wrong.
            let flushed = self.flush(carrier);
            // Who takes no more may have answered before. The next send tells of that.
            if self.is_shaking_hands() {
                flushed?;
            }
            self.decrypted_bytes = processed.map_err(invalid)?.plaintext_bytes_to_read();
        }
        Ok(())
    }

    /// Gives away what is decrypted. Returns whether the other end sends nothing more.
    fn hand_over(&mut self, sink: &mut Sink<impl FnMut(&[u8])>) -> io::Result<bool> {
        let mut reader = self.connection.reader();
        while sink.room > 0 {
            let count = match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(chunk) => {
                    let count = chunk.len().min(sink.room);
                    (sink.take)(&chunk[..count]);
                    count
                }
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => return Ok(false),
                    // Many just close. What is cut short shows by its length.
                    io::ErrorKind::UnexpectedEof => return Ok(true),
                    _ => return Err(error),
                },
            };
            reader.consume(count);
            // What came in front of a bad record was not counted.
            self.decrypted_bytes = self.decrypted_bytes.saturating_sub(count);
            sink.room -= count;
        }
        Ok(false)
    }

    /// Sends what is encrypted. False if there is no room for all of it.
    fn flush(&mut self, carrier: &mut impl Carrier) -> io::Result<bool> {
        struct Sender<'a, C>(&'a mut C);
        impl<C: Carrier> Write for Sender<'_, C> {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.write_vectored(&[IoSlice::new(bytes)])
            }

            fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
                match self.0.send(parts)? {
                    Transfer::Bytes(count) => Ok(count),
                    Transfer::WouldBlock => Err(io::ErrorKind::WouldBlock.into()),
                    Transfer::End => Err(io::ErrorKind::BrokenPipe.into()),
                }
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Sender(carrier)) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::cell::Cell;
    use std::collections::VecDeque;

    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use rustls::{ClientConnection, ServerConfig, ServerConnection};

    use super::*;

    /// One end of a line with little room.
    struct End<'a> {
        incoming: &'a RefCell<VecDeque<u8>>,
        outgoing: &'a RefCell<VecDeque<u8>>,
    }

    const LINE_BYTES: usize = 3_000;

    impl Carrier for End<'_> {
        fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer> {
            let mut incoming = self.incoming.borrow_mut();
            let count = incoming.len().min(buffer.len());
            incoming.drain(..count).zip(buffer).for_each(|(byte, place)| *place = byte);
            Ok(if count == 0 { Transfer::WouldBlock } else { Transfer::Bytes(count) })
        }

        fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
            let mut outgoing = self.outgoing.borrow_mut();
            let room = LINE_BYTES - outgoing.len();
            let bytes = parts.iter().flat_map(|part| part.iter().copied());
            let before = outgoing.len();
            outgoing.extend(bytes.take(room));
            let count = outgoing.len() - before;
            Ok(if count == 0 { Transfer::WouldBlock } else { Transfer::Bytes(count) })
        }
    }

    fn pair(name: &str) -> (Encryption, Encryption) {
        let made = rcgen::generate_simple_self_signed(vec!["node".to_owned()]).expect("made");
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let server = ServerConfig::builder_with_provider(provider());
        let server = server.with_safe_default_protocol_versions().expect("versions");
        let server = server.with_no_client_auth();
        let server = server.with_single_cert(vec![made.cert.der().clone()], key).expect("a key");
        let authority = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&authority, made.cert.pem()).expect("written");
        let client = trusting(authority.path()).expect("an authority");
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        let client = ClientConnection::new(client, name).expect("a client");
        let server = ServerConnection::new(Arc::new(server)).expect("a server");
        (Encryption::new(client), Encryption::new(server))
    }

    /// Sends bytes from one end to the other, in pieces of `piece`, and receives with so much room.
    fn transport(sender: &mut Encryption, receiver: &mut Encryption, piece: usize, room: usize) {
        let (forth, back) = (RefCell::default(), RefCell::default());
        let sent: Vec<u8> = (0..200_000_u32).map(|number| (number * 7) as u8).collect();
        let (mut offered, mut received) = (&sent[..], Vec::new());
        while received.len() < sent.len() {
            let mut here = End { incoming: &back, outgoing: &forth };
            let mut there = End { incoming: &forth, outgoing: &back };
            // The handshake goes to and fro.
            assert_eq!(sender.receive(9, |_| {}, &mut here).expect("sound"), Transfer::WouldBlock);
            if !offered.is_empty() {
                let (first, second) = offered[..piece.min(offered.len())].split_at(1);
                let parts = [IoSlice::new(first), IoSlice::new(second)];
                if let Transfer::Bytes(count) = sender.send(&parts, &mut here).expect("sound") {
                    offered = &offered[count..];
                }
            } else {
                sender.flush(&mut here).expect("sound");
            }
            loop {
                let before = received.len();
                let take = |bytes: &[u8]| received.extend_from_slice(bytes);
                let moved = receiver.receive(room, take, &mut there).expect("sound");
                let count = received.len() - before;
                assert!(count <= room && (count == 0) == (moved == Transfer::WouldBlock));
                receiver.trim();
                // Less than there was room for means that nothing is left.
                if count < room {
                    assert_eq!(receiver.kept_bytes(), 0);
                    break;
                }
            }
            assert!(forth.borrow().is_empty());
        }
        assert!(received == sent && offered.is_empty());
    }

    #[test]
    fn what_is_sent_arrives_whole_whatever_the_room_on_the_way() {
        for (piece, room) in [(70_000, 1_000), (2, 100_000), (500, 7), (200_000, 200_000)] {
            let (mut client, mut server) = pair("node");
            transport(&mut client, &mut server, piece, room);
            transport(&mut server, &mut client, piece, room);
        }
    }

    /// A socket whose other end has reset it, behind these bytes.
    struct Reset(VecDeque<u8>);

    impl Carrier for Reset {
        fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer> {
            match self.0.read(buffer)? {
                0 => Err(io::ErrorKind::ConnectionReset.into()),
                count => Ok(Transfer::Bytes(count)),
            }
        }

        fn send(&mut self, _: &[IoSlice<'_>]) -> io::Result<Transfer> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }

    #[test]
    fn what_has_arrived_before_a_reset_is_received() {
        for is_sending in [false, true] {
            let (mut client, mut server) = pair("node");
            transport(&mut client, &mut server, 70_000, 1_000);
            let mut line = VecDeque::new();
            server.send(&[IoSlice::new(&[7; 20_000])], &mut line).expect("sound");
            let mut reset = Reset(line);
            if is_sending {
                client.send(&[IoSlice::new(b"more")], &mut reset).expect_err("it is broken");
            }
            let mut received = 0;
            while let Ok(Transfer::Bytes(count)) = client.receive(15_000, |_| {}, &mut reset) {
                received += count;
            }
            assert_eq!(received, 20_000, "{is_sending}");
        }
    }

    /// The system's allocator, which counts what each thread has given back beyond what it took.
    struct Counting;

    #[global_allocator]
    static ALLOCATOR: Counting = Counting;

    thread_local! {
        static FREED_BYTES: Cell<isize> = const { Cell::new(0) };
    }

    // SAFETY: every call is handed on unchanged.
    unsafe impl GlobalAlloc for Counting {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            FREED_BYTES.set(FREED_BYTES.get() - layout.size() as isize);
            // SAFETY: the caller keeps the contract of this very method.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
            FREED_BYTES.set(FREED_BYTES.get() + layout.size() as isize);
            // SAFETY: as above.
            unsafe { System.dealloc(place, layout) }
        }
    }

    #[test]
    fn the_memory_for_a_long_record_is_given_back() {
        let (mut client, mut server) = pair("node");
        let (forth, back) = (RefCell::default(), RefCell::default());
        let mut here = End { incoming: &back, outgoing: &forth };
        let mut there = End { incoming: &forth, outgoing: &back };
        let mut received = 0;
        client.send(&[IoSlice::new(&[7; 16_000])], &mut here).expect("sound");
        for _ in 0..20 {
            client.receive(9, |_| {}, &mut here).expect("sound");
            client.flush(&mut here).expect("sound");
            server.receive(1 << 20, |bytes| received += bytes.len(), &mut there).expect("sound");
        }
        FREED_BYTES.set(0);
        server.trim();
        assert!(received == 16_000 && FREED_BYTES.get() >= 12_000, "{}", FREED_BYTES.get());
    }

    #[test]
    fn who_is_not_whom_he_should_be_is_told_nothing() {
        let (mut client, mut server) = pair("another");
        let (forth, back) = (RefCell::default(), RefCell::default());
        let mut here = End { incoming: &back, outgoing: &forth };
        let mut there = End { incoming: &forth, outgoing: &back };
        client.send(&[IoSlice::new(b"secret")], &mut here).expect("nobody has answered");
        let outcome = (0..10).find_map(|_| {
            let heard = server.receive(9, |_| panic!("it was told"), &mut there);
            client.receive(9, |_| {}, &mut here).err().or(heard.err())
        });
        assert!(outcome.is_some(), "the certificate is for somebody else");
    }
}
