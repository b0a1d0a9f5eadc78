//! Followers for which a tick is nothing but a count.
//!
//! Two of three replicas follow, and most shards have nothing to do most of the time. To visit one
//! costs far more than its tick does, since it has left the processor's caches. So a follower that
//! ends a turn with nothing under way says how many ticks it can do without ([`Calm`]). Its home
//! counts those, and hands them in before anything else reaches the replica (ADR 58). Heartbeats
//! go on, and each is answered by raft-rs as ever.
//!
//! Invariants:
//! - A replica that is handed its ticks is as if it had been there for each. It votes and campaigns
//!   no earlier, which a [lease](crate::engine::lease) rests on, and no later.
//! - It does without a bounded number of ticks in a row. What [`Replica::is_calm`] forgets to ask
//!   about comes late by that much, and not never; the simulator notices it (`tests/sim/calm.rs`).

use super::Replica;
use super::touching::TOUCHES_PER_TICK;

/// What a core knows of a calm follower without a look at it.
#[derive(Clone, Copy, Debug)]
pub struct Calm {
    /// What its store holds, in accounted bytes.
    pub store_bytes: u64,
    /// What its log counts for.
    pub log_bytes: usize,
    skipped_ticks: u32,
    skipped_ticks_max: u32,
}

impl Calm {
    /// Counts a tick in the replica's place, if it can do without. Returns whether it can.
    pub fn skip_tick(&mut self) -> bool {
        let may_skip = self.skipped_ticks < self.skipped_ticks_max;
        self.skipped_ticks += u32::from(may_skip);
        may_skip
    }
}

impl Replica {
    /// Whether it can do without the next ticks, as long as nothing else reaches it: without
    /// `ticks_max` in a row at most.
    #[inline]
    pub fn calm(&self, ticks_max: u32) -> Option<Calm> {
        // This is all that a turn of a shard with writes pays.
        if self.last_at_ticks[0] != self.applied.0 || !self.is_calm() {
            return None;
        }
        // No election timeout is shorter, and the tick that ends one has to be seen.
        let elapsed = self.raw.raft.election_elapsed;
        let before_timeout = self.election_ticks.saturating_sub(elapsed + 1) as u32;
        Some(Calm {
            store_bytes: self.store.bytes(),
            log_bytes: self.log.bytes(),
            skipped_ticks: 0,
            skipped_ticks_max: before_timeout.min(ticks_max - self.skipped_ticks),
        })
    }

    /// Whether nothing waits that [`tick`](Self::tick), or the turn behind it, would see to.
    fn is_calm(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_level = self.log.last() == self.applied.0
            && log.committed == self.applied.0.0
            && self.arrears.is_level(self.applied.0)
            && self.unpersisted == 0;
        let has_left_office = self.gathered.is_empty()
            && self.proposed.is_empty()
            && self.doubtful.is_empty()
            && self.reads.is_empty()
            && self.claims.is_idle()
            && self.trips.is_empty()
            && self.long_messages.is_empty()
            && !self.comparison.is_under_way()
            && !self.quarantine.is_asked();
        is_level
            && has_left_office
            && self.follows().is_some()
            && self.muted_ticks == 0
            && self.follower_reads.way.is_free()
            && self.snapshot_use.is_none()
            && self.follower_reads.is_empty()
            && self.is_compact()
            && self.store.touches_waiting() == 0
            && !self.store.has_memory_to_free()
            && !self.store.may_be_sparse()
    }

    /// Takes the ticks that were counted in its place.
    #[cold]
    pub fn end_calm(&mut self, calm: Calm) {
        self.skipped_ticks += calm.skipped_ticks;
        self.raw.raft.election_elapsed += calm.skipped_ticks as usize;
        (0..calm.skipped_ticks).for_each(|_| self.count_tick());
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
    use super::super::arrears::ArrearsLimit;
    use super::super::tests::{id, journal_in_memory, member, now, with_courier};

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
        assert!(replica.is_calm());
        replica.follower_reads.way.tick(true);
        assert!(!replica.is_calm());
    }
}
