//! One connection: a non-blocking socket, what is to be sent, and how it stands.
//!
//! Requests gather in one buffer and leave in one write. Received bytes are read into a large
//! buffer that all connections of a thread share. Either may have happened already, with one call
//! for several connections. What the bytes mean, and which requests are in flight, is known to the
//! connection's [`Wire`].
//!
//! An encrypted connection takes no part in calls for several. It counts as made when the handshake
//! is over, so that no request waits for that.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

use client::Answer;
use socket2::{Domain, Protocol, Socket, Type};
use sockets::Transfer;
use sockets::encryption::{Carrier, Encryption};

use crate::own_part::{Stamped, ask_for_stamps};
use crate::readiness::Readiness;
use crate::wire::Wire;
use crate::workload::{Kind, Workload};

/// Unsent bytes above which a connection takes no further request. One large value may exceed
/// it; many cannot.
pub const UNSENT_BYTES_MAX: usize = 1 << 20;
/// What is reserved for a request that is not sent yet. With longer ones rates are lower.
const SHORT_REQUEST_BYTES: usize = 128;
/// So many of those clog a connection. The last one goes beyond the limit.
pub const UNSENT_SHORT_REQUESTS_MAX: usize = UNSENT_BYTES_MAX / SHORT_REQUEST_BYTES + 1;

/// What a request in flight is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A measured operation.
    Operation(Kind),
    /// ASKING, ahead of a redirected operation.
    Asking,
    /// What a connection says first.
    Greeting,
    /// CLUSTER SLOTS.
    Map,
}

/// A request in flight or waiting to be.
#[derive(Clone, Copy, Debug)]
pub struct Flight {
    /// When it was meant to start, in nanoseconds from the start of the run.
    pub intended_ns: u64,
    /// For how long the generator itself has held it up ([`own_part`](crate::own_part)).
    pub own_ns: u64,
    /// Its key.
    pub key: u64,
    /// What it is for.
    pub purpose: Purpose,
    /// Whether a closed loop has drawn it and not sent it yet. Its latency counts from then.
    pub is_ahead: bool,
    /// How often it was redirected.
    pub redirects: u8,
    /// The slot of its key, as soon as it has been routed in a cluster.
    pub slot: u16,
    /// How long the server had it, as the binary protocol puts it (`memcached::server_time`); 0
    /// where the answer does not say. It is in this form because every request in flight
    /// carries it.
    pub server_time: u16,
}

impl Flight {
    /// A request that nothing has happened to.
    #[inline]
    pub fn new(intended_ns: u64, key: u64, purpose: Purpose) -> Flight {
        Flight {
            intended_ns,
            own_ns: 0,
            key,
            purpose,
            is_ahead: false,
            redirects: 0,
            slot: 0,
            server_time: 0,
        }
    }
}

/// Gives a queue room for so many more, in memory that has been written to.
pub fn touch(queue: &mut VecDeque<Flight>, requests: usize) {
    let length = queue.len();
    queue.resize(length + requests, Flight::new(u64::MAX, 0, Purpose::Greeting));
    std::hint::black_box(&mut *queue).truncate(length);
}

/// How a connection stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Not connected; to be opened at a time, if ever.
    Closed {
        /// When, in nanoseconds from the start of the run.
        retry_at_ns: u64,
    },
    /// Being connected, and given up at a time.
    Connecting {
        /// When, in nanoseconds from the start of the run.
        give_up_at_ns: u64,
    },
    /// In use.
    Open,
}

/// What a receive or send came to that was made together with others.
pub type Outcome = io::Result<Transfer>;

/// Why a connection is over.
#[derive(Debug)]
pub enum Broken {
    /// The peer closed it, or the system says it is gone.
    Lost,
    /// What came is no reply to what was sent.
    Malformed,
}

/// How many bytes were moved, or none if that would have to wait.
pub fn moved(outcome: Outcome) -> Result<Option<usize>, Broken> {
    match outcome {
        Ok(Transfer::Bytes(count)) => Ok(Some(count)),
        Ok(Transfer::WouldBlock) => Ok(None),
        Ok(Transfer::End) | Err(_) => Err(Broken::Lost),
    }
}

fn receive(
    carrier: &mut impl Carrier,
    encryption: Option<&mut Encryption>,
    buffer: &mut [u8],
) -> Result<Option<usize>, Broken> {
    moved(match encryption {
        None => carrier.receive(buffer),
        Some(encryption) => encryption.receive_to(buffer, carrier),
    })
}

/// A connection, through all its lives.
#[derive(Debug)]
pub struct Connection<W> {
    /// Which server it is to.
    pub endpoint: usize,
    /// How it stands.
    pub state: State,
    /// Attempts to connect since it was last open.
    pub attempts: u32,
    /// When the first of them failed, if one has.
    pub failing_since_ns: Option<u64>,
    /// When a reply last came, or the first request was sent after a silence.
    pub progress_ns: u64,
    /// A start that was due before this was held up by this connection, not by the generator.
    pub excused_until_ns: u64,
    /// When it was last found full by a start that was not excused. What was due before that had
    /// been late already: a generator that has stood still fills its connections by itself.
    pub found_full_ns: u64,
    /// Whether its endpoint lists it as able to take requests.
    pub listed: bool,
    /// Whether it is noted as having something to send.
    pub dirty: bool,
    /// Whether it was clogged before it last gathered.
    pub was_clogged: bool,
    /// Requests of a trace that wait for room here, because their keys belong to it. Whoever adds
    /// to it bounds it.
    pub waiting: VecDeque<Flight>,
    /// Since when the first of them waits to be the next, or for a new connection to be made.
    pub waiting_since_ns: u64,
    /// Writes that follow answered reads, and are not encoded yet because it is clogged. They are
    /// no more than those reads were, and go before any other request.
    sequels: VecDeque<Flight>,
    stream: Option<TcpStream>,
    is_stamped: bool,
    encryption: Option<Encryption>,
    output: Vec<u8>,
    sent: usize,
    wire: W,
}

impl<W: Wire> Connection<W> {
    /// A connection to be opened, which will speak like this. One that `is_stamped` knows when its
    /// replies came.
    pub fn new(endpoint: usize, wire: W, is_stamped: bool) -> Connection<W> {
        Connection {
            endpoint,
            state: State::Closed { retry_at_ns: 0 },
            attempts: 0,
            failing_since_ns: None,
            progress_ns: 0,
            excused_until_ns: 0,
            found_full_ns: 0,
            listed: false,
            dirty: false,
            was_clogged: false,
            waiting: VecDeque::new(),
            waiting_since_ns: 0,
            sequels: VecDeque::new(),
            stream: None,
            is_stamped,
            encryption: None,
            output: Vec::new(),
            sent: 0,
            wire,
        }
    }

    /// Makes room for so many requests in flight, in memory that has been written to.
    pub fn reserve(&mut self, requests: usize) {
        self.wire.reserve(requests);
        let length = self.output.len();
        let bytes = requests.min(UNSENT_SHORT_REQUESTS_MAX) * SHORT_REQUEST_BYTES;
        self.output.resize(length + bytes, u8::MAX);
        std::hint::black_box(&mut self.output).truncate(length);
    }

    /// Lets a request wait for room.
    pub fn wait(&mut self, flight: Flight, now_ns: u64) {
        if self.waiting.is_empty() {
            self.waiting_since_ns = now_ns;
        }
        self.waiting.push_back(flight);
    }

    /// The request that has waited longest, if one does.
    pub fn next_waiting(&mut self, now_ns: u64) -> Option<Flight> {
        self.waiting_since_ns = now_ns;
        self.waiting.pop_front()
    }

    /// Starts to connect. The socket is registered as `number`.
    pub fn open(
        &mut self,
        address: SocketAddr,
        encryption: Option<Encryption>,
        readiness: &Readiness,
        number: usize,
        give_up_at_ns: u64,
    ) -> io::Result<()> {
        self.attempts += 1;
        let kind = Type::STREAM.nonblocking();
        let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => {}
        }
        let stream = TcpStream::from(socket);
        if self.is_stamped {
            ask_for_stamps(&stream)?;
        }
        readiness.register(&stream, number)?;
        (self.stream, self.encryption) = (Some(stream), encryption);
        self.state = State::Connecting { give_up_at_ns };
        Ok(())
    }

    /// Looks whether the connection is made. True as soon as it is.
    pub fn finish_opening(&mut self, now_ns: u64) -> io::Result<bool> {
        let Some(stream) = &mut self.stream else { return Ok(false) };
        if let Some(error) = stream.take_error()? {
            return Err(error);
        }
        match stream.peer_addr() {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        stream.set_nodelay(true)?;
        if let Some(encryption) = &mut self.encryption
            && !encryption.shake_hands(stream)?
        {
            return Ok(false);
        }
        self.state = State::Open;
        (self.attempts, self.failing_since_ns) = (0, None);
        self.progress_ns = now_ns;
        self.excused_until_ns = now_ns;
        self.wire.begin(now_ns, &mut self.output)?;
        Ok(true)
    }

    /// Drops the socket and what it carried; returns the requests without an answer.
    pub fn close(&mut self, retry_at_ns: u64) -> VecDeque<Flight> {
        self.state = State::Closed { retry_at_ns };
        (self.stream, self.encryption) = (None, None);
        self.output.clear();
        self.sent = 0;
        self.wire.end()
    }

    /// Takes out what is certainly not done if it is closed now: the writes that were to follow its
    /// reads, and requests that were turned away.
    pub fn take_not_done(&mut self) -> VecDeque<Flight> {
        let mut flights = std::mem::take(&mut self.sequels);
        flights.append(&mut self.wire.take_turned_away());
        flights
    }

    /// How many requests are in flight.
    #[inline]
    pub fn in_flight(&self) -> usize {
        self.wire.in_flight()
    }

    /// Since when a reply is owed, where one is.
    pub fn owes_since_ns(&self) -> u64 {
        self.wire.owes_since_ns(self.progress_ns)
    }

    /// Whether it can take a request now, `pipeline` being the most in flight.
    #[inline]
    pub fn has_room(&self, pipeline: usize) -> bool {
        self.state == State::Open && self.wire.in_flight() < pipeline && !self.is_clogged()
    }

    /// Whether so much is not sent that it takes no request.
    #[inline]
    pub fn is_clogged(&self) -> bool {
        self.output.len() - self.sent + self.wire.kept_bytes() >= UNSENT_BYTES_MAX
    }

    /// A start of its schedule finds no room.
    pub fn hold(&mut self, start_ns: u64, now_ns: u64) {
        if start_ns >= self.excused_until_ns {
            self.found_full_ns = now_ns;
        }
    }

    /// For how long the generator has held up a start of its schedule that is taken now.
    #[inline]
    pub fn lateness_ns(&self, start_ns: u64, now_ns: u64) -> u64 {
        let noticed_ns =
            if start_ns >= self.excused_until_ns { now_ns } else { self.found_full_ns };
        noticed_ns.saturating_sub(start_ns)
    }

    /// Whether there is something to send.
    #[inline]
    pub fn has_output(&self) -> bool {
        self.sent < self.output.len() || self.wire.has_output()
    }

    /// Takes an operation.
    #[inline]
    pub fn push(&mut self, flight: Flight, kind: Kind, workload: &Workload, now_ns: u64) {
        self.note_progress(now_ns);
        self.wire.push(flight, kind, workload, now_ns, &mut self.output);
    }

    /// Takes a write that follows one of its reads, whether it has room or not.
    pub fn push_sequel(&mut self, flight: Flight, workload: &Workload, now_ns: u64) {
        self.sequels.push_back(flight);
        self.encode_sequels(workload, now_ns);
    }

    /// Encodes as many of those as it can without being clogged: a pipeline of short reads may be
    /// followed by a gigabyte. To be called when it has ceased to be. True if there were any.
    pub fn encode_sequels(&mut self, workload: &Workload, now_ns: u64) -> bool {
        let before = self.sequels.len();
        while !self.is_clogged()
            && let Some(flight) = self.sequels.pop_front()
        {
            if let Purpose::Operation(kind) = flight.purpose {
                self.push(flight, kind, workload, now_ns);
            }
        }
        self.sequels.len() < before
    }

    /// Takes an encoded request for a purpose of the generator's own.
    pub fn push_encoded(&mut self, request: &[u8], purpose: Purpose, now_ns: u64) {
        self.note_progress(now_ns);
        self.wire.push_encoded(request, purpose, now_ns, &mut self.output);
    }

    #[inline]
    fn note_progress(&mut self, now_ns: u64) {
        if self.wire.in_flight() == 0 {
            self.progress_ns = now_ns;
        }
    }

    /// Lets everything that is to be sent gather. True if there is any.
    pub fn gather(&mut self) -> Result<bool, Broken> {
        (self.dirty, self.was_clogged) = (false, self.is_clogged());
        self.wire.gather(&mut self.output)?;
        Ok(self.stream.is_some() && self.sent < self.output.len())
    }

    /// The socket of a connection in use, to receive from it together with others. An encrypted
    /// one has none, nor has a stamped one.
    pub fn socket(&self) -> Option<RawFd> {
        let stream = self.stream.as_ref().filter(|_| self.state == State::Open)?;
        (self.encryption.is_none() && !self.is_stamped).then(|| stream.as_raw_fd())
    }

    /// What is to be sent, and where, to send it together with what others have. An encrypted
    /// connection has nothing for that. As either all of a run are encrypted or none, nobody has to
    /// find out whose sends are missing.
    pub fn first_send(&self) -> Option<(RawFd, &[u8])> {
        if self.encryption.is_some() {
            return None;
        }
        let unsent = self.output.get(self.sent..).filter(|unsent| !unsent.is_empty())?;
        Some((self.stream.as_ref()?.as_raw_fd(), unsent))
    }

    /// Sends as far as that goes without waiting, after a `first` send if that has happened.
    /// Returns how many bytes.
    pub fn flush(&mut self, mut first: Option<Outcome>) -> Result<u64, Broken> {
        let Some(stream) = &mut self.stream else { return Ok(0) };
        let mut total = 0;
        while let Some(unsent) = self.output.get(self.sent..).filter(|unsent| !unsent.is_empty()) {
            let outcome = first.take().unwrap_or_else(|| match &mut self.encryption {
                None => Transfer::by(|| stream.write(unsent)),
                // What was not sent stays in front, as it has to be offered again.
                Some(encryption) => encryption.send(&[IoSlice::new(unsent)], stream),
            });
            let Some(sent) = moved(outcome)? else {
                // Keeps the buffer from growing for ever behind a slow reader.
                self.output.drain(..self.sent);
                self.sent = 0;
                return Ok(total);
            };
            self.sent += sent;
            total += sent as u64;
        }
        self.output.clear();
        self.sent = 0;
        Ok(total)
    }

    /// Receives once. Returns the number of bytes in `buffer`, or none if there are none now; and
    /// for how many nanoseconds they lay unread, if the connection [is stamped](Self::new).
    pub fn receive(&mut self, buffer: &mut [u8]) -> Result<(Option<usize>, u64), Broken> {
        let Some(stream) = &mut self.stream else { return Ok((None, 0)) };
        if !self.is_stamped {
            return Ok((receive(stream, self.encryption.as_mut(), buffer)?, 0));
        }
        let mut stamped = Stamped::new(stream);
        Ok((receive(&mut stamped, self.encryption.as_mut(), buffer)?, stamped.unread_ns()))
    }

    /// Takes received bytes apart. Each answer goes to `take` with its request.
    pub fn answers(
        &mut self,
        received: &[u8],
        now_ns: u64,
        take: impl FnMut(Flight, Answer<'_>),
    ) -> Result<(), Broken> {
        self.wire.answers(received, now_ns, &mut self.progress_ns, take)
    }
}
