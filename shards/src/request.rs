//! Requests on their way from the connections of a core to its engine.
//!
//! Those of a turn lie in one batch: a list of headers, and their commands one behind the other, so
//! that a request costs no allocation. A long write has a buffer of its own, which becomes the log
//! entry as it is: every copy of a megabyte keeps the core from everybody else for a tenth of a
//! millisecond. Who has received it in a buffer of its own can give that away instead of having the
//! value copied ([`RequestBatch::lend`]).

use std::ops::Range;

use crate::command::{Command, LONG_BYTES_MIN, Operation};
use crate::entry::{EntryBuilder, LongHead};
use crate::headroom::HeadroomBuffer;
use crate::ids::ShardId;
use crate::reply::Token;

/// Who may answer a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ReadFrom {
    /// The shard's leader.
    #[default]
    Leader,
    /// The replica on the node that takes the request, if there is one: as fresh as the leader's
    /// answer, for which that replica asks the leader how far it must have come.
    Replica,
    /// The same replica, as it is: the answer may be old, and answers of different replicas need
    /// not agree.
    Stale,
}

/// One request of a [`RequestBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// It is copied in halves. A processor waits long for a token that it has to read from both.
#[repr(C)]
pub struct Request {
    /// Whose reply it will be.
    pub token: Token,
    /// The shard that owns the key.
    pub shard: ShardId,
    /// Whether it only reads.
    pub is_read: bool,
    /// Whether the same connection has an unanswered request to this shard that this one must not
    /// overtake, and could: for a write, a read; for a read, a write or a read that is ordered.
    pub ordered: bool,
    /// Who may answer it, if it is a read.
    pub read_from: ReadFrom,
    place: Place,
}

impl Request {
    /// Whether it is a read that a replica on its node is asked for before the leader.
    #[inline]
    pub fn is_for_replica(&self) -> bool {
        self.is_read
            && self.read_from != ReadFrom::Leader
            && (!self.ordered || self.read_from == ReadFrom::Stale)
    }

    /// Whether it is a write whose command has a buffer of its own.
    #[inline]
    pub(crate) fn is_long(&self) -> bool {
        matches!(self.place, Place::Own(_))
    }
}

/// Where a request's command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// Between these two in the batch's bytes.
    Shared { start: u32, end: u32 },
    /// In this one of the long writes.
    Own(u32),
}

/// The requests that the connections of one core gathered in one turn.
#[derive(Debug)]
pub struct RequestBatch {
    requests: Vec<Request>,
    bytes: Vec<u8>,
    /// Each write that is long, in an entry of its own.
    long: Vec<EntryBuilder>,
    /// Encoded bytes of these.
    long_bytes: usize,
    /// From how many bytes on a value is long.
    long_bytes_min: usize,
    /// The addresses of input that long values may be left in.
    lent: Range<usize>,
    /// The one that was.
    left: Option<LeftValue>,
}

/// A long value that lies in the input, until that is given away.
#[derive(Debug)]
struct LeftValue {
    /// Which of the long writes it belongs to.
    number: usize,
    head: LongHead,
    /// Its addresses.
    value: Range<usize>,
}

/// A value of so many bytes or more may be left in the input. For a shorter one the room that is
/// needed to receive behind it would be too large a share of the buffer.
const LEFT_BYTES_MIN: usize = 640 << 10;
/// It stays in its buffer if what that has besides is so small a part of it.
const BESIDES_SHARE: usize = 8;

impl Default for RequestBatch {
    fn default() -> Self {
        Self::with_long_from(LONG_BYTES_MIN)
    }
}

impl RequestBatch {
    /// A batch in which values of so many bytes are long, and at least one: for tests, which have
    /// no time for really long ones.
    pub fn with_long_from(bytes: usize) -> Self {
        RequestBatch {
            requests: Vec::new(),
            bytes: Vec::new(),
            long: Vec::new(),
            long_bytes: 0,
            long_bytes_min: bytes.max(1),
            lent: 0..0,
            left: None,
        }
    }

    /// A batch with room for so many bytes of commands.
    pub fn with_room(bytes: usize) -> Self {
        RequestBatch { bytes: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Makes room for so many more bytes of commands that are not long.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Adds a request. Writes of one connection to one shard run in the order of their pushes, and
    /// so do its reads and writes if `ordered` says where they meet (see [`Request::ordered`]).
    pub fn push(&mut self, shard: ShardId, token: Token, ordered: bool, command: &Command<'_>) {
        self.push_read(shard, token, ordered, ReadFrom::Leader, command);
    }

    /// Adds a request as [`push`](Self::push) does; a read may be answered by `read_from`.
    pub fn push_read(
        &mut self,
        shard: ShardId,
        token: Token,
        ordered: bool,
        read_from: ReadFrom,
        command: &Command<'_>,
    ) {
        let is_read = command.operation.is_read();
        // Put together where it stays: see `Replies::push`.
        let request = |place| Request { shard, token, is_read, ordered, read_from, place };
        if is_read || command.value().len() < self.long_bytes_min {
            let start = self.bytes.len() as u32;
            command.encode(&mut self.bytes);
            let end = self.bytes.len() as u32;
            self.requests.push(request(Place::Shared { start, end }));
        } else {
            let place = self.push_long(command);
            self.requests.push(request(place));
        }
    }

    #[cold]
    fn push_long(&mut self, command: &Command<'_>) -> Place {
        let number = self.long.len();
        let value = addresses(command.value());
        let is_lent = value.len() >= LEFT_BYTES_MIN
            && self.lent.start <= value.start
            && value.end <= self.lent.end;
        // A part of a value is a loan itself: the rest of the value needs the buffer as well.
        let is_part = matches!(command.operation, Operation::Stage { .. });
        if is_lent && !is_part && self.left.is_none() {
            let head = LongHead::new(command);
            self.long_bytes += head.bytes_len() + value.len();
            self.long.push(EntryBuilder::new());
            self.left = Some(LeftValue { number, head, value });
        } else {
            let entry = EntryBuilder::with_long(command);
            self.long_bytes += entry.bytes_len();
            self.long.push(entry);
        }
        Place::Own(number as u32)
    }

    /// Until the [end of the loan](Self::end_loan) a long value in `input` may be left there and is
    /// not copied.
    pub fn lend(&mut self, input: &[u8]) {
        self.lent = addresses(input);
    }

    /// Ends the loan, and returns whether a value was left. Then the buffer that the input lies in
    /// must be given to [`take_buffer`](Self::take_buffer) before anybody reads the batch.
    pub fn end_loan(&mut self) -> bool {
        self.lent = 0..0;
        self.has_left_value()
    }

    /// Whether a value lies in a buffer that was lent and not taken over yet.
    pub fn has_left_value(&self) -> bool {
        self.left.is_some()
    }

    /// Takes the buffer over that a value was left in, or returns it if there is none. If it is
    /// much larger than the value, that is copied; whoever lends should see to it that the next is
    /// not.
    ///
    /// # Panics
    /// If it is another buffer.
    pub fn take_buffer(&mut self, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
        let Some(LeftValue { number, head, value }) = self.left.take() else { return Some(buffer) };
        let all = addresses(&buffer);
        assert!(all.start <= value.start && value.end <= all.end, "not what was lent");
        let (start, end) = (value.start - all.start, value.end - all.start);
        if buffer.capacity() - value.len() > value.len() / BESIDES_SHARE {
            self.long[number] = EntryBuilder::with_long_copied(&head, &buffer[start..end]);
            return None;
        }
        buffer.truncate(end);
        let value = HeadroomBuffer::new(buffer, start);
        self.long[number] = EntryBuilder::with_long_in_place(&head, value);
        None
    }

    /// Lets the request at `position` ask for all of its value, if it has this `token` and asks for
    /// the start. Returns whether that was so.
    pub fn read_whole(&mut self, position: usize, token: Token) -> bool {
        match self.requests.get(position).filter(|request| request.token == token) {
            Some(&Request { place: Place::Shared { start, end }, .. }) => {
                Command::read_whole(&mut self.bytes[start as usize..end as usize])
            }
            _ => false,
        }
    }

    /// Takes back those requests behind the first `length` that `is_meant` holds for, and returns
    /// whose replies those would have been. Their bytes go with the batch.
    pub fn take_back(&mut self, length: usize, is_meant: impl Fn(Token) -> bool) -> Vec<Token> {
        let pushed = self.requests.split_off(length);
        let (taken, others): (Vec<_>, Vec<_>) =
            pushed.into_iter().partition(|request| is_meant(request.token));
        self.requests.extend(others);
        if self.requests.is_empty() {
            // Nobody would clear it: there is nothing to hand over.
            self.clear();
        }
        taken.into_iter().map(|request| request.token).collect()
    }

    /// Takes the first `count` requests out, into a batch of their own. The bytes of short ones
    /// still count here until it is cleared.
    ///
    /// # Panics
    /// If there are fewer, or a value is left in a buffer that was lent.
    pub fn take_first(&mut self, count: usize) -> RequestBatch {
        assert!(self.left.is_none(), "a batch is read before it has its buffer");
        let mut first = RequestBatch::with_long_from(self.long_bytes_min);
        for request in self.requests.drain(..count) {
            let place = match request.place {
                Place::Shared { start, end } => {
                    let new_start = first.bytes.len() as u32;
                    first.bytes.extend_from_slice(&self.bytes[start as usize..end as usize]);
                    Place::Shared { start: new_start, end: first.bytes.len() as u32 }
                }
                Place::Own(number) => {
                    let entry = std::mem::take(&mut self.long[number as usize]);
                    self.long_bytes -= entry.bytes_len();
                    first.long_bytes += entry.bytes_len();
                    first.long.push(entry);
                    Place::Own(first.long.len() as u32 - 1)
                }
            };
            first.requests.push(Request { place, ..request });
        }
        first
    }

    /// The requests in order.
    pub fn requests(&self) -> &[Request] {
        &self.requests
    }

    /// The encoded command of `request`, which must be one of [`requests`](Self::requests).
    pub fn command_bytes(&self, request: &Request) -> &[u8] {
        match request.place {
            Place::Shared { start, end } => &self.bytes[start as usize..end as usize],
            Place::Own(number) => self.long[number as usize].encoded(),
        }
    }

    /// Takes the command of `request` out, if it is a long write: the beginning of an entry.
    ///
    /// # Panics
    /// If it is none, which [`Request::is_long`] tells.
    pub(crate) fn take_long(&mut self, request: &Request) -> EntryBuilder {
        match request.place {
            Place::Shared { .. } => panic!("the request is no long write"),
            Place::Own(number) => std::mem::take(&mut self.long[number as usize]),
        }
    }

    /// Encoded bytes gathered so far. Callers hand the batch over before it exceeds 1 GiB.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len() + self.long_bytes
    }

    /// The same, with the room that there is for more.
    pub fn room_bytes(&self) -> usize {
        self.bytes.capacity() + self.long_bytes
    }

    /// Whether there is nothing in it.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Forgets everything and keeps the memory.
    pub fn clear(&mut self) {
        self.requests.clear();
        self.bytes.clear();
        self.long.clear();
        self.long_bytes = 0;
        self.left = None;
    }
}

fn addresses(bytes: &[u8]) -> Range<usize> {
    let start = bytes.as_ptr().addr();
    start..start + bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Expiry, KEY_BYTES_MAX, Operation, SetCondition};
    use crate::entry::EntryReader;
    use crate::ids::{Millis, Version};
    use crate::store::Opening;

    fn set<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
        let (flags, condition) = (3, SetCondition::Always);
        let operation =
            Operation::Set { value, flags, condition, expiry: Expiry::Never, return_old: false };
        Command { key, operation }
    }

    #[test]
    fn the_first_requests_are_taken_out_with_their_commands_and_the_others_keep_theirs() {
        let commands = |batch: &RequestBatch| -> Vec<_> {
            let with_bytes =
                |request: &Request| (request.token, batch.command_bytes(request).to_vec());
            batch.requests().iter().map(with_bytes).collect()
        };
        let mut batch = RequestBatch::with_long_from(3);
        for (sequence, value) in (0..).zip(["a", "long", "b", "longer", "c", "longest", "d"]) {
            let token = Token { sequence, ..Token::default() };
            batch.push(ShardId(0), token, false, &set(b"key", value.as_bytes()));
        }
        let all = commands(&batch);
        let parts = [batch.take_first(2), batch.take_first(3), batch];
        assert_eq!(parts.iter().flat_map(commands).collect::<Vec<_>>(), all);
    }

    #[test]
    fn a_long_write_is_an_entry_with_room_for_what_comes_behind_it() {
        let (key, value) = (vec![b'k'; KEY_BYTES_MAX], vec![b'v'; LONG_BYTES_MIN]);
        let commands = [set(b"short", &value[1..]), set(&key, &value), set(b"next", b"value")];
        let mut batch = RequestBatch::default();
        for command in &commands {
            batch.push(ShardId(0), Token::default(), false, command);
        }
        let requests = batch.requests().to_vec();
        assert_eq!(requests.iter().map(Request::is_long).collect::<Vec<_>>(), [false, true, false]);
        for (request, command) in requests.iter().zip(&commands) {
            let (decoded, _) = Command::decode(batch.command_bytes(request)).expect("a command");
            assert_eq!(decoded, *command);
        }
        assert!(batch.bytes_len() > 2 * value.len());
        let mut entry = batch.take_long(&requests[1]);
        let place = entry.encoded().as_ptr();
        let touches = [1; crate::entry::ENTRY_TOUCHES_MAX * crate::store::TOUCH_BYTES];
        let opening = Opening { touches: &touches, key_secret: Some(5), ..Opening::at(Millis(1)) };
        let bytes = entry.finish(opening);
        let reader = EntryReader::new(&bytes).expect("an entry");
        assert_eq!(reader.commands().collect::<Vec<_>>(), [set(&key, &value)]);
        assert!(bytes.as_ptr_range().contains(&place), "the command was copied");
    }

    #[test]
    fn what_is_taken_back_is_gone_and_the_others_stay() {
        let long = vec![b'v'; LONG_BYTES_MIN];
        let mut batch = RequestBatch::default();
        for (sequence, value) in [(0, &long[..]), (1, b"short"), (2, &long), (3, b"last")] {
            let token = Token { connection: 1, sequence, part: 0 };
            batch.push(ShardId(0), token, false, &set(b"key", value));
        }
        let take_back = |batch: &mut RequestBatch, length, meant: [u32; 2]| {
            let taken = batch.take_back(length, |token| meant.contains(&token.sequence));
            taken.iter().map(|token| token.sequence).collect::<Vec<_>>()
        };
        assert_eq!(take_back(&mut batch, 1, [0, 2]), [2]);
        let encoded = batch.requests().iter().map(|request| batch.command_bytes(request));
        let commands = encoded.map(|bytes| Command::decode(bytes).expect("a command").0);
        assert!(commands.eq([&long[..], b"short", b"last"].map(|value| set(b"key", value))));
        assert_eq!(take_back(&mut batch, 0, [0, 1]), [0, 1]);
        assert_eq!(take_back(&mut batch, 0, [2, 3]), [3]);
        assert_eq!(batch.bytes_len(), 0, "nothing is left to hand over");
    }

    #[test]
    fn a_long_value_that_is_left_in_the_input_becomes_an_entry_there() {
        let (long, other) = (vec![b'v'; 1 << 20], vec![b'w'; LONG_BYTES_MIN]);
        for unused in [0, 1 << 20] {
            let mut input = Vec::with_capacity(long.len() + other.len() + 200 + unused);
            input.resize(100, 0);
            let values = [&other, &long].map(|value| {
                input.extend_from_slice(value);
                input.len() - value.len()..input.len()
            });
            input.extend_from_slice(b"what comes next");
            let [other_place, place] = values.map(|range| &input[range]);
            let stage = Version(0);
            let part = Operation::Stage { stage, offset: 0, total: 1 << 20, value: other_place };
            let mut batch = RequestBatch::default();
            batch.lend(&input[50..]);
            // The first needs the rest of its value, and the last comes too late.
            let part = Command { key: b"part", operation: part };
            for command in [part, set(b"key", place), set(b"last", other_place)] {
                batch.push(ShardId(0), Token::default(), false, &command);
            }
            let (place, bytes_len) = (place.as_ptr(), batch.bytes_len());
            assert!(batch.end_loan(), "nothing was left in the input");
            assert!(batch.take_buffer(input).is_none());
            assert!(batch.take_buffer(vec![1]).is_some(), "nothing is left any more");

            let requests = batch.requests().to_vec();
            let encoded = requests.iter().map(|request| batch.command_bytes(request));
            assert_eq!(encoded.clone().map(<[u8]>::len).sum::<usize>(), bytes_len);
            let commands: Vec<Command<'_>> =
                encoded.map(|bytes| Command::decode(bytes).expect("a command").0).collect();
            let values = commands.iter().map(Command::value);
            assert!(values.eq([&other, &long, &other]), "values are mixed up");
            let entry = batch.take_long(&requests[1]).finish(Opening::at(Millis(1)));
            assert_eq!(entry.as_ptr_range().contains(&place), unused == 0, "copied or not");
            assert!(
                EntryReader::new(&entry).expect("an entry").commands().eq([set(b"key", &long)])
            );
        }
    }
}
