//! The part of a turn in which cores tell each other what concerns their clients, and not the
//! engine.
//!
//! What others have sent comes first, then what clients of this core want.

use bytes::Bytes;
use proto::notes::{self, Answers, Content};
use shards::contract::{Lane, OutFrame};
use shards::ids::Address;

use super::state::State;
use super::turn::FollowUps;
use crate::mesh::Mail;
use crate::pubsub::duties::Duty;

impl State {
    /// See the module's description.
    pub fn exchange_notes(&mut self, follow_ups: &mut FollowUps) {
        for (from, bytes) in std::mem::take(&mut self.heard) {
            match notes::decode(bytes) {
                Some(Content::Round(round)) => {
                    self.pubsub.duties.push_back(Duty::new(from, round));
                }
                Some(Content::Answers(Answers { number, answers })) => {
                    let now = self.now.monotonic;
                    self.pubsub.exchange.answered(from, number, answers, now);
                }
                Some(Content::Waits(waits)) => {
                    waits.waits.iter().for_each(|wait| self.enter_line(from, wait));
                }
                Some(Content::Offers(offers)) => self.take_offers(from, offers.offers, follow_ups),
                Some(Content::Declined(offers)) => self.offer_to_next(&offers.offers, follow_ups),
                None => tracing::warn!(peer = %from, "a peer sent a note that makes no sense"),
            }
        }
        self.call_cores(follow_ups);
        self.do_duties(follow_ups);
        self.tell_progress(follow_ups);
        self.pubsub.exchange.look_at_time(self.now.monotonic);
        if !self.waiting.asked.is_empty() {
            self.line_up(follow_ups);
        }
        if !self.outputs.watched.is_empty() || !self.waiting.unlisted.is_empty() {
            self.offer_watched(follow_ups);
        }
    }

    /// The link to a core has broken. Of what it has said, only its messages still count.
    pub fn end_notes_with(&mut self, core: Address) {
        for (_, bytes) in self.heard.extract_if(.., |(from, _)| *from == core) {
            if let Some(Content::Round(round)) = notes::decode(bytes) {
                self.pubsub.duties.push_back(Duty::new(core, round));
            }
        }
        self.pubsub.lost(core);
        self.waiting.lines.lost(core);
    }

    /// Sends a note to another core.
    pub fn send_note(
        &mut self,
        to: Address,
        lane: Lane,
        bytes: &Bytes,
        follow_ups: &mut FollowUps,
    ) {
        if to.node == self.here.node {
            return self.mesh.send(to.core, Mail::Frame(bytes.to_vec()));
        }
        let frame = OutFrame { to, lane, bytes: Vec::new(), tail: bytes.clone() };
        self.send_to_peer(frame, follow_ups);
    }
}
