//! What a node says about all shards: its own knowledge, completed by asking the other nodes.
//!
//! One hop and no more: the nodes asked are asked for what they know themselves (`local=true`). A
//! node that does not answer within [`PEER_DEADLINE`] leaves its shards as this node knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use shards::ids::{NodeId, ShardId};
use shards::placement::Placement;
use tokio::task::JoinSet;

use super::collector::Collector;
use super::fetch::Caller;
use super::view::{ReplicaState, ReplicaView, ReplicasView, RoleView, ShardView, ShardsView};

/// How long another node may take to answer.
pub const PEER_DEADLINE: Duration = Duration::from_millis(500);

/// Every shard, in full where its leader's node can be reached.
pub async fn all_shards(collector: &Collector) -> ShardsView {
    let report = collector.report().await;
    let (here, own) = (collector.config().node, collector.local_shards(&report));
    // Also those that lead nothing: somebody may want to know who is there.
    let nodes = other_nodes(collector);
    let answers = ask_nodes::<ShardsView>(collector, nodes.clone(), "/v1/shards?local=true").await;
    let unanswered = unanswered(&nodes, &answers);
    let mut told: Vec<_> = own.into_iter().map(|view| vec![(here, view)]).collect();
    for (node, answer) in answers {
        for view in answer.shards {
            if let Some(views) = told.get_mut(usize::from(view.shard)) {
                views.retain(|(teller, _)| *teller != node);
                views.push((node, view));
            }
        }
    }
    let shards = told.into_iter().filter_map(|views| best_view(collector.placement(), views));
    ShardsView { shards: shards.collect(), unanswered }
}

/// What the replicas of this node hold. It has not answered if one of its cores has not.
pub async fn own_replicas(collector: &Collector) -> ReplicasView {
    let report = collector.report().await;
    let unanswered = report.silent_cores().take(1).map(|_| collector.config().node.0).collect();
    ReplicasView { replicas: collector.local_replicas(&report), unanswered }
}

/// What every replica holds, by shard and node, and who did not say.
pub async fn all_replicas(collector: &Collector) -> ReplicasView {
    let mut all = own_replicas(collector).await;
    let others = other_nodes(collector);
    let answers =
        ask_nodes::<ReplicasView>(collector, others.clone(), "/v1/replicas?local=true").await;
    all.unanswered.extend(unanswered(&others, &answers));
    for (NodeId(node), answer) in answers {
        all.replicas.extend(answer.replicas.into_iter().filter(|replica| replica.node == node));
        all.unanswered.extend(answer.unanswered.contains(&node).then_some(node));
    }
    all.replicas.sort_by_key(|replica: &ReplicaState| (replica.shard, replica.node));
    all.unanswered.sort_unstable();
    all
}

fn unanswered<T>(asked: &BTreeSet<NodeId>, answers: &BTreeMap<NodeId, T>) -> Vec<u16> {
    asked.iter().filter(|node| !answers.contains_key(node)).map(|node| node.0).collect()
}

fn other_nodes(collector: &Collector) -> BTreeSet<NodeId> {
    let own = collector.config().node;
    collector.placement().nodes().iter().copied().filter(|node| *node != own).collect()
}

/// Of what nodes have told of one shard, the newest view, then that of the leader itself, then that
/// of a node with a replica: the others never hear that a leader is gone. Among equals the first.
///
/// Before all comes a leader that a majority follows. A replica from another life of the cluster
/// (ADR 86) may have any term, and would make a shard that serves look ready to be recovered.
fn best_view(placement: &Placement, mut views: Vec<(NodeId, ShardView)>) -> Option<ShardView> {
    let leader_of = |view: &ShardView| view.leader.as_ref().map(|leader| leader.node);
    let weight = |(teller, view): &(NodeId, ShardView)| {
        let (shard, leader) = (ShardId(view.shard), leader_of(view));
        let has_replica = |node: NodeId| placement.rank(shard, node).is_some();
        let leads = |replica: &ReplicaView| {
            Some(replica.node) == leader && replica.role == RoleView::Leader
        };
        let told_by_leader = view.replicas.iter().any(leads);
        let agreeing = views.iter().filter(|(node, other)| {
            has_replica(*node) && (other.term, leader_of(other)) == (view.term, leader)
        });
        let is_followed =
            told_by_leader && 2 * agreeing.count() > placement.replicas(shard).count();
        (is_followed, view.term, told_by_leader, has_replica(*teller), leader.is_some())
    };
    let best = (0..views.len()).rev().max_by_key(|&place| weight(&views[place]))?;
    Some(views.swap_remove(best).1)
}

/// Asks several nodes at once, and gives the answers of those that gave one.
async fn ask_nodes<T: DeserializeOwned + Send + 'static>(
    collector: &Collector,
    nodes: BTreeSet<NodeId>,
    path: &'static str,
) -> BTreeMap<NodeId, T> {
    let mut asked = JoinSet::new();
    for node in nodes {
        if let Some(address) = collector.config().http_address(node) {
            let caller = collector.caller().clone();
            asked.spawn(async move { (node, ask_node(&caller, address, path).await) });
        }
    }
    let mut answers = BTreeMap::new();
    while let Some(finished) = asked.join_next().await {
        if let Ok((node, Some(answer))) = finished {
            answers.insert(node, answer);
        }
    }
    answers
}

async fn ask_node<T: DeserializeOwned>(
    caller: &Caller,
    address: SocketAddr,
    path: &str,
) -> Option<T> {
    match caller.get(address, path, PEER_DEADLINE).await {
        Ok(answer) if answer.status.is_success() => serde_json::from_slice(&answer.body)
            .inspect_err(|error| tracing::warn!(%address, %error, "a node's answer is no answer"))
            .ok(),
        Ok(answer) => {
            tracing::debug!(%address, status = %answer.status, "a node could not say");
            None
        }
        Err(error) => {
            tracing::debug!(%error, "a node did not answer");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::view::{HealthView, LeaderPlace};

    /// The term and the leader that count, of those that the nodes from 1 on tell.
    fn believed(told: &[(u64, Option<u16>)]) -> (u64, Option<u16>) {
        let placement = Placement::new((1..=3).map(NodeId).collect(), 1).expect("a layout");
        let view = |(node, &(term, leader)): (u16, &(u64, Option<u16>))| {
            let role = if leader == Some(node) { RoleView::Leader } else { RoleView::Follower };
            let (health, far_behind) = (HealthView::Sound, false);
            let replicas =
                vec![ReplicaView { node, core: 0, role, matched: 0, lag: 0, far_behind, health }];
            let leader = leader.map(|node| LeaderPlace { node, core: 0, addr: String::new() });
            (NodeId(node), ShardView { term, leader, replicas, ..ShardView::default() })
        };
        let best = best_view(&placement, (1..).zip(told).map(view).collect()).expect("a view");
        (best.term, best.leader.map(|leader| leader.node))
    }

    #[test]
    fn a_leader_that_a_majority_follows_counts_for_more_than_a_higher_term() {
        assert_eq!(believed(&[(9, None), (2, Some(2)), (2, Some(2))]), (2, Some(2)));
        assert_eq!(believed(&[(9, None), (2, Some(2)), (1, Some(2))]), (9, None));
        assert_eq!(believed(&[(9, None), (2, Some(2))]), (9, None));
    }
}
