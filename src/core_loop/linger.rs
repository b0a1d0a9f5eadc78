//! Ends a connection without losing the replies that are still on their way.
//!
//! A reply that was sent may lie in this kernel for long: until the client has room for it, or it
//! is sent again after a loss. If input meets a socket that is closed, or shut down in both
//! directions, the kernel resets the connection and forgets such replies. So only the sending side
//! is shut down, and what still comes is read and dropped (RFC 9112, section 9.6).
//!
//! That ends when the client closes. One that does not is left when it has acknowledged
//! everything, but not before [`LINGER_MIN`]: it may read only when it has sent all that it wanted.

use std::io;
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::time::Duration;

use crate::net::runtime::yield_now;
use crate::net::stream::{Stream, Transfer};
use crate::net::timers::with_deadline;

/// How long input is dropped at least, and how often it is looked whether that is enough.
const LINGER_MIN: Duration = Duration::from_secs(1);
/// So many times at most.
const LOOKS_MAX: u32 = 60;

/// Tells the client that nothing more comes, and returns when the socket may be closed.
pub async fn linger(stream: &Stream) {
    linger_in_periods(stream, LINGER_MIN).await;
}

async fn linger_in_periods(stream: &Stream, period: Duration) {
    stream.shutdown(Shutdown::Write);
    for _ in 0..LOOKS_MAX {
        let has_ended = with_deadline(period, drop_input(stream)).await.is_some();
        if has_ended || stream.unacknowledged_bytes() == 0 {
            return;
        }
    }
}

async fn drop_input(stream: &Stream) {
    loop {
        match drop_some(stream) {
            Ok(Transfer::Bytes(_)) => yield_now().await,
            Ok(Transfer::WouldBlock) => stream.readable().await,
            Ok(Transfer::End) | Err(_) => return,
        }
    }
}

/// The buffer must not become part of the task, of which there is one per connection.
fn drop_some(stream: &Stream) -> io::Result<Transfer> {
    // TLS might want to send something, and would fail on a socket that is shut down for that.
    stream.receive_as_it_is(&mut [MaybeUninit::uninit(); 4_096])
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::pin::pin;

    use super::*;
    use crate::net::readiness::ReadySet;
    use crate::net::runtime::on_an_executor;
    use crate::net::stream::{Transport, socket_pair};

    const PERIOD: Duration = Duration::from_millis(200);

    #[test]
    fn a_connection_stays_until_the_client_has_its_replies_and_no_longer() {
        on_an_executor(|| async {
            let (near, mut far) = socket_pair();
            let stream = Stream::new(near.into(), &ReadySet::attended()).expect("registered");
            let mut sent_bytes = 0;
            while let Transfer::Bytes(count) = stream.send(&[0; 65_536]).expect("sent") {
                sent_bytes += count;
            }
            let mut lingering = pin!(linger_in_periods(&stream, PERIOD));
            assert!(with_deadline(3 * PERIOD, &mut lingering).await.is_none(), "it left early");
            far.write_all(b"PING\r\n").expect("written");
            let received_bytes = far.read_to_end(&mut Vec::new()).expect("an end without a reset");
            assert_eq!(received_bytes, sent_bytes);
            let patience = LOOKS_MAX / 2 * PERIOD;
            assert!(with_deadline(patience, lingering).await.is_some(), "it stayed for nothing");
        });
    }
}
