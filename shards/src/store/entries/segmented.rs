//! Collections in segments. They lie beside the other entries, and the value of their own is a
//! reference: it names the collection, and says enough of it to have a part in the digest.
//!
//! The name is the version of the write that made segments of it, which no other collection has.
//! So a reference means the same on every replica, wherever the segments lie.
//!
//! Invariant: every reference leads to a collection with its sum, and every collection has one.

use super::{Entries, Entry};
use ahash::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::IntoIter;

use crate::collections::{Heap, Kind, Progress, Relocation, Segmented};
use crate::ids::Version;
use crate::store::arena::Address;

/// What a reference begins with: no packed collection has so many records.
const MARK: [u8; 4] = u32::MAX.to_le_bytes();
/// Bytes of a reference: mark, name, sum, and the numbers of segments.
pub(in crate::store) const REFERENCE_BYTES: usize = 28;
/// The map of collections shrinks when no more than one in so many of its places is taken.
const SPARSE_SHARE: usize = 8;

/// Names are nobody's choice, so any seeds do.
const HASHER: RandomState = RandomState::with_seeds(5, 6, 7, 8);

/// A collection with its name. It has hundreds of bytes, which free places would have as well.
type Named = (Version, Box<Segmented>);

/// Collections that are not needed any more.
pub(in crate::store) type Collections = IntoIter<Named>;

/// The collections of a store, and the search for their parts on sparse pages.
#[derive(Debug, Default)]
pub(super) struct CollectionTable {
    table: HashTable<Named>,
    relocation: Relocation,
    /// The place of the table that the search has come to.
    bucket: usize,
    progress: Progress,
}

fn hash_of((name, _): &Named) -> u64 {
    HASHER.hash_one(name)
}

/// The value of an entry whose collection is in segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct Reference {
    pub name: Version,
    /// See [`Segmented::sum`].
    pub sum: u64,
    /// See [`Segmented::segment_counts`].
    pub segments: [u32; 2],
}

impl Reference {
    /// The reference to a collection.
    pub fn to(collection: &Segmented, name: Version) -> Self {
        let segments = collection.segment_counts().map(|count| count as u32);
        Reference { name, sum: collection.sum(), segments }
    }

    /// The value that it is.
    pub fn encode(self) -> [u8; REFERENCE_BYTES] {
        let mut value = [0; REFERENCE_BYTES];
        value[..4].copy_from_slice(&MARK);
        value[4..12].copy_from_slice(&self.name.0.to_le_bytes());
        value[12..20].copy_from_slice(&self.sum.to_le_bytes());
        value[20..24].copy_from_slice(&self.segments[0].to_le_bytes());
        value[24..].copy_from_slice(&self.segments[1].to_le_bytes());
        value
    }

    /// The reference that a value with these flags is, if it is one.
    #[inline]
    pub fn of(flags: u32, value: &[u8]) -> Option<Self> {
        let value: &[u8; REFERENCE_BYTES] = match Kind::of_flags(flags) {
            Some(_) => value.try_into().ok()?,
            None => return None,
        };
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&value[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let counts = word(20);
        let segments = [counts as u32, (counts >> 32) as u32];
        value.starts_with(&MARK).then(|| Reference {
            name: Version(word(4)),
            sum: word(12),
            segments,
        })
    }
}

impl Entry<'_> {
    /// The reference that the value is, if the collection is in segments.
    #[inline]
    pub fn reference(&self) -> Option<Reference> {
        match self.marks.has_flags() {
            true => Reference::of(self.flags(), self.value()),
            false => None,
        }
    }
}

impl Entries {
    /// The reference that an entry's value is, if its collection is in segments.
    #[inline]
    pub fn reference(&self, address: Address) -> Option<Reference> {
        match self.marks(address).has_flags() {
            true => self.get(address).reference(),
            false => None,
        }
    }

    /// The collection that a reference names; `None` if the reference is damaged.
    #[inline]
    pub fn collection(&self, Reference { name, .. }: Reference) -> Option<&Segmented> {
        let found = self.collections.table.find(HASHER.hash_one(name), |named| named.0 == name);
        found.map(|(_, collection)| &**collection)
    }

    /// The same, to be changed.
    #[inline]
    pub fn collection_mut(&mut self, Reference { name, .. }: Reference) -> Option<&mut Segmented> {
        let found = self.collections.table.find_mut(HASHER.hash_one(name), |named| named.0 == name);
        found.map(|(_, collection)| &mut **collection)
    }

    /// Adds a collection, to which there will be a reference. Returns the one that had its name,
    /// which only happens where something is damaged.
    pub fn add_collection(&mut self, name: Version, collection: Segmented) -> Option<Segmented> {
        let (table, hash) = (&mut self.collections.table, HASHER.hash_one(name));
        if let Some((_, former)) = table.find_mut(hash, |named| named.0 == name) {
            return Some(std::mem::replace(former, collection));
        }
        table.insert_unique(hash, (name, Box::new(collection)), hash_of);
        None
    }

    /// Takes a collection out to which there is no reference any more.
    pub fn take_collection(&mut self, Reference { name, .. }: Reference) -> Option<Segmented> {
        let table = &mut self.collections.table;
        let found = table.find_entry(HASHER.hash_one(name), |named| named.0 == name).ok()?;
        let ((_, taken), _) = found.remove();
        if table.capacity() > SPARSE_SHARE * table.len().max(16) {
            table.shrink_to(2 * table.len(), hash_of);
            // What the search had yet to come to may be anywhere now.
            (self.collections.bucket, self.collections.progress) = (0, Progress::default());
        }
        Some(*taken)
    }

    /// Takes all out, of entries that are not needed any more.
    pub fn take_collections(&mut self) -> Collections {
        std::mem::take(&mut self.collections).table.into_iter()
    }

    /// Notes that a collection has grown or shrunk by so many bytes, or that they were freed.
    #[inline]
    pub fn note_collection_change(&mut self, bytes: u64) {
        self.collections.relocation.note_change(bytes);
    }

    /// Whether collections have changed enough for a round of [`Self::relocate_collections`].
    #[inline]
    pub fn is_relocation_due(&self) -> bool {
        self.collections.relocation.is_due()
    }

    /// Lets the search move every part once.
    pub fn relocate_all_collections(&mut self) {
        self.collections.relocation.moves_all = !self.collections.table.is_empty();
    }

    /// Goes on through the collections for a round, and moves what lies on sparse pages.
    pub fn relocate_collections(&mut self, heap: Heap, store_bytes: u64, left_bytes: &mut usize) {
        let CollectionTable { table, relocation, bucket, progress } = &mut self.collections;
        if table.is_empty() {
            *relocation = Relocation::default();
            return;
        }
        let mut round = relocation.round(heap, store_bytes, left_bytes);
        while round.goes_on() {
            if let Some((_, collection)) = table.get_bucket_mut(*bucket)
                && !collection.relocate(progress, &mut round)
            {
                return;
            }
            round.pass(size_of::<Named>());
            (*bucket, *progress) = (*bucket + 1, Progress::default());
            if *bucket >= table.num_buckets() {
                (*bucket, round.relocation.moves_all) = (0, false);
            }
        }
    }

    /// The collection of an entry, if it is in segments, as it is now: it shares them with the one
    /// that goes on.
    pub fn image(&self, address: Address) -> Option<Segmented> {
        self.collection(self.reference(address)?).cloned()
    }

    /// What all collections in segments count for, and how many there are. Each is checked, for
    /// tests.
    pub fn check_collections(&self) -> (u64, usize) {
        let all = || self.collections.table.iter().map(|(_, collection)| collection);
        all().for_each(|collection| collection.check());
        (all().map(|collection| collection.accounted_bytes()).sum(), all().len())
    }
}
