//! Whose input comes next when clients send more than a core can do.
//!
//! A core that took all of it would keep every request waiting for those of everybody else: with a
//! thousand in flight for each of two hundred connections that is most of a second. So once as
//! much is under way as makes full turns, a connection with more to bring waits in a queue for its
//! next share, and its input on its socket, where it holds up nobody else. Who has little to bring
//! need not queue, and gets an answer within a few turns whatever the others send. So fq_codel
//! (RFC 8290) shares out a link: in rounds among the flows that are behind, with the others first.
//!
//! A share is large enough for what a turn and a write cost to be spread over many requests.
//! It is larger where few wait, and a turn calls fewer then, so that it is no longer (ADR 89).
//! Values in the middle of which a connection is are not counted: other limits hold there.
//!
//! Nobody with more than a little to bring passes those who wait, as long as these fill their
//! shares. Where they do not, turns would stay small and the queue would keep itself up (ADR 95).
//!
//! The exception is who asks less than he would get in the queue: a multi-get now and then. What a
//! connection brings beyond a little is a [`Debt`], which ends when each in the queue has been
//! served as much. It is a finish tag of self-clocked fair queueing (Golestani, 1994).
//!
//! Those who need not queue may keep a core full by themselves. The queue has an eighth of what
//! they bring then, or it would never be called (ADR 96).
//!
//! Invariants: who waits here has brought requests that are not answered, or others have, so that
//! another turn comes; each turn that leaves room calls some, and each of those that are called
//! raises the next turn for as long as others wait.

use std::collections::VecDeque;

use shards::request::RequestBatch;

use super::table::ConnectionId;
use crate::net::input::SCRATCH_BYTES;

/// With so many requests under way the core is full. It answers a million in a second, and needs as
/// many under way as come in while the log is written and a majority answers.
const UNDER_WAY_MAX: usize = 8 << 10;
/// With so many bytes of them it is full as well. All replicas and their disks have to take these,
/// which is done for some hundred megabytes in a second.
const UNDER_WAY_BYTES_MAX: usize = 8 << 20;
/// How many bytes the connections that one turn calls may bring together.
const CALLED_BYTES: usize = 256 << 10;
/// When those who were not called have brought so much, a full core calls as well. With less, bulk
/// loads would overrun a core that has room for all its other clients.
const PASSING_BYTES_MAX: usize = 8 * CALLED_BYTES;
/// How many turns it takes to call all of a queue, if shares can be of that size.
const ROUND_TURNS: usize = 4;
/// With a smaller share a write to a socket is hardly worth it,
const SHARE_BYTES_MIN: usize = 16 << 10;
/// and a larger one has more short requests than a connection may have in flight.
const SHARE_BYTES_MAX: usize = CALLED_BYTES / 4;
/// About what a request has on a socket beyond its length in a batch.
const FRAMING_BYTES: usize = 32;
/// How many bytes a connection may bring to a full core without having queued.
pub const SMALL_BYTES: usize = 1 << 10;
/// Who has asked so much at once is demanding: one command can name thousands of keys.
pub const MANY_REQUESTS: usize = 256;

/// How a connection stands with the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It has brought all it had, as far as is known.
    #[default]
    Even,
    /// It has brought all it had, and that was much. With more than a little it is behind.
    Demanding,
    /// It had more to bring than it was allowed to. With more than a little it queues at a
    /// crowded core.
    Behind,
    /// It is in the queue.
    Queued,
    /// It was called, and may bring its share.
    Called,
}

/// Until when a connection has to queue for more than a little, in the bytes that each in the queue
/// has been served. Those begin anew in the end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Debt(u32);

/// See the module's description.
#[derive(Debug, Default)]
pub struct Shares {
    queue: VecDeque<ConnectionId>,
    /// Requests that the engine has not answered.
    under_way: usize,
    /// Bytes of them, where each that was answered counted for as much as the others.
    under_way_bytes: usize,
    /// What those may bring who were called last; zero before anybody was.
    share_bytes: usize,
    /// What they have brought so far.
    brought_bytes: usize,
    /// What the engine was given since then, of theirs and of all others.
    given_bytes: usize,
    /// Whether those who were called before them brought at least half of what they might.
    were_filled: bool,
    /// What one would have brought who had been in the queue all the time.
    served_bytes: u32,
}

impl Shares {
    /// Whether who is behind has to queue, if these requests are `gathered` for the next turn. He
    /// does while others wait, too: a core has room behind each turn that has answered much.
    pub fn is_crowded(&self, gathered: &RequestBatch) -> bool {
        self.is_full(gathered) || self.has_queue() && self.were_filled
    }

    fn is_full(&self, gathered: &RequestBatch) -> bool {
        self.under_way + gathered.requests().len() >= UNDER_WAY_MAX
            || self.is_full_of_bytes(gathered)
    }

    /// Whether the core is full however few its requests are. Only then do long values queue part
    /// by part: among short requests one of megabytes would take a hundred rounds.
    pub fn is_full_of_bytes(&self, gathered: &RequestBatch) -> bool {
        self.under_way_bytes + gathered.bytes_len() >= UNDER_WAY_BYTES_MAX
    }

    fn is_full_already(&self) -> bool {
        self.under_way >= UNDER_WAY_MAX || self.under_way_bytes >= UNDER_WAY_BYTES_MAX
    }

    /// What a connection owes that has just brought so many bytes, more than a little.
    pub fn debt_for(&self, bytes: usize) -> Debt {
        Debt(self.served_bytes.wrapping_add(bytes.min(SHARE_BYTES_MAX) as u32))
    }

    /// How many bytes a connection may bring at once, which `has_share` or not.
    pub fn room_bytes(&self, has_share: bool, debt: Debt, gathered: &RequestBatch) -> usize {
        if self.queue.is_empty() && !self.is_full(gathered) {
            return SCRATCH_BYTES;
        }
        let is_paid = debt.0.wrapping_sub(self.served_bytes) as usize > SHARE_BYTES_MAX;
        if has_share || is_paid { self.share_bytes.max(SHARE_BYTES_MIN) } else { SMALL_BYTES }
    }

    /// Whether anybody waits for a share.
    pub fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Lets a connection wait for its share, behind the others.
    pub fn queue(&mut self, id: ConnectionId) {
        self.queue.push_back(id);
    }

    /// One who was called has added so many `requests` of so many `bytes` to those gathered.
    pub fn note_brought(&mut self, requests: usize, bytes: usize) {
        self.brought_bytes += bytes + requests * FRAMING_BYTES;
    }

    /// A turn gives these requests to the engine.
    pub fn begin_turn(&mut self, gathered: &RequestBatch) {
        self.under_way += gathered.requests().len();
        self.under_way_bytes += gathered.bytes_len();
        if self.has_queue() {
            self.given_bytes += gathered.bytes_len() + gathered.requests().len() * FRAMING_BYTES;
        }
    }

    /// The engine has answered so many.
    pub fn answered(&mut self, requests: usize) {
        let left = self.under_way.saturating_sub(requests);
        if left == 0 {
            self.under_way_bytes = 0;
        } else {
            self.under_way_bytes -= self.under_way_bytes * requests / self.under_way;
        }
        self.under_way = left;
    }

    /// How many may bring a share, now that a turn ends.
    pub fn calls(&mut self) -> usize {
        if !self.may_call() {
            return 0;
        }
        let (least, most) = (CALLED_BYTES / SHARE_BYTES_MAX, CALLED_BYTES / SHARE_BYTES_MIN);
        let calls = (self.queue.len() / ROUND_TURNS).clamp(least, most);
        self.share_bytes = CALLED_BYTES / calls;
        self.were_filled = self.brought_bytes >= CALLED_BYTES / 2;
        let each_bytes = self.brought_bytes / self.queue.len().max(calls);
        self.served_bytes = self.served_bytes.wrapping_add(each_bytes as u32);
        (self.brought_bytes, self.given_bytes) = (0, 0);
        calls
    }

    /// Whose share is next. It leaves the queue.
    pub fn next(&mut self) -> Option<ConnectionId> {
        self.queue.pop_front()
    }

    /// Whether the next turn would call somebody.
    pub fn may_call(&self) -> bool {
        let is_overdue = || self.given_bytes >= self.brought_bytes + PASSING_BYTES_MAX;
        self.has_queue() && (!self.is_full_already() || is_overdue())
    }
}

#[cfg(test)]
mod tests {
    use shards::command::{Command, Expiry, Operation, SetCondition};
    use shards::ids::ShardId;
    use shards::reply::Token;

    use super::*;

    fn batch(count: usize, value: &[u8]) -> RequestBatch {
        let (condition, expiry) = (SetCondition::Always, Expiry::Never);
        let operation = Operation::Set { value, flags: 0, condition, expiry, return_old: false };
        let mut batch = RequestBatch::default();
        for _ in 0..count {
            batch.push(ShardId(0), Token::default(), false, &Command { key: b"k", operation });
        }
        batch
    }

    #[test]
    fn shares_are_larger_where_few_wait_and_a_turn_brings_no_more_for_that() {
        for (waiting, calls, share_kibibytes) in [(1, 4, 64), (32, 8, 32), (5_000, 16, 16)] {
            let mut shares = Shares::default();
            (0..waiting).for_each(|id| shares.queue(ConnectionId(id)));
            assert_eq!(shares.calls(), calls);
            let (debt, none) = (shares.debt_for(SMALL_BYTES), RequestBatch::default());
            let room = |has_share| shares.room_bytes(has_share, debt, &none);
            assert_eq!([room(true), room(false)], [share_kibibytes << 10, SMALL_BYTES]);
        }
    }

    #[test]
    fn who_has_waited_until_each_in_the_queue_was_served_as_much_has_a_share_at_once() {
        for served_bytes in [0, u32::MAX - 2_000] {
            let mut shares = Shares { served_bytes, ..Shares::default() };
            (0..256).for_each(|id| shares.queue(ConnectionId(id)));
            let debt = shares.debt_for(3_000);
            let room_kibibytes = [(); 4].map(|()| {
                shares.note_brought(0, CALLED_BYTES);
                shares.calls();
                shares.room_bytes(false, debt, &RequestBatch::default()) >> 10
            });
            assert_eq!(room_kibibytes, [1, 1, 16, 16]);
        }
    }

    #[test]
    fn a_core_is_full_with_many_requests_or_with_many_bytes_until_they_are_answered() {
        let none = RequestBatch::default();
        for (value, fill) in [(&b"v"[..], UNDER_WAY_MAX), (&[b'v'; 20_000], 420)] {
            let mut shares = Shares::default();
            shares.begin_turn(&batch(fill - 5, value));
            shares.queue(ConnectionId(0));
            assert!(!shares.is_full(&none) && shares.calls() > 0);
            assert!(shares.is_full(&batch(5, value)), "what is gathered counts as well");
            shares.begin_turn(&batch(5, value));
            assert!(shares.is_full(&none) && shares.calls() == 0);
            for _ in 0..fill / 10 {
                shares.answered(10);
            }
            assert!(!shares.is_full(&batch(fill / 2, value)));
            shares.answered(fill);
            assert_eq!((shares.under_way, shares.under_way_bytes), (0, 0));
        }
    }

    #[test]
    fn a_core_that_others_keep_full_calls_the_queue_but_not_for_what_the_called_bring() {
        let mut shares = Shares::default();
        shares.begin_turn(&batch(UNDER_WAY_MAX, b"v"));
        shares.queue(ConnectionId(0));
        let others = batch(1, &[b'v'; PASSING_BYTES_MAX / 4]);
        for _ in 0..3 {
            let has_called = [(); 4].map(|()| {
                shares.begin_turn(&others);
                shares.calls() > 0
            });
            assert_eq!(has_called, [false, false, false, true]);
            let called = batch(8, &[b'v'; PASSING_BYTES_MAX / 4]);
            shares.note_brought(called.requests().len(), called.bytes_len());
            shares.begin_turn(&called);
            assert_eq!(shares.calls(), 0);
        }
    }
}
