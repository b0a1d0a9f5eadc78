//! One connection to a server: a non-blocking socket, its encryption if it has one, and its
//! [`Channel`].

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use sockets::Transfer;
use sockets::encryption::Encryption;

use crate::access::Access;
use crate::address::{Address, first_reached};
use crate::channel::{Channel, ChannelError, Ticket};
use crate::wire::Answer;

/// How long behind a deadline a link takes what has come. A peer that never stops is lost then.
const RECEIVE_GRACE: Duration = Duration::from_secs(1);

/// A connection, perhaps still being made.
#[derive(Debug)]
pub(crate) struct Link {
    pub address: Address,
    pub channel: Channel,
    stream: TcpStream,
    /// The socket addresses of the host that are left to try; none once one was reached.
    untried: std::vec::IntoIter<SocketAddr>,
    encryption: Option<Encryption>,
    connected: bool,
    connect_deadline: Instant,
    /// When the last byte came, or the server began to owe one, whichever is later.
    silent_since: Instant,
}

/// How a link stands after it was driven.
#[derive(Debug)]
pub(crate) enum LinkState {
    /// Go on.
    Alive,
    /// The connection was never made, or turned away; the server has run nothing.
    NeverMade(io::Error),
    /// It ended: the peer closed it, or it broke.
    Lost,
    /// The server's bytes make no sense.
    Garbled(ChannelError),
}

enum Received {
    Open,
    Closed,
}

enum ReceiveError {
    Socket,
    Channel(ChannelError),
}

impl Link {
    /// Starts to connect to the first of `sockets`, which are those of `address`.
    pub fn open(
        address: &Address,
        sockets: Vec<SocketAddr>,
        access: &Access,
        channel: Channel,
        registry: &Registry,
        token: Token,
        connect_deadline: Instant,
    ) -> io::Result<Link> {
        let encryption = access.session(address)?.map(Encryption::new);
        let mut untried = sockets.into_iter();
        let stream = dial(&mut untried, registry, token)?;
        let (address, connected) = (address.clone(), false);
        Ok(Link {
            address,
            channel,
            stream,
            untried,
            encryption,
            connected,
            connect_deadline,
            silent_since: Instant::now(),
        })
    }

    /// Starts to connect to the host's next socket address, if none was reached so far. Returns
    /// whether there is one.
    pub fn try_next(&mut self, registry: &Registry, token: Token, deadline: Instant) -> bool {
        let Ok(stream) = dial(&mut self.untried, registry, token) else { return false };
        (self.stream, self.connect_deadline) = (stream, deadline);
        true
    }

    /// Whether the server can have seen anything of what the channel took.
    pub fn is_heard(&self) -> bool {
        self.connected && !self.channel.is_held()
    }

    /// When a link that is not connected is given up.
    pub fn connect_deadline(&self) -> Option<Instant> {
        (!self.connected).then_some(self.connect_deadline)
    }

    /// Since when a server that owes answers has sent no byte.
    pub fn silent_since(&self) -> Option<Instant> {
        (self.connected && !self.channel.is_idle()).then_some(self.silent_since)
    }

    /// Silence counts from now on.
    pub fn wait_anew(&mut self, now: Instant) {
        self.silent_since = now;
    }

    /// Connects and sends as far as that goes without waiting.
    pub fn send(&mut self, now: Instant) -> LinkState {
        if !self.connected {
            match self.finish_connecting() {
                Ok(true) => (self.connected, self.silent_since) = (true, now),
                Ok(false) if now < self.connect_deadline => return LinkState::Alive,
                Ok(false) => return LinkState::NeverMade(io::ErrorKind::TimedOut.into()),
                Err(error) => return LinkState::NeverMade(error),
            }
        }
        match self.flush() {
            Ok(()) => LinkState::Alive,
            Err(_) => LinkState::Lost,
        }
    }

    /// Sends and receives as far as that goes without waiting. Every answer goes to `take` as
    /// soon as it is whole, so that no more than one unfinished answer is kept.
    pub fn drive(
        &mut self,
        now: Instant,
        deadline: Instant,
        take: impl FnMut(Ticket, Answer<'_>),
    ) -> LinkState {
        let sent = self.send(now);
        if !self.connected || matches!(sent, LinkState::NeverMade(_)) {
            return sent;
        }
        // Bytes count although they make no answer yet, nor even a record that can be decrypted.
        if self.encryption.is_some() && self.stream.peek(&mut [0]).is_ok() {
            self.silent_since = now;
        }
        // A peer that refuses more may have answered before: what it said comes first.
        match self.listen(now, deadline, take) {
            LinkState::Alive => sent,
            ended => ended,
        }
    }

    /// Receives what has come to a link that is connected, and sends no request.
    pub fn listen(
        &mut self,
        now: Instant,
        deadline: Instant,
        take: impl FnMut(Ticket, Answer<'_>),
    ) -> LinkState {
        match self.receive(now, deadline.max(now) + RECEIVE_GRACE, take) {
            Ok(Received::Open) => LinkState::Alive,
            Ok(Received::Closed) | Err(ReceiveError::Socket) => LinkState::Lost,
            Err(ReceiveError::Channel(ChannelError::NoRoom(text))) => {
                LinkState::NeverMade(io::Error::new(io::ErrorKind::ConnectionRefused, text))
            }
            Err(ReceiveError::Channel(error)) => LinkState::Garbled(error),
        }
    }

    fn finish_connecting(&mut self) -> io::Result<bool> {
        if let Some(error) = self.stream.take_error()? {
            return Err(error);
        }
        match self.stream.peer_addr() {
            Ok(_) => self.stream.set_nodelay(true)?,
            Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        self.untried = std::vec::IntoIter::default();
        match &mut self.encryption {
            Some(encryption) => encryption.shake_hands(&mut self.stream),
            None => Ok(true),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.channel.output().is_empty() {
            let unsent = self.channel.output();
            let outcome = match &mut self.encryption {
                Some(encryption) => encryption.send(&[IoSlice::new(unsent)], &mut self.stream),
                None => Transfer::by(|| self.stream.write(unsent)),
            };
            match outcome? {
                Transfer::Bytes(sent) => self.channel.advance_output(sent),
                Transfer::WouldBlock => return Ok(()),
                Transfer::End => return Err(io::ErrorKind::WriteZero.into()),
            }
        }
        Ok(())
    }

    fn receive(
        &mut self,
        now: Instant,
        end: Instant,
        mut take: impl FnMut(Ticket, Answer<'_>),
    ) -> Result<Received, ReceiveError> {
        let mut chunk = [0; 64 << 10];
        loop {
            let outcome = match &mut self.encryption {
                Some(encryption) => encryption.receive_to(&mut chunk, &mut self.stream),
                None => Transfer::by(|| self.stream.read(&mut chunk)),
            };
            match outcome.map_err(|_| ReceiveError::Socket)? {
                Transfer::Bytes(received) => {
                    self.silent_since = now;
                    self.channel.receive(chunk.get(..received).unwrap_or_default());
                    while let Some((ticket, answer)) = self.channel.next_answer()? {
                        take(ticket, answer);
                    }
                    if Instant::now() >= end {
                        return Ok(Received::Closed);
                    }
                }
                Transfer::WouldBlock => return Ok(Received::Open),
                Transfer::End => return Ok(Received::Closed),
            }
        }
    }
}

/// Starts to connect to the next socket address that the system does not refuse at once.
fn dial(
    untried: &mut impl Iterator<Item = SocketAddr>,
    registry: &Registry,
    token: Token,
) -> io::Result<TcpStream> {
    let mut stream = first_reached(untried, TcpStream::connect)?;
    registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
    Ok(stream)
}

impl From<ChannelError> for ReceiveError {
    fn from(error: ChannelError) -> ReceiveError {
        ReceiveError::Channel(error)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::wire::Protocol;

    /// Whether a real peer never lets the socket run empty is up to the scheduler.
    #[test]
    fn a_link_that_still_receives_well_behind_the_deadline_is_lost() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let socket = listener.local_addr().expect("an address");
        let (poll, channel) = (mio::Poll::new().expect("a poll"), Channel::new(Protocol::Resp, 1));
        let (access, later) = (Access::default(), Instant::now() + Duration::from_secs(60));
        let (address, registry) = (socket.into(), poll.registry());
        let link = Link::open(&address, vec![socket], &access, channel, registry, Token(0), later);
        let (mut link, (mut peer, _)) = (link.expect("a link"), listener.accept().expect("one"));
        let mut hear_push = |now, deadline| {
            peer.write_all(b">0\r\n").expect("sent");
            while link.stream.peek(&mut [0]).is_err() {
                assert!(Instant::now() < later, "nothing has come");
            }
            link.listen(now, deadline, |_, _| {})
        };
        let then = Instant::now() - RECEIVE_GRACE;
        assert!(matches!(hear_push(then, later), LinkState::Alive));
        assert!(matches!(hear_push(then, then), LinkState::Lost));
    }
}
