//! Looking the keys of the next commands up together, and touching the memory that they will need.
//!
//! A store larger than the processor's caches misses them several times per command: in the table,
//! in the entry, in the entry's neighbours. Each miss depends on the one before, but those of
//! different commands, or touches, do not depend on each other. So a batch is walked through level
//! by level, and each level asks for the memory that the next will look at (group prefetching:
//! S. Chen et al., "Improving hash join performance through prefetching", 2004). Reads move nothing
//! in the order of use, so they leave the neighbours alone.
//!
//! The loops that ask for chunks, entries and neighbours do nothing else. To ask does not wait for
//! the memory, but it does wait for the translation of the address, which in a virtual machine can
//! take as long; and the processor gets to the next question meanwhile only if few instructions,
//! and no branch that it guesses wrong, lie between the two.
//!
//! A processor may drop a question while many others are under way (ADR 43). So the loop that looks
//! at a level asks once more, for the key that is [`AGAIN_KEYS`] further on, and so does each write
//! for the neighbours of a later one. Long values are asked for one at a time, each by the command
//! before its own.
//!
//! What was found is handed to the command as a [`Lookup`], which spares it a search of its own.
//!
//! Invariant: a command comes to the same with a lookup as without. A lookup counts only until its
//! part of the table changes, and no entry leaves its address without such a change.

use super::Store;
use super::arena::Address;
use super::policy::Policy as _;
use super::prefetch::prefetch_bytes;
use super::table::{Changes, Home, KeyHash};

/// Commands, or touches, walked through at once. More would push the first ones out of the nearest
/// cache.
pub(crate) const WARM_COMMANDS_MAX: usize = 32;
/// How far ahead is asked again. Groups of up to eight keys gained nothing by it.
const AGAIN_KEYS: usize = 6;
/// A store whose entries have no more on the average does not ask for the middle of any.
const SHORT_ENTRY_BYTES_MAX: u64 = 256;
/// Bytes of an entry that are asked for. Behind so many the processor goes on by itself.
const PREFETCHED_BYTES_MAX: usize = 2 << 10;

/// Where a key was in a store, within one log entry or between two.
#[derive(Clone, Copy, Debug)]
pub struct Lookup {
    pub(super) hash: KeyHash,
    address: Address,
    as_of: Changes,
}

/// The keys of a run of commands, ahead of those that are carried out. All of the run is for one
/// store, which begins no log entry meanwhile.
pub struct Ahead<K> {
    keys: K,
    /// A command that is alone has nobody to wait for memory with.
    group: Option<Group>,
    /// Lookups of the group that were handed out.
    taken: usize,
}

/// Keys that were looked up together.
struct Group {
    hashes: [KeyHash; WARM_COMMANDS_MAX],
    addresses: [Address; WARM_COMMANDS_MAX],
    as_of: [Changes; WARM_COMMANDS_MAX],
    /// As they were then. They are only asked for, and may be gone.
    neighbours: [[Address; 2]; WARM_COMMANDS_MAX],
    count: usize,
    has_long_values: bool,
}

impl Group {
    #[inline]
    fn new() -> Self {
        Group {
            hashes: Default::default(),
            addresses: [Address::FIRST; WARM_COMMANDS_MAX],
            as_of: Default::default(),
            neighbours: [[Address::FIRST; 2]; WARM_COMMANDS_MAX],
            count: 0,
            has_long_values: false,
        }
    }

    #[inline(always)]
    fn lookup(&self, place: usize) -> Lookup {
        Lookup {
            hash: self.hashes[place],
            address: self.addresses[place],
            as_of: self.as_of[place],
        }
    }

    /// The entry that was found for the key at `place`, if there is such a key.
    #[inline(always)]
    fn entry(&self, place: usize) -> Option<Address> {
        self.addresses[..self.count].get(place)?.some()
    }

    /// The entries that were found.
    #[inline]
    fn entries(&self) -> impl Iterator<Item = Address> {
        self.addresses[..self.count].iter().filter_map(|address| address.some())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

impl<'k, K: Iterator<Item = &'k [u8]>> Ahead<K> {
    /// For so many commands with these keys: one for each, in their order.
    #[inline]
    pub fn new(keys: K, commands: usize) -> Ahead<K> {
        Ahead { keys, group: (commands > 1).then(Group::new), taken: 0 }
    }

    /// The lookup for the next write of the run.
    #[inline]
    pub fn next_write(&mut self, store: &Store) -> Lookup {
        self.next(store, Access::Write)
    }

    /// The lookup for the next read of the run.
    #[inline]
    pub fn next_read(&mut self, store: &Store) -> Lookup {
        self.next(store, Access::Read)
    }

    #[inline(always)]
    fn next(&mut self, store: &Store, access: Access) -> Lookup {
        let Some(group) = &mut self.group else {
            return store.look_up(self.keys.next().unwrap_or_default());
        };
        if self.taken == group.count {
            store.look_up_group(&mut self.keys, access, group);
            self.taken = 0;
        }
        let place = self.taken;
        self.taken += 1;
        if access == Access::Write && place + AGAIN_KEYS < group.count {
            store.prefetch_heads(&group.neighbours[place + AGAIN_KEYS..][..1]);
        }
        if group.has_long_values && place + 1 < group.count {
            store.prefetch_value(group.lookup(place + 1));
        }
        group.lookup(place)
    }
}

impl Store {
    /// Looks a single key up.
    #[inline]
    pub(super) fn look_up(&self, key: &[u8]) -> Lookup {
        let hash = self.hash(key);
        let address = self.find(hash, key).unwrap_or(Address::NONE);
        Lookup { hash, address, as_of: self.table.changes(hash) }
    }

    /// The entry that `key` has now. `lookup` was made for it.
    #[inline(always)]
    pub(super) fn find_again(&self, lookup: Lookup, key: &[u8]) -> Option<Address> {
        debug_assert_eq!(lookup.hash, self.hash(key), "the lookup of another key");
        match self.table.changes(lookup.hash) == lookup.as_of {
            true => lookup.address.some(),
            false => self.find(lookup.hash, key),
        }
    }

    /// Looks up as many of the next `keys` as a group takes.
    #[inline(never)]
    fn look_up_group<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        access: Access,
        group: &mut Group,
    ) {
        let mut wanted: [&[u8]; WARM_COMMANDS_MAX] = Default::default();
        let hashes = wanted.iter_mut().zip(keys).map(|(place, key)| {
            *place = key;
            self.hash(key)
        });
        self.find_candidates(hashes, group);
        group.has_long_values = self.bytes > SHORT_ENTRY_BYTES_MAX * self.table.len() as u64;
        if group.has_long_values {
            self.prefetch_beginnings(group);
        }
        let addresses = &mut group.addresses[..group.count];
        for place in 0..addresses.len() {
            if let Some(&later) = addresses.get(place + AGAIN_KEYS) {
                self.entries.prefetch_start(later);
            }
            let (key, address) = (wanted[place], &mut addresses[place]);
            let neighbours = &mut group.neighbours[place];
            if !address.is_some() {
                *neighbours = [Address::NONE; 2];
            } else if self.entries.is_key(*address, key) {
                *neighbours = self.entries.prefetch_end(*address);
            } else {
                (*address, *neighbours) = self.find_instead(group.hashes[place], key);
            }
        }
        if access == Access::Write {
            self.prefetch_heads(&group.neighbours[..group.count]);
            if self.expiry.first().is_some() {
                group.entries().for_each(|entry| self.expiry.prefetch(self.entries.due(entry)));
            }
        }
    }

    /// The entry of a key whose candidate was another's, and its neighbours.
    #[inline(never)]
    fn find_instead(&self, hash: KeyHash, key: &[u8]) -> (Address, [Address; 2]) {
        match self.find(hash, key) {
            Some(entry) => (entry, self.entries.prefetch_end(entry)),
            None => (Address::NONE, [Address::NONE; 2]),
        }
    }

    /// Asks for the beginnings of long values, whose addresses have to be translated, and for the
    /// first value as far as for any.
    #[inline(never)]
    fn prefetch_beginnings(&self, group: &Group) {
        group.entries().for_each(|entry| self.entries.prefetch_block_place(entry));
        group.entries().for_each(|entry| prefetch_bytes(self.entries.get(entry).data(), 1));
        if let Some(first) = group.entry(0) {
            prefetch_bytes(self.entries.get(first).data(), PREFETCHED_BYTES_MAX);
        }
    }

    /// Asks for the key and value that were found, unless the lookup no longer counts.
    #[inline(never)]
    fn prefetch_value(&self, lookup: Lookup) {
        if let Some(entry) = lookup.address.some()
            && self.table.changes(lookup.hash) == lookup.as_of
        {
            prefetch_bytes(self.entries.get(entry).data(), PREFETCHED_BYTES_MAX);
        }
    }

    #[inline]
    fn prefetch_heads(&self, neighbours: &[[Address; 2]]) {
        neighbours.as_flattened().iter().for_each(|&entry| self.entries.prefetch_head(entry));
    }

    /// Brings what writes to `keys` will need into the caches; at most [`WARM_COMMANDS_MAX`] of
    /// them.
    pub(crate) fn warm_writes<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.warm_hashes(keys.map(|key| self.hash(key)));
    }

    /// Brings what reads will need into the caches, each of a key in a store of its own; at most
    /// [`WARM_COMMANDS_MAX`] of them.
    #[inline(never)]
    pub(crate) fn warm_reads<'a>(reads: impl Iterator<Item = (&'a Store, &'a [u8])>) {
        let mut group = [None; WARM_COMMANDS_MAX];
        let mut count = 0;
        for (place, (store, key)) in group.iter_mut().zip(reads) {
            let hash = store.hash(key);
            store.table.prefetch_part(hash);
            *place = Some((store, hash));
            count += 1;
        }
        let reads = group[..count].iter().flatten();
        reads.clone().for_each(|&(store, hash)| store.table.prefetch_way(hash));
        reads.clone().for_each(|&(store, hash)| store.table.home(hash).prefetch());
        let mut found = [Address::NONE; WARM_COMMANDS_MAX];
        for (address, &(store, hash)) in found.iter_mut().zip(reads.clone()) {
            *address = store.candidate(hash, store.table.home(hash));
        }
        let entries =
            reads.zip(found).filter_map(|(read, address)| Some((read.0, address.some()?)));
        entries.clone().for_each(|(store, entry)| store.entries.prefetch_start(entry));
        entries.for_each(|(store, entry)| _ = store.entries.prefetch_end(entry));
    }

    /// [`Store::warm_writes`] for keys of which only the hash is known.
    pub(super) fn warm_hashes(&self, hashes: impl Iterator<Item = KeyHash>) {
        let mut group = Group::new();
        self.find_candidates(hashes, &mut group);
        let mut neighbours = [[Address::NONE; 2]; WARM_COMMANDS_MAX];
        for (neighbours, address) in neighbours.iter_mut().zip(group.entries()) {
            *neighbours = self.entries.prefetch_end(address);
        }
        self.prefetch_heads(&neighbours[..group.count]);
    }

    /// Brings what it takes to remove `entries` into the caches; at most [`WARM_COMMANDS_MAX`].
    pub(super) fn warm_removals(&self, entries: &[Address]) {
        entries.iter().for_each(|&entry| self.entries.prefetch_start(entry));
        self.warm_writes(entries.iter().map(|&entry| self.entries.get(entry).key()));
    }

    /// Fills a group with the entries that keys with these hashes most likely have, and asks for
    /// their beginnings. Where it gets none, there is none.
    #[inline]
    fn find_candidates(&self, hashes: impl Iterator<Item = KeyHash>, group: &mut Group) {
        let mut count = 0;
        for (place, hash) in group.hashes.iter_mut().zip(hashes) {
            self.table.prefetch_part(hash);
            *place = hash;
            count += 1;
        }
        group.count = count;
        let hashes = &group.hashes[..count];
        for (as_of, &hash) in group.as_of.iter_mut().zip(hashes) {
            *as_of = self.table.changes(hash);
            self.table.prefetch_way(hash);
        }
        let homes = &mut [Home::EMPTY; WARM_COMMANDS_MAX][..count];
        for (home, &hash) in homes.iter_mut().zip(hashes) {
            *home = self.table.home(hash);
            home.prefetch();
        }
        for (place, (address, &hash)) in group.addresses.iter_mut().zip(hashes).enumerate() {
            if let Some(later) = homes.get(place + AGAIN_KEYS) {
                later.prefetch();
            }
            *address = self.candidate(hash, homes[place]);
        }
        group.addresses[..count].iter().for_each(|&entry| self.entries.prefetch_start(entry));
    }

    /// The entry that a key most likely has. A second one that it may have is asked for.
    #[inline(always)]
    fn candidate(&self, hash: KeyHash, home: Home<'_>) -> Address {
        self.table.candidate(hash, home, |other| self.entries.prefetch_start(other))
    }

    /// Asks for what the next eviction will need, after one has brought the beginning of its
    /// victim: a full store evicts with most writes.
    pub(super) fn warm_next_victim(&self) {
        let Some(victim) = self.policy.hand().some().or(self.order.oldest().some()) else { return };
        let [_, newer] = self.entries.prefetch_end(victim);
        if let Some(next) = newer.some() {
            self.entries.prefetch_start(next);
        }
        self.expiry.prefetch(self.entries.due(victim));
        self.table.home(self.hash(self.entries.get(victim).key())).prefetch();
    }
}
