//! Tells traffic that overruns a core from jobs and pipelines that want to be held back (the
//! setting `shed_mixed_after`, ADR 81 and 82).
//!
//! All three keep something on their sockets for as long as they last. What sets an overload apart:
//!
//! - It reads and writes on one connection, as the users of a cache do. A job loads or exports.
//! - Its requests wait long, and no less than those before them did. The queue behind a failover
//!   shrinks.
//! - They become more, or so many that the socket may not hold all. A pipeline that waits for its
//!   replies never has more than its depth, and all of that has come by the end of a long wait.
//! - Others queue at a full core, or many are held back too. A few at a core that has room hold up
//!   nobody but themselves.
//!
//! The wait is CoDel's *sojourn time* (RFC 8289), taken in laps: a lap begins when the connection
//! is held back, and ends when all is used up that waited then, on its socket or received. Of slow
//! commands one receive takes enough for seconds. What waits in the client is not seen, so the
//! socket of such a connection has to be made larger.
//!
//! Invariant: no wait is taken for longer than it was.

use proto::limits::REQUESTS_IN_FLIGHT_MAX;
use shards::ids::Nanos;
use shards::request::Request;

use super::backlog::Backlog;

/// A wait of so many times the setting is too long even if the one before was longer.
const TARGETS_MAX: u64 = 3;
/// What a pipeline has waiting changes by the part of it that is being answered: up to so many
/// bytes of short requests. A queue has to grow by more, and by half.
const GROWTH_BYTES_MIN: usize = REQUESTS_IN_FLIGHT_MAX * 100;

/// The input of a connection that waits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unread {
    /// On its socket.
    pub bytes: usize,
    /// Whether that may be all there is room for, so that more waits in the client.
    pub may_be_full: bool,
    /// Received, and not parsed for want of room. One receive can take most of a pipeline.
    pub kept_bytes: usize,
}

impl Unread {
    fn all_bytes(&self) -> usize {
        self.bytes + self.kept_bytes
    }
}

/// What a connection has asked for in one read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Brought<'a> {
    /// Of the engine.
    pub requests: &'a [Request],
    /// Whether there was a script that only reads. What scripts need is asked for later, and in
    /// nobody's name.
    pub script_reads: bool,
    /// Whether there was one that may write. That is no read as well: jobs load through scripts.
    pub script_writes: bool,
}

/// The waits of a connection since it last caught up. See the module's description.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sojourn {
    lap: Lap,
    /// Whether the lap before has shown traffic.
    was_traffic: bool,
    /// The laps before, if they were long ones of traffic.
    long_laps: Option<LongLaps>,
}

#[derive(Clone, Copy, Debug)]
struct LongLaps {
    /// What waited at the start or the end of the first, whichever was more.
    first_bytes: usize,
    last_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lap {
    /// What it began with,
    unread: Unread,
    /// and what is left of that.
    backlog: Backlog,
    /// How long those of its bytes waited that were used up last.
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
    /// The connection is held back, with many others or not. A wait of `target` is long. Returns
    /// whether the last whole lap has shown the connection to be traffic.
    pub fn note_held(
        &mut self,
        (now, target): (Nanos, Nanos),
        has_company: bool,
        unread: impl FnOnce() -> Unread,
    ) -> bool {
        if self.lap.backlog.is_over() {
            let ended = std::mem::take(&mut self.lap);
            self.was_traffic = ended.is_traffic();
            self.lap.unread = unread();
            let most_bytes = ended.unread.all_bytes().max(self.lap.unread.all_bytes());
            let first_bytes = self.long_laps.map_or(most_bytes, |laps| laps.first_bytes);
            self.long_laps = (self.was_traffic && ended.waited_ns >= target.0)
                .then_some(LongLaps { first_bytes, last_ns: ended.waited_ns });
            self.lap.backlog.begin(self.lap.unread.all_bytes(), now);
        }
        self.lap.has_company |= has_company;
        self.was_traffic
    }

    /// So many bytes do not wait any more, neither on the socket nor received.
    #[inline]
    pub fn note_used(&mut self, bytes: usize, now: Nanos) {
        if bytes > 0 && !self.lap.backlog.is_over() {
            self.lap.waited_ns = self.lap.backlog.age(now);
            self.lap.backlog.shrink(bytes);
        }
    }

    /// The connection, which is behind, has brought this.
    pub fn note_brought(&mut self, Brought { requests, script_reads, script_writes }: Brought<'_>) {
        let Lap { has_read, has_written, .. } = &mut self.lap;
        *has_read = *has_read || script_reads || requests.iter().any(|one| one.is_read);
        *has_written = *has_written || script_writes || requests.iter().any(|one| !one.is_read);
    }

    /// If the connection is part of an overload: for how long it has been served in the two laps
    /// that show it. How much waits now is asked only if all else is so: each lap of an overload is
    /// longer than the last, so that the start of the next may be seconds away.
    pub fn overrun_for(
        &self,
        (now, target): (Nanos, Nanos),
        waiting_bytes: impl FnOnce() -> usize,
    ) -> Option<Nanos> {
        let LongLaps { first_bytes, last_ns } = self.long_laps?;
        let age_ns = self.lap.backlog.age(now);
        let grown_bytes = first_bytes + GROWTH_BYTES_MIN.max(first_bytes / 2);
        let is_overrun = age_ns >= last_ns.min(TARGETS_MAX * target.0)
            && self.lap.is_traffic()
            && (self.lap.unread.may_be_full || waiting_bytes() >= grown_bytes);
        is_overrun.then(|| Nanos(last_ns + age_ns))
    }

    /// The same for a connection that has just been shed, of which one lap shows it. Its queue
    /// stands in its client, and would grow there for as long as two of them take.
    pub fn overrun_again_for(&self, now: Nanos, target: Nanos) -> Option<Nanos> {
        let age_ns = self.lap.backlog.age(now);
        let is_overrun = age_ns >= target.0 && self.lap.unread.may_be_full && self.lap.is_traffic();
        is_overrun.then_some(Nanos(age_ns))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use shards::command::{Command, Operation};
    use shards::ids::ShardId;
    use shards::reply::Token;
    use shards::request::RequestBatch;

    use super::*;

    const TARGET: Nanos = Nanos(100);
    /// Bytes that are received in each nanosecond.
    const PACE: usize = GROWTH_BYTES_MIN / 50;
    /// At the start of so long a lap the socket may be full.
    const FULL: u64 = 500;
    /// Whether requests read, and whether others are held back.
    type Kind = (&'static [bool], bool);
    const TRAFFIC: Kind = (&[true, false], true);

    /// Requests that read or not.
    pub fn requests(reads: &[bool]) -> Vec<Request> {
        let mut batch = RequestBatch::default();
        let operation = Operation::GetStart { halvings: 0, peek: false };
        batch.push(ShardId(0), Token::default(), false, &Command { key: b"k", operation });
        let mut requests = vec![batch.requests()[0]; reads.len()];
        requests.iter_mut().zip(reads).for_each(|(request, &reads)| request.is_read = reads);
        requests
    }

    /// Runs laps of these kinds and lengths, in each of which the queue goes evenly to what the
    /// next begins with. Returns in which of them the connection is first found overrun and for how
    /// long, and whether one was traffic.
    fn run(laps: &[(Kind, u64)]) -> (Option<(usize, u64)>, bool) {
        let (mut sojourn, mut now, mut was_traffic) = (Sojourn::default(), Nanos(0), false);
        for (number, &((reads, has_company), length)) in laps.iter().enumerate() {
            let requests = requests(reads);
            let bytes = length as usize * PACE;
            let unread = Unread { bytes, may_be_full: length >= FULL, kept_bytes: 0 };
            let next = laps.get(number + 1).map_or(length, |&(_, next)| next);
            for age in 1..=length {
                let waiting = (length * (length - age) + next * age) / length;
                was_traffic |= sojourn.note_held((now, TARGET), has_company, || unread);
                now.0 += 1;
                if let Some(span) = sojourn.overrun_for((now, TARGET), || waiting as usize * PACE) {
                    return (Some((number, span.0)), was_traffic);
                }
                sojourn.note_used(PACE, now);
                sojourn.note_brought(Brought { requests: &requests, ..Brought::default() });
            }
        }
        (None, was_traffic)
    }

    fn overrun(lengths: &[u64]) -> Option<(usize, u64)> {
        run(&lengths.iter().map(|&length| (TRAFFIC, length)).collect::<Vec<_>>()).0
    }

    #[test]
    fn a_long_wait_is_an_overload_if_it_grows_however_slowly_or_the_socket_is_full() {
        assert_eq!(overrun(&[30, 60, 120, 240, 480]), Some((3, 240)));
        assert_eq!(overrun(&[100, 110, 120, 130, 140, 150, 160, 170]), Some((6, 300)));
        assert_eq!(overrun(&[900, 800]), Some((1, 1_200)), "it is far too long in any case");
    }

    #[test]
    fn short_waits_a_stall_and_a_queue_that_drains_are_no_overload() {
        assert_eq!(overrun(&[99; 50]), None);
        assert_eq!(overrun(&[10, 10, 5_000, 10, 10, 5_000, 10]), None);
        assert_eq!(overrun(&[10, 400, 299, 220, 160, 120, 90]), None);
        assert_eq!(overrun(&[100, 90, 150, 160]), None, "what was before a short one is over");
    }

    #[test]
    fn a_pipeline_of_one_depth_is_no_overload_however_long_it_waits() {
        assert_eq!(overrun(&[[330, 400, 360, 450]; 10].concat()), None);
    }

    #[test]
    fn a_pipeline_that_was_still_coming_when_its_first_long_wait_began_has_not_grown() {
        assert_eq!(overrun(&[100, 450, 450, 450]), None);
    }

    #[test]
    fn a_queue_has_not_grown_by_what_was_kept_or_being_answered_before() {
        let has_grown = |laps: [(usize, usize); 2], waiting_bytes| {
            let mut sojourn = Sojourn::default();
            for (now, (bytes, kept_bytes)) in [Nanos(0), TARGET].into_iter().zip(laps) {
                sojourn.note_used(usize::MAX, now);
                let unread = Unread { bytes, kept_bytes, may_be_full: false };
                sojourn.note_held((now, TARGET), true, || unread);
                (sojourn.lap.has_read, sojourn.lap.has_written) = (true, true);
            }
            sojourn.overrun_for((Nanos(2 * TARGET.0), TARGET), || waiting_bytes).is_some()
        };
        assert!(!has_grown([(20_000, 200_000), (20_000, 0)], 329_999));
        assert!(has_grown([(20_000, 0), (20_000, 200_000)], 330_000));
        assert!(!has_grown([(20_000, 0); 2], 19_999 + GROWTH_BYTES_MIN));
        assert!(has_grown([(20_000, 0); 2], 20_000 + GROWTH_BYTES_MIN));
    }

    #[test]
    fn loads_exports_and_who_waits_alone_are_never_overrun_and_keep_their_sockets() {
        for job in [(&[false][..], true), (&[true], true), (TRAFFIC.0, false)] {
            assert_eq!(run(&[(job, 100), (job, 200), (job, 400)]), (None, false));
            assert_eq!(run(&[(job, 100), (TRAFFIC, 200), (job, 400)]).0, None);
        }
    }

    #[test]
    fn traffic_is_known_by_its_first_lap() {
        assert!(!run(&[(TRAFFIC, 9)]).1);
        assert!(run(&[(TRAFFIC, 1), (TRAFFIC, 1)]).1);
    }

    #[test]
    fn traffic_is_known_throughout_its_second_lap_so_that_its_socket_is_made_larger_early() {
        let (mut sojourn, byte) = (Sojourn::default(), Unread { bytes: 1, ..Unread::default() });
        sojourn.note_held((Nanos(0), TARGET), true, || byte);
        sojourn.note_brought(Brought { requests: &requests(TRAFFIC.0), ..Brought::default() });
        sojourn.note_used(1, Nanos(1));
        assert!((1..3).all(|now| sojourn.note_held((Nanos(now), TARGET), true, || byte)));
    }

    #[test]
    fn the_time_between_two_laps_is_no_wait() {
        let traffic = Lap { has_read: true, has_written: true, ..Lap::default() };
        let (mut sojourn, byte) = (Sojourn::default(), Unread { bytes: 1, ..Unread::default() });
        sojourn.note_held((Nanos(0), TARGET), true, || byte);
        sojourn.lap = Lap { backlog: sojourn.lap.backlog, has_company: true, ..traffic };
        sojourn.note_used(1, Nanos(107));
        sojourn.note_used(1, Nanos(500));
        sojourn.note_held((Nanos(1_000), TARGET), true, || byte);
        assert_eq!(sojourn.long_laps.map(|laps| laps.last_ns), Some(107));
    }
}
