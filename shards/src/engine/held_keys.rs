//! Keys whose reads wait behind a read of several keys.
//!
//! Such a read runs at one applied index, so all of it waits if one of its keys is due. A later
//! read of another of them would run at once, and could show an older value than the first does in
//! the end (ADR 38). So it is set aside as if its key were due. Reads of all other keys go on, and
//! no connection has to wait for an answer before it sends more (ADR 60).
//!
//! Invariant: nothing is held when the applied index moves. What was set aside is tried again then,
//! in its order and before other reads, and holds its keys anew if it has to wait on. Keys of a
//! read that has left meanwhile stay until the entry that it has asked for, or the next leader's.

use std::collections::BTreeSet;

use crate::command::{Command, Operation};
use crate::defect::{self, Defect};
use crate::ids::Millis;
use crate::store::{Lookup, ReadOutcome, Store};
use crate::transaction;

/// See the module's description. They have no more bytes than the reads that have waited.
#[derive(Debug, Default)]
pub struct HeldKeys(BTreeSet<Box<[u8]>>);

impl HeldKeys {
    /// [`Store::read_with`], but that a read of a held key comes to [`ReadOutcome::Due`] as well.
    #[inline(always)]
    pub fn read<'s>(
        &mut self,
        store: &'s mut Store,
        lookup: Lookup,
        command: &Command<'_>,
        running: Millis,
    ) -> ReadOutcome<'s> {
        let outcome = match !self.0.is_empty() && self.has_key_of(command) {
            true => ReadOutcome::Due,
            false => store.read_with(lookup, command, running),
        };
        if matches!(outcome, ReadOutcome::Due) && !defect::is(Defect::KeysNotHeld) {
            self.hold_keys_of(command);
        }
        outcome
    }

    /// The applied index is about to move.
    #[inline]
    pub fn release(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }

    #[cold]
    fn has_key_of(&self, command: &Command<'_>) -> bool {
        match command.operation {
            Operation::ReadTransaction { commands } => {
                transaction::each(commands).any(|part| self.0.contains(part.key))
            }
            _ => self.0.contains(command.key),
        }
    }

    /// A single key needs no holding: it is due for later reads, too, or held already.
    #[cold]
    fn hold_keys_of(&mut self, command: &Command<'_>) {
        if let Operation::ReadTransaction { commands } = command.operation {
            self.0.extend(transaction::each(commands).map(|part| part.key.into()));
        }
    }
}
