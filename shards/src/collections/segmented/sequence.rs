//! Records in segments of some kilobytes, and these in groups.
//!
//! A [`Segment`] is a small packed collection. So a change costs a segment, however many there are.
//! Copies share groups until one of them changes: so a snapshot may hold on to what there was. To
//! find the record at a place, or the place of a record, takes a look at the groups, one at the
//! segments of a group, and one at the records of a segment.
//!
//! Records stand either where they were put ([`Arrangement::ByPlace`]) or by the hashes of their
//! names ([`Arrangement::ByName`]). Where one segment ends and the next one begins is a part of the
//! state that replicas agree on, as are the keys of segments: by name, the lowest hash that belongs
//! there; by place, labels that tell segments apart in the digest, and mean nothing else.
//!
//! Invariants: no segment and no group is empty; counts, bytes and sum are those of the segments;
//! by name, the first key is zero, keys rise, and names with equal hashes are in one segment.

mod long_records;
mod relocation;

use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::call::{Action, Call};
use super::super::packed::{COUNT_BYTES, Elements, Packed, Record, push_element};
use super::super::{Becomes, Changed, Kind, carry_out, list, sorted_set};
use super::Segment;
use crate::reply::Status;
use crate::store::prefetch_bytes;

/// Bytes of a segment, at most, unless it is a single record or names have the same hash. Few in
/// tests, so that these see many segments.
pub(super) const SEGMENT_BYTES_MAX: usize = if cfg!(test) { 128 } else { 2 << 10 };
/// A segment that shrinks below that is joined with the next one, if both are small enough.
const JOINED_BELOW_BYTES: usize = SEGMENT_BYTES_MAX / 4;
/// Segments of a group, at most.
const GROUP_SEGMENTS_MAX: usize = if cfg!(test) { 8 } else { 128 };
/// What separates the labels of neighbours at the ends.
const LABEL_STEP: u64 = 1 << 32;
/// The label of the first segment there ever was.
const FIRST_LABEL: u64 = 1 << 63;
/// Bits of the hash of a name: clients take them for a cursor, and some keep those as
/// floating-point numbers.
const NAME_HASH_BITS: u32 = 48;

/// Places whose records are looked for together.
const PLACES_AT_ONCE: usize = 256 << 10;
/// Bytes after which a page has no further segment.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A packed collection, whose records are in the order of their names, with some changes. Returns
/// how many of the names were there as well, and shows their records to `replaced`.
fn merge(
    packed: Packed<'_>,
    kind: Kind,
    changes: &[(Vec<u8>, Option<Vec<u8>>)],
    mut replaced: impl FnMut(Record<'_>),
) -> (Vec<u8>, usize) {
    let mut new = Vec::with_capacity(packed.body.len() + SEGMENT_BYTES_MAX);
    new.extend_from_slice(&[0; COUNT_BYTES]);
    let mut records = packed.records(kind).peekable();
    let (mut copied, mut found, mut added) = (0, 0, 0);
    for (name, value) in changes {
        let mut end = copied;
        while let Some(record) = records.next_if(|record| record.name < &name[..]) {
            end = record.end;
        }
        new.extend_from_slice(&packed.body[copied..end]);
        copied = end;
        if let Some(record) = records.next_if(|record| record.name == &name[..]) {
            (copied, found) = (record.end, found + 1);
            replaced(record);
        }
        if let Some(value) = value {
            push_element(&mut new, name);
            push_element(&mut new, value);
            added += 1;
        }
    }
    new.extend_from_slice(&packed.body[copied..]);
    let count = packed.count as usize - found + added;
    new[..COUNT_BYTES].copy_from_slice(&(count as u32).to_le_bytes());
    (new, found)
}

/// How the records of a sequence are arranged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrangement {
    /// Where they were put.
    ByPlace,
    /// By the hashes of their names, under this secret.
    ByName(u64),
}

/// The hash of a name: an attacker who does not know the secret finds no names that share one.
#[inline]
fn hash_name(name: &[u8], secret: u64) -> u64 {
    xxh3_64_with_seed(name, secret) >> (u64::BITS - NAME_HASH_BITS)
}

/// Which of the parts has the record with this number, of `count` in all, and its number within.
/// The search begins at the nearer end: a queue is used at both, however long it is.
fn part_with<T>(
    number: usize,
    count: usize,
    parts: &[T],
    count_of: impl Fn(&T) -> usize,
) -> Option<(usize, usize)> {
    let mut parts = parts.iter().map(count_of).enumerate();
    if number < count / 2 {
        let mut end = 0;
        let (place, records) = parts.find(|(_, records)| {
            end += records;
            number < end
        })?;
        return Some((place, number - (end - records)));
    }
    let mut start = count;
    let (place, _) = parts.rfind(|(_, records)| {
        start -= records;
        start <= number
    })?;
    (number < count).then_some((place, number - start))
}

/// Gives back the room of parts that are gone: nothing accounts for it, and a queue that was long
/// once would take ten times what it counts for.
fn shrink_if_sparse<T>(parts: &mut Vec<T>) {
    if parts.capacity() > 3 * parts.len() {
        parts.shrink_to(parts.len() + parts.len() / 2);
    }
}

#[derive(Clone, Debug, Default)]
struct Group {
    count: usize,
    segments: Vec<Segment>,
}

impl Group {
    fn of(segments: Vec<Segment>) -> Self {
        let count = segments.iter().map(|segment| segment.count as usize).sum();
        Group { count, segments }
    }
}

/// Which segment. It is void once the sequence has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    group: usize,
    slot: usize,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub(super) struct Sequence {
    kind: Kind,
    arrangement: Arrangement,
    groups: Vec<Arc<Group>>,
    count: usize,
    segments: usize,
    bytes: usize,
    sum: u64,
    /// How often segments were written. It means nothing to other replicas.
    writes: u64,
    /// Bytes of the names of long records that were hashed. Neither does this.
    hashed_bytes: u64,
}

impl Sequence {
    /// An empty one.
    pub fn new(kind: Kind, arrangement: Arrangement) -> Self {
        Sequence {
            kind,
            arrangement,
            groups: Vec::new(),
            count: 0,
            segments: 0,
            bytes: 0,
            sum: 0,
            writes: 0,
            hashed_bytes: 0,
        }
    }

    /// Records.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Segments.
    pub fn segment_count(&self) -> usize {
        self.segments
    }

    /// What it counts for, in bytes.
    pub fn accounted_bytes(&self) -> usize {
        self.bytes
    }

    /// A number that is equal for two sequences exactly when these are, but for collisions.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// How often segments were written.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Bytes of the names of long records that changes have hashed so far.
    pub fn hashed_bytes(&self) -> u64 {
        self.hashed_bytes
    }

    /// The places of all segments in order.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        std::iter::successors(self.first(), |place| self.next(*place))
    }

    /// The segments but for the first ones.
    pub fn segments_from(&self, mut passed: usize) -> impl Iterator<Item = &Segment> {
        let mut groups = self.groups.iter();
        let begun = groups.by_ref().find_map(|group| {
            let left = group.segments.get(passed..);
            passed = passed.saturating_sub(group.segments.len());
            left.filter(|left| !left.is_empty())
        });
        begun.into_iter().flatten().chain(groups.flat_map(|group| &group.segments))
    }

    /// Adds a segment behind the last: one that is as it was in another sequence.
    pub fn push_segment(&mut self, segment: Segment) {
        match self.last() {
            Some(last) => self.splice(last, 1, 0, vec![segment]),
            None => self.splice(Place { group: 0, slot: 0 }, 0, 0, vec![segment]),
        }
    }

    /// Takes some segments off the end, so that they can be freed little by little. Returns how
    /// many there were.
    pub fn tear_down(&mut self, count_max: usize) -> usize {
        let mut count = 0;
        while count < count_max
            && let Some(group) = self.groups.pop()
        {
            count += Arc::into_inner(group).map_or(1, |group| group.segments.len());
        }
        count
    }

    #[inline]
    pub fn get(&self, place: Place) -> &Segment {
        &self.groups[place.group].segments[place.slot]
    }

    /// The packed collection at a place.
    #[inline]
    pub fn packed(&self, place: Place) -> Packed<'_> {
        Packed::of(self.get(place).packed())
    }

    /// Its bytes, for who will pass by all records: each step would wait for memory by itself.
    fn fetch(&self, place: Place) -> &[u8] {
        let packed = self.get(place).packed();
        prefetch_bytes(packed, SEGMENT_BYTES_MAX);
        packed
    }

    pub fn first(&self) -> Option<Place> {
        (!self.groups.is_empty()).then_some(Place { group: 0, slot: 0 })
    }

    pub fn last(&self) -> Option<Place> {
        let group = self.groups.len().checked_sub(1)?;
        Some(Place { group, slot: self.groups[group].segments.len() - 1 })
    }

    pub fn next(&self, place: Place) -> Option<Place> {
        let Place { group, slot } = place;
        if slot + 1 < self.groups[group].segments.len() {
            return Some(Place { group, slot: slot + 1 });
        }
        (group + 1 < self.groups.len()).then_some(Place { group: group + 1, slot: 0 })
    }

    pub fn previous(&self, place: Place) -> Option<Place> {
        let Place { group, slot } = place;
        if slot > 0 {
            return Some(Place { group, slot: slot - 1 });
        }
        let group = group.checked_sub(1)?;
        Some(Place { group, slot: self.groups[group].segments.len() - 1 })
    }

    /// Records in front of a segment.
    fn before(&self, place: Place) -> usize {
        let count = |groups: &[Arc<Group>]| groups.iter().map(|group| group.count).sum::<usize>();
        let (front, back) = self.groups.split_at(place.group);
        let groups =
            if front.len() <= back.len() { count(front) } else { self.count - count(back) };
        let segments = &back[0].segments[..place.slot];
        groups + segments.iter().map(|segment| segment.count as usize).sum::<usize>()
    }

    /// The segment of the record with this number, and its number within; `None` if there are not
    /// so many.
    pub fn locate(&self, number: usize) -> Option<(Place, usize)> {
        let (group, number) = part_with(number, self.count, &self.groups, |group| group.count)?;
        let Group { count, segments } = &*self.groups[group];
        let (slot, number) = part_with(number, *count, segments, |one| one.count as usize)?;
        Some((Place { group, slot }, number))
    }

    /// As many of the first records as fill whole segments, of so many.
    pub fn whole_segments(&self, count: usize) -> usize {
        let mut whole = 0;
        for segment in self.segments_from(0) {
            if whole + segment.count as usize > count {
                break;
            }
            whole += segment.count as usize;
        }
        whole
    }

    /// The last segment for which `is_before` holds, or the first; `None` if there is none. What
    /// holds for one has to hold for those in front of it.
    fn last_where(&self, is_before: impl Fn(&Segment) -> bool) -> Option<Place> {
        let groups = self.groups.partition_point(|group| is_before(&group.segments[0]));
        let group = groups.saturating_sub(1);
        let segments = &self.groups.get(group)?.segments;
        Some(Place { group, slot: segments.partition_point(is_before).saturating_sub(1) })
    }

    /// The segment where a name belongs, by name.
    #[inline]
    pub fn place_of_name(&self, name: &[u8]) -> Option<Place> {
        self.place_of_hash(self.hash(name))
    }

    fn place_of_hash(&self, hash: u64) -> Option<Place> {
        self.last_where(|segment| segment.key <= hash)
    }

    #[inline]
    fn hash(&self, name: &[u8]) -> u64 {
        match self.arrangement {
            Arrangement::ByName(secret) => hash_name(name, secret),
            Arrangement::ByPlace => 0,
        }
    }

    /// The record with a name, by name.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<Record<'_>> {
        Packed::of(self.fetch(self.place_of_name(name)?)).find(self.kind, name)
    }

    /// The last segment whose first record `is_before`, or the first segment.
    pub fn place_where(&self, is_before: impl Fn(&Record<'_>) -> bool) -> Option<Place> {
        self.last_where(|segment| {
            Packed::of(segment.packed()).records(self.kind).next().is_some_and(|r| is_before(&r))
        })
    }

    /// For how many records `is_before` holds. What holds for one has to hold for those in front of
    /// it.
    pub fn count_where(&self, is_before: impl Fn(&Record<'_>) -> bool) -> usize {
        let Some(place) = self.place_where(&is_before) else { return 0 };
        let within = self.packed(place).records(self.kind).take_while(|record| is_before(record));
        self.before(place) + within.count()
    }

    /// The records from the first one on whose name is `first` or behind it, where records stand in
    /// the order of their names.
    pub fn ordered_from<'a, 'n>(
        &'a self,
        first: &'n [u8],
    ) -> impl Iterator<Item = Record<'a>> + use<'a, 'n> {
        let begun = self.place_where(|record| record.name <= first);
        let places = std::iter::successors(begun, |place| self.next(*place));
        let records = places.flat_map(|place| self.packed(place).records(self.kind));
        records.skip_while(move |record| record.name < first)
    }

    /// Lets a name have this value, where records stand in the order of their names.
    pub fn put_ordered(&mut self, name: &[u8], value: &[u8]) {
        self.edit_ordered(&[(name.to_vec(), Some(value.to_vec()))], |_| {});
    }

    /// Lets names have other values, or none, where records stand in the order of their names. The
    /// changes are in that order, too, and name nothing twice. A segment is written once for all
    /// that belongs there. Returns how many of the names there were, and shows their records to
    /// `replaced`.
    pub fn edit_ordered(
        &mut self,
        changes: &[(Vec<u8>, Option<Vec<u8>>)],
        mut replaced: impl FnMut(Record<'_>),
    ) -> usize {
        let (mut left, mut found) = (changes, 0);
        while let Some((first, _)) = left.first() {
            let place = self.place_where(|record| record.name <= &first[..]);
            let next = place.and_then(|place| self.next(place));
            let behind = next.and_then(|next| self.packed(next).records(self.kind).next());
            let count = behind.map_or(left.len(), |behind| {
                left.partition_point(|(name, _)| &name[..] < behind.name)
            });
            let (here, others) = left.split_at(count.max(1));
            left = others;
            let packed = place.map_or(Packed::of(&[]), |place| self.packed(place));
            let (new, known) = merge(packed, self.kind, here, &mut replaced);
            found += known;
            let is_changed = known > 0 || here.iter().any(|(_, value)| value.is_some());
            match place {
                Some(place) if is_changed => self.replace(place, &new),
                None if is_changed => self.fill(Packed::of(&new)),
                _ => {}
            }
        }
        found
    }

    /// Appends the records in a range to `out`, as they are, until that has `bytes_max`. Says
    /// whether all are there.
    pub fn copy(&self, range: Range<usize>, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        self.visit(range, |body| {
            out.extend_from_slice(body);
            out.len() <= bytes_max
        })
    }

    /// Shows `visit` the bytes of the records at some places, in the order of these, until it wants
    /// no more. Says whether it has seen all.
    pub fn visit_places(&self, places: &[usize], mut visit: impl FnMut(&[u8]) -> bool) -> bool {
        for places in places.chunks(PLACES_AT_ONCE) {
            // In the order of the places it takes one look at each segment.
            let mut sorted: Vec<_> = places.iter().copied().zip(0..).collect();
            sorted.sort_unstable();
            let mut found = vec![&[][..]; places.len()];
            let mut left = &sorted[..];
            while let Some((first, _)) = left.first()
                && let Some((segment, within)) = self.locate(*first)
            {
                let (packed, start) = (self.packed(segment), first - within);
                let end = start + packed.count as usize;
                let (here, others) = left.split_at(left.partition_point(|(place, _)| *place < end));
                left = others;
                let mut here = here.iter().peekable();
                for (place, record) in (start..).zip(packed.records(self.kind)) {
                    while let Some((_, wanted)) = here.next_if(|(wanted, _)| *wanted == place) {
                        found[*wanted] = &packed.body[record.range()];
                    }
                    if here.peek().is_none() {
                        break;
                    }
                }
            }
            if !found.into_iter().all(&mut visit) {
                return false;
            }
        }
        true
    }

    /// The same from the last to the first.
    pub fn copy_reversed(&self, range: Range<usize>, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let mut end = range.end.min(self.count);
        while end > range.start
            && let Some((place, last)) = self.locate(end - 1)
        {
            let within = last.saturating_sub(end - 1 - range.start)..last + 1;
            end -= within.len();
            let packed = self.packed(place);
            let records: Vec<_> =
                packed.records(self.kind).skip(within.start).take(within.len()).collect();
            for record in records.iter().rev() {
                out.extend_from_slice(&packed.body[record.range()]);
            }
            if out.len() > bytes_max {
                return false;
            }
        }
        true
    }

    /// Calls `visit` with the bytes of the records in a range, a segment after the other, until it
    /// wants no more.
    pub fn visit<'a>(
        &'a self,
        range: Range<usize>,
        mut visit: impl FnMut(&'a [u8]) -> bool,
    ) -> bool {
        let mut left = range.end.min(self.count).saturating_sub(range.start);
        let mut found = if left > 0 { self.locate(range.start) } else { None };
        while let Some((place, first)) = found {
            let packed = self.packed(place);
            let here = left.min(packed.count as usize - first);
            let span = match here == packed.count as usize {
                true => 0..packed.body.len(),
                false => list::span(self.kind, packed, first..first + here),
            };
            if !visit(&packed.body[span]) {
                return false;
            }
            left -= here;
            found = if left > 0 { self.next(place).map(|next| (next, 0)) } else { None };
        }
        true
    }

    /// Appends the records whose names have the hash `cursor` or a higher one, by name: about as
    /// many as `wanted`. Returns the next cursor, or zero at the end.
    pub fn page(&self, cursor: u64, wanted: i64, out: &mut Vec<u8>) -> u64 {
        let mut left = wanted;
        let mut next = self.place_of_hash(cursor);
        while let Some(place) = next {
            if left <= 0 || out.len() > PAGE_BYTES_MAX {
                return self.get(place).key;
            }
            let packed = self.packed(place);
            for record in packed.records(self.kind) {
                if self.hash(record.name) >= cursor {
                    out.extend_from_slice(&packed.body[record.range()]);
                    left -= 1;
                }
            }
            next = self.next(place);
        }
        0
    }

    /// Removes the records in a range, where they stand by place.
    pub fn remove(&mut self, range: Range<usize>) {
        let mut left = range.end.min(self.count).saturating_sub(range.start);
        while left > 0
            && let Some((place, first)) = self.locate(range.start)
        {
            if (first, place.slot) == (0, 0) && left >= self.groups[place.group].count {
                left -= self.remove_groups(place.group, left);
                continue;
            }
            let packed = self.packed(place);
            let count = packed.count as usize;
            let here = left.min(count - first);
            left -= here;
            if here == count {
                self.replace(place, &[]);
                continue;
            }
            let span = list::span(self.kind, packed, first..first + here);
            // By place only a single record is too long for a segment, so nothing is to be cut.
            self.rewrite(place, span, &[], count - here);
            self.join(place);
        }
    }

    /// Removes groups from one on as long as they have no more than so many records together.
    /// Returns how many those were.
    fn remove_groups(&mut self, first: usize, count_max: usize) -> usize {
        let (mut count, mut behind) = (0, first);
        while let Some(group) = self.groups.get(behind)
            && count + group.count <= count_max
        {
            (count, behind) = (count + group.count, behind + 1);
        }
        let removed: Vec<_> = self.groups.drain(first..behind).collect();
        shrink_if_sparse(&mut self.groups);
        self.writes += 1;
        for segment in removed.iter().flat_map(|group| &group.segments) {
            self.forget(segment);
        }
        count
    }

    /// Puts another packed collection in the place of a segment, or nothing if that is empty. One
    /// that is too long becomes several segments; one that is short is joined with the next.
    pub fn replace(&mut self, place: Place, new: &[u8]) {
        let key = self.get(place).key;
        let packed = Packed::of(new);
        if packed.count == 0 {
            if let (Arrangement::ByName(_), None, Some(next)) =
                (self.arrangement, self.previous(place), self.next(place))
            {
                // What is first has the lowest hashes.
                let mut next = self.get(next).clone();
                next.key = 0;
                self.splice(place, 0, 1, Vec::new());
                return self.splice(Place { group: 0, slot: 0 }, 0, 1, vec![next]);
            }
            return self.splice(place, 0, 1, Vec::new());
        }
        if new.len() > SEGMENT_BYTES_MAX && packed.count > 1 {
            // With half of it there would be a third piece for the last record.
            let target = (new.len() / 8 * 5).min(SEGMENT_BYTES_MAX);
            let pieces = self.cut(packed, key, Some(place), target);
            return self.splice(place, 0, 1, pieces);
        }
        self.rewrite(place, 0..self.get(place).body().len(), packed.body, packed.count as usize);
        self.join(place);
    }

    /// Changes one segment: see [`Segment::splice`].
    fn rewrite(&mut self, place: Place, span: Range<usize>, added: &[u8], count: usize) {
        let group = Arc::make_mut(&mut self.groups[place.group]);
        let segment = &mut group.segments[place.slot];
        let (former, bytes) = (segment.count as usize, segment.accounted_bytes());
        let others = self.sum.wrapping_sub(segment.term());
        segment.splice(span, added, count);
        self.sum = others.wrapping_add(segment.term());
        self.bytes = self.bytes - bytes + segment.accounted_bytes();
        self.count = self.count - former + count;
        group.count = group.count - former + count;
        self.writes += 1;
    }

    /// Carries out a call on the collection that a segment is; without one, on one that is absent.
    pub fn edit(
        &mut self,
        place: Option<Place>,
        call: &Call<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<Changed, Status> {
        let mut new = Vec::with_capacity(SEGMENT_BYTES_MAX);
        if let Some(bystander) = place.and_then(|place| self.bystander(place, call)) {
            let changed = carry_out(call, None, &mut new, answer)?;
            self.add_beside(bystander, Packed::of(&new));
            return Ok(changed);
        }
        let old = place.map(|place| self.fetch(place));
        let changed = carry_out(call, old, &mut new, answer)?;
        match (changed.becomes, place) {
            (Becomes::Same, _) | (Becomes::Gone, None) => {}
            (Becomes::New, None) => self.fill(Packed::of(&new)),
            (Becomes::New, Some(place)) => self.replace(place, &new),
            (Becomes::Gone, Some(place)) => self.replace(place, &[]),
        }
        Ok(changed)
    }

    /// Puts packed members that a sorted set does not have into a segment. It comes to the same as
    /// an [edit](Self::edit), which would first look for a single one, and copy the others twice.
    pub fn add_members(&mut self, place: Option<Place>, members: &[u8]) {
        let mut elements = Elements::of(members);
        if let (Some(place), Some(Some(one)), None) = (place, elements.next(), elements.next())
            && self.get(place).packed().len() + members.len() <= SEGMENT_BYTES_MAX
        {
            let packed = Packed::of(self.fetch(place));
            let at = sorted_set::place_for(packed, sorted_set::score_and_name(one));
            self.rewrite(place, at..at, members, packed.count as usize + 1);
            return self.join(place);
        }
        let call = Call { elements: Elements::of(members), ..Call::new(self.kind, Action::Put) };
        let edited = self.edit(place, &call, &mut Vec::new());
        debug_assert!(edited.is_ok(), "nothing forbids this");
    }

    /// Carries out a call by name that has these records, or names, for its elements, each with its
    /// name in front. A segment is written once for all that belongs there. Returns the sum of the
    /// numbers.
    pub fn edit_by_name<'e>(
        &mut self,
        call: &Call<'_>,
        records: impl Iterator<Item = (&'e [u8], &'e [u8])>,
    ) -> Result<i64, Status> {
        self.deal_by_name(records, |sequence, place, elements| {
            let call = Call { elements: Elements::of(elements), ..*call };
            Ok(sequence.edit(place, &call, &mut Vec::new())?.number)
        })
    }

    /// The same, where it is `edit` that changes each segment by the records that belong there.
    pub fn deal_by_name<'e>(
        &mut self,
        records: impl Iterator<Item = (&'e [u8], &'e [u8])>,
        mut edit: impl FnMut(&mut Self, Option<Place>, &[u8]) -> Result<i64, Status>,
    ) -> Result<i64, Status> {
        let mut records: Vec<_> = records.map(|(name, record)| (self.hash(name), record)).collect();
        // What comes twice stays in its order.
        records.sort_by_key(|(hash, _)| *hash);
        let (mut left, mut elements, mut number) = (&records[..], Vec::new(), 0);
        while let Some((hash, _)) = left.first() {
            let place = self.place_of_hash(*hash);
            let next = place.and_then(|place| self.next(place));
            let end = next.map_or(u64::MAX, |next| self.get(next).key);
            let (here, others) =
                left.split_at(left.iter().take_while(|(hash, _)| *hash < end).count());
            left = others;
            elements.clear();
            here.iter().for_each(|(_, record)| elements.extend_from_slice(record));
            number += edit(self, place, &elements)?;
        }
        Ok(number)
    }

    /// Removes the records with some names, by name, and returns how many there were.
    pub fn remove_names<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> usize {
        let (mut elements, mut ends) = (Vec::new(), Vec::new());
        for name in names {
            push_element(&mut elements, name);
            ends.push((name, elements.len()));
        }
        let starts = std::iter::once(0).chain(ends.iter().map(|(_, end)| *end));
        let elements =
            ends.iter().zip(starts).map(|((name, end), start)| (*name, &elements[start..*end]));
        let before = self.count;
        let removed = self.edit_by_name(&Call::new(self.kind, Action::Remove), elements);
        debug_assert!(removed.is_ok(), "nothing forbids to remove");
        before - self.count
    }

    /// Joins a segment with the next one, if it is short and that is not long. Those in front of it
    /// stay where they are. Groups play no part: they are not the same on every replica.
    fn join(&mut self, place: Place) {
        let is_short = self.get(place).packed().len() < JOINED_BELOW_BYTES;
        let Some(next) = self.next(place).filter(|_| is_short) else { return };
        let [one, other] = [self.get(place), self.get(next)];
        if one.packed().len() + other.packed().len() > SEGMENT_BYTES_MAX / 2 {
            return;
        }
        let count = (one.count + other.count) as usize;
        let joined = Segment::of_parts(&[one.body(), other.body()], count, one.key);
        self.splice(next, 0, 1, Vec::new());
        self.splice(place, 0, 1, vec![joined]);
    }

    /// Adds records at an end, where they stand by place.
    pub fn push(&mut self, body: &[u8], count: usize, at_front: bool) {
        let added = Packed { count: count as u32, body };
        let place = if at_front { self.first() } else { self.last() };
        let Some(place) = place else {
            let pieces = self.cut(added, FIRST_LABEL, None, SEGMENT_BYTES_MAX);
            return self.splice(Place { group: 0, slot: 0 }, 0, 0, pieces);
        };
        let neighbour = self.get(place);
        let (key, packed) = (neighbour.key, Packed::of(neighbour.packed()));
        if neighbour.packed().len() + body.len() <= SEGMENT_BYTES_MAX {
            let at = if at_front { 0 } else { packed.body.len() };
            return self.rewrite(place, at..at, body, packed.count as usize + count);
        }
        if at_front {
            let mut pieces = self.cut(added, 0, None, SEGMENT_BYTES_MAX);
            let count = pieces.len() as u64;
            for (number, piece) in (0..).zip(&mut pieces) {
                piece.key = key.wrapping_sub((count - number) * LABEL_STEP);
            }
            self.splice(place, 0, 0, pieces);
        } else {
            let first = key.wrapping_add(LABEL_STEP);
            let pieces = self.cut(added, first, None, SEGMENT_BYTES_MAX);
            self.splice(place, 1, 0, pieces);
        }
    }

    /// Cuts packed records into segments of about `target` bytes, of which the first has the key
    /// `key`. They come in the place of a segment, or behind all others.
    fn cut(
        &self,
        packed: Packed<'_>,
        key: u64,
        place: Option<Place>,
        target: usize,
    ) -> Vec<Segment> {
        match self.arrangement {
            Arrangement::ByName(_) => self.cut_by_name(packed, key, target),
            Arrangement::ByPlace => {
                let next = place.and_then(|place| self.next(place));
                // What grows at the end leaves full segments behind.
                let target =
                    if place.is_some() && next.is_none() { SEGMENT_BYTES_MAX } else { target };
                let mut pieces = self.cut_by_place(packed, target);
                self.label(&mut pieces, key, next);
                pieces
            }
        }
    }

    /// Gives segments by place their keys: from `key` on, and evenly up to that of `next`.
    fn label(&self, pieces: &mut [Segment], key: u64, next: Option<Place>) {
        let step = next.map_or(LABEL_STEP, |next| {
            self.get(next).key.wrapping_sub(key) / (pieces.len() as u64 + 1)
        });
        for (number, piece) in (0..).zip(pieces) {
            piece.key = key.wrapping_add(number * step);
        }
    }

    /// The segments have yet to be [labelled](Self::label).
    fn cut_by_place(&self, packed: Packed<'_>, target: usize) -> Vec<Segment> {
        let mut pieces = Vec::new();
        let (mut start, mut count, mut end) = (0, 0, 0);
        let mut add = |span: Range<usize>, count| {
            pieces.push(Segment::of_parts(&[&packed.body[span]], count, 0));
        };
        for record in packed.records(self.kind) {
            if count > 0 && COUNT_BYTES + record.end - start > target {
                add(start..end, count);
                (start, count) = (record.start, 0);
            }
            (count, end) = (count + 1, record.end);
        }
        if count > 0 {
            add(start..end, count);
        }
        pieces
    }

    fn cut_by_name(&self, packed: Packed<'_>, key: u64, target: usize) -> Vec<Segment> {
        let records = packed.records(self.kind);
        let mut records: Vec<_> = records.map(|record| (self.hash(record.name), record)).collect();
        records.sort_by_key(|(hash, _)| *hash);
        let mut pieces = Vec::new();
        let (mut body, mut count, mut first, mut last) = (Vec::new(), 0, key, None);
        for (hash, record) in records {
            let is_full = COUNT_BYTES + body.len() + record.range().len() > target;
            if count > 0 && is_full && last != Some(hash) {
                pieces.push(Segment::of_parts(&[&body], count, first));
                (count, first) = (0, hash);
                body.clear();
            }
            body.extend_from_slice(&packed.body[record.range()]);
            (count, last) = (count + 1, Some(hash));
        }
        if count > 0 {
            pieces.push(Segment::of_parts(&[&body], count, first));
        }
        pieces
    }

    /// Fills an empty sequence.
    pub fn fill(&mut self, packed: Packed<'_>) {
        debug_assert!(self.groups.is_empty());
        let (key, target) = match self.arrangement {
            Arrangement::ByPlace => (FIRST_LABEL, SEGMENT_BYTES_MAX),
            // There is room for more in each.
            Arrangement::ByName(_) => (0, SEGMENT_BYTES_MAX / 4 * 3),
        };
        let pieces = self.cut(packed, key, None, target);
        self.splice(Place { group: 0, slot: 0 }, 0, 0, pieces);
    }

    /// Puts segments in the place of so many, which begin so many slots behind a place of a group,
    /// and keeps groups within their size.
    fn splice(&mut self, place: Place, behind: usize, removed: usize, mut pieces: Vec<Segment>) {
        if self.groups.is_empty() {
            self.groups.push(Arc::default());
        }
        self.writes += 1;
        for piece in &pieces {
            self.segments += 1;
            self.count += piece.count as usize;
            self.bytes += piece.accounted_bytes();
            self.sum = self.sum.wrapping_add(piece.term());
        }
        let group = Arc::make_mut(&mut self.groups[place.group]);
        group.count += pieces.iter().map(|piece| piece.count as usize).sum::<usize>();
        let first = place.slot + behind;
        if pieces.len() == 1
            && removed == 1
            && let Some(piece) = pieces.pop()
        {
            let former = std::mem::replace(&mut group.segments[first], piece);
            group.count -= former.count as usize;
            return self.forget(&former);
        }
        let former: Vec<_> = group.segments.splice(first..first + removed, pieces).collect();
        for segment in &former {
            group.count -= segment.count as usize;
        }
        shrink_if_sparse(&mut group.segments);
        former.iter().for_each(|segment| self.forget(segment));
        self.balance(place.group);
        shrink_if_sparse(&mut self.groups);
    }

    fn forget(&mut self, segment: &Segment) {
        self.segments -= 1;
        self.count -= segment.count as usize;
        self.bytes -= segment.accounted_bytes();
        self.sum = self.sum.wrapping_sub(segment.term());
    }

    /// Divides a group that has become too large, joins a small one with the next, and removes an
    /// empty one.
    fn balance(&mut self, number: usize) {
        let length = self.groups[number].segments.len();
        if length == 0 {
            self.groups.remove(number);
        } else if length > GROUP_SEGMENTS_MAX {
            let group = std::mem::take(&mut self.groups[number]);
            let segments = Arc::unwrap_or_clone(group).segments;
            // The last one fills up again, since most are added at the end.
            let size = if number + 1 == self.groups.len() {
                GROUP_SEGMENTS_MAX
            } else {
                length.div_ceil(length / (GROUP_SEGMENTS_MAX / 2))
            };
            let mut segments = segments.into_iter();
            let mut groups = Vec::new();
            while !segments.as_slice().is_empty() {
                groups.push(Arc::new(Group::of(segments.by_ref().take(size).collect())));
            }
            self.groups.splice(number..=number, groups);
        } else if length < GROUP_SEGMENTS_MAX / 4
            && let Some(next) = self.groups.get(number + 1)
            && length + next.segments.len() <= GROUP_SEGMENTS_MAX / 2
        {
            let next = Arc::unwrap_or_clone(self.groups.remove(number + 1));
            let group = Arc::make_mut(&mut self.groups[number]);
            group.count += next.count;
            group.segments.extend(next.segments);
        }
    }

    /// Counts everything anew, for tests.
    ///
    /// # Panics
    /// If an invariant does not hold.
    pub fn check(&self) {
        let mut anew = Sequence::new(self.kind, self.arrangement);
        let mut former = None;
        for group in &self.groups {
            assert!((1..=GROUP_SEGMENTS_MAX).contains(&group.segments.len()), "a group's size");
            assert!(group.segments.capacity() <= 4 * group.segments.len(), "a group's room");
            let count: usize = group.segments.iter().map(|segment| segment.count as usize).sum();
            assert_eq!(count, group.count, "a group's count has drifted");
            for segment in &group.segments {
                assert!(segment.is_intact() && segment.count > 0);
                let packed = Packed::of(segment.packed());
                let hashes = packed.records(self.kind).map(|record| self.hash(record.name));
                let hashes: Vec<_> = hashes.collect();
                assert_eq!(hashes.len(), segment.count as usize);
                if let Arrangement::ByName(_) = self.arrangement {
                    assert_eq!(former.is_none(), segment.key == 0, "the first has the lowest");
                    assert!(
                        former.is_none_or(|(key, last)| key < segment.key && last < segment.key)
                    );
                    assert!(hashes.iter().all(|hash| *hash >= segment.key), "a name is misplaced");
                }
                former = Some((segment.key, hashes.into_iter().max().unwrap_or_default()));
                anew.count += segment.count as usize;
                anew.segments += 1;
                anew.bytes += segment.accounted_bytes();
                anew.sum = anew.sum.wrapping_add(segment.term());
            }
        }
        let totals = |s: &Sequence| (s.count, s.segments, s.bytes, s.sum);
        assert_eq!(totals(&anew), totals(self), "a total has drifted");
    }
}

#[cfg(test)]
mod tests;
