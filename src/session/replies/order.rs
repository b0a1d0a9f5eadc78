//! Which requests of a connection could overtake an earlier one, and have to say so to the engine.
//!
//! Writes keep their order, and so do reads that wait for nothing. Where the two kinds meet, a
//! request is *ordered* (ADR 2). An ordered read runs with an entry of the log, which may be a
//! later one than its write's. So reads that follow it are ordered too, although the write is
//! answered by then: they form a *chain*.
//!
//! A client that always has reads under way would keep a chain for ever, and with it the latency of
//! writes. So after [`CHAINED_READS_MAX`] reads without a write the connection takes nothing until
//! its chains have ended, which takes as long as one write.
//!
//! This is the hot path: counters and bits, no allocation, nothing per key.

use shards::ids::ShardId;

/// Counters of unanswered requests; shards share one if their ids are equal modulo this.
const SHARD_COUNTERS: usize = u32::BITS as usize;
/// Reads that are ordered for the sake of other reads alone, with no write between them.
pub const CHAINED_READS_MAX: u32 = 256;

/// Requests to a shard that are at the engine.
#[derive(Clone, Copy, Debug, Default)]
struct Unanswered {
    reads: u32,
    writes: u32,
}

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Order {
    unanswered: [Unanswered; SHARD_COUNTERS],
    /// A bit for each counter, from its first ordered read until none of its reads is unanswered.
    chains: u32,
    /// Reads that have joined a chain since the last write. Zero if there is no chain.
    chained_reads: u32,
}

#[inline]
fn counter_of(shard: ShardId) -> usize {
    usize::from(shard.0) % SHARD_COUNTERS
}

impl Order {
    /// Counts a read, and returns whether it is ordered.
    #[inline]
    pub fn send_read(&mut self, shard: ShardId) -> bool {
        let counter = counter_of(shard);
        let unanswered = &mut self.unanswered[counter];
        unanswered.reads += 1;
        if unanswered.writes > 0 {
            self.chains |= 1 << counter;
            return true;
        }
        let is_chained = self.chains & (1 << counter) != 0;
        self.chained_reads += u32::from(is_chained);
        is_chained
    }

    /// Counts a write, and returns whether it is ordered.
    #[inline]
    pub fn send_write(&mut self, shard: ShardId) -> bool {
        // Replies behind it wait for a commit anyway.
        self.chained_reads = 0;
        let unanswered = &mut self.unanswered[counter_of(shard)];
        unanswered.writes += 1;
        unanswered.reads > 0
    }

    /// Notes that the engine has answered a request.
    #[inline]
    pub fn settle(&mut self, shard: ShardId, is_write: bool) {
        let counter = counter_of(shard);
        let unanswered = &mut self.unanswered[counter];
        let count = if is_write { &mut unanswered.writes } else { &mut unanswered.reads };
        *count = count.saturating_sub(1);
        if self.chains != 0 && unanswered.reads == 0 {
            self.chains &= !(1 << counter);
            if self.chains == 0 {
                self.chained_reads = 0;
            }
        }
    }

    /// Whether reads of `shard` may be unanswered.
    #[inline]
    pub fn has_reads(&self, shard: ShardId) -> bool {
        self.unanswered[counter_of(shard)].reads > 0
    }

    /// Whether any write is unanswered.
    pub fn has_writes(&self) -> bool {
        self.unanswered.iter().any(|unanswered| unanswered.writes > 0)
    }

    /// Whether reads may be unanswered that run with an entry of the log.
    pub fn has_chains(&self) -> bool {
        self.chains != 0
    }

    /// Whether the chains have to end before another request is taken.
    #[inline]
    pub fn is_catching_up(&self) -> bool {
        self.chained_reads >= CHAINED_READS_MAX
    }
}
