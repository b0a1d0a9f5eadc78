//! Adding records beside a long one, which has a segment to itself.
//!
//! To cut them all together would copy the long one for each short one that comes and goes beside
//! it, and each copy of the collection would get bytes of its own for it. Here it is left alone,
//! but that a long name is hashed.
//!
//! Invariant: segments and keys are those that such a cut makes, on which old logs rely.

use super::super::super::Kind;
use super::super::super::call::{Action, Call};
use super::super::super::packed::{Packed, Record};
use super::super::super::sorted_set::{order, score_and_name, score_of};
use super::{Arrangement, Place, SEGMENT_BYTES_MAX, Sequence};

/// A long record that a call leaves as it is.
#[derive(Clone, Copy)]
pub(super) struct Bystander {
    place: Place,
    /// Of its name; zero by place.
    hash: u64,
}

impl Sequence {
    /// The only record of a segment, if that is long and a call adds others.
    #[inline]
    pub(super) fn bystander(&mut self, place: Place, call: &Call<'_>) -> Option<Bystander> {
        let segment = self.get(place);
        let is_long = segment.count == 1 && segment.packed().len() > 2 * SEGMENT_BYTES_MAX;
        let adds = matches!(call.action, Action::Put | Action::Increment | Action::IncrementFloat);
        if !is_long || !adds {
            return None;
        }
        let long = self.packed(place).records(self.kind).next()?.name;
        let hash = self.hash(long);
        let is_other = |name: &[u8]| match self.arrangement {
            Arrangement::ByName(_) => self.hash(name) != hash,
            Arrangement::ByPlace => name != long,
        };
        let mut elements = call.elements.flatten();
        let are_others = match self.kind {
            Kind::Hash => elements.step_by(2).all(is_other),
            Kind::Set => elements.all(is_other),
            Kind::SortedSet => elements.all(|member| is_other(score_and_name(member).1)),
            Kind::List | Kind::Stream => false,
        };
        if self.arrangement != Arrangement::ByPlace {
            self.hashed_bytes += long.len() as u64;
        }
        are_others.then_some(Bystander { place, hash })
    }

    /// Adds records around it, each on its side.
    pub(super) fn add_beside(&mut self, bystander: Bystander, added: Packed<'_>) {
        let Bystander { place, hash } = bystander;
        let long = self.packed(place).records(self.kind).next();
        let Some(long) = long.filter(|_| added.count > 0) else { return };
        let is_behind = |record: &Record<'_>| match self.arrangement {
            Arrangement::ByName(_) => self.hash(record.name) > hash,
            Arrangement::ByPlace => order(record, score_of(&long), long.name).is_gt(),
        };
        let mut sides = [(0, Vec::new()), (0, Vec::new())];
        for record in added.records(self.kind) {
            let (count, body) = &mut sides[usize::from(is_behind(&record))];
            *count += 1;
            body.extend_from_slice(&added.body[record.range()]);
        }
        let [front, behind] = sides.each_ref().map(|(count, body)| Packed { count: *count, body });
        let mut long = self.get(place).clone();
        let key = long.key;
        let mut pieces;
        if self.arrangement == Arrangement::ByPlace {
            pieces = self.cut_by_place(front, SEGMENT_BYTES_MAX);
            pieces.push(long);
            pieces.extend(self.cut_by_place(behind, SEGMENT_BYTES_MAX));
            self.label(&mut pieces, key, self.next(place));
        } else {
            pieces = self.cut_by_name(front, key, SEGMENT_BYTES_MAX);
            long.key = if pieces.is_empty() { key } else { hash };
            pieces.push(long);
            let lowest = behind.records(self.kind).map(|record| self.hash(record.name)).min();
            pieces.extend(self.cut_by_name(behind, lowest.unwrap_or(hash), SEGMENT_BYTES_MAX));
        }
        self.splice(place, 0, 1, pieces);
    }
}
