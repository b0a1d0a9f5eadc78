//! How much of long collections one transaction may pass by.
//!
//! Who puts a transaction together on a copy counts in the same way, so that the shard refuses no
//! part of it.

use crate::collections::{Call, Segmented};
use crate::command::{Command, Operation};
use crate::store::Store;

/// Bytes of long lists that a transaction searches, at most, unless it is a single one. Nothing
/// else happens on the core of any replica meanwhile, and so many take some tens of milliseconds.
const SEARCHED_BYTES_MAX: u64 = 128 << 20;
/// What a command counts for that may change a thousand entries of a stream.
const LABOR_BYTES: u64 = 256 << 10;
/// What the commands of a transaction have searched so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Searches {
    bytes: u64,
}

impl Searches {
    /// Whether a command may be the next one on this store. If so, it is counted.
    pub fn admit(&mut self, store: &Store, command: &Command<'_>) -> bool {
        let more = store.bytes_to_search(command);
        let is_admitted = more == 0 || self.bytes == 0 || self.bytes + more <= SEARCHED_BYTES_MAX;
        self.bytes += if is_admitted { more } else { 0 };
        is_admitted
    }

    /// What was admitted, in bytes.
    pub(super) fn bytes(self) -> u64 {
        self.bytes
    }
}

impl Store {
    /// Bytes of the collection that a command looks for something in; zero if it does not.
    fn bytes_to_search(&self, command: &Command<'_>) -> u64 {
        let (Operation::Change { call } | Operation::Ask { call, .. }) = command.operation else {
            return 0;
        };
        if !Call::passes_by_all(call) && !Call::is_laborious(call) {
            return 0;
        }
        let entry = self.find(self.hash(command.key), command.key);
        let reference = entry.and_then(|entry| self.entries.reference(entry));
        let collection = reference.and_then(|reference| self.entries.collection(reference));
        if !Call::passes_by_all(call) {
            return if collection.is_some() { LABOR_BYTES } else { 0 };
        }
        collection.map_or(0, Segmented::searched_bytes)
    }
}
