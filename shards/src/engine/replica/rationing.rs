//! Writes are rationed while a snapshot travels, if the one before came too late.
//!
//! A member that is sent a snapshot needs all that is written until it has stored it. If that is
//! more than can be [kept](super::retention), it needs the next snapshot, and under clients who
//! write as fast as they are answered it does so for ever. The first *trip* has shown how long one
//! takes, though. So during the next the log may grow at an even pace, which brings it to its
//! bound a little later than that. Hypervisors slow a guest down likewise when its live migration
//! does not converge (ADR 52).
//!
//! This only says how long the log may be. Who waits for that, and when the waiting pauses, is the
//! business of [pacing](super::pacing). Behind a pause, what room is left is spread over the rest.
//!
//! Invariant: a member has one trip at most, and none once it keeps up without a loan.

use super::Replica;
use super::pacing::{DUE_BYTES_PER_TICK, HEADROOM_BYTES, MARGIN_BYTES};
use super::retention::LACKED_ENTRIES_MAX;
use crate::ids::{Index, ReplicaId, Term};

/// A trip may take longer than the one before by one part in so many,
const SLACK_PARTS: u64 = 4;
/// and by so many ticks.
const SLACK_TICKS: u64 = 2;
/// Entries that may be written in a burst,
const HEADROOM_ENTRIES: u64 = 10_000;
/// and in a trip. Those that are under way come on top.
const TRIP_ENTRIES_MAX: u64 = LACKED_ENTRIES_MAX / 5 * 4;

/// How long a store of so many bytes took until the member said that it has it.
#[derive(Clone, Copy, Debug)]
struct Timing {
    store_bytes: u64,
    ticks: u64,
}

impl Timing {
    /// The ticks that a store of so many bytes is given. `None` for a member that takes too little
    /// to be waited for.
    fn allows(self, store_bytes: u64) -> Option<u64> {
        let known_bytes = self.store_bytes.max(1);
        let ticks = self.ticks.saturating_mul(store_bytes.max(known_bytes)) / known_bytes;
        (self.store_bytes >= self.ticks * DUE_BYTES_PER_TICK as u64)
            .then_some(ticks + ticks / SLACK_PARTS + SLACK_TICKS)
    }
}

/// How far the log may grow until the next tick.
#[derive(Clone, Copy, Debug)]
struct Ration {
    log_bytes: u64,
    /// Behind the snapshot.
    entries: u64,
}

/// A snapshot that a member has not stored yet.
#[derive(Clone, Copy, Debug)]
struct UnderWay {
    index: Index,
    so_far: Timing,
    /// The ticks over which the log is spread, if it is rationed.
    allowed_ticks: Option<u64>,
    ration: Option<Ration>,
}

/// What a leader knows of the snapshots for a member that has not caught up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trip {
    to: ReplicaId,
    term: Term,
    under_way: Option<UnderWay>,
    /// Of the last one that was stored.
    last: Option<Timing>,
    /// Whether writes were rationed to the end of the last one, stored or not.
    was_rationed: bool,
}

/// The next limit for something that is to reach its `bound` in so many ticks. Of what was not used
/// of the last limit, no more than the `headroom` can be used at once.
fn raised(limit: Option<u64>, used: u64, headroom: u64, bound: u64, ticks_left: u64) -> u64 {
    let from = limit.unwrap_or(u64::MAX).min(used + headroom).min(bound);
    from + (bound - from) / ticks_left.max(1)
}

impl Replica {
    /// Notes that a snapshot of the store as it is sets out for a member.
    pub fn note_snapshot_sent(&mut self, to: ReplicaId) {
        self.note_arrivals();
        let known = self.trips.extract_if(.., |trip| trip.to == to).next();
        let last = known.and_then(|trip| trip.last);
        // Writes that have waited in vain, however briefly, do so ever more seldom.
        if known.is_some_and(|trip| trip.was_rationed) && !self.pacing.is_paused() {
            self.pacing.pause();
        }
        let store_bytes = self.store.bytes();
        let under_way = Some(UnderWay {
            index: self.applied.0,
            so_far: Timing { store_bytes, ticks: 0 },
            allowed_ticks: last.and_then(|last| last.allows(store_bytes)),
            ration: None,
        });
        let term = Term(self.raw.raft.term);
        self.trips.push(Trip { to, term, under_way, last, was_rationed: false });
    }

    /// Notes that the snapshot for a member will not arrive.
    pub(super) fn note_snapshot_lost(&mut self, to: ReplicaId) {
        // It may be the next one, which could not set out.
        self.note_arrivals();
        for trip in self.trips.iter_mut().filter(|trip| trip.to == to) {
            trip.was_rationed |= trip.under_way.take().is_some_and(|lost| lost.ration.is_some());
        }
    }

    fn note_arrivals(&mut self) {
        for trip in &mut self.trips {
            let matched = self.raw.raft.prs().get(trip.to.0).map_or(0, |member| member.matched);
            if let Some(stored) = trip.under_way.take_if(|sent| sent.index.0 <= matched) {
                (trip.last, trip.was_rationed) = (Some(stored.so_far), stored.ration.is_some());
            }
        }
    }

    /// Counts a tick for the snapshots under way, and forgets members that need no more of them.
    pub(super) fn tick_trips(&mut self) {
        if self.trips.is_empty() {
            return;
        }
        self.note_arrivals();
        let office = self.leads().then_some(Term(self.raw.raft.term));
        let mut trips = std::mem::take(&mut self.trips);
        // Who is not heard of may come back on another machine, or behind another link.
        trips.retain(|trip| {
            let is_member = self.raw.raft.prs().get(trip.to.0).is_some();
            let is_there = Some(trip.term) == office && is_member && self.is_heard(trip.to.0);
            // Who keeps up lacks nothing that is old, but what is new may be much.
            let lacks_much = || !self.keeps_up(trip.to.0) || self.needs_loan_for(trip.to.0);
            is_there && (trip.under_way.is_some() || lacks_much())
        });
        for under_way in trips.iter_mut().filter_map(|trip| trip.under_way.as_mut()) {
            under_way.ration = self.next_ration(under_way);
            under_way.so_far.ticks += 1;
        }
        self.trips = trips;
        self.pacing.rationed_bytes = self.rationed_bytes();
    }

    fn next_ration(&self, under_way: &UnderWay) -> Option<Ration> {
        let UnderWay { index, so_far, allowed_ticks, ration } = *under_way;
        let is_of_use = index >= self.log.base() && !self.pacing.is_paused();
        let ticks_left = allowed_ticks.filter(|_| is_of_use)?.saturating_sub(so_far.ticks);
        let (bytes, entries) = (self.log.bytes() as u64, self.log.last().0.saturating_sub(index.0));
        let (headroom, bound) = (HEADROOM_BYTES as u64, self.kept_bytes_max() - MARGIN_BYTES);
        let (last_bytes, last_entries) = ration.map(|last| (last.log_bytes, last.entries)).unzip();
        Some(Ration {
            log_bytes: raised(last_bytes, bytes, headroom, bound as u64, ticks_left),
            entries: raised(last_entries, entries, HEADROOM_ENTRIES, TRIP_ENTRIES_MAX, ticks_left),
        })
    }

    /// Whether a snapshot is under way from which the log goes on.
    pub(super) fn keeps_log_for_snapshot(&self) -> bool {
        let mut under_way = self.trips.iter().filter_map(|trip| trip.under_way);
        under_way.any(|under_way| under_way.index >= self.log.base())
    }

    /// How long the log may be for the sake of snapshots.
    #[inline]
    pub(super) fn rationed_bytes(&self) -> usize {
        let rationed = self.trips.iter().filter_map(|trip| {
            let UnderWay { index, ration, .. } = trip.under_way?;
            let Ration { log_bytes, entries } = ration.filter(|_| !self.pacing.is_paused())?;
            Some(match self.log.last().0 >= index.0 + entries {
                true => self.log.bytes(),
                false => log_bytes as usize,
            })
        });
        rationed.min().unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_spread_evenly_over_the_ticks_that_are_left_and_ends_at_the_bound() {
        let mut limit = None;
        for (ticks_left, expected) in [(4, 340), (3, 560), (2, 780), (1, 1_000), (0, 1_000)] {
            limit = Some(raised(limit, limit.unwrap_or(100), 20, 1_000, ticks_left));
            assert_eq!(limit, Some(expected));
        }
        assert_eq!(raised(None, 2_000, 20, 1_000, 4), 1_000);
    }

    #[test]
    fn what_was_written_beyond_a_limit_is_owed_and_what_was_left_of_it_is_spread_anew() {
        assert_eq!(raised(Some(200), 500, 20, 1_000, 4), 400);
        assert_eq!(raised(Some(600), 180, 20, 1_000, 4), 400);
    }

    #[test]
    fn a_store_that_has_grown_is_given_more_time_and_a_slow_member_none() {
        let last = Timing { store_bytes: 100 << 20, ticks: 40 };
        let allowed = [50, 100, 200].map(|mebibytes| last.allows(mebibytes << 20));
        assert_eq!(allowed, [Some(52), Some(52), Some(102)]);
        assert_eq!(Timing { ticks: 400, ..last }.allows(100 << 20), None);
    }
}
