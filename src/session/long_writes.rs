//! Long values on their way to the engine, part by part.
//!
//! A value of megabytes that is copied in one go keeps everybody else on the core waiting. So a
//! request that stores one stays where it was received, and its connection hands the value over in
//! parts that the store gathers unseen; a last command publishes it, and its outcome is that of the
//! request. As long as the bytes are there, an attempt that came to nothing can be made again.
//!
//! What it does not do: shorter values, for which the steps would cost more than they save, values
//! that are appended, or several of one request, go whole.
//!
//! Invariants:
//! - Only the publication makes anything visible. If its outcome is unknown, so is the request's;
//!   whatever became of a part, without a publication nothing was done.
//! - An attempt ends when everything it sent is answered, so no answer can be taken for one to the
//!   next attempt. The withdrawal of its stage follows it, and has a number of its own.

use std::ops::Range;
use std::time::Duration;

use shards::command::{
    Command, Expiry, Operation, PART_BYTES_MAX, PART_BYTES_MIN, SetCondition, WHOLE_BYTES_MAX,
};
use shards::ids::{Nanos, ShardId, Version};
use shards::reply::{Class, Reply, Status, Token};
use shards::request::RequestBatch;

use crate::session::connection::Connection;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::errand::Errand;
use crate::session::replies::{ReplyContext, ReplyQueue};

/// Parts of a value that the engine has at the same time. They cover the way to the leader and its
/// log; more would only lie in queues, in front of small requests.
pub const PARTS_UNDER_WAY_MAX: usize = 4;
/// How often a value is sent anew after parts of it had been taken.
const RESTARTS_MAX: u32 = 3;
/// How long to wait before another attempt: what stood against the last one needs a moment to pass.
const RESTART_PAUSE: Nanos = Nanos(10_000_000);

/// A request whose value is handed over in parts.
#[derive(Debug)]
pub struct LongWrite {
    /// Number of its slot in the reply queue.
    sequence: u32,
    shard: ShardId,
    /// Where the key stands in the request.
    key: Range<usize>,
    /// Where the value stands in the request.
    value: Range<usize>,
    /// Length of the request, which the input begins with.
    request_bytes: usize,
    flags: u32,
    condition: SetCondition,
    expiry: Expiry,
    return_old: bool,
    began: Nanos,
    /// Attempts that came to nothing after parts had been taken.
    restarts: u32,
    /// When the next attempt may begin, once that is known.
    rests_until: Option<Nanos>,
    /// What the engine calls the stage; zero before it has said so.
    stage: Version,
    /// Bytes of the value that were handed over.
    handed_over: usize,
    /// Numbers of the commands that the engine has not answered.
    under_way: Vec<u32>,
    next_number: u32,
    /// The number of the publication, once it was sent.
    publication: Option<u32>,
    /// That of the last withdrawal, whose outcome means nothing.
    withdrawal: Option<u32>,
    /// Why this attempt came to nothing.
    failure: Option<Status>,
    is_answered: bool,
}

impl LongWrite {
    /// What `command`, which came in `request`, is if its value is to go in parts.
    fn of(command: &Command<'_>, request: &[u8]) -> Option<Self> {
        let Operation::Set { value, flags, condition, expiry, return_old } = command.operation
        else {
            return None;
        };
        if value.len() <= WHOLE_BYTES_MAX {
            return None;
        }
        Some(LongWrite {
            sequence: 0,
            shard: ShardId(0),
            key: range_within(request, command.key)?,
            value: range_within(request, value)?,
            request_bytes: request.len(),
            flags,
            condition,
            expiry,
            return_old,
            began: Nanos(0),
            restarts: 0,
            rests_until: None,
            stage: Version(0),
            handed_over: 0,
            under_way: Vec::with_capacity(PARTS_UNDER_WAY_MAX + 1),
            next_number: 0,
            publication: None,
            withdrawal: None,
            failure: None,
            is_answered: false,
        })
    }

    /// Whether a part, or the publication, may be sent now.
    fn may_send(&self) -> bool {
        if self.failure.is_some() || self.publication.is_some() {
            return false;
        }
        match self.stage {
            // The name of the stage is needed to go on.
            Version(0) => self.handed_over == 0,
            _ if self.handed_over == self.value.len() => true,
            _ => self.under_way.len() < PARTS_UNDER_WAY_MAX,
        }
    }

    /// Sends the next part, and the publication behind the last. What else may be under way is sent
    /// in the turns that follow, so that no turn has more than a part of each connection. `input`
    /// begins with the request.
    fn send(&mut self, input: &[u8], replies: &mut ReplyQueue, requests: &mut RequestBatch) {
        let (key, value) = (input.get(self.key.clone()), input.get(self.value.clone()));
        let (Some(key), Some(value)) = (key, value) else {
            self.failure = Some(Status::Incomplete);
            return;
        };
        let mut sent_bytes = 0;
        while sent_bytes == 0 && self.may_send() {
            let rest = value.get(self.handed_over..).unwrap_or_default();
            let &mut LongWrite { stage, flags, condition, expiry, return_old, .. } = self;
            let operation = if rest.is_empty() {
                self.publication = Some(self.next_number);
                Operation::Publish { stage, flags, condition, expiry, return_old }
            } else {
                // The first part is small: a shard that has no room for a stage says so before much
                // was sent.
                let length = if self.handed_over == 0 { PART_BYTES_MIN } else { PART_BYTES_MAX };
                let part = &rest[..rest.len().min(length)];
                let offset = self.handed_over as u32;
                self.handed_over += part.len();
                sent_bytes = part.len();
                Operation::Stage { stage, offset, total: value.len() as u32, value: part }
            };
            self.send_one(&Command { key, operation }, replies, requests);
        }
    }

    fn send_one(
        &mut self,
        command: &Command<'_>,
        replies: &mut ReplyQueue,
        batch: &mut RequestBatch,
    ) {
        self.under_way.push(self.next_number);
        replies.send((self.sequence, self.next_number), self.shard, command, batch);
        self.next_number += 1;
    }

    /// Removes the stage of an attempt that came to nothing, by a publication that cannot succeed.
    /// It would take the room of keys, and one of the shard's few places, for half a minute.
    fn withdraw(&mut self, input: &[u8], replies: &mut ReplyQueue, requests: &mut RequestBatch) {
        let Some(key) = input.get(self.key.clone()).filter(|_| self.stage != Version(0)) else {
            return;
        };
        let operation = Operation::Publish {
            stage: self.stage,
            flags: 0,
            condition: SetCondition::IfVersion(Version(u64::MAX)),
            expiry: Expiry::Never,
            return_old: false,
        };
        self.withdrawal = Some(self.next_number);
        self.send_one(&Command { key, operation }, replies, requests);
    }

    /// Takes the engine's answer to a part or to the publication. Returns whether it is the outcome
    /// of the whole.
    fn note(&mut self, reply: &Reply) -> bool {
        if self.withdrawal == Some(reply.token.part) {
            return false;
        }
        if self.publication == Some(reply.token.part) {
            if reply.status.class() == Class::NotDone {
                self.fail(reply.status);
            } else {
                self.is_answered = true;
            }
            return self.is_answered;
        }
        match reply.status {
            Status::Ok if self.stage == Version(0) => self.stage = reply.version,
            Status::Ok => {}
            status if status.class() == Class::Unknown => self.fail(Status::Incomplete),
            status => self.fail(status),
        }
        false
    }

    /// Notes why the attempt comes to nothing. That parts are missing is a consequence and tells
    /// least.
    fn fail(&mut self, status: Status) {
        if self.failure.is_none_or(|failure| failure == Status::Incomplete) {
            self.failure = Some(status);
        }
    }

    /// Whether another attempt may end better than this one, which failed with `status`.
    fn may_start_over(&self, status: Status, now: Nanos, deadline: Nanos) -> bool {
        // `NoLeader` is not among them: the engine has waited for one as long as that makes sense.
        let may_pass = matches!(
            status,
            Status::Incomplete | Status::Superseded | Status::NotLeader | Status::Overloaded
        );
        // Without a stage little was sent, so that can be tried for as long as there is time.
        let has_tries = self.stage == Version(0) || self.restarts < RESTARTS_MAX;
        may_pass && has_tries && now.0.saturating_sub(self.began.0) < deadline.0
    }

    fn start_over(&mut self) {
        self.restarts += u32::from(self.stage != Version(0));
        self.rests_until = None;
        self.stage = Version(0);
        self.handed_over = 0;
        self.publication = None;
        self.failure = None;
    }
}

impl Connection {
    /// Sends `command` to the engine, whose outcome is the reply to `request`, the bytes that it
    /// came in. `held` is given to the rendering of the reply. A long value is left where it is,
    /// and goes in parts with the following calls of [`go_on`](Self::go_on).
    pub fn request(
        &mut self,
        reply: ReplyContext,
        held: &[u8],
        request: &[u8],
        shard: ShardId,
        command: &Command<'_>,
        context: &mut SessionContext<'_>,
    ) {
        match LongWrite::of(command, request) {
            None => {
                let requests = (context.facts.value_bytes_max, &mut *context.requests);
                self.replies.request(reply, held, shard, command, requests);
            }
            Some(write) => {
                let sequence = self.replies.open(reply);
                let began = context.now.monotonic;
                let write = LongWrite { sequence, shard, began, ..write };
                self.errand = Some(Box::new(write));
            }
        }
    }
}

impl Errand for LongWrite {
    fn hands_over_value(&self) -> bool {
        true
    }

    fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    fn sequence(&self) -> u32 {
        self.sequence
    }

    fn is_due(&self) -> bool {
        self.under_way.is_empty() || self.may_send()
    }

    fn go_on(
        &mut self,
        input: &[u8],
        connection: &mut Connection,
        context: &mut SessionContext<'_>,
    ) -> Option<usize> {
        let now = context.now.monotonic;
        if let Some(status) = self.failure
            && self.under_way.is_empty()
            && !self.is_answered
        {
            if self.may_start_over(status, now, context.facts.request_deadline) {
                let rests_until = Nanos(now.0.saturating_add(RESTART_PAUSE.0));
                if now < *self.rests_until.get_or_insert(rests_until) {
                    return None;
                }
                self.withdraw(input, &mut connection.replies, context.requests);
                self.start_over();
            } else {
                // A shard that has taken all the time would keep the connection waiting once more.
                if now.0.saturating_sub(self.began.0) < context.facts.request_deadline.0 {
                    self.withdraw(input, &mut connection.replies, context.requests);
                }
                self.is_answered = true;
                let reply = Reply::bare(Token::default(), status);
                connection.replies.finish(self.sequence, &reply, None, context.buffers);
            }
        }
        if self.is_answered && self.under_way.is_empty() {
            return Some(self.request_bytes);
        }
        self.send(input, &mut connection.replies, context.requests);
        None
    }

    fn take(
        &mut self,
        reply: &Reply,
        value: Option<&[u8]>,
        replies: &mut ReplyQueue,
        buffers: &mut BufferPool,
    ) {
        let found = self.under_way.iter().position(|&number| number == reply.token.part);
        if let Some(position) = found {
            self.under_way.swap_remove(position);
            replies.settle(self.shard, true);
            if self.note(reply) {
                replies.finish(self.sequence, reply, value, buffers);
            }
        }
    }

    fn pause(&self, now: Nanos) -> Option<Duration> {
        let left = self.rests_until?.0.saturating_sub(now.0);
        (left > 0).then_some(Duration::from_nanos(left))
    }
}

/// Where `part` stands in `whole`; `None` if it is a slice of something else.
fn range_within(whole: &[u8], part: &[u8]) -> Option<Range<usize>> {
    let start = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    let end = start.checked_add(part.len())?;
    (end <= whole.len()).then_some(start..end)
}
