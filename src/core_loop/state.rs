//! Everything a core owns, in one place that its tasks borrow for a moment and never across a
//! wait.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use shards::command::WHOLE_BYTES_MAX;
use shards::contract::{AdminCommand, Input, LeaderView, Now, Outputs, Role};
use shards::engine::Core;
use shards::ids::{Address, NodeId, ShardId};
use shards::placement::Placement;
use shards::reply::{Class, Reply, Status};
use shards::request::RequestBatch;
use sockets::{SOCKETS_MIN, SocketRing};

use super::client::{Client, Flushed, Next};
use super::corks::Corks;
use super::log::LogPort;
use super::messages::{Gathered, Shortage};
use super::seats::Seats;
use super::shares::Shares;
use super::shedding::{Laggards, Patience};
use super::table::{ConnectionId, Table};
use super::turn::KEPT_BYTES_MAX;
use super::turn_size::TurnSize;
use crate::cluster_map::{ClusterMap, Ownership};
use crate::commands::scripts::rounds::{Finished, ROUNDS, Rounds};
use crate::control::messages::{CoreCounters, CoreReport};
use crate::durations::Durations;
use crate::mesh::{Mail, MeshPort};
use crate::net::clock;
use crate::net::input::Scratch;
use crate::net::stream::Stream;
use crate::peers::Peers;
use crate::process;
use crate::pubsub::PubSub;
use crate::pubsub::exchange::Outcome;
use crate::session::clients::ClientDirectory;
use crate::session::context::{NodeTotals, SessionCounters};
use crate::session::{BufferPool, CoreReads, PortKind, ServerFacts, Session, SessionContext};
use crate::waiting::{Waiting, WaitingClients};

/// With so many replies in a turn, the slots of their requests have left the processor's caches.
const WARMED_REPLIES_MIN: usize = 512;
/// How many replies ahead they are asked for then.
const WARMED_AHEAD: usize = 8;
/// Connections that are looked after at a time. With ten thousand it would take a millisecond, in
/// which nobody gets an answer. Tests have few.
const CHECKED_AT_A_TIME: usize = if cfg!(test) { 2 } else { 512 };

/// Size of the buffers that the engine is lent for long values, at most: longer ones come in parts.
const LENT_BYTES_MAX: usize = WHOLE_BYTES_MAX * 9 / 8;

/// Who has to wait, since others are far behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Congestion {
    /// Everybody.
    pub all: bool,
    /// Those who publish.
    pub publishers: bool,
}

/// What a core owns.
pub struct State {
    /// This core.
    pub here: Address,
    /// The engine.
    pub engine: Core,
    /// The core's log, as far as turns have to do with it.
    pub log: LogPort,
    /// What the engine wants done.
    pub outputs: Outputs,
    /// Requests for the next turn.
    pub batch: RequestBatch,
    /// Whose input comes next.
    pub shares: Shares,
    /// Who does not keep up.
    pub laggards: Laggards,
    /// Whether the batch is all that a turn should take.
    pub turn_size: TurnSize,
    /// Client connections.
    pub clients: Table<Client>,
    /// Connections that have output and are written at the end of the turn.
    pub dirty: Vec<ConnectionId>,
    /// Connections whose output waits for more.
    pub corks: Corks,
    /// What connections are written with.
    pub socket_ring: SocketRing,
    /// Connections that wait until others have caught up.
    pub congested: Vec<ConnectionId>,
    /// The buffer all connections receive into.
    pub scratch: Scratch,
    /// Channels to the siblings.
    pub mesh: MeshPort,
    /// Links to the other nodes.
    pub peers: Peers,
    /// What clients are told of the cluster.
    pub cluster: ClusterMap,
    /// What clients are told of the server.
    pub facts: ServerFacts,
    /// What clients are told of each other.
    pub directory: ClientDirectory,
    /// What the sessions read together.
    pub core_reads: Rc<CoreReads>,
    /// Bytes of requests that are held for clients which take no replies.
    pub held_bytes: Rc<Cell<usize>>,
    /// Output buffers of the sessions.
    pub buffers: BufferPool,
    /// What the sessions count.
    pub session_counters: SessionCounters,
    /// The scripts of this core.
    pub scripts: Rounds,
    /// Who listens here, and what is under way with other cores about that.
    pub pubsub: PubSub,
    /// Clients that wait until keys have something.
    pub waiting: Waiting,
    /// What they have sent of it since the last turn.
    pub heard: Vec<(Address, Bytes)>,
    /// Bytes of messages for clients that have not taken them yet.
    pub pushed_bytes: usize,
    /// The last time in which those were too many.
    pub shortage: Option<Shortage>,
    /// Messages that wait for more before they are sent.
    pub gathered: Gathered,
    /// What the loop counts.
    pub counters: CoreCounters,
    /// Room for connections, shared with the other cores.
    pub seats: Seats,
    /// Totals of all cores.
    pub totals: Arc<NodeBoard>,
    /// What the control thread is told when this core leads nothing any more.
    pub drained: Vec<flume::Sender<()>>,
    /// Since when it has led nothing while somebody waited for that, in nanoseconds.
    pub led_nothing_since: Option<u64>,
    /// The clocks, as read at the last turn or at the first input after it.
    pub now: Now,
    /// When the turn that runs or comes next got its first input, in nanoseconds of the monotonic
    /// clock. `now` is as fresh as that.
    pub busy_since: Option<u64>,
    /// How long turns took.
    pub turn_times: Durations,
}

/// What reading a client connection borrows.
pub struct Lent<'a> {
    /// What the session needs.
    pub context: SessionContext<'a>,
    /// The buffer to receive into.
    pub scratch: &'a mut Scratch,
    /// Counts bytes received.
    pub received_bytes: &'a mut u64,
    /// Counts commands that are refused since they have waited for too long.
    pub late_commands: &'a mut u64,
    /// The monotonic clock in seconds.
    pub now_second: u64,
    /// Whose input is not taken, since others are far behind.
    pub congestion: Congestion,
    /// What it may bring.
    pub shares: &'a Shares,
    /// Who else does not keep up.
    pub laggards: &'a Laggards,
    /// What all connections hold of requests that there is no room for.
    pub held_bytes: &'a Rc<Cell<usize>>,
}

impl Lent<'_> {
    /// For how long the connection may be behind until it is refused.
    #[inline]
    pub fn patience(&self) -> Patience {
        let facts = self.context.facts;
        Patience { with_all: facts.shed_after, with_traffic: facts.shed_mixed_after }
    }
}

/// Where the cores of a node put their totals, and read those of all.
#[derive(Debug)]
pub struct NodeBoard {
    cores: Mutex<Vec<NodeTotals>>,
    /// Clients that wait for somebody else to do something: what a core says once a second would be
    /// out of date when it is asked for.
    pub waiting_clients: WaitingClients,
}

impl NodeBoard {
    /// A board for so many cores.
    pub fn new(cores: u16) -> Self {
        NodeBoard {
            cores: Mutex::new(vec![NodeTotals::default(); usize::from(cores)]),
            waiting_clients: WaitingClients::default(),
        }
    }

    /// Replaces what one core has put there, and returns the sum over all.
    pub fn publish(&self, core: usize, own: NodeTotals) -> NodeTotals {
        // Plain numbers stay usable whatever happened to who held the lock.
        let mut all = self.cores.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if let Some(place) = all.get_mut(core) {
            *place = own;
        }
        all.iter().fold(NodeTotals::default(), |mut sum, core| {
            sum.connections += core.connections;
            sum.connections_accepted += core.connections_accepted;
            sum.connections_refused += core.connections_refused;
            sum.commands += core.commands;
            sum.commands_per_second += core.commands_per_second;
            sum.bytes_in += core.bytes_in;
            sum.bytes_out += core.bytes_out;
            sum.keys_led += core.keys_led;
            sum.keys += core.keys;
            sum.bytes += core.bytes;
            sum.limit_bytes += core.limit_bytes;
            sum.shard_limit_bytes = sum.shard_limit_bytes.max(core.shard_limit_bytes);
            sum.eviction = core.eviction.or(sum.eviction);
            sum.hits += core.hits;
            sum.misses += core.misses;
            sum.evicted += core.evicted;
            sum.expired += core.expired;
            sum.applied += core.applied;
            sum
        })
    }
}

impl State {
    /// Seconds of the monotonic clock.
    pub fn now_second(&self) -> u64 {
        self.now.monotonic.0 / 1_000_000_000
    }

    /// Reads the clocks.
    pub fn refresh_now(&mut self) {
        self.now = clock::now();
        self.core_reads.set_now(self.now.monotonic);
    }

    /// Begins to take input for a turn, and reads the clocks unless that has begun already: what
    /// has been gathered for one turn arrived at one time. Whoever calls it raises the turn
    /// behind, or calls [`end_busy`](Self::end_busy).
    pub fn begin_input(&mut self) {
        if self.busy_since.is_none() {
            self.refresh_now();
            self.busy_since = Some(self.now.monotonic.0);
        }
    }

    /// The core waits, or lets others run: what it has done since the first input is counted as
    /// one turn.
    pub fn end_busy(&mut self) {
        if let Some(since) = self.busy_since.take() {
            self.refresh_now();
            let spent = self.now.monotonic.0.saturating_sub(since);
            self.turn_times.record(spent);
            self.counters.turn_ns_max = self.counters.turn_ns_max.max(spent);
        }
    }

    /// Feeds one input to the engine.
    pub fn step(&mut self, input: Input<'_>) {
        self.engine.step(self.now, input, &mut self.outputs);
    }

    /// Takes a connection in that was just accepted.
    pub fn open_client(
        &mut self,
        stream: Rc<Stream>,
        port: PortKind,
        (peer, local): (SocketAddr, SocketAddr),
    ) -> Option<ConnectionId> {
        self.refresh_now();
        let (now, second) = (self.now, self.now_second());
        let (directory, core_reads) = (&mut self.directory, &self.core_reads);
        let id = self.clients.insert(|id| {
            let session = Session::new(id.0, port, peer, local, now, directory, core_reads.clone());
            Client::new(stream, session, second)
        })?;
        self.counters.connections_accepted += 1;
        Some(id)
    }

    /// Reads from a connection. Returns what its task waits for, and whether a turn is due.
    pub fn read_client(&mut self, id: ConnectionId) -> (Next, bool) {
        self.begin_input();
        let now_second = self.now_second();
        let congestion = self.congestion();
        let Some(client) = self.clients.get_mut(id) else { return (Next::Close, false) };
        let before =
            client.is_called().then(|| (self.batch.requests().len(), self.batch.bytes_len()));
        let mut lent = Lent {
            context: SessionContext {
                now: self.now,
                requests: &mut self.batch,
                cluster: &self.cluster,
                facts: &self.facts,
                clients: &mut self.directory,
                buffers: &mut self.buffers,
                counters: &mut self.session_counters,
                scripts: &mut self.scripts,
                pubsub: &mut self.pubsub,
                waiting: &mut self.waiting,
            },
            scratch: &mut self.scratch,
            received_bytes: &mut self.counters.client_bytes_in,
            late_commands: &mut self.counters.late_commands,
            now_second,
            congestion,
            shares: &self.shares,
            laggards: &self.laggards,
            held_bytes: &self.held_bytes,
        };
        let next = client.read(&mut lent);
        if let Some((requests, bytes)) = before {
            let requests = self.batch.requests().len().saturating_sub(requests);
            self.shares.note_brought(requests, self.batch.bytes_len().saturating_sub(bytes));
        }
        if next == Next::Share {
            self.shares.queue(id);
        }
        if client.has_output() && !client.is_dirty {
            client.is_dirty = true;
            self.dirty.push(id);
        }
        if next == Next::Resumed && client.is_held_back(congestion) && !client.is_listed {
            client.is_listed = true;
            self.congested.push(id);
        }
        let is_turn_due = !self.batch.is_empty()
            || !self.dirty.is_empty()
            || self.shares.may_call()
            || self.scripts.is_due()
            || !self.pubsub.asked.is_empty()
            || !self.waiting.asked.is_empty();
        (next, is_turn_due)
    }

    /// Takes a connection out that has ended.
    pub fn remove_client(&mut self, id: ConnectionId) {
        let second = self.now_second();
        let in_flight = self.clients.get_mut(id).map_or(0, |client| client.replies_to_come());
        self.pubsub.listeners.leave(id.0);
        if let Some(client) = self.clients.remove(id, in_flight, second) {
            self.pushed_bytes -= client.pushed_bytes();
            self.counters.connections_cut += u64::from(client.is_owed_too_much());
            client.close(&mut self.directory, &mut self.buffers);
            self.seats.leave();
        }
    }

    /// Writes every connection that has output, once: what each of them begins with goes out with
    /// one call for all, unless they are few. Returns those whose sockets have no room.
    pub fn flush_dirty(&mut self, blocked: &mut Vec<(ConnectionId, Rc<Stream>)>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        let mut now = None;
        for &id in &dirty {
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.is_dirty = false;
            client.finish_output(&mut now);
        }
        let together = if dirty.len() >= SOCKETS_MIN { &dirty[..] } else { &[] };
        let sends = together.iter().filter_map(|&id| self.clients.get(id)?.first_send());
        let mut outcomes = self.socket_ring.send(sends);
        for id in dirty.drain(..) {
            let Some(client) = self.clients.get_mut(id) else { continue };
            let first = client.first_send().and_then(|_| outcomes.next());
            let sent_bytes = &mut self.counters.client_bytes_out;
            if client.flush(first, &mut self.buffers, sent_bytes) == Flushed::NeedsRoom {
                blocked.push((id, client.stream()));
            }
            self.pushed_bytes -= client.release_pushed_bytes();
            client.go_on(&mut self.batch);
        }
        drop(outcomes);
        self.dirty = dirty;
    }

    /// Writes on to a connection whose socket had no room. Without room for too long it is given
    /// up.
    pub fn flush_client_rest(&mut self, id: ConnectionId, has_room: bool) -> Flushed {
        let Some(client) = self.clients.get_mut(id) else { return Flushed::Done };
        if !has_room {
            if let Some(peer) = client.stream().peer_address() {
                tracing::info!(%peer, "closed: it has taken no replies for a minute");
            }
            self.counters.connections_cut += u64::from(!client.is_owed_too_much());
            client.break_off();
            return Flushed::Done;
        }
        client.finish_output(&mut None);
        let flushed = client.flush_rest(&mut self.buffers, &mut self.counters.client_bytes_out);
        let taken_bytes = client.release_pushed_bytes();
        self.pushed_bytes -= taken_bytes;
        if let Some(shortage) = &mut self.shortage {
            shortage.taken_bytes += taken_bytes;
        }
        client.go_on(&mut self.batch);
        flushed
    }

    /// Takes the next steps of scripts. What they ask is in the batch of this turn.
    pub fn run_scripts(&mut self) {
        if !self.scripts.is_due() {
            return;
        }
        let began = Instant::now();
        self.advance_scripts(began);
        while self.pass_wishes() {
            self.advance_scripts(began);
        }
        // Who is dirty may be flushed before the turn's end, for the sake of listeners.
        self.release_scripts();
    }

    /// Gives wishes for images to the cores that have the replicas. Returns whether this one has
    /// answered any: those are better used at once, before the store changes what they share.
    fn pass_wishes(&mut self) -> bool {
        let (layout, mut has_answered) = (self.cluster.layout(), false);
        for wish in self.scripts.take_wishes() {
            let home = layout.placement.core(wish.shard, layout.cores);
            let term = self.engine.leaders()[usize::from(wish.shard.0)].term;
            if home == self.here.core {
                let images = wish.grant(self.engine.store_for_images(wish.shard, term));
                self.scripts.take_images(images);
                has_answered = true;
            } else {
                self.mesh.send(home, Mail::Wish(Box::new(wish), term));
            }
        }
        has_answered
    }

    fn advance_scripts(&mut self, began: Instant) {
        let mut context = SessionContext {
            now: self.now,
            requests: &mut self.batch,
            cluster: &self.cluster,
            facts: &self.facts,
            clients: &mut self.directory,
            buffers: &mut self.buffers,
            counters: &mut self.session_counters,
            scripts: &mut self.scripts,
            pubsub: &mut self.pubsub,
            waiting: &mut self.waiting,
        };
        for Finished { origin: (connection, sequence), reply, has_published } in
            Rounds::advance(&mut context, began)
        {
            let id = ConnectionId(connection);
            let Some(client) = self.clients.get_mut(id) else {
                self.clients.count_late_reply(id);
                continue;
            };
            if has_published {
                client.note_publishing();
            }
            client.finish_script(sequence, &reply, &mut self.buffers);
            if !client.is_dirty {
                client.is_dirty = true;
                self.dirty.push(id);
            }
        }
    }

    /// Gives the engine's replies to their sessions. What those have to ask for the rest of long
    /// values is in the batch of the next turn.
    pub fn deliver_replies(&mut self) {
        // Requests took until now.
        self.refresh_now();
        let replies = &mut self.outputs.replies;
        self.shares.answered(replies.headers.len());
        self.turn_size.note_turn(replies);
        for Outcome { token, reply } in self.pubsub.exchange.take_outcomes() {
            replies.push(Reply::bare(token, Status::Ok), Some(&reply));
        }
        replies.order_if_long();
        let headers = std::mem::take(&mut replies.headers);
        let mut ahead = headers.iter().skip(match headers.len() {
            WARMED_REPLIES_MIN.. => WARMED_AHEAD,
            all => all,
        });
        for reply in &headers {
            if let Some(Reply { token, .. }) = ahead.next()
                && let Some(client) = self.clients.get(ConnectionId(token.connection))
            {
                client.warm(token.sequence);
            }
            if reply.status.class() != Class::Done {
                self.counters.count_failure(reply.status.class());
            }
            let id = ConnectionId(reply.token.connection);
            let Some(client) = self.clients.get_mut(id) else {
                match reply.token.connection {
                    ROUNDS => self.scripts.take(reply, replies.value(reply)),
                    _ => self.clients.count_late_reply(id),
                }
                continue;
            };
            client.reply(reply, replies, &mut self.buffers, (&mut self.batch, &mut self.pubsub));
            if !client.is_dirty {
                client.is_dirty = true;
                self.dirty.push(id);
            }
        }
        replies.headers = headers;
        // Where each turn needs more than is kept, each would copy its replies to make room.
        let kept_bytes = KEPT_BYTES_MAX.max(2 * replies.short_bytes());
        replies.clear();
        replies.shrink_to(kept_bytes);
        while replies.wants_buffer()
            && let Some(buffer) = self.buffers.take_large(0..=LENT_BYTES_MAX)
        {
            replies.lend_buffer(buffer);
        }
    }

    /// Lets those connections go on with long values whose turn it is, and refuses who has waited
    /// for that as long as a request may take.
    pub fn call_readers(&mut self) {
        let (now, deadline) = (self.now.monotonic, self.facts.request_deadline);
        while let Some(late) = self.core_reads.next_late(now, deadline).map(ConnectionId) {
            let Some(client) = self.clients.get_mut(late) else { continue };
            client.refuse_turn(&mut self.buffers, &mut self.batch);
            if !client.is_dirty {
                client.is_dirty = true;
                self.dirty.push(late);
            }
        }
        while let Some(next) = self.core_reads.call_next().map(ConnectionId) {
            if let Some(client) = self.clients.get_mut(next) {
                client.take_turn(&mut self.batch);
            }
        }
    }

    /// Lets the scripts begin that have waited for what this turn has answered.
    pub fn release_scripts(&mut self) {
        for &id in &self.dirty {
            if let Some(client) = self.clients.get_mut(id) {
                client.release_scripts(self.now.monotonic, &mut self.scripts, &mut self.buffers);
            }
        }
    }

    /// Lets those connections go on that have waited longest for their share.
    pub fn call_shares(&mut self) {
        let mut calls = self.shares.calls();
        while calls > 0
            && let Some(id) = self.shares.next()
        {
            let goes_on = self.clients.get_mut(id).is_some_and(Client::take_share);
            calls -= usize::from(goes_on);
        }
    }

    fn congestion(&self) -> Congestion {
        let publishers = self.pubsub.exchange.is_congested();
        Congestion { all: self.mesh.is_congested(), publishers }
    }

    /// Wakes who waited for the others, once they have caught up.
    pub fn resume_congested(&mut self) {
        let congestion = self.congestion();
        if self.congested.is_empty() || congestion.all {
            return;
        }
        let clients = &mut self.clients;
        self.congested.retain(|&id| {
            let Some(client) = clients.get_mut(id) else { return false };
            let waits_on = client.is_held_back(congestion);
            if !waits_on {
                client.is_listed = false;
                client.resume_if_due();
            }
            waits_on
        });
    }

    /// Counts the requests of the batch by where they go.
    pub fn count_destinations(&mut self) {
        let placement: &Placement = &self.cluster.layout().placement;
        let cores = self.cluster.layout().cores;
        let leaders = self.engine.leaders();
        let (mut siblings, mut nodes) = (0, 0);
        for request in self.batch.requests() {
            // To ask the placement takes two divisions.
            if self.cluster.ownership(request.shard) == Ownership::Here {
                continue;
            }
            let leader = leaders.get(usize::from(request.shard.0)).and_then(|view| view.leader);
            match leader {
                Some(node) if node != self.here.node => nodes += 1,
                _ if placement.core(request.shard, cores) != self.here.core => siblings += 1,
                _ => {}
            }
        }
        self.counters.commands_to_siblings += siblings;
        self.counters.commands_to_nodes += nodes;
    }

    /// The shards of the cluster.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.cluster.layout().placement.shards()).map(ShardId)
    }

    /// What the control thread wants to know.
    pub fn report(&mut self) -> CoreReport {
        let nodes = self.cluster.layout().placement.nodes();
        let cores_of = nodes.iter().map(|&node| (node, self.cluster.cores_of(node))).collect();
        let mut counters = self.counters;
        counters.connections = self.clients.len() as u64;
        counters.commands = self.session_counters.commands;
        counters.protocol_errors = self.session_counters.protocol_errors;
        counters.wrong_passwords = self.session_counters.wrong_passwords;
        counters.peer_links = self.peers.up_count() as u64;
        let admission = self.engine.admission_counts();
        counters.delayed_commands = admission.delayed;
        counters.late_commands += admission.refused;
        let (delay, told) = self.engine.delays();
        (counters.delay_ns, counters.told_delay_ns) = (delay.0, told.0 * 1_000_000);
        counters.reads = self.engine.read_counts();
        counters.care = self.engine.care_counts();
        counters.log = self.log.report();
        self.counters.turn_ns_max = 0;
        self.counters.lateness_ns_max = 0;
        CoreReport {
            core: self.here.core,
            shards: self.shards().filter_map(|shard| self.engine.status(shard)).collect(),
            leaders: self.engine.leaders().to_vec(),
            cores_of,
            counters,
            turn_times: self.turn_times.clone(),
            request_times: self.core_reads.request_times(),
        }
    }

    /// Whether there is nobody that could take leaderships over.
    pub fn is_alone(&self) -> bool {
        self.cluster.layout().placement.replication() == 1
    }

    /// Whether any replica of this core leads its shard.
    pub fn leads_anything(&self) -> bool {
        let leads = |view: &LeaderView| view.leader == Some(self.here.node);
        let mut led =
            self.engine.leaders().iter().zip(self.shards()).filter(|(view, _)| leads(view));
        led.any(|(_, shard)| {
            self.engine.status(shard).is_some_and(|status| status.role == Role::Leader)
        })
    }

    /// Takes an order of the operator.
    pub fn administer(&mut self, command: AdminCommand) {
        self.begin_input();
        self.step(Input::Admin(command));
    }

    /// Notes how many cores another node has.
    pub fn note_cores(&mut self, node: NodeId, cores: u16) -> Vec<Address> {
        self.cluster.set_cores(node, cores);
        self.peers.note_cores(node, cores)
    }

    /// Looks after some connections, from the place `first` on. Returns where to go on, if there
    /// are more.
    pub fn look_after_clients(&mut self, first: usize) -> Option<usize> {
        let second = self.now_second();
        let needs_password = self.facts.passwords.are_required();
        let (clients, next) = self.clients.part_mut(first, CHECKED_AT_A_TIME);
        for client in clients {
            let is_closed = client.check_progress(second, needs_password);
            self.session_counters.protocol_errors += u64::from(is_closed);
        }
        next
    }

    /// Once a second: looks after lines, totals and memory.
    pub fn look_after(&mut self, last: &mut NodeTotals) {
        self.look_after_lines();
        self.look_after_log();
        let overdue = self.clients.release_overdue(self.now_second());
        if overdue > 0 {
            tracing::error!(overdue, "the engine left requests of closed connections unanswered");
        }
        self.cluster.set_leaders(self.engine.leaders());
        self.cluster.forget_descriptions();
        self.look_after_peers();
        let own = self.own_totals(last);
        *last = own;
        let totals = self.totals.publish(usize::from(self.here.core.0), own);
        process::give_memory_back();
        let (cpu_user, cpu_system) = process::cpu_times();
        let resident_bytes = process::resident_bytes().unwrap_or(0);
        let keys_led_by_core = own.keys_led;
        self.facts.totals =
            NodeTotals { keys_led_by_core, resident_bytes, cpu_user, cpu_system, ..totals };
    }

    fn look_after_peers(&mut self) {
        for place in 0..self.peers.config().hosts.len() {
            let (node, _) = self.peers.config().hosts[place];
            let look = self.peers.look_at(node);
            self.cluster.note_link(node, look.is_there);
            if let Some(to) = look.to_ask {
                self.engine.ask_for_sign_of_life(to);
            }
            if !look.is_there {
                self.engine.miss(node);
            }
        }
    }

    fn own_totals(&self, last: &NodeTotals) -> NodeTotals {
        let commands = self.session_counters.commands;
        let mut own = NodeTotals {
            connections: self.clients.len() as u64,
            connections_accepted: self.counters.connections_accepted,
            connections_refused: self.counters.connections_refused,
            commands,
            commands_per_second: commands.saturating_sub(last.commands),
            bytes_in: self.counters.client_bytes_in,
            bytes_out: self.counters.client_bytes_out,
            ..NodeTotals::default()
        };
        for status in self.shards().filter_map(|shard| self.engine.status(shard)) {
            own.keys += status.keys;
            own.keys_led += if status.role == Role::Leader { status.keys } else { 0 };
            own.bytes += status.bytes;
            own.limit_bytes += status.bytes_max;
            own.shard_limit_bytes = own.shard_limit_bytes.max(status.bytes_max);
            own.eviction = Some(status.eviction);
            own.hits += status.hits;
            own.misses += status.misses;
            own.evicted += status.evicted;
            own.expired += status.expired;
            own.applied += status.applied.0;
        }
        own
    }
}
