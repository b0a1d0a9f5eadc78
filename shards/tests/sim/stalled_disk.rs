//! A disk is slow, or takes nothing for long, as when it is full, and clients go on.

use history::register::Input;
use shards::contract::{Durability, ReadMode, Role};
use shards::ids::{Index, NodeId, ShardId};
use shards::reply::Status;
use shards::request::RequestBatch;

use crate::laggards::{Load, Play};
use crate::options::{Disks, MILLI, Options, SECOND};
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::world::{Loss, Mail};

const STALL: u64 = 3 * SECOND;

/// Each read is a round of heartbeats, whose answers node 3 cannot send.
fn says_a_bounded_amount(mut play: Play) {
    let until = play.stage.world.now + STALL;
    play.stage.world.seat_mut(at(3)).expect("it runs").disk_stalled_until = until;
    play.write(Load::Rate(1), 200 * MILLI);
    let (reader, mut most) = (play.stage.client(1), 0);
    while play.stage.world.now < until {
        play.stage.ask(1, reader, Input::Get);
        play.stage.pass(2 * MILLI).expect("no violation");
        let held = play.stage.world.seat(at(3)).expect("it runs").core.held();
        most = most.max(held.unsent).max(held.unwritten);
    }
    assert!((200..300).contains(&most), "{most} messages waited");
    play.stage.pass(2 * SECOND).expect("no violation");
    assert!(play.has_caught_up());
}

fn filled() -> Play {
    Play::with(Options { durability: Durability::Fsync, ..quiet() }, 4)
}

#[test]
fn answers_that_wait_for_a_disk_are_bounded() {
    says_a_bounded_amount(filled());
}

#[test]
fn answers_that_wait_for_an_installation_are_bounded() {
    let mut play = filled();
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.world.boot(NodeId(3));
    let is_restored = play.stage.pass_until(5 * SECOND, |stage| stage.world.checkers.restores == 1);
    assert_eq!(is_restored, Ok(true));
    says_a_bounded_amount(play);
}

#[test]
fn rounds_of_a_node_that_is_alone_do_not_wait_for_its_disk() {
    let (cores, durability) = (vec![1], Durability::Fsync);
    let mut stage =
        Stage::settled(Options { cores, replicas: 1, durability, ..quiet() }).expect("settled");
    let until = stage.world.now + STALL;
    stage.world.seat_mut(at(1)).expect("it runs").disk_stalled_until = until;
    stage.ask_anew(1, set("waits", None));
    for _ in 0..100 {
        stage.ask_anew(1, Input::Get);
        stage.pass(2 * MILLI).expect("no violation");
    }
    let held = stage.world.seat(at(1)).expect("it runs").core.held();
    assert_eq!(held.unwritten, 1);
}

fn stall(stage: &mut Stage, nodes: &[u16], lasts: u64) {
    for &node in nodes {
        let until = stage.world.now + lasts;
        stage.world.seat_mut(at(node)).expect("it runs").disk_stalled_until = until;
    }
}

fn answered(stage: &Stage) -> u64 {
    stage.world.workload.answers.values().sum()
}

/// Whether node 1 answers a read at once, while a write waits for the disks of these nodes.
fn reads_past_the_disks_of(mut stage: Stage, nodes: &[u16]) -> bool {
    stall(&mut stage, nodes, 300 * MILLI);
    stage.ask_anew(1, set("waits", None));
    stage.pass(20 * MILLI).expect("no violation");
    let before = answered(&stage);
    stage.ask_anew(1, Input::Get);
    stage.pass(5 * MILLI).expect("no violation");
    let is_answered = answered(&stage) == before + 1;
    stage.pass(SECOND).expect("no violation");
    stage.judge().expect("no violation");
    is_answered
}

#[test]
fn reads_wait_neither_for_the_disk_of_their_leader_nor_for_those_of_its_followers() {
    for reads in [ReadMode::Lease, ReadMode::Quorum] {
        for nodes in [&[1][..], &[2, 3], &[1, 2, 3]] {
            let options = Options { durability: Durability::Fsync, reads, ..quiet() };
            let stage = Stage::settled(options).expect("settled");
            assert!(reads_past_the_disks_of(stage, nodes), "{reads:?}, with {nodes:?}");
        }
    }
}

/// Shards 0 and 3 are led by node 1. The latter is written to while these disks stand still.
fn beside_a_written_shard(reads: ReadMode, stalled: &[u16]) -> Stage {
    let options = Options { durability: Durability::Fsync, reads, shards: 4, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    stage.ask_anew(1, set("is read", None));
    stage.pass(100 * MILLI).expect("no violation");
    stall(&mut stage, stalled, 10 * SECOND);
    let (writer, mut batch) = (stage.client(1), RequestBatch::default());
    stage.world.request(writer, ShardId(3), 0, set("waits", None), &mut batch);
    stage.world.mail(at(1), None, Mail::Requests(batch));
    stage
}

#[test]
fn a_shard_without_entries_under_way_keeps_its_leader_while_all_disks_stand_still() {
    for reads in [ReadMode::Lease, ReadMode::Quorum] {
        let mut stage = beside_a_written_shard(reads, &[1, 2, 3]);
        for (tenth, node) in (0..90).zip((1..=3).cycle()) {
            if tenth % 20 == 10 {
                stage.ask_anew(node, set("waits behind the other shard's write", None));
            }
            stage.ask_anew(node, Input::Get);
            stage.pass(100 * MILLI).expect("no violation");
            assert_eq!(stage.world.workload.last_found(), Some(true), "{reads:?}, at {tenth}");
        }
        stage.judge().expect("no violation");
    }
}

#[test]
fn a_shard_that_is_only_read_leaves_a_disk_that_stands_still_for_one_that_does_not() {
    for (stalled, successor) in [(&[1][..], 2), (&[1, 2], 3)] {
        let mut stage = beside_a_written_shard(ReadMode::Lease, stalled);
        let is_told = |stage: &Stage| stage.role(successor) != Some(Role::Follower);
        assert_eq!(stage.pass_until(700 * MILLI, is_told), Ok(true), "{stalled:?}");
    }
}

#[test]
fn a_leader_that_has_replaced_a_member_commits_with_either_follower_and_not_without_its_disk() {
    let replaced = || {
        let options = Options { durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("settled");
        stage.world.crash(NodeId(3), Loss::Everything);
        stage.world.boot(NodeId(3));
        stage.pass(3 * SECOND).expect("no violation");
        stage
    };
    assert!(reads_past_the_disks_of(replaced(), &[1]));
    for silent in [2, 3] {
        let mut stage = replaced();
        stage.block(&[silent], &[1]);
        let before = answered(&stage);
        stage.ask_anew(1, set("is committed", None));
        stage.pass(20 * MILLI).expect("no violation");
        assert_eq!(answered(&stage), before + 1, "without node {silent}");
    }
}

#[test]
fn proposals_wait_for_the_end_of_a_write_unless_the_disk_is_slow_and_goes_on() {
    let cases =
        [(0, 4 * MILLI, true), (5 * MILLI, 4 * MILLI, false), (5 * MILLI, 110 * MILLI, true)];
    for (write_takes, pause, is_held) in cases {
        let disk = Disks { write_max: MILLI / 2, ..quiet().disk };
        let options = Options { durability: Durability::Fsync, disk, ..quiet() };
        let mut stage = Stage::settled(options).expect("settled");
        for number in 0..5 {
            stall(&mut stage, &[1], write_takes);
            stage.ask_anew(1, set(&format!("before {number}"), None));
            let is_answered = |stage: &Stage| answered(stage) > number;
            assert_eq!(stage.pass_until(20 * MILLI, is_answered), Ok(true));
        }
        let entries = |stage: &Stage| {
            let core = &stage.world.seat(at(2)).expect("it runs").core;
            (1..100).filter(|&index| core.entry(SHARD, Index(index)).is_some()).count()
        };
        stall(&mut stage, &[1], 300 * MILLI);
        stage.pass(MILLI).expect("no violation");
        let before = entries(&stage);
        for value in ["is written", "comes meanwhile"] {
            stage.ask_anew(1, set(value, None));
            stage.pass(pause).expect("no violation");
        }
        assert_eq!(entries(&stage) - before < 2, is_held, "{write_takes} ns, and {pause} ns");
    }
}

/// Of the writes of thirty seconds, how many percent are acknowledged once node 1 has died and each
/// write of a log takes about so long. Each shard is written and read ten times a second.
fn acknowledged_percent(seed: u64, shards: u16, write_ms: u64) -> u64 {
    const ROUNDS: u64 = 300;
    let (durability, reads) = (Durability::Fsync, ReadMode::Lease);
    let options = Options { seed, durability, reads, shards, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    let disk = &mut stage.world.options.disk;
    (disk.write_min, disk.write_max) = (write_ms * MILLI * 9 / 10, write_ms * MILLI / 5);
    stage.world.crash(NodeId(1), Loss::Memory);
    let (writer, reader) = (stage.client(2), stage.client(2));
    for key in 0..ROUNDS {
        let mut batch = RequestBatch::default();
        for shard in (0..shards).map(ShardId) {
            stage.world.request(writer, shard, key, set("value", None), &mut batch);
            stage.world.request(reader, shard, ROUNDS, Input::Get, &mut batch);
        }
        stage.world.mail(at(2), None, Mail::Requests(batch));
        stage.pass(100 * MILLI).expect("no violation");
    }
    let acknowledged = stage.world.workload.answers.get(&(Status::Ok as u8)).copied().unwrap_or(0);
    stage.judge().expect("no violation");
    100 * acknowledged / ROUNDS / u64::from(shards)
}

#[test]
fn a_leader_is_elected_and_stays_where_every_write_takes_longer_than_an_election_timeout() {
    for (shards, write_ms) in [(1, 250), (1, 350), (1, 450), (12, 250), (12, 350), (12, 450)] {
        let percents = [1, 2, 3, 4].map(|seed| acknowledged_percent(seed, shards, write_ms));
        println!("{shards} shards, {write_ms} ms: {percents:?} %");
        assert!(percents.iter().all(|&percent| percent >= 75));
    }
}
