//! When a connection that cannot catch up is refused until it has.
//!
//! What a client sends beyond what a core can do waits on its socket, and then in the client, where
//! no server sees how old it is. A client that does not slow down would have every answer come
//! later than the one before, in the end all after their callers have given up. So its queue is
//! emptied by refusals, for one of two reasons:
//!
//! - By default, because it is [traffic that overruns its core](super::sojourn). For a while behind
//!   that it takes less to show it again (ADR 90).
//! - With `shed_after`, because its socket has not been empty for so long (ADR 48). That meets
//!   every client, also a bulk load that wants to be held back.
//!
//! Neither asks which of the core's limits holds the connection back: that depends on its values,
//! keys and commands, and its client waits all the same (ADR 82).
//!
//! Invariant: a connection is refused for no longer at a time than it was served before.

use std::rc::Rc;

use shards::ids::Nanos;

use super::sojourn::{Brought, Sojourn, Unread};

/// Room on the socket of a connection that is shed, or may have to be. With less its queue stands
/// in the client, where it has no age, and it seems to have caught up after each receive.
pub const SHED_SOCKET_BYTES: libc::c_int = 2 << 20;
/// What the system has to allow a socket for that: Linux makes room for half of it at most.
pub const RECEIVE_BUFFER_BYTES_MIN: u64 = 2 * SHED_SOCKET_BYTES as u64;
/// A socket that was not made larger may be full with so many bytes: Linux lets a new one take
/// about twice as many.
pub const FILLING_BYTES_MIN: usize = 32 << 10;
/// The same for one that was. The kernel counts what it needs beside the bytes against its room.
pub const SHED_FILLING_BYTES_MIN: usize = SHED_SOCKET_BYTES as usize / 2;
/// Connections that get a larger one. The kernel's memory for all sockets is limited, and links
/// need some of it.
const WIDENED_MAX: usize = 128;
/// Up to so many connections that are held back at once are taken for the workers of a job.
pub const WORKERS_MAX: usize = 8;
/// For so many times `shed_mixed_after` behind a refusal, a connection that is held back is taken
/// to be in the same overload. CoDel remembers for as many of its intervals (RFC 8289).
const REMEMBERED_TARGETS: u64 = 16;

/// The settings `shed_after` and `shed_mixed_after`. Zero is never.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    pub with_all: Nanos,
    pub with_traffic: Nanos,
}

/// The connections of a core that do not keep up. Each counts for as long as it keeps a share in
/// one of these, so that none can be forgotten when it closes.
#[derive(Debug, Default)]
pub struct Laggards {
    held: Rc<()>,
    widened: Rc<()>,
}

impl Laggards {
    /// How many have a larger socket.
    pub fn widened_sockets(&self) -> usize {
        Rc::strong_count(&self.widened) - 1
    }

    fn are_a_crowd(&self) -> bool {
        Rc::strong_count(&self.held) - 1 > WORKERS_MAX
    }
}

/// How a connection has kept up with its client.
#[derive(Debug, Default)]
pub struct Shedding {
    /// None if it has not been held back since it last had no request waiting.
    lag: Option<Box<Lag>>,
    /// Its place among the [`Laggards`] with a larger socket, once it has one.
    widened: Option<Rc<()>>,
    /// Until when it counts as just shed.
    remembered_until: Nanos,
}

#[derive(Debug, Default)]
struct Lag {
    /// When it was first held back since its socket was last empty, if it has been.
    since: Option<Nanos>,
    /// Its requests are refused until it has caught up, or until then.
    refused_until: Option<Nanos>,
    /// Its place among the [`Laggards`], unless it has since waited for something else.
    held: Option<Rc<()>>,
    sojourn: Sojourn,
}

impl Lag {
    /// Never for a `span` of zero.
    fn has_lasted(&self, now: Nanos, span: Nanos) -> bool {
        self.since.is_some_and(|since| (1..=now.0.saturating_sub(since.0)).contains(&span.0))
    }

    fn note_empty_socket(&mut self) {
        (self.since, self.held) = (None, None);
    }
}

impl Shedding {
    /// Whether it has been held back since it last had no request waiting.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.lag.is_some()
    }

    /// Whether the last call of [`refuses`](Self::refuses) has said so, and it has not caught up.
    #[inline]
    pub fn is_refusing(&self) -> bool {
        self.lag.as_ref().is_some_and(|lag| lag.refused_until.is_some())
    }

    /// The connection is held back, and leaves `unread` on its socket. Returns whether that has to
    /// be a large one, so that its queue shows.
    ///
    /// Where `others_queue` for a share, those who keep up may have filled the core, and all of its
    /// overload falls on a few.
    pub fn hold_back(
        &mut self,
        now: Nanos,
        (patience, laggards): (Patience, &Laggards),
        others_queue: bool,
        unread: impl FnOnce() -> Unread,
    ) -> bool {
        let lag = self.lag.get_or_insert_default();
        lag.since.get_or_insert(now);
        lag.held.get_or_insert_with(|| laggards.held.clone());
        let has_company = others_queue || laggards.are_a_crowd();
        let is_traffic = patience.with_traffic.0 > 0
            && lag.sojourn.note_held((now, patience.with_traffic), has_company, unread);
        // The other half of the time tells whether it is behind, or has only filled a small socket.
        is_traffic || lag.has_lasted(now, Nanos(patience.with_all.0 / 2))
    }

    /// Whether its socket was not made larger.
    #[inline]
    pub fn has_small_socket(&self) -> bool {
        self.widened.is_none()
    }

    /// Whether its socket is to be made larger now: not if it is already, or too many are.
    #[must_use]
    pub fn widens(&mut self, laggards: &Laggards) -> bool {
        if self.widened.is_some() || laggards.widened_sockets() >= WIDENED_MAX {
            return false;
        }
        self.widened = Some(laggards.widened.clone());
        // What comes out of the client then is no queue that grows.
        if let Some(lag) = &mut self.lag {
            lag.sojourn = Sojourn::default();
        }
        true
    }

    /// It has not caught up, but waits for something that is no limit of its core.
    pub fn note_other_wait(&mut self) {
        if let Some(lag) = &mut self.lag {
            lag.held = None;
        }
    }

    /// Its socket is empty, but requests that it has received still wait. A refusal goes on with
    /// those, and their wait counts towards an overload of traffic, but not for `shed_after`.
    pub fn note_empty_socket(&mut self) {
        if let Some(lag) = &mut self.lag {
            lag.note_empty_socket();
        }
    }

    /// No request of it waits, or how long they do is up to its client.
    #[inline]
    pub fn catch_up(&mut self) {
        self.lag = None;
    }

    /// So many bytes do not wait any more, neither on the socket nor received.
    #[inline]
    pub fn note_used(&mut self, bytes: usize, now: Nanos) {
        if let Some(lag) = &mut self.lag {
            lag.sojourn.note_used(bytes, now);
        }
    }

    /// The connection has brought this.
    #[inline]
    pub fn note_brought(&mut self, brought: Brought<'_>) {
        if let Some(lag) = &mut self.lag {
            lag.sojourn.note_brought(brought);
        }
    }

    /// Whether what is received next is refused. That begins only with a connection that has just
    /// been held back and still has `unread_bytes` on its socket, so never with one that keeps up.
    /// It has received `kept_bytes` more that are not used up.
    pub fn refuses(
        &mut self,
        now: Nanos,
        patience: Patience,
        kept_bytes: usize,
        unread_bytes: impl Fn() -> usize,
    ) -> bool {
        let Some(lag) = &mut self.lag else { return false };
        match lag.refused_until {
            Some(until) if now >= until => self.lag = None,
            None if lag.held.is_some() => {
                let target = patience.with_traffic;
                let again = || lag.sojourn.overrun_again_for(now, target);
                let overrun =
                    (lag.sojourn.overrun_for((now, target), || kept_bytes + unread_bytes()))
                        .or_else(|| again().filter(|_| now < self.remembered_until));
                let after = Some(patience.with_all).filter(|&after| lag.has_lasted(now, after));
                match overrun.or(after) {
                    Some(span) if unread_bytes() > 0 => {
                        let until = now.0 + span.0;
                        lag.refused_until = Some(Nanos(until));
                        self.remembered_until = Nanos(until + REMEMBERED_TARGETS * target.0);
                    }
                    Some(_) => lag.note_empty_socket(),
                    None => {}
                }
            }
            _ => {}
        }
        self.is_refusing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core_loop::sojourn::tests::requests;

    const WITH_ALL: Patience = Patience { with_all: Nanos(100), with_traffic: Nanos(0) };
    const WITH_TRAFFIC: Patience = Patience { with_all: Nanos(0), with_traffic: Nanos(100) };

    fn held_at(now: u64, laggards: &Laggards) -> Shedding {
        let mut shedding = Shedding::default();
        shedding.hold_back(Nanos(now), (WITH_ALL, laggards), false, Unread::default);
        shedding
    }

    #[test]
    fn who_sends_as_fast_as_he_is_refused_is_served_for_half_of_the_time() {
        let (mut shedding, laggards) = (Shedding::default(), Laggards::default());
        let refused = (0..1_000).filter(|&time| {
            let refuses = shedding.refuses(Nanos(time), WITH_ALL, 0, || 1);
            shedding.hold_back(Nanos(time), (WITH_ALL, &laggards), false, Unread::default);
            refuses
        });
        assert!(refused.eq((0..1_000).filter(|time| time / 100 % 2 == 1)));
    }

    #[test]
    fn nothing_is_shed_where_that_is_not_set_or_the_last_wait_was_not_for_the_core() {
        let mut shedding = held_at(0, &Laggards::default());
        let endless = Patience { with_all: Nanos(0), ..WITH_ALL };
        assert!(!shedding.refuses(Nanos(1_000), endless, 0, || 1));
        shedding.note_other_wait();
        assert!(!shedding.refuses(Nanos(1_000), WITH_ALL, 0, || 1));
    }

    #[test]
    fn the_time_of_shed_after_begins_anew_behind_an_empty_socket() {
        let laggards = Laggards::default();
        let mut shedding = held_at(0, &laggards);
        shedding.note_empty_socket();
        shedding.hold_back(Nanos(50), (WITH_ALL, &laggards), false, Unread::default);
        let refuses = [149, 150].map(|now| shedding.refuses(Nanos(now), WITH_ALL, 0, || 1));
        assert_eq!(refuses, [false, true]);
    }

    #[test]
    fn a_crowd_is_made_of_those_who_are_held_back_now() {
        let laggards = Laggards::default();
        let mut all: Vec<_> = (0..WORKERS_MAX).map(|_| held_at(0, &laggards)).collect();
        all[0].hold_back(Nanos(1), (WITH_ALL, &laggards), false, Unread::default);
        let ends = [Shedding::catch_up, Shedding::note_empty_socket, Shedding::note_other_wait];
        for end in ends {
            assert!(!laggards.are_a_crowd());
            all.push(held_at(0, &laggards));
            assert!(laggards.are_a_crowd());
            all.last_mut().map(end);
        }
        assert!(!laggards.are_a_crowd());
    }

    #[test]
    fn so_many_sockets_are_made_larger_and_no_more_until_one_is_closed() {
        let laggards = Laggards::default();
        let mut all: Vec<_> = (0..=WIDENED_MAX).map(|_| Shedding::default()).collect();
        let widen = |all: &mut [Shedding]| {
            all.iter_mut().map(|one| usize::from(one.widens(&laggards))).sum::<usize>()
        };
        assert_eq!(widen(&mut all), WIDENED_MAX);
        all.remove(0);
        assert_eq!(widen(&mut all), 1);
    }

    /// Holds it back from `start` on, in laps of twice the setting that are all like this. Returns
    /// after how long it is refused, if within three laps, and for how long.
    fn shed(
        shedding: &mut Shedding,
        start: u64,
        may_be_full: bool,
        reads: &[bool],
    ) -> Option<(u64, usize)> {
        let laggards = Laggards::default();
        let unread = Unread { bytes: 200, may_be_full, kept_bytes: 0 };
        let mut is_refused = |time: u64| {
            let now = Nanos(start + time);
            let refuses = shedding.refuses(now, WITH_TRAFFIC, 0, || unread.bytes);
            shedding.note_used(1, now);
            shedding.hold_back(now, (WITH_TRAFFIC, &laggards), true, || unread);
            shedding.note_brought(Brought { requests: &requests(reads), ..Brought::default() });
            refuses
        };
        let served = (0..600).find(|&time| is_refused(time));
        let span = served.map(|at| (at, 1 + (at + 1..).take_while(|&t| is_refused(t)).count()));
        shedding.catch_up();
        span
    }

    #[test]
    fn traffic_that_has_just_been_shed_and_fills_its_socket_again_is_shed_sooner() {
        const MIXED: &[bool] = &[true, false];
        let (first, soon) = (Some((400, 400)), Some((100, 100)));
        let forgotten = 800 + REMEMBERED_TARGETS * 100 - 100;
        for (start, may_be_full, reads, expected) in [
            (801, true, MIXED, soon),
            (forgotten - 1, true, MIXED, soon),
            (forgotten, true, MIXED, first),
            (801, false, MIXED, None),
            (801, true, &[false], None),
        ] {
            let mut shedding = Shedding::default();
            assert_eq!(shed(&mut shedding, 0, true, MIXED), first);
            assert_eq!(shed(&mut shedding, start, may_be_full, reads), expected, "from {start}");
        }
    }

    /// Traffic at the start of its second lap. The first was long, and both begin with one byte.
    fn behind_a_long_lap(may_be_full: bool, laggards: &Laggards) -> Shedding {
        let mut shedding = Shedding::default();
        let unread = Unread { bytes: 1, may_be_full, kept_bytes: 0 };
        for time in [0, 100] {
            shedding.note_used(1, Nanos(time));
            shedding.hold_back(Nanos(time), (WITH_TRAFFIC, laggards), true, || unread);
            let requests = &requests(&[true, false]);
            shedding.note_brought(Brought { requests, ..Brought::default() });
        }
        shedding
    }

    #[test]
    fn a_queue_has_grown_whether_it_lies_on_the_socket_or_was_received() {
        let refuses = [(0, 1), (1 << 20, 1), (0, 1 << 20)].map(|(kept_bytes, unread_bytes)| {
            let mut shedding = behind_a_long_lap(false, &Laggards::default());
            shedding.refuses(Nanos(200), WITH_TRAFFIC, kept_bytes, || unread_bytes)
        });
        assert_eq!(refuses, [false, true, true]);
    }

    #[test]
    fn a_refusal_goes_on_with_what_was_received_when_the_socket_is_empty() {
        let mut shedding = held_at(0, &Laggards::default());
        assert!(shedding.refuses(Nanos(100), WITH_ALL, 0, || 1));
        shedding.note_empty_socket();
        assert!(shedding.refuses(Nanos(101), WITH_ALL, 1, || 0));
    }

    #[test]
    fn waits_on_a_small_socket_do_not_count_once_it_is_larger() {
        for is_widened in [false, true] {
            let laggards = Laggards::default();
            let mut shedding = behind_a_long_lap(true, &laggards);
            assert!(!is_widened || shedding.widens(&laggards));
            assert_eq!(shedding.refuses(Nanos(200), WITH_TRAFFIC, 0, || 1), !is_widened);
        }
    }
}
