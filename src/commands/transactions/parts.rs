//! What a transaction asks of each shard: its commands, sorted by shard and encoded.
//!
//! Invariant: the commands of a part are in the order in which they were queued, and so are the
//! tokens that its answers are given to.

use std::ops::Range;

use shards::command::Operation;
use shards::ids::ShardId;
use shards::reply::Token;
use shards::transaction::together;

use crate::commands::aside::Aside;

/// See the module's description. The encoded commands are the caller's, who needs them less long.
#[derive(Debug, Default)]
pub(super) struct Parts {
    parts: Vec<Part>,
    /// Part by part: the place of each request among those that were asked, and whose it is.
    requests: Vec<(usize, Token)>,
}

#[derive(Debug)]
struct Part {
    shard: ShardId,
    requests: Range<usize>,
    encoded: Range<usize>,
}

impl Parts {
    /// Begins anew with what was asked `aside`, and appends the commands to `encoded`, which has
    /// the expectations about keys of `watched` if there are any. Returns whether each part is
    /// what a transaction may be.
    pub fn gather(&mut self, watched: ShardId, aside: &Aside, encoded: &mut Vec<u8>) -> bool {
        let asked = aside.asked();
        self.requests.clear();
        self.requests.extend(asked.iter().map(|request| request.token).enumerate());
        self.requests.sort_unstable_by_key(|&(place, _)| {
            let shard = asked[place].shard;
            (shard != watched, shard, place)
        });
        self.parts.clear();
        if !encoded.is_empty() {
            self.parts.push(Part { shard: watched, requests: 0..0, encoded: 0..encoded.len() });
        }
        for (number, &(place, _)) in self.requests.iter().enumerate() {
            let (shard, start) = (asked[place].shard, encoded.len());
            let Some(command) = aside.command_of(&asked[place]) else { return false };
            match command.operation {
                // What takes several commands becomes a part of this one, and has one answer.
                Operation::Transaction { commands } => encoded.extend_from_slice(commands),
                _ => command.encode(encoded),
            }
            let (requests, encoded) = (number..number + 1, start..encoded.len());
            match self.parts.last_mut().filter(|part| part.shard == shard) {
                Some(part) => (part.requests.end, part.encoded.end) = (requests.end, encoded.end),
                None => self.parts.push(Part { shard, requests, encoded }),
            }
        }
        self.commands(encoded).all(|(_, commands)| together(commands).is_some())
    }

    /// How many shards are asked.
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    /// How many answers they give together.
    pub fn answers_len(&self) -> usize {
        self.requests.len()
    }

    /// Each shard with its commands, out of those that [`gather`](Self::gather) has `encoded`.
    pub fn commands<'a>(&'a self, encoded: &'a [u8]) -> impl Iterator<Item = (ShardId, &'a [u8])> {
        self.parts.iter().map(|part| (part.shard, &encoded[part.encoded.clone()]))
    }

    /// The shard of the part at `place`, and its requests with whose their answers are.
    pub fn get(&self, place: usize) -> Option<(ShardId, &[(usize, Token)])> {
        let part = self.parts.get(place)?;
        Some((part.shard, &self.requests[part.requests.clone()]))
    }
}
