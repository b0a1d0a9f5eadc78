//! Fetches the cluster map: the resolver.
//!
//! Each fetch uses a connection of its own, made for it and closed after it. The connections
//! that carry requests may be stuck behind the very server whose loss made the map out of date,
//! and fetches are rare: callers limit their rate.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use proto::resp::reply::{Scanned, Scanner};
use rustls::StreamOwned;

use crate::access::Access;
use crate::address::{Address, first_reached};
use crate::channel::ANSWER_BYTES_MAX;
use crate::cluster_map::{ClusterMap, MapError};
use crate::error::{Class, Error};
use crate::picker::ReadFrom;
use crate::wire::{Answer, CLUSTER_SLOTS, Decoded, Protocol};

/// How long a server may be silent before the next one is asked. It holds for each step and not
/// for their sum: TLS needs several trips, which are long to a distant server.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// Asks the servers in turn, from the one after `turn` on, until one gives a map that covers at
/// least one slot, or the deadline passes. `turn` ends at the server that answered. Servers list
/// replicas to those who want to read from them.
///
/// # Errors
/// The first refusal that will last, or else the reason of the server that failed last.
///
/// # Panics
/// Never; without servers the error says so.
pub fn fetch_map(
    servers: &[Address],
    turn: &mut usize,
    access: &Access,
    read_from: ReadFrom,
    deadline: Instant,
) -> Result<ClusterMap, Error> {
    fetch_map_with(servers, turn, access, read_from, Patience::until(deadline))
}

/// The same for a client that has no map, and so nothing else to do. Where a round has failed
/// slowly, all are asked again and given twice the time.
pub(crate) fn fetch_first_map(
    servers: &[Address],
    turn: &mut usize,
    access: &Access,
    read_from: ReadFrom,
    deadline: Instant,
) -> Result<ClusterMap, Error> {
    let mut patience = Patience::until(deadline);
    loop {
        let began = Instant::now();
        let fetched = fetch_map_with(servers, turn, access, read_from, patience);
        let now = Instant::now();
        let is_final = fetched.as_ref().err().is_none_or(is_lasting);
        if is_final || now - began < patience.silence_max || now >= deadline {
            return fetched;
        }
        patience.silence_max *= 2;
    }
}

/// How long a client that has a map, and commands to send, waits for a new one.
///
/// A fetch ends with the first server that is silent. Its host is given twice the time when it is
/// next asked, since it may be the way that is long, until it has once answered soon.
#[derive(Debug)]
pub(crate) struct MapPatience {
    /// For how long the hosts may be silent that have more time than usual.
    slow: HashMap<Box<str>, Duration>,
    /// What that grows to at most.
    bound: Duration,
}

impl MapPatience {
    /// It waits for so long at most in one step, or for as long as any fetch does.
    pub fn at_most(bound: Duration) -> Self {
        MapPatience { slow: HashMap::new(), bound: bound.max(SILENCE_MAX) }
    }

    fn silence_max(&self, server: &Address) -> Duration {
        self.slow.get(&server.host).copied().unwrap_or(SILENCE_MAX)
    }

    /// Like [`fetch_map`].
    pub fn fetch(
        &mut self,
        servers: &[Address],
        turn: &mut usize,
        access: &Access,
        read_from: ReadFrom,
        deadline: Instant,
    ) -> Result<ClusterMap, Error> {
        self.slow.retain(|host, _| servers.iter().any(|server| server.host == *host));
        let last_start = deadline.min(Instant::now() + SILENCE_MAX);
        let may_begin = || Instant::now() < last_start;
        ask_in_turn(servers, turn, may_begin, |server| {
            let (began, silence_max) = (Instant::now(), self.silence_max(server));
            let patience = Patience { silence_max, ..Patience::until(deadline) };
            let fetched = fetch_map_from(server, access, read_from, patience);
            match (&fetched, began.elapsed()) {
                (Ok(_), took) if took < SILENCE_MAX => _ = self.slow.remove(&server.host),
                (Err(_), took) if took >= silence_max => {
                    self.slow.insert(server.host.clone(), self.bound.min(2 * silence_max));
                }
                _ => {}
            }
            fetched
        })
    }
}

/// Whether a server will refuse again, which says more than another one's silence.
fn is_lasting(error: &Error) -> bool {
    matches!(error, Error::NotAdmitted { .. } | Error::Refused { transient: false, .. })
}

fn fetch_map_with(
    servers: &[Address],
    turn: &mut usize,
    access: &Access,
    read_from: ReadFrom,
    patience: Patience,
) -> Result<ClusterMap, Error> {
    let ask = |server: &Address| fetch_map_from(server, access, read_from, patience);
    ask_in_turn(servers, turn, || patience.left().is_ok(), ask)
}

/// Asks each server once at most. See [`fetch_map`] for the order and the error.
fn ask_in_turn(
    servers: &[Address],
    turn: &mut usize,
    may_begin: impl Fn() -> bool,
    mut ask: impl FnMut(&Address) -> Result<ClusterMap, Error>,
) -> Result<ClusterMap, Error> {
    let mut last = Error::Invalid("no server to ask for the cluster map".into());
    for _ in 0..servers.len() {
        // Before the turn goes on, or the next fetch would pass over a server that was not asked.
        if !may_begin() {
            break;
        }
        *turn = (*turn + 1) % servers.len();
        let Some(address) = servers.get(*turn) else { continue };
        let error = match ask(address) {
            Ok(map) => return Ok(map),
            Err(error) => error,
        };
        if !is_lasting(&last) {
            last = error;
        }
    }
    Err(last)
}

/// Sees whether a server that speaks RESP lets `read_from` answer reads. Connections do not wait
/// for that answer: their reads go to leaders where it does not.
///
/// # Errors
/// [`Error::Refused`] if it does not; others if it could not be asked.
pub fn check_read_from(
    address: &Address,
    access: &Access,
    read_from: ReadFrom,
    deadline: Instant,
) -> Result<(), Error> {
    let Some(greeting) = read_from.greeting() else { return Ok(()) };
    let reply = converse(address, access, &[greeting], Patience::until(deadline))?;
    let Some(text) = reply.strip_prefix(b"-") else { return Ok(()) };
    Err(refusal(String::from_utf8_lossy(text.trim_ascii_end()).into_owned(), &reply))
}

/// The error for a reply in RESP that is one, with this text.
fn refusal(text: String, reply: &[u8]) -> Error {
    let transient = matches!(
        Protocol::Resp.decode(reply),
        Ok(Decoded::Answer { answer: Answer::Refused(refusal), .. }) if refusal.transient
    );
    Error::Refused { class: Class::NotDone, text, transient }
}

/// Asks one server. A map without any server is an error.
fn fetch_map_from(
    address: &Address,
    access: &Access,
    read_from: ReadFrom,
    patience: Patience,
) -> Result<ClusterMap, Error> {
    let requests: Vec<&[u8]> = read_from.greeting().into_iter().chain([CLUSTER_SLOTS]).collect();
    let reply = converse(address, access, &requests, patience)?;
    let map = ClusterMap::from_slots_reply(&reply, address).map_err(|error| match error {
        MapError::Refused(text) if text.starts_with("NOAUTH") => {
            Error::NotAdmitted { address: address.clone(), text }
        }
        MapError::Refused(text) => refusal(text, &reply),
        other => Error::Protocol { reason: other.to_string(), class: Class::NotDone },
    })?;
    if map.servers().is_empty() {
        let text = format!("{address} knows no server of any slot");
        return Err(Error::Refused { class: Class::NotDone, text, transient: true });
    }
    Ok(map)
}

/// Sends RESP requests over a connection of their own and returns the reply to the last one.
fn converse(
    address: &Address,
    access: &Access,
    requests: &[&[u8]],
    patience: Patience,
) -> Result<Vec<u8>, Error> {
    let unreachable = |source| Error::Connect { address: address.clone(), source };
    let greeting = access.greeting(Protocol::Resp);
    let mut replies = Replies::open(address, access, patience).map_err(unreachable)?;
    let whole = [greeting.as_deref().unwrap_or_default(), &requests.concat()].concat();
    replies.stream.write_all(&whole).map_err(unreachable)?;
    if greeting.is_some()
        && let Ok(Decoded::Answer { answer, .. }) =
            Protocol::Resp.decode(&replies.next().map_err(unreachable)?)
        && let Some(text) = answer.denial()
    {
        return Err(Error::NotAdmitted { address: address.clone(), text });
    }
    for _ in 1..requests.len() {
        replies.next().map_err(unreachable)?;
    }
    replies.next().map_err(unreachable)
}

/// What is read and written; encrypted or not.
trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// The replies that come over a connection.
struct Replies {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
}

impl Replies {
    fn open(address: &Address, access: &Access, patience: Patience) -> io::Result<Replies> {
        let session = access.session(address)?;
        let connect = |socket| TcpStream::connect_timeout(&socket, patience.left()?);
        let stream = first_reached(address.resolve_all()?.into_iter(), connect)?;
        stream.set_nodelay(true)?;
        let stream = Timed { stream, patience };
        let stream: Box<dyn Stream> = match session {
            Some(session) => Box::new(StreamOwned::new(session, stream)),
            None => Box::new(stream),
        };
        Ok(Replies { stream, input: Vec::new() })
    }

    /// The next whole reply. A server without room counts as one that cannot be reached.
    fn next(&mut self) -> io::Result<Vec<u8>> {
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let (mut scanner, mut chunk) = (Scanner::default(), [0; 16 << 10]);
        loop {
            if let Scanned::Reply { consumed, .. } = scanner.scan(&self.input).map_err(invalid)? {
                if let Ok(Decoded::Answer { answer, .. }) = Protocol::Resp.decode(&self.input)
                    && let Some(text) = answer.lack_of_room()
                {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, text));
                }
                let rest = self.input.split_off(consumed);
                return Ok(std::mem::replace(&mut self.input, rest));
            }
            if self.input.len() > ANSWER_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the reply is too long"));
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(received) => {
                    self.input.extend_from_slice(chunk.get(..received).unwrap_or_default());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// A socket each of whose calls ends by the deadline, however many a handshake makes.
struct Timed {
    stream: TcpStream,
    patience: Patience,
}

impl Read for Timed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.patience.left()?))?;
        self.stream.read(buffer).map_err(timed_out)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(self.patience.left()?))?;
        self.stream.write(bytes).map_err(timed_out)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How long a fetch waits.
#[derive(Clone, Copy)]
struct Patience {
    deadline: Instant,
    silence_max: Duration,
    /// The system's clock, except in tests, where a long way must take no time.
    clock: fn() -> Instant,
}

impl Patience {
    fn until(deadline: Instant) -> Self {
        Patience { deadline, silence_max: SILENCE_MAX, clock: Instant::now }
    }

    /// The time that the next step may take.
    fn left(self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since((self.clock)()).min(self.silence_max);
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

/// What a passed timeout is called differs between systems.
fn timed_out(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock { io::ErrorKind::TimedOut.into() } else { error }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn a_server_that_was_silent_is_given_more_time_until_a_fetch_is_done_soon() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        // The first refuses at once.
        let gone = Address { host: "127.0.0.2".into(), port: 1 };
        let servers = [gone, listener.local_addr().expect("an address").into()];
        let mut patience = MapPatience::at_most(3 * SILENCE_MAX);
        let mut fetch = || {
            let (access, deadline) = (Access::default(), Instant::now() + 120 * SILENCE_MAX);
            let map = patience.fetch(&servers, &mut 1, &access, ReadFrom::Leader, deadline);
            (map.is_ok(), patience.silence_max(&servers[1]))
        };
        assert_eq!([fetch(), fetch()], [2, 3].map(|times| (false, times * SILENCE_MAX)));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read_exact(&mut [0; CLUSTER_SLOTS.len()]);
                let _ = stream.write_all(b"*1\r\n*3\r\n:0\r\n:1\r\n*2\r\n$1\r\nh\r\n:1\r\n");
            }
        });
        assert!((0..20).any(|_| fetch() == (true, SILENCE_MAX)));
    }

    #[test]
    fn a_distant_server_gives_its_map_however_long_the_steps_take_together() {
        static STEPS: AtomicU32 = AtomicU32::new(0);
        let clock = || Instant::now() + SILENCE_MAX / 2 * STEPS.fetch_add(1, Ordering::Relaxed);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let servers = [listener.local_addr().expect("an address").into()];
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a connection");
            stream.read_exact(&mut [0; CLUSTER_SLOTS.len()]).expect("a request");
            let reply = b"*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$1\r\na\r\n:1\r\n";
            stream.write_all(reply).expect("sent");
        });
        let patience =
            Patience { clock, ..Patience::until(Instant::now() + Duration::from_secs(60)) };
        let map = fetch_map_with(&servers, &mut 0, &Access::default(), ReadFrom::Leader, patience);
        assert_eq!(map.expect("a map").slots_uncovered(), 0);
    }
}
