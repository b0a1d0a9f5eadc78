//! A transaction on its way: what each shard is sent, and how the answers become one reply.
//!
//! Its connection goes on meanwhile, so that those of a pipeline share their trip to a majority.
//! Each part is one request, and keeps its place among the others of its shard as every request
//! does.
//!
//! Where all commands read, so do the parts, and no log is written.

use proto::notes::Call;
use proto::resp::{Version, encode};
use shards::command::{Command, Operation};
use shards::ids::ShardId;
use shards::reply::{Class, Reply, Status, Token};
use shards::transaction::{answers, each, may_grow_too_much};

use super::Transaction;
use super::parts::Parts;
use crate::commands::aside::Aside;
use crate::commands::render::Shape;
use crate::commands::{Execution, errors};
use crate::pubsub::{PubSub, bytes_of};
use crate::session::context::BufferPool;
use crate::session::replies::{
    CALLED, ReplyQueue, TransactionWeight, has_room_beside, is_want_of_room,
};

/// Transactions whose memory a core keeps: about as many as it answers in a busy turn.
const SPARES_MAX: usize = 256;
/// That of one with more commands or answers is not kept,
const SPARE_COMMANDS_MAX: usize = 32;
/// nor of one whose requests or answers have more bytes.
const SPARE_BYTES_MAX: usize = 2 << 10;

/// Short transactions that are answered, for the sake of their memory: to make a new one takes
/// longer than to carry it out.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "they stay where they are while they are handed around")]
pub struct SpareCommits(Vec<Box<Commit>>);

/// Runs what was queued aside, and sends what that asks. Watched keys are those of `watched`.
pub(super) fn begin(
    execution: &mut Execution<'_, '_>,
    watched: ShardId,
    transaction: &Transaction,
) {
    let mut commit = execution.context.buffers.commits.0.pop().unwrap_or_else(Commit::new);
    commit.aside.stand_in_for(execution.connection, execution.settings);
    commit.aside.run(&transaction.queued, execution.context);
    commit.progress = Progress {
        calls: commit.aside.take_calls(),
        is_guarded: transaction.watched_count > 0,
        answer_bytes: commit.aside.reply_bytes(),
        queued_count: transaction.queued_count,
        queued_bytes: transaction.queued.len(),
        version: execution.settings.version,
        ..Progress::default()
    };
    let mut encoded = execution.context.buffers.take_for(transaction.queued.len());
    encoded.reserve(transaction.expectations.len() + commit.aside.asked_bytes());
    encoded.extend_from_slice(&transaction.expectations);
    let is_sound = commit.parts.gather(watched, &commit.aside, &mut encoded);
    commit.aside.forget_asked(SPARE_BYTES_MAX);
    let value_bytes_max = execution.context.facts.value_bytes_max;
    let grows_too_much = |(_, commands)| may_grow_too_much(commands, value_bytes_max);
    if !is_sound || commit.aside.has_errand() {
        execution.error(errors::TRANSACTION_TOO_LARGE);
    } else if commit.aside.is_overflowed() {
        execution.error(errors::TOO_MUCH);
    } else if commit.parts.commands(&encoded).any(grows_too_much) {
        execution.error(errors::TRANSACTION_GROWS_TOO_MUCH);
    } else if encoded.is_empty() && commit.progress.calls.is_empty() {
        let mut reply = Vec::new();
        commit.take_replies(execution.context.buffers, &mut reply);
        execution.answer(|out, _| out.extend_from_slice(&reply));
        commit.retire(execution.context.buffers);
    } else {
        commit.send(execution, &encoded);
        execution.connection.add_commit(commit, execution.context);
    }
    execution.context.buffers.give(encoded);
}

/// A transaction on its way, or one for each of several shards.
#[derive(Debug)]
pub struct Commit {
    /// Where the commands were run, and wait for what comes of them.
    aside: Aside,
    parts: Parts,
    progress: Progress,
}

/// How far it has come. None of it outlasts the transaction.
#[derive(Debug, Default)]
struct Progress {
    sequence: u32,
    is_write: bool,
    /// Whether it watches keys. Then it has one part.
    is_guarded: bool,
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
    /// How much work its searches of areas were.
    searched_bytes: usize,
    /// Whether a shard had no room for its part, or for the answers.
    had_no_room: bool,
    queued_count: usize,
    queued_bytes: usize,
    version: Version,
}

impl Commit {
    fn new() -> Box<Self> {
        let aside = Aside::new(Version::default());
        Box::new(Commit { aside, parts: Parts::default(), progress: Progress::default() })
    }

    /// Takes a slot for the reply, and sends each shard its part of the `encoded` commands.
    fn send(&mut self, execution: &mut Execution<'_, '_>, encoded: &[u8]) {
        let progress = &mut self.progress;
        progress.unanswered = self.parts.len();
        progress.is_write =
            !progress.calls.is_empty() || each(encoded).any(|command| !command.operation.is_read());
        let weight = TransactionWeight::of(encoded, execution.context.facts.value_bytes_max);
        let context = execution.reply_context(Shape::Value);
        let replies = &mut execution.connection.replies;
        progress.sequence = replies.open_transaction(context, progress.is_write, weight);
        for (part, (shard, commands)) in (0..).zip(self.parts.commands(encoded)) {
            let operation = match progress.is_write {
                true => Operation::Transaction { commands },
                false => Operation::ReadTransaction { commands },
            };
            let command = Command { key: b"", operation };
            replies.send((progress.sequence, part), shard, &command, execution.context.requests);
        }
    }

    /// The number of its slot in the reply queue.
    pub fn sequence(&self) -> u32 {
        self.progress.sequence
    }

    /// What the messages take that it has yet to publish, in bytes.
    pub fn message_bytes(&self) -> usize {
        self.progress.calls.iter().map(|(_, call)| bytes_of(call)).sum()
    }

    /// What it keeps of answers, in bytes.
    pub fn answer_bytes(&self) -> usize {
        self.progress.answer_bytes
    }

    /// Whether shards have yet to answer.
    pub fn waits_for_shards(&self) -> bool {
        self.progress.unanswered > 0 && self.progress.callers.is_empty()
    }

    /// Whether nothing more is to come.
    pub fn is_answered(&self) -> bool {
        self.progress.unanswered == 0 && self.progress.calls.is_empty()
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
        for (caller, call) in self.progress.calls.drain(..) {
            let part = (self.parts.len() + self.progress.callers.len()) as u32;
            pubsub.asked.push(Some(replies.call((self.progress.sequence, part))), call);
            self.progress.callers.push(caller);
        }
        self.progress.unanswered = self.progress.callers.len();
    }

    fn refuse_calls(&mut self, status: Status, buffers: &mut BufferPool) {
        for (token, _) in self.progress.calls.drain(..) {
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
        self.progress.unanswered -= 1;
        let Some((shard, tokens)) = self.parts.get(place) else {
            replies.settle(CALLED, false);
            let token = self.progress.callers[place - self.parts.len()];
            return self.aside.answer(&Reply { token, ..*reply }, value, buffers);
        };
        replies.settle(shard, self.progress.is_write);
        self.progress.had_no_room |= is_want_of_room(reply.status);
        let answer_bytes = self.progress.answer_bytes + value.map_or(0, <[u8]>::len);
        match reply.status {
            Status::Ok if !has_room_beside(others_bytes, answer_bytes) => {
                self.progress.dropped_bytes += answer_bytes - self.progress.answer_bytes;
            }
            Status::Ok => {
                self.progress.answer_bytes = answer_bytes;
                let answers = answers(value.unwrap_or_default(), Token::default());
                for ((answer, value), &(_, token)) in answers.zip(tokens) {
                    let answer = Reply { token, ..answer };
                    self.progress.searched_bytes += self.aside.searched_bytes(&answer);
                    self.aside.answer(&answer, value, buffers);
                }
            }
            Status::ConditionFailed => {
                encode::nil_array(&mut self.progress.failure, self.progress.version)
            }
            // It is done, so its messages go out.
            Status::AnswersTooLong if self.parts.len() == 1 && self.progress.is_write => {
                self.progress.dropped_bytes += 1;
            }
            status if self.parts.len() == 1 => {
                let Progress { failure, is_guarded, .. } = &mut self.progress;
                errors::encode_refusal(failure, errors::of_status(status), *is_guarded);
            }
            // Each of these commands has this outcome, and the others have theirs. Nobody is told
            // of what may not have happened.
            status => {
                for &(_, token) in tokens {
                    self.aside.answer(&Reply::bare(token, status), None, buffers);
                }
                match status.class() {
                    Class::NotDone => self.refuse_calls(status, buffers),
                    _ if status == Status::AnswersTooLong => {}
                    _ => self.refuse_calls(Status::Overloaded, buffers),
                }
            }
        }
        if !self.progress.failure.is_empty() {
            self.progress.calls.clear();
        }
    }

    /// Answers the client, once it [`is_answered`](Self::is_answered).
    pub fn finish(mut self: Box<Self>, replies: &mut ReplyQueue, buffers: &mut BufferPool) {
        let text = match self.progress.is_write {
            true => errors::of_status(Status::AnswersTooLong),
            false => errors::TOO_MUCH,
        };
        let refuse = |out: &mut Vec<u8>| encode::error(out, text.as_bytes());
        let Progress { sequence, answer_bytes, dropped_bytes, ref failure, .. } = self.progress;
        let mut out = buffers.take_for(answer_bytes);
        if !failure.is_empty() {
            out.extend_from_slice(failure);
        } else if dropped_bytes > 0 || self.aside.is_overflowed() {
            refuse(&mut out);
        } else {
            self.take_replies(buffers, &mut out);
        }
        let work_bytes = self.progress.searched_bytes.max(answer_bytes + dropped_bytes);
        let outcome = (&out[..], work_bytes, self.progress.had_no_room);
        replies.finish_transaction(sequence, outcome, buffers, refuse);
        buffers.give(out);
        self.retire(buffers);
    }

    /// Appends the reply that is made of those to the commands.
    fn take_replies(&mut self, buffers: &mut BufferPool, out: &mut Vec<u8>) {
        encode::array(out, self.progress.queued_count);
        self.aside.take_replies(buffers, out);
    }

    /// Keeps its memory for another, if that is little and nothing of this one is left in it.
    fn retire(self: Box<Self>, buffers: &mut BufferPool) {
        let Progress { queued_count, queued_bytes, answer_bytes, .. } = self.progress;
        if queued_count.max(self.parts.answers_len()) <= SPARE_COMMANDS_MAX
            && queued_bytes.max(answer_bytes) <= SPARE_BYTES_MAX
            && self.aside.is_vacant()
            && buffers.commits.0.len() < SPARES_MAX
        {
            buffers.commits.0.push(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::PortKind;
    use crate::session::tests::Rig;

    /// The reply to the EXEC behind these commands.
    fn transact(rig: &mut Rig, commands: &str) -> String {
        rig.exchange(format!("MULTI\r\n{commands}").as_bytes());
        rig.command("EXEC")
    }

    #[test]
    fn a_transaction_finds_nothing_of_the_one_whose_memory_it_has() {
        let mut rig = Rig::new(PortKind::AnyCore);
        for (version, nil, peek) in [(3, "_", true), (2, "$-1", false), (3, "_", true)] {
            rig.command(&format!("HELLO {version}"));
            rig.command(if peek { "CLIENT NO-TOUCH ON" } else { "CLIENT NO-TOUCH OFF" });
            rig.feed(b"MULTI\r\nGET absent\r\nEXEC\r\n");
            let sent = rig.requests.command_bytes(&rig.requests.requests()[0]);
            let (transaction, _) = Command::decode(sent).expect("a command");
            let get = Command { key: b"absent", operation: Operation::Get { peek } };
            assert!(each(transaction.value()).eq([get]));
            assert!(rig.exchange(b"").ends_with(format!("*1\r\n{nil}\r\n").as_bytes()));
            assert_eq!(rig.buffers.commits.0.len(), 1);
        }
        // One has replies that nobody has taken, the other a slot that nobody has answered.
        for commands in ["ECHO secret\r\n", "INCR k\r\n"] {
            rig.command("WATCH k");
            rig.command("INCR k");
            assert_eq!(transact(&mut rig, commands), "_\r\n");
            assert_eq!(transact(&mut rig, "SET other 1\r\n"), "*1\r\n+OK\r\n");
        }
    }

    #[test]
    fn only_the_memory_of_short_transactions_is_kept_and_not_of_too_many() {
        let long = "x".repeat(SPARE_BYTES_MAX);
        for (commands, kept) in [
            ("PING\r\n".repeat(SPARE_COMMANDS_MAX), 1),
            ("PING\r\n".repeat(SPARE_COMMANDS_MAX + 1), 0),
            (format!("DEL{}\r\n", " k".repeat(SPARE_COMMANDS_MAX + 1)), 0),
            (format!("SET k {long}\r\n"), 0),
            ("GET long\r\n".to_owned(), 0),
        ] {
            let mut rig = Rig::new(PortKind::AnyCore);
            rig.command(&format!("SET long {long}"));
            assert!(transact(&mut rig, &commands).starts_with('*'));
            assert_eq!(rig.buffers.commits.0.len(), kept, "{commands}");
        }
        let mut buffers = BufferPool::default();
        (0..=SPARES_MAX).for_each(|_| Commit::new().retire(&mut buffers));
        assert_eq!(buffers.commits.0.len(), SPARES_MAX);
    }
}
