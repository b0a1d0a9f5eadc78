//! The engine of one core: its replicas, the routing of its requests, its part in the cluster.
//!
//! [`Core::step`] takes one input and appends to the outputs. Requests and frames are only sorted
//! in when they arrive; the work of a turn happens at [`Input::EndOfTurn`]: ticks that are due, one
//! pass over the replicas that have something to do, then one frame per destination. The log is
//! written at [`Input::WriteLog`], for one turn or for a few. What must not be added here: clocks,
//! allocation per request, anything that visits every shard in every turn (ticks do, turns do not).

mod admission;
mod announcing;
mod bulk_backlog;
mod calm;
mod care;
mod checkpoint;
mod checkpoint_plan;
mod courier;
mod delay;
mod follower_reads;
mod formation;
pub mod frames;
mod held;
mod held_keys;
mod homes;
mod journal;
mod leaders;
mod lease;
mod outbox;
mod poison;
mod raft_messages;
mod read_from;
mod reads;
mod recover;
mod replica;
mod room;
mod router;
mod siblings;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod ticks;
mod transfers;
mod warming;
mod work;

pub use self::held::Held;

use std::rc::Rc;

use bytes::Bytes;

use self::admission::Admission;
use self::care::Scrubber;
use self::courier::{Courier, Refusals};
use self::delay::Delay;
use self::frames::{Items, Message, Messages, RepliesHeader, RequestsHeader};
use self::homes::{Home, Member, send_formation};
use self::journal::{Journal, Waiting};
use self::outbox::Outbox;
use self::raft_messages::Plain;
use self::replica::{ArrearsLimit, Persisting, Replica, SpareLogBytes};
use self::router::{Parked, Router};
use self::siblings::SiblingReads;
use self::transfers::Transfers;
use self::warming::Warming;
use self::work::Work;
use crate::contract::{
    AdminCommand, CareCounts, CoreConfig, DiskError, Input, Lane, LeaderView, Now, Outputs,
    ReadCounts,
};
use crate::entry::EntryBuilder;
use crate::ids::{Address, Millis, Nanos, NodeId, ShardId};
use crate::random::SplitMix;
use crate::reply::{Reply, Status, Token};
use crate::reply_item::ReplyItem;
use crate::request::{ReadFrom, Request, RequestBatch};
use crate::wal::Recovered;

/// Ticks between two announcements of a core's leaderships to nodes without a replica (1 s).
const ANNOUNCE_TICKS: u32 = 20;

/// Who waits for the outcome of a command. With a tag of two bytes, tokens would be copied in other
/// pieces than they were written in, for which a processor waits: 3 % of the time of a small SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
enum Origin {
    /// A connection of this core.
    Local(Token),
    /// A batch of another core.
    Remote {
        /// Its core.
        to: Address,
        /// The batch.
        batch: u64,
        /// The command's place in the batch.
        ordinal: u32,
    },
}

/// A command with all that goes with it.
#[derive(Clone, Copy, Debug)]
struct Parcel<'a> {
    origin: Origin,
    /// See [`crate::request::Request::ordered`].
    ordered: bool,
    is_read: bool,
    command: &'a [u8],
    deadline: Nanos,
}

/// All replicas that live on one core, and the routing of that core's requests.
#[derive(Debug)]
pub struct Core {
    config: CoreConfig,
    own: Address,
    homes: Vec<Option<Home>>,
    /// The shards that have one of them. What is done per tick is done for these: a core has a few
    /// of the cluster's shards, and the more cores there are, the fewer.
    inhabited: Rc<[ShardId]>,
    leaders: Vec<LeaderView>,
    admission: Admission,
    router: Router,
    outbox: Outbox,
    transfers: Transfers,
    /// As of the last tick.
    spare_log_bytes: SpareLogBytes,
    arrears_limit: ArrearsLimit,
    delay: Delay,
    refusals: Refusals,
    siblings: SiblingReads,
    counts: ReadCounts,
    care: CareCounts,
    scrubber: Scrubber,
    reads_asked: u64,
    /// Shards that the operator wants to go on from the replica here.
    recoveries: Vec<ShardId>,
    dirty: Vec<ShardId>,
    /// Empty: memory for the shards that a turn looks at.
    shards_of_turn: Vec<ShardId>,
    work: Work,
    /// Shards whose next entry waits for the end of the write that is under way.
    held: Vec<ShardId>,
    journal: Journal,
    poisoned: Option<DiskError>,
    next_tick: Option<Nanos>,
    /// The monotonic clock of the last step.
    clock: Nanos,
    ticks: u32,
    returned: Vec<(ShardId, Parked)>,
    verdicts: Vec<router::Verdict>,
    /// Nodes that are about to stop, this one included.
    draining: Vec<NodeId>,
    /// The tick at which each of the others was last said to be.
    draining_since: Vec<(NodeId, u32)>,
    /// Where incarnations come from.
    random: SplitMix,
}

impl Core {
    /// An engine without memory of an earlier life.
    pub fn new(config: CoreConfig) -> Self {
        Self::start(config, &Recovered::default())
    }

    /// An engine that goes on with what its log holds: each replica under its own Raft id. Shards
    /// that the log does not know start empty.
    pub fn resume(config: CoreConfig, now: Now, mut recovered: Recovered) -> Self {
        let replicas = std::mem::take(&mut recovered.replicas);
        let mut core = Self::start(config, &recovered);
        for (shard, replica) in replicas {
            if let Some(Some(home)) = core.homes.get_mut(usize::from(shard.0)) {
                home.resume(&core.config, now, shard, replica);
                core.mark_dirty(shard);
            }
        }
        core
    }

    fn start(config: CoreConfig, recovered: &Recovered) -> Self {
        let shards = config.placement.shards();
        let own = Address { node: config.node, core: config.core };
        let mut random = SplitMix(config.seed);
        let is_here = |shard: &ShardId| config.placement.is_home(*shard, own, config.cores);
        let all = (0..shards).map(ShardId);
        let homes = all
            .clone()
            .map(|shard| is_here(&shard).then(|| Home::outsider(&config, shard, &mut random)))
            .collect();
        let inhabited: Rc<[ShardId]> = all.filter(is_here).collect();
        let led_shards = inhabited.len().div_ceil(config.placement.replication());
        let patience = router::patience_ticks(config.request_deadline, config.tick);
        Core {
            own,
            homes,
            inhabited,
            leaders: vec![LeaderView::default(); usize::from(shards)],
            admission: Admission::new(&config),
            router: Router::new(own, shards, config.parked_bytes_max, patience, random.next()),
            outbox: Outbox::new(
                own,
                config.cores,
                config.placement.clone(),
                replica::long_bytes_min(config.stub_bytes_min),
            ),
            transfers: Transfers::new(random.next()),
            spare_log_bytes: SpareLogBytes::default(),
            arrears_limit: ArrearsLimit::default(),
            delay: Delay::new(config.leader_delay_max, led_shards),
            refusals: Refusals::new(),
            siblings: SiblingReads::new(config.parked_bytes_max, random.next()),
            counts: ReadCounts::default(),
            care: CareCounts::default(),
            scrubber: Scrubber::default(),
            reads_asked: 0,
            recoveries: Vec::new(),
            dirty: Vec::new(),
            shards_of_turn: Vec::new(),
            work: Work::new(config.placement.replication()),
            held: Vec::new(),
            journal: Journal::new(&config, recovered),
            poisoned: None,
            next_tick: None,
            clock: Nanos(0),
            ticks: 0,
            returned: Vec::new(),
            verdicts: Vec::new(),
            draining: Vec::new(),
            draining_since: Vec::new(),
            random,
            config,
        }
    }

    /// Takes one input, and appends what follows from it to `outputs`.
    pub fn step(&mut self, now: Now, input: Input<'_>, outputs: &mut Outputs) {
        self.clock = now.monotonic;
        if self.poisoned.is_some() {
            if let Input::Requests(batch) = input {
                Self::refuse(batch, outputs);
            }
            // What this core knows can no longer be made durable: it says nothing to anybody.
            outputs.next_deadline = Nanos(now.monotonic.0 + self.config.tick.0);
            outputs.log_is_due = false;
            return;
        }
        let replies_before = outputs.replies.headers.len();
        match input {
            Input::Requests(batch) => self.take_requests(now, batch, outputs),
            Input::Frame { from, bytes } => self.take_frame(now, from, bytes, None, outputs),
            Input::LongFrame { from, bytes } => {
                self.take_frame(now, from, &bytes, Some(&bytes), outputs);
            }
            Input::LinkUp { to, cores } => self.link_up(to, cores),
            Input::LinkDown { to } => self.link_down(to, outputs),
            Input::BulkWaits { to, bytes, carried_bytes } => {
                let deadline = self.config.request_deadline;
                self.outbox.backlog(to).note((bytes, carried_bytes), now.monotonic, deadline);
            }
            Input::Disk { id, result } => self.take_completion(id, result, outputs),
            Input::DiskRoom(bytes) => self.journal.room_bytes = bytes,
            Input::Admin(command) => self.take_admin(command),
            Input::Watch { shard, key, is_on } => {
                let replica = self.replica_mut(shard);
                outputs.watched.extend(replica.and_then(|replica| replica.watch(key, is_on)));
                self.catch_up(shard);
            }
            Input::EndOfTurn => self.end_turn(now, outputs),
            Input::WriteLog => self.write_log(outputs),
        }
        self.admission.note_replies(&outputs.replies.headers[replies_before..], now.monotonic);
        if self.admission.is_stirred() {
            outputs.next_deadline = now.monotonic;
        }
    }

    /// Who leads each shard as far as this core knows, by shard id.
    pub fn leaders(&self) -> &[LeaderView] {
        &self.leaders
    }

    /// The cores that `node` is known to have, and this node's own number before it is known.
    pub fn cores_of(&self, node: NodeId) -> u16 {
        self.outbox.cores_of(node)
    }

    /// For how long this core has kept requests waiting for its CPU or its disk of late, on
    /// average; and what it tells its leaders, which may be that of an earlier time.
    pub fn delays(&self) -> (Nanos, Millis) {
        (self.delay.mean(), self.delay.told())
    }

    /// How reads were answered so far.
    pub fn read_counts(&self) -> ReadCounts {
        self.counts
    }

    /// Reads, and questions about reads, that this core was asked since it started.
    pub fn reads_asked(&self) -> u64 {
        self.reads_asked
    }

    fn take_requests(&mut self, now: Now, batch: &mut RequestBatch, outputs: &mut Outputs) {
        let deadline = Nanos(now.monotonic.0 + self.config.request_deadline.0);
        self.announce_requests(batch);
        self.work.note_requests(batch.requests().len());
        let mut warmed = 0;
        for number in 0..batch.requests().len() {
            let request = batch.requests()[number];
            if request.read_from == ReadFrom::Stale && number >= warmed {
                warmed = self.warm_stale_requests(batch, number);
            }
            let shard = request.shard;
            assert!(self.router.has(shard), "a request for shard {shard}, which does not exist");
            let encoded = batch.command_bytes(&request);
            if self.admission.concerns(shard, encoded, self.router.held_bytes())
                && !self.admit(&request, batch, deadline, outputs)
            {
                continue;
            }
            self.begin_request(&request, outputs);
            match request.is_long() {
                true => self.take_long(&request, batch.take_long(&request), deadline, outputs),
                false => {
                    self.take_short(&request, batch.command_bytes(&request), deadline, outputs)
                }
            }
        }
    }

    /// Does what has to come before a request of this core's connections.
    #[inline]
    fn begin_request(&mut self, request: &Request, outputs: &mut Outputs) {
        self.reads_asked += u64::from(request.is_read);
        if request.ordered && !request.is_read {
            self.recall(request.shard, request.token.connection, outputs);
        }
    }

    /// Sends a request on its way to the replica that will answer it.
    #[inline(always)]
    fn take_short(
        &mut self,
        request: &Request,
        command: &[u8],
        deadline: Nanos,
        outputs: &mut Outputs,
    ) {
        let &Request { shard, token, is_read, ordered, read_from, .. } = request;
        let parcel = Parcel { origin: Origin::Local(token), ordered, is_read, command, deadline };
        let is_taken = request.is_for_replica()
            && self.take_replica_read(shard, token, read_from, &parcel, outputs);
        if !is_taken {
            self.take_for_leader(shard, token, &parcel, outputs);
        }
    }

    /// The same for a long write, which is not copied if this core's own replica leads its shard.
    fn take_long(
        &mut self,
        request: &Request,
        entry: EntryBuilder,
        deadline: Nanos,
        outputs: &mut Outputs,
    ) {
        if !self.leads_clearly(request.shard) {
            return self.take_short(request, entry.encoded(), deadline, outputs);
        }
        self.mark_dirty(request.shard);
        let origin = Origin::Local(request.token);
        let submitted = match self.replica_mut(request.shard) {
            Some(replica) => replica.submit_long(entry, origin, request.ordered, deadline),
            None => Err(Status::NotLeader),
        };
        if let Err(status) = submitted {
            outputs.replies.push(Reply::bare(request.token, status), None);
        }
    }

    /// Whether this core's own replica leads `shard`, and no request for it is under way elsewhere.
    fn leads_clearly(&self, shard: ShardId) -> bool {
        self.router.is_clear(shard) && self.leads(shard)
    }

    fn replica_mut(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.homes.get_mut(usize::from(shard.0))?.as_mut()?.replica_mut()
    }

    /// Lets the replica of `shard` on this core do something that may answer or send.
    fn with_replica<R>(
        &mut self,
        shard: ShardId,
        outputs: &mut Outputs,
        work: impl FnOnce(&mut Replica, &mut Courier<'_>) -> R,
    ) -> Option<R> {
        let replica = self.homes.get_mut(usize::from(shard.0))?.as_mut()?.replica_mut()?;
        let mut courier = Courier {
            outbox: &mut self.outbox,
            replies: &mut outputs.replies,
            events: &mut outputs.events,
            watched: &mut outputs.watched,
            returned: &mut self.returned,
            transfers: &mut self.transfers,
            refusals: &mut self.refusals,
            counts: &mut self.counts,
            care: &mut self.care,
            work: &mut self.work,
            delay: &mut self.delay,
        };
        Some(work(replica, &mut courier))
    }

    fn leads(&self, shard: ShardId) -> bool {
        matches!(
            self.homes.get(usize::from(shard.0)),
            Some(Some(Home { member: Member::Replica(replica), .. })) if replica.leads()
        )
    }

    fn submit(&mut self, shard: ShardId, parcel: &Parcel<'_>) -> Result<(), Status> {
        self.mark_dirty(shard);
        match self.replica_mut(shard) {
            Some(replica) => replica.submit(parcel),
            None => Err(Status::NotLeader),
        }
    }

    fn mark_dirty(&mut self, shard: ShardId) {
        if let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0))
            && !home.is_dirty
        {
            home.is_dirty = true;
            self.dirty.push(shard);
        }
    }

    /// Lets a follower apply what it had put off, if somebody waits for that now.
    fn catch_up(&mut self, shard: ShardId) {
        if self.replica_mut(shard).is_some_and(|replica| replica.has_to_apply()) {
            self.mark_dirty(shard);
        }
    }

    /// Takes a frame. What holds it is given if it may be kept.
    fn take_frame(
        &mut self,
        now: Now,
        from: Address,
        bytes: &[u8],
        holder: Option<&Bytes>,
        outputs: &mut Outputs,
    ) {
        if from.node == self.own.node {
            self.siblings.note_heard(from.core);
        }
        let mut warming = Warming::new(self, frames::shards_of(bytes));
        for message in Messages::new(bytes) {
            warming.advance(self);
            let Ok(message) = message else { return };
            match message {
                Message::Raft(shard, raft) => {
                    if !self.take_in_step(from.node, shard, raft) {
                        let message = frames::decode_append(raft, holder);
                        self.take_raft(now, from.node, shard, message, outputs);
                    }
                }
                Message::Requests(header, items) if siblings::is_for_replica(header.batch) => {
                    self.reads_asked += 1;
                    self.take_sibling_reads(now, from, header, items, outputs);
                }
                Message::Requests(header, items) => self.take_forward(now, from, header, items),
                Message::Replies(header, items) => {
                    self.take_replies(from, header, items, outputs);
                }
                Message::Leaders(views) => {
                    for (shard, view) in views {
                        self.take_leader(from, shard, view, outputs);
                    }
                }
                Message::SnapshotChunk(chunk) => self.take_chunk(from, &chunk),
                Message::SnapshotAck(shard, ack) => self.take_snapshot_ack(from, shard, ack),
                Message::Draining => {
                    if !self.draining.contains(&from.node) {
                        self.draining.push(from.node);
                        self.draining_since.retain(|(node, _)| *node != from.node);
                        self.draining_since.push((from.node, self.ticks));
                    }
                }
                Message::Question(shard, question) => {
                    self.reads_asked += 1;
                    if let Some(replica) = self.replica_mut(shard) {
                        replica.take_question(from, question);
                        self.mark_dirty(shard);
                    }
                }
                Message::Answer(shard, answer) => {
                    if let Some(replica) = self.replica_mut(shard) {
                        replica.take_answer(&answer);
                        self.mark_dirty(shard);
                    }
                }
                Message::Touches(shard, touches) => {
                    if let Some(replica) = self.replica_mut(shard) {
                        replica.receive_touches(touches);
                    }
                }
                Message::Compare(..)
                | Message::Digest(..)
                | Message::Odd(..)
                | Message::Standing(..)
                | Message::Removed(..) => self.take_care(now, from, &message, outputs),
                Message::Astray(shard, epoch) => self.take_astray(from, shard, epoch),
                Message::Probe(shard, _)
                | Message::Empty(shard, _)
                | Message::Prepare(shard, _)
                | Message::Promise(shard, ..)
                | Message::Form(shard, _)
                | Message::Formed(shard, _) => {
                    self.take_formation(now, from, shard, message, outputs);
                }
            }
        }
    }

    /// Takes a Raft message the short way, if it is of members in step or calm. Says if it was.
    #[inline]
    fn take_in_step(&mut self, from: NodeId, shard: ShardId, bytes: &[u8]) -> bool {
        let home = self.homes.get_mut(usize::from(shard.0)).and_then(Option::as_mut);
        let Some((home, message)) = home.zip(Plain::read(bytes)) else { return false };
        if let Some(calm) = home.calm_mut()
            && calm.hear(from, &message)
        {
            if calm.owes {
                self.mark_dirty(shard);
            }
            return true;
        }
        let Some(replica) = home.replica_mut() else { return false };
        let is_taken = replica.receive_in_step(from, &message);
        if is_taken && (!replica.leads() || replica.has_ready()) {
            self.mark_dirty(shard);
        }
        is_taken
    }

    /// Runs another core's requests, or says that this replica does not lead.
    fn take_forward(
        &mut self,
        now: Now,
        from: Address,
        header: RequestsHeader,
        mut items: Items<'_>,
    ) {
        if items.bytes_len() == 0 {
            return self.send_receipt(from, header);
        }
        let deadline = Nanos(now.monotonic.0 + self.config.request_deadline.0);
        // A batch behind one that was refused would overtake it, if this replica took it.
        let origin = (header.shard, from);
        let is_late = self.refusals.get(&origin).is_some_and(|&refused| refused >= header.oldest);
        let leads = self.leads(header.shard) && !is_late;
        if !leads && self.router.has(header.shard) {
            self.refusals.insert(origin, header.batch);
        }
        let view = if self.router.has(header.shard) {
            self.router.view(header.shard)
        } else {
            LeaderView::default()
        };
        if leads {
            self.announce_forwarded(header.shard, items);
        }
        let mut ordinal = 0;
        while let Some(Ok((flags, command))) = items.next_request() {
            let origin = Origin::Remote { to: from, batch: header.batch, ordinal };
            let is_read = crate::command::is_encoded_read(command);
            self.reads_asked += u64::from(is_read);
            let parcel = Parcel { origin, ordered: flags.ordered(), is_read, command, deadline };
            let outcome = match leads {
                true => self.submit(header.shard, &parcel),
                false => Err(Status::NotLeader),
            };
            if let Err(status) = outcome
                && let Some(frame) = self.outbox.reply_frame(from, 0)
            {
                let header = RepliesHeader { shard: header.shard, batch: header.batch, view };
                frame.reply(header, &ReplyItem::bare(ordinal, status));
            }
            ordinal += 1;
        }
        self.work.note_requests(ordinal as usize);
        // The answers may wait for a release that waits at the origin for a receipt, and nodes of
        // earlier builds ask for none.
        if from.node != self.own.node
            && self.replica_mut(header.shard).is_some_and(|replica| replica.is_claimed())
        {
            self.send_receipt(from, header);
        }
    }

    /// Says that a batch has arrived, for the sake of a long request that waits at its origin.
    fn send_receipt(&mut self, to: Address, RequestsHeader { shard, batch, .. }: RequestsHeader) {
        if self.router.has(shard)
            && let Some(frame) = self.outbox.reply_frame(to, 0)
        {
            let header = RepliesHeader { shard, batch, view: self.router.view(shard) };
            frame.reply(header, &ReplyItem::bare(router::RECEIPT, Status::Ok));
        }
    }

    fn take_replies(
        &mut self,
        from: Address,
        header: RepliesHeader,
        mut items: Items<'_>,
        outputs: &mut Outputs,
    ) {
        if !self.router.has(header.shard) {
            return;
        }
        let is_of_sibling = siblings::is_for_replica(header.batch);
        if !is_of_sibling {
            self.router.hear(header.shard, from);
        }
        let tells_leader =
            !is_of_sibling && !self.router.is_of_former_terms(header.shard, header.batch);
        let replies_before = outputs.replies.headers.len();
        while let Some(Ok(item)) = items.next_reply() {
            let answered = if is_of_sibling {
                self.take_sibling_answer(from, header, &item, outputs)
            } else {
                if item.status == Status::NotLeader {
                    self.router.disbelieve(header.shard, from, header.view);
                    if tells_leader {
                        self.observe(header.shard, header.view, outputs);
                    }
                }
                self.router.answer(header.batch, from, item.ordinal, item.status)
            };
            if let Some(token) = answered {
                outputs.replies.push(item.to_reply(token), item.value);
            }
        }
        // Whoever uses these answers knows their term then, which `store_for_images` relies on.
        let has_answered = outputs.replies.headers.len() > replies_before;
        if tells_leader && (has_answered || self.is_lost_leader(from, header.shard, header.view)) {
            self.observe(header.shard, header.view, outputs);
        }
    }

    fn link_up(&mut self, to: Address, cores: u16) {
        self.outbox.link_up(to, cores);
        self.draining.retain(|&node| node != to.node);
        if self.draining.contains(&self.own.node)
            && let Some(frame) = self.outbox.frame(to, Lane::Turn)
        {
            frame.draining();
        }
        self.announce_to_linked(to);
        self.router.stir_all();
    }

    fn link_down(&mut self, to: Address, outputs: &mut Outputs) {
        self.outbox.link_down(to);
        for ended in self.transfers.link_down(to) {
            self.end_transfer(ended);
        }
        self.router.link_down(to, &mut self.verdicts);
        self.deliver_verdicts(outputs);
        for place in 0..self.inhabited.len() {
            let shard = self.inhabited[place];
            if self.outbox.home(shard, to.node) == to
                && let Some(replica) = self.replica_mut(shard)
            {
                replica.report_unreachable(to.node);
                self.mark_dirty(shard);
            }
        }
    }

    fn deliver_verdicts(&mut self, outputs: &mut Outputs) {
        for (token, status) in self.verdicts.drain(..) {
            outputs.replies.push(Reply::bare(token, status), None);
        }
    }

    fn take_completion(&mut self, id: u64, result: Result<(), DiskError>, outputs: &mut Outputs) {
        if let Err(error) = result {
            self.poison(error, outputs);
            return;
        }
        for shard in std::mem::take(&mut self.held) {
            if let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) {
                home.is_held = false;
            }
            self.mark_dirty(shard);
        }
        for _ in 0..self.journal.complete(id, self.clock) {
            match self.journal.next_ripe() {
                Some(Waiting::Ready(persisted)) => self.take_persisted(persisted, outputs),
                Some(Waiting::Formation(shard, to, message)) => {
                    send_formation(&mut self.outbox, shard, to, &message);
                }
                None => {}
            }
        }
    }

    fn take_persisted(&mut self, persisted: Persisting, outputs: &mut Outputs) {
        let shard = persisted.shard;
        let has_more = self.with_replica(shard, outputs, |replica, courier| {
            if replica.id() != persisted.id {
                return false;
            }
            replica.persisted(persisted, courier);
            // Mostly a follower has said all there is to say, and a leader waits for a follower.
            replica.has_ready()
        });
        if has_more == Some(true) {
            self.mark_dirty(shard);
        }
    }

    fn take_admin(&mut self, command: AdminCommand) {
        match command {
            AdminCommand::Transfer { shard, to } => {
                if let Some(replica) = self.replica_mut(shard) {
                    replica.transfer_to(to);
                    self.mark_dirty(shard);
                }
            }
            AdminCommand::Recover { shard } => self.take_recover(shard),
            #[cfg(feature = "defects")]
            AdminCommand::FlipBit { shard, nth_byte } => {
                if let Some(replica) = self.replica_mut(shard) {
                    replica.flip_bit(nth_byte);
                }
            }
            AdminCommand::Drain => {
                if !self.draining.contains(&self.own.node) {
                    self.draining.push(self.own.node);
                    for to in self.outbox.links().to_vec() {
                        if let Some(frame) = self.outbox.frame(to, Lane::Turn) {
                            frame.draining();
                        }
                    }
                    // The next tick hands over. It must not come early: leases count on that.
                }
            }
        }
    }

    fn end_turn(&mut self, now: Now, outputs: &mut Outputs) {
        self.tick_when_due(now, outputs);
        if self.transfers.has_to_finish() {
            self.finish_snapshots();
        }
        self.scrub(now, outputs);
        self.stir(outputs);
        self.serve_waiting(outputs);
        let mut shards = std::mem::take(&mut self.shards_of_turn);
        self.work.begin_turn(&mut shards);
        if shards.is_empty() {
            self.allow_removal(now.monotonic);
        }
        shards.append(&mut self.dirty);
        let mut warming = Warming::new(self, shards.iter().copied()).with_stores();
        for &shard in &shards {
            warming.advance(self);
            self.end_turn_of(now, shard, outputs);
        }
        shards.clear();
        self.shards_of_turn = shards;
        self.run_recoveries(now, outputs);
        self.route_returned();
        outputs.disk.extend(self.journal.release());
        outputs.log_is_due = self.journal.is_due();
        self.stir(outputs);
        self.router.seal(&mut self.outbox);
        self.siblings.seal(&mut self.outbox);
        self.pump_transfers();
        self.outbox.flush(outputs);
        self.work.forget_values();
        let next_tick = self.next_tick.unwrap_or(now.monotonic);
        outputs.next_deadline = match self.dirty.is_empty() && !self.transfers.is_due() {
            true => {
                let left_over = self.work.next_turn(now.monotonic).unwrap_or(next_tick);
                left_over.min(next_tick).min(self.scrubber.due).min(self.delay.due())
            }
            false => now.monotonic,
        };
    }

    fn write_log(&mut self, outputs: &mut Outputs) {
        if std::mem::take(&mut outputs.log_is_due) {
            self.pump_checkpoint(&mut outputs.events);
            let written = std::mem::take(&mut outputs.written);
            outputs.disk.extend(self.journal.next_write(written, self.clock));
        }
    }

    /// Finds a way for parked requests where something changed.
    fn stir(&mut self, outputs: &mut Outputs) {
        let Core { router, outbox, homes, dirty, verdicts, .. } = self;
        router.stir(outbox, verdicts, |shard, parcel| {
            let Some(Some(home)) = homes.get_mut(usize::from(shard.0)) else { return false };
            let Member::Replica(replica) = &mut home.member else { return false };
            if !replica.leads() {
                return false;
            }
            if !home.is_dirty {
                home.is_dirty = true;
                dirty.push(shard);
            }
            match (replica.submit(parcel), parcel.origin) {
                (Err(status), Origin::Local(token)) => {
                    outputs.replies.push(Reply::bare(token, status), None);
                }
                (Err(_), Origin::Remote { .. }) | (Ok(()), _) => {}
            }
            true
        });
        self.deliver_verdicts(outputs);
    }

    fn end_turn_of(&mut self, now: Now, shard: ShardId, outputs: &mut Outputs) {
        if self.is_calm(shard) && self.end_calm_turn(shard, outputs) {
            return;
        }
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        home.is_dirty = false;
        let Some(replica) = home.replica_mut() else { return };
        replica.allow_snapshots(self.transfers.has_room());
        let mut courier = Courier {
            outbox: &mut self.outbox,
            replies: &mut outputs.replies,
            events: &mut outputs.events,
            watched: &mut outputs.watched,
            returned: &mut self.returned,
            transfers: &mut self.transfers,
            refusals: &mut self.refusals,
            counts: &mut self.counts,
            care: &mut self.care,
            work: &mut self.work,
            delay: &mut self.delay,
        };
        let goes_on = replica.end_turn(now, &mut self.journal, &mut courier);
        let (view, leads, has_stopped) = (replica.view(), replica.leads(), replica.has_stopped());
        let (wants_removal, has_unheard_term) =
            (replica.wants_removal(), replica.has_unheard_term());
        let may_be_calm = replica.may_be_calm(self.config.calm_ticks_max) && !goes_on;
        let is_held = self.journal.is_busy() && replica.has_to_propose();
        home.is_dirty = self.work.end_part(shard);
        // A leader's leave to send snapshots is renewed in its turns.
        if may_be_calm && (!leads || self.transfers.has_room()) {
            home.begin_calm(self.config.calm_ticks_max, &self.outbox);
        }
        if wants_removal && !home.is_removing {
            home.is_removing = true;
            self.work.queue_removal(shard);
        }
        if is_held && !home.is_held {
            home.is_held = true;
            self.held.push(shard);
        }
        // What others said may be newer or older; this replica's own view is told all the same,
        // since the cores without a replica hear of most changes from here only.
        // With a term that comes to nothing they would take the leader for a former one.
        // They are told only that the one whom they know is out of reach.
        let is_gone = |node| !self.outbox.reaches(self.outbox.home(shard, node));
        let known = has_unheard_term.then(|| self.router.view(shard));
        let lost = known.filter(|known| known.leader.is_some_and(is_gone));
        let view = lost.map_or(view, |known| LeaderView { leader: None, ..known });
        let is_untold = lost.is_some() || view != home.told && !has_unheard_term;
        if is_untold {
            let former = std::mem::replace(&mut home.told, view);
            self.tell(shard, view, leads);
            if former.leader == Some(self.own.node) {
                self.end_transfers_of(shard);
            }
        }
        // One that has stopped hears nothing, so that others know better from then on.
        let is_current = is_untold || !has_stopped && !has_unheard_term;
        if is_current && self.router.observe_own(shard, view) || is_untold {
            self.publish(shard, outputs);
        }
        if goes_on {
            self.mark_dirty(shard);
        }
    }
}
