//! Asking for the memory of the replicas that come next, in a frame, a turn or a tick.
//!
//! A core with many replicas has lost each from the processor's caches by the time that it comes
//! back to it, and finds its parts one miss after the other: the home, the replica, its log, the
//! end of that. So while one is dealt with, the four behind it are each brought a step nearer
//! (software pipelining: S. Chen et al., "Improving hash join performance through prefetching",
//! 2004). What a store does for keys is in `store/warm.rs`.
//!
//! Stale reads are answered one by one as they come, so their keys are asked for here, a group at a
//! time and whatever their shards. Other reads gather in their replica, which looks them up
//! together; to ask for them here as well gained nothing with 256 shards, and cost 4 % with 32.
//!
//! Invariant: nothing is changed, and nothing but time depends on what is asked for.

use super::Core;
use super::calm::Calm;
use super::frames::Items;
use super::homes::Member;
use super::replica::Replica;
use crate::command::Command;
use crate::ids::ShardId;
use crate::request::{ReadFrom, RequestBatch};
use crate::store::{Store, WARM_COMMANDS_MAX, prefetch_fields};

/// Fewer replicas stay in the caches: with 12 it gained nothing.
const REPLICAS_MIN: usize = 16;
/// Steps from a shard's number to the end of its log.
const STEPS: usize = 4;

/// Runs ahead of somebody who goes through shards.
pub(super) struct Warming<S> {
    /// Those that nothing was asked for yet; `None` where it is not worth while.
    shards: Option<S>,
    /// Those that have steps to go, the next one first.
    window: [Option<ShardId>; STEPS - 1],
    has_begun: bool,
    wants_stores: bool,
    wants_calm: bool,
}

impl<S: Iterator<Item = ShardId>> Warming<S> {
    /// For who will go through `shards`, which need not exist.
    pub fn new(core: &Core, shards: S) -> Self {
        let shards = (core.inhabited.len() >= REPLICAS_MIN).then_some(shards);
        let window = [None; STEPS - 1];
        Warming { shards, window, has_begun: false, wants_stores: false, wants_calm: false }
    }

    /// Asks for the stores of leaders as well. Followers mostly put applying off.
    pub fn with_stores(self) -> Self {
        Warming { wants_stores: true, ..self }
    }

    /// Asks for calm replicas as well. Frames and turns mostly do without them.
    pub fn with_calm(self) -> Self {
        Warming { wants_calm: true, ..self }
    }

    /// To be called before each shard is dealt with.
    #[inline]
    pub fn advance(&mut self, core: &Core) {
        if self.shards.is_some() {
            let steps = if std::mem::replace(&mut self.has_begun, true) { 1 } else { STEPS + 1 };
            (0..steps).for_each(|_| self.step(core));
        }
    }

    fn step(&mut self, core: &Core) {
        let [first, second, third] = self.window;
        let is_passed_by = |shard| core.calm(shard).is_some_and(Calm::takes_heartbeats);
        let third = third.filter(|&shard| self.wants_calm || !is_passed_by(shard));
        let fourth = self.shards.as_mut().and_then(Iterator::next);
        self.window = [second, third, fourth];
        if let Some(shard) = fourth {
            core.homes.get(usize::from(shard.0)).into_iter().for_each(prefetch_fields);
            core.router.prefetch(shard);
        }
        if let Some(replica) = replica_of(core, first) {
            replica.log().prefetch_end();
        }
        if let Some(replica) = replica_of(core, second) {
            if self.wants_stores && replica.leads() {
                prefetch_fields(replica.store());
            }
            replica.prefetch_parts();
        }
        replica_of(core, third).into_iter().for_each(prefetch_fields);
    }
}

impl Core {
    /// Asks for what the stale reads among the next requests of `batch` will find, from the one
    /// with this `number` on. Returns the number of the first that it has not looked at.
    pub(super) fn warm_stale_requests(&self, batch: &RequestBatch, number: usize) -> usize {
        let requests = batch.requests()[number..].iter().take(WARM_COMMANDS_MAX);
        let end = number + requests.len();
        let stale = requests.filter(|request| request.read_from == ReadFrom::Stale);
        self.warm_reads(stale.map(|request| (request.shard, batch.command_bytes(request))));
        end
    }

    /// The same for the next [`WARM_COMMANDS_MAX`] reads that a sibling has sent for `shard`.
    pub(super) fn warm_stale_items(&self, shard: ShardId, mut items: Items<'_>) {
        let reads = std::iter::from_fn(|| items.next_request()?.ok()).take(WARM_COMMANDS_MAX);
        let stale = reads.filter(|(flags, _)| flags.read_from() == ReadFrom::Stale);
        self.warm_reads(stale.map(|(_, command)| (shard, command)));
    }

    fn warm_reads<'a>(&'a self, reads: impl Iterator<Item = (ShardId, &'a [u8])>) {
        Store::warm_reads(reads.filter_map(|(shard, command)| {
            Some((replica_of(self, Some(shard))?.store(), Command::key(command).ok()?.0))
        }));
    }
}

fn replica_of(core: &Core, shard: Option<ShardId>) -> Option<&Replica> {
    match &core.homes.get(usize::from(shard?.0))?.as_ref()?.member {
        Member::Replica(replica) => Some(replica),
        Member::Outsider(_) => None,
    }
}
