//! How many bytes of heavy writes a core may have under way to one leader.
//!
//! Nobody tells a core what links and disks carry, and it shares them with others. It sees how long
//! its writes take, though. While that is less than a *target* the window grows by what is
//! answered, as in TCP's slow start. Beyond it the window shrinks to what would have taken the
//! target, as in Swift (G. Kumar and others, *Swift: Delay is Simple and Effective for Congestion
//! Control in the Datacenter*, 2020). So a queue is left on the way that keeps it busy, and is
//! short in time whatever it is in bytes.
//!
//! The target is what the fastest write has taken, as far as that can be borne, and the time that
//! writes may queue: a way that is long is not full.
//!
//! Invariants: the limit is never below its floor, and grows only while it is made use of.

use crate::ids::Nanos;

/// A limit grows as long as one part in so many of it is in use. One shard alone gets half.
const USED_PARTS: usize = 4;

/// See the module's description.
#[derive(Debug)]
pub(super) struct Window {
    limit_bytes: usize,
    limit_bytes_min: usize,
    under_way_bytes: usize,
    queueing: Nanos,
    fastest: Nanos,
}

impl Window {
    /// A window that begins with the least it can have, for writes that may queue for so long.
    pub fn new(limit_bytes_min: usize, queueing: Nanos) -> Self {
        let (limit_bytes, fastest) = (limit_bytes_min, Nanos(2 * queueing.0));
        Window { limit_bytes, limit_bytes_min, under_way_bytes: 0, queueing, fastest }
    }

    /// Whether a shard that has `shard_bytes` under way may send a write, of whatever length. It
    /// may have as much as is still free, as in [`Room`](crate::engine::room::Room).
    pub fn has_room(&self, shard_bytes: usize) -> bool {
        shard_bytes + self.under_way_bytes < self.limit_bytes
    }

    /// What a shard may add to what [`has_room`](Self::has_room) allows, and still leave some.
    pub fn half_bytes(&self) -> usize {
        self.limit_bytes / 2
    }

    /// A write leaves. Returns what is under way with it.
    pub fn take(&mut self, bytes: usize) -> usize {
        self.under_way_bytes += bytes;
        self.under_way_bytes
    }

    /// A write was answered.
    pub fn release(&mut self, bytes: usize) {
        self.under_way_bytes -= bytes;
    }

    /// Learns from a write of so many bytes that has gone the whole way, or that it was waited for
    /// in vain. It is not released yet, and `used_bytes` were under way when it had left.
    pub fn adapt(&mut self, bytes: usize, used_bytes: usize, took: Nanos) {
        // Of writes that are answered together, the last would find the window empty.
        let used_bytes = used_bytes.max(self.under_way_bytes);
        self.fastest = self.fastest.min(took);
        let target = Nanos(self.fastest.0 + self.queueing.0);
        if took > target {
            let in_time = (bytes as u128 * u128::from(target.0) / u128::from(took.0)) as usize;
            // A limit that was not in use has not caused the delay, and is no measure.
            let used = self.limit_bytes.min(2 * used_bytes);
            self.limit_bytes = used.saturating_sub(bytes - in_time).max(self.limit_bytes_min);
        } else if USED_PARTS * used_bytes > self.limit_bytes {
            self.limit_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUEING: Nanos = Nanos(1_000_000);
    const WRITE_BYTES: usize = 100;

    /// Keeps the window full on a way that takes `write_ns` for each write, one after the other.
    /// Returns how long the last ones took at most.
    fn fill(window: &mut Window, write_ns: u64) -> u64 {
        let (mut now, mut longest) = (0, 0);
        let mut sent = std::collections::VecDeque::new();
        for left in (0..100_000).rev() {
            while window.has_room(0) {
                window.take(WRITE_BYTES);
                sent.push_back(now);
            }
            now += write_ns;
            let took = now - sent.pop_front().expect("one is under way");
            window.adapt(WRITE_BYTES, 0, Nanos(took));
            window.release(WRITE_BYTES);
            longest = if left < 10_000 { longest.max(took) } else { 0 };
        }
        window.release(sent.len() * WRITE_BYTES);
        longest
    }

    #[test]
    fn writes_take_about_the_target_whatever_the_way_carries_and_has_carried() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING);
        for write_ns in [100_000, 1_000, 50_000, 500] {
            let took = fill(&mut window, write_ns);
            // A window learns of a delay a trip late, and has doubled by then.
            let most = 2 * (QUEUEING.0 + write_ns) + write_ns;
            assert!((QUEUEING.0..=most).contains(&took), "{took} ns at {write_ns} each");
        }
        assert_eq!(fill(&mut window, 3 * QUEUEING.0), 3 * QUEUEING.0, "one at a time");
    }

    #[test]
    fn a_window_that_is_hardly_used_does_not_grow() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING);
        for _ in 0..1_000 {
            window.take(WRITE_BYTES);
            window.adapt(WRITE_BYTES, 0, Nanos(1));
            window.release(WRITE_BYTES);
        }
        assert_eq!(window.limit_bytes, USED_PARTS * WRITE_BYTES);
    }

    #[test]
    fn a_way_that_is_long_is_not_taken_for_full() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING);
        for _ in 0..8 {
            let mut used = Vec::new();
            while window.has_room(0) {
                used.push(window.take(WRITE_BYTES));
            }
            for used_bytes in used {
                window.adapt(WRITE_BYTES, used_bytes, Nanos(2 * QUEUEING.0));
                window.release(WRITE_BYTES);
            }
        }
        assert_eq!(window.limit_bytes, WRITE_BYTES << 8, "it doubles with each trip");
    }

    #[test]
    fn one_late_write_ends_a_limit_from_better_times() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING);
        fill(&mut window, 1_000);
        window.take(10 * WRITE_BYTES);
        window.adapt(WRITE_BYTES, 0, Nanos(2 * QUEUEING.0));
        assert!(window.limit_bytes < 20 * WRITE_BYTES);
    }
}
