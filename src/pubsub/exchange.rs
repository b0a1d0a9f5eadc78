//! What a core has asked all others, and who of them still owes an answer.
//!
//! All calls of a turn go out as one round, and every core answers it as a whole, in order. When
//! all have answered, the calls have their outcomes: sums of counts, and names without duplicates.
//!
//! A node that has stopped must not stop those who publish. Who owes an answer and has said nothing
//! for [`PATIENCE`], or owes one for [`DELAY_MAX`], is *late*: rounds end without him, and he is
//! not waited for until he has answered a round that is younger. Only the core whose round it is
//! always has to have done its part.
//!
//! While rounds of more than [`CONGESTED_BYTES`] are open, or a core that goes on owes so much,
//! clients that publish are not read, which is what bounds them: they go on as fast as the slowest
//! core that still goes on itself. One that has said nothing for [`DELAY_MAX`] does not. It is sent
//! [`LATE_BYTES_MAX`] at most, and misses the rest.
//!
//! Invariant: a round waits for exactly those cores that have it among what they owe, as awaited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use proto::notes::{Answer, Call, Task};
use proto::resp::encode;
use shards::ids::{Address, Nanos};
use shards::reply::Token;

/// How long another core may answer nothing, if it is waited for.
const PATIENCE: Duration = Duration::from_millis(100);
/// How often a core with much to do says that it goes on.
pub const PROGRESS_INTERVAL: Nanos = Nanos(PATIENCE.as_nanos() as u64 / 5);
/// The number of no round. An answer with it says just that.
pub const PROGRESS: u64 = 0;
/// How long a round waits for a core that goes on.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// By how much this core may miss the end of its patience before it doubts itself.
const OWN_DELAY_MAX: Duration = Duration::from_millis(20);
/// Bytes of rounds that may be open before clients have to wait.
const CONGESTED_BYTES: usize = 8 << 20;
/// Bytes of them beyond which clients are refused, if so many begin to publish at once.
const FULL_BYTES: usize = 64 << 20;
/// What a silent core may have been sent and not have answered before it misses messages.
const LATE_BYTES_MAX: usize = 16 << 20;

/// See the module's description.
#[derive(Debug, Default)]
pub struct Exchange {
    rounds: BTreeMap<u64, Round>,
    last_round: u64,
    /// Bytes of these rounds.
    open_bytes: usize,
    /// The most that one core owes which goes on, in bytes, as of the last look at the time.
    owed_bytes_max: usize,
    /// Only those who owe something: every turn looks at all of them.
    debtors: BTreeMap<Address, Debtor>,
    outcomes: Vec<Outcome>,
}

/// What a call has come to.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Whose call it was.
    pub token: Token,
    /// The reply in RESP.
    pub reply: Vec<u8>,
}

#[derive(Debug)]
struct Round {
    since: Nanos,
    /// Cores that are waited for, this one among them.
    awaited: usize,
    bytes: usize,
    calls: Vec<(Option<Token>, Merged)>,
}

/// A core that was asked something.
#[derive(Debug, Default)]
struct Debtor {
    /// Those that are awaited stand behind the others.
    owed: VecDeque<Debt>,
    bytes: usize,
    /// When it last said anything, or began to owe something.
    heard: Nanos,
    /// Until when it counts as going on, unless that is over.
    goes_on_until: Option<Nanos>,
    is_late: bool,
}

impl Debtor {
    fn hear(&mut self, now: Nanos) {
        self.heard = now;
        self.goes_on_until = Some(Nanos(now.0 + DELAY_MAX.as_nanos() as u64));
    }

    /// When it will be late, unless it answers, and when whatever it answers besides.
    fn deadlines(&self) -> Option<(Nanos, Nanos)> {
        let first = self.owed.partition_point(|debt| !debt.is_awaited);
        let since = self.owed.get(first)?.since.0;
        let patience = self.heard.0.max(since) + PATIENCE.as_nanos() as u64;
        let last = since + DELAY_MAX.as_nanos() as u64;
        Some((Nanos(patience.min(last)), Nanos(last)))
    }
}

#[derive(Debug)]
struct Debt {
    round: u64,
    since: Nanos,
    bytes: usize,
    is_awaited: bool,
}

/// The answers to a call so far.
#[derive(Debug)]
enum Merged {
    /// How many got the message.
    Receivers(u64),
    /// How many listen to each channel.
    Listeners(Vec<(Bytes, u64)>),
    /// The channels.
    Channels(Names),
    /// The patterns, of which only the number is asked.
    Patterns(Names),
}

#[derive(Debug, Default)]
struct Names {
    names: BTreeSet<Bytes>,
    is_cut: bool,
}

impl Names {
    fn add(&mut self, answer: Answer) {
        self.is_cut |= answer.is_cut;
        self.names.extend(answer.names);
    }
}

impl Merged {
    fn new(call: Call) -> Self {
        match call.task() {
            Task::Unspecified | Task::Deliver => Merged::Receivers(0),
            Task::Count => {
                Merged::Listeners(call.names.into_iter().map(|name| (name, 0)).collect())
            }
            Task::NameChannels => Merged::Channels(Names::default()),
            Task::NamePatterns => Merged::Patterns(Names::default()),
        }
    }

    fn add(&mut self, answer: Answer) {
        match self {
            Merged::Receivers(count) => {
                *count = count.saturating_add(answer.counts.first().copied().unwrap_or(0));
            }
            Merged::Listeners(channels) => {
                for ((_, count), more) in channels.iter_mut().zip(answer.counts) {
                    *count = count.saturating_add(more);
                }
            }
            Merged::Channels(names) | Merged::Patterns(names) => names.add(answer),
        }
    }

    fn reply(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Merged::Receivers(count) => encode::integer(&mut out, *count as i64),
            Merged::Listeners(channels) => {
                encode::array(&mut out, channels.len() * 2);
                for (name, count) in channels {
                    encode::bulk(&mut out, name);
                    encode::integer(&mut out, *count as i64);
                }
            }
            Merged::Channels(Names { is_cut: true, .. })
            | Merged::Patterns(Names { is_cut: true, .. }) => {
                encode::error(&mut out, b"ERR there are too many names for one answer");
            }
            Merged::Channels(Names { names, .. }) => {
                encode::array(&mut out, names.len());
                names.iter().for_each(|name| encode::bulk(&mut out, name));
            }
            Merged::Patterns(Names { names, .. }) => encode::integer(&mut out, names.len() as i64),
        }
        out
    }
}

impl Exchange {
    /// Begins a round with calls of so many bytes, and returns its number. Then it is sent to every
    /// other core that [`owes`](Self::owes) an answer.
    pub fn begin(&mut self, now: Nanos, bytes: usize, calls: Vec<(Option<Token>, Call)>) -> u64 {
        self.last_round += 1;
        let calls = calls.into_iter().map(|(token, call)| (token, Merged::new(call))).collect();
        let round = Round { since: now, awaited: 1, bytes, calls };
        self.rounds.insert(self.last_round, round);
        self.open_bytes += bytes;
        self.last_round
    }

    /// Notes that the newest round, with so many bytes, is on its way to `core`. False if it must
    /// not be, since the core has too much to deal with already.
    pub fn owes(&mut self, core: Address, bytes: usize) -> bool {
        let debtor = self.debtors.entry(core).or_default();
        let is_silent = debtor.is_late && debtor.goes_on_until.is_none();
        if is_silent && debtor.bytes + bytes > LATE_BYTES_MAX {
            return false;
        }
        let is_awaited = !debtor.is_late;
        debtor.bytes += bytes;
        if let Some(round) = self.rounds.get_mut(&self.last_round) {
            round.awaited += usize::from(is_awaited);
            if debtor.owed.is_empty() {
                debtor.hear(round.since);
            }
            let debt = Debt { round: self.last_round, since: round.since, bytes, is_awaited };
            debtor.owed.push_back(debt);
        }
        true
    }

    /// Takes what this core itself answers to a round.
    pub fn answered_here(&mut self, round: u64, answers: Vec<Answer>) {
        self.merge(round, answers);
    }

    /// Takes what another core answers to a round, which may be [`PROGRESS`]. Links keep the order,
    /// so that what it owed before that will never come.
    pub fn answered(&mut self, core: Address, round: u64, answers: Vec<Answer>, now: Nanos) {
        if let Some(debtor) = self.debtors.get_mut(&core) {
            debtor.hear(now);
        }
        let mut answers = Some(answers);
        while let Some(debt) = self.take_debt(core, round) {
            let is_this = debt.round == round;
            if let Some(debtor) = self.debtors.get_mut(&core) {
                debtor.is_late &= now.0 > debt.since.0 + DELAY_MAX.as_nanos() as u64;
            }
            self.settle(&debt, answers.take_if(|_| is_this).unwrap_or_default());
        }
        if self.debtors.get(&core).is_some_and(|debtor| debtor.owed.is_empty()) {
            self.debtors.remove(&core);
        }
    }

    /// The link to a core broke: it will not answer what it was asked.
    pub fn lost(&mut self, core: Address) {
        while let Some(debt) = self.take_debt(core, u64::MAX) {
            self.settle(&debt, Vec::new());
        }
        self.debtors.remove(&core);
    }

    /// Ends the rounds that have waited for long enough, without those that have not answered.
    pub fn look_at_time(&mut self, now: Nanos) {
        let mut complete = Vec::new();
        self.owed_bytes_max = 0;
        for debtor in self.debtors.values_mut() {
            debtor.goes_on_until.take_if(|until| *until <= now);
            if debtor.goes_on_until.is_some() {
                self.owed_bytes_max = self.owed_bytes_max.max(debtor.bytes);
            }
            let Some((deadline, last)) = debtor.deadlines().filter(|(first, _)| *first <= now)
            else {
                continue;
            };
            let own_delay = Duration::from_nanos(now.0 - deadline.0);
            if own_delay > OWN_DELAY_MAX && now < last {
                // This core was held up itself, and has yet to look whether there are answers.
                debtor.heard = now;
                continue;
            }
            debtor.is_late = true;
            for debt in debtor.owed.iter_mut().filter(|debt| debt.is_awaited) {
                debt.is_awaited = false;
                if let Some(round) = self.rounds.get_mut(&debt.round) {
                    round.awaited -= 1;
                    complete.extend((round.awaited == 0).then_some(debt.round));
                }
            }
        }
        complete.sort_unstable();
        complete.into_iter().for_each(|number| self.end_if_complete(number));
    }

    /// When [`look_at_time`](Self::look_at_time) has something to do at the latest.
    pub fn deadline(&self) -> Option<Nanos> {
        let next = |debtor: &Debtor| debtor.deadlines().map(|(first, _)| first);
        self.debtors.values().filter_map(|debtor| next(debtor).or(debtor.goes_on_until)).min()
    }

    /// Whether clients that publish have to wait before they ask for more.
    pub fn is_congested(&self) -> bool {
        self.open_bytes.max(self.owed_bytes_max) > CONGESTED_BYTES
    }

    /// Whether nobody may publish any more, where calls of so many bytes wait for their round.
    pub fn is_full(&self, asked_bytes: usize) -> bool {
        self.open_bytes.max(self.owed_bytes_max) + asked_bytes > FULL_BYTES
    }

    /// Takes out what calls have come to.
    pub fn take_outcomes(&mut self) -> Vec<Outcome> {
        std::mem::take(&mut self.outcomes)
    }

    /// Takes off the first thing that a core owes, if it is of the rounds up to `newest`.
    fn take_debt(&mut self, core: Address, newest: u64) -> Option<Debt> {
        let debtor = self.debtors.get_mut(&core)?;
        debtor.owed.front().filter(|debt| debt.round <= newest)?;
        let debt = debtor.owed.pop_front()?;
        debtor.bytes -= debt.bytes;
        debtor.is_late &= !debtor.owed.is_empty();
        Some(debt)
    }

    fn settle(&mut self, debt: &Debt, answers: Vec<Answer>) {
        if debt.is_awaited {
            self.merge(debt.round, answers);
        }
    }

    /// Adds the answers of a core that was waited for.
    fn merge(&mut self, number: u64, answers: Vec<Answer>) {
        if let Some(round) = self.rounds.get_mut(&number) {
            round.awaited -= 1;
            for ((_, merged), answer) in round.calls.iter_mut().zip(answers) {
                merged.add(answer);
            }
            self.end_if_complete(number);
        }
    }

    fn end_if_complete(&mut self, number: u64) {
        if self.rounds.get(&number).is_some_and(|round| round.awaited == 0)
            && let Some(round) = self.rounds.remove(&number)
        {
            self.open_bytes -= round.bytes;
            for (token, merged) in round.calls {
                let outcome = token.map(|token| Outcome { token, reply: merged.reply() });
                self.outcomes.extend(outcome);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shards::ids::{CoreIndex, NodeId};

    use super::*;
    use crate::pubsub::message;

    const MS: u64 = 1_000_000;

    fn core(node: u16) -> Address {
        Address { node: NodeId(node), core: CoreIndex(0) }
    }

    fn count(count: u64) -> Vec<Answer> {
        vec![Answer { counts: vec![count], ..Answer::default() }]
    }

    /// Publishes a message of so many bytes, which `cores` are sent.
    fn publish(exchange: &mut Exchange, at_ms: u64, bytes: usize, cores: &[u16]) -> u64 {
        let number = exchange.last_round as u32 + 1;
        let token = Token { connection: 1, sequence: number, part: 0 };
        let calls = vec![(Some(token), message(false, b"channel", b""))];
        let round = exchange.begin(Nanos(at_ms * MS), bytes, calls);
        for &node in cores {
            assert!(exchange.owes(core(node), bytes));
        }
        exchange.answered_here(round, count(1));
        round
    }

    /// The calls that have ended, by number, with their receivers.
    fn ended(exchange: &mut Exchange) -> Vec<(u32, String)> {
        let text = |reply: Vec<u8>| String::from_utf8(reply).expect("RESP").trim().to_owned();
        let outcomes = exchange.take_outcomes().into_iter();
        outcomes.map(|outcome| (outcome.token.sequence, text(outcome.reply))).collect()
    }

    #[test]
    fn a_publisher_hears_how_many_got_the_message_on_all_cores() {
        let mut exchange = Exchange::default();
        publish(&mut exchange, 0, 10, &[]);
        assert_eq!(ended(&mut exchange), [(1, ":1".to_owned())]);
        let rounds = [(); 2].map(|()| publish(&mut exchange, 0, 10, &[2, 3]));
        exchange.answered(core(2), rounds[0], count(5), Nanos(0));
        exchange.answered(core(2), rounds[1], count(6), Nanos(0));
        exchange.answered(core(2), rounds[1], count(6), Nanos(0));
        assert_eq!(ended(&mut exchange), []);
        exchange.answered(core(3), rounds[0], count(0), Nanos(0));
        assert_eq!(ended(&mut exchange), [(2, ":6".to_owned())]);
        exchange.lost(core(3));
        assert_eq!(ended(&mut exchange), [(3, ":7".to_owned())]);
        assert!(exchange.rounds.is_empty() && exchange.open_bytes == 0);
        assert!(exchange.debtors.is_empty());
        assert_eq!(exchange.deadline(), None);
    }

    #[test]
    fn a_core_that_does_not_answer_holds_nobody_up_for_long_and_misses_what_is_too_much() {
        let mut exchange = Exchange::default();
        let first = publish(&mut exchange, 0, 6 << 20, &[2, 3]);
        let second = publish(&mut exchange, 50, 6 << 20, &[2, 3]);
        assert!(exchange.is_congested());
        exchange.answered(core(2), first, count(1), Nanos(60 * MS));
        exchange.look_at_time(Nanos(99 * MS));
        assert_eq!(ended(&mut exchange), []);
        exchange.look_at_time(Nanos(100 * MS));
        assert_eq!(ended(&mut exchange), [(1, ":2".to_owned())]);
        exchange.answered(core(2), second, count(1), Nanos(110 * MS));
        assert_eq!(ended(&mut exchange), [(2, ":2".to_owned())], "node 3 is not waited for");
        exchange.look_at_time(Nanos(999 * MS));
        assert!(exchange.is_congested(), "it may have been held up for a moment");
        exchange.look_at_time(Nanos(1_000 * MS));
        assert!(!exchange.is_congested());
        publish(&mut exchange, 1_200, 1 << 20, &[3]);
        assert_eq!(ended(&mut exchange).len(), 1, "nor is it from now on");
        assert!(!exchange.owes(core(3), 4 << 20), "it misses what is too much");
        exchange.answered(core(3), exchange.last_round, count(9), Nanos(1_900 * MS));
        let fourth = publish(&mut exchange, 2_000, 1, &[3]);
        assert_eq!(ended(&mut exchange), [], "it has caught up, and counts again");
        exchange.answered(core(3), fourth, count(9), Nanos(2_001 * MS));
        assert_eq!(ended(&mut exchange), [(4, ":10".to_owned())]);
    }

    #[test]
    fn a_core_that_is_slow_and_goes_on_is_waited_for_but_not_for_ever() {
        let mut exchange = Exchange::default();
        let rounds = [(); 20].map(|()| publish(&mut exchange, 0, 1 << 20, &[2]));
        for (number, at_ms) in (0..).zip((90..1_000).step_by(90)) {
            exchange.look_at_time(Nanos(at_ms * MS));
            exchange.answered(core(2), rounds[number], count(1), Nanos(at_ms * MS));
            assert_eq!(ended(&mut exchange), [(number as u32 + 1, ":2".to_owned())]);
        }
        assert!(exchange.is_congested(), "who publishes waits for it");
        assert_eq!(exchange.deadline(), Some(Nanos(1_000 * MS)));
        exchange.look_at_time(Nanos(1_000 * MS));
        assert_eq!((ended(&mut exchange).len(), exchange.open_bytes), (9, 0));
    }

    #[test]
    fn a_core_that_says_that_it_goes_on_misses_nothing_and_holds_publishers_back_instead() {
        let mut exchange = Exchange::default();
        publish(&mut exchange, 0, 6 << 20, &[2]);
        let go_on = |exchange: &mut Exchange, span_ms: std::ops::Range<u64>| {
            for at_ms in span_ms.step_by(20) {
                exchange.answered(core(2), PROGRESS, Vec::new(), Nanos(at_ms * MS));
                exchange.look_at_time(Nanos(at_ms * MS));
            }
        };
        go_on(&mut exchange, 0..1_000);
        assert_eq!(ended(&mut exchange), []);
        go_on(&mut exchange, 1_000..2_000);
        assert_eq!((ended(&mut exchange).len(), exchange.is_congested()), (1, false));
        (0..3).for_each(|_| _ = publish(&mut exchange, 2_000, 6 << 20, &[2]));
        go_on(&mut exchange, 2_000..5_001);
        assert!(exchange.is_congested() && exchange.is_full(41 << 20));

        assert_eq!(exchange.deadline(), Some(Nanos(6_000 * MS)));
        exchange.look_at_time(Nanos(6_000 * MS));
        assert!(!exchange.is_congested(), "it has stopped");
        assert!(!exchange.owes(core(2), 1));
    }

    #[test]
    fn a_core_that_was_held_up_itself_does_not_blame_the_others() {
        let mut exchange = Exchange::default();
        let round = publish(&mut exchange, 0, 1, &[2]);
        exchange.look_at_time(Nanos(150 * MS));
        assert_eq!((ended(&mut exchange), exchange.deadline()), (vec![], Some(Nanos(250 * MS))));
        exchange.answered(core(2), round, count(1), Nanos(151 * MS));
        assert_eq!(ended(&mut exchange), [(1, ":2".to_owned())]);
        publish(&mut exchange, 200, 1, &[2]);
        (1..9).for_each(|times| exchange.look_at_time(Nanos((200 + times * 150) * MS)));
        assert_eq!(ended(&mut exchange).len(), 1, "and nobody waits for ever");
    }

    #[test]
    fn a_core_that_was_late_once_counts_again_while_messages_go_on() {
        let mut exchange = Exchange::default();
        let mut rounds = vec![publish(&mut exchange, 0, 1, &[2])];
        exchange.look_at_time(Nanos(100 * MS));
        assert_eq!(ended(&mut exchange).len(), 1);
        // There is always a newer one on its way to it when it answers.
        for at_ms in (110..200).step_by(10) {
            rounds.push(publish(&mut exchange, at_ms, 1, &[2]));
            let number = rounds.remove(0);
            exchange.answered(core(2), number, count(1), Nanos((at_ms + 1) * MS));
        }
        assert_eq!(ended(&mut exchange).last(), Some(&(9, ":2".to_owned())));
    }

    #[test]
    fn a_round_waits_for_its_own_core_however_long_that_takes() {
        let mut exchange = Exchange::default();
        let token = Token { connection: 1, sequence: 1, part: 0 };
        let calls = vec![(Some(token), message(false, b"channel", b""))];
        let round = exchange.begin(Nanos(0), 1, calls);
        assert!(exchange.owes(core(2), 1));
        exchange.lost(core(2));
        exchange.look_at_time(Nanos(500 * MS));
        assert_eq!((ended(&mut exchange), exchange.deadline()), (vec![], None));
        exchange.answered_here(round, count(3));
        assert_eq!(ended(&mut exchange), [(1, ":3".to_owned())]);
    }
}
