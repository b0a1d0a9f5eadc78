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

use super::collector::{CORE_DEADLINE, Collector};
use super::fetch::Caller;
use super::view::{ReplicaState, ReplicasView, RoleView, ShardView, ShardsView};

/// How long another node may take to answer. It waits for a core that is stuck before it tells of
/// its others.
pub const PEER_DEADLINE: Duration = CORE_DEADLINE.saturating_add(Duration::from_millis(300));

/// Every shard, in full where its leader's node can be reached.
pub async fn all_shards(collector: &Collector) -> ShardsView {
    let report = collector.report().await;
    let mut shards = collector.local_shards(&report);
    // Also those that lead nothing: somebody may want to know who is there.
    let nodes = other_nodes(collector);
    let answers = ask_nodes::<ShardsView>(collector, nodes.clone(), "/v1/shards?local=true").await;
    let unanswered = unanswered(&nodes, &answers);
    let weight = |view: &ShardView, node| weight(view, node, collector.placement());
    let mut tellers = vec![collector.config().node; shards.len()];
    for (node, answer) in answers {
        for theirs in answer.shards {
            let place = usize::from(theirs.shard);
            if let (Some(ours), Some(teller)) = (shards.get_mut(place), tellers.get_mut(place))
                && weight(&theirs, node) > weight(ours, *teller)
            {
                (*ours, *teller) = (theirs, node);
            }
        }
    }
    ShardsView { shards, unanswered }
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

/// How much the view that `teller` has of a shard counts: the newer one, then that of the leader
/// itself, then that of a member of its group, then that of a node which is to have a replica. The
/// others never hear that a leader is gone.
fn weight(view: &ShardView, teller: NodeId, placement: &Placement) -> impl Ord + use<> {
    let is_home = placement.rank(ShardId(view.shard), teller).is_some();
    let is_member = view.replicas.iter().any(|replica| {
        replica.node == teller.0 && !matches!(replica.role, RoleView::Outside | RoleView::Stopped)
    });
    let leader = view.leader.as_ref().map(|leader| leader.node);
    let told_by_leader = view
        .replicas
        .iter()
        .any(|replica| Some(replica.node) == leader && replica.role == RoleView::Leader);
    (view.term, told_by_leader, is_member, is_home, leader.is_some())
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
