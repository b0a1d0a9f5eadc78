//! The turn: what all connections have gathered goes to the engine at once, and what follows from
//! it goes out at once.
//!
//! Frames leave before replies, since other nodes wait for them with the same requests in hand.
//! What the engine wants written begins behind the turn ([`log`](super::log)), so the frames to the
//! followers and the write of the own log are under way together.

use std::rc::Rc;

use shards::contract::{Input, Lane, OutFrame};
use shards::ids::{Address, Nanos};
use shards::request::RequestBatch;

use super::state::State;
use super::table::ConnectionId;
use crate::mesh::Mail;
use crate::net::input::SCRATCH_BYTES;
use crate::net::stream::Stream;
use crate::peers::{Pending, Sent};

/// Requests that one turn gives to the engine. One command can name a million keys, which take
/// longer than followers wait for a sign of their leader.
pub const TURN_REQUESTS_MAX: usize = 32 << 10;
/// Larger buffers than this are not kept for long, in bytes.
pub const KEPT_BYTES_MAX: usize = 8 << 20;

/// How soon is looked again whether siblings, or clients, have made room.
const CONGESTION_RETRY: u64 = 1_000_000;
/// How soon a turn follows that the engine asks for at once, because it has left work over: time
/// for the executor to look at sockets and timers, and for who has waited there to be heard.
const TURN_INTERVAL_MIN: u64 = 50_000;

/// How long a core that has handed its leaderships over goes on: what other nodes had asked of it
/// gets its answer, or is sent to the new leaders, before the links end.
const SETTLING_TIME: u64 = 500_000_000;

/// A batch with room for what one connection sends at once.
///
/// If it grew to that by itself, the allocator would set megabytes aside for each size on the way:
/// huge pages, resident as a whole. There is a buffer of this size already.
pub fn new_batch() -> RequestBatch {
    RequestBatch::with_room(SCRATCH_BYTES)
}

/// What is left to do after a turn: for tasks, as it involves waiting.
#[derive(Debug, Default)]
pub struct FollowUps {
    /// Clients whose sockets have no room.
    pub blocked_clients: Vec<(ConnectionId, Rc<Stream>)>,
    /// Links whose sockets have no room or no connection.
    pub pending_links: Vec<Pending>,
    /// Whether the engine asked something of the disk.
    pub log_asked: bool,
    /// Whether another turn is due at once.
    pub again: bool,
}

impl State {
    /// Whether so much was gathered that the caller has to take the turn now.
    pub fn begins_turn_early(&mut self) -> bool {
        self.turn_size.begins_early(&self.batch)
    }

    /// One turn. What is left to do is added to `follow_ups`.
    pub fn turn(&mut self, follow_ups: &mut FollowUps) {
        self.begin_input();
        // A lease is looked up by a clock that was read after the requests were in hand.
        self.refresh_now();
        let began = self.now.monotonic.0;
        let asked_for = self.outputs.next_deadline.0;
        if asked_for != 0 && began > asked_for {
            let lateness = &mut self.counters.lateness_ns_max;
            *lateness = (*lateness).max(began - asked_for);
        }
        self.run_scripts();
        self.hand_over_requests();
        self.step(Input::EndOfTurn);
        follow_ups.log_asked |= self.log.take(&mut self.outputs.disk);
        self.send_frames(follow_ups);
        self.take_events();
        self.exchange_notes(follow_ups);
        self.deliver_replies();
        self.call_readers();
        self.release_scripts();
        self.cork_dirty();
        self.flush_dirty(&mut follow_ups.blocked_clients);
        follow_ups.again |=
            !self.batch.is_empty() || self.scripts.is_due() || !self.pubsub.asked.is_empty();
        self.resume_congested();
        self.call_shares();
        self.answer_drained();
        self.end_busy();
    }

    /// Gives the engine what was gathered, or as much of it as makes a long turn.
    fn hand_over_requests(&mut self) {
        let is_too_much = self.batch.requests().len() > TURN_REQUESTS_MAX;
        let rest = is_too_much.then(|| {
            let first = self.batch.take_first(TURN_REQUESTS_MAX);
            std::mem::replace(&mut self.batch, first)
        });
        self.shares.begin_turn(&self.batch);
        if !self.batch.is_empty() {
            self.count_destinations();
            self.engine.step(self.now, Input::Requests(&mut self.batch), &mut self.outputs);
            self.clear_batch();
        }
        if let Some(rest) = rest {
            self.batch = rest;
        }
    }

    /// Tells who waits for the end of this core's leaderships that it has come.
    fn answer_drained(&mut self) {
        if self.drained.is_empty() {
            return;
        }
        if !self.is_alone() && self.leads_anything() {
            self.led_nothing_since = None;
            return;
        }
        let since = *self.led_nothing_since.get_or_insert(self.now.monotonic.0);
        if !self.is_alone() && self.now.monotonic.0 - since < SETTLING_TIME {
            return;
        }
        for answer in self.drained.drain(..) {
            // Whoever asked may have given up.
            let _ = answer.try_send(());
        }
    }

    /// Whether the engine has left work over in the last turn.
    pub fn has_work_left(&self) -> bool {
        (1..=self.now.monotonic.0).contains(&self.outputs.next_deadline.0)
    }

    /// When the next turn is due without input.
    pub fn next_turn(&self) -> Nanos {
        let now = self.now.monotonic.0;
        let asked_for = match self.outputs.next_deadline.0 {
            0 => u64::MAX,
            at => at.max(now + TURN_INTERVAL_MIN),
        };
        // What is left to do for other cores waits for clients to take what they are owed.
        let waits_for_others = self.mesh.is_congested() || !self.pubsub.duties.is_empty();
        let retry = if waits_for_others { now + CONGESTION_RETRY } else { u64::MAX };
        let patience = self.pubsub.exchange.deadline().map_or(u64::MAX, |deadline| deadline.0);
        let cork = self.corks.deadline().map_or(u64::MAX, |deadline| deadline.0);
        Nanos(asked_for.min(retry).min(patience).min(cork))
    }

    fn clear_batch(&mut self) {
        match self.batch.bytes_len() > KEPT_BYTES_MAX {
            true => self.batch = new_batch(),
            false => self.batch.clear(),
        }
    }

    fn send_frames(&mut self, follow_ups: &mut FollowUps) {
        self.mesh.send_kept();
        let mut frames = std::mem::take(&mut self.outputs.frames);
        for frame in frames.drain(..) {
            if frame.to.node == self.here.node {
                self.mesh.send(frame.to.core, Mail::Frame(frame.into_bytes()));
            } else {
                self.send_to_peer(frame, follow_ups);
            }
        }
        frames.append(&mut self.outputs.frames);
        self.outputs.frames = frames;
    }

    /// Keeps the engine informed of what waits on a lane that was just written to.
    pub fn note_written(&mut self, to: Address, lane: Lane) {
        if lane == Lane::Bulk
            && let Some((bytes, carried_bytes)) = self.peers.tell_bulk(to)
        {
            self.step(Input::BulkWaits { to, bytes, carried_bytes });
        }
    }

    /// Sends a frame to another node.
    pub fn send_to_peer(&mut self, frame: OutFrame, follow_ups: &mut FollowUps) {
        let (to, lane, length) = (frame.to, frame.lane, frame.bytes.len() + frame.tail.len());
        match self.peers.send(frame) {
            Sent::Accepted(bytes, pending) => {
                self.counters.peer_frames_out += 1;
                self.counters.peer_bytes_out += length as u64;
                if bytes.capacity() > 0 {
                    self.outputs.recycle(bytes);
                }
                follow_ups.pending_links.extend(pending);
                self.note_written(to, lane);
            }
            Sent::Dropped => self.counters.peer_frames_dropped += 1,
            Sent::Broken(reason) => {
                self.counters.peer_frames_dropped += 1;
                tracing::warn!(peer = %to, reason, "the link to the peer was given up");
                self.link_down(to, None);
                follow_ups.again = true;
            }
        }
    }
}
