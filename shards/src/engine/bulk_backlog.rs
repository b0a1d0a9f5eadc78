//! What waits on the bulk lane of a link, and whether the answer to a read would still be in time.
//!
//! Who asks does not know how long his answer is, so no window of his can bound the bytes. If a lane
//! has more than it carries within a deadline, each answer arrives behind the end of its request,
//! whose client has asked again: nothing is answered however much is sent (ADR 97). So a lane that
//! has not been empty for a whole deadline is *narrow*, and takes answers only up to what it has
//! carried in a quarter of that time. The rest of the time is for what the kernels hold.
//!
//! It does not bound the first burst, nor the answers to writes, which have run by then.

use crate::ids::Nanos;

/// A narrow lane takes one part in so many of what it carries within a deadline,
const DEADLINE_PARTS: u64 = 4;
/// and so much in any case. The driver tells what waits in mebibytes, and less would look empty.
const BYTES_MIN: u64 = 2 << 20;
/// For so many deadlines a lane counts as narrow without showing it again.
const REMEMBERED_DEADLINES: u64 = 3;

/// See the module's description.
#[derive(Debug, Default)]
pub struct BulkBacklog {
    /// Of earlier turns, as the driver has told.
    waiting_bytes: usize,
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
        let (since, carried_before) = self.span;
        let (lasted, carried) = (now.0 - since.0, carried_bytes.saturating_sub(carried_before));
        let fitting_bytes = carried / DEADLINE_PARTS;
        if std::mem::replace(&mut self.waiting_bytes, bytes) == 0 {
            self.span = (now, carried_bytes);
        } else if lasted >= deadline.0 {
            let bytes_max = u128::from(fitting_bytes) * u128::from(deadline.0) / u128::from(lasted);
            let until = Nanos(now.0 + REMEMBERED_DEADLINES * deadline.0);
            self.limit = Some((BYTES_MIN.max(bytes_max as u64), until));
            self.span = (now, carried_bytes);
        } else if let Some((bytes_max, _)) = &mut self.limit {
            // Its other end may only have stood still.
            *bytes_max = fitting_bytes.max(*bytes_max);
        }
    }

    /// Bytes of earlier turns.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Counts the answer to a read, unless it would be late. One that `goes_on` with a value has
    /// twice the room, so that those are finished which were begun.
    pub fn takes_answer(&mut self, bytes: usize, goes_on: bool) -> bool {
        let before = (self.waiting_bytes + self.added_bytes) as u64;
        let fits = self.limit.is_none_or(|(bytes_max, _)| before < bytes_max << u8::from(goes_on));
        self.added_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// The frames of a turn go to the driver, who tells what is left of them.
    pub fn end_turn(&mut self) {
        self.added_bytes = 0;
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

    const MEBIBYTE: usize = 1 << 20;
    const DEADLINE: Nanos = Nanos(2_000);

    /// What it takes in a turn, in mebibytes, after it was told at each time what waits and what
    /// was carried.
    fn taken(told: &[(u64, usize, u64)], now: u64, goes_on: bool) -> usize {
        let mut backlog = BulkBacklog::default();
        for &(time, waiting, carried) in told {
            backlog.note((waiting * MEBIBYTE, carried << 20), Nanos(time), DEADLINE);
        }
        backlog.tick(Nanos(now));
        [(); 2].map(|()| {
            backlog.end_turn();
            (0..100).filter(|_| backlog.takes_answer(MEBIBYTE, goes_on)).count()
        })[1]
    }

    #[test]
    fn a_lane_that_was_not_empty_for_a_deadline_takes_a_quarter_of_what_it_carries_in_one() {
        let narrow = [(0, 50, 0), (2_000, 3, 40)];
        assert_eq!([false, true].map(|goes_on| taken(&narrow, 2_000, goes_on)), [7, 17]);
        assert_eq!(taken(&[(0, 50, 0), (4_000, 3, 40)], 4_000, false), 2);
        assert_eq!([7_999, 8_000].map(|now| taken(&narrow, now, false)), [7, 100]);
    }

    #[test]
    fn bursts_are_not_limited_and_a_lane_that_has_stood_still_soon_takes_more() {
        let bursts = [(0, 50, 0), (1_900, 0, 50), (1_901, 50, 50), (3_000, 9, 91)];
        assert_eq!(taken(&bursts, 3_000, false), 100);
        assert_eq!(taken(&[(0, 80, 0), (2_000, 81, 0), (2_100, 0, 80)], 2_100, false), 20);
    }
}
