//! How a connection speaks: requests to bytes, and bytes to the answers of requests in flight.
//!
//! Sans IO. RESP and the memcached binary protocol answer in order, so the oldest request in
//! flight is the one an answer belongs to; the binary protocol's opaque proves it. What answers
//! in any order has a wire of its own. The event loop is made once for each wire, so none of them
//! costs the others anything.

use std::collections::VecDeque;
use std::io;

use client::{Address, Answer, Decoded, Protocol};
use proto::memcached::{Command, Request, server_time};

use crate::connection::{Broken, Flight, Purpose, touch};
use crate::options::Options;
use crate::workload::{Kind, Workload};

/// Bytes that are copied behind the beginning of a reply whose length is not known yet, at least.
const COMPLETING_BYTES_MIN: usize = 128;

/// How a connection speaks, and its requests in flight.
pub trait Wire {
    /// Whether bytes that were received can have others to send as their consequence.
    const ACKNOWLEDGES: bool;

    /// That of a connection to a server.
    fn new(options: &Options, address: &Address) -> Self;

    /// The connection has been made: what is said first.
    ///
    /// # Errors
    /// If nothing can be said.
    fn begin(&mut self, now_ns: u64, output: &mut Vec<u8>) -> io::Result<()>;

    /// The connection is over. Forgets everything, and returns the requests without an answer.
    fn end(&mut self) -> VecDeque<Flight>;

    /// Takes out the requests that it could not send, or that the server says it will not look at.
    fn take_turned_away(&mut self) -> VecDeque<Flight> {
        VecDeque::new()
    }

    /// Makes room for so many requests in flight, if that is worth it.
    fn reserve(&mut self, _requests: usize) {}

    /// How many requests are in flight.
    fn in_flight(&self) -> usize;

    /// Since when a reply is owed, where one is. A reply last came, or the first request was sent
    /// after a silence, at `progress_ns`.
    fn owes_since_ns(&self, progress_ns: u64) -> u64;

    /// Whether [`Wire::gather`] may add to what is to be sent.
    fn has_output(&self) -> bool;

    /// How many bytes it keeps that are to be sent. Gathering or receiving may make them fewer.
    #[inline]
    fn kept_bytes(&self) -> usize {
        0
    }

    /// Appends what is to be sent and was not appended by [`Wire::push`].
    ///
    /// # Errors
    /// If the connection is of no more use.
    fn gather(&mut self, output: &mut Vec<u8>) -> Result<(), Broken>;

    /// Takes an operation.
    fn push(
        &mut self,
        flight: Flight,
        kind: Kind,
        workload: &Workload,
        now_ns: u64,
        output: &mut Vec<u8>,
    );

    /// Takes an encoded request for a purpose of the generator's own. Where there are none, it
    /// does nothing.
    fn push_encoded(&mut self, request: &[u8], purpose: Purpose, now_ns: u64, output: &mut Vec<u8>);

    /// Takes received bytes apart. Each answer goes to `take` with its request, and is noted as
    /// progress.
    ///
    /// # Errors
    /// If the connection is of no more use.
    fn answers(
        &mut self,
        received: &[u8],
        now_ns: u64,
        progress_ns: &mut u64,
        take: impl FnMut(Flight, Answer<'_>),
    ) -> Result<(), Broken>;
}

/// A request of the binary protocol.
fn binary(command: Command<'_>, opaque: u32) -> Vec<u8> {
    let mut request = Vec::new();
    // Nothing that is said here can be too long.
    let encoded = Request::new(command, opaque).encode(&mut request);
    debug_assert!(encoded.is_ok());
    request
}

/// HELO with the feature by which responses say how long the server had their requests. A server
/// that does not know it, or HELO, says nothing of the kind.
fn hello(opaque: u32) -> Vec<u8> {
    let features = &server_time::FEATURE.to_be_bytes();
    // Behind a command that it does not know, memcached 1.6 skips as many bytes too many as its key
    // has. So the agent has no name.
    binary(Command::Hello { agent: b"", features }, opaque)
}

/// What a connection says first: the password, and then how it wants to be served. As the first
/// requests they have the opaques from 0 on.
fn greetings(options: &Options, protocol: Protocol) -> Vec<Vec<u8>> {
    let mut greetings = Vec::from_iter(options.access.greeting(protocol));
    match protocol {
        Protocol::Resp => greetings.extend(options.read_from.greeting().map(<[u8]>::to_vec)),
        Protocol::Binary if options.server_times => greetings.push(hello(greetings.len() as u32)),
        Protocol::Binary => {}
    }
    greetings
}

/// RESP or the binary protocol: answers come in the order of their requests.
#[derive(Debug)]
pub struct InOrder {
    protocol: Protocol,
    /// What a connection says first, each time it is made.
    greetings: Vec<Vec<u8>>,
    /// Whether answers may say how long the server had their requests.
    server_times: bool,
    input: Vec<u8>,
    needed: usize,
    in_flight: VecDeque<Flight>,
    next_opaque: u32,
}

impl Wire for InOrder {
    const ACKNOWLEDGES: bool = false;

    fn new(options: &Options, _address: &Address) -> InOrder {
        let protocol = options.mode.protocol().unwrap_or(Protocol::Resp);
        InOrder {
            protocol,
            greetings: greetings(options, protocol),
            server_times: options.server_times,
            input: Vec::new(),
            needed: 0,
            in_flight: VecDeque::new(),
            next_opaque: 0,
        }
    }

    fn begin(&mut self, now_ns: u64, output: &mut Vec<u8>) -> io::Result<()> {
        for number in 0..self.greetings.len() {
            output.extend_from_slice(&self.greetings[number]);
            self.track_own(Purpose::Greeting, now_ns);
        }
        Ok(())
    }

    fn end(&mut self) -> VecDeque<Flight> {
        self.input.clear();
        (self.needed, self.next_opaque) = (0, 0);
        std::mem::take(&mut self.in_flight)
    }

    fn reserve(&mut self, requests: usize) {
        touch(&mut self.in_flight, requests);
    }

    #[inline]
    fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    fn owes_since_ns(&self, progress_ns: u64) -> u64 {
        progress_ns
    }

    #[inline]
    fn has_output(&self) -> bool {
        false
    }

    #[inline]
    fn gather(&mut self, _output: &mut Vec<u8>) -> Result<(), Broken> {
        Ok(())
    }

    #[inline]
    fn push(
        &mut self,
        flight: Flight,
        kind: Kind,
        workload: &Workload,
        _now_ns: u64,
        output: &mut Vec<u8>,
    ) {
        workload.encode(flight.key, kind, self.next_opaque, output);
        self.track(flight);
    }

    fn push_encoded(
        &mut self,
        request: &[u8],
        purpose: Purpose,
        now_ns: u64,
        output: &mut Vec<u8>,
    ) {
        output.extend_from_slice(request);
        self.track_own(purpose, now_ns);
    }

    fn answers(
        &mut self,
        mut received: &[u8],
        now_ns: u64,
        progress_ns: &mut u64,
        mut take: impl FnMut(Flight, Answer<'_>),
    ) -> Result<(), Broken> {
        // A reply that has begun is copied with little more than completes it. With all that comes
        // behind it, each connection would come to keep a buffer as large as the thread's.
        while !self.input.is_empty() {
            let kept = self.input.len();
            let wanted = self.needed.saturating_sub(kept).max(kept).max(COMPLETING_BYTES_MIN);
            let (more, rest) = received.split_at(wanted.min(received.len()));
            self.input.extend_from_slice(more);
            if more.is_empty() || self.input.len() < self.needed {
                return Ok(());
            }
            let mut input = std::mem::take(&mut self.input);
            let used = self.parse(&input, now_ns, progress_ns, &mut take)?;
            if let Some(beyond) = used.checked_sub(kept) {
                input.clear();
                received = &received[beyond..];
            } else {
                input.drain(..used);
                received = rest;
            }
            self.input = input;
        }
        let used = self.parse(received, now_ns, progress_ns, &mut take)?;
        self.input.extend_from_slice(received.get(used..).unwrap_or_default());
        Ok(())
    }
}

impl InOrder {
    #[inline]
    fn track(&mut self, flight: Flight) {
        self.next_opaque = self.next_opaque.wrapping_add(1);
        self.in_flight.push_back(flight);
    }

    fn track_own(&mut self, purpose: Purpose, now_ns: u64) {
        self.track(Flight::new(now_ns, 0, purpose));
    }

    fn parse(
        &mut self,
        input: &[u8],
        now_ns: u64,
        progress_ns: &mut u64,
        take: &mut impl FnMut(Flight, Answer<'_>),
    ) -> Result<usize, Broken> {
        let mut used = 0;
        while let Some(rest) = input.get(used..).filter(|rest| !rest.is_empty()) {
            match self.protocol.decode(rest).map_err(|_| Broken::Malformed)? {
                Decoded::Incomplete { needed } if needed > client::ANSWER_BYTES_MAX => {
                    return Err(Broken::Malformed);
                }
                Decoded::Incomplete { needed } => {
                    self.needed = needed;
                    return Ok(used);
                }
                Decoded::Push { consumed } => used += consumed,
                Decoded::Answer { answer, opaque, consumed } => {
                    used += consumed;
                    let expected = self.next_opaque.wrapping_sub(self.in_flight.len() as u32);
                    let mut flight = self.in_flight.pop_front().ok_or(Broken::Malformed)?;
                    if opaque.is_some_and(|opaque| opaque != expected) {
                        // Its request is not answered by this; it ends with the connection.
                        self.in_flight.push_front(flight);
                        return Err(Broken::Malformed);
                    }
                    *progress_ns = now_ns;
                    if self.server_times {
                        flight.server_time = server_time::read(rest).unwrap_or(0);
                    }
                    take(flight, answer);
                }
            }
        }
        self.needed = 0;
        if self.in_flight.is_empty() {
            // The ring begins at its start again, so that few requests keep to few cache lines.
            self.in_flight.clear();
        }
        Ok(used)
    }
}

#[cfg(test)]
mod tests {
    use client::{Access, Credentials, ReadFrom};
    use proto::memcached::{Limits, ParsedRequest, parse_request};

    use super::*;
    use crate::options::Mode;

    fn greeted(mode: Mode, change: impl FnOnce(&mut Options)) -> (Vec<u8>, usize) {
        let address: Address = "127.0.0.1:1".parse().expect("an address");
        let mut options = Options::new(vec![address.clone()], mode);
        change(&mut options);
        let (mut wire, mut output) = (InOrder::new(&options, &address), Vec::new());
        wire.begin(0, &mut output).expect("a greeting");
        // A connection that is made anew says the same.
        assert_eq!(wire.end().len(), wire.greetings.len());
        let mut again = Vec::new();
        wire.begin(0, &mut again).expect("a greeting");
        assert_eq!(again, output);
        (output, wire.in_flight())
    }

    fn access() -> Access {
        let credentials = Credentials { user: "me".into(), password: "secret".into() };
        Access { credentials: Some(credentials), ..Access::default() }
    }

    #[test]
    fn a_connection_shows_its_password_before_it_says_what_it_wants() {
        assert_eq!(greeted(Mode::Resp, |_| {}), (Vec::new(), 0));
        let (output, in_flight) = greeted(Mode::RespCluster, |options| {
            (options.access, options.read_from) = (access(), ReadFrom::Replica);
        });
        let shown = b"*3\r\n$4\r\nAUTH\r\n$2\r\nme\r\n$6\r\nsecret\r\n";
        assert_eq!((output, in_flight), ([&shown[..], client::READONLY].concat(), 2));

        let (output, in_flight) = greeted(Mode::Binary, |options| {
            (options.access, options.server_times) = (access(), true);
        });
        let (mut rest, mut commands) = (&output[..], Vec::new());
        while let Ok(ParsedRequest::Request { request, length }) =
            parse_request(rest, &Limits::default())
        {
            assert_eq!(request.opaque as usize, commands.len(), "answers come with it");
            commands.push(request.command);
            rest = &rest[length..];
        }
        let data = b"\0me\0secret";
        assert_eq!(commands[0], Command::SaslAuth { mechanism: b"PLAIN", data });
        assert!(matches!(commands[1..], [Command::Hello { agent: b"", .. }]) && in_flight == 2);
    }

    /// Checks that `stream` gives the same 200 answers however it is cut, and leaves little behind.
    fn read_in_pieces(mode: Mode, stream: &[u8]) {
        let address: Address = "127.0.0.1:1".parse().expect("an address");
        let options = Options::new(vec![address.clone()], mode);
        let read = |piece_bytes: usize| {
            let (mut wire, mut answers) = (InOrder::new(&options, &address), Vec::new());
            (0..200).for_each(|key| wire.track(Flight::new(0, key, Purpose::Greeting)));
            for piece in stream.chunks(piece_bytes) {
                let take = |flight: Flight, answer: Answer<'_>| {
                    answers.push(format!("{} {answer:?}", flight.key));
                };
                wire.answers(piece, 0, &mut 0, take).expect("replies");
            }
            assert!(wire.input.is_empty() && wire.input.capacity() <= 2_048, "{piece_bytes}");
            answers
        };
        let whole = read(stream.len());
        assert_eq!(whole.len(), 200);
        for piece_bytes in (1..800).chain([5_000, 20_000]) {
            assert_eq!(read(piece_bytes), whole, "in pieces of {piece_bytes}");
        }
    }

    #[test]
    fn replies_may_be_cut_anywhere_and_only_one_that_has_begun_is_kept() {
        let reply = |number: usize| match number % 4 {
            0 => format!("$300\r\n{number:0300}\r\n"),
            1 => format!("-ERR {number:0400}\r\n"),
            2 => ">2\r\n+pushed\r\n:7\r\n+OK\r\n".to_owned(),
            _ => "$-1\r\n".to_owned(),
        };
        read_in_pieces(Mode::Resp, (0..200).map(reply).collect::<String>().as_bytes());
    }

    #[test]
    fn responses_of_the_binary_protocol_may_be_cut_anywhere() {
        let mut stream = Vec::new();
        for opaque in 0..200_u32 {
            // A hit has four bytes of flags before its value; a miss may have no body at all.
            let (extras_bytes, status, body) = match opaque % 3 {
                0 => (4, 0, format!("\0\0\0\0{opaque:0400}")),
                1 => (4, 0, format!("\0\0\0\0{opaque}")),
                _ => (0, 1, String::new()),
            };
            stream.extend([0x81, 0, 0, 0, extras_bytes, 0, 0, status]);
            stream.extend((body.len() as u32).to_be_bytes());
            stream.extend(opaque.to_be_bytes());
            stream.extend([0; 8]);
            stream.extend(body.bytes());
        }
        read_in_pieces(Mode::Binary, &stream);
    }
}
