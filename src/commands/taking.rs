//! BLPOP and its kin: commands that take something from the first of some keys that has anything,
//! and wait for that if none has.
//!
//! Such a command is an [errand](crate::session::errand). It looks which of its keys has something,
//! and takes from the first that does. If nobody has, it lines up for all of them
//! ([`waiting`](crate::waiting)), and takes when it is offered something. Taking is an ordinary
//! write, so that an element goes to a client that is there, or stays. A single key is not looked
//! at first, which saves a trip; unless the client had to wait last time, and would write in vain.
//! LMPOP and ZMPOP of a single key are no errands, but plain writes.
//!
//! Invariants: at most one write is under way for each errand; the client is answered when it has
//! taken something, when its time is over, or with an error; then it is in no line any more.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::notes::{Wait, Waiter};
use proto::resp::request::Arguments;
use proto::resp::{Version, encode, parse_integer};
use shards::collections::{Action, Call, Elements, Kind, score_and_name};
use shards::command::{Command, Operation};
use shards::ids::{Nanos, ShardId};
use shards::reply::{Class, Reply, Status};
use shards::request::ReadFrom;
use shards::transaction::{answers, together};

use crate::commands::collections::Form;
use crate::commands::collections::several::{BACK_TO_FRONT, Ends, request_movement};
use crate::commands::render::Shape;
use crate::commands::scripts::rounds::Native;
use crate::commands::table::CommandSpec;
use crate::commands::{Execution, errors, scripts};
use crate::session::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::ReplyQueue;
use crate::waiting::{Counted, RENEWAL};

/// Keys that one command may take from,
const KEYS_MAX: usize = 1_024;
/// and their bytes. Each of them is named to another core every second.
pub(crate) const KEYS_BYTES_MAX: usize = 1 << 20;
/// See [`Age`]: many times what a look takes, and less than an election.
const YOUTH: Duration = Duration::from_millis(100);

/// What the client gets besides the name of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakenForm {
    /// An element.
    Element,
    /// A member and its score.
    Member,
    /// An array of elements.
    Elements,
    /// An array of members with their scores.
    Members,
}

/// How something is taken.
#[derive(Debug)]
enum Taking {
    /// It is removed, from one end.
    Pop(Pop, TakenForm),
    /// It is moved from the first list to the second.
    Move(Ends, [Vec<u8>; 2]),
}

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The keys from this place on are to be asked.
    Unseen(usize),
    /// So many keys have not said yet whether they have something. The first that has is known.
    Looking(usize, Option<usize>),
    /// The key at this place has something.
    Found(usize),
    /// It is being taken from there.
    Taking(usize),
    /// What it was offered could not be taken. Its connection has to learn for how long it waits.
    SetBack,
    /// No key has anything.
    Waiting,
    /// The client has its answer.
    Answered,
}

/// When a client does not want to wait any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// At once.
    None,
    /// Then.
    Until(Nanos),
    /// Never.
    Endless,
}

impl Patience {
    /// Whether it has an end, which has come.
    pub fn is_over(self, now: Nanos) -> bool {
        self.until().is_some_and(|until| until <= now)
    }

    /// When it ends, if it does.
    pub fn until(self) -> Option<Nanos> {
        match self {
            Patience::Until(until) => Some(until),
            Patience::None | Patience::Endless => None,
        }
    }
}

/// Whether a command that may wait has been under way for so long that its client may have left,
/// as where its first look has waited for an election. Before that, one who has closed his sending
/// side has only sent all that he wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    /// It will have been by then.
    YoungUntil(Nanos),
    /// It has.
    Old,
}

impl Age {
    /// That of one which begins now.
    pub fn new(now: Nanos) -> Age {
        Age::YoungUntil(Nanos(now.0 + YOUTH.as_nanos() as u64))
    }

    /// Learns what time it is.
    pub fn pass_time(&mut self, now: Nanos) {
        if matches!(*self, Age::YoungUntil(until) if until <= now) {
            *self = Age::Old;
        }
    }
}

/// A command under way that takes something. See the module's description.
#[derive(Debug)]
struct Taker {
    sequence: u32,
    request_bytes: usize,
    version: Version,
    keys: Vec<(Vec<u8>, ShardId)>,
    kind: Kind,
    taking: Taking,
    phase: Phase,
    patience: Patience,
    /// Its place in line.
    since_ms: u64,
    /// When it says again that it waits.
    renewal: Nanos,
    /// Whether that time has come, or the end of its patience.
    is_time: bool,
    /// Whether the connection is about to end.
    is_ending: bool,
    /// Whether it asks its keys to see if they can be reached at all, before it lines up again.
    is_in_doubt: bool,
    /// Why one of them cannot.
    failure: Option<Status>,
    /// The key that it was last offered. It is not in that line any more.
    offered: Option<usize>,
    counted: Option<Counted>,
    age: Age,
    /// The first key that could not be read in this look, and why.
    unread: Option<(usize, Status)>,
    /// Whether it has tried to take from such a key behind the look before.
    has_guessed: bool,
}

impl Errand for Taker {
    fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        match self.phase {
            Phase::Unseen(_) | Phase::Found(_) | Phase::SetBack | Phase::Answered => true,
            Phase::Looking(..) | Phase::Taking(_) => false,
            Phase::Waiting => self.is_time || self.is_ending,
        }
    }

    fn go_on(
        &mut self,
        _: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        let is_lost = |(_, shard): &(_, ShardId)| context.cluster.lacks_majority(*shard);
        match self.phase {
            Phase::SetBack => self.phase = Phase::Waiting,
            Phase::Unseen(from) if from + 1 < self.keys.len() || connection.has_waited => {
                self.look(from, connection, context)
            }
            Phase::Unseen(place) | Phase::Found(place) => {
                self.take_from(place, connection, context)
            }
            Phase::Waiting if self.is_over(context.now.monotonic) => {
                let is_cut_short = self.is_ending && self.patience == Patience::Endless;
                let version = self.version;
                self.finish(&mut connection.replies, context.buffers, |out| match is_cut_short {
                    true => encode::error(out, errors::UNBLOCKED.as_bytes()),
                    false => encode::nil_array(out, version),
                });
            }
            // Behind a partition others may have what he waits for, and he would never hear of it.
            Phase::Waiting
                if self.is_time && !self.is_in_doubt && self.keys.iter().any(is_lost) =>
            {
                self.is_in_doubt = true;
                self.look(0, connection, context);
            }
            Phase::Waiting if self.is_time => self.line_up(connection.id(), context),
            Phase::Looking(..) | Phase::Taking(_) | Phase::Waiting | Phase::Answered => {}
        }
        if self.phase == Phase::Answered {
            connection.has_waited = self.counted.is_some();
            if connection.has_waited {
                self.leave_lines(connection.id(), context);
            }
        }
        (self.phase == Phase::Answered).then_some(self.request_bytes)
    }

    fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        match self.phase {
            Phase::Looking(unanswered, first) => {
                self.take_seen((unanswered, first), reply, replies, buffers);
            }
            Phase::Taking(place) => self.take_taken(place, reply, value, replies, buffers),
            _ => {}
        }
    }

    fn pass_time(&mut self, now: Nanos) {
        self.is_time |= now >= self.renewal || self.is_over(now);
        self.age.pass_time(now);
    }

    fn patience(&self, now: Nanos) -> Option<Duration> {
        let until = self.patience.until().map_or(self.renewal, |until| until.min(self.renewal));
        let left = Duration::from_nanos(until.0.saturating_sub(now.0));
        (self.phase == Phase::Waiting).then_some(left)
    }

    fn needs_client(&self) -> bool {
        // A client that has sent all that it wants is not gone, but who waits for long must be
        // there. Where the node stops, the input ends by our own doing.
        !self.is_ending
            && match self.phase {
                Phase::Found(_) | Phase::Unseen(_) => {
                    self.counted.is_some()
                        || (self.age == Age::Old && self.patience != Patience::None)
                }
                phase => phase == Phase::Waiting,
            }
    }

    fn offer(&mut self, part: u32) -> bool {
        let is_wanted = self.phase == Phase::Waiting && !self.is_ending;
        if is_wanted {
            let place = (part as usize).min(self.keys.len() - 1);
            (self.phase, self.offered) = (Phase::Found(place), Some(place));
        }
        is_wanted
    }

    fn end_soon(&mut self) {
        self.is_ending = true;
        // What it was offered and has not begun to take goes to others.
        if self.counted.is_some() && matches!(self.phase, Phase::Found(_)) {
            self.phase = Phase::Waiting;
        }
    }
}

impl Taker {
    fn is_over(&self, now: Nanos) -> bool {
        self.is_ending || self.patience.is_over(now)
    }

    /// Asks the keys from a place on whether they have anything.
    fn look(&mut self, from: usize, connection: &mut Connection, context: &mut SessionContext<'_>) {
        // It is part of a write, whoever may answer the connection's reads.
        let former = connection.replies.set_read_from(ReadFrom::Leader);
        for ((key, shard), part) in self.keys.iter().zip(0..).skip(from) {
            let command = Command { key, operation: Operation::Inspect { peek: true } };
            let place = (self.sequence, part);
            connection.replies.send(place, *shard, &command, context.requests);
        }
        connection.replies.set_read_from(former);
        self.phase = Phase::Looking(self.keys.len() - from, None);
    }

    /// Takes what a key has said of itself, where so many had not, and `first` has something.
    fn take_seen(
        &mut self,
        (unanswered, first): (usize, Option<usize>),
        reply: &Reply,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        let place = reply.token.part as usize;
        let Some((_, shard)) = self.keys.get(place) else { return };
        replies.settle(*shard, false);
        let has_something = !matches!(reply.status, Status::NotFound);
        let first = first.into_iter().chain(has_something.then_some(place)).min();
        if reply.status.class() == Class::NotDone {
            self.failure = self.is_in_doubt.then_some(reply.status);
            if first == Some(place) {
                self.unread = Some((place, reply.status));
            }
        }
        if unanswered > 1 {
            self.phase = Phase::Looking(unanswered - 1, first);
            return;
        }
        // If it could not be read, taking from it says why, or succeeds. But where reads keep being
        // refused, each key would cost a write and another look at all behind it.
        let unread = self.unread.take().filter(|&(place, _)| Some(place) == first);
        let has_guessed = std::mem::replace(&mut self.has_guessed, unread.is_some());
        let failure = self.failure.or(unread.filter(|_| has_guessed).map(|(_, status)| status));
        match (failure, first) {
            (Some(status), _) => {
                let text = errors::of_status(status).as_bytes();
                self.finish(replies, buffers, |out| encode::error(out, text));
            }
            (None, Some(first)) => self.phase = Phase::Found(first),
            (None, None) => self.wait(replies, buffers),
        }
    }

    fn take_from(
        &mut self,
        place: usize,
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) {
        let (key, shard) = &self.keys[place];
        self.phase = Phase::Taking(place);
        match &self.taking {
            Taking::Pop(pop, _) => {
                let mut call = Vec::new();
                pop.call().encode(&mut call);
                let command = Command { key, operation: Operation::Change { call: &call } };
                let token = (self.sequence, 0);
                connection.replies.send(token, *shard, &command, context.requests);
            }
            Taking::Move(ends, [from, to]) => {
                let commands = ends.commands(from, to);
                // Two short commands and two keys are not too much for a transaction.
                let Some(operation) = together(&commands) else { return };
                let command = Command { key: b"", operation };
                let token = (self.sequence, 0);
                connection.replies.send(token, *shard, &command, context.requests);
            }
        }
    }

    /// Takes what came of taking.
    fn take_taken(
        &mut self,
        place: usize,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        let (key, shard) = &self.keys[place];
        replies.settle(*shard, true);
        let (key, version) = (key.clone(), self.version);
        let mut status = reply.status;
        let mut taken = value.unwrap_or_default();
        if let (Taking::Move(..), Status::Ok) = (&self.taking, status) {
            let moved = answers(taken, reply.token).next();
            (status, taken) = moved.map_or((Status::Invalid, &[][..]), |(reply, element)| {
                (reply.status, element.unwrap_or_default())
            });
        }
        let elements = Elements::of(taken);
        match (status, &self.taking) {
            // Somebody was quicker. Who has waited is offered what the other keys have.
            (Status::NotFound, _) if self.offered.is_none() && place + 1 < self.keys.len() => {
                self.phase = Phase::Unseen(place + 1);
            }
            (Status::NotFound, _) => self.wait(replies, buffers),
            // Who waits anyway waits for the next leader as well. He would be offered the same at
            // once, so he lines up only when that is due.
            (status, _) if status.class() == Class::NotDone && self.counted.is_some() => {
                self.phase = Phase::SetBack;
            }
            (Status::Ok, Taking::Pop(_, form)) => {
                let form = *form;
                self.finish(replies, buffers, |out| form.render(&key, elements, version, out));
            }
            (Status::Ok, Taking::Move(..)) => self.finish(replies, buffers, |out| {
                let element = { elements }.next().flatten();
                encode::bulk(out, element.unwrap_or_default());
            }),
            (status, _) => self.finish(replies, buffers, |out| {
                encode::error(out, errors::of_status(status).as_bytes());
            }),
        }
    }

    /// There is nothing: waits, if it may.
    fn wait(&mut self, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        if self.patience == Patience::None {
            let version = self.version;
            return self.finish(replies, buffers, |out| encode::nil_array(out, version));
        }
        replies.leave_untimed(self.sequence);
        (self.phase, self.is_time) = (Phase::Waiting, true);
    }

    /// Says to the cores that have the keys that it waits.
    fn line_up(&mut self, connection: u32, context: &mut SessionContext<'_>) {
        self.counted.get_or_insert_with(|| context.waiting.clients.add());
        let waits = self.waits(connection, false);
        context.waiting.asked.extend(waits);
        (self.is_time, self.is_in_doubt, self.offered) = (false, false, None);
        self.renewal = Nanos(context.now.monotonic.0 + RENEWAL.as_nanos() as u64);
    }

    /// Says to them that it waits no more.
    fn leave_lines(&mut self, connection: u32, context: &mut SessionContext<'_>) {
        let others = self.waits(connection, true);
        let place = |wait: &Wait| wait.waiter.map(|waiter| waiter.part as usize);
        context.waiting.asked.extend(others.filter(|wait| place(wait) != self.offered));
        self.counted = None;
    }

    fn waits(&self, connection: u32, is_over: bool) -> impl Iterator<Item = Wait> {
        self.keys.iter().zip(0..).map(move |((key, shard), part)| Wait {
            waiter: Some(Waiter { connection, sequence: self.sequence, part }),
            shard: u32::from(shard.0),
            key: key.clone().into(),
            kind: self.kind as u32,
            since_ms: self.since_ms,
            is_over,
        })
    }

    fn finish(
        &mut self,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        self.phase = Phase::Answered;
        replies.finish_with(self.sequence, buffers, write);
    }
}

impl TakenForm {
    /// Appends the name of a key, and what was taken from it.
    pub fn render(self, key: &[u8], taken: Elements<'_>, version: Version, out: &mut Vec<u8>) {
        let member = |element: &[u8], out: &mut Vec<u8>| {
            let (score, name) = score_and_name(element);
            encode::bulk(out, name);
            encode::double(out, version, score);
        };
        encode::array(out, if self == TakenForm::Member { 3 } else { 2 });
        encode::bulk(out, key);
        if matches!(self, TakenForm::Elements | TakenForm::Members) {
            encode::array(out, taken.count());
        }
        for element in taken.flatten() {
            match self {
                TakenForm::Element | TakenForm::Elements => encode::bulk(out, element),
                TakenForm::Member => member(element, out),
                TakenForm::Members => {
                    encode::array(out, 2);
                    member(element, out);
                }
            }
        }
    }
}

/// What a command takes of a collection.
#[derive(Clone, Copy, Debug)]
struct Pop {
    kind: Kind,
    /// Whether from the front, or the lowest score on.
    is_front: bool,
    count: i64,
}

impl Pop {
    /// The engine's call that does it.
    fn call(self) -> Call<'static> {
        let options = if self.is_front { Action::FRONT } else { 0 };
        let numbers = [self.count, 0];
        Call { options, numbers, ..Call::new(self.kind, Action::Pop) }
    }
}

/// BLPOP key \[key ...\] timeout
pub(super) fn pop_front(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    wait_and_pop(execution, arguments, Kind::List, true);
}

/// BRPOP key \[key ...\] timeout
pub(super) fn pop_back(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    wait_and_pop(execution, arguments, Kind::List, false);
}

/// BZPOPMIN key \[key ...\] timeout
pub(super) fn pop_lowest(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    wait_and_pop(execution, arguments, Kind::SortedSet, true);
}

/// BZPOPMAX key \[key ...\] timeout
pub(super) fn pop_highest(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    wait_and_pop(execution, arguments, Kind::SortedSet, false);
}

fn wait_and_pop(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    kind: Kind,
    is_front: bool,
) {
    let last = arguments.len() - 1;
    let Some(patience) = execution.patience_at(arguments, last) else { return };
    let keys: Vec<_> = arguments.iter().take(last).skip(1).collect();
    let form = if kind == Kind::List { TakenForm::Element } else { TakenForm::Member };
    let pop = Pop { kind, is_front, count: 1 };
    execution.take(kind, &keys, patience, Taking::Pop(pop, form));
}

/// LMPOP numkeys key \[key ...\] LEFT | RIGHT \[COUNT count\]
pub(super) fn pop_elements(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    pop_several(execution, arguments, Kind::List, Patience::None);
}

/// ZMPOP numkeys key \[key ...\] MIN | MAX \[COUNT count\]
pub(super) fn pop_members(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    pop_several(execution, arguments, Kind::SortedSet, Patience::None);
}

/// BLMPOP timeout numkeys key \[key ...\] LEFT | RIGHT \[COUNT count\]
pub(super) fn wait_for_elements(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(patience) = execution.patience_at(arguments, 1) else { return };
    pop_several(execution, arguments.from(1), Kind::List, patience);
}

/// BZMPOP timeout numkeys key \[key ...\] MIN | MAX \[COUNT count\]
pub(super) fn wait_for_members(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let Some(patience) = execution.patience_at(arguments, 1) else { return };
    pop_several(execution, arguments.from(1), Kind::SortedSet, patience);
}

/// The rest of a command that begins with the number of keys, at position 1.
fn pop_several(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    kind: Kind,
    patience: Patience,
) {
    let positive = |text: &[u8]| parse_integer(text).filter(|number| *number > 0);
    let Some(count) = positive(arguments.at(1)) else {
        return execution.error("ERR numkeys should be greater than 0");
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let end = arguments.get(count.saturating_add(2)).unwrap_or_default();
    let (form, ends) = match kind {
        Kind::SortedSet => (TakenForm::Members, ["MIN", "MAX"]),
        _ => (TakenForm::Elements, ["LEFT", "RIGHT"]),
    };
    let end = ends.iter().position(|name| end.eq_ignore_ascii_case(name.as_bytes()));
    let option = arguments.get(count.saturating_add(3));
    let amount = match (arguments.len().saturating_sub(count), option) {
        (3, _) => Some(1),
        (5, Some(option)) if option.eq_ignore_ascii_case(b"COUNT") => {
            let Some(amount) = positive(arguments.at(count + 4)) else {
                return execution.error("ERR count should be greater than 0");
            };
            Some(amount)
        }
        _ => None,
    };
    let (Some(end), Some(amount)) = (end, amount) else { return execution.error(errors::SYNTAX) };
    let keys: Vec<_> = arguments.iter().skip(2).take(count).collect();
    let pop = Pop { kind, is_front: end == 0, count: amount };
    if let ([key], Patience::None) = (&keys[..], patience) {
        let (form, none) = (Form::Taken(form), std::iter::empty());
        return execution.collection_holding(key, form, arguments.from(1), pop.call(), none);
    }
    execution.take(kind, &keys, patience, Taking::Pop(pop, form));
}

/// Whether this is LMPOP or ZMPOP of one key, which has nothing to look or wait for.
pub(super) fn pops_one_key(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    matches!(spec.name, "lmpop" | "zmpop") && parse_integer(arguments.at(1)) == Some(1)
}

/// BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout
pub(super) fn move_element(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    match Ends::of(arguments) {
        Some(ends) => wait_and_move(execution, arguments, ends),
        None => execution.error(errors::SYNTAX),
    }
}

/// BRPOPLPUSH source destination timeout
pub(super) fn move_to_front(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    wait_and_move(execution, arguments, BACK_TO_FRONT);
}

fn wait_and_move(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>, ends: Ends) {
    let last = arguments.len() - 1;
    let Some(patience) = execution.patience_at(arguments, last) else { return };
    // Both are there, and of one slot, or an error was answered.
    let keys = [arguments.at(1), arguments.at(2)];
    if scripts::shard_of(execution, &keys).is_some() {
        let lists = keys.map(<[u8]>::to_vec);
        execution.take(Kind::List, &keys[..1], patience, Taking::Move(ends, lists));
    }
}

impl Execution<'_, '_> {
    /// How long the client wants to wait, in seconds at `position`; `None` after an error was
    /// answered.
    fn patience_at(&mut self, arguments: Arguments<'_>, position: usize) -> Option<Patience> {
        let seconds = std::str::from_utf8(arguments.at(position)).ok();
        let seconds = seconds.and_then(|text| text.parse::<f64>().ok());
        let Some(seconds) = seconds.filter(|seconds| seconds.abs() < (i64::MAX / 1_000) as f64)
        else {
            self.error("ERR timeout is not a float or out of range");
            return None;
        };
        if seconds < 0.0 {
            self.error("ERR timeout is negative");
            return None;
        }
        let now = self.context.now.monotonic.0;
        Some(match seconds {
            0.0 => Patience::Endless,
            _ => Patience::Until(Nanos(now.saturating_add((seconds * 1e9) as u64))),
        })
    }

    fn take(&mut self, kind: Kind, keys: &[&[u8]], patience: Patience, taking: Taking) {
        if !self.check_keys(keys.iter().copied()) {
            return;
        }
        let mut known = BTreeSet::new();
        let keys: Vec<&[u8]> = keys.iter().copied().filter(|&key| known.insert(key)).collect();
        let bytes: usize = keys.iter().map(|key| key.len()).sum();
        if keys.len() > KEYS_MAX || bytes > KEYS_BYTES_MAX {
            return self.error("ERR a command takes from at most 1024 keys, of 1 MiB together");
        }
        if self.settings.is_aside {
            return self.take_aside(keys, taking);
        }
        let context = self.reply_context(Shape::Value);
        let sequence = self.connection.replies.open(context);
        let cluster = self.context.cluster;
        let keys = keys.iter().map(|key| (key.to_vec(), cluster.shard_of_key(key))).collect();
        self.connection.errand = Some(Box::new(Taker {
            sequence,
            request_bytes: self.request.len(),
            version: self.settings.version,
            keys,
            kind,
            taking,
            phase: Phase::Unseen(0),
            patience,
            since_ms: self.context.now.wall.0,
            renewal: Nanos(0),
            is_time: false,
            is_ending: false,
            is_in_doubt: false,
            failure: None,
            offered: None,
            counted: None,
            age: Age::new(self.context.now.monotonic),
            unread: None,
            has_guessed: false,
        }));
    }

    /// Takes what there is now, as a part of something that happens at one time.
    fn take_aside(&mut self, keys: Vec<&[u8]>, taking: Taking) {
        let (pop, form) = match taking {
            Taking::Move(ends, lists) => {
                let keys = lists.each_ref().map(Vec::as_slice);
                let commands = ends.commands(keys[0], keys[1]);
                return request_movement(self, keys, &commands, Form::One);
            }
            Taking::Pop(pop, form) => (pop, form),
        };
        let named: Vec<Vec<u8>> = keys.iter().map(|key| key.to_vec()).collect();
        let take = Native::new(move |stage, _, version, out| {
            for key in &named {
                if stage.collection(key, &[pop.kind])?.is_some() {
                    let (_, taken) = stage.change(key, &pop.call())?;
                    form.render(key, Elements::of(&taken), version, out);
                    return Ok(());
                }
            }
            encode::nil_array(out, version);
            Ok(())
        });
        scripts::run_native(self, &keys, take);
    }
}
