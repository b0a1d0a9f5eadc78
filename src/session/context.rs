//! What a session needs from the core it runs on, lent for the time of a call.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use shards::contract::{Durability, Now};
use shards::ids::{Eviction, Nanos};
use shards::request::RequestBatch;

use crate::cluster_map::ClusterMap;
use crate::commands::scripts::rounds::Rounds;
use crate::commands::transactions::SpareCommits;
use crate::config::NodeConfig;
use crate::passwords::Passwords;
use crate::pubsub::PubSub;
use crate::scripts::library::Library;
use crate::session::clients::ClientDirectory;
use crate::session::recent_limits::RecentLimits;
use crate::waiting::Waiting;

/// Lent to a session by the core loop.
#[derive(Debug)]
pub struct SessionContext<'a> {
    /// The clocks, read once per batch of input.
    pub now: Now,
    /// Where requests for the engine go.
    pub requests: &'a mut RequestBatch,
    /// Who owns what.
    pub cluster: &'a ClusterMap,
    /// What the server says about itself.
    pub facts: &'a ServerFacts,
    /// The connections of this core.
    pub clients: &'a mut ClientDirectory,
    /// Output buffers of this core.
    pub buffers: &'a mut BufferPool,
    /// What sessions count.
    pub counters: &'a mut SessionCounters,
    /// The scripts of this core.
    pub scripts: &'a mut Rounds,
    /// Who listens on this core, and what it wants of all others.
    pub pubsub: &'a mut PubSub,
    /// What its clients wait for.
    pub waiting: &'a mut Waiting,
}

/// What the sessions of a core have counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Commands taken.
    pub commands: u64,
    /// Connections closed for what they sent, or did not send in time.
    pub protocol_errors: u64,
    /// Commands answered with an error before they reached the engine.
    pub refused: u64,
    /// Of those, the ones answered with a redirection.
    pub redirections: u64,
    /// And the ones that had waited too long.
    pub late: u64,
    /// Wrong passwords.
    pub wrong_passwords: u64,
    /// Commands outside of scripts that have left something to chance.
    pub draws: u64,
    /// Scripts that only read, with the commands and transactions that are carried out as such.
    pub reading_scripts: u64,
    /// The same for those that may write.
    pub writing_scripts: u64,
}

/// Totals over all cores of the node, as last published. What is not known yet is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeTotals {
    /// Open client connections.
    pub connections: u64,
    /// Client connections accepted.
    pub connections_accepted: u64,
    /// Client connections turned away.
    pub connections_refused: u64,
    /// Commands taken.
    pub commands: u64,
    /// Commands taken in the last second.
    pub commands_per_second: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
    /// Live keys of the shards led here.
    pub keys_led: u64,
    /// The same for the core that has these totals.
    pub keys_led_by_core: u64,
    /// Live keys of all replicas here.
    pub keys: u64,
    /// Accounted bytes of all replicas here.
    pub bytes: u64,
    /// Accounted bytes that all replicas here may hold.
    pub limit_bytes: u64,
    /// The same for the one that may hold most; zero while that is not known.
    pub shard_limit_bytes: u64,
    /// Which entries are evicted first, once that is known.
    pub eviction: Option<Eviction>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Entries evicted.
    pub evicted: u64,
    /// Entries expired.
    pub expired: u64,
    /// Sum of the applied indices of all replicas here.
    pub applied: u64,
    /// Resident memory of the process, in bytes.
    pub resident_bytes: u64,
    /// Processor time used in user mode.
    pub cpu_user: Duration,
    /// Processor time used in the kernel.
    pub cpu_system: Duration,
}

/// What the server says about itself.
#[derive(Clone, Debug)]
pub struct ServerFacts {
    /// 40 hexadecimal digits, new for each life of the process.
    pub run_id: String,
    /// Process id.
    pub process_id: u32,
    /// When the process started.
    pub started: Now,
    /// Number of cores of this node.
    pub cores: u16,
    /// The any-core data port.
    pub port: u16,
    /// Accounted bytes this node may hold.
    pub memory_bytes: u64,
    /// Client connections this node takes.
    pub connections_max: u32,
    /// Longest value a client may store, in bytes.
    pub value_bytes_max: usize,
    /// How long a request may take.
    pub request_deadline: Nanos,
    /// For how long a connection may be behind at a full core before it is refused; zero for ever.
    pub shed_after: Nanos,
    /// How long the requests of one that reads and writes may keep waiting there; zero for ever.
    pub shed_mixed_after: Nanos,
    /// What an acknowledgement means.
    pub durability: Durability,
    /// Which entries are evicted first, as configured.
    pub eviction: Eviction,
    /// Totals of the node, refreshed by the core loop about once a second.
    pub totals: NodeTotals,
    /// What CONFIG SET asked for just now and the totals may not show yet.
    pub recent_limits: Arc<RecentLimits>,
    /// The scripts that this node has seen.
    pub scripts: Arc<Library>,
    /// What lets clients in.
    pub passwords: Passwords,
}

impl ServerFacts {
    /// Accounted bytes that this node may hold: as last set for the cluster, once that is known.
    pub fn memory_limit(&self, now: Now) -> u64 {
        match (self.recent_limits.memory_bytes(now.monotonic), self.totals.limit_bytes) {
            (Some(recent), _) => recent,
            (None, 0) => self.memory_bytes,
            (None, limit) => limit,
        }
    }

    /// The limit as it is set, which is that of a node with `replicas_max` replicas. A lower one,
    /// once read and written back, would shrink the whole cluster.
    pub fn memory_setting(&self, now: Now, replicas_max: u64) -> u64 {
        match (self.recent_limits.memory_bytes(now.monotonic), self.totals.shard_limit_bytes) {
            (Some(recent), _) => recent,
            (None, 0) => self.memory_bytes,
            (None, limit) => limit * replicas_max,
        }
    }

    /// Which entries are evicted first, in Redis' words: as last set for the cluster.
    pub fn eviction_policy(&self, now: Now) -> &'static str {
        let recent = self.recent_limits.eviction(now.monotonic);
        match recent.or(self.totals.eviction).unwrap_or(self.eviction) {
            Eviction::Lru => "allkeys-lru",
            Eviction::Sieve => "allkeys-sieve",
        }
    }
}

impl ServerFacts {
    /// The facts that follow from the configuration, `started` now.
    pub fn new(config: &NodeConfig, cores: u16, run_id: String, started: Now) -> Self {
        ServerFacts {
            run_id,
            process_id: std::process::id(),
            started,
            cores,
            port: config.port,
            memory_bytes: config.memory_bytes,
            eviction: config.eviction,
            connections_max: config.connections_max,
            value_bytes_max: config.value_bytes_max.min(proto::limits::VALUE_BYTES_MAX),
            request_deadline: Nanos(config.request_deadline.as_nanos() as u64),
            shed_after: Nanos(config.shed_after.as_nanos() as u64),
            shed_mixed_after: Nanos(config.shed_mixed_after.as_nanos() as u64),
            durability: config.durability,
            totals: NodeTotals::default(),
            recent_limits: Arc::default(),
            scripts: Arc::default(),
            passwords: config.passwords.clone(),
        }
    }
}

/// Output buffers that no connection needs right now, for those that do. The last one given back
/// is the next one taken, as it is likely to be in the processor's cache.
#[derive(Debug, Default)]
pub struct BufferPool {
    buffers: Vec<Vec<u8>>,
    /// Their capacity together.
    buffers_bytes: usize,
    large: Vec<Vec<u8>>,
    /// The same for what transactions need.
    pub commits: SpareCommits,
}

/// Size of a new buffer, in bytes.
const BUFFER_BYTES: usize = 4 << 10;
/// Largest buffer that is kept, in bytes.
pub(super) const BUFFER_KEPT_BYTES: usize = 256 << 10;
/// Number of buffers that are kept: as many as connections are likely to be flushed in one turn.
const BUFFERS_KEPT: usize = 256;
/// What they may hold together, in bytes.
const BUFFERS_KEPT_BYTES: usize = 8 << 20;
/// Number of larger buffers that are kept for large values, and the largest of them in bytes:
/// memory that is touched for the first time costs more than what is copied to it.
const LARGE_BUFFERS_KEPT: usize = 4;
const LARGE_BUFFER_KEPT_BYTES: usize = 4 << 20;

impl BufferPool {
    /// An empty buffer with some capacity.
    pub fn take(&mut self) -> Vec<u8> {
        let Some(buffer) = self.buffers.pop() else { return Vec::with_capacity(BUFFER_BYTES) };
        self.buffers_bytes -= buffer.capacity();
        buffer
    }

    /// An empty buffer for about so many bytes. Its capacity may be less, but is not much more.
    pub fn take_for(&mut self, bytes: usize) -> Vec<u8> {
        let large = match bytes > BUFFER_KEPT_BYTES {
            true => self.take_large(bytes..=2 * bytes),
            false => None,
        };
        large.unwrap_or_else(|| self.take())
    }

    /// An empty buffer of a size for large values, if there is one with such a capacity.
    pub fn take_large(&mut self, capacity: RangeInclusive<usize>) -> Option<Vec<u8>> {
        let place = self.large.iter().position(|buffer| capacity.contains(&buffer.capacity()))?;
        Some(self.large.swap_remove(place))
    }

    /// Takes a buffer back, or frees it if it is too large or there are enough.
    pub fn give(&mut self, mut buffer: Vec<u8>) {
        let bytes = buffer.capacity();
        buffer.clear();
        if (1..=BUFFER_KEPT_BYTES).contains(&bytes) {
            // One backlog would otherwise leave no room for the buffers of all other connections.
            let spared_bytes = if bytes > BUFFER_BYTES { BUFFERS_KEPT * BUFFER_BYTES } else { 0 };
            let has_room = self.buffers_bytes + bytes + spared_bytes <= BUFFERS_KEPT_BYTES;
            if self.buffers.len() < BUFFERS_KEPT && has_room {
                self.buffers_bytes += bytes;
                self.buffers.push(buffer);
            }
        } else if (1..=LARGE_BUFFER_KEPT_BYTES).contains(&bytes) {
            // Sizes change, so the oldest makes room.
            if self.large.len() == LARGE_BUFFERS_KEPT {
                self.large.remove(0);
            }
            self.large.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_pool_keeps_is_bounded_and_fits_who_takes_it() {
        let mut pool = BufferPool::default();
        for bytes in [200 << 10, 1 << 20, 1 << 10] {
            (0..1_000).for_each(|_| pool.give(Vec::with_capacity(bytes)));
        }
        let kept: usize = pool.buffers.iter().map(Vec::capacity).sum();
        assert_eq!(kept, pool.buffers_bytes);
        assert!(kept <= BUFFERS_KEPT_BYTES && pool.large.len() == LARGE_BUFFERS_KEPT);
        assert!(pool.take_for(300 << 10).capacity() < 1 << 20, "that is held for nothing");
        assert!(pool.take_for(1 << 20).capacity() >= 1 << 20);
        (0..2_000).for_each(|_| drop(pool.take()));
        assert_eq!(pool.buffers_bytes, 0);
    }
}
