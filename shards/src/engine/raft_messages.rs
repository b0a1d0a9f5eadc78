//! Raft messages as bytes.
//!
//! There are several such messages per log entry on every replica, and a general encoding of them
//! (a varint per field, with its key, and the length of everything in front of it) was an eighth of
//! what an unpipelined write cost the engine. So the fields that nearly every message consists of
//! are written as they are, each in eight bytes, and those that are zero are left out. A message
//! that has more than these goes through raft-rs' own protobuf encoding: snapshots, votes.
//!
//! | bytes | what |
//! |--|--|
//! | 1 | the type, with [`REJECTION`] if it is one; or [`PROTOBUF`], and that encoding behind it |
//! | 1 | which of the following there are, a bit for each |
//! | 8 each | to, from, term, log term, index, commit index, hint of a rejection |
//! | 1 and more | length of the context, and its bytes |
//! | each entry | type (1), term (8), length of the data (4), data; its place tells its index |
//!
//! In appends and heartbeats the hint tells what followers keep (`replica/retention.rs`). Answers
//! carry arrears and delays in fields that raft-rs leaves unused (`arrears.rs`, `giving_way.rs`).
//!
//! What must not be added here: a second pass over a message, an allocation per field. Bytes that
//! are no message are `None`, never a panic, and nothing is reserved by a length that was not
//! checked against the bytes that are there.

use bytes::Bytes;
use prost_011::Message as _;
use raft::eraftpb::{Entry, EntryType, Message};

use crate::raft_log::SPARE_SHARE;

/// The first byte of a message in raft-rs' own encoding.
const PROTOBUF: u8 = u8::MAX;
/// Set in the first byte of a rejection.
const REJECTION: u8 = 0x40;
/// Types that fit beside it.
const TYPES: i32 = REJECTION as i32;
/// Fields of eight bytes.
const FIELDS: usize = 7;
/// The bit of the context, behind those of the fields.
const CONTEXT: u8 = 1 << FIELDS;
/// The two bytes that are always there, all fields, and the length of a context.
const HEAD_BYTES_MAX: usize = 2 + 8 * FIELDS + 1;
/// What an entry has in front of its data.
const ENTRY_HEAD_BYTES: usize = 13;

fn fields(message: &Message) -> [u64; FIELDS] {
    let Message { to, from, term, log_term, index, commit, reject_hint, .. } = *message;
    [to, from, term, log_term, index, commit, reject_hint]
}

/// Whether a message has nothing but what the encoding has a place for.
fn is_plain(message: &Message) -> bool {
    let has_place = |(entry, index): (&Entry, u64)| {
        entry.index == index
            && (0..=i32::from(u8::MAX)).contains(&entry.entry_type)
            && !entry.sync_log
            && entry.context.is_empty()
            && u32::try_from(entry.data.len()).is_ok()
    };
    (0..TYPES).contains(&message.msg_type)
        && message.snapshot.is_none()
        && message.context.len() <= usize::from(u8::MAX)
        && message.request_snapshot == 0
        && message.deprecated_priority == 0
        && message.commit_term == 0
        && message.priority == 0
        && message.entries.iter().zip(indices_after(message.index)).all(has_place)
}

/// The indices of the entries behind one.
fn indices_after(index: u64) -> impl Iterator<Item = u64> {
    (1..).map(move |place| index.wrapping_add(place))
}

/// Appends the encoding of `message` to `out`.
pub fn encode_raft(message: &Message, out: &mut Vec<u8>) {
    if !is_plain(message) {
        out.push(PROTOBUF);
        // Encoding into a vector only fails for lack of capacity, and a vector grows.
        let encoded = message.encode(out);
        assert!(encoded.is_ok(), "a Raft message did not encode into a vector");
        return;
    }
    encode_head(message, message.entries.iter().map(|entry| entry.data.len()).sum(), out);
    for entry in &message.entries {
        encode_entry_head(entry, entry.data.len(), out);
        out.extend_from_slice(&entry.data);
    }
}

/// Appends the encoding of a message of appended entries to `out`. `data` is that of its entries,
/// which have none themselves; the bytes of the last are left out if the caller adds them.
pub fn encode_append(message: &Message, data: &[Bytes], without_last: bool, out: &mut Vec<u8>) {
    assert!(is_plain(message) && data.len() == message.entries.len(), "not a log's entries");
    let copied = &data[..data.len().saturating_sub(usize::from(without_last))];
    encode_head(message, copied.iter().map(Bytes::len).sum(), out);
    for (place, (entry, data)) in message.entries.iter().zip(data).enumerate() {
        encode_entry_head(entry, data.len(), out);
        out.extend_from_slice(copied.get(place).map_or(&[], |data| data));
    }
}

/// Appends what is in front of the entries, and makes room for them with so many bytes of data.
fn encode_head(message: &Message, data_bytes: usize, out: &mut Vec<u8>) {
    // A vector that grows while much is copied to it would have to copy all of it again.
    let entries_bytes = message.entries.len() * ENTRY_HEAD_BYTES + data_bytes;
    out.reserve(HEAD_BYTES_MAX + message.context.len() + entries_bytes);
    let mut head = [0; HEAD_BYTES_MAX];
    head[0] = message.msg_type as u8 | if message.reject { REJECTION } else { 0 };
    let mut length = 2;
    for (place, field) in fields(message).into_iter().enumerate() {
        // Written in any case, and written over if it is zero: cheaper than to decide.
        head[length..length + 8].copy_from_slice(&field.to_le_bytes());
        let is_there = u8::from(field != 0);
        head[1] |= is_there << place;
        length += 8 * usize::from(is_there);
    }
    if !message.context.is_empty() {
        head[1] |= CONTEXT;
        head[length] = message.context.len() as u8;
        length += 1;
    }
    out.extend_from_slice(&head[..length]);
    out.extend_from_slice(&message.context);
}

fn encode_entry_head(entry: &Entry, data_len: usize, out: &mut Vec<u8>) {
    let mut head = [entry.entry_type as u8; ENTRY_HEAD_BYTES];
    head[1..9].copy_from_slice(&entry.term.to_le_bytes());
    head[9..].copy_from_slice(&(data_len as u32).to_le_bytes());
    out.extend_from_slice(&head);
}

/// A message in the encoding of this module, with its context and entries where they came.
#[derive(Clone, Copy, Debug)]
pub struct Plain<'a> {
    /// The number of a `MessageType`, or of none.
    pub msg_type: i32,
    pub reject: bool,
    pub to: u64,
    pub from: u64,
    pub term: u64,
    pub log_term: u64,
    pub index: u64,
    pub commit: u64,
    pub reject_hint: u64,
    context: &'a [u8],
    /// Not looked at yet.
    entries: &'a [u8],
}

/// An entry of such a message.
#[derive(Clone, Copy, Debug)]
pub struct PlainEntry<'a> {
    /// The number of an `EntryType`, or of none.
    pub entry_type: i32,
    pub term: u64,
    pub data: &'a [u8],
}

impl<'a> PlainEntry<'a> {
    /// The first entry of `bytes`, and what is behind it.
    #[inline]
    fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&entry_type, behind) = bytes.split_first()?;
        let (term, behind) = behind.split_first_chunk()?;
        let (length, behind) = behind.split_first_chunk()?;
        let (data, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let (entry_type, term) = (i32::from(entry_type), u64::from_le_bytes(*term));
        Some((PlainEntry { entry_type, term, data }, behind))
    }

    /// A copy for raft-rs, to stand at `index`.
    #[inline]
    pub fn to_entry(self, index: u64) -> Entry {
        let PlainEntry { entry_type, term, data } = self;
        Entry { entry_type, term, index, data: data.to_vec(), ..Entry::default() }
    }
}

impl<'a> Plain<'a> {
    /// Reads what is in front of the entries. `None` for a message in raft-rs' own encoding, too.
    #[inline]
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (&[first, given], mut rest) = bytes.split_first_chunk()?;
        if first == PROTOBUF {
            return None;
        }
        let mut fields = [0; FIELDS];
        for (place, field) in fields.iter_mut().enumerate() {
            if given >> place & 1 == 1 {
                let value;
                (value, rest) = rest.split_first_chunk()?;
                *field = u64::from_le_bytes(*value);
            }
        }
        let (context, entries) = match given & CONTEXT {
            0 => (&[][..], rest),
            _ => {
                let (&length, behind) = rest.split_first()?;
                behind.split_at_checked(usize::from(length))?
            }
        };
        let [to, from, term, log_term, index, commit, reject_hint] = fields;
        let (msg_type, reject) = (i32::from(first & !REJECTION), first & REJECTION != 0);
        Some(Plain {
            msg_type,
            reject,
            to,
            from,
            term,
            log_term,
            index,
            commit,
            reject_hint,
            context,
            entries,
        })
    }

    /// Whether it is no rejection, and has neither a context nor entries.
    pub fn is_bare(&self) -> bool {
        !self.reject && self.context.is_empty() && self.entries.is_empty()
    }

    /// Whether anything follows the context.
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// The entry, if there is exactly one and it is whole.
    #[inline]
    pub fn only_entry(&self) -> Option<PlainEntry<'a>> {
        let (entry, behind) = PlainEntry::split(self.entries)?;
        behind.is_empty().then_some(entry)
    }

    /// See [`decode_append`].
    fn to_message(self, holder: Option<&Bytes>) -> Option<(Message, Bytes)> {
        let (entries, last_data) = decode_entries(self.index, self.entries, holder)?;
        let message = Message {
            msg_type: self.msg_type,
            reject: self.reject,
            entries,
            to: self.to,
            from: self.from,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            reject_hint: self.reject_hint,
            context: self.context.to_vec(),
            ..Message::default()
        };
        Some((message, last_data))
    }
}

/// Decodes a message.
pub fn decode_raft(bytes: &[u8]) -> Option<Message> {
    decode_append(bytes, None).map(|(message, _)| message)
}

/// Decodes a message that lies in `holder`, if that may be kept. If there is little more in it than
/// the data of the last entry, that is not copied: it is returned apart, and the entry has none.
pub fn decode_append(bytes: &[u8], holder: Option<&Bytes>) -> Option<(Message, Bytes)> {
    match bytes.split_first()? {
        (&PROTOBUF, rest) => Message::decode(rest).ok().map(|message| (message, Bytes::new())),
        _ => Plain::read(bytes)?.to_message(holder),
    }
}

/// The entries that follow `index`, and the last one's data if it was not copied.
fn decode_entries(
    index: u64,
    mut rest: &[u8],
    holder: Option<&Bytes>,
) -> Option<(Vec<Entry>, Bytes)> {
    let mut entries = Vec::new();
    let mut last_data = Bytes::new();
    let mut indices = indices_after(index);
    while !rest.is_empty() {
        let mut entry;
        (entry, rest) = PlainEntry::split(rest)?;
        if entries.is_empty() {
            // Nearly all messages have one, and a vector's own choice would be room for four.
            entries.reserve_exact(1);
        }
        if let Some(holder) = holder
            && rest.is_empty()
            && entry.entry_type == EntryType::EntryNormal as i32
            && holder.len() - entry.data.len() <= entry.data.len() / SPARE_SHARE
        {
            last_data = holder.slice_ref(std::mem::take(&mut entry.data));
        }
        entries.push(entry.to_entry(indices.next()?));
    }
    Some((entries, last_data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Numbers of every length, and often zero.
    fn number() -> impl Strategy<Value = u64> {
        (0..=64_u32, any::<u64>()).prop_map(|(bits, any)| any.checked_shr(64 - bits).unwrap_or(0))
    }

    /// Mostly what a field is in nearly every message.
    fn rare() -> impl Strategy<Value = u64> {
        prop_oneof![9 => Just(0), 1 => number()]
    }

    fn entry() -> impl Strategy<Value = Entry> {
        let context = prop_oneof![9 => Just(Vec::new()), 1 => vec(any::<u8>(), 1..4)];
        (0..3_i32, number(), rare(), vec(any::<u8>(), 0..300), rare(), context).prop_map(
            |(entry_type, term, index, data, sync_log, context)| Entry {
                entry_type,
                term,
                index,
                data,
                context,
                sync_log: sync_log > 1 << 60,
            },
        )
    }

    /// Messages of all kinds: most of them plain, with entries that follow their index.
    fn message() -> impl Strategy<Value = Message> {
        let context = prop_oneof![4 => vec(any::<u8>(), 0..40), 1 => vec(any::<u8>(), 250..260)];
        let entries = vec(entry(), 0..5);
        (0..19_i32, vec(number(), 7), vec(rare(), 5), entries, context, any::<bool>()).prop_map(
            |(msg_type, numbers, rare, mut entries, context, reject)| {
                for (entry, index) in entries.iter_mut().zip(indices_after(numbers[4])) {
                    entry.index = entry.index.wrapping_add(index);
                }
                Message {
                    msg_type,
                    to: numbers[0],
                    from: numbers[1],
                    term: numbers[2],
                    log_term: numbers[3],
                    index: numbers[4],
                    entries,
                    commit: numbers[5],
                    reject_hint: numbers[6],
                    reject,
                    commit_term: rare[0],
                    request_snapshot: rare[1],
                    deprecated_priority: rare[2],
                    priority: rare[3] as i64,
                    snapshot: (rare[4] > 0).then(|| raft::eraftpb::Snapshot {
                        data: context.clone(),
                        ..Default::default()
                    }),
                    context,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn a_message_is_read_as_it_was_written(message in message()) {
            let mut bytes = vec![7];
            encode_raft(&message, &mut bytes);
            prop_assert_eq!(decode_raft(&bytes[1..]), Some(message));
        }

        #[test]
        fn a_message_is_the_same_whether_its_data_is_within_it_or_apart(mut message in message()) {
            prop_assume!(is_plain(&message));
            let mut whole = Vec::new();
            encode_raft(&message, &mut whole);
            let take = |entry: &mut Entry| std::mem::take(&mut entry.data).into();
            let data: Vec<Bytes> = message.entries.iter_mut().map(take).collect();
            let mut apart = Vec::new();
            encode_append(&message, &data, true, &mut apart);
            apart.extend_from_slice(data.last().map_or(&[], |last| last));
            prop_assert_eq!(&apart, &whole);
            apart.clear();
            encode_append(&message, &data, false, &mut apart);
            prop_assert_eq!(&apart, &whole);
        }

        #[test]
        fn damaged_bytes_are_refused_or_read_as_another_message(
            message in message(),
            place in any::<prop::sample::Index>(),
            bit in 0..8_u32,
            cut in any::<prop::sample::Index>(),
        ) {
            let mut bytes = Vec::new();
            encode_raft(&message, &mut bytes);
            let _ = decode_raft(&bytes[..cut.index(bytes.len())]);
            let place = place.index(bytes.len());
            bytes[place] ^= 1 << bit;
            // In protobuf a flag may have any number that is not zero.
            if let Some(read) = decode_raft(&bytes).filter(|_| is_plain(&message)) {
                prop_assert_ne!(read, message);
            }
        }
    }

    #[test]
    fn what_nearly_every_message_has_needs_no_protobuf() {
        let entry = Entry { index: 8, term: 3, data: vec![1; 100], ..Entry::default() };
        let append = Message {
            msg_type: 3,
            to: u64::MAX,
            from: 1 << 60,
            term: 3,
            log_term: 3,
            index: 7,
            commit: 7,
            entries: vec![entry],
            ..Message::default()
        };
        let mut bytes = Vec::new();
        encode_raft(&append, &mut bytes);
        assert_eq!(bytes.len(), 2 + 6 * 8 + ENTRY_HEAD_BYTES + 100);
        // A length beyond what is there is no reason to reserve anything.
        let length_at = bytes.len() - 100 - 4;
        bytes[length_at..length_at + 4].fill(0xff);
        assert_eq!(decode_raft(&bytes), None);
        assert_eq!(decode_raft(&[]), None);
    }

    #[test]
    fn data_that_is_nearly_all_there_is_stays_where_it_came() {
        let entry = |index, length| Entry { index, data: vec![1; length], ..Entry::default() };
        let change = Entry { entry_type: EntryType::EntryConfChange as i32, ..entry(1, 900) };
        for (entries, is_kept) in [
            (vec![entry(1, 900)], true),
            (vec![entry(1, 10), entry(2, 900)], true),
            (vec![entry(1, 900), entry(2, 10)], false),
            (vec![entry(1, 200), entry(2, 900)], false),
            (vec![change], false),
            (vec![], false),
        ] {
            let sent = Message { msg_type: 3, entries, ..Message::default() };
            let mut holder = Vec::new();
            encode_raft(&sent, &mut holder);
            let holder = Bytes::from(holder);
            let (mut read, last_data) = decode_append(&holder, Some(&holder)).expect("a message");
            assert_eq!(!last_data.is_empty(), is_kept);
            if is_kept {
                assert!(holder.as_ptr_range().contains(&last_data.as_ptr()), "it was copied");
                let last = read.entries.last_mut().expect("an entry");
                assert_eq!(std::mem::replace(&mut last.data, last_data.into()), []);
            }
            assert_eq!(read, sent);
        }
    }
}
