//! The origin's side of requests: where each goes, what waits for a leader, what is under way.
//!
//! A request goes to the core that leads its shard: this core, a sibling, or another node's core.
//! While the leader is unknown or out of reach it is *parked*, in order, bounded in bytes and
//! time, so that clients see latency and no errors, unless the [outage] has lasted. What was
//! forwarded is kept until it is answered, because a `NotLeader` (certainly not done) sends it
//! around again; a forwarded request is never forwarded a second time by its receiver.
//!
//! Order: a connection's requests to a shard run in the order it sent them. Therefore
//! - requests of one shard are under way to one destination at a time; newer ones wait;
//! - what comes back goes to its old place in the queue, by the number it got when it came in;
//! - a batch names the oldest one under way, and a receiver that refused that one or a later one
//!   refuses this one too: it may have taken office in between. So after a refusal nothing is sent
//!   until all batches have ended, or each would be refused for the one before;
//! - a long request takes the lane for bulk once what was sent before it has arrived, and what
//!   follows it does the same until it has arrived itself. Answers would show that only after a
//!   commit, so the last batch is named once more, without requests, and gets a [`RECEIPT`]. Where
//!   there is no such gap for long, short requests wait for one;
//! - a read whose answer was lost is not tried again when a later write of its connection may have
//!   run meanwhile, or a later request is answered: a short answer can overtake a long one.

mod outage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::outage::Outage;
pub use self::outage::patience_ticks;
use super::frames::{RequestFlags, RequestsHeader};
use super::outbox::Outbox;
use super::room::Room;
use super::{Origin, Parcel};
use crate::contract::{Lane, LeaderView};
use crate::ids::{Address, Nanos, NodeId, ShardId, Term};
use crate::reply::{Status, Token};

/// A request that waits for a leader.
#[derive(Debug)]
pub struct Parked {
    /// Its place among all requests of this core.
    number: u64,
    token: Token,
    is_read: bool,
    ordered: bool,
    deadline: Nanos,
    command: Box<[u8]>,
}

impl Parked {
    /// Keeps a request of this core's own connections.
    pub fn new(token: Token, parcel: &Parcel<'_>) -> Self {
        Parked {
            number: 0,
            token,
            is_read: parcel.is_read,
            ordered: parcel.ordered,
            deadline: parcel.deadline,
            command: parcel.command.into(),
        }
    }

    /// Whose it is, if it is a read.
    pub fn reader(&self) -> Option<Token> {
        self.is_read.then_some(self.token)
    }

    fn parcel(&self) -> Parcel<'_> {
        Parcel {
            origin: Origin::Local(self.token),
            ordered: self.ordered,
            is_read: self.is_read,
            command: &self.command,
            deadline: self.deadline,
        }
    }
}

/// A request that is under way in a batch.
#[derive(Debug)]
struct Sent {
    number: u64,
    token: Token,
    is_read: bool,
    ordered: bool,
    answered: bool,
    /// Its receiver did not run it: it goes back to the queue.
    returned: bool,
    deadline: Nanos,
    /// Where the command ends in the batch's bytes.
    end: u32,
}

/// Requests sent to one destination in one turn. Kept until all are answered.
#[derive(Debug)]
struct Batch {
    shard: ShardId,
    to: Address,
    lane: Lane,
    /// No request that still needs an answer has an earlier one.
    deadline: Nanos,
    /// Requests that are neither answered nor returned.
    unanswered: usize,
    bytes: Vec<u8>,
    items: Vec<Sent>,
}

impl Batch {
    /// The items with their commands, in order.
    fn iter(&self) -> impl Iterator<Item = (&Sent, &[u8])> {
        (0..self.items.len()).map(|ordinal| {
            let start = if ordinal == 0 { 0 } else { self.items[ordinal - 1].end };
            let item = &self.items[ordinal];
            (item, &self.bytes[start as usize..item.end as usize])
        })
    }

    fn has_open_read(&self) -> bool {
        self.items.iter().any(|sent| sent.is_read && !sent.answered)
    }

    /// Answers the requests whose time is over. The others keep theirs: one that has waited for a
    /// leader or a window travels with some that have just come.
    fn expire(&mut self, now: Nanos, verdicts: &mut Vec<Verdict>) {
        self.deadline = Nanos(u64::MAX);
        for sent in self.items.iter_mut().filter(|sent| !sent.answered) {
            if sent.deadline > now {
                self.deadline = self.deadline.min(sent.deadline);
                continue;
            }
            let status = match (sent.is_read, sent.returned) {
                (true, _) => Status::ReadTimeout,
                (false, true) => Status::NoLeader,
                (false, false) => Status::DeadlinePassed,
            };
            verdicts.push((sent.token, status));
            self.unanswered -= usize::from(!sent.returned);
            sent.answered = true;
        }
    }
}

/// Ticks for which requests wait for the answers of a leader that another one has replaced
/// (250 ms). One that still runs says within one tick that it leads no more.
const REPLACED_TICKS_MAX: u32 = 5;
/// For how long a leader has to say that it leads before an earlier term of its is believed.
const INSISTENCE: Nanos = Nanos(900_000_000);
/// Batches of short requests that follow a long one on its lane, at most. Under steady load there
/// is always one under way, and they would stay behind snapshots and long values for good.
const FOLLOWING_BATCHES_MAX: u32 = 64;
/// In place of an ordinal: the answer says nothing but that its batch has arrived.
pub const RECEIPT: u32 = u32::MAX;
/// Batches whose memory is kept for the next ones.
const SPARES_MAX: usize = 64;
/// A batch that has grown beyond this many bytes is not kept.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// Where a request goes, and how.
#[derive(Clone, Copy, Debug)]
struct Way {
    to: Address,
    lane: Lane,
    /// Whether it takes the lane for bulk for its own sake.
    is_long: bool,
}

/// A leader that says it is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Denied {
    term: Term,
    leader: NodeId,
    /// It did not know of its term yet: it is asked again after a tick, and not at once, so that
    /// the question does not go back and forth all the time.
    is_unaware: bool,
}

/// What the core knows and holds of one shard.
#[derive(Debug, Default)]
struct Route {
    /// The latest deadline of a read that this core's replica has given back.
    left_deadline: Nanos,
    view: LeaderView,
    /// A leader of this term that has answered that it does not lead.
    denied: Option<Denied>,
    /// One that says it leads in an earlier term, and when it first did.
    earlier: Option<(LeaderView, Nanos)>,
    /// Batches before this one were sent before the terms began anew.
    first_batch_of_terms: u64,
    /// In ascending order of their numbers, unless it `is_unsorted`.
    parked: VecDeque<Parked>,
    /// Whether some have come back behind newer ones. To put each in its place would move all
    /// others for it, so they are sorted once, before the first leaves.
    is_unsorted: bool,
    /// Batches under way in ascending order, and to whom.
    under_way: BTreeSet<u64>,
    target: Option<Address>,
    /// Whether one was refused since none was under way.
    is_refused: bool,
    /// Ticks for which requests have been parked because that one was replaced and is silent.
    replaced_ticks: u32,
    /// The batch that this turn is filling.
    filling: Option<u64>,
    /// The last batch, and its lane, until an answer shows that it has arrived.
    last_sent: Option<(Lane, u64)>,
    /// Batches that were begun on the lane for bulk since the last long request.
    following_batches: u32,
    /// The last batch for which a receipt was wanted.
    receipt_of: Option<u64>,
    early: EarlyAnswers,
    outage: Outage,
}

/// Requests that were answered while some from before them were not: the last one of each
/// connection.
#[derive(Debug, Default)]
struct EarlyAnswers {
    /// Its number, and the last batch with one. It counts until all before that have ended.
    last: BTreeMap<u32, (u64, u64)>,
    /// When all up to this batch have ended, those that count no more are forgotten.
    review_at: u64,
}

impl EarlyAnswers {
    /// Notes the end of a batch, when `oldest` is the first that is still under way.
    fn note(&mut self, id: u64, items: &[Sent], oldest: Option<u64>) {
        let oldest = oldest.unwrap_or(u64::MAX);
        if oldest < id {
            // Who has no unanswered read before a write does not ask for order.
            let early = items.iter().filter(|sent| sent.answered && (sent.is_read || sent.ordered));
            for sent in early {
                let (number, batch) = self.last.entry(sent.token.connection).or_default();
                (*number, *batch) = (sent.number.max(*number), id.max(*batch));
            }
        } else if !self.last.is_empty() && oldest > self.review_at {
            self.last.retain(|_, (_, batch)| *batch > oldest);
            self.review_at = self.last.values().map(|&(_, batch)| batch).max().unwrap_or(0);
        }
    }
}

impl Route {
    /// Whether something is under way to another node than the one that is said to lead.
    fn awaits_former_leader(&self) -> bool {
        !self.under_way.is_empty() && self.target.map(|to| to.node) != self.view.leader
    }

    fn is_denied(&self, view: LeaderView) -> bool {
        self.denied
            .is_some_and(|denied| (view.term, view.leader) == (denied.term, Some(denied.leader)))
    }
}

/// The number of the last request of each connection with a shard that no read may run behind: a
/// write that may have run, or whatever is answered.
type Overtakers = BTreeMap<(ShardId, u32), u64>;

/// An outcome that the router itself came to.
pub type Verdict = (Token, Status);

/// All routes of a core.
#[derive(Debug)]
pub struct Router {
    own: Address,
    routes: Vec<Route>,
    batches: BTreeMap<u64, Batch>,
    next_batch: u64,
    /// The number of the next request, and of the next one that goes before all others.
    next_number: u64,
    next_number_in_front: u64,
    filled: Vec<u64>,
    /// Batches for which this turn asks for a receipt.
    receipts: Vec<u64>,
    /// Silent leaders that it asks for one.
    probes: Vec<(ShardId, Address)>,
    room: Room,
    /// For how many ticks of an outage requests are parked.
    patience_ticks: u64,
    /// Shards whose parked requests may find a way now.
    stirred: Vec<ShardId>,
    /// The shards that a tick has to look at: all with parked requests, with some under way to a
    /// former leader, with a leader that did not know of its office, or with an outage, and some
    /// that had them since the last tick.
    waiting: BTreeSet<ShardId>,
    spares: Vec<Batch>,
}

impl Router {
    /// A router for `shards` shards that holds at most `held_bytes_max` bytes of commands.
    ///
    /// Batches are numbered from `first_batch`, which must differ from life to life: an answer to
    /// a batch of a former life must not be taken for one to a batch of this life.
    pub fn new(
        own: Address,
        shards: u16,
        held_bytes_max: usize,
        patience_ticks: u64,
        first_batch: u64,
    ) -> Self {
        Router {
            own,
            routes: (0..shards).map(|_| Route::default()).collect(),
            batches: BTreeMap::new(),
            next_batch: first_batch >> 1,
            next_number: 1 << 63,
            next_number_in_front: (1 << 63) - 1,
            filled: Vec::new(),
            receipts: Vec::new(),
            probes: Vec::new(),
            room: Room::new(shards, held_bytes_max),
            patience_ticks,
            stirred: Vec::new(),
            waiting: BTreeSet::new(),
            spares: Vec::new(),
        }
    }

    /// Bytes of commands it holds.
    pub fn held_bytes(&self) -> usize {
        self.room.held_bytes()
    }

    /// The nodes that owe answers with a deadline before this, some of them more than once.
    pub fn owing(&self, deadline: Nanos) -> impl Iterator<Item = NodeId> {
        let late = self.batches.values().filter(move |batch| batch.deadline < deadline);
        late.map(|batch| batch.to.node)
    }

    /// The nodes that owe such answers to reads that a replica has given back, or to older ones.
    pub fn owing_left_reads(&self, deadline: Nanos) -> BTreeSet<NodeId> {
        let is_owed = |batch: &&Batch| {
            let deadline = self.routes[usize::from(batch.shard.0)].left_deadline.min(deadline);
            let is_owed = |sent: &Sent| sent.is_read && !sent.answered && sent.deadline <= deadline;
            batch.deadline <= deadline && batch.items.iter().any(is_owed)
        };
        self.batches.values().filter(is_owed).map(|batch| batch.to.node).collect()
    }

    /// Who leads `shard`, as far as known.
    pub fn view(&self, shard: ShardId) -> LeaderView {
        self.routes[usize::from(shard.0)].view
    }

    /// Whether `shard` exists.
    pub fn has(&self, shard: ShardId) -> bool {
        usize::from(shard.0) < self.routes.len()
    }

    /// Learns of a leader. Says whether that was news.
    pub fn observe(&mut self, shard: ShardId, view: LeaderView) -> bool {
        let Some(route) = self.routes.get_mut(usize::from(shard.0)) else { return false };
        if route.is_denied(view) {
            return false;
        }
        if view.leader.is_some() && view.term >= route.view.term {
            route.outage.end();
        }
        let is_newer = view.term > route.view.term
            || view.term == route.view.term && route.view.leader.is_none() && view.leader.is_some();
        if is_newer {
            let changed = route.view.leader != view.leader || view.leader.is_none();
            route.view = view;
            self.waiting.extend(route.awaits_former_leader().then_some(shard));
            self.stirred.push(shard);
            return changed || view.leader.is_some();
        }
        false
    }

    /// Hears a leader say that it leads. Says whether that shows that the shard was formed anew,
    /// which begins the terms anew: a leader that was merely deposed does not go on saying so.
    pub fn is_formed_anew(&mut self, shard: ShardId, view: LeaderView, now: Nanos) -> bool {
        let Some(route) = self.routes.get_mut(usize::from(shard.0)) else { return false };
        let is_contrary = view.term < route.view.term
            || route.is_denied(view)
            || view.term == route.view.term && route.view.leader.is_some() && view != route.view;
        let before = route.earlier.filter(|(earlier, _)| *earlier == view);
        route.earlier = is_contrary.then_some(before.unwrap_or((view, now)));
        route.earlier.is_some_and(|(_, since)| now.0 - since.0 >= INSISTENCE.0)
    }

    /// Forgets all that it has heard of the leaders of `shard`.
    pub fn forget_leaders(&mut self, shard: ShardId) {
        if let Some(route) = self.routes.get_mut(usize::from(shard.0)) {
            (route.view, route.denied, route.earlier) = (LeaderView::default(), None, None);
            route.first_batch_of_terms = self.next_batch;
        }
    }

    /// Whether the answers to a batch may be of leaders that were forgotten. Their terms would
    /// outweigh all that is heard from then on.
    pub fn is_of_former_terms(&self, shard: ShardId, batch: u64) -> bool {
        batch < self.routes[usize::from(shard.0)].first_batch_of_terms
    }

    /// What this node's own replica sees replaces whatever was heard: it is closest to the truth.
    pub fn observe_own(&mut self, shard: ShardId, view: LeaderView) -> bool {
        let route = &mut self.routes[usize::from(shard.0)];
        if view.term < route.view.term || route.view == view || route.is_denied(view) {
            return false;
        }
        if view.leader.is_some() {
            route.outage.end();
        } else if route.view.leader.is_some() {
            route.outage.begin();
            self.waiting.insert(shard);
        }
        route.view = view;
        self.waiting.extend(route.awaits_former_leader().then_some(shard));
        self.stirred.push(shard);
        true
    }

    /// Asks for the memory of what is known about a shard, if there is such a shard.
    pub fn prefetch(&self, shard: ShardId) {
        self.routes.get(usize::from(shard.0)).into_iter().for_each(crate::store::prefetch_fields);
    }

    /// Whether a request may go straight to the replica on this core, if that leads.
    pub fn is_clear(&self, shard: ShardId) -> bool {
        let route = &self.routes[usize::from(shard.0)];
        route.parked.is_empty() && route.under_way.is_empty()
    }

    /// Takes a request that this core does not run itself, or not now. `Err` gives the status
    /// with which it ends at once.
    pub fn route(
        &mut self,
        shard: ShardId,
        token: Token,
        parcel: &Parcel<'_>,
        outbox: &Outbox,
    ) -> Result<(), Status> {
        if self.is_given_up(shard, outbox) {
            return Err(Status::NoLeader);
        }
        self.room.take(shard, parcel.command.len())?;
        let number = self.next_number;
        self.next_number += 1;
        match self.destination(shard, parcel.command, outbox) {
            Some(way) if self.routes[usize::from(shard.0)].parked.is_empty() => {
                self.send(shard, way, number, token, parcel);
            }
            _ => {
                let parked = Parked { number, ..Parked::new(token, parcel) };
                self.routes[usize::from(shard.0)].parked.push_back(parked);
                self.waiting.insert(shard);
                self.want_receipt(shard, outbox);
            }
        }
        Ok(())
    }

    /// Asks whether the last batch has arrived, if the first parked request has to know.
    fn want_receipt(&mut self, shard: ShardId, outbox: &Outbox) {
        let route = &mut self.routes[usize::from(shard.0)];
        if let (Some((lane, id)), Some(to)) = (route.last_sent, route.target)
            && let Some(first) = route.parked.front()
            && outbox.lane(to, first.command.len()) != lane
            && route.receipt_of.replace(id) != Some(id)
        {
            self.receipts.push(id);
        }
    }

    /// Puts requests back that this core's own replica could not run, in order, before all that
    /// wait.
    pub fn put_back(&mut self, returned: &mut Vec<(ShardId, Parked)>) {
        for (shard, mut parked) in returned.drain(..).rev() {
            self.empty_filling(shard);
            self.room.take_anyway(shard, parked.command.len());
            parked.number = self.next_number_in_front;
            self.next_number_in_front -= 1;
            let route = &mut self.routes[usize::from(shard.0)];
            if parked.is_read {
                route.left_deadline = route.left_deadline.max(parked.deadline);
            }
            route.parked.push_front(parked);
            self.waiting.insert(shard);
            self.stirred.push(shard);
        }
    }

    /// Where a request of `shard` may be sent now, and how: to a reachable leader elsewhere, unless
    /// others are still under way to somebody else, or on a lane where it would overtake them.
    fn destination(&self, shard: ShardId, command: &[u8], outbox: &Outbox) -> Option<Way> {
        let route = &self.routes[usize::from(shard.0)];
        let to = outbox.home(shard, route.view.leader?);
        let wanted = outbox.lane(to, command.len());
        let lane = match route.last_sent {
            None => wanted,
            // Nobody waits for that batch any more, and it may still arrive.
            Some((lane, _)) if route.under_way.is_empty() => lane,
            Some((Lane::Turn, _)) if wanted == Lane::Bulk => return None,
            // There is no receipt for a batch that was taken back.
            Some((Lane::Bulk, last))
                if wanted == Lane::Turn
                    && route.following_batches >= FOLLOWING_BATCHES_MAX
                    && route.under_way.contains(&last) =>
            {
                return None;
            }
            Some((lane, _)) => lane,
        };
        let is_free = route.under_way.is_empty() || route.target == Some(to) && !route.is_refused;
        let way = Way { to, lane, is_long: wanted == Lane::Bulk };
        (to != self.own && outbox.reaches(to) && is_free).then_some(way)
    }

    fn send(&mut self, shard: ShardId, way: Way, number: u64, token: Token, parcel: &Parcel<'_>) {
        let Way { to, lane, is_long } = way;
        let route = &mut self.routes[usize::from(shard.0)];
        let id = match route.filling {
            Some(id) => id,
            None => {
                let id = self.next_batch;
                self.next_batch += 1;
                route.filling = Some(id);
                route.under_way.insert(id);
                route.target = Some(to);
                route.last_sent = Some((lane, id));
                let following = &mut route.following_batches;
                *following = following.saturating_add(u32::from(lane == Lane::Bulk));
                self.filled.push(id);
                let (bytes, items) = match self.spares.pop() {
                    Some(spare) => (spare.bytes, spare.items),
                    None => (Vec::new(), Vec::new()),
                };
                let deadline = parcel.deadline;
                let batch = Batch { shard, to, lane, deadline, unanswered: 0, bytes, items };
                self.batches.insert(id, batch);
                id
            }
        };
        if is_long {
            route.following_batches = 0;
        }
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.unanswered += 1;
            batch.deadline = batch.deadline.min(parcel.deadline);
            batch.bytes.extend_from_slice(parcel.command);
            batch.items.push(Sent {
                number,
                token,
                is_read: parcel.is_read,
                ordered: parcel.ordered,
                answered: false,
                returned: false,
                deadline: parcel.deadline,
                end: batch.bytes.len() as u32,
            });
        }
    }

    /// Tries again what is parked where something has changed; hands to `run_here` what this
    /// core's own replica now leads (it says whether it took it), and ends what would wait in vain.
    pub fn stir(
        &mut self,
        outbox: &Outbox,
        verdicts: &mut Vec<Verdict>,
        mut run_here: impl FnMut(ShardId, &Parcel<'_>) -> bool,
    ) {
        for shard in std::mem::take(&mut self.stirred) {
            match self.is_given_up(shard, outbox) {
                true => self.refuse_parked(shard, Status::NoLeader, verdicts),
                false => self.stir_one(shard, outbox, &mut run_here),
            }
        }
    }

    fn refuse_parked(&mut self, shard: ShardId, status: Status, verdicts: &mut Vec<Verdict>) {
        for parked in self.routes[usize::from(shard.0)].parked.drain(..) {
            self.room.release(shard, parked.command.len());
            verdicts.push((parked.token, status));
        }
    }

    fn stir_one(
        &mut self,
        shard: ShardId,
        outbox: &Outbox,
        run_here: &mut impl FnMut(ShardId, &Parcel<'_>) -> bool,
    ) {
        let route = &mut self.routes[usize::from(shard.0)];
        // Behind a refusal more comes back, and nothing leaves.
        if !route.is_refused && std::mem::take(&mut route.is_unsorted) {
            route.parked.make_contiguous().sort_by_key(|parked| parked.number);
        }
        loop {
            let route = &self.routes[usize::from(shard.0)];
            let Some(front) = route.parked.front() else { return };
            let leads_here =
                route.view.leader.is_some_and(|node| outbox.home(shard, node) == self.own);
            if leads_here {
                if !route.under_way.is_empty() || !run_here(shard, &front.parcel()) {
                    return;
                }
                if let Some(parked) = self.routes[usize::from(shard.0)].parked.pop_front() {
                    self.room.release(shard, parked.command.len());
                }
                continue;
            }
            let Some(way) = self.destination(shard, &front.command, outbox) else {
                return self.want_receipt(shard, outbox);
            };
            if let Some(parked) = self.routes[usize::from(shard.0)].parked.pop_front() {
                self.send(shard, way, parked.number, parked.token, &parked.parcel());
            }
        }
    }

    /// Everything that may have become possible by a change of links.
    pub fn stir_all(&mut self) {
        let Router { routes, waiting, stirred, .. } = self;
        waiting.retain(|&shard| {
            let route = &routes[usize::from(shard.0)];
            let is_parked = !route.parked.is_empty();
            stirred.extend(is_parked.then_some(shard));
            is_parked
                || route.outage.has_begun()
                || route.awaits_former_leader()
                || route.denied.is_some_and(|denied| denied.is_unaware)
        });
    }

    /// Encodes the batches this turn has filled.
    pub fn seal(&mut self, outbox: &mut Outbox) {
        for id in self.filled.drain(..) {
            let Some(batch) = self.batches.get(&id) else { continue };
            let route = &mut self.routes[usize::from(batch.shard.0)];
            route.filling = None;
            let oldest = route.under_way.first().copied().unwrap_or(id);
            // A destination that went away within the turn is reported by `link_down`.
            if let Some(frame) = outbox.frame(batch.to, batch.lane) {
                frame.requests(
                    RequestsHeader { shard: batch.shard, batch: id, oldest },
                    batch.iter().map(|(sent, command)| (RequestFlags::new(sent.ordered), command)),
                );
            }
        }
        for id in self.receipts.drain(..) {
            if let Some(batch) = self.batches.get(&id)
                && let Some(frame) = outbox.frame(batch.to, batch.lane)
            {
                let header = RequestsHeader { shard: batch.shard, batch: id, oldest: id };
                frame.requests(header, std::iter::empty());
            }
        }
        for (shard, to) in self.probes.drain(..) {
            let batch = self.next_batch;
            self.next_batch += 1;
            if let Some(frame) = outbox.frame(to, Lane::Turn) {
                frame.requests(RequestsHeader { shard, batch, oldest: batch }, std::iter::empty());
            }
        }
    }

    /// Takes the answer to one request of a batch: the token to answer, or `None` where it was
    /// answered before, or will be tried again.
    pub fn answer(
        &mut self,
        id: u64,
        from: Address,
        ordinal: u32,
        status: Status,
    ) -> Option<Token> {
        let batch = self.batches.get_mut(&id).filter(|batch| batch.to == from)?;
        let route = &mut self.routes[usize::from(batch.shard.0)];
        if route.last_sent.take_if(|(_, last)| *last <= id).is_some() && !route.parked.is_empty() {
            self.stirred.push(batch.shard);
        }
        let sent = batch
            .items
            .get_mut(ordinal as usize)
            .filter(|sent| !sent.answered && !sent.returned)?;
        // What its receiver did not run goes back to the queue, in order, when the fate of the
        // whole batch is known.
        let token = (status != Status::NotLeader).then_some(sent.token);
        sent.answered = token.is_some();
        sent.returned = token.is_none();
        route.is_refused |= sent.returned;
        batch.unanswered -= 1;
        if batch.unanswered == 0 {
            self.close(id);
        }
        token
    }

    /// Ends a batch: what is still unanswered goes back to its place in the queue.
    fn close(&mut self, id: u64) {
        let Some(mut batch) = self.batches.remove(&id) else { return };
        let route = &mut self.routes[usize::from(batch.shard.0)];
        route.under_way.remove(&id);
        if route.under_way.is_empty() {
            (route.is_refused, route.replaced_ticks) = (false, 0);
        }
        route.early.note(id, &batch.items, route.under_way.first().copied());
        if route.filling == Some(id) {
            route.filling = None;
        }
        for (sent, command) in batch.iter() {
            if sent.answered {
                self.room.release(batch.shard, command.len());
            } else {
                let Sent { number, token, is_read, ordered, deadline, .. } = *sent;
                let command = command.into();
                route.is_unsorted |= route.parked.back().is_some_and(|last| last.number > number);
                let parked = Parked { number, token, is_read, ordered, deadline, command };
                route.parked.push_back(parked);
            }
        }
        if !route.parked.is_empty() {
            self.waiting.insert(batch.shard);
            self.stirred.push(batch.shard);
            self.empty_filling(batch.shard);
        }
        if self.spares.len() < SPARES_MAX && batch.bytes.capacity() <= SPARE_BYTES_MAX {
            batch.bytes.clear();
            batch.items.clear();
            self.spares.push(batch);
        }
    }

    /// Takes the requests of a batch that was not sent yet back into the queue: something older has
    /// come back to it, and must not be added behind them.
    fn empty_filling(&mut self, shard: ShardId) {
        if let Some(filling) = self.routes[usize::from(shard.0)].filling.take() {
            self.close(filling);
        }
    }

    /// `from` says it does not lead `shard`, and what it knows instead. Nothing is sent there again
    /// before somebody announces a leader, or it has had time to learn that it leads.
    pub fn disbelieve(&mut self, shard: ShardId, from: Address, theirs: LeaderView) {
        let route = &mut self.routes[usize::from(shard.0)];
        let term = route.view.term;
        if route.view.leader == Some(from.node) && theirs.leader != Some(from.node) {
            route.view.leader = None;
            // A candidate may have won since it said so; who has left office in this very term says
            // the same, and is asked in vain once per tick.
            let is_unaware = theirs.term < term || theirs == LeaderView { term, leader: None };
            route.denied = Some(Denied { term, leader: from.node, is_unaware });
            self.waiting.insert(shard);
        }
    }

    /// Counts a tick: leaders that did not know of their office are asked again, and those that
    /// were replaced are not waited for much longer. A process that stands still keeps its links.
    pub fn tick(&mut self, outbox: &Outbox, verdicts: &mut Vec<Verdict>) {
        let mut lost = Vec::new();
        for &shard in &self.waiting {
            let route = &mut self.routes[usize::from(shard.0)];
            let leader = route.view.leader.map(|node| outbox.home(shard, node));
            // A write that holds nobody up may as well wait: its fate would be unknown.
            let has_read = |id| self.batches.get(id).is_some_and(Batch::has_open_read);
            let is_urgent = || !route.parked.is_empty() || route.under_way.iter().any(has_read);
            let is_replaced = leader.is_some() && leader != route.target;
            match is_replaced && !route.under_way.is_empty() && is_urgent() {
                true => route.replaced_ticks += 1,
                false => route.replaced_ticks = 0,
            }
            if route.replaced_ticks > REPLACED_TICKS_MAX {
                lost.extend(route.under_way.iter().copied());
            }
            self.probes.extend(route.tick_outage(leader, outbox).map(|to| (shard, to)));
            if let Some(denied) = route.denied.filter(|denied| denied.is_unaware) {
                route.denied = None;
                if route.view == (LeaderView { term: denied.term, leader: None }) {
                    route.view.leader = Some(denied.leader);
                    self.stirred.push(shard);
                }
            }
        }
        self.lose(lost, verdicts);
    }

    /// A link is gone, and what was under way on it.
    pub fn link_down(&mut self, to: Address, verdicts: &mut Vec<Verdict>) {
        self.forget_silence(to);
        let lost = self.batches.iter().filter(|(_, b)| b.to == to).map(|(&id, _)| id).collect();
        self.lose(lost, verdicts);
    }

    /// Ends batches in ascending order whose answers will not come: writes have an unknown fate,
    /// reads go around again.
    fn lose(&mut self, lost: Vec<u64>, verdicts: &mut Vec<Verdict>) {
        let overtakers = self.overtakers(&lost);
        for id in lost.into_iter().rev() {
            self.give_up(id, &overtakers, verdicts);
        }
    }

    /// What has or may have overtaken reads, if these batches are lost. What was sent again stands
    /// in a later batch than what followed it: the order of batches says nothing.
    fn overtakers(&self, lost: &[u64]) -> Overtakers {
        let mut overtakers = Overtakers::new();
        let mut shards = BTreeSet::new();
        for id in lost.iter().filter(|id| !self.filled.contains(id)) {
            let Some(batch) = self.batches.get(id) else { continue };
            let mut add = |connection, number: u64| {
                let last = overtakers.entry((batch.shard, connection)).or_insert(0);
                *last = number.max(*last);
            };
            for sent in
                batch.items.iter().filter(|sent| sent.answered || !sent.is_read && !sent.returned)
            {
                add(sent.token.connection, sent.number);
            }
            if shards.insert(batch.shard) {
                let early = &self.routes[usize::from(batch.shard.0)].early;
                early.last.iter().for_each(|(&connection, &(number, _))| add(connection, number));
            }
        }
        overtakers
    }

    /// Ends a batch whose answers will not be waited for. Of what was sent, writes have an unknown
    /// fate; reads go around again, unless a later one of `overtakers` is their connection's.
    fn give_up(&mut self, id: u64, overtakers: &Overtakers, verdicts: &mut Vec<Verdict>) {
        let was_sent = !self.filled.contains(&id);
        if let Some(batch) = self.batches.get_mut(&id)
            && was_sent
        {
            let is_followed = |sent: &Sent| {
                let last = overtakers.get(&(batch.shard, sent.token.connection));
                last.is_some_and(|&last| sent.number < last)
            };
            for sent in batch.items.iter_mut().rev().filter(|sent| !sent.answered) {
                if sent.returned {
                    continue;
                }
                if !sent.is_read {
                    sent.answered = true;
                    verdicts.push((sent.token, Status::LinkLost));
                } else if is_followed(sent) {
                    sent.answered = true;
                    verdicts.push((sent.token, Status::ReadTimeout));
                }
            }
        }
        self.close(id);
    }

    /// Ends everything: this core says nothing to others any more. Writes under way have an unknown
    /// fate, what is parked will not be done.
    pub fn end(&mut self, verdicts: &mut Vec<Verdict>) {
        let under_way: Vec<u64> = self.batches.keys().copied().collect();
        let overtakers = self.overtakers(&under_way);
        for id in under_way.into_iter().rev() {
            self.give_up(id, &overtakers, verdicts);
        }
        for shard in (0..self.routes.len() as u16).map(ShardId) {
            self.refuse_parked(shard, Status::ShuttingDown, verdicts);
        }
    }

    /// Ends what has waited past its deadline.
    pub fn expire(&mut self, now: Nanos, verdicts: &mut Vec<Verdict>) {
        let mut ended = Vec::new();
        for (&id, batch) in self.batches.iter_mut().filter(|(_, batch)| batch.deadline <= now) {
            // What was not sent yet goes back to the queue, and ends there as not done.
            let was_sent = !self.filled.contains(&id);
            if was_sent {
                batch.expire(now, verdicts);
                let route = &mut self.routes[usize::from(batch.shard.0)];
                if route.view.leader == Some(batch.to.node) {
                    route.outage.silent = Some(batch.to);
                    self.waiting.insert(batch.shard);
                }
            }
            ended.extend((!was_sent || batch.unanswered == 0).then_some(id));
        }
        for id in ended.into_iter().rev() {
            self.close(id);
        }
        for &shard in &self.waiting {
            let route = &mut self.routes[usize::from(shard.0)];
            let room = &mut self.room;
            route.parked.retain(|parked| {
                let waits_on = parked.deadline > now;
                if !waits_on {
                    room.release(shard, parked.command.len());
                    // Reads too: it is this that makes cluster clients look for another node.
                    verdicts.push((parked.token, Status::NoLeader));
                }
                waits_on
            });
        }
    }
}

#[cfg(test)]
mod tests;
