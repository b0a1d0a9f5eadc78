//! What answers about collections look like in RESP. Some of RESP3's types say more than arrays do.

use proto::resp::{Version, encode};
use shards::collections::{Elements, Kind, score_and_name};
use shards::reply::{Reply, Status};

use crate::commands::errors;
use crate::commands::geography::PlaceForm;
use crate::commands::geography::search::FoundForm;
use crate::commands::glob::Pattern;
use crate::commands::streams::StreamForm;
use crate::commands::taking::TakenForm;

const NO_ROOM: &str = "ERR the collection would need more memory than its shard has";
const ANSWER_TOO_LONG: &str =
    "ERR an answer has up to 4 MiB: ask for less, or use HSCAN, SSCAN or ZSCAN";

/// What an answer looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `OK`.
    Ok,
    /// The number.
    Number,
    /// The first element, or nil.
    One,
    /// An array of the elements.
    Array,
    /// The same, but nil for an absent key.
    ArrayOrNil,
    /// A set of the elements.
    Set,
    /// A map of fields and values.
    Map,
    /// The first element of each pair.
    Names,
    /// The second.
    Values,
    /// An array of pairs, which are arrays in RESP3.
    Pairs,
    /// 1 if the first element is there, or 0.
    IsThere,
    /// The same for each element.
    AreThere,
    /// The length of the first element, or 0; where that was left out, the second one has it.
    Length,
    /// The place of a member, or nil.
    Place,
    /// The same with its score, or nil.
    PlaceAndScore,
    /// The place in the first element, or nil.
    FirstPlace,
    /// The places in the elements.
    Places,
    /// `OK`, if there was a place for it.
    Placed,
    /// The score in the first element, or nil.
    Score,
    /// The same for each element.
    Scores,
    /// The first member, without its score, or nil.
    Member,
    /// All members without their scores.
    Members,
    /// Members and scores in turn.
    MembersAndScores,
    /// Members with scores: pairs, which are arrays in RESP3.
    Scored,
    /// The next cursor, and those elements that match the pattern held for the reply.
    Scanned(Kind),
    /// What a stream says.
    Stream(StreamForm),
    /// Places that members stand for.
    Geographic(PlaceForm),
    /// The members in an area.
    Found(FoundForm),
    /// The key that is held for the reply, and what was taken from it.
    Taken(TakenForm),
}

impl Form {
    /// Appends the reply. The elements are in `value`.
    pub fn render(
        self,
        reply: &Reply,
        value: Option<&[u8]>,
        held: &[u8],
        version: Version,
        out: &mut Vec<u8>,
    ) {
        if let Form::Stream(form) = self {
            return form.render(reply, value, held, version, out);
        }
        let elements = Elements::of(value.unwrap_or_default());
        match (self, reply.status) {
            (Form::Found(form), status) => form.render(status, elements, version, out),
            (Form::Taken(form), Status::Ok) => form.render(held, elements, version, out),
            (Form::Placed | Form::Ok, Status::Ok) => encode::ok(out),
            (Form::Number, Status::Ok | Status::NotFound) => {
                encode::integer(out, reply.number as i64);
            }
            (Form::Number, Status::NotANumber) => {
                encode::error(out, b"ERR hash value is not an integer")
            }
            (_, Status::TooLarge) => encode::error(out, NO_ROOM.as_bytes()),
            (form, Status::Overflow) if form != Form::Number => {
                encode::error(out, ANSWER_TOO_LONG.as_bytes());
            }
            (Form::Placed, Status::Invalid) => encode::error(out, b"ERR index out of range"),
            (Form::Placed, Status::NotFound) => encode::error(out, b"ERR no such key"),
            (Form::Place | Form::Score, Status::NotFound | Status::ConditionFailed)
                if value.is_none() =>
            {
                encode::nil(out, version);
            }
            (Form::Place, Status::Ok) => encode::integer(out, reply.number as i64),
            (Form::ArrayOrNil | Form::PlaceAndScore | Form::Taken(_), Status::NotFound) => {
                encode::nil_array(out, version);
            }
            (Form::PlaceAndScore, Status::Ok) => {
                encode::array(out, 2);
                encode::integer(out, reply.number as i64);
                score({ elements }.next().flatten(), version, out);
            }
            (Form::One, Status::NotANumber) => encode::error(out, b"ERR hash value is not a float"),
            (Form::Score, Status::NotANumber) => {
                encode::error(out, b"ERR resulting score is not a number (NaN)");
            }
            (Form::Scanned(kind), Status::Ok | Status::NotFound) => {
                scanned(kind, reply.number, elements, held, out);
            }
            (_, Status::Ok | Status::NotFound) => self.show(elements, version, out),
            (_, status) => encode::error(out, errors::of_status(status).as_bytes()),
        }
    }

    /// Appends these elements as they look like.
    pub fn show(self, elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
        let count = elements.count();
        let first = { elements }.next().flatten();
        match self {
            Form::One => bulk_or_nil(first, version, out),
            Form::Member => {
                bulk_or_nil(first.map(|element| score_and_name(element).1), version, out);
            }
            Form::Array | Form::ArrayOrNil => {
                encode::array(out, count);
                elements.for_each(|element| bulk_or_nil(element, version, out));
            }
            Form::Set => {
                encode::set(out, version, count);
                elements.flatten().for_each(|element| encode::bulk(out, element));
            }
            Form::Map => {
                encode::map(out, version, count / 2);
                elements.flatten().for_each(|element| encode::bulk(out, element));
            }
            Form::Names | Form::Values => {
                encode::array(out, count / 2);
                let skipped = usize::from(self == Form::Values);
                let wanted = elements.flatten().skip(skipped).step_by(2);
                wanted.for_each(|element| encode::bulk(out, element));
            }
            Form::Pairs => {
                pairs(count / 2, version, out);
                for (place, element) in elements.flatten().enumerate() {
                    if place % 2 == 0 && version == Version::Resp3 {
                        encode::array(out, 2);
                    }
                    encode::bulk(out, element);
                }
            }
            Form::IsThere => encode::integer(out, i64::from(first.is_some())),
            Form::AreThere => {
                encode::array(out, count);
                elements.for_each(|one| encode::integer(out, i64::from(one.is_some())));
            }
            Form::Length => {
                let told = { elements }.nth(1).flatten().map(number);
                encode::integer(out, told.unwrap_or(first.map_or(0, <[u8]>::len) as i64));
            }
            Form::Score => score(first, version, out),
            Form::Scores => {
                encode::array(out, count);
                elements.for_each(|element| score(element, version, out));
            }
            Form::Members => {
                encode::array(out, count);
                let names = elements.flatten().map(|element| score_and_name(element).1);
                names.for_each(|name| encode::bulk(out, name));
            }
            Form::MembersAndScores | Form::Scored => {
                let is_nested = self == Form::Scored && version == Version::Resp3;
                encode::array(out, if is_nested { count } else { 2 * count });
                for element in elements.flatten() {
                    if is_nested {
                        encode::array(out, 2);
                    }
                    encode::bulk(out, score_and_name(element).1);
                    score(Some(element), version, out);
                }
            }
            Form::Geographic(form) => form.show(elements, version, out),
            Form::FirstPlace => match first {
                Some(element) => encode::integer(out, number(element)),
                None => encode::nil(out, version),
            },
            Form::Places => {
                encode::array(out, count);
                elements.flatten().for_each(|element| encode::integer(out, number(element)));
            }
            Form::Ok
            | Form::Number
            | Form::Place
            | Form::PlaceAndScore
            | Form::Placed
            | Form::Scanned(_)
            | Form::Found(_)
            | Form::Taken(_)
            | Form::Stream(_) => encode::nil(out, version),
        }
    }
}

fn bulk_or_nil(element: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    match element {
        Some(element) => encode::bulk(out, element),
        None => encode::nil(out, version),
    }
}

/// A place or a length as an element has it.
fn number(element: &[u8]) -> i64 {
    element.try_into().map_or(0, i64::from_le_bytes)
}

/// The header of an array of so many pairs.
fn pairs(count: usize, version: Version, out: &mut Vec<u8>) {
    encode::array(out, if version == Version::Resp3 { count } else { 2 * count });
}

fn score(element: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    match element {
        Some(element) => encode::double(out, version, score_and_name(element).0),
        None => encode::nil(out, version),
    }
}

fn scanned(kind: Kind, cursor: u64, elements: Elements<'_>, pattern: &[u8], out: &mut Vec<u8>) {
    let (mut found, mut count, mut pattern) = (Vec::new(), 0, Pattern::new(pattern));
    let mut elements = elements.flatten();
    while let Some(element) = elements.next() {
        let (name, score) = match kind {
            Kind::SortedSet => {
                let (score, name) = score_and_name(element);
                (name, Some(score))
            }
            _ => (element, None),
        };
        let value = if kind == Kind::Hash { elements.next() } else { None };
        if !pattern.matches(name) {
            continue;
        }
        encode::bulk(&mut found, name);
        count += 1;
        if let Some(value) = value {
            encode::bulk(&mut found, value);
            count += 1;
        }
        if let Some(score) = score {
            // Even RESP3 has text here.
            encode::double(&mut found, Version::Resp2, score);
            count += 1;
        }
    }
    encode::array(out, 2);
    encode::bulk(out, cursor.to_string().as_bytes());
    encode::array(out, count);
    out.append(&mut found);
}
