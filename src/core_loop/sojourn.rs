//! Tells traffic that overruns a core from jobs and pipelines that want to be held back (the
//! setting `shed_mixed_after`, ADR 81).
//!
//! All three keep something on their sockets for as long as they last. What sets an overload apart:
//!
//! - It reads and writes on one connection, as the users of a cache do. A job loads or exports.
//! - Its requests wait long. A pipeline that waits for its replies has a short queue.
//! - They wait no less than those before them did. The queue behind a failover shrinks.
//! - Other connections queue too. One alone holds up nobody but itself.
//!
//! The wait is CoDel's *sojourn time* (RFC 8289), taken in laps: a lap begins when the connection
//! has to queue, and ends when all is received that lay on its socket then. What waits in the
//! client is not seen, so the socket of such a connection has to be made larger.
//!
//! Invariant: no wait is taken for longer than it was.

use shards::ids::Nanos;
use shards::request::Request;

use super::backlog::Backlog;
use super::shares::FILLING_BYTES_MIN;

/// A wait of so many times the setting is too long even if the one before was longer.
const TARGETS_MAX: u64 = 3;

/// The waits of a connection since it last caught up. See the module's description.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sojourn {
    lap: Lap,
    /// How long the lap before took, if it was one of traffic.
    last_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lap {
    backlog: Backlog,
    /// How long those of its bytes waited that were received last.
    waited_ns: u64,
    has_read: bool,
    has_written: bool,
    has_company: bool,
}

impl Lap {
    fn is_traffic(&self) -> bool {
        self.has_read && self.has_written && self.has_company
    }
}

impl Sojourn {
    /// The connection has to queue, behind others or not. Returns whether its socket may be too
    /// small to show how long its requests wait.
    pub fn note_queued(
        &mut self,
        now: Nanos,
        is_behind_others: bool,
        unread_bytes: impl FnOnce() -> usize,
    ) -> bool {
        let mut wants_room = false;
        if self.lap.backlog.is_over() {
            let (ended, bytes) = (std::mem::take(&mut self.lap), unread_bytes());
            self.last_ns = if ended.is_traffic() { ended.waited_ns } else { 0 };
            self.lap.backlog.begin(bytes, now);
            wants_room = ended.is_traffic() && bytes >= FILLING_BYTES_MIN;
        }
        self.lap.has_company |= is_behind_others;
        wants_room
    }

    /// So many bytes have left the socket.
    #[inline]
    pub fn note_received(&mut self, bytes: usize, now: Nanos) {
        if !self.lap.backlog.is_over() {
            self.lap.waited_ns = self.lap.backlog.age(now);
            self.lap.backlog.shrink(bytes);
        }
    }

    /// The connection, which is behind, has brought these.
    pub fn note_requests(&mut self, requests: &[Request]) {
        let Lap { has_read, has_written, .. } = &mut self.lap;
        *has_read = *has_read || requests.iter().any(|request| request.is_read);
        *has_written = *has_written || requests.iter().any(|request| !request.is_read);
    }

    /// If the connection is part of an overload: for how long it has been served in the two laps
    /// that show it. Each has to take `target` at least.
    #[inline]
    pub fn overrun_for(&self, now: Nanos, target: Nanos) -> Option<Nanos> {
        let age_ns = self.lap.backlog.age(now);
        let is_overrun = self.last_ns >= target.0
            && age_ns >= self.last_ns.min(TARGETS_MAX * target.0)
            && self.lap.is_traffic();
        is_overrun.then(|| Nanos(self.last_ns + age_ns))
    }
}

#[cfg(test)]
mod tests {
    use shards::command::{Command, Operation};
    use shards::ids::ShardId;
    use shards::reply::Token;
    use shards::request::RequestBatch;

    use super::*;
    use crate::core_loop::shares::SHARE_BYTES;

    const TARGET: Nanos = Nanos(100);
    /// Whether requests read, and whether others queue.
    type Kind = (&'static [bool], bool);
    const TRAFFIC: Kind = (&[true, false], true);

    /// Runs laps of these kinds and lengths, with a share in each nanosecond. Returns in which of
    /// them the connection is first found overrun and for how long, and whether it wanted room.
    fn run(laps: &[(Kind, u64)]) -> (Option<(usize, u64)>, bool) {
        let mut batch = RequestBatch::default();
        let operation = Operation::GetStart { halvings: 0, peek: false };
        let command = Command { key: b"k", operation };
        batch.push(ShardId(0), Token::default(), false, &command);
        let (mut sojourn, mut now, mut wants_room) = (Sojourn::default(), Nanos(0), false);
        for (number, &((reads, has_company), length)) in laps.iter().enumerate() {
            let mut requests = vec![batch.requests()[0]; reads.len()];
            requests.iter_mut().zip(reads).for_each(|(request, &reads)| request.is_read = reads);
            for _ in 0..length {
                wants_room |=
                    sojourn.note_queued(now, has_company, || length as usize * SHARE_BYTES);
                now.0 += 1;
                if let Some(span) = sojourn.overrun_for(now, TARGET) {
                    return (Some((number, span.0)), wants_room);
                }
                sojourn.note_received(SHARE_BYTES, now);
                sojourn.note_requests(&requests);
            }
        }
        (None, wants_room)
    }

    fn overrun(lengths: &[u64]) -> Option<(usize, u64)> {
        run(&lengths.iter().map(|&length| (TRAFFIC, length)).collect::<Vec<_>>()).0
    }

    #[test]
    fn a_long_wait_that_does_not_get_shorter_is_an_overload() {
        assert_eq!(overrun(&[30, 60, 120, 240]), Some((3, 240)));
        assert_eq!(overrun(&[100, 100]), Some((1, 200)));
        assert_eq!(overrun(&[900, 800]), Some((1, 1_200)), "it is far too long in any case");
    }

    #[test]
    fn short_waits_a_stall_and_a_queue_that_drains_are_no_overload() {
        assert_eq!(overrun(&[99; 50]), None);
        assert_eq!(overrun(&[10, 10, 5_000, 10, 10, 5_000, 10]), None);
        assert_eq!(overrun(&[10, 400, 299, 220, 160, 120, 90]), None);
    }

    #[test]
    fn loads_exports_and_who_queues_alone_are_never_overrun_and_keep_their_sockets() {
        for job in [(&[false][..], true), (&[true], true), (TRAFFIC.0, false)] {
            assert_eq!(run(&[(job, 100), (job, 200), (job, 400)]), (None, false));
            assert_eq!(run(&[(job, 100), (TRAFFIC, 200), (job, 400)]).0, None);
        }
    }

    #[test]
    fn traffic_wants_room_once_its_socket_may_be_full() {
        assert!(!run(&[(TRAFFIC, 1); 9]).1);
        assert!(run(&[(TRAFFIC, 1), (TRAFFIC, 2)]).1);
    }

    #[test]
    fn the_time_between_two_laps_is_no_wait() {
        let traffic = Lap { has_read: true, has_written: true, ..Lap::default() };
        let mut sojourn = Sojourn::default();
        sojourn.note_queued(Nanos(0), true, || 1);
        sojourn.lap = Lap { backlog: sojourn.lap.backlog, has_company: true, ..traffic };
        sojourn.note_received(1, Nanos(7));
        sojourn.note_received(1, Nanos(500));
        sojourn.note_queued(Nanos(1_000), true, || 1);
        assert_eq!(sojourn.last_ns, 7);
    }
}
