//! Turns away clients for whom there is no room.
//!
//! Redis' clients are told why, unless they encrypt. Those of memcached's binary protocol are not:
//! a connection that ends is a server that is down to them, which they are prepared for, and a text
//! is a fault. The first byte tells who it is, and nearly always it comes at once.

use std::rc::Rc;
use std::time::Duration;

use socket2::Socket;

use super::Shared;
use crate::net::protection::TLS_HANDSHAKE;
use crate::net::stream::{Stream, Transport};
use crate::net::timers::with_deadline;
use crate::peers::outbound::receive_some;
use crate::session::is_binary;

/// What a client is told for which there is no room.
pub const NO_ROOM: &[u8] = b"-ERR max number of clients reached\r\n";
/// How long the first byte is waited for. Who is silent is told as well.
const FIRST_BYTE_DEADLINE: Duration = Duration::from_secs(1);
/// How many clients a core waits for at once. Their descriptors come on top of those of clients
/// that have a seat, so that there must be few. The connections of others just end.
pub const REFUSALS_MAX: usize = 32;

/// Tells the client behind `socket` that there is no room.
pub async fn turn_away(shared: Rc<Shared>, socket: Socket) {
    if !shared.refusals.take() {
        return;
    }
    if let Ok(stream) = Stream::new(socket, &shared.sockets) {
        let mut first = Vec::new();
        let received = with_deadline(
            FIRST_BYTE_DEADLINE,
            receive_some(&shared.handshakes, &stream, &mut first, usize::MAX),
        )
        .await;
        let has_ended = matches!(received, Some(Err(_)));
        let speaks_resp =
            first.first().is_none_or(|&first| !is_binary(first) && first != TLS_HANDSHAKE);
        if !has_ended && speaks_resp {
            // It fits into the buffer of a new connection; whoever is gone needs no answer.
            let _ = stream.send(NO_ROOM);
        }
    }
    shared.refusals.leave();
}
