//! The state machine of one shard: keys with values, an order of eviction, deadlines, a limit.
//!
//! Its state is a pure function of the log. [`Store::begin_entry`] and [`Store::apply`] are the
//! only ways to change it, and neither knows a clock, a random number or the replica's role:
//! eviction and expiry happen inside of them, on every replica alike, and are not logged. Reads
//! change nothing but statistics. That includes what decides the future without being visible: the
//! order of eviction, what the policy remembers, the secret under which keys are hashed; all of it
//! is in the snapshot and in the digest. Statistics (hits, evictions) are each replica's own, and
//! so is where an entry lies in memory.
//!
//! An entry due by the applied stamp is absent, whether or not its turn to be removed has come.
//!
//! Invariants, which [`Store::check`] tests: the order and the arena hold the same entries, and the
//! table those that are not parts of values on their way (`stages`); the expiry index holds those
//! with a deadline; bytes and digest are what a fresh count gives; bytes do not exceed the limit
//! between commands, and after it was lowered they only fall until they do not.

mod alter;
mod apply;
mod arena;
mod blocks;
mod chunks;
mod clock;
mod compaction;
mod digest;
mod entries;
mod expiry;
mod long_runs;
mod numbers;
mod order;
mod pages;
mod pieces;
mod policy;
mod prefetch;
mod retired;
mod scan;
mod scrub;
mod snapshot;
mod stages;
mod table;
#[cfg(test)]
mod tests;
mod touches;
mod warm;

pub use apply::{Image, Searches, Steps};
pub use clock::ShardClock;
pub(crate) use compaction::ANSWER_BYTES_REUSED;
pub(crate) use digest::{absorb, hash_bytes};
pub(crate) use numbers::parse_signed;
pub use prefetch::prefetch_fields;
pub(crate) use prefetch::{
    LINE_BYTES, prefetch_address, prefetch_at, prefetch_bytes, prefetch_items,
};
pub use scan::{SCANNED_KEYS_MAX, scanned_keys};
pub use scrub::ScrubProgress;
pub use snapshot::{RestoreError, Restorer, SnapshotProgress};
pub use stages::{STAGE_LIFE, STAGES_MAX};
pub use touches::TOUCH_BYTES;
pub(crate) use warm::WARM_COMMANDS_MAX;
pub use warm::{Ahead, Lookup};

use crate::collections::Kind;
use crate::command::{Command, Operation, part_len_max, start_len_max};
use crate::contract::CoreConfig;
use crate::defect::{self, Defect};
use crate::ids::{Eviction, Millis, Version};
use crate::reply::{Replies, Reply, Status, Token};
use alter::{examined, examined_bytes};
use arena::{ARENA_BYTES_MAX, Address};
use compaction::Compaction;
use digest::Sum;
use entries::{Content, Entries, Entry, NO_DEADLINE, NO_PLACE, Reference, Shape};
use expiry::ExpiryIndex;
use order::{Order, Queue};
use policy::{ActivePolicy, Policy as _};
pub(crate) use retired::Remains;
use retired::Retired;
use scrub::Scrub;
use snapshot::Cursor;
use stages::Stages;
use std::fmt;
use table::{KeyHash, KeyName, Keys, Table};
use touches::Touches;

/// Due entries removed in one round at the start of a log entry, at most. `upkeep.rs` says how many
/// rounds an entry is worth.
pub const EXPIRED_PER_ENTRY_MAX: usize = 64;
/// Entries evicted in such a round after the limit was lowered, at most.
pub(crate) const EVICTED_PER_ENTRY_MAX: usize = 64;
/// The largest limit of a shard, in bytes: what its addresses reach, less what is lost to pages
/// that are partly free.
pub const SHARD_BYTES_MAX: u64 = ARENA_BYTES_MAX / 4 * 3;
/// As many bytes as take as long to be looked at as a key that is due takes to be counted.
const DUE_KEY_BYTES: u64 = 16;
/// The last deadline, in milliseconds of shard time: clients count in signed numbers.
pub const DEADLINE_MAX: u64 = i64::MAX as u64;

/// What a store is told at its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreSettings {
    /// Accounted bytes the shard may hold. Replicated: all replicas start with the same number,
    /// and a snapshot carries it.
    pub bytes_max: u64,
    /// Longest value, in bytes. Replicated likewise.
    pub value_bytes_max: u64,
    /// Which entries are evicted first. Replicated likewise.
    pub eviction: Eviction,
    /// How long after a use reads leave no touch of an entry, in shard time; zero if they never do.
    /// Each replica's own.
    pub touch_interval: Millis,
}

impl StoreSettings {
    /// The settings of a store on the core that `config` describes.
    pub fn of(config: &CoreConfig) -> Self {
        StoreSettings {
            bytes_max: config.shard_bytes_max,
            value_bytes_max: config.value_bytes_max as u64,
            eviction: config.eviction,
            touch_interval: config.touch_interval,
        }
    }
}

/// What a log entry says besides its commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Opening<'a> {
    /// The shard time at which it was proposed.
    pub stamp: Millis,
    /// Touches, encoded in [`TOUCH_BYTES`] each.
    pub touches: &'a [u8],
    /// What keys are to be hashed with. The first one counts, and none before it.
    pub key_secret: Option<u64>,
}

impl Opening<'_> {
    /// The opening of an entry that has a stamp alone.
    pub fn at(stamp: Millis) -> Self {
        Opening { stamp, ..Opening::default() }
    }
}

/// Whether somebody waits for the outcome of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The outcome will be read: old values are kept for it.
    Wanted,
    /// Nobody looks: the outcome carries no old value.
    Unwanted,
}

/// What a command came to. It borrows the store until the next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome<'a> {
    /// What came of it.
    pub status: Status,
    /// The client's flags of the value.
    pub flags: u32,
    /// The version of the entry after the command; zero where there is none.
    pub version: Version,
    /// See [`Reply::number`]; also 1 or 0 for `Set`, whether the key was there before.
    pub number: u64,
    /// Time left until the entry expires, counted from the stamp for writes and from the running
    /// clock for reads; `None` without deadline.
    pub expires_in: Option<Millis>,
    /// The deadline in shard time; `None` without.
    pub expires_at: Option<Millis>,
    /// The value, if the command returns one.
    pub value: Option<&'a [u8]>,
}

impl Outcome<'_> {
    fn bare(status: Status) -> Self {
        Outcome {
            status,
            flags: 0,
            version: Version(0),
            number: 0,
            expires_in: None,
            expires_at: None,
            value: None,
        }
    }

    /// Adds the outcome to `replies`, as the reply to `token`.
    pub fn push_to(&self, replies: &mut Replies, token: Token) {
        let reply = Reply {
            token,
            status: self.status,
            flags: self.flags,
            version: self.version,
            number: self.number,
            expires_in: self.expires_in,
            expires_at: self.expires_at,
            value: None,
        };
        replies.push(reply, self.value);
    }
}

/// What a read came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome<'a> {
    /// The answer.
    Done(Outcome<'a>),
    /// The key is due by the running clock, but not by the applied stamp. To answer that it is
    /// absent, an entry with a stamp must be applied first; then the read is repeated.
    Due,
}

/// What a replica has seen since it started. Not replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Statistics {
    evicted: u64,
    expired: u64,
    hits: u64,
    misses: u64,
    touched: u64,
    touches_taken: u64,
}

/// The state machine of one shard.
pub struct Store {
    entries: Entries,
    table: Table,
    order: Order,
    policy: ActivePolicy,
    expiry: ExpiryIndex,
    stages: Stages,
    /// What keys are hashed with; zero until an entry has brought it.
    key_secret: u64,
    /// Terms of all entries.
    terms: Sum,
    scrub: Scrub,
    compaction: Compaction,
    bytes: u64,
    bytes_max: u64,
    /// What it may hold beyond that before it evicts: nothing, but on copies for scripts.
    excess_bytes_max: u64,
    value_bytes_max: u64,
    stamp: Millis,
    /// The value that the last command removed or replaced and that its outcome returns.
    parting: Vec<u8>,
    /// Memory for a collection that is put together.
    composed: Vec<u8>,
    handled_bytes: u64,
    /// Flushed entries whose memory is not yet free.
    retired: Retired,
    touches: Touches,
    /// The snapshot under way.
    cursor: Option<Box<Cursor>>,
    /// The number of the last snapshot that was begun.
    snapshots: u8,
    /// Snapshots in a row that did not come to their end.
    unfinished_snapshots: u8,
    statistics: Statistics,
}

impl fmt::Debug for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Store")
            .field("keys", &self.keys())
            .field("bytes", &self.bytes)
            .field("stamp", &self.stamp)
            .field("digest", &self.digest())
            .finish_non_exhaustive()
    }
}

impl Store {
    /// An empty store whose shard time is at its beginning.
    pub fn new(settings: StoreSettings) -> Self {
        Store::of(Entries::new(), settings)
    }

    /// A [new](Store::new) store that has up to 2 MiB of this one's memory: for who needs small
    /// ones time and again. To map memory and to unmap it holds up all threads of the process.
    pub fn renewed(self, settings: StoreSettings) -> Self {
        Store::of(self.entries.renewed(), settings)
    }

    fn of(entries: Entries, settings: StoreSettings) -> Self {
        Store {
            entries,
            table: Table::new(),
            order: Order::new(),
            policy: ActivePolicy::new(settings.eviction, Address::NONE),
            expiry: ExpiryIndex::default(),
            stages: Stages::default(),
            key_secret: 0,
            terms: Sum::default(),
            scrub: Scrub::new(),
            compaction: Compaction::default(),
            bytes: 0,
            bytes_max: settings.bytes_max.min(SHARD_BYTES_MAX),
            excess_bytes_max: 0,
            value_bytes_max: settings.value_bytes_max,
            stamp: Millis(0),
            parting: Vec::new(),
            composed: Vec::new(),
            handled_bytes: 0,
            retired: Retired::default(),
            touches: Touches::new(settings.touch_interval),
            cursor: None,
            snapshots: 0,
            unfinished_snapshots: 0,
            statistics: Statistics::default(),
        }
    }

    /// Starts a log entry: moves the applied stamp forward (never back), removes entries that are
    /// due by it in the order (deadline, version), at most [`EXPIRED_PER_ENTRY_MAX`], and makes
    /// those that the touches name used, in this order. What a touch meant and is gone is passed
    /// over.
    pub fn begin_entry(&mut self, opening: Opening<'_>) {
        self.begin_entry_removing(opening, EXPIRED_PER_ENTRY_MAX);
    }

    /// The same where at most `expired_max` entries that are due are removed.
    pub(crate) fn begin_entry_removing(&mut self, opening: Opening<'_>, expired_max: usize) {
        let stamp = self.stamp.max(opening.stamp);
        self.touches.turn_to(stamp, self.stamp);
        self.stamp = stamp;
        if let Some(secret) = opening.key_secret.filter(|_| self.wants_key_secret()) {
            self.key_secret = secret;
        }
        self.forget_answer();
        self.free_some();
        self.expire_due(expired_max);
        self.apply_touches(opening.touches);
        for _ in 0..EVICTED_PER_ENTRY_MAX {
            if !self.is_above_limit() || !self.has_others(Address::NONE) {
                break;
            }
            self.evict_one(Address::NONE);
        }
        self.compact();
    }

    /// Gives some of the memory back that a flush has left. Nothing of it shows in the state.
    #[inline]
    pub fn free_some(&mut self) {
        // Only now are pages sparse: a search that their removal paid for would find them full.
        let gone_bytes = self.retired.free_some(self.bytes);
        self.entries.note_collection_change(gone_bytes);
    }

    /// Whether there is such memory, also of a store that this one has replaced.
    pub fn has_memory_to_free(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Whether the next entry should bring a secret for the hashes of keys: none has so far.
    pub fn wants_key_secret(&self) -> bool {
        self.key_secret == 0 && self.table.len() == 0
    }

    /// Makes room in the table for as many new keys, before a log with about as many commands is
    /// applied, or for as many as its limit has room for. It leaves no trace in what is replicated.
    pub fn expect_keys(&mut self, count: usize) {
        let room = self.bytes_max.saturating_sub(self.bytes) / accounted_bytes(1, 0, false, false);
        let count = count.min(room as usize);
        let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
        self.table.reserve(self.table.len() + count, &keys);
    }

    /// Gives back what [`Store::expect_keys`] took for keys that did not come.
    pub fn expect_no_more_keys(&mut self) {
        let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
        self.table.fit(&keys);
    }

    fn apply_touches(&mut self, touches: &[u8]) {
        for touches in touches.chunks(WARM_COMMANDS_MAX * TOUCH_BYTES) {
            self.warm_hashes(touches::decode_all(touches).map(KeyName::hash));
            for name in touches::decode_all(touches) {
                let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
                let Some(entry) = self.table.named(name, &keys) else { continue };
                if self.entries.deadline(entry) > self.stamp.0 {
                    self.touch(entry);
                    self.statistics.touched += 1;
                }
            }
        }
    }

    /// Counts a read of an entry as a use.
    fn touch(&mut self, entry: Address) {
        let used = self.touches.use_one(self.table.len() as u64);
        self.entries.set_used(entry, used);
        let (policy, mut queue) = self.policy_and_queue();
        policy.touch(&mut queue, entry);
    }

    /// Takes touches that another replica's readers left.
    pub fn add_touches(&mut self, touches: &[u8]) {
        for name in touches::decode_all(touches) {
            self.touches.add(name);
        }
    }

    /// Moves up to `count_max` touches that readers left to `out`, encoded in
    /// [`TOUCH_BYTES`] each. Returns how many.
    pub fn take_touches(&mut self, count_max: usize, out: &mut Vec<u8>) -> usize {
        let count = self.touches.take(count_max, out);
        self.statistics.touches_taken += count as u64;
        count
    }

    /// How many touches wait to be taken.
    pub fn touches_waiting(&self) -> usize {
        self.touches.len()
    }

    /// Whether the limit was lowered, and more entries must come before the bytes are within it.
    pub fn is_above_limit(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Whether the next writes may evict: less than an eighth of the limit is left.
    pub fn is_nearly_full(&self) -> bool {
        self.bytes > self.bytes_max / 8 * 7
    }

    /// Runs a read at the applied state. `running` is the leader's running shard clock.
    ///
    /// `KeyCount` counts the entries that are live by the applied stamp, and never waits: under
    /// load something is always about to expire. A command that is not a read comes to
    /// [`Status::Invalid`].
    pub fn read(&mut self, command: &Command<'_>, running: Millis) -> ReadOutcome<'_> {
        self.read_with(self.look_up(command.key), command, running)
    }

    /// [`Store::read`] with the lookup that an [`Ahead`] has made for this command.
    pub fn read_with(
        &mut self,
        lookup: Lookup,
        command: &Command<'_>,
        running: Millis,
    ) -> ReadOutcome<'_> {
        let (key, peek) = match command.operation {
            Operation::Get { peek }
            | Operation::GetStart { peek, .. }
            | Operation::GetPart { peek, .. }
            | Operation::Ask { peek, .. }
            | Operation::Examine { peek, .. }
            | Operation::Inspect { peek } => (command.key, peek),
            Operation::Scan { cursor, count } => {
                return ReadOutcome::Done(self.scan(cursor, count));
            }
            Operation::ReadTransaction { commands } => {
                return self.read_together(commands, running);
            }
            Operation::KeyCount => {
                let due = self.due_keys();
                self.handled_bytes += due * DUE_KEY_BYTES;
                let number = self.keys() - due;
                return ReadOutcome::Done(Outcome { number, ..Outcome::bare(Status::Ok) });
            }
            _ => return ReadOutcome::Done(Outcome::bare(Status::Invalid)),
        };
        let found = self.find_again(lookup, key);
        let found = found.map(|address| (address, self.entries.deadline(address)));
        let Some((address, deadline)) = found.filter(|(_, deadline)| *deadline > self.stamp.0)
        else {
            self.statistics.misses += 1;
            return ReadOutcome::Done(match command.operation {
                Operation::Ask { call, .. } => self.ask_collection(None, call, running),
                Operation::Examine { question, .. } => examined(question, None, &mut self.parting),
                _ => Outcome::bare(Status::NotFound),
            });
        };
        if deadline <= running.0 {
            return match defect::is(Defect::ExpiryByRunningClock) {
                true => ReadOutcome::Done(Outcome::bare(Status::NotFound)),
                false => ReadOutcome::Due,
            };
        }
        // Who reads a value in parts has found it once.
        let is_further_part = matches!(command.operation, Operation::GetPart { .. });
        self.statistics.hits += u64::from(!is_further_part);
        if defect::is(Defect::RecencyMovedByReads) {
            self.touch(address);
        }
        if !peek {
            self.leave_touch(lookup.hash, address, running.max(self.stamp));
        }
        if let Operation::Ask { call, .. } = command.operation {
            let now = running.max(self.stamp);
            return ReadOutcome::Done(self.ask_collection(Some(address), call, now));
        }
        if let Some(reference) = self.entries.reference(address) {
            let now = running.max(self.stamp);
            let outcome = self.read_segments((address, reference), &command.operation, now);
            return ReadOutcome::Done(outcome);
        }
        let entry = self.entries.get(address);
        let value = entry.value();
        let (status, returned) = match command.operation {
            Operation::Examine { .. } if Kind::of_flags(entry.flags()).is_some() => {
                (Status::WrongKind, None)
            }
            Operation::Examine { question, .. } => {
                self.handled_bytes += examined_bytes(question, value.len()) as u64;
                let outcome = examined(question, Some(value), &mut self.parting);
                return ReadOutcome::Done(Outcome { version: entry.version(), ..outcome });
            }
            Operation::Get { .. } => (Status::Ok, Some(value)),
            Operation::GetStart { halvings, .. } => {
                let length = value.len().min(start_len_max(value.len(), halvings));
                (Status::Ok, Some(&value[..length]))
            }
            Operation::GetPart { version, offset, .. } => part_of(&entry, version, offset as usize),
            _ => (Status::Ok, None),
        };
        ReadOutcome::Done(Outcome {
            status,
            flags: entry.flags(),
            version: entry.version(),
            number: value.len() as u64,
            expires_in: time_left(deadline, running.max(self.stamp)),
            expires_at: point(deadline),
            value: returned,
        })
    }

    /// Lets uses be as old as they are at `now`, for reads that do not tell the time.
    #[inline]
    pub fn age_uses(&mut self, now: Millis) {
        self.touches.turn_to(now, self.stamp);
    }

    /// Notes a read of an entry, unless the policy has no use for it.
    #[inline]
    fn leave_touch(&mut self, hash: KeyHash, address: Address, now: Millis) {
        if !self.touches.has_room() {
            return;
        }
        self.touches.turn_to(now, self.stamp);
        let oldest = self.order.oldest().some().filter(|_| self.is_nearly_full());
        let oldest = oldest.map(|oldest| self.entries.used(oldest));
        let is_fresh = self.touches.is_fresh(self.entries.used(address), oldest);
        if self.policy.wants_touch(self.entries.is_visited(address), is_fresh) {
            self.touches.add(hash.name());
        }
    }

    /// The applied stamp: the shard time of the last log entry.
    pub fn stamp(&self) -> Millis {
        self.stamp
    }

    /// Keys that are due and not yet removed.
    fn due_keys(&self) -> u64 {
        let is_due = |stage: &Address| self.entries.deadline(*stage) <= self.stamp.0;
        self.expiry.count_due(self.stamp.0) - self.stages.entries().filter(is_due).count() as u64
    }

    /// Keys held, among them those that are due and not yet removed.
    pub fn keys(&self) -> u64 {
        self.table.len() as u64
    }

    /// Accounted bytes held: [`accounted_bytes`] says how they are counted.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Accounted bytes allowed.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// One number for the whole replicated state; replicas compare it at equal applied index.
    pub fn digest(&self) -> u64 {
        let [pairs, visits] = self.order.words();
        self.terms.finish([
            pairs,
            visits,
            self.keys(),
            self.bytes,
            self.bytes_max,
            self.value_bytes_max,
            self.stamp.0,
            self.key_secret,
            u64::from(self.policy.eviction().code()),
            self.hand().0,
        ])
    }

    /// The version of the entry that the policy remembers, or zero.
    fn hand(&self) -> Version {
        self.policy.hand().some().map_or(Version(0), |entry| self.entries.version(entry))
    }

    /// Which entries are evicted first.
    pub fn eviction(&self) -> Eviction {
        self.policy.eviction()
    }

    /// Entries evicted since this replica started.
    pub fn evicted(&self) -> u64 {
        self.statistics.evicted
    }

    /// Entries expired since this replica started.
    pub fn expired(&self) -> u64 {
        self.statistics.expired
    }

    /// Reads that found their key since this replica started.
    pub fn hits(&self) -> u64 {
        self.statistics.hits
    }

    /// Reads that did not find their key since this replica started.
    pub fn misses(&self) -> u64 {
        self.statistics.misses
    }

    /// Touches applied since this replica started.
    pub fn touched(&self) -> u64 {
        self.statistics.touched
    }

    /// Touches proposed, or sent to the leader, since this replica started.
    pub fn touches_taken(&self) -> u64 {
        self.statistics.touches_taken
    }

    /// The earliest deadline. Once the running clock has passed it, the leader proposes an entry
    /// for its stamp's sake; while it is not after the applied stamp, another one.
    pub fn next_due(&self) -> Option<Millis> {
        self.expiry.first().map(Millis)
    }

    /// The keys from the newest to the oldest: with the policy LRU from the one used last to the
    /// one that is evicted next.
    pub fn keys_in_recency_order(&self) -> impl Iterator<Item = &[u8]> {
        self.order.iter(&self.entries).map(|entry| self.entries.get(entry).key())
    }

    /// Checks the invariants by counting everything anew. For tests: it takes time and memory in
    /// proportion to the store.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn check(&self) {
        let mut terms = Sum::default();
        let mut bytes = 0;
        let mut entries = 0;
        let mut with_deadline = 0;
        let mut staged = 0;
        let mut referred = 0;
        for address in self.order.iter(&self.entries) {
            let entry = self.entries.get(address);
            entries += 1;
            bytes += entry.shape().accounted_bytes();
            terms.add(entry.term());
            assert_eq!(entry.term(), entry.term_anew(), "a hash is stale");
            with_deadline += usize::from(entry.deadline() != NO_DEADLINE);
            if let Some(reference) = entry.reference() {
                let collection = self.entries.collection(reference).expect("a collection is lost");
                assert_eq!(Reference::to(collection, reference.name), reference, "it is another");
                referred += 1;
            }
            if entry.is_staged() {
                staged += 1;
                assert!(self.stages.entries().any(|stage| stage == address), "a stage is lost");
                continue;
            }
            let found = self.find(self.hash(entry.key()), entry.key());
            assert_eq!(found, Some(address), "the table does not lead to an entry");
        }
        let (collected_bytes, collections) = self.entries.check_collections();
        assert_eq!(referred, collections, "a collection has no reference");
        bytes += collected_bytes;
        assert_eq!((terms, bytes), (self.terms, self.bytes), "digest or bytes have drifted");
        assert_eq!(entries - staged, self.table.len(), "the table and the order differ");
        assert_eq!(staged, self.stages.len(), "a stage is listed that is not there");
        assert_eq!(self.order.check(&self.entries), entries);
        assert_eq!(self.expiry.check(&self.entries), with_deadline);
        self.table.check(&StoredKeys { entries: &self.entries, secret: self.key_secret });
        self.entries.check();
    }

    #[inline]
    fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash::of(key, self.key_secret)
    }

    #[inline]
    fn find(&self, hash: KeyHash, key: &[u8]) -> Option<Address> {
        self.table.find(hash, |entry| self.entries.is_key(entry, key))
    }

    /// The policy, and the line that it rules over.
    #[inline]
    fn policy_and_queue(&mut self) -> (&mut ActivePolicy, Queue<'_>) {
        let Store { policy, entries, order, cursor, .. } = self;
        (policy, Queue { entries, order, cursor })
    }

    /// Adds an entry under a key that is not there.
    fn insert(&mut self, hash: KeyHash, content: &Content<'_>) -> Address {
        let address = self.entries.insert(content);
        self.insert_at(hash, address)
    }

    /// Lets the key that is not there lead to a new entry.
    fn insert_at(&mut self, hash: KeyHash, address: Address) -> Address {
        let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
        self.table.insert(hash, address, &keys);
        self.take_in(address);
        address
    }

    /// Gives a new entry its place among the others.
    fn take_in(&mut self, address: Address) {
        self.entries.set_snapshot(address, self.snapshots);
        let used = self.touches.use_one(self.table.len() as u64);
        self.entries.set_used(address, used);
        let (policy, mut queue) = self.policy_and_queue();
        policy.insert(&mut queue, address);
        self.expiry.update(&mut self.entries, address);
        self.count_in(address);
    }

    /// Writes an entry over, which counts as a use. Returns where it is then.
    fn rewrite(&mut self, hash: KeyHash, former: Address, content: &Content<'_>) -> Address {
        if self.entries.can_overwrite(former, content) {
            self.overwrite(former, content);
            return former;
        }
        let fits_into_block = self.entries.can_overwrite_block(former, content);
        self.rewrite_with(hash, former, content.deadline, |entries| {
            if fits_into_block {
                let Content { version, flags, deadline, value, .. } = *content;
                entries.set_fields(former, version, flags, deadline);
                entries.overwrite_block(former, value[0]);
                former
            } else {
                entries.rewrite(former, content)
            }
        })
    }

    /// [`Store::rewrite_with`] for the most frequent case: nobody has to be told of a new shape or
    /// address.
    #[inline(always)]
    fn overwrite(&mut self, address: Address, content: &Content<'_>) {
        let (policy, mut queue) = self.policy_and_queue();
        policy.lift(&mut queue, address);
        let used = self.touches.use_one(self.table.len() as u64);
        let (former, term) = self.entries.overwrite(address, content, used);
        self.terms.subtract(former);
        self.terms.add(term);
        self.scrub.count_out(address, former);
        self.scrub.count_in(address, term);
        let (policy, mut queue) = self.policy_and_queue();
        policy.lower(&mut queue, address, address);
        if content.deadline != NO_DEADLINE {
            self.expiry.update(&mut self.entries, address);
        }
    }

    /// Gives an entry another version and deadline and leaves its value as it is, which counts as
    /// a use. Returns where it is then.
    fn renew(
        &mut self,
        hash: KeyHash,
        former: Address,
        version: Version,
        deadline: u64,
    ) -> Address {
        self.rewrite_with(hash, former, deadline, |entries| {
            entries.set_version_and_deadline(former, version, deadline)
        })
    }

    /// Changes an entry by `write`, which returns where it is then, and lets everybody know.
    fn rewrite_with(
        &mut self,
        hash: KeyHash,
        former: Address,
        deadline: u64,
        write: impl FnOnce(&mut Entries) -> Address,
    ) -> Address {
        let (policy, mut queue) = self.policy_and_queue();
        policy.lift(&mut queue, former);
        self.count_out(former);
        if deadline == NO_DEADLINE {
            self.expiry.remove(&mut self.entries, former);
        }
        let address = write(&mut self.entries);
        if address != former {
            self.table.replace(hash, former, address);
            self.expiry.entry_moved(&self.entries, address);
            self.entries.release(former);
        }
        let used = self.touches.use_one(self.table.len() as u64);
        self.entries.set_used(address, used);
        let (policy, mut queue) = self.policy_and_queue();
        policy.lower(&mut queue, former, address);
        self.expiry.update(&mut self.entries, address);
        self.count_in(address);
        address
    }

    /// Removes an entry.
    fn remove(&mut self, address: Address) {
        let reference = self.entries.reference(address);
        self.take_out(address);
        self.entries.release(address);
        self.let_go(reference);
    }

    /// Takes an entry out from among the others. Its memory is left to the caller.
    fn take_out(&mut self, address: Address) {
        let (policy, mut queue) = self.policy_and_queue();
        policy.remove(&mut queue, address);
        self.count_out(address);
        if self.entries.is_staged(address) {
            self.stages.remove(address);
        } else {
            let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
            self.table.remove(keys.hash(address), address, &keys);
        }
        self.expiry.remove(&mut self.entries, address);
    }

    fn count_in(&mut self, address: Address) {
        let entry = self.entries.get(address);
        let term = entry.term();
        self.terms.add(term);
        self.scrub.count_in(address, term);
        self.bytes += entry.shape().accounted_bytes();
    }

    fn count_out(&mut self, address: Address) {
        let entry = self.entries.get(address);
        let term = entry.term();
        self.terms.subtract(term);
        self.scrub.count_out(address, term);
        self.bytes -= entry.shape().accounted_bytes();
    }

    /// Removes entries that are due, the earliest first and at most so many. Returns how many.
    #[inline]
    fn expire_due(&mut self, count_max: usize) -> usize {
        let mut count = 0;
        while count < count_max && self.next_due().is_some_and(|due| due <= self.stamp) {
            count += self.expire_group(WARM_COMMANDS_MAX.min(count_max - count));
        }
        count
    }

    /// The same for as many as wait for their memory together.
    fn expire_group(&mut self, count_max: usize) -> usize {
        let (mut group, mut count) = ([Address::NONE; WARM_COMMANDS_MAX], 0);
        while count < count_max
            && let Some(entry) = self.expiry.take_due(&mut self.entries, self.stamp.0)
        {
            group[count] = entry;
            count += 1;
        }
        if count > 1 {
            self.warm_removals(&group[..count]);
        }
        for &entry in &group[..count] {
            self.entries.set_due(entry, NO_PLACE);
            self.remove(entry);
        }
        self.statistics.expired += count as u64;
        count
    }

    /// Makes room until so many bytes are left. What was just written stays if it is the last:
    /// it fits into the limit alone, unless that was lowered.
    fn make_room(&mut self, bytes_max: u64, written: Address) {
        while self.bytes > bytes_max && self.has_others(written) {
            self.evict_one(written);
        }
    }

    /// Whether there are entries besides this one.
    fn has_others(&self, entry: Address) -> bool {
        let oldest = self.order.oldest();
        oldest.is_some() && (oldest != entry || self.entries.newer(entry).is_some())
    }

    /// Evicts outside of the log, which a store must not do: a defect, for tests.
    pub(crate) fn evict_to(&mut self, bytes_max: u64) {
        self.make_room(bytes_max, Address::NONE);
    }

    /// Removes one entry of those there are: a due one if there is any, else the one that the
    /// policy names. That is the one just written only where a movement has used another behind it.
    fn evict_one(&mut self, written: Address) {
        if self.expire_due(1) == 0 {
            let (policy, mut queue) = self.policy_and_queue();
            let victim = policy.victim(&mut queue, written);
            self.remove(victim);
            self.statistics.evicted += 1;
            self.warm_next_victim();
        }
    }

    /// Removes all entries.
    fn flush(&mut self) {
        let entries = std::mem::replace(&mut self.entries, Entries::new());
        let unneeded = match &mut self.cursor {
            Some(cursor) => cursor.keep(entries),
            None => Some(entries),
        };
        let table = self.table.take_all();
        let expiry = std::mem::take(&mut self.expiry);
        self.retired.add(unneeded, Some(table), Some(expiry));
        self.stages = Stages::default();
        self.order = Order::new();
        self.policy = ActivePolicy::new(self.policy.eviction(), Address::NONE);
        self.terms = Sum::default();
        self.scrub = Scrub::new();
        self.bytes = 0;
    }
}

/// What an entry counts for, in bytes: the memory that it takes, by a formula over lengths alone,
/// since the limit decides what is evicted and that must come out alike on every replica.
///
/// With a key of 16 bytes and a value of 64 that is 27 bytes more than those; a deadline takes
/// about 36 more, flags other than zero 4.
pub fn accounted_bytes(key_len: usize, value_len: usize, deadline: bool, flags: bool) -> u64 {
    Shape { key_len, value_len, has_deadline: deadline, has_flags: flags }.accounted_bytes()
}

/// The keys as the table asks for them.
struct StoredKeys<'a> {
    entries: &'a Entries,
    secret: u64,
}

impl Keys for StoredKeys<'_> {
    #[inline]
    fn hash(&self, address: Address) -> KeyHash {
        KeyHash::of(self.entries.get(address).key(), self.secret)
    }

    #[inline]
    fn prefetch(&self, address: Address) {
        self.entries.prefetch_start(address);
    }
}

/// What a read for a part of a value returns.
fn part_of<'a>(entry: &Entry<'a>, version: Version, offset: usize) -> (Status, Option<&'a [u8]>) {
    if version != Version(0) && version != entry.version() {
        return (Status::ConditionFailed, None);
    }
    let value = entry.value();
    let rest = value.get(offset..).unwrap_or_default();
    (Status::Ok, Some(&rest[..rest.len().min(part_len_max(value.len()))]))
}

/// A deadline for people who do not know [`NO_DEADLINE`].
fn point(deadline: u64) -> Option<Millis> {
    (deadline != NO_DEADLINE).then_some(Millis(deadline))
}

/// The time from `now` until `deadline`.
fn time_left(deadline: u64, now: Millis) -> Option<Millis> {
    point(deadline).map(|deadline| Millis(deadline.0.saturating_sub(now.0)))
}
