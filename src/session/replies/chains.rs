//! Finds the reads of a key among a connection's requests, without a look at all of them.
//!
//! A write has to know of them (`followed_reads`). So reads whose keys have the same hash are
//! chained, from the newest backwards. That is done when a write comes, and not before: a
//! connection that only reads pays with an addition for each. There are at least as many chains as
//! slots, so a write passes by less than one other read on average, in a pipeline of any depth.
//!
//! Invariant: of the reads in the ring, all but the newest `unchained` are in their chains. A chain
//! may lead on to slots that are not of it, since numbers are used again; it leaves none out.

use std::hash::BuildHasher as _;
use std::sync::LazyLock;

use ahash::RandomState;

use super::ReplyQueue;

/// Chains that a connection begins with.
const CHAINS_MIN: usize = 16;
/// Its seed is secret: who made keys collide would get a look at 1,024 slots for each key of a DEL.
static HASHER: LazyLock<RandomState> = LazyLock::new(|| {
    // Tests count what is passed by.
    let seed = if cfg!(test) { 1 } else { std::hash::RandomState::new().hash_one(()) };
    RandomState::with_seeds(seed, 2, 3, 4)
});

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Chains {
    /// The number of the newest read of each chain. There are none, or a power of two.
    newest: Box<[u32]>,
    /// Reads since the last were chained. They may have left the ring.
    unchained: u32,
    last_read: u32,
}

impl Chains {
    /// Notes that the slot `sequence` has a read that asks for the first part of a value.
    #[inline]
    pub fn note_read(&mut self, sequence: u32) {
        self.unchained = self.unchained.saturating_add(1);
        self.last_read = sequence;
    }

    /// The number of the last such slot, or any number if there was none.
    #[inline]
    pub fn last_read(&self) -> u32 {
        self.last_read
    }

    /// Memory held.
    #[cfg(test)]
    pub fn capacity_bytes(&self) -> usize {
        size_of_val(&*self.newest)
    }

    fn newest_of(&mut self, key: &[u8]) -> &mut u32 {
        let chain = HASHER.hash_one(key) as usize & (self.newest.len() - 1);
        &mut self.newest[chain]
    }
}

impl ReplyQueue {
    /// The offset of the newest slot that may be a read of `key`.
    pub(super) fn newest_read(&mut self, key: &[u8]) -> Option<usize> {
        if self.chains.unchained > 0 {
            self.chain_reads();
        }
        if self.chains.newest.is_empty() {
            return None;
        }
        let offset = self.chains.newest_of(key).wrapping_sub(self.head) as usize;
        (offset < self.slots.len()).then_some(offset)
    }

    /// The offset of the slot before that at `offset` which may be a read of the same key.
    pub(super) fn earlier_read(&self, offset: usize) -> Option<usize> {
        let earlier = self.slots.get(offset)?.partial?.earlier.wrapping_sub(self.head) as usize;
        (earlier < offset).then_some(earlier)
    }

    fn chain_reads(&mut self) {
        let mut unchained = std::mem::take(&mut self.chains.unchained);
        let mut first = self.slots.len();
        if self.chains.newest.len() < first.max(CHAINS_MIN) {
            let chains = first.max(CHAINS_MIN).next_power_of_two();
            self.chains.newest = vec![self.head.wrapping_sub(1); chains].into();
            first = 0;
        }
        while first > 0 && unchained > 0 {
            first -= 1;
            unchained -= u32::from(self.slots[first].partial.is_some());
        }
        for offset in first..self.slots.len() {
            let slot = &mut self.slots[offset];
            let Some(partial) = &mut slot.partial else { continue };
            let newest = self.chains.newest_of(self.held.get(slot.held));
            partial.earlier = std::mem::replace(newest, self.head.wrapping_add(offset as u32));
        }
    }
}

#[cfg(test)]
mod tests {
    use shards::command::{Command, Operation};
    use shards::ids::ShardId;
    use shards::reply::{Reply, Status, Token};
    use shards::request::RequestBatch;

    use super::*;
    use crate::commands::render::RespReply;
    use crate::session::BufferPool;
    use crate::session::replies::ReplyContext;
    use crate::session::tests::Shuffle;

    fn read(queue: &mut ReplyQueue, key: &[u8]) {
        let command = Command { key, operation: Operation::GetStart { halvings: 0, peek: false } };
        let context = ReplyContext::Resp(RespReply::default());
        queue.request(context, &[], ShardId(0), &command, (1, &mut RequestBatch::default()));
    }

    fn passed_by(queue: &mut ReplyQueue, key: &[u8]) -> Vec<usize> {
        let newest = queue.newest_read(key);
        std::iter::successors(newest, |&offset| queue.earlier_read(offset)).collect()
    }

    #[test]
    fn every_read_of_a_key_is_found_as_the_ring_grows_shrinks_and_wraps() {
        let mut random = Shuffle::new(1);
        let (mut queue, mut buffers) = (ReplyQueue::default(), BufferPool::default());
        queue.start_at(u32::MAX - 2_000);
        for step in 0..20_000 {
            let key = [random.below(40) as u8];
            match random.below(if step / 2_000 % 2 == 0 { 8 } else { 14 }) {
                0..=2 => read(&mut queue, &key),
                3 => queue.answer(&mut buffers, |_| {}),
                4 => {
                    let found = passed_by(&mut queue, &key);
                    for (offset, slot) in queue.slots.iter().enumerate() {
                        let is_read = slot.partial.is_some() && queue.held.get(slot.held) == key;
                        assert!(!is_read || found.contains(&offset), "step {step}");
                    }
                }
                5 => queue.trim(),
                _ => {
                    let token = Token { sequence: queue.head, ..Token::default() };
                    let reply = Reply::bare(token, Status::Overloaded);
                    queue.reply(&reply, None, &mut buffers, &mut RequestBatch::default());
                }
            }
        }
    }

    #[test]
    fn a_write_passes_by_few_other_reads_also_where_all_keys_end_alike() {
        let mut queue = ReplyQueue::default();
        let key = |number: usize| format!("user:{number}:profile").into_bytes();
        let mut passed = 0;
        for number in 0..1_000 {
            read(&mut queue, &key(2 * number));
            passed += passed_by(&mut queue, &key(2 * number + 1)).len();
        }
        assert!(passed < 1_000, "{passed}");
    }
}
