//! Clients that send what they ask as a transaction: alone or between looks at another key, and
//! behind the expectation that their condition is.
//!
//! In the history it is what it would be without. So the checks of all other requests hold for
//! transactions as well: they are done once or not at all, whatever becomes of leaders and links.

use history::register::Input;
use shards::command::{Command, Operation, SetCondition};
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

/// The commands of the transaction that does what `input` asks of `key`, for the request with this
/// number.
pub fn commands_for(number: usize, key: u64, input: &Input) -> Vec<u8> {
    let mut encoded = Vec::new();
    let mut add = |key, operation| Command { key: &key_name(key), operation }.encode(&mut encoded);
    let mut operation = operation_of(input);
    if let Operation::Set { condition, .. } = &mut operation
        && let SetCondition::IfVersion(version) = *condition
    {
        // Where keys have deadlines, which are not known here, it may fail for those.
        add(key, Operation::Expect { version, expires_at: None });
        *condition = SetCondition::Always;
    }
    if number.is_multiple_of(3) {
        add(key, operation);
    } else {
        add(key ^ 1, Operation::Inspect { peek: true });
        add(key, operation);
        add(key ^ 1, Operation::Inspect { peek: true });
    }
    encoded
}

/// Whether the request with this number goes through the log even if it only reads.
pub fn is_logged(number: usize) -> bool {
    !number.is_multiple_of(2)
}

/// What carries these commands, for the request with this number.
pub fn operation(number: usize, commands: &[u8]) -> Operation<'_> {
    let read = read_together(commands).filter(|_| !is_logged(number));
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
    let (reply, value) = match answers(&value, reply.token).collect::<Vec<_>>()[..] {
        [answer] => answer,
        [(before, _), answer, (behind, _)] if before.version == behind.version => answer,
        ref answers => return Err(format!("a transaction was answered by {answers:?}")),
    };
    Ok((reply, value.map(<[u8]>::to_vec)))
}
