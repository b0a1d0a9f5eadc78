//! What waits on the bulk lane of a link, and whether the answer to a read would still be in time.
//!
//! Who asks does not know how long his answer is, so no window of his can bound the bytes. If a
//! lane has more than it carries within a deadline, each answer arrives behind the end of its
//! request, whose client has asked again: nothing is answered however much is sent (ADR 97).
//!
//! So a lane that has not been empty for a whole deadline is *narrow*. It takes answers up to what
//! it has carried in a quarter of that time, and behind all else up to three quarters: entries and
//! messages do not give way. The rest of the time is for what the kernels hold.
//!
//! It does not bound the first burst, and refuses only parts of strings. A read of anything whole
//! may be followed by a write that removes it, and a write has run by then.

use crate::command::Operation;
use crate::ids::Nanos;

/// A narrow lane takes one part in so many of what it carries within a deadline,
const DEADLINE_PARTS: u64 = 4;
/// and so much in any case. The driver tells what waits in mebibytes, and less would look empty.
const BYTES_MIN: u64 = 2 << 20;
/// One that runs empty at so many times the rate it has shown has only stood still.
const RECOVERED_TIMES: u64 = 8;
/// For so many deadlines a lane counts as narrow without showing it again.
const REMEMBERED_DEADLINES: u64 = 3;

/// See the module's description.
#[derive(Debug, Default)]
pub struct BulkBacklog {
    /// Of earlier turns, as the driver has told.
    waiting_bytes: usize,
    /// About how many of them are answers to reads.
    answer_bytes: usize,
    /// What it had carried when that was told.
    carried_bytes: u64,
    /// Of the answers to reads in this turn.
    added_bytes: usize,
    /// When the span began in which it has not been empty, and what it had carried by then.
    span: (Nanos, u64),
    /// How much it takes while it is narrow, and until when.
    limit: Option<(u64, Nanos)>,
}

impl BulkBacklog {
    /// Takes what the driver tells: so many bytes wait, and so many have left that had waited.
    pub fn note(&mut self, (bytes, carried_bytes): (usize, u64), now: Nanos, deadline: Nanos) {
        let left_bytes = carried_bytes.saturating_sub(self.carried_bytes) as usize;
        let waited_bytes = std::mem::replace(&mut self.waiting_bytes, bytes);
        // Answers are taken to be spread evenly over what waits.
        let answers_left_bytes = left_bytes.saturating_mul(self.answer_bytes) / waited_bytes.max(1);
        self.answer_bytes = self.answer_bytes.saturating_sub(answers_left_bytes).min(bytes);
        self.carried_bytes = carried_bytes;

        let (lasted, carried) = (now.0 - self.span.0.0, carried_bytes.saturating_sub(self.span.1));
        let per_deadline = u128::from(carried) * u128::from(deadline.0) / u128::from(lasted.max(1));
        let fitting_bytes = u64::try_from(per_deadline).unwrap_or(u64::MAX) / DEADLINE_PARTS;
        if waited_bytes == 0 {
            self.span = (now, carried_bytes);
        } else if lasted >= deadline.0 {
            let until = Nanos(now.0 + REMEMBERED_DEADLINES * deadline.0);
            self.limit = Some((BYTES_MIN.max(fitting_bytes), until));
            self.span = (now, carried_bytes);
        } else if bytes == 0 {
            self.limit.take_if(|(bytes_max, _)| fitting_bytes / RECOVERED_TIMES >= *bytes_max);
        }
    }

    /// Bytes of earlier turns.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Counts the answer to a read, unless it would be late. Further parts of a value have twice
    /// the share, so that those are finished which were begun.
    pub fn takes_answer(&mut self, bytes: usize, operation: &Operation<'_>) -> bool {
        let answers = (self.answer_bytes.min(self.waiting_bytes) + self.added_bytes) as u64;
        let all = (self.waiting_bytes + self.added_bytes) as u64;
        let has_room = |shares: u64| {
            let is_within = |max: u64| answers / shares < max && all / (DEADLINE_PARTS - 1) < max;
            self.limit.is_none_or(|(bytes_max, _)| is_within(bytes_max))
        };
        let fits = match operation {
            Operation::GetStart { .. } => has_room(1),
            Operation::GetPart { .. } => has_room(2),
            _ => true,
        };
        self.added_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// The frames of a turn go to the driver, who tells what is left of them.
    pub fn end_turn(&mut self) {
        self.answer_bytes += std::mem::take(&mut self.added_bytes);
    }

    /// Time has passed. Returns whether anything is left to be known of it.
    pub fn tick(&mut self, now: Nanos) -> bool {
        self.limit.take_if(|(_, until)| *until <= now);
        self.waiting_bytes > 0 || self.limit.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Version;

    const MEBIBYTE: usize = 1 << 20;
    const DEADLINE: Nanos = Nanos(2_000);
    const START: Operation<'_> = Operation::GetStart { halvings: 0, peek: false };
    /// Its limit is 10 MiB, and 3 of others wait.
    const NARROW: [(u64, usize, u64); 2] = [(0, 50, 0), (2_000, 3, 40)];

    /// One that was told at each time how many mebibytes wait, and how many were carried.
    fn told(notes: &[(u64, usize, u64)]) -> BulkBacklog {
        let mut backlog = BulkBacklog::default();
        for &(time, waiting, carried) in notes {
            backlog.note((waiting * MEBIBYTE, carried << 20), Nanos(time), DEADLINE);
        }
        backlog
    }

    /// What it takes of a hundred mebibytes in a turn.
    fn taken(backlog: &mut BulkBacklog, operation: Operation<'_>) -> usize {
        let taken = (0..100).filter(|_| backlog.takes_answer(MEBIBYTE, &operation)).count();
        backlog.end_turn();
        taken
    }

    #[test]
    fn a_lane_that_was_not_empty_for_a_deadline_takes_a_quarter_of_what_it_carries_in_one() {
        let part = Operation::GetPart { version: Version(1), offset: 0, peek: false };
        let operations = [START, part, Operation::Get { peek: false }];
        assert_eq!(operations.map(|operation| taken(&mut told(&NARROW), operation)), [10, 20, 100]);
        assert_eq!(taken(&mut told(&[(0, 50, 0), (4_000, 3, 40)]), START), 5);
        for (now, expected) in [(7_999, 10), (8_000, 100)] {
            let mut backlog = told(&NARROW);
            backlog.tick(Nanos(now));
            assert_eq!(taken(&mut backlog, START), expected);
        }
    }

    #[test]
    fn answers_have_their_share_behind_what_else_waits_unless_that_makes_them_late() {
        let mut backlog = told(&[(0, 50, 0), (2_000, 10, 40)]);
        for (time, waiting, carried, expected) in
            [(2_001, 10, 40, 10), (2_002, 20, 40, 0), (2_500, 10, 50, 5), (2_600, 30, 60, 0)]
        {
            backlog.note((waiting * MEBIBYTE, carried << 20), Nanos(time), DEADLINE);
            assert_eq!(taken(&mut backlog, START), expected, "at {time}");
        }
    }

    #[test]
    fn neither_bursts_are_limited_nor_a_lane_that_has_only_stood_still() {
        let bursts = [(0, 50, 0), (1_900, 0, 50), (1_901, 50, 50), (3_000, 9, 91)];
        assert_eq!(taken(&mut told(&bursts), START), 100);
        for (emptied, expected) in [(2_010, 100), (2_500, 2)] {
            let notes = [(0, 3, 0), (2_000, 2, 1), (emptied, 0, 3)];
            assert_eq!(taken(&mut told(&notes), START), expected);
        }
    }
}
