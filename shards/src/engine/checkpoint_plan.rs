//! Which shard's checkpoint begins when, and how fast it is written.
//!
//! A checkpoint costs as many bytes as its store holds, whenever it is written. So the later each
//! begins, the less the disk has to write for the same commands. What forbids waiting is the length
//! of the log: it reaches back to where the earliest of the shards' last checkpoints began.
//!
//! That gives each shard a deadline, which is a place in the log, and they are served earliest
//! deadline first (Jackson 1955). The plan is made from the last of them backwards: each begins
//! just early enough for itself and for all after it. Shards that stand in one segment, as in a new
//! log, have to hurry one after the other; from then on they stand apart, and each takes its time.
//!
//! Time is not counted here, only bytes of log: a log that does not grow needs no checkpoints. The
//! plan knows neither the log nor the stores, and is made anew when either has changed.

use std::collections::VecDeque;

use crate::ids::ShardId;

/// A log of fewer segments than this is never too long.
const SEGMENTS_MIN: u64 = 4;
/// No checkpoint begins before its shard reaches back over so many times what all stores hold. One
/// of everything then makes room for as much new data as it costs itself, at least.
const GROWTH: u64 = 2;
/// Segments that checkpoints of everything may need beside their own length.
const SEGMENTS_SPARED: u64 = 2;

/// How much of a checkpoint goes with a write, beside what clients wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// A busy disk is shared evenly.
    Easy,
    /// It gives three quarters to the checkpoint.
    Hurried,
}

impl Pace {
    /// Bytes of a checkpoint that go with a write for each other byte in it.
    pub const fn factor(self) -> u64 {
        match self {
            Pace::Easy => 1,
            Pace::Hurried => 3,
        }
    }

    /// By how much the log grows at most while checkpoints of `store_bytes` are written.
    pub const fn log_bytes(self, store_bytes: u64) -> u64 {
        store_bytes + store_bytes / self.factor()
    }
}

/// How long a log may be, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Up to this length no checkpoint is due.
    pub free_bytes: u64,
    /// Checkpoints are to end before it is longer than this.
    most_bytes: u64,
    /// The room that checkpoints of all shards may take, with what is written beside them.
    pub needed_bytes: u64,
    segment_bytes: u64,
}

impl LogLimits {
    /// Those of a log whose stores have not been looked at yet.
    pub const NONE: Self =
        LogLimits { free_bytes: u64::MAX, most_bytes: u64::MAX, needed_bytes: 0, segment_bytes: 0 };

    /// The limits where the stores hold `store_bytes`, on a disk with room for `disk_bytes` of log.
    ///
    /// A full disk has no room for the checkpoint that would make some. So where there is less than
    /// a log may come to, checkpoints begin while there is room for those of all shards, and for
    /// what is written beside them. They would begin for ever on a disk that is smaller still: the
    /// log has to be longer than what they leave of it.
    ///
    /// As much room is left behind the deadlines, since a checkpoint may be held up: by a snapshot
    /// that its shard is sending, which gives way when no more is left, or by a restart.
    pub fn new(store_bytes: u64, segment_bytes: u64, disk_bytes: u64) -> Self {
        let all_bytes = Pace::Hurried.log_bytes(store_bytes);
        let needed_bytes = all_bytes + SEGMENTS_SPARED * segment_bytes;
        let safe_bytes = disk_bytes.saturating_sub(needed_bytes);
        let free_bytes = (GROWTH * store_bytes)
            .min(safe_bytes)
            .max(needed_bytes)
            .max(SEGMENTS_MIN * segment_bytes);
        let most_bytes = safe_bytes.min(free_bytes + all_bytes);
        LogLimits { free_bytes, most_bytes, needed_bytes, segment_bytes }
    }
}

/// A shard that keeps segments from being released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Which.
    pub shard: ShardId,
    /// Bytes from the beginning of the first segment that it needs to the end of the last there is.
    pub reach_bytes: u64,
    /// Bytes that its store holds.
    pub store_bytes: u64,
}

/// A checkpoint that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// Whose.
    pub holder: Holder,
    /// By how much the log may grow until it has ended, if all after it hurry.
    left_bytes: u64,
}

impl Due {
    /// Its pace, if the log grows by `before_bytes` before it has its turn.
    pub fn pace(&self, before_bytes: u64) -> Pace {
        match before_bytes + Pace::Easy.log_bytes(self.holder.store_bytes) <= self.left_bytes {
            true => Pace::Easy,
            false => Pace::Hurried,
        }
    }
}

/// The checkpoints that cannot wait for the next segment, in the order in which they are to begin.
pub fn plan(mut holders: Vec<Holder>, limits: LogLimits) -> VecDeque<Due> {
    holders.sort_unstable_by_key(|holder| (holder.reach_bytes, std::cmp::Reverse(holder.shard)));
    let mut due = VecDeque::new();
    // By how much the log may grow before those behind a holder must begin, at either pace.
    let (mut easy_bytes, mut hurried_bytes) = (u64::MAX, u64::MAX);
    for holder in holders {
        let deadline_bytes = limits.most_bytes.saturating_sub(holder.reach_bytes);
        let left_bytes = hurried_bytes.min(deadline_bytes);
        hurried_bytes = left_bytes.saturating_sub(Pace::Hurried.log_bytes(holder.store_bytes));
        easy_bytes =
            easy_bytes.min(deadline_bytes).saturating_sub(Pace::Easy.log_bytes(holder.store_bytes));
        if holder.reach_bytes > limits.free_bytes && easy_bytes < 2 * limits.segment_bytes {
            due.push_front(Due { holder, left_bytes });
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten stores of a hundred bytes, in segments of one: the log is free to come to 2,000 bytes,
    /// and may come to 3,333 where the disk is large.
    fn due_among(reaches: [u64; 10], disk_bytes: u64) -> Vec<(u16, Pace)> {
        let holder =
            |(shard, reach_bytes)| Holder { shard: ShardId(shard), reach_bytes, store_bytes: 100 };
        let due =
            plan((0..).zip(reaches).map(holder).collect(), LogLimits::new(1_000, 1, disk_bytes));
        due.iter().map(|due| (due.holder.shard.0, due.pace(0))).collect()
    }

    /// Shards that stand 300 bytes apart, the last of them so far back.
    fn apart(reach_bytes: u64) -> [u64; 10] {
        std::array::from_fn(|shard| reach_bytes.saturating_sub(300 * (9 - shard as u64)))
    }

    #[test]
    fn shards_that_stand_together_begin_early_and_the_first_hurries() {
        assert_eq!(due_among([2_000; 10], u64::MAX), []);
        assert_eq!(due_among([2_001; 10], u64::MAX)[0], (0, Pace::Hurried));
    }

    #[test]
    fn shards_that_stand_apart_begin_late_and_one_at_a_time() {
        assert_eq!(due_among(apart(3_131), u64::MAX), []);
        assert_eq!(due_among(apart(3_132), u64::MAX), [(9, Pace::Easy)]);
        assert_eq!(due_among(apart(3_134), u64::MAX), [(9, Pace::Hurried)]);
    }

    #[test]
    fn a_shard_begins_early_for_the_sake_of_those_behind_it() {
        let behind_it = |reach_bytes| {
            let mut reaches = [reach_bytes; 10];
            reaches[4] = 2_100;
            due_among(reaches, u64::MAX)
        };
        assert_eq!(behind_it(1_300), []);
        assert_eq!(behind_it(1_400), [(4, Pace::Easy)]);
        assert_eq!(behind_it(2_000), [(4, Pace::Hurried)]);
    }

    #[test]
    fn deadlines_leave_room_on_the_disk_for_checkpoints_of_everything() {
        let disk_bytes = 2_700 + 1_335;
        assert_eq!(due_among(apart(2_498), disk_bytes), []);
        assert_eq!(due_among(apart(2_499), disk_bytes), [(9, Pace::Easy)]);
    }
}
