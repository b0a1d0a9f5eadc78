//! Tells the log when this node keeps requests waiting for want of processor time or a quick disk.
//!
//! A node that is slower than the others says so as it gives its shards away. Where all have the
//! same quota nothing moves, and a mild quota stops a node for tens of milliseconds without making
//! its mean delay long. Its clients would be the only ones to know.

use std::time::Duration;

use tokio::time::Instant;

use super::collector::Collector;

/// Over how long a node is judged.
const SPAN: Duration = Duration::from_secs(10);
/// So many stops within it are told. Fewer may be a burst, as at a start.
const STOPS_MIN: u64 = 5;
/// Time between two lines while it lasts.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);

/// Remembers how the present span has been, and when something was last told.
#[derive(Debug, Default)]
pub struct Watch {
    /// When it began, and how often the process had been stopped by then.
    began: Option<(Instant, u64)>,
    was_quick: bool,
    told: Option<Instant>,
}

/// What there is to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    /// A quota has stopped the process so often.
    Throttled(u64),
    /// Some core had a long delay at every look.
    Slow,
}

impl Watch {
    /// Looks at the cores, and tells the log what there is to tell. Due every second or so.
    pub async fn look(&mut self, collector: &Collector) {
        let report = collector.report().await;
        let delays = report.cores.iter().flatten().map(|core| core.counters.delay_ns);
        let delay = Duration::from_nanos(delays.max().unwrap_or(0));
        let limit = collector.config().leader_delay_max;
        let is_slow = !limit.is_zero() && delay > limit;
        let stops = || cgroup::Groups::of_process().throttled_periods();
        match self.note(Instant::now(), is_slow, stops) {
            None => {}
            Some(News::Throttled(stops)) => tracing::warn!(
                stops,
                seconds = SPAN.as_secs(),
                "the quota of processor time is used up again and again, and all requests wait for \
                 its next period: raise it to the number of `cores`, and leave `busy_poll` off"
            ),
            Some(News::Slow) => tracing::warn!(
                delay_ms = delay.as_millis() as u64,
                "requests keep waiting for a CPU or for the disk: the metrics tell which, by the \
                 lateness of the cores and the writes of their logs"
            ),
        }
    }

    fn note(&mut self, now: Instant, is_slow: bool, stops: impl Fn() -> u64) -> Option<News> {
        let (began, stops_before) = *self.began.get_or_insert_with(|| (now, stops()));
        self.was_quick |= !is_slow;
        if now - began < SPAN {
            return None;
        }
        let stops = stops();
        self.began = Some((now, stops));
        let news = match (stops.saturating_sub(stops_before), std::mem::take(&mut self.was_quick)) {
            (stops @ STOPS_MIN.., _) => News::Throttled(stops),
            (_, false) => News::Slow,
            (_, true) => return None,
        };
        if self.told.is_some_and(|told| now - told < REPEAT_PERIOD) {
            return None;
        }
        self.told = Some(now);
        Some(news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is told in 100 s, and when, of a node that is slow and was stopped as these say.
    fn told(is_slow: fn(u64) -> bool, stops: fn(u64) -> u64) -> Vec<(u64, News)> {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let look = |second| {
            let now = start + Duration::from_secs(second);
            Some((second, watch.note(now, is_slow(second), || stops(second))?))
        };
        (0..100).filter_map(look).collect()
    }

    #[test]
    fn what_lasts_is_told_once_a_minute_and_what_passes_is_not() {
        assert_eq!(told(|_| true, |_| 0), [(10, News::Slow), (70, News::Slow)]);
        assert_eq!(told(|second| second % 10 != 3, |second| 1_000 + second / 3), []);
        let throttled = told(|_| false, |second| second.clamp(20, 50));
        assert_eq!(throttled, [(30, News::Throttled(10))]);
    }
}
