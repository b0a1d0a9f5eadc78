//! For how long scripts may keep a core from everybody else.
//!
//! What ends with an error counts the time in which the thread ran: where processors are shared or
//! rationed, it may be kept waiting for long by others. That clock costs a system call, so it is
//! asked only when the usual one says that the time may be over.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The limits of a core.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimits {
    /// Processor time after which a script, or a transaction with scripts, ends with an error.
    pub script: Duration,
    /// Time after which the other scripts of a round wait for the next one.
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
}

impl ProcessorDeadline {
    /// Passes when the thread has run for another `span`.
    pub fn after(span: Duration) -> Self {
        ProcessorDeadline { at: processor_time() + span, earliest: Instant::now() + span }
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
    fn time_in_which_others_have_the_processor_does_not_count() {
        let mut deadline = ProcessorDeadline::after(Duration::from_secs(3_600));
        // As after an hour without the processor.
        deadline.earliest = Instant::now();
        assert!(!deadline.has_passed());
        assert!(ProcessorDeadline::after(Duration::ZERO).has_passed());
    }
}
