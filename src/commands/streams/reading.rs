//! XREAD and XREADGROUP: entries of some streams, for which a client may wait.
//!
//! Who asks one stream and does not wait gets its answer as from any other command. Else it is an
//! [errand](crate::session::errand): all streams are asked, and if none has anything, the client
//! lines up for them ([`waiting`](crate::waiting)) and asks again when it hears of a new entry.
//! What comes between an answer and the line it finds by asking again once it stands there, and
//! later ever more seldom.
//!
//! Who hears of an entry asks that stream alone. Delivering to a consumer of a group is a write. So
//! a consumer looks where its group has something new, and asks only there: unless it reads one
//! stream, and did not have to wait the last time.

use std::time::Duration;

use proto::notes::{Wait, Waiter};
use proto::resp::request::Arguments;
use proto::resp::{Version, encode, parse_integer};
use shards::collections::{Action, Call, Elements, Kind, StreamId, push_element};
use shards::command::{Command, Operation};
use shards::ids::{Nanos, ShardId};
use shards::reply::{Class, Reply, Status};
use shards::request::ReadFrom;
use xxhash_rust::xxh3::xxh3_64;

use super::form::{entries, no_group_to_read};
use super::groups::check_names;
use super::{INVALID_ID, StreamForm, call, is, names, parse_id};
use crate::commands::collections::Form;
use crate::commands::render::Shape;
use crate::commands::table::CommandSpec;
use crate::commands::taking::{Age, KEYS_BYTES_MAX, Patience};
use crate::commands::{Execution, errors};
use crate::session::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::ReplyQueue;
use crate::waiting::{Counted, GROUPS_FROM, RENEWAL};

/// Streams that one command may read.
const STREAMS_MAX: usize = 1_024;
/// Streams that are asked at the same time: each may answer with a megabyte.
const STREAMS_AT_ONCE: usize = 8;
/// Bytes that were found after which no further streams are asked.
const FOUND_BYTES_MAX: usize = 1 << 20;
/// After how long a client that has lined up asks again, the first times, and when it was told of
/// something that others have taken. The first pause lets its word that it waits go ahead, and the
/// second is for a replica that is read as it is.
const FIRST_PAUSES: &[Duration] = &[Duration::from_millis(1), Duration::from_millis(50)];

/// What of a stream is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// What comes behind this entry, or is pending for the consumer behind it.
    After(StreamId),
    /// What comes from now on.
    Now,
    /// What its group has not delivered yet.
    Undelivered,
}

/// Who reads, and how much.
#[derive(Clone, Debug, Default)]
struct Reading {
    /// The group, and the consumer.
    consumer: Option<[Vec<u8>; 2]>,
    options: u8,
    count: i64,
    /// Whether a read is no use of its key.
    peek: bool,
}

impl Reading {
    /// Appends the call that reads a stream.
    fn encode(&self, wanted: Wanted, out: &mut Vec<u8>) {
        let numbers = [self.count, 0];
        let Some([group, consumer]) = &self.consumer else {
            match wanted {
                Wanted::Now => Call { options: Action::ONLY_IDS, ..call(Action::Describe) },
                _ => Call { numbers, ..call(Action::After) },
            }
            .encode(out);
            if let Wanted::After(id) = wanted {
                push_element(out, &id.to_bytes());
            }
            return;
        };
        Call { options: self.options, numbers, ..call(Action::Deliver) }.encode(out);
        push_element(out, group);
        push_element(out, consumer);
        if let Wanted::After(id) = wanted {
            push_element(out, &id.to_bytes());
        }
    }

    /// The operation that an encoded call is.
    fn operation<'c>(&self, call: &'c [u8]) -> Operation<'c> {
        match self.consumer {
            None => Operation::Ask { call, peek: self.peek },
            Some(_) => Operation::Change { call },
        }
    }

    /// What an error says where a group is not there.
    fn missing(&self, key: &[u8]) -> String {
        let group = self.consumer.as_ref().map_or(&[][..], |[group, _]| group);
        no_group_to_read(&String::from_utf8_lossy(key), &String::from_utf8_lossy(group))
    }
}

#[derive(Debug)]
struct Stream {
    key: Vec<u8>,
    shard: ShardId,
    wanted: Wanted,
    /// Whether it may have something, and was not asked since.
    is_promising: bool,
    /// What was found, as its elements.
    found: Option<Vec<u8>>,
}

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The groups are to be looked at. With several a client should not be told that one is not
    /// there, when another has delivered.
    Unseen,
    /// Streams are to be asked. One that is promising has not been passed.
    Begun,
    /// So many have not answered.
    Asking(usize),
    /// So many groups have not said whether they have something new.
    Looking(usize),
    /// Nobody has anything.
    Waiting,
    /// The client has its answer.
    Answered,
}

/// A command under way that reads. See the module's description.
#[derive(Debug)]
struct Reader {
    sequence: u32,
    request_bytes: usize,
    version: Version,
    reading: Reading,
    /// In the order in which they are asked, which begins behind so many of those that were named.
    streams: Vec<Stream>,
    rotation: usize,
    /// What a stream has failed with, and its place.
    failure: Option<(Status, usize)>,
    phase: Phase,
    /// Streams that were asked or left out since the beginning, or since it waited last.
    passed: usize,
    /// What is left of [`FIRST_PAUSES`].
    pauses: &'static [Duration],
    patience: Patience,
    since_ms: u64,
    /// Whether the cores that have the streams know that it waits.
    is_in_line: bool,
    /// When it asks again.
    renewal: Nanos,
    /// Whether that time has come, or the end of its patience.
    is_time: bool,
    is_ending: bool,
    /// Whether its core may be cut off from a stream, and would hear of no next leader.
    is_in_doubt: bool,
    counted: Option<Counted>,
    age: Age,
}

impl Errand for Reader {
    fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        match self.phase {
            Phase::Unseen | Phase::Begun | Phase::Answered => true,
            Phase::Asking(_) | Phase::Looking(_) => false,
            Phase::Waiting => self.is_time || self.is_ending,
        }
    }

    fn go_on(
        &mut self,
        _: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        if self.phase == Phase::Waiting {
            let is_lost = |stream: &Stream| context.cluster.lacks_majority(stream.shard);
            self.is_in_doubt = self.streams.iter().any(is_lost);
        }
        match self.phase {
            Phase::Unseen => self.look(connection, context),
            Phase::Begun => self.ask(connection, context),
            Phase::Waiting if self.is_ending || self.patience.is_over(context.now.monotonic) => {
                let is_cut_short = self.is_ending && self.patience == Patience::Endless;
                let version = self.version;
                self.finish(&mut connection.replies, context.buffers, |out| match is_cut_short {
                    true => encode::error(out, errors::UNBLOCKED.as_bytes()),
                    false => encode::nil_array(out, version),
                });
            }
            Phase::Waiting if self.is_time && self.is_in_line => match self.reading.consumer {
                None => {
                    self.streams.iter_mut().for_each(|stream| stream.is_promising = true);
                    self.ask(connection, context);
                }
                Some(_) => self.look(connection, context),
            },
            Phase::Waiting if self.is_time => self.line_up(connection.id(), context),
            _ => {}
        }
        if self.phase == Phase::Answered {
            connection.has_waited = self.counted.take().is_some();
            if connection.has_waited {
                context.waiting.asked.extend(self.waits(connection.id(), true));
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
        let place = reply.token.part as usize;
        let Some(stream) = self.streams.get(place) else { return };
        match self.phase {
            Phase::Asking(unanswered) => {
                replies.settle(stream.shard, self.reading.consumer.is_some());
                self.take_found(reply, value.unwrap_or_default());
                match unanswered {
                    2.. => self.phase = Phase::Asking(unanswered - 1),
                    _ if self.asks_further() => self.phase = Phase::Begun,
                    _ => self.answer(replies, buffers),
                }
            }
            Phase::Looking(unanswered) => {
                replies.settle(stream.shard, false);
                if reply.status != Status::Ok {
                    self.note_failure(place, reply.status);
                }
                self.streams[place].is_promising |= !value.unwrap_or_default().is_empty();
                match unanswered {
                    2.. => self.phase = Phase::Looking(unanswered - 1),
                    _ if self.asks_further() => self.phase = Phase::Begun,
                    _ => self.answer(replies, buffers),
                }
            }
            _ => {}
        }
    }

    fn pass_time(&mut self, now: Nanos) {
        self.is_time |= now >= self.renewal || self.patience.is_over(now);
        self.age.pass_time(now);
    }

    fn patience(&self, now: Nanos) -> Option<Duration> {
        let until = self.patience.until().map_or(self.renewal, |until| until.min(self.renewal));
        let left = Duration::from_nanos(until.0.saturating_sub(now.0));
        (self.phase == Phase::Waiting).then_some(left)
    }

    fn needs_client(&self) -> bool {
        // What is delivered to a consumer that is gone would stay pending.
        let is_late = self.age == Age::Old && self.phase == Phase::Begun && self.passed == 0;
        self.patience != Patience::None && !self.is_ending && (self.is_resting() || is_late)
    }

    fn offer(&mut self, part: u32) -> bool {
        let waits = self.counted.is_some() && !self.is_ending && self.phase != Phase::Answered;
        let Some(stream) = self.streams.get_mut(part as usize).filter(|_| waits) else {
            return false;
        };
        stream.is_promising = true;
        if self.phase == Phase::Waiting {
            self.phase = Phase::Begun;
        }
        self.pauses = FIRST_PAUSES;
        // It comes back to one that it has passed only if it finds nothing, and meanwhile other
        // consumers of its group would not hear of the entry.
        self.reading.consumer.is_none() || part as usize >= self.passed
    }

    fn end_soon(&mut self) {
        self.is_ending = true;
        if self.is_resting() {
            self.phase = Phase::Waiting;
        }
    }
}

impl Reader {
    /// Whether it has waited, and has not begun to ask again.
    fn is_resting(&self) -> bool {
        let is_begun = self.phase == Phase::Begun && self.counted.is_some() && self.passed == 0;
        is_begun || self.phase == Phase::Waiting
    }

    /// Asks the next promising streams for what is wanted.
    fn ask(&mut self, connection: &mut Connection, context: &mut SessionContext<'_>) {
        let (mut asked, mut encoded) = (0, Vec::new());
        let left = self.streams.iter_mut().enumerate().skip(self.passed);
        for (part, stream) in left.filter(|(_, stream)| stream.is_promising).take(STREAMS_AT_ONCE) {
            (stream.is_promising, self.passed, asked) = (false, part + 1, asked + 1);
            encoded.clear();
            self.reading.encode(stream.wanted, &mut encoded);
            let operation = self.reading.operation(&encoded);
            let command = Command { key: &stream.key, operation };
            let place = (self.sequence, part as u32);
            connection.replies.send(place, stream.shard, &command, context.requests);
        }
        debug_assert!(asked > 0, "nothing would end the wait for answers");
        self.phase = Phase::Asking(asked);
    }

    /// Whether further streams may have something that there is room for.
    fn asks_further(&self) -> bool {
        let found = self.streams.iter().filter_map(|stream| stream.found.as_ref());
        let found_bytes: usize = found.map(Vec::len).sum();
        let has_more = self.streams[self.passed..].iter().any(|stream| stream.is_promising);
        has_more && self.failure.is_none() && found_bytes < FOUND_BYTES_MAX
    }

    /// Asks the groups whether they have something new.
    fn look(&mut self, connection: &mut Connection, context: &mut SessionContext<'_>) {
        let Some([group, _]) = &self.reading.consumer else { return };
        let mut encoded = Vec::new();
        call(Action::Unread).encode(&mut encoded);
        push_element(&mut encoded, group);
        // A replica that is read as it is may miss what is there, and even the group.
        let former = connection.replies.read_from();
        if former == ReadFrom::Stale {
            connection.replies.set_read_from(ReadFrom::Replica);
        }
        for (stream, part) in self.streams.iter().zip(0..) {
            let operation = Operation::Ask { call: &encoded, peek: true };
            let command = Command { key: &stream.key, operation };
            let place = (self.sequence, part);
            connection.replies.send(place, stream.shard, &command, context.requests);
        }
        connection.replies.set_read_from(former);
        self.phase = Phase::Looking(self.streams.len());
    }

    fn take_found(&mut self, reply: &Reply, value: &[u8]) {
        let place = reply.token.part as usize;
        let is_consumer = self.reading.consumer.is_some();
        let stream = &mut self.streams[place];
        match (reply.status, stream.wanted) {
            (Status::Ok, Wanted::Now) => {
                let last = Elements::of(value).next().flatten().and_then(StreamId::from_bytes);
                stream.wanted = Wanted::After(last.unwrap_or_default());
            }
            // What is pending is told even if it is nothing.
            (Status::Ok, wanted) => {
                let is_told = !value.is_empty() || (is_consumer && wanted != Wanted::Undelivered);
                stream.found = is_told.then(|| value.to_vec());
            }
            (Status::NotFound, Wanted::Now) => stream.wanted = Wanted::After(StreamId::MIN),
            (Status::NotFound, _) if !is_consumer => {}
            // It may be a stream again before the wait is over.
            (Status::WrongKind, _) if !is_consumer && self.counted.is_some() => {}
            (status, _) => self.note_failure(place, status),
        }
    }

    /// A stream could not be read. Whoever waits anyway waits for the next leader as well.
    fn note_failure(&mut self, place: usize, status: Status) {
        if status.class() == Class::NotDone && self.counted.is_some() && !self.is_in_doubt {
            return;
        }
        // Nothing may say *not done* where one of them may have delivered.
        if self.failure.is_none_or(|(earlier, _)| earlier.class() != Class::Unknown) {
            self.failure = Some((status, place));
        }
    }

    fn answer(&mut self, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        let version = self.version;
        let first_named = self.streams.len() - self.rotation;
        let (later, earlier) = self.streams.split_at_mut(first_named);
        let found: Vec<_> = (earlier.iter_mut().chain(later))
            .filter_map(|stream| Some((stream.key.clone(), stream.found.take()?)))
            .collect();
        // What was delivered is told, whatever has become of the others. Otherwise a stream that
        // could not be read must not seem to have nothing.
        let has_delivered =
            self.reading.consumer.is_some() && found.iter().any(|(_, found)| !found.is_empty());
        if let Some((status, place)) = self.failure.filter(|_| !has_delivered) {
            let text = match status {
                Status::NotFound => self.reading.missing(&self.streams[place].key),
                status => errors::of_status(status).to_owned(),
            };
            return self.finish(replies, buffers, |out| encode::error(out, text.as_bytes()));
        }
        if found.is_empty() {
            return self.wait(replies, buffers);
        }
        self.finish(replies, buffers, |out| {
            render(found.iter().map(|(key, found)| (&key[..], &found[..])), version, out);
        });
    }

    /// There is nothing: waits, if it may.
    fn wait(&mut self, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        if self.patience == Patience::None {
            let version = self.version;
            return self.finish(replies, buffers, |out| encode::nil_array(out, version));
        }
        replies.leave_untimed(self.sequence);
        self.passed = 0;
        // It was told of something while it asked.
        if self.asks_further() {
            self.phase = Phase::Begun;
            return;
        }
        (self.phase, self.is_time, self.is_in_line) = (Phase::Waiting, true, false);
    }

    /// Says to the cores that have the streams that it waits.
    fn line_up(&mut self, connection: u32, context: &mut SessionContext<'_>) {
        self.counted.get_or_insert_with(|| context.waiting.clients.add());
        let waits = self.waits(connection, false);
        context.waiting.asked.extend(waits);
        (self.is_time, self.is_in_line) = (false, true);
        let pause = self.pauses.split_off_first().unwrap_or(&RENEWAL);
        self.renewal = Nanos(context.now.monotonic.0 + pause.as_nanos() as u64);
    }

    fn waits(&self, connection: u32, is_over: bool) -> impl Iterator<Item = Wait> {
        let kind = match &self.reading.consumer {
            None => Kind::Stream as u32,
            Some([group, _]) => line_of(group),
        };
        self.streams.iter().zip(0..).map(move |(stream, part)| Wait {
            waiter: Some(Waiter { connection, sequence: self.sequence, part }),
            shard: u32::from(stream.shard.0),
            key: stream.key.clone().into(),
            kind,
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

/// The number of the line in which the consumers of a group wait. Two groups that share one are
/// told less often, and find out by themselves.
fn line_of(group: &[u8]) -> u32 {
    GROUPS_FROM + (xxh3_64(group) >> 33) as u32
}

/// Appends streams with their entries: pairs, or a map in RESP3.
fn render<'f>(
    found: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])>,
    version: Version,
    out: &mut Vec<u8>,
) {
    match version {
        Version::Resp2 => encode::array(out, found.len()),
        Version::Resp3 => encode::map(out, version, found.len()),
    }
    for (key, elements) in found {
        if version == Version::Resp2 {
            encode::array(out, 2);
        }
        encode::bulk(out, key);
        entries(Elements::of(elements), version, out);
    }
}

/// Appends what one stream has, without anything to wait for.
pub(super) fn render_one(
    key: &[u8],
    elements: Elements<'_>,
    is_told: bool,
    version: Version,
    out: &mut Vec<u8>,
) {
    match is_told || !elements.bytes().is_empty() {
        true => render(std::iter::once((key, elements.bytes())), version, out),
        false => encode::nil_array(out, version),
    }
}

/// XREAD \[COUNT count\] \[BLOCK ms\] STREAMS key \[key ...\] id \[id ...\]
pub(crate) fn read(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    let reading = Reading { peek: execution.connection.replies.is_peeking(), ..Reading::default() };
    read_streams(execution, arguments, 1, reading, "xread");
}

/// XREADGROUP GROUP group consumer \[COUNT count\] \[BLOCK ms\] \[NOACK\] STREAMS key \[key ...\]
/// id \[id ...\]
pub(crate) fn read_group(execution: &mut Execution<'_, '_>, arguments: Arguments<'_>) {
    if !is(arguments.at(1), "GROUP") {
        return execution.error("ERR Missing GROUP option for XREADGROUP");
    }
    let names = [arguments.at(2), arguments.at(3)];
    if !check_names(execution, names) {
        return;
    }
    let consumer = Some(names.map(<[u8]>::to_vec));
    let reading = Reading { consumer, ..Reading::default() };
    read_streams(execution, arguments, 4, reading, "xreadgroup");
}

/// The keys of a command that reads streams.
pub(crate) fn keys(arguments: Arguments<'_>) -> Vec<&[u8]> {
    let mut rest = arguments.from(1);
    while let Some(word) = rest.get(0) {
        let taken = match word {
            word if is(word, "STREAMS") => break,
            word if is(word, "GROUP") => 3,
            word if is(word, "NOACK") => 1,
            _ => 2,
        };
        rest = rest.from(taken);
    }
    let rest = rest.from(1);
    rest.iter().take(rest.len() / 2).collect()
}

/// The rest of a command, whose options begin at a position.
fn read_streams(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    mut position: usize,
    mut reading: Reading,
    name: &str,
) {
    let mut patience = Patience::None;
    loop {
        let value = arguments.get(position + 1).map(parse_integer);
        match arguments.get(position) {
            Some(option) if is(option, "STREAMS") => break,
            Some(option) if is(option, "NOACK") && reading.consumer.is_some() => {
                reading.options = Action::WITHOUT_PENDING;
                position += 1;
            }
            Some(option) if is(option, "COUNT") && value.is_some() => {
                let Some(count) = value.flatten() else {
                    return execution.error(errors::NOT_AN_INTEGER);
                };
                reading.count = count.max(0);
                position += 2;
            }
            Some(option) if is(option, "BLOCK") && value.is_some() => {
                patience = match value.flatten() {
                    None => {
                        return execution.error("ERR timeout is not an integer or out of range");
                    }
                    Some(..0) => return execution.error("ERR timeout is negative"),
                    Some(0) => Patience::Endless,
                    Some(ms) => {
                        let left = (ms as u64).saturating_mul(1_000_000);
                        let now = execution.context.now.monotonic.0;
                        Patience::Until(Nanos(now.saturating_add(left)))
                    }
                };
                position += 2;
            }
            _ => return execution.error(errors::SYNTAX),
        }
    }
    let rest = arguments.from(position + 1);
    if rest.is_empty() || !rest.len().is_multiple_of(2) {
        return execution.error(&format!(
            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '$' must be \
             specified."
        ));
    }
    let (count, is_consumer) = (rest.len() / 2, reading.consumer.is_some());
    let wanted: Result<Vec<_>, _> =
        rest.iter().skip(count).map(|id| parse_wanted(id, is_consumer)).collect();
    let wanted = match wanted {
        Ok(wanted) => wanted,
        Err(text) => return execution.error(text),
    };
    if !execution.check_keys(rest.iter().take(count)) {
        return;
    }
    let is_patient = patience != Patience::None && !execution.settings.is_aside;
    if let ([wanted], false) = (&wanted[..], is_patient) {
        return read_one(execution, arguments.from(position), *wanted, &reading);
    }
    if execution.settings.is_aside {
        return execution.error("ERR a transaction reads one stream at a time");
    }
    let bytes: usize = rest.iter().take(count).map(<[u8]>::len).sum();
    if count > STREAMS_MAX || bytes > KEYS_BYTES_MAX {
        return execution
            .error("ERR a command reads up to 1024 streams, with keys of 1 MiB together");
    }
    begin(execution, rest, wanted, reading, patience);
}

fn begin(
    execution: &mut Execution<'_, '_>,
    keys: Arguments<'_>,
    wanted: Vec<Wanted>,
    reading: Reading,
    patience: Patience,
) {
    let context = execution.reply_context(Shape::Value);
    let sequence = execution.connection.replies.open(context);
    let cluster = execution.context.cluster;
    let expects_nothing = execution.connection.has_waited;
    let looks = reading.consumer.is_some() && (wanted.len() > 1 || expects_nothing);
    let stream = |(key, wanted): (&[u8], Wanted)| {
        let shard = cluster.shard_of_key(key);
        let is_promising = !looks || wanted != Wanted::Undelivered;
        Stream { key: key.to_vec(), shard, wanted, is_promising, found: None }
    };
    let mut streams: Vec<_> = keys.iter().zip(wanted).map(stream).collect();
    // Were the same asked first each time, those with a backlog would keep the others unread.
    let rotation = match streams.len() {
        ..=STREAMS_AT_ONCE => 0,
        count => {
            let lot = [execution.connection.id(), sequence].map(u32::to_le_bytes);
            xxh3_64(lot.as_flattened()) as usize % count
        }
    };
    streams.rotate_left(rotation);
    execution.connection.errand = Some(Box::new(Reader {
        sequence,
        request_bytes: execution.request.len(),
        version: execution.settings.version,
        reading,
        streams,
        rotation,
        failure: None,
        phase: if looks { Phase::Unseen } else { Phase::Begun },
        passed: 0,
        pauses: FIRST_PAUSES,
        patience,
        since_ms: execution.context.now.wall.0,
        is_in_line: false,
        renewal: Nanos(0),
        is_time: false,
        is_ending: false,
        is_in_doubt: false,
        counted: None,
        age: Age::new(execution.context.now.monotonic),
    }));
}

/// Whether this is XREAD or XREADGROUP of one stream and without BLOCK. It may say no where a name
/// looks like one of these words.
pub(in crate::commands) fn is_one_request(spec: &CommandSpec, arguments: Arguments<'_>) -> bool {
    if !spec.name.starts_with("xread") {
        return false;
    }
    let ending = arguments.iter().position(|word| is(word, "BLOCK") || is(word, "STREAMS"));
    ending.is_some_and(|position| {
        position + 3 == arguments.len() && is(arguments.at(position), "STREAMS")
    })
}

/// Reads the stream whose key is at position 1, and does not wait.
fn read_one(
    execution: &mut Execution<'_, '_>,
    arguments: Arguments<'_>,
    wanted: Wanted,
    reading: &Reading,
) {
    let key = arguments.at(1);
    let form = match (wanted, &reading.consumer) {
        (Wanted::Now, _) => StreamForm::Nothing,
        (Wanted::After(_), Some(_)) => StreamForm::DeliveredAgain,
        (Wanted::Undelivered, _) => StreamForm::Delivered,
        (Wanted::After(_), None) => StreamForm::Read,
    };
    let Some(shard) = execution.route(key) else { return };
    let group = reading.consumer.as_ref().map_or(&[][..], |[group, _]| group);
    let mut encoded = Vec::new();
    reading.encode(wanted, &mut encoded);
    let command = Command { key, operation: reading.operation(&encoded) };
    let shape = Shape::Collected(Form::Stream(form));
    execution.request_holding(&names(key, group), shape, shard, &command);
}

fn parse_wanted(text: &[u8], is_consumer: bool) -> Result<Wanted, &'static str> {
    match text {
        b"$" if is_consumer => {
            Err("ERR The $ ID is meaningless in the context of XREADGROUP: you \
             want to read the history of this consumer by specifying a proper ID, or use the > ID \
             to get new messages. The $ ID would just return an empty result set.")
        }
        b"$" => Ok(Wanted::Now),
        b">" if is_consumer => Ok(Wanted::Undelivered),
        b">" => Err("ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
             <group> <consumer> option."),
        text => parse_id(text, 0).map(Wanted::After).ok_or(INVALID_ID),
    }
}
