//! Who listens to what on one core.
//!
//! A name is kept once, however many listen to it. A message looks its channel up, and then tries
//! all patterns, as in Redis: many different patterns make every message expensive, many channels
//! do not. So patterns are tried some at a time, and whoever does it can pause in between.
//!
//! Invariants: a connection is under a name exactly if the name is among those of the connection;
//! nothing is kept for names that nobody listens to, nor for connections that do not listen.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use ahash::AHashMap;
use bytes::Bytes;
use proto::notes::{Call, Task};
use proto::resp::{Version, encode};

use super::duties::Receiver;
use crate::commands::glob::matches;

/// What all subscriptions of a core may take, in bytes.
const BYTES_MAX: usize = 256 << 20;
/// How many patterns are tried at a time, if they and the channel are short.
const TRIED_MAX: usize = 256;
/// Comparisons of a pattern with a channel that count as another pattern: each character of one may
/// have to be compared with each of the other.
const COMPARISONS: usize = 1_024;
/// Subscriptions of a connection that end at a time. One may have a million.
const LEFT_MAX: usize = 1_024;
/// What a subscription takes besides its name, about.
const OVERHEAD_BYTES: usize = 128;

/// What a client can listen to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// A channel.
    Channel,
    /// All channels that match a pattern.
    Pattern,
    /// A channel of SSUBSCRIBE, which has messages of its own.
    ShardChannel,
}

/// The names of one topic, with the connections that listen.
type Names = BTreeMap<Rc<[u8]>, BTreeSet<u32>>;

/// Up to where patterns were tried.
pub type Tried = Bound<Rc<[u8]>>;

/// See the module's description.
#[derive(Debug, Default)]
pub struct Listeners {
    /// By [`Topic`].
    names: [Names; 3],
    /// What each connection listens to, by [`Topic`].
    connections: AHashMap<u32, [BTreeSet<Rc<[u8]>>; 3]>,
    bytes: usize,
    departures: u64,
}

/// A message as a client gets it.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// Whether it came by SPUBLISH.
    pub is_sharded: bool,
    /// The pattern that the client listens to, unless it is the channel itself.
    pub pattern: Option<&'a [u8]>,
    /// The channel.
    pub channel: &'a [u8],
    /// What was published.
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// The message that a call delivers, for who listens to its channel.
    pub fn of(call: &'a Call) -> Self {
        let channel = call.names.first().map(|name| &name[..]).unwrap_or_default();
        Message { is_sharded: call.is_sharded, pattern: None, channel, payload: &call.message }
    }

    /// Appends it in RESP.
    pub fn encode(&self, version: Version, out: &mut Vec<u8>) {
        encode::push(out, version, if self.pattern.is_some() { 4 } else { 3 });
        let kind: &[u8] = match (self.pattern, self.is_sharded) {
            (Some(_), _) => b"pmessage",
            (None, false) => b"message",
            (None, true) => b"smessage",
        };
        let parts = [Some(kind), self.pattern, Some(self.channel), Some(self.payload)];
        parts.iter().flatten().for_each(|part| encode::bulk(out, part));
    }
}

impl Listeners {
    /// Whether a connection can listen to all of these besides.
    pub fn has_room<'n>(
        &self,
        connection: u32,
        topic: Topic,
        names: impl Iterator<Item = &'n [u8]>,
    ) -> bool {
        let own = self.connections.get(&connection).map(|own| &own[topic as usize]);
        let new: BTreeSet<_> =
            names.filter(|name| own.is_none_or(|own| !own.contains(*name))).collect();
        self.bytes + new.iter().map(|name| name.len() + OVERHEAD_BYTES).sum::<usize>() <= BYTES_MAX
    }

    /// Lets a connection listen to `name`. False if there is no room for more.
    pub fn add(&mut self, connection: u32, topic: Topic, name: &[u8]) -> bool {
        let place = topic as usize;
        let own = self.connections.entry(connection).or_default();
        if own[place].contains(name) {
            return true;
        }
        if self.bytes + name.len() + OVERHEAD_BYTES > BYTES_MAX {
            self.forget_if_silent(connection);
            return false;
        }
        let known = self.names[place].get_key_value(name).map(|(name, _)| name.clone());
        let shared = known.unwrap_or_else(|| name.into());
        own[place].insert(shared.clone());
        self.names[place].entry(shared).or_default().insert(connection);
        self.bytes += name.len() + OVERHEAD_BYTES;
        true
    }

    /// Lets a connection listen to `name` no more.
    pub fn remove(&mut self, connection: u32, topic: Topic, name: &[u8]) {
        let place = topic as usize;
        let Some(own) = self.connections.get_mut(&connection) else { return };
        if !own[place].remove(name) {
            return;
        }
        self.bytes -= name.len() + OVERHEAD_BYTES;
        self.departures += 1;
        if let Some(listening) = self.names[place].get_mut(name) {
            listening.remove(&connection);
            if listening.is_empty() {
                self.names[place].remove(name);
            }
        }
        self.forget_if_silent(connection);
    }

    /// Lets a connection listen to nothing more.
    pub fn leave(&mut self, connection: u32) {
        while !self.leave_some(connection) {}
    }

    /// Ends as many of its subscriptions as a turn has time for. Says whether none is left.
    pub fn leave_some(&mut self, connection: u32) -> bool {
        let Some(own) = self.connections.get(&connection) else { return true };
        let topics = [Topic::Channel, Topic::Pattern, Topic::ShardChannel].into_iter();
        let all =
            topics.flat_map(|topic| own[topic as usize].iter().map(move |name| (topic, name)));
        let some: Vec<_> = all.take(LEFT_MAX).map(|(topic, name)| (topic, name.clone())).collect();
        some.iter().for_each(|(topic, name)| self.remove(connection, *topic, name));
        !self.connections.contains_key(&connection)
    }

    fn forget_if_silent(&mut self, connection: u32) {
        if self.count(connection) == [0; 3] {
            self.connections.remove(&connection);
        }
    }

    /// What a connection listens to.
    pub fn names_of(&self, connection: u32, topic: Topic) -> Vec<Rc<[u8]>> {
        let own = self.connections.get(&connection);
        own.map(|own| own[topic as usize].iter().cloned().collect()).unwrap_or_default()
    }

    /// To how many names a connection listens, by [`Topic`].
    pub fn count(&self, connection: u32) -> [usize; 3] {
        self.connections.get(&connection).map_or([0; 3], |own| own.each_ref().map(BTreeSet::len))
    }

    /// How many different names somebody listens to, by [`Topic`].
    pub fn totals(&self) -> [usize; 3] {
        self.names.each_ref().map(|names| names.len())
    }

    /// How many subscriptions have ended so far.
    pub fn departures(&self) -> u64 {
        self.departures
    }

    /// Whether there are patterns to be tried for the message that a call delivers.
    pub fn has_patterns_for(&self, call: &Call) -> bool {
        !call.is_sharded && !self.names[Topic::Pattern as usize].is_empty()
    }

    /// Who gets the message that a call delivers for listening to its channel.
    pub fn of_channel(&self, call: &Call) -> Vec<Receiver> {
        let listening = self.topic(call.is_sharded).get(Message::of(call).channel);
        listening.into_iter().flatten().map(|&id| (id, None)).collect()
    }

    /// How many those are.
    pub fn count_of_channel(&self, call: &Call) -> usize {
        let listening = self.topic(call.is_sharded).get(Message::of(call).channel);
        listening.map_or(0, |listening| listening.len())
    }

    /// Who gets it for one of the next patterns, of which some are tried. Also says where to go on,
    /// unless that were all. Who listens to several that match gets the message several times.
    pub fn of_patterns(&self, call: &Call, from: Tried) -> (Vec<Receiver>, Option<Tried>) {
        let (channel, mut receivers) = (Message::of(call).channel, Vec::new());
        let patterns = &self.names[Topic::Pattern as usize];
        let rest = try_some(patterns, from, channel.len(), |pattern, listening| {
            if matches(pattern, channel) {
                receivers.extend(listening.iter().map(|&id| (id, Some(pattern.clone()))));
            }
        });
        (receivers, rest)
    }

    /// Whether `receiver` still listens to what made it one for this call.
    pub fn has(&self, call: &Call, (id, pattern): &Receiver) -> bool {
        let listening = match pattern {
            Some(pattern) => self.names[Topic::Pattern as usize].get(pattern),
            None => self.topic(call.is_sharded).get(Message::of(call).channel),
        };
        listening.is_some_and(|listening| listening.contains(id))
    }

    /// How many listen to each of the channels that a call names.
    pub fn count_each(&self, call: &Call) -> Vec<u64> {
        let channels = self.topic(call.is_sharded);
        let count = |name: &[u8]| channels.get(name).map_or(0, BTreeSet::len) as u64;
        call.names.iter().map(|name| count(name)).collect()
    }

    /// The next names that a call asks for: channels that match its pattern, or all patterns. Some
    /// are tried, as in [`of_patterns`](Self::of_patterns).
    pub fn names(&self, call: &Call, from: Tried) -> (Vec<Bytes>, Option<Tried>) {
        let (is_about_patterns, wanted) = (call.task() == Task::NamePatterns, Message::of(call));
        let names = match is_about_patterns {
            true => &self.names[Topic::Pattern as usize],
            false => self.topic(call.is_sharded),
        };
        let mut found = Vec::new();
        let rest = try_some(names, from, wanted.channel.len(), |name, _| {
            if is_about_patterns || matches(wanted.channel, name) {
                found.push(Bytes::copy_from_slice(name));
            }
        });
        (found, rest)
    }

    /// Who listens to channels of this kind.
    fn topic(&self, is_sharded: bool) -> &Names {
        &self.names[if is_sharded { Topic::ShardChannel } else { Topic::Channel } as usize]
    }
}

/// Compares some of the names with another that has `length` bytes. Says where to go on, unless
/// that were all.
fn try_some(
    names: &Names,
    from: Tried,
    length: usize,
    mut compare: impl FnMut(&Rc<[u8]>, &BTreeSet<u32>),
) -> Option<Tried> {
    let mut tried = 0;
    for (name, listening) in names.range((from, Bound::Unbounded)) {
        compare(name, listening);
        tried += 1 + name.len() * length / COMPARISONS;
        if tried >= TRIED_MAX {
            return Some(Bound::Excluded(name.clone()));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::message;

    fn receivers(listeners: &Listeners, is_sharded: bool, channel: &str) -> Vec<(u32, String)> {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let call = message(is_sharded, channel.as_bytes(), b"");
        let named = |(id, pattern): Receiver| (id, text(pattern.as_deref().unwrap_or_default()));
        let (mut found, mut next) = (listeners.of_channel(&call), Some(Bound::Unbounded));
        while let Some(from) = next.take_if(|_| !is_sharded) {
            let (more, rest) = listeners.of_patterns(&call, from);
            found.extend(more);
            next = rest;
        }
        let mut all: Vec<_> = found.into_iter().map(named).collect();
        all.sort();
        all
    }

    #[test]
    fn a_message_reaches_who_listens_to_its_channel_or_to_a_pattern() {
        let mut listeners = Listeners::default();
        for (id, topic, name) in [
            (1, Topic::Channel, "news"),
            (1, Topic::Pattern, "n*"),
            (2, Topic::Pattern, "n*"),
            (2, Topic::Pattern, "*s"),
            (3, Topic::ShardChannel, "news"),
            (4, Topic::Channel, "other"),
            (1, Topic::Channel, "news"),
        ] {
            assert!(listeners.add(id, topic, name.as_bytes()));
        }
        let named = |id, name: &str| (id, name.to_owned());
        let expected = [named(1, ""), named(1, "n*"), named(2, "*s"), named(2, "n*")];
        assert_eq!(receivers(&listeners, false, "news"), expected);
        assert_eq!(receivers(&listeners, true, "news"), [named(3, "")]);
        assert_eq!((listeners.count(1), listeners.totals()), ([1, 1, 0], [2, 2, 1]));
        listeners.remove(1, Topic::Pattern, b"n*");
        listeners.remove(2, Topic::Channel, b"news");
        assert_eq!(receivers(&listeners, false, "news").len(), 3);
    }

    #[test]
    fn patterns_are_tried_some_at_a_time_and_long_ones_one_by_one() {
        let mut listeners = Listeners::default();
        (0..1_000).for_each(|id| {
            assert!(listeners.add(id, Topic::Pattern, format!("n*{id}").as_bytes()))
        });
        let call = message(false, b"n-1-17", b"");
        let (mut from, mut steps, mut found) = (Some(Bound::Unbounded), 0, Vec::new());
        while let Some(place) = from {
            let (receivers, next) = listeners.of_patterns(&call, place);
            found.extend(receivers.into_iter().map(|(id, _)| id));
            (from, steps) = (next, steps + 1);
        }
        assert_eq!((steps, found), (4, vec![17, 7]));
        let channel = vec![b'a'; 4_000];
        let (_, next) = listeners.of_patterns(&message(false, &channel, b""), Bound::Unbounded);
        assert_eq!(next, Some(Bound::Excluded((&b"n*11"[..]).into())));
    }

    #[test]
    fn nothing_is_kept_for_who_has_left() {
        let mut listeners = Listeners::default();
        for id in 0..100_u32 {
            for topic in [Topic::Channel, Topic::Pattern, Topic::ShardChannel] {
                assert!(listeners.add(id, topic, b"common"));
                assert!(listeners.add(id, topic, &id.to_le_bytes()));
            }
        }
        assert_eq!(listeners.totals(), [101; 3]);
        (0..100).for_each(|id| listeners.leave(id));
        assert_eq!((listeners.totals(), listeners.bytes), ([0; 3], 0));
        assert!(listeners.connections.is_empty());
    }

    #[test]
    fn the_names_of_a_core_are_bounded() {
        let mut listeners = Listeners::default();
        let name = |number: u32| [&number.to_le_bytes()[..], &vec![7; 60_000]].concat();
        let taken = (0..u32::MAX).take_while(|&id| listeners.add(id, Topic::Channel, &name(id)));
        let taken = taken.count();
        assert!((4_000..5_000).contains(&taken), "{taken}");
        assert!(listeners.connections.len() == taken && listeners.bytes <= BYTES_MAX);
        listeners.leave(0);
        let (one, other) = (name(0), name(1));
        assert!(listeners.has_room(0, Topic::Channel, [&one[..], &one].into_iter()));
        assert!(!listeners.has_room(0, Topic::Channel, [&one[..], &other].into_iter()));
        assert!(listeners.add(0, Topic::Channel, b"short"));
    }
}
