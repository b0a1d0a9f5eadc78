//! The time on the copy, which is the shard's and may differ from this node's.
//!
//! Dates and the ids of streams depend on it. A key with a deadline tells it, and so does any read
//! of several keys. Most scripts have no use for it, and their rounds do not ask. One that has, and
//! finds it unknown, is taken back and runs again with it, and so do its later calls on this core.
//!
//! What it does not do: ask for the sake of EXPIRETIME. Behind a span that the script has just set,
//! that may count from this node's wall clock.
//!
//! Invariant: whether a date has passed, and which id an entry gets, does not depend on that clock,
//! unless the shard has no time to tell.

use shards::collections::{Action, Call, Kind};
use shards::command::{Expiry, Operation};
use shards::ids::Millis;
use shards::reply::{Reply, Status};

use super::stage::Found;

/// What a round knows of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShardTime {
    /// Nobody has asked.
    #[default]
    Unknown,
    /// The answer is on its way.
    Asked,
    /// It was this while the round's scripts waited.
    Known(Millis),
    /// The shard was never written, and its time is going to begin by a wall clock. A leader of a
    /// former version says the same.
    Untold,
    /// The question has come to this.
    Refused(Status),
}

impl ShardTime {
    /// By the reply to a read of several keys.
    pub(super) fn of(reply: &Reply) -> ShardTime {
        match reply.status {
            Status::Ok => reply.expires_at.map_or(ShardTime::Untold, ShardTime::Known),
            status => ShardTime::Refused(status),
        }
    }

    /// The earliest of the times at which keys with deadlines were found, or else this. None of
    /// them is due then. This may be from before they were written, and would add to their lives.
    pub(super) fn with(self, found: &[Found]) -> ShardTime {
        let times = found.iter().filter_map(|found| {
            let reply = found.reply?;
            Some(Millis(reply.expires_at?.0.saturating_sub(reply.expires_in?.0)))
        });
        times.min().map_or(self, ShardTime::Known)
    }

    /// The time, if it is known.
    pub(super) fn known(self) -> Option<Millis> {
        let ShardTime::Known(time) = self else { return None };
        Some(time)
    }

    /// Whether an operation cannot be carried out for want of it.
    pub(super) fn is_missed_by(self, operation: &Operation<'_>) -> bool {
        if let ShardTime::Known(_) | ShardTime::Untold = self {
            return false;
        }
        match *operation {
            Operation::Change { call } => Call::decode(call).is_some_and(makes_id),
            _ => date_of(operation).is_some(),
        }
    }
}

/// Whether it adds an entry to a stream, and leaves its id to the time.
fn makes_id(mut call: Call<'_>) -> bool {
    (call.kind, call.action) == (Kind::Stream, Action::Append)
        && call.elements.next().flatten().is_none_or(<[u8]>::is_empty)
}

/// The date that an operation lets its key expire at.
pub(super) fn date_of(operation: &Operation<'_>) -> Option<Millis> {
    match *operation {
        Operation::Set { expiry: Expiry::At(date), .. }
        | Operation::Expire { expiry: Expiry::At(date), .. } => Some(date),
        _ => None,
    }
}
