//! Keys that somebody beyond the engine wants to hear of, because clients wait for them.
//!
//! He is told what a key has when he begins to watch it, and again after each entry that concerns
//! it. This is a hint: it says what this replica has applied, and nothing is promised where a
//! replica is filled from a snapshot or made anew. While nothing is watched, an entry costs one
//! look at an empty set.

use std::collections::BTreeMap;

use super::Replica;
use crate::collections::{Action, Call, Kind};
use crate::command::{Command, Operation};
use crate::contract::Watched;
use crate::engine::Courier;
use crate::entry::EntryReader;
use crate::store::ReadOutcome;
use crate::transaction;

impl Replica {
    /// Begins or ends to watch a key. Returns what it has, if that begins.
    pub fn watch(&mut self, key: &[u8], is_on: bool) -> Option<Watched> {
        if !is_on {
            self.watched.remove(key);
            return None;
        }
        if !self.watched.contains(key) {
            self.watched.insert(key.into());
        }
        Some(self.look_at(key))
    }

    /// Tells what the watched keys have that the entry with this data has changed.
    pub(super) fn tell_watched(&mut self, data: &[u8], courier: &mut Courier<'_>) {
        let Ok(reader) = EntryReader::new(data) else { return };
        let mut changed: BTreeMap<Box<[u8]>, Change> = BTreeMap::new();
        let mut note = |command: &Command<'_>| {
            if let Some(key) = self.watched.get(command.key) {
                let change = changed.entry(key.clone()).or_default();
                match action(&command.operation) {
                    Some(Action::Pop | Action::Move) => change.pops += 1,
                    Some(Action::Append) => change.added += 1,
                    _ => {}
                }
            }
            if let Operation::TakeOver { from, .. } = command.operation
                && let Some(key) = self.watched.get(from)
            {
                changed.entry(key.clone()).or_default();
            }
        };
        for command in reader.commands() {
            let Operation::Transaction { commands } = command.operation else {
                note(&command);
                continue;
            };
            transaction::each(commands).for_each(|command| note(&command));
        }
        for (key, Change { pops, added }) in changed {
            let watched = Watched { pops, ..self.look_at(&key) };
            courier.watched.push(match watched.kind {
                Some(Kind::Stream) => Watched { elements: added, ..watched },
                _ => watched,
            });
        }
    }

    fn look_at(&mut self, key: &[u8]) -> Watched {
        let stamp = self.store.stamp();
        let mut ask = |operation| match self.store.read(&Command { key, operation }, stamp) {
            ReadOutcome::Done(outcome) => (outcome.flags, outcome.number),
            ReadOutcome::Due => (0, 0),
        };
        let kind = Kind::of_flags(ask(Operation::Inspect { peek: true }).0);
        let mut call = Vec::new();
        Call::new(kind.unwrap_or(Kind::List), Action::Length).encode(&mut call);
        let elements = match kind {
            // What a stream has is new to some who wait and not to others.
            Some(Kind::Stream) | None => 0,
            Some(_) => ask(Operation::Ask { call: &call, peek: true }).1,
        };
        Watched { shard: self.shard, key: key.into(), kind, elements, pops: 0 }
    }
}

/// What an entry has done with a key.
#[derive(Clone, Copy, Debug, Default)]
struct Change {
    /// Commands that take elements out of it, if it has any.
    pops: u32,
    /// Entries that were added to a stream.
    added: u64,
}

/// What an operation does with a collection.
fn action(operation: &Operation<'_>) -> Option<Action> {
    match operation {
        Operation::Change { call } => Call::decode(call).map(|call| call.action),
        _ => None,
    }
}
