//! A leader on a slow core gives its shard to a follower on a quick one.
//!
//! What is slow, and how many shards go at a time, is the core's to say ([`Delay`]). Here is what
//! followers have told of theirs. The delay travels in `log_term` of the answers to heartbeats and
//! the lateness in `index`, which have no other use there, so that acknowledgements of entries stay
//! as they are. Nodes of earlier versions say zero, and ignore both.
//!
//! Invariant: a leader judges by what it has heard in its present office.

use raft::eraftpb::{Message, MessageType};

use super::{Courier, Replica};
use crate::contract::Event;
use crate::engine::delay::Delay;
use crate::ids::{Millis, NodeId, ReplicaId};

/// Ticks after taking office, or after an attempt, at which a shard is not given away (2 s).
/// Followers have told their delays by then, and other shards of the core have had their turn.
const SETTLING_TICKS: u32 = 40;
/// What a follower tells whose disk hangs. No delay is as long, and nodes of earlier versions take
/// it for one.
pub(super) const HANGS: Millis = Millis(1_000);

/// What a leader knows of the delays of its followers.
#[derive(Debug, Default)]
pub(super) struct FollowerDelays {
    /// Those that have told any: mostly none, which spares an idle core a look at other memory.
    told: Vec<Told>,
    settled_ticks: u32,
}

#[derive(Clone, Copy, Debug)]
struct Told {
    by: NodeId,
    delay: Millis,
    lateness: Millis,
}

impl FollowerDelays {
    /// What a follower has said last.
    pub fn of(&self, follower: u64) -> Millis {
        let told = self.told.iter().find(|told| told.by == ReplicaId(follower).node());
        told.map_or(Millis(0), |told| told.delay)
    }

    /// Whether one of them has told any lateness.
    pub fn has_lateness(&self) -> bool {
        self.told.iter().any(|told| told.lateness.0 > 0)
    }

    /// Counts a tick of the leader.
    pub fn count_tick(&mut self) {
        self.settled_ticks = self.settled_ticks.saturating_add(1);
    }

    /// Whether one of them has far less processor time than a core with this delay.
    pub fn is_any_starved(&self, own: &Delay) -> bool {
        self.told.iter().any(|told| own.is_starved(told.lateness))
    }
}

/// Adds a core's delay to a message which is about to leave, if that has a place for it.
#[inline]
pub fn tell_delay(delay: &Delay, message: &mut Message) {
    if message.msg_type == MessageType::MsgHeartbeatResponse as i32 {
        let told = if delay.hangs { HANGS } else { delay.told() };
        (message.log_term, message.index) = (told.0, delay.told_lateness().0);
    }
}

impl Replica {
    /// A leader takes it from a message that has come from one of the shard's nodes.
    pub(super) fn hear_delay(&mut self, message: &Message) {
        if message.msg_type != MessageType::MsgHeartbeatResponse as i32
            || message.term != self.raw.raft.term
        {
            return;
        }
        let (by, told) = (ReplicaId(message.from).node(), &mut self.follower_delays.told);
        let (delay, lateness) = (Millis(message.log_term), Millis(message.index));
        told.retain(|told| told.by != by);
        told.extend((delay.0 > 0).then_some(Told { by, delay, lateness }));
    }

    /// Once per tick of a leader: gives the shard away if the core wants that and somebody is fit
    /// for it. Returns whether it does. `avoid` lists nodes that are about to stop.
    pub(super) fn give_way(&mut self, avoid: &[NodeId], courier: &mut Courier<'_>) -> bool {
        self.follower_delays.count_tick();
        if self.follower_delays.settled_ticks < SETTLING_TICKS || !courier.delay.gives_away() {
            return false;
        }
        let fit: Vec<u64> = self
            .successors(avoid)
            .filter(|&id| self.is_fit_to_lead(id, courier))
            .filter(|&id| courier.delay.is_outdone_by(self.follower_delays.of(id)))
            .collect();
        let Some(&first) = fit.first() else { return false };
        let turn = courier.delay.give_away();
        // Any other would only pass it on to the preferred leader.
        let successor = if self.rank_of(first) == Some(0) { first } else { fit[turn % fit.len()] };
        self.follower_delays.settled_ticks = 0;
        self.hand_over(successor);
        let (to, delay) = (ReplicaId(successor).node(), courier.delay.mean());
        courier.event(Event::GaveWay { shard: self.shard, to, delay });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::arrears::Arrears;
    use super::super::tests::{id, leader, with_courier};
    use super::*;
    use crate::contract::{CoreConfig, ReadMode};
    use crate::engine::lease::Lease;
    use crate::ids::{Nanos, Term};
    use crate::wal::tests::config;

    /// A leader whose followers, nodes 2 and 3, have all entries and these arrears.
    fn leader_of(arrears: [Arrears; 2]) -> Replica {
        let mut replica = leader();
        for (node, arrears) in (2..).zip(arrears) {
            let raft = &mut replica.raw.raft;
            let (term, last) = (raft.term, raft.raft_log.last_index());
            raft.mut_prs().get_mut(id(node).0).expect("a member").matched = last;
            let msg_type = MessageType::MsgHeartbeatResponse as i32;
            let (from, to, reject_hint) = (id(node).0, id(1).0, arrears as u64);
            let answer = Message { msg_type, from, to, term, reject_hint, ..Message::default() };
            assert!(replica.receive(NodeId(node), answer, bytes::Bytes::new()));
        }
        replica
    }

    /// Takes a hundred samples from the `first` on, each of which is 50 ms late.
    fn make_slow(delay: &mut Delay, first: u64) {
        (first..first + 100).for_each(|number| delay.sample(Nanos(number * 100_000_000), Nanos(0)));
    }

    /// At which tick a leader on a core that has long been slow gives way, and to whom.
    fn successor(replica: &mut Replica, avoid: &[NodeId]) -> Option<(u32, u64)> {
        let mut tick = None;
        with_courier(|courier| {
            make_slow(courier.delay, 0);
            tick = (1..=2 * SETTLING_TICKS).find(|_| replica.give_way(avoid, courier));
        });
        tick.zip(replica.raw.raft.lead_transferee)
    }

    #[test]
    fn a_shard_is_not_given_away_right_after_it_was_won_or_an_attempt_has_failed() {
        let mut replica = leader_of([Arrears::None; 2]);
        for _ in 0..2 {
            assert_eq!(successor(&mut replica, &[]), Some((SETTLING_TICKS, id(2).0)));
            replica.raw.raft.abort_leader_transfer();
        }
    }

    #[test]
    fn who_gives_way_reads_by_its_lease_no_longer() {
        let mut replica = leader_of([Arrears::None; 2]);
        let term = Term(replica.raw.raft.term);
        replica.lease = Lease::new(&CoreConfig { reads: ReadMode::Lease, ..config() });
        replica.lease.extend(term, Nanos(0));
        assert!(replica.lease.holds(term, Nanos(1)));
        assert!(successor(&mut replica, &[]).is_some());
        assert!(replica.lease.holds(term, Nanos(1)), "nobody has been told yet");
        for message in std::mem::take(&mut replica.raw.raft.msgs) {
            replica.note_departure(&message);
        }
        assert!(!replica.lease.holds(term, Nanos(1)));
    }

    #[test]
    fn a_term_without_a_lease_is_not_ended_while_a_member_catches_up_nor_twice_in_a_row() {
        let mut replica = leader_of([Arrears::None; 2]);
        let (term, last) = (Term(replica.raw.raft.term), replica.raw.raft.raft_log.last_index());
        replica.lease = Lease::new(&CoreConfig { reads: ReadMode::Lease, ..config() });
        replica.lease.forgo(term);
        (0..1_000).for_each(|_| replica.lease.tick());
        replica.lease.holds(term, Nanos(1));
        for (matched, successor) in [(0, None), (last, Some(id(2).0)), (last, None)] {
            let progress = replica.raw.raft.mut_prs().get_mut(id(3).0).expect("a member");
            progress.matched = matched;
            progress.become_snapshot(last);
            if matched == last {
                progress.become_replicate();
            }
            with_courier(|courier| replica.tick_preference(&[], false, courier));
            assert_eq!(replica.raw.raft.lead_transferee.take(), successor);
        }
    }

    #[test]
    fn a_new_office_begins_without_what_was_heard_in_the_last() {
        let mut replica = leader();
        let told = Told { by: NodeId(2), delay: Millis(50), lateness: Millis(0) };
        replica.follower_delays.told.push(told);
        replica.follower_delays.settled_ticks = SETTLING_TICKS;
        with_courier(|courier| replica.note_office(courier));
        let delays = &replica.follower_delays;
        assert_eq!((delays.of(id(2).0), delays.settled_ticks), (Millis(0), 0));
    }

    #[test]
    fn the_preferred_leader_comes_first_whoever_has_his_turn() {
        let mut replica = leader_of([Arrears::None; 2]);
        replica.nodes.rotate_left(1);
        replica.follower_delays.settled_ticks = SETTLING_TICKS;
        with_courier(|courier| {
            make_slow(courier.delay, 0);
            courier.delay.give_away();
            make_slow(courier.delay, 100);
            assert!(replica.give_way(&[], courier));
        });
        assert_eq!(replica.raw.raft.lead_transferee, Some(id(2).0));
    }

    #[test]
    fn it_is_given_to_nobody_who_is_late_or_about_to_stop() {
        let arrears = [Arrears::Late, Arrears::None];
        assert_eq!(successor(&mut leader_of(arrears), &[]), Some((SETTLING_TICKS, id(3).0)));
        assert_eq!(successor(&mut leader_of(arrears), &[NodeId(3)]), None);
    }
}
