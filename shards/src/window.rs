//! How many bytes of requests of one kind may be under way: from a core to one leader, or of one
//! connection.
//!
//! Nobody tells a core what links and disks carry, and it shares them with others. It sees how long
//! its writes take, though. While that is less than a *target* the window grows by what is
//! answered, as in TCP's slow start. Beyond it the window shrinks to what would have taken the
//! target, as in Swift (G. Kumar and others, *Swift: Delay is Simple and Effective for Congestion
//! Control in the Datacenter*, 2020). It learns a trip late, so it grows no further than to what
//! would have met the target on that trip, as in FAST TCP (D. Wei and others, 2006). So a queue is
//! left on the way that keeps it busy, and is short in time whatever it is in bytes.
//!
//! The target is what the fastest write has taken, as far as that can be borne, and the time that
//! writes may queue: a way that is long is not full.
//!
//! Invariants: the limit is never below its floor, and grows only while it is made use of.

use crate::ids::Nanos;

/// A limit grows as long as one part in so many of it is in use. One shard alone gets half.
const USED_PARTS: usize = 4;

/// What a window had in it when a request had left.
#[derive(Clone, Copy, Debug, Default)]
pub struct Departure {
    under_way_bytes: usize,
    /// The part of its shard.
    shard_bytes: usize,
}

/// See the module's description.
#[derive(Debug)]
pub struct Window {
    limit_bytes: usize,
    limit_bytes_min: usize,
    under_way_bytes: usize,
    queueing: Nanos,
    trip_max: Nanos,
    fastest: Nanos,
}

impl Window {
    /// A window that begins with the least it can have, for requests that may queue for so long, on
    /// a way that takes `trip_max` at most when it is empty.
    pub fn new(limit_bytes_min: usize, queueing: Nanos, trip_max: Nanos) -> Self {
        let (limit_bytes, fastest) = (limit_bytes_min, trip_max);
        Window { limit_bytes, limit_bytes_min, under_way_bytes: 0, queueing, trip_max, fastest }
    }

    /// Whether a shard that has `shard_bytes` under way may send a write, of whatever length. It
    /// may have as much as is still free, as in `engine/room.rs`.
    pub fn has_room(&self, shard_bytes: usize) -> bool {
        shard_bytes + self.under_way_bytes < self.limit_bytes
    }

    /// What has left and is not released.
    pub fn under_way_bytes(&self) -> usize {
        self.under_way_bytes
    }

    /// What a shard may add to what [`has_room`](Self::has_room) allows, and still leave some.
    pub fn half_bytes(&self) -> usize {
        self.limit_bytes / 2
    }

    /// A write leaves, for a shard that has `shard_bytes` under way with it.
    pub fn take(&mut self, bytes: usize, shard_bytes: usize) -> Departure {
        self.under_way_bytes += bytes;
        Departure { under_way_bytes: self.under_way_bytes, shard_bytes }
    }

    /// A write was answered.
    pub fn release(&mut self, bytes: usize) {
        self.under_way_bytes -= bytes;
    }

    /// Learns how long the way is at most.
    pub fn note_trip(&mut self, took: Nanos) {
        self.fastest = self.fastest.min(took);
    }

    /// Takes the way to have become longer, if a request was late although the window is least.
    pub fn doubt_distance(&mut self, took: Nanos) {
        if took.0 > self.fastest.0 + self.queueing.0 && self.limit_bytes == self.limit_bytes_min {
            self.fastest = took.min(self.trip_max);
        }
    }

    /// Learns from a write of so many bytes that has gone the whole way, or that it was waited for
    /// in vain. It is not released yet.
    pub fn adapt(&mut self, bytes: usize, departure: Departure, took: Nanos) {
        let target = Nanos(self.fastest.0 + self.queueing.0);
        if took > target {
            let in_time = (bytes as u128 * u128::from(target.0) / u128::from(took.0)) as usize;
            return self.shrink(bytes - in_time, departure);
        }
        // A limit of `needed_bytes` would have let it leave, and has made it queue for so long.
        let needed_bytes = (departure.under_way_bytes + departure.shard_bytes) as u128;
        let queued = u128::from(took.0.saturating_sub(self.fastest.0));
        if USED_PARTS * self.used_bytes(departure) > self.limit_bytes
            && self.limit_bytes as u128 * queued <= needed_bytes * u128::from(self.queueing.0)
        {
            self.limit_bytes += bytes;
        }
    }

    /// Of writes that are answered together, the last would find the window empty.
    fn used_bytes(&self, departure: Departure) -> usize {
        departure.under_way_bytes.max(self.under_way_bytes)
    }

    /// Learns that so many bytes were too many.
    pub fn shrink(&mut self, bytes: usize, departure: Departure) {
        // A limit that was not in use has not caused that, and is no measure.
        let used = self.limit_bytes.min(2 * self.used_bytes(departure));
        self.limit_bytes = used.saturating_sub(bytes).max(self.limit_bytes_min);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUEING: Nanos = Nanos(1_000_000);
    const TRIP_MAX: Nanos = Nanos(2 * QUEUEING.0);
    const WRITE_BYTES: usize = 100;

    /// Keeps the window full on a way that takes `write_ns` for each write, one after the other.
    /// Returns how long the last ones took at most.
    fn fill(window: &mut Window, write_ns: u64) -> u64 {
        let (mut now, mut longest) = (0, 0);
        let mut sent = std::collections::VecDeque::new();
        for left in (0..100_000).rev() {
            while window.has_room(0) {
                sent.push_back((now, window.take(WRITE_BYTES, 0)));
            }
            now += write_ns;
            let (left_at, departure) = sent.pop_front().expect("one is under way");
            let took = now - left_at;
            window.note_trip(Nanos(took));
            window.adapt(WRITE_BYTES, departure, Nanos(took));
            window.release(WRITE_BYTES);
            longest = if left < 10_000 { longest.max(took) } else { 0 };
        }
        window.release(sent.len() * WRITE_BYTES);
        longest
    }

    #[test]
    fn writes_take_about_the_target_whatever_the_way_carries_and_has_carried() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING, TRIP_MAX);
        for write_ns in [100_000, 1_000, 50_000, 500] {
            let took = fill(&mut window, write_ns);
            let most = (QUEUEING.0 + write_ns) / 10 * 11 + write_ns;
            assert!((QUEUEING.0..=most).contains(&took), "{took} ns at {write_ns} each");
        }
        assert_eq!(fill(&mut window, 3 * QUEUEING.0), 3 * QUEUEING.0, "one at a time");
    }

    #[test]
    fn a_window_that_is_hardly_used_does_not_grow() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING, TRIP_MAX);
        for _ in 0..1_000 {
            let departure = window.take(WRITE_BYTES, 0);
            window.adapt(WRITE_BYTES, departure, Nanos(1));
            window.release(WRITE_BYTES);
        }
        assert_eq!(window.limit_bytes, USED_PARTS * WRITE_BYTES);
    }

    #[test]
    fn a_way_that_is_long_is_not_taken_for_full_although_it_once_was_short() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING, TRIP_MAX);
        window.note_trip(Nanos(1));
        for _ in 0..8 {
            let mut used = Vec::new();
            while window.has_room(0) {
                used.push(window.take(WRITE_BYTES, 0));
            }
            for departure in used {
                window.doubt_distance(TRIP_MAX);
                window.adapt(WRITE_BYTES, departure, TRIP_MAX);
                window.release(WRITE_BYTES);
            }
        }
        assert_eq!(window.limit_bytes, WRITE_BYTES << 8, "it doubles with each trip");
    }

    #[test]
    fn one_late_write_ends_a_limit_from_better_times() {
        let mut window = Window::new(WRITE_BYTES, QUEUEING, TRIP_MAX);
        fill(&mut window, 1_000);
        let departure = window.take(10 * WRITE_BYTES, 0);
        window.adapt(WRITE_BYTES, departure, Nanos(2 * QUEUEING.0));
        assert!(window.limit_bytes < 20 * WRITE_BYTES);
    }
}
