//! `/readyz`: whether clients should be sent to this node.
//!
//! A node is ready when every core answers and can write its log, every shard of the cluster has a
//! leader as far as the node knows, and its own replicas are members of their groups, have caught
//! up, and are neither damaged nor being rebuilt. A node that is about to stop is not ready, so
//! that load balancers turn away before it goes.
//!
//! Whether a replica has caught up its leader must say: a follower hears only of those committed
//! entries that it has. Where the leader's node does not tell, the replica is believed.

use shards::contract::{Health, Role, ShardStatus};
use shards::ids::ShardId;

use super::collector::{Collector, NodeReport};
use super::messages::CoreReport;
use super::view::{ReadinessView, ShardsView};

/// How many entries a replica may lack and still count as caught up: less than what a busy leader
/// sends in the time between two looks.
const LAG_MAX: u64 = 1_024;

/// Reasons that are listed; the first few tell as much as hundreds.
const REASONS_MAX: usize = 10;

/// Shards without a leader that are named one by one.
const ORPHANS_MAX: usize = 3;

/// Judges a report, and what the leaders say in `view`. `draining` tells that the node is about
/// to stop.
pub fn judge(
    collector: &Collector,
    report: &NodeReport,
    view: &ShardsView,
    draining: bool,
) -> ReadinessView {
    let mut reasons = Vec::new();
    if draining {
        reasons.push("the node is about to stop".to_owned());
    }
    for (core, answer) in report.cores.iter().enumerate() {
        if answer.is_none() {
            reasons.push(format!("core {core} does not answer"));
        }
    }
    for CoreReport { core, counters, .. } in report.cores.iter().flatten() {
        if counters.log.failed > 0 {
            reasons.push(format!("the log of core {core} could not be written"));
        } else if counters.log.disk_full > 0 {
            reasons.push(format!(
                "the disk has no room for the log of core {core}, or the process no descriptor"
            ));
        } else if counters.log.hangs() {
            reasons.push(format!("a write of the log of core {core} hangs"));
        }
    }
    let placement = collector.placement();
    let all = (0..placement.shards()).map(ShardId);
    // Only those who have a replica notice that a leader is gone and none follows.
    let is_said_gone = |id: ShardId| {
        placement.rank(id, collector.config().node).is_none()
            && view.shards.get(usize::from(id.0)).is_some_and(|shard| shard.leader.is_none())
    };
    let orphans: Vec<ShardId> =
        all.filter(|&id| report.leader(id).leader.is_none() || is_said_gone(id)).collect();
    if orphans.len() > ORPHANS_MAX {
        let (count, all) = (orphans.len(), placement.shards());
        reasons.push(format!("{count} of {all} shards have no known leader"));
    } else {
        reasons.extend(orphans.iter().map(|shard| format!("shard {shard} has no known leader")));
    }
    if !orphans.is_empty() {
        reasons.extend(view.unanswered.iter().map(|node| format!("node {node} does not answer")));
    }
    // A core that answers tells of all its replicas.
    for (_, status) in report.replicas() {
        let shard = view.shards.get(usize::from(status.shard.0));
        let mut replicas = shard.into_iter().flat_map(|view| &view.replicas);
        let own = replicas.find(|replica| replica.node == collector.config().node.0);
        // Nobody lacks what is not committed: thousands of transactions may be under way.
        let lag = shard.zip(own).map_or(0, |(view, own)| view.commit.saturating_sub(own.matched));
        let far_behind = own.filter(|own| own.far_behind);
        let far_behind = far_behind.map(|_| format!("shard {} is far behind", status.shard));
        reasons.extend(replica_reason(status, lag).or(far_behind));
    }
    let ready = reasons.is_empty();
    reasons.truncate(REASONS_MAX);
    ReadinessView { ready, reasons }
}

/// Why a replica here keeps the node from being ready. `told_lag` is how many entries it lacks by
/// the word of its leader.
fn replica_reason(status: &ShardStatus, told_lag: u64) -> Option<String> {
    let shard = status.shard;
    let lag = told_lag.max(status.commit.0.saturating_sub(status.applied.0));
    match status.health {
        Health::Sound => {}
        Health::Quarantined => {
            return Some(format!("the replica of shard {shard} is damaged, and out of service"));
        }
        Health::Rebuilding => {
            return Some(format!("the replica of shard {shard} was damaged, and is being rebuilt"));
        }
    }
    match status.role {
        Role::Follower if status.is_late => Some(format!("shard {shard} is late with applying")),
        Role::Leader | Role::Follower if lag <= LAG_MAX => None,
        Role::Leader | Role::Follower => Some(format!("shard {shard} lacks {lag} entries")),
        Role::Candidate => Some(format!("shard {shard} seeks election")),
        Role::Learner => Some(format!("shard {shard} is not a voter yet")),
        Role::Outside => Some(format!("shard {shard} has not been taken into its group yet")),
        Role::Stopped => Some(format!("the replica of shard {shard} has stopped for good")),
    }
}
