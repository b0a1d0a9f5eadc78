//! One outcome as it travels: between cores, and among the answers to a transaction.

use crate::ids::{Millis, Version};
use crate::reader::Reader;
use crate::reply::{Reply, Status, Token};
use crate::store::Outcome;

const HAS_DEADLINE: u8 = 1;
const HAS_VALUE: u8 = 2;
const HAS_DETAIL: u8 = 4;

/// What one of several commands came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyItem<'a> {
    /// Which of them.
    pub ordinal: u32,
    /// What came of it.
    pub status: Status,
    /// See [`crate::reply::Reply`].
    pub flags: u32,
    /// See [`crate::reply::Reply`].
    pub version: Version,
    /// See [`crate::reply::Reply`].
    pub number: u64,
    /// See [`crate::reply::Reply`].
    pub expires: Option<(Millis, Millis)>,
    /// See [`crate::reply::Reply`].
    pub value: Option<&'a [u8]>,
}

impl<'a> ReplyItem<'a> {
    /// The outcome of the command at `ordinal`.
    pub fn of(ordinal: u32, outcome: &Outcome<'a>) -> Self {
        ReplyItem {
            ordinal,
            status: outcome.status,
            flags: outcome.flags,
            version: outcome.version,
            number: outcome.number,
            expires: outcome.expires_in.zip(outcome.expires_at),
            value: outcome.value,
        }
    }

    /// An outcome without anything but its status.
    pub fn bare(ordinal: u32, status: Status) -> Self {
        ReplyItem {
            ordinal,
            status,
            flags: 0,
            version: Version(0),
            number: 0,
            expires: None,
            value: None,
        }
    }

    /// The reply to `token` that says so, without the value.
    pub fn to_reply(self, token: Token) -> Reply {
        Reply {
            flags: self.flags,
            version: self.version,
            number: self.number,
            expires_in: self.expires.map(|(left, _)| left),
            expires_at: self.expires.map(|(_, deadline)| deadline),
            ..Reply::bare(token, self.status)
        }
    }

    /// Appends the encoding.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let has_detail = self.flags != 0 || self.version.0 != 0 || self.number != 0;
        let presence = if self.expires.is_some() { HAS_DEADLINE } else { 0 }
            | if self.value.is_some() { HAS_VALUE } else { 0 }
            | if has_detail { HAS_DETAIL } else { 0 };
        out.extend_from_slice(&self.ordinal.to_le_bytes());
        out.extend_from_slice(&[self.status as u8, presence]);
        if has_detail {
            out.extend_from_slice(&self.flags.to_le_bytes());
            out.extend_from_slice(&self.version.0.to_le_bytes());
            out.extend_from_slice(&self.number.to_le_bytes());
        }
        if let Some((left, deadline)) = self.expires {
            out.extend_from_slice(&left.0.to_le_bytes());
            out.extend_from_slice(&deadline.0.to_le_bytes());
        }
        if let Some(value) = self.value {
            out.extend_from_slice(&(value.len() as u32).to_le_bytes());
            out.extend_from_slice(value);
        }
    }

    /// Reads one off the front; `None` where there is none.
    pub(crate) fn decode(reader: &mut Reader<'a>) -> Option<Self> {
        let ordinal = reader.u32()?;
        let status = Status::from_code(reader.u8()?)?;
        let presence = reader.u8()?;
        let mut item = ReplyItem::bare(ordinal, status);
        if presence & HAS_DETAIL != 0 {
            item.flags = reader.u32()?;
            item.version = Version(reader.u64()?);
            item.number = reader.u64()?;
        }
        if presence & HAS_DEADLINE != 0 {
            item.expires = Some((Millis(reader.u64()?), Millis(reader.u64()?)));
        }
        if presence & HAS_VALUE != 0 {
            let length = reader.u32()? as usize;
            // No limit but that of the frame: answers about collections are longer than a value.
            item.value = Some(reader.take(length)?);
        }
        Some(item)
    }
}
