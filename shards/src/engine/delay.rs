//! For how long a core keeps requests waiting, and when it gives its leaderships away for that.
//!
//! A node under a quota of processor time, or with a failing disk, answers often enough to stay in
//! office. Every client that uses all shards then goes at its pace, although the other two could do
//! without it. So each core measures its *delay*, and tells it to its leaders. A leader whose delay
//! stays high hands over to a follower whose delay is far lower (ADR 57).
//!
//! A sample is taken every 50 ms: by how much it comes late, or how long a write of the log takes
//! if that is more. So requests pay nothing for the measurement, and with the default tick an idle
//! core does not wake for it. It does not tell why a core is late, and sees nothing of its links.
//!
//! The *lateness* is the same without the log. Writes do not wait for a follower with much of it.
//! Long writes of the log are no such reason: they come with catching up, which needs that waiting.
//!
//! A core that leads nothing may be quick for that very reason. Therefore it *remembers* the delay
//! for which it gave a shard away, and tells that instead, for a time that each relapse doubles.
//!
//! Nothing here decides what is true: handing over is safe at any moment.

use crate::ids::{Millis, Nanos};

const MILLISECOND: u64 = 1_000_000;
/// From one sample to the next. Samples that were 100 ms apart would all fall into the part of its
/// period in which a process under a quota runs.
const SAMPLE_INTERVAL: Nanos = Nanos(50 * MILLISECOND);
/// The delay is a moving average, in which the latest sample is one part of so many.
const SAMPLE_PARTS: u64 = 8;
/// What a sample counts for at most. With more, a single pause would look like a long slowness.
const SAMPLE_MAX: Nanos = Nanos(500 * MILLISECOND);
/// For how long a core is slow before it gives anything away or tells its lateness,
const PATIENCE: Nanos = Nanos(2_000 * MILLISECOND);
/// and how long it waits then for whether that has helped.
const STEP_INTERVAL: Nanos = Nanos(1_000 * MILLISECOND);
/// In so many steps it gives away what it leads in a balanced cluster.
const STEPS: usize = 4;
/// A shard is given to one whose delay is so many times shorter,
const GIVING_RATIO: u64 = 4;
/// and kept from a preferred leader whose delay is so many times longer.
const KEEPING_RATIO: u64 = 2;
/// For how long a delay is remembered the first time (10 s), and at most (about 10 min). Who has
/// had no relapse for the latter begins anew.
const MEMORY_MIN: Nanos = Nanos(10_000 * MILLISECOND);
const MEMORY_MAX: Nanos = Nanos(64 * MEMORY_MIN.0);

/// The delay of a core. See the module's description.
#[derive(Debug)]
pub struct Delay {
    /// Above it the core is slow; zero if none ever is.
    limit: Nanos,
    step_shards: usize,
    /// When the last sample was taken.
    sampled: Option<Nanos>,
    mean: Nanos,
    mean_lateness: Nanos,
    /// Since when that has been above the limit.
    late_since: Option<Nanos>,
    /// When shards are given away next, while the core is slow.
    next_step: Option<Nanos>,
    /// How many may still be in this step.
    allowed_shards: usize,
    given_shards: usize,
    remembered: Option<Remembered>,
    /// Whether the log's write [hangs](super::journal::Journal::hangs), as of the last tick.
    pub hangs: bool,
}

#[derive(Clone, Copy, Debug)]
struct Remembered {
    delay: Nanos,
    until: Nanos,
    lasts: Nanos,
}

impl Delay {
    /// For a core that leads so many shards in a balanced cluster.
    pub fn new(limit: Nanos, led_shards: usize) -> Self {
        Delay {
            limit,
            step_shards: led_shards.div_ceil(STEPS),
            sampled: None,
            mean: Nanos(0),
            mean_lateness: Nanos(0),
            late_since: None,
            next_step: None,
            allowed_shards: 0,
            given_shards: 0,
            remembered: None,
            hangs: false,
        }
    }

    /// When the next sample is due.
    #[inline]
    pub fn due(&self) -> Nanos {
        self.sampled.map_or(Nanos(0), |sampled| Nanos(sampled.0 + SAMPLE_INTERVAL.0))
    }

    /// Takes it. The log's latest write has taken so long.
    pub fn sample(&mut self, now: Nanos, write_time: Nanos) {
        let lateness = if self.sampled.is_some() { now.0 - self.due().0 } else { 0 };
        self.mean = averaged(self.mean, lateness.max(write_time.0));
        self.mean_lateness = averaged(self.mean_lateness, lateness);
        self.late_since = (self.mean_lateness > self.limit).then(|| self.late_since.unwrap_or(now));
        self.sampled = Some(now);
        let is_slow = self.limit.0 > 0 && self.mean > self.limit;
        self.next_step = is_slow.then(|| self.next_step.unwrap_or(Nanos(now.0 + PATIENCE.0)));
        let is_due = self.next_step.is_some_and(|step| step <= now);
        self.allowed_shards = if is_due { self.step_shards } else { 0 };
    }

    /// The time, as exactly as it matters here.
    fn now(&self) -> Nanos {
        self.sampled.unwrap_or_default()
    }

    /// What it is at present.
    pub fn mean(&self) -> Nanos {
        self.mean
    }

    /// What leaders are told: what it would be if the core led, as far as that is known.
    pub fn told(&self) -> Millis {
        Millis(self.mean.max(self.in_memory().map_or(Nanos(0), |it| it.delay)).0 / MILLISECOND)
    }

    /// What they are told besides, once it has lasted: who has paused once is worth waiting for.
    pub fn told_lateness(&self) -> Millis {
        let has_lasted = self.late_since.is_some_and(|since| since.0 + PATIENCE.0 <= self.now().0);
        Millis(if has_lasted { self.mean_lateness.0 / MILLISECOND } else { 0 })
    }

    /// Whether a follower that has told this lateness has far less processor time than this core.
    pub fn is_starved(&self, lateness: Millis) -> bool {
        self.limit.0 > 0 && nanoseconds(lateness) > self.limit.0.max(self.mean.0 * GIVING_RATIO)
    }

    fn in_memory(&self) -> Option<Remembered> {
        self.remembered.filter(|remembered| self.now() < remembered.until)
    }

    /// Whether a core that has told this is far from slow.
    pub fn is_quick(&self, told: Millis) -> bool {
        self.limit.0 == 0 || nanoseconds(told) <= self.limit.0 / KEEPING_RATIO
    }

    /// Whether a shard is to be given away now, if somebody is fit for it.
    pub fn gives_away(&self) -> bool {
        self.allowed_shards > 0
    }

    /// Whether a core that has told this would lead far better.
    pub fn is_outdone_by(&self, told: Millis) -> bool {
        nanoseconds(told) <= self.mean.0 / GIVING_RATIO
    }

    /// Notes that a shard is given away. Returns how many were before, so that successors can take
    /// turns.
    pub fn give_away(&mut self) -> usize {
        self.allowed_shards -= 1;
        self.next_step = Some(Nanos(self.now().0 + STEP_INTERVAL.0));
        self.remember();
        self.given_shards += 1;
        self.given_shards - 1
    }

    /// Whether a preferred leader that has told this deserves its shard: it is quick, or this core
    /// is not much better.
    pub fn is_matched_by(&self, told: Millis) -> bool {
        self.is_quick(told) || nanoseconds(told) <= self.mean.0 * KEEPING_RATIO
    }

    /// Notes that it gets it. If that is for this core's own delay, the delay is remembered, or a
    /// shard that makes any leader slow would go back and forth every few seconds.
    pub fn give_back(&mut self, told: Millis) {
        if !self.is_quick(told) {
            self.remember();
        }
    }

    fn remember(&mut self) {
        let recent = self.remembered.filter(|last| self.now().0 < last.until.0 + MEMORY_MAX.0);
        let (delay, lasts) = match (self.in_memory(), recent) {
            (Some(going_on), _) => (going_on.delay.max(self.mean), going_on.lasts),
            (None, Some(last)) => (self.mean, Nanos(2 * last.lasts.0).min(MEMORY_MAX)),
            (None, None) => (self.mean, MEMORY_MIN),
        };
        self.remembered = Some(Remembered { delay, until: Nanos(self.now().0 + lasts.0), lasts });
    }
}

fn averaged(mean: Nanos, sample_ns: u64) -> Nanos {
    Nanos((mean.0 * (SAMPLE_PARTS - 1) + sample_ns.min(SAMPLE_MAX.0)) / SAMPLE_PARTS)
}

/// It has come from another node, and may be anything.
fn nanoseconds(told: Millis) -> u64 {
    told.0.saturating_mul(MILLISECOND)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::LEADER_DELAY_MAX;

    const SLOW: Nanos = Nanos(50 * MILLISECOND);

    /// Takes this sample until the condition holds; returns the seconds that has taken.
    fn sample_until(delay: &mut Delay, sample: Nanos, is_so: impl Fn(&Delay) -> bool) -> u64 {
        let began = delay.now().0;
        while !is_so(delay) {
            assert!(delay.now().0 < began + 3 * MEMORY_MAX.0, "it never came to that");
            delay.sample(Nanos(delay.now().0 + SAMPLE_INTERVAL.0), sample);
        }
        (delay.now().0 - began) / (1_000 * MILLISECOND)
    }

    /// Is slow until a shard is given away; returns for how many seconds that is told then.
    fn relapse(delay: &mut Delay) -> u64 {
        sample_until(delay, SLOW, Delay::gives_away);
        delay.give_away();
        sample_until(delay, Nanos(0), |delay| delay.is_quick(delay.told()))
    }

    #[test]
    fn a_delay_is_remembered_twice_as_long_after_each_relapse_and_briefly_after_a_good_time() {
        let mut delay = Delay::new(LEADER_DELAY_MAX, 1);
        for seconds in [10, 20, 40, 80, 160, 320, 640, 640] {
            assert_eq!(relapse(&mut delay), seconds);
        }
        let good_until = delay.now().0 + MEMORY_MAX.0;
        sample_until(&mut delay, Nanos(0), |delay| delay.now().0 >= good_until);
        assert_eq!(relapse(&mut delay), 10);
    }

    #[test]
    fn a_quarter_of_the_shards_goes_each_second_and_all_that_is_one_relapse() {
        let mut delay = Delay::new(LEADER_DELAY_MAX, 85);
        for seconds in [2, 1, 1, 1] {
            assert_eq!(sample_until(&mut delay, SLOW, Delay::gives_away), seconds);
            let given = std::iter::from_fn(|| delay.gives_away().then(|| delay.give_away()));
            assert_eq!(given.count(), 22);
        }
        assert_eq!(sample_until(&mut delay, Nanos(0), |delay| delay.told().0 == 0), 10);
    }

    #[test]
    fn one_pause_is_no_slowness_however_long() {
        let mut delay = Delay::new(LEADER_DELAY_MAX, 1);
        delay.sample(Nanos(0), Nanos(0));
        delay.sample(MEMORY_MAX, Nanos(0));
        assert!(delay.mean() > LEADER_DELAY_MAX);
        sample_until(&mut delay, Nanos(0), |delay| {
            assert!(!delay.gives_away() && delay.told_lateness().0 == 0);
            delay.mean().0 == 0
        });
    }

    #[test]
    fn nobody_is_starved_by_its_disk_or_beside_a_core_that_is_as_slow() {
        let (quick, mut slow) = (Delay::new(LEADER_DELAY_MAX, 1), Delay::new(LEADER_DELAY_MAX, 1));
        sample_until(&mut slow, SLOW, Delay::gives_away);
        assert!(!quick.is_starved(slow.told_lateness()));
        assert!(quick.is_starved(slow.told()) && !slow.is_starved(slow.told()));
    }

    #[test]
    fn whatever_is_told_overflows_nothing() {
        let delay = Delay::new(LEADER_DELAY_MAX, 1);
        assert!(!delay.is_outdone_by(Millis(u64::MAX)) && !delay.is_matched_by(Millis(u64::MAX)));
    }
}
