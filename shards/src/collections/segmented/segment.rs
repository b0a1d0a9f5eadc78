//! One segment of a long collection: a small packed collection with its hash.
//!
//! Copies share its bytes until one of them changes. Those that nobody shares change where they
//! are, while they fit: new memory is in none of the processor's caches, and these have just been
//! read.
//!
//! Invariants: hash and count are those of the bytes; the room follows from the length alone.

use std::ops::Range;
use std::sync::Arc;

use super::super::packed::{COUNT_BYTES, Packed};
use super::relocation::Round;
use crate::store::{absorb, hash_bytes};

/// What a segment counts for beside its bytes, and the share of them that is lost to rounding.
const HEAD_BYTES: usize = 128;
const ROUNDING_SHARE: usize = 8;
/// What an [`Arc`] has in front of its bytes.
const REFERENCE_COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// By how much room grows, at most.
const STEP_BYTES_MAX: usize = 256;

/// Room for so many bytes: no more than an allocator with four sizes per doubling gives anyway.
fn room_for(length: usize) -> usize {
    let block = length + REFERENCE_COUNTS_BYTES;
    let step = (block.next_power_of_two() / 8).min(STEP_BYTES_MAX);
    block.next_multiple_of(step) - REFERENCE_COUNTS_BYTES
}

/// A packed collection of one kilobyte or a few.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// It begins with the collection, which has `length` bytes.
    room: Arc<[u8]>,
    length: u32,
    pub(super) count: u32,
    pub(super) key: u64,
    hash: u64,
}

impl Segment {
    /// A segment that another replica had; `None` if it is none, or empty.
    pub fn taken_over(packed: &[u8], key: u64) -> Option<Self> {
        let Packed { count, body } = Packed::of(packed);
        (count > 0).then(|| Segment::of_parts(&[body], count as usize, key))
    }

    /// A segment of so many records, at least one, which the parts have one behind the other.
    pub(super) fn of_parts(parts: &[&[u8]], count: usize, key: u64) -> Self {
        let length = COUNT_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
        let mut room: Arc<[u8]> = std::iter::repeat_n(0, room_for(length)).collect();
        let (bytes, mut end) = (Arc::make_mut(&mut room), COUNT_BYTES);
        for part in parts {
            bytes[end..][..part.len()].copy_from_slice(part);
            end += part.len();
        }
        let hash = seal(&mut bytes[..length], count);
        Segment { room, length: length as u32, count: count as u32, key, hash }
    }

    /// Puts `added` in the place of a span of the body, which leaves `count` records, at least one.
    pub(super) fn splice(&mut self, span: Range<usize>, added: &[u8], count: usize) {
        let length = self.length as usize - span.len() + added.len();
        if room_for(length) != self.room.len() {
            let parts = [&self.body()[..span.start], added, &self.body()[span.end..]];
            *self = Segment::of_parts(&parts, count, self.key);
            return;
        }
        let behind = span.end..self.body().len();
        let bytes = Arc::make_mut(&mut self.room);
        let body = &mut bytes[COUNT_BYTES..];
        body.copy_within(behind, span.start + added.len());
        body[span.start..][..added.len()].copy_from_slice(added);
        self.hash = seal(&mut bytes[..length], count);
        (self.length, self.count) = (length as u32, count as u32);
    }

    /// Moves its bytes, if they are to move and are not shared.
    pub(super) fn relocate(&mut self, round: &mut Round<'_>) {
        // The count lies with the bytes, which are in none of the processor's caches.
        if round.moves(&self.room[0], self.room.len()) && Arc::strong_count(&self.room) == 1 {
            self.room = Arc::from(&self.room[..]);
        }
    }

    /// The packed collection.
    #[inline]
    pub fn packed(&self) -> &[u8] {
        &self.room[..self.length as usize]
    }

    /// Its records.
    pub(super) fn body(&self) -> &[u8] {
        &self.packed()[COUNT_BYTES..]
    }

    /// What tells it from the others of its [sequence](super::sequence).
    pub fn key(&self) -> u64 {
        self.key
    }

    /// Whether the bytes are those that were written.
    pub fn is_intact(&self) -> bool {
        hash_bytes(self.packed()) == self.hash
    }

    /// What it adds to the sum of its sequence.
    pub(super) fn term(&self) -> u64 {
        absorb(self.hash, [self.key])
    }

    pub(super) fn accounted_bytes(&self) -> usize {
        let length = self.length as usize;
        length + length / ROUNDING_SHARE + HEAD_BYTES
    }
}

/// Writes the count in front of the records. Returns the hash of both.
fn seal(packed: &mut [u8], count: usize) -> u64 {
    debug_assert!(count > 0);
    packed[..COUNT_BYTES].copy_from_slice(&(count as u32).to_le_bytes());
    hash_bytes(packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_made_in_place_unless_a_copy_has_the_same_bytes() {
        let mut segment = Segment::of_parts(&[&[1; 1_100]], 1_100, 7);
        let place = segment.packed().as_ptr();
        segment.splice(1..2, b"\x02a", 1_100);
        assert_eq!(segment.packed().as_ptr(), place);
        let copy = segment.clone();
        segment.splice(0..1, b"", 1_099);
        assert!(segment.is_intact() && segment.body().starts_with(b"\x02a\x01"));
        assert!(copy.is_intact() && copy.body().starts_with(b"\x01\x02a\x01"));
    }

    #[test]
    fn a_segment_has_no_more_room_than_it_counts_for_while_it_grows_and_shrinks() {
        let mut segment = Segment::of_parts(&[&[1]], 1, 7);
        for count in (1..5_000).chain((1..5_000).rev()) {
            segment.splice(0..segment.body().len(), &vec![1; count], count);
            assert!(segment.room.len() <= segment.accounted_bytes() + 2, "{count}");
        }
    }
}
