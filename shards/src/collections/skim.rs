//! Where a member may be in a packed set, by a look at its bytes as if they had no structure.
//!
//! To step from one element to the next takes the length of the first, so a processor takes one
//! step at a time, however short they are. Here it compares some bytes of the wanted one at many
//! positions at once (W. Muła, *SIMD-friendly algorithms for substring searching*, 2016). That
//! shows a member to be absent, as each new one is, without any step (ADR 65).
//!
//! It does not show that one is there: the same bytes may stand within another element. So those
//! in front still take their steps, if cheaper ones. Where records are longer, as those of hashes
//! and sorted sets are, both together take more time than a plain search.

/// Positions that are looked at together. The compiler makes vector instructions of that.
const LANES: usize = 32;
/// It pays from so many elements on,
const ELEMENTS_MIN: usize = 64;
/// unless they take more bytes than this on average.
const ELEMENT_BYTES_MAX: usize = 10;
/// An element that takes fewer bytes than this begins with one that says how many.
const SHORT_BYTES: u8 = 0x80;

/// Where one of the `count` elements of `body` begins, or they end, such that `name` is none of
/// those in front. `None` only if it is none of them at all.
#[inline]
pub(super) fn start_for(body: &[u8], count: usize, name: &[u8]) -> Option<usize> {
    let pays = count >= ELEMENTS_MIN && body.len() <= count * ELEMENT_BYTES_MAX;
    let is_short = (2..usize::from(SHORT_BYTES)).contains(&(1 + name.len()));
    if !pays || !is_short || body.len() < name.len() + LANES {
        return Some(0);
    }
    let (front, mut start) = (&body[..first_likeness(body, name)?], 0);
    while let Some(&bytes @ 1..SHORT_BYTES) = front.get(start) {
        start += usize::from(bytes);
    }
    Some(start)
}

/// The start of the first block in which something begins that has the length and the end of
/// `name`. The members of a set begin alike.
fn first_likeness(body: &[u8], name: &[u8]) -> Option<usize> {
    let [a, b, c, d] = [1, 2, 3, 4].map(|back| name.len().saturating_sub(back));
    let wanted = [1 + name.len() as u8, name[a], name[b], name[c], name[d]];
    let search = |start: usize, count: usize| {
        let blocks = |offset: usize| &body[start + offset..].as_chunks().0[..count];
        let rows = [blocks(0), blocks(1 + a), blocks(1 + b), blocks(1 + c), blocks(1 + d)];
        (0..count).find(|&block| has_lane(&rows, block, wanted)).map(|block| start + block * LANES)
    };
    let positions = body.len() - name.len();
    // The last block overlaps the one before.
    search(0, positions / LANES).or_else(|| search(positions - LANES, 1))
}

/// Whether a block has a lane in which each row has the byte that is wanted of it.
#[inline(always)]
fn has_lane(rows: &[&[[u8; LANES]]; 5], block: usize, wanted: [u8; 5]) -> bool {
    let mut differences = [0; LANES];
    for (row, wanted) in rows.iter().zip(wanted) {
        for (difference, byte) in differences.iter_mut().zip(&row[block]) {
            *difference |= byte ^ wanted;
        }
    }
    // With an early end it would be done byte by byte.
    differences.iter().fold(false, |any, difference| any | (*difference == 0))
}

#[cfg(test)]
mod tests {
    use super::super::Kind;
    use super::super::packed::{Packed, push_element};
    use super::*;
    use crate::random::SplitMix;

    #[test]
    fn a_member_is_found_where_it_is_and_not_within_others() {
        for seed in 0..300 {
            let mut random = SplitMix(seed);
            let mut below = |end: usize| random.next() as usize % end;
            let count = ELEMENTS_MIN + below(150);
            let mut name = |_| -> Vec<u8> {
                let length = if below(60) == 0 { 124 + below(6) } else { below(7) };
                // Each of them can be taken for a length.
                (0..length).map(|_| below(6) as u8).collect()
            };
            let names: Vec<_> = (0..2 * count).map(&mut name).collect();
            let mut body = Vec::new();
            names[..count].iter().for_each(|name| push_element(&mut body, name));
            let packed = Packed { count: count as u32, body: &body };
            for name in &names {
                let first = packed.records(Kind::Set).find(|record| record.name == &name[..]);
                let found = packed.find(Kind::Set, name);
                assert_eq!(found.map(|at| at.start), first.map(|at| at.start), "seed {seed}");
            }
        }
    }

    #[test]
    fn few_members_are_left_to_be_compared_and_none_for_a_new_one() {
        let mut body = Vec::new();
        (1_000..1_200).for_each(|id| push_element(&mut body, format!("user:{id}").as_bytes()));
        assert_eq!(start_for(&body, 200, b"user:2100"), None);
        let start = start_for(&body, 200, b"user:1199").expect("it is there");
        assert!(body.len() - start < 2 * LANES);
        assert_eq!(start_for(&[1; ELEMENTS_MIN], ELEMENTS_MIN, &[1; 100]), Some(0));
    }
}
