//! The entries that are committed and not applied, and whether they may wait for company.
//!
//! They stay in the log; here is only how far they go. A write that is applied alone misses the
//! processor's caches several times, one miss after the other, while the leader waits for the
//! acknowledgement of the same turn. So a follower that is sent many short entries, and that nobody
//! reads from, applies some of them together ([`Store::warm_writes`](crate::store::Store)). That
//! pays for entries of some dozen commands as well, which then follow each other in one store.
//!
//! Followers that apply together keep their core from hearing anybody for milliseconds. So there is
//! no moment that is common to them: a wait ends by its own age and not with the tick, and of those
//! that have company enough, one applies in a turn while the others gather more.
//!
//! Invariants: nothing waits for company longer than [`WAIT_MAX`] and a tick, and no change of the
//! members waits at all. What an entry does never depends on when it is applied.

use raft::eraftpb::EntryType;

use crate::ids::{Index, Nanos};
use crate::raft_log::RaftLog;

/// Bytes that are taken in at a time. What is committed behind them waits in the log alone.
const BYTES_MAX: usize = 1 << 20;
/// So many entries are company enough,
const COMPANY_ENTRIES: usize = 16;
/// and so are this many bytes: small commands for a tenth of a millisecond.
const COMPANY_BYTES: usize = 32 << 10;
/// So many times enough is applied whatever else the turn has done.
const COMPANIES_MAX: usize = 2;
/// What has waited so long is applied when the replica next has a turn.
const WAIT_MAX: Nanos = Nanos(30_000_000);
/// Longer entries have commands enough by themselves, or long values, which gain nothing.
const SHORT_ENTRY_BYTES_MAX: usize = COMPANY_BYTES / 4;
/// Ticks for which nothing waits after somebody has read what happened to be applied (10 s).
const READER_TICKS: u32 = 200;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    last: Index,
    entries: usize,
    bytes: usize,
    /// Short entries of commands in a row. It begins anew when a wait has lasted too long, and with
    /// a tick at which nothing waits.
    streak: usize,
    /// When the first of those that wait was found waiting.
    waits_since: Option<Nanos>,
    reader_ticks: u32,
}

impl Backlog {
    /// Nothing waits behind `applied`.
    pub fn behind(applied: Index) -> Self {
        Backlog { last: applied, ..Backlog::default() }
    }

    /// The last entry that was taken in.
    pub fn last(&self) -> Index {
        self.last
    }

    pub fn entries(&self) -> usize {
        self.entries
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Takes in the entries of `log` up to `committed`, as long as it is not full.
    pub fn extend_to(&mut self, committed: Index, log: &RaftLog) {
        while self.last < committed && !self.is_full() {
            let index = Index(self.last.0 + 1);
            let shape = log.with_entry(index, |entry| (entry.entry_type, entry.data.len()));
            // Who applies an entry that is not there stops the replica.
            let (entry_type, bytes) = shape.unwrap_or_default();
            let is_short = entry_type == EntryType::EntryNormal && bytes <= SHORT_ENTRY_BYTES_MAX;
            self.streak = if is_short { self.streak + 1 } else { 0 };
            (self.last, self.entries, self.bytes) = (index, self.entries + 1, self.bytes + bytes);
        }
    }

    /// Takes out the first entry, whose data has so many bytes.
    pub fn pop(&mut self, bytes: usize) {
        self.entries -= 1;
        self.bytes -= bytes;
        self.waits_since = self.waits_since.filter(|_| !self.is_empty());
    }

    /// Ends a wait that has lasted long enough.
    pub fn note_time(&mut self, now: Nanos) {
        if !self.is_empty() && now.0 >= self.waits_since.get_or_insert(now).0 + WAIT_MAX.0 {
            self.streak = 0;
        }
    }

    /// Whether all that waits is short and has come soon behind another such entry, so that more is
    /// likely to, and is not too much yet.
    pub fn may_wait(&self) -> bool {
        self.streak > self.entries && !self.has_companies(COMPANIES_MAX) && self.reader_ticks == 0
    }

    /// Whether so much waits that more would gain little.
    pub fn has_company(&self) -> bool {
        self.has_companies(1)
    }

    fn has_companies(&self, count: usize) -> bool {
        self.entries >= count * COMPANY_ENTRIES || self.bytes >= count * COMPANY_BYTES
    }

    /// Somebody reads the store as it is, and wants it as fresh as it can be.
    pub fn note_reader(&mut self) {
        self.reader_ticks = READER_TICKS;
    }

    pub fn tick(&mut self) {
        if self.is_empty() {
            self.streak = 0;
        }
        self.reader_ticks = self.reader_ticks.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    /// The backlog behind a short entry that was applied, with entries of these types and lengths.
    fn backlog(shapes: &[(EntryType, usize)]) -> Backlog {
        let log = RaftLog::formed(vec![1]);
        for (index, &(kind, bytes)) in (2..).zip([&SHORT].into_iter().chain(shapes)) {
            let (entry_type, data) = (kind as i32, vec![7; bytes]);
            log.append(&mut [Entry { index, term: 1, entry_type, data, ..Entry::default() }]);
        }
        let mut backlog = Backlog::behind(Index(1));
        backlog.extend_to(Index(2), &log);
        assert!(!backlog.may_wait(), "nothing says that more will come");
        backlog.pop(SHORT.1);
        backlog.extend_to(log.last(), &log);
        backlog
    }

    const SHORT: (EntryType, usize) = (EntryType::EntryNormal, SHORT_ENTRY_BYTES_MAX);

    #[test]
    fn changes_of_the_members_and_long_entries_wait_for_nothing() {
        assert!(backlog(&[SHORT; 3]).may_wait());
        for other in [(EntryType::EntryConfChangeV2, 9), (SHORT.0, SHORT.1 + 1)] {
            assert!(!backlog(&[SHORT, other, SHORT]).may_wait(), "{other:?}");
        }
    }

    #[test]
    fn what_waits_is_bounded_in_entries_and_in_bytes() {
        let shortest = (EntryType::EntryNormal, 1);
        for (shape, enough) in [(shortest, COMPANY_ENTRIES), (SHORT, COMPANY_BYTES / SHORT.1)] {
            let of = |count| backlog(&vec![shape; count]);
            assert!(!of(enough - 1).has_company() && of(enough).has_company());
            assert!(of(COMPANIES_MAX * enough - 1).may_wait());
            assert!(!of(COMPANIES_MAX * enough).may_wait());
        }
    }

    #[test]
    fn a_wait_does_not_begin_anew_when_a_part_is_applied() {
        let mut backlog = backlog(&[SHORT; 3]);
        backlog.note_time(Nanos(0));
        backlog.pop(SHORT.1);
        backlog.note_time(Nanos(WAIT_MAX.0 - 1));
        assert!(backlog.may_wait());
        backlog.note_time(WAIT_MAX);
        assert!(!backlog.may_wait());
    }

    #[test]
    fn a_full_backlog_takes_nothing_more() {
        let full = backlog(&[(EntryType::EntryNormal, BYTES_MAX / 2); 3]);
        assert_eq!((full.is_full(), full.entries(), full.last()), (true, 2, Index(4)));
    }
}
