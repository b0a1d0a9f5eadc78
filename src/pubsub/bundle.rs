//! Messages that go to their listeners together, and are put into RESP once for all of them.
//!
//! To reach a listener's buffer costs more than to copy a short message there. So messages that
//! follow each other on one channel are handed to each listener in one piece.
//!
//! Invariant: a bundle is not empty, and its messages have one channel.

use std::rc::Rc;

use proto::notes::{Call, Task};
use proto::resp::Version;

use super::bytes_of;
use super::listeners::Message;

/// What several messages may count for together, and what is kept of one in RESP: a longer one is
/// copied as fast from where it is.
const BYTES_MAX: usize = 32 << 10;

/// See the module's description.
#[derive(Debug)]
pub struct Bundle {
    first: Call,
    further: Vec<Call>,
    bytes: usize,
    /// The pattern that the listener gets them for, unless he listens to the channel.
    pattern: Option<Rc<[u8]>>,
    /// Whether other listeners follow him.
    is_shared: bool,
    /// All of them with that pattern, in RESP2 and RESP3, as far as they were kept.
    encoded: [Vec<u8>; 2],
}

impl Bundle {
    /// The message that a call delivers.
    pub fn new(first: Call) -> Self {
        let (bytes, further, encoded) = (bytes_of(&first), Vec::new(), Default::default());
        Bundle { first, further, bytes, pattern: None, is_shared: false, encoded }
    }

    /// Takes the next of `calls`, as far as they are messages of the same channel and there is room
    /// for each with a pattern of this length.
    pub fn fill(&mut self, calls: &mut std::vec::IntoIter<Call>, pattern_bytes: usize) {
        while let Some(call) = calls.as_slice().first()
            && call.task() == Task::Deliver
            && (call.is_sharded, &call.names) == (self.first.is_sharded, &self.first.names)
            && self.bytes + bytes_of(call) + pattern_bytes <= BYTES_MAX
        {
            self.bytes += bytes_of(call) + pattern_bytes;
            self.further.extend(calls.next());
        }
    }

    /// The call that it begins with.
    pub fn first(&self) -> &Call {
        &self.first
    }

    /// How many messages it has.
    pub fn messages(&self) -> usize {
        1 + self.further.len()
    }

    /// The next listener gets it for `pattern`, and others may follow if it `is_shared`.
    pub fn address(&mut self, pattern: Option<Rc<[u8]>>, is_shared: bool) {
        // A name is kept once, and may be long.
        if pattern.as_ref().map(Rc::as_ptr) != self.pattern.as_ref().map(Rc::as_ptr) {
            self.encoded.iter_mut().for_each(Vec::clear);
        }
        (self.pattern, self.is_shared) = (pattern, is_shared);
    }

    /// Appends the messages in RESP.
    pub fn encode(&mut self, version: Version, out: &mut Vec<u8>) {
        let kept = &mut self.encoded[usize::from(version == Version::Resp3)];
        if !kept.is_empty() {
            return out.extend_from_slice(kept);
        }
        let start = out.len();
        for call in std::iter::once(&self.first).chain(&self.further) {
            Message { pattern: self.pattern.as_deref(), ..Message::of(call) }.encode(version, out);
        }
        if self.is_shared && self.bytes <= BYTES_MAX {
            kept.extend_from_slice(&out[start..]);
        }
    }
}
