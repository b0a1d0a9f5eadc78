//! How much of a snapshot may be on its way.
//!
//! A fixed megabyte carries 15 MB in a second to a replica that is 70 ms away, which then never
//! catches up with a busy shard. More would stand in front of long entries wherever the link or
//! the receiver is the limit. So the window is twice what arrives within the shortest trip that a
//! chunk has taken, as in BBR (N. Cardwell and others, *BBR: Congestion-Based Congestion Control*,
//! 2016). It doubles with each trip while nothing queues, and leaves a queue of one trip then.
//!
//! Invariant: it lies between [`WINDOW_BYTES`] and [`WINDOW_BYTES_MAX`].

use std::collections::VecDeque;

use crate::ids::Nanos;

/// The first window, and the least.
pub(super) const WINDOW_BYTES: u64 = 1 << 20;
/// The largest. A link holds it while the receiver stands still.
const WINDOW_BYTES_MAX: u64 = 16 << 20;

/// A chunk that is not acknowledged.
#[derive(Clone, Copy, Debug)]
struct Flight {
    end: u64,
    since: Nanos,
    /// What had arrived when it left.
    acknowledged: u64,
}

/// See the module's description. All but times are bytes of the snapshot.
#[derive(Debug)]
pub(super) struct Window {
    sent: u64,
    acknowledged: u64,
    limit: u64,
    flights: VecDeque<Flight>,
    shortest_trip_ns: u64,
}

impl Default for Window {
    fn default() -> Self {
        let (limit, flights) = (WINDOW_BYTES, VecDeque::new());
        Window { sent: 0, acknowledged: 0, limit, flights, shortest_trip_ns: u64::MAX }
    }
}

impl Window {
    /// Where the next chunk begins.
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether it may leave.
    pub fn has_room(&self) -> bool {
        self.sent - self.acknowledged < self.limit
    }

    /// Whether anything has arrived.
    pub fn has_answer(&self) -> bool {
        self.acknowledged > 0
    }

    /// A chunk that ends at `end` leaves.
    pub fn send(&mut self, end: u64, now: Nanos) {
        self.sent = end;
        self.flights.push_back(Flight { end, since: now, acknowledged: self.acknowledged });
    }

    /// The receiver says that it has so much. Returns whether that is news.
    pub fn acknowledge(&mut self, received: u64, now: Nanos) -> bool {
        if received <= self.acknowledged || received > self.sent {
            return false;
        }
        self.acknowledged = received;
        let arrived = self.flights.partition_point(|flight| flight.end <= received);
        if let Some(flight) = self.flights.drain(..arrived).next_back() {
            let trip_ns = now.0.saturating_sub(flight.since.0).max(1);
            self.shortest_trip_ns = self.shortest_trip_ns.min(trip_ns);
            let meanwhile = u128::from(received - flight.acknowledged);
            let in_shortest = meanwhile * u128::from(self.shortest_trip_ns) / u128::from(trip_ns);
            self.limit = (2 * in_shortest as u64).clamp(WINDOW_BYTES, WINDOW_BYTES_MAX);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u64 = 128 << 10;
    const MILLI: u64 = 1_000_000;

    /// Sends 256 MiB over a link that is so long, and takes so long for each chunk. Returns how
    /// many milliseconds that took, and the most that was under way.
    fn carry(trip_ns: u64, chunk_ns: u64) -> (u64, u64) {
        let (mut window, mut answers) = (Window::default(), VecDeque::new());
        let (mut now, mut link_free, mut most) = (0, 0, 0);
        while window.acknowledged < 256 << 20 {
            while window.has_room() {
                window.send(window.sent() + CHUNK_BYTES, Nanos(now));
                link_free = now.max(link_free) + chunk_ns;
                answers.push_back((link_free + trip_ns, window.sent()));
            }
            most = most.max(window.sent() - window.acknowledged);
            let (at, received) = answers.pop_front().expect("something is under way");
            now = at;
            assert!(window.acknowledge(received, Nanos(now)));
        }
        (now / MILLI, most)
    }

    #[test]
    fn a_long_link_is_kept_busy_with_no_more_than_one_trip_queued() {
        let (took_ms, most) = carry(40 * MILLI, MILLI);
        assert!(took_ms < 2_048 * 11 / 10, "{took_ms} ms");
        assert!(most <= 2 * 42 * CHUNK_BYTES, "{most} bytes");
        assert_eq!(carry(200 * MILLI, MILLI / 10).1, WINDOW_BYTES_MAX);
    }

    #[test]
    fn a_link_that_is_short_or_slow_gets_the_least_window() {
        for (trip_ns, chunk_ns) in [(MILLI / 10, MILLI / 4), (40 * MILLI, 100 * MILLI)] {
            assert_eq!(carry(trip_ns, chunk_ns).1, WINDOW_BYTES);
        }
    }

    #[test]
    fn what_was_never_sent_or_is_known_to_have_arrived_is_no_news() {
        let mut window = Window::default();
        window.send(10, Nanos(0));
        let news = [11, 0, 4, 4, 10].map(|received| window.acknowledge(received, Nanos(0)));
        assert_eq!(news, [false, false, true, false, true]);
    }
}
