//! When a replica can do without ticks and heartbeats, and how it takes those that it has missed.
//!
//! What stands in for it meanwhile, and what that promises, is in [`crate::engine::calm`]. The last
//! message of each partner goes through raft-rs as any other, so only the counting is done twice.

use bytes::Bytes;

use super::touching::TOUCHES_PER_TICK;
use super::{Replica, SILENT_TICKS_MAX, heartbeat_ticks};
use crate::engine::calm::{Calm, PARTNERS_MAX, Part, Partner};
use crate::engine::outbox::Outbox;
use crate::ids::{Index, ReplicaId, Term};

impl Replica {
    /// Whether it can do without the next ticks, as long as nothing but the usual heartbeats reach
    /// it: without `ticks_max` in a row at most.
    #[inline]
    pub fn may_be_calm(&self, ticks_max: u32) -> bool {
        // The first two are all that a turn of a shard with writes or reads pays.
        self.last_at_ticks[0] == self.applied.0
            && (!self.leads() || self.lease.is_idle())
            && self.skipped_ticks < ticks_max
            && self.has_nothing_under_way()
            && if self.leads() { self.leads_calmly() } else { self.follows_calmly() }
    }

    /// What stands in for one that [may be calm](Self::may_be_calm).
    #[cold]
    pub fn calm(&self, ticks_max: u32, outbox: &Outbox) -> Calm {
        let raft = &self.raw.raft;
        let elapsed_ticks = raft.election_elapsed as u32;
        // No election timeout is shorter, and the tick that ends one has to be seen.
        let before_timeout = self.election_ticks as u32 - 1;
        let mut calm = Calm {
            store_bytes: self.store.bytes(),
            log_bytes: self.log.bytes(),
            me: self.me,
            term: Term(raft.term),
            commit: self.applied.0,
            lacked_from: self.lacked_from,
            part: Part::Follower {
                answers_plainly: !self.has_links_to_tell(outbox, raft.leader_id),
            },
            partners: [Some(Partner::new(ReplicaId(raft.leader_id), elapsed_ticks)), None],
            silent_ticks_max: before_timeout,
            skipped_ticks: 0,
            skipped_ticks_max: ticks_max - self.skipped_ticks,
            owes: false,
        };
        if self.leads() {
            calm.part = Part::Leader {
                heartbeat_ticks: heartbeat_ticks(self.election_ticks) as u32,
                elapsed_ticks: raft.heartbeat_elapsed() as u32,
                until: self.time_needs_nothing_until(),
            };
            let mut followers = raft.prs().iter().filter(|(id, _)| **id != self.me.0);
            calm.partners = std::array::from_fn(|_| {
                let (&id, _) = followers.next()?;
                Some(Partner::new(ReplicaId(id), self.silence_of(id)))
            });
            calm.lacked_from = Index(calm.commit.0 + 1);
            calm.silent_ticks_max = SILENT_TICKS_MAX;
            // Once in an election timeout raft-rs counts who has answered.
            let before_count = before_timeout.saturating_sub(elapsed_ticks);
            let before_duty = before_count.min(self.comparison.ticks_before_next());
            calm.skipped_ticks_max = calm.skipped_ticks_max.min(before_duty);
        }
        calm
    }

    /// Whether nothing waits that [`tick`](Self::tick), or the turn behind it, would see to in
    /// either role.
    fn has_nothing_under_way(&self) -> bool {
        let is_level = self.log.last() == self.applied.0
            && self.raw.raft.raft_log.committed == self.applied.0.0
            && self.arrears.is_level(self.applied.0)
            && self.unpersisted == 0
            && !self.has_ready();
        let is_unasked = self.gathered.is_empty()
            && self.proposed.is_empty()
            && self.doubtful.is_empty()
            && self.reads.is_empty()
            && self.questions.is_empty()
            && self.claims.is_idle()
            && self.trips.is_empty()
            && self.long_messages.is_empty()
            && !self.comparison.is_under_way()
            && !self.quarantine.is_asked();
        is_level
            && is_unasked
            && self.muted_ticks == 0
            && self.follower_reads.way.is_free()
            && self.snapshot_use.is_none()
            && self.follower_reads.is_empty()
            && self.is_compact()
            && !self.store.has_memory_to_free()
            && !self.store.may_be_sparse()
    }

    fn follows_calmly(&self) -> bool {
        self.follows().is_some() && self.store.touches_waiting() == 0
    }

    /// Whether it is the preferred leader of a whole shard, whose members lack nothing and have
    /// told of no trouble.
    fn leads_calmly(&self) -> bool {
        let raft = &self.raw.raft;
        let is_settled = self.rank == 0 && raft.lead_transferee.is_none() && !self.is_quarantined();
        let lacks_nothing = |(&id, progress): (&u64, &raft::Progress)| {
            progress.matched == self.applied.0.0
                && self.applies_in_time(id)
                && (id == self.me.0 || self.silence_of(id) <= SILENT_TICKS_MAX)
        };
        let is_whole = || {
            let conf = self.log.conf_state();
            (conf.voters.len(), conf.learners.len()) == (self.replication, 0)
                && self.replication <= PARTNERS_MAX + 1
                && self.joins.is_empty()
                && raft.prs().iter().all(lacks_nothing)
                && !self.has_news_of_members_in_step()
        };
        let wants_entry = self.stamp_wanted
            || self.removal_wanted
            || self.store.touches_waiting() > 0 && self.store.is_nearly_full();
        is_settled
            && !wants_entry
            && raft.pending_read_count() == 0
            && self.pacing.has_forgiven()
            && self.follower_links.is_blank()
            && !self.follower_delays.has_lateness()
            && is_whole()
    }

    /// Takes what has happened in its place. What was owed and not sent is left to its turn.
    pub fn end_calm(&mut self, calm: &Calm) {
        self.skipped_ticks += calm.skipped_ticks;
        for _ in 0..calm.skipped_ticks {
            self.count_tick();
            if calm.leads() {
                self.follower_delays.count_tick();
            }
        }
        // Only a tick of raft-rs moves its count towards the next heartbeat.
        let odd_ticks = match calm.part {
            Part::Leader { heartbeat_ticks, .. } => calm.skipped_ticks % heartbeat_ticks,
            Part::Follower { .. } => 0,
        };
        self.raw.raft.election_elapsed += (calm.skipped_ticks - odd_ticks) as usize;
        (0..odd_ticks).for_each(|_| _ = self.raw.tick());
        for partner in calm.partners.iter().flatten().filter(|partner| partner.is_heard) {
            self.receive(partner.id.node(), calm.message_of(partner), Bytes::new());
            if let Some(rank) = self.rank_of(partner.id.0) {
                self.silent_ticks[rank] = partner.silent_ticks;
            }
            if !calm.leads() {
                self.raw.raft.election_elapsed = partner.silent_ticks as usize;
            }
        }
        if calm.leads() || !calm.owes {
            self.raw.raft.msgs.clear();
        }
        if calm.leads() && calm.owes {
            self.raw.ping();
        }
    }

    /// What of a tick is a mere count, whether the replica is there for it or not.
    pub(super) fn count_tick(&mut self) {
        self.lease.tick();
        self.backlog.tick();
        self.comparison.count_tick();
        self.touch_allowance = TOUCHES_PER_TICK;
        for ticks in &mut self.silent_ticks {
            *ticks = ticks.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Message, MessageType};

    use super::super::arrears::ArrearsLimit;
    use super::super::tests::{id, journal_in_memory, leader, member, now, with_courier};
    use super::*;
    use crate::contract::Finding;
    use crate::engine::frames::Question;
    use crate::ids::{Address, CoreIndex, Nanos, NodeId};

    /// A node answers a heartbeat, or whatever `change` makes of that.
    fn hear(replica: &mut Replica, node: u16, change: impl FnOnce(&mut Message)) {
        let (msg_type, term) = (MessageType::MsgHeartbeatResponse as i32, replica.raw.raft.term);
        let (from, to) = (id(node).0, id(1).0);
        let mut answer = Message { msg_type, from, to, term, ..Message::default() };
        change(&mut answer);
        assert!(replica.receive(NodeId(node), answer, Bytes::new()));
    }

    /// A leader whose followers have had everything for some seconds.
    fn idle_leader() -> Replica {
        let (mut replica, mut journal) = (leader(), journal_in_memory());
        for _ in 0..100 {
            replica.tick_arrears(ArrearsLimit::default());
            with_courier(|courier| {
                courier.work.begin_turn(&mut Vec::new());
                replica.tick(now(), &[], courier);
                replica.end_turn(now(), &mut journal, courier);
            });
            let (msg_type, index) = (MessageType::MsgAppendResponse as i32, replica.log.last().0);
            for node in [2, 3] {
                hear(&mut replica, node, |it| (it.msg_type, it.index) = (msg_type, index));
            }
        }
        // No follower tells a digest here, so that comparisons would begin anew for ever.
        replica.comparison = Default::default();
        replica
    }

    #[test]
    fn a_leader_that_was_calm_has_counted_what_one_has_that_was_there() {
        for ticks in 1..=2 {
            let (mut absent, mut present) = (idle_leader(), idle_leader());
            for replica in [&mut absent, &mut present] {
                replica.raw.raft.election_elapsed = 0;
            }
            with_courier(|courier| {
                let mut calm = absent.calm(10, courier.outbox);
                for _ in 0..ticks {
                    assert!(calm.skip_tick(Nanos(1)));
                    present.tick(now(), &[], courier);
                }
                absent.end_calm(&calm);
            });
            let [absent, present] = [absent, present].map(|it| {
                let raft = &it.raw.raft;
                let of_raft = (raft.election_elapsed, raft.heartbeat_elapsed(), raft.msgs.len());
                format!("{:?}", (of_raft, it.follower_delays, it.silent_ticks, it.lease))
            });
            assert_eq!(absent, present);
        }
    }

    /// Seeds of the simulator seldom have just one of these on a shard that is idle.
    #[test]
    fn a_leader_is_not_calm_while_its_tick_has_anything_to_see_to() {
        type Cause = fn(&mut Replica);
        let troubles: [(&str, Cause); 14] = [
            ("a follower lacks an entry", |it| {
                it.raw.raft.mut_prs().get_mut(id(3).0).expect("a member").matched -= 1;
            }),
            ("a follower is late", |it| hear(it, 3, |answer| answer.reject_hint = 1)),
            ("a follower lacks a link", |it| hear(it, 3, |answer| answer.priority = 5)),
            ("a follower is starved", |it| {
                hear(it, 3, |answer| (answer.log_term, answer.index) = (90, 90));
            }),
            ("a node wants in", |it| it.note_join(NodeId(3), ReplicaId::new(NodeId(3), 2))),
            ("the voters are not those of the layout", |it| it.replication -= 1),
            ("a follower was starved", |it| {
                hear(it, 3, |answer| (answer.log_term, answer.index) = (90, 90));
                with_courier(|courier| it.tick_pacing(Nanos(1), courier));
                hear(it, 3, |_| ());
            }),
            ("a follower asks", |it| {
                let from = Address { node: NodeId(3), core: CoreIndex(0) };
                it.take_question(from, Question { asker: id(3), attempt: 1 });
            }),
            ("it hands over", |it| it.raw.raft.lead_transferee = Some(id(2).0)),
            ("it is damaged", |it| {
                with_courier(|courier| _ = it.quarantine(Nanos(1), Finding::Damage, courier));
            }),
            ("a round is unanswered", |it| {
                it.raw.read_index(vec![1]);
                it.raw.raft.msgs.clear();
            }),
            ("a message waits", |it| it.raw.ping()),
            ("a stamp is wanted", |it| it.stamp_wanted = true),
            ("more is to be removed", |it| it.removal_wanted = true),
        ];
        for (trouble, cause) in troubles {
            let mut replica = idle_leader();
            assert!(replica.may_be_calm(10));
            cause(&mut replica);
            assert!(!replica.may_be_calm(10), "{trouble}");
        }
    }

    #[test]
    fn ticks_do_not_pass_a_follower_by_that_counts_them_for_its_way() {
        let mut replica = member();
        for _ in 0..100 {
            replica.raw.raft.become_follower(1, id(2).0);
            replica.tick_arrears(ArrearsLimit::of(0, 1 << 20, 0, 1));
            with_courier(|courier| {
                replica.tick(now(), &[], courier);
                replica.end_turn(now(), &mut journal_in_memory(), courier);
            });
        }
        assert!(replica.may_be_calm(10));
        replica.follower_reads.way.tick(true);
        assert!(!replica.may_be_calm(10));
    }
}
