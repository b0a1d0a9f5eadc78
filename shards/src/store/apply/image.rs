//! An image: what a key with a long collection has at one time, for another store to work on.
//!
//! It shares the segments, so that to take it costs a few numbers for each hundred kilobytes, and
//! whoever changes a segment afterwards copies that one. Scripts run on images. To take one leaves
//! no trace, and is no use of the key.

use super::super::entries::{NO_DEADLINE, Reference};
use crate::collections::{Kind, Segmented};
use crate::command::Operation;
use crate::ids::{Millis, Version};
use crate::store::{SHARD_BYTES_MAX, Store, point};

/// See the module's description. It can be handed to another thread.
#[derive(Clone, Debug)]
pub struct Image {
    /// What the collection is.
    pub kind: Kind,
    /// The version of the key. Two replicas have the same elements under the same version.
    pub version: Version,
    /// Its deadline in shard time, which may change without the version.
    pub expires_at: Option<Millis>,
    /// The applied stamp of the store, which is before that.
    pub stamp: Millis,
    collection: Segmented,
}

impl Store {
    /// The image of a key; `None` unless it is live and has a collection in segments.
    pub fn image(&self, key: &[u8]) -> Option<Image> {
        let address = self.find(self.hash(key), key)?;
        let entry = Some(self.entries.get(address)).filter(|e| e.deadline() > self.stamp.0)?;
        Some(Image {
            kind: Kind::of_flags(entry.flags())?,
            version: entry.version(),
            expires_at: point(entry.deadline()),
            stamp: self.stamp,
            collection: self.entries.image(address)?,
        })
    }

    /// The expectation that a key is as it is here. It leaves no trace either.
    pub fn expectation(&self, key: &[u8]) -> Operation<'static> {
        let entry = self.find(self.hash(key), key).map(|address| self.entries.get(address));
        let entry = entry.filter(|entry| entry.deadline() > self.stamp.0);
        Operation::Expect {
            version: entry.map_or(Version(0), |entry| entry.version()),
            expires_at: entry.and_then(|entry| point(entry.deadline())),
        }
    }

    /// From now on refuses what a shard of this size would, and evicts nothing, as that does within
    /// a transaction. This is for stores of scripts, which no log fills.
    pub fn refuse_as_shard_of(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max.min(SHARD_BYTES_MAX);
        self.excess_bytes_max = SHARD_BYTES_MAX - self.bytes_max;
    }

    /// Lets a key have what an image has, with its version and deadline. Nothing is evicted for it:
    /// this is for stores of scripts, which no log fills.
    ///
    /// # Panics
    /// If the key has something.
    pub fn put_image(&mut self, key: &[u8], image: &Image) {
        let target = self.target(key, image.version);
        assert!(target.found.is_none(), "a copy gets each key once");
        let reference = Reference::to(&image.collection, image.version);
        self.entries.add_collection(image.version, image.collection.clone());
        self.bytes += image.collection.accounted_bytes();
        let deadline = image.expires_at.map_or(NO_DEADLINE, |deadline| deadline.0);
        self.refer(target, image.kind, reference, deadline);
    }
}
