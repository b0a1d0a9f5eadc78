//! Clients that send long values in parts, as sessions do.
//!
//! The first part is answered with the name of the stage. Then the rest leaves at once, in order,
//! with the word that publishes it. In the history all that is one write, whose outcome is that of
//! the last word: without it nothing has happened, whatever became of the parts.

use history::register::Input;
use shards::command::{Command, Operation, PART_BYTES_MIN};
use shards::ids::{Address, ShardId, Version};
use shards::reply::{Class, Reply, Status};
use shards::request::RequestBatch;

use crate::options::{Keys, MILLI};
use crate::workload::{Asked, Pending, Style, key_name, operation_of};
use crate::world::{Mail, World};

/// Parts after the first one have so many bytes, which is few: stores do not mind.
const PART_BYTES: usize = 900;

/// A value whose first part is under way.
#[derive(Debug)]
pub struct Upload {
    key: u64,
    input: Input,
}

impl World {
    /// Makes a write of a patient client long enough for parts, now and then.
    pub fn maybe_long(&mut self, place: usize, key: u64, input: Input) -> Input {
        let may = self.workload.style(place) == Style::Single
            && key.is_multiple_of(3)
            && self.options.keys != Keys::Evicted;
        match input {
            Input::Set { value, condition, lives, return_old }
                if may && self.workload.parts.chance(self.options.parts_share) =>
            {
                let length = self.workload.parts.between(PART_BYTES_MIN as u64, 6_000) as usize;
                let mut long = value.to_vec();
                long.resize(length, b'.');
                Input::Set { value: long.into(), condition, lives, return_old }
            }
            other => other,
        }
    }

    /// The first part of a write that is sent in parts, and what must be kept of it.
    pub fn first_part<'i>(
        &self,
        place: usize,
        key: u64,
        input: &'i Input,
    ) -> Option<(Operation<'i>, Asked)> {
        let Input::Set { value, .. } = input else { return None };
        if value.len() < PART_BYTES_MIN || self.workload.style(place) != Style::Single {
            return None;
        }
        let (stage, offset, total) = (Version(0), 0, value.len() as u32);
        let operation = Operation::Stage { stage, offset, total, value: &value[..PART_BYTES_MIN] };
        Some((operation, Asked::FirstPart(Upload { key, input: input.clone() })))
    }

    /// Sends the rest of a value whose first part was answered. Says whether that is what it did:
    /// otherwise the write has ended.
    pub fn send_rest(
        &mut self,
        (place, at): (usize, Address),
        (record, shard): (usize, ShardId),
        upload: &Upload,
        reply: &Reply,
    ) -> bool {
        if reply.status != Status::Ok {
            return false;
        }
        let Input::Set { value, .. } = &upload.input else { return false };
        let stage = reply.version;
        let mut batch = RequestBatch::default();
        let total = value.len() as u32;
        let mut offset = PART_BYTES_MIN;
        let name = key_name(upload.key);
        for part in value[offset..].chunks(PART_BYTES) {
            let operation = Operation::Stage { stage, offset: offset as u32, total, value: part };
            let command = Command { key: &name, operation };
            self.send_part(place, (record, shard), Asked::Part, &command, &mut batch);
            offset += part.len();
        }
        let Operation::Set { flags, condition, expiry, return_old, .. } =
            operation_of(&upload.input)
        else {
            return false;
        };
        let operation = Operation::Publish { stage, flags, condition, expiry, return_old };
        let command = Command { key: &name, operation };
        self.send_part(place, (record, shard), Asked::Whole, &command, &mut batch);
        self.mail(at, None, Mail::Requests(batch));
        true
    }

    fn send_part(
        &mut self,
        place: usize,
        (record, shard): (usize, ShardId),
        asked: Asked,
        command: &Command<'_>,
        batch: &mut RequestBatch,
    ) {
        let pending = Pending {
            record,
            shard,
            is_read: false,
            ordered: false,
            is_for_leader: true,
            asked,
            called: self.now,
            frozen_at_call: self.frozen_ns(place),
        };
        let token = self.workload.add_pending(place, pending);
        batch.push(shard, token, false, command);
        let due = self.now + self.answered_within();
        self.schedule(due, crate::world::Event::Alarm(place, token.sequence));
    }

    /// A part was answered: nothing follows from it, whatever the answer is. The client goes on
    /// when the whole is.
    pub fn take_answered_part(&mut self, at: Address, reply: &Reply) {
        let is_possible = reply.status == Status::Ok || reply.status.class() != Class::Done;
        if !is_possible {
            self.checkers.violation(format!("{at} answers {:?} to a part", reply.status));
        }
    }

    /// The client has nothing under way any more, and asks something else in a moment.
    pub fn go_on_soon(&mut self, place: usize) {
        self.wake_later(place, MILLI);
    }
}
