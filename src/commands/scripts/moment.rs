//! What all keys of a round were like at one time while its scripts waited.
//!
//! Keys are read one by one, and images are taken later. Scripts that write nothing may be answered
//! if what they saw was so at one time. To ask that when they have run takes a second trip, and
//! fails whenever a key has been written meanwhile. So it is asked together with the keys, and a
//! replica that is further on says it along with its images (ADR 71).
//!
//! Invariant: what is known is a state that the shard had after the round began.

use shards::command::{Command, Operation};
use shards::ids::Version;
use shards::reply::{Reply, Status, Token};
use shards::transaction::answers;

use super::images::Images;
use super::stage::Found;
use crate::commands::transactions::as_it_is;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) enum Moment {
    /// Nobody has said it.
    #[default]
    Unknown,
    /// An expectation for each key.
    Known(Vec<Operation<'static>>),
}

/// The encoded commands of a read that tells it.
pub(super) fn inspections(found: &[Found]) -> Vec<u8> {
    let mut commands = Vec::new();
    for Found { key, .. } in found {
        Command { key, operation: Operation::Inspect { peek: true } }.encode(&mut commands);
    }
    commands
}

impl Moment {
    /// By the answer to [`inspections`].
    pub fn of(reply: &Reply, value: Option<&[u8]>) -> Moment {
        let answers = answers(value.unwrap_or_default(), Token::default());
        match reply.status {
            Status::Ok => Moment::Known(answers.map(|(answer, _)| as_it_is(&answer)).collect()),
            _ => Moment::Unknown,
        }
    }

    /// Goes on to the state of a replica, if one of its images shows that to be a later one.
    pub fn follow(&mut self, replica: &Images) {
        let Moment::Known(known) = self else { return };
        let is_later = known.iter().zip(&replica.images).any(|pair| match pair {
            // An absent key does not tell since when, and epochs have no order.
            (&Operation::Expect { version, .. }, Some(image)) if version != Version(0) => {
                version < image.version && version.epoch() == image.version.epoch()
            }
            _ => false,
        });
        if is_later {
            known.clone_from(&replica.keys);
        }
    }

    /// Whether the keys were then as they were found.
    pub fn has(&self, found: &[Found]) -> bool {
        let Moment::Known(known) = self else { return false };
        found
            .iter()
            .map(|found| found.reply.as_ref().map(as_it_is))
            .eq(known.iter().copied().map(Some))
    }
}
