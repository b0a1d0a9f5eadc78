//! An engine in a map: runs requests in order, answers them in any order.

use std::collections::{HashMap, VecDeque};

use shards::collections::{self, Action, Becomes, Call, Elements, Found, Kind};
use shards::command::{
    Command, End, ExpireCondition, Expiry, Operation, SetCondition, part_len_max, start_len_max,
};
use shards::ids::{Eviction, Index, Millis, ShardId, Version};
use shards::reply::{Reply, Status, Token};
use shards::request::RequestBatch;
use shards::store::{Answer, Opening, Outcome, ReadOutcome, Store, StoreSettings};
use shards::strings::{Alteration, Question, StringAnswer};
use shards::transaction::Answers;

use super::WALL_MS;

/// A seeded generator that shuffles (SplitMix64).
pub(crate) struct Shuffle(u64);

impl Shuffle {
    pub fn new(seed: u64) -> Self {
        Shuffle(seed)
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % end.max(1) as u64) as usize
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for position in (1..items.len()).rev() {
            items.swap(position, self.below(position + 1));
        }
    }
}

#[derive(Clone)]
struct Entry {
    shard: ShardId,
    value: Vec<u8>,
    flags: u32,
    version: Version,
    deadline: Option<Millis>,
}

/// A value that comes in parts.
struct Stage {
    key: Vec<u8>,
    total: usize,
    value: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct FakeEngine {
    entries: HashMap<Vec<u8>, Entry>,
    stages: HashMap<Version, Stage>,
    last_version: u64,
    /// What the next parts of values come to: a status, or that they are staged.
    pub part_outcomes: VecDeque<Option<Status>>,
    /// What the next publications come to.
    pub publication_outcomes: VecDeque<Option<Status>>,
    /// The operations that were run or failed, by name.
    pub log: Vec<&'static str>,
    /// The limits that were set.
    pub limits: Vec<(ShardId, Option<u64>, Option<Eviction>)>,
    /// How many reads counted as uses of their keys, and how many did not.
    pub uses_and_peeks: (usize, usize),
    /// What every command comes to, instead of running.
    pub failure: Option<Status>,
    /// What commands on this key come to, instead of running.
    pub key_failure: Option<(Vec<u8>, Status)>,
    /// What runs the commands of all shards in the map's place, which has neither streams nor long
    /// collections.
    pub store: Option<Store>,
    /// How far the time of the map is behind the node's wall clock.
    pub lag_ms: u64,
}

/// An empty store, as a shard has it.
pub(crate) fn store() -> Store {
    let mut store = Store::new(StoreSettings {
        bytes_max: 1 << 30,
        value_bytes_max: 1 << 20,
        eviction: Eviction::Lru,
        touch_interval: Millis(0),
    });
    store.begin_entry(Opening { key_secret: Some(7), ..Opening::at(Millis(WALL_MS)) });
    store
}

fn run_on(
    store: &mut Store,
    version: Version,
    token: Token,
    command: &Command<'_>,
) -> (Reply, Option<Vec<u8>>) {
    let outcome = match command.operation.is_read() {
        true => match store.read(command, store.stamp()) {
            ReadOutcome::Done(outcome) => outcome,
            ReadOutcome::Due => unreachable!("no time passes"),
        },
        false => store.apply(version, command, Answer::Wanted),
    };
    let Outcome { status, flags, version, number, expires_in, expires_at, .. } = outcome;
    let reply =
        Reply { flags, version, number, expires_in, expires_at, ..Reply::bare(token, status) };
    (reply, outcome.value.map(<[u8]>::to_vec))
}

impl FakeEngine {
    pub fn run(&mut self, batch: &RequestBatch, wall: Millis) -> Vec<(Reply, Option<Vec<u8>>)> {
        let (mut replies, wall) = (Vec::new(), Millis(wall.0 - self.lag_ms));
        for request in batch.requests() {
            let bytes = batch.command_bytes(request);
            let (command, length) = Command::decode(bytes).expect("an encoded command");
            assert_eq!(length, bytes.len());
            assert_eq!(command.operation.is_read(), request.is_read);
            self.log.push(name(&command.operation));
            self.last_version += 1;
            match command.operation {
                Operation::Get { peek: false }
                | Operation::GetStart { peek: false, .. }
                | Operation::GetPart { peek: false, .. }
                | Operation::Inspect { peek: false } => {
                    self.uses_and_peeks.0 += 1;
                }
                Operation::Get { peek: true }
                | Operation::GetStart { peek: true, .. }
                | Operation::GetPart { peek: true, .. }
                | Operation::Inspect { peek: true } => {
                    self.uses_and_peeks.1 += 1;
                }
                _ => {}
            }
            let concerns = |key: &[u8]| {
                let transaction = match command.operation {
                    Operation::Transaction { commands }
                    | Operation::ReadTransaction { commands } => commands,
                    _ => b"",
                };
                key == command.key || transaction.windows(key.len()).any(|part| part == key)
            };
            let key_failure = self.key_failure.as_ref().filter(|(key, _)| concerns(key));
            let failure = self.failure.or(key_failure.map(|&(_, status)| status));
            let failure = failure.or_else(|| match command.operation {
                Operation::Stage { .. } => self.part_outcomes.pop_front().flatten(),
                Operation::Publish { .. } => self.publication_outcomes.pop_front().flatten(),
                _ => None,
            });
            let version = Version::new(Version::FORMED_EPOCH_MAX, Index(self.last_version), 0);
            replies.push(match (failure, &mut self.store) {
                (Some(status), _) => (Reply::bare(request.token, status), None),
                (None, Some(store)) => run_on(store, version, request.token, &command),
                (None, None) => {
                    let (token, shard) = (request.token, request.shard);
                    let in_parts = self.apply_in_parts(token, shard, &command, wall);
                    in_parts.unwrap_or_else(|| self.apply(token, shard, &command, wall))
                }
            });
        }
        replies
    }

    fn apply(
        &mut self,
        token: Token,
        shard: ShardId,
        command: &Command<'_>,
        wall: Millis,
    ) -> (Reply, Option<Vec<u8>>) {
        self.entries.retain(|_, entry| entry.deadline.is_none_or(|deadline| deadline > wall));
        let bare = |status| Reply::bare(token, status);
        let old = self.entries.get(command.key).cloned();
        let deadline = |expiry| match expiry {
            Expiry::Never => None,
            Expiry::Keep => old.as_ref().and_then(|old| old.deadline),
            Expiry::In(span) => Some(Millis(wall.0.saturating_add(span.0))),
            Expiry::At(point) => Some(point),
        };
        let found = |entry: &Entry, with_value: bool| {
            let reply = Reply {
                number: entry.value.len() as u64,
                version: entry.version,
                flags: entry.flags,
                expires_at: entry.deadline,
                expires_in: entry.deadline.map(|deadline| Millis(deadline.0 - wall.0)),
                ..bare(Status::Ok)
            };
            (reply, with_value.then(|| entry.value.clone()))
        };
        let version = Version(self.last_version);
        let mut store = |value: Vec<u8>, deadline: Option<Millis>| {
            let entry = Entry { shard, value, flags: 0, version, deadline };
            self.entries.insert(command.key.to_vec(), entry);
        };
        match (command.operation, &old) {
            (Operation::KeyCount, _) => {
                let count = self.entries.values().filter(|entry| entry.shard == shard).count();
                (Reply { number: count as u64, ..bare(Status::Ok) }, None)
            }
            (Operation::Limit { bytes_max, eviction }, _) => {
                self.limits.push((shard, bytes_max, eviction));
                (bare(Status::Ok), None)
            }
            (Operation::Flush, _) => {
                self.entries.retain(|_, entry| entry.shard != shard);
                (bare(Status::Ok), None)
            }
            (Operation::Get { .. }, Some(old)) => found(old, true),
            (Operation::Inspect { .. }, Some(old)) => found(old, false),
            (Operation::Set { value, condition, expiry, return_old, .. }, _) => {
                let status = match (condition, &old) {
                    (SetCondition::IfAbsent, Some(_)) => Status::Exists,
                    (SetCondition::IfPresent, None) => Status::NotFound,
                    _ => Status::Ok,
                };
                if status == Status::Ok {
                    store(value.to_vec(), deadline(expiry));
                }
                (bare(status), old.filter(|_| return_old).map(|old| old.value))
            }
            (Operation::Extend { end: End::Back, value, create: true, .. }, _) => {
                let kept = deadline(Expiry::Keep);
                let longer =
                    [old.map(|old| old.value).unwrap_or_default(), value.to_vec()].concat();
                let number = longer.len() as u64;
                store(longer, kept);
                (Reply { number, ..bare(Status::Ok) }, None)
            }
            (Operation::Increment { delta }, old) => {
                let text = old.as_ref().map_or(&b"0"[..], |old| &old.value);
                let Some(number) = proto::resp::parse_integer(text) else {
                    return (bare(Status::NotANumber), None);
                };
                let Some(sum) = number.checked_add(delta) else {
                    return (bare(Status::Overflow), None);
                };
                store(sum.to_string().into_bytes(), deadline(Expiry::Keep));
                (Reply { number: sum as u64, ..bare(Status::Ok) }, None)
            }
            (Operation::Delete { return_old, .. }, Some(old)) => {
                let value = return_old.then(|| old.value.clone());
                self.entries.remove(command.key);
                (bare(Status::Ok), value)
            }
            (Operation::Expire { expiry, condition, return_value }, Some(old)) => {
                let new = deadline(expiry);
                if !holds(condition, old.deadline, new) {
                    return (bare(Status::ConditionFailed), None);
                }
                store(old.value.clone(), new);
                (bare(Status::Ok), return_value.then(|| old.value.clone()))
            }
            (_, None) => (bare(Status::NotFound), None),
            (other, _) => panic!("no RESP command sends {other:?}"),
        }
    }
}

impl FakeEngine {
    /// The next cursor, and the keys before that.
    fn scan(&self, shard: ShardId, cursor: usize, count: usize) -> (u64, Vec<u8>) {
        let keys = self.entries.iter().filter(|(_, entry)| entry.shard == shard);
        let mut keys: Vec<_> = keys.map(|(key, _)| key.as_slice()).collect();
        keys.sort_unstable();
        let next = if cursor + count < keys.len() { cursor + count } else { 0 };
        let length = |key: &[u8]| (key.len() as u16).to_le_bytes();
        let some = keys.into_iter().skip(cursor).take(count);
        (next as u64, some.flat_map(|key| [&[0], &length(key)[..], key].concat()).collect())
    }

    /// Runs the commands of a transaction, or none.
    fn transact(
        &mut self,
        token: Token,
        shard: ShardId,
        mut encoded: &[u8],
        wall: Millis,
    ) -> (Reply, Option<Vec<u8>>) {
        let mut answers = Answers::default();
        while !encoded.is_empty() {
            let (command, length) = Command::decode(encoded).expect("an encoded command");
            encoded = &encoded[length..];
            if let Operation::Expect { version, expires_at } = command.operation {
                let current = self.entries.get(command.key);
                let current = current.map(|entry| (entry.version, entry.deadline));
                if current.unwrap_or_default() != (version, expires_at) {
                    return (Reply::bare(token, Status::ConditionFailed), None);
                }
                continue;
            }
            self.log.push(name(&command.operation));
            self.last_version += 1;
            let (reply, value) = if let Operation::Change { call } = command.operation
                && let Some(take) = Call::decode(call).filter(|call| call.action == Action::Move)
            {
                let (receiving, length) = Command::decode(encoded).expect("the other half");
                encoded = &encoded[length..];
                self.move_element(token, shard, take, [command, receiving])
            } else {
                let in_parts = self.apply_in_parts(token, shard, &command, wall);
                in_parts.unwrap_or_else(|| self.apply(token, shard, &command, wall))
            };
            let outcome = Outcome {
                status: reply.status,
                flags: reply.flags,
                version: reply.version,
                number: reply.number,
                expires_in: reply.expires_in,
                expires_at: reply.expires_at,
                value: value.as_deref(),
            };
            answers.push(&outcome, Answer::Wanted);
        }
        (Reply::bare(token, Status::Ok), Some(answers.into_encoded()))
    }

    fn ask(&self, token: Token, call: &[u8], key: &[u8]) -> (Reply, Option<Vec<u8>>) {
        let call = Call::decode(call).expect("a call");
        let value = self.entries.get(key).map(|entry| entry.value.as_slice());
        let mut answer = Vec::new();
        match collections::ask(&call, value.unwrap_or_default(), &mut answer) {
            Err(status) => (Reply::bare(token, status), None),
            Ok((number, found)) => {
                let status = if value.is_some() { Status::Ok } else { Status::NotFound };
                let reply = Reply { number: number as u64, ..Reply::bare(token, status) };
                (
                    reply,
                    Some(match found {
                        Found::There(range) => value.unwrap_or_default()[range].to_vec(),
                        Found::Here => answer,
                    }),
                )
            }
        }
    }

    fn alter(
        &mut self,
        token: Token,
        shard: ShardId,
        alteration: &[u8],
        key: &[u8],
    ) -> (Reply, Option<Vec<u8>>) {
        let old = self.entries.get(key);
        let (value, deadline) = (old.map(|old| &old.value[..]), old.and_then(|old| old.deadline));
        let alteration = Alteration::decode(alteration).expect("an alteration");
        let altered = match alteration.carry_out(value, usize::MAX) {
            Ok(altered) => altered,
            Err(status) => return (Reply::bare(token, status), None),
        };
        if !altered.patch.is_empty() {
            let (value, version) =
                (altered.patch.applied_to(value.unwrap_or_default()), Version(self.last_version));
            self.entries.insert(key.to_vec(), Entry { shard, value, flags: 0, version, deadline });
        }
        (Reply { number: altered.number, ..Reply::bare(token, Status::Ok) }, Some(altered.answer))
    }

    fn change(
        &mut self,
        token: Token,
        shard: ShardId,
        call: &[u8],
        key: &[u8],
    ) -> (Reply, Option<Vec<u8>>) {
        let call = Call::decode(call).expect("a call");
        if self.entries.get(key).is_some_and(|entry| entry.flags != call.kind.flags()) {
            return (Reply::bare(token, Status::WrongKind), None);
        }
        let old = self.entries.get(key).map(|entry| entry.value.as_slice());
        let (mut value, mut answer) = (Vec::new(), Vec::new());
        let changed = match collections::change(&call, old, &mut value, &mut answer) {
            Err(status) => return (Reply::bare(token, status), None),
            Ok(changed) => changed,
        };
        let (flags, version) = (call.kind.flags(), Version(self.last_version));
        match changed.becomes {
            Becomes::Same => {}
            Becomes::New => {
                let entry = Entry { shard, value, flags, version, deadline: None };
                self.entries.insert(key.to_vec(), entry);
            }
            Becomes::Gone => drop(self.entries.remove(key)),
        }
        (Reply { number: changed.number as u64, ..Reply::bare(token, Status::Ok) }, Some(answer))
    }

    fn move_element(
        &mut self,
        token: Token,
        shard: ShardId,
        take: Call<'_>,
        [from, to]: [Command<'_>; 2],
    ) -> (Reply, Option<Vec<u8>>) {
        let is_other = |entry: &Entry| entry.flags != take.kind.flags();
        let is_foreign = [from, to].iter().any(|of| self.entries.get(of.key).is_some_and(is_other));
        let bare = |status| (Reply::bare(token, status), None);
        if !self.entries.contains_key(from.key) {
            return bare(Status::NotFound);
        }
        if is_foreign {
            return bare(Status::WrongKind);
        }
        let Operation::Change { call: receive } = to.operation else {
            return bare(Status::Invalid);
        };
        let receive = Call::decode(receive).expect("a call");
        let is_set = take.kind == Kind::Set;
        let (removal, action) = match is_set {
            true => (Call { action: Action::Remove, ..take }, Action::Put),
            false => (Call { action: Action::Pop, numbers: [1, 0], ..take }, Action::Push),
        };
        let encoded = |call: Call<'_>| {
            let mut bytes = Vec::new();
            call.encode(&mut bytes);
            bytes
        };
        let (reply, taken) = self.change(token, shard, &encoded(removal), from.key);
        let element =
            if is_set { take.elements.bytes().to_vec() } else { taken.unwrap_or_default() };
        if reply.number > 0 {
            let put = Call { action, elements: Elements::of(&element), ..receive };
            self.change(token, shard, &encoded(put), to.key);
        }
        (reply, Some(element))
    }

    /// Runs the commands of which it takes several for one value.
    fn apply_in_parts(
        &mut self,
        token: Token,
        shard: ShardId,
        command: &Command<'_>,
        wall: Millis,
    ) -> Option<(Reply, Option<Vec<u8>>)> {
        let bare = |status| (Reply::bare(token, status), None);
        Some(match command.operation {
            Operation::Transaction { commands } => self.transact(token, shard, commands, wall),
            Operation::ReadTransaction { commands } => {
                let (reply, answers) = self.transact(token, shard, commands, wall);
                (Reply { expires_in: Some(Millis(0)), expires_at: Some(wall), ..reply }, answers)
            }
            Operation::Scan { cursor, count } => {
                let (number, keys) = self.scan(shard, cursor as usize, count as usize);
                (Reply { number, ..Reply::bare(token, Status::Ok) }, Some(keys))
            }
            Operation::GetStart { halvings, peek } => {
                let get = Command { operation: Operation::Get { peek }, ..*command };
                let (reply, value) = self.apply(token, shard, &get, wall);
                let start = |mut value: Vec<u8>| {
                    value.truncate(start_len_max(value.len(), halvings));
                    value
                };
                (reply, value.map(start))
            }
            Operation::GetPart { version, offset, peek } => {
                let current = self.entries.get(command.key).map(|entry| entry.version);
                if current.is_some_and(|current| ![Version(0), current].contains(&version)) {
                    return Some(bare(Status::ConditionFailed));
                }
                let get = Command { operation: Operation::Get { peek }, ..*command };
                let (reply, value) = self.apply(token, shard, &get, wall);
                let part = |value: Vec<u8>| {
                    let rest = value.get(offset as usize..).unwrap_or_default();
                    rest[..rest.len().min(part_len_max(value.len()))].to_vec()
                };
                (reply, value.map(part))
            }
            Operation::Stage { stage, offset, total, value } => {
                let begins = stage == Version(0);
                let name = if begins { Version(self.last_version) } else { stage };
                if begins {
                    let (key, total) = (command.key.to_vec(), total as usize);
                    self.stages.insert(name, Stage { key, total, value: Vec::new() });
                }
                let stage = self.stages.get_mut(&name).filter(|stage| {
                    stage.value.len() == offset as usize && stage.key == command.key
                });
                let Some(stage) = stage else { return Some(bare(Status::Incomplete)) };
                stage.value.extend_from_slice(value);
                let number = stage.value.len() as u64;
                (Reply { number, version: name, ..Reply::bare(token, Status::Ok) }, None)
            }
            Operation::Publish { stage, flags, condition, expiry, return_old } => {
                let whole = self
                    .stages
                    .remove(&stage)
                    .filter(|stage| stage.value.len() == stage.total && stage.key == command.key);
                let Some(Stage { value, .. }) = whole else {
                    return Some(bare(Status::Incomplete));
                };
                let set = Operation::Set { value: &value, flags, condition, expiry, return_old };
                self.apply(token, shard, &Command { operation: set, ..*command }, wall)
            }
            Operation::TakeOver { from, how } => {
                let Some(entry) = self.entries.get(from).cloned() else {
                    return Some(bare(Status::NotFound));
                };
                if how.only_if_absent && self.entries.contains_key(command.key) {
                    return Some(bare(Status::Exists));
                }
                let entry = Entry { version: Version(self.last_version), ..entry };
                if how.removes {
                    self.entries.remove(from);
                }
                self.entries.insert(command.key.to_vec(), entry);
                bare(Status::Ok)
            }
            Operation::Ask { call, .. } => self.ask(token, call, command.key),
            Operation::Examine { question, .. } => {
                let value = self.entries.get(command.key).map(|entry| &entry.value[..]);
                let reply = Reply::bare(token, Status::Ok);
                let question = Question::decode(question).expect("a question");
                match question.answer(value, &mut Vec::new()) {
                    Err(status) => bare(status),
                    Ok(StringAnswer::Bytes(bytes)) => (reply, Some(bytes.to_vec())),
                    Ok(StringAnswer::Number(number)) => {
                        (Reply { number: number as u64, ..reply }, None)
                    }
                }
            }
            Operation::Alter { alteration } => self.alter(token, shard, alteration, command.key),
            Operation::Change { call } => self.change(token, shard, call, command.key),
            _ => return None,
        })
    }
}

/// What stands in the log for an operation.
fn name(operation: &Operation<'_>) -> &'static str {
    match operation {
        Operation::Get { .. } => "get",
        Operation::GetStart { .. } => "get start",
        Operation::GetPart { .. } => "get part",
        Operation::Stage { .. } => "stage",
        Operation::Publish { .. } => "publish",
        Operation::Set { .. } => "set",
        Operation::Transaction { .. } => "transaction",
        Operation::ReadTransaction { .. } => "read transaction",
        _ => "other",
    }
}

/// Whether an old deadline may become a new one.
fn holds(condition: ExpireCondition, old: Option<Millis>, new: Option<Millis>) -> bool {
    let order = |deadline: Option<Millis>| deadline.unwrap_or(Millis(u64::MAX));
    match condition {
        ExpireCondition::Always => true,
        ExpireCondition::IfNone => old.is_none(),
        ExpireCondition::IfSome => old.is_some(),
        ExpireCondition::IfLater => order(new) > order(old),
        ExpireCondition::IfEarlier => order(new) < order(old),
        ExpireCondition::IfSomeAndEarlier => old.is_some() && order(new) < order(old),
    }
}
