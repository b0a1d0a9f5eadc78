//! Commands that do the same with each of several keys: MGET, MSET, DEL, EXISTS and TOUCH.
//!
//! Keys of one slot go to their shard as one [transaction](shards::transaction), so that nobody
//! sees a part of the command, and no failover keeps one: that is what Redis Cluster promises, and
//! what hash tags are for (ADR 60). Other keys become a request each, and the reply queue combines
//! the outcomes. So do more keys or bytes than a transaction may have, and those of a command that
//! is a part of a transaction or a script already.

use proto::resp::encode;
use proto::slot;
use shards::collections::Kind;
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Reply, Status, Token};
use shards::transaction::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX, answers};

use crate::commands::render::{RespReply, Shape};
use crate::commands::{Execution, errors};
use crate::session::PortKind;
use crate::session::replies::Aggregate;

/// What the outcomes for the keys of a command come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summary {
    /// An array of strings, with nil for keys that have none.
    Strings,
    /// The number of keys that were there.
    Count,
    /// `OK`, if all are.
    AllOk,
}

impl Execution<'_, '_> {
    /// Carries out `commands`, which all read or all write. Their keys were checked.
    pub(super) fn request_each<'k>(
        &mut self,
        summary: Summary,
        commands: impl ExactSizeIterator<Item = Command<'k>> + Clone,
    ) {
        if let Some(shard) = self.shard_for_all(commands.clone())
            && self.request_together(summary, shard, commands.clone())
        {
            return;
        }
        let (shape, aggregate) = match summary {
            Summary::Strings => (Shape::StringOrNil, Aggregate::Array),
            Summary::Count => (Shape::Number, Aggregate::CountOk),
            Summary::AllOk => (Shape::Ok, Aggregate::AllOk),
        };
        let context = self.reply_context(shape);
        let replies = &mut self.connection.replies;
        replies.begin_parts(context, aggregate, b"");
        for command in commands {
            let shard = self.context.cluster.shard_of_key(command.key);
            replies.part(shard, &command, self.context.requests);
        }
        replies.end_parts(self.context.buffers);
    }

    /// The shard that is to carry out `commands` as one, if there is such a shard.
    fn shard_for_all<'k>(
        &self,
        commands: impl ExactSizeIterator<Item = Command<'k>>,
    ) -> Option<ShardId> {
        if self.settings.is_aside || !(2..=TRANSACTION_COMMANDS_MAX).contains(&commands.len()) {
            return None;
        }
        let mut slots = commands.map(|command| slot::slot_of(command.key));
        let first = slots.next()?;
        // A core port has refused any others.
        let is_one = self.connection.port() == PortKind::Core || slots.all(|slot| slot == first);
        is_one.then(|| self.context.cluster.shard_of_slot(first))
    }

    /// Sends `commands` as one, unless they are too long for that. Returns whether it did.
    fn request_together<'k>(
        &mut self,
        summary: Summary,
        shard: ShardId,
        commands: impl Iterator<Item = Command<'k>>,
    ) -> bool {
        let mut encoded = self.context.buffers.take_for(self.request.len());
        encoded.reserve(self.request.len().min(TRANSACTION_BYTES_MAX));
        let mut only_reads = true;
        for command in commands {
            only_reads &= command.operation.is_read();
            command.encode(&mut encoded);
            if encoded.len() > TRANSACTION_BYTES_MAX {
                return false;
            }
        }
        let operation = match only_reads {
            true => Operation::ReadTransaction { commands: &encoded },
            false => Operation::Transaction { commands: &encoded },
        };
        self.request(Shape::Together(summary), shard, b"", operation);
        self.context.buffers.give(encoded);
        true
    }
}

impl Summary {
    /// Appends the reply to a command whose transaction has run, and has these `encoded` answers.
    pub(super) fn render(self, context: RespReply, encoded: &[u8], out: &mut Vec<u8>) {
        let each = || answers(encoded, Token::default());
        let (mut keys, mut found) = (0, 0);
        for (Reply { status, flags, .. }, _) in each() {
            match status {
                Status::Ok => found += 1,
                Status::NotFound => {}
                // A long collection, which is no string.
                Status::TooLarge | Status::AnswersTooLong
                    if self == Summary::Strings && Kind::of_flags(flags).is_some() => {}
                Status::AnswersTooLong => {
                    return encode::error(out, errors::READS_TOO_MUCH.as_bytes());
                }
                // A shard may be too small for a key, and has gone on with the others.
                _ if self == Summary::AllOk && each().any(|(one, _)| one.status == Status::Ok) => {
                    return encode::error(out, errors::PARTLY_DONE.as_bytes());
                }
                _ => return encode::error(out, errors::of_status(status).as_bytes()),
            }
            keys += 1;
        }
        match self {
            Summary::AllOk => encode::ok(out),
            Summary::Count => encode::integer(out, found),
            Summary::Strings => {
                encode::array(out, keys);
                let context = RespReply { shape: Shape::StringOrNil, ..context };
                for (answer, value) in each() {
                    context.render(&Reply { status: Status::Ok, ..answer }, value, b"", out);
                }
            }
        }
    }
}
