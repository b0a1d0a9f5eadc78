//! Questions about a part of a string, and about its bits: what GETRANGE, GETBIT, BITCOUNT and
//! BITPOS of Redis ask.
//!
//! Places may be counted from the end, and ranges may reach beyond it, as in Redis. The bits of a
//! byte are counted from the highest.

use super::StringAnswer;

/// What is asked of a part of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartQuestion {
    /// What is wanted.
    pub sought: Sought,
    /// The first and the last byte, or bit; negative: counted from the end.
    pub range: [i64; 2],
    /// Whether the range is one of bits.
    pub is_in_bits: bool,
}

/// What a question can be about. The codes are persistent, and other [kinds of
/// questions](super::Question) go on behind them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Sought {
    /// The bytes.
    Bytes = 0,
    /// The bit at the start of the range.
    Bit = 1,
    /// How many bits are set.
    Count = 2,
    /// Where the first bit is that is not set; behind the end if there is none.
    FirstUnset = 3,
    /// The same, but -1 if there is none.
    FirstUnsetWithin = 4,
    /// Where the first bit is that is set, or -1.
    FirstSet = 5,
}

impl Sought {
    /// All of them, by code.
    const ALL: [Sought; 6] = [
        Sought::Bytes,
        Sought::Bit,
        Sought::Count,
        Sought::FirstUnset,
        Sought::FirstUnsetWithin,
        Sought::FirstSet,
    ];
}

/// Bytes of an encoded question.
const ENCODED_BYTES: usize = 18;

impl PartQuestion {
    /// As a command carries it.
    pub fn encode(self) -> [u8; ENCODED_BYTES] {
        let mut encoded = [0; ENCODED_BYTES];
        encoded[0] = self.sought as u8;
        encoded[1] = u8::from(self.is_in_bits);
        encoded[2..10].copy_from_slice(&self.range[0].to_le_bytes());
        encoded[10..].copy_from_slice(&self.range[1].to_le_bytes());
        encoded
    }

    /// The question that was encoded; `None` if the bytes are none.
    pub(super) fn decode(encoded: &[u8]) -> Option<Self> {
        let encoded: &[u8; ENCODED_BYTES] = encoded.try_into().ok()?;
        let sought = Sought::ALL.get(usize::from(encoded[0])).copied()?;
        let place = |at: usize| encoded[at..].first_chunk().map(|word| i64::from_le_bytes(*word));
        let range = [place(2)?, place(10)?];
        (encoded[1] <= 1).then_some(PartQuestion { sought, range, is_in_bits: encoded[1] == 1 })
    }

    /// How many bytes of a string that has up to `length` it looks at, or answers with, at most.
    pub(super) fn bytes_max(self, length: usize) -> usize {
        let [start, end] = self.range;
        let places = match self.sought {
            Sought::Bit => 1,
            // Both are counted from the same side.
            _ if (start < 0) == (end < 0) => end.saturating_sub(start).max(0).saturating_add(1),
            _ => i64::MAX,
        };
        let bytes = if self.is_in_bits { places / 8 + 1 } else { places };
        usize::try_from(bytes).unwrap_or(usize::MAX).min(length)
    }

    /// Answers it about a string, or about an absent one.
    pub(super) fn answer(self, value: Option<&[u8]>) -> StringAnswer<'_> {
        let is_about_unset = matches!(self.sought, Sought::FirstUnset | Sought::FirstUnsetWithin);
        let Some(value) = value else {
            return match self.sought {
                Sought::Bytes => StringAnswer::Bytes(&[]),
                // An absent string has zeroes wherever one looks.
                Sought::FirstSet => StringAnswer::Number(-1),
                _ => StringAnswer::Number(0),
            };
        };
        let (start, end) = match self.is_in_bits {
            true => self.limits(value.len() * 8),
            false => self.limits(value.len()),
        };
        let bits = if self.is_in_bits { (start, end) } else { (start * 8, end * 8) };
        let first = || first_bit(value, bits, !is_about_unset).map(|place| place as i64);
        StringAnswer::Number(match self.sought {
            Sought::Bytes => return StringAnswer::Bytes(&value[start..end]),
            Sought::Bit => bit(value, self.range[0]),
            Sought::Count => count_bits(value, bits),
            Sought::FirstUnset if start < end => first().unwrap_or(value.len() as i64 * 8),
            Sought::FirstUnset | Sought::FirstUnsetWithin | Sought::FirstSet => {
                first().unwrap_or(-1)
            }
        })
    }

    /// The bytes or bits that are meant of `length`, as a start and an end behind the last.
    fn limits(self, length: usize) -> (usize, usize) {
        let length = length as i64;
        let [start, end] = self.range.map(|place| {
            let from_front = if place < 0 { place.saturating_add(length) } else { place };
            from_front.max(0)
        });
        // Both counted from the end, and the wrong way round. BITPOS does not mind.
        let minds = matches!(self.sought, Sought::Bytes | Sought::Count);
        let is_void = minds && self.range[0] < 0 && self.range[0] > self.range[1];
        let end = end.min(length - 1) + 1;
        if is_void || start >= end { (0, 0) } else { (start as usize, end as usize) }
    }
}

fn bit(value: &[u8], place: i64) -> i64 {
    let byte = usize::try_from(place / 8).ok().and_then(|at| value.get(at));
    byte.map_or(0, |byte| i64::from(byte >> (7 - place % 8) & 1))
}

/// How many bits are set from the first to before the last.
fn count_bits(value: &[u8], (start, end): (usize, usize)) -> i64 {
    let bytes = &value[start / 8..end.div_ceil(8)];
    let words = bytes.chunks_exact(8);
    let rest = words.remainder().iter().map(|byte| i64::from(byte.count_ones())).sum::<i64>();
    let word = |chunk: &[u8]| chunk.first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
    let all = words.map(|chunk| i64::from(word(chunk).count_ones())).sum::<i64>() + rest;
    // What the first and the last byte have outside of the range was counted as well.
    let before = bytes.first().map_or(0, |byte| byte & !(0xff >> (start % 8)));
    let behind = match end % 8 {
        0 => 0,
        used => bytes.last().map_or(0, |byte| byte & 0xff >> used),
    };
    all - i64::from(before.count_ones() + behind.count_ones())
}

/// The first bit from `start` to before `end` that is set, or is not.
fn first_bit(value: &[u8], (start, end): (usize, usize), is_set: bool) -> Option<usize> {
    let dull = if is_set { 0 } else { 0xff };
    let bytes = &value[..end.div_ceil(8)];
    // The first byte may have one before the start.
    let first = (start..end.min(start.next_multiple_of(8)))
        .find(|&place| (bit(value, place as i64) == 1) == is_set);
    first.or_else(|| {
        let from = start.div_ceil(8);
        let rest = bytes.get(from..)?;
        let dull_words = rest.chunks_exact(16).take_while(|chunk| **chunk == [dull; 16]).count();
        let at = rest[dull_words * 16..].iter().position(|&byte| byte != dull)?;
        let place = from + dull_words * 16 + at;
        let within = (value[place] ^ dull).leading_zeros() as usize;
        Some(place * 8 + within).filter(|&found| found < end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_much_a_question_looks_at_is_bounded_by_its_range() {
        let bytes_max =
            |sought, range, is_in_bits| PartQuestion { sought, range, is_in_bits }.bytes_max(1_000);
        assert_eq!(bytes_max(Sought::Bit, [i64::MAX; 2], true), 1);
        assert_eq!(bytes_max(Sought::Bytes, [5, 14], false), 10);
        assert_eq!(bytes_max(Sought::Bytes, [-10, -1], false), 10);
        assert_eq!(bytes_max(Sought::Bytes, [9, 2], false), 1);
        assert_eq!(bytes_max(Sought::Count, [0, -1], false), 1_000);
        assert_eq!(bytes_max(Sought::FirstSet, [0, 79], true), 11);
        assert_eq!(bytes_max(Sought::Count, [i64::MIN, i64::MAX], true), 1_000);
    }

    #[test]
    fn bits_are_counted_and_found_as_by_looking_at_each() {
        let mut random = 1_u64;
        let mut below = |bound: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % bound
        };
        for round in 0..20_000 {
            let length = below(60) as usize;
            let fill = [0, 0xff, below(256) as u8][below(3) as usize];
            let mut value = vec![fill; length];
            if length > 0 {
                value[below(length as u64) as usize] = below(256) as u8;
            }
            let start = below(length as u64 * 8 + 1) as usize;
            let end = start + below((length * 8 - start) as u64 + 1) as usize;
            let bits: Vec<i64> = (start..end).map(|place| bit(&value, place as i64)).collect();
            let context = || format!("round {round}: {value:x?} from {start} to {end}");
            assert_eq!(count_bits(&value, (start, end)), bits.iter().sum::<i64>(), "{}", context());
            for is_set in [false, true] {
                let place = bits.iter().position(|&bit| (bit == 1) == is_set);
                let place = place.map(|place| start + place);
                assert_eq!(first_bit(&value, (start, end), is_set), place, "{}", context());
            }
        }
    }
}
