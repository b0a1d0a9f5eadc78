//! The rolling digest of a store: one number that is equal on two replicas exactly when their
//! states are, but for collisions.
//!
//! It is made of sums: one term per entry, one per pair of neighbours in the order of eviction, one
//! per visited entry. So a change costs the old term and the new one, whatever the size of the
//! store, and the order of the changes leaves no trace. The bytes of key and value enter through
//! XXH3, whose result is stable across versions and machines; those of long values piece by piece,
//! so that a change of one bit does not read a megabyte. A use changes an entry's neighbours and
//! not its own term, so it does not read the value; for long values the hash is kept. The rest is
//! mixed in by multiplications that are bijective in each field: a change of a single field always
//! changes the term.
//!
//! It guards against divergence and damage, not against somebody who seeks collisions.

use std::fmt;
use std::hash::Hasher as _;
use std::ops::Range;

use twox_hash::XxHash3_64;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The seed of everything: persistent, because digests are compared between nodes.
const SEED: u64 = 0x436f_7261_636c_6531;
/// An odd multiplier with well spread bits.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Bytes of an entry that are hashed at once. Longer ones have the sum of what their pieces have.
pub(super) const PIECE_BYTES: usize = 4 << 10;

/// Up to so many bytes XXH3 uses no vectors, and `xxhash_rust` computes it fastest. For more,
/// `twox_hash` takes down to half of its time, since it looks which vectors the processor has.
const SCALAR_BYTES_MAX: usize = 240;

/// The hash of an entry's bytes.
#[inline]
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    match bytes.len() <= SCALAR_BYTES_MAX {
        true => xxh3_64_with_seed(bytes, SEED),
        false => hash_pieces(bytes, 0..bytes.len()),
    }
}

/// What the pieces that have to do with `range` add to the hash of an entry's bytes.
pub(super) fn hash_pieces(bytes: &[u8], range: Range<usize>) -> u64 {
    let (first, behind) = (range.start / PIECE_BYTES, range.end.div_ceil(PIECE_BYTES));
    let pieces = bytes.chunks(PIECE_BYTES).enumerate().take(behind).skip(first);
    // A piece counts for something else in another place.
    let seed = |place: usize| SEED.wrapping_add((place as u64).wrapping_mul(MULTIPLIER));
    let hashes = pieces.map(|(place, piece)| XxHash3_64::oneshot_with_seed(seed(place), piece));
    hashes.fold(0, u64::wrapping_add)
}

/// A checksum of bytes that come one after the other: that of a snapshot.
pub(super) struct StreamHash(XxHash3_64);

impl StreamHash {
    /// Of no bytes so far.
    pub fn new() -> Self {
        StreamHash(XxHash3_64::with_seed(SEED))
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    /// The hash of all bytes so far.
    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

impl fmt::Debug for StreamHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "StreamHash({:016x})", self.finish())
    }
}

/// Mixes `words` into `state`, in order.
#[inline]
pub(crate) fn absorb<const N: usize>(state: u64, words: [u64; N]) -> u64 {
    words.into_iter().fold(state, |state, word| {
        let mixed = (state ^ word).wrapping_mul(MULTIPLIER);
        mixed ^ (mixed >> 29)
    })
}

/// A sum of terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum(u64);

impl Sum {
    /// Counts a term in.
    #[inline]
    pub fn add(&mut self, term: u64) {
        self.0 = self.0.wrapping_add(term);
    }

    /// Takes a term out that was counted in.
    #[inline]
    pub fn subtract(&mut self, term: u64) {
        self.0 = self.0.wrapping_sub(term);
    }

    /// The sum mixed with `words`.
    pub fn finish<const N: usize>(self, words: [u64; N]) -> u64 {
        absorb(absorb(SEED, [self.0]), words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_never_change() {
        assert_eq!(hash_bytes(b"coracle"), 0xcb8a_0742_13f8_43e9);
        assert_eq!(absorb(1, [2, 3]), 0xe295_b5cc_cca3_c295);
        let mut stream = StreamHash::new();
        stream.update(b"cora");
        stream.update(b"cle");
        assert_eq!(stream.finish(), hash_bytes(b"coracle"));
    }

    #[test]
    fn both_libraries_have_the_same_hash_for_all_lengths() {
        let bytes: Vec<u8> = (0..PIECE_BYTES).map(|place| (place % 251) as u8).collect();
        for length in 0..=PIECE_BYTES {
            let bytes = &bytes[..length];
            assert_eq!(hash_bytes(bytes), xxh3_64_with_seed(bytes, SEED), "{length}");
        }
    }

    /// Snapshots on disks have sums that the other library has made.
    #[test]
    fn a_stream_has_the_hash_of_its_bytes_however_they_come() {
        let bytes: Vec<u8> = (0..70_000_u32).map(|place| (place % 251) as u8).collect();
        for length in (0..2_200).chain((2_200..bytes.len()).step_by(1_021)) {
            for piece_bytes in [1 + length / 300, 63, 64, 256, 257, 1_024, 20_000] {
                let mut stream = StreamHash::new();
                bytes[..length].chunks(piece_bytes).for_each(|piece| stream.update(piece));
                let whole = xxh3_64_with_seed(&bytes[..length], SEED);
                assert_eq!(stream.finish(), whole, "{length} bytes in pieces of {piece_bytes}");
            }
        }
    }

    #[test]
    fn a_change_of_a_long_value_is_hashed_by_its_pieces() {
        let mut bytes: Vec<u8> = (0..30_000_u32).map(|place| (place % 251) as u8).collect();
        assert_eq!(hash_bytes(&bytes), 0xed65_7dba_1058_5919);
        for range in [0..1, 4_095..4_097, 9_000..17_000, 29_999..30_000, 5_000..5_000] {
            let mut hash = hash_bytes(&bytes).wrapping_sub(hash_pieces(&bytes, range.clone()));
            bytes[range.clone()].iter_mut().for_each(|byte| *byte ^= 1);
            hash = hash.wrapping_add(hash_pieces(&bytes, range));
            assert_eq!(hash, hash_bytes(&bytes));
        }
        let pieces = [[1; PIECE_BYTES], [2; PIECE_BYTES]];
        assert_ne!(hash_bytes(&pieces.concat()), hash_bytes(&[pieces[1], pieces[0]].concat()));
    }

    #[test]
    fn every_field_changes_the_term() {
        let base = absorb(7, [1, 2, 3, 4]);
        for field in 0..4 {
            for bit in 0..64 {
                let mut words = [1, 2, 3, 4];
                words[field] ^= 1 << bit;
                assert_ne!(absorb(7, words), base);
            }
        }
    }
}
