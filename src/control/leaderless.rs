//! Tells the log when shards are without a leader for long.
//!
//! Nobody else would: each replica that is left of a shard without a majority is well, and waits.
//! All such shards are one line, with what the other nodes say about it, and the way out.

use std::collections::BTreeSet;
use std::time::Duration;

use shards::ids::ShardId;
use tokio::time::Instant;

use super::cluster;
use super::collector::{Collector, NodeReport};
use super::view::{ReplicasView, RoleView};

/// How long shards may have no leader before that is told. An election takes about a second.
const PATIENCE: Duration = Duration::from_secs(5);
/// Time between two lines while it lasts.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);

/// Remembers since when shards have no leader, and when that was last told.
#[derive(Debug, Default)]
pub struct Watch {
    since: Option<Instant>,
    told: Option<Instant>,
}

/// What there is to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    /// Some shards still have no leader.
    Lasts,
    /// Every shard has one again, after so long.
    Over(Duration),
}

impl Watch {
    /// Looks at the shards, and tells the log what there is to tell. Due every second or so.
    pub async fn look(&mut self, collector: &Collector) {
        let report = collector.report().await;
        if report.cores.iter().all(Option::is_none) {
            // Only cores know of leaders, and these are too busy to say.
            return;
        }
        let shards = leaderless(collector, &report);
        match self.note(Instant::now(), !shards.is_empty()) {
            None => {}
            Some(News::Lasts) => {
                let (silent, empty) = missing(&shards, &cluster::all_replicas(collector).await);
                let way_out = way_out(&silent, &empty);
                tracing::warn!(
                    shards = shards.len(),
                    silent_nodes = silent,
                    empty_nodes = empty,
                    "shards have no leader and serve nobody: {way_out}"
                );
            }
            Some(News::Over(lasted)) => {
                tracing::info!(seconds = lasted.as_secs(), "every shard has a leader again");
            }
        }
    }

    fn note(&mut self, now: Instant, is_any_leaderless: bool) -> Option<News> {
        if !is_any_leaderless {
            let since = self.since.take();
            return self.told.take().and(since).map(|since| News::Over(now - since));
        }
        let since = *self.since.get_or_insert(now);
        let is_due = match self.told {
            None => now - since >= PATIENCE,
            Some(told) => now - told >= REPEAT_PERIOD,
        };
        is_due.then(|| {
            self.told = Some(now);
            News::Lasts
        })
    }
}

fn leaderless(collector: &Collector, report: &NodeReport) -> BTreeSet<u16> {
    let all = (0..collector.placement().shards()).map(ShardId);
    all.filter(|&shard| report.leader(shard).leader.is_none()).map(|shard| shard.0).collect()
}

/// The nodes that do not answer, and those that hold nothing of some of `shards`.
fn missing(shards: &BTreeSet<u16>, view: &ReplicasView) -> (String, String) {
    let of_them = view.replicas.iter().filter(|replica| shards.contains(&replica.shard));
    let empty = of_them.filter(|replica| replica.role == RoleView::Outside);
    (listed(view.unanswered.iter().copied()), listed(empty.map(|replica| replica.node)))
}

/// A recovery can lose writes, and is not named where no replica is missing.
fn way_out(silent_nodes: &str, empty_nodes: &str) -> &'static str {
    match silent_nodes.is_empty() && empty_nodes.is_empty() {
        true => "all nodes answer and have their replicas; look at their logs, disks and links",
        false => {
            "start the nodes that are down; if what a majority held is lost for good, `coracle \
             shards recover SHARD --from NODE` lets a shard go on from one replica"
        }
    }
}

fn listed(nodes: impl Iterator<Item = u16>) -> String {
    let nodes: BTreeSet<u16> = nodes.collect();
    nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_recovery_is_advised_where_all_replicas_are_there() {
        let advice = [("", ""), ("2", ""), ("", "3")].map(|(silent, empty)| way_out(silent, empty));
        assert_eq!(advice.map(|text| text.contains("shards recover")), [false, true, true]);
    }

    #[test]
    fn shards_without_a_leader_are_told_after_a_while_then_once_a_minute_and_at_the_end() {
        let start = Instant::now();
        let mut watch = Watch::default();
        let mut told = Vec::new();
        // An election that nobody needs to hear of, and then 100 seconds without a leader.
        for second in 0..200 {
            let is_any_leaderless = (10..12).contains(&second) || (50..150).contains(&second);
            let now = start + Duration::from_secs(second);
            told.extend(watch.note(now, is_any_leaderless).map(|news| (second, news)));
        }
        let over = News::Over(Duration::from_secs(100));
        assert_eq!(told, [(55, News::Lasts), (115, News::Lasts), (150, over)]);
    }
}
