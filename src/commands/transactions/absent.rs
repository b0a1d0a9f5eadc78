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
use shards::reply::{Reply, Status, Token};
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

/// How the answer to a request says whether such a key has had a value.
#[derive(Debug)]
struct Asked {
    /// Which of its answers do, in order, if it has several: MGET and its kin are transactions.
    numbers: Option<Vec<usize>>,
    /// Whether it succeeds only with a key that is there.
    needs_key: bool,
}

impl Asked {
    /// A key that was removed has no version, but still the flags that tell a collection.
    fn has_found(&self, answer: &Reply) -> bool {
        answer.version != Version(0)
            || answer.flags != 0
            || self.needs_key && matches!(answer.status, Status::Ok | Status::Exists)
    }
}

fn needs_key(command: &Command<'_>) -> bool {
    matches!(command.operation, Operation::Delete { .. } | Operation::Expire { .. })
}

impl AbsentKeys {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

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
                    let numbers = Some(watched.map(|(number, _)| number).collect());
                    Asked { numbers, needs_key: each(commands).all(|part| needs_key(&part)) }
                }
                Operation::TakeOver { from, .. } if self.keys.contains(from) => {
                    Asked { numbers: None, needs_key: true }
                }
                _ if self.keys.contains(command.key) => {
                    Asked { numbers: None, needs_key: needs_key(&command) }
                }
                _ => continue,
            };
            self.asked.insert(request.token, asked);
        }
    }

    /// Notes an answer to the connection, with its value.
    pub fn note_reply(&mut self, reply: &Reply, value: Option<&[u8]>) {
        let Some(asked) = self.asked.remove(&reply.token) else { return };
        self.was_found |= match &asked.numbers {
            None => asked.has_found(reply),
            Some(numbers) => {
                let mut all = answers(value.unwrap_or_default(), reply.token).enumerate();
                all.any(|(number, (answer, _))| {
                    asked.has_found(&answer) && numbers.binary_search(&number).is_ok()
                })
            }
        };
    }

    /// Whether one of the keys has had a value.
    pub(super) fn was_found(&self) -> bool {
        self.was_found
    }
}
