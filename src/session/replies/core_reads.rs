//! What all connections of a core have asked for together, kept to what links and memory take.
//!
//! How long a value is, nobody knows before it is read. Each connection limits what it gets by
//! itself ([`long_reads`](super::long_reads)), but a thousand connections that ask for a megabyte
//! at the same moment, because a popular page has just expired somewhere, would fill the link to
//! the leader, which is given up then with everything on it. So the more requests of a core are
//! unanswered, the less of its value a read gets at first. The rest of long values is read by a few
//! connections at a time; the others wait for their turn in the order in which they came. Who has
//! waited as long as a request may take is refused: behind a link that is slow, or a leader that
//! does not answer, the last of a thousand would wait for minutes.
//!
//! What it does not limit: replies that are here and that clients do not take. For reads of many
//! keys, of collections and of whole values it only keeps the sum that
//! [`questions`](super::questions) go by, and likewise that of all [`credit`](super::credit).
//!
//! Invariants:
//! - Who reads on holds a [`Place`], which is free again when that is dropped, however the read or
//!   its connection ended.
//! - While somebody waits, nobody else gets a place. The core loop calls who is next, and refuses
//!   who came too long ago, in every turn.
//! - A connection that closes leaves the line, since another may soon have its number.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use shards::ids::Nanos;

use super::credit::CORE_CREDIT_BYTES;
use super::long_reads::halvings;
use crate::durations::Durations;

/// Connections that read on with a long value at the same time. Each has up to a megabyte under
/// way: enough to keep a link busy, and little enough for one turn if the leader is here.
const PLACES: u32 = 16;
/// Requests of which the first get values of up to a megabyte whole.
const WHOLE_READS: usize = 64;

/// See the module's description.
#[derive(Debug, Default)]
pub struct CoreReads {
    unanswered: Cell<usize>,
    /// What the answers to all [questions](super::questions) are expected to come to,
    known_bytes: Cell<usize>,
    /// and apart from that those of connections that have had none.
    guessed_bytes: Cell<usize>,
    /// The [credit](super::credit) of all connections.
    lent_bytes: Cell<usize>,
    taken: Cell<u32>,
    /// The connections that wait for a place, and since when.
    waiting: RefCell<VecDeque<(u32, Nanos)>>,
    /// When the core last looked at the clock.
    now: Cell<Nanos>,
    /// The same in microseconds, which spares each request two divisions.
    now_us: Cell<u32>,
    /// How long requests that read took, and others.
    request_times: RefCell<[Durations; 2]>,
}

/// The right to read on with a long value.
#[derive(Debug)]
pub(super) struct Place(Rc<CoreReads>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.taken.set(self.0.taken.get() - 1);
    }
}

/// How a connection stands to the places.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Turn {
    /// It wants none.
    #[default]
    Absent,
    /// It is among those that wait.
    Waits,
    /// A place is free for it.
    Called,
}

/// The part of one connection in it.
#[derive(Debug, Default)]
pub(super) struct Share {
    core: Rc<CoreReads>,
    unanswered: u32,
    expected_bytes: u32,
    credit_bytes: u32,
    is_known: bool,
    turn: Turn,
}

impl Share {
    /// The share of a connection that has asked for nothing yet.
    pub fn new(core: Rc<CoreReads>) -> Self {
        let turn = Turn::Absent;
        Share { core, unanswered: 0, expected_bytes: 0, credit_bytes: 0, is_known: false, turn }
    }

    /// Notes that the engine was asked for something.
    #[inline]
    pub fn ask(&mut self) {
        self.unanswered += 1;
        self.core.unanswered.set(self.core.unanswered.get() + 1);
    }

    /// Notes that the engine has answered.
    #[inline]
    pub fn settle(&mut self) {
        if self.unanswered > 0 {
            self.unanswered -= 1;
            self.core.unanswered.set(self.core.unanswered.get() - 1);
        }
    }

    /// Notes how many bytes it expects for all its questions now, and whether that `is_known` from
    /// earlier answers. Returns how many the core does. Guesses count only for who guesses himself:
    /// most are far too high, and where connections come and go there are always some.
    #[inline]
    pub fn expect_answers(&mut self, bytes: usize, is_known: bool) -> usize {
        let CoreReads { known_bytes, guessed_bytes, .. } = &*self.core;
        let sum = |is_known| if is_known { known_bytes } else { guessed_bytes };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        sum(self.is_known).update(|sum| sum - self.expected_bytes as usize);
        sum(is_known).update(|sum| sum + bytes as usize);
        (self.expected_bytes, self.is_known) = (bytes, is_known);
        known_bytes.get() + if is_known { 0 } else { guessed_bytes.get() }
    }

    /// What it has borrowed.
    #[inline]
    pub fn credit_bytes(&self) -> usize {
        self.credit_bytes as usize
    }

    /// Borrows so many bytes more, if the core has them.
    pub fn borrow(&mut self, bytes: usize) -> bool {
        let lent_bytes = self.core.lent_bytes.get() + bytes;
        if lent_bytes <= CORE_CREDIT_BYTES {
            self.core.lent_bytes.set(lent_bytes);
            self.credit_bytes += bytes as u32;
        }
        lent_bytes <= CORE_CREDIT_BYTES
    }

    /// The core has nothing more to lend.
    #[cfg(test)]
    pub fn lend_all_to_others(&self) {
        self.core.lent_bytes.set(CORE_CREDIT_BYTES);
    }

    /// Pays back all but so many bytes.
    pub fn pay_back_beyond(&mut self, kept_bytes: usize) {
        let bytes = self.credit_bytes().saturating_sub(kept_bytes);
        self.core.lent_bytes.update(|lent_bytes| lent_bytes - bytes);
        self.credit_bytes -= bytes as u32;
    }

    /// When the core last looked at the clock, in microseconds that begin anew every hour or so,
    /// and are never zero.
    #[inline]
    pub fn now_us(&self) -> u32 {
        self.core.now_us.get().max(1)
    }

    /// Notes that a request is answered which came at `since_us`.
    #[inline]
    pub fn note_request(&self, since_us: u32, is_write: bool) {
        let us = self.now_us().wrapping_sub(since_us);
        self.core.request_times.borrow_mut()[usize::from(is_write)].record(u64::from(us) * 1_000);
    }

    /// What the engine owes this connection.
    #[inline]
    pub fn unanswered(&self) -> u32 {
        self.unanswered
    }

    /// How much less than a megabyte of its value the next read may get at once.
    #[inline]
    pub fn halvings(&self) -> u8 {
        halvings(self.core.unanswered.get(), WHOLE_READS)
    }

    /// Takes a place. If there is none, the connection, which tokens call `connection`, waits for
    /// one.
    pub fn enter(&mut self, connection: u32) -> Option<Place> {
        let mut waiting = self.core.waiting.borrow_mut();
        let is_free = self.core.taken.get() < PLACES && waiting.is_empty();
        if is_free || self.turn == Turn::Called {
            self.core.taken.set(self.core.taken.get() + 1);
            return Some(Place(self.core.clone()));
        }
        if self.turn == Turn::Absent {
            self.turn = Turn::Waits;
            waiting.push_back((connection, self.core.now.get()));
        }
        None
    }

    /// It was called: until [`end_turn`](Self::end_turn) it gets a place if it wants one.
    pub fn begin_turn(&mut self) {
        self.turn = Turn::Called;
    }

    /// See [`begin_turn`](Self::begin_turn).
    pub fn end_turn(&mut self) {
        self.turn = Turn::Absent;
    }

    /// The connection that has entered as `connection` closes. The line is searched for it: to
    /// remember its place would take room in every connection, and few close while they wait.
    pub fn leave(&mut self, connection: u32) {
        if std::mem::take(&mut self.turn) == Turn::Waits {
            let mut waiting = self.core.waiting.borrow_mut();
            if let Some(place) = waiting.iter().position(|&(other, _)| other == connection) {
                waiting.remove(place);
            }
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.core.unanswered.set(self.core.unanswered.get() - self.unanswered as usize);
        self.expect_answers(0, false);
        self.pay_back_beyond(0);
    }
}

impl CoreReads {
    /// The core has looked at the clock.
    pub fn set_now(&self, now: Nanos) {
        self.now.set(now);
        self.now_us.set((now.0 / 1_000) as u32);
    }

    /// How long clients' reads took since the core began, and everything else that they asked for.
    pub fn request_times(&self) -> [Durations; 2] {
        self.request_times.borrow().clone()
    }

    /// How many places are not free.
    #[cfg(test)]
    pub fn places_taken(&self) -> u32 {
        self.taken.get()
    }

    /// The connection whose turn it is, if a place is free.
    pub fn call_next(&self) -> Option<u32> {
        let mut waiting = self.waiting.borrow_mut();
        let next = if self.taken.get() < PLACES { waiting.pop_front() } else { None };
        next.map(|(connection, _)| connection)
    }

    /// A connection that has waited for `span`, if there is one, which waits no longer.
    pub fn next_late(&self, now: Nanos, span: Nanos) -> Option<u32> {
        self.set_now(now);
        let mut waiting = self.waiting.borrow_mut();
        let &(connection, since) = waiting.front()?;
        if now.0.saturating_sub(since.0) < span.0 {
            return None;
        }
        waiting.pop_front();
        Some(connection)
    }
}

#[cfg(test)]
mod tests {
    use shards::command::start_len_max;

    use super::*;
    use crate::peers::writer::WAITING_BYTES_MAX;

    #[test]
    fn who_waits_comes_before_who_comes_later_and_nobody_waits_twice() {
        let core = Rc::new(CoreReads::default());
        let share = |_| Share::new(core.clone());
        let mut early = share(9);
        let mut places: Vec<_> = (0..PLACES).map(|_| early.enter(9).expect("free")).collect();
        let mut late = [0, 1, 2].map(share);
        for _ in 0..2 {
            assert!(late[0].enter(0).is_none() && late[1].enter(1).is_none());
        }
        assert_eq!(core.call_next(), None, "all places are taken");
        places.truncate(PLACES as usize - 2);
        assert!(late[2].enter(2).is_none(), "others wait");
        assert_eq!(core.call_next(), Some(0));
        late[0].begin_turn();
        places.extend(late[0].enter(0));
        late[0].end_turn();
        let rest = [core.call_next(), core.call_next(), core.call_next()];
        assert_eq!(rest, [Some(1), Some(2), None]);
        assert_eq!(core.taken.get(), PLACES - 1);
        drop(places);
        assert_eq!(core.taken.get(), 0);
    }

    #[test]
    fn requests_are_counted_by_how_long_they_took() {
        let core = Rc::new(CoreReads::default());
        let share = Share::new(core.clone());
        for (came_us, answered_us) in [(5_000, 5_400), (u64::from(u32::MAX) - 1, 1 << 32 | 99)] {
            core.set_now(Nanos(came_us * 1_000));
            let since_us = share.now_us();
            core.set_now(Nanos(answered_us * 1_000));
            share.note_request(since_us, true);
        }
        let [reads, writes] = core.request_times();
        assert_eq!((reads.count(), writes.count(), writes.sum_ns()), (0, 2, 501_000));
    }

    #[test]
    fn who_has_waited_for_too_long_waits_no_more() {
        let core = Rc::new(CoreReads::default());
        assert_eq!(core.next_late(Nanos(10), Nanos(5)), None);
        let mut shares: Vec<_> = (0..=PLACES).map(|_| Share::new(core.clone())).collect();
        let places: Vec<_> =
            shares.iter_mut().zip(0..).map(|(share, id)| share.enter(id)).collect();
        assert!(places.last().is_some_and(Option::is_none));
        assert_eq!(core.next_late(Nanos(14), Nanos(5)), None);
        assert_eq!(core.next_late(Nanos(15), Nanos(5)), Some(PLACES));
        assert_eq!(core.next_late(Nanos(15), Nanos(5)), None);
    }

    #[test]
    fn what_thousands_of_reads_get_at_once_fits_into_a_link() {
        let core = Rc::new(CoreReads::default());
        let mut share = Share::new(core.clone());
        let mut bytes = 0;
        for _ in 0..5_000 {
            bytes += start_len_max(1 << 20, share.halvings());
            share.ask();
        }
        assert!(bytes < WAITING_BYTES_MAX, "{bytes}");
        drop(share);
        assert_eq!(core.unanswered.get(), 0);
    }
}
