//! Puts the entries of a snapshot into the order that they had, a few at a time.
//!
//! One that came early waits under the version in front of which it stood. When that one is linked,
//! those that wait for it are linked first, the last to come first, each with those that wait for
//! it in turn. Where a million neighbours were written during the snapshot, all of them wait for a
//! single record: so this is done in steps, and records that come meanwhile queue behind them.
//!
//! Invariants: until an entry is linked, its `newer` is the one that came before it to wait for the
//! same version. An entry is in one place at most here, so the store's size bounds all of them.

use std::collections::{BTreeMap, VecDeque};

use super::super::Store;
use super::super::arena::Address;
use crate::ids::Version;

/// Steps that go with a record in order. It takes one itself, and an early one takes two.
const STEPS_PER_RECORD: usize = 4;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Linker {
    /// Of the entries that stood in front of a version, the last to come.
    early: BTreeMap<Version, Address>,
    /// Entries whose turn it is. Each stands in front of the one below it.
    stack: Vec<Address>,
    /// Entries that came in order, and stand behind those.
    in_order: VecDeque<Address>,
}

impl Linker {
    /// Takes an entry that stood in front of the one with this version, or was the newest (zero).
    pub fn add_early(&mut self, store: &mut Store, entry: Address, in_front_of: Version) {
        let before = self.early.insert(in_front_of, entry);
        store.entries.set_newer(entry, before.unwrap_or(Address::NONE));
    }

    /// Takes the next entry of the walk.
    #[inline]
    pub fn add_in_order(&mut self, store: &mut Store, entry: Address) {
        if self.is_done() {
            return store.order.push_newest(&mut store.entries, entry);
        }
        store.entries.set_newer(entry, Address::NONE);
        self.in_order.push_back(entry);
        for _ in 0..STEPS_PER_RECORD {
            self.step(store);
        }
    }

    /// Once all entries have come: links the rest, in as many steps as are left in `budget`.
    /// Returns whether no more can be linked.
    pub fn link_rest(&mut self, store: &mut Store, budget: &mut usize) -> bool {
        while *budget > 0 {
            if !self.step(store) {
                let Some(newest) = self.early.remove(&Version(0)) else { return true };
                self.stack.push(newest);
            }
            *budget -= 1;
        }
        false
    }

    /// Whether every entry that has come is linked.
    pub fn is_done(&self) -> bool {
        self.early.is_empty() && self.stack.is_empty() && self.in_order.is_empty()
    }

    /// Links an entry, or finds one that is to be linked before it. False if none is due.
    fn step(&mut self, store: &mut Store) -> bool {
        let Some(entry) = self.stack.pop().or_else(|| self.in_order.pop_front()) else {
            return false;
        };
        match self.early.remove(&store.entries.version(entry)) {
            Some(in_front) => self.stack.extend([entry, in_front]),
            None => {
                self.stack.extend(store.entries.newer(entry).some());
                store.order.push_newest(&mut store.entries, entry);
            }
        }
        true
    }
}
