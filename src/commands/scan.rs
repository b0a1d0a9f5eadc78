//! SCAN and KEYS: all keys, shard by shard.
//!
//! A cursor names a shard and a place in it, both of which mean the same on every node. One request
//! asks shards one after the other until it has passed as many keys as were wanted, so that a small
//! database takes one request however many shards it has. On a core port the shards are those that
//! the core leads. Where those before had few keys it asks several at a time, and uses their
//! answers in order, as far as a cursor can tell. KEYS needs no cursor, and always asks several.
//!
//! The shards send all their keys, and those that match are sorted out here: a pattern is nothing
//! that a store should spend time on.

use proto::resp::request::Arguments;
use proto::resp::{encode, parse_integer};
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Reply, Status};
use shards::store::{SCANNED_KEYS_MAX, scanned_keys};

use crate::cluster_map::{ClusterMap, Ownership};
use crate::commands::glob::Pattern;
use crate::commands::render::{Shape, type_name};
use crate::commands::{Execution, errors};
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::ReplyQueue;
use crate::session::{Connection, PortKind};

/// Bits of a cursor that name the place in a shard.
const PLACE_BITS: u32 = 40;
/// Shards that one SCAN asks, at most.
const STEPS_MAX: usize = 64;
/// Shards that are asked at the same time, unless the core is busy. All their keys may have to be
/// matched in one turn.
const ASKED_MAX: usize = 8;
/// Bytes of a pattern, at most: each byte of a key takes the longer the more there are.
pub(super) const PATTERN_BYTES_MAX: usize = 1 << 10;
/// Bytes of keys that KEYS answers with, at most.
const KEYS_BYTES_MAX: usize = 32 << 20;

/// An empty one is the beginning: Predis sends that for PHP's null.
pub(super) fn parse_cursor(text: &[u8]) -> Option<u64> {
    if text.is_empty() { Some(0) } else { std::str::from_utf8(text).ok()?.parse().ok() }
}

/// SCAN cursor \[MATCH pattern\] \[COUNT count\] \[TYPE type\]
pub(super) fn scan(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(cursor) = parse_cursor(arguments.at(1)) else {
        return execution.error("ERR invalid cursor");
    };
    let (mut pattern, mut count, mut type_name) = (&b"*"[..], 10, None);
    let mut position = 2;
    while position < arguments.len() {
        let (option, Some(value)) = (arguments.at(position), arguments.get(position + 1)) else {
            return execution.error(errors::SYNTAX);
        };
        if option.eq_ignore_ascii_case(b"MATCH") {
            pattern = value;
        } else if option.eq_ignore_ascii_case(b"TYPE") {
            type_name = Some(value.to_ascii_lowercase());
        } else if option.eq_ignore_ascii_case(b"COUNT") {
            let Some(wanted) = parse_integer(value) else {
                return execution.error(errors::NOT_AN_INTEGER);
            };
            if wanted < 1 {
                return execution.error(errors::SYNTAX);
            }
            count = usize::try_from(wanted).unwrap_or(SCANNED_KEYS_MAX);
        } else {
            return execution.error(errors::SYNTAX);
        }
        position += 2;
    }
    begin(
        execution,
        cursor,
        pattern,
        Extent::Some { count: count.min(SCANNED_KEYS_MAX) },
        type_name,
    );
}

/// KEYS pattern
pub(super) fn keys(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    begin(execution, 0, arguments.at(1), Extent::All, None);
}

/// How much is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    /// About so many keys, and a cursor to go on with.
    Some { count: usize },
    /// All keys.
    All,
}

fn begin(
    execution: &mut Execution<'_, '_>,
    cursor: u64,
    pattern: &[u8],
    extent: Extent,
    type_name: Option<Vec<u8>>,
) {
    if pattern.len() > PATTERN_BYTES_MAX {
        return execution.error("ERR a pattern has up to 1024 bytes");
    }
    let context = execution.reply_context(Shape::Value);
    let port = execution.connection.port();
    let mut scan = Scan {
        sequence: execution.connection.replies.open(context),
        request_bytes: execution.request.len(),
        port,
        extent,
        pattern: Pattern::new(pattern),
        type_name,
        cursor,
        begun: Vec::new(),
        asked: 0,
        answers: Vec::new(),
        steps: 0,
        passed: 0,
        latest_keys: None,
        found: Vec::new(),
        found_count: 0,
        failure: None,
        progress: Progress::Due,
    };
    scan.go_on(&[], execution.connection, execution.context);
    execution.connection.errand = Some(Box::new(scan));
}

/// The shard that a cursor names, or the next that is to be asked, and where to go on in it.
fn place_of(cursor: u64, port: PortKind, cluster: &ClusterMap) -> Option<(ShardId, u64)> {
    let number = cursor >> PLACE_BITS;
    let is_asked =
        |shard: &ShardId| port == PortKind::AnyCore || cluster.ownership(*shard) == Ownership::Here;
    let shard = (u16::try_from(number).ok()?..cluster.shard_count()).map(ShardId).find(is_asked)?;
    let is_begun = u64::from(shard.0) == number;
    Some((shard, if is_begun { cursor & ((1 << PLACE_BITS) - 1) } else { 0 }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// An answer has come, so that more may be asked.
    Due,
    Asked,
    Answered,
}

/// What a shard has said.
#[derive(Debug)]
struct Answer {
    shard: ShardId,
    reply: Reply,
    keys: Vec<u8>,
}

/// A scan under way.
#[derive(Debug)]
struct Scan {
    sequence: u32,
    request_bytes: usize,
    port: PortKind,
    extent: Extent,
    pattern: Pattern,
    /// The type that values are to have, if one is wanted.
    type_name: Option<Vec<u8>>,
    /// Where to go on with a shard that was not asked yet.
    cursor: u64,
    /// Shards that have answered and have more, and where.
    begun: Vec<(ShardId, u64)>,
    /// Those whose answers are owed.
    asked: usize,
    /// What has come of SCAN's questions, until all have been answered.
    answers: Vec<Answer>,
    steps: usize,
    passed: usize,
    /// How many keys the latest shard had, unless this is the first, which may have been begun.
    latest_keys: Option<usize>,
    /// The keys that match, in RESP.
    found: Vec<u8>,
    found_count: usize,
    failure: Option<&'static str>,
    progress: Progress,
}

impl Scan {
    fn wants_to_ask(&self, replies: &ReplyQueue) -> bool {
        let is_wanted = match self.extent {
            Extent::Some { count } => {
                let expected = self.latest_keys.unwrap_or(count) * self.asked;
                self.passed + expected < count && self.steps + self.asked < STEPS_MAX
            }
            Extent::All => self.found.len() <= KEYS_BYTES_MAX,
        };
        let asked_max = if replies.is_core_busy() { 1 } else { ASKED_MAX };
        is_wanted && self.asked < asked_max && self.failure.is_none()
    }

    /// Uses the answers to SCAN's questions up to the first shard that has more, or until it has
    /// passed `count` keys. Those behind it will be asked again.
    fn use_answers(&mut self, count: usize) {
        let mut answers = std::mem::take(&mut self.answers);
        answers.sort_unstable_by_key(|answer| answer.shard);
        for Answer { shard, reply, keys } in answers {
            let before = self.passed;
            self.sort_out(shard, &reply, &keys);
            self.latest_keys = (self.steps > 1 && reply.number == 0).then(|| self.passed - before);
            self.cursor = (u64::from(shard.0) + 1) << PLACE_BITS;
            if reply.number != 0 || self.passed >= count {
                return;
            }
        }
    }

    /// Keeps those keys of an answer that are wanted.
    fn sort_out(&mut self, shard: ShardId, reply: &Reply, keys: &[u8]) {
        if reply.status != Status::Ok {
            self.failure.get_or_insert(errors::of_status(reply.status));
        }
        if self.failure.is_some() {
            return;
        }
        for (kind, key) in scanned_keys(keys) {
            self.passed += 1;
            let is_wanted = |name: &Vec<u8>| name == type_name(kind).as_bytes();
            if self.pattern.matches(key) && self.type_name.as_ref().is_none_or(is_wanted) {
                encode::bulk(&mut self.found, key);
                self.found_count += 1;
            }
        }
        self.steps += 1;
        self.begun.extend((reply.number != 0).then_some((shard, reply.number)));
    }

    /// Takes out the shard that is to be asked next, and where to go on in it.
    fn next_place(&mut self, cluster: &ClusterMap) -> Option<(ShardId, u64)> {
        self.begun.pop().or_else(|| {
            let (shard, place) = place_of(self.cursor, self.port, cluster)?;
            self.cursor = (u64::from(shard.0) + 1) << PLACE_BITS;
            Some((shard, place))
        })
    }

    /// `rest` is where the keys go on, if they do.
    fn answer(
        &mut self,
        rest: Option<(ShardId, u64)>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        let mut out = Vec::with_capacity(self.found.len() + 64);
        match (self.failure, self.extent) {
            (Some(text), _) => encode::error(&mut out, text.as_bytes()),
            (_, Extent::All) if rest.is_some() => {
                encode::error(&mut out, b"ERR more than 32 MiB of keys match: use SCAN");
            }
            (_, Extent::All) => encode::array(&mut out, self.found_count),
            (_, Extent::Some { .. }) => {
                let cursor = rest.map_or(0, |(shard, at)| u64::from(shard.0) << PLACE_BITS | at);
                encode::array(&mut out, 2);
                encode::bulk(&mut out, cursor.to_string().as_bytes());
                encode::array(&mut out, self.found_count);
            }
        }
        if out.first() != Some(&b'-') {
            out.append(&mut self.found);
        }
        self.progress = Progress::Answered;
        replies.finish_with(self.sequence, buffers, |output| output.extend_from_slice(&out));
    }
}

impl Errand for Scan {
    fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        self.progress != Progress::Asked
    }

    fn go_on(
        &mut self,
        _: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        match self.progress {
            Progress::Due => {}
            Progress::Asked => return None,
            Progress::Answered => return Some(self.request_bytes),
        }
        while self.wants_to_ask(&connection.replies)
            && let Some((shard, cursor)) = self.next_place(context.cluster)
        {
            let count = match self.extent {
                Extent::Some { count } => (count - self.passed) as u32,
                Extent::All => SCANNED_KEYS_MAX as u32,
            };
            let command = Command { key: b"", operation: Operation::Scan { cursor, count } };
            let name = (self.sequence, u32::from(shard.0));
            connection.replies.send(name, shard, &command, context.requests);
            self.asked += 1;
        }
        if self.asked > 0 {
            self.progress = Progress::Asked;
            return None;
        }
        let rest = self.next_place(context.cluster);
        self.answer(rest, &mut connection.replies, context.buffers);
        Some(self.request_bytes)
    }

    fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        _: &mut BufferPool,
    ) {
        let Some(asked) = self.asked.checked_sub(1) else { return };
        let shard = ShardId(reply.token.part as u16);
        replies.settle(shard, false);
        self.asked = asked;
        let keys = value.unwrap_or_default();
        let Extent::Some { count } = self.extent else {
            self.progress = Progress::Due;
            return self.sort_out(shard, reply, keys);
        };
        self.answers.push(Answer { shard, reply: *reply, keys: keys.to_vec() });
        if asked == 0 {
            self.progress = Progress::Due;
            self.use_answers(count);
        }
    }
}
