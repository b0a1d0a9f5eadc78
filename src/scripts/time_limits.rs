//! For how long scripts may keep a core from everybody else.
//!
//! What ends with an error counts the time in which the thread ran: where processors are shared or
//! rationed, it may be kept waiting for long by others. That clock costs a system call, so it is
//! asked only when the usual one says that the time may be over.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// For so long a reading of processor time does for further deadlines.
const READING_AGE_MAX: Duration = Duration::from_millis(1);

/// The limits of a core.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimits {
    /// Processor time after which a script, or a transaction with scripts, ends with an error.
    pub script: Duration,
    /// Time after which the other scripts of a round wait for the next one, and the rounds of
    /// other shards for the next turn.
    pub round: Duration,
}

impl Default for TimeLimits {
    fn default() -> Self {
        TimeLimits { script: Duration::from_millis(50), round: Duration::from_millis(2) }
    }
}

#[cfg(test)]
impl TimeLimits {
    /// For tests of anything else, which must not depend on how fast the machine is.
    pub const AMPLE: Self =
        TimeLimits { script: Duration::from_secs(60), round: Duration::from_secs(60) };
}

/// A deadline in the processor time of the thread that has set it.
#[derive(Clone, Copy, Debug)]
pub struct ProcessorDeadline {
    at: Duration,
    /// It cannot have passed before this.
    earliest: Instant,
    /// When the processor time was read that it goes by, and what it was.
    reading: (Instant, Duration),
}

impl ProcessorDeadline {
    /// Passes when the thread has run for another `span`.
    pub fn after(span: Duration) -> Self {
        let (now, spent) = (Instant::now(), processor_time());
        ProcessorDeadline { at: spent + span, earliest: now + span, reading: (now, spent) }
    }

    /// The same, or up to a millisecond later, by the reading of a `former` one: one system call
    /// does for many.
    pub fn following(former: Option<Self>, span: Duration) -> Self {
        former.map_or_else(|| Self::after(span), |former| former.renewed_at(Instant::now(), span))
    }

    fn renewed_at(self, now: Instant, span: Duration) -> Self {
        let (read_at, spent) = self.reading;
        let age = now - read_at;
        if age > READING_AGE_MAX {
            return ProcessorDeadline::after(span);
        }
        ProcessorDeadline { at: spent + age + span, earliest: now + span, ..self }
    }

    /// Whether the thread has run for that long.
    pub fn has_passed(&mut self) -> bool {
        let now = Instant::now();
        if now < self.earliest {
            return false;
        }
        let left = self.at.saturating_sub(processor_time());
        self.earliest = now + left;
        left.is_zero()
    }
}

/// Time in which this thread ran.
fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_deadline_leaves_the_whole_span_and_not_the_time_of_a_pause_besides() {
        let (span, hour) = (Duration::from_millis(50), Duration::from_secs(3_600));
        let first = ProcessorDeadline::after(span);
        let soon = first.renewed_at(first.reading.0 + READING_AGE_MAX, span);
        assert_eq!(soon.at, first.at + READING_AGE_MAX);
        let late = first.renewed_at(first.reading.0 + hour, span);
        assert!(late.at <= processor_time() + span);
    }

    #[test]
    fn time_in_which_others_have_the_processor_does_not_count() {
        let mut deadline = ProcessorDeadline::after(Duration::from_secs(3_600));
        // As after an hour without the processor.
        deadline.earliest = Instant::now();
        assert!(!deadline.has_passed());
        assert!(ProcessorDeadline::after(Duration::ZERO).has_passed());
    }
}
