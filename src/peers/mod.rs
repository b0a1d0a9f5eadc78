//! The links between the nodes.
//!
//! Every core keeps one link to every core of every other node. Its turn lane is one connection for
//! both directions, so that what one core says carries TCP's acknowledgement of what it has heard
//! (ADR 40). The core of the node with the lower id *calls*: it opens that connection
//! ([`outbound`]). The other one checks who greets ([`inbound`]).
//!
//! The bulk lane has a connection for each direction, which is opened by who has the first frame
//! for it. If a connection ends that frames are sent on, the whole link is down at both ends and
//! their engines are told; both lanes start anew.
//!
//! A node is told apart from its earlier lives by its incarnation, a random number. The current one
//! is the latest that was *met*: that answered at the node's address. Those it replaced are never
//! accepted again, and who calls is not answered before it was met in that life, at its own port.
//! Otherwise a process that was started by mistake with the id of another one would take its place.
//! So the core that is called *invites* while it has no link: it greets the caller at its address,
//! and hangs up after the answer.
//!
//! Invariants: a frame is passed on only from a connection of the link that is up, and so only in
//! the sender's current life. The engine hears of a link's end before a frame of the next link is
//! sent or passed on.

pub mod inbound;
pub mod lives;
pub mod long_frame;
pub mod outbound;
pub mod reader;
pub mod strangers;
mod stride;
pub mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use proto::peer::{Endpoint, Hello, Settings};
use shards::contract::{Lane, OutFrame};
use shards::ids::{Address, CoreIndex, NodeId};

use crate::core_loop::Signal;
use crate::net::stream::Stream;
use crate::passwords::Passwords;
use lives::{Lives, Outlived, Unwelcome};
use writer::{Writer, Written};

/// How long a host may acknowledge nothing until its connections are given up. An idle one is
/// probed each second, and must not end where the second probe is due: the first may be lost.
pub const SILENCE_DEADLINE: Duration = Duration::from_millis(2_500);
/// How long there may be no room in a connection, and how long that for bulk may stand still. The
/// kernels at both ends tell of room only when a good part of their buffers is free again, which is
/// megabytes, and on a slow link, or with a slow peer, that takes long. A peer that is gone, or
/// lets nothing more in, shows on the other connection, by [`SILENCE_DEADLINE`].
const BULK_DEADLINE: Duration = Duration::from_secs(20);

/// What a core's links need to know from the start.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// This core.
    pub here: Address,
    /// Number of cores of this node.
    pub cores: u16,
    /// This life of this node; never zero.
    pub incarnation: u64,
    /// What all nodes must agree on.
    pub settings: Settings,
    /// The other nodes with their addresses.
    pub hosts: Vec<(NodeId, IpAddr)>,
    /// Peer port of core 0; core `c` has this plus `c`.
    pub port_base: u16,
    /// What nodes let each other in by.
    pub passwords: Passwords,
}

/// One link to a core of another node.
#[derive(Debug, Default)]
struct Link {
    /// Counts the connections made, so that what belongs to an earlier one leaves this one alone.
    serial: u64,
    standing: Option<Standing>,
    /// The life in which the other core has answered the latest attempt to connect, if it has.
    reached: Option<u64>,
    /// Whether connections are opened without encryption, because the other node may not know of
    /// any yet.
    is_plain: bool,
    /// Raised when the other node has shown that it is there, so that a pause ends early, and when
    /// the link comes up or goes down.
    nudge: Rc<Signal>,
}

/// What a link is made of while it is up.
#[derive(Debug)]
struct Standing {
    incarnation: u64,
    turn: Writer,
    bulk: Option<Writer>,
    /// The connection that the other core has opened for its bulk.
    incoming_bulk: Option<Rc<Stream>>,
    /// Whether anything has come since the last [look](Peers::look_at).
    is_heard: bool,
}

impl Standing {
    /// Ends all its connections, which wakes whoever waits on them.
    fn end(self) {
        self.turn.shutdown();
        if let Some(bulk) = self.bulk {
            bulk.shutdown();
        }
        if let Some(stream) = self.incoming_bulk {
            stream.shutdown(Shutdown::Both);
        }
    }
}

/// What has to be done so that bytes which found no room are sent after all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// On which link,
    pub to: Address,
    /// in which of its lives,
    pub serial: u64,
    /// and on which lane.
    pub lane: Lane,
    /// How.
    pub need: Need,
}

/// What a lane waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// That others on this core have had their turn.
    Turn,
    /// Room in the socket.
    Room,
    /// A connection.
    Connection,
}

/// What became of a frame.
#[derive(Debug)]
pub enum Sent {
    /// It was sent or will be. Its buffer is free again, or none if it waits in there.
    Accepted(Vec<u8>, Option<Pending>),
    /// There is no link.
    Dropped,
    /// The link broke over it, and is down from now on.
    Broken(&'static str),
}

/// What a look at the links to a node finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Look {
    /// Whether there is one, and the node has not left a question on them unanswered. A process
    /// that stands still keeps its links.
    pub is_there: bool,
    /// Who is to be asked for a sign of life, since nothing has come. It may have nothing to say.
    pub to_ask: Option<Address>,
}

/// All links of a core.
#[derive(Debug)]
pub struct Peers {
    config: PeerConfig,
    links: BTreeMap<Address, Link>,
    cores: BTreeMap<NodeId, u16>,
    lives: BTreeMap<NodeId, Lives>,
    /// Looks in a row that found nothing to have come from a node.
    quiet_looks: BTreeMap<NodeId, usize>,
    serials: u64,
}

impl Peers {
    /// No links yet.
    pub fn new(config: PeerConfig) -> Self {
        Peers {
            config,
            links: BTreeMap::new(),
            cores: BTreeMap::new(),
            lives: BTreeMap::new(),
            quiet_looks: BTreeMap::new(),
            serials: 0,
        }
    }

    /// What was fixed at the start.
    pub fn config(&self) -> &PeerConfig {
        &self.config
    }

    /// Where a core of another node takes links.
    pub fn address(&self, to: Address) -> Option<SocketAddr> {
        let (_, host) = self.config.hosts.iter().find(|(node, _)| *node == to.node)?;
        Some(SocketAddr::new(*host, self.config.port_base.checked_add(to.core.0)?))
    }

    /// Whether this core opens the turn lane of its links to `node`.
    pub fn calls(&self, node: NodeId) -> bool {
        self.config.here.node < node
    }

    /// Notes how many cores a node has, and returns those that have no link yet.
    pub fn note_cores(&mut self, node: NodeId, cores: u16) -> Vec<Address> {
        self.cores.insert(node, cores);
        let addresses = (0..cores).map(|core| Address { node, core: CoreIndex(core) });
        let new: Vec<Address> = addresses.filter(|to| !self.links.contains_key(to)).collect();
        self.links.extend(new.iter().map(|&to| (to, Link::default())));
        new
    }

    /// Whether there should be a link to `to`. One to a core that its node turned out not to have
    /// is forgotten here.
    pub fn is_wanted(&mut self, to: Address) -> bool {
        if self.cores.get(&to.node).is_some_and(|&cores| to.core.0 >= cores) {
            self.links.remove(&to);
        }
        self.links.contains_key(&to)
    }

    /// Raised when the node of `to` has shown that it is there, or the link has changed.
    pub fn nudge_of(&self, to: Address) -> Option<Rc<Signal>> {
        Some(self.links.get(&to)?.nudge.clone())
    }

    /// Whether connections to `to` are opened without encryption.
    pub fn is_plain(&self, to: Address) -> bool {
        self.links.get(&to).is_some_and(|link| link.is_plain)
    }

    /// Says whether they are from now on.
    pub fn set_plain(&mut self, to: Address, is_plain: bool) {
        if let Some(link) = self.links.get_mut(&to) {
            link.is_plain = is_plain;
        }
    }

    /// Ends the pauses of links to `node`, which is there.
    pub fn nudge(&self, node: NodeId) {
        let to_node = self.links.iter().filter(|(to, _)| to.node == node);
        to_node.for_each(|(_, link)| link.nudge.raise());
    }

    /// The life of the other node in which the link to `to` is up, if it is.
    pub fn linked_life(&self, to: Address) -> Option<u64> {
        Some(self.links.get(&to)?.standing.as_ref()?.incarnation)
    }

    /// The serial number of the link to `to`, if it is up.
    pub fn serial_of(&self, to: Address) -> Option<u64> {
        self.links.get(&to).filter(|link| link.standing.is_some()).map(|link| link.serial)
    }

    /// Whether any link to `node` is up.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.links.iter().any(|(to, link)| to.node == node && link.standing.is_some())
    }

    /// Looks at what has come from `node` since the last look. Due once a second.
    pub fn look_at(&mut self, node: NodeId) -> Look {
        let (mut linked, mut is_heard) = (Vec::new(), false);
        for (&to, link) in self.links.iter_mut().filter(|(to, _)| to.node == node) {
            let Some(standing) = &mut link.standing else { continue };
            is_heard |= std::mem::take(&mut standing.is_heard);
            linked.push(to);
        }
        let looks = self.quiet_looks.entry(node).or_default();
        *looks = if is_heard { 0 } else { *looks + 1 };
        // Its cores take turns: one that is stuck does not speak for the others.
        let to_ask = looks.checked_rem(linked.len()).map(|turn| linked[turn]);
        Look { is_there: to_ask.is_some() && *looks < 2, to_ask: to_ask.filter(|_| !is_heard) }
    }

    /// The cores that links lead to which are up.
    pub fn up(&self) -> impl Iterator<Item = Address> {
        self.links.iter().filter(|(_, link)| link.standing.is_some()).map(|(&to, _)| to)
    }

    /// How many links are up.
    pub fn up_count(&self) -> usize {
        self.links.values().filter(|link| link.standing.is_some()).count()
    }

    /// The greeting for a connection to `to`, which no other has the `nonce` of. It is proven when
    /// it was challenged.
    pub fn hello(&self, to: Address, lane: Lane, nonce: u64, challenge: Option<u64>) -> Hello {
        let mut hello = Hello {
            settings: self.config.settings.clone(),
            from: endpoint(self.config.here),
            cores: self.config.cores,
            incarnation: self.config.incarnation,
            lane: wire_lane(lane),
            to: endpoint(to),
            nonce,
            challenge: challenge.unwrap_or_default(),
            proof: Vec::new(),
        };
        if challenge.is_some() {
            hello.proof = self.config.passwords.sign(&hello.statement());
        }
        hello
    }

    /// Takes the connection of the turn lane over, which makes the link one that is up. Returns
    /// its serial number.
    pub fn set_up(&mut self, to: Address, stream: Rc<Stream>, incarnation: u64) -> u64 {
        self.serials += 1;
        let link = self.links.entry(to).or_default();
        link.serial = self.serials;
        link.nudge.raise();
        let turn = Writer::new(stream);
        let standing =
            Standing { incarnation, turn, bulk: None, incoming_bulk: None, is_heard: true };
        let earlier = link.standing.replace(standing);
        assert!(earlier.is_none(), "the link to {to} came up twice");
        self.serials
    }

    /// Takes the connection of the bulk lane over, which the frames that were waiting for it are
    /// sent on. `None` if the link it was opened for is no more.
    pub fn set_bulk(&mut self, to: Address, serial: u64, stream: Rc<Stream>) -> Option<()> {
        self.standing(to, serial)?.bulk.as_mut()?.connect(stream);
        Some(())
    }

    /// Ends a link, and says whether it was up until now. With a serial number it ends only that
    /// life of the link.
    pub fn take_down(&mut self, to: Address, serial: Option<u64>) -> bool {
        let Some(link) = self.links.get_mut(&to) else { return false };
        if serial.is_some_and(|serial| serial != link.serial) {
            return false;
        }
        let Some(standing) = link.standing.take() else { return false };
        standing.end();
        link.nudge.raise();
        true
    }

    /// Sends a frame to another node.
    pub fn send(&mut self, frame: OutFrame) -> Sent {
        let OutFrame { to, lane, mut bytes, tail } = frame;
        let Some(link) = self.links.get_mut(&to) else { return Sent::Dropped };
        let Some(standing) = link.standing.as_mut() else { return Sent::Dropped };
        let pending = |need| Pending { to, serial: link.serial, lane, need };
        let writer = match lane {
            Lane::Turn => &mut standing.turn,
            Lane::Bulk => standing.bulk.get_or_insert_with(Writer::unconnected),
        };
        let outcome = match proto::peer::frame_header(&bytes, &tail) {
            Ok(header) => writer.write(&header, &mut bytes, tail),
            Err(_) => Written::Broken("a frame has an impossible length"),
        };
        match outcome {
            Written::Sent | Written::Queued => Sent::Accepted(bytes, None),
            Written::NeedsTurn => Sent::Accepted(bytes, Some(pending(Need::Turn))),
            Written::NeedsRoom => Sent::Accepted(bytes, Some(pending(Need::Room))),
            Written::NeedsConnection => Sent::Accepted(bytes, Some(pending(Need::Connection))),
            Written::Broken(reason) => Sent::Broken(reason),
        }
    }

    /// Writes on where a lane has something waiting. Buffers that are free again go to `recycle`.
    pub fn write_on(&mut self, pending: Pending, recycle: impl FnMut(Vec<u8>)) -> Option<Written> {
        Some(self.writer(pending)?.write_on(recycle))
    }

    /// What [`Writer::tell_waiting`] says of the bulk lane to `to`.
    pub fn tell_bulk(&mut self, to: Address) -> Option<(usize, u64)> {
        self.links.get_mut(&to)?.standing.as_mut()?.bulk.as_mut()?.tell_waiting()
    }

    /// How many bytes wait on the turn lane to `to`.
    pub fn waiting_turn_bytes(&self, to: Address) -> usize {
        let standing = self.links.get(&to).and_then(|link| link.standing.as_ref());
        standing.map_or(0, |standing| standing.turn.waiting_bytes())
    }

    /// The stream of a lane, to wait for room on.
    pub fn stream(&mut self, pending: Pending) -> Option<Rc<Stream>> {
        self.writer(pending)?.stream().cloned()
    }

    fn writer(&mut self, pending: Pending) -> Option<&mut Writer> {
        let standing = self.standing(pending.to, pending.serial)?;
        match pending.lane {
            Lane::Turn => Some(&mut standing.turn),
            Lane::Bulk => standing.bulk.as_mut(),
        }
    }

    fn standing(&mut self, to: Address, serial: u64) -> Option<&mut Standing> {
        let link = self.links.get_mut(&to).filter(|link| link.serial == serial)?;
        link.standing.as_mut()
    }

    /// Whether a node was met in this life.
    ///
    /// # Errors
    /// If it was met in a later one, or a link to it stands in another one.
    pub fn has_met(&self, node: NodeId, incarnation: u64) -> Result<bool, Unwelcome> {
        let Some(lives) = self.lives.get(&node) else { return Ok(false) };
        if lives.is_current(incarnation)? {
            return Ok(true);
        }
        if self.is_linked(node) { Err(Unwelcome::Impostor(node)) } else { Ok(false) }
    }

    /// Notes how an attempt to connect to `to` has ended: in which life it answered, if at all.
    pub fn note_reached(&mut self, to: Address, incarnation: Option<u64>) {
        if let Some(link) = self.links.get_mut(&to) {
            link.reached = incarnation;
        }
    }

    /// Whether `to` has answered the latest attempt to connect, in this life. A link to a core that
    /// cannot be reached would break with its first bulk, again and again.
    ///
    /// # Errors
    /// As [`has_met`](Self::has_met).
    pub fn has_reached(&self, to: Address, incarnation: u64) -> Result<bool, Unwelcome> {
        let reached = self.links.get(&to).and_then(|link| link.reached);
        Ok(self.has_met(to.node, incarnation)? && reached == Some(incarnation))
    }

    /// The life in which a node was met last.
    pub fn life_of(&self, node: NodeId) -> Option<u64> {
        self.lives.get(&node)?.current()
    }

    /// Notes in which life a node answered at its address, and returns the links that led to an
    /// earlier one. `asked_in` is what [`life_of`](Self::life_of) said before it was asked.
    ///
    /// # Errors
    /// If this life was replaced by a later one before, or may have been.
    pub fn meet(
        &mut self,
        node: NodeId,
        incarnation: u64,
        asked_in: Option<u64>,
    ) -> Result<Vec<Address>, Outlived> {
        if !self.lives.entry(node).or_default().meet(incarnation, asked_in)? {
            return Ok(Vec::new());
        }
        let outlived = |(&to, link): (&Address, &Link)| {
            let other = link.standing.as_ref()?.incarnation != incarnation;
            (to.node == node && other).then_some(to)
        };
        Ok(self.links.iter().filter_map(outlived).collect())
    }

    /// Takes the connection in that `from` has opened for its bulk, in place of an earlier one. It
    /// ends with the link that is up now: what is left on it may be older than what comes on the
    /// next link. Without a link it is not taken, and nothing is received from it.
    pub fn admit_bulk(&mut self, from: Address, stream: Rc<Stream>) {
        let standing = self.links.get_mut(&from).and_then(|link| link.standing.as_mut());
        if let Some(earlier) = standing.and_then(|standing| standing.incoming_bulk.replace(stream))
        {
            earlier.shutdown(Shutdown::Both);
        }
    }

    /// Notes that something has come on `stream`. Says whether it counts: whether the stream
    /// belongs to the link to `from` that is up.
    pub fn hear(&mut self, from: Address, stream: &Rc<Stream>) -> bool {
        let standing = self.links.get_mut(&from).and_then(|link| link.standing.as_mut());
        standing.is_some_and(|standing| {
            let streams = [standing.turn.stream(), standing.incoming_bulk.as_ref()];
            let counts = streams.into_iter().flatten().any(|own| Rc::ptr_eq(own, stream));
            standing.is_heard |= counts;
            counts
        })
    }

    /// Ends everything, because the node stops.
    pub fn stop(&mut self) {
        let links = std::mem::take(&mut self.links);
        links.into_values().filter_map(|link| link.standing).for_each(Standing::end);
    }
}

/// An address as the handshake spells it.
pub fn endpoint(address: Address) -> Endpoint {
    Endpoint { node: address.node.0, core: address.core.0 }
}

/// An address from the handshake.
pub fn address(endpoint: Endpoint) -> Address {
    Address { node: NodeId(endpoint.node), core: CoreIndex(endpoint.core) }
}

/// A lane as the handshake spells it.
pub fn wire_lane(lane: Lane) -> proto::peer::Lane {
    match lane {
        Lane::Turn => proto::peer::Lane::Turn,
        Lane::Bulk => proto::peer::Lane::Bulk,
    }
}
