//! Elements packed into bytes, and the records that they make up.
//!
//! An element is its length plus one, as a varint (seven bits per byte, the lowest first), and its
//! bytes. Zero stands for one that is absent, which only answers have. A collection is the number
//! of its records (4 bytes, little-endian) and their elements. A record is an element, but a field
//! with its value in hashes; in sorted sets the first eight bytes of the element are the score.

use std::ops::Range;

use super::{Kind, skim};

/// Bytes before the first element.
pub(super) const COUNT_BYTES: usize = 4;
/// Bytes of a score.
pub(super) const SCORE_BYTES: usize = 8;

/// Appends an element.
pub fn push_element(out: &mut Vec<u8>, element: &[u8]) {
    push_varint(out, element.len() as u64 + 1);
    out.extend_from_slice(element);
}

/// Appends a score with the member's name behind it, which are one element.
pub fn push_scored(out: &mut Vec<u8>, score: f64, name: &[u8]) {
    push_varint(out, (SCORE_BYTES + name.len()) as u64 + 1);
    out.extend_from_slice(&score.to_le_bytes());
    out.extend_from_slice(name);
}

/// Appends a number, seven bits per byte, the lowest first.
pub(super) fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a number off the front of `bytes`; `None` if there is none.
#[inline]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (&first, rest) = bytes.split_first()?;
    let number;
    (number, *bytes) = match first < 0x80 {
        true => (u64::from(first), rest),
        false => long_varint(first, rest)?,
    };
    Some(number)
}

/// It takes the bytes and returns the rest, so that loops over elements keep them in registers.
#[cold]
fn long_varint(first: u8, mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = u64::from(first & 0x7f);
    let mut last = first;
    let mut shift = 0;
    while last >= 0x80 {
        let (&byte, rest) = bytes.split_first()?;
        bytes = rest;
        shift += 7;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        last = byte;
    }
    Some((number, bytes))
}

/// Appends that an element is absent.
pub fn push_absent(out: &mut Vec<u8>) {
    out.push(0);
}

/// Elements one behind the other. An absent one is `None`. What is malformed ends them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Elements<'a>(&'a [u8]);

impl<'a> Elements<'a> {
    /// The elements in `bytes`.
    pub fn of(bytes: &'a [u8]) -> Self {
        Elements(bytes)
    }

    /// Those that are left, as bytes.
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Whether none is absent or malformed.
    pub(super) fn are_whole(mut self) -> bool {
        self.by_ref().all(|element| element.is_some()) && self.0.is_empty()
    }

    /// The next one, or an empty one where there is none.
    pub(super) fn next_present(&mut self) -> &'a [u8] {
        self.next().flatten().unwrap_or_default()
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Option<&'a [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.0;
        let length = usize::try_from(take_varint(&mut rest)?).ok()?;
        if length == 0 {
            self.0 = rest;
            return Some(None);
        }
        let (element, rest) = rest.split_at_checked(length - 1)?;
        self.0 = rest;
        Some(Some(element))
    }
}

/// A collection, taken apart.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packed<'a> {
    pub count: u32,
    pub body: &'a [u8],
}

impl<'a> Packed<'a> {
    pub fn of(value: &'a [u8]) -> Self {
        match value.split_first_chunk::<COUNT_BYTES>() {
            // Every record has a byte at least, whatever a damaged value says.
            Some((count, body)) => {
                Packed { count: u32::from_le_bytes(*count).min(body.len() as u32), body }
            }
            None => Packed { count: 0, body: &[] },
        }
    }

    pub fn records(self, kind: Kind) -> Records<'a> {
        Records { kind, body: self.body, at: 0 }
    }

    /// The first record with this name.
    pub fn find(self, kind: Kind, name: &[u8]) -> Option<Record<'a>> {
        let wanted = fingerprint(name);
        let mut records = self.records(kind);
        if kind == Kind::Set {
            records.at = skim::start_for(self.body, self.count as usize, name)?;
        }
        records.next_called(|other| fingerprint(other) == wanted && other == name)
    }

    /// Puts a collection of `count` records together: this one, but what `put` adds stands in the
    /// place of what lies in `range`.
    pub fn splice(
        self,
        range: Range<usize>,
        count: u32,
        new: &mut Vec<u8>,
        put: impl FnOnce(&mut Composer<'_>),
    ) {
        let mut composer = Composer::new(new);
        composer.copy(&self.body[..range.start]);
        put(&mut composer);
        composer.copy(&self.body[range.end..]);
        composer.finish(count);
    }
}

/// Where the first record with a wanted name begins, if names have so many bytes in front of them.
///
/// The hot path of collections, per record that is passed by. What must not be added: a call, or a
/// branch that goes either way for names that differ.
fn start_of<const FRONT_BYTES: usize, const HAS_VALUES: bool>(
    body: &[u8],
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Option<usize> {
    let mut elements = Elements(body);
    loop {
        let left = elements.0.len();
        if is_wanted(elements.next()??.get(FRONT_BYTES..)?) {
            return Some(body.len() - left);
        }
        if HAS_VALUES {
            elements.next()??;
        }
    }
}

/// A number that most names of a collection differ in: they begin alike, and have different ends.
#[inline]
fn fingerprint(name: &[u8]) -> u64 {
    let end = match name.last_chunk() {
        Some(end) => u32::from_be_bytes(*end),
        None => name.iter().fold(0, |end, &byte| end << 8 | u32::from(byte)),
    };
    (name.len() as u64) << 32 | u64::from(end)
}

/// One record: where it is, its name, and what belongs to that.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record<'a> {
    pub start: usize,
    pub end: usize,
    pub name: &'a [u8],
    pub rest: &'a [u8],
}

impl Record<'_> {
    /// Whether this is its name.
    #[inline]
    pub fn is_called(&self, name: &[u8]) -> bool {
        fingerprint(self.name) == fingerprint(name) && self.name == name
    }

    pub fn range(&self) -> Range<usize> {
        self.start..self.end
    }
}

/// The records of a body in order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Records<'a> {
    pub kind: Kind,
    pub body: &'a [u8],
    pub at: usize,
}

impl<'a> Records<'a> {
    /// The next one whose name is wanted. The others are not taken apart.
    #[inline]
    fn next_called(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Record<'a>> {
        let rest = self.body.get(self.at..)?;
        self.at += match self.kind {
            Kind::Hash | Kind::Stream => start_of::<0, true>(rest, is_wanted),
            Kind::SortedSet => start_of::<SCORE_BYTES, false>(rest, is_wanted),
            Kind::List | Kind::Set => start_of::<0, false>(rest, is_wanted),
        }?;
        self.next()
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        let mut elements = Elements(self.body.get(self.at..)?);
        let first = elements.next()??;
        let (name, rest) = match self.kind {
            Kind::Hash | Kind::Stream => (first, elements.next()??),
            Kind::SortedSet => {
                let (score, name) = first.split_at_checked(SCORE_BYTES)?;
                (name, score)
            }
            Kind::List | Kind::Set => (first, &[][..]),
        };
        let start = self.at;
        self.at = self.body.len() - elements.0.len();
        Some(Record { start, end: self.at, name, rest })
    }
}

/// Where the records with some names are: each name once, in the order of fingerprints and names.
pub(super) struct Places<'n, 'a>(Vec<(Fingerprinted<'n>, Option<Record<'a>>)>);

type Fingerprinted<'n> = (u64, &'n [u8]);

impl<'n, 'a> Places<'n, 'a> {
    /// Looks for all names while it passes by the records once.
    pub fn new(kind: Kind, packed: Packed<'a>, names: impl Iterator<Item = &'n [u8]>) -> Self {
        let mut places = Places(names.map(|name| ((fingerprint(name), name), None)).collect());
        if let [((_, name), found)] = &mut places.0[..] {
            *found = packed.find(kind, name);
            return places;
        }
        places.0.sort_unstable_by_key(|(key, _)| *key);
        places.0.dedup_by_key(|(key, _)| *key);
        // A search among the names would take branches that go either way, for each record.
        let mut marks = [false; 1 << u8::BITS];
        let mark = |print: u64| (print.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize;
        places.0.iter().for_each(|((print, _), _)| marks[mark(*print)] = true);
        let mut records = packed.records(kind);
        while let Some(record) = records.next_called(|name| marks[mark(fingerprint(name))]) {
            if let Some((number, _)) = places.look_up(record.name) {
                places.0[number].1 = Some(record);
            }
        }
        places
    }

    /// Different names.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Each of them with its record, by their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (&'n [u8], Option<Record<'a>>)> {
        self.0.iter().map(|&((_, name), found)| (name, found))
    }

    /// Which of the names it is, if any, and its record.
    #[inline]
    pub fn look_up(&self, name: &[u8]) -> Option<(usize, Option<Record<'a>>)> {
        let key = (fingerprint(name), name);
        let number = self.0.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        Some((number, self.0[number].1))
    }

    /// The record with one of these names, if there is one.
    pub fn find(&self, name: &[u8]) -> Option<Record<'a>> {
        self.look_up(name)?.1
    }
}

/// Puts a collection together.
pub(super) struct Composer<'v> {
    new: &'v mut Vec<u8>,
}

impl<'v> Composer<'v> {
    /// One that begins anew in `new`.
    pub fn new(new: &'v mut Vec<u8>) -> Self {
        new.clear();
        new.extend_from_slice(&[0; COUNT_BYTES]);
        Composer { new }
    }

    /// Adds elements as they are.
    pub fn copy(&mut self, bytes: &[u8]) {
        self.new.extend_from_slice(bytes);
    }

    pub fn push(&mut self, element: &[u8]) {
        push_element(self.new, element);
    }

    /// Adds a member of a sorted set.
    pub fn push_scored(&mut self, score: f64, name: &[u8]) {
        push_scored(self.new, score, name);
    }

    /// Ends with so many records.
    pub fn finish(self, count: u32) {
        self.new[..COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
    }
}
