//! From a key to its entry.
//!
//! A table of four-byte addresses in chunks of one cache line: twelve addresses, a byte of each
//! key's hash beside it, and a count of the keys that found their chunk full and went on to a later
//! one. A search looks at the bytes first, follows only those that match, and ends at the first
//! chunk that nobody went beyond; so nothing has to be left behind where a key was removed. (The
//! layout follows F14: N. Bronson, X. Shi, "Open-sourcing F14 for faster, more memory-efficient
//! hash tables", 2019.)
//!
//! A key that has passed a chunk moves back when room is made there (Knuth, TAOCP 6.4, algorithm
//! R). Otherwise a full cache, which never has its table built anew, would after some hours have
//! hardly a chunk that nobody went beyond, and a miss would come by dozens.
//!
//! The table is cut into parts by the hash. Each grows on its own, by a seventh to a fourth, when
//! it is nine tenths full: no single write pays for moving a whole shard's index, and a table
//! stands at about 6.6 bytes per key. The hash is not kept; growing asks for it again, once per key
//! of the part, and so reads all its entries: many at once, because in a large store each of them
//! is a miss of the processor's caches.
//!
//! A scan tells the keys in the order in which they stand, so who removes or writes them as told
//! crowds them into one end of a part. A part is therefore as large as its densest stretch needs
//! (ADR 99): by the number of its keys alone they would come to be one run, which each step passes.
//!
//! The hash is keyed with a secret that all replicas of a shard share, against keys chosen to
//! collide. It names keys in touches; where a key stands here is each replica's own affair.

mod chunk;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::chunk::{Chunk, DISTANCE_MAX, GROUP, NO_TAG, Row, UNCOUNTED, WIDTH};
use super::arena::Address;

/// Parts of a table, as a power of two.
const PART_BITS: u32 = 7;
/// Bits of a hash that decide where in its part a key stands.
const HOME_BITS: u32 = 32;
const HOME_MASK: u64 = (1 << HOME_BITS) - 1;
/// Keys per hundred chunks from which on a part grows.
const KEYS_PER_HUNDRED_CHUNKS_MAX: usize = 1_080;
/// Keys per hundred chunks below which a part shrinks.
const KEYS_PER_HUNDRED_CHUNKS_MIN: usize = 300;
/// Keys per hundred chunks in a part that was just built, at most.
const KEYS_PER_HUNDRED_CHUNKS_BUILT: usize = 1_000;
/// Keys that may pass one chunk. With more its part is crowded, and grows however few it has. Of
/// chunks whose keys are spread evenly, about one in 10^12 comes to that in the fullest part.
const KEYS_PASSING_MAX: u8 = 128;
/// Chunks for each key up to which it grows for that: no size separates equal hashes.
const CHUNKS_PER_KEY_MAX: usize = 8;
/// Keys that may have to pass one chunk in a part that has shrunk, or else it does not.
const KEYS_PASSING_SHRUNK: usize = KEYS_PASSING_MAX as usize / 2;

/// The hash of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    /// The hash of `key` under a shard's secret.
    #[inline]
    pub fn of(key: &[u8], secret: u64) -> Self {
        KeyHash(xxh3_64_with_seed(key, secret))
    }

    /// The 48 bits that stand for the key in a touch.
    #[inline]
    pub fn name(self) -> KeyName {
        KeyName(self.0 >> 16)
    }

    #[inline]
    fn part(self) -> usize {
        (self.0 >> (u64::BITS - PART_BITS)) as usize
    }

    /// The bits that decide where a search begins within a part.
    #[inline]
    fn home_bits(self) -> u64 {
        self.0 >> 24 & HOME_MASK
    }

    /// The chunk where a search begins, of so many.
    #[inline]
    fn home(self, chunks: usize) -> usize {
        ((self.home_bits() * chunks as u64) >> HOME_BITS) as usize
    }

    #[inline]
    fn tag(self) -> u8 {
        (self.0 >> 16) as u8 | u8::from(self.0 >> 16 & 0xff == 0)
    }
}

/// 48 bits of a key's hash: enough to find the key, and to tell it from nearly all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct KeyName(u64);

impl KeyName {
    /// Bytes of an encoded name.
    pub const BYTES: usize = 6;

    /// The name as bytes, the lowest first.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let [a, b, c, d, e, f, ..] = self.0.to_le_bytes();
        [a, b, c, d, e, f]
    }

    /// The name that these bytes stand for.
    pub fn from_bytes([a, b, c, d, e, f]: [u8; Self::BYTES]) -> Self {
        KeyName(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }

    /// A hash that is searched for in the same places.
    #[inline]
    pub fn hash(self) -> KeyHash {
        KeyHash(self.0 << 16)
    }
}

/// Where the keys are that the addresses of a table lead to.
pub(super) trait Keys {
    /// The hash of the key of the entry at `address`.
    fn hash(&self, address: Address) -> KeyHash;

    /// Asks for the entry, whose hash will be asked for.
    fn prefetch(&self, address: Address);
}

/// The number of chunks that a part has next, if so many are too few: one more in a group of its
/// own, and then whole groups.
fn more_chunks(chunks: usize) -> usize {
    let power: usize = chunks.checked_ilog2().map_or(0, |bits| 1 << bits);
    let least = if chunks < GROUP { 1 } else { GROUP };
    chunks + (power / 4).next_multiple_of(least).max(least)
}

/// The number of chunks for a part that holds so many keys and some more.
fn chunks_for(keys: usize) -> usize {
    let least = (keys * 100).div_ceil(KEYS_PER_HUNDRED_CHUNKS_BUILT).max(1);
    // From a power of two below it takes eight steps at most.
    std::iter::successors(Some(1 << least.ilog2()), |chunks| Some(more_chunks(*chunks)))
        .find(|chunks| *chunks >= least)
        .unwrap_or(least)
}

/// How often a key was added to a part, removed from it, or led to another address: modulo 2^32,
/// which is far more than one log entry does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Changes(u32);

impl Changes {
    fn count(&mut self) {
        self.0 = self.0.wrapping_add(1);
    }
}

#[derive(Debug, Default)]
struct Part {
    chunks: Row,
    len: usize,
    changes: Changes,
    /// Removals that go by before it is looked at again, since it was too crowded to shrink.
    removals_to_shrink: u32,
}

/// A chunk and a place in it.
type Place = (usize, usize);

impl Part {
    /// A part of these keys. `is_same` tells whether two entries have the same one; then there is
    /// none.
    fn of(keys: &[(KeyHash, Address)], is_same: impl Fn(Address, Address) -> bool) -> Option<Self> {
        let mut chunks = chunks_for(keys.len());
        'build: loop {
            let mut part = Part { chunks: Row::new(chunks), ..Part::default() };
            for &(hash, address) in keys {
                if part.find(hash, |other| is_same(other, address)).is_some() {
                    return None;
                }
                if part.insert(hash, address) && part.may_spread() {
                    chunks *= 2;
                    continue 'build;
                }
            }
            return Some(part);
        }
    }

    /// The chunks that a search comes by, in order.
    #[inline]
    fn route(&self, hash: KeyHash) -> impl Iterator<Item = usize> + use<> {
        let count = self.chunks.len();
        let home = hash.home(count);
        (home..home + count).map(move |number| if number < count { number } else { number - count })
    }

    /// The first place with the key's tag for which `is_it` holds.
    #[inline]
    fn find(&self, hash: KeyHash, mut is_it: impl FnMut(Address) -> bool) -> Option<Place> {
        for chunk_number in self.route(hash) {
            let chunk = self.chunks.get(chunk_number);
            for place in chunk.places_of(hash.tag()) {
                if is_it(chunk.address(place)) {
                    return Some((chunk_number, place));
                }
            }
            if chunk.passed() == 0 {
                return None;
            }
        }
        None
    }

    /// Adds a key, for which there is room. Returns whether it has come by a crowd.
    fn insert(&mut self, hash: KeyHash, address: Address) -> bool {
        let mut is_crowded = false;
        for (distance, chunk_number) in self.route(hash).enumerate() {
            let chunk = self.chunks.get_mut(chunk_number);
            if let Some(place) = chunk.places_of(NO_TAG).next() {
                chunk.set(place, hash.tag(), address);
                chunk.note_distance(place, distance);
                self.len += 1;
                return is_crowded;
            }
            chunk.count_passing();
            is_crowded |= chunk.passed() > KEYS_PASSING_MAX;
        }
        unreachable!("a part grows before it is full");
    }

    /// Whether it may grow for a crowd.
    fn may_spread(&self) -> bool {
        self.chunks.len() < CHUNKS_PER_KEY_MAX * self.len
    }

    /// The most keys that would pass one of so many chunks, fewer than it has. It goes by where
    /// they stand now, and reads no entry.
    fn most_passing(&self, chunks: usize) -> usize {
        // In fractions of a key, since one chunk becomes the fraction of another.
        let key = self.chunks.len();
        let (mut passing, mut most) = (0, 0);
        // Who passes the last chunk comes to the first.
        for chunk in self.chunks.iter().chain(self.chunks.iter()) {
            let keys = WIDTH - chunk.places_of(NO_TAG).len();
            passing = (passing + keys * key).saturating_sub(WIDTH * chunks);
            most = most.max(passing);
        }
        most / key
    }

    /// Moves all keys to a part of the size that their number needs, unless they would be crowded.
    #[cold]
    fn shrink(&mut self, keys: &impl Keys) {
        self.removals_to_shrink = self.removals_to_shrink.saturating_sub(1);
        if self.removals_to_shrink > 0 && self.len > KEYS_PASSING_SHRUNK {
            return;
        }
        let chunks = chunks_for(self.len);
        match self.most_passing(chunks) {
            ..=KEYS_PASSING_SHRUNK => self.resize(chunks, keys),
            // About so many have to go first. Never fewer, or each removal might pay for a look.
            passing => self.removals_to_shrink = (passing - KEYS_PASSING_SHRUNK / 2) as u32,
        }
    }

    fn remove(&mut self, hash: KeyHash, (at, place): Place, keys: &impl Keys) {
        self.discount_passing(hash.home(self.chunks.len()), at);
        self.chunks.get_mut(at).clear(place);
        self.len -= 1;
        let mut hole = Some((at, place));
        while let Some(place) = hole {
            hole = self.fill(place, keys);
        }
    }

    #[inline]
    fn after(&self, chunk_number: usize) -> usize {
        if chunk_number + 1 == self.chunks.len() { 0 } else { chunk_number + 1 }
    }

    /// Counts a key less that has gone on from the chunk `from` to the chunk `to`.
    #[inline]
    fn discount_passing(&mut self, mut from: usize, to: usize) {
        while from != to {
            self.chunks.get_mut(from).discount_passing();
            from = self.after(from);
        }
    }

    /// Moves a key back to a free place whose chunk it has passed, and returns where it was.
    #[inline]
    fn fill(&mut self, (at, free): Place, keys: &impl Keys) -> Option<Place> {
        let mut from = at;
        for steps in 1..self.chunks.len() {
            if self.chunks.get(from).passed() == 0 {
                break;
            }
            from = self.after(from);
            if let Some((place, distance)) = self.stray(from, steps, keys) {
                let source = self.chunks.get_mut(from);
                let (tag, address) = (source.tag(place), source.address(place));
                source.clear(place);
                let target = self.chunks.get_mut(at);
                target.set(free, tag, address);
                target.note_distance(free, distance - steps);
                self.discount_passing(at, from);
                return Some((from, place));
            }
        }
        None
    }

    /// The place and the distance of a key in a chunk that is `least` chunks from its home, or
    /// more. Entries are read only where no noted distance will do.
    #[inline]
    fn stray(&self, number: usize, least: usize, keys: &impl Keys) -> Option<(usize, usize)> {
        let (chunk, count) = (self.chunks.get(number), self.chunks.len());
        let near = chunk.strays().find(|(_, distance)| (least..DISTANCE_MAX).contains(distance));
        near.or_else(|| {
            let mut far = chunk.strays().filter(|&(_, distance)| distance == DISTANCE_MAX);
            far.find_map(|(place, _)| {
                let hash = keys.hash(chunk.address(place));
                let distance = (number + count - hash.home(count)) % count;
                // A key whose memory is damaged stays, or it would spoil the counts of others.
                (distance >= least && hash.tag() == chunk.tag(place)).then_some((place, distance))
            })
        })
    }

    /// Moves all keys to a part of another size.
    #[cold]
    fn resize(&mut self, chunks: usize, keys: &impl Keys) {
        let resized = Part { chunks: Row::new(chunks), changes: self.changes, ..Part::default() };
        let former = std::mem::replace(self, resized);
        for group in former.chunks.groups() {
            let addresses = || group.iter().flat_map(Chunk::addresses);
            addresses().for_each(|address| keys.prefetch(address));
            for address in addresses() {
                self.insert(keys.hash(address), address);
            }
        }
    }
}

/// The chunk in which the search for a key begins. To find it takes longer than to look into it.
#[derive(Clone, Copy)]
pub(super) struct Home<'a>(&'a Chunk);

impl Home<'_> {
    /// That of all keys in a part without chunks.
    pub const EMPTY: Self = Home(&Chunk::EMPTY);

    /// Asks for it.
    #[inline]
    pub fn prefetch(self) {
        self.0.prefetch();
    }
}

/// Finds entries by key.
#[derive(Debug)]
pub(super) struct Table {
    parts: Box<[Part; 1 << PART_BITS]>,
    len: usize,
}

impl Table {
    /// An empty table.
    pub fn new() -> Self {
        Table { parts: Box::new(std::array::from_fn(|_| Part::default())), len: 0 }
    }

    /// Takes all keys out at once.
    pub fn take_all(&mut self) -> Table {
        let taken = std::mem::replace(self, Table::new());
        for (part, former) in self.parts.iter_mut().zip(taken.parts.iter()) {
            part.changes = former.changes;
            part.changes.count();
        }
        taken
    }

    /// As long as this stays the same, so does what is found for a key with this hash.
    #[inline]
    pub fn changes(&self, hash: KeyHash) -> Changes {
        self.parts[hash.part()].changes
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Visits the next keys in the order of their hashes, those of a chunk or two. `from` is where
    /// the last call said to go on, and zero at first. Returns where to go on; `None` at the end.
    pub fn walk(&self, from: u64, keys: &impl Keys, mut visit: impl FnMut(Address)) -> Option<u64> {
        let number = usize::try_from(from >> HOME_BITS).ok()?;
        let part = self.parts.get(number)?;
        let next_part = (number as u64 + 1) << HOME_BITS;
        let chunks = part.chunks.len();
        if part.len == 0 {
            return Some(next_part);
        }
        let home = (((from & HOME_MASK) * chunks as u64) >> HOME_BITS) as usize;
        // The first hash whose search begins behind this chunk.
        let end = ((home as u64 + 1) << HOME_BITS).div_ceil(chunks as u64);
        let range = from & HOME_MASK..end;
        for chunk_number in (home..chunks).chain(0..home) {
            let chunk = part.chunks.get(chunk_number);
            chunk.addresses().for_each(|address| keys.prefetch(address));
            for address in chunk.addresses() {
                if range.contains(&keys.hash(address).home_bits()) {
                    visit(address);
                }
            }
            // Nobody who began here or before went further.
            if chunk.passed() == 0 {
                break;
            }
        }
        Some(if end > HOME_MASK { next_part } else { (number as u64) << HOME_BITS | end })
    }

    /// The entry of the key with this hash for which `is_it` holds.
    #[inline]
    pub fn find(&self, hash: KeyHash, is_it: impl Fn(Address) -> bool) -> Option<Address> {
        let part = &self.parts[hash.part()];
        let (chunk, place) = part.find(hash, is_it)?;
        Some(part.chunks.get(chunk).address(place))
    }

    /// Asks for the part that a search goes through.
    #[inline]
    pub fn prefetch_part(&self, hash: KeyHash) {
        self.parts[hash.part()].chunks.prefetch();
    }

    /// Asks for what tells where the chunk is in which it begins.
    #[inline]
    pub fn prefetch_way(&self, hash: KeyHash) {
        let chunks = &self.parts[hash.part()].chunks;
        chunks.prefetch_way(hash.home(chunks.len()));
    }

    /// That chunk.
    #[inline]
    pub fn home(&self, hash: KeyHash) -> Home<'_> {
        let chunks = &self.parts[hash.part()].chunks;
        if chunks.len() == 0 { Home::EMPTY } else { Home(chunks.get(hash.home(chunks.len()))) }
    }

    /// The entry that a key with this hash and home most likely has: no key is compared.
    /// [`Address::NONE`] if it has none for certain. `runner_up` is told of a second one that is at
    /// hand.
    #[inline(always)]
    pub fn candidate(
        &self,
        hash: KeyHash,
        Home(chunk): Home<'_>,
        runner_up: impl FnOnce(Address),
    ) -> Address {
        let mut addresses = chunk.places_of(hash.tag()).map(|place| chunk.address(place));
        let Some(first) = addresses.next() else {
            return if chunk.passed() == 0 { Address::NONE } else { self.stray_candidate(hash) };
        };
        if let Some(second) = addresses.next() {
            runner_up(second);
        }
        first
    }

    /// The same for a key that is not at home.
    #[inline(never)]
    fn stray_candidate(&self, hash: KeyHash) -> Address {
        self.find(hash, |_| true).unwrap_or(Address::NONE)
    }

    /// The entry whose key has this name; nothing if there are two.
    pub fn named(&self, name: KeyName, keys: &impl Keys) -> Option<Address> {
        let mut found = None;
        let mut count = 0;
        self.parts[name.hash().part()].find(name.hash(), |address| {
            if keys.hash(address).name() == name {
                found = Some(address);
                count += 1;
            }
            false
        });
        found.filter(|_| count == 1)
    }

    /// Adds a key that is not in the table; `keys` are those that are, and this one.
    pub fn insert(&mut self, hash: KeyHash, address: Address, keys: &impl Keys) {
        let part = &mut self.parts[hash.part()];
        let chunks = part.chunks.len();
        if (part.len + 1) * 100 > chunks * KEYS_PER_HUNDRED_CHUNKS_MAX {
            part.resize(more_chunks(chunks), keys);
        }
        if part.insert(hash, address) && part.may_spread() {
            part.resize(more_chunks(part.chunks.len()), keys);
        }
        part.changes.count();
        self.len += 1;
    }

    /// Makes room for so many keys in all, if that is at least twice what there are: otherwise
    /// growing on the way costs no more. [`Table::fit`] gives back what was not needed.
    pub fn reserve(&mut self, keys_count: usize, keys: &impl Keys) {
        if keys_count < 2 * self.len {
            return;
        }
        let share = keys_count >> PART_BITS;
        // Two standard deviations more, so that few parts have to grow all the same.
        let chunks = chunks_for(share + 2 * share.isqrt());
        for part in self.parts.iter_mut().filter(|part| part.chunks.len() < chunks) {
            part.resize(chunks, keys);
        }
    }

    /// Gives back room that was reserved for keys which did not come.
    pub fn fit(&mut self, keys: &impl Keys) {
        for part in self.parts.iter_mut() {
            if part.chunks.len() > more_chunks(chunks_for(part.len)) {
                part.shrink(keys);
            }
        }
    }

    /// Removes the key whose entry is at `address`.
    pub fn remove(&mut self, hash: KeyHash, address: Address, keys: &impl Keys) {
        let part = &mut self.parts[hash.part()];
        let Some(place) = part.find(hash, |other| other == address) else {
            self.remove_damaged(address);
            return;
        };
        part.remove(hash, place, keys);
        part.changes.count();
        self.len -= 1;
        let chunks = part.chunks.len();
        if part.len * 100 < chunks * KEYS_PER_HUNDRED_CHUNKS_MIN && chunks > 1 {
            part.shrink(keys);
        }
    }

    /// Lets a key lead to another address.
    pub fn replace(&mut self, hash: KeyHash, old: Address, new: Address) {
        let number = hash.part();
        let found = self.parts[number].find(hash, |other| other == old);
        let found = found.map(|(chunk, place)| (number, chunk, place));
        if let Some((part, chunk, place)) = found.or_else(|| self.search(old)) {
            let chunk = self.parts[part].chunks.get_mut(chunk);
            chunk.set(place, chunk.tag(place), new);
            self.parts[part].changes.count();
        }
    }

    /// Removes the key whose entry is at `address`, where the entry does not tell any more which it
    /// was: its memory is damaged, which ends with the store's being thrown away, and must not end
    /// with the process. The counts of keys that passed stay too high, which costs a few looks.
    #[cold]
    fn remove_damaged(&mut self, address: Address) {
        if let Some((part, chunk, place)) = self.search(address) {
            let part = &mut self.parts[part];
            part.chunks.get_mut(chunk).clear(place);
            part.changes.count();
            part.len -= 1;
            self.len -= 1;
        }
    }

    /// Part, chunk and place of an address, found by looking at all of them.
    #[cold]
    fn search(&self, address: Address) -> Option<(usize, usize, usize)> {
        self.parts.iter().enumerate().find_map(|(number, part)| {
            part.chunks.iter().enumerate().find_map(|(chunk_number, chunk)| {
                let is_it =
                    |place: &usize| chunk.tag(*place) != NO_TAG && chunk.address(*place) == address;
                (0..WIDTH).find(is_it).map(|place| (number, chunk_number, place))
            })
        })
    }

    /// Gives memory back, for a table that is not needed any more: about `count_max` pieces, but
    /// whole parts. Returns how many.
    pub fn tear_down(&mut self, count_max: usize) -> usize {
        let mut count = 0;
        let mut left = self.parts.iter_mut().filter(|part| part.chunks.len() > 0);
        while count < count_max
            && let Some(part) = left.next().map(std::mem::take)
        {
            count += 1 + part.chunks.groups().len();
        }
        count
    }

    /// Counts the keys anew, for tests.
    pub fn check(&self, keys: &impl Keys) {
        let mut len = 0;
        for part in self.parts.iter() {
            let mut passed = vec![0_u32; part.chunks.len()];
            for (number, chunk) in part.chunks.iter().enumerate() {
                for place in (0..WIDTH).filter(|place| chunk.tag(*place) != NO_TAG) {
                    let hash = keys.hash(chunk.address(place));
                    assert_eq!(hash.tag(), chunk.tag(place));
                    let way = || part.route(hash).take_while(|at| *at != number);
                    way().for_each(|at| passed[at] += 1);
                    let noted = chunk.strays().find(|stray| stray.0 == place).map_or(0, |it| it.1);
                    assert_eq!(noted, way().count().min(DISTANCE_MAX));
                    len += 1;
                }
            }
            for (chunk, passed) in part.chunks.iter().zip(passed) {
                assert!(chunk.passed() == UNCOUNTED || u32::from(chunk.passed()) == passed);
            }
        }
        assert_eq!(len, self.len);
        assert_eq!(self.parts.iter().map(|part| part.len).sum::<usize>(), self.len);
    }
}

/// Collects keys for a table that is built at once: part by part, so that the part that is filled
/// stays in the caches.
pub(super) struct TableBuilder {
    /// The keys of the parts that are not built yet, which are the first ones.
    parts: Vec<Vec<(KeyHash, Address)>>,
    table: Table,
    has_key_twice: bool,
}

impl TableBuilder {
    /// Without keys, but with room for about `keys` of them.
    pub fn new(keys: usize) -> Self {
        let keys_per_part = keys >> PART_BITS;
        let parts = (0..1 << PART_BITS).map(|_| Vec::with_capacity(keys_per_part)).collect();
        TableBuilder { parts, table: Table::new(), has_key_twice: false }
    }

    /// Adds a key, before anything is built.
    #[inline]
    pub fn push(&mut self, hash: KeyHash, address: Address) {
        self.parts[hash.part()].push((hash, address));
    }

    /// Builds another part, and returns how many keys it has; nothing if all are built. `is_same`
    /// tells whether two entries have the same key.
    pub fn build_part(&mut self, is_same: impl Fn(Address, Address) -> bool) -> Option<usize> {
        let keys = self.parts.pop()?;
        match Part::of(&keys, is_same) {
            Some(part) => self.table.parts[self.parts.len()] = part,
            None => self.has_key_twice = true,
        }
        self.table.len += keys.len();
        Some(keys.len())
    }

    /// The table, or nothing if a key occurs twice.
    pub fn build(mut self, is_same: impl Fn(Address, Address) -> bool) -> Option<Table> {
        while self.build_part(&is_same).is_some() {}
        (!self.has_key_twice).then_some(self.table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(address: Address) -> KeyHash {
        KeyHash::of(&address.bits().to_le_bytes(), 7)
    }

    /// Keys that are computed from their addresses.
    struct Computed<F>(F);

    impl<F: Fn(Address) -> KeyHash> Keys for Computed<F> {
        fn hash(&self, address: Address) -> KeyHash {
            self.0(address)
        }

        fn prefetch(&self, _address: Address) {}
    }

    const KEYS: Computed<fn(Address) -> KeyHash> = Computed(hash_of);

    #[test]
    fn it_finds_what_is_there_and_nothing_else_while_it_grows_and_shrinks() {
        let mut table = Table::new();
        let count = 60_000;
        for round in 0..2 {
            for number in 0..count {
                let address = Address::from_bits(number);
                table.insert(hash_of(address), address, &KEYS);
            }
            table.check(&KEYS);
            for number in 0..2 * count {
                let address = Address::from_bits(number);
                let found = table.find(hash_of(address), |other| other == address);
                assert_eq!(found, (number < count).then_some(address), "round {round}");
                assert_eq!(table.named(hash_of(address).name(), &KEYS), found);
            }
            for number in (0..count).rev() {
                let address = Address::from_bits(number);
                table.remove(hash_of(address), address, &KEYS);
            }
            table.check(&KEYS);
            let chunks: usize = table.parts.iter().map(|part| part.chunks.len()).sum();
            assert!(chunks <= table.parts.len(), "{chunks} chunks without keys");
        }
    }

    /// Chunks that a search for an absent key comes by, on the average.
    fn chunks_per_miss(part: &Part) -> f64 {
        let count = part.chunks.len();
        let is_passed = |number: &usize| part.chunks.get(number % count).passed() > 0;
        let from = |home| 1 + (home..home + count - 1).take_while(is_passed).count();
        (0..count).map(from).sum::<usize>() as f64 / count as f64
    }

    #[test]
    fn searches_stay_short_while_a_full_cache_turns_its_keys_over() {
        for keys in [18_000_u32, 19_700, 21_000, 22_000] {
            let mut part = Part { chunks: Row::new(2_048), ..Part::default() };
            let mut fresh = 0.0;
            for number in 0..10 * keys {
                if number == keys {
                    fresh = chunks_per_miss(&part);
                }
                if let Some(oldest) = number.checked_sub(keys).map(Address::from_bits) {
                    let place = part.find(hash_of(oldest), |it| it == oldest).expect("it is found");
                    part.remove(hash_of(oldest), place, &KEYS);
                }
                let address = Address::from_bits(number);
                part.insert(hash_of(address), address);
            }
            let churned = chunks_per_miss(&part);
            assert!(churned < 1.5 * fresh, "{keys} keys: {fresh:.1} chunks, and then {churned:.1}");
        }
    }

    /// Keys that are all of the first part, as many as a shard of five million has in each.
    const CROWD: u32 = 40_000;

    fn in_first_part(address: Address) -> KeyHash {
        KeyHash(hash_of(address).0 & u64::MAX >> PART_BITS)
    }

    /// A table of those, and the order in which a scan tells them.
    fn scanned_crowd() -> (Table, Vec<Address>) {
        let (mut table, keys) = (Table::new(), Computed(in_first_part));
        for address in (0..CROWD).map(Address::from_bits) {
            table.insert(in_first_part(address), address, &keys);
        }
        let (mut order, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            next = table.walk(from, &keys, |address| order.push(address));
        }
        (table, order)
    }

    fn is_crowded(table: &Table) -> bool {
        table.parts[0].chunks.iter().any(|chunk| chunk.passed() > KEYS_PASSING_MAX)
    }

    #[test]
    fn keys_that_are_removed_as_a_scan_tells_them_leave_no_crowd_and_no_room_behind() {
        let keys = Computed(in_first_part);
        for stays_every in [u32::MAX, 100, 10, 5] {
            let (mut table, order) = scanned_crowd();
            let (staying, leaving): (Vec<_>, Vec<_>) =
                order.into_iter().partition(|address| address.bits() % stays_every == 1);
            for addresses in leaving.chunks(500) {
                addresses.iter().for_each(|&it| table.remove(in_first_part(it), it, &keys));
                assert!(!is_crowded(&table), "with {} keys", table.len());
            }
            table.check(&keys);
            let chunks = table.parts[0].chunks.len();
            assert!(chunks <= 1 + staying.len() / 3, "{chunks} chunks, {} keys", staying.len());
        }
    }

    #[test]
    fn keys_that_come_as_a_scan_has_told_them_are_not_crowded() {
        let (former, order) = scanned_crowd();
        let (mut table, keys) = (Table::new(), Computed(in_first_part));
        for addresses in order.chunks(500) {
            addresses.iter().for_each(|&it| table.insert(in_first_part(it), it, &keys));
            assert!(!is_crowded(&table), "with {} keys", table.len());
        }
        table.fit(&keys);
        table.check(&keys);
        assert!(table.parts[0].chunks.len() <= more_chunks(former.parts[0].chunks.len()));
    }

    #[test]
    fn a_table_that_is_built_while_a_scan_removes_keys_is_not_crowded() {
        let mut left = scanned_crowd().1.split_off(CROWD as usize * 3 / 4);
        left.sort_unstable_by_key(|address| address.bits());
        let mut builder = TableBuilder::new(left.len());
        left.iter().for_each(|&address| builder.push(in_first_part(address), address));
        let mut table = builder.build(|one, other| one == other).expect("no key is there twice");
        table.fit(&Computed(in_first_part));
        table.check(&Computed(in_first_part));
        assert!(!is_crowded(&table));
    }

    #[test]
    fn a_crowd_around_the_end_of_a_part_is_one() {
        let mut part = Part { chunks: Row::new(1_000), ..Part::default() };
        for address in (0..120).map(Address::from_bits) {
            part.insert(KeyHash(((995 << HOME_BITS) / 1_000 + 1) << 24), address);
        }
        assert_eq!(part.most_passing(chunks_for(part.len)), 118);
    }

    #[test]
    fn no_part_grows_without_end_for_keys_with_one_hash() {
        let same = |_: Address| KeyHash(0x1234_5678);
        let (mut table, count) = (Table::new(), usize::from(KEYS_PASSING_MAX) + 50);
        for address in (0..count as u32).map(Address::from_bits) {
            table.insert(same(address), address, &Computed(same));
        }
        assert!(table.parts[0].chunks.len() <= 2 * CHUNKS_PER_KEY_MAX * count);
    }

    #[test]
    fn room_for_keys_that_do_not_come_is_given_back() {
        let chunks =
            |table: &Table| table.parts.iter().map(|part| part.chunks.len()).sum::<usize>();
        let fill = |table: &mut Table, numbers: std::ops::Range<u32>| {
            for address in numbers.map(Address::from_bits) {
                table.insert(hash_of(address), address, &KEYS);
            }
        };
        let mut grown = Table::new();
        fill(&mut grown, 0..100_000);
        let mut table = Table::new();
        fill(&mut table, 0..10_000);
        table.reserve(19_999, &KEYS);
        assert!(chunks(&table) * WIDTH < 15_000, "growing on the way costs no more");
        table.reserve(100_000, &KEYS);
        let reserved = chunks(&table);
        fill(&mut table, 10_000..100_000);
        assert!(chunks(&table) <= reserved + reserved / 10, "the room was there already");
        table.check(&KEYS);
        table.reserve(1_000_000, &KEYS);
        table.fit(&KEYS);
        table.check(&KEYS);
        assert!(chunks(&table) * 10 <= chunks(&grown) * 11, "{} chunks", chunks(&table));
    }

    #[test]
    fn a_large_table_takes_seven_bytes_per_key_or_less() {
        let mut table = Table::new();
        let mut next = 0;
        for count in [200_000, 300_000, 500_000, 1_000_000] {
            while next < count {
                let address = Address::from_bits(next);
                table.insert(hash_of(address), address, &KEYS);
                next += 1;
            }
            let bytes = table.parts.iter().map(|part| part.chunks.bytes()).sum::<usize>();
            assert!(bytes <= 7 * count as usize, "{bytes} bytes for {count} keys");
        }
    }

    #[test]
    fn keys_with_one_hash_are_all_found_and_have_no_name() {
        let same = |_: Address| KeyHash(0x1234_5678_9abc_def0);
        let mut table = Table::new();
        for number in 0..700 {
            table.insert(same(Address::NONE), Address::from_bits(number), &Computed(same));
        }
        for number in 0..700 {
            let address = Address::from_bits(number);
            assert_eq!(table.find(same(address), |other| other == address), Some(address));
        }
        assert_eq!(table.named(same(Address::NONE).name(), &Computed(same)), None);
        for number in 0..699 {
            table.remove(same(Address::NONE), Address::from_bits(number), &Computed(same));
        }
        assert_eq!(
            table.named(same(Address::NONE).name(), &Computed(same)),
            Some(Address::from_bits(699))
        );
    }

    #[test]
    fn an_entry_whose_key_is_damaged_leaves_the_table_all_the_same() {
        let mut table = Table::new();
        for number in 0..5_000 {
            table.insert(hash_of(Address::from_bits(number)), Address::from_bits(number), &KEYS);
        }
        let wrong = |address: Address| hash_of(Address::from_bits(address.bits() ^ 1 << 20));
        for number in (0..5_000).step_by(7) {
            let (old, new) = (Address::from_bits(number), Address::from_bits(number + 10_000));
            table.replace(wrong(old), old, new);
            assert_eq!(table.find(hash_of(old), |other| other == new), Some(new));
            table.remove(wrong(new), new, &KEYS);
            assert_eq!(table.find(hash_of(old), |other| other == new), None);
        }
        assert_eq!(table.len(), 5_000 - 5_000_usize.div_ceil(7));
    }

    #[test]
    fn a_table_is_built_at_once_unless_a_key_is_there_twice() {
        for twice in [false, true] {
            let mut builder = TableBuilder::new(10_000);
            for number in (0..10_000).chain(twice.then_some(77)) {
                let address = Address::from_bits(number);
                builder.push(hash_of(address), address);
            }
            let table = builder.build(|one, other| one == other);
            assert_eq!(table.is_none(), twice);
            if let Some(table) = table {
                table.check(&KEYS);
                assert_eq!(table.len(), 10_000);
            }
        }
    }
}
