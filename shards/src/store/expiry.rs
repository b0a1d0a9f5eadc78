//! The deadlines, earliest first: a tournament ordered by (deadline, version).
//!
//! Each entry with a deadline has a place at the bottom, which it knows. Eight places are a round,
//! and the earliest of a round stands at a place of the level above, up to a single final (tree
//! selection: D. E. Knuth, "The Art of Computer Programming", volume 3, section 5.2.3). A change
//! goes up only as far as it changes who wins, which seven in eight at random places do not.
//!
//! In a heap elements move, and each entry would have to be told of its new place: to remove the
//! earliest, as a full cache does with most writes, wrote to an entry somewhere in memory on each
//! level. Here an entry keeps its place, unless it is the last one and fills a hole.
//!
//! Who has which place is of no consequence: versions are unique, so the order in which entries
//! come out is total, and it is the same on every replica.
//!
//! Invariants: a place above the bottom holds the earliest of the round with its number in the
//! level below; the top level has one round; the places in use are followed by vacant ones, and
//! those among them that are vacant are the holes.

use super::arena::Address;
use super::entries::{Entries, NO_DEADLINE, NO_PLACE};
use super::pages::Pages;
use super::prefetch::prefetch;
use crate::ids::Version;

/// Places of one round. With all levels an entry takes 23 bytes.
const WIDTH: usize = 8;
/// Places that stay vacant for the entries that come next. Beyond them the last entry moves up.
const HOLES_MAX: usize = 256;
/// Rounds of one page, as a power of two: each level of each store begins one.
const PAGE_BITS: u32 = 4;

/// Deadline and version as one number, which is compared without a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(u128);

impl Rank {
    #[inline]
    fn new(deadline: u64, Version(version): Version) -> Self {
        Rank(u128::from(deadline) << u64::BITS | u128::from(version))
    }

    #[inline]
    fn deadline(self) -> u64 {
        (self.0 >> u64::BITS) as u64
    }
}

#[derive(Clone, Copy, Debug)]
struct Due {
    rank: Rank,
    /// At the bottom the bits of the entry's address; above, its place at the bottom.
    whose: u32,
}

impl Due {
    /// What a place holds that is nobody's: later than any other.
    const VACANT: Due = Due { rank: Rank(u128::MAX), whose: NO_PLACE };

    #[inline]
    fn is_vacant(self) -> bool {
        self.rank == Due::VACANT.rank
    }
}

/// The fields of its places apart, so that no bytes are lost to alignment.
#[derive(Clone, Debug)]
struct Round {
    ranks: [Rank; WIDTH],
    whose: [u32; WIDTH],
}

impl Round {
    const VACANT: Round =
        Round { ranks: [Due::VACANT.rank; WIDTH], whose: [Due::VACANT.whose; WIDTH] };

    /// `place` is counted through all rounds of the level.
    #[inline]
    fn get(&self, place: usize) -> Due {
        Due { rank: self.ranks[place % WIDTH], whose: self.whose[place % WIDTH] }
    }

    #[inline]
    fn set(&mut self, place: usize, due: Due) {
        self.ranks[place % WIDTH] = due.rank;
        self.whose[place % WIDTH] = due.whose;
    }

    /// The place of the earliest, within the round.
    #[inline]
    fn earliest(&self) -> usize {
        let (mut winner, mut earliest) = (0, self.ranks[0]);
        for (place, &rank) in self.ranks.iter().enumerate().skip(1) {
            let wins = rank < earliest;
            winner = std::hint::select_unpredictable(wins, place, winner);
            earliest = std::hint::select_unpredictable(wins, rank, earliest);
        }
        winner
    }

    /// What the level above holds of a place.
    #[inline]
    fn advance(&self, place: usize, is_bottom: bool) -> Due {
        let due = self.get(place);
        if is_bottom { Due { whose: place as u32, ..due } } else { due }
    }
}

type Level = Pages<Round, PAGE_BITS>;

/// The entries that have a deadline.
#[derive(Debug)]
pub(super) struct ExpiryIndex {
    /// The bottom first; none without places.
    levels: Vec<Level>,
    /// The earliest of the final.
    winner: Due,
    /// Places at the bottom that are in use, holes included.
    places: usize,
    /// The one that is filled next comes last.
    holes: Vec<u32>,
}

impl Default for ExpiryIndex {
    fn default() -> Self {
        ExpiryIndex { levels: Vec::new(), winner: Due::VACANT, places: 0, holes: Vec::new() }
    }
}

impl ExpiryIndex {
    /// The earliest deadline.
    #[inline]
    pub fn first(&self) -> Option<u64> {
        Some(self.winner.rank.deadline()).filter(|deadline| *deadline != NO_DEADLINE)
    }

    /// Takes the earliest entry out, if it is due by `stamp`. The entry is not looked at, and the
    /// caller has to tell it that it has [`NO_PLACE`] before the index hears of it again.
    #[inline]
    pub fn take_due(&mut self, entries: &mut Entries, stamp: u64) -> Option<Address> {
        self.first().filter(|deadline| *deadline <= stamp)?;
        let place = self.winner.whose;
        let entry = Address::from_bits(self.at(place as usize).whose);
        self.vacate(entries, place);
        Some(entry)
    }

    /// Brings the index in line with the deadline and version that the entry at `address` has now.
    pub fn update(&mut self, entries: &mut Entries, address: Address) {
        let deadline = entries.deadline(address);
        if deadline == NO_DEADLINE {
            return;
        }
        let rank = Rank::new(deadline, entries.version(address));
        let mut place = entries.due(address);
        if place == NO_PLACE {
            place = self.holes.pop().unwrap_or_else(|| self.add_place());
            entries.set_due(address, place);
        }
        self.put(place as usize, Due { rank, whose: address.bits() });
    }

    /// Takes the entry at `address` out, if it is there.
    pub fn remove(&mut self, entries: &mut Entries, address: Address) {
        let place = entries.due(address);
        if place != NO_PLACE {
            entries.set_due(address, NO_PLACE);
            self.vacate(entries, place);
        }
    }

    /// Follows an entry that has moved in memory.
    pub fn entry_moved(&mut self, entries: &Entries, new: Address) {
        let place = entries.due(new);
        if place != NO_PLACE {
            self.levels[0][place as usize / WIDTH].whose[place as usize % WIDTH] = new.bits();
        }
    }

    /// Asks for what most changes of the entry with this place will need, if it is one.
    #[inline]
    pub fn prefetch(&self, place: u32) {
        let place = place as usize;
        if place >= self.places {
            return;
        }
        let round = &self.levels[0][place / WIDTH];
        prefetch(&round.ranks[place % WIDTH]);
        prefetch(&round.whose[place % WIDTH]);
        if let Some(above) = self.levels.get(1) {
            prefetch(&above[place / WIDTH / WIDTH].ranks[place / WIDTH % WIDTH]);
        }
    }

    /// Counts the entries whose deadline is at or before `stamp`. The cost is that of the result.
    pub fn count_due(&self, stamp: u64) -> u64 {
        let mut count = 0;
        let mut open = Vec::from_iter(self.levels.len().checked_sub(1).map(|top| (top, 0)));
        while let Some((height, number)) = open.pop() {
            let round = &self.levels[height][number];
            let due = (number * WIDTH..(number + 1) * WIDTH).filter(|&place| {
                let due = round.get(place);
                !due.is_vacant() && due.rank.deadline() <= stamp
            });
            match height {
                0 => count += due.count() as u64,
                _ => open.extend(due.map(|place| (height - 1, place))),
            }
        }
        count
    }

    /// Gives up to `count_max` pages back, of an index that is not needed any more. Returns how
    /// many.
    pub fn tear_down(&mut self, count_max: usize) -> usize {
        self.levels.iter_mut().fold(0, |count, level| count + level.tear_down(count_max - count))
    }

    #[inline]
    fn at(&self, place: usize) -> Due {
        self.levels[0][place / WIDTH].get(place)
    }

    /// Leaves a hole, or gives the place to the last entry.
    fn vacate(&mut self, entries: &mut Entries, place: u32) {
        if self.holes.len() == HOLES_MAX {
            let (last, due) = self.take_last_place();
            if last == place {
                return;
            }
            if !due.is_vacant() {
                entries.set_due(Address::from_bits(due.whose), place);
                return self.put(place as usize, due);
            }
            self.holes.retain(|&hole| hole != last);
        }
        self.holes.push(place);
        self.put(place as usize, Due::VACANT);
    }

    /// Lets a place at the bottom hold `due`, and plays those rounds again that this decides.
    fn put(&mut self, mut place: usize, mut due: Due) {
        let Some((bottom, above)) = self.levels.split_first_mut() else {
            unreachable!("a place of an index without places")
        };
        let mut round = &mut bottom[place / WIDTH];
        let (mut above, mut is_bottom) = (above.iter_mut(), true);
        loop {
            let (former, number) = (round.get(place).rank, place / WIDTH);
            round.set(place, due);
            let next = above.next().map(|level| &mut level[number / WIDTH]);
            let winner = next.as_ref().map_or(self.winner.rank, |next| next.get(number).rank);
            if due.rank >= winner {
                if former != winner {
                    return;
                }
                place = number * WIDTH + round.earliest();
            }
            due = round.advance(place, is_bottom);
            let Some(next) = next else { break };
            (round, place, is_bottom) = (next, number, false);
        }
        self.winner = due;
    }

    /// A vacant place behind all others.
    fn add_place(&mut self) -> u32 {
        self.set_places(self.places + 1);
        (self.places - 1) as u32
    }

    /// Gives the last place up. Returns it and what it held.
    fn take_last_place(&mut self) -> (u32, Due) {
        let last = self.places - 1;
        let due = self.at(last);
        self.put(last, Due::VACANT);
        self.set_places(last);
        (last as u32, due)
    }

    /// Adds or drops the rounds that one place more or less takes. They are vacant, but for a new
    /// final, which the former winner enters.
    fn set_places(&mut self, places: usize) {
        self.places = places;
        let (mut rounds, mut height) = (places.div_ceil(WIDTH), 0);
        while rounds > 0 {
            if height == self.levels.len() {
                let mut level = Level::default();
                level.push(Round::VACANT);
                level[0].set(0, self.winner);
                self.levels.push(level);
            } else if self.levels[height].len() < rounds {
                self.levels[height].push(Round::VACANT);
            } else if self.levels[height].len() > rounds {
                self.levels[height].pop();
            } else {
                return;
            }
            height += 1;
            rounds = if rounds == 1 { 0 } else { rounds.div_ceil(WIDTH) };
        }
        self.levels.truncate(height);
    }

    /// Checks the index against the entries, for tests. Returns their number.
    pub fn check(&self, entries: &Entries) -> usize {
        let held = |level: &Level| -> Vec<Due> {
            level.iter().flat_map(|round| (0..WIDTH).map(|place| round.get(place))).collect()
        };
        let mut holes = Vec::new();
        let bottom = self.levels.first().map(held).unwrap_or_default();
        assert_eq!(bottom.len(), self.places.next_multiple_of(WIDTH), "rounds at the bottom");
        for (place, due) in bottom.into_iter().enumerate() {
            if due.is_vacant() {
                holes.extend((place < self.places).then_some(place as u32));
                continue;
            }
            let address = Address::from_bits(due.whose);
            let entry = entries.get(address);
            assert_eq!(entries.due(address) as usize, place, "an entry's place");
            assert_eq!(Rank::new(entry.deadline(), entry.version()), due.rank);
        }
        let mut listed = self.holes.clone();
        listed.sort_unstable();
        assert!(listed == holes && holes.len() <= HOLES_MAX, "holes {holes:?}, listed {listed:?}");
        for (height, level) in self.levels.iter().enumerate() {
            let earliest = |round: &Round| round.get(round.earliest()).rank;
            let mut ranks: Vec<Rank> = level.iter().map(earliest).collect();
            let winners = self.levels.get(height + 1).map_or(vec![self.winner], held);
            assert_eq!(ranks.len() == 1, height + 1 == self.levels.len(), "the final");
            if ranks.len() > 1 {
                ranks.resize(ranks.len().next_multiple_of(WIDTH), Due::VACANT.rank);
            }
            assert!(winners.iter().map(|due| due.rank).eq(ranks), "above level {height}");
            for due in winners.into_iter().filter(|due| !due.is_vacant()) {
                assert_eq!(self.at(due.whose as usize).rank, due.rank, "a winner's place");
            }
        }
        self.places - holes.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::entries::Content;
    use super::*;
    use crate::random::SplitMix;

    /// An index beside a sorted map.
    struct Pair {
        entries: Entries,
        index: ExpiryIndex,
        sorted: BTreeMap<(u64, Version), Address>,
        all: Vec<Address>,
        version: Version,
        random: SplitMix,
    }

    impl Pair {
        fn new(seed: u64) -> Self {
            let (entries, index) = (Entries::new(), ExpiryIndex::default());
            let (sorted, all) = (BTreeMap::new(), Vec::new());
            Pair { entries, index, sorted, all, version: Version(0), random: SplitMix(seed) }
        }

        fn below(&mut self, bound: usize) -> usize {
            (self.random.next() % bound as u64) as usize
        }

        fn rank_of(&self, address: Address) -> (u64, Version) {
            (self.entries.deadline(address), self.entries.version(address))
        }

        fn add(&mut self, deadline: u64) {
            self.version.0 += 1;
            let (version, value) = (self.version, [&[][..]; 2]);
            let content = Content { version, flags: 0, deadline, key: b"key", value };
            let address = self.entries.insert(&content);
            self.index.update(&mut self.entries, address);
            self.sorted.insert((deadline, version), address);
            self.all.push(address);
        }

        fn remove(&mut self, number: usize) {
            let address = self.all.swap_remove(number);
            self.sorted.remove(&self.rank_of(address));
            self.index.remove(&mut self.entries, address);
            self.entries.release(address);
        }

        fn expire(&mut self) {
            let ((deadline, _), first) = self.sorted.pop_first().expect("an entry");
            assert_eq!(self.index.take_due(&mut self.entries, deadline - 1), None);
            assert_eq!(self.index.take_due(&mut self.entries, deadline), Some(first));
            self.all.retain(|address| *address != first);
            self.entries.release(first);
        }

        fn renew(&mut self, number: usize, deadline: u64) {
            let address = self.all[number];
            self.sorted.remove(&self.rank_of(address));
            self.version.0 += 1;
            self.entries.set_fields(address, self.version, 0, deadline);
            self.index.update(&mut self.entries, address);
            self.sorted.insert((deadline, self.version), address);
        }

        fn relocate(&mut self, number: usize) {
            let moved = self.entries.copy(self.all[number]);
            self.index.entry_moved(&self.entries, moved);
            self.entries.release_moved(std::mem::replace(&mut self.all[number], moved));
            self.sorted.insert(self.rank_of(moved), moved);
        }

        /// One change, which more likely leads towards so many entries than away.
        fn step_towards(&mut self, count: usize, deadline: u64) {
            let first = self.sorted.values().next().copied();
            let Some(first) = self.all.iter().position(|address| Some(*address) == first) else {
                return self.add(deadline);
            };
            let number = [first, self.below(self.all.len())][self.below(2)];
            match (self.below(8), self.all.len() < count) {
                (0, _) => self.renew(number, deadline),
                (1, _) => self.relocate(number),
                (2, true) | (3..6, false) => self.remove(number),
                (6.., false) => self.expire(),
                _ => self.add(deadline),
            }
        }
    }

    #[test]
    fn the_earliest_comes_first_while_the_index_grows_and_shrinks_by_levels() {
        type Deadlines = fn(step: u64, random: u64) -> u64;
        let kinds: [Deadlines; 4] =
            [|step, _| step / 9, |step, _| (1 << 20) - step, |_, random| random, |_, _| 7];
        for (seed, deadlines) in (1..).zip(kinds) {
            println!("seed {seed}");
            let (mut pair, mut step) = (Pair::new(seed), 0);
            for count in [9, 0, 70, 600, 3, 4_500, 4_000, 0, 300] {
                while pair.all.len() != count {
                    step += 1;
                    let deadline = 1 + deadlines(step, pair.below(1_000) as u64);
                    pair.step_towards(count, deadline);
                    assert_eq!(pair.index.first(), pair.sorted.keys().next().map(|rank| rank.0));
                    if step % 97 == 0 {
                        assert_eq!(pair.index.check(&pair.entries), pair.all.len());
                        let due = pair.sorted.range(..(deadline + 1, Version(0))).count();
                        assert_eq!(pair.index.count_due(deadline), due as u64);
                    }
                }
                assert_eq!(pair.index.count_due(u64::MAX), count as u64);
            }
        }
    }

    #[test]
    fn entries_keep_their_places_while_others_come_and_go() {
        let mut pair = Pair::new(1);
        (1..2_000).for_each(|deadline| pair.add(deadline));
        let places = |pair: &Pair, stayers: &[Address]| -> Vec<u32> {
            stayers.iter().map(|address| pair.entries.due(*address)).collect()
        };
        let stayers = pair.all[1_000..].to_vec();
        let before = places(&pair, &stayers);
        for deadline in 2_000..3_000 {
            pair.expire();
            pair.add(deadline);
        }
        assert_eq!(places(&pair, &stayers), before);
    }

    #[test]
    fn the_index_takes_what_its_entries_are_accounted_for_and_gives_it_back() {
        let bytes = |index: &ExpiryIndex| {
            index.levels.iter().map(|level| level.len() * size_of::<Round>()).sum::<usize>()
        };
        let mut pair = Pair::new(1);
        (0..50_000).for_each(|deadline| pair.add(deadline));
        assert!(bytes(&pair.index) <= 23 * 50_000, "{} bytes", bytes(&pair.index));
        while pair.all.len() > 5_000 {
            let number = pair.below(pair.all.len());
            pair.remove(number);
        }
        assert!(bytes(&pair.index) <= 23 * (5_000 + HOLES_MAX), "{} bytes", bytes(&pair.index));
        let steps = std::iter::from_fn(|| Some(pair.index.tear_down(8)).filter(|count| *count > 0));
        assert!(steps.map(|count| assert!(count <= 8)).count() > 5);
        assert_eq!(bytes(&pair.index), 0);
    }
}
