//! Collections in segments. They lie beside the other entries, and the value of their own is a
//! reference: it names the collection, and says enough of it to have a part in the digest.
//!
//! The name is the version of the write that made segments of it, which no other collection has.
//! So a reference means the same on every replica, wherever the segments lie.
//!
//! Invariant: every reference leads to a collection with its sum, and every collection has one.

use super::{Entries, Entry};
use ahash::RandomState;
use hashbrown::HashMap;
use hashbrown::hash_map::IntoValues;

use crate::collections::{Kind, Segmented};
use crate::ids::Version;
use crate::store::arena::Address;

/// What a reference begins with: no packed collection has so many records.
const MARK: [u8; 4] = u32::MAX.to_le_bytes();
/// Bytes of a reference: mark, name, sum, and the numbers of segments.
pub(in crate::store) const REFERENCE_BYTES: usize = 28;
/// The map of collections shrinks when no more than one in so many of its places is taken.
const SPARSE_SHARE: usize = 8;

/// Collections that are not needed any more.
pub(in crate::store) type Collections = IntoValues<Version, Box<Segmented>>;

/// A place for collections, without any.
pub(super) fn no_collections() -> HashMap<Version, Box<Segmented>, RandomState> {
    // Names are nobody's choice, so any seeds do.
    HashMap::with_hasher(RandomState::with_seeds(5, 6, 7, 8))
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
    pub fn collection(&self, reference: Reference) -> Option<&Segmented> {
        self.collections.get(&reference.name).map(Box::as_ref)
    }

    /// The same, to be changed.
    #[inline]
    pub fn collection_mut(&mut self, reference: Reference) -> Option<&mut Segmented> {
        self.collections.get_mut(&reference.name).map(Box::as_mut)
    }

    /// Adds a collection, to which there will be a reference. Returns the one that had its name,
    /// which only happens where something is damaged.
    pub fn add_collection(&mut self, name: Version, collection: Segmented) -> Option<Segmented> {
        self.collections.insert(name, Box::new(collection)).map(|former| *former)
    }

    /// Takes a collection out to which there is no reference any more.
    pub fn take_collection(&mut self, reference: Reference) -> Option<Segmented> {
        let taken = self.collections.remove(&reference.name)?;
        if self.collections.capacity() > SPARSE_SHARE * self.collections.len().max(16) {
            self.collections.shrink_to(2 * self.collections.len());
        }
        Some(*taken)
    }

    /// Takes all out, of entries that are not needed any more.
    pub fn take_collections(&mut self) -> Collections {
        std::mem::replace(&mut self.collections, no_collections()).into_values()
    }

    /// The collection of an entry, if it is in segments, as it is now: it shares them with the one
    /// that goes on.
    pub fn image(&self, address: Address) -> Option<Segmented> {
        self.collection(self.reference(address)?).cloned()
    }

    /// What all collections in segments count for, and how many there are. Each is checked, for
    /// tests.
    pub fn check_collections(&self) -> (u64, usize) {
        self.collections.values().for_each(|collection| collection.check());
        (self.collections.values().map(|one| one.accounted_bytes()).sum(), self.collections.len())
    }
}
