//! Memory of entries that are no more, given back little by little.
//!
//! A flush, and the state that comes with a snapshot, make a whole store superfluous at once. To
//! free it takes as long as it is large; so it is put aside here, and some of it is freed at the
//! start of each log entry and at each tick: the more, the more flushes wait.

use std::collections::VecDeque;

use super::entries::{Collections, Entries};
use super::expiry::ExpiryIndex;
use super::table::Table;
use super::{Restorer, Store};
use crate::collections::Segmented;

/// Pages of entries, blocks and parts of tables that are freed at once for each flush that waits: a
/// megabyte of small entries.
const FREED_AT_ONCE: usize = 64;

/// Segments of collections that are freed at once, at least. It is up to as many for each that
/// waits, and a share of all: so freeing keeps up, however many collections are removed.
const SEGMENTS_FREED_AT_ONCE: usize = 1_024;
const SEGMENTS_SHARE: usize = 16;
/// And one for so many bytes by which the store has grown, up to some milliseconds' worth. Flushed
/// collections go in no order, so that their pages are free only when nearly all have gone: that
/// has to be long before a load has filled the store again.
const GROWN_BYTES_PER_SEGMENT: u64 = 64;
const SEGMENTS_FOR_GROWTH_MAX: u64 = 16 << 10;

/// Whole stores that belong to no replica any more, or never did.
#[derive(Debug, Default)]
pub(crate) struct Remains(Retired);

impl Remains {
    /// Puts a store aside.
    pub fn add(&mut self, store: Store) {
        self.0.add_store(store);
    }

    /// Puts aside what has come of a snapshot.
    pub fn add_unfinished(&mut self, restorer: Restorer) {
        restorer.into_unfinished().into_iter().for_each(|store| self.add(store));
    }

    /// Whether there is nothing to be freed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees some.
    pub fn free_some(&mut self) {
        self.0.free_some(0);
    }
}

/// What waits to be freed. It grows with each flush by what the flush removed, and shrinks the
/// faster the more there is.
#[derive(Debug, Default)]
pub(super) struct Retired {
    entries: VecDeque<Entries>,
    tables: VecDeque<Table>,
    indexes: VecDeque<ExpiryIndex>,
    /// Collections in segments that went one by one,
    collections: VecDeque<Segmented>,
    /// and those that went with a flush.
    flushed: VecDeque<Collections>,
    /// What the store counted for when some was last freed.
    store_bytes: u64,
}

impl Retired {
    /// Puts memory aside.
    pub fn add(
        &mut self,
        entries: Option<Entries>,
        table: Option<Table>,
        index: Option<ExpiryIndex>,
    ) {
        if let Some(mut entries) = entries {
            self.flushed.push_back(entries.take_collections());
            self.entries.push_back(entries);
        }
        self.tables.extend(table);
        self.indexes.extend(index);
    }

    /// Puts a collection in segments aside.
    pub fn add_collection(&mut self, collection: Segmented) {
        self.collections.push_back(collection);
    }

    /// Puts a whole store aside, with what that has put aside.
    pub fn add_store(&mut self, mut store: Store) {
        store.abandon_snapshot();
        let other = store.retired;
        self.entries.extend(other.entries);
        self.tables.extend(other.tables);
        self.indexes.extend(other.indexes);
        self.collections.extend(other.collections);
        self.flushed.extend(other.flushed);
        self.add(Some(store.entries), Some(store.table), Some(store.expiry));
    }

    /// How many flushes have left something that is not freed yet. A table may take longer than
    /// the entries that were in it.
    pub fn waiting(&self) -> usize {
        self.entries.len().max(self.tables.len()).max(self.indexes.len())
    }

    /// Whether there is nothing to be freed.
    pub fn is_empty(&self) -> bool {
        self.waiting() == 0 && self.collections.is_empty() && self.flushed.is_empty()
    }

    /// Frees some, for a store that counts for `store_bytes`. Returns what the collections counted
    /// for of which nothing is left now.
    pub fn free_some(&mut self, store_bytes: u64) -> u64 {
        if self.is_empty() {
            return 0;
        }
        let former_bytes = std::mem::replace(&mut self.store_bytes, store_bytes);
        let collection_bytes = self.free_collections(store_bytes.saturating_sub(former_bytes));
        let mut budget = FREED_AT_ONCE * self.waiting();
        while let Some(entries) = self.entries.front_mut().filter(|_| budget > 0) {
            let freed = entries.tear_down(budget);
            budget = budget.saturating_sub(freed);
            if freed == 0 {
                self.entries.pop_front();
            }
        }
        while let Some(table) = self.tables.front_mut().filter(|_| budget > 0) {
            let freed = table.tear_down(budget);
            budget = budget.saturating_sub(freed);
            if freed == 0 {
                self.tables.pop_front();
            }
        }
        while let Some(index) = self.indexes.front_mut().filter(|_| budget > 0) {
            let freed = index.tear_down(budget);
            budget = budget.saturating_sub(freed);
            if freed == 0 {
                self.indexes.pop_front();
            }
        }
        collection_bytes
    }

    fn free_collections(&mut self, grown_bytes: u64) -> u64 {
        let waiting: usize = self.collections.iter().map(|one| one.segment_counts()[0]).sum();
        let share = (waiting / SEGMENTS_SHARE).min(SEGMENTS_FREED_AT_ONCE * self.collections.len());
        let (mut budget, mut gone_bytes) = (SEGMENTS_FREED_AT_ONCE.max(share), 0);
        if !self.flushed.is_empty() {
            budget += (grown_bytes / GROWN_BYTES_PER_SEGMENT).min(SEGMENTS_FOR_GROWTH_MAX) as usize;
        }
        while budget > 0 {
            let Some(collection) = self.collections.front_mut() else {
                let Some(flushed) = self.flushed.front_mut() else { break };
                match flushed.next() {
                    Some((_, collection)) => self.collections.push_back(*collection),
                    None => drop(self.flushed.pop_front()),
                }
                budget -= 1;
                continue;
            };
            match collection.tear_down(budget) {
                0 => {
                    gone_bytes += collection.accounted_bytes();
                    self.collections.pop_front();
                }
                freed => budget = budget.saturating_sub(freed),
            }
        }
        gone_bytes
    }
}
