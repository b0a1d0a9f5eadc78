//! What a replica keeps in memory of the entries that it has applied, for members that lack them.
//!
//! A member that needs an entry which its leader has cut away gets a snapshot of the whole shard,
//! and then needs what was written meanwhile. The larger the shard, the more that is, and the more
//! a snapshot costs that could have been spared. So the bounds grow with the store (ADR 45).
//! Snapshots travel one after the other. So a leader that sends one *borrows* what the other logs
//! of its core leave of their shares, up to the size of its store (ADR 52). A loan is not taken
//! back while it is needed: the logs of a core come to seven sixteenths of its stores at worst.
//!
//! A leader tells its followers from where on it keeps the log for somebody who is heard of, and
//! they do likewise, without loans: whoever leads next commits nothing before that member has
//! caught up. The index travels in `reject_hint`, for which appends and heartbeats have no other
//! use.
//!
//! Nothing here decides what is true: a log that is too short costs a snapshot, and no more.
//!
//! The hot path: [`Replica::note_lacked`] whenever a leader sends, and [`Replica::compact`] after
//! applying. Neither may do more than look at each member once.

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState};

use super::Replica;
use super::office::{ABSENT_TICKS_MIN, SILENT_TICKS_MAX};
use super::pacing::{HEADROOM_BYTES, MARGIN_BYTES};
use crate::ids::Index;

/// Log bytes kept although nobody is known to lack them. With many shards they are many times this.
const REST_BYTES: usize = 32 << 10;
/// The same where there is nobody to be served.
const REST_BYTES_ALONE: usize = 1 << 10;
/// Log bytes that may be kept for a member, however small the store is,
pub(super) const LACKED_BYTES: usize = 16 << 20;
/// and for one that is not heard of.
const LACKED_BYTES_ABSENT: usize = 1 << 20;
/// With a larger store, one for so many that it holds.
const STORE_SHARE: u64 = 4;
/// Entries that are kept at most: their list is copied when it grows.
pub(super) const LACKED_ENTRIES_MAX: u64 = 250_000;
/// Log bytes that are freed at once.
const CUT_BYTES_MAX: usize = 8 << 20;

/// What the leaders on a core may still borrow.
#[derive(Debug, Default)]
pub struct SpareLogBytes(usize);

impl SpareLogBytes {
    /// On a core whose stores have so many bytes, and whose logs have or have borrowed so many.
    pub fn of(store_bytes: u64, log_bytes: usize) -> Self {
        SpareLogBytes(((store_bytes / STORE_SHARE) as usize).saturating_sub(log_bytes))
    }
}

/// A log's part in those of its core, as of the last tick.
#[derive(Debug, Default)]
pub(super) struct LogShare {
    /// How long it may be thanks to a loan.
    lent_bytes: usize,
    /// That, or how long it was.
    counted_bytes: usize,
}

/// The last index that the members have who can be served from a leader's log.
#[derive(Clone, Copy, Debug)]
struct Holdings {
    by_all: Index,
    /// By those that are heard of.
    by_present: Index,
    /// Whether one lacks what is committed, and the one that lacks most is sent entries.
    is_slowest_fed: bool,
}

/// The last index that a member has or is about to have, if the log goes on from there.
pub(super) fn last_held(progress: &Progress, base: Index) -> Option<Index> {
    match progress.state {
        ProgressState::Snapshot => Some(Index(progress.pending_snapshot)).filter(|at| *at >= base),
        // After a snapshot or an election it has more than is known, and all is kept until it says.
        ProgressState::Probe | ProgressState::Replicate => {
            (progress.next_idx > base.0).then_some(Index(progress.matched))
        }
    }
}

fn is_from_leader(message: &Message) -> bool {
    matches!(message.msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat)
}

impl Replica {
    fn held_by_members(&self) -> Holdings {
        let (base, all) = (self.log.base(), Index(self.raw.raft.raft_log.committed));
        let mut held = Holdings { by_all: all, by_present: all, is_slowest_fed: false };
        for (&id, progress) in self.raw.raft.prs().iter().filter(|(id, _)| **id != self.me.0) {
            let Some(last) = last_held(progress, base) else { continue };
            let silent_ticks = || self.silence_of(id);
            if last < held.by_all {
                held.by_all = last;
                // One that is probed has refused a long message that overtook a short one, or has
                // a new link. Behind the log's base it has only a snapshot, if anything.
                held.is_slowest_fed = progress.state != ProgressState::Snapshot
                    && last >= base
                    && silent_ticks() <= SILENT_TICKS_MAX;
            }
            if progress.state != ProgressState::Probe || silent_ticks() < ABSENT_TICKS_MIN {
                held.by_present = held.by_present.min(last);
            }
        }
        held
    }

    /// A leader looks what it will tell its followers to keep.
    pub(super) fn note_lacked(&mut self) {
        self.lacked_from = Index(self.held_by_members().by_present.0 + 1);
    }

    /// Adds that to a message which is about to leave, if it is one that tells a commit index.
    pub(super) fn tell_lacked(&self, message: &mut Message) {
        if is_from_leader(message) {
            message.reject_hint = self.lacked_from.0;
        }
    }

    /// Takes it from a message that has come.
    pub(super) fn hear_lacked(&mut self, message: &Message) {
        if is_from_leader(message) && message.term >= self.raw.raft.term {
            self.lacked_from = Index(message.reject_hint);
        }
    }

    /// Once per tick: borrows what a snapshot may need, or gives back what its member has taken.
    /// Returns the bytes that its log counts for.
    pub fn share_log_bytes(&mut self, spare: &mut SpareLogBytes) -> usize {
        let store_bytes = || self.store.bytes() as usize;
        let wanted_bytes = match self.trips.is_empty() {
            true => 0,
            false if self.keeps_log_for_snapshot() => store_bytes(),
            // As much as pacing lets it grow.
            false => store_bytes().min(self.log.bytes() + HEADROOM_BYTES + MARGIN_BYTES),
        };
        let held_bytes = self.log_share.counted_bytes;
        let lent_bytes = wanted_bytes.min(held_bytes + spare.0);
        spare.0 -= lent_bytes.saturating_sub(held_bytes);
        self.log_share = LogShare { lent_bytes, counted_bytes: lent_bytes.max(self.log.bytes()) };
        self.log_share.counted_bytes
    }

    /// How long the log may be for members that are heard of.
    pub(super) fn kept_bytes_max(&self) -> usize {
        self.own_bytes_max().max(self.log_share.lent_bytes)
    }

    /// The same without a loan.
    fn own_bytes_max(&self) -> usize {
        ((self.store.bytes() / STORE_SHARE) as usize).max(LACKED_BYTES)
    }

    /// Whether the log has a loan without which pacing could let it become too long, and this
    /// member lacks most of it.
    pub(super) fn needs_loan_for(&self, id: u64) -> bool {
        let own_bytes = self.own_bytes_max();
        let is_slowest = |member: &Progress| member.matched <= self.held_by_members().by_all.0;
        self.log_share.lent_bytes > own_bytes
            && self.log.bytes() + HEADROOM_BYTES + MARGIN_BYTES > own_bytes
            && self.raw.raft.prs().get(id).is_some_and(is_slowest)
    }

    /// Cuts away what nobody lacks, and what is too much to be kept for those who do.
    pub(super) fn compact(&mut self) {
        if self.is_compact() {
            return;
        }
        let (rest_bytes, before_bytes) = (self.rest_bytes(), self.log.bytes());
        let held = match self.leads() {
            true => self.held_by_members(),
            false => {
                // Leaders of earlier versions say zero.
                let last = self.lacked_from.0.checked_sub(1).map_or(self.applied.0, Index);
                Holdings { by_all: last, by_present: last, is_slowest_fed: false }
            }
        };
        let share_bytes = (self.store.bytes() / STORE_SHARE) as usize;
        let kept_bytes_max = self.kept_bytes_max();
        let too_old = Index(self.applied.0.0.saturating_sub(LACKED_ENTRIES_MAX));
        for (needed, keep_bytes) in [
            (held.by_all.max(too_old), rest_bytes),
            (held.by_present, share_bytes.max(LACKED_BYTES_ABSENT)),
            (self.applied.0, kept_bytes_max),
        ] {
            self.log.compact(needed, keep_bytes.max(before_bytes.saturating_sub(CUT_BYTES_MAX)));
        }
        match held.is_slowest_fed {
            true => self.pacing.follow(before_bytes, self.log.bytes(), kept_bytes_max),
            false => self.pacing.lift(),
        }
        self.pacing.rationed_bytes = self.rationed_bytes();
    }

    /// Whether the log is too short to be cut.
    pub(super) fn is_compact(&self) -> bool {
        self.log.bytes() <= 2 * self.rest_bytes()
    }

    fn rest_bytes(&self) -> usize {
        let is_alone = self.raw.raft.prs().iter().len() <= 1;
        if is_alone { REST_BYTES_ALONE } else { REST_BYTES }
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::super::tests::{id, member};
    use super::*;

    #[test]
    fn a_loan_is_not_kept_for_a_member_that_has_caught_up_while_another_lags() {
        let mut leader = member();
        leader.raw.raft.become_candidate();
        leader.raw.raft.become_leader();
        let data = vec![7; LACKED_BYTES];
        leader.log.append(&mut [Entry { index: 2, term: 2, data, ..Entry::default() }]);
        leader.raw.raft.raft_log.committed = 2;
        leader.log_share.lent_bytes = 2 * LACKED_BYTES;
        for (node, matched) in [(2, 2), (3, 1)] {
            leader.raw.raft.mut_prs().get_mut(id(node).0).expect("a member").matched = matched;
        }
        assert_eq!([2, 3].map(|node| leader.needs_loan_for(id(node).0)), [false, true]);
    }
}
