//! Requests wait where they came in until the way to their leader has room.
//!
//! What is forwarded or proposed cannot be called back. If more is sent than links or disks carry
//! within a deadline, they carry nothing but requests that nobody waits for any more, and every
//! write ends as unknown. So a core has [`Window`]s for each leader, its own node included. A
//! request that does not fit waits here, where it can still be refused as not done. What its
//! connection asks of the same shard afterwards waits behind it; all other requests pass.
//!
//! Writes of kilobytes always need room, and so do short ones that may be much work (ADR 62). Other
//! requests do only while their leader is *watched*, since it takes time to count them: for a while
//! after a tick has found one late. Writes also do whenever this core has forwarded much (ADR 54).
//! Reads for this node's replica count as the leader's while it leaves them to that (ADR 97).
//!
//! A leader refuses what it has no memory for, however fast it is. So no core forwards more of a
//! kind to a shard than its *credit*, which is its equal share of that memory, but for requests
//! that have waited for half of their time: others may have no use for theirs.
//!
//! A request may wait for nearly all of its time, so that it outlasts a disk that stands still, or
//! an election. Once a leader's writes have missed their deadlines it is *overrun*, and those are
//! refused whose time would not do for carrying them out. First parts of values are served after
//! everything else then, or many values would be begun and none finished.
//!
//! The hot path, per request: [`Admission::concerns`], and a look into a map for each reply while
//! counted ones are under way. Nothing else must be done for light requests.
//!
//! Invariants:
//! - A connection's requests to a shard leave in the order in which they came, stale reads aside.
//!   None of them is in an earlier line than one before it.
//! - Each line that is not empty is in `heads`, under the number of its first request.
//! - Unless it is stirred or time has passed, no first request of a line may leave.

mod load;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;

use self::load::{Claiming, Kind, Load, Part, Scale, is_laborious};
use super::Core;
use super::replica::GATHERED_BYTES_MAX;
use crate::contract::{AdmissionCounts, CoreConfig, Outputs};
use crate::defect::{self, Defect};
use crate::entry::EntryBuilder;
use crate::ids::{Nanos, NodeId, ShardId};
use crate::reply::{Class, Reply, Status, Token};
use crate::request::{ReadFrom, Request, RequestBatch};
use crate::window::{Departure, Window};

/// In a cluster with more cores the least windows are smaller: they share its links and disks.
const FULL_WINDOWS_MAX: usize = 16;
/// So many requests may be forwarded to a shard whatever their length, as the parts of a value are.
const CREDITED_REQUESTS_MIN: usize = 4;
/// Writes should queue on their way for one part in so many of their time (250 ms). That leaves
/// room for a window that has grown to twice its measure.
const QUEUE_PARTS: u64 = 8;
/// What a request takes that is forwarded to another continent, and committed on a third.
const LONG_TRIP: Nanos = Nanos(400_000_000);
/// How long a write took is forgotten within about so many others.
const FADING_WRITES: u64 = 16;
/// What waits here for all shards may be so many times what may wait for one (256 and 32 MiB).
const WAITING_SHARDS: usize = 8;
/// Bytes that leave in one turn, give or take a request: they may have to be copied.
const TURN_BYTES_MAX: usize = 2 << 20;

/// Who leads a shard, if anybody is known to.
type Leader = Option<NodeId>;

/// Which of the lines of a shard a request waits in. The first is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    Reads,
    Light,
    Laborious,
    Heavy,
    /// It begins a value in parts while there is too much already.
    Last,
}

const LINES: [Line; 5] = [Line::Reads, Line::Light, Line::Laborious, Line::Heavy, Line::Last];

/// How things stand with a shard when one of its requests asks to leave.
#[derive(Clone, Copy, Debug)]
struct Outlook {
    leader: Leader,
    /// Whether the request would be forwarded, and has time to wait for credit.
    needs_credit: bool,
    now: Nanos,
}

/// The command of a request that waits.
#[derive(Debug)]
enum Kept {
    Short(Box<[u8]>),
    Long(EntryBuilder),
}

impl Kept {
    fn encoded(&self) -> &[u8] {
        match self {
            Kept::Short(command) => command,
            Kept::Long(entry) => entry.encoded(),
        }
    }
}

/// A request in a line.
#[derive(Debug)]
struct Waiting {
    /// Its place among all that have waited.
    number: u64,
    request: Request,
    load: Load,
    deadline: Nanos,
    command: Kept,
}

/// A request that has taken room in a window and is not answered.
#[derive(Clone, Copy, Debug)]
struct Admitted {
    shard: ShardId,
    leader: Leader,
    load: Load,
    departure: Departure,
    since: Nanos,
    /// Whether it is a read with this node's replica. Its answer says nothing of the leader's way.
    is_with_replica: bool,
}

/// What a core has asked of one shard.
#[derive(Debug, Default)]
struct Share {
    /// Whether its last heavy write was waited for in vain. The next ones may be, too, and must not
    /// fill a window meanwhile, however long they are.
    is_in_trouble: bool,
    /// The connection that has claimed it: what fills the windows may be waiting for that one. It
    /// counts until some time, since its release need not come by here.
    claimant: Option<(u32, Nanos)>,
    /// Until when this node's replica is taken to leave linearizable reads to the leader,
    leaves_reads_until: Nanos,
    /// and stale ones, which a replica that is only late answers at once.
    leaves_stale_reads_until: Nanos,
    lines: [VecDeque<Waiting>; LINES.len()],
    waiting_bytes: usize,
}

/// What a shard has under way in a window.
#[derive(Clone, Copy, Debug, Default)]
struct Use {
    weight_bytes: usize,
    command_bytes: usize,
    requests: usize,
}

/// The way to one leader, for one kind of requests.
#[derive(Debug)]
struct Way {
    window: Window,
    /// By shard. What one has sent to a former leader is not in its way.
    uses: Vec<Use>,
    /// Until when it counts as having more to do than it can.
    overrun_until: Nanos,
    /// How long the slowest of the last writes took: it fades with each that follows.
    slowest: Nanos,
}

impl Way {
    fn adapt(&mut self, admitted: &Admitted, took: Nanos) {
        if admitted.load.tells_distance {
            self.window.note_trip(took);
            // The least window of heavy writes may fill a way by itself.
            if admitted.load.kind != Kind::Heavy {
                self.window.doubt_distance(took);
            }
        }
        self.window.adapt(admitted.load.bytes, admitted.departure, took);
        self.slowest = took.max(Nanos(self.slowest.0 - self.slowest.0 / FADING_WRITES));
    }

    /// How much of its time a write must have left to be sent, while there are too many.
    fn reserve(&self, request_deadline: Nanos) -> Nanos {
        // Where even the least window takes long, only what has just come can be in time.
        let (least, most) = (request_deadline.0 / 8 * 3, request_deadline.0 / 16 * 15);
        Nanos((self.slowest.0 / 2 * 3).clamp(least, most))
    }
}

/// The windows of a core, and the requests that wait for them. See the module's description.
#[derive(Debug)]
pub(super) struct Admission {
    scale: Scale,
    credit_bytes: usize,
    shard_waiting_bytes_max: usize,
    request_deadline: Nanos,
    ways: BTreeMap<(Leader, Kind), Way>,
    /// The leaders that are watched, and until when.
    watched: BTreeMap<Leader, Nanos>,
    shares: Vec<Share>,
    under_way: HashMap<Token, Admitted, ahash::RandomState>,
    /// The lines in the order in which they are served.
    heads: BTreeMap<(Line, u64), ShardId>,
    /// How many requests of a connection wait in each line of a shard, if any do.
    connections: BTreeMap<(u32, ShardId), [u32; LINES.len()]>,
    waiting_bytes: usize,
    next_number: u64,
    /// Whether something has happened that may let a request leave.
    is_stirred: bool,
    counts: AdmissionCounts,
}

impl Admission {
    pub fn new(config: &CoreConfig) -> Self {
        assert!(config.window_bytes_min > 0, "no write would ever leave");
        // Other nodes are taken to have as many as this one.
        let cores = config.placement.nodes().len() * usize::from(config.cores.max(1));
        let all_bytes = config.window_bytes_min.saturating_mul(FULL_WINDOWS_MAX);
        let window_bytes_min = (all_bytes / cores).clamp(1, config.window_bytes_min);
        Admission {
            scale: Scale::new(config.window_bytes_min, window_bytes_min),
            credit_bytes: (GATHERED_BYTES_MAX / cores).max(window_bytes_min),
            shard_waiting_bytes_max: config.parked_bytes_max / 2,
            request_deadline: config.request_deadline,
            ways: BTreeMap::new(),
            watched: BTreeMap::new(),
            shares: (0..config.placement.shards()).map(|_| Share::default()).collect(),
            under_way: HashMap::with_hasher(ahash::RandomState::with_seeds(9, 10, 11, 12)),
            heads: BTreeMap::new(),
            connections: BTreeMap::new(),
            waiting_bytes: 0,
            next_number: 0,
            is_stirred: false,
            counts: AdmissionCounts::default(),
        }
    }

    /// Whether an encoded command has to [ask](Core::admit), if the router holds so many bytes.
    #[inline]
    pub fn concerns(&self, shard: ShardId, encoded: &[u8], routed_bytes: usize) -> bool {
        encoded.len() >= self.scale.heavy_bytes_min
            || routed_bytes >= self.scale.window_bytes_min(Kind::Light)
            || !self.watched.is_empty()
            || self.waiting_bytes > 0 && self.shares[usize::from(shard.0)].waiting_bytes > 0
            || is_laborious(encoded)
    }

    /// A request whose deadline is before this has been under way for longer than it should.
    pub fn late_before(&self, now: Nanos) -> Nanos {
        Nanos(now.0 + self.request_deadline.0 - self.queueing().0)
    }

    /// Has all requests for a leader counted: one was late.
    pub fn note_late(&mut self, leader: NodeId, now: Nanos) {
        self.watched.insert(Some(leader), Nanos(now.0 + self.request_deadline.0));
    }

    /// Has further reads of this kind counted as the leader's: this node's replica has left it one.
    pub fn note_left(&mut self, shard: ShardId, token: Token, read_from: ReadFrom, now: Nanos) {
        if let Some(admitted) = self.under_way.get_mut(&token) {
            admitted.is_with_replica = false;
        }
        let until = Nanos(now.0 + self.trip_max().0);
        let share = &mut self.shares[usize::from(shard.0)];
        match read_from {
            ReadFrom::Leader => {}
            ReadFrom::Replica => share.leaves_reads_until = until,
            ReadFrom::Stale => share.leaves_stale_reads_until = until,
        }
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Nanos) {
        self.watched.retain(|_, until| now < *until);
        self.stir();
    }

    /// Bytes of requests that wait here.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Requests that have taken room in a window and are not answered.
    pub fn under_way(&self) -> usize {
        self.under_way.len()
    }

    /// Has the next turn look at what waits: time has passed, or a leader has changed.
    pub fn stir(&mut self) {
        self.is_stirred = !self.heads.is_empty();
    }

    /// Whether a turn is due for the sake of what waits.
    pub fn is_stirred(&self) -> bool {
        self.is_stirred
    }

    /// Learns from the replies that a step of the engine has given.
    #[inline]
    pub fn note_replies(&mut self, replies: &[Reply], now: Nanos) {
        if self.under_way.is_empty() {
            return;
        }
        for reply in replies {
            if let Some(admitted) = self.under_way.remove(&reply.token) {
                self.settle(admitted, Some(reply.status), now);
            }
        }
    }

    fn settle(&mut self, admitted: Admitted, status: Option<Status>, now: Nanos) {
        let Admitted { shard, leader, load, since, .. } = admitted;
        let (shard, to) = (usize::from(shard.0), (leader, load.kind));
        let took = Nanos(now.0.saturating_sub(since.0));
        let status = status.filter(|_| !admitted.is_with_replica);
        // Reads end so at once, too, where a link breaks. None has left with less time than this.
        let is_in_vain = status == Some(Status::DeadlinePassed)
            || status == Some(Status::ReadTimeout) && took >= self.queueing();
        // A refusal, or a link that has broken, says nothing of how long the way takes.
        if is_in_vain || status.is_some_and(|status| status.class() == Class::Done) {
            let too_long = self.trip_max().0 + 2 * self.queueing().0;
            self.way(to).adapt(&admitted, Nanos(took.0.max(if is_in_vain { too_long } else { 0 })));
            if load.kind == Kind::Heavy {
                self.shares[shard].is_in_trouble = is_in_vain;
            }
        }
        if is_in_vain {
            self.note_overrun(to, now);
        }
        let way = self.way(to);
        if status == Some(Status::Overloaded) {
            way.window.shrink(load.bytes, admitted.departure);
        }
        way.window.release(load.weight_bytes);
        let used = &mut way.uses[shard];
        used.weight_bytes -= load.weight_bytes;
        used.command_bytes -= load.command_bytes;
        used.requests -= 1;
        self.stir();
    }

    /// For how long requests should queue on their way.
    fn queueing(&self) -> Nanos {
        Nanos(self.request_deadline.0 / QUEUE_PARTS)
    }

    /// How long a trip may take and be put down to distance. A window that is too large for its way
    /// doubles before it knows, which has to fit into the time of a request.
    fn trip_max(&self) -> Nanos {
        Nanos(LONG_TRIP.0.clamp(self.request_deadline.0 / 4, self.request_deadline.0 / 2))
    }

    fn way(&mut self, to: (Leader, Kind)) -> &mut Way {
        let (queueing, trip_max) = (self.queueing(), self.trip_max());
        self.ways.entry(to).or_insert_with(|| Way {
            window: Window::new(self.scale.window_bytes_min(to.1), queueing, trip_max),
            uses: vec![Use::default(); self.shares.len()],
            overrun_until: Nanos(0),
            slowest: Nanos(0),
        })
    }

    fn is_overrun(&self, to: (Leader, Kind), now: Nanos) -> bool {
        self.ways.get(&to).is_some_and(|way| now < way.overrun_until)
    }

    fn note_overrun(&mut self, to: (Leader, Kind), now: Nanos) {
        self.way(to).overrun_until = Nanos(now.0 + self.request_deadline.0);
    }

    /// Notes what a request does to claims. Says whether it is a claim, or follows its
    /// connection's.
    fn is_of_claimant(&mut self, request: &Request, encoded: &[u8], now: Nanos) -> bool {
        let (connection, until) =
            (request.token.connection, Nanos(now.0 + self.request_deadline.0));
        let claimant = &mut self.shares[usize::from(request.shard.0)].claimant;
        match Claiming::of(encoded) {
            Some(Claiming::Claim) => *claimant = Some((connection, until)),
            Some(Claiming::Release) => *claimant = None,
            None => {}
        }
        claimant.is_some_and(|(claimant, until)| claimant == connection && now < until)
    }

    /// Lets a request leave if it needs no room or has some, and says whether it does.
    fn try_to_leave(&mut self, request: &Request, load: Load, outlook: Outlook) -> bool {
        let Outlook { leader, needs_credit, now } = outlook;
        if load.weight_bytes == 0 {
            return true;
        }
        let shard = request.shard;
        let is_in_trouble = self.shares[usize::from(shard.0)].is_in_trouble;
        let credit_bytes = if needs_credit { self.credit_bytes } else { usize::MAX };
        let Way { window, uses, .. } = self.way((leader, load.kind));
        let used = &mut uses[usize::from(shard.0)];
        let has_credit = used.command_bytes < credit_bytes || used.requests < CREDITED_REQUESTS_MIN;
        if !has_credit || !window.has_room(used.weight_bytes) {
            return false;
        }
        // What a read of many keys weighs is a guess, for which no other shard is to wait.
        let leaves_room = is_in_trouble || request.is_read;
        let weight_bytes_max = if leaves_room { window.half_bytes() } else { usize::MAX };
        let load = Load { weight_bytes: load.weight_bytes.min(weight_bytes_max), ..load };
        used.weight_bytes += load.weight_bytes;
        used.command_bytes += load.command_bytes;
        used.requests += 1;
        let departure = window.take(load.weight_bytes, used.weight_bytes);
        let is_with_replica = request.is_for_replica();
        let admitted = Admitted { shard, leader, load, departure, since: now, is_with_replica };
        // Tokens are their sender's business. Of two that are the same, the later one counts.
        if let Some(former) = self.under_way.insert(request.token, admitted) {
            self.settle(former, None, now);
        }
        true
    }

    /// Puts a request at the end of a line.
    fn push(&mut self, line: Line, waiting: Waiting) -> Result<(), Status> {
        let Request { shard, token, .. } = waiting.request;
        let share = &mut self.shares[usize::from(shard.0)];
        let bytes = waiting.command.encoded().len();
        if share.waiting_bytes + bytes > self.shard_waiting_bytes_max
            || self.waiting_bytes + bytes > WAITING_SHARDS * self.shard_waiting_bytes_max
        {
            self.counts.refused += 1;
            return Err(Status::Overloaded);
        }
        share.waiting_bytes += bytes;
        self.waiting_bytes += bytes;
        self.counts.delayed += 1;
        self.connections.entry((token.connection, shard)).or_default()[line as usize] += 1;
        let requests = &mut share.lines[line as usize];
        if requests.is_empty() {
            self.heads.insert((line, waiting.number), shard);
        }
        requests.push_back(waiting);
        Ok(())
    }

    /// Takes the first request out of a line.
    fn pop(&mut self, line: Line, shard: ShardId) -> Option<Waiting> {
        let share = &mut self.shares[usize::from(shard.0)];
        let requests = &mut share.lines[line as usize];
        let waiting = requests.pop_front()?;
        self.heads.remove(&(line, waiting.number));
        match requests.front() {
            Some(next) => _ = self.heads.insert((line, next.number), shard),
            // Every shard has lines, and few have use for their memory.
            None => *requests = VecDeque::new(),
        }
        share.waiting_bytes -= waiting.command.encoded().len();
        self.waiting_bytes -= waiting.command.encoded().len();
        let key = (waiting.request.token.connection, shard);
        if let Some(counts) = self.connections.get_mut(&key) {
            counts[line as usize] -= 1;
            if counts.iter().all(|&count| count == 0) {
                self.connections.remove(&key);
            }
        }
        Some(waiting)
    }

    /// The lines in which requests of the same connection wait for the same shard, in their order.
    fn lines_of(&self, request: &Request) -> impl DoubleEndedIterator<Item = Line> {
        let counts = self.connections.get(&(request.token.connection, request.shard));
        LINES.into_iter().filter(move |&line| counts.is_some_and(|all| all[line as usize] > 0))
    }

    /// Whether room that has just become free may be for somebody who waits in such a line.
    fn is_contested(&self, line: Line, shard: ShardId) -> bool {
        let head = self.shares[usize::from(shard.0)].lines[line as usize].front();
        // That one waits for its own connection, and for as long as another window is full.
        if head.is_some_and(|head| self.lines_of(&head.request).next() != Some(line)) {
            return false;
        }
        let last = if line == Line::Heavy { Line::Last } else { line };
        let lines = (line.min(Line::Heavy), 0)..=(last, u64::MAX);
        self.is_stirred && self.heads.range(lines).next().is_some()
    }

    /// Takes the first request out of a line if it may leave, or must be refused.
    fn serve(
        &mut self,
        (line, shard): (Line, ShardId),
        outlook: Outlook,
    ) -> Option<(Waiting, Result<(), Status>)> {
        let &Waiting { request, load, deadline, .. } =
            self.shares[usize::from(shard.0)].lines[line as usize].front()?;
        let Outlook { leader, now, .. } = outlook;
        let (to, request_deadline) = ((leader, load.kind), self.request_deadline);
        let may_give_way = load.weight_bytes > 0 && load.part != Part::Further;
        let reserve = match leader {
            None => Nanos(0),
            Some(_) if may_give_way && self.is_overrun(to, now) => {
                self.way(to).reserve(request_deadline)
            }
            // With less time than it may queue on its way it would end as unknown.
            Some(_) => self.queueing(),
        };
        if now.0 + reserve.0 < deadline.0 {
            let has_time = now.0 + request_deadline.0 / 2 < deadline.0;
            let outlook = Outlook { needs_credit: outlook.needs_credit && has_time, ..outlook };
            let is_first = self.lines_of(&request).next() == Some(line);
            let leaves = is_first && self.try_to_leave(&request, load, outlook);
            return leaves.then(|| self.pop(line, shard)).flatten().map(|first| (first, Ok(())));
        }
        self.note_overrun(to, now);
        self.counts.refused += u64::from(leader.is_some());
        let status = match leader {
            Some(_) => Status::Overloaded,
            None => Status::NoLeader,
        };
        self.pop(line, shard).map(|first| (first, Err(status)))
    }
}

impl Core {
    /// How many requests had to wait for a window, and what became of them.
    pub fn admission_counts(&self) -> AdmissionCounts {
        self.admission.counts
    }

    /// Says whether a request of `batch` may go its way now. If not, it waits or is refused.
    pub(super) fn admit(
        &mut self,
        request: &Request,
        batch: &mut RequestBatch,
        deadline: Nanos,
        outputs: &mut Outputs,
    ) -> bool {
        let has_replica = || {
            let home = || self.outbox.home(request.shard, self.own.node).core;
            self.config.placement.rank(request.shard, self.own.node).is_some()
                && !self.siblings.is_silent(home())
        };
        let share = &self.admission.shares[usize::from(request.shard.0)];
        let left_until = match request.read_from {
            ReadFrom::Stale => share.leaves_stale_reads_until,
            _ => share.leaves_reads_until,
        };
        let mut as_routed = *request;
        match request.read_from {
            ReadFrom::Leader => {}
            _ if self.clock < left_until || !has_replica() => {
                as_routed.read_from = ReadFrom::Leader;
            }
            ReadFrom::Stale if request.is_read => return true,
            _ => {}
        }
        let outlook = self.outlook(request.shard);
        let mut load = self.weigh(&as_routed, batch.command_bytes(request), outlook.leader);
        let admission = &mut self.admission;
        let to = (outlook.leader, load.kind);
        let mut line = match load.kind {
            Kind::Read => Line::Reads,
            Kind::Light => Line::Light,
            Kind::Laborious => Line::Laborious,
            _ if load.part == Part::First && admission.is_overrun(to, self.clock) => Line::Last,
            Kind::Heavy => Line::Heavy,
        };
        let taken = admission.lines_of(request).next_back();
        match taken.filter(|_| !defect::is(Defect::HeavyWritesOvertaken)) {
            // In an earlier line it would keep others waiting who need another window.
            Some(taken) if load.weight_bytes > 0 && taken < Line::Heavy => line = line.max(taken),
            Some(taken) => line = taken,
            None if load.weight_bytes == 0 => return true,
            None if admission.is_contested(line, request.shard) => {}
            None => {
                if admission.try_to_leave(request, load, outlook) {
                    return true;
                }
            }
        }
        // Its own window would go to all who come later and stand in an earlier line.
        load.kind = match (load.kind, line) {
            (Kind::Light, Line::Laborious) => Kind::Laborious,
            (Kind::Light | Kind::Laborious, Line::Heavy | Line::Last) => Kind::Heavy,
            (kind, _) => kind,
        };
        let command = match request.is_long() {
            true => Kept::Long(batch.take_long(request)),
            false => Kept::Short(batch.command_bytes(request).into()),
        };
        let number = admission.next_number;
        admission.next_number += 1;
        let waiting = Waiting { number, request: *request, load, deadline, command };
        if let Err(status) = admission.push(line, waiting) {
            outputs.replies.push(Reply::bare(request.token, status), None);
        }
        false
    }

    fn outlook(&self, shard: ShardId) -> Outlook {
        let leader = self.router.view(shard).leader;
        Outlook { leader, needs_credit: !self.leads(shard), now: self.clock }
    }

    /// What a request for `leader` takes of a window, as things are.
    fn weigh(&mut self, request: &Request, encoded: &[u8], leader: Leader) -> Load {
        let is_elsewhere = !self.leads_clearly(request.shard);
        let admission = &mut self.admission;
        let is_exempt = admission.is_of_claimant(request, encoded, self.clock);
        let has_sent_much =
            self.router.held_bytes() >= admission.scale.window_bytes_min(Kind::Light);
        let is_watched = admission.watched.contains_key(&leader);
        let is_counted = match request.is_read {
            // One that is answered here takes nothing from links or disks.
            true => is_watched && is_elsewhere,
            false => is_watched || is_elsewhere && has_sent_much,
        };
        admission.scale.weigh(request, encoded, is_counted && !is_exempt)
    }

    /// Lets go what has room now, the oldest first, and refuses what has waited too long.
    pub(super) fn serve_waiting(&mut self, outputs: &mut Outputs) {
        // What a replica has given back is older, and nowhere that a write could recall it from.
        // It is on its way again when the next turn comes, which is due at once.
        if !self.returned.is_empty() || !std::mem::take(&mut self.admission.is_stirred) {
            return;
        }
        let (mut from, mut sent_bytes) = ((Line::Reads, 0), 0);
        while let Some((&(line, number), &shard)) = self.admission.heads.range(from..).next() {
            if sent_bytes >= TURN_BYTES_MAX {
                return self.admission.stir();
            }
            from = (line, number + 1);
            match self.admission.serve((line, shard), self.outlook(shard)) {
                Some((Waiting { request, command, deadline, .. }, Ok(()))) => {
                    sent_bytes += command.encoded().len();
                    self.begin_request(&request, outputs);
                    match command {
                        Kept::Long(entry) => self.take_long(&request, entry, deadline, outputs),
                        Kept::Short(bytes) => self.take_short(&request, &bytes, deadline, outputs),
                    }
                }
                Some((Waiting { request, .. }, Err(status))) => {
                    outputs.replies.push(Reply::bare(request.token, status), None);
                }
                None => {}
            }
        }
    }

    /// Refuses all that waits: nothing will be done here any more.
    pub(super) fn refuse_waiting(&mut self, outputs: &mut Outputs) {
        while let Some((&(line, _), &shard)) = self.admission.heads.first_key_value()
            && let Some(Waiting { request, .. }) = self.admission.pop(line, shard)
        {
            outputs.replies.push(Reply::bare(request.token, Status::ShuttingDown), None);
        }
    }
}
