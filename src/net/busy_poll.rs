//! Staying awake for a while after work, on a CPU that has nothing else to do.
//!
//! To wake a thread takes an interrupt between processors, and a CPU that had stopped, a virtual
//! one above all, takes tens of microseconds to go on. A write on three nodes pays for that three
//! times. A core that keeps looking at its sockets spares its clients this, and uses all of its CPU
//! for as long as requests come more often than its span. So it does that only where it was told to
//! (the setting `busy_poll`).
//!
//! Invariant: a core that nothing comes to sleeps after the span.

use std::time::{Duration, Instant};

/// See the module's description.
#[derive(Debug)]
pub struct BusyPoll {
    span: Duration,
    awake_until: Option<Instant>,
}

impl BusyPoll {
    /// Stays awake for `span` after work. With zero it never does, and reads no clock.
    pub fn new(span: Duration) -> Self {
        BusyPoll { span, awake_until: None }
    }

    /// Whether the core stays awake, after a round in which it `has_worked` or not.
    pub fn stays_awake(&mut self, has_worked: bool, now: impl FnOnce() -> Instant) -> bool {
        self.awake_until = match has_worked && !self.span.is_zero() {
            true => Some(now() + self.span),
            false => self.awake_until.filter(|until| now() < *until),
        };
        self.awake_until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_stays_awake_for_the_span_after_its_last_work_and_only_if_it_was_told_to() {
        let began = Instant::now();
        let mut poll = BusyPoll::new(Duration::from_micros(100));
        for (at_us, has_worked, is_awake) in [
            (0, false, false),
            (10, true, true),
            (100, true, true),
            (199, false, true),
            (200, false, false),
        ] {
            let now = || began + Duration::from_micros(at_us);
            assert_eq!(poll.stays_awake(has_worked, now), is_awake, "at {at_us} µs");
        }
        assert!(!BusyPoll::new(Duration::ZERO).stays_awake(true, || panic!("it reads the clock")));
    }
}
