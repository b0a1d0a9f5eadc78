//! A transaction on its way: what each shard is sent, and how the answers become one reply.
//!
//! Its connection goes on meanwhile, so that those of a pipeline share their trip to a majority.
//! Each part is one request, and keeps its place among the others of its shard as every request
//! does.
//!
//! Where all commands read, so do the parts, and no log is written.

use std::collections::BTreeMap;

use proto::notes::Call;
use proto::resp::{Version, encode};
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Class, Reply, Status, Token};
use shards::transaction::{answers, each, may_grow_too_much, together};

use crate::commands::aside::Aside;
use crate::commands::render::Shape;
use crate::commands::{Execution, errors};
use crate::pubsub::{PubSub, bytes_of};
use crate::session::context::BufferPool;
use crate::session::replies::{CALLED, ReplyQueue, has_room_beside, transaction_weight};

/// What a transaction asks of each shard: encoded commands, and whose answers there are, in order.
#[derive(Debug)]
pub(super) struct Parts(BTreeMap<ShardId, (Vec<u8>, Vec<Token>)>);

impl Parts {
    /// Takes what was asked `aside`. The `expectations` are about keys of `watched`.
    pub fn gather(watched: ShardId, expectations: Vec<u8>, aside: &mut Aside) -> Self {
        let mut parts = BTreeMap::new();
        if !expectations.is_empty() {
            parts.insert(watched, (expectations, Vec::new()));
        }
        for (shard, token, command) in aside.asked() {
            let (commands, tokens) = parts.entry(shard).or_default();
            match command.operation {
                // What takes several commands becomes a part of this one, and has one answer too.
                Operation::Transaction { commands: several } => commands.extend_from_slice(several),
                _ => command.encode(commands),
            }
            tokens.push(token);
        }
        aside.forget_asked();
        Parts(parts)
    }

    /// Whether each is what a transaction may be.
    pub fn are_sound(&self) -> bool {
        self.encoded().all(|commands| together(commands).is_some())
    }

    /// Whether one may add more to its shard than a transaction may.
    pub fn may_grow_too_much(&self, value_bytes_max: usize) -> bool {
        self.encoded().any(|commands| may_grow_too_much(commands, value_bytes_max))
    }

    fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        self.0.values().map(|(commands, _)| &commands[..])
    }

    fn only_read(&self) -> bool {
        self.encoded().flat_map(each).all(|command| command.operation.is_read())
    }
}

/// Sends the sound `parts` of a transaction of so many commands, which have run `aside`.
pub(super) fn begin(
    execution: &mut Execution<'_, '_>,
    parts: Parts,
    mut aside: Aside,
    queued_count: usize,
) {
    let calls = aside.take_calls();
    if parts.0.is_empty() && calls.is_empty() {
        let mut replies = Vec::new();
        aside.take_replies(execution.context.buffers, &mut replies);
        return execution.answer(|out, _| {
            encode::array(out, queued_count);
            out.extend_from_slice(&replies);
        });
    }
    let is_write = !calls.is_empty() || !parts.only_read();
    let weight = transaction_weight(parts.encoded(), execution.context.facts.value_bytes_max);
    let context = execution.reply_context(Shape::Value);
    let replies = &mut execution.connection.replies;
    let sequence = replies.open_transaction(context, is_write, weight);
    for (part, (shard, (commands, _))) in (0..).zip(&parts.0) {
        let operation = match is_write {
            true => Operation::Transaction { commands },
            false => Operation::ReadTransaction { commands },
        };
        let command = Command { key: b"", operation };
        replies.send((sequence, part), *shard, &command, execution.context.requests);
    }
    let commit = Commit {
        sequence,
        is_write,
        unanswered: parts.0.len(),
        parts: parts.0.into_iter().map(|(shard, (_, tokens))| (shard, tokens)).collect(),
        calls,
        callers: Vec::new(),
        failure: Vec::new(),
        answer_bytes: aside.reply_bytes(),
        dropped_bytes: 0,
        aside,
        queued_count,
        version: execution.settings.version,
    };
    execution.connection.add_commit(commit, execution.context);
}

/// A transaction on its way, or one for each of several shards.
#[derive(Debug)]
pub struct Commit {
    sequence: u32,
    is_write: bool,
    /// The shards, and for each whose answers there are, in order.
    parts: Vec<(ShardId, Vec<Token>)>,
    unanswered: usize,
    /// What is published when the shards have answered, and whose it is aside.
    calls: Vec<(Token, Call)>,
    /// Whose that is which was published. These answers are numbered behind those of the shards.
    callers: Vec<Token>,
    /// The reply, if it is not made of those to the commands.
    failure: Vec<u8>,
    /// What it keeps of answers so far, in bytes: of shards, and of commands such as ECHO.
    answer_bytes: usize,
    /// Answers that were left out, since there was no room for them.
    dropped_bytes: usize,
    /// Where the commands were run, and wait for what comes of them.
    aside: Aside,
    queued_count: usize,
    version: Version,
}

impl Commit {
    /// The number of its slot in the reply queue.
    pub fn sequence(&self) -> u32 {
        self.sequence
    }

    /// What the messages take that it has yet to publish, in bytes.
    pub fn message_bytes(&self) -> usize {
        self.calls.iter().map(|(_, call)| bytes_of(call)).sum()
    }

    /// What it keeps of answers, in bytes.
    pub fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Whether shards have yet to answer.
    pub fn waits_for_shards(&self) -> bool {
        self.unanswered > 0 && self.callers.is_empty()
    }

    /// Whether nothing more is to come.
    pub fn is_answered(&self) -> bool {
        self.unanswered == 0 && self.calls.is_empty()
    }

    /// Publishes its messages, now that the shards have answered; unless too many others wait.
    pub fn publish(
        &mut self,
        replies: &mut ReplyQueue,
        pubsub: &mut PubSub,
        buffers: &mut BufferPool,
    ) {
        if pubsub.is_full() {
            return self.refuse_calls(Status::Overloaded, buffers);
        }
        for (caller, call) in self.calls.drain(..) {
            let part = (self.parts.len() + self.callers.len()) as u32;
            pubsub.asked.push(Some(replies.call((self.sequence, part))), call);
            self.callers.push(caller);
        }
        self.unanswered = self.callers.len();
    }

    fn refuse_calls(&mut self, status: Status, buffers: &mut BufferPool) {
        for (token, _) in self.calls.drain(..) {
            self.aside.answer(&Reply::bare(token, status), None, buffers);
        }
    }

    /// Takes the answer of a shard, or what has come of a message. Other transactions of the
    /// connection keep `others_bytes` of answers.
    pub fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        others_bytes: usize,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        let place = reply.token.part as usize;
        self.unanswered -= 1;
        let Some((shard, tokens)) = self.parts.get(place) else {
            replies.settle(CALLED, false);
            let token = self.callers[place - self.parts.len()];
            return self.aside.answer(&Reply { token, ..*reply }, value, buffers);
        };
        replies.settle(*shard, self.is_write);
        let answer_bytes = self.answer_bytes + value.map_or(0, <[u8]>::len);
        match reply.status {
            Status::Ok if !has_room_beside(others_bytes, answer_bytes) => {
                self.dropped_bytes += answer_bytes - self.answer_bytes;
            }
            Status::Ok => {
                self.answer_bytes = answer_bytes;
                let answers = answers(value.unwrap_or_default(), Token::default());
                for ((answer, value), &token) in answers.zip(tokens) {
                    self.aside.answer(&Reply { token, ..answer }, value, buffers);
                }
            }
            Status::ConditionFailed => encode::nil_array(&mut self.failure, self.version),
            status if self.parts.len() == 1 => {
                encode::error(&mut self.failure, errors::of_status(status).as_bytes());
            }
            // Each of these commands has this outcome, and the others have theirs. Nobody is told
            // of what may not have happened.
            status => {
                for &token in tokens {
                    self.aside.answer(&Reply::bare(token, status), None, buffers);
                }
                let is_not_done = status.class() == Class::NotDone;
                self.refuse_calls(if is_not_done { status } else { Status::Overloaded }, buffers);
            }
        }
        if !self.failure.is_empty() {
            self.calls.clear();
        }
    }

    /// Answers the client, once it [`is_answered`](Self::is_answered).
    pub fn finish(mut self, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        let text = match self.is_write {
            true => errors::of_status(Status::AnswersTooLong),
            false => errors::TOO_MUCH,
        };
        let refuse = |out: &mut Vec<u8>| encode::error(out, text.as_bytes());
        let mut out = self.failure;
        if out.is_empty() && (self.dropped_bytes > 0 || self.aside.is_overflowed()) {
            refuse(&mut out);
        } else if out.is_empty() {
            encode::array(&mut out, self.queued_count);
            self.aside.take_replies(buffers, &mut out);
        }
        let answered_bytes = self.answer_bytes + self.dropped_bytes;
        replies.finish_transaction(self.sequence, (&out, answered_bytes), buffers, refuse);
    }
}
