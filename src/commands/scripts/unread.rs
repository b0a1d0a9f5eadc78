//! Long strings that a script names and does not look into: it removes or replaces them, gives them
//! another deadline, or asks whether they are there.
//!
//! To copy those would cost more than all the rest. So a round reads only the start of each key,
//! and a string that goes on behind that is empty on the copy. A script that looks into one is
//! taken back and runs again with whole strings, and so do its later calls on this core.
//!
//! Invariant: no reply and no write depends on the bytes of a string that was not read.

use shards::collections::Kind;
use shards::command::{Command, Operation};
use shards::store::{ReadOutcome, Store};
use shards::transaction::each;

use super::stage::Found;

impl Found {
    /// Whether only the start of its value has come.
    pub(super) fn is_start(&self) -> bool {
        let both = self.reply.zip(self.value.as_ref());
        both.is_some_and(|(reply, value)| reply.number > value.len() as u64)
    }

    /// Whether it is the start of a string.
    pub(super) fn is_unread(&self) -> bool {
        self.is_start() && self.reply.is_some_and(|reply| Kind::of_flags(reply.flags).is_none())
    }
}

/// The length of the string that a key has on the copy, if that was not read.
pub(super) fn length(found: &[Found], store: &mut Store, key: &[u8]) -> Option<u64> {
    let place = found.binary_search_by_key(&key, |found| &found.key).ok()?;
    let reply = found[place].reply.filter(|_| found[place].is_unread())?;
    let look = Command { key, operation: Operation::Inspect { peek: true } };
    let ReadOutcome::Done(now) = store.read(&look, store.stamp()) else { return None };
    // Whatever replaces it has another version.
    (now.version == reply.version).then_some(reply.number)
}

/// Whether a command needs a string that was not read. The answer to an `Inspect` has to be given
/// the [`length`].
pub(super) fn is_needed(found: &[Found], store: &mut Store, command: &Command<'_>) -> bool {
    let mut needs = |command: &Command<'_>| match command.operation {
        Operation::Set { return_old: false, .. }
        | Operation::Delete { return_old: false, .. }
        | Operation::Expire { return_value: false, .. } => false,
        Operation::TakeOver { from, .. } => length(found, store, from).is_some(),
        _ => length(found, store, command.key).is_some(),
    };
    match command.operation {
        Operation::Inspect { .. } => false,
        Operation::Transaction { commands } | Operation::ReadTransaction { commands } => {
            each(commands).any(|command| needs(&command))
        }
        _ => needs(command),
    }
}
