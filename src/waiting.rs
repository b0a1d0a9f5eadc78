//! Clients that wait until a key has something for them (BLPOP and its kin), in line.
//!
//! The line for a key is on the core that leads its shard, or on another that has a replica while
//! nobody is known to lead. The engine tells that core whenever the key changes
//! ([`Outputs::watched`](shards::contract::Outputs)), and those who have waited longest are offered
//! what there is: as many of them as it has elements, and no more at a time than can take one in
//! a moment.
//!
//! An offer is only a hint. Who gets one takes the element as he would have done without it, and
//! waits on if somebody was quicker. So an element is never on its way to nobody, and neither a
//! lost offer nor a line on the wrong core costs more than time: who waits says so again every
//! [`RENEWAL`], and is then offered what he has missed. Who waits no more says that, too, and who
//! has said nothing for [`LIFE`] is out.
//!
//! A stream is read, not emptied, so what it has says nothing of who still waits for some of it.
//! Those who read it are told of each entry that comes. Who lines up at that very moment misses it,
//! and so looks by himself once he stands there, and now and then.
//!
//! Invariants: a key is watched as long as it has a line. Lines hold a bounded number of clients;
//! the others are offered what the key has whenever they say again that they wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::notes::{Offer, Wait, Waiter};
use shards::collections::Kind;
use shards::contract::Watched;
use shards::ids::{Address, CoreIndex, Nanos, NodeId, ShardId};

/// How often a client says that it still waits.
pub const RENEWAL: Duration = Duration::from_secs(1);
/// For how long he counts as somebody who waits after that. A node that stands still should not be
/// offered for long what others could take.
const LIFE: Duration = Duration::from_millis(1_500);
/// How long an element counts as taken that was offered to somebody, unless he tries to take it.
const OFFER_LIFE: Duration = Duration::from_millis(500);
/// Elements of a key that are offered at the same time. Each is taken by a write of its own, so
/// that the last of thousands would come too late.
const OFFERS_MAX: usize = 64;
/// What consumers of a stream's groups wait for has numbers from here on, for each group its own.
pub const GROUPS_FROM: u32 = 1 << 8;
/// Clients in all lines of a core.
const WAITING_MAX: usize = 1 << 20;

/// All that a core has to do with it.
#[derive(Debug, Default)]
pub struct Waiting {
    /// What clients of this core wait for, to be told in the next turn.
    pub asked: Vec<Wait>,
    /// Who waits for keys that are here.
    pub lines: Lines,
    /// Offers to those that found no place in a line.
    pub unlisted: Vec<(Address, Offer)>,
    /// Clients of the node that wait.
    pub clients: WaitingClients,
}

/// How many clients wait. All cores of a node have the same one.
#[derive(Clone, Debug, Default)]
pub struct WaitingClients(Arc<AtomicU64>);

/// Counts a client as one that waits, for as long as it exists.
#[derive(Debug)]
pub struct Counted(WaitingClients);

impl WaitingClients {
    /// Their number.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// One more.
    pub fn add(&self) -> Counted {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(self.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A place in a line: since when somebody waits, at which core, and who.
type Place = (u64, Address, (u32, u32, u32));

/// Before all others.
const FIRST_PLACE: Place = (0, Address { node: NodeId(0), core: CoreIndex(0) }, (0, 0, 0));

#[derive(Debug, Default)]
struct Line {
    /// Each under the number of the kind that he waits for, with when he last said so.
    waiting: BTreeMap<(u32, Place), Nanos>,
    kind: Option<u32>,
    elements: u64,
    /// When elements were offered that are probably being taken, the oldest first.
    offers: VecDeque<Nanos>,
}

/// The place that a wait has, or had, under its kind.
fn place(core: Address, wait: &Wait) -> Option<(u32, Place)> {
    let Waiter { connection, sequence, part } = wait.waiter?;
    Some((wait.kind, (wait.since_ms, core, (connection, sequence, part))))
}

fn offer_to(place: Place, key: &(ShardId, Box<[u8]>)) -> (Address, Offer) {
    let (_, core, (connection, sequence, part)) = place;
    let waiter = Some(Waiter { connection, sequence, part });
    let (shard, key) = (u32::from(key.0.0), key.1.to_vec().into());
    (core, Offer { waiter, shard, key })
}

/// The lines for the keys of a core. See the module's description.
#[derive(Debug, Default)]
pub struct Lines {
    lines: BTreeMap<(ShardId, Box<[u8]>), Line>,
    /// Clients in all of them.
    waiting: usize,
}

impl Lines {
    /// Lets a client of `core` wait, or notes that it still does. Whoever calls it has the key
    /// watched then. False if there is no place left.
    pub fn enter(&mut self, now: Nanos, core: Address, wait: &Wait) -> bool {
        let Some(place) = place(core, wait) else { return false };
        let key = (ShardId(wait.shard as u16), wait.key[..].into());
        let is_known = self.lines.get(&key).is_some_and(|line| line.waiting.contains_key(&place));
        if !is_known && self.waiting >= WAITING_MAX {
            return false;
        }
        let line = self.lines.entry(key).or_default();
        line.waiting.insert(place, now);
        self.waiting += usize::from(!is_known);
        true
    }

    /// Whether there is a line for a key.
    pub fn has_line(&self, shard: ShardId, key: &[u8]) -> bool {
        self.lines.contains_key(&(shard, key.into()))
    }

    /// Lines that have no place left.
    #[cfg(test)]
    pub fn full() -> Self {
        Lines { waiting: WAITING_MAX, ..Lines::default() }
    }

    /// A client of `core` waits no more.
    pub fn leave(&mut self, core: Address, wait: &Wait) {
        let line = self.lines.get_mut(&(ShardId(wait.shard as u16), wait.key[..].into()));
        let left =
            line.zip(place(core, wait)).and_then(|(line, place)| line.waiting.remove(&place));
        self.waiting -= usize::from(left.is_some());
    }

    /// Notes what a key has, and returns to whom that is offered.
    pub fn changed(&mut self, now: Nanos, watched: Watched) -> Vec<(Address, Offer)> {
        let key = (watched.shard, watched.key);
        let Some(line) = self.lines.get_mut(&key) else { return Vec::new() };
        if watched.kind == Some(Kind::Stream) {
            (line.kind, line.elements) = (Some(Kind::Stream as u32), 0);
            return self.tell_readers(now, &key, (Kind::Stream as u32, watched.elements));
        }
        line.kind = watched.kind.map(|kind| kind as u32);
        line.elements = watched.elements;
        // Whoever tried to take something, one offer less is open. If it was somebody else, the
        // worst is that two try to take the same.
        let taken = (watched.pops as usize).min(line.offers.len());
        line.offers.drain(..taken);
        line.offers.truncate(usize::try_from(line.elements).unwrap_or(usize::MAX));
        self.offer(now, key)
    }

    /// Somebody does not want what he was offered: it goes to the next.
    pub fn declined(&mut self, now: Nanos, offer: &Offer) -> Vec<(Address, Offer)> {
        let key = (ShardId(offer.shard as u16), offer.key[..].into());
        let Some(line) = self.lines.get_mut(&key) else { return Vec::new() };
        if line.kind == Some(Kind::Stream as u32) {
            return self.tell_readers(now, &key, (GROUPS_FROM, 1));
        }
        line.offers.pop_front();
        self.offer(now, key)
    }

    /// So many entries were added to a stream: offers them to all who read it, and to as many
    /// consumers of each group; or only to those, where the kinds begin with theirs.
    fn tell_readers(
        &mut self,
        now: Nanos,
        key: &(ShardId, Box<[u8]>),
        (first_kind, added): (u32, u64),
    ) -> Vec<(Address, Offer)> {
        let Some(line) = self.lines.get_mut(key).filter(|_| added > 0) else { return Vec::new() };
        let oldest = now.0.saturating_sub(LIFE.as_nanos() as u64);
        let readers = Kind::Stream as u32;
        let (mut chosen, mut kind) = (Vec::new(), first_kind);
        // One kind after the other, without a look at those who are not meant.
        while let Some(((next, _), _)) = line.waiting.range((kind, FIRST_PLACE)..).next() {
            kind = *next;
            let count = if kind == readers { usize::MAX } else { added as usize };
            let waiting = line.waiting.range((kind, FIRST_PLACE)..);
            let waiting = waiting.take_while(|((other, _), _)| *other == kind);
            let waiting = waiting.filter(|(_, renewed)| renewed.0 >= oldest).take(count);
            let is_meant = kind == readers || kind >= GROUPS_FROM;
            chosen.extend(waiting.map(|(place, _)| *place).filter(|_| is_meant));
            let Some(behind) = kind.checked_add(1) else { break };
            kind = behind;
        }
        self.waiting -= chosen.len();
        chosen.iter().for_each(|place| _ = line.waiting.remove(place));
        chosen.into_iter().map(|(_, place)| offer_to(place, key)).collect()
    }

    fn offer(&mut self, now: Nanos, key: (ShardId, Box<[u8]>)) -> Vec<(Address, Offer)> {
        let Some(line) = self.lines.get_mut(&key) else { return Vec::new() };
        let oldest = now.0.saturating_sub(OFFER_LIFE.as_nanos() as u64);
        let over = line.offers.iter().take_while(|offered| offered.0 < oldest).count();
        line.offers.drain(..over);
        let Some(kind) = line.kind else { return Vec::new() };
        let free = line.elements.saturating_sub(line.offers.len() as u64);
        let free = free.min(OFFERS_MAX.saturating_sub(line.offers.len()) as u64) as usize;
        let wanted =
            line.waiting.range((kind, FIRST_PLACE)..).take_while(|((other, _), _)| *other == kind);
        let oldest = now.0.saturating_sub(LIFE.as_nanos() as u64);
        let wanted = wanted.filter(|(_, renewed)| renewed.0 >= oldest);
        let chosen: Vec<Place> = wanted.take(free).map(|((_, place), _)| *place).collect();
        line.offers.extend(chosen.iter().map(|_| now));
        self.waiting -= chosen.len();
        let offer = |place: Place| {
            line.waiting.remove(&(kind, place));
            offer_to(place, &key)
        };
        chosen.into_iter().map(offer).collect()
    }

    /// The link to a core broke: its clients will say again that they wait.
    pub fn lost(&mut self, core: Address) {
        for line in self.lines.values_mut() {
            let before = line.waiting.len();
            line.waiting.retain(|(_, (_, other, _)), _| *other != core);
            self.waiting -= before - line.waiting.len();
        }
    }

    /// Forgets who has not said for a while that he waits, and returns the keys that nobody waits
    /// for any more.
    pub fn expire(&mut self, now: Nanos) -> Vec<(ShardId, Box<[u8]>)> {
        let oldest = now.0.saturating_sub(LIFE.as_nanos() as u64);
        let mut left = Vec::new();
        let waiting = &mut self.waiting;
        self.lines.retain(|key, line| {
            let before = line.waiting.len();
            line.waiting.retain(|_, renewed| renewed.0 >= oldest);
            *waiting -= before - line.waiting.len();
            // Who was just offered something may be back in a moment.
            let is_offering = line.offers.back().is_some_and(|offered| offered.0 >= oldest);
            let is_kept = !line.waiting.is_empty() || is_offering;
            if !is_kept {
                left.push(key.clone());
            }
            is_kept
        });
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const NOBODY: [u32; 0] = [];

    fn core(node: u16) -> Address {
        Address { node: NodeId(node), core: CoreIndex(0) }
    }

    fn wait(connection: u32, since_ms: u64) -> Wait {
        let waiter = Some(Waiter { connection, sequence: 1, part: 0 });
        let (kind, key) = (Kind::List as u32, (&b"queue"[..]).into());
        Wait { waiter, shard: 3, key, kind, since_ms, is_over: false }
    }

    fn has(elements: u64) -> Watched {
        let kind = (elements > 0).then_some(Kind::List);
        Watched { shard: ShardId(3), key: (&b"queue"[..]).into(), kind, elements, pops: 0 }
    }

    /// What it has after somebody has taken something.
    fn has_after_pop(elements: u64) -> Watched {
        Watched { pops: 1, ..has(elements) }
    }

    fn who(offers: Vec<(Address, Offer)>) -> Vec<u32> {
        let connection = |(_, offer): (Address, Offer)| offer.waiter.map(|who| who.connection);
        offers.into_iter().filter_map(connection).collect()
    }

    #[test]
    fn who_has_waited_longest_is_offered_each_element_once() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        for (connection, since_ms) in [(1, 30), (2, 10), (3, 20), (4, 40)] {
            assert!(lines.enter(now, core(connection as u16), &wait(connection, since_ms)));
        }
        assert_eq!(who(lines.changed(now, has(0))), NOBODY);
        assert_eq!(who(lines.changed(now, has(2))), [2, 3]);
        assert_eq!(who(lines.changed(now, has(2))), NOBODY, "they are about to take them");
        assert_eq!(who(lines.changed(now, has_after_pop(1))), NOBODY, "the other is about to");
        assert_eq!(who(lines.changed(now, has(2))), [1]);
        let set = Watched { kind: Some(Kind::Set), ..has(5) };
        assert_eq!(who(lines.changed(now, set)), NOBODY, "it is no list");
    }

    #[test]
    fn what_comes_while_something_else_is_taken_is_offered_at_once() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        (1..4).for_each(|number| _ = lines.enter(now, core(1), &wait(number, u64::from(number))));
        assert_eq!(who(lines.changed(now, has(1))), [1]);
        assert_eq!(who(lines.changed(now, has_after_pop(1))), [2], "one went, and another came");
        assert_eq!(who(lines.changed(now, has_after_pop(1))), [3]);
    }

    #[test]
    fn no_more_is_offered_at_a_time_than_can_be_taken_in_a_moment() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        let set = |number| Wait { kind: Kind::Set as u32, ..wait(number, u64::from(number)) };
        (1..=1_000).for_each(|number| _ = lines.enter(now, core(1), &set(number)));
        assert_eq!(who(lines.changed(now, has(1_000))), NOBODY, "all wait for a set");
        (1..=1_000).for_each(|number| _ = lines.enter(now, core(2), &wait(number, 7)));
        let first: Vec<u32> = (1..=OFFERS_MAX as u32).collect();
        assert_eq!(who(lines.changed(now, has(1_000))), first);
        assert_eq!(who(lines.changed(now, has(1_000))), NOBODY);
        let more = Watched { pops: 10, ..has(990) };
        assert_eq!(who(lines.changed(now, more)), (65..=74).collect::<Vec<u32>>());
    }

    #[test]
    fn an_entry_of_a_stream_is_offered_to_all_readers_and_one_consumer_of_each_group() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        let kinds = [4, 4, GROUPS_FROM, GROUPS_FROM, GROUPS_FROM + 9, Kind::List as u32];
        for (number, kind) in (1..).zip(kinds) {
            assert!(lines.enter(now, core(1), &Wait { kind, ..wait(number, number.into()) }));
        }
        let stream = |elements| Watched { kind: Some(Kind::Stream), ..has(elements) };
        assert_eq!(who(lines.changed(now, stream(0))), NOBODY, "whatever it has had before");
        assert_eq!(who(lines.changed(now, stream(1))), [1, 2, 3, 5]);
        assert_eq!(who(lines.changed(now, stream(5))), [4]);
        assert_eq!((who(lines.changed(now, has(3))), lines.waiting), (vec![6], 0));
    }

    #[test]
    fn who_waits_no_more_is_offered_nothing() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        (1..4).for_each(|number| _ = lines.enter(now, core(1), &wait(number, u64::from(number))));
        lines.leave(core(1), &wait(1, 1));
        lines.leave(core(2), &wait(2, 2));
        assert_eq!((who(lines.changed(now, has(1))), lines.waiting), (vec![2], 1));
    }

    #[test]
    fn what_somebody_does_not_want_goes_to_the_next() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        (1..4).for_each(|number| _ = lines.enter(now, core(1), &wait(number, u64::from(number))));
        let offers = lines.changed(now, has(1));
        assert_eq!(who(lines.declined(now, &offers[0].1)), [2]);
        // Whatever became of that, nobody waits for ever.
        assert_eq!(who(lines.changed(Nanos(2 * SECOND), has(1))), [3]);
    }

    #[test]
    fn who_does_not_say_again_that_he_waits_is_forgotten_and_his_key_with_him() {
        let at = |ms: u64| Nanos(ms * 1_000_000);
        let mut lines = Lines::default();
        lines.enter(at(1_000), core(1), &wait(1, 1));
        lines.enter(at(1_000), core(1), &wait(2, 2));
        lines.enter(at(2_000), core(1), &wait(2, 2));
        assert_eq!(who(lines.changed(at(3_000), has(9))), [2], "the other stands still");
        lines.enter(at(3_000), core(1), &wait(3, 3));
        assert_eq!((lines.expire(at(3_000)), lines.waiting), (vec![], 1));
        assert_eq!(lines.expire(at(5_000)), [(ShardId(3), (&b"queue"[..]).into())]);
        assert_eq!((lines.waiting, lines.lines.len()), (0, 0));
    }

    #[test]
    fn nothing_is_offered_on_a_link_that_broke() {
        let mut lines = Lines::default();
        let now = Nanos(SECOND);
        (1..4).for_each(|id| _ = lines.enter(now, core(id), &wait(id.into(), id.into())));
        lines.lost(core(1));
        assert_eq!((who(lines.changed(now, has(1))), lines.waiting), (vec![2], 1));
    }
}
