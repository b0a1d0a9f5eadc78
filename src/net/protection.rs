//! TLS on a stream, where it is wanted.
//!
//! Clients connect to the same ports whether they encrypt or not: the first byte tells. Where both
//! are let in, while encryption is being introduced, who does not encrypt is served as if there
//! were none from then on.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use sockets::encryption::{Carrier, Encryption};

use super::stream::{Stream, Transfer, fill, received};

/// The first byte of a TLS connection: a handshake record.
pub const TLS_HANDSHAKE: u8 = 0x16;
/// What clients are told that do not encrypt. It is an error in RESP, and in others a line to read.
pub const REFUSAL: &[u8] = b"-ERR this port takes TLS only\r\n";

/// How a stream is protected. See the module's description.
#[derive(Debug)]
pub enum Protection {
    /// The other end has not said anything yet. It has to encrypt, unless that is optional.
    Expected {
        /// How it is answered.
        config: Arc<ServerConfig>,
        /// Whether it may do without.
        is_optional: bool,
    },
    /// It does without.
    None,
    /// It encrypts.
    Tls(Encryption),
}

impl Protection {
    /// That of a connection to `name`, which is made now.
    ///
    /// # Errors
    /// If the configuration makes no sense.
    pub fn towards(config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Self> {
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Protection::Tls(Encryption::new(connection)))
    }

    /// Whether it is known that there is none.
    pub fn is_none(&self) -> bool {
        matches!(self, Protection::None)
    }

    /// Whether it is not known yet how the other end wants it, or a handshake is under way.
    pub fn is_shaking_hands(&self) -> bool {
        match self {
            Protection::Expected { .. } => true,
            Protection::None => false,
            Protection::Tls(encryption) => encryption.is_shaking_hands(),
        }
    }

    /// See [`Encryption::kept_bytes`].
    pub fn kept_bytes(&self) -> usize {
        match self {
            Protection::Tls(encryption) => encryption.kept_bytes(),
            _ => 0,
        }
    }

    /// See [`Encryption::trim`].
    pub fn trim(&mut self) {
        if let Protection::Tls(encryption) = self {
            encryption.trim();
        }
    }

    /// As [`Transport::receive`](super::stream::Transport::receive).
    pub fn receive(
        &mut self,
        buffer: &mut [MaybeUninit<u8>],
        stream: &Stream,
    ) -> io::Result<Transfer> {
        if let Protection::Expected { config, is_optional } = self {
            let count = match stream.receive_as_it_is(buffer)? {
                Transfer::Bytes(count) => count,
                other => return Ok(other),
            };
            // SAFETY: so many bytes were received at the front.
            let bytes = unsafe { received(&buffer[..count]) };
            if bytes[0] != TLS_HANDSHAKE {
                if !*is_optional {
                    // Who does not take it has closed already.
                    let _ = stream.send_as_it_is(&[IoSlice::new(REFUSAL)]);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "not encrypted"));
                }
                *self = Protection::None;
                return Ok(Transfer::Bytes(count));
            }
            // Who has given up while he waited in line is not worth a signature.
            if stream.has_hung_up() {
                return Ok(Transfer::End);
            }
            let connection = ServerConnection::new(config.clone()).map_err(io::Error::other)?;
            let mut encryption = Encryption::new(connection);
            encryption.begin_with(bytes);
            *self = Protection::Tls(encryption);
        }
        match self {
            Protection::Tls(encryption) => decrypt(encryption, buffer, stream),
            _ => stream.receive_as_it_is(buffer),
        }
    }

    /// Whether the other end has said with TLS that it sends no more, or has said something wrong.
    /// What it has sent before is still received.
    pub fn has_heard_end(&mut self, stream: &Stream) -> bool {
        let Protection::Tls(encryption) = self else { return false };
        let mut socket = Socket::new(stream);
        let has_ended = encryption.look_for_end(&mut socket).unwrap_or(true);
        // What was taken off the socket is not told of otherwise.
        if socket.has_taken_any {
            stream.look_again();
        }
        has_ended
    }

    /// As [`Transport::send_vectored`](super::stream::Transport::send_vectored).
    pub fn send(&mut self, parts: &[IoSlice<'_>], stream: &Stream) -> io::Result<Transfer> {
        match self {
            Protection::Tls(encryption) => encryption.send(parts, &mut Socket::new(stream)),
            _ => stream.send_as_it_is(parts),
        }
    }

    /// Says to the other end that nothing more comes.
    pub fn close(&mut self, stream: &Stream) {
        if let Protection::Tls(encryption) = self {
            encryption.close(&mut Socket::new(stream));
        }
    }
}

/// Bytes that are taken off the socket at once. They may be of thousands of records with nothing in
/// them.
const RECEIVED_BYTES_MAX: usize = 32 << 10;
/// With less content than this in each such piece, others on this core get their turn before the
/// next.
const CONTENT_BYTES_MIN: usize = RECEIVED_BYTES_MAX / 4;

/// Fills `buffer` if as much has arrived, as a receive without TLS does: callers tell by this who
/// is behind, and move so much between two turns.
fn decrypt(
    encryption: &mut Encryption,
    buffer: &mut [MaybeUninit<u8>],
    stream: &Stream,
) -> io::Result<Transfer> {
    let (mut filled, mut pieces) = (0, 0);
    loop {
        let room = buffer.len() - filled;
        let take = |bytes: &[u8]| {
            fill(&mut buffer[filled..filled + bytes.len()], bytes);
            filled += bytes.len();
        };
        let mut socket = Socket::new(stream);
        let last = encryption.receive(room, take, &mut socket)?;
        pieces += 1;
        if socket.has_more && (pieces * CONTENT_BYTES_MIN..buffer.len()).contains(&filled) {
            continue;
        }
        let transfer = if filled > 0 { Transfer::Bytes(filled) } else { last };
        // What is left, be it the end alone, is not told of once more.
        if socket.has_more || (encryption.has_ended() && transfer != Transfer::End) {
            stream.look_again();
        }
        return Ok(transfer);
    }
}

/// The socket under the protection, from which is received once.
struct Socket<'a> {
    stream: &'a Stream,
    has_received: bool,
    has_taken_any: bool,
    /// Whether there may be more than was received.
    has_more: bool,
}

impl<'a> Socket<'a> {
    fn new(stream: &'a Stream) -> Self {
        Socket { stream, has_received: false, has_taken_any: false, has_more: false }
    }
}

impl Carrier for Socket<'_> {
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Transfer> {
        if std::mem::replace(&mut self.has_received, true) {
            return Ok(Transfer::WouldBlock);
        }
        let length = buffer.len().min(RECEIVED_BYTES_MAX);
        let buffer = &mut buffer[..length];
        // SAFETY: initialized bytes are as good as others, and nothing is taken out of them.
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        let transfer = self.stream.receive_as_it_is(buffer)?;
        if let Transfer::Bytes(count) = transfer {
            self.has_taken_any = true;
            self.stream.encrypted_bytes.update(|bytes| bytes.saturating_add(count as u32));
        }
        self.has_more = transfer == Transfer::Bytes(length);
        Ok(transfer)
    }

    fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Transfer> {
        self.stream.send_as_it_is(parts)
    }
}
