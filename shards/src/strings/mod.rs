//! Strings that are more than a whole: their parts and bits ([`PartQuestion`]), integers of any
//! width within them ([`fields`]), and sketches that count different elements ([`sketch`]).
//!
//! The shard answers a [`Question`] and carries out an [`Alteration`], so that neither the string
//! travels nor more of it is touched than is meant, however long it is. Both are pure functions of
//! its bytes, and any bytes may come: clients can write what they like.
//!
//! An encoding begins with a code for its kind. Codes are persistent and never reused.

pub mod fields;
mod part;
pub mod sketch;

pub use part::{PartQuestion, Sought};

use crate::reply::Status;
use fields::Steps;
use sketch::Rows;

/// Those of [`Sought`] come before.
const FIELDS: u8 = 6;
const SKETCH: u8 = 7;

/// What is asked of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question<'a> {
    /// Something about a part of it.
    Part(PartQuestion),
    /// Which integers fields have, as [elements](crate::collections::Elements) of eight bytes. No
    /// step writes.
    Fields(Steps<'a>),
    /// About how many different elements it has seen. `NotANumber` if it is no sketch.
    Estimate,
}

/// What a question comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringAnswer<'v> {
    /// Bytes of the string.
    Bytes(&'v [u8]),
    /// A number.
    Number(i64),
}

impl<'a> Question<'a> {
    /// Appends the encoding.
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Question::Part(question) => out.extend_from_slice(&question.encode()),
            Question::Fields(steps) => push_coded(out, FIELDS, steps.bytes()),
            Question::Estimate => out.push(SKETCH),
        }
    }

    /// The question that was encoded; `None` if the bytes are none.
    pub fn decode(encoded: &'a [u8]) -> Option<Self> {
        match encoded {
            [FIELDS, steps @ ..] => Steps::of(steps).filter(|s| !s.write()).map(Question::Fields),
            [SKETCH] => Some(Question::Estimate),
            _ => PartQuestion::decode(encoded).map(Question::Part),
        }
    }

    /// How many bytes of a string that has up to `length` it looks at, or answers with, at most.
    pub fn bytes_max(self, length: usize) -> usize {
        match self {
            Question::Part(question) => question.bytes_max(length),
            Question::Fields(steps) => steps.bytes().len(),
            Question::Estimate => 0,
        }
    }

    /// Whether it counts or seeks bits, and is answered with a number however many it looks at.
    pub fn is_about_bits(self) -> bool {
        matches!(self, Question::Part(question) if question.sought != Sought::Bytes)
    }

    /// Answers it about a string, or about an absent one. The answer may be put together in `room`.
    ///
    /// # Errors
    /// As its kind says.
    pub fn answer<'v>(
        self,
        value: Option<&'v [u8]>,
        room: &'v mut Vec<u8>,
    ) -> Result<StringAnswer<'v>, Status> {
        Ok(match self {
            Question::Part(question) => question.answer(value),
            Question::Fields(steps) => {
                *room = steps.carry_out(value.unwrap_or_default(), &mut []);
                StringAnswer::Bytes(room)
            }
            Question::Estimate => {
                StringAnswer::Number(sketch::estimate(value.unwrap_or_default())? as i64)
            }
        })
    }
}

fn push_coded(out: &mut Vec<u8>, code: u8, rest: &[u8]) {
    out.push(code);
    out.extend_from_slice(rest);
}

/// What is done to a string. An absent one counts as empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alteration<'a> {
    /// Fields are read and written; the string grows to hold the latter. The answer has an
    /// [element](crate::collections::Elements) for each step: eight bytes, or absent where it
    /// failed.
    Fields(Steps<'a>),
    /// The sketch gets these rows. Number: 1 if it has changed or begun. `NotANumber` if it is no
    /// sketch.
    Sketch(Rows<'a>),
}

/// Bytes that take the place of those at an offset. The string grows for them, with zeroes between.
pub type Piece = (usize, Vec<u8>);

/// What becomes of a string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Patch {
    /// These pieces, in ascending order and apart. Without any it stays as it is.
    Pieces(Vec<Piece>),
    /// This, as a whole.
    Whole(Vec<u8>),
}

/// What an alteration comes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Altered {
    /// What has to be written.
    pub patch: Patch,
    /// What its kind says, or zero.
    pub number: u64,
    /// What its kind says, or nothing.
    pub answer: Vec<u8>,
}

impl<'a> Alteration<'a> {
    /// Appends the encoding.
    pub fn encode(self, out: &mut Vec<u8>) {
        match self {
            Alteration::Fields(steps) => push_coded(out, FIELDS, steps.bytes()),
            Alteration::Sketch(rows) => push_coded(out, SKETCH, rows.bytes()),
        }
    }

    /// The alteration that was encoded; `None` if the bytes are none.
    pub fn decode(encoded: &'a [u8]) -> Option<Self> {
        match encoded {
            [FIELDS, steps @ ..] => Steps::of(steps).map(Alteration::Fields),
            [SKETCH, rows @ ..] => Rows::of(rows).map(Alteration::Sketch),
            _ => None,
        }
    }

    /// Whether an encoded one is that of a sketch.
    pub(crate) fn is_sketch(encoded: &[u8]) -> bool {
        encoded.first() == Some(&SKETCH)
    }

    /// What it makes of a string.
    ///
    /// # Errors
    /// As its kind says; `TooLarge` if a field ends behind `bytes_max`.
    pub fn carry_out(self, value: Option<&[u8]>, bytes_max: usize) -> Result<Altered, Status> {
        match self {
            Alteration::Fields(steps) => {
                let value = value.unwrap_or_default();
                let mut pieces = steps.pieces(value, bytes_max).ok_or(Status::TooLarge)?;
                let answer = steps.carry_out(value, &mut pieces);
                Ok(Altered { patch: Patch::Pieces(pieces), number: 0, answer })
            }
            Alteration::Sketch(rows) => {
                let patch = sketch::add(value, rows)?;
                let number = u64::from(!patch.is_empty());
                Ok(Altered { patch, number, answer: Vec::new() })
            }
        }
    }
}

impl Patch {
    /// Whether it leaves the string as it is.
    pub fn is_empty(&self) -> bool {
        matches!(self, Patch::Pieces(pieces) if pieces.is_empty())
    }

    /// The string that it makes of another.
    pub fn applied_to(self, value: &[u8]) -> Vec<u8> {
        match self {
            Patch::Pieces(pieces) => with_pieces(value, &pieces),
            Patch::Whole(value) => value,
        }
    }
}

/// The length that a string has with these [pieces](Piece).
pub(crate) fn length_with(length: usize, pieces: &[(usize, impl AsRef<[u8]>)]) -> usize {
    pieces.last().map_or(length, |(offset, bytes)| length.max(offset + bytes.as_ref().len()))
}

/// A copy of a string with these [pieces](Piece).
pub(crate) fn with_pieces(value: &[u8], pieces: &[(usize, impl AsRef<[u8]>)]) -> Vec<u8> {
    let length = length_with(value.len(), pieces);
    let mut new = Vec::with_capacity(length);
    new.extend_from_slice(value);
    new.resize(length, 0);
    for (offset, bytes) in pieces {
        new[*offset..][..bytes.as_ref().len()].copy_from_slice(bytes.as_ref());
    }
    new
}
