//! A key that gets what another one has, at once and however long that is.

use super::super::entries::{Content, Reference};
use super::{Effect, OldValue, Target};
use crate::collections::Segmented;
use crate::command::TakeOver;
use crate::reply::Status;
use crate::store::{Store, accounted_bytes};

/// The share of a collection's bytes that a copy reads: it gets the same segments.
const COPIED_SHARE: u64 = 1_024;

impl Store {
    /// See [`Operation::TakeOver`](crate::command::Operation::TakeOver).
    pub(super) fn take_over(&mut self, target: Target<'_>, from: &[u8], how: TakeOver) -> Effect {
        let Some(source) = self.target(from, target.version).found else {
            return Effect::bare(Status::NotFound);
        };
        if how.only_if_absent && target.found.is_some() {
            return self.refuse(target, Status::Exists, OldValue::Drop);
        }
        let done = Effect { number: 1, ..Effect::bare(Status::Ok) };
        if from == target.key {
            return done;
        }
        let entry = self.entries.get(source);
        let (flags, deadline, reference) = (entry.flags(), entry.deadline(), entry.reference());
        let mut value = entry.value().to_vec();
        self.handled_bytes += 2 * value.len() as u64;
        let collection = reference.and_then(|reference| self.entries.collection(reference));
        let bytes = accounted_bytes(target.key.len(), value.len(), true, true)
            + collection.map_or(0, Segmented::accounted_bytes);
        if bytes > self.bytes_max {
            return self.refuse(target, Status::TooLarge, OldValue::Drop);
        }
        let copy = collection.filter(|_| !how.removes).cloned();
        if how.removes {
            // The collection that its value may refer to goes on under the other key.
            self.take_out(source);
            self.entries.release(source);
        } else {
            // It was used: the copy should not drive it out.
            self.touch(source);
        }
        if let Some(copy) = copy {
            self.bytes += copy.accounted_bytes();
            self.handled_bytes += copy.accounted_bytes() / COPIED_SHARE;
            value = Reference::to(&copy, target.version).encode().to_vec();
            self.entries.add_collection(target.version, copy);
        }
        let former = target.found.and_then(|entry| self.entries.reference(entry));
        let (key, value) = (target.key, [&value[..], &[]]);
        let content = Content { version: target.version, flags, deadline, key, value };
        let written = match target.found {
            Some(entry) => self.rewrite(target.hash, entry, &content),
            None => self.insert(target.hash, &content),
        };
        self.let_go(former);
        Effect { written, ..done }
    }
}
