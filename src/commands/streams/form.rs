//! What answers about streams look like in RESP.

use proto::resp::{Version, encode};
use shards::collections::{Elements, StreamId};
use shards::reply::{Reply, Status};

use super::push_id;
use super::reading::render_one;
use crate::commands::errors;

const TOO_SMALL: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";
const EXHAUSTED: &str =
    "ERR The stream has exhausted the last possible ID, unable to add more items";
const NO_ROOM: &str = "ERR the stream would need more memory than its shard has";
const ANSWER_TOO_LONG: &str = "ERR an answer has up to 4 MiB: ask for less with COUNT";
const NO_KEY_FOR_GROUP: &str = "ERR The XGROUP subcommand requires the key to exist. Note that \
     for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.";

/// What an answer looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamForm {
    /// The id of a new entry, or nil if there is no stream.
    Added,
    /// Entries.
    Entries,
    /// Nil, or an empty array for an absent key: no entries were wanted.
    NoEntries,
    /// `OK` to XSETID.
    LastSet,
    /// What XREAD says of one stream: nil if there is nothing.
    Read,
    /// Nil: what comes from now on is nothing yet.
    Nothing,
    /// What XREADGROUP delivers of one stream: nil if there is nothing.
    Delivered,
    /// What it delivers again, if only that there is nothing.
    DeliveredAgain,
    /// What XINFO STREAM says.
    Description,
    /// What XINFO GROUPS says.
    Groups,
    /// What XINFO CONSUMERS says.
    Consumers,
    /// `OK` to XGROUP.
    GroupSet,
    /// The number that XGROUP answers with.
    GroupNumber,
    /// What XPENDING says without an interval.
    Pending,
    /// What it says with one.
    PendingEntries,
    /// The entries that XCLAIM has claimed.
    Claimed,
    /// Their ids.
    ClaimedIds,
    /// What XAUTOCLAIM has claimed.
    ClaimedNext,
    /// The same, with ids only.
    ClaimedNextIds,
}

impl StreamForm {
    /// Appends the reply. `held` has the names that an error needs.
    pub fn render(
        self,
        reply: &Reply,
        value: Option<&[u8]>,
        held: &[u8],
        version: Version,
        out: &mut Vec<u8>,
    ) {
        let elements = Elements::of(value.unwrap_or_default());
        match (self, reply.status) {
            (StreamForm::Nothing, Status::Ok | Status::NotFound) => {
                encode::nil_array(out, version);
            }
            (StreamForm::Read, Status::NotFound) => encode::nil_array(out, version),
            (StreamForm::Read | StreamForm::Delivered | StreamForm::DeliveredAgain, Status::Ok) => {
                let key = Elements::of(held).next().flatten().unwrap_or_default();
                let is_told = self == StreamForm::DeliveredAgain;
                render_one(key, elements, is_told, version, out);
            }
            (_, Status::Ok) => self.show(elements, reply.number as i64, version, out),
            (StreamForm::Added, Status::NotFound) => encode::nil(out, version),
            (StreamForm::Entries | StreamForm::NoEntries, Status::NotFound) => {
                encode::array(out, 0);
            }
            (StreamForm::LastSet | StreamForm::Description | StreamForm::Groups, _)
                if reply.status == Status::NotFound =>
            {
                encode::error(out, b"ERR no such key");
            }
            (_, Status::NotFound) => encode::error(out, self.missing(reply, held).as_bytes()),
            (StreamForm::GroupSet, Status::Exists) => {
                encode::error(out, b"BUSYGROUP Consumer Group name already exists");
            }
            (StreamForm::Added, Status::ConditionFailed) => {
                encode::error(out, TOO_SMALL.as_bytes());
            }
            (StreamForm::Added, Status::Overflow) => encode::error(out, EXHAUSTED.as_bytes()),
            (_, Status::Overflow) => encode::error(out, ANSWER_TOO_LONG.as_bytes()),
            (StreamForm::LastSet, Status::ConditionFailed) => encode::error(
                out,
                b"ERR The ID specified in XSETID is smaller than the target stream top item",
            ),
            (StreamForm::LastSet, Status::Invalid) => encode::error(
                out,
                b"ERR The entries_added specified in XSETID is smaller than the target stream \
                  length",
            ),
            (_, Status::TooLarge) => encode::error(out, NO_ROOM.as_bytes()),
            (_, status) => encode::error(out, errors::of_status(status).as_bytes()),
        }
    }

    /// Says what is not there: the key, or the group.
    fn missing(self, reply: &Reply, held: &[u8]) -> String {
        let mut names = Elements::of(held).flatten().map(String::from_utf8_lossy);
        let (key, group) = (names.next().unwrap_or_default(), names.next().unwrap_or_default());
        // Only an entry has a version.
        let is_key_missing = reply.version.0 == 0;
        match self {
            StreamForm::GroupSet | StreamForm::GroupNumber if is_key_missing => {
                NO_KEY_FOR_GROUP.to_owned()
            }
            StreamForm::Consumers if is_key_missing => "ERR no such key".to_owned(),
            StreamForm::GroupSet | StreamForm::GroupNumber | StreamForm::Consumers => {
                format!("NOGROUP No such consumer group '{group}' for key name '{key}'")
            }
            StreamForm::Delivered | StreamForm::DeliveredAgain => no_group_to_read(&key, &group),
            _ => format!("NOGROUP No such key '{key}' or consumer group '{group}'"),
        }
    }

    fn show(self, elements: Elements<'_>, number: i64, version: Version, out: &mut Vec<u8>) {
        let first = { elements }.next().flatten();
        match self {
            StreamForm::Added => id(first, out),
            StreamForm::Entries | StreamForm::Claimed => entries(elements, version, out),
            StreamForm::NoEntries
            | StreamForm::Read
            | StreamForm::Nothing
            | StreamForm::Delivered
            | StreamForm::DeliveredAgain => encode::nil_array(out, version),
            StreamForm::LastSet | StreamForm::GroupSet => encode::ok(out),
            StreamForm::GroupNumber => encode::integer(out, number),
            StreamForm::Description => description(elements, version, out),
            StreamForm::Groups => groups(elements, version, out),
            StreamForm::Consumers => consumers(elements, version, out),
            StreamForm::Pending => pending(elements, version, out),
            StreamForm::PendingEntries => pending_entries(elements, out),
            StreamForm::ClaimedIds => {
                encode::array(out, elements.count());
                elements.for_each(|element| id(element, out));
            }
            StreamForm::ClaimedNext => claimed_next(elements, true, version, out),
            StreamForm::ClaimedNextIds => claimed_next(elements, false, version, out),
        }
    }
}

/// What XREADGROUP says where a group is not there.
pub(super) fn no_group_to_read(key: &str, group: &str) -> String {
    format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    )
}

fn id(element: Option<&[u8]>, out: &mut Vec<u8>) {
    push_id(out, element.and_then(StreamId::from_bytes).unwrap_or_default());
}

fn number(element: Option<&[u8]>) -> i64 {
    element.and_then(|bytes| bytes.try_into().ok()).map_or(0, i64::from_le_bytes)
}

/// An id with its fields and values, of which there are none where the entry is gone.
fn entry(name: Option<&[u8]>, fields: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    encode::array(out, 2);
    id(name, out);
    let Some(fields) = fields.map(Elements::of) else { return encode::nil_array(out, version) };
    encode::array(out, fields.count());
    fields.flatten().for_each(|field| encode::bulk(out, field));
}

/// An array of entries.
pub(super) fn entries(mut elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    encode::array(out, elements.count() / 2);
    while let Some(name) = elements.next() {
        entry(name, elements.next().flatten(), version, out);
    }
}

fn description(mut elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    let mut next = || elements.next().flatten();
    let (last, removed) = (next(), next());
    let [added, length, groups] = [(); 3].map(|()| number(next()));
    let entries = [(next(), next()), (next(), next())];
    // What is known of Redis' own structures has a number, since clients expect one.
    let keys = i64::from(length > 0);
    encode::map(out, version, 10);
    let mut field = |name: &str, write: &mut dyn FnMut(&mut Vec<u8>)| {
        encode::bulk(out, name.as_bytes());
        write(out);
    };
    field("length", &mut |out| encode::integer(out, length));
    field("radix-tree-keys", &mut |out| encode::integer(out, keys));
    field("radix-tree-nodes", &mut |out| encode::integer(out, keys + 1));
    field("last-generated-id", &mut |out| id(last, out));
    field("max-deleted-entry-id", &mut |out| id(removed, out));
    field("entries-added", &mut |out| encode::integer(out, added));
    field("recorded-first-entry-id", &mut |out| id(entries[0].0, out));
    field("groups", &mut |out| encode::integer(out, groups));
    for (name, (first, fields)) in ["first-entry", "last-entry"].into_iter().zip(entries) {
        field(name, &mut |out| match first {
            Some(_) => entry(first, fields, version, out),
            None => encode::nil(out, version),
        });
    }
}

fn number_or_nil(element: Option<&[u8]>, version: Version, out: &mut Vec<u8>) {
    match element {
        Some(_) => encode::integer(out, number(element)),
        None => encode::nil(out, version),
    }
}

fn groups(mut elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    encode::array(out, elements.count() / 6);
    while let Some(name) = elements.next() {
        let mut next = || elements.next().flatten();
        encode::map(out, version, 6);
        encode::bulk(out, b"name");
        encode::bulk(out, name.unwrap_or_default());
        for field in ["consumers", "pending"] {
            encode::bulk(out, field.as_bytes());
            encode::integer(out, number(next()));
        }
        encode::bulk(out, b"last-delivered-id");
        id(next(), out);
        for field in ["entries-read", "lag"] {
            encode::bulk(out, field.as_bytes());
            number_or_nil(next(), version, out);
        }
    }
}

fn consumers(mut elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    encode::array(out, elements.count() / 3);
    while let Some(name) = elements.next() {
        encode::map(out, version, 4);
        encode::bulk(out, b"name");
        encode::bulk(out, name.unwrap_or_default());
        // To ask in vain is no write, so only one time is known.
        let [pending, idle] = [(); 2].map(|()| number(elements.next().flatten()));
        for (field, number) in [("pending", pending), ("idle", idle), ("inactive", idle)] {
            encode::bulk(out, field.as_bytes());
            encode::integer(out, number);
        }
    }
}

fn pending(mut elements: Elements<'_>, version: Version, out: &mut Vec<u8>) {
    let count = number(elements.next().flatten());
    let (first, last) = (elements.next().flatten(), elements.next().flatten());
    encode::array(out, 4);
    encode::integer(out, count);
    if count == 0 {
        encode::nil(out, version);
        encode::nil(out, version);
        return encode::nil_array(out, version);
    }
    id(first, out);
    id(last, out);
    encode::array(out, elements.count() / 2);
    while let Some(name) = elements.next() {
        encode::array(out, 2);
        encode::bulk(out, name.unwrap_or_default());
        encode::bulk(out, number(elements.next().flatten()).to_string().as_bytes());
    }
}

fn pending_entries(mut elements: Elements<'_>, out: &mut Vec<u8>) {
    encode::array(out, elements.count() / 4);
    while let Some(name) = elements.next() {
        encode::array(out, 4);
        id(name, out);
        encode::bulk(out, elements.next().flatten().unwrap_or_default());
        encode::integer(out, number(elements.next().flatten()));
        encode::integer(out, number(elements.next().flatten()));
    }
}

fn claimed_next(mut elements: Elements<'_>, has_fields: bool, version: Version, out: &mut Vec<u8>) {
    let next = elements.next().flatten();
    let count = usize::try_from(number(elements.next().flatten())).unwrap_or_default();
    encode::array(out, 3);
    id(next, out);
    encode::array(out, count);
    for _ in 0..count {
        let name = elements.next().flatten();
        match has_fields {
            true => entry(name, elements.next().flatten(), version, out),
            false => id(name, out),
        }
    }
    encode::array(out, elements.count());
    elements.for_each(|element| id(element, out));
}
