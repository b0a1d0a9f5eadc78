//! The chunks that a part of the table consists of.
//!
//! A part has its chunks in groups of equal size, each in memory of its own. In one piece they came
//! to a third more than was in use: parts of about the same number of keys outgrow a size at about
//! the same time, and leave an allocator with pages on which a few that have not yet done so stay
//! behind. What one part frees of equal groups serves the next. A look into the list of groups is
//! the price.

use super::super::arena::Address;
use super::super::prefetch::{prefetch, prefetch_address};

/// Addresses of a chunk.
pub(super) const WIDTH: usize = 12;
/// What stands for no address in a chunk. No key has it for a tag.
pub(super) const NO_TAG: u8 = 0;
/// A count of passing keys that cannot be kept any more.
pub(super) const UNCOUNTED: u8 = u8::MAX;
/// What is noted of a key that is so many chunks from its home, or more.
pub(super) const DISTANCE_MAX: usize = 3;
/// Chunks of a group.
pub(super) const GROUP: usize = 4;

/// One cache line of a part: tags, the number of keys that found no room here and went on (or
/// [`UNCOUNTED`]), two bits for each key that tell how far it is from its home, addresses.
///
/// Bytes, because the allocator rounds up what is aligned to more: to the next of its sizes. Blocks
/// of these sizes lie on cache lines all the same.
#[derive(Clone, Debug)]
pub(super) struct Chunk([u8; CHUNK_BYTES]);

const CHUNK_BYTES: usize = 64;
const PASSED_AT: usize = WIDTH;
const DISTANCES_AT: usize = PASSED_AT + 1;
const ADDRESSES_AT: usize = CHUNK_BYTES - 4 * WIDTH;

impl Chunk {
    pub const EMPTY: Chunk = Chunk([NO_TAG; CHUNK_BYTES]);

    #[inline]
    fn tags(&self) -> &[u8] {
        &self.0[..WIDTH]
    }

    #[inline]
    pub fn passed(&self) -> u8 {
        self.0[PASSED_AT]
    }

    #[inline]
    pub fn address(&self, place: usize) -> Address {
        let at = ADDRESSES_AT + 4 * place;
        let mut bits = [0; 4];
        bits.copy_from_slice(&self.0[at..at + 4]);
        Address::from_bits(u32::from_le_bytes(bits))
    }

    #[inline]
    pub fn set(&mut self, place: usize, tag: u8, address: Address) {
        let at = ADDRESSES_AT + 4 * place;
        self.0[place] = tag;
        self.0[at..at + 4].copy_from_slice(&address.bits().to_le_bytes());
    }

    /// The tag at a place.
    #[inline]
    pub fn tag(&self, place: usize) -> u8 {
        self.tags()[place]
    }

    /// Forgets the address at a place.
    pub fn clear(&mut self, place: usize) {
        self.0[place] = NO_TAG;
        self.0[DISTANCES_AT + place / 4] &= !(0b11 << (place % 4 * 2));
    }

    /// Notes of a key that was just put at a place how many chunks it has passed.
    #[inline]
    pub fn note_distance(&mut self, place: usize, distance: usize) {
        self.0[DISTANCES_AT + place / 4] |= (distance.min(DISTANCE_MAX) as u8) << (place % 4 * 2);
    }

    /// The keys that are not at home: the place of each, and its distance as far as noted.
    #[inline]
    pub fn strays(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let [a, b, c] = [0, 1, 2].map(|byte| self.0[DISTANCES_AT + byte]);
        let mut bits = u32::from_le_bytes([a, b, c, 0]);
        std::iter::from_fn(move || {
            let at = (bits != 0).then(|| bits.trailing_zeros() & !1)?;
            let distance = bits >> at & 0b11;
            bits ^= distance << at;
            Some((at as usize / 2, distance as usize))
        })
    }

    /// Counts a key that found no room here.
    pub fn count_passing(&mut self) {
        self.0[PASSED_AT] = self.passed().saturating_add(1);
    }

    /// Counts a key less of those that found no room here, if they are counted.
    pub fn discount_passing(&mut self) {
        if self.passed() != UNCOUNTED {
            // A key whose memory is damaged may seem to have come by here.
            self.0[PASSED_AT] = self.passed().saturating_sub(1);
        }
    }

    /// Asks for it.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(&self.0[0]);
    }

    /// The addresses that it holds.
    pub fn addresses(&self) -> impl Iterator<Item = Address> {
        (0..WIDTH).filter(|place| self.tags()[*place] != NO_TAG).map(|place| self.address(place))
    }

    /// The places whose tag is `tag`, lowest first: all tags are compared at once, as the bytes of
    /// one number.
    #[inline]
    pub fn places_of(&self, tag: u8) -> Places {
        const LOW_BITS: u128 = u128::from_le_bytes([0x7f; 16]);
        let mut head = [0; 16];
        head.copy_from_slice(&self.0[..16]);
        let differing = u128::from_le_bytes(head) ^ u128::from_le_bytes([tag; 16]);
        // The highest bit of a byte stays clear exactly if none of the byte's bits is set. No sum
        // is carried over to the next byte.
        let marked = ((differing & LOW_BITS) + LOW_BITS) | differing | LOW_BITS;
        Places(!marked & (u128::MAX >> (u128::BITS - u8::BITS * WIDTH as u32)))
    }
}

/// Places of a chunk: the highest bit of the byte of each.
pub(super) struct Places(u128);

impl Places {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.count_ones() as usize
    }
}

impl Iterator for Places {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let place = (self.0 != 0).then(|| (self.0.trailing_zeros() / u8::BITS) as usize);
        self.0 &= self.0.wrapping_sub(1);
        place
    }
}

/// The chunks of a part, in order.
#[derive(Debug, Default)]
pub(super) struct Row {
    groups: Box<[Box<[Chunk; GROUP]>]>,
    len: usize,
}

impl Row {
    /// So many empty chunks.
    pub fn new(len: usize) -> Self {
        let groups = (0..len.div_ceil(GROUP)).map(|_| Box::new([Chunk::EMPTY; GROUP])).collect();
        Row { groups, len }
    }

    /// Number of chunks.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Asks for what tells where the chunks are.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(&self.len);
    }

    /// Asks for what tells where one of them is, which need not exist.
    #[inline]
    pub fn prefetch_way(&self, number: usize) {
        prefetch_address(self.groups.as_ptr().wrapping_add(number / GROUP));
    }

    /// A chunk by its number.
    #[inline]
    pub fn get(&self, number: usize) -> &Chunk {
        &self.groups[number / GROUP][number % GROUP]
    }

    /// The same, to be changed.
    #[inline]
    pub fn get_mut(&mut self, number: usize) -> &mut Chunk {
        &mut self.groups[number / GROUP][number % GROUP]
    }

    /// All chunks, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Chunk> {
        self.groups.iter().flat_map(|group| group.iter()).take(self.len)
    }

    /// All chunks, a group at a time.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &[Chunk; GROUP]> {
        self.groups.iter().map(|group| &**group)
    }

    /// Memory of the chunks, in bytes.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.groups.len() * size_of::<[Chunk; GROUP]>() + self.groups.len() * size_of::<usize>()
    }
}
