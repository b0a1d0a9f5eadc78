//! What a connection has received and not yet used up.
//!
//! All connections of a core receive into one large buffer that the core owns ([`Scratch`]) and
//! their bytes are parsed there in place. Only the beginning of a message whose end has not come
//! is kept, so an idle connection owns no buffer at all. A long message is received where it is
//! kept, which grows with the bytes that came and never with a length that was announced. Growing
//! means copying, so once much has come, room is reserved for the longest message there can be: the
//! system gives memory to what is written, and not to what is reserved. The memory of the last long
//! message serves the next: memory that is touched for the first time costs more than what is
//! received into it. Unless whoever used the message up has taken its buffer over, to save a copy:
//! then the next begins with as much room as that one needed.

use std::io;
use std::mem::MaybeUninit;

use proto::limits::REQUEST_BYTES_MAX;

use super::stream::{Transfer, Transport, fill, received};

/// Size of the buffer that a core receives into, in bytes.
pub const SCRATCH_BYTES: usize = 256 << 10;
/// Up to so many kept bytes are moved to the core's buffer to be received behind; more are
/// received where they are kept.
const MOVED_BYTES_MAX: usize = 16 << 10;
/// Least room made for receiving where the bytes are kept.
const ROOM_BYTES_MIN: usize = 64 << 10;
/// Capacity a connection may keep beyond what it holds.
const SLACK_BYTES_MAX: usize = 4 << 10;
/// From so many kept bytes on there is room for the longest message. Up to there a buffer is copied
/// within some tens of microseconds when it grows.
const RESERVING_BYTES_MIN: usize = 1 << 20;
/// Longest message whose buffer a core keeps for the next, in bytes. It keeps one. The buffer may
/// have more room, behind which there is no memory.
const SPARE_BYTES_MAX: usize = 4 << 20;

/// Room that may be made in expectation, for each byte that there must be room for already. A
/// megabyte gets it when a first segment of the loopback device has come.
const ROOM_PER_BYTE: usize = 10;
/// Room before the bytes that are kept: whoever takes the buffer over may put something there.
const ROOM_BEFORE_BYTES: usize = 64;

/// The receive buffer of a core.
#[derive(Debug)]
pub struct Scratch {
    buffer: Box<[MaybeUninit<u8>]>,
    spare: Spare,
}

impl Default for Scratch {
    fn default() -> Self {
        Scratch { buffer: Box::new_uninit_slice(SCRATCH_BYTES), spare: Spare::default() }
    }
}

/// Memory for the next long message.
#[derive(Debug, Default)]
struct Spare {
    /// What one was received into, empty.
    buffer: Vec<u8>,
    /// How much room there should be if that buffer was taken over.
    expected_bytes: usize,
}

impl Spare {
    /// Keeps a buffer if it has more room than the present one, and was not written too far.
    fn give(&mut self, mut buffer: Vec<u8>) {
        if buffer.len() <= SPARE_BYTES_MAX && buffer.capacity() >= self.buffer.capacity() {
            buffer.clear();
            self.buffer = buffer;
        }
        self.expected_bytes = 0;
    }

    /// Notes that the next message will have no buffer of one before it, which had so many bytes.
    /// Longer ones that have come lately are remembered for a while.
    fn miss(&mut self, bytes: usize) {
        let bytes = bytes.min(SPARE_BYTES_MAX) + ROOM_BYTES_MIN;
        self.expected_bytes = bytes.max(self.expected_bytes - self.expected_bytes / 8);
    }

    /// An empty buffer for so many bytes, if one is there or expected to be of use.
    fn take(&mut self, bytes: usize) -> Option<Vec<u8>> {
        if self.buffer.capacity() >= bytes {
            return Some(std::mem::take(&mut self.buffer));
        }
        // Many may begin a message and not go on with it.
        let is_likely = (bytes..=bytes * ROOM_PER_BYTE).contains(&self.expected_bytes);
        let mut buffer = Vec::new();
        let is_there = is_likely && buffer.try_reserve_exact(self.expected_bytes).is_ok();
        is_there.then_some(buffer)
    }
}

/// Who uses up what is received. A function that does is one.
pub trait Consumer {
    /// Returns how many of `bytes`, from the front, it has used up.
    fn consume(&mut self, bytes: &[u8]) -> usize;

    /// The same for bytes in a buffer of their own. If it has used up any and
    /// [needs](Self::needs_buffer) the buffer, it is given that then.
    fn consume_long(&mut self, bytes: &[u8]) -> usize {
        self.consume(bytes)
    }

    /// Whether it is going to take that buffer over.
    fn needs_buffer(&self) -> bool {
        false
    }

    /// Takes the buffer over that [`consume_long`](Self::consume_long) has used bytes of, or
    /// returns it.
    fn take_buffer(&mut self, buffer: Vec<u8>) -> Option<Vec<u8>> {
        Some(buffer)
    }
}

impl<F: FnMut(&[u8]) -> usize> Consumer for F {
    fn consume(&mut self, bytes: &[u8]) -> usize {
        self(bytes)
    }
}

/// Bytes received that did not make up a whole message yet.
#[derive(Debug, Default)]
pub struct Input {
    /// They stand behind [`ROOM_BEFORE_BYTES`] of room and what is `used`, or there are none and no
    /// buffer.
    kept: Vec<u8>,
    /// Bytes that are used up and were not dropped, since more than these would have had to move.
    used: usize,
}

/// What one receive came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    /// What the transport said.
    pub transfer: Transfer,
    /// Whether the buffer was filled, so that more may wait.
    pub filled: bool,
}

impl Input {
    /// Receives once, and gives everything there is to `consumer`, unless nothing came.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn receive(
        &mut self,
        transport: &impl Transport,
        scratch: &mut Scratch,
        consumer: impl Consumer,
    ) -> io::Result<Received> {
        self.receive_up_to(SCRATCH_BYTES, transport, scratch, consumer)
    }

    /// The same, with room for so many bytes. In the middle of a long message there is more.
    ///
    /// # Errors
    /// If the connection is broken.
    pub fn receive_up_to(
        &mut self,
        room_bytes: usize,
        transport: &impl Transport,
        scratch: &mut Scratch,
        mut consumer: impl Consumer,
    ) -> io::Result<Received> {
        let Scratch { buffer, spare } = scratch;
        let start = self.bytes().len();
        if start > MOVED_BYTES_MAX {
            return self.receive_in_place(transport, spare, consumer);
        }
        let (front, room) = buffer.split_at_mut(start);
        let room_bytes = room_bytes.min(room.len());
        let room = &mut room[..room_bytes];
        let transfer = transport.receive(room)?;
        let Transfer::Bytes(count) = transfer else {
            return Ok(Received { transfer, filled: false });
        };
        let filled = count == room.len();
        fill(front, self.bytes());
        // SAFETY: the front was written from what was kept, and the transport wrote `count` bytes
        // behind it.
        let bytes = unsafe { received(&buffer[..start + count]) };
        let used = consumer.consume(bytes).min(bytes.len());
        self.keep(&bytes[used..], spare);
        Ok(Received { transfer, filled })
    }

    /// Gives what is kept to `consumer` once more, for instance because he had no room for it
    /// before.
    pub fn consume_again(&mut self, scratch: &mut Scratch, consumer: impl Consumer) {
        self.consume_kept(&mut scratch.spare, consumer);
    }

    /// Whether nothing is kept.
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// How many bytes are.
    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Gives up all room beyond what is kept: it may be the megabytes of another's long message.
    pub fn shrink(&mut self) {
        self.kept.shrink_to_fit();
    }

    /// How much of that room it has.
    #[cfg(test)]
    pub fn room_bytes(&self) -> usize {
        self.kept.capacity() - self.kept.len()
    }

    fn bytes(&self) -> &[u8] {
        self.kept.get(ROOM_BEFORE_BYTES + self.used..).unwrap_or_default()
    }

    fn receive_in_place(
        &mut self,
        transport: &impl Transport,
        spare: &mut Spare,
        consumer: impl Consumer,
    ) -> io::Result<Received> {
        // A long value stays in its buffer only if that holds little else.
        self.kept.drain(ROOM_BEFORE_BYTES..ROOM_BEFORE_BYTES + std::mem::take(&mut self.used));
        self.move_to_spare(self.kept.len() + ROOM_BYTES_MIN, spare);
        self.make_room();
        // No more than others receive at once: what follows the message is copied when it ends.
        let room = self.kept.spare_capacity_mut();
        let room_bytes = room.len().min(SCRATCH_BYTES);
        let room = &mut room[..room_bytes];
        let transfer = transport.receive(room)?;
        let Transfer::Bytes(count) = transfer else {
            return Ok(Received { transfer, filled: false });
        };
        // SAFETY: the transport wrote `count` bytes of the spare capacity.
        unsafe { self.kept.set_len(self.kept.len() + count) };
        self.consume_kept(spare, consumer);
        Ok(Received { transfer, filled: count == room_bytes })
    }

    /// Makes room to receive behind what is kept.
    fn make_room(&mut self) {
        let length = self.kept.len();
        if self.kept.capacity() - length >= ROOM_BYTES_MIN {
            return;
        }
        let longest = REQUEST_BYTES_MAX + SCRATCH_BYTES;
        // A system that reserves no more than it has refuses, and the buffer doubles as before.
        let is_reserved = (RESERVING_BYTES_MIN..longest - ROOM_BYTES_MIN).contains(&length)
            && self.kept.try_reserve_exact(longest - length).is_ok();
        if !is_reserved {
            self.kept.reserve(ROOM_BYTES_MIN);
        }
    }

    fn consume_kept(&mut self, spare: &mut Spare, mut consumer: impl Consumer) {
        let bytes = self.bytes();
        let used = consumer.consume_long(bytes).min(bytes.len());
        if used == 0 {
            return;
        }
        let left = bytes.len() - used;
        self.used += used;
        // A deep pipeline is used up bit by bit, as its replies come.
        if self.used < left && !consumer.needs_buffer() {
            return;
        }
        let mut buffer = std::mem::take(&mut self.kept);
        let end = ROOM_BEFORE_BYTES + self.used;
        self.keep(&buffer[end..], spare);
        buffer.truncate(end);
        match consumer.take_buffer(buffer) {
            Some(buffer) if buffer.capacity() > ROOM_BYTES_MIN => spare.give(buffer),
            Some(_) => {}
            None => spare.miss(end),
        }
    }

    /// Keeps `rest` instead of what is kept.
    fn keep(&mut self, rest: &[u8], spare: &mut Spare) {
        let length = ROOM_BEFORE_BYTES + rest.len();
        self.kept.clear();
        self.used = 0;
        if rest.is_empty() || self.kept.capacity() > length + SLACK_BYTES_MAX {
            self.kept = Vec::new();
        }
        if rest.is_empty() {
            return;
        }
        // What is received in place next wants room behind it.
        if rest.len() > MOVED_BYTES_MAX {
            self.move_to_spare(length + ROOM_BYTES_MIN, spare);
        }
        self.kept.reserve_exact(length);
        self.kept.resize(ROOM_BEFORE_BYTES, 0);
        self.kept.extend_from_slice(rest);
    }

    /// Moves what is kept to the spare buffer if that has room for so many bytes, and the present
    /// one has not.
    fn move_to_spare(&mut self, needed: usize, spare: &mut Spare) {
        if self.kept.capacity() < needed
            && let Some(mut buffer) = spare.take(needed)
        {
            buffer.extend_from_slice(&self.kept);
            self.kept = buffer;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use shards::command::{Command, Expiry, Operation, SetCondition};
    use shards::ids::ShardId;
    use shards::reply::Token;
    use shards::request::RequestBatch;

    use super::*;
    use crate::net::pieces::Pieces;

    /// Messages of four bytes of length and a body.
    fn parse(bytes: &[u8], messages: &mut Vec<Vec<u8>>) -> usize {
        let mut used = 0;
        while let Some(head) = bytes[used..].first_chunk::<4>() {
            let length = u32::from_le_bytes(*head) as usize;
            let Some(body) = bytes[used + 4..].get(..length) else { break };
            messages.push(body.to_vec());
            used += 4 + length;
        }
        used
    }

    #[test]
    fn messages_arrive_whole_however_they_are_cut() {
        let bodies: Vec<Vec<u8>> = [0, 1, 3, 20_000, 5, 300_000, 16_384, 2, 1_000_000, 7]
            .iter()
            .enumerate()
            .map(|(position, &length)| vec![position as u8; length])
            .collect();
        let mut sent = Vec::new();
        for body in &bodies {
            sent.extend_from_slice(&(body.len() as u32).to_le_bytes());
            sent.extend_from_slice(body);
        }
        for piece in [7, 1_000, 16_385, 65_536, usize::MAX] {
            let pieces = Pieces(RefCell::new(sent.clone()), piece);
            let (mut input, mut scratch) = (Input::default(), Scratch::default());
            let mut messages = Vec::new();
            loop {
                let outcome = input
                    .receive(&pieces, &mut scratch, |bytes: &[u8]| parse(bytes, &mut messages))
                    .expect("no error");
                if outcome.transfer == Transfer::End {
                    break;
                }
            }
            assert_eq!(messages, bodies, "in pieces of {piece}");
            assert_eq!(input.kept.capacity(), 0, "nothing is kept when all is used up");
        }
    }

    #[test]
    fn a_long_message_is_received_into_the_memory_of_the_one_before() {
        let message = |length: u32, fill: u8| {
            let mut bytes = length.to_le_bytes().to_vec();
            bytes.resize(4 + length as usize, fill);
            bytes
        };
        let mut scratch = Scratch::default();
        let receive = |sent: Vec<u8>, scratch: &mut Scratch| {
            let expected = sent[4..].to_vec();
            let (mut input, mut messages) = (Input::default(), Vec::new());
            let pieces = Pieces(RefCell::new(sent), 100_000);
            loop {
                let outcome = input
                    .receive(&pieces, scratch, |bytes: &[u8]| parse(bytes, &mut messages))
                    .expect("no error");
                if outcome.transfer == Transfer::End {
                    break;
                }
            }
            assert_eq!(messages, [expected]);
        };
        receive(message(1 << 20, 1), &mut scratch);
        let spare = scratch.spare.buffer.as_ptr();
        assert!(scratch.spare.buffer.capacity() > 1 << 20);
        receive(message(1 << 20, 2), &mut scratch);
        assert_eq!(scratch.spare.buffer.as_ptr(), spare, "the same memory again");
        receive(message(3 << 20, 3), &mut scratch);
        let spare = scratch.spare.buffer.as_ptr();
        receive(message(7 << 19, 4), &mut scratch);
        assert_eq!(
            scratch.spare.buffer.as_ptr(),
            spare,
            "the same memory again, with room for more"
        );
        receive(message(9 << 20, 5), &mut scratch);
        assert_ne!(scratch.spare.buffer.as_ptr(), spare, "an idle core keeps little");
    }

    #[test]
    fn the_start_of_a_message_gives_up_the_room_of_a_long_one_and_goes_on_as_before() {
        let sent = [&20_004_u32.to_le_bytes()[..], &[7; 20_000]].concat();
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        scratch.spare.give(Vec::with_capacity(SPARE_BYTES_MAX));
        let mut messages = Vec::new();
        for (piece, capacity) in [(sent, SPARE_BYTES_MAX), (vec![7; 4], 0)] {
            let pieces = Pieces(RefCell::new(piece), usize::MAX);
            let consume = |bytes: &[u8]| parse(bytes, &mut messages);
            input.receive(&pieces, &mut scratch, consume).expect("no error");
            assert_eq!(input.kept.capacity(), capacity);
            input.shrink();
            assert!(input.kept.capacity() <= ROOM_BEFORE_BYTES + input.len());
        }
        assert_eq!(messages, [[7; 20_004]]);
    }

    #[test]
    fn a_pipeline_that_is_used_up_bit_by_bit_is_not_copied_each_time() {
        let sent: Vec<u8> = (0..200_000_u32).map(|number| (number % 251) as u8).collect();
        let pieces = Pieces(RefCell::new(sent.clone()), 150_000);
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        let (mut used, mut copied_bytes) = (Vec::new(), 0);
        let mut take = |bytes: &[u8]| {
            used.extend_from_slice(&bytes[..100]);
            100
        };
        input.receive(&pieces, &mut scratch, &mut take).expect("no error");
        for round in 1..2_000 {
            let next = input.bytes()[100..].as_ptr();
            if round == 500 {
                input.receive(&pieces, &mut scratch, &mut take).expect("no error");
                continue;
            }
            input.consume_again(&mut scratch, &mut take);
            copied_bytes += if input.bytes().as_ptr() == next { 0 } else { input.bytes().len() };
        }
        assert!(used == sent && input.is_empty());
        assert!(copied_bytes <= sent.len(), "{copied_bytes}");
    }

    #[test]
    fn who_needs_a_buffer_gets_it_however_much_follows_what_he_has_used() {
        let message = |length: u32| [&length.to_le_bytes()[..], &vec![7; length as usize]].concat();
        let sent = [message(20_000), message(100_000)].concat();
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        let mut collector = Collector::default();
        for piece in [&sent[..17_000], &sent[17_000..80_000]] {
            let pieces = Pieces(RefCell::new(piece.to_vec()), usize::MAX);
            input.receive(&pieces, &mut scratch, &mut collector).expect("no error");
        }
        assert_eq!((collector.messages.len(), collector.buffers.len()), (1, 1));
        assert!(input.bytes() == &sent[20_004..80_000]);
    }

    /// Takes the buffers of all long messages over.
    #[derive(Default)]
    struct Collector {
        messages: Vec<Vec<u8>>,
        buffers: Vec<Vec<u8>>,
    }

    impl Consumer for &mut Collector {
        fn consume(&mut self, bytes: &[u8]) -> usize {
            parse(bytes, &mut self.messages)
        }

        fn needs_buffer(&self) -> bool {
            true
        }

        fn take_buffer(&mut self, buffer: Vec<u8>) -> Option<Vec<u8>> {
            self.buffers.push(buffer);
            None
        }
    }

    #[test]
    fn where_buffers_are_taken_over_the_next_message_has_room_at_once() {
        let body = vec![5; 1_000_000];
        let message = [&1_000_000_u32.to_le_bytes()[..], &body].concat();
        let pieces = Pieces(RefCell::new(message.repeat(4)), 100_000);
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        let (mut collector, mut places) = (Collector::default(), Vec::new());
        while input.receive(&pieces, &mut scratch, &mut collector).expect("no error").transfer
            != Transfer::End
        {
            places.push(input.kept.as_ptr());
        }
        assert!(collector.messages == vec![body; 4]);
        assert_eq!(collector.buffers.len(), 4);
        for buffer in &collector.buffers {
            assert!(buffer[ROOM_BEFORE_BYTES..] == message);
        }
        for buffer in &collector.buffers[1..] {
            assert!(buffer.capacity() - buffer.len() <= ROOM_BYTES_MIN, "little room is left");
            let count = places.iter().filter(|&&place| place == buffer.as_ptr()).count();
            assert!(count >= 8, "the message moved while it came");
        }
    }

    /// Takes every message for the value of a write.
    #[derive(Default)]
    struct Writer {
        batch: RequestBatch,
        /// Where the values were received.
        places: Vec<*const u8>,
    }

    impl Consumer for &mut Writer {
        fn consume(&mut self, bytes: &[u8]) -> usize {
            let Some(length) = bytes.first_chunk::<4>() else { return 0 };
            let end = 4 + u32::from_le_bytes(*length) as usize;
            let Some(value) = bytes.get(4..end) else { return 0 };
            let (condition, expiry) = (SetCondition::Always, Expiry::Never);
            let operation =
                Operation::Set { value, flags: 0, condition, expiry, return_old: false };
            let command = Command { key: b"k", operation };
            self.batch.push(ShardId(0), Token::default(), false, &command);
            self.places.push(value.as_ptr());
            end
        }

        fn consume_long(&mut self, bytes: &[u8]) -> usize {
            self.batch.lend(bytes);
            let used = self.consume(bytes);
            self.batch.end_loan();
            used
        }

        fn needs_buffer(&self) -> bool {
            self.batch.has_left_value()
        }

        fn take_buffer(&mut self, buffer: Vec<u8>) -> Option<Vec<u8>> {
            self.batch.take_buffer(buffer)
        }
    }

    #[test]
    fn a_long_write_like_the_one_before_stays_where_it_was_received() {
        for length in [640 << 10, 1 << 20] {
            let message = [&(length as u32).to_le_bytes()[..], &vec![7; length]].concat();
            let pieces = Pieces(RefCell::new(message.repeat(3)), 65_483);
            let (mut input, mut scratch) = (Input::default(), Scratch::default());
            let mut writer = Writer::default();
            while input.receive(&pieces, &mut scratch, &mut writer).expect("no error").transfer
                != Transfer::End
            {}
            let written = writer.batch.requests().iter().map(|request| {
                let encoded = writer.batch.command_bytes(request);
                encoded[encoded.len() - length..].as_ptr()
            });
            let stayed: Vec<bool> =
                written.zip(&writer.places).map(|(value, place)| value == *place).collect();
            assert_eq!(stayed[1..], [true, true], "values of {length} bytes were copied");
        }
    }

    /// How many bytes of the room behind what is kept have memory.
    fn resident_room(kept: &mut Vec<u8>) -> usize {
        let page = 4_096;
        let room = kept.spare_capacity_mut();
        if room.len() < page {
            return room.len();
        }
        let skipped = room.as_ptr().align_offset(page);
        let pages = (room.len() - skipped) / page;
        let mut found = vec![0_u8; pages];
        // SAFETY: the range is whole pages of a live allocation, and `found` has a byte for each.
        let result = unsafe {
            libc::mincore(room[skipped..].as_mut_ptr().cast(), pages * page, found.as_mut_ptr())
        };
        assert_eq!(result, 0);
        found.iter().filter(|&&state| state & 1 == 1).count() * page
    }

    #[test]
    fn what_is_long_is_not_copied_any_more_and_room_for_it_is_no_memory() {
        // Others that run in this process leave memory behind, which may serve some of these.
        let inputs: Vec<Input> = (0..16).map(|_| receive_long_beginning()).collect();
        let (mut room, mut resident) = (0, 0);
        for mut input in inputs {
            room += input.kept.capacity() - input.kept.len();
            resident += resident_room(&mut input.kept);
        }
        assert!(room > 16 * (REQUEST_BYTES_MAX - (4 << 20)), "there is room for the longest");
        assert!(resident < room / 4, "{resident} of {room} bytes have memory");
    }

    /// The beginning of a message that is much longer.
    fn receive_long_beginning() -> Input {
        let mut sent = (60_u32 << 20).to_le_bytes().to_vec();
        sent.resize(3 << 20, 1);
        let pieces = Pieces(RefCell::new(sent), usize::MAX);
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        let mut addresses = Vec::new();
        while input.kept.len() < 3 << 20 {
            let received = input
                .receive(&pieces, &mut scratch, |bytes: &[u8]| parse(bytes, &mut Vec::new()))
                .expect("bytes");
            assert!(matches!(received.transfer, Transfer::Bytes(1..=SCRATCH_BYTES)));
            if input.kept.len() > RESERVING_BYTES_MIN + SCRATCH_BYTES {
                addresses.push(input.kept.as_ptr());
            }
        }
        addresses.dedup();
        assert_eq!(addresses.len(), 1);
        input
    }

    #[test]
    fn an_announced_length_reserves_nothing() {
        let mut sent = u32::MAX.to_le_bytes().to_vec();
        sent.extend_from_slice(&[1; 100]);
        let pieces = Pieces(RefCell::new(sent), usize::MAX);
        let (mut input, mut scratch) = (Input::default(), Scratch::default());
        input
            .receive(&pieces, &mut scratch, |bytes: &[u8]| parse(bytes, &mut Vec::new()))
            .expect("bytes");
        assert_eq!(input.bytes().len(), 104);
        assert!(input.kept.capacity() < 1_024);
    }
}
