//! A leader waits a little for a follower that the majority does not need.
//!
//! Clients who write as fast as they are answered go at the pace of the majority. Whoever is a
//! little slower falls ever further behind, until it needs a snapshot, which makes it slower still.
//! So the log has a *ceiling* below what is [kept](super::retention) for a follower, and commands
//! are not proposed while it is reached. For a follower that is further behind, the ceiling begins
//! where the log is, and comes down by a part of what that follower takes. CockroachDB's quota pool
//! for proposals has the same purpose, and waits for as long as a follower is alive.
//!
//! Here a follower is *left behind* as soon as it costs much: when a write has become too old for
//! it, or when it takes too little. Nobody waits for it then, for a time that doubles until it has
//! caught up or the leader takes office anew (ADR 45).
//!
//! What never waits here: reads, unless they follow a write of their connection, and entries
//! without commands. Nobody waits for a member that is silent, or says that it is
//! [starved](crate::engine::delay) of processor time, or for its first snapshot. During a further
//! one the log is [rationed](super::rationing).
//!
//! Invariant: while commands are held, each tick looks whether that has to end.

use super::retention::{LACKED_BYTES, last_held};
use super::{Courier, PROPOSED_BYTES_MAX, Replica};
use crate::contract::Event;
use crate::ids::{Nanos, ReplicaId};

/// The lowest ceiling (12 MiB).
const CEILING_BYTES_MIN: usize = LACKED_BYTES / 4 * 3;
/// How far a higher one is above the log at most: bursts do not wait for a follower that gains.
pub(super) const HEADROOM_BYTES: usize = 4 << 20;
/// How far it is below what can be kept at least: the entry that reaches it may be long.
pub(super) const MARGIN_BYTES: usize = 2 << 20;
/// Of so many bytes that a follower takes, one lowers the ceiling and the others make room.
const GAIN_PARTS: usize = 4;
/// How old a write may get for a follower, at most, and the part of its time that this may be. It
/// is less than what a [window](crate::engine::admission) lets queue, so that nothing is refused.
const WAIT_MAX: Nanos = Nanos(200_000_000);
const DEADLINE_PARTS: u64 = 10;
/// What a follower has to take for each tick at which it is waited for (8 MiB in a second),
pub(super) const DUE_BYTES_PER_TICK: usize = 400 << 10;
/// and for how many ticks it may owe that.
const OWED_TICKS_MAX: usize = 4;
/// Ticks for which nobody is waited for, the first time and at most (1 s and 64 s).
const PAUSE_TICKS_MIN: u32 = 20;
const PAUSE_TICKS_MAX: u32 = 64 * PAUSE_TICKS_MIN;

/// See the module's description.
#[derive(Debug)]
pub(super) struct Pacing {
    /// `usize::MAX` while nobody is waited for.
    ceiling_bytes: usize,
    /// The same for the sake of a snapshot.
    pub rationed_bytes: usize,
    owed_bytes: usize,
    pause_ticks: u32,
    next_pause_ticks: u32,
    /// A write that has so little of its time left has waited enough.
    left_min: Nanos,
}

impl Pacing {
    /// For requests that have so much time.
    pub fn new(request_deadline: Nanos) -> Self {
        let wait_max = WAIT_MAX.0.min(request_deadline.0 / DEADLINE_PARTS);
        Pacing {
            ceiling_bytes: usize::MAX,
            rationed_bytes: usize::MAX,
            owed_bytes: 0,
            pause_ticks: 0,
            next_pause_ticks: PAUSE_TICKS_MIN,
            left_min: Nanos(request_deadline.0 - wait_max),
        }
    }

    /// Whether it is as if no follower had ever been left behind.
    pub fn has_forgiven(&self) -> bool {
        (self.pause_ticks, self.next_pause_ticks) == (0, PAUSE_TICKS_MIN)
    }

    /// Whether a follower was left behind a short time ago.
    pub fn is_paused(&self) -> bool {
        self.pause_ticks > 0
    }

    /// Notes that there is nobody to be waited for.
    #[inline]
    pub fn lift(&mut self) {
        (self.ceiling_bytes, self.owed_bytes) = (usize::MAX, 0);
    }

    /// Notes that the log was cut as far as a follower lets it, for whom so much may be kept.
    #[inline]
    pub fn follow(&mut self, before_bytes: usize, log_bytes: usize, kept_bytes_max: usize) {
        if self.is_paused() {
            return;
        }
        let taken_bytes = before_bytes - log_bytes;
        self.owed_bytes = self.owed_bytes.saturating_sub(taken_bytes);
        let lowered = self.ceiling_bytes.saturating_sub(taken_bytes / GAIN_PARTS);
        let highest = (log_bytes + HEADROOM_BYTES).min(kept_bytes_max - MARGIN_BYTES);
        self.ceiling_bytes = lowered.min(highest).max(CEILING_BYTES_MIN);
    }

    /// Counts a tick at which a write is held that has so much time `left`. Returns whether the
    /// follower is left behind.
    fn tick_held(&mut self, left: Nanos) -> bool {
        self.owed_bytes += DUE_BYTES_PER_TICK;
        if left > self.left_min && self.owed_bytes <= OWED_TICKS_MAX * DUE_BYTES_PER_TICK {
            return false;
        }
        self.pause();
        true
    }

    /// Forgets that anybody was left behind.
    pub fn forgive(&mut self) {
        (self.pause_ticks, self.next_pause_ticks) = (0, PAUSE_TICKS_MIN);
    }

    /// Has nobody waited for, twice as long as the last time.
    pub fn pause(&mut self) {
        self.pause_for(self.next_pause_ticks);
        self.next_pause_ticks = PAUSE_TICKS_MAX.min(2 * self.pause_ticks);
    }

    fn pause_for(&mut self, ticks: u32) {
        self.lift();
        (self.rationed_bytes, self.pause_ticks) = (usize::MAX, ticks);
    }
}

impl Replica {
    /// Whether commands have to wait for a follower.
    #[inline]
    pub(super) fn is_paced(&self) -> bool {
        self.unpaced_bytes() == 0
    }

    /// How much may be added to the log before they have to.
    #[inline]
    pub(super) fn unpaced_bytes(&self) -> usize {
        self.pacing.ceiling_bytes.min(self.pacing.rationed_bytes).saturating_sub(self.log.bytes())
    }

    /// A leader looks whether it has waited enough, and whether all have caught up.
    pub(super) fn tick_pacing(&mut self, now: Nanos, courier: &mut Courier<'_>) {
        self.pacing.pause_ticks = self.pacing.pause_ticks.saturating_sub(1);
        let members = || self.raw.raft.prs().iter();
        if self.pacing.next_pause_ticks > PAUSE_TICKS_MIN
            && self.log.bytes() < HEADROOM_BYTES
            && members().all(|(&id, _)| id == self.me.0 || self.keeps_up(id))
        {
            self.pacing.forgive();
        }
        // The other follower is needed for a majority then, and so is waited for anyway.
        if self.follower_delays.is_any_starved(courier.delay) {
            self.pacing.pause_for(self.pacing.pause_ticks.max(PAUSE_TICKS_MIN));
        }
        // A ration has just been raised, and may be too little all the same.
        let is_rationed = self.log.bytes() + self.gathered_bytes >= self.pacing.rationed_bytes;
        // With so much under way it is the majority that is waited for.
        if !(is_rationed || self.is_paced()) || self.proposed_bytes >= PROPOSED_BYTES_MAX {
            return;
        }
        let deadline = self.gathered.iter().map(|gathered| gathered.waiting.earliest()).min();
        if let Some(deadline) = deadline
            && self.pacing.tick_held(Nanos(deadline.0.saturating_sub(now.0)))
        {
            let followers = members().filter(|(id, _)| **id != self.me.0);
            let served = followers
                .filter_map(|(&id, progress)| Some((last_held(progress, self.log.base())?, id)));
            if let Some((_, id)) = served.min() {
                courier.event(Event::LeftBehind(self.shard, ReplicaId(id).node()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Nanos = Nanos(2_000_000_000);

    #[test]
    fn the_ceiling_is_reached_before_the_log_is_cut_past_a_follower() {
        for kept_bytes_max in [LACKED_BYTES, 10 * LACKED_BYTES] {
            let mut pacing = Pacing::new(DEADLINE);
            pacing.follow(kept_bytes_max - 1, kept_bytes_max - 1, kept_bytes_max);
            assert!(pacing.ceiling_bytes + (1 << 20) < kept_bytes_max);
        }
    }

    #[test]
    fn pauses_double_up_to_a_minute() {
        let mut pacing = Pacing::new(DEADLINE);
        assert!(!pacing.tick_held(DEADLINE));
        for seconds in [1, 2, 4, 8, 16, 32, 64, 64] {
            assert!(pacing.tick_held(Nanos(DEADLINE.0 - WAIT_MAX.0)));
            assert_eq!(pacing.pause_ticks, 20 * seconds);
        }
    }
}
