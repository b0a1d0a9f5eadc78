//! `coracle shards digest`: do the replicas of each shard hold the same?
//!
//! A replica's state is a function of its log, so two replicas must have equal digests at equal
//! applied positions, whenever each was asked. The nodes are asked several times; what each said
//! at which position is kept, and a shard is judged at any position that all of its replicas were
//! seen at. Under heavy writes no such position may turn up; that is said, not guessed.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use super::CommandError;
use super::shards::Node;
use super::table::{Side, Table};
use crate::control::view::{HealthView, ReplicaState, ReplicasView, RoleView};

/// How often the nodes are asked at most.
const LOOKS_MAX: usize = 25;
/// Time between two looks.
const LOOK_PERIOD: Duration = Duration::from_millis(200);

/// What is known of one shard.
#[derive(Debug, Default)]
struct Comparison {
    /// The nodes whose replicas take part, by the last look.
    nodes: Vec<u16>,
    /// Whether there was one that does not.
    is_one_left_out: bool,
    /// Whether one is known to be damaged, by the last look. Its digest need not show that: it is
    /// of what was written, and not of what is there.
    is_one_damaged: bool,
    /// Digests by position and node.
    seen: BTreeMap<u64, BTreeMap<u16, String>>,
}

/// What came of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    /// All replicas hold the same at this position.
    Same(u64, String),
    /// They do not.
    Different(u64),
    /// They were not seen at one position.
    Unseen,
}

impl Comparison {
    fn add(&mut self, replica: &ReplicaState) {
        let digests = self.seen.entry(replica.applied).or_default();
        digests.insert(replica.node, replica.digest.clone());
    }

    fn verdict(&self) -> Verdict {
        // A difference between any two counts, even where a third was not seen.
        for (applied, digests) in &self.seen {
            let mut values = digests.values();
            let first = values.next();
            if values.any(|digest| Some(digest) != first) {
                return Verdict::Different(*applied);
            }
        }
        let complete = self.seen.iter().rev().find(|(_, digests)| {
            !self.nodes.is_empty() && self.nodes.iter().all(|node| digests.contains_key(node))
        });
        match complete.and_then(|(applied, digests)| Some((applied, digests.values().next()?))) {
            Some((applied, digest)) => Verdict::Same(*applied, digest.clone()),
            None => Verdict::Unseen,
        }
    }
}

/// Compares, prints, and fails unless all replicas that were reached agree. Where nodes are silent
/// or replicas take no part, it takes two of each shard.
pub fn run(node: &Node) -> Result<(), CommandError> {
    let mut shards: BTreeMap<u16, Comparison> = BTreeMap::new();
    let mut unanswered = Vec::new();
    for look in 0..LOOKS_MAX {
        if look > 0 {
            std::thread::sleep(LOOK_PERIOD);
        }
        let view: ReplicasView = node.get("/v1/replicas")?;
        take(&mut shards, &view);
        unanswered = view.unanswered;
        if !shards.is_empty() && shards.values().all(|shard| shard.verdict() != Verdict::Unseen) {
            break;
        }
    }
    let (table, problems) = judge(&shards, unanswered.is_empty());
    // A reader that has gone is no failure, and must not hide one.
    let written = io::stdout().write_all(table.as_bytes());
    if !unanswered.is_empty() {
        let nodes: Vec<String> = unanswered.iter().map(u16::to_string).collect();
        crate::logging::say(&format!("coracle: no answer from the nodes {}", nodes.join(", ")));
    }
    match problems.is_empty() {
        true => Ok(written?),
        false => Err(CommandError::Failed(problems.join("; "))),
    }
}

fn take(shards: &mut BTreeMap<u16, Comparison>, view: &ReplicasView) {
    for comparison in shards.values_mut() {
        comparison.nodes.clear();
        comparison.is_one_left_out = false;
        comparison.is_one_damaged = false;
    }
    for replica in &view.replicas {
        let comparison = shards.entry(replica.shard).or_default();
        comparison.is_one_damaged |= replica.health == HealthView::Quarantined;
        // These hold nothing, or what they hold no longer follows the log.
        if matches!(replica.role, RoleView::Outside | RoleView::Stopped) {
            comparison.is_one_left_out = true;
        } else {
            comparison.nodes.push(replica.node);
            comparison.add(replica);
        }
    }
}

fn judge(shards: &BTreeMap<u16, Comparison>, have_all_answered: bool) -> (String, Vec<String>) {
    let mut table = Table::new(&[
        ("SHARD", Side::Right),
        ("APPLIED", Side::Right),
        ("DIGEST", Side::Left),
        ("NODES", Side::Left),
        ("VERDICT", Side::Left),
    ]);
    let (mut different, mut unseen, mut alone) = (Vec::new(), Vec::new(), Vec::new());
    let mut damaged = Vec::new();
    for (shard, comparison) in shards {
        let nodes: Vec<String> = comparison.nodes.iter().map(u16::to_string).collect();
        let is_one_missing = comparison.is_one_left_out || !have_all_answered;
        let (applied, digest, verdict) = match comparison.verdict() {
            Verdict::Same(..) | Verdict::Unseen if comparison.is_one_damaged => {
                damaged.push(shard.to_string());
                (String::new(), String::new(), "DAMAGED")
            }
            Verdict::Same(applied, digest) if nodes.len() < 2 && is_one_missing => {
                alone.push(shard.to_string());
                (applied.to_string(), digest, "no other replica to compare")
            }
            Verdict::Same(applied, digest) => (applied.to_string(), digest, "same"),
            Verdict::Different(applied) => {
                different.push(shard.to_string());
                (applied.to_string(), String::new(), "DIFFERENT")
            }
            Verdict::Unseen => {
                unseen.push(shard.to_string());
                (String::new(), String::new(), "not seen at one position")
            }
        };
        let verdict = verdict.to_owned();
        table.row(vec![shard.to_string(), applied, digest, nodes.join(","), verdict]);
    }
    let mut problems = Vec::new();
    for (what, shards) in [
        ("replicas differ on", different),
        ("a replica is quarantined on", damaged),
        ("not compared, for want of a calm moment:", unseen),
        ("not compared, for want of a second replica:", alone),
    ] {
        if !shards.is_empty() {
            problems.push(format!("{what} the shards {}", shards.join(", ")));
        }
    }
    if shards.is_empty() {
        problems.push("not compared: no replica has answered".to_owned());
    }
    (table.render(), problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: u16, applied: u64, digest: &str, role: RoleView) -> ReplicaState {
        ReplicaState {
            shard: 0,
            node,
            core: 0,
            role,
            health: HealthView::Sound,
            term: 1,
            commit: applied,
            applied,
            digest: digest.to_owned(),
            keys: 0,
            bytes: 0,
            bytes_max: 0,
        }
    }

    fn verdict(looks: &[&[ReplicaState]]) -> Verdict {
        let mut shards = BTreeMap::new();
        for look in looks {
            take(&mut shards, &ReplicasView { replicas: look.to_vec(), unanswered: vec![] });
        }
        shards[&0].verdict()
    }

    #[test]
    fn replicas_are_compared_at_equal_positions_of_any_look() {
        use RoleView::{Follower, Leader, Outside};
        let (a, b, c) = (
            replica(1, 5, "x", Leader),
            replica(2, 5, "x", Follower),
            replica(3, 5, "x", Follower),
        );
        let same = Verdict::Same(5, "x".into());
        assert_eq!(verdict(&[&[a.clone(), b.clone(), c.clone()]]), same);
        let late = replica(3, 4, "w", Follower);
        assert_eq!(verdict(&[&[a.clone(), b.clone(), late.clone()]]), Verdict::Unseen);
        let ahead = replica(1, 6, "y", Leader);
        assert_eq!(
            verdict(&[&[a.clone(), b.clone(), late.clone()], &[ahead, b.clone(), c.clone()]]),
            same
        );
        let odd = replica(2, 5, "z", Follower);
        assert_eq!(verdict(&[&[a.clone(), odd, late]]), Verdict::Different(5));
        let outside = replica(3, 0, "", Outside);
        assert_eq!(verdict(&[&[a, b, outside]]), same);
    }

    #[test]
    fn a_difference_is_a_failure_that_names_the_shard() {
        let mut shards = BTreeMap::new();
        let replicas =
            vec![replica(1, 5, "x", RoleView::Leader), replica(2, 5, "y", RoleView::Follower)];
        take(&mut shards, &ReplicasView { replicas, unanswered: vec![] });
        let (table, problems) = judge(&shards, true);
        assert!(table.contains("DIFFERENT"), "{table}");
        assert_eq!(problems, vec!["replicas differ on the shards 0".to_owned()]);
    }

    #[test]
    fn one_replica_is_no_comparison_unless_there_is_no_other() {
        let mut shards = BTreeMap::new();
        let replicas = vec![replica(1, 5, "x", RoleView::Leader)];
        take(&mut shards, &ReplicasView { replicas, unanswered: vec![] });
        assert_eq!(judge(&shards, true).1, Vec::<String>::new());
        let (table, problems) = judge(&shards, false);
        assert!(!table.contains("same") && problems.len() == 1, "{table}");
        let replicas =
            vec![replica(1, 5, "x", RoleView::Leader), replica(2, 5, "x", RoleView::Stopped)];
        take(&mut shards, &ReplicasView { replicas, unanswered: vec![] });
        assert_eq!(judge(&shards, true).1, problems);
    }

    #[test]
    fn a_quarantined_replica_is_a_failure_whatever_its_digest() {
        let mut shards = BTreeMap::new();
        let mut replicas =
            vec![replica(1, 5, "x", RoleView::Leader), replica(2, 5, "x", RoleView::Follower)];
        replicas[1].health = HealthView::Quarantined;
        take(&mut shards, &ReplicasView { replicas, unanswered: vec![] });
        assert_eq!(judge(&shards, true).1, ["a replica is quarantined on the shards 0"]);
    }

    #[test]
    fn no_answer_at_all_is_no_agreement() {
        assert_eq!(judge(&BTreeMap::new(), false).1.len(), 1);
    }
}
