//! The part of a turn in which published messages find their listeners.
//!
//! What clients of this core want of all cores goes out in rounds, one frame for each of the
//! others. What cores want of this one, itself among them, is done in order, for [`TIME_MAX`] in a
//! turn: the engine has its own clients. Rounds take the bulk lane, where a long message does not
//! hold up heartbeats, and answers take the turn lane.
//!
//! A send costs as much as to hand out dozens of messages. So while there are more than a turn has
//! time for, listeners are sent theirs only every [`GATHERING_TIME`], and less often where to send
//! to all takes longer than that. A turn sends to no more than [`SENDS_MAX`] of them.
//!
//! A message is copied for each client, and a client that does not take its messages owes memory to
//! everybody. Beyond [`PUSHED_BYTES_MAX`] messages wait until clients have taken some, and if that
//! takes longer than [`PATIENCE`], those that owe most are disconnected. One long message to a
//! crowd takes longer however well each reads. So while the crowd takes [`TAKEN_BYTES_MIN`], those
//! are spared who are owed no more than two such.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use proto::notes::{self, Answers, Call, Content, Round, Task};
use shards::contract::Lane;
use shards::ids::{Address, CoreIndex, Nanos};

use super::state::State;
use super::table::ConnectionId;
use super::turn::FollowUps;
use crate::net::clock;
use crate::pubsub::duties::{Duty, Step};
use crate::pubsub::exchange::{PROGRESS, PROGRESS_INTERVAL};

/// Behind more bytes that wait on a link no long lists of names are sent.
const NAMES_BACKLOG_BYTES_MAX: usize = 1 << 20;
/// Messages that clients of a core have not taken, in bytes.
const PUSHED_BYTES_MAX: usize = 256 << 20;
/// With so much taken in each [`PATIENCE`] by clients whose sockets were full, it is their network
/// that is slow. Those who keep up do not count: they would keep the others from being cut off.
pub(super) const TAKEN_BYTES_MIN: usize = PUSHED_BYTES_MAX / 16;
/// What a message has beside its text: a channel, a pattern and their lengths.
const FRAMING_BYTES_MAX: usize = 16 << 10;
/// Messages that are gathered for clients before they are sent, in bytes: one that many listen to
/// is copied for each.
const GATHERED_BYTES_MAX: usize = 32 << 20;
/// How long a turn deals with messages.
const TIME_MAX: Duration = Duration::from_millis(1);
/// How long messages that were handed out wait for those that are still to be,
pub const GATHERING_TIME: Nanos = Nanos(10_000_000);
/// or so long for each listener that has some, which is a little more than a send takes,
const LISTENER_TIME: Nanos = Nanos(25_000);
/// up to this.
const GATHERING_TIME_MAX: Nanos = Nanos(100_000_000);
/// Listeners that are sent their messages in one turn: each takes some microseconds. With fewer,
/// the other work of so many more turns would make publishers take this core for one that is late.
pub const SENDS_MAX: usize = if cfg!(test) { 8 } else { 1_024 };
/// Steps between two looks at the clock.
const STEPS_MAX: u32 = 32;
/// Behind a step that has copied so many bytes, the clock is looked at.
const LONG_STEP_BYTES: usize = 64 << 10;
/// How long messages wait for clients that take none.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

/// Messages that were handed out, and that nobody was asked to send yet.
#[derive(Debug, Default)]
pub struct Gathered {
    /// Who has some; each of them once.
    listeners: VecDeque<ConnectionId>,
    bytes: usize,
    /// The time of the turn with the first.
    since: Nanos,
    /// Whether they are being sent, which takes several turns. No more are handed out meanwhile.
    is_leaving: bool,
}

impl Gathered {
    /// When they are sent although more are to follow.
    fn deadline(&self) -> Nanos {
        let sending = LISTENER_TIME.0 * self.listeners.len() as u64;
        Nanos(self.since.0 + sending.clamp(GATHERING_TIME.0, GATHERING_TIME_MAX.0))
    }
}

/// A time in which clients were owed too much again and again: where they take a little now and
/// then, there is room for a moment.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    since: Nanos,
    last: Nanos,
    /// What clients whose sockets were full have taken meanwhile.
    pub taken_bytes: usize,
}

impl Shortage {
    fn at(now: Nanos) -> Self {
        Shortage { since: now, last: now, taken_bytes: 0 }
    }

    fn lasted(&self) -> Duration {
        Duration::from_nanos(self.last.0 - self.since.0)
    }

    fn is_draining(&self) -> bool {
        let needed_bytes = TAKEN_BYTES_MIN as f64 * self.lasted().div_duration_f64(PATIENCE);
        self.taken_bytes as f64 >= needed_bytes
    }
}

impl State {
    /// Asks all cores for what clients of this one want of them.
    pub fn call_cores(&mut self, follow_ups: &mut FollowUps) {
        while !self.pubsub.asked.is_empty() {
            let (asked, bytes_len) = self.pubsub.asked.take_round();
            let calls: Vec<Call> = asked.iter().map(|(_, call)| call.clone()).collect();
            let messages = calls.iter().filter(|call| call.task() == Task::Deliver).count() as u64;
            self.counters.messages_published += messages;
            let number = self.pubsub.exchange.begin(self.now.monotonic, bytes_len, asked);
            let round = Round { number, calls };
            let siblings =
                (0..self.facts.cores).map(|core| Address { core: CoreIndex(core), ..self.here });
            let siblings = siblings.filter(|&sibling| sibling != self.here);
            let others: Vec<Address> = siblings.chain(self.peers.up()).collect();
            if !others.is_empty() {
                let bytes = Bytes::from(notes::encode(Content::Round(round.clone())));
                for to in others {
                    match self.pubsub.exchange.owes(to, bytes.len()) {
                        true => self.send_note(to, Lane::Bulk, &bytes, follow_ups),
                        false => self.counters.messages_missed += messages,
                    }
                }
            }
            self.pubsub.duties.push_back(Duty::new(self.here, round));
        }
    }

    /// Does what cores want of this one, as far as there is time and room.
    pub fn do_duties(&mut self, follow_ups: &mut FollowUps) {
        if self.gathered.is_leaving {
            follow_ups.again = true;
            return self.end_gathering(follow_ups);
        }
        if self.pubsub.duties.is_empty() {
            return;
        }
        let until = clock::monotonic().0 + TIME_MAX.as_nanos() as u64;
        let mut steps = 0_u32;
        while let Some(mut duty) = self.pubsub.duties.pop_front() {
            loop {
                steps += 1;
                let is_late = steps.is_multiple_of(STEPS_MAX) && clock::monotonic().0 > until;
                if is_late || self.gathered.is_leaving || !self.has_room_for_messages() {
                    self.pubsub.duties.push_front(duty);
                    // Without room it is tried again when clients may have taken some.
                    follow_ups.again |= is_late;
                    if !is_late || self.now.monotonic >= self.gathered.deadline() {
                        self.end_gathering(follow_ups);
                    }
                    return;
                }
                let may_have_taken_long = match duty.go_on(self.here, &self.pubsub.listeners) {
                    Step::Message => self.hand_out(&mut duty) >= LONG_STEP_BYTES,
                    Step::Tried => true,
                    Step::Answered => false,
                    Step::Done => break,
                };
                if may_have_taken_long {
                    steps = STEPS_MAX - 1;
                }
                if self.gathered.bytes > GATHERED_BYTES_MAX {
                    self.end_gathering(follow_ups);
                    self.flush_dirty(&mut follow_ups.blocked_clients);
                }
            }
            self.answer(duty, follow_ups);
        }
        self.end_gathering(follow_ups);
    }

    /// Tells the cores whose rounds are left for later turns that this one goes on. They would take
    /// it for one that has stopped, and leave it out.
    pub fn tell_progress(&mut self, follow_ups: &mut FollowUps) {
        if self.pubsub.duties.is_empty() {
            self.pubsub.progress_due = None;
            return;
        }
        let next = Nanos(self.now.monotonic.0 + PROGRESS_INTERVAL.0);
        if self.now.monotonic < *self.pubsub.progress_due.get_or_insert(next) {
            return;
        }
        self.pubsub.progress_due = Some(next);
        let duties = self.pubsub.duties.iter().filter(|duty| !duty.is_forgotten);
        let mut others: BTreeSet<Address> = duties.map(|duty| duty.from).collect();
        others.remove(&self.here);
        let progress = Answers { number: PROGRESS, answers: Vec::new() };
        let bytes = notes::encode(Content::Answers(progress)).into();
        others.into_iter().for_each(|to| self.send_note(to, Lane::Turn, &bytes, follow_ups));
    }

    /// Hands the next messages to the next client. Returns their bytes.
    fn hand_out(&mut self, duty: &mut Duty) -> usize {
        let Some((id, bundle)) = duty.current() else { return 0 };
        let id = ConnectionId(id);
        let Some(client) = self.clients.get_mut(id) else { return 0 };
        let length = client.push(bundle, &mut self.buffers);
        if length == 0 {
            return 0;
        }
        self.pushed_bytes += length;
        self.counters.messages_delivered += bundle.messages() as u64;
        self.gathered.bytes += length;
        if self.gathered.listeners.is_empty() {
            self.gathered.since = self.now.monotonic;
        }
        if !std::mem::replace(&mut client.is_gathering, true) {
            self.gathered.listeners.push_back(id);
        }
        length
    }

    /// Puts the next of those who have gathered messages on the list of connections to be written.
    fn end_gathering(&mut self, follow_ups: &mut FollowUps) {
        let count = self.gathered.listeners.len();
        (self.gathered.bytes, self.gathered.is_leaving) = (0, count > SENDS_MAX);
        follow_ups.again |= self.gathered.is_leaving;
        for id in self.gathered.listeners.drain(..count.min(SENDS_MAX)) {
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.is_gathering = false;
            if !std::mem::replace(&mut client.is_dirty, true) {
                self.dirty.push(id);
            }
        }
    }

    fn answer(&mut self, mut duty: Duty, follow_ups: &mut FollowUps) {
        if duty.is_forgotten {
            return;
        }
        let from = duty.from;
        duty.withhold_names_if(|| self.peers.waiting_turn_bytes(from) > NAMES_BACKLOG_BYTES_MAX);
        let answers = duty.finish();
        if from == self.here {
            return self.pubsub.exchange.answered_here(answers.number, answers.answers);
        }
        let bytes = notes::encode(Content::Answers(answers));
        self.send_note(from, Lane::Turn, &bytes.into(), follow_ups);
    }

    /// Whether clients may be owed more. If they have not taken enough for too long, those that owe
    /// most are disconnected.
    fn has_room_for_messages(&mut self) -> bool {
        if self.pushed_bytes <= PUSHED_BYTES_MAX {
            return true;
        }
        let now = self.now.monotonic;
        self.shortage.take_if(|known| Duration::from_nanos(now.0 - known.last.0) >= PATIENCE);
        let shortage = self.shortage.get_or_insert(Shortage::at(now));
        shortage.last = now;
        if shortage.lasted() < PATIENCE {
            return false;
        }
        // A crowd that takes nothing gets no further second, or it would have one for each cut.
        let mut spared_bytes = 0;
        if shortage.is_draining() {
            *shortage = Shortage::at(now);
            spared_bytes = 2 * (self.facts.value_bytes_max + FRAMING_BYTES_MAX);
        }
        let owing =
            self.clients.iter_mut().map(|(id, client)| (Reverse(client.pushed_bytes()), id));
        let mut owing: Vec<_> = owing.filter(|(Reverse(bytes), _)| *bytes > spared_bytes).collect();
        owing.sort_unstable_by_key(|&(bytes, _)| bytes);
        for (_, id) in owing {
            if self.pushed_bytes <= PUSHED_BYTES_MAX / 2 {
                break;
            }
            if let Some(client) = self.clients.get_mut(id) {
                tracing::info!("closed a client that does not take the messages it listens to");
                client.break_off();
                // Otherwise it is counted when it is removed.
                self.counters.connections_cut += u64::from(!client.is_owed_too_much());
                self.pushed_bytes -= client.release_pushed_bytes();
            }
        }
        self.pushed_bytes <= PUSHED_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_for_a_crowd_are_gathered_for_longer_and_not_for_ever() {
        let deadline_ms = |count| {
            let listeners = (0..count).map(ConnectionId).collect();
            Gathered { listeners, ..Gathered::default() }.deadline().0 / 1_000_000
        };
        assert_eq!([1, 2_000, 100_000].map(deadline_ms), [10, 50, 100]);
    }
}
