//! Questions about [strings](crate::strings), and changes of their parts, and of a number with
//! decimals.
//!
//! The log carries the part alone, and every replica makes the same of it. A long value changes in
//! place, so that it costs no more than a short one.

use super::apply::{Effect, OldValue, Target};
use super::arena::Address;
use super::digest::PIECE_BYTES;
use super::{Outcome, Store};
use crate::collections::float_sum;
use crate::reply::Status;
use crate::strings::{
    Alteration, Altered, Patch, Question, StringAnswer, length_with, with_pieces,
};

/// What an encoded question about a string, or about an absent one, comes to.
pub(super) fn examined<'a>(
    question: &[u8],
    value: Option<&'a [u8]>,
    room: &'a mut Vec<u8>,
) -> Outcome<'a> {
    let outcome = Outcome::bare(Status::Ok);
    let question = Question::decode(question).ok_or(Status::Invalid);
    match question.and_then(|question| question.answer(value, room)) {
        Ok(StringAnswer::Bytes(bytes)) => Outcome { value: Some(bytes), ..outcome },
        Ok(StringAnswer::Number(number)) => Outcome { number: number as u64, ..outcome },
        Err(status) => Outcome::bare(status),
    }
}

/// How much of a string of this length an encoded question looks at, at most.
#[inline(never)]
pub(super) fn examined_bytes(question: &[u8], length: usize) -> usize {
    Question::decode(question).map_or(0, |question| question.bytes_max(length))
}

impl Store {
    /// See [`Operation::IncrementFloat`](crate::command::Operation::IncrementFloat).
    pub(super) fn increment_float(&mut self, target: Target<'_>, delta: f64) -> Effect {
        let current = target.found.map(|entry| self.entries.get(entry).value());
        self.handled_bytes += current.map_or(0, <[u8]>::len) as u64;
        match float_sum(current, delta) {
            Err(status) => self.refuse(target, status, OldValue::Drop),
            Ok(text) => {
                let written = self.write_string(target, text.as_bytes(), text.len() as u64);
                self.answer_with(written, text.into_bytes())
            }
        }
    }

    /// See [`Operation::Alter`](crate::command::Operation::Alter).
    pub(super) fn alter(&mut self, target: Target<'_>, alteration: &[u8]) -> Effect {
        let value = target.found.map(|entry| self.entries.get(entry).value());
        let bytes_max = usize::try_from(self.value_bytes_max).unwrap_or(usize::MAX);
        let alteration = Alteration::decode(alteration).ok_or(Status::Invalid);
        let Altered { patch, number, answer } =
            match alteration.and_then(|a| a.carry_out(value, bytes_max)) {
                Ok(altered) => altered,
                Err(status) => return self.refuse(target, status, OldValue::Drop),
            };
        let mut effect = match (&patch, target.found) {
            (_, None) if patch.is_empty() => Effect::bare(Status::Ok),
            // Most elements change nothing in a sketch that is in use.
            (_, Some(entry)) if patch.is_empty() => {
                self.touch(entry);
                self.describe(entry)
            }
            (Patch::Pieces(pieces), _) => {
                let hashed = pieces.iter().map(|(_, bytes)| bytes.len() + PIECE_BYTES);
                self.handled_bytes += hashed.sum::<usize>() as u64;
                self.write_over(target, pieces)
            }
            (Patch::Whole(value), _) => {
                self.handled_bytes += value.len() as u64;
                self.write_string(target, value, 0)
            }
        };
        if effect.status == Status::Ok {
            effect.number = number;
        }
        self.answer_with(effect, answer)
    }

    /// See [`Operation::Overwrite`](crate::command::Operation::Overwrite), for each of these
    /// [pieces](crate::strings::Piece).
    pub(super) fn write_over(
        &mut self,
        target: Target<'_>,
        pieces: &[(usize, impl AsRef<[u8]>)],
    ) -> Effect {
        let old = target.found.map_or(&[][..], |entry| self.entries.get(entry).value());
        let length = length_with(old.len(), pieces);
        if self.is_too_large(target.key, length) {
            return self.refuse(target, Status::TooLarge, OldValue::Drop);
        }
        self.handled_bytes += (length - old.len()) as u64;
        if let Some(entry) = target.found.filter(|&entry| self.entries.has_block(entry)) {
            return self.patch_block(target, entry, pieces);
        }
        let value = with_pieces(old, pieces);
        self.write_string(target, &value, length as u64)
    }

    /// Writes over parts of a value that has a block, which costs as much as they are long.
    fn patch_block(
        &mut self,
        target: Target<'_>,
        entry: Address,
        pieces: &[(usize, impl AsRef<[u8]>)],
    ) -> Effect {
        let (flags, deadline, old_len) = {
            let entry = self.entries.get(entry);
            (entry.flags(), entry.deadline(), entry.value().len())
        };
        let mut copied_bytes = 0;
        let written = self.rewrite_with(target.hash, entry, deadline, |entries| {
            let mut addition = Vec::new();
            for (offset, bytes) in pieces.iter().map(|(offset, bytes)| (*offset, bytes.as_ref())) {
                let (within, beyond) =
                    bytes.split_at(bytes.len().min(old_len.saturating_sub(offset)));
                if !within.is_empty() {
                    entries.write_into_block(entry, offset, within);
                }
                addition.resize(offset.saturating_sub(old_len), 0);
                addition.extend_from_slice(beyond);
            }
            if !addition.is_empty() {
                copied_bytes = entries.append_to_block(entry, &addition);
            }
            entries.set_fields(entry, target.version, flags, deadline);
            entry
        });
        self.handled_bytes += copied_bytes as u64;
        self.describe_written(written)
    }

    /// See [`Operation::SetBit`](crate::command::Operation::SetBit).
    pub(super) fn set_bit(&mut self, target: Target<'_>, offset: u32, bit: bool) -> Effect {
        let (place, mask) = (offset / 8, 0x80 >> (offset % 8));
        let old = target.found.map_or(&[][..], |entry| self.entries.get(entry).value());
        let before = old.get(place as usize).copied().unwrap_or(0);
        let patch = if bit { before | mask } else { before & !mask };
        let mut effect = self.write_over(target, &[(place as usize, [patch])]);
        if effect.status == Status::Ok {
            effect.number = u64::from(before & mask != 0);
        }
        effect
    }
}
