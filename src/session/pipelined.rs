//! Transactions and messages that a connection has under way while it goes on with its input.
//!
//! A transaction is answered when all its shards have answered. A message is published when the
//! writes before it are done: who is told that a key has changed, and reads it, finds what was
//! written. If the connection waited for either, a pipeline would take a commit for each of them,
//! and so would all that share the connection (ADR 49).
//!
//! Limits: transactions count as questions of the reply queue, and a connection takes no input
//! while [`KEPT_BYTES_MAX`] wait here. A connection without either holds nothing.
//!
//! Invariants:
//! - Both queues are in the order of the requests, and messages leave in that order.
//! - The first message waits only while an answer is owed, with which it is looked at again.

use std::collections::VecDeque;

use proto::notes::Call;
use shards::reply::{Reply, Status, Token};

use crate::commands::transactions::Commit;
use crate::pubsub::{PubSub, bytes_of};
use crate::session::connection::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::replies::{ReplyContext, ReplyQueue};

/// Bytes of messages and of parts of replies from which a connection takes no more input.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// See the module's description.
#[derive(Debug)]
pub struct Pipelined {
    commits: VecDeque<Box<Commit>>,
    /// What they keep of answers.
    answer_bytes: usize,
    messages: VecDeque<Waiting>,
    message_bytes: usize,
    /// The writes of all requests with lower numbers are done.
    written_before: u32,
}

/// What a request has yet to publish.
#[derive(Debug)]
struct Waiting {
    sequence: u32,
    bytes: usize,
    /// Nothing for a transaction, which has its messages with it.
    alone: Option<(Token, Call)>,
}

impl Pipelined {
    fn new(replies: &ReplyQueue) -> Box<Self> {
        Box::new(Pipelined {
            commits: VecDeque::new(),
            answer_bytes: 0,
            messages: VecDeque::new(),
            message_bytes: 0,
            written_before: replies.next_sequence().wrapping_sub(replies.slots_len() as u32),
        })
    }

    /// Whether another request may be taken.
    pub fn has_room(&self) -> bool {
        self.message_bytes + self.answer_bytes < KEPT_BYTES_MAX
    }

    fn place_of(&self, sequence: u32) -> Option<usize> {
        // Numbers begin anew in the end; there are never many at a time.
        let first = self.commits.front()?.sequence();
        let distance = |commit: &Commit| commit.sequence().wrapping_sub(first);
        self.commits.binary_search_by_key(&sequence.wrapping_sub(first), |c| distance(c)).ok()
    }

    fn wait(&mut self, waiting: Waiting) {
        self.message_bytes += waiting.bytes;
        self.messages.push_back(waiting);
    }

    /// Answers the transaction at `place`, unless more is to come for it.
    fn finish_if_answered(
        &mut self,
        place: usize,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        if self.commits[place].is_answered()
            && let Some(commit) = self.commits.remove(place)
        {
            self.answer_bytes -= commit.answer_bytes();
            commit.finish(replies, buffers);
        }
    }

    /// Whether the first message may leave, or is one of a transaction that has failed.
    fn is_first_due(&mut self, replies: &ReplyQueue) -> bool {
        let Some(&Waiting { sequence, ref alone, .. }) = self.messages.front() else {
            return false;
        };
        if alone.is_none() {
            match self.place_of(sequence) {
                None => return true,
                Some(place) if self.commits[place].waits_for_shards() => return false,
                Some(_) => {}
            }
        }
        self.written_before = replies.first_unanswered_write(self.written_before, sequence);
        let is_due = self.written_before == sequence;
        if is_due {
            // A transaction is unanswered for as long as its messages are, but has written all.
            self.written_before = sequence.wrapping_add(1);
        }
        is_due
    }

    /// Publishes the messages that have nothing to wait for any more.
    fn release(&mut self, replies: &mut ReplyQueue, pubsub: &mut PubSub, buffers: &mut BufferPool) {
        while self.is_first_due(replies)
            && let Some(Waiting { sequence, bytes, alone }) = self.messages.pop_front()
        {
            self.message_bytes -= bytes;
            match (alone, self.place_of(sequence)) {
                (Some((token, _)), _) if pubsub.is_full() => {
                    replies.refuse_call(&Reply::bare(token, Status::Overloaded), buffers);
                }
                (Some((token, call)), _) => pubsub.asked.push(Some(token), call),
                (None, Some(place)) => {
                    self.commits[place].publish(replies, pubsub, buffers);
                    self.finish_if_answered(place, replies, buffers);
                }
                (None, None) => {}
            }
        }
        if self.messages.is_empty() {
            // It must not fall behind until numbers begin anew.
            let end = replies.next_sequence();
            self.written_before = replies.first_unanswered_write(self.written_before, end);
        }
    }
}

impl Connection {
    /// Keeps a transaction whose parts were just sent.
    pub fn add_commit(&mut self, commit: Box<Commit>, context: &mut SessionContext<'_>) {
        let pipelined = self.pipelined.get_or_insert_with(|| Pipelined::new(&self.replies));
        let (sequence, bytes) = (commit.sequence(), commit.message_bytes());
        pipelined.answer_bytes += commit.answer_bytes();
        pipelined.commits.push_back(commit);
        if bytes > 0 {
            pipelined.wait(Waiting { sequence, bytes, alone: None });
            self.release_messages(context.pubsub, context.buffers);
        }
    }

    /// Takes the next slot for a message, which is published when the writes before it are done.
    pub fn publish(&mut self, reply: ReplyContext, call: Call, context: &mut SessionContext<'_>) {
        let token = self.replies.open_call(reply);
        if !self.has_waiting_messages() && !self.replies.has_unanswered_writes() {
            return context.pubsub.asked.push(Some(token), call);
        }
        let (sequence, bytes) = (token.sequence, bytes_of(&call));
        let pipelined = self.pipelined.get_or_insert_with(|| Pipelined::new(&self.replies));
        pipelined.wait(Waiting { sequence, bytes, alone: Some((token, call)) });
    }

    /// Whether it will publish something without any more input.
    pub fn has_waiting_messages(&self) -> bool {
        self.pipelined.as_ref().is_some_and(|pipelined| !pipelined.messages.is_empty())
    }

    /// Takes an answer if it belongs to a transaction.
    #[inline]
    pub fn reply_to_commit(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        buffers: &mut BufferPool,
    ) -> bool {
        let Some(pipelined) = &mut self.pipelined else { return false };
        let Some(place) = pipelined.place_of(reply.token.sequence) else { return false };
        let commit = &mut pipelined.commits[place];
        let others_bytes = pipelined.answer_bytes - commit.answer_bytes();
        commit.take(reply, value, others_bytes, &mut self.replies, buffers);
        pipelined.answer_bytes = others_bytes + commit.answer_bytes();
        pipelined.finish_if_answered(place, &mut self.replies, buffers);
        true
    }

    /// Publishes the messages whose writes are done. It follows every answer.
    #[inline]
    pub fn release_messages(&mut self, pubsub: &mut PubSub, buffers: &mut BufferPool) {
        let Some(pipelined) = &mut self.pipelined else { return };
        // One that has overflowed has forgotten what it waits for.
        if !self.replies.is_overflowed() {
            pipelined.release(&mut self.replies, pubsub, buffers);
        }
        if pipelined.commits.is_empty() && pipelined.messages.is_empty() {
            self.pipelined = None;
        }
    }
}
