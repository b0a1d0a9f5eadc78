//! The steps of a log entry: which version each command gives, and where its key is.
//!
//! A command is one step, and a transaction as many as it has commands, whether or not these are
//! carried out. The place of a step is the ordinal of its version. Keys are looked up ahead across
//! the ends of transactions, so that short ones wait for memory together as plain commands do.
//!
//! Invariant: every step is taken once, in order. Who left one out would hand the next command the
//! lookup of another key.

use crate::command::Keys;
use crate::ids::Version;
use crate::store::{Ahead, Lookup, Store};

/// Those that are not taken yet. See the module's description.
pub struct Steps<'a> {
    ahead: Ahead<Keys<'a>>,
    version: Version,
}

impl<'a> Steps<'a> {
    /// So many with these keys, of which the first gives the version `first`.
    #[inline]
    pub(crate) fn new(keys: Keys<'a>, count: usize, first: Version) -> Self {
        Steps { ahead: Ahead::new(keys, count), version: first }
    }

    #[inline(always)]
    pub(super) fn take(&mut self, store: &Store) -> (Lookup, Version) {
        let version = self.version;
        self.version = Version(version.0.wrapping_add(1));
        (self.ahead.next_write(store), version)
    }

    pub(super) fn pass_over(&mut self, count: usize, store: &Store) {
        for _ in 0..count {
            self.take(store);
        }
    }
}
