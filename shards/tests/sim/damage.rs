//! Memory that fails: a bit of a value flips in one replica. It must be found, the replica must
//! serve nobody any more, and it must be rebuilt without anybody's help, one of a shard at a time;
//! no acknowledged write may be lost over it, whatever else fails meanwhile.
//!
//! Where stores are scrubbed here, all of them are in every turn, so that nobody has read the
//! flipped bit before it is found. In a cluster somebody may (docs/operations.md says so); here the
//! checkers could not tell that reader's answer from a wrong one. Where replicas are compared,
//! nobody reads the damaged one.

use history::register::Input;
use shards::contract::{AdminCommand, Durability, Health, ReadMode, Role};
use shards::ids::{Address, NodeId, ShardId};

use crate::options::{Faults, MILLI, Options, SECOND};
use crate::run::{Report, run_leniently};
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::world::{Loss, World};

/// So fast that everything is looked at in every turn.
const SCRUB_EVERYTHING: u64 = 1 << 34;
/// A damaged replica of a calm cluster is whole again within this time.
const REBUILT_WITHIN: u64 = 5 * SECOND;

/// A damaged replica may be removed so long after, even if it has started anew meanwhile: what a
/// leader has proposed may be decided by the next. Until then nobody else may lose its memory.
const LEAVES_WITHIN: u64 = 5 * SECOND;

impl World {
    /// Flips a bit at the end of the next turn of `at`, before anybody is answered in it.
    pub fn flip(&mut self, at: Address, shard: ShardId, nth_byte: u64) {
        self.tell(|| format!("a bit of shard {shard} flips at {at}"));
        if let Some(seat) = self.seat_mut(at) {
            seat.last_order = Some(AdminCommand::FlipBit { shard, nth_byte });
            self.checkers.damaged.insert((shard, at));
            self.checkers.leaving.insert((shard, at.node), self.now + LEAVES_WITHIN);
        }
    }

    /// A bit flips in a replica that its shard can spare.
    pub fn flip_some_bit(&mut self) {
        let shard = ShardId(self.chaos.below(u64::from(self.placement.shards())) as u16);
        let nodes: Vec<_> = self.placement.replicas(shard).collect();
        let node = *self.chaos.pick(&nodes);
        let nth_byte = self.chaos.below(1 << 20);
        let core = self.placement.core(shard, self.process(node).cores);
        let at = Address { node, core };
        let others_are_damaged = self.checkers.damaged.iter().any(|(known, _)| *known == shard);
        if self.can_spare_replica(shard, node) && !others_are_damaged {
            self.flip(at, shard, nth_byte);
        }
    }
}

impl Stage {
    fn health(&self, node: u16) -> Option<Health> {
        self.status(node).map(|status| status.health)
    }

    fn flip(&mut self, node: u16, nth_byte: u64) -> Result<(), String> {
        self.pass(100 * MILLI)?;
        self.world.flip(at(node), SHARD, nth_byte);
        self.pass(100 * MILLI)
    }

    /// Lets time pass until `is_so`, or for long enough.
    fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Result<(), String> {
        let until = self.world.now + REBUILT_WITHIN;
        while !is_so(self) {
            if self.world.now >= until {
                let all: Vec<_> = (1..=3).map(|node| self.status(node)).collect();
                return Err(format!("not in time: {what}: {all:#?}"));
            }
            self.pass(5 * MILLI)?;
        }
        Ok(())
    }

    /// Waits until node 1 leads sound followers that hold the same.
    fn is_whole_again(&mut self) -> Result<(), String> {
        self.wait("the shard is whole", |stage| {
            let states = [1, 2, 3]
                .map(|node| stage.status(node).map(|s| (s.role, s.health, s.applied, s.digest)));
            let [Some(first), Some(second), Some(third)] = states else { return false };
            let (leader, follower) = (Role::Leader, Role::Follower);
            [first.0, second.0, third.0] == [leader, follower, follower]
                && [first, second, third].iter().all(|state| state.1 == Health::Sound)
                && (first.2, first.3) == (second.2, second.3)
                && (first.2, first.3) == (third.2, third.3)
        })?;
        for node in [1, 2, 3] {
            let seat = self.world.seat(at(node)).ok_or("a node is gone")?;
            seat.core.store(SHARD).ok_or("a replica is gone")?.check();
        }
        Ok(())
    }

    /// Reads at all nodes.
    fn read_everywhere(&mut self) -> Result<(), String> {
        for node in [1, 2, 3] {
            self.ask_anew(node, Input::Get);
        }
        self.pass(50 * MILLI)
    }
}

fn scrubbed() -> Options {
    Options {
        scrub_bytes_per_second: SCRUB_EVERYTHING,
        scrub_pass_min: 0,
        replica_read_share: 1_000,
        ..quiet()
    }
}

/// Nothing is scrubbed, so that only a comparison can tell.
fn compared() -> Options {
    Options { scrub_bytes_per_second: 0, ..quiet() }
}

#[test]
fn a_damaged_follower_serves_nobody_and_is_rebuilt() {
    for durability in [Durability::Memory, Durability::Fsync] {
        let options = Options { durability, ..scrubbed() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(100 * MILLI).expect("no violation");
        let id = stage.world.seat(at(2)).and_then(|seat| seat.core.replica_id(SHARD));
        stage.world.flip(at(2), SHARD, 3);
        stage
            .wait("it is found", |stage| stage.health(2) == Some(Health::Quarantined))
            .expect("it is found");
        stage.read_everywhere().expect("no violation");
        stage
            .wait("it is given up", |stage| stage.health(2) == Some(Health::Rebuilding))
            .expect("");
        stage.read_everywhere().expect("no violation");
        stage.is_whole_again().expect("the shard is whole");
        assert_ne!(stage.world.seat(at(2)).and_then(|seat| seat.core.replica_id(SHARD)), id);
        let counts = stage.world.seat(at(2)).expect("a node").core.care_counts();
        assert_eq!((counts.damages, counts.quarantined, counts.rebuilt), (1, 1, 1));
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
}

#[test]
fn a_damaged_leader_hands_over_and_is_rebuilt() {
    for reads in [ReadMode::Lease, ReadMode::Quorum] {
        let mut stage = Stage::settled(Options { reads, ..scrubbed() }).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.read_everywhere().expect("no violation");
        stage.world.flip(at(1), SHARD, 0);
        for _ in 0..20 {
            stage.ask_anew(1, Input::Get);
            stage.ask_anew(2, Input::Append(b"x".as_slice().into()));
            stage.pass(20 * MILLI).expect("no violation");
        }
        stage.wait("another leads", |stage| stage.leads(2) || stage.leads(3)).expect("");
        stage.is_whole_again().expect("the shard is whole");
        assert_eq!((stage.world.checkers.quarantined, stage.world.checkers.given_up), (1, 1));
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
}

/// Its disk had said that the entry was durable. The leader that counts on it stays in office.
#[test]
fn a_follower_that_has_forgotten_what_it_acknowledged_is_rebuilt() {
    let mut met = 0;
    for variant in 0..8 {
        let options = Options { durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.pass(variant * 11 * MILLI).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(20 * MILLI).expect("no violation");
        let id = stage.world.seat(at(2)).and_then(|seat| seat.core.replica_id(SHARD));
        stage.world.crash(NodeId(2), Loss::Memory);
        let disk = &mut stage.world.process_mut(NodeId(2)).disk;
        disk.log(at(2).core).expect("a log").forget_last();
        stage.world.boot(NodeId(2));
        stage.world.checkers.damaged.insert((SHARD, at(2)));
        stage.ask_anew(1, set("another value", None));
        stage.is_whole_again().expect("the shard is whole");
        met += stage.world.checkers.quarantined;
        let now = stage.world.seat(at(2)).and_then(|seat| seat.core.replica_id(SHARD));
        assert_eq!(now != id, stage.world.checkers.given_up == 1);
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
    assert!(met > 0, "what was lost was never acknowledged");
}

/// The third member never had the entry, and the one that forgot it must not make it the leader,
/// also when it starts once more and nobody can show it what it lacks.
#[test]
fn a_follower_that_has_forgotten_something_elects_nobody() {
    let mut met = 0;
    for variant in 0..8 {
        let options = Options { durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.pass(variant * 11 * MILLI).expect("no violation");
        stage.block(&[1], &[3]);
        stage.block(&[3], &[1]);
        stage.ask_anew(1, set("value", None));
        stage.pass(20 * MILLI).expect("no violation");
        stage.world.crash(NodeId(2), Loss::Memory);
        let disk = &mut stage.world.process_mut(NodeId(2)).disk;
        disk.log(at(2).core).expect("a log").forget_last();
        stage.world.boot(NodeId(2));
        stage.world.checkers.damaged.insert((SHARD, at(2)));
        let is_found = |stage: &Stage| stage.health(2) == Some(Health::Quarantined);
        let is_found = stage.pass_until(200 * MILLI, is_found).expect("no violation");
        if is_found {
            stage.world.crash(NodeId(1), Loss::Memory);
            stage.pass(3 * SECOND).expect("no violation");
            assert!(!stage.leads(2) && !stage.leads(3), "variant {variant}");
            stage.world.crash(NodeId(2), Loss::Memory);
            stage.world.boot(NodeId(2));
            stage.world.checkers.damaged.insert((SHARD, at(2)));
            stage.pass(3 * SECOND).expect("no violation");
            assert!(!stage.leads(2) && !stage.leads(3), "variant {variant}, after a restart");
            stage.world.boot(NodeId(1));
            met += 1;
        }
        stage.unblock(&[1], &[3]);
        stage.unblock(&[3], &[1]);
        stage.is_whole_again().expect("the shard is whole");
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
    assert!(met > 0, "what was lost was never acknowledged");
}

/// The damaged one comes first by its id, and cannot be spared while the other answers nothing.
#[test]
fn a_damaged_follower_and_one_that_has_forgotten_something_are_both_rebuilt() {
    let mut met = 0;
    for variant in 0..8 {
        let options = Options { durability: Durability::Fsync, ..scrubbed() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.pass(variant * 11 * MILLI).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(20 * MILLI).expect("no violation");
        stage.world.crash(NodeId(3), Loss::Memory);
        let disk = &mut stage.world.process_mut(NodeId(3)).disk;
        disk.log(at(3).core).expect("a log").forget_last();
        stage.pass(300 * MILLI).expect("no violation");
        stage.flip(2, 2).expect("no violation");
        stage.world.boot(NodeId(3));
        stage.world.checkers.damaged.insert((SHARD, at(3)));
        stage.pass(REBUILT_WITHIN).expect("no violation");
        stage.is_whole_again().expect("the shard is whole");
        met += u32::from(stage.world.checkers.given_up == 2);
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
    assert!(met > 0, "what was lost was never acknowledged");
}

#[test]
fn a_follower_that_differs_from_a_majority_is_rebuilt() {
    let mut stage = Stage::settled(compared()).expect("no violation");
    stage.ask_anew(1, set("value", None));
    stage.flip(3, 2).expect("no violation");
    assert_eq!(stage.health(3), Some(Health::Sound));
    // The damage becomes part of the state with the next change of the value.
    stage.ask_anew(1, Input::Append(b" and more".as_slice().into()));
    stage
        .wait("it is found", |stage| stage.health(3) == Some(Health::Quarantined))
        .expect("it is found");
    stage.is_whole_again().expect("the shard is whole");
    assert_eq!((stage.world.checkers.quarantined, stage.world.checkers.given_up), (1, 1));
    stage.judge().expect("no violation");
}

#[test]
fn a_leader_that_differs_from_its_followers_hands_over_and_is_rebuilt() {
    let mut stage = Stage::settled(compared()).expect("no violation");
    stage.ask_anew(1, set("value", None));
    stage.flip(1, 2).expect("no violation");
    stage.ask_anew(1, Input::Append(b" and more".as_slice().into()));
    stage
        .wait("it is found", |stage| stage.health(1) == Some(Health::Quarantined))
        .expect("it is found");
    stage.is_whole_again().expect("the shard is whole");
    assert_eq!((stage.world.checkers.quarantined, stage.world.checkers.given_up), (1, 1));
    stage.judge().expect("no violation");
}

#[test]
fn without_a_majority_that_agrees_there_is_an_alarm_and_nothing_is_rebuilt() {
    for (nodes, damaged) in [(2, vec![2]), (3, vec![2, 3])] {
        let options = Options { cores: vec![1; nodes], ..compared() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.ask_anew(1, set("value", None));
        for &node in &damaged {
            stage.flip(node, u64::from(node)).expect("no violation");
        }
        stage.ask_anew(1, Input::Append(b" and more".as_slice().into()));
        stage.pass(REBUILT_WITHIN).expect("no violation");
        let checkers = &stage.world.checkers;
        assert_eq!((checkers.quarantined, checkers.given_up), (0, 0), "of {nodes} nodes");
        let counts = stage.world.seat(at(1)).expect("a node").core.care_counts();
        assert!(checkers.differences > 0 && counts.mismatches > 2, "{counts:?}");
        stage.judge().expect("no violation");
    }
}

#[test]
fn of_two_damaged_replicas_one_is_rebuilt_after_the_other() {
    for damaged in [[2, 3], [1, 2], [3, 1]] {
        let mut stage = Stage::settled(scrubbed()).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(100 * MILLI).expect("no violation");
        for node in damaged {
            stage.world.flip(at(node), SHARD, 1);
        }
        let is_found = |stage: &Stage| {
            damaged.iter().all(|&node| stage.health(node) == Some(Health::Quarantined))
        };
        stage.wait("both are found", is_found).expect("both are found");
        stage.is_whole_again().expect("the shard is whole");
        // The checker has seen to it that it was one at a time.
        assert_eq!(stage.world.checkers.given_up, 2);
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
}

#[test]
fn no_replica_is_removed_while_the_place_of_another_is_empty() {
    let mut stage = Stage::settled(scrubbed()).expect("no violation");
    stage.ask_anew(1, set("value", None));
    stage.pass(100 * MILLI).expect("no violation");
    for node in [2, 3] {
        stage.world.flip(at(node), SHARD, 1);
    }
    let members = |stage: &Stage| stage.status(1).map_or(0, |status| status.replicas.len());
    stage.wait("one is removed", |stage| members(stage) == 2).expect("one is removed");
    let (gone, left) = match stage.status(1).is_some_and(|s| s.replicas[1].node == NodeId(3)) {
        true => (2, 3),
        false => (3, 2),
    };
    stage.world.crash(NodeId(gone), Loss::Everything);
    stage.pass(REBUILT_WITHIN).expect("no violation");
    assert_eq!((members(&stage), stage.health(left)), (2, Some(Health::Quarantined)));
    stage.world.boot(NodeId(gone));
    stage.is_whole_again().expect("the shard is whole");
    stage.read_everywhere().expect("no violation");
    stage.judge().expect("no violation");
}

/// Node 3 is down, and the replica on node 2 has just been damaged.
fn damaged_while_another_is_missing() -> Stage {
    let options = Options { durability: Durability::Fsync, ..scrubbed() };
    let mut stage = Stage::settled(options).expect("no violation");
    stage.ask_anew(1, set("value", None));
    stage.pass(100 * MILLI).expect("no violation");
    stage.world.crash(NodeId(3), Loss::Memory);
    stage.pass(SECOND).expect("no violation");
    stage.world.flip(at(2), SHARD, 1);
    stage
}

#[test]
fn a_damaged_replica_stays_a_member_while_another_is_missing() {
    let mut stage = damaged_while_another_is_missing();
    stage.pass(REBUILT_WITHIN).expect("no violation");
    assert_eq!(stage.health(2), Some(Health::Quarantined));
    assert_eq!(stage.world.checkers.given_up, 0);
    // The shard goes on with its vote.
    let writer = stage.client(1);
    stage.ask(1, writer, set("newer", None));
    stage.pass(100 * MILLI).expect("no violation");
    assert!(!stage.world.workload.waits(writer), "the write is answered");
    stage.world.boot(NodeId(3));
    stage.is_whole_again().expect("the shard is whole");
    stage.read_everywhere().expect("no violation");
    stage.judge().expect("no violation");
}

/// Nobody can be spared while a node is away. The log of the damaged replica's core must not grow
/// for as long as that takes, and what makes it shorter is not a sound store.
#[test]
fn a_damaged_replica_has_checkpoints_and_stays_damaged_when_it_restarts() {
    let mut stage = damaged_while_another_is_missing();
    stage
        .wait("it is found", |stage| stage.health(2) == Some(Health::Quarantined))
        .expect("it is found");
    for round in 0..200 {
        stage.ask_anew(1, set(&format!("{round:04000}"), None));
        stage.pass(20 * MILLI).expect("no violation");
    }
    let log = stage.world.process_mut(NodeId(2)).disk.log(at(2).core).expect("a log");
    let segments = log.segments().len();
    assert!(segments <= 8, "{segments} segments for one value");
    stage.world.crash(NodeId(2), Loss::Memory);
    stage.world.boot(NodeId(2));
    stage.pass(SECOND).expect("no violation");
    assert_eq!(stage.health(2), Some(Health::Quarantined));
    assert_eq!(stage.world.checkers.still_quarantined, 1, "its operator is told why");
    stage.world.boot(NodeId(3));
    stage.is_whole_again().expect("the shard is whole");
    stage.read_everywhere().expect("no violation");
    stage.judge().expect("no violation");
}

/// The removal is committed by the leader and the replica that it removes, and the third member has
/// not heard of it: what it removed must not forget anything yet.
#[test]
fn a_removed_replica_forgets_nothing_before_a_majority_has_everything() {
    let mut met = 0;
    for variant in 0..8 {
        let mut stage = Stage::settled(scrubbed()).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(100 * MILLI + variant * 7 * MILLI).expect("no violation");
        stage.world.flip(at(2), SHARD, 1);
        stage
            .wait("the leader knows", |stage| {
                let replicas = stage.status(1).map(|status| status.replicas).unwrap_or_default();
                replicas.iter().any(|replica| replica.health == Health::Quarantined)
            })
            .expect("the leader knows");
        stage.block(&[1], &[3]);
        let is_removed =
            |stage: &Stage| stage.status(1).is_some_and(|status| status.replicas.len() == 2);
        let is_removed = stage.pass_until(100 * MILLI, is_removed).expect("no violation");
        stage.pass(250 * MILLI).expect("no violation");
        assert_eq!(stage.world.checkers.given_up, 0, "variant {variant}");
        met += u64::from(is_removed);
        stage.unblock(&[1], &[3]);
        stage.is_whole_again().expect("the shard is whole");
        assert_eq!(stage.world.checkers.given_up, 1, "variant {variant}");
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
    assert!(met > 0, "the removal was never committed without the third");
}

#[test]
fn a_replica_that_restarts_between_its_removal_and_the_word_of_it_comes_back() {
    let mut met = 0;
    for variant in 0..10 {
        let options = Options { durability: Durability::Fsync, ..scrubbed() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.ask_anew(1, set("value", None));
        stage.pass(100 * MILLI + variant * 13 * MILLI).expect("no violation");
        stage.world.flip(at(2), SHARD, 1);
        stage
            .wait("it is removed", |stage| {
                stage.status(1).is_some_and(|status| status.replicas.len() == 2)
            })
            .expect("it is removed");
        met += u64::from(stage.world.checkers.given_up == 0);
        stage.world.crash(NodeId(2), Loss::Memory);
        stage.pass(200 * MILLI).expect("no violation");
        stage.world.boot(NodeId(2));
        stage.is_whole_again().expect("the shard is whole");
        stage.read_everywhere().expect("no violation");
        stage.judge().expect("no violation");
    }
    assert!(met > 0, "it always knew before it stopped");
}

#[test]
fn a_shard_of_one_damaged_replica_goes_on() {
    let options = Options { cores: vec![1], ..scrubbed() };
    let mut stage = Stage::settled(options).expect("no violation");
    stage.ask_anew(1, set("value", None));
    stage.flip(1, 1).expect("no violation");
    assert_eq!(stage.health(1), Some(Health::Quarantined));
    // What was damaged is written anew before it is read.
    stage.ask_anew(1, set("other", None));
    stage.pass(100 * MILLI).expect("no violation");
    stage.ask_anew(1, Input::Get);
    stage.pass(100 * MILLI).expect("no violation");
    assert!(!stage.world.workload.is_waiting(), "everything is answered");
    stage.judge().expect("no violation");
}

fn play(seed: u64, is_verbose: bool) -> Result<Report, String> {
    let options = Options::draw(seed);
    // Without disks a node that was asked to stop waits here until all its shards are whole, while
    // they wait for it to have stopped.
    let has_disks = options.durability == Durability::Fsync;
    let drain_every = if has_disks { options.faults.drain_every } else { 0 };
    run_leniently(
        Options {
            cores: if options.cores.len() == 1 { vec![1; 3] } else { options.cores.clone() },
            scrub_bytes_per_second: SCRUB_EVERYTHING,
            scrub_pass_min: 0,
            // A core's stores stay within what is looked at in a turn.
            padding_max: options.padding_max.min(300),
            faults: Faults { flip_every: 300 * MILLI, drain_every, ..options.faults.clone() },
            ..options
        },
        is_verbose,
    )
}

/// Seeds that have failed: a leader without anything to send that did not see its followers keep up
/// (46, 78), members that had applied their own removal (215, 278), a member that was in a later
/// term than the leader that removed it (20037).
const FAILED_ONCE: [u64; 5] = [46, 78, 215, 278, 20_037];

#[test]
fn damaged_memory_is_found_and_rebuilt_under_every_fault() {
    let (first, count) = crate::seeds(150);
    let mut given_up = 0;
    let (mut failures, mut undecided) = (Vec::new(), Vec::new());
    for seed in FAILED_ONCE.into_iter().chain(first..first + count) {
        match play(seed, false) {
            Ok(report) => {
                given_up += report.given_up;
                undecided.extend((report.undecided > 0).then_some(seed));
            }
            Err(violation) => {
                println!("seed {seed}: {violation}");
                failures.push(seed);
            }
        }
    }
    println!("{count} seeds from {first}: {given_up} replicas were rebuilt");
    assert!(failures.is_empty(), "violations under the seeds {failures:?}");
    assert!(given_up > count, "{given_up} replicas were rebuilt");
    assert!(!undecided.iter().any(|seed| FAILED_ONCE.contains(seed)), "undecided: {undecided:?}");
    crate::few_are_undecided(&undecided, count);
}

#[test]
fn replay_of_damaged_memory() {
    if let Some(seed) = crate::number_from_environment("CORACLE_SIM_SEED")
        && let Err(violation) = play(seed, true)
    {
        panic!("seed {seed}: {violation}");
    }
}
