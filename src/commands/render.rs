//! How the engine's outcomes are put into RESP.

use proto::resp::{Version, encode};
use shards::collections::{Elements, Kind};
use shards::ids::Millis;
use shards::reply::{Reply, Status};
use shards::store::accounted_bytes;
use shards::transaction::answers;

use crate::commands::collections::Form;
use crate::commands::errors;
use crate::commands::several_keys::Summary;
use crate::commands::streams::StreamForm;

/// What a reply looks like where the command succeeds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// `OK`.
    #[default]
    Ok,
    /// `OK`, or nil where a condition did not hold.
    OkOrNil,
    /// The value, or nil where there is none.
    Value,
    /// The value, or nil where there is none or it is a collection.
    StringOrNil,
    /// The value, which is a number with decimals.
    Float,
    /// The number; 0 for an absent key.
    Number,
    /// The same for the length of a string.
    Length,
    /// The same for what a sketch says.
    Sketched,
    /// An array of the integers in the elements, with nil for absent ones.
    Integers,
    /// What comes of a question about a collection, or a change of one.
    Collected(Form),
    /// What comes of moving an element of a collection: the answer to a transaction.
    Moved(Form),
    /// What comes of doing the same with several keys of a slot: the answer to a transaction, too.
    Together(Summary),
    /// 1, or 0 where a condition did not hold or the key is absent.
    OneOrZero,
    /// The same, but that an absent key is an error.
    Renamed,
    /// What the key, which is held, counts for in bytes, or nil.
    Memory,
    /// The name of the value's type.
    Type,
    /// Time to live in seconds, rounded; -1 without deadline, -2 without key.
    SecondsLeft,
    /// Time to live in milliseconds; -1 without deadline, -2 without key.
    MillisLeft,
    /// The deadline in seconds since the Unix epoch; -1 and -2 as above.
    DeadlineSeconds,
    /// The deadline in milliseconds since the Unix epoch; -1 and -2 as above.
    DeadlineMillis,
    /// What the value says, which is in RESP already.
    Rendered,
}

/// The name that TYPE has for a value.
pub fn type_name(kind: Option<Kind>) -> &'static str {
    kind.map_or("string", Kind::name)
}

fn integers(elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    encode::array(out, elements.count());
    for element in elements {
        match element.and_then(<[u8]>::first_chunk) {
            Some(integer) => encode::integer(out, i64::from_le_bytes(*integer)),
            None => encode::nil(out, version),
        }
    }
}

/// What a reply needs to know of its request.
#[derive(Clone, Copy, Debug, Default)]
pub struct RespReply {
    /// What it looks like.
    pub shape: Shape,
    /// The protocol version when the request came.
    pub version: Version,
    /// Whether the client wants no reply at all.
    pub is_silent: bool,
}

impl RespReply {
    /// Appends the reply. `held` is what its request left for it.
    #[inline(always)]
    pub fn render(&self, reply: &Reply, value: Option<&[u8]>, held: &[u8], out: &mut Vec<u8>) {
        // Most replies of a cache are one of these two, for which a call costs more than they do.
        let is_plain =
            reply.status == Status::Ok && !self.is_silent && Kind::of_flags(reply.flags).is_none();
        match (self.shape, value) {
            (Shape::Ok, _) if is_plain => encode::ok(out),
            (Shape::Value, Some(value)) if is_plain => encode::bulk(out, value),
            _ => self.render_any(reply, value, held, out),
        }
    }

    #[inline(never)]
    fn render_any(&self, reply: &Reply, value: Option<&[u8]>, held: &[u8], out: &mut Vec<u8>) {
        use Status::{ConditionFailed, Exists, NotFound, Ok};
        if self.is_silent {
            return;
        }
        let time = |time: Option<Millis>, unit: u64, rounding: u64| match (reply.status, time) {
            (NotFound, _) => -2,
            (_, None) => -1,
            (_, Some(time)) => {
                i64::try_from(time.0.saturating_add(rounding) / unit).unwrap_or(i64::MAX)
            }
        };
        let left = reply.expires_in;
        let deadline = reply.expires_at;
        let kind = Kind::of_flags(reply.flags);
        match (self.shape, reply.status) {
            (Shape::Collected(form), _) => form.render(reply, value, held, self.version, out),
            (Shape::Moved(form), Ok) => {
                let moved = answers(value.unwrap_or_default(), reply.token).next();
                match moved {
                    Some((reply, value)) => form.render(&reply, value, held, self.version, out),
                    None => encode::error(out, errors::of_status(Status::Invalid).as_bytes()),
                }
            }
            (Shape::Together(summary), Ok) => summary.render(*self, value.unwrap_or_default(), out),
            (Shape::StringOrNil, Ok) if kind.is_some() => encode::nil(out, self.version),
            (Shape::Value | Shape::Length, Ok) if kind.is_some() => {
                encode::error(out, errors::WRONG_KIND.as_bytes());
            }
            (Shape::Ok | Shape::OkOrNil, Ok) => encode::ok(out),
            (Shape::OkOrNil, Exists | NotFound | ConditionFailed) => encode::nil(out, self.version),
            (Shape::Value | Shape::StringOrNil, Ok | Exists | NotFound | ConditionFailed) => {
                match value {
                    Some(value) => encode::bulk(out, value),
                    None => encode::nil(out, self.version),
                }
            }
            (Shape::Float, Ok) => encode::bulk(out, value.unwrap_or_default()),
            (Shape::Float, Status::NotANumber) => {
                encode::error(out, errors::NOT_A_FLOAT.as_bytes());
            }
            (Shape::Number | Shape::Length | Shape::Sketched, Ok) => {
                encode::integer(out, reply.number as i64)
            }
            (Shape::Sketched, Status::NotANumber) => {
                encode::error(out, errors::NO_SKETCH.as_bytes())
            }
            (Shape::Integers, Ok) => {
                integers(Elements::of(value.unwrap_or_default()), self.version, out)
            }
            (Shape::Number | Shape::Length, NotFound) => encode::integer(out, 0),
            (Shape::Renamed, Exists) => encode::integer(out, 0),
            (Shape::OneOrZero | Shape::Renamed, Ok) => encode::integer(out, 1),
            (Shape::OneOrZero, Exists | NotFound | ConditionFailed) => encode::integer(out, 0),
            (Shape::Memory, Ok) => {
                let has = (reply.expires_at.is_some(), reply.flags != 0);
                let bytes = accounted_bytes(held.len(), reply.number as usize, has.0, has.1);
                encode::integer(out, bytes as i64);
            }
            (Shape::Memory, NotFound) => encode::nil(out, self.version),
            (Shape::Type, Ok) => encode::simple(out, type_name(kind)),
            (Shape::Type, NotFound) => encode::simple(out, "none"),
            (Shape::SecondsLeft, Ok | NotFound) => encode::integer(out, time(left, 1_000, 500)),
            (Shape::MillisLeft, Ok | NotFound) => encode::integer(out, time(left, 1, 0)),
            (Shape::DeadlineSeconds, Ok | NotFound) => {
                encode::integer(out, time(deadline, 1_000, 500));
            }
            (Shape::DeadlineMillis, Ok | NotFound) => encode::integer(out, time(deadline, 1, 0)),
            (Shape::Rendered, Ok) => out.extend_from_slice(value.unwrap_or_default()),
            (_, status) => encode::error(out, errors::of_status(status).as_bytes()),
        }
    }

    /// Whether it is the reply to a search of an area.
    pub fn is_of_search(self) -> bool {
        matches!(self.shape, Shape::Collected(Form::Found(_)))
    }

    /// Whether what is held for it is a pattern, which the names of an answer have to match.
    pub fn holds_pattern(self) -> bool {
        matches!(self.shape, Shape::Collected(Form::Scanned(_)))
    }

    /// Whether it is the reply to a read that may pass by a whole list or stream. Its number is the
    /// length of that.
    pub fn passes_by_all(self) -> bool {
        use StreamForm::{Consumers, Groups, Pending, PendingEntries};
        matches!(
            self.shape,
            Shape::Collected(
                Form::FirstPlace
                    | Form::Places
                    | Form::Stream(Groups | Consumers | Pending | PendingEntries)
            )
        )
    }

    /// Appends what stands before a value of `length` bytes that follows.
    pub fn render_value_start(self, length: usize, out: &mut Vec<u8>) {
        encode::bulk_start(out, length);
    }

    /// Appends what stands behind such a value.
    pub fn render_value_end(self, out: &mut Vec<u8>) {
        encode::bulk_end(out);
    }

    /// Appends the header of an array of replies.
    pub fn render_array_header(self, length: usize, out: &mut Vec<u8>) {
        if !self.is_silent {
            encode::array(out, length);
        }
    }

    /// Appends the error for a read of many keys whose values are too much together.
    pub fn render_too_much(self, out: &mut Vec<u8>) {
        if !self.is_silent {
            encode::error(out, errors::TOO_MUCH.as_bytes());
        }
    }

    /// Appends the error for a write of which only parts were carried out.
    pub fn render_partly_done(self, out: &mut Vec<u8>) {
        if !self.is_silent {
            encode::error(out, errors::PARTLY_DONE.as_bytes());
        }
    }
}
