//! What is asked of a collection, and how the log carries it.
//!
//! One form serves all of it: an action, a kind, options, two numbers and elements. The encoding is
//! a byte for each of the first three, the numbers as varints with their sign in the lowest bit,
//! and the elements. Codes are persistent and never reused.

use super::packed::{Elements, push_varint, take_varint};
use super::segmented::MEMBER_SEGMENTS_BYTES;
use super::{Kind, StreamId};

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
        /// What to do with a collection. *Number* is that of the reply.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Action {
            $($(#[$doc])* $name = $code,)*
        }

        impl Action {
            #[cfg(test)]
            pub(crate) const ALL: &'static [Action] = &[$(Action::$name),*];

            fn from_code(code: u8) -> Option<Action> {
                match code { $($code => Some(Action::$name),)* _ => None }
            }
        }
    };
}

actions! {
    /// Reads: the number of elements.
    Length = 1,
    /// Reads all elements.
    All = 2,
    /// Reads what belongs to each of the names given, in their order, or that it is absent: the
    /// values of fields, the scores of members, nothing for members of a set.
    Find = 3,
    /// Reads the elements from one place to another, both given as numbers, of which negative ones
    /// count from the end. Of a sorted set see [`Bound`](super::Bound) for other ranges.
    Range = 4,
    /// Reads how many members lie in a range.
    Count = 5,
    /// Reads the place of a member as the number, and its score; `NotFound` if it is none.
    Rank = 6,
    /// Reads members left to chance: as many as the first number says, each once; or as many as its
    /// amount if it is negative. The second number decides which.
    Pick = 7,
    /// Reads the places of elements that are equal to the one given, as eight bytes each. The first
    /// number says with which of them to begin, from the back if it is negative; the second how
    /// many are wanted, or all if it is zero. A second element has how many to look at at most, as
    /// eight bytes.
    Search = 8,
    /// Reads some fields or members: about as many as the second number says, from the place on
    /// that the first one is, and zero is the beginning. Number: where the next ones begin, or zero
    /// at the end. What is there all the time is read once, whatever changes meanwhile.
    Page = 9,
    /// Reads the entries of a stream behind the id given: as many as the first number says, or
    /// fewer where these would be long, and all if it is zero.
    After = 10,
    /// Reads about a stream: its last id, the highest that was removed, how many entries were ever
    /// added, how many there are, and how many groups; and its first and its last entry.
    Describe = 11,
    /// Reads about the groups of a stream, for each: name, consumers, pending entries, last id that
    /// was delivered, how many entries up to there, and how many behind it, if that is known.
    Groups = 12,
    /// Reads about the consumers of the group given, for each: name, pending entries, and
    /// milliseconds since it last asked. `NotFound` if there is no such group.
    Consumers = 13,
    /// Reads what is pending in the group given: how many entries, the first and the last id, and
    /// for each consumer its name and how many it has. `NotFound` if there is no such group.
    Pending = 14,
    /// Reads entries that are pending in the group given, between two ids, as many as the first
    /// number says, for the consumer given behind these if there is one, that were delivered the
    /// second number of milliseconds ago or earlier. For each: id, consumer, milliseconds since it
    /// was delivered, and how often. `NotFound` if there is no such group.
    PendingEntries = 15,
    /// Reads whether the group given has not been delivered all: an element if so. `NotFound` if
    /// there is no such group.
    Unread = 16,
    /// Reads the members of a sorted set that an [`AreaSearch`](super::places::AreaSearch) finds,
    /// each with its distance in front. Number: [how much work](super::places::search_bytes) that
    /// was. `ConditionFailed` if the center is a member that is not there, `Overflow` if there is
    /// too much to look at.
    Around = 17,

    /// Adds fields with values, or members. Number: how many are new.
    Put = 64,
    /// Removes fields or members, and of a list the elements that are equal to the one given: so
    /// many from the front, or from the back if the number is negative, or all if it is zero.
    /// Number: how many are gone.
    Remove = 65,
    /// Adds the first number to a field. Number: the sum. `NotANumber`, `Overflow`.
    Increment = 66,
    /// Adds a floating-point number, its eight bytes behind the field. The answer is the sum as
    /// text. `NotANumber`.
    IncrementFloat = 67,
    /// Adds elements at the back, or one by one at the front. Number: the length.
    Push = 68,
    /// Removes and answers with so many elements from the back or the front, or the members with
    /// the highest or lowest scores, or members left to chance, by which the second number
    /// decides.
    Pop = 69,
    /// Replaces the element at a place. `Invalid` if there is none.
    Replace = 70,
    /// Adds an element before or behind the first that is equal to the one given. Number: the
    /// length; -1 if there is none.
    Insert = 71,
    /// Removes all elements that [`Range`](Self::Range) would not read.
    Trim = 72,
    /// Removes the members in a range. Number: how many.
    RemoveRange = 73,
    /// Takes an element from the front or the back of a list, or the member given out of a set, for
    /// the collection of [`Receive`](Self::Receive), which has to follow. The answer is the
    /// element. `NotFound` if there is none. Only in transactions.
    Move = 74,
    /// Gets what [`Move`](Self::Move) has taken, a list at the front or the back.
    Receive = 75,
    /// Adds an entry to a stream. The first element is its id, of which the last eight bytes or all
    /// may be missing, to be chosen; the second a [`Trimming`](super::Trimming), or empty; then
    /// fields and values follow. The answer is the id. `ConditionFailed` if that is not higher than
    /// the last one, `Overflow` if there is no higher one.
    Append = 76,
    /// Sets the last id of a stream, and, unless they are empty, how many entries were ever added,
    /// and the highest id that was removed. `ConditionFailed` if there are later entries, and
    /// `Invalid` if there are more.
    SetLast = 77,
    /// Adds a group to a stream, to which everything behind an id is new: the last one, if it is
    /// empty. A third element may say how many entries there were up to there. `Exists`.
    AddGroup = 78,
    /// The same for a group that there is. `NotFound`.
    SetGroup = 79,
    /// Removes a group. Number: 1 if there was one.
    RemoveGroup = 80,
    /// Adds a consumer to a group. Number: 1 if it is new. `NotFound` if there is no such group.
    AddConsumer = 81,
    /// Removes a consumer of a group, and what is pending for it. Number: how much that was.
    /// `NotFound` if there is no such group.
    RemoveConsumer = 82,
    /// Delivers new entries to a consumer of a group, or, if a third element has an id, those again
    /// that are pending for it behind that. The first number says how many at most; zero is no
    /// limit, though there may be fewer than there are. `NotFound` if there is no such group.
    Deliver = 83,
    /// Ends that the entries with these ids are pending in a group. Number: how many were.
    Acknowledge = 84,
    /// Makes entries that are pending in a group those of another consumer, if they were delivered
    /// the first number of milliseconds ago or earlier. Elements: group, consumer, a
    /// [`Delivery`](super::Delivery), and ids. `NotFound` if there is no such group.
    Claim = 85,
    /// The same for the first entries from an id on, as many as the second number says. The answer
    /// begins with the id to go on from, or the lowest at the end, and how many entries follow; the
    /// ids behind these are of entries that are gone, and are not pending any more.
    ClaimNext = 86,
}

impl Action {
    /// For `Put`: fields that are there stay as they are, and so do scores.
    pub const ONLY_NEW: u8 = 1;
    /// For `Put`, `Push` and `Append`: nothing is added that is not there.
    pub const ONLY_EXISTING: u8 = 2;
    /// For `Put`: scores that are there only rise.
    pub const ONLY_HIGHER: u8 = 4;
    /// For `Put`: scores that are there only fall.
    pub const ONLY_LOWER: u8 = 8;
    /// For `Put`: the number is that of scores that have changed as well.
    pub const COUNT_CHANGED: u8 = 16;
    /// For `Put`: the score is added to the one there is. The answer is the sum;
    /// `ConditionFailed` if the other options forbid it.
    pub const ADD_SCORE: u8 = 32;
    /// For `Push`, `Pop`: at the front, or the lowest scores. For `Insert`: before.
    pub const FRONT: u8 = 1;
    /// For ranges and ranks: from the highest score to the lowest.
    pub const REVERSE: u8 = 4;
    /// For `All`, `Pick` and `Find` of a hash: its values are not wanted. A long one answers with
    /// empty elements in their places, and ends `Find` with one more: their length together, as
    /// eight bytes. A packed one, and any of an earlier version, answers as without it.
    pub const WITHOUT_VALUES: u8 = 1;
    /// For `Deliver`: nothing becomes pending.
    pub const WITHOUT_PENDING: u8 = 1;
    /// For `Claim` and `ClaimNext`: the answer has ids only, and this is no delivery. For
    /// `Describe`: it ends behind the first two, but for that of an earlier version.
    pub const ONLY_IDS: u8 = 1;
    /// For `Claim`: also entries that are not pending.
    pub const FORCE: u8 = 2;

    /// For what writes: the collection may be as large as the shard allows, and not only as a value
    /// may be. Logs that were written before there were such collections do not say so.
    pub const MAY_BE_LONG: u8 = 128;

    /// Whether it changes nothing.
    #[inline]
    pub fn is_read(self) -> bool {
        (self as u8) < Action::Put as u8
    }
}

/// An action with what it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call<'a> {
    /// What to do.
    pub action: Action,
    /// With which kind of collection.
    pub kind: Kind,
    /// The options that the action has.
    pub options: u8,
    /// What the action says.
    pub numbers: [i64; 2],
    /// Names, values, elements: what the action says.
    pub elements: Elements<'a>,
}

impl<'a> Call<'a> {
    /// A call without options, numbers and elements.
    pub fn new(kind: Kind, action: Action) -> Self {
        Call { action, kind, options: 0, numbers: [0; 2], elements: Elements::default() }
    }

    /// Whether it has this option.
    #[inline]
    pub fn has(&self, option: u8) -> bool {
        self.options & option != 0
    }

    /// Whether it asks a hash, and does not want its values.
    pub(super) fn hides_values(&self) -> bool {
        self.kind == Kind::Hash && self.has(Action::WITHOUT_VALUES)
    }

    /// The first element, or an empty one where there is none.
    pub(super) fn first(&self) -> &'a [u8] {
        { self.elements }.next_present()
    }

    /// Whether an encoded call is an [`Action::Move`].
    pub(crate) fn is_movement(encoded: &[u8]) -> bool {
        encoded.first() == Some(&(Action::Move as u8))
    }

    /// Whether an encoded call is an [`Action::Around`].
    #[inline]
    pub(crate) fn searches_area(encoded: &[u8]) -> bool {
        encoded.first() == Some(&(Action::Around as u8))
    }

    /// Whether an encoded call looks for elements of a list, or for what is pending in a stream, to
    /// which nothing leads: it may take the longer the more there is.
    pub fn passes_by_all(encoded: &[u8]) -> bool {
        let &[action, kind, ..] = encoded else { return false };
        let kind = Kind::ALL.get(usize::from(kind)).copied();
        match kind.zip(Action::from_code(action)) {
            // Only this one's elements say which it is.
            Some((Kind::Stream, Action::Deliver)) => {
                Call::decode(encoded).is_some_and(|call| call.is_search())
            }
            Some((kind, action)) => Call::new(kind, action).is_search(),
            None => false,
        }
    }

    /// The same for one that is decoded. Replicas refuse transactions by this, so it goes by the
    /// worst case, and not by the tallies of a stream, which differ between them.
    pub(crate) fn is_search(&self) -> bool {
        match (self.kind, self.action) {
            (Kind::List, Action::Search | Action::Insert | Action::Remove) => true,
            (Kind::Stream, Action::Groups | Action::Consumers | Action::Pending) => true,
            (Kind::Stream, Action::PendingEntries | Action::ClaimNext) => true,
            (Kind::Stream, Action::RemoveGroup | Action::RemoveConsumer) => true,
            (Kind::Stream, Action::Deliver) => self.delivers_again(),
            _ => false,
        }
    }

    /// How many fields or members an encoded call changes, as far as it tells. Elements of lists
    /// and streams do not count, as they are in one place together.
    pub fn scattered_elements(encoded: &[u8]) -> usize {
        /// Most ranges that are removed have next to nothing, and some have thousands.
        const RANGE_MEMBERS: usize = 96;
        let Some(call) = Call::decode(encoded) else { return 0 };
        match (call.kind, call.action) {
            (Kind::List | Kind::Stream, _) => 0,
            (_, Action::RemoveRange) => RANGE_MEMBERS,
            (_, Action::Pop) => call.numbers[0].clamp(0, i32::MAX.into()) as usize,
            (Kind::Hash, Action::Put) => call.elements.count() / 2,
            (Kind::Hash | Kind::Set | Kind::SortedSet, _) => call.elements.count(),
        }
    }

    /// About how many bytes of a long collection an encoded call writes anew where a copy shares
    /// them; `usize::MAX` where the call does not tell.
    pub(crate) fn rewritten_bytes(encoded: &[u8]) -> usize {
        let Some(call) = Call::decode(encoded) else { return 0 };
        if call.action == Action::RemoveRange || call.is_search() {
            return usize::MAX;
        }
        let elements = Call::scattered_elements(encoded).max(call.elements.count());
        (1 + elements) * MEMBER_SEGMENTS_BYTES
    }

    /// Whether a [`Deliver`](Action::Deliver) is about what is pending.
    pub(crate) fn delivers_again(&self) -> bool {
        { self.elements }.nth(2).flatten().and_then(StreamId::from_bytes).is_some()
    }

    /// Whether an encoded call that writes is answered with elements, however long those are.
    pub fn takes_elements(encoded: &[u8]) -> bool {
        use Action::{Claim, ClaimNext, Deliver, Move, Pop};
        let action = encoded.first().copied().and_then(Action::from_code);
        matches!(action, Some(Pop | Move | Deliver | Claim | ClaimNext))
    }

    /// Whether an encoded call that reads may be answered with any number of elements.
    pub(crate) fn reads_many(encoded: &[u8]) -> bool {
        use Action::{After, All, Page, Pick, Range};
        let action = encoded.first().copied().and_then(Action::from_code);
        matches!(action, Some(All | Range | Pick | Page | After))
    }

    /// Whether it may note a thousand entries of a stream.
    pub fn is_laborious(encoded: &[u8]) -> bool {
        matches!(encoded, [action, kind, ..] if *kind == Kind::Stream as u8
            && [Action::Deliver as u8, Action::Claim as u8].contains(action))
    }

    /// Appends the encoding. More elements may follow it. What writes gets the option
    /// [`Action::MAY_BE_LONG`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        let options = if self.action.is_read() { 0 } else { Action::MAY_BE_LONG };
        out.extend_from_slice(&[self.action as u8, self.kind as u8, self.options | options]);
        for number in self.numbers {
            push_varint(out, (number << 1 ^ number >> 63) as u64);
        }
        out.extend_from_slice(self.elements.bytes());
    }

    /// Decodes a call; `None` if the bytes are none.
    pub fn decode(bytes: &'a [u8]) -> Option<Call<'a>> {
        let (&[action, kind, options], mut rest) = bytes.split_first_chunk()?;
        let mut numbers = [0; 2];
        for number in &mut numbers {
            let value = take_varint(&mut rest)?;
            *number = (value >> 1) as i64 ^ -((value & 1) as i64);
        }
        let elements = Elements::of(rest);
        let call = Call {
            action: Action::from_code(action)?,
            kind: Kind::ALL.get(usize::from(kind)).copied()?,
            options,
            numbers,
            elements,
        };
        elements.are_whole().then_some(call)
    }
}
