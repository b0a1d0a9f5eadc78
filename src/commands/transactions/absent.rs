//! Watched keys that were absent, and whether their client has found them there since.
//!
//! A shard knows nothing of keys that are gone, so one that came and went again is as WATCH saw it.
//! That does no harm unless the client has decided by what it read in between: two workers who see
//! the only job of a queue would both remove it, and both be told that they have. So the answers to
//! what the connection asks about such keys are looked at, and EXEC fails if one has shown a value.
//!
//! What it does not see: what was read by scripts and by commands that run as those do, or on other
//! connections of the same client.

use std::collections::BTreeSet;

use shards::command::Command;
use shards::ids::Version;
use shards::reply::{Reply, Token};
use shards::request::RequestBatch;

/// See the module's description.
#[derive(Debug, Default)]
pub struct AbsentKeys {
    keys: BTreeSet<Vec<u8>>,
    /// Requests about them that are under way.
    asked: BTreeSet<Token>,
    was_found: bool,
}

impl AbsentKeys {
    /// Notes that WATCH has found a key absent.
    pub(super) fn add(&mut self, key: &[u8]) {
        self.keys.insert(key.to_vec());
    }

    /// Notes what the connection has asked: all of `requests` behind the first `length`.
    pub fn note_requests(&mut self, requests: &RequestBatch, length: usize) {
        if self.keys.is_empty() {
            return;
        }
        for request in requests.requests().iter().skip(length) {
            let key = Command::key(requests.command_bytes(request));
            if key.is_ok_and(|(key, _)| self.keys.contains(key)) {
                self.asked.insert(request.token);
            }
        }
    }

    /// Notes an answer to the connection.
    pub fn note_reply(&mut self, reply: &Reply) {
        self.was_found |= self.asked.remove(&reply.token) && reply.version != Version(0);
    }

    /// Whether one of the keys has had a value.
    pub(super) fn was_found(&self) -> bool {
        self.was_found
    }
}
