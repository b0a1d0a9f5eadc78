//! Touching the memory that the next commands will need, before they need it.
//!
//! A store larger than the processor's caches misses them several times per command: in the table,
//! in the entry, in the entry's neighbours. Each miss depends on the one before, but those of
//! different commands, or touches, do not depend on each other. So a batch is walked through level
//! by level, and each level asks for the memory that the next will look at. On a working set of a
//! hundred thousand keys this takes off about a third of the time of applying. Reads move nothing
//! in the order of use, so they leave the neighbours alone.
//!
//! It changes nothing, and finding the wrong entry (the hash alone decides here) costs nothing but
//! time.

use super::Store;
use super::arena::Address;
use super::table::KeyHash;

/// Commands, or touches, walked through at once. More would push the first ones out of the nearest
/// cache.
pub(super) const WARM_COMMANDS_MAX: usize = 32;

/// The keys of a run of commands, ahead of those that are carried out.
pub struct Ahead<K> {
    keys: K,
    commands: usize,
    ordinal: usize,
}

impl<'k, K: Iterator<Item = &'k [u8]>> Ahead<K> {
    /// For so many commands with these keys.
    pub fn new(keys: K, commands: usize) -> Ahead<K> {
        Ahead { keys, commands, ordinal: 0 }
    }

    /// To be called before each write of the run.
    pub fn before_write(&mut self, store: &Store) {
        if self.is_due() {
            store.warm_writes(self.keys.by_ref().take(WARM_COMMANDS_MAX));
        }
    }

    /// To be called before each read of the run.
    pub fn before_read(&mut self, store: &Store) {
        if self.is_due() {
            store.warm_reads(self.keys.by_ref().take(WARM_COMMANDS_MAX));
        }
    }

    /// Once per so many commands. For a single one it would be to look everything up twice.
    fn is_due(&mut self) -> bool {
        let ordinal = self.ordinal;
        self.ordinal += 1;
        self.commands > 1 && ordinal.is_multiple_of(WARM_COMMANDS_MAX)
    }
}

/// The entries that some hashes most likely lead to.
struct Candidates {
    addresses: [Address; WARM_COMMANDS_MAX],
    count: usize,
}

impl Candidates {
    fn iter(&self) -> impl Iterator<Item = Address> {
        self.addresses[..self.count].iter().copied()
    }
}

impl Store {
    /// Brings what writes to `keys` will need into the caches; at most [`WARM_COMMANDS_MAX`] of
    /// them.
    pub(crate) fn warm_writes<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.warm_hashes(keys.map(|key| self.hash(key)));
    }

    /// The same for reads of `keys`.
    fn warm_reads<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        for address in self.candidates(keys.map(|key| self.hash(key))).iter() {
            self.entries.prefetch_end(address);
        }
    }

    /// [`Store::warm_writes`] for keys of which only the hash is known.
    pub(super) fn warm_hashes(&self, hashes: impl Iterator<Item = KeyHash>) {
        for address in self.candidates(hashes).iter() {
            self.entries.prefetch_end(address);
            let neighbours = [self.entries.older(address), self.entries.newer(address)];
            for neighbour in neighbours.into_iter().filter_map(Address::some) {
                self.entries.prefetch_head(neighbour);
            }
        }
    }

    /// The entries that keys with these hashes most likely have, whose beginnings are on their way.
    fn candidates(&self, hashes: impl Iterator<Item = KeyHash>) -> Candidates {
        let mut wanted = [KeyHash::default(); WARM_COMMANDS_MAX];
        let mut wanted_count = 0;
        for (place, hash) in wanted.iter_mut().zip(hashes) {
            self.table.prefetch(hash);
            *place = hash;
            wanted_count += 1;
        }
        let mut found = Candidates { addresses: [Address::NONE; WARM_COMMANDS_MAX], count: 0 };
        for &hash in &wanted[..wanted_count] {
            if let Some(address) = self.table.candidate(hash) {
                self.entries.prefetch_start(address);
                found.addresses[found.count] = address;
                found.count += 1;
            }
        }
        found
    }
}
