//! The scripts of a core on their way, in rounds.
//!
//! Scripts on keys of one shard stand in one line. A round takes those at the front of it, reads
//! their keys, runs one script after the other on the same copy of them, and sends what all of them
//! wrote as one transaction, which expects the keys as they were read. If somebody has changed one
//! meanwhile, the round begins anew. So a key that everybody wants costs two trips per round and
//! not per script. Others may write it faster than that, though. So a line that has lost twice in
//! a row [claims](CLAIM) the shard, which takes no trip of its own.
//! Where nothing was written no log is, if the keys were all as found at one [moment](Moment).
//! Unless that is known by then, or the shard is claimed, one more read of all keys confirms them.
//! Long collections are not read: the copy has [images](super::images) of them. Neither are
//! [long strings](super::unread), unless a script looks into them, nor the
//! [shard's time](super::shard_time), unless one needs it.
//!
//! Invariants:
//! - A line has one round at a time. Its next step is taken when all that it has asked is answered,
//!   so an answer is named by the shard and the number of the key. It does not wait for the answer
//!   to a claim, or to a release that has nothing to write.
//! - A round that has claimed releases, however it ends.
//! - Scripts of a connection on one shard run in the order in which they came. Those of a round
//!   that only reads may see different keys at different times.
//! - What a script publishes leaves when the earlier scripts of its connection are done.
//! - What waits is bounded. Beyond that scripts are refused as not done.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::time::Instant;

use proto::notes::Call;
use proto::resp::Version;
use proto::resp::request::Arguments;
use shards::collections::Kind;
use shards::command::{Command, HALVINGS_MAX, Operation, VALUE_BYTES_MAX, WHOLE_BYTES_MAX};
use shards::ids::{Nanos, ShardId};
use shards::reply::{Class, Reply, Status, Token};
use shards::request::ReadFrom;
use shards::store::Store;
use shards::transaction::{
    CLAIM, RELEASE, TRANSACTION_COMMANDS_MAX, answers, read_together, together, without_effect,
};

use super::breadth::Breadth;
use super::habits::Habits;
use super::images::{Images, REMEDIES, Remedy, Wish, has_replica};
use super::moment::{Moment, inspections};
use super::shard_time::ShardTime;
use super::stage::{Failure, Found, Mark, Stage, error_reply};
use super::unpublished::Unpublished;
use crate::commands::errors;
use crate::commands::transactions::as_it_is;
use crate::pubsub::bytes_of;
use crate::scripts::Scripts;
use crate::scripts::library::{Digest, Loans, Text};
use crate::session::context::SessionContext;

/// What tokens call all rounds, where others have their connection.
pub const ROUNDS: u32 = u32::MAX;
/// Scripts of a core that may wait, and bytes of their requests.
const WAITING_MAX: usize = 16 << 10;
const WAITING_BYTES_MAX: usize = 32 << 20;
/// A line whose first script has waited for so long has enough.
const CROWDED_AFTER: Nanos = Nanos(50_000_000);
/// It is jammed if it also has more than so many rounds have time for. More would only wait.
const JAMMED_ROUNDS: usize = 4;
/// Scripts in a round.
const ROUND_SCRIPTS_MAX: usize = 256;
/// Bytes that the values of a round may have together.
pub(super) const FOUND_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Rounds lost in a row after which the next one claims its shard. One may be lost by chance, and
/// is not worth that everybody else waits.
const LOSSES_BEFORE_CLAIM: u32 = 2;
/// How often a round that has claimed reads keys in place of guessing at them. Names that are new
/// in each run, as those with the time in them, have to be guessed at in the end.
const REREADS_MAX: u32 = 3;
/// Runs with guesses after which a script gives up: all others of its line wait for it.
const GUESSING_RUNS_MAX: u32 = 32;
/// In place of the number of a key: nobody waits for the answer.
const UNHEEDED: u32 = u32::MAX;
/// In that place as well: it is about all keys.
const ALL_KEYS: u32 = UNHEEDED - 1;
/// And there: it is asked for the shard's time alone.
const TIME_ALONE: u32 = UNHEEDED - 2;
/// What a script that only reads ends with, if it has seen a write that the shard has refused.
const MISLED: &str = "TRYAGAIN the script has read what another one failed to write";

/// Carries out a request on a copy of its keys, and appends the reply in the protocol given. What
/// it did is undone if it returns the text of an error.
type Run = dyn Fn(&mut Stage<'_>, Arguments<'_>, Version, &mut Vec<u8>) -> Outcome;

/// What comes of that.
type Outcome = Result<(), &'static str>;

/// A command that is made of others.
pub struct Native(Box<Run>);

impl Native {
    /// One that is carried out by `run`, which may have to do it several times.
    pub fn new(
        run: impl Fn(&mut Stage<'_>, Arguments<'_>, Version, &mut Vec<u8>) -> Outcome + 'static,
    ) -> Self {
        Native(Box::new(run))
    }

    /// Carries it out.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn run(
        &self,
        stage: &mut Stage<'_>,
        arguments: Arguments<'_>,
        version: Version,
        out: &mut Vec<u8>,
    ) -> Result<(), &'static str> {
        (self.0)(stage, arguments, version, out)
    }
}

impl fmt::Debug for Native {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Native")
    }
}

/// What is carried out on the keys of a job.
#[derive(Debug)]
pub enum Program {
    /// A script, by the EVAL that calls it.
    Script {
        /// The Lua.
        script: (Digest, Text),
        /// Whether it may write.
        may_write: bool,
    },
    /// A command, by its request.
    Native(Native),
    /// What was queued between MULTI and EXEC, scripts among it.
    Transaction {
        /// Number of requests.
        count: usize,
        /// Encoded: which versions the watched keys must have.
        expectations: Vec<u8>,
    },
}

/// A script, or a transaction, that somebody waits for.
#[derive(Debug)]
pub struct Job {
    /// The connection, and the place that the reply has there.
    pub origin: (u32, u32),
    /// The shard of its keys.
    pub shard: ShardId,
    /// The request, which has the keys and the arguments, or the requests.
    pub request: Vec<u8>,
    /// What it is.
    pub program: Program,
    /// Its keys, in ascending order: each that a script names is looked up among them.
    pub keys: Vec<Rc<[u8]>>,
    /// The [others](super::calls) that it has used when it ran last, in ascending order.
    pub unnamed: Vec<Rc<[u8]>>,
    /// In how many runs it has guessed at one.
    pub guessing_runs: u32,
    /// The protocol of the reply.
    pub version: Version,
    /// When it came to its line. [`Rounds::add`] fills this in, and the next.
    pub began: Nanos,
    /// How many came before it. The places of replies begin anew, and tell no order for ever.
    pub number: u64,
}

impl Job {
    /// Whether it is a transaction that watches keys.
    pub fn is_guarded(&self) -> bool {
        let Program::Transaction { expectations, .. } = &self.program else { return false };
        !expectations.is_empty()
    }

    fn all_keys(&self) -> impl Iterator<Item = &Rc<[u8]>> {
        self.keys.iter().chain(&self.unnamed)
    }

    /// Whether a key was read that it has not used when it ran last.
    fn leaves_unused(&self, found: &[Found]) -> bool {
        let has = |keys: &[Rc<[u8]>], found: &Found| keys.binary_search(&found.key).is_ok();
        !found.iter().all(|found| has(&self.keys, found) || has(&self.unnamed, found))
    }

    fn key_count(&self) -> usize {
        self.keys.len() + self.unnamed.len()
    }
}

/// How many scripts connections should bring, so that none have to be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// As many as they like.
    Light,
    /// Few: much waits, or it has waited for long. That may be for a leader which is far away.
    Crowded,
    /// One at a time: it is for the scripts before them that they wait.
    Jammed,
}

/// A script that is done.
#[derive(Debug)]
pub struct Finished {
    /// See [`Job::origin`].
    pub origin: (u32, u32),
    /// The reply in RESP.
    pub reply: Vec<u8>,
    /// Whether it has published anything.
    pub has_published: bool,
}

/// What a script of a round came to, if that is committed: its reply, and what it wrote.
#[derive(Debug)]
struct Played {
    reply: Vec<u8>,
    calls: Vec<Call>,
    from: Mark,
    to: Mark,
}

impl Played {
    fn has_written(&self) -> bool {
        self.to.outcomes > self.from.outcomes
    }
}

#[derive(Debug, Default)]
enum Phase {
    /// There is no round.
    #[default]
    Idle,
    /// The keys are being read.
    Reading,
    /// Images of some of them are on their way.
    Wishing,
    /// The scripts have written nothing, and their keys should still be as they were read.
    Confirming { played: Vec<Played>, expected: Vec<Operation<'static>> },
    /// What the scripts did is on its way, and should come to these outcomes.
    Committing { played: Vec<Played>, outcomes: Vec<Status> },
}

/// The scripts on keys of one shard.
#[derive(Debug, Default)]
struct Line {
    waiting: VecDeque<Job>,
    phase: Phase,
    /// Those of the round, with their keys.
    jobs: Vec<Job>,
    found: Vec<Found>,
    moment: Moment,
    time: ShardTime,
    /// What has not been tried yet to come by images.
    remedies: &'static [Remedy],
    /// How many scripts the next round is to have: one, since several had too much; or those of a
    /// round that has guessed wrong, which newcomers would do again.
    scripts_max: Option<usize>,
    breadth: Breadth,
    /// Whether the round has guessed at keys.
    has_guessed: bool,
    /// How often it has read such keys under its claim.
    rereads: u32,
    /// Whether the round reads long strings.
    reads_strings: bool,
    /// Whether the next one is to, since a script has missed one.
    has_missed_string: bool,
    /// How many scripts the last round has run, if it had no time or room for all.
    width: Option<usize>,
    /// Rounds in a row whose keys were changed by others.
    losses: u32,
    /// Whether the round has claimed the shard, and not released it.
    has_claim: bool,
}

/// All scripts of a core, with the Lua that runs them.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The Lua.
    pub lua: Scripts,
    /// The texts of those that are called here.
    pub texts: Loans,
    /// While a script runs: what decides for it where something is left to chance. It is the same
    /// in each run, so that the keys which it comes to that way can be read for the next.
    pub seed: Option<u64>,
    habits: Habits,
    /// An empty store for the next round.
    spare: Option<Box<Store>>,
    lines: BTreeMap<ShardId, Line>,
    /// How many keys the next line of a shard begins with, where its leader's way was too narrow.
    narrowed: BTreeMap<ShardId, Breadth>,
    /// Lines whose next step can be taken.
    due: VecDeque<ShardId>,
    wishes: Vec<Wish>,
    finished: Vec<Finished>,
    /// Scripts that were taken in so far.
    added: u64,
    unpublished: Unpublished,
    /// What may be published now.
    published: Vec<Call>,
    waiting: usize,
    waiting_bytes: usize,
}

impl Rounds {
    /// Takes a script in. False if too much waits already.
    pub fn add(&mut self, mut job: Job, now: Nanos) -> bool {
        if self.waiting >= WAITING_MAX || self.waiting_bytes >= WAITING_BYTES_MAX {
            return false;
        }
        self.waiting += 1;
        self.waiting_bytes += job.request.len();
        (job.began, job.number) = (now, self.added);
        self.added += 1;
        let shard = job.shard;
        self.unpublished.begin(job.origin.0, job.number);
        let line = self.lines.entry(shard).or_insert_with(|| Line {
            breadth: self.narrowed.remove(&shard).unwrap_or_default(),
            ..Line::default()
        });
        line.waiting.push_back(job);
        if matches!(line.phase, Phase::Idle) && line.waiting.len() == 1 {
            self.due.push_back(shard);
        }
        true
    }

    /// How much waits on this core, and for how long on `shard`.
    pub fn traffic(&self, shard: ShardId, now: Nanos) -> Traffic {
        let is_late = |job: &Job| job.began.0 + CROWDED_AFTER.0 < now.0;
        let line = self.lines.get(&shard);
        // A round begins with more, and puts those back that it has no time for.
        if let Some(Line { width: Some(width), jobs, waiting, .. }) = line
            && jobs.len() + waiting.len() > JAMMED_ROUNDS * width
            && jobs.first().or(waiting.front()).is_some_and(is_late)
        {
            return Traffic::Jammed;
        }
        let is_crowded = self.waiting >= WAITING_MAX / 8
            || self.waiting_bytes >= WAITING_BYTES_MAX / 8
            || line.and_then(|line| line.waiting.front()).is_some_and(is_late);
        if is_crowded { Traffic::Crowded } else { Traffic::Light }
    }

    /// Takes out what waits and was not begun.
    pub fn take_waiting(&mut self) -> Vec<Job> {
        if self.lines.is_empty() {
            return Vec::new();
        }
        self.due.clear();
        self.unpublished.clear();
        (self.waiting, self.waiting_bytes) = (0, 0);
        let lines = std::mem::take(&mut self.lines);
        lines.into_values().flat_map(|line| line.waiting).collect()
    }

    /// Whether [`advance`](Self::advance) has something to do.
    pub fn is_due(&self) -> bool {
        !self.due.is_empty() || !self.finished.is_empty()
    }

    /// Takes the engine's answer to something that a round has asked.
    #[cold]
    pub fn take(&mut self, reply: &Reply, value: Option<&[u8]>) {
        let shard = ShardId(reply.token.sequence as u16);
        let line = self.lines.get_mut(&shard).filter(|_| reply.token.part != UNHEEDED);
        let Some(line) = line else { return };
        match std::mem::take(&mut line.phase) {
            phase @ (Phase::Idle | Phase::Wishing) => line.phase = phase,
            Phase::Reading => {
                if let Some(found) = line.found.get_mut(reply.token.part as usize) {
                    found.reply = Some(*reply);
                    found.value = value.map(<[u8]>::to_vec);
                } else if reply.token.part == ALL_KEYS {
                    (line.moment, line.time) = (Moment::of(reply, value), ShardTime::of(reply));
                } else if reply.token.part == TIME_ALONE {
                    line.time = ShardTime::of(reply);
                }
                line.phase = Phase::Reading;
                if line.is_read() {
                    self.due.push_back(shard);
                }
            }
            Phase::Confirming { played, expected } => {
                self.due.push_back(shard);
                if matches!(Moment::of(reply, value), Moment::Known(now) if now != expected) {
                    return line.lose();
                }
                line.losses = 0;
                for (job, played) in std::mem::take(&mut line.jobs).into_iter().zip(played) {
                    match reply.status {
                        Status::Ok => self.end(job, played.reply, played.calls),
                        status => self.refuse(job, errors::of_status(status)),
                    }
                }
            }
            Phase::Committing { played, outcomes } => {
                self.due.push_back(shard);
                if reply.status == Status::ConditionFailed {
                    return line.lose();
                }
                line.losses = 0;
                let jobs = std::mem::take(&mut line.jobs).into_iter().zip(played);
                self.end_committed(jobs, &outcomes, reply.status, value.unwrap_or_default());
            }
        }
    }

    /// Ends the scripts of a round whose transaction has come to `status` and these answers.
    fn end_committed(
        &mut self,
        jobs: impl Iterator<Item = (Job, Played)>,
        outcomes: &[Status],
        status: Status,
        encoded_answers: &[u8],
    ) {
        let answers = answers(encoded_answers, Token::default());
        let statuses: Vec<_> = answers.map(|(answer, _)| answer.status).collect();
        // Keys that have not become on the shard what they became on the copy.
        let mut astray = BTreeSet::new();
        for (job, played) in jobs {
            let failure = match status {
                Status::Ok if job.all_keys().any(|key| astray.contains(key)) => {
                    let misled = if played.has_written() { errors::PARTLY_DONE } else { MISLED };
                    failure_of(&played, outcomes, &statuses).or(Some(misled))
                }
                Status::Ok => failure_of(&played, outcomes, &statuses),
                status if status.class() == Class::Unknown && !played.has_written() => {
                    Some(errors::of_status(Status::ReadTimeout))
                }
                status => Some(errors::of_status(status)),
            };
            let Some(text) = failure else {
                self.end(job, played.reply, played.calls);
                continue;
            };
            astray.extend(job.all_keys().filter(|_| played.has_written()).cloned());
            self.refuse(job, text);
        }
    }

    /// Takes out what [`advance`](Self::advance) has wished for.
    pub fn take_wishes(&mut self) -> Vec<Wish> {
        std::mem::take(&mut self.wishes)
    }

    /// Takes the answer to a wish.
    pub fn take_images(&mut self, granted: Images) {
        let shard = granted.shard;
        let line = self.lines.get_mut(&shard);
        let Some(line) = line.filter(|line| matches!(line.phase, Phase::Wishing)) else { return };
        line.moment.follow(&granted);
        for (found, image) in line.found.iter_mut().zip(granted.images) {
            // An earlier image gives way, so that all are of one time.
            if let Some(image) = image.filter(|_| found.lacks_image() || found.image.is_some()) {
                found.take_image(image);
            }
        }
        line.phase = Phase::Reading;
        // Before the store changes what they share.
        self.due.push_front(shard);
    }

    /// Takes the next steps of lines that can go on: of one, and of more while a round that `began`
    /// then would have time left. Returns the scripts that are done.
    pub fn advance(context: &mut SessionContext<'_>, began: Instant) -> Vec<Finished> {
        let mut rounds = std::mem::take(context.scripts);
        for place in 0..rounds.due.len() {
            if place > 0 && began.elapsed() > rounds.lua.time_limits.round {
                break;
            }
            let Some(shard) = rounds.due.pop_front() else { break };
            let Some(mut line) = rounds.lines.remove(&shard) else { continue };
            line.go_on(shard, &mut rounds, context);
            if !matches!(line.phase, Phase::Idle) || !line.waiting.is_empty() {
                rounds.lines.insert(shard, line);
            } else if line.breadth.is_of_way() {
                rounds.narrowed.insert(shard, line.breadth);
            }
        }
        let finished = std::mem::take(&mut rounds.finished);
        for call in rounds.published.drain(..) {
            context.pubsub.asked.push(None, call);
        }
        *context.scripts = rounds;
        finished
    }

    fn refuse(&mut self, job: Job, text: &str) {
        self.end(job, error_reply(text), Vec::new());
    }

    fn end(&mut self, job: Job, mut reply: Vec<u8>, calls: Vec<Call>) {
        if job.is_guarded() {
            errors::forbid_resending(&mut reply);
        }
        let bytes = |calls: &[Call]| calls.iter().map(bytes_of).sum::<usize>();
        self.waiting -= 1;
        self.waiting_bytes = self.waiting_bytes - job.request.len() + bytes(&calls);
        self.finished.push(Finished {
            origin: job.origin,
            reply,
            has_published: !calls.is_empty(),
        });
        let before = self.published.len();
        self.unpublished.end(job.origin.0, job.number, calls, &mut self.published);
        self.waiting_bytes -= bytes(&self.published[before..]);
    }
}

impl Line {
    /// Takes the next step, for which nothing is missing.
    fn go_on(&mut self, shard: ShardId, rounds: &mut Rounds, context: &mut SessionContext<'_>) {
        match self.phase {
            Phase::Idle => self.begin(shard, rounds, context),
            Phase::Reading => {}
            Phase::Wishing | Phase::Confirming { .. } | Phase::Committing { .. } => return,
        }
        if matches!(self.phase, Phase::Reading)
            && self.is_read()
            && !self.seek_images(shard, rounds, context)
            && !self.read_on(shard, self.reads_strings, context)
        {
            self.run(shard, rounds, context);
        }
        if matches!(self.phase, Phase::Idle) && std::mem::take(&mut self.has_claim) {
            signal(shard, RELEASE, context);
        }
        if matches!(self.phase, Phase::Idle) && !self.waiting.is_empty() {
            rounds.due.push_back(shard);
        }
    }

    /// Whether all is answered that was asked about the keys.
    fn is_read(&self) -> bool {
        // Answers come in order, so that the last is the one to be missing.
        self.time != ShardTime::Asked && self.found.iter().rev().all(|found| found.reply.is_some())
    }

    /// Begins a round with the scripts at the front.
    fn begin(&mut self, shard: ShardId, rounds: &mut Rounds, context: &mut SessionContext<'_>) {
        let scripts_max = self.scripts_max.take().unwrap_or(ROUND_SCRIPTS_MAX);
        let mut keys = BTreeSet::new();
        while self.jobs.len() < scripts_max
            && let Some(job) = self.waiting.pop_front()
        {
            let waited = context.now.monotonic.0.saturating_sub(job.began.0);
            if waited >= context.facts.request_deadline.0 {
                let text = "TRYAGAIN the script had no turn in time, or others changed its keys";
                rounds.refuse(job, text);
                continue;
            }
            if job.guessing_runs >= GUESSING_RUNS_MAX {
                rounds
                    .refuse(job, "TRYAGAIN the script comes to other keys each time that it runs");
                continue;
            }
            let new = || job.all_keys().filter(|&key| !keys.contains(key)).count();
            if !self.jobs.is_empty() && !self.breadth.admits(keys.len(), job.key_count(), new) {
                self.waiting.push_front(job);
                break;
            }
            keys.extend(job.all_keys().cloned());
            self.jobs.push(job);
        }
        if self.jobs.is_empty() {
            return;
        }
        self.found = keys.into_iter().map(Found::unknown).collect();
        self.rereads = 0;
        self.reads_strings = std::mem::take(&mut self.has_missed_string)
            || self.jobs.iter().any(|job| rounds.habits.reads_strings(job));
        self.remedies = if has_replica(shard, context) { &REMEDIES } else { &[] };
        self.phase = Phase::Reading;
        self.has_claim = self.losses >= LOSSES_BEFORE_CLAIM;
        if self.has_claim {
            signal(shard, CLAIM, context);
        }
        // So they see all that was written before the claim.
        let ordered = self.has_claim;
        self.ask(shard, self.start(), ReadFrom::Leader, ordered, context);
        let is_asked = !self.has_claim
            && self.has_several_keys()
            && inspect(shard, ALL_KEYS, &self.found, context);
        let is_time_asked = is_asked
            || (self.jobs.iter().any(|job| rounds.habits.needs_time(job))
                && inspect(shard, TIME_ALONE, self.found.get(..1).unwrap_or_default(), context));
        self.moment = Moment::Unknown;
        self.time = if is_time_asked { ShardTime::Asked } else { ShardTime::Unknown };
    }

    /// Whether one of the round's scripts has. What was read of one key was so at one time.
    fn has_several_keys(&self) -> bool {
        self.jobs.iter().any(|job| job.key_count() > 1)
    }

    /// Reads as much of a key as there is room for if all are long, or as little as can be.
    fn start(&self) -> Operation<'static> {
        if !self.reads_strings {
            return Operation::GetStart { halvings: HALVINGS_MAX, peek: false };
        }
        let halvings = (self.found.len() * WHOLE_BYTES_MAX).div_ceil(FOUND_BYTES_MAX);
        Operation::GetStart { halvings: halvings.next_power_of_two().ilog2() as u8, peek: false }
    }

    /// Reads the keys that nothing is known of.
    fn ask(
        &self,
        shard: ShardId,
        operation: Operation<'_>,
        read_from: ReadFrom,
        ordered: bool,
        context: &mut SessionContext<'_>,
    ) {
        for (part, found) in (0..).zip(&self.found).filter(|(_, found)| found.reply.is_none()) {
            let command = Command { key: &found.key, operation };
            context.requests.push_read(shard, token(shard, part), ordered, read_from, &command);
        }
    }

    /// Tries the next remedy, if images are missing. Returns whether the round has to wait.
    fn seek_images(
        &mut self,
        shard: ShardId,
        rounds: &mut Rounds,
        context: &mut SessionContext<'_>,
    ) -> bool {
        if !self.found.iter().any(Found::lacks_image) {
            return false;
        }
        let Some(remedy) = self.remedies.split_off_first() else { return false };
        match remedy {
            Remedy::Wish => {
                let keys = self.found.iter().map(|found| found.key.to_vec()).collect();
                rounds.wishes.push(Wish { shard, keys });
                self.phase = Phase::Wishing;
            }
            Remedy::CatchUp => {
                let lacking = self.found.iter_mut().filter(|found| found.lacks_image());
                lacking.for_each(|found| found.reply = None);
                self.ask(shard, self.start(), ReadFrom::Replica, false, context);
            }
        }
        true
    }

    /// Reads the whole of the values of which only the start was read, and the collections that
    /// there is no image of. Returns whether the round has to wait for that, or cannot go on as it
    /// is. Long strings are left out unless `with_strings`.
    fn read_on(
        &mut self,
        shard: ShardId,
        with_strings: bool,
        context: &mut SessionContext<'_>,
    ) -> bool {
        let is_wanted = |found: &Found| with_strings || !found.is_unread();
        let is_due = |found: &Found| (found.lacks_image() || found.is_start()) && is_wanted(found);
        if !self.found.iter().any(is_due) {
            return false;
        }
        let wanted = self.found.iter().filter(|found| is_wanted(found));
        let bytes: u64 = wanted.filter_map(|found| found.reply).map(|reply| reply.number).sum();
        if bytes <= FOUND_BYTES_MAX as u64 {
            for found in self.found.iter_mut().filter(|found| is_due(found)) {
                found.reply = None;
            }
            self.ask(shard, Operation::Get { peek: true }, ReadFrom::Leader, false, context);
            return true;
        }
        if self.jobs.len() > 1 {
            self.breadth.note_overflow(self.found.len(), bytes);
            self.scripts_max = Some(1);
            self.begin_anew(0);
            return true;
        }
        // The script may not want to look into those.
        if self.found.iter().any(Found::lacks_image) {
            let lacking = self.found.iter_mut().filter(|found| found.lacks_image());
            lacking.filter_map(|found| found.reply.as_mut()).for_each(|reply| reply.number = 0);
            return self.read_on(shard, with_strings, context);
        }
        if with_strings {
            return self.read_on(shard, false, context);
        }
        for found in &mut self.found {
            found.reply = Some(Reply::bare(Token::default(), Status::TooLarge));
        }
        false
    }

    /// Others have changed the keys of the round.
    fn lose(&mut self) {
        self.losses += 1;
        self.scripts_max = self.has_guessed.then_some(self.jobs.len().max(1));
        self.begin_anew(0);
    }

    /// Ends the round, and puts its scripts back into the line, but for the first `kept` of them.
    fn begin_anew(&mut self, kept: usize) {
        self.phase = Phase::Idle;
        self.found.clear();
        for job in self.jobs.drain(kept..).rev() {
            self.waiting.push_front(job);
        }
    }

    /// Runs the scripts on what was found, and sends what they did.
    fn run(&mut self, shard: ShardId, rounds: &mut Rounds, context: &mut SessionContext<'_>) {
        self.phase = Phase::Idle;
        // A collection that is too long can be there without its elements.
        let is_failure = |reply: &Reply| match reply.status {
            Status::TooLarge => Kind::of_flags(reply.flags).is_none(),
            status => status.class() != Class::Done,
        };
        let mut found = std::mem::take(&mut self.found);
        let mut replies = found.iter().filter_map(|found| found.reply);
        let failure = replies.find(is_failure).map(|reply| reply.status);
        if let Some(status) = failure {
            return self.fail(status, &found, rounds);
        }
        let values = found.iter().filter_map(|found| found.value.as_ref());
        self.breadth.note_read(found.len(), values.map(Vec::len).sum());
        let spare = rounds.spare.take().map(|store| *store);
        let mut stage = Stage::new(&found, self.time, spare, context);
        let played = self.play(shard, &mut stage, rounds, context);
        let guessed = std::mem::take(&mut stage.unnamed.guessed);
        let (effects, outcomes, spare) = stage.finish(context);
        rounds.spare = Some(Box::new(spare));
        self.has_guessed = !guessed.is_empty();
        // The next run may make up as many keys again.
        let has_room = found.len() + 2 * guessed.len() + outcomes.len() <= TRANSACTION_COMMANDS_MAX;
        let may_reread = self.has_claim && self.rereads < REREADS_MAX && has_room;
        if self.has_guessed && may_reread && !played.is_empty() {
            found.extend(guessed.into_iter().map(Found::unknown));
            return self.reread(shard, found, context);
        }
        found.extend(guessed.into_iter().map(Found::absent));
        self.conclude(shard, &found, (played, effects, outcomes), rounds, context);
    }

    /// Ends a round that could not read all. Where long values have come and there was no room or
    /// time for more, fewer scripts begin anew: all would be sent again, and make the same round.
    fn fail(&mut self, status: Status, found: &[Found], rounds: &mut Rounds) {
        let values = || found.iter().filter_map(|found| found.value.as_ref());
        let has_much = values().map(Vec::len).sum::<usize>() >= WHOLE_BYTES_MAX;
        let can_narrow = self.jobs.first().is_some_and(|first| first.key_count() < found.len());
        let is_of_way = matches!(status, Status::Overloaded | Status::ReadTimeout);
        if is_of_way && has_much && self.jobs.len() > 1 && can_narrow {
            self.breadth.note_no_room(values().count());
            return self.begin_anew(0);
        }
        let text = match status {
            Status::TooLarge => errors::READS_TOO_MUCH,
            status => errors::of_status(status),
        };
        for job in self.jobs.drain(..) {
            rounds.refuse(job, text);
        }
    }

    /// Reads the keys that nothing is known of, and lets the scripts run again. A wrong guess would
    /// give the claim away, and others would change what has led to those keys.
    fn reread(&mut self, shard: ShardId, found: Vec<Found>, context: &mut SessionContext<'_>) {
        self.found = found;
        self.found.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        self.rereads += 1;
        self.remedies = if has_replica(shard, context) { &REMEDIES } else { &[] };
        self.phase = Phase::Reading;
        self.ask(shard, self.start(), ReadFrom::Leader, false, context);
    }

    /// Answers the scripts that have run on `found`, or sends what has to be confirmed before.
    fn conclude(
        &mut self,
        shard: ShardId,
        found: &[Found],
        (played, effects, outcomes): (Vec<Played>, Vec<u8>, Vec<Status>),
        rounds: &mut Rounds,
        context: &mut SessionContext<'_>,
    ) {
        if effects.is_empty() && (!self.has_several_keys() || self.moment.has(found)) {
            if !played.is_empty() {
                self.losses = 0;
            }
            for (job, played) in self.jobs.drain(..).zip(played) {
                rounds.end(job, played.reply, played.calls);
            }
            return;
        }
        // A claim needs an entry to end it anyway.
        if effects.is_empty() && !self.has_claim && inspect(shard, 0, found, context) {
            let expected = found.iter().filter_map(|found| found.reply.as_ref()).map(as_it_is);
            let expected = expected.collect();
            self.phase = Phase::Confirming { played, expected };
            return;
        }
        let mut commands = Vec::with_capacity(2 * effects.len());
        for found in found {
            let Some(reply) = &found.reply else { continue };
            let command = Command { key: &found.key, operation: as_it_is(reply) };
            command.encode(&mut commands);
        }
        commands.extend_from_slice(&effects);
        match together(&commands) {
            Some(operation) => {
                let key = if std::mem::take(&mut self.has_claim) { RELEASE } else { b"" };
                let command = Command { key, operation };
                context.requests.push(shard, token(shard, 0), false, &command);
                self.phase = Phase::Committing { played, outcomes };
            }
            None if self.jobs.len() > 1 => {
                self.scripts_max = Some(1);
                self.begin_anew(0);
            }
            // It may write less where it knows those keys.
            None if self.has_guessed => self.begin_anew(0),
            None => {
                for job in self.jobs.drain(..) {
                    rounds.refuse(job, errors::TRANSACTION_TOO_LARGE);
                }
            }
        }
    }

    /// Runs as many of the scripts as there is time and room for, and leaves the others in the
    /// line.
    fn play(
        &mut self,
        shard: ShardId,
        stage: &mut Stage<'_>,
        Rounds { lua, habits, .. }: &mut Rounds,
        context: &mut SessionContext<'_>,
    ) -> Vec<Played> {
        let began = Instant::now();
        let (mut played, mut has_missed_time) = (Vec::with_capacity(self.jobs.len()), false);
        for (place, job) in self.jobs.iter_mut().enumerate() {
            if place > 0 && (began.elapsed() > lua.time_limits.round || stage.is_crowded()) {
                break;
            }
            let from = stage.mark();
            let guesses = stage.unnamed.guessed.len();
            context.scripts.seed = Some(job.began.0 ^ job.number << 40);
            let outcome = stage.play(lua, job, context);
            context.scripts.seed = None;
            job.guessing_runs += u32::from(stage.unnamed.guessed.len() > guesses);
            job.unnamed = std::mem::take(&mut stage.unnamed.used).into_iter().collect();
            let (reply, calls) = match outcome {
                Ok(reply) => (reply, std::mem::take(&mut stage.calls)),
                Err(Failure::Error(text)) => (error_reply(&text), Vec::new()),
                Err(Failure::NoImage) if has_replica(shard, context) => {
                    (error_reply(errors::NO_IMAGE_YET), Vec::new())
                }
                Err(Failure::NoImage) => (error_reply(errors::NO_IMAGE), Vec::new()),
                Err(Failure::Unread) if self.reads_strings => {
                    (error_reply(errors::READS_TOO_MUCH), Vec::new())
                }
                Err(Failure::Unread) => {
                    habits.note_strings(job);
                    self.has_missed_string = true;
                    break;
                }
                Err(Failure::NoTime) => {
                    let ShardTime::Refused(status) = self.time else {
                        habits.note_time(job);
                        has_missed_time = true;
                        break;
                    };
                    (error_reply(errors::of_status(status)), Vec::new())
                }
                Err(Failure::TooLarge) if place > 0 => break,
                // Keys of other scripts, or of its former runs, have taken the room.
                Err(Failure::TooLarge) if job.leaves_unused(stage.found) => {
                    job.unnamed.retain(|key| !stage.unnamed.guessed.contains(key));
                    self.scripts_max = Some(1);
                    break;
                }
                Err(Failure::TooLarge) => (error_reply(errors::TRANSACTION_TOO_LARGE), Vec::new()),
            };
            played.push(Played { reply, calls, from, to: stage.mark() });
        }
        if !self.has_missed_string && !has_missed_time && !played.is_empty() {
            let was_cut = self.width.is_some();
            self.width = (played.len() < self.jobs.len()).then_some(played.len());
            // One may be cut by chance, and is not worth the narrow ones that would follow.
            if let Some(width) = self.width.filter(|_| was_cut) {
                self.breadth.note_cut(self.jobs[..width].iter().map(Job::key_count).sum());
            }
        }
        self.begin_anew(played.len());
        played
    }
}

/// What the engine's answers are named by: the shard, and the number of the key.
fn token(shard: ShardId, part: u32) -> Token {
    Token { connection: ROUNDS, sequence: u32::from(shard.0), part }
}

/// Asks what all keys are like at one time, unless they are more than can be asked for. Returns
/// whether it did.
fn inspect(shard: ShardId, part: u32, found: &[Found], context: &mut SessionContext<'_>) -> bool {
    let commands = inspections(found);
    let Some(operation) = read_together(&commands) else { return false };
    context.requests.push(shard, token(shard, part), false, &Command { key: b"", operation });
    true
}

/// Claims a shard or releases it, and does nothing else.
fn signal(shard: ShardId, key: &[u8], context: &mut SessionContext<'_>) {
    let operation = Operation::Transaction { commands: &without_effect() };
    context.requests.push(shard, token(shard, UNHEEDED), false, &Command { key, operation });
}

/// Why a script whose round is committed has not done what it was told, if so, by what its commands
/// have come to.
fn failure_of(played: &Played, expected: &[Status], statuses: &[Status]) -> Option<&'static str> {
    let range = played.from.outcomes..played.to.outcomes;
    let pairs = range.clone().map(|place| (expected.get(place), statuses.get(place)));
    // The shard has less room than the script was told, for instance.
    match pairs.into_iter().find(|(expected, status)| expected != status) {
        None => None,
        Some((_, Some(status))) if range.len() == 1 && *status != Status::Ok => {
            Some(errors::of_status(*status))
        }
        Some(_) => Some(errors::PARTLY_DONE),
    }
}
