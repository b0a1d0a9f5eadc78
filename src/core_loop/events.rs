//! What the engine's events come to: the map of leaders, counters and lines of the log.
//!
//! What concerns many shards at once, as after a start, is one line for the turn. The lines for
//! each shard are at the level of debugging.

use std::cmp::max_by_key;

use shards::contract::{Difference, Event};
use shards::ids::{CoreIndex, NodeId, ShardId};

use super::state::State;
use crate::cluster_map::ClusterMap;
use crate::control::messages::CoreCounters;

/// To how many shards each thing has happened in a turn.
#[derive(Debug, Default)]
struct Tally {
    formed: u64,
    led: u64,
    lost: u64,
    joining: u64,
    restored: u64,
    promoted: u64,
    given: u64,
    /// The delay for which they were given away.
    delay_ms: u64,
    /// The longest step of a shard's time.
    step_ms: u64,
    apart: u64,
    /// The furthest that the wall clock is from the time of those.
    wall_ahead_ms: i64,
}

impl Tally {
    fn tell(&self, core: CoreIndex) {
        let &Tally { formed, led, lost, joining, restored, promoted, given, .. } = self;
        let &Tally { delay_ms, step_ms, apart, wall_ahead_ms, .. } = self;
        if formed + led + lost > 0 {
            tracing::info!(%core, formed, led, lost, "shards formed; leaderships won and lost");
        }
        if given > 0 {
            tracing::warn!(%core, given, delay_ms, "too slow to lead: shards go to other nodes");
        }
        if step_ms >= 1_000 {
            tracing::info!(%core, step_ms, "shard time makes up for an outage");
        }
        if apart > 0 {
            let text = "the wall clock and the time of shards differ";
            tracing::warn!(%core, shards = apart, wall_ahead_ms, "{text}");
        }
        if joining + restored + promoted > 0 {
            tracing::info!(%core, joining, restored, promoted, "replicas on their way to a voter");
        }
    }
}

impl State {
    /// Takes the events of a turn.
    pub fn take_events(&mut self) {
        if self.outputs.events.is_empty() {
            return;
        }
        let mut tally = Tally::default();
        for event in self.outputs.events.drain(..) {
            take_event(event, &mut tally, &mut self.cluster, &mut self.counters);
        }
        self.counters.snapshots_restored += tally.restored;
        self.counters.shards_given_away += tally.given;
        tally.tell(self.here.core);
    }
}

fn take_event(
    event: Event,
    tally: &mut Tally,
    cluster: &mut ClusterMap,
    counters: &mut CoreCounters,
) {
    match event {
        Event::LeaderChanged(shard, view) => {
            cluster.set_leader(shard, view);
            tracing::debug!(%shard, term = %view.term, leader = ?view.leader, "leader");
        }
        Event::BecameLeader(shard, term) => {
            tally.led += 1;
            tracing::debug!(%shard, %term, "leads");
        }
        Event::LostLeadership(shard, term) => {
            tally.lost += 1;
            tracing::debug!(%shard, %term, "leads no longer");
        }
        Event::Formed(shard) => {
            tally.formed += 1;
            tracing::debug!(%shard, "formed");
        }
        Event::Joining(shard) => {
            tally.joining += 1;
            tracing::debug!(%shard, "asks to be taken in");
        }
        Event::SnapshotRestored(shard, index) => {
            tally.restored += 1;
            tracing::debug!(%shard, %index, "restored from a snapshot");
        }
        Event::ClockStepped(shard, step) => {
            tally.step_ms = tally.step_ms.max(step.0);
            tracing::debug!(%shard, step_ms = step.0, "shard time steps forward");
        }
        Event::ClocksDiffer { shard, wall_ahead_ms } => {
            tally.apart += 1;
            tally.wall_ahead_ms =
                max_by_key(tally.wall_ahead_ms, wall_ahead_ms, |ms| ms.unsigned_abs());
            tracing::debug!(%shard, wall_ahead_ms, "its time is not the wall clock's");
        }
        Event::LeftBehind(shard, node) => {
            counters.followers_left_behind += 1;
            tracing::warn!(%shard, %node, "writes wait no longer for a slow follower");
        }
        Event::Swamped { arrears_bytes } => {
            counters.swampings += 1;
            tracing::warn!(arrears_bytes, "too much to apply: leaders are asked to pause");
        }
        Event::GaveWay { shard, to, delay } => {
            (tally.given, tally.delay_ms) = (tally.given + 1, delay.0 / 1_000_000);
            tracing::debug!(%shard, %to, "gives way");
        }
        Event::Bridged(shard, to) => {
            tracing::warn!(%shard, %to, "hands over to a node with a link that this one lacks");
        }
        Event::SnapshotInterrupted(shard, node) => {
            tracing::warn!(%shard, %node, "a snapshot begins anew: little room on disk");
        }
        Event::Promoted(shard) => {
            tally.promoted += 1;
            tracing::debug!(%shard, "has become a voter");
        }
        Event::Recovered(shard, epoch) => {
            tracing::warn!(%shard, epoch, "goes on from this replica alone, as ordered");
        }
        Event::RecoverRefused(shard, reason) => {
            tracing::warn!(%shard, reason, "does not go on from this replica alone");
        }
        Event::Quarantined(shard, finding) | Event::StillQuarantined(shard, finding) => {
            tracing::error!(%shard, %finding, "the replica serves nobody any more");
        }
        Event::GivenUp(shard) => {
            tracing::warn!(%shard, "the replica was given up, to be filled anew");
        }
        Event::Succeeded(shard, node) => {
            tracing::warn!(%shard, %node, "the shard was recovered elsewhere: its replica is gone");
        }
        Event::Foreign(shard, node) => tell_of_stranger(shard, node),
        Event::RunsOutOfIndexes(shard, 0) => {
            tracing::error!(%shard, "its log is used up: writes are refused until it is recovered");
        }
        Event::RunsOutOfIndexes(shard, entries_left) => {
            tracing::warn!(%shard, entries_left, "its log will be used up: plan to recover it");
        }
        Event::Rebuilt(shard, lasted) => {
            let milliseconds = lasted.0 / 1_000_000;
            tracing::warn!(%shard, milliseconds, "the replica was rebuilt");
        }
        Event::DigestsDiffer(shard, difference) => tell_difference(shard, &difference),
        Event::ReplicaStopped(shard, reason) => {
            tracing::error!(%shard, reason, "the replica stopped for good");
        }
    }
}

fn tell_of_stranger(shard: ShardId, node: NodeId) {
    tracing::error!(
        %shard,
        %node,
        "that node leads this shard with the data of another life of the cluster: start all nodes \
         with data directories that belong together, or empty this one"
    );
}

/// The replicas of a shard that is led here hold different things.
fn tell_difference(shard: ShardId, difference: &Difference) {
    let digests: Vec<String> = difference
        .digests
        .iter()
        .map(|(node, digest)| format!("node {node}: {digest:016x}"))
        .collect();
    let (index, digests) = (difference.index, digests.join(", "));
    match difference.agreed {
        Some(_) => tracing::error!(%shard, %index, digests, "a replica differs from a majority"),
        None => tracing::error!(
            %shard,
            %index,
            digests,
            "replicas differ, and no majority agrees: nothing is rebuilt"
        ),
    }
}
