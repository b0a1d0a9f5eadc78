//! How many fields and members the writes of a connection may change that are under way together.
//!
//! The time of a request runs from when it is taken, and a thousand ZADDs of a thousand members are
//! seconds of work. Who loads a collection wants to be held back, and not refused. So such writes
//! need room in a [`Window`], and what follows them stays on the socket until there is some. It
//! goes by their times: a member takes much longer in a long collection than in a new one,
//! and nobody knows here how many others load the same shard (ADR 64).
//!
//! It does not hold up a connection that has none of them under way, however much the next one is.
//! So who waits here is owed a reply, and needs nobody else to call him.

use std::collections::VecDeque;

use shards::collections::Call;
use shards::command::Operation;
use shards::ids::Nanos;
use shards::window::{Departure, Window};

use super::core_reads::Share;

/// Writes of fewer elements do not count: there is a limit to requests, too.
const COUNTED_ELEMENTS_MIN: usize = 4;
/// The least window, with which a connection begins. An element counts for a byte there.
const ELEMENTS_AT_FIRST: usize = 1_000;
/// No write follows so many, however fast the last ones were: the next may be for a long sorted
/// set, where they take a fifth of a second.
const ELEMENTS_MAX: usize = 32_000;
/// For how long they should queue. Others who write to their shard wait as long.
const QUEUEING: Nanos = Nanos(50_000_000);
/// What can be put down to distance. Several connections take each other's queues for that.
const TRIP_MAX: Nanos = Nanos(400_000_000);

/// How many fields or members an operation changes, as far as it tells.
#[inline]
pub(super) fn elements_of(operation: &Operation<'_>) -> usize {
    match operation {
        Operation::Change { call } => Call::scattered_elements(call),
        _ => 0,
    }
}

/// See the module's description. Most connections never need more than a word for it.
#[derive(Debug, Default)]
pub(super) struct Labor(Option<Box<UnderWay>>);

#[derive(Debug)]
struct UnderWay {
    window: Window,
    /// In the order of their slots, of which each has one.
    writes: VecDeque<Write>,
    /// So many of the first were under way when a request failed, which it may do in no time.
    doubtful: usize,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    sequence: u32,
    since_us: u32,
    elements: usize,
    departure: Departure,
}

impl Labor {
    /// Notes that the request with the number `sequence` changes so many elements.
    #[inline]
    pub fn begin(&mut self, sequence: u32, elements: usize, share: &Share) {
        if elements >= COUNTED_ELEMENTS_MIN {
            self.count(sequence, elements.min(ELEMENTS_MAX), share.now_us());
        }
    }

    #[inline(never)]
    fn count(&mut self, sequence: u32, elements: usize, since_us: u32) {
        let under_way = self.0.get_or_insert_with(|| {
            let window = Window::new(ELEMENTS_AT_FIRST, QUEUEING, TRIP_MAX);
            Box::new(UnderWay { window, writes: VecDeque::new(), doubtful: 0 })
        });
        let departure = under_way.window.take(elements, 0);
        under_way.writes.push_back(Write { sequence, since_us, elements, departure });
    }

    /// Notes whether a request was carried out.
    #[inline]
    pub fn note_outcome(&mut self, is_done: impl FnOnce() -> bool) {
        if let Some(under_way) = self.0.as_mut().filter(|_| !is_done()) {
            under_way.doubtful = under_way.writes.len();
        }
    }

    /// Notes that all requests before the number `head` are answered.
    #[inline]
    pub fn end_before(&mut self, head: u32, share: &Share) {
        if let Some(under_way) = &mut self.0 {
            under_way.end_before(head, share.now_us());
        }
    }

    /// Whether another request may be taken.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.0.as_deref().is_none_or(|UnderWay { window, .. }| {
            window.has_room(0) && window.under_way_bytes() < ELEMENTS_MAX
        })
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |under_way| under_way.writes.capacity() * size_of::<Write>())
    }
}

impl UnderWay {
    #[inline(never)]
    fn end_before(&mut self, head: u32, now_us: u32) {
        // Numbers begin anew in the end; there are never many at a time.
        while let Some(&Write { sequence, since_us, elements, departure }) = self.writes.front()
            && sequence.wrapping_sub(head) > u32::MAX / 2
        {
            if self.doubtful > 0 {
                self.doubtful -= 1;
                self.window.shrink(elements, departure);
            } else {
                let took = Nanos(u64::from(now_us.wrapping_sub(since_us)) * 1_000);
                self.window.note_trip(took);
                self.window.doubt_distance(took);
                self.window.adapt(elements, departure, took);
            }
            self.window.release(elements);
            self.writes.pop_front();
        }
    }
}
