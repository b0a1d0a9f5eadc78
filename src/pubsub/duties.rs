//! What this core has to do for the clients of others, and of its own: the rounds that it was sent
//! and has not answered.
//!
//! A message that many listen to takes long to hand out. So a round is left in the middle of one
//! when the turn has taken long enough, or when clients owe too much memory, and gone on with
//! later. Rounds are answered in the order in which they came, so messages keep the order of their
//! publisher.

use std::ops::Bound;
use std::rc::Rc;
use std::vec::IntoIter;

use bytes::Bytes;
use proto::notes::{Answer, Answers, Call, Reach, Round, Task};
use shards::ids::Address;

use super::bundle::Bundle;
use super::listeners::{Listeners, Tried};

/// What the names in the answers to one round may take, in bytes.
const NAMED_BYTES_MAX: usize = 16 << 20;
/// So many are sent whatever waits on the link.
const FEW_NAMED_BYTES_MAX: usize = 16 << 10;
/// What a name takes besides itself, about.
const OVERHEAD_BYTES: usize = 32;

/// A round to answer.
#[derive(Debug)]
pub struct Duty {
    /// The core whose round it is.
    pub from: Address,
    /// Whether that has forgotten it, since their link has broken. In its next life it would take
    /// the answer for that to rounds of the same numbers.
    pub is_forgotten: bool,
    number: u64,
    calls: IntoIter<Call>,
    answers: Vec<Answer>,
    named_bytes: usize,
    delivery: Option<Delivery>,
    naming: Option<Naming>,
}

/// Names that are being looked for.
#[derive(Debug)]
struct Naming {
    call: Call,
    from: Tried,
    names: Vec<Bytes>,
}

/// Messages that are being handed out.
#[derive(Debug)]
struct Delivery {
    bundle: Bundle,
    receivers: IntoIter<Receiver>,
    /// The client that gets them now.
    current: u32,
    /// The patterns that have yet to be tried, if any.
    patterns: Option<Tried>,
    count: u64,
    /// [`Listeners::departures`] when it began. While that stays, all receivers still listen.
    departures: u64,
}

impl Delivery {
    /// That of the message of `call`, and of the `next` ones that can go with it. The first
    /// patterns are tried.
    fn begin(call: Call, next: &mut IntoIter<Call>, listeners: &Listeners) -> Self {
        let (mut receivers, mut patterns) = (listeners.of_channel(&call), None);
        if listeners.has_patterns_for(&call) {
            let (more, rest) = listeners.of_patterns(&call, Bound::Unbounded);
            receivers.extend(more);
            patterns = rest;
        }
        let mut bundle = Bundle::new(call);
        // Who listens under two names gets a message for both before the next one.
        if let ([(_, first), .., (_, last)], None) = (&receivers[..], &patterns)
            && first == last
        {
            bundle.fill(next, first.as_deref().map_or(0, <[u8]>::len));
        }
        let (receivers, departures) = (receivers.into_iter(), listeners.departures());
        Delivery { bundle, receivers, current: 0, patterns, count: 0, departures }
    }

    /// Finds the next receiver, or tries more patterns; `None` when there is neither.
    fn go_on(&mut self, listeners: &Listeners) -> Option<Step> {
        let (call, are_all_there) =
            (self.bundle.first(), self.departures == listeners.departures());
        let next = self.receivers.find(|receiver| are_all_there || listeners.has(call, receiver));
        if let Some((client, pattern)) = next {
            self.count += 1;
            self.current = client;
            self.bundle.address(pattern, self.receivers.len() > 0);
            return Some(Step::Message);
        }
        let (receivers, rest) = listeners.of_patterns(call, self.patterns.take()?);
        (self.receivers, self.patterns) = (receivers.into_iter(), rest);
        Some(Step::Tried)
    }
}

/// Who gets a message, and the pattern that is the reason if there is one.
pub type Receiver = (u32, Option<Rc<[u8]>>);

/// What [`Duty::go_on`] came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There are messages for a client: [`Duty::current`].
    Message,
    /// Some more patterns were tried, which may have taken long.
    Tried,
    /// A call was dealt with.
    Answered,
    /// All were.
    Done,
}

impl Duty {
    /// A round of `from` that has just come.
    pub fn new(from: Address, Round { number, calls }: Round) -> Self {
        let calls = calls.into_iter();
        Duty {
            from,
            is_forgotten: false,
            number,
            calls,
            answers: Vec::new(),
            named_bytes: 0,
            delivery: None,
            naming: None,
        }
    }

    /// Takes the next step on the core `here`.
    pub fn go_on(&mut self, here: Address, listeners: &Listeners) -> Step {
        if let Some(delivery) = &mut self.delivery {
            if let Some(step) = delivery.go_on(listeners) {
                return step;
            }
            let answer = Answer { counts: vec![delivery.count], ..Answer::default() };
            self.answers.extend(std::iter::repeat_n(answer, delivery.bundle.messages()));
            self.delivery = None;
            return Step::Answered;
        }
        if let Some(naming) = self.naming.take() {
            return self.name(naming, listeners);
        }
        let Some(call) = self.calls.next() else { return Step::Done };
        let is_meant = match call.reach() {
            Reach::Cluster => true,
            Reach::Node => self.from.node == here.node,
            Reach::Core => self.from == here,
        };
        match call.task() {
            Task::Unspecified | Task::Deliver => {}
            Task::Count if is_meant => {
                let counts = listeners.count_each(&call);
                self.answers.push(Answer { counts, ..Answer::default() });
                return Step::Answered;
            }
            Task::NameChannels | Task::NamePatterns if is_meant => {
                let (from, names) = (Bound::Unbounded, Vec::new());
                return self.name(Naming { call, from, names }, listeners);
            }
            Task::Count | Task::NameChannels | Task::NamePatterns => {
                self.answers.push(Answer::default());
                return Step::Answered;
            }
        }
        let has_patterns = listeners.has_patterns_for(&call);
        self.delivery = Some(Delivery::begin(call, &mut self.calls, listeners));
        if has_patterns { Step::Tried } else { self.go_on(here, listeners) }
    }

    /// The client that is next, and its messages; nothing unless [`go_on`](Self::go_on) said so.
    pub fn current(&mut self) -> Option<(u32, &mut Bundle)> {
        self.delivery.as_mut().map(|delivery| (delivery.current, &mut delivery.bundle))
    }

    /// Leaves the names out of the answers if they are many, since the way to who asked `is_full`.
    /// They travel in front of heartbeats, and nothing else holds back who asks for them.
    pub fn withhold_names_if(&mut self, is_full: impl FnOnce() -> bool) {
        if self.named_bytes > FEW_NAMED_BYTES_MAX && is_full() {
            let named = self.answers.iter_mut().filter(|answer| !answer.names.is_empty());
            named.for_each(|answer| *answer = Answer { is_cut: true, ..Answer::default() });
        }
    }

    /// The answers, when all is done.
    pub fn finish(self) -> Answers {
        Answers { number: self.number, answers: self.answers }
    }

    /// Looks for more of the names that were asked for.
    fn name(&mut self, mut naming: Naming, listeners: &Listeners) -> Step {
        let (found, rest) = listeners.names(&naming.call, naming.from);
        self.named_bytes += found.iter().map(|name| name.len() + OVERHEAD_BYTES).sum::<usize>();
        naming.names.extend(found);
        if self.named_bytes > NAMED_BYTES_MAX && !naming.names.is_empty() {
            self.answers.push(Answer { is_cut: true, ..Answer::default() });
            return Step::Answered;
        }
        match rest {
            Some(from) => {
                self.naming = Some(Naming { from, ..naming });
                Step::Tried
            }
            None => {
                self.answers.push(Answer { names: naming.names, ..Answer::default() });
                Step::Answered
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::resp::Version;
    use shards::ids::{CoreIndex, NodeId};

    use super::*;
    use crate::pubsub::listeners::{Message, Topic};
    use crate::pubsub::message;

    fn core(node: u16, core: u16) -> Address {
        Address { node: NodeId(node), core: CoreIndex(core) }
    }

    /// Goes on to the end, and returns who got what.
    fn receivers(duty: &mut Duty, listeners: &Listeners) -> Vec<u32> {
        let mut all = Vec::new();
        loop {
            match duty.go_on(core(1, 0), listeners) {
                Step::Message => all.extend(duty.current().map(|(client, _)| client)),
                Step::Tried | Step::Answered => {}
                Step::Done => return all,
            }
        }
    }

    #[test]
    fn who_leaves_while_a_message_is_handed_out_does_not_get_it() {
        let mut listeners = Listeners::default();
        (1..=5).for_each(|id| assert!(listeners.add(id, Topic::Channel, b"news")));
        assert!(listeners.add(6, Topic::Pattern, b"n*"));
        let calls = vec![message(false, b"news", b"1"), message(false, b"news", b"2")];
        let mut duty = Duty::new(core(2, 0), Round { number: 7, calls });
        assert_eq!(duty.go_on(core(1, 0), &listeners), Step::Tried);
        assert_eq!(duty.go_on(core(1, 0), &listeners), Step::Message);
        listeners.leave(3);
        listeners.leave(6);
        assert_eq!(receivers(&mut duty, &listeners), [2, 4, 5, 1, 2, 4, 5]);
        let Answers { number, answers } = duty.finish();
        let counts: Vec<_> = answers.iter().map(|answer| answer.counts[0]).collect();
        assert_eq!((number, counts), (7, vec![4, 4]));
    }

    /// Hands messages out to clients of which every third speaks RESP3. Each has to get the same as
    /// if they had come one by one. Returns in how many pieces that was.
    fn pieces(subscriptions: &[(u32, Topic, &str)], calls: Vec<Call>) -> usize {
        let version = |client| if client % 3 == 0 { Version::Resp3 } else { Version::Resp2 };
        let (mut expected, mut counts) = (BTreeMap::new(), vec![0; calls.len()]);
        for (call, count) in calls.iter().zip(&mut counts) {
            for &(client, topic, name) in subscriptions {
                let pattern = (topic == Topic::Pattern).then_some(name.as_bytes());
                if call.is_sharded == (topic == Topic::ShardChannel)
                    && crate::commands::glob::matches(name.as_bytes(), &call.names[0])
                {
                    let message = Message { pattern, ..Message::of(call) };
                    message.encode(version(client), expected.entry(client).or_default());
                    *count += 1;
                }
            }
        }
        let (mut listeners, mut got, mut pieces) = (Listeners::default(), BTreeMap::new(), 0);
        for &(client, topic, name) in subscriptions {
            assert!(listeners.add(client, topic, name.as_bytes()));
        }
        let mut duty = Duty::new(core(2, 0), Round { number: 1, calls });
        while let step = duty.go_on(core(1, 0), &listeners)
            && step != Step::Done
        {
            if let Some((client, bundle)) = duty.current().filter(|_| step == Step::Message) {
                bundle.encode(version(client), got.entry(client).or_default());
                pieces += 1;
            }
        }
        assert!(got == expected, "somebody has got something else");
        assert!(duty.finish().answers.iter().map(|answer| answer.counts[0]).eq(counts));
        pieces
    }

    #[test]
    fn messages_in_a_row_are_handed_out_together_and_nobody_can_tell() {
        let all = |topic, name| (1..=6).map(move |client| (client, topic, name));
        let mut subscriptions: Vec<_> = all(Topic::Channel, "a").collect();
        subscriptions.extend(all(Topic::Channel, "b").chain(all(Topic::ShardChannel, "b")));
        let channels = [(false, b"a"), (false, b"b"), (true, b"b"), (false, b"a")];
        let calls = |bytes: usize| {
            let rows = channels.iter().flat_map(|channel| [channel; 4]).zip(0..);
            rows.map(|(&(is_sharded, name), n)| message(is_sharded, name, &vec![n; bytes]))
                .collect()
        };
        for (bytes, bundles) in [(1, 4), (12_000, 8), (40_000, 16)] {
            assert_eq!(pieces(&subscriptions, calls(bytes)), 6 * bundles);
        }
        let mut patterns: Vec<_> = all(Topic::Pattern, "?").collect();
        assert_eq!(pieces(&patterns, calls(1)), 6 * 3);
        patterns.extend(all(Topic::Pattern, "a*"));
        pieces(&patterns, calls(1));
        subscriptions.extend(patterns);
        pieces(&subscriptions, calls(1));
        // More than are tried at once come before those that match.
        let others: Vec<_> = (0..300).map(|number| number.to_string()).collect();
        subscriptions.extend(others.iter().map(|name| (1, Topic::Pattern, &name[..])));
        pieces(&subscriptions, calls(1));
    }

    #[test]
    fn a_question_about_a_channel_is_not_taken_for_its_next_message() {
        let first = message(false, b"news", b"1");
        let mut calls = vec![Call { task: Task::Count.into(), ..first.clone() }].into_iter();
        Bundle::new(first).fill(&mut calls, 0);
        assert_eq!(calls.len(), 1);
    }

    #[test]
    fn the_names_in_the_answers_to_a_round_are_bounded_together() {
        let mut listeners = Listeners::default();
        let name = |number: u32| [&number.to_le_bytes()[..], &[7; 4_000]].concat();
        (0..1_000).for_each(|id| assert!(listeners.add(id, Topic::Channel, &name(id))));
        let names = vec![Bytes::from_static(b"*")];
        let call = Call { task: Task::NameChannels.into(), names, ..Call::default() };
        let none = Call { names: vec![Bytes::from_static(b"other")], ..call.clone() };
        let calls = [vec![call; 10], vec![none]].concat();
        let mut duty = Duty::new(core(2, 0), Round { number: 1, calls });
        receivers(&mut duty, &listeners);
        let answers = duty.finish().answers;
        assert!(!answers[0].is_cut && answers[9].is_cut && !answers[10].is_cut);
        let bytes = answers.iter().flat_map(|answer| &answer.names).map(Bytes::len).sum::<usize>();
        assert!(bytes <= NAMED_BYTES_MAX, "{bytes}");
    }

    #[test]
    fn a_core_counts_its_own_listeners_for_who_asks_each_core() {
        let mut listeners = Listeners::default();
        assert!(listeners.add(1, Topic::Channel, b"news"));
        for (reach, from, count) in [
            (Reach::Cluster, core(2, 0), Some(1)),
            (Reach::Node, core(2, 0), None),
            (Reach::Node, core(1, 1), Some(1)),
            (Reach::Core, core(1, 1), None),
            (Reach::Core, core(1, 0), Some(1)),
        ] {
            let (task, names) = (Task::Count.into(), vec![Bytes::from_static(b"news")]);
            let call = Call { task, names, reach: reach.into(), ..Call::default() };
            let mut duty = Duty::new(from, Round { number: 1, calls: vec![call] });
            receivers(&mut duty, &listeners);
            let answers = duty.finish().answers;
            assert_eq!(answers[0].counts.first().copied(), count, "{reach:?} {from}");
        }
    }
}
