//! Clients that send what they ask as a transaction: alone, or behind the expectation that their
//! condition is.
//!
//! In the history it is what it would be without. So the checks of all other requests hold for
//! transactions as well: they are done once or not at all, whatever becomes of leaders and links.

use history::register::{Condition, Input};
use shards::command::{Command, Operation};
use shards::ids::Version;
use shards::reply::{Reply, Status};
use shards::transaction::{CLAIM, RELEASE, answers, read_together};

use crate::random::Random;
use crate::workload::{key_name, operation_of};

/// The key of a transaction, where so many per mille claim their shard. A release may overtake, so
/// only a client that `is_alone` with it sends one, whoever on its core has claimed.
pub fn draw_key(random: &mut Random, claim_share: u64, is_alone: bool) -> &'static [u8] {
    match random.chance(claim_share) {
        true => CLAIM,
        false if is_alone && claim_share > 0 => RELEASE,
        false => b"",
    }
}

/// The commands of the transaction that does what `input` asks of `key`.
pub fn commands_for(key: u64, input: &Input) -> Vec<u8> {
    let name = key_name(key);
    let mut encoded = Vec::new();
    let mut add = |operation| Command { key: &name, operation }.encode(&mut encoded);
    match input {
        Input::Set { value, condition: Condition::IfVersion(version), lives, return_old } => {
            // Where keys have deadlines, which are not known here, it may fail for those.
            add(Operation::Expect { version: Version(*version), expires_at: None });
            let (value, condition) = (value.clone(), Condition::Always);
            let (lives, return_old) = (*lives, *return_old);
            add(operation_of(&Input::Set { value, condition, lives, return_old }));
        }
        input => add(operation_of(input)),
    }
    encoded
}

/// What carries these commands, for the request with this number. Reads take both ways.
pub fn operation(number: usize, commands: &[u8]) -> Operation<'_> {
    let read = read_together(commands).filter(|_| number.is_multiple_of(2));
    read.unwrap_or(Operation::Transaction { commands })
}

/// What the reply to such a transaction says of the one command. If the expectation did not hold,
/// nothing is known but that it is not done.
pub fn unwrap(reply: &Reply, value: Option<Vec<u8>>) -> Result<(Reply, Option<Vec<u8>>), String> {
    match reply.status {
        Status::Ok => {}
        Status::ConditionFailed => return Ok((Reply::bare(reply.token, Status::Superseded), None)),
        _ => return Ok((*reply, value)),
    }
    let value = value.unwrap_or_default();
    let mut answers = answers(&value, reply.token);
    match (answers.next(), answers.next()) {
        (Some((reply, value)), None) => Ok((reply, value.map(<[u8]>::to_vec))),
        _ => Err(format!("a transaction of one command was answered by {} bytes", value.len())),
    }
}
