//! What a command came to: the status with its class, and the buffer that carries replies out.
//!
//! A reply is a fixed header plus a range of a shared byte buffer, so that a turn's replies cost
//! no allocation each; only a long value has a buffer of its own. The class of a status is the
//! promise of DESIGN §1.4: *done* is the outcome of a command that ran, *not done* means it did not
//! run and never will, *unknown* means it may or may not have run, now or later.

use crate::command::LONG_BYTES_MIN;
use crate::headroom::HeadroomBuffer;
use crate::ids::{Millis, Version};

/// What the connection layer gives with a request and gets back with its reply. The engine only
/// carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token {
    /// The connection.
    pub connection: u32,
    /// The request on that connection.
    pub sequence: u32,
    /// The part of a request that was split over several keys or shards.
    pub part: u32,
}

/// How sure an outcome is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// The command ran; the status says what it came to.
    Done,
    /// The command did not run and never will.
    NotDone,
    /// The command may have run, or may still run.
    Unknown,
}

macro_rules! statuses {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $class:ident, $text:literal;)*) => {
        /// The outcome of a command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Status {
            $($(#[$doc])* $name = $code,)*
        }

        impl Status {
            /// Every status, in the order of their codes.
            pub const ALL: &'static [Status] = &[$(Status::$name),*];

            /// How sure this outcome is.
            pub fn class(self) -> Class {
                match self { $(Status::$name => Class::$class,)* }
            }

            /// A short English sentence for people, without a full stop.
            pub fn text(self) -> &'static str {
                match self { $(Status::$name => $text,)* }
            }

            /// The status with this code, which travels between nodes.
            pub fn from_code(code: u8) -> Option<Status> {
                match code { $($code => Some(Status::$name),)* _ => None }
            }
        }
    };
}

statuses! {
    /// It ran and did what was asked.
    Ok = 0, Done, "ok";
    /// There is no such key.
    NotFound = 1, Done, "no such key";
    /// A condition asked for the key's absence, and it exists.
    Exists = 2, Done, "the key exists";
    /// A condition named a version (or a deadline order) that does not hold.
    ConditionFailed = 3, Done, "the condition does not hold";
    /// The value is not the number the command needs.
    NotANumber = 4, Done, "the value is not an integer";
    /// The result does not fit into the number, or into an answer.
    Overflow = 5, Done, "the result would overflow";
    /// The entry would exceed the limit of a value, or of the whole shard.
    TooLarge = 6, Done, "the value is too large";
    /// An argument makes no sense, for instance a deadline beyond the end of time.
    Invalid = 7, Done, "an argument is invalid";
    /// The value of the key is of another kind than the command is for.
    WrongKind = 8, Done, "the value is of another kind";

    /// The shard had no leader for as long as the request was allowed to wait.
    NoLeader = 64, NotDone, "the shard has no leader";
    /// A bounded queue was full.
    Overloaded = 65, NotDone, "overloaded";
    /// Another leader's entry was applied in the place of the command's.
    Superseded = 66, NotDone, "leadership changed before the command was replicated";
    /// The node is shutting down, or its shard moved away.
    ShuttingDown = 67, NotDone, "the node is shutting down";
    /// The replica asked does not lead. Between cores and nodes only: the origin retries.
    NotLeader = 68, NotDone, "not the leader of this shard";
    /// A read could not be confirmed by a majority in time. Reads have no effect.
    ReadTimeout = 69, NotDone, "a majority did not confirm the read in time";
    /// Of a value that came in parts not all are there: it can be sent anew.
    Incomplete = 70, NotDone, "parts of the value were lost on the way";

    /// The deadline passed while the command was on its way through the log.
    DeadlinePassed = 128, Unknown, "the deadline passed before the outcome was known";
    /// The link to the leader broke after the command was sent.
    LinkLost = 129, Unknown, "the link to the leader broke before it answered";
    /// A snapshot replaced the log at the place where the command was.
    CoveredBySnapshot = 130, Unknown, "a snapshot covered the outcome";
    /// The replica stopped, and with it what it knew of the command.
    ReplicaStopped = 131, Unknown, "the replica stopped before the outcome was known";
    /// The answers to the commands of a transaction, of a turn or on a link are too long together.
    /// They have run.
    AnswersTooLong = 132, Unknown, "the command ran, and the answers are too long together";
}

/// The outcome of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Whose reply it is.
    pub token: Token,
    /// What came of it.
    pub status: Status,
    /// The client flags of the value, for what returns a value.
    pub flags: u32,
    /// The version of the entry after the command; zero where there is none.
    pub version: Version,
    /// A number: the counter for increments (two's complement), the value's length in bytes for
    /// `Inspect` and `Extend`, what its action says for a collection, the count of keys for
    /// `KeyCount`, the next cursor for `Scan`.
    pub number: u64,
    /// Time left until the entry expires; `None` for an entry without deadline.
    pub expires_in: Option<Millis>,
    /// The deadline of the entry in shard time; `None` for an entry without deadline.
    pub expires_at: Option<Millis>,
    /// Where the value stands in [`Replies`]; `None` where no value is returned.
    pub value: Option<Place>,
}

/// Where the value of a reply stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Between these two in what the replies share.
    Shared {
        /// Where it begins.
        start: u32,
        /// Where it has ended.
        end: u32,
    },
    /// In this one of the buffers that hold one value each.
    Own(u32),
}

impl Reply {
    /// A reply that says only what became of the command.
    pub fn bare(token: Token, status: Status) -> Self {
        Reply {
            token,
            status,
            flags: 0,
            version: Version(0),
            number: 0,
            expires_in: None,
            expires_at: None,
            value: None,
        }
    }
}

/// Replies of a turn: headers, and their values. A long one has a buffer of its own, which can
/// become output as it is.
#[derive(Debug, Default)]
pub struct Replies {
    /// The headers, in the order in which the outcomes became known until they are put in another.
    pub headers: Vec<Reply>,
    bytes: Vec<u8>,
    long: Vec<HeadroomBuffer>,
    /// Memory for the next long values.
    spare: Vec<Vec<u8>>,
}

/// Replies are put in order where their values have more bytes than this on average.
const ORDERED_BYTES_MIN: usize = 1 << 10;
/// Buffers that are kept for long values.
const SPARE_BUFFERS_MAX: usize = 2;
/// Room before a long value for what a protocol says there: a header with a key of usual length.
const ROOM_BYTES: usize = 512;
/// Room behind it.
const ROOM_BEHIND_BYTES: usize = 16;

impl Replies {
    /// Adds a reply with a value.
    pub fn push(&mut self, reply: Reply, value: Option<&[u8]>) {
        // Each case pushes by itself: a place that they shared would be written in small pieces and
        // read in large ones, for which a processor waits longer than all of this takes.
        match value {
            None => self.headers.push(Reply { value: None, ..reply }),
            Some(value) if value.len() < LONG_BYTES_MIN => {
                let start = self.bytes.len() as u32;
                self.bytes.extend_from_slice(value);
                let end = self.bytes.len() as u32;
                self.headers.push(Reply { value: Some(Place::Shared { start, end }), ..reply });
            }
            Some(value) => {
                let place = self.push_long(value);
                self.headers.push(Reply { value: Some(place), ..reply });
            }
        }
    }

    #[cold]
    fn push_long(&mut self, value: &[u8]) -> Place {
        let needed = ROOM_BYTES + value.len() + ROOM_BEHIND_BYTES;
        // A client may be slow to take it, and nobody counts what a larger buffer holds besides.
        let fits = |buffer: &Vec<u8>| (needed..=2 * needed).contains(&buffer.capacity());
        let buffer = self.spare.pop().filter(fits);
        let mut buffer = buffer.unwrap_or_else(|| Vec::with_capacity(needed));
        buffer.clear();
        buffer.resize(ROOM_BYTES, 0);
        buffer.extend_from_slice(value);
        self.long.push(HeadroomBuffer::new(buffer, ROOM_BYTES));
        Place::Own(self.long.len() as u32 - 1)
    }

    /// The value of `reply`, which must be one of these headers.
    pub fn value(&self, reply: &Reply) -> Option<&[u8]> {
        reply.value.map(|place| match place {
            Place::Shared { start, end } => &self.bytes[start as usize..end as usize],
            Place::Own(number) => &self.long[number as usize][..],
        })
    }

    /// Takes out the value of `reply`, which must be one of these headers, if it is long.
    pub fn take_long(&mut self, reply: &Reply) -> Option<HeadroomBuffer> {
        match reply.value {
            Some(Place::Own(number)) => Some(std::mem::take(&mut self.long[number as usize])),
            _ => None,
        }
    }

    /// Bytes of the values that are not long.
    pub fn short_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Puts the replies of each connection in the order of its requests, if they have kilobytes on
    /// average. They are found shard by shard, and one that comes before its turn is copied once
    /// more, which takes longer than sorting then. Those to one request keep their order.
    #[inline]
    pub fn order_if_long(&mut self) {
        if self.bytes.len() > ORDERED_BYTES_MIN * self.headers.len() {
            self.headers.sort_by_key(|reply| (reply.token.connection, reply.token.sequence));
        }
    }

    /// Whether there is use for another buffer for long values.
    pub fn wants_buffer(&self) -> bool {
        self.spare.len() < SPARE_BUFFERS_MAX
    }

    /// Takes memory for a long value: what is touched for the first time costs more than what is
    /// copied to it.
    pub fn lend_buffer(&mut self, buffer: Vec<u8>) {
        self.spare.push(buffer);
    }

    /// Forgets all replies and keeps the memory, but for that of long values.
    pub fn clear(&mut self) {
        self.headers.clear();
        self.bytes.clear();
        self.long.clear();
    }

    /// Gives memory back that short values do not need, but for so many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.bytes.shrink_to(bytes);
    }

    /// Whether there is no reply.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_with_kilobytes_are_put_in_order_and_the_parts_of_one_stay_as_they_came() {
        let came = [(2, 1, 0), (1, 8, 1), (2, 0, 0), (1, 8, 0), (1, 7, 0)];
        let ordered = [(1, 7, 0), (1, 8, 1), (1, 8, 0), (2, 0, 0), (2, 1, 0)];
        for (length, expected) in [(ORDERED_BYTES_MIN, came), (ORDERED_BYTES_MIN + 1, ordered)] {
            let mut replies = Replies::default();
            for (connection, sequence, part) in came {
                let reply = Reply::bare(Token { connection, sequence, part }, Status::Ok);
                replies.push(reply, Some(&vec![sequence as u8; length]));
            }
            replies.order_if_long();
            for (reply, (connection, sequence, part)) in replies.headers.iter().zip(expected) {
                assert_eq!(reply.token, Token { connection, sequence, part });
                assert_eq!(replies.value(reply), Some(&vec![sequence as u8; length][..]));
            }
        }
    }

    #[test]
    fn only_a_long_value_can_be_taken_out() {
        let (short, long) = (vec![1; LONG_BYTES_MIN - 1], vec![2; LONG_BYTES_MIN]);
        let mut replies = Replies::default();
        replies.lend_buffer(vec![9; 2 * LONG_BYTES_MIN]);
        for value in [&short, &long, &short] {
            replies.push(Reply::bare(Token::default(), Status::Ok), Some(value));
        }
        let headers = replies.headers.clone();
        for (reply, value) in headers.iter().zip([&short, &long, &short]) {
            assert_eq!(replies.value(reply), Some(&value[..]));
        }
        assert!(replies.take_long(&headers[0]).is_none());
        let mut value = replies.take_long(&headers[1]).expect("a long value");
        assert!(value.put_before(&[3; 300]), "no room for a header with a key");
        assert!(value[300..] == long);
    }
}
