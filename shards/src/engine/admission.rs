//! Heavy writes wait where they came in until the way to their leader has room.
//!
//! What is forwarded or proposed cannot be called back. If more is sent than links or disks carry
//! within a deadline, they carry nothing but writes that nobody waits for any more, and every write
//! ends as unknown. So a core has a [`Window`] for each leader, its own node included. A write of
//! kilobytes that does not fit waits here, where it can still be refused as not done. What its
//! connection asks of the same shard afterwards waits behind it; all other requests pass.
//!
//! A request may wait for nearly all of its time, so that it outlasts a disk that stands still, or
//! an election. Once a leader's writes have missed their deadlines it is *overrun*, and those are
//! refused whose time would not do for carrying them out. First parts of values are served after
//! everything else then, or many values would be begun and none finished.
//!
//! What it does not do: count light writes, which the driver bounds by their number, or reads.
//!
//! The hot path, per request: [`Admission::concerns`], and a look into a map for each reply while
//! heavy writes are under way. Nothing else must be done for light requests.
//!
//! Invariants:
//! - A connection's requests to a shard leave in the order in which they came.
//! - Each line that is not empty is in `heads`, under the number of its first request.
//! - Unless it is stirred, no first request of a line has room.

#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;

use self::window::Window;
use super::Core;
use crate::command::{Command, Operation, is_encoded_part, is_encoded_transaction};
use crate::contract::{AdmissionCounts, CoreConfig, Outputs};
use crate::defect::{self, Defect};
use crate::entry::EntryBuilder;
use crate::ids::{Nanos, NodeId, ShardId, Version};
use crate::reply::{Class, Reply, Status, Token};
use crate::request::{Request, RequestBatch};
use crate::transaction::RELEASE;

/// A write is heavy if so many of its kind fill the least window (2 KiB).
const HEAVY_WRITES_MAX: usize = 512;
/// Writes should queue on their way for one part in so many of their time (250 ms). That leaves
/// room for a window that has grown to twice its measure.
const QUEUE_PARTS: u64 = 8;
/// How long a write took is forgotten within about so many others.
const FADING_WRITES: u64 = 16;
/// What waits here for all shards may be so many times what may wait for one (256 and 32 MiB).
const WAITING_SHARDS: usize = 8;
/// Bytes that leave in one turn, give or take a request: they may have to be copied.
const TURN_BYTES_MAX: usize = 2 << 20;

/// Who leads a shard, if anybody is known to.
type Leader = Option<NodeId>;

/// Which of the two lines of a shard a request waits in. The first is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    Usual,
    /// It begins a value in parts while there is too much already.
    Last,
}

/// How much of its value a request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Whole,
    First,
    /// Another part, or the publication.
    Further,
}

/// What a request takes of a window.
#[derive(Clone, Copy, Debug)]
struct Load {
    part: Part,
    /// Its length if it is heavy, and otherwise zero.
    bytes: usize,
    /// As much, or more for the first part of a value, which stands for those that will follow it.
    weight_bytes: usize,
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

/// A heavy write that has left and is not answered.
#[derive(Clone, Copy, Debug)]
struct Admitted {
    shard: ShardId,
    leader: Leader,
    load: Load,
    /// What the window had in it when the write had left.
    used_bytes: usize,
    since: Nanos,
}

/// What a core has asked of one shard.
#[derive(Debug, Default)]
struct Share {
    /// Whether its last heavy write was waited for in vain. The next ones may be, too, and must not
    /// fill a window meanwhile, however long they are.
    is_in_trouble: bool,
    lines: [VecDeque<Waiting>; 2],
    waiting_bytes: usize,
}

/// The way to one leader.
#[derive(Debug)]
struct Way {
    window: Window,
    /// What each shard has in the window. What it has sent to a former leader is not in its way.
    shard_bytes: Vec<usize>,
    /// Until when it counts as having more to do than it can.
    overrun_until: Nanos,
    /// How long the slowest of the last writes took: it fades with each that follows.
    slowest: Nanos,
}

impl Way {
    fn adapt(&mut self, admitted: &Admitted, took: Nanos) {
        self.window.adapt(admitted.load.bytes, admitted.used_bytes, took);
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
    heavy_bytes_min: usize,
    window_bytes_min: usize,
    shard_waiting_bytes_max: usize,
    request_deadline: Nanos,
    ways: BTreeMap<Leader, Way>,
    shares: Vec<Share>,
    under_way: HashMap<Token, Admitted, ahash::RandomState>,
    /// The lines in the order in which they are served.
    heads: BTreeMap<(Line, u64), ShardId>,
    /// Where the requests of a connection wait for a shard, and how many.
    connections: BTreeMap<(u32, ShardId), (Line, usize)>,
    waiting_bytes: usize,
    next_number: u64,
    /// Whether something has happened that may let a request leave.
    is_stirred: bool,
    counts: AdmissionCounts,
}

impl Admission {
    pub fn new(config: &CoreConfig) -> Self {
        assert!(config.window_bytes_min > 0, "no write would ever leave");
        Admission {
            heavy_bytes_min: config.window_bytes_min / HEAVY_WRITES_MAX,
            window_bytes_min: config.window_bytes_min,
            shard_waiting_bytes_max: config.parked_bytes_max / 2,
            request_deadline: config.request_deadline,
            ways: BTreeMap::new(),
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

    /// Whether a request of so many bytes has to [ask](Core::admit).
    #[inline]
    pub fn concerns(&self, shard: ShardId, command_bytes: usize) -> bool {
        command_bytes >= self.heavy_bytes_min
            || self.waiting_bytes > 0 && self.shares[usize::from(shard.0)].waiting_bytes > 0
    }

    /// Bytes of requests that wait here.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Heavy writes that have left and are not answered.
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
        let shard = usize::from(shard.0);
        let is_in_vain = status == Some(Status::DeadlinePassed);
        // A refusal, or a link that has broken, says nothing of how long the way takes.
        if is_in_vain || status.is_some_and(|status| status.class() == Class::Done) {
            let least = if is_in_vain { self.request_deadline.0 / 2 } else { 0 };
            self.way(leader).adapt(&admitted, Nanos(now.0.saturating_sub(since.0).max(least)));
            self.shares[shard].is_in_trouble = is_in_vain;
        }
        if is_in_vain {
            self.note_overrun(leader, now);
        }
        let way = self.way(leader);
        way.window.release(load.weight_bytes);
        way.shard_bytes[shard] -= load.weight_bytes;
        self.stir();
    }

    fn way(&mut self, leader: Leader) -> &mut Way {
        self.ways.entry(leader).or_insert_with(|| Way {
            window: Window::new(
                self.window_bytes_min,
                Nanos(self.request_deadline.0 / QUEUE_PARTS),
            ),
            shard_bytes: vec![0; self.shares.len()],
            overrun_until: Nanos(0),
            slowest: Nanos(0),
        })
    }

    fn is_overrun(&self, leader: Leader, now: Nanos) -> bool {
        self.ways.get(&leader).is_some_and(|way| now < way.overrun_until)
    }

    fn note_overrun(&mut self, leader: Leader, now: Nanos) {
        self.way(leader).overrun_until = Nanos(now.0 + self.request_deadline.0);
    }

    /// What a command takes of a window.
    fn weigh(&self, request: &Request, encoded: &[u8]) -> Load {
        // What fills the window may be held back until a release has come.
        let is_release = is_encoded_transaction(encoded)
            && Command::key(encoded).is_ok_and(|(key, _)| key == RELEASE);
        let is_heavy = !request.is_read && encoded.len() >= self.heavy_bytes_min && !is_release;
        let bytes = if is_heavy { encoded.len() } else { 0 };
        let command = is_encoded_part(encoded).then(|| Command::decode(encoded).ok()).flatten();
        let (part, weight_bytes) = match command.map(|(command, _)| command.operation) {
            Some(Operation::Stage { stage: Version(0), .. }) => {
                (Part::First, bytes.max(self.window_bytes_min / 2))
            }
            Some(_) => (Part::Further, bytes),
            None => (Part::Whole, bytes),
        };
        Load { part, bytes, weight_bytes }
    }

    /// Lets a request leave if it is light or has room, and says whether it does.
    fn try_to_leave(&mut self, request: &Request, load: Load, leader: Leader, now: Nanos) -> bool {
        if load.weight_bytes == 0 {
            return true;
        }
        let shard = request.shard;
        let is_in_trouble = self.shares[usize::from(shard.0)].is_in_trouble;
        let Way { window, shard_bytes, .. } = self.way(leader);
        let shard_bytes = &mut shard_bytes[usize::from(shard.0)];
        if !window.has_room(*shard_bytes) {
            return false;
        }
        let weight_bytes_max = if is_in_trouble { window.half_bytes() } else { usize::MAX };
        let load = Load { weight_bytes: load.weight_bytes.min(weight_bytes_max), ..load };
        let used_bytes = window.take(load.weight_bytes);
        *shard_bytes += load.weight_bytes;
        let admitted = Admitted { shard, leader, load, used_bytes, since: now };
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
        self.connections.entry((token.connection, shard)).or_insert((line, 0)).1 += 1;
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
        match self.connections.get_mut(&key) {
            Some((_, count)) if *count > 1 => *count -= 1,
            _ => _ = self.connections.remove(&key),
        }
        Some(waiting)
    }

    /// Takes the first request out of a line if it may leave, or must be refused.
    fn serve(
        &mut self,
        (line, shard): (Line, ShardId),
        leader: Leader,
        now: Nanos,
    ) -> Option<(Waiting, Result<(), Status>)> {
        let &Waiting { request, load, deadline, .. } =
            self.shares[usize::from(shard.0)].lines[line as usize].front()?;
        let request_deadline = self.request_deadline;
        let may_give_way = load.weight_bytes > 0 && load.part != Part::Further;
        let reserve = match leader {
            None => Nanos(0),
            Some(_) if may_give_way && self.is_overrun(leader, now) => {
                self.way(leader).reserve(request_deadline)
            }
            // With less time than it may queue on its way it would end as unknown.
            Some(_) => Nanos(request_deadline.0 / QUEUE_PARTS),
        };
        if now.0 + reserve.0 < deadline.0 {
            let leaves = self.try_to_leave(&request, load, leader, now);
            return leaves.then(|| self.pop(line, shard)).flatten().map(|first| (first, Ok(())));
        }
        self.note_overrun(leader, now);
        self.counts.refused += u64::from(leader.is_some());
        let status = match leader {
            Some(_) => Status::Overloaded,
            None if request.is_read => Status::ReadTimeout,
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
        let admission = &mut self.admission;
        let load = admission.weigh(request, batch.command_bytes(request));
        let leader = self.router.view(request.shard).leader;
        let comes_last = load.part == Part::First && admission.is_overrun(leader, self.clock);
        let mut line = if comes_last { Line::Last } else { Line::Usual };
        match admission.connections.get(&(request.token.connection, request.shard)) {
            Some(&(taken, _)) if !defect::is(Defect::HeavyWritesOvertaken) => line = taken,
            _ if load.weight_bytes == 0 => return true,
            // Room that has just become free is for those who have waited.
            _ if admission.is_stirred => {}
            _ => {
                if admission.try_to_leave(request, load, leader, self.clock) {
                    return true;
                }
            }
        }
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

    /// Lets go what has room now, the oldest first, and refuses what has waited too long.
    pub(super) fn serve_waiting(&mut self, outputs: &mut Outputs) {
        if !std::mem::take(&mut self.admission.is_stirred) {
            return;
        }
        let (mut from, mut sent_bytes) = ((Line::Usual, 0), 0);
        while let Some((&(line, number), &shard)) = self.admission.heads.range(from..).next() {
            if sent_bytes >= TURN_BYTES_MAX {
                return self.admission.stir();
            }
            from = (line, number + 1);
            let leader = self.router.view(shard).leader;
            match self.admission.serve((line, shard), leader, self.clock) {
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
