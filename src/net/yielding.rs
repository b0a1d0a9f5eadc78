//! Letting others on the same CPU go first, between two rounds of work.
//!
//! Where nodes and their clients share CPUs, a core that looks at its sockets at once finds the one
//! request that has just come, and gives it a turn, frames and acknowledgements of its own. If
//! those who send run first, it finds what all of them have sent, and one turn does for it. Where
//! nobody waits for the CPU the call is over at once.
//!
//! Not everybody gives the CPU back soon: a program that computes keeps it until the kernel takes
//! it away, milliseconds later, while requests wait. So what others have taken in long stretches
//! is limited to a small share of the time, by the rule that networks limit rates with (ITU-T
//! I.371, generic cell rate algorithm). Beyond that the core keeps its CPU, and has it back soon
//! after each sleep ([`time_slice`](super::time_slice)).

use std::time::{Duration, Instant};

/// Those who are about to sleep again take less than this.
const LONG: Duration = Duration::from_millis(2);
/// Of so much time, one part may go to others in long stretches.
const TIME_PER_LONG: u32 = 100;
/// No stretch counts for more. The kernel lets nobody keep a CPU for so long that another waits
/// for: the process or its machine has stood still.
const LONGEST: Duration = Duration::from_millis(50);
/// So much of the time before a long stretch counts towards that share.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// See the module's description.
#[derive(Debug)]
pub struct Yielding {
    /// When the long stretches so far will be no more than their share.
    settled_at: Instant,
}

impl Yielding {
    /// Nobody has taken long so far.
    pub fn new() -> Self {
        Yielding { settled_at: Instant::now() }
    }

    /// Lets who waits for this CPU run, unless others have kept it for too long.
    pub fn yield_cpu(&mut self) {
        let began = Instant::now();
        if self.may_yield(began) {
            std::thread::yield_now();
            let ended = Instant::now();
            self.note(ended, ended - began);
        }
    }

    fn may_yield(&self, now: Instant) -> bool {
        now >= self.settled_at
    }

    /// Takes note of a stretch that ended `now`.
    fn note(&mut self, now: Instant, taken: Duration) {
        if taken >= LONG {
            let credit_from = now.checked_sub(CREDIT_MAX).unwrap_or(now);
            self.settled_at = self.settled_at.max(credit_from) + taken.min(LONGEST) * TIME_PER_LONG;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which part of a minute others have, if a core works for 100 µs at a time and they then keep
    /// the CPU for `stretch`.
    fn share_of_others(stretch: Duration) -> f64 {
        let (began, work) = (Instant::now(), Duration::from_micros(100));
        let span = Duration::from_secs(60);
        let (mut yielding, mut now, mut theirs) = (Yielding::new(), began, Duration::ZERO);
        while now < began + span {
            now += work;
            if yielding.may_yield(now) {
                now += stretch;
                theirs += stretch;
                yielding.note(now, stretch);
            }
        }
        theirs.as_secs_f64() / span.as_secs_f64()
    }

    #[test]
    fn who_keeps_the_cpu_is_let_in_for_a_hundredth_of_the_time() {
        for milliseconds in [2, 4, 10] {
            let share = share_of_others(Duration::from_millis(milliseconds));
            assert!((0.008..0.012).contains(&share), "{share} for {milliseconds} ms each time");
        }
    }

    #[test]
    fn a_pause_of_a_minute_is_forgotten_within_seconds() {
        let mut yielding = Yielding::new();
        let pause = Duration::from_secs(60);
        let now = Instant::now() + pause;
        yielding.note(now, pause);
        assert!(!yielding.may_yield(now) && yielding.may_yield(now + Duration::from_secs(5)));
    }

    #[test]
    fn who_soon_sleeps_again_always_goes_first() {
        let share = share_of_others(Duration::from_micros(900));
        assert!((0.89..0.91).contains(&share), "{share}");
    }
}
