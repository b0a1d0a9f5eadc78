//! The in-memory part of one group's Raft log, and raft-rs' view of it.
//!
//! raft-rs reads entries, terms and the snapshot's position through [`Storage`]; the replica
//! appends what raft-rs has taken. The durable copy is the business of the disk operations the
//! engine emits; this is the tail that replication and apply read from. It is bounded: applied
//! entries are cut away by [`RaftLog::compact`].
//!
//! Every log begins *after* index 1, term 1, which stands for the formation of the shard. A
//! replica that joins later starts with nothing at all, and therefore always through a snapshot,
//! because the members' configuration at the formation is not an entry of the log.
//!
//! Entries that raft-rs asks for in order to send them are copies. Those that it only looks
//! through for changes of the members come without the data of commands. Who applies an entry reads
//! it here, so that one of a megabyte is not copied to be read once.
//!
//! raft-rs copies an entry several times on its way into the log and once per follower. The data of
//! a long one it never sees: what it is given, keeps and hands out is a stub of a byte. Until the
//! entry is appended its data is kept beside the log ([`RaftLog::lay_aside`]), afterwards in it.
//! Who sends an entry shares the data with the log ([`RaftLog::take_data`]).
//! Stubs are never written to a disk or sent.
//!
//! A snapshot handed to raft-rs holds no data: its bytes travel in chunks beside the Raft messages.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::defect::{self, Defect};
use crate::entry::EntryReader;
use crate::headroom::HeadroomBuffer;
use crate::ids::{Index, Millis, Term};
use crate::store::{prefetch_address, prefetch_fields};

/// Index and term at which every shard is formed.
pub const FORMATION: (Index, Term) = (Index(1), Term(1));

/// What one entry costs beside its data, in bytes, for the bound on the log's memory.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Places for entries that stay when a log that has been long is short again.
const KEPT_PLACES: usize = 1_024;

/// What raft-rs has instead of long data. No log entry is as short, or of this format version.
const STUB: [u8; 1] = [0];
/// Long data is kept in the buffer that it came in if the rest of that is so small a share of it.
pub const SPARE_SHARE: usize = 8;

/// A shared handle: raft-rs owns one, the replica another.
#[derive(Clone, Debug, Default)]
pub struct RaftLog {
    inner: Rc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    state: RefCell<State>,
    /// Entries whose data has at least so many bytes are stubs to raft-rs. With zero none are.
    stub_bytes_min: Cell<usize>,
    /// Whether a snapshot may be handed out now. raft-rs asks from within its own calls, and gets
    /// "not now" while all places for outgoing snapshots are taken.
    snapshot_allowed: Cell<bool>,
}

/// An entry, borrowed from a log or from the record of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// What its data is.
    pub entry_type: EntryType,
    /// The data as it was proposed.
    pub data: &'a [u8],
}

impl<'a> From<&'a Entry> for EntryRef<'a> {
    fn from(entry: &'a Entry) -> Self {
        let (index, term, entry_type) = (entry.index, entry.term, entry.entry_type());
        EntryRef { index, term, entry_type, data: &entry.data }
    }
}

impl EntryRef<'_> {
    /// A copy for raft-rs.
    pub fn to_entry(self) -> Entry {
        Entry { data: self.data.to_vec(), ..self.without_data() }
    }

    fn without_data(self) -> Entry {
        let EntryRef { index, term, entry_type, .. } = self;
        Entry { entry_type: entry_type as i32, term, index, ..Entry::default() }
    }
}

/// The data of an entry in the log.
#[derive(Debug)]
enum Data {
    Own(Vec<u8>),
    /// Of a long entry: frames to followers may hold it, too.
    Shared(Bytes),
}

impl Deref for Data {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Data::Own(bytes) => bytes,
            Data::Shared(bytes) => bytes,
        }
    }
}

/// An entry in the log.
#[derive(Debug)]
struct Logged {
    index: u64,
    term: u64,
    entry_type: EntryType,
    data: Data,
    /// The sum of its bytes and of those in front of it, from some beginning. It may wrap.
    end_bytes: usize,
}

impl Logged {
    fn take(entry: &mut Entry) -> Self {
        let (index, term, entry_type) = (entry.index, entry.term, entry.entry_type());
        let data = Data::Own(std::mem::take(&mut entry.data));
        Logged { index, term, entry_type, data, end_bytes: 0 }
    }

    fn borrow(&self) -> EntryRef<'_> {
        let &Logged { index, term, entry_type, ref data, .. } = self;
        EntryRef { index, term, entry_type, data }
    }

    /// What it counts for in the bounds on the log's memory.
    fn bytes(&self) -> usize {
        self.data.len() + ENTRY_OVERHEAD_BYTES
    }
}

#[derive(Debug, Default)]
struct State {
    hard_state: HardState,
    /// The configuration as of the applied index.
    conf_state: Rc<ConfState>,
    /// The last entry that was cut away: index and term.
    base: (u64, u64),
    entries: VecDeque<Logged>,
    /// An index from which on all entries have one term, and that term. raft-rs asks for the terms
    /// of the latest entries time and again, and those have left the processor's caches. It
    /// stays true whatever entries are taken away.
    latest_term: (u64, u64),
    bytes: usize,
    /// That of the last entry. It is here since the entry has left the caches.
    end_bytes: usize,
    applied: (u64, u64),
    /// Data of entries that raft-rs has, or may take, as stubs, and has not yet handed out to be
    /// appended; by index and term.
    aside: BTreeMap<(u64, u64), Bytes>,
}

impl State {
    fn last_index(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    fn entry(&self, index: Index) -> Option<&Logged> {
        self.entries.get(index.0.checked_sub(self.base.0 + 1)? as usize)
    }

    fn append(&mut self, entries: impl Iterator<Item = Logged>) {
        let mut entries = entries.peekable();
        let Some(first) = entries.peek().map(|entry| entry.index) else { return };
        assert!(first > self.base.0, "entry {first} is behind the log's base {}", self.base.0);
        assert!(first <= self.last_index() + 1, "entry {first} leaves a hole in the log");
        while self.last_index() >= first {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= entry.bytes();
                self.end_bytes = self.end_bytes.wrapping_sub(entry.bytes());
            }
        }
        for mut entry in entries {
            if entry.term != self.latest_term.1 {
                self.latest_term = (entry.index, entry.term);
            }
            self.bytes += entry.bytes();
            self.end_bytes = self.end_bytes.wrapping_add(entry.bytes());
            entry.end_bytes = self.end_bytes;
            self.entries.push_back(entry);
        }
    }

    /// The data of an entry that raft-rs has as a stub.
    fn long_data(&self, index: u64, term: u64) -> Option<&Bytes> {
        if let Some(data) = self.aside.get(&(index, term)) {
            return Some(data);
        }
        match self.entry(Index(index)).filter(|entry| entry.term == term) {
            Some(Logged { data: Data::Shared(data), .. }) => Some(data),
            _ => None,
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        if index < self.base.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let (from, term) = self.latest_term;
        if (from..=self.last_index()).contains(&index) {
            return Ok(term);
        }
        self.entries
            .get((index - self.base.0 - 1) as usize)
            .map(|entry| entry.term)
            .ok_or(raft::Error::Store(StorageError::Unavailable))
    }
}

/// Whether an entry's data is elsewhere.
pub fn is_stub(entry: &Entry) -> bool {
    entry.data == STUB
}

impl RaftLog {
    /// The log of a member of a shard that is being formed by `voters`.
    pub fn formed(voters: Vec<u64>) -> Self {
        let log = RaftLog::default();
        {
            let mut state = log.inner.state.borrow_mut();
            state.conf_state = Rc::new(ConfState { voters, ..ConfState::default() });
            state.base = (FORMATION.0.0, FORMATION.1.0);
            state.applied = state.base;
            state.hard_state.term = FORMATION.1.0;
            state.hard_state.commit = FORMATION.0.0;
        }
        log
    }

    /// The log of a replica that waits to be taken in.
    pub fn joining() -> Self {
        RaftLog::default()
    }

    /// The log of a replica that comes back: `entries` follow the applied index.
    pub fn recovered(
        applied: (Index, Term),
        hard_state: HardState,
        conf_state: ConfState,
        mut entries: Vec<Entry>,
    ) -> Self {
        let log = RaftLog::default();
        {
            let mut state = log.inner.state.borrow_mut();
            state.hard_state = hard_state;
            state.conf_state = Rc::new(conf_state);
            state.base = (applied.0.0, applied.1.0);
            state.applied = state.base;
            state.append(entries.iter_mut().map(Logged::take));
        }
        log
    }

    /// Makes stubs of entries with so many bytes of data or more from now on, also of those that
    /// are here.
    pub fn make_stubs_from(&self, bytes: usize) {
        self.inner.stub_bytes_min.set(bytes);
        let mut state = self.inner.state.borrow_mut();
        for entry in state.entries.iter_mut().filter(|entry| self.is_long(&entry.data)) {
            if let Data::Own(data) = &mut entry.data {
                entry.data = Data::Shared(std::mem::take(data).into());
            }
        }
    }

    /// Bytes from which on raft-rs has only stubs; zero if it never has.
    pub fn stub_bytes_min(&self) -> usize {
        self.inner.stub_bytes_min.get()
    }

    fn is_long(&self, data: &[u8]) -> bool {
        let bytes_min = self.stub_bytes_min();
        bytes_min > 0 && data.len() >= bytes_min
    }

    /// Whether raft-rs may be given this data as it is: it needs no stub, and looks like none.
    #[inline]
    pub fn is_seen_whole(&self, data: &[u8]) -> bool {
        !self.is_long(data) && data != STUB
    }

    /// Term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        self.inner.state.borrow().hard_state.clone()
    }

    /// Visits the entries behind the applied index, in order.
    pub fn with_unapplied<T>(
        &self,
        visit: impl FnOnce(&mut dyn Iterator<Item = EntryRef<'_>>) -> T,
    ) -> T {
        let applied = self.inner.state.borrow().applied.0;
        self.with_tail(Index(applied + 1), visit)
    }

    /// Bytes of data of entries that raft-rs wants to send, of which it may have stubs.
    pub fn data_bytes(&self, entries: &[Entry]) -> usize {
        let state = self.inner.state.borrow();
        let length = |entry: &Entry| match is_stub(entry) {
            true => state.long_data(entry.index, entry.term).map_or(0, Bytes::len),
            false => entry.data.len(),
        };
        entries.iter().map(length).sum()
    }

    /// Visits the entry at `index`, if the log has it. Meanwhile the log can be read, and not
    /// changed.
    pub fn with_entry<T>(&self, index: Index, visit: impl FnOnce(EntryRef<'_>) -> T) -> Option<T> {
        self.inner.state.borrow().entry(index).map(|entry| visit(entry.borrow()))
    }

    /// Keeps the data of long entries that raft-rs is about to be given, and makes stubs of them.
    pub fn lay_aside(&self, entries: &mut [Entry]) {
        for entry in entries.iter_mut().filter(|entry| !entry.data.is_empty()) {
            if entry.entry_type() == EntryType::EntryNormal {
                let (index, term) = (Index(entry.index), Term(entry.term));
                let data = std::mem::take(&mut entry.data);
                entry.data = self.lay_data_aside(index, term, data.into());
            }
        }
    }

    /// The same for one entry whose data can be shared.
    pub fn lay_shared_aside(&self, index: Index, term: Term, data: Bytes) -> Vec<u8> {
        if !self.is_long(&data) {
            return data.into();
        }
        self.inner.state.borrow_mut().aside.insert((index.0, term.0), data);
        STUB.to_vec()
    }

    /// The same for one entry: keeps its data if it is long, and returns what raft-rs gets.
    pub fn lay_data_aside(&self, index: Index, term: Term, data: HeadroomBuffer) -> Vec<u8> {
        if !self.is_long(&data) {
            return data.into_vec();
        }
        // The log counts what lies in its entries, not what they might have room for.
        let data = match data.capacity() - data.len() > data.len() / SPARE_SHARE {
            true => Bytes::copy_from_slice(&data),
            false => data.into_bytes(),
        };
        self.lay_shared_aside(index, term, data)
    }

    /// Bytes that are kept for entries which are not appended yet.
    pub fn aside_bytes(&self) -> usize {
        self.inner.state.borrow().aside.values().map(Bytes::len).sum()
    }

    /// Takes the data out of entries that are about to be sent, that of stubs from the log. `None`
    /// if some of it has been cut away since raft-rs wanted to send them.
    pub fn take_data(&self, entries: &mut [Entry]) -> Option<Vec<Bytes>> {
        let state = self.inner.state.borrow();
        let take = |entry: &mut Entry| match is_stub(entry) {
            true => state.long_data(entry.index, entry.term).cloned(),
            false => Some(std::mem::take(&mut entry.data).into()),
        };
        entries.iter_mut().map(take).collect()
    }

    /// Visits the entries from `first` on, in order.
    pub fn with_tail<T>(
        &self,
        first: Index,
        visit: impl FnOnce(&mut dyn Iterator<Item = EntryRef<'_>>) -> T,
    ) -> T {
        let state = self.inner.state.borrow();
        let place = first.0.saturating_sub(state.base.0 + 1) as usize;
        let tail = state.entries.range(place.min(state.entries.len())..);
        visit(&mut tail.map(Logged::borrow))
    }

    /// Appends `entries`, all that raft-rs has and the log has not, replacing what stands at their
    /// indices and after. They are left without their data. What is aside and not among them
    /// raft-rs has not taken, and is forgotten.
    ///
    /// # Panics
    /// If they would leave a hole or replace what has been cut away: raft-rs never asks for it. If
    /// a stub's data is not aside.
    pub fn append(&self, entries: &mut [Entry]) {
        let mut state = self.inner.state.borrow_mut();
        if entries.is_empty() && state.aside.is_empty() {
            return;
        }
        let mut aside = std::mem::take(&mut state.aside);
        state.append(entries.iter_mut().map(|entry| {
            let long = is_stub(entry).then(|| aside.remove(&(entry.index, entry.term)));
            let mut logged = Logged::take(entry);
            if let Some(data) = long {
                assert!(data.is_some(), "the data of entry {} is gone", logged.index);
                logged.data = Data::Shared(data.unwrap_or_default());
            }
            logged
        }));
    }

    /// Replaces the whole log by a snapshot's position.
    pub fn restore(&self, index: Index, term: Term, conf_state: ConfState) {
        let mut state = self.inner.state.borrow_mut();
        assert!(index.0 > state.applied.0, "a snapshot may not take the log back");
        state.entries = VecDeque::new();
        state.bytes = 0;
        state.base = (index.0, term.0);
        state.applied = state.base;
        state.conf_state = Rc::new(conf_state);
        state.hard_state.commit = state.hard_state.commit.max(index.0);
    }

    /// Remembers term, vote and commit index.
    pub fn set_hard_state(&self, hard_state: HardState) {
        self.inner.state.borrow_mut().hard_state = hard_state;
    }

    /// Remembers the configuration that an applied entry brought.
    pub fn set_conf_state(&self, conf_state: ConfState) {
        self.inner.state.borrow_mut().conf_state = Rc::new(conf_state);
    }

    /// The configuration as of the applied index.
    pub fn conf_state(&self) -> Rc<ConfState> {
        self.inner.state.borrow().conf_state.clone()
    }

    /// Says how far the store has come.
    pub fn set_applied(&self, index: Index, term: Term) {
        let mut state = self.inner.state.borrow_mut();
        assert!(index.0 >= state.applied.0, "the applied index went back");
        state.applied = (index.0, term.0);
    }

    /// How far the store has come.
    pub fn applied(&self) -> (Index, Term) {
        let state = self.inner.state.borrow();
        (Index(state.applied.0), Term(state.applied.1))
    }

    /// Whether raft-rs may send snapshots from now on.
    pub fn allow_snapshots(&self, allowed: bool) {
        self.inner.snapshot_allowed.set(allowed);
    }

    /// Asks for what the log knows of itself.
    pub fn prefetch(&self) {
        prefetch_fields(&*self.inner);
    }

    /// Asks for the last entry, without its data, and for the places of the next two.
    pub fn prefetch_end(&self) {
        if let Some(last) = self.inner.state.borrow().entries.back() {
            (0..3).for_each(|ahead| prefetch_address(std::ptr::from_ref(last).wrapping_add(ahead)));
        }
    }

    /// Memory the entries take, in bytes.
    pub fn bytes(&self) -> usize {
        self.inner.state.borrow().bytes
    }

    /// The same of those behind `behind` and up to `last`, as far as the log goes.
    pub fn bytes_between(&self, behind: Index, last: Index) -> usize {
        let state = self.inner.state.borrow();
        let last = Index(last.0.min(state.last_index()));
        match (state.entry(Index(behind.0 + 1)), state.entry(last)) {
            (Some(first), Some(end)) if behind < last => {
                first.bytes() + end.end_bytes.wrapping_sub(first.end_bytes)
            }
            _ => 0,
        }
    }

    /// Index of the last entry that was cut away.
    pub fn base(&self) -> Index {
        Index(self.inner.state.borrow().base.0)
    }

    /// Index of the last entry.
    pub fn last(&self) -> Index {
        Index(self.inner.state.borrow().last_index())
    }

    /// The term at `index`, if the log still has it.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.inner.state.borrow().term(index.0).ok().map(Term)
    }

    /// Term and hash of the entry at `index`, if the log still has it.
    pub fn print_at(&self, index: Index) -> Option<(Term, u64)> {
        let state = self.inner.state.borrow();
        let entry = state.entry(index)?;
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&entry.data, entry.entry_type as u64);
        Some((Term(entry.term), hash))
    }

    /// The stamp of the last entry that carries one, if it is not applied yet.
    pub fn last_unapplied_stamp(&self) -> Option<Millis> {
        let state = self.inner.state.borrow();
        let entries = state.entries.iter().rev();
        let mut unapplied = entries.take_while(|entry| entry.index > state.applied.0);
        unapplied.find_map(|entry| match entry.entry_type {
            EntryType::EntryNormal => EntryReader::new(&entry.data).ok().map(|read| read.stamp()),
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => None,
        })
    }

    /// Cuts applied entries away until `keep_bytes` are left, but never past `needed`, the last
    /// index every follower that is being served has.
    pub fn compact(&self, needed: Index, keep_bytes: usize) {
        let mut state = self.inner.state.borrow_mut();
        let limit = needed.0.min(state.applied.0);
        while state.bytes > keep_bytes && state.base.0 < limit {
            let Some(entry) = state.entries.pop_front() else { break };
            state.bytes -= entry.bytes();
            state.base = (entry.index, entry.term);
        }
        let room = KEPT_PLACES.max(2 * state.entries.len());
        if state.entries.capacity() > 4 * room {
            state.entries.shrink_to(room);
        }
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = self.inner.state.borrow();
        Ok(RaftState::new(state.hard_state.clone(), (*state.conf_state).clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // What may be fetched later is for others. Everything else is for this replica.
        let is_to_be_sent = context.can_async();
        let state = self.inner.state.borrow();
        if low <= state.base.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > state.last_index() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let budget = max_size.into().unwrap_or(u64::MAX);
        let range = (low - state.base.0 - 1) as usize..(high - state.base.0 - 1) as usize;
        let mut size = 0;
        let mut entries = Vec::with_capacity(range.len().min(256));
        for entry in state.entries.range(range) {
            size += entry.bytes() as u64;
            if !entries.is_empty() && size > budget {
                break;
            }
            let borrowed = entry.borrow();
            entries.push(match &entry.data {
                _ if entry.entry_type != EntryType::EntryNormal => borrowed.to_entry(),
                _ if !is_to_be_sent => borrowed.without_data(),
                Data::Shared(_) => Entry { data: STUB.to_vec(), ..borrowed.without_data() },
                Data::Own(_) => borrowed.to_entry(),
            });
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.inner.state.borrow().term(index)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.inner.state.borrow().base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.inner.state.borrow().last_index())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let state = self.inner.state.borrow();
        if !self.inner.snapshot_allowed.get() || state.applied.0 < request_index.max(1) {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = match defect::is(Defect::ApplyTwiceAfterSnapshot) {
            true => state.base,
            false => state.applied,
        };
        metadata.set_conf_state((*state.conf_state).clone());
        Ok(snapshot)
    }
}

/// Reads an entry that changes the members of a group.
///
/// # Errors
/// Why it is none. That includes a kind of change that raft-rs would panic at.
pub(crate) fn decode_change(data: &[u8]) -> Result<ConfChange, String> {
    let change: ConfChange = prost_011::Message::decode(data).map_err(|error| error.to_string())?;
    match ConfChangeType::from_i32(change.change_type) {
        Some(_) => Ok(change),
        None => Err(format!("there is no change of kind {}", change.change_type)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry { index, term, data: vec![0; 10], ..Entry::default() }
    }

    #[test]
    fn a_conflict_replaces_the_tail_and_the_bytes_follow() {
        let log = RaftLog::formed(vec![1]);
        log.append(&mut [entry(2, 1), entry(3, 1), entry(4, 1)]);
        log.append(&mut [entry(3, 2)]);
        assert_eq!(log.last(), Index(3));
        assert_eq!(log.term_at(Index(3)), Some(Term(2)));
        assert_eq!(log.bytes(), 2 * (10 + ENTRY_OVERHEAD_BYTES));
    }

    #[test]
    fn every_index_has_the_term_of_its_entry_whatever_was_replaced_cut_or_restored() {
        let mut random = crate::random::SplitMix(1);
        let mut below = |bound: u64| random.next() % bound;
        let log = RaftLog::formed(vec![1]);
        for step in 0..20_000 {
            let (applied, last) = (log.applied().0.0, log.last().0);
            let behind_applied = applied + 1 + below(last - applied + 1);
            // Terms come again and again, as they do not in Raft: that hides no stale one.
            match below(10) {
                0 => log.restore(Index(behind_applied), Term(1 + below(3)), ConfState::default()),
                1 => {
                    log.set_applied(Index(behind_applied - 1), Term(1));
                    log.compact(Index(last), 0);
                }
                _ => {
                    let indices = behind_applied..behind_applied + 1 + below(5);
                    let entries = indices.map(|index| entry(index, 1 + below(4) / 3));
                    log.append(&mut entries.collect::<Vec<_>>());
                }
            }
            let first = log.first_index().expect("an index");
            for index in (first..log.last().0 + 3).map(Index) {
                let term = log.with_entry(index, |entry| Term(entry.term));
                assert_eq!(log.term_at(index), term, "step {step}, index {index}");
            }
            let (behind, up_to) = (first - 1 + below(3), first + below(9));
            let count = up_to.min(log.last().0).saturating_sub(behind) as usize;
            let bytes = log.bytes_between(Index(behind), Index(up_to));
            assert_eq!(bytes, count * (10 + ENTRY_OVERHEAD_BYTES), "step {step}");
            assert_eq!(first.checked_sub(2).and_then(|cut| log.term_at(Index(cut))), None);
        }
    }

    #[test]
    fn who_applies_an_entry_reads_its_data_here_and_who_sends_it_gets_a_copy() {
        let log = RaftLog::formed(vec![1]);
        let mut change = entry(3, 1);
        change.set_entry_type(EntryType::EntryConfChange);
        log.append(&mut [entry(2, 1), change.clone()]);
        let entries = |can_async| log.entries(2, 4, None, GetEntriesContext::empty(can_async));
        assert_eq!(entries(true).expect("entries"), [entry(2, 1), change.clone()]);
        let bare = Entry { data: Vec::new(), ..entry(2, 1) };
        assert_eq!(entries(false).expect("entries"), [bare, change]);
        assert_eq!(log.with_entry(Index(2), |entry| entry.data.to_vec()), Some(vec![0; 10]));
        assert_eq!(log.with_entry(Index(4), |entry| entry.index), None);
    }

    #[test]
    fn long_data_is_beside_the_log_until_it_is_appended_and_shared_with_who_sends_it() {
        let log = RaftLog::formed(vec![1]);
        log.make_stubs_from(11);
        let long = |index, term| Entry { data: vec![index as u8; 11], ..entry(index, term) };
        let as_stub = |entry: &Entry| Entry { data: STUB.to_vec(), ..entry.clone() };
        let mut given = [entry(2, 1), long(3, 1), long(4, 1)];
        given[2].set_entry_type(EntryType::EntryConfChange);
        let whole = given.clone();
        log.lay_aside(&mut given);
        assert_eq!(given, [entry(2, 1), as_stub(&long(3, 1)), whole[2].clone()]);
        for is_appended in [false, true] {
            if is_appended {
                log.append(&mut given.to_vec());
            }
            let data = log.take_data(&mut given.clone()).expect("all of it is there");
            assert!(data.iter().eq(whole.iter().map(|entry| &entry.data)), "{is_appended}");
        }
        assert_eq!(log.with_entry(Index(3), |entry| entry.data.to_vec()), Some(vec![3; 11]));
        assert_eq!(
            log.with_tail(Index(3), |entries| entries.map(EntryRef::to_entry).collect::<Vec<_>>()),
            [long(3, 1), whole[2].clone()]
        );
        assert_eq!(log.bytes(), 10 + 11 + 11 + 3 * ENTRY_OVERHEAD_BYTES);
        let entries = |can_async| log.entries(2, 5, None, GetEntriesContext::empty(can_async));
        assert_eq!(entries(true).expect("entries"), given);
    }

    #[test]
    fn data_that_raft_did_not_take_is_forgotten_and_what_is_gone_is_not_sent() {
        let log = RaftLog::formed(vec![1]);
        log.make_stubs_from(1);
        let mut refused = [entry(2, 1), entry(3, 1)];
        log.lay_aside(&mut refused);
        let mut taken = [entry(2, 2)];
        log.lay_aside(&mut taken);
        log.append(&mut taken.to_vec());
        assert_eq!(log.take_data(&mut refused.clone()), None);
        assert_eq!(log.aside_bytes(), 0);
        assert!(log.take_data(&mut taken.clone()).is_some());
        let [taken] = taken;
        let [_, refused] = refused;
        assert_eq!(log.take_data(&mut [taken, refused]), None, "one of them is gone");
        log.lay_aside(&mut [entry(4, 2)]);
        assert_eq!(log.aside_bytes(), 10);
        log.append(&mut []);
        assert_eq!(log.aside_bytes(), 0);
    }

    #[test]
    fn compaction_stops_at_what_is_applied_and_needed() {
        let log = RaftLog::formed(vec![1]);
        log.append(&mut (2..=9).map(|index| entry(index, 1)).collect::<Vec<_>>());
        log.compact(Index(9), 0);
        assert_eq!(log.first_index().expect("an index"), 2, "nothing is applied");
        log.set_applied(Index(6), Term(1));
        log.compact(Index(4), 0);
        assert_eq!(log.first_index().expect("an index"), 5);
        log.compact(Index(9), 0);
        assert_eq!(log.first_index().expect("an index"), 7);
        assert_eq!(log.term_at(Index(6)), Some(Term(1)), "the base keeps its term");
        assert_eq!(log.term_at(Index(5)), None);
    }
}
