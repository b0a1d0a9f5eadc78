//! Where scripts run: a copy of the keys of a round, on which commands take effect at once.
//!
//! The copy is a store like that of the shard, so that a command comes to the same on both. Those
//! that change something are noted, for the shard to carry out: a script that polls an empty queue
//! needs no log. One that fails is taken back: the copy is made anew, with what the others did.
//!
//! The shard's clock has gone on when it carries them out. So what depends on the time is decided
//! here, and noted in a form that comes to the same there.

use std::collections::BTreeSet;
use std::rc::Rc;

use proto::notes::Call;
use proto::resp::request::{Parsed, RequestParser};
use proto::resp::{Version as Resp, encode};
use shards::collections::{Action, Call as CollectionCall, Elements, Kind, answer_bytes};
use shards::command::{Command, ExpireCondition, Expiry, Operation, SetCondition};
use shards::ids::{Index, Millis, Version};
use shards::reply::{Replies, Reply, Status, Token};
use shards::store::{
    Answer, DEADLINE_MAX, Image, Opening, Outcome, ReadOutcome, SHARD_BYTES_MAX, Searches, Store,
    StoreSettings,
};
use shards::transaction::{
    TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX, answers, each, next_step,
};

use super::calls::{Caller, Unnamed, admit};
use super::rounds::{FOUND_BYTES_MAX, Job, Native, Program};
use super::shard_time::{ShardTime, date_of};
use super::unread;
use crate::commands::aside::{Aside, ParsedRequest};
use crate::commands::errors;
use crate::pubsub::bytes_of;
use crate::scripts::time_limits::ProcessorDeadline;
use crate::scripts::{Given, Scripts};
use crate::session::context::SessionContext;

/// What it counts for, in bytes read, that a collection is asked about a name.
const NAME_BYTES: usize = 64;
/// The latest date that is told as a span. The shard adds that to a later time than the script had,
/// and refuses a sum beyond its limit.
const SPANNED_DATE_MAX: u64 = DEADLINE_MAX - u32::MAX as u64;

/// Members of a range that one command removes, at most. No script has time for more, and it could
/// not be ended meanwhile.
const REMOVED_MAX: u64 = 1 << 17;

/// What a script is told in a run that is taken back for [`Failure::NoTime`].
const NO_TIME: &str = "TRYAGAIN the shard's time is not known";

/// A key and what it holds.
#[derive(Debug)]
pub struct Found {
    /// The key.
    pub key: Rc<[u8]>,
    /// The reply to the read, once it has come.
    pub reply: Option<Reply>,
    /// The value, if there is one.
    pub value: Option<Vec<u8>>,
    /// What stands in its place for a long collection.
    pub image: Option<Image>,
}

impl Found {
    fn is_missing(&self) -> bool {
        self.image.is_none() && self.reply.is_some_and(|reply| reply.status == Status::TooLarge)
    }
}

/// What a script has written, as a place in [`Stage::effects`] and one in [`Stage::outcomes`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Mark {
    /// Bytes of the commands before.
    pub effects: usize,
    /// Number of commands before.
    pub outcomes: usize,
}

/// Why a script has no reply.
#[derive(Debug)]
pub enum Failure {
    /// It failed by itself, and this is the error.
    Error(String),
    /// With those before it, it writes more than one transaction can have.
    TooLarge,
    /// It has looked into a collection that is not on the copy.
    NoImage,
    /// It has looked into a string that was [not read](unread).
    Unread,
    /// It has needed the [shard's time](super::shard_time), which is not known.
    NoTime,
}

/// See the module's description.
pub struct Stage<'f> {
    /// What was read.
    pub(super) found: &'f [Found],
    /// The keys that scripts have used beside their own.
    pub(super) unnamed: Unnamed,
    store: Store,
    time: ShardTime,
    aside: Aside,
    /// For the request of a script, and for what it calls.
    parsers: [RequestParser; 2],
    /// Room for what the copy answers to one command.
    replies: Replies,
    /// Whether a collection is [missing](MISSING).
    has_missing: bool,
    /// Whether a string was [not read](unread).
    has_unread: bool,
    /// That of the last transaction.
    deadline: Option<ProcessorDeadline>,
    /// The commands that write, encoded.
    pub effects: Vec<u8>,
    /// What they came to.
    pub outcomes: Vec<Status>,
    /// What they search; `None` once a command was to search more than the shard would.
    searches: Option<Searches>,
    /// Why the job under way fails, whatever it makes of the error: it has looked into something
    /// that is not on the copy, or written too much.
    miss: Option<Failure>,
    /// Whether a key was given a date to expire at.
    has_dates: bool,
    /// What the command under way has read, in bytes.
    asked_bytes: usize,
    /// What the last script has published.
    pub calls: Vec<Call>,
    /// What all of them have, in bytes.
    published_bytes: usize,
}

impl<'f> Stage<'f> {
    /// A copy of what was found, by ascending keys, in the store that the last stage has left, if
    /// any.
    pub fn new(
        found: &'f [Found],
        time: ShardTime,
        spare: Option<Store>,
        context: &SessionContext<'_>,
    ) -> Self {
        let time = time.with(found);
        Stage {
            found,
            unnamed: Unnamed::default(),
            store: copy(found, time, spare, context),
            time,
            aside: Aside::new(Resp::Resp2),
            parsers: Default::default(),
            replies: Replies::default(),
            has_missing: found.iter().any(Found::is_missing),
            has_unread: found.iter().any(Found::is_unread),
            deadline: None,
            effects: Vec::new(),
            outcomes: Vec::new(),
            searches: Some(Searches::default()),
            miss: None,
            has_dates: false,
            asked_bytes: 0,
            calls: Vec::new(),
            published_bytes: 0,
        }
    }

    /// The commands that write, their outcomes, and an empty store for the next stage.
    pub fn finish(mut self, context: &SessionContext<'_>) -> (Vec<u8>, Vec<Status>, Store) {
        if self.has_dates {
            self.repeat_dates();
        }
        (self.effects, self.outcomes, self.store.renewed(settings(context)))
    }

    /// A date may have passed when the shard comes to it, and a write behind it would find its key
    /// gone. So such a key is given a span instead, which is not over within the transaction, and
    /// its date at the end. One that has passed here may lie ahead for a shard whose clock is
    /// behind this node's, so that is told one which has passed for every clock.
    fn repeat_dates(&mut self) {
        let noted = std::mem::take(&mut self.effects);
        let (mut dated, mut endangered, mut dates) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for Command { key, operation } in each(&noted) {
            if let Operation::TakeOver { from, .. } = operation
                && dated.contains(from)
            {
                dated.insert(key);
                endangered.insert(from);
            }
            endangered.extend(dated.get(key).copied());
            if let Some(date) = date_of(&operation) {
                dated.insert(key);
                dates.insert(date);
            }
        }
        let stamp = self.store.stamp();
        for mut command in each(&noted) {
            if let Operation::Set { expiry, .. } | Operation::Expire { expiry, .. } =
                &mut command.operation
                && let Expiry::At(date) = *expiry
            {
                if date <= stamp {
                    *expiry = Expiry::At(Millis(0));
                } else if endangered.contains(command.key) {
                    *expiry = Expiry::In(Millis(date.0.min(SPANNED_DATE_MAX) - stamp.0));
                }
            }
            command.encode(&mut self.effects);
        }
        for key in endangered {
            let command = Command { key, operation: Operation::Inspect { peek: true } };
            if let ReadOutcome::Done(found) = self.store.read(&command, stamp)
                && let Some(date) = found.expires_at.filter(|date| dates.contains(date))
            {
                let (expiry, condition) = (Expiry::At(date), ExpireCondition::Always);
                let operation = Operation::Expire { expiry, condition, return_value: false };
                Command { key, operation }.encode(&mut self.effects);
            }
        }
    }

    /// Whether another job might leave no room for the dates that are repeated.
    pub fn is_crowded(&self) -> bool {
        self.has_dates && self.key_count() + 2 * self.outcomes.len() >= TRANSACTION_COMMANDS_MAX
    }

    /// How many keys the transaction has an expectation of.
    fn key_count(&self) -> usize {
        self.found.len() + self.unnamed.guessed.len()
    }

    /// How much was written so far.
    pub fn mark(&self) -> Mark {
        Mark { effects: self.effects.len(), outcomes: self.outcomes.len() }
    }

    /// Carries out a job, and returns its reply in RESP. One that fails leaves nothing behind.
    pub fn play(
        &mut self,
        scripts: &mut Scripts,
        job: &Job,
        context: &mut SessionContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        self.calls.clear();
        let before = self.mark();
        let played = match &job.program {
            Program::Script { .. } | Program::Native(_) => self.play_one(scripts, job, context),
            Program::Transaction { expectations, .. } if !self.is_as_expected(expectations) => {
                let mut reply = Vec::new();
                encode::nil_array(&mut reply, job.version);
                Ok(reply)
            }
            Program::Transaction { count, .. } => {
                // Scripts get the replies to their commands in RESP2, and apart from these.
                let mut inner = std::mem::replace(&mut self.aside, Aside::new(job.version));
                let played = self.play_transaction(scripts, job, *count, &mut inner, context);
                self.aside = inner;
                played
            }
        };
        // Also if it has gone on: what it does must not depend on how far a replica is.
        let played = self.miss.take().map_or(played, Err);
        if played.is_err() && self.outcomes.len() > before.outcomes {
            self.restore(before, context);
        }
        played
    }

    /// Carries out a script, or a command that runs like one.
    fn play_one(
        &mut self,
        scripts: &mut Scripts,
        job: &Job,
        context: &mut SessionContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        match &job.program {
            Program::Native(native) => self.play_native(native, job, context),
            _ => self.play_script(scripts, job, context),
        }
    }

    fn play_native(
        &mut self,
        native: &Native,
        job: &Job,
        context: &SessionContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let (mut parser, mut reply, before) = (RequestParser::default(), Vec::new(), self.mark());
        let Ok(Parsed::Request { .. }) = parser.parse(&job.request, usize::MAX) else {
            return Err(Failure::Error(errors::SYNTAX.to_owned()));
        };
        self.asked_bytes = 0;
        let played = native.run(self, parser.arguments(&job.request), job.version, &mut reply);
        let failure = match played {
            Ok(()) if !self.is_overfull(b"") => return Ok(reply),
            Ok(()) => Failure::TooLarge,
            Err(text) => Failure::Error(text.to_owned()),
        };
        if self.outcomes.len() > before.outcomes {
            self.restore(before, context);
        }
        Err(failure)
    }

    /// Carries out what a script has called that runs like one itself, and appends the replies.
    fn play_called(&mut self, context: &mut SessionContext<'_>, replies: &mut Vec<u8>) {
        for job in context.scripts.take_waiting() {
            let Program::Native(native) = &job.program else { continue };
            let reply = self.play_native(native, &job, context).unwrap_or_else(|failure| {
                error_reply(match &failure {
                    Failure::Error(text) => text,
                    Failure::TooLarge => {
                        // It may fit into a round of its own.
                        self.miss.get_or_insert(Failure::TooLarge);
                        errors::TRANSACTION_TOO_LARGE
                    }
                    Failure::NoImage => errors::NO_IMAGE,
                    Failure::Unread => errors::READS_TOO_MUCH,
                    Failure::NoTime => NO_TIME,
                })
            });
            self.aside.finish_script(job.origin.1, &reply, context.buffers);
            self.aside.take_replies(context.buffers, replies);
        }
    }

    /// The string that a key has; empty where there is none.
    ///
    /// # Errors
    /// The text of an error reply, if it has a collection, or the command has read too much.
    pub fn string(&mut self, key: &[u8]) -> Result<Vec<u8>, &'static str> {
        let command = Command { key, operation: Operation::Get { peek: true } };
        self.check_read(&command)?;
        let stamp = self.store.stamp();
        match self.store.read(&command, stamp) {
            ReadOutcome::Done(outcome) if Kind::of_flags(outcome.flags).is_some() => {
                Err(errors::WRONG_KIND)
            }
            ReadOutcome::Done(outcome) => {
                let value = outcome.value.unwrap_or_default();
                self.asked_bytes += value.len();
                let is_allowed = self.asked_bytes <= FOUND_BYTES_MAX;
                is_allowed.then(|| value.to_vec()).ok_or(errors::READS_TOO_MUCH)
            }
            ReadOutcome::Due => Ok(Vec::new()),
        }
    }

    /// Whether a key has a value.
    pub fn has(&mut self, key: &[u8]) -> bool {
        self.flags(key).is_some()
    }

    fn check_present(&mut self, key: &[u8]) -> Result<(), &'static str> {
        let is_missing = self.has_missing && missing_kind(&mut self.store, key).is_some();
        if is_missing {
            self.miss.get_or_insert(Failure::NoImage);
            return Err(errors::NO_IMAGE);
        }
        Ok(())
    }

    fn check_read(&mut self, command: &Command<'_>) -> Result<(), &'static str> {
        if self.has_unread && unread::is_needed(self.found, &mut self.store, command) {
            self.miss.get_or_insert(Failure::Unread);
            return Err(errors::READS_TOO_MUCH);
        }
        Ok(())
    }

    fn flags(&mut self, key: &[u8]) -> Option<u32> {
        let command = Command { key, operation: Operation::Inspect { peek: true } };
        let stamp = self.store.stamp();
        let ReadOutcome::Done(outcome) = self.store.read(&command, stamp) else { return None };
        (outcome.status == Status::Ok).then_some(outcome.flags)
    }

    /// The kind of collection that a key has; `None` if it is absent.
    ///
    /// # Errors
    /// The text of an error reply, if it has something else than one of these.
    pub fn collection(&mut self, key: &[u8], kinds: &[Kind]) -> Result<Option<Kind>, &'static str> {
        let Some(flags) = self.flags(key) else { return Ok(None) };
        let kind = Kind::of_flags(flags).filter(|kind| kinds.contains(kind));
        kind.map(Some).ok_or(errors::WRONG_KIND)
    }

    /// Asks a collection, and returns the elements of its answer.
    ///
    /// # Errors
    /// The text of an error reply, if that is not possible, or the command has read too much: an
    /// image may have more than there is time for.
    pub fn ask(&mut self, key: &[u8], call: &CollectionCall<'_>) -> Result<Vec<u8>, &'static str> {
        self.ask_with_number(key, call).map(|(_, elements)| elements)
    }

    /// How many elements a collection has.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub fn length(&mut self, key: &[u8], kind: Kind) -> Result<usize, &'static str> {
        let call = CollectionCall::new(kind, Action::Length);
        self.ask_with_number(key, &call).map(|(length, _)| length as usize)
    }

    /// The same as [`ask`](Self::ask), with the number of the answer.
    ///
    /// # Errors
    /// As there.
    pub fn ask_with_number(
        &mut self,
        key: &[u8],
        call: &CollectionCall<'_>,
    ) -> Result<(i64, Vec<u8>), &'static str> {
        self.check_present(key)?;
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        let command = Command { key, operation: Operation::Ask { call: &encoded, peek: true } };
        let stamp = self.store.stamp();
        let ReadOutcome::Done(outcome) = self.store.read(&command, stamp) else {
            return Ok((0, Vec::new()));
        };
        let answer = outcome.value.unwrap_or_default();
        self.asked_bytes +=
            answer_bytes(outcome.status, outcome.value).max(NAME_BYTES * call.elements.count());
        match outcome.status {
            Status::Ok | Status::NotFound if self.asked_bytes <= FOUND_BYTES_MAX => {
                Ok((outcome.number as i64, answer.to_vec()))
            }
            _ => Err(errors::READS_TOO_MUCH),
        }
    }

    /// Changes a collection, and returns the number and the elements of its answer.
    ///
    /// # Errors
    /// The text of an error reply, if that was not possible.
    pub fn change(
        &mut self,
        key: &[u8],
        call: &CollectionCall<'_>,
    ) -> Result<(i64, Vec<u8>), &'static str> {
        self.check_present(key)?;
        let mut encoded = Vec::new();
        call.encode(&mut encoded);
        if encoded.len() > TRANSACTION_BYTES_MAX {
            return Err(errors::TRANSACTION_TOO_LARGE);
        }
        let command = Command { key, operation: Operation::Change { call: &encoded } };
        command.encode(&mut self.effects);
        let place = written(self.outcomes.len());
        let outcome = self.store.apply(place, &command, Answer::Wanted);
        self.outcomes.push(outcome.status);
        match outcome.status {
            Status::Ok | Status::NotFound => {
                Ok((outcome.number as i64, outcome.value.unwrap_or_default().to_vec()))
            }
            status => Err(errors::of_status(status)),
        }
    }

    /// Lets a key have this string, without a deadline, or nothing if it is empty.
    ///
    /// # Errors
    /// The text of an error reply, if there is no room for it.
    pub fn replace_string(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if value.is_empty() {
            self.remove(key);
            return Ok(());
        }
        let (condition, expiry) = (SetCondition::Always, Expiry::Never);
        self.write(key, Operation::Set { value, flags: 0, condition, expiry, return_old: false })
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        // That needs no room.
        let _ = self.write(key, Operation::Delete { version: Version(0), return_old: false });
    }

    /// Writes to a key.
    ///
    /// # Errors
    /// The text of an error reply, if there is no room for it.
    pub fn write(&mut self, key: &[u8], operation: Operation<'_>) -> Result<(), &'static str> {
        let command = Command { key, operation };
        self.check_read(&command)?;
        command.encode(&mut self.effects);
        let ordinal = self.outcomes.len();
        let status = self.store.apply(written(ordinal), &command, Answer::Unwanted).status;
        self.outcomes.push(status);
        if status == Status::TooLarge { Err(errors::of_status(status)) } else { Ok(()) }
    }

    /// Whether the keys are as a transaction wants them to be, and those before it have left them.
    fn is_as_expected(&mut self, mut expectations: &[u8]) -> bool {
        while let Ok((command, length)) = Command::decode(expectations) {
            let was_read =
                self.found.binary_search_by_key(&command.key, |found| &found.key).is_ok();
            let place = written(self.outcomes.len());
            let expected = self.store.apply(place, &command, Answer::Unwanted);
            if !was_read || expected.status != Status::Ok {
                return false;
            }
            expectations = &expectations[length..];
        }
        true
    }

    fn play_transaction(
        &mut self,
        scripts: &mut Scripts,
        job: &Job,
        count: usize,
        inner: &mut Aside,
        context: &mut SessionContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let mut deadline = ProcessorDeadline::following(self.deadline, scripts.time_limits.script);
        self.deadline = Some(deadline);
        let (mut replies, mut rest) = (Vec::new(), &job.request[..]);
        encode::array(&mut replies, count);
        let mut parser = RequestParser::default();
        while let Ok(Parsed::Request { consumed }) = parser.parse(rest, usize::MAX) {
            let (request, behind) = rest.split_at(consumed);
            if self.is_full(request) {
                return Err(Failure::TooLarge);
            }
            if deadline.has_passed() {
                return Err(Failure::Error("ERR the transaction takes too long".to_owned()));
            }
            if replies.len() > FOUND_BYTES_MAX {
                return Err(Failure::Error(errors::READS_TOO_MUCH.to_owned()));
            }
            let request = ParsedRequest::new(request, &parser);
            match self.call(request, context, &mut replies) {
                Some(errors::STREAM_ON_COPY) => {
                    return Err(Failure::Error(errors::STREAM_IN_TRANSACTION.to_owned()));
                }
                Some(text @ errors::TRANSACTION_TOO_LARGE) => {
                    return Err(Failure::Error(text.to_owned()));
                }
                _ => {}
            }
            // What is a script by itself was not carried out, and waits.
            for script in context.scripts.take_waiting() {
                std::mem::swap(&mut self.aside, inner);
                let reply = self.play_one(scripts, &script, context);
                std::mem::swap(&mut self.aside, inner);
                let reply = reply.or_else(|failure| match failure {
                    Failure::Error(text) => Ok(error_reply(&text)),
                    _ => Err(failure),
                })?;
                self.aside.finish_script(script.origin.1, &reply, context.buffers);
                self.aside.take_replies(context.buffers, &mut replies);
            }
            rest = behind;
        }
        if self.searches.is_some() { Ok(replies) } else { Err(Failure::TooLarge) }
    }

    /// Whether there is no room for what another command may write. One more always fits, but for
    /// one with very many keys.
    fn is_full(&self, request: &[u8]) -> bool {
        self.key_count() + self.outcomes.len() == TRANSACTION_COMMANDS_MAX
            || self.is_overfull(request)
    }

    /// Whether a transaction cannot have what was written, and as many bytes as `request` more.
    fn is_overfull(&self, request: &[u8]) -> bool {
        self.key_count() + self.outcomes.len() > TRANSACTION_COMMANDS_MAX
            || self.searches.is_none()
            || self.effects.len() + request.len() > TRANSACTION_BYTES_MAX
            || self.published_bytes + request.len() > TRANSACTION_BYTES_MAX
    }

    fn play_script(
        &mut self,
        scripts: &mut Scripts,
        job: &Job,
        context: &mut SessionContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let Program::Script { script: (digest, text), may_write } = &job.program else {
            return Err(Failure::Error(errors::SYNTAX.to_owned()));
        };
        let (before, calls_before) = (self.mark(), self.calls.len());
        let [mut parser, mut call_parser] = std::mem::take(&mut self.parsers);
        let words = match parser.parse(&job.request, usize::MAX) {
            Ok(Parsed::Request { .. }) => {
                super::keys_and_rest(super::COUNT_PLACE, parser.arguments(&job.request))
            }
            _ => Err(errors::SYNTAX),
        };
        let (keys, arguments) = words.map_err(|text| Failure::Error(text.to_owned()))?;
        let given = Given { keys, arguments, version: job.version };
        let mut is_too_large = false;
        let reply = scripts.run((*digest, text), given, |request, reply| {
            is_too_large |= self.is_full(request);
            let (keys, found) = (&job.keys, self.found);
            let guesses_max =
                TRANSACTION_COMMANDS_MAX.saturating_sub(found.len() + self.outcomes.len());
            let caller = Caller { keys, may_write: *may_write, found, guesses_max };
            let admitted = match is_too_large {
                true => Err(errors::TRANSACTION_TOO_LARGE),
                false => admit(&mut call_parser, request, &caller, &mut self.unnamed),
            };
            is_too_large |= matches!(admitted, Err(errors::TRANSACTION_TOO_LARGE));
            match admitted {
                Err(text) => encode::error(reply, text.as_bytes()),
                Ok(request) => {
                    self.call(request, context, reply);
                    self.play_called(context, reply);
                }
            }
        });
        self.parsers = [parser, call_parser];
        is_too_large |= self.key_count() + self.outcomes.len() > TRANSACTION_COMMANDS_MAX;
        is_too_large |= self.searches.is_none();
        if !is_too_large && let Ok(reply) = reply {
            return Ok(reply);
        }
        if self.outcomes.len() > before.outcomes {
            self.restore(before, context);
        }
        self.calls.truncate(calls_before);
        Err(match reply {
            Err(text) if !is_too_large => Failure::Error(text),
            _ => Failure::TooLarge,
        })
    }

    /// Makes the copy anew, with what was written up to `mark`.
    fn restore(&mut self, mark: Mark, context: &SessionContext<'_>) {
        self.store = copy(self.found, self.time, None, context);
        self.effects.truncate(mark.effects);
        self.outcomes.truncate(mark.outcomes);
        let (mut encoded, mut ordinal) = (&self.effects[..], 0);
        let searches = self.searches.insert(Searches::default());
        while let Some((command, length)) = next_step(encoded) {
            searches.admit(&self.store, &command);
            self.store.apply(written(ordinal), &command, Answer::Unwanted);
            encoded = &encoded[length..];
            ordinal += 1;
        }
    }

    /// Carries a command out on the copy, and appends its reply. If that is an error for its
    /// running on a copy, the text is returned.
    fn call(
        &mut self,
        request: ParsedRequest<'_>,
        context: &mut SessionContext<'_>,
        out: &mut Vec<u8>,
    ) -> Option<&'static str> {
        let Stage { store, aside, effects, outcomes, searches, has_dates, .. } = self;
        aside.run_one(request, context);
        if aside.has_errand() {
            // It would keep the replies of all that comes behind it.
            *aside = Aside::new(Resp::Resp2);
            encode::error(out, errors::TRANSACTION_TOO_LARGE.as_bytes());
            return Some(errors::TRANSACTION_TOO_LARGE);
        }
        let (mut refusal, mut read_bytes) = (None, 0);
        aside.carry_out(context.buffers, &mut self.replies, |token, command, replies| {
            // One request can ask for the same value many thousand times.
            let mut lack = (read_bytes > FOUND_BYTES_MAX).then_some(errors::READS_TOO_MUCH);
            if self.has_unread && unread::is_needed(self.found, store, command) {
                self.miss.get_or_insert(Failure::Unread);
                lack = Some(errors::READS_TOO_MUCH);
            }
            if self.time.is_missed_by(&command.operation) {
                self.miss.get_or_insert(Failure::NoTime);
                lack = Some(NO_TIME);
            }
            if let Some(text) = lack.or_else(|| why_not_on_copy(store, self.has_missing, command)) {
                refusal = Some(text);
                return replies.push(Reply::bare(token, Status::TooLarge), None);
            }
            if command.operation.is_read() {
                let unread = if self.has_unread { self.found } else { &[] };
                read_bytes += read(store, unread, (token, command), replies);
                return;
            }
            if !searches.as_mut().is_some_and(|searches| searches.admit(store, command)) {
                *searches = None;
                return replies.push(Reply::bare(token, Status::Overloaded), None);
            }
            let former = version_before_change(store, command);
            let outcome = store.apply(written(outcomes.len()), command, Answer::Wanted);
            if let Operation::Transaction { commands } = command.operation {
                let moved = answers(outcome.value.unwrap_or_default(), token).next();
                let (reply, value) = moved.unwrap_or((Reply::bare(token, Status::Invalid), None));
                if is_for_shard(reply.status) {
                    effects.extend_from_slice(commands);
                    outcomes.push(reply.status);
                }
                return replies.push(reply, value);
            }
            if is_for_shard(outcome.status) && former != Some(outcome.version) {
                *has_dates |= date_of(&command.operation).is_some();
                note(effects, command, &outcome);
                outcomes.push(outcome.status);
            }
            outcome.push_to(replies, token);
        });
        for (token, call) in aside.take_calls() {
            self.published_bytes += bytes_of(&call);
            // Nothing is published before the script is done. Some stop publishing when they are
            // told of nobody, so they are told at least of those who listen on this core.
            let mut count = Vec::new();
            encode::integer(&mut count, context.pubsub.listeners.count_of_channel(&call) as i64);
            aside.answer(&Reply::bare(token, Status::Ok), Some(&count), context.buffers);
            self.calls.push(call);
        }
        let start = out.len();
        aside.take_replies(context.buffers, out);
        if let Some(text) = refusal {
            if text == errors::NO_IMAGE {
                self.miss.get_or_insert(Failure::NoImage);
            }
            out.truncate(start);
            encode::error(out, text.as_bytes());
        }
        refusal
    }
}

/// Answers a read by the copy of `found`, and returns the length of the value in the answer.
fn read(
    store: &mut Store,
    found: &[Found],
    (token, command): (Token, &Command<'_>),
    replies: &mut Replies,
) -> usize {
    let (length, stamp) = (unread::length(found, store, command.key), store.stamp());
    let ReadOutcome::Done(outcome) = store.read(command, stamp) else { return 0 };
    let outcome = Outcome { number: length.unwrap_or(outcome.number), ..outcome };
    outcome.push_to(replies, token);
    outcome.value.map_or(0, <[u8]>::len)
}

/// What a key has on the copy whose collection has no image, and is too long to be read. It can be
/// removed, replaced, renamed and given another deadline like any other.
const MISSING: &[u8] = b"too long to be on a copy";

/// The kind of collection that a key has, if that was not read.
fn missing_kind(store: &mut Store, key: &[u8]) -> Option<Kind> {
    let stamp = store.stamp();
    // Its length tells it from most others, and takes no look at what they are.
    for operation in [Operation::Inspect { peek: true }, Operation::Get { peek: true }] {
        let ReadOutcome::Done(outcome) = store.read(&Command { key, operation }, stamp) else {
            return None;
        };
        let is_other = outcome.value.is_some_and(|value| value != MISSING);
        if outcome.number != MISSING.len() as u64 || is_other {
            return None;
        }
        if outcome.value.is_some() {
            return Kind::of_flags(outcome.flags);
        }
    }
    None
}

/// The text of an error, if a command does something with elements that are not on the copy, or
/// with too many. One that is for another kind is refused by the store.
fn why_not_on_copy(
    store: &mut Store,
    has_missing: bool,
    command: &Command<'_>,
) -> Option<&'static str> {
    match command.operation {
        Operation::Ask { call, .. } | Operation::Change { call } => {
            let call = CollectionCall::decode(call)?;
            match call.kind {
                // Only what new entries have to follow is on the copy.
                Kind::Stream => (call.action != Action::Append).then_some(errors::STREAM_ON_COPY),
                kind if has_missing && missing_kind(store, command.key) == Some(kind) => {
                    Some(errors::NO_IMAGE)
                }
                _ => removes_too_much(store, command.key, call).then_some(errors::REMOVES_TOO_MUCH),
            }
        }
        Operation::Transaction { commands: mut encoded } => {
            while let Ok((command, length)) = Command::decode(encoded) {
                if let Some(text) = why_not_on_copy(store, has_missing, &command) {
                    return Some(text);
                }
                encoded = &encoded[length..];
            }
            None
        }
        _ => None,
    }
}

fn removes_too_much(store: &mut Store, key: &[u8], call: CollectionCall<'_>) -> bool {
    // Each member counts for more than a byte.
    if call.action != Action::RemoveRange || store.bytes() <= REMOVED_MAX {
        return false;
    }
    let (mut count, stamp) = (Vec::new(), store.stamp());
    CollectionCall { action: Action::Count, ..call }.encode(&mut count);
    let command = Command { key, operation: Operation::Ask { call: &count, peek: true } };
    matches!(store.read(&command, stamp), ReadOutcome::Done(found) if found.number > REMOVED_MAX)
}

/// Whether a command is sent that has come to this on the copy. The others have changed nothing,
/// and some of them might on the shard, whose clock has gone on and whose limit may be another.
fn is_for_shard(status: Status) -> bool {
    !matches!(
        status,
        Status::ConditionFailed | Status::Exists | Status::TooLarge | Status::NotFound
    )
}

/// The version of the collection that a command is about to change. It stays if nothing changes.
fn version_before_change(store: &mut Store, command: &Command<'_>) -> Option<Version> {
    let Operation::Change { .. } = command.operation else { return None };
    let look = Command { key: command.key, operation: Operation::Inspect { peek: true } };
    match store.read(&look, store.stamp()) {
        ReadOutcome::Done(found) => Some(found.version),
        ReadOutcome::Due => None,
    }
}

/// Notes a command for the shard to carry out. What it left to chance is named there: the shard has
/// the members of a set in another order, and would choose others; and its clock has gone on, so
/// that an entry of a stream would have another id than the script was told, and deadlines would
/// compare otherwise.
fn note(effects: &mut Vec<u8>, command: &Command<'_>, outcome: &Outcome<'_>) {
    let call = match command.operation {
        Operation::Change { call } if outcome.status == Status::Ok => CollectionCall::decode(call),
        Operation::Expire { expiry, return_value, .. } if outcome.status == Status::Ok => {
            let condition = ExpireCondition::Always;
            let operation = Operation::Expire { expiry, condition, return_value };
            return Command { key: command.key, operation }.encode(effects);
        }
        _ => None,
    };
    let Some((call, answer)) = call.zip(outcome.value) else { return command.encode(effects) };
    let mut noted = Vec::new();
    match (call.kind, call.action) {
        (Kind::Set, Action::Pop) => {
            let elements = Elements::of(answer);
            CollectionCall { elements, ..CollectionCall::new(Kind::Set, Action::Remove) }
                .encode(&mut noted);
        }
        (Kind::Stream, Action::Append) => {
            let mut others = call.elements;
            let _ = others.next();
            CollectionCall { elements: Elements::of(answer), ..call }.encode(&mut noted);
            noted.extend_from_slice(others.bytes());
        }
        _ => return command.encode(effects),
    }
    Command { key: command.key, operation: Operation::Change { call: &noted } }.encode(effects);
}

/// An error in RESP.
pub fn error_reply(text: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::error(&mut reply, text.as_bytes());
    reply
}

/// The version that a command gives on the copy, and the first of those that several give. Nothing
/// that was found has one of this epoch.
fn written(ordinal: usize) -> Version {
    Version::new(Version::EPOCH_MAX, Index(1 + ordinal as u64), 0)
}

fn settings(context: &SessionContext<'_>) -> StoreSettings {
    StoreSettings {
        bytes_max: SHARD_BYTES_MAX,
        value_bytes_max: context.facts.value_bytes_max as u64,
        eviction: context.facts.eviction,
        touch_interval: Millis(0),
    }
}

fn copy(
    found: &[Found],
    time: ShardTime,
    spare: Option<Store>,
    context: &SessionContext<'_>,
) -> Store {
    let mut store = spare.unwrap_or_else(|| Store::new(settings(context)));
    // Nobody is to know which names share a segment.
    let key_secret = Some(context.now.monotonic.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let opening = Opening::at(time.known().unwrap_or(context.now.wall));
    store.begin_entry(Opening { key_secret, ..opening });
    for one @ Found { key, reply, value, image } in found {
        if let Some(image) = image {
            store.put_image(key, image);
            continue;
        }
        let Some(reply) = reply else { continue };
        let Some(value) = value.as_deref().or(one.is_missing().then_some(MISSING)) else {
            continue;
        };
        let operation = Operation::Set {
            value: if one.is_unread() { b"" } else { value },
            flags: reply.flags,
            condition: SetCondition::Always,
            expiry: reply.expires_at.map_or(Expiry::Never, Expiry::At),
            return_old: false,
        };
        store.apply(reply.version, &Command { key, operation }, Answer::Unwanted);
    }
    // A script is to learn here what the shard has no room for, before it has written the rest.
    if context.facts.totals.shard_limit_bytes > 0 {
        store.refuse_as_shard_of(context.facts.totals.shard_limit_bytes);
    }
    store
}
