//! Watched keys that were absent, and whether their client has found them there since.
//!
//! A shard knows nothing of keys that are gone, so one that came and went again is as WATCH saw it.
//! That does no harm unless the client has decided by what it read in between: two workers who see
//! the only job of a queue would both remove it, and both be told that they have. So the answers to
//! what the connection asks about such keys are looked at, and EXEC fails if one has shown a value.
//!
//! What it does not see: what was read by scripts and by commands that run as those do, or on other
//! connections of the same client.

use std::collections::{BTreeMap, BTreeSet};

use shards::command::{Command, Operation};
use shards::ids::Version;
use shards::reply::{Reply, Token};
use shards::request::RequestBatch;
use shards::transaction::{answers, each};

/// See the module's description.
#[derive(Debug, Default)]
pub struct AbsentKeys {
    keys: BTreeSet<Vec<u8>>,
    /// Requests about them that are under way.
    asked: BTreeMap<Token, Asked>,
    was_found: bool,
}

/// Where the answer to a request says whether such a key has had a value.
#[derive(Debug)]
enum Asked {
    /// In its version.
    Alone,
    /// In those of its answers with these numbers, in order: MGET and its kin are transactions.
    Among(Vec<usize>),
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
            let Ok((command, _)) = Command::decode(requests.command_bytes(request)) else {
                continue;
            };
            let asked = match command.operation {
                Operation::Transaction { commands } | Operation::ReadTransaction { commands }
                    if command.key.is_empty() =>
                {
                    let watched =
                        each(commands).enumerate().filter(|(_, part)| self.keys.contains(part.key));
                    Asked::Among(watched.map(|(number, _)| number).collect())
                }
                _ if self.keys.contains(command.key) => Asked::Alone,
                _ => continue,
            };
            self.asked.insert(request.token, asked);
        }
    }

    /// Notes an answer to the connection, with its value.
    pub fn note_reply(&mut self, reply: &Reply, value: Option<&[u8]>) {
        self.was_found |= match self.asked.remove(&reply.token) {
            None => false,
            Some(Asked::Alone) => reply.version != Version(0),
            Some(Asked::Among(numbers)) => {
                let mut all = answers(value.unwrap_or_default(), reply.token).enumerate();
                all.any(|(number, (answer, _))| {
                    answer.version != Version(0) && numbers.binary_search(&number).is_ok()
                })
            }
        };
    }

    /// Whether one of the keys has had a value.
    pub(super) fn was_found(&self) -> bool {
        self.was_found
    }
}
