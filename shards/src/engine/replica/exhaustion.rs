//! The end of the indexes that versions have room for, which a busy shard reaches after years.
//!
//! Writes are refused from there on, and only a recovery helps. So it is announced long before:
//! whenever what is left has halved, and from the first time on also behind each start.

use super::super::Courier;
use super::Replica;
use crate::contract::Event;
use crate::ids::Version;

/// From this index on writes are refused: one without a version would end every replica, and again
/// at each start. What is left is for stamps.
pub(super) const WRITABLE_INDEX_MAX: u64 = Version::INDEX_MAX - (1 << 32);

/// How often the room of a log has to halve to leave so many entries, at least.
fn halvings(entries_left: u64) -> u8 {
    (entries_left.leading_zeros() - WRITABLE_INDEX_MAX.leading_zeros()) as u8
}

impl Replica {
    /// Says so if the log has less room than was last told, and stops writes where it has none.
    pub(super) fn tick_exhaustion(&mut self, courier: &mut Courier<'_>) {
        let entries_left = WRITABLE_INDEX_MAX.saturating_sub(self.raw.raft.raft_log.committed);
        if halvings(entries_left) > self.told_halvings {
            self.told_halvings = halvings(entries_left);
            courier.event(Event::RunsOutOfIndexes(self.shard, entries_left));
        }
        if entries_left == 0 {
            self.gathered_bytes_max = 0;
        }
    }
}
