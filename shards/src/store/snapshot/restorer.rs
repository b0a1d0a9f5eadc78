//! From a stream of bytes, split anywhere, to a store.
//!
//! The bytes come from other nodes or from a disk, and nothing they say is believed: memory grows
//! with what has arrived and not with what is announced, and a store comes out only if every entry
//! that was announced has come, all numbers add up, and the checksum and the digest are right.
//!
//! Records that come in order are [linked](super::linker) while they arrive. The last of those that
//! came early are linked at the end, and the table is built then, which who has other things to do
//! can have done in steps.

use super::super::arena::Address;
use super::super::digest::StreamHash;
use super::super::entries::{Content, NO_DEADLINE, Reference};
use super::super::order::Order;
use super::super::policy::ActivePolicy;
use super::super::table::TableBuilder;
use super::super::{DEADLINE_MAX, Store, StoreSettings};
use super::linker::Linker;
use super::{
    EARLY, END, END_BYTES, ENTRY_FIXED_BYTES, HEADER_BYTES, Header, IN_ORDER, RestoreError,
    SEGMENT, SEGMENT_FIXED_BYTES, STAGED, VISITED, check_opening, half_at, word_at,
};
use crate::collections::{Kind, Segment, Segmented};
use crate::command::{PART_BYTES_MIN, VALUE_BYTES_MAX};
use crate::defect::{self, Defect};
use crate::ids::{Millis, Version};
use std::fmt;

const INCONSISTENT_COUNT: RestoreError =
    RestoreError::Inconsistent("the number of entries or bytes is wrong");
const INCONSISTENT_ORDER: RestoreError =
    RestoreError::Inconsistent("the order of the entries does not add up");
const INCONSISTENT_SEGMENTS: RestoreError =
    RestoreError::Inconsistent("the segments of a collection do not add up");
const BYTES_LEFT_OVER: RestoreError = RestoreError::Inconsistent("bytes are left over");
const UNKNOWN_RECORD: RestoreError = RestoreError::Inconsistent("a record is of no known kind");

/// Bytes of a segment, at most: an element of the longest kind, with its name and what goes with
/// it.
const SEGMENT_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
/// Bytes read before they enter the checksum: while they are still in the nearest caches.
const WINDOW_BYTES: usize = 32 << 10;

/// Takes the pieces of a snapshot, and makes a store of them.
pub struct Restorer {
    settings: StoreSettings,
    bytes_at_hand: usize,
    /// A header or record that has not arrived whole.
    partial: Vec<u8>,
    stage: Stage,
    checksum: StreamHash,
}

enum Stage {
    Opening,
    Records(Box<Building>),
    Ended(Box<Building>),
    Failed(RestoreError),
}

impl fmt::Debug for Restorer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = match &self.stage {
            Stage::Opening => "opening",
            Stage::Records(_) => "records",
            Stage::Ended(_) => "ended",
            Stage::Failed(_) => "failed",
        };
        formatter.debug_struct("Restorer").field("stage", &stage).finish_non_exhaustive()
    }
}

impl Restorer {
    /// Waits for a snapshot. Its limits will be those of the store; of `settings` only the touch
    /// interval counts.
    pub fn new(settings: StoreSettings) -> Self {
        Restorer::with_hint(settings, 0)
    }

    /// The same, where `bytes_at_hand` bytes of the snapshot are known to be there: memory may be
    /// taken in advance for as many entries as they can hold.
    pub fn with_hint(settings: StoreSettings, bytes_at_hand: usize) -> Self {
        Restorer {
            settings,
            bytes_at_hand,
            partial: Vec::new(),
            stage: Stage::Opening,
            checksum: StreamHash::new(),
        }
    }

    /// Takes the next bytes. After an error every further call fails with the same one.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if let Stage::Failed(error) = self.stage {
            return Err(error);
        }
        let taken = self.take(bytes);
        if let Err(error) = taken {
            self.stage = Stage::Failed(error);
            self.partial = Vec::new();
        }
        taken
    }

    /// How many bytes the store counts for that the snapshot is of, once it has said so.
    pub fn accounted_bytes(&self) -> Option<u64> {
        match &self.stage {
            Stage::Records(building) | Stage::Ended(building) => Some(building.header.bytes),
            Stage::Opening | Stage::Failed(_) => None,
        }
    }

    /// Does some of what is left for [`finish`](Self::finish) once the whole snapshot has been fed:
    /// for about as many keys as are left in `budget`. Returns whether nothing much is left.
    pub fn prepare(&mut self, budget: &mut usize) -> bool {
        let Stage::Ended(building) = &mut self.stage else { return true };
        let Building { table, store, linker, .. } = &mut **building;
        if !linker.link_rest(store, budget) {
            return false;
        }
        let same_key = |one, other| store.entries.get(one).key() == store.entries.get(other).key();
        while *budget > 0 {
            let Some(keys) = table.build_part(same_key) else { return true };
            *budget = budget.saturating_sub(keys);
        }
        false
    }

    /// How many entries have their place in the order.
    #[cfg(test)]
    pub(in crate::store) fn linked(&self) -> usize {
        let (Stage::Records(building) | Stage::Ended(building)) = &self.stage else { return 0 };
        building.store.order.iter(&building.store.entries).count()
    }

    /// What has come so far, which is no store to be used.
    pub(in crate::store) fn into_unfinished(self) -> Option<Store> {
        match self.stage {
            Stage::Records(building) | Stage::Ended(building) => Some(building.store),
            Stage::Opening | Stage::Failed(_) => None,
        }
    }

    /// The restored store, once the whole snapshot has been fed. Statistics start at zero.
    pub fn finish(self) -> Result<Store, RestoreError> {
        let (store, saved) = self.build(false)?;
        let restored = store.digest();
        let Some(saved) = saved.filter(|saved| *saved != restored) else { return Ok(store) };
        let is_spared = defect::is(Defect::KeySecretNotRestored);
        match is_spared || defect::is(Defect::LruOrderNotRestored) {
            true => Ok(store),
            false => Err(RestoreError::Digest { saved, restored }),
        }
    }

    /// The same for a snapshot of a store that was known to be damaged: its digest is of no use.
    pub fn finish_damaged(self) -> Result<Store, RestoreError> {
        self.build(true).map(|(store, _)| store)
    }

    /// The restored store, and the digest that the one had of which the snapshot is, unless it
    /// was of another kind.
    fn build(self, is_damaged: bool) -> Result<(Store, Option<u64>), RestoreError> {
        match self.stage {
            Stage::Opening if self.partial.is_empty() => Err(RestoreError::NotASnapshot),
            Stage::Opening | Stage::Records(_) => Err(RestoreError::Truncated),
            Stage::Ended(building) => building.finish(is_damaged),
            Stage::Failed(error) => Err(error),
        }
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), RestoreError> {
        while !bytes.is_empty() {
            if self.partial.is_empty() {
                let window = &bytes[..bytes.len().min(WINDOW_BYTES)];
                let taken = self.take_whole(window)?;
                bytes = &bytes[taken..];
                if taken > 0 {
                    continue;
                }
            }
            bytes = self.complete(bytes)?;
        }
        Ok(())
    }

    /// Completes the partial record from the front of `bytes`, and takes it once it is whole.
    /// Returns the bytes behind.
    fn complete<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8], RestoreError> {
        loop {
            let missing = self.length_needed(&self.partial)? - self.partial.len();
            if missing == 0 {
                let mut partial = std::mem::take(&mut self.partial);
                self.take_whole(&partial)?;
                partial.clear();
                self.partial = partial;
                return Ok(bytes);
            }
            if bytes.is_empty() {
                return Ok(bytes);
            }
            let (head, rest) = bytes.split_at(missing.min(bytes.len()));
            self.partial.extend_from_slice(head);
            bytes = rest;
        }
    }

    /// How many bytes of the header or record that begins with `bytes` must be there to go on: not
    /// fewer than there are, and as many if it is whole.
    fn length_needed(&self, bytes: &[u8]) -> Result<usize, RestoreError> {
        match &self.stage {
            Stage::Opening => check_opening(bytes).map(|()| HEADER_BYTES),
            Stage::Records(_) => match bytes.first() {
                None => Ok(1),
                Some(&(IN_ORDER | EARLY)) => match bytes.first_chunk() {
                    None => Ok(ENTRY_FIXED_BYTES),
                    Some(fixed) => Ok(ENTRY_FIXED_BYTES + data_bytes(fixed)?),
                },
                Some(&SEGMENT) => match bytes.first_chunk() {
                    None => Ok(SEGMENT_FIXED_BYTES),
                    Some(fixed) => Ok(SEGMENT_FIXED_BYTES + segment_bytes(fixed)?),
                },
                Some(&END) => Ok(END_BYTES),
                Some(_) => Err(UNKNOWN_RECORD),
            },
            Stage::Ended(_) => Err(BYTES_LEFT_OVER),
            Stage::Failed(error) => Err(*error),
        }
    }

    /// Takes the header and the records that `bytes` begin with and hold whole, and returns how
    /// many bytes those have.
    fn take_whole(&mut self, bytes: &[u8]) -> Result<usize, RestoreError> {
        let mut taken = 0;
        if let Stage::Opening = self.stage {
            check_opening(bytes)?;
            let Some(header) = bytes.first_chunk() else { return Ok(0) };
            let building =
                Building::new(Header::decode(header)?, self.settings, self.bytes_at_hand);
            self.stage = Stage::Records(Box::new(building));
            taken = HEADER_BYTES;
        }
        let Stage::Records(building) = &mut self.stage else {
            self.length_needed(bytes)?;
            return Ok(0);
        };
        let mut end = None;
        while let Some(kind) = bytes.get(taken) {
            let rest = &bytes[taken..];
            match *kind {
                IN_ORDER | EARLY => {
                    let Some(fixed) = rest.first_chunk() else { break };
                    let end = ENTRY_FIXED_BYTES + data_bytes(fixed)?;
                    let Some(data) = rest.get(ENTRY_FIXED_BYTES..end) else { break };
                    building.take_entry(fixed, data)?;
                    taken += end;
                }
                SEGMENT => {
                    let Some(fixed) = rest.first_chunk() else { break };
                    let end = SEGMENT_FIXED_BYTES + segment_bytes(fixed)?;
                    let Some(packed) = rest.get(SEGMENT_FIXED_BYTES..end) else { break };
                    building.take_segment(fixed, packed);
                    taken += end;
                }
                END => {
                    end = rest.first_chunk::<END_BYTES>();
                    break;
                }
                _ => return Err(UNKNOWN_RECORD),
            }
        }
        match end {
            None => self.checksum.update(&bytes[..taken]),
            Some(end) => {
                self.checksum.update(&bytes[..=taken]);
                self.end(word_at(end, 1))?;
                taken += END_BYTES;
            }
        }
        Ok(taken)
    }

    /// Ends the snapshot, whose checksum this is.
    fn end(&mut self, checksum: u64) -> Result<(), RestoreError> {
        if checksum != self.checksum.finish() {
            return Err(RestoreError::Checksum);
        }
        if let Stage::Records(building) = std::mem::replace(&mut self.stage, Stage::Opening) {
            self.stage = Stage::Ended(building);
        }
        Ok(())
    }
}

/// Bytes of an entry's key and value.
#[inline]
fn data_bytes(fixed: &[u8; ENTRY_FIXED_BYTES]) -> Result<usize, RestoreError> {
    let value = half_at(fixed, 4) as usize;
    if value > VALUE_BYTES_MAX {
        return Err(RestoreError::Inconsistent("a value is too long"));
    }
    Ok(key_len(fixed) + value)
}

/// Bytes of a segment's packed collection.
fn segment_bytes(fixed: &[u8; SEGMENT_FIXED_BYTES]) -> Result<usize, RestoreError> {
    let length = half_at(fixed, 2) as usize;
    if length > SEGMENT_BYTES_MAX {
        return Err(RestoreError::Inconsistent("a segment is too long"));
    }
    Ok(length)
}

fn key_len(fixed: &[u8; ENTRY_FIXED_BYTES]) -> usize {
    usize::from(u16::from_le_bytes([fixed[2], fixed[3]]))
}

/// What comes to be a store.
struct Building {
    header: Header,
    store: Store,
    entries: u32,
    linker: Linker,
    hand: Address,
    table: TableBuilder,
    /// The collection whose segments are coming.
    collection: Option<Coming>,
    /// Whether some collection is not what its entry says. Of a store that was known to be damaged
    /// the rest is taken nevertheless.
    has_lost_segments: bool,
}

/// A collection whose segments are coming, right behind its entry.
struct Coming {
    reference: Reference,
    collection: Segmented,
    /// Of both sequences.
    received: [u32; 2],
}

impl Building {
    fn new(header: Header, settings: StoreSettings, bytes_at_hand: usize) -> Self {
        let Header { bytes_max, value_bytes_max, eviction, .. } = header;
        let settings = StoreSettings { bytes_max, value_bytes_max, eviction, ..settings };
        let entries = (header.entries as usize).min(bytes_at_hand / ENTRY_FIXED_BYTES);
        let mut store = Store::new(settings);
        store.bytes_max = bytes_max;
        store.stamp = Millis(header.stamp);
        store.key_secret = header.key_secret;
        if defect::is(Defect::KeySecretNotRestored) {
            store.key_secret ^= 1;
        }
        Building {
            header,
            store,
            entries: 0,
            linker: Linker::default(),
            hand: Address::NONE,
            table: TableBuilder::new(entries),
            collection: None,
            has_lost_segments: false,
        }
    }

    #[inline]
    fn take_entry(
        &mut self,
        fixed: &[u8; ENTRY_FIXED_BYTES],
        data: &[u8],
    ) -> Result<(), RestoreError> {
        let (key, value) = data.split_at(key_len(fixed));
        let content = Content {
            version: Version(word_at(fixed, 12)),
            flags: half_at(fixed, 8),
            deadline: word_at(fixed, 20),
            key,
            value: [value, &[]],
        };
        if fixed[1] & !(VISITED | STAGED) != 0 {
            return Err(RestoreError::Inconsistent("an entry has a mark that means nothing"));
        }
        let is_staged = fixed[1] & STAGED != 0;
        if is_staged && value.len() < PART_BYTES_MIN {
            return Err(RestoreError::Inconsistent("a stage has too short a part"));
        }
        if content.deadline > DEADLINE_MAX && content.deadline != NO_DEADLINE {
            return Err(RestoreError::Inconsistent("a deadline is out of range"));
        }
        if Version::from_parts(0, content.version.0) == Version(0) {
            return Err(RestoreError::Inconsistent("an entry has no version"));
        }
        self.end_collection();
        if let Some(reference) = Reference::of(content.flags, value)
            && let Some(kind) = Kind::of_flags(content.flags)
        {
            let collection = Segmented::new(kind, self.store.key_secret);
            self.collection = Some(Coming { reference, collection, received: [0; 2] });
        }
        self.entries += 1;
        self.store.bytes += content.shape().accounted_bytes();
        if self.entries > self.header.entries || self.store.bytes > self.header.bytes {
            return Err(INCONSISTENT_COUNT);
        }
        let address = self.store.entries.insert(&content);
        self.store.entries.set_visited(address, fixed[1] & VISITED != 0);
        if is_staged {
            self.store.entries.mark_staged(address);
            self.store.stages.push(content.version, address);
        }
        let entry = self.store.entries.get(address);
        self.store.terms.add(entry.term());
        self.store.expiry.update(&mut self.store.entries, address);
        if !is_staged {
            self.table.push(self.store.hash(key), address);
        }
        if content.version.0 == self.header.hand {
            self.hand = address;
        }
        let in_front_of = Version(word_at(fixed, 28));
        match fixed[0] {
            EARLY => self.linker.add_early(&mut self.store, address, in_front_of),
            _ if in_front_of != Version(0) => return Err(INCONSISTENT_ORDER),
            _ => self.linker.add_in_order(&mut self.store, address),
        }
        Ok(())
    }

    /// Takes a segment of the collection of the last entry.
    fn take_segment(&mut self, fixed: &[u8; SEGMENT_FIXED_BYTES], packed: &[u8]) {
        let Some(coming) = &mut self.collection else {
            self.has_lost_segments = true;
            return;
        };
        let is_by_name = fixed[1] != 0;
        coming.received[usize::from(is_by_name)] += 1;
        match Segment::taken_over(packed, word_at(fixed, 6)) {
            Some(segment) => coming.collection.push_segment(segment, is_by_name),
            None => self.has_lost_segments = true,
        }
        if coming.received == coming.reference.segments {
            self.end_collection();
        }
    }

    /// Adds the collection whose segments have come.
    fn end_collection(&mut self) {
        let Some(Coming { reference, collection, received }) = self.collection.take() else {
            return;
        };
        let is_whole = received == reference.segments
            && collection.sum() == reference.sum
            && collection.is_consistent();
        self.store.bytes += collection.accounted_bytes();
        let other = self.store.entries.add_collection(reference.name, collection);
        self.store.bytes -= other.as_ref().map_or(0, Segmented::accounted_bytes);
        self.has_lost_segments |= !is_whole || other.is_some();
    }

    fn finish(mut self, is_damaged: bool) -> Result<(Store, Option<u64>), RestoreError> {
        let Header { entries, bytes, digest, hand, eviction, .. } = self.header;
        self.end_collection();
        let mut unbounded = usize::MAX;
        self.linker.link_rest(&mut self.store, &mut unbounded);
        if self.has_lost_segments && !is_damaged {
            return Err(INCONSISTENT_SEGMENTS);
        }
        if !self.linker.is_done() || self.hand.is_some() != (hand != 0) {
            return Err(INCONSISTENT_ORDER);
        }
        let mut store = self.store;
        let has_bytes = store.bytes == bytes || self.has_lost_segments;
        if self.entries != entries || !has_bytes {
            return Err(INCONSISTENT_COUNT);
        }
        store.policy = ActivePolicy::new(eviction, self.hand);
        let same_key = |one, other| store.entries.get(one).key() == store.entries.get(other).key();
        store.table =
            self.table.build(same_key).ok_or(RestoreError::Inconsistent("a key occurs twice"))?;
        if defect::is(Defect::LruOrderNotRestored) {
            let mut entries: Vec<_> = store.order.iter(&store.entries).collect();
            entries.sort();
            store.order = Order::new();
            entries
                .into_iter()
                .for_each(|entry| store.order.push_newest(&mut store.entries, entry));
        }
        Ok((store, digest))
    }
}
