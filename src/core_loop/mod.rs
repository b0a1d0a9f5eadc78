//! The loop of one core: everything that happens on its thread.
//!
//! Tasks on one executor bring input: one for each client connection, one for each connection
//! that a peer opened, one for the siblings, one for the control thread, one for the log, one for
//! the clock. What they bring goes into the core's state, and they raise the *turn* ([`turn`]). Its
//! task is woken behind the tasks that are already runnable, so that one turn takes what all
//! connections brought that were ready: the work per request is in the batch, the work per turn is
//! shared. Only where that has come to much already does a connection's task take the turn before
//! it brings more ([`turn_size`]).
//!
//! The turn hands the batch to the engine, and sends what comes of it: one write for each link,
//! one for each connection that got replies, unless more of them are about to follow ([`corks`]).
//!
//! One task learns for all others for which of them something has come, and sleeps when there is
//! nothing ([`rest`]). It does not look at sockets while the core could only gather it ([`gate`]).
//! Who sends more than the core can do waits for a share of its turns ([`shares`]) or is refused
//! ([`shedding`]), and a crowd that connects with TLS waits in line ([`handshakes`]).
//!
//! It also raises the turn at the engine's next deadline. What a deadline of seconds needs is
//! looked at once a second.
//!
//! Invariants: the state is borrowed between waits and never across one. Tasks are started when
//! no borrow is held that they need, since they first run after the caller returned.

mod backlog;
mod client;
mod complaints;
mod corks;
mod events;
mod gate;
mod handshakes;
mod held_input;
mod linger;
mod log;
mod messages;
mod notes;
mod offers;
pub mod refusal;
mod rest;
mod seats;
mod shares;
mod shedding;
mod signal;
mod sojourn;
mod state;
mod table;
mod turn;
mod turn_size;

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use proto::notes::is_note;
use proto::peer::PeerError;
use shards::contract::{AdminCommand, CoreConfig, Input, Outputs};
use shards::engine::Core;
use shards::ids::{Address, NodeId};
use socket2::Socket;
use sockets::SocketRing;

pub use handshakes::{Handshakes, Party};
pub use seats::Seats;
pub use signal::Signal;
pub use state::NodeBoard;

use crate::certificates::Certificates;
use crate::cluster_map::{ClusterLayout, ClusterMap};
use crate::commands::scripts::rounds::Rounds;
use crate::control::messages::{ControlRequest, CoreCounters};
use crate::disk::recovery::CoreLog;
use crate::disk::writer::LogWriter;
use crate::durations::Durations;
use crate::mesh::{Inbox, Mail, MeshPort};
use crate::net::accept::AcceptHandle;
use crate::net::clock;
use crate::net::input::Scratch;
use crate::net::listener::Listener;
use crate::net::outside::Outside;
use crate::net::readiness::ReadySet;
use crate::net::runtime::{spawn, yield_now};
use crate::net::stream::Stream;
use crate::net::timers::{self, sleep};
use crate::peers::inbound::serve_peer;
use crate::peers::lives::Outlived;
use crate::peers::outbound::{attend, keep_link};
use crate::peers::strangers::Strangers;
use crate::peers::{PeerConfig, Peers};
use crate::pubsub::PubSub;
use crate::session::clients::ClientDirectory;
use crate::session::context::{NodeTotals, SessionCounters};
use crate::session::{BufferPool, PortKind, ServerFacts};
use crate::waiting::Waiting;
use client::{Flushed, Next, serve_client, write_on};
use corks::Corks;
use gate::Gate;
use log::{LogPort, write_log};
use refusal::{REFUSALS_MAX, turn_away};
use rest::Rest;
use shares::Shares;
use shedding::Laggards;
pub use shedding::RECEIVE_BUFFER_BYTES_MIN;
use state::State;
use table::{ConnectionId, Table};
use turn::FollowUps;
use turn_size::TurnSize;

#[cfg(test)]
mod tests;

/// How long connections have to end by themselves when the core stops: more than a request may take
/// by default, and less than the control thread waits.
const STOP_DEADLINE: Duration = Duration::from_secs(3);
/// How often a stopping core looks whether they have.
const STOP_POLL: Duration = Duration::from_millis(5);
/// How often a connection that has ended looks whether its messages have left.
const MESSAGES_POLL: Duration = Duration::from_millis(10);
/// How often connections and totals are looked after.
const LOOK_AFTER_INTERVAL: Duration = Duration::from_secs(1);
/// Between some connections and the next.
const LOOK_AFTER_PAUSE: Duration = Duration::from_millis(1);

/// The ports of one core.
#[derive(Debug)]
pub struct CorePorts {
    /// The any-core port, which the cores of a node share.
    pub any_core: Listener,
    /// The core's own port.
    pub own: Listener,
    /// The port for peers.
    pub peer: Listener,
}

/// What a core is given at its start.
#[derive(Debug)]
pub struct CoreStart {
    /// For the engine.
    pub engine: CoreConfig,
    /// What the core's log held, if there is one.
    pub log: Option<CoreLog>,
    /// For the map that clients are told.
    pub layout: ClusterLayout,
    /// For the links to other nodes.
    pub peers: PeerConfig,
    /// What connections are encrypted with, if they are.
    pub certificates: Option<Certificates>,
    /// What clients are told of the server.
    pub facts: ServerFacts,
    /// Where it listens.
    pub ports: CorePorts,
    /// Orders and questions of the control thread.
    pub control: flume::Receiver<ControlRequest>,
    /// Channels to the siblings.
    pub mesh: MeshPort,
    /// Room for connections.
    pub seats: Seats,
    /// How many it keeps at its peer port that have not greeted.
    pub stranger_seats: usize,
    /// Totals of all cores.
    pub board: Arc<NodeBoard>,
    /// For how long it looks for more work before it sleeps.
    pub busy_poll: Duration,
}

/// What the tasks of a core share.
pub struct Shared {
    /// What the core owns. Borrowed between waits, never across one.
    pub state: RefCell<State>,
    /// Raised when a turn is due.
    pub turn: Signal,
    /// Raised when the engine has asked something of the disk.
    log_asked: Signal,
    /// The sockets of clients and of peers that connected.
    pub sockets: Rc<ReadySet>,
    /// What they are encrypted with, if they are.
    pub certificates: Option<Certificates>,
    /// Those that have yet to agree on that.
    pub handshakes: Handshakes,
    /// Whether they are looked at now.
    gate: Gate,
    /// When the engine wants its next turn, in nanoseconds of the monotonic clock.
    deadline: Cell<u64>,
    /// Whether that is for work which it has left over, and so within microseconds.
    has_work_left: Cell<bool>,
    /// Raised when a sibling may have sent something.
    siblings_rang: Signal,
    stop_asked: Signal,
    stopping: Cell<bool>,
    listeners: RefCell<Vec<(AcceptHandle, PortKind)>>,
    /// Room for clients that are being turned away.
    refusals: Seats,
    /// Room for connections of peers that have not greeted.
    pub strangers: Strangers,
    complaints: RefCell<complaints::Complaints>,
    /// Whether it was said that one speaks another version, and so cannot say who it is.
    has_met_other_version: Cell<bool>,
}

/// Runs a core until it is told to stop.
///
/// # Errors
/// If a listener cannot be used on this executor, or the log's directory cannot.
pub async fn run(start: CoreStart) -> io::Result<()> {
    let nodes: Vec<NodeId> = start.peers.hosts.iter().map(|(node, _)| *node).collect();
    let cores = start.peers.cores;
    let Assembled { shared, ports, control, writer, rest, inbox } = assemble(start)?;
    let any_core_port = AcceptHandle::new(ports.any_core, &shared.sockets)?;
    let core_port = AcceptHandle::new(ports.own, &shared.sockets)?;
    let peer_port = AcceptHandle::new(ports.peer, &shared.sockets)?;
    shared
        .listeners
        .borrow_mut()
        .extend([(any_core_port.clone(), PortKind::AnyCore), (core_port.clone(), PortKind::Core)]);
    accept_clients(&shared, any_core_port, "any-core", PortKind::AnyCore);
    accept_clients(&shared, core_port, "core", PortKind::Core);
    let serving = shared.clone();
    spawn(peer_port.clone().run("peer", move |socket, _| {
        spawn(serve_peer(serving.clone(), socket));
    }));
    for node in nodes {
        shared.core_count_learned(node, cores);
    }
    spawn(receive_from_siblings(shared.clone(), inbox));
    spawn(serve_control(shared.clone(), control, Outside::new(&shared.sockets)?));
    spawn(look_after(shared.clone()));
    spawn(rest.attend(shared.clone()));
    if let Some(writer) = writer {
        spawn(write_log(shared.clone(), writer));
    }
    spawn(run_turns(shared.clone()));
    shared.turn.raise();
    shared.stop_asked.wait().await;
    shared.stop().await;
    // Peers that wait would greet a core that is gone.
    peer_port.stop(|_, _| {});
    Ok(())
}

/// What the tasks of a core share, and what single ones of them take over.
struct Assembled {
    shared: Rc<Shared>,
    ports: CorePorts,
    control: flume::Receiver<ControlRequest>,
    writer: Option<LogWriter>,
    rest: Rest,
    inbox: Inbox,
}

/// The engine, which goes on with what its log held, and who writes that log.
fn assemble_engine(
    config: CoreConfig,
    log: Option<CoreLog>,
    sockets: &Rc<ReadySet>,
) -> io::Result<(Core, Option<LogWriter>)> {
    let Some(CoreLog { files, identity, recovered }) = log else {
        return Ok((Core::new(config), None));
    };
    let writer = LogWriter::start(config.core, files, sockets)?;
    let config = CoreConfig { log: identity, ..config };
    Ok((Core::resume(config, clock::now(), recovered), Some(writer)))
}

/// Makes everything that the tasks of a core share.
fn assemble(start: CoreStart) -> io::Result<Assembled> {
    let (here, cores) = (start.peers.here, start.peers.cores);
    let sockets = ReadySet::new()?;
    let (engine, writer) = assemble_engine(start.engine, start.log, &sockets)?;
    let disk = writer.as_ref().map(LogWriter::ring);
    let rest = Rest { bell: start.mesh.bell().answer(&sockets)?, disk, busy_poll: start.busy_poll };
    let mut mesh = start.mesh;
    let inbox = mesh.take_inbox();
    let state = State {
        here,
        engine,
        log: LogPort::new(writer.as_ref()),
        outputs: Outputs::default(),
        batch: turn::new_batch(),
        shares: Shares::default(),
        laggards: Laggards::default(),
        turn_size: TurnSize::default(),
        clients: Table::default(),
        dirty: Vec::new(),
        corks: Corks::default(),
        socket_ring: SocketRing::default(),
        congested: Vec::new(),
        scratch: Scratch::default(),
        mesh,
        peers: Peers::new(start.peers),
        cluster: ClusterMap::new(start.layout),
        facts: start.facts,
        directory: ClientDirectory::new(here.core, cores),
        core_reads: Rc::default(),
        held_bytes: Rc::default(),
        buffers: BufferPool::default(),
        session_counters: SessionCounters::default(),
        scripts: Rounds::default(),
        pubsub: PubSub::default(),
        waiting: Waiting { clients: start.board.waiting_clients.clone(), ..Waiting::default() },
        heard: Vec::new(),
        pushed_bytes: 0,
        shortage: None,
        gathered: messages::Gathered::default(),
        counters: CoreCounters::default(),
        seats: start.seats,
        totals: start.board,
        drained: Vec::new(),
        led_nothing_since: None,
        now: clock::now(),
        busy_since: None,
        turn_times: Durations::default(),
    };
    let shared = Shared {
        state: RefCell::new(state),
        turn: Signal::default(),
        log_asked: Signal::default(),
        sockets,
        certificates: start.certificates,
        handshakes: Handshakes::default(),
        gate: Gate::default(),
        deadline: Cell::new(u64::MAX),
        has_work_left: Cell::new(false),
        siblings_rang: Signal::default(),
        stop_asked: Signal::default(),
        stopping: Cell::new(false),
        listeners: RefCell::default(),
        refusals: Seats::new(REFUSALS_MAX),
        strangers: Strangers::new(start.stranger_seats),
        complaints: RefCell::default(),
        has_met_other_version: Cell::new(false),
    };
    let (ports, control) = (start.ports, start.control);
    Ok(Assembled { shared: Rc::new(shared), ports, control, writer, rest, inbox })
}

impl Shared {
    /// Whether the core is about to end.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Tells the engine that the link to `to` is up, with `stream` for its turn lane, and before
    /// that of the end of a link that it replaces. The other node has so many `cores` in its life
    /// of this `incarnation`. Returns the serial number of this life of the link.
    pub fn link_up(
        self: &Rc<Self>,
        to: Address,
        stream: &Rc<Stream>,
        cores: u16,
        incarnation: u64,
    ) -> u64 {
        if self.link_down(to, None) {
            tracing::info!(peer = %to, "the peer has given the link up, and calls anew");
        }
        self.core_count_learned(to.node, cores);
        self.complaints.borrow_mut().forget(to);
        let mut state = self.state.borrow_mut();
        let serial = state.peers.set_up(to, stream.clone(), incarnation);
        state.begin_input();
        state.step(Input::LinkUp { to, cores });
        self.turn.raise();
        serial
    }

    /// Ends the link to `to` and tells the engine, if it was up; see
    /// [`Peers::take_down`](crate::peers::Peers::take_down). Returns whether it was.
    pub fn link_down(&self, to: Address, serial: Option<u64>) -> bool {
        let was_up = self.state.borrow_mut().link_down(to, serial);
        if was_up {
            self.turn.raise();
        }
        was_up
    }

    /// Notes in which life a node answered at its address. Links that led to an earlier one are
    /// down from here on.
    ///
    /// # Errors
    /// As [`Peers::meet`].
    pub fn meet(
        &self,
        node: NodeId,
        incarnation: u64,
        asked_in: Option<u64>,
    ) -> Result<(), Outlived> {
        let outlived = self.state.borrow_mut().peers.meet(node, incarnation, asked_in)?;
        for to in outlived {
            tracing::info!(peer = %to, "the peer has restarted");
            self.link_down(to, None);
        }
        Ok(())
    }

    /// Notes how many cores a node has, and starts to keep links to those that are new.
    pub fn core_count_learned(self: &Rc<Self>, node: NodeId, cores: u16) {
        for to in self.state.borrow_mut().note_cores(node, cores) {
            spawn(keep_link(self.clone(), to));
        }
    }

    /// Logs why a peer was refused, once for each reason.
    pub fn complain_about(&self, from: Address, source: Option<SocketAddr>, reason: &str) {
        let second = self.state.borrow().now_second();
        if self.complaints.borrow_mut().admit(from, reason, second) {
            let source = source.map(|source| source.ip());
            tracing::warn!(peer = %from, ?source, reason, "refused a peer");
        }
    }

    /// Logs that a peer of another version was refused, once.
    pub fn complain_about_version(&self, source: Option<SocketAddr>, error: PeerError) {
        if !self.has_met_other_version.replace(true) {
            let source = source.map(|source| source.ip());
            tracing::warn!(?source, reason = %error, "refused a peer");
        }
    }

    /// One turn, and the start of what has to follow it. Returns whether another is due at once,
    /// which is raised then.
    fn take_turn(self: &Rc<Self>, follow_ups: &mut FollowUps) -> bool {
        {
            let mut state = self.state.borrow_mut();
            state.turn(follow_ups);
            self.gate.note_reads(state.engine.reads_asked());
            self.deadline.set(state.next_turn().0);
            self.has_work_left.set(state.has_work_left());
        }
        if std::mem::take(&mut follow_ups.log_asked) {
            self.log_asked.raise();
        }
        for (id, stream) in follow_ups.blocked_clients.drain(..) {
            spawn(write_on(self.clone(), id, stream));
        }
        for pending in follow_ups.pending_links.drain(..) {
            spawn(attend(self.clone(), pending));
        }
        let again = std::mem::take(&mut follow_ups.again);
        if again {
            self.turn.raise();
        }
        again
    }

    fn read_client(self: &Rc<Self>, id: ConnectionId) -> Next {
        if self.state.borrow_mut().begins_turn_early() {
            self.take_turn(&mut FollowUps::default());
        }
        let (next, turn_is_due) = self.state.borrow_mut().read_client(id);
        if turn_is_due {
            self.turn.raise();
        } else {
            self.end_without_turn();
        }
        next
    }

    fn poll_client_resumed(&self, id: ConnectionId, context: &mut Context<'_>) -> Poll<()> {
        match self.state.borrow_mut().clients.get_mut(id) {
            Some(client) => client.poll_resumed(context),
            None => Poll::Ready(()),
        }
    }

    fn flush_client_rest(&self, id: ConnectionId, has_room: bool) -> Flushed {
        self.within_turn(|state| {
            let flushed = state.flush_client_rest(id, has_room);
            if !state.batch.is_empty() {
                self.turn.raise();
            }
            flushed
        })
    }

    /// Does work that calls for no turn and yet counts as time in which the core is busy.
    pub fn within_turn<R>(&self, work: impl FnOnce(&mut State) -> R) -> R {
        let result = {
            let mut state = self.state.borrow_mut();
            state.begin_input();
            work(&mut state)
        };
        self.end_without_turn();
        result
    }

    /// Ends the count of busy time, unless a turn is about to come, which does.
    fn end_without_turn(&self) {
        if !self.turn.is_raised() {
            self.state.borrow_mut().end_busy();
        }
    }

    /// Carries out `work`; what it does between its waits counts as time in which the core is busy.
    async fn measured<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            self.state.borrow_mut().begin_input();
            let polled = work.as_mut().poll(context);
            self.end_without_turn();
            polled
        })
        .await
    }

    /// Ends some subscriptions of a connection. Says whether none is left.
    fn stop_listening(&self, id: ConnectionId) -> bool {
        self.state.borrow_mut().pubsub.listeners.leave_some(id.0)
    }

    /// Keeps a connection that has ended until what it has to publish behind its writes has left.
    /// Those are carried out without it, and listeners would not hear of them.
    async fn see_messages_off(&self, id: ConnectionId) {
        let waits =
            || self.state.borrow().clients.get(id).is_some_and(|it| it.has_waiting_messages());
        if !waits() {
            return;
        }
        // Every write is answered by its deadline, or soon behind it.
        let patience_ns = 2 * self.state.borrow().facts.request_deadline.0;
        let deadline_ns = clock::monotonic().0 + patience_ns;
        while waits() && clock::monotonic().0 < deadline_ns {
            sleep(MESSAGES_POLL).await;
        }
    }

    fn remove_client(&self, id: ConnectionId) {
        self.state.borrow_mut().remove_client(id);
    }

    fn take_client(self: &Rc<Self>, socket: Socket, peer: Option<SocketAddr>, port: PortKind) {
        let mut state = self.state.borrow_mut();
        if !state.seats.take() {
            state.counters.connections_refused += 1;
            spawn(turn_away(self.clone(), socket));
            return;
        }
        let unknown = SocketAddr::from((IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0));
        let local = socket.local_addr().ok().and_then(|address| address.as_socket());
        let addresses = (peer.unwrap_or(unknown), local.unwrap_or(unknown));
        let protection = self.certificates.as_ref().map(Certificates::expect_client);
        let opened = Stream::with_reception(socket, &self.sockets).ok().and_then(|stream| {
            let stream = Rc::new(stream.protected(protection));
            Some((state.open_client(stream.clone(), port, addresses)?, stream))
        });
        match opened {
            Some((id, stream)) => {
                // A process that is killed must not seem to have answered all that it has done.
                stream.reset_on_close();
                spawn(serve_client(self.clone(), id, stream));
            }
            None => {
                state.counters.connections_refused += 1;
                state.seats.leave();
            }
        }
    }

    /// Wakes those whose time has come, and raises the turn that the engine wanted by now. Returns
    /// how long the core may sleep, which is not at all if it did one of these.
    fn keep_time(&self) -> Duration {
        let now = clock::monotonic();
        let left = timers::wake_due(now).unwrap_or(Duration::MAX);
        if now.0 < self.deadline.get() {
            return left.min(Duration::from_nanos(self.deadline.get() - now.0));
        }
        // What has come on sockets waits no longer than until here, whatever became of the write
        // that it waits for.
        self.gate.open();
        // The turn sets the next one.
        self.deadline.set(u64::MAX);
        self.turn.raise();
        Duration::ZERO
    }

    /// Ends all connections: what is under way is answered, within [`STOP_DEADLINE`]. The core
    /// stays for the connections of its siblings as well, whose requests may be for its shards.
    async fn stop(self: &Rc<Self>) {
        self.stopping.set(true);
        self.dismiss_clients();
        // By the clock, as the control thread waits: the sleeps of a busy core take longer.
        let deadline_ns = clock::monotonic().0 + STOP_DEADLINE.as_nanos() as u64;
        while !self.state.borrow().seats.are_free() && clock::monotonic().0 < deadline_ns {
            sleep(STOP_POLL).await;
        }
        let mut state = self.state.borrow_mut();
        let left = state.clients.iter_mut().filter(|(_, client)| client.abandon()).count();
        if left > 0 {
            tracing::warn!(left, "connections were broken with requests under way");
        }
        state.peers.stop();
    }

    /// Takes no more connections and no more requests. What is under way is answered.
    fn dismiss_clients(self: &Rc<Self>) {
        self.stop_accepting();
        for (_, client) in self.state.borrow_mut().clients.iter_mut() {
            client.end_input();
        }
        self.turn.raise();
    }

    fn stop_accepting(self: &Rc<Self>) {
        for (listener, kind) in self.listeners.borrow_mut().drain(..) {
            listener.stop(|socket, peer| self.take_client(socket, peer, kind));
        }
    }
}

impl State {
    /// See [`Shared::link_down`].
    fn link_down(&mut self, to: Address, serial: Option<u64>) -> bool {
        let was_up = self.peers.take_down(to, serial);
        if was_up {
            self.begin_input();
            self.step(Input::LinkDown { to });
            self.end_notes_with(to);
        }
        was_up
    }
}

fn accept_clients(shared: &Rc<Shared>, port: AcceptHandle, name: &'static str, kind: PortKind) {
    let shared = shared.clone();
    spawn(port.run(name, move |socket, peer| shared.take_client(socket, peer, kind)));
}

async fn run_turns(shared: Rc<Shared>) {
    let mut follow_ups = FollowUps::default();
    loop {
        shared.turn.wait().await;
        if shared.take_turn(&mut follow_ups) {
            // However much there is to do, others are heard in between.
            yield_now().await;
        }
    }
}

/// Looks once a second after what needs no more than that.
async fn look_after(shared: Rc<Shared>) {
    let mut last_totals = NodeTotals::default();
    loop {
        sleep(LOOK_AFTER_INTERVAL).await;
        shared.within_turn(|state| state.look_after(&mut last_totals));
        look_after_clients(&shared).await;
    }
}

/// Looks after all connections, some at a time: whoever has asked for something meanwhile goes
/// before the rest.
async fn look_after_clients(shared: &Shared) {
    let mut next = shared.within_turn(|state| state.look_after_clients(0));
    while let Some(first) = next {
        sleep(LOOK_AFTER_PAUSE).await;
        next = shared.within_turn(|state| state.look_after_clients(first));
    }
}

/// Takes what siblings have sent whenever one of them has rung.
async fn receive_from_siblings(shared: Rc<Shared>, inbox: Inbox) {
    loop {
        shared.siblings_rang.wait().await;
        let mut state = shared.state.borrow_mut();
        state.begin_input();
        inbox.take_all(|core, mail| {
            let from = Address { core, ..state.here };
            match mail {
                Mail::Frame(frame) if is_note(&frame) => state.heard.push((from, frame.into())),
                Mail::Frame(frame) => {
                    state.step(Input::Frame { from, bytes: &frame });
                    state.outputs.recycle(frame);
                }
                Mail::Wish(wish, term) => {
                    let images = wish.grant(state.engine.store_for_images(wish.shard, term));
                    state.mesh.send(from.core, Mail::Images(Box::new(images)));
                }
                Mail::Images(images) => state.scripts.take_images(*images),
            }
        });
        shared.turn.raise();
    }
}

async fn serve_control(
    shared: Rc<Shared>,
    requests: flume::Receiver<ControlRequest>,
    outside: Outside,
) {
    while let Ok(request) = outside.wait_for(requests.recv_async()).await {
        match request {
            // A report begins the maxima anew, and after a stall they are of most interest.
            ControlRequest::Status(answer) if answer.is_disconnected() => {}
            ControlRequest::Status(answer) => {
                let report = shared.within_turn(State::report);
                let _ = answer.try_send(report);
            }
            ControlRequest::Admin(command, answer) => {
                shared.state.borrow_mut().administer(command);
                shared.turn.raise();
                let _ = answer.try_send(());
            }
            ControlRequest::Drain(answer) => {
                shared.stop_accepting();
                let mut state = shared.state.borrow_mut();
                state.drained.push(answer);
                state.administer(AdminCommand::Drain);
                shared.turn.raise();
            }
            ControlRequest::Stop => {
                shared.stop_asked.raise();
                return;
            }
        }
    }
    // Without a control thread nobody could stop this core later.
    shared.stop_asked.raise();
}
