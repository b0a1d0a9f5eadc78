//! Integers of any width within a string: what BITFIELD of Redis reads and writes.
//!
//! The bits of a byte are counted from the highest, and a field has its highest bit first. Behind
//! the end of a string are zeroes. Only the parts that steps write to are copied.

use std::ops::Range;

use super::Piece;
use crate::collections::{push_absent, push_element};

/// Steps of one command, at most: encoded they are less than a megabyte.
pub const STEPS_MAX: usize = 1 << 16;
/// Bytes of an encoded step: what it does, its width with the sign in the highest bit, the offset
/// (4) and the number (8).
const STEP_BYTES: usize = 14;
const SIGNED: u8 = 0x80;
/// Fields that are no further apart are written as one piece: for each, the store hashes about so
/// many bytes anew.
const GAP_BYTES_MAX: usize = 4 << 10;

/// Where an integer lies, and how it is to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    is_signed: bool,
    bits: u8,
    offset: u32,
}

/// What happens to a number that does not fit. The codes are persistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Its highest bits are lost.
    Wrap = 0,
    /// It becomes the nearest that fits.
    Saturate = 1,
    /// It is not written, and the step has no answer.
    Fail = 2,
}

/// What is done with a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It is the answer.
    Get(Field),
    /// It gets this number. The answer is the one that it had.
    Set(Field, i64, Overflow),
    /// This number is added. The answer is the sum.
    Add(Field, i64, Overflow),
}

/// Encoded steps, all of which are sound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steps<'a>(&'a [[u8; STEP_BYTES]]);

impl Field {
    /// One with so many bits, behind `offset` others; `None` unless these are 1 to 64 with a sign,
    /// or 1 to 63 without.
    pub fn new(is_signed: bool, bits: u8, offset: u32) -> Option<Self> {
        (1..=63 + u8::from(is_signed)).contains(&bits).then_some(Field { is_signed, bits, offset })
    }

    /// The bytes of a string that it has a part in: nine at most.
    pub fn bytes(self) -> Range<usize> {
        self.offset as usize / 8..self.end().div_ceil(8)
    }

    fn end(self) -> usize {
        self.offset as usize + usize::from(self.bits)
    }

    /// Bits of its last byte that lie behind it.
    fn shift(self) -> usize {
        self.end().next_multiple_of(8) - self.end()
    }

    fn mask(self) -> i128 {
        (1 << self.bits) - 1
    }

    /// The number that the lowest bits of another are.
    fn cut(self, number: i128) -> i128 {
        let lowest = number & self.mask();
        let is_negative = self.is_signed && lowest >> (self.bits - 1) == 1;
        if is_negative { lowest - (1 << self.bits) } else { lowest }
    }

    /// What is written instead of a number, if anything is.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let (lowest, highest) = match self.is_signed {
            true => (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1),
            false => (0, self.mask()),
        };
        match overflow {
            _ if (lowest..=highest).contains(&number) => Some(number),
            Overflow::Wrap => Some(self.cut(number)),
            Overflow::Saturate => Some(number.clamp(lowest, highest)),
            Overflow::Fail => None,
        }
    }
}

impl Step {
    /// Appends the encoding, to those of the steps before it.
    pub fn encode(self, out: &mut Vec<u8>) {
        let (code, field, number) = match self {
            Step::Get(field) => (0, field, 0),
            Step::Set(field, number, overflow) => (1 + overflow as u8, field, number),
            Step::Add(field, number, overflow) => (4 + overflow as u8, field, number),
        };
        out.extend_from_slice(&[code, field.bits | if field.is_signed { SIGNED } else { 0 }]);
        out.extend_from_slice(&field.offset.to_le_bytes());
        out.extend_from_slice(&number.to_le_bytes());
    }

    fn decode(encoded: &[u8; STEP_BYTES]) -> Option<Self> {
        let &[code, width, a, b, c, d, number @ ..] = encoded;
        let field =
            Field::new(width & SIGNED != 0, width & !SIGNED, u32::from_le_bytes([a, b, c, d]))?;
        let number = i64::from_le_bytes(number);
        let overflow = [Overflow::Fail, Overflow::Wrap, Overflow::Saturate][usize::from(code % 3)];
        match code {
            0 => Some(Step::Get(field)),
            1..=3 => Some(Step::Set(field, number, overflow)),
            4..=6 => Some(Step::Add(field, number, overflow)),
            _ => None,
        }
    }

    /// The field that it may write.
    pub fn written(self) -> Option<Field> {
        match self {
            Step::Get(_) => None,
            Step::Set(field, ..) | Step::Add(field, ..) => Some(field),
        }
    }

    /// Carries it out, and returns its answer.
    fn carry_out(self, value: &[u8], pieces: &mut [Piece]) -> Option<i128> {
        let (Step::Get(field) | Step::Set(field, ..) | Step::Add(field, ..)) = self;
        let byte = |place| {
            let written = piece_at(pieces, place).and_then(|(piece, at)| pieces[piece].1.get(at));
            i128::from(written.or(value.get(place)).copied().unwrap_or(0))
        };
        let around = field.bytes().fold(0, |around, place| around << 8 | byte(place));
        let old = field.cut(around >> field.shift());
        let (answer, new) = match self {
            Step::Get(_) => return Some(old),
            // A negative number is a very high one for a field without a sign.
            Step::Set(_, number, overflow) if !field.is_signed => {
                (old, field.fit(i128::from(number as u64), overflow)?)
            }
            Step::Set(_, number, overflow) => (old, field.fit(i128::from(number), overflow)?),
            Step::Add(_, number, overflow) => {
                let sum = field.fit(old + i128::from(number), overflow)?;
                (sum, sum)
            }
        };
        let around = around ^ ((old ^ new) & field.mask()) << field.shift();
        let (bytes, length) = (around.to_be_bytes(), field.bytes().len());
        let (piece, at) = piece_at(pieces, field.bytes().start)?;
        pieces[piece].1[at..][..length].copy_from_slice(&bytes[bytes.len() - length..]);
        Some(answer)
    }
}

/// The last piece that begins at a place or before it, and how far before.
fn piece_at(pieces: &[Piece], place: usize) -> Option<(usize, usize)> {
    let piece = pieces.partition_point(|(offset, _)| *offset <= place).checked_sub(1)?;
    Some((piece, place - pieces[piece].0))
}

impl<'a> Steps<'a> {
    /// Those that were encoded one behind the other; `None` if the bytes are none, or too many.
    pub fn of(encoded: &'a [u8]) -> Option<Self> {
        let (steps, []) = encoded.as_chunks() else { return None };
        let are_sound = steps.len() <= STEPS_MAX && steps.iter().all(|s| Step::decode(s).is_some());
        are_sound.then_some(Steps(steps))
    }

    /// Whether one of them may write.
    pub fn write(self) -> bool {
        self.iter().any(|step| step.written().is_some())
    }

    /// Bytes that a string has at least when they are done.
    pub fn end_bytes(self) -> usize {
        let ends = self.iter().filter_map(Step::written).map(|field| field.bytes().end);
        ends.max().unwrap_or(0)
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.0.as_flattened()
    }

    fn iter(self) -> impl Iterator<Item = Step> {
        self.0.iter().filter_map(Step::decode)
    }

    /// Copies of the parts of a string that they write to; `None` if one ends behind `bytes_max`.
    pub(super) fn pieces(self, value: &[u8], bytes_max: usize) -> Option<Vec<Piece>> {
        let mut spans: Vec<_> = self.iter().filter_map(Step::written).map(Field::bytes).collect();
        spans.sort_unstable_by_key(|span| span.start);
        spans.dedup_by(|next, span| {
            let is_near = next.start <= span.end + GAP_BYTES_MAX;
            span.end = if is_near { span.end.max(next.end) } else { span.end };
            is_near
        });
        let fits = spans.last().is_none_or(|last| last.end <= bytes_max);
        let copy = |span: Range<usize>| {
            let mut bytes = value[span.start.min(value.len())..span.end.min(value.len())].to_vec();
            bytes.resize(span.len(), 0);
            (span.start, bytes)
        };
        fits.then(|| spans.into_iter().map(copy).collect())
    }

    /// Carries them out on a string with its [`pieces`](Self::pieces), and returns their answers.
    pub(super) fn carry_out(self, value: &[u8], pieces: &mut [Piece]) -> Vec<u8> {
        let mut answers = Vec::new();
        for step in self.iter() {
            match step.carry_out(value, pieces) {
                Some(answer) => push_element(&mut answers, &(answer as i64).to_le_bytes()),
                None => push_absent(&mut answers),
            }
        }
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Alteration, Patch, Question};
    use super::*;
    use crate::collections::Elements;
    use crate::random::SplitMix;
    use crate::reply::Status;

    /// The same on the whole string, one bit after the other.
    fn bit_by_bit(step: Step, value: &mut [u8]) -> Option<i64> {
        let (Step::Get(field) | Step::Set(field, ..) | Step::Add(field, ..)) = step;
        let places = field.offset as usize..field.end();
        let bit = |at: usize| value.get(at / 8).map_or(0, |byte| byte >> (7 - at % 8) & 1);
        let old = field.cut(places.clone().fold(0, |old, at| old << 1 | i128::from(bit(at))));
        let new = match step {
            Step::Get(_) => return Some(old as i64),
            Step::Set(_, number, how) if field.is_signed => field.fit(number.into(), how)?,
            Step::Set(_, number, how) => field.fit((number as u64).into(), how)?,
            Step::Add(_, number, how) => field.fit(old + i128::from(number), how)?,
        };
        for (nth, at) in places.rev().enumerate() {
            value[at / 8] &= !(0x80 >> (at % 8));
            value[at / 8] |= ((new >> nth & 1) as u8) << (7 - at % 8);
        }
        Some(if matches!(step, Step::Set(..)) { old } else { new } as i64)
    }

    fn encoded(steps: &[Step]) -> Vec<u8> {
        let mut bytes = Vec::new();
        steps.iter().for_each(|step| step.encode(&mut bytes));
        bytes
    }

    #[test]
    fn steps_on_pieces_come_to_the_same_as_on_the_whole_string() {
        let mut random = SplitMix(3);
        for round in 0..3_000 {
            let mut below = |end: u64| random.next() % end;
            let old: Vec<u8> = (0..[0, 7, 9_000][round % 3]).map(|_| below(256) as u8).collect();
            let step = |_| {
                let offset = (below(4) * 40_000 + below(150)) as u32;
                let field = Field::new(below(2) == 1, 1 + below(64) as u8, offset)?;
                let number = below(u64::MAX) as i64 >> below(64);
                let how = [Overflow::Wrap, Overflow::Saturate, Overflow::Fail][below(3) as usize];
                let steps = [
                    Step::Get(field),
                    Step::Set(field, number, how),
                    Step::Add(field, number, how),
                ];
                Some(steps[below(3) as usize])
            };
            let steps: Vec<_> = (0..round % 13).filter_map(step).collect();
            let end = steps.iter().filter_map(|step| Some(step.written()?.bytes().end)).max();
            let mut new = old.clone();
            new.resize(old.len().max(end.unwrap_or(0)), 0);
            let expected: Vec<_> = steps.iter().map(|step| bit_by_bit(*step, &mut new)).collect();

            let bytes = encoded(&steps);
            let alteration = Alteration::Fields(Steps::of(&bytes).expect("steps"));
            let altered = alteration.carry_out(Some(&old), 1 << 20).expect("room");
            let number = |bytes: &[u8]| i64::from_le_bytes(bytes.try_into().expect("eight bytes"));
            let answers: Vec<_> = Elements::of(&altered.answer).map(|e| e.map(number)).collect();
            assert_eq!(answers, expected, "{steps:?}");
            assert!(altered.patch.applied_to(&old) == new, "{steps:?}");
        }
    }

    #[test]
    fn only_what_is_written_is_copied_and_nothing_beyond_the_limit() {
        let set =
            |offset| Step::Set(Field::new(false, 8, offset).expect("a field"), 1, Overflow::Wrap);
        let bytes = encoded(&[set(800_000), set(8), set(24)]);
        let alteration = Alteration::Fields(Steps::of(&bytes).expect("steps"));
        let patch = alteration.carry_out(Some(&[7; 200_000]), 100_001).map(|altered| altered.patch);
        assert_eq!(patch, Ok(Patch::Pieces(vec![(1, vec![1, 7, 1]), (100_000, vec![1])])));
        assert_eq!(alteration.carry_out(None, 100_000), Err(Status::TooLarge));
        let mut question = Vec::new();
        alteration.encode(&mut question);
        assert_eq!(Question::decode(&question), None, "it writes");
        for (place, byte) in [(0, 7), (1, 0), (1, 64), (1, SIGNED | 65)] {
            let mut bytes = bytes.clone();
            bytes[place] = byte;
            assert_eq!(Steps::of(&bytes), None);
        }
    }
}
