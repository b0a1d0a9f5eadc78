//! How much a store moves within its memory, and when, so that sparse pages and chunks end.
//!
//! What to move the [arena](super::arena) and the [chunks](super::chunks) say. A little is moved at
//! the start of each log entry. But one long value may evict thousands of entries from as many
//! pages, and lies in none of them: so the more the store has lost, the more it moves. With three
//! moves for each that is gone, what stays unused comes to a fifth of what they all took. A store
//! that nobody writes to goes on with the ticks.
//!
//! Long collections are the allocator's, and are [moved](Store::relocate_collections) on its word.
//!
//! Nothing of this shows in the state, so replicas need not do it alike.

use super::policy::Policy as _;
use super::table::Keys as _;
use super::{Store, StoredKeys};
use crate::collections::Heap;

/// Entries that may be moved in any round: four times as many as it removes itself.
const MOVED_ENTRIES_MIN: usize = 256;
/// And at most, which takes some milliseconds.
const MOVED_ENTRIES_MAX: usize = 32 << 10;
/// How many entries, or bytes of blocks, are moved for each that the store has fewer than before.
pub(super) const MOVED_PER_LOST: usize = 3;
/// Room for an answer that stays until the next log entry, which may never come.
const ANSWER_BYTES_KEPT: usize = 64 << 10;
/// Room for an answer that stays until the next tick: what grows anew is copied at each doubling.
pub(crate) const ANSWER_BYTES_REUSED: usize = 1 << 20;

/// What a store remembers of its last round.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    keys: usize,
    is_since_tick: bool,
}

impl Store {
    /// Moves some entries, unless the log has seen to that since the last tick, and gives back the
    /// room of a long answer.
    pub fn compact_at_tick(&mut self) {
        if self.parting.capacity() > ANSWER_BYTES_KEPT {
            self.parting = Vec::new();
        }
        if !self.compaction.is_since_tick {
            self.compact();
        }
        self.compaction.is_since_tick = false;
    }

    /// Forgets the last answer. Its room stays only if it is so much that the next tick frees it.
    pub(super) fn forget_answer(&mut self) {
        match (ANSWER_BYTES_KEPT + 1..=ANSWER_BYTES_REUSED).contains(&self.parting.capacity()) {
            true => self.parting.clear(),
            false => self.parting = Vec::new(),
        }
    }

    /// Whether there may be anything to do at a tick.
    pub fn may_be_sparse(&self) -> bool {
        self.entries.may_be_sparse() || self.parting.capacity() > ANSWER_BYTES_KEPT
    }

    /// Moves some parts of long collections off the allocator's sparse pages, if enough of them has
    /// changed. What it passes on the way it takes off `left_bytes`, and ends when none are left.
    #[inline]
    pub fn relocate_collections(&mut self, heap: Heap, left_bytes: &mut usize) {
        if self.entries.is_relocation_due() {
            self.entries.relocate_collections(heap, self.bytes, left_bytes);
        }
    }

    /// Says that another thread goes on with the store than has filled it. The allocator knows only
    /// how full a thread's own pages are, so every part of a long collection will move once.
    pub(crate) fn hand_over(&mut self) {
        self.entries.relocate_all_collections();
    }

    /// A round: moves some entries out of sparse pages, and some blocks out of sparse chunks.
    pub(super) fn compact(&mut self) {
        self.entries.move_blocks();
        let lost = self.compaction.keys.saturating_sub(self.table.len());
        self.compaction = Compaction { keys: self.table.len(), is_since_tick: true };
        for _ in 0..(MOVED_PER_LOST * lost).clamp(MOVED_ENTRIES_MIN, MOVED_ENTRIES_MAX) {
            let Some(former) = self.entries.next_to_move() else { return };
            let address = self.entries.copy(former);
            let term = self.entries.get(address).term();
            self.scrub.count_out(former, term);
            self.scrub.count_in(address, term);
            if self.entries.is_staged(address) {
                self.stages.entry_moved(former, address);
            } else {
                let keys = StoredKeys { entries: &self.entries, secret: self.key_secret };
                self.table.replace(keys.hash(address), former, address);
            }
            self.expiry.entry_moved(&self.entries, address);
            let (policy, mut queue) = self.policy_and_queue();
            queue.entry_moved(former, address);
            policy.entry_moved(former, address);
            self.entries.release_moved(former);
        }
    }
}
