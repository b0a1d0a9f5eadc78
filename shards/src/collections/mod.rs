//! Hashes, lists, sets, sorted sets and streams: what the bytes of such a value mean.
//!
//! A short collection is the value of one key, packed into bytes one element behind the other, as
//! Redis packs small ones. So replication, eviction, deadlines, snapshots, digests and transactions
//! hold for it as for any value, and know nothing of it. An operation is a pure function from the
//! bytes there are and a [`Call`] to new ones ([`change`]) or to an answer ([`ask`]), and passes by
//! all of them.
//!
//! A long one lies in segments, each of which is packed like a short one: [`segmented`] says how.
//!
//! Which kind a value is stands in its flags: [`Kind::flags`].
//!
//! Invariants: the same bytes and the same call give the same bytes on every replica. There are no
//! empty collections: a key whose last element goes is gone. Bytes that are no collection are
//! taken for as much of one as they are, and never meet a panic.

mod call;
mod keyed;
mod list;
mod packed;
pub mod places;
mod segmented;
mod skim;
mod sorted_set;
mod stream;
#[cfg(test)]
mod tests;

pub use call::{Action, Call};
pub(crate) use keyed::float_sum;
pub use packed::{Elements, push_absent, push_element, push_scored};
pub use segmented::Heap;
pub(crate) use segmented::{
    DELIVERED_MAX, PACKED_BYTES_MAX, Progress, Relocation, Segment, Segmented,
};
pub use sorted_set::{Bound, score_and_name};
pub use stream::{DeliveredAt, Delivery, Kept, StreamId, Trimming};

use std::collections::BTreeMap;
use std::ops::Range;

use crate::random::SplitMix;
use crate::reply::Status;
use packed::{Packed, Record};

/// The flags of a hash; the other kinds have those that follow.
const HASH_FLAGS: u32 = 0xffff_fff0;

/// What a value is, if it is no string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Fields with values.
    Hash = 0,
    /// Elements in an order that clients give them.
    List = 1,
    /// Members, each once.
    Set = 2,
    /// Members, each once, in the order of their scores.
    SortedSet = 3,
    /// Entries in the order in which they were added, and groups of consumers that share them.
    Stream = 4,
}

impl Kind {
    pub(crate) const ALL: [Kind; 5] =
        [Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream];

    /// The flags that values of this kind have.
    pub fn flags(self) -> u32 {
        HASH_FLAGS + self as u32
    }

    /// The kind of a value with these flags; `None` for a string.
    #[inline]
    pub fn of_flags(flags: u32) -> Option<Kind> {
        let number = flags.checked_sub(HASH_FLAGS)?;
        Kind::ALL.get(number as usize).copied()
    }

    /// Its name, as TYPE has it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
        }
    }
}

/// Whether clients may not give these flags to a value: it would pass for a collection.
pub fn are_reserved(flags: u32) -> bool {
    flags >= HASH_FLAGS
}

/// What a change has made of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Becomes {
    /// It is as it was.
    Same,
    /// It is what was put together.
    New,
    /// It is empty, so there is none.
    Gone,
}

/// What a change came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// What [`Action`] says.
    pub number: i64,
    /// What became of the collection.
    pub becomes: Becomes,
}

impl Changed {
    fn nothing(number: i64) -> Self {
        Changed { number, becomes: Becomes::Same }
    }

    /// With `count` elements left in what was put together.
    fn left(number: i64, count: u32) -> Self {
        Changed { number, becomes: if count == 0 { Becomes::Gone } else { Becomes::New } }
    }
}

/// Elements of a packed collection, at most. Only those of older logs have that many: what is
/// longer than some kilobytes is put into segments now.
const ELEMENTS_MAX: u32 = 1 << 16;

/// Carries out a call that writes. `old` is the value that there is, if there is one. The new value
/// goes to `new`, which is cleared, and elements of the answer to `answer`.
///
/// # Errors
/// `NotFound`, `ConditionFailed`, `NotANumber`, `Overflow` and `Invalid`, as [`Action`] says, and
/// `TooLarge` if it would have more than [`ELEMENTS_MAX`] elements. Then nothing has changed.
pub fn change(
    call: &Call<'_>,
    old: Option<&[u8]>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let changed = carry_out(call, old, new, answer)?;
    let count = |value: &[u8]| Packed::of(value).count;
    let is_larger = || count(new) > ELEMENTS_MAX.max(count(old.unwrap_or_default()));
    match changed.becomes {
        Becomes::New if is_larger() => Err(Status::TooLarge),
        _ => Ok(changed),
    }
}

fn carry_out(
    call: &Call<'_>,
    old: Option<&[u8]>,
    new: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<Changed, Status> {
    let packed = Packed::of(old.unwrap_or_default());
    let is_absent = old.is_none();
    match (call.kind, call.action) {
        (Kind::Hash | Kind::Set, Action::Put) => Ok(keyed::put(call, packed, new)),
        (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Remove) => {
            Ok(keyed::remove(call, packed, new))
        }
        (Kind::Hash, Action::Increment) => keyed::increment(call, packed, new),
        (Kind::Hash, Action::IncrementFloat) => keyed::increment_float(call, packed, new, answer),
        (Kind::List, Action::Push) if is_absent && call.has(Action::ONLY_EXISTING) => {
            Ok(Changed::nothing(0))
        }
        (Kind::List, Action::Push) => Ok(list::push(call, packed, new)),
        (Kind::List, Action::Replace) if is_absent => Err(Status::NotFound),
        (Kind::List, Action::Replace) => list::replace(call, packed, new),
        (Kind::List, Action::Insert) if is_absent => Ok(Changed::nothing(0)),
        (Kind::List, Action::Insert) => Ok(list::insert(call, packed, new)),
        (Kind::List, Action::Remove) => Ok(list::remove(call, packed, new)),
        (Kind::List, Action::Trim) => Ok(list::trim(call, packed, new)),
        (Kind::SortedSet, Action::Put) => sorted_set::put(call, packed, new, answer),
        (Kind::SortedSet, Action::RemoveRange) => Ok(sorted_set::remove_range(call, packed, new)),
        // A stream is in segments from the beginning, so here is none.
        (Kind::Stream, Action::Trim | Action::Remove | Action::Acknowledge) => {
            Ok(Changed::nothing(0))
        }
        (Kind::Stream, _) => Err(Status::NotFound),
        (_, Action::Pop) if is_absent => Err(Status::NotFound),
        (Kind::List, Action::Pop) => Ok(list::pop(call, packed, new, answer)),
        (Kind::SortedSet, Action::Pop) => Ok(sorted_set::pop(call, packed, new, answer)),
        (Kind::Set, Action::Pop) => Ok(keyed::pop(call, packed, new, answer)),
        _ => Err(Status::Invalid),
    }
}

/// Where the elements of an answer are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// In the value, between these two.
    There(Range<usize>),
    /// In what was put together.
    Here,
}

/// Answers a call that reads with a number, as [`Action`] says, and elements. `value` is that of
/// the key, or empty where there is none.
///
/// # Errors
/// `NotFound`, `ConditionFailed` and `Invalid`, as [`Action`] says; `Overflow` if the same elements
/// are asked for so often that the answer would be too long.
pub fn ask(call: &Call<'_>, value: &[u8], answer: &mut Vec<u8>) -> Result<(i64, Found), Status> {
    let packed = Packed::of(value);
    let there = |body: Range<usize>| {
        let start = value.len() - packed.body.len();
        Found::There(start + body.start..start + body.end)
    };
    let count = i64::from(packed.count);
    match (call.kind, call.action) {
        (Kind::Stream, _) => Ok((0, Found::Here)),
        (_, Action::Length) => Ok((count, Found::Here)),
        (_, Action::All) => Ok((count, there(0..packed.body.len()))),
        (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Page) => {
            Ok((0, there(0..packed.body.len())))
        }
        (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Find) => {
            keyed::find(call, packed, answer)?;
            Ok((count, Found::Here))
        }
        (Kind::List, Action::Range) => Ok((count, there(list::range(call, packed)))),
        (Kind::SortedSet, Action::Range) => {
            let range = sorted_set::range(call, packed, answer);
            Ok((count, range.map_or(Found::Here, there)))
        }
        (Kind::SortedSet, Action::Count) => Ok((sorted_set::count(call, packed), Found::Here)),
        (Kind::SortedSet, Action::Around) if count == 0 => Ok((0, Found::Here)),
        (Kind::SortedSet, Action::Around) => {
            Ok((places::around(call, &packed, answer)?, Found::Here))
        }
        (Kind::SortedSet, Action::Rank) => {
            Ok((sorted_set::rank(call, packed, answer)?, Found::Here))
        }
        (Kind::List, Action::Search) => {
            list::search(call, packed, answer);
            Ok((count, Found::Here))
        }
        (Kind::Hash | Kind::Set | Kind::SortedSet, Action::Pick) => {
            pick(call, packed, answer)?;
            Ok((count, Found::Here))
        }
        _ => Err(Status::Invalid),
    }
}

/// Answers with members left to chance: so many different ones, or so many that may repeat.
fn pick(call: &Call<'_>, packed: Packed<'_>, answer: &mut Vec<u8>) -> Result<(), Status> {
    let records: Vec<_> = packed.records(call.kind).collect();
    let [count, seed] = call.numbers;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let mut push = |record: &Record<'_>| {
        if call.hides_values() {
            push_element(answer, record.name);
            push_element(answer, b"");
        } else {
            answer.extend_from_slice(&packed.body[record.range()]);
        }
        check_length(answer)
    };
    if records.is_empty() {
        return Ok(());
    }
    if count >= 0 {
        let chosen = chosen(records.len(), wanted, seed as u64);
        return chosen.into_iter().try_for_each(|place| push(&records[place]));
    }
    let mut random = SplitMix(seed as u64);
    (0..wanted).try_for_each(|_| push(&records[(random.next() % records.len() as u64) as usize]))
}

/// Bytes of an answer in which the client may have the same elements many times, at most. Others
/// are no longer than the value.
pub const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Bytes that were put together for the outcome of a read, also if they were given up as too many.
pub fn answer_bytes(status: Status, value: Option<&[u8]>) -> usize {
    if status == Status::Overflow { ANSWER_BYTES_MAX } else { value.map_or(0, <[u8]>::len) }
}

fn check_length(answer: &[u8]) -> Result<(), Status> {
    if answer.len() > ANSWER_BYTES_MAX { Err(Status::Overflow) } else { Ok(()) }
}

/// So many different places of `length`, left to chance, or all if there are no more.
fn chosen(length: usize, count: usize, seed: u64) -> Vec<usize> {
    let count = count.min(length);
    let mut random = SplitMix(seed);
    if count > length / 8 {
        let mut places: Vec<_> = (0..length).collect();
        for place in 0..count {
            let other = place + (random.next() % (length - place) as u64) as usize;
            places.swap(place, other);
        }
        places.truncate(count);
        return places;
    }
    // The same, where only those are noted that were changed.
    let mut changed = BTreeMap::new();
    let choose = |place: usize| {
        let other = place + (random.next() % (length - place) as u64) as usize;
        let here = changed.remove(&place).unwrap_or(place);
        if other == place { here } else { changed.insert(other, here).unwrap_or(other) }
    };
    (0..count).map(choose).collect()
}
