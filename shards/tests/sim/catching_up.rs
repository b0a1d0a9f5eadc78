//! A node returns while much is written, and more would be lacking behind its snapshot than is
//! usually kept.
//!
//! Node 3 is the one that returns. Sizes are those of real nodes.

use shards::contract::{Durability, Role};
use shards::ids::{NodeId, ShardId};

use crate::laggards::{Load, MEBIBYTE, Outcome, Play};
use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{at, quiet};
use crate::world::{Loss, Mail};

/// Node 3 starts empty, behind a link that carries so much in a second.
fn wipe(play: &mut Play, link_mebibytes: u64) {
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.slow_down(link_mebibytes);
    play.stage.world.boot(NodeId(3));
}

/// Clients write until so many snapshots have been restored in all.
fn write_until(play: &mut Play, load: Load, restores: u64) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    while play.stage.world.checkers.restores < restores {
        assert!(outcomes.len() < 120, "{} snapshots", play.stage.world.checkers.restores);
        outcomes.push(play.write(load, 250 * MILLI));
    }
    assert!(outcomes.iter().all(|outcome| outcome.errors == 0));
    outcomes
}

/// The second snapshot of node 3 has just set out, and clients are slowed down for it.
fn rationed() -> Play {
    let mut play = Play::new(Durability::Memory, 96);
    wipe(&mut play, 32);
    write_until(&mut play, Load::Writers(8), 1);
    play.write(Load::Writers(8), 500 * MILLI);
    let mebibytes = play.write(Load::Writers(8), 500 * MILLI).mebibytes();
    assert!((2..8).contains(&mebibytes), "{mebibytes} MiB");
    play
}

#[test]
fn a_leader_that_sends_a_snapshot_borrows_what_the_other_logs_of_its_core_do_not_need() {
    let mut play = Play::with(Options { shards: 3, ..quiet() }, 3 * 64);
    play.is_first_hot = true;
    wipe(&mut play, 32);
    let outcome = play.write(Load::Rate(16), 12 * SECOND);
    assert_eq!((outcome.snapshots, outcome.errors), (3, 0));
    assert!(outcome.log_bytes > 28 * MEBIBYTE, "a quarter would nearly have been enough");
    assert!(play.has_caught_up());
}

#[test]
fn a_loan_lasts_while_a_node_lacks_much_that_was_all_written_just_now() {
    let mut play = Play::with(Options { shards: 4, value_bytes_max: 1 << 20, ..quiet() }, 4 * 64);
    play.is_first_hot = true;
    play.lengthen_values(4);
    play.stage.world.network.bytes_per_second = Some(1_024 * MEBIBYTE);
    play.write(Load::Rate(256), 300 * MILLI);
    wipe(&mut play, 512);
    // Until its silence is noticed, writes would wait for the member that it was.
    play.write(Load::Rate(0), 150 * MILLI);
    let outcome = play.write(Load::Rate(256), 2 * SECOND);
    assert_eq!((outcome.snapshots, outcome.errors), (4, 0));
    assert!(outcome.log_bytes > 40 * MEBIBYTE, "{} bytes needed no loan", outcome.log_bytes);
    assert!(play.write(Load::Rate(256), 100 * MILLI).log_bytes < 8 * MEBIBYTE);
}

#[test]
fn a_leader_borrows_no_more_than_a_quarter_of_what_its_core_holds() {
    let mut play = Play::with(Options { shards: 2, ..quiet() }, 2 * 64);
    play.is_first_hot = true;
    wipe(&mut play, 4);
    let log_bytes = play.write(Load::Rate(16), 4 * SECOND).log_bytes;
    let quarter = play.stage.status(1).expect("it runs").bytes / 2;
    assert!(log_bytes.abs_diff(quarter) < MEBIBYTE, "{log_bytes} bytes, not {quarter}");
}

#[test]
fn all_shards_catch_up_although_each_is_written_faster_than_its_snapshot_allows() {
    let mut play = Play::with(Options { shards: 4, ..quiet() }, 4 * 48);
    wipe(&mut play, 32);
    // What is sent to the node that has led until now is lost.
    play.write(Load::Writers(16), SECOND);
    let is_whole = (0..60).any(|_| {
        assert_eq!(play.write(Load::Writers(16), SECOND).errors, 0);
        let core = &play.stage.world.seat(at(3)).expect("it runs").core;
        let mut statuses = (0..4).filter_map(|shard| core.status(ShardId(shard)));
        statuses.all(|status| matches!(status.role, Role::Follower | Role::Leader))
    });
    assert!(is_whole, "after {} snapshots", play.stage.world.checkers.restores);
}

#[test]
fn a_node_catches_up_with_its_second_snapshot_under_clients_who_write_as_fast_as_they_can() {
    for durability in [Durability::Memory, Durability::Fsync] {
        let mut play = Play::new(durability, 96);
        wipe(&mut play, 32);
        let outcomes = write_until(&mut play, Load::Writers(4), 2);
        assert!(outcomes.iter().all(|outcome| outcome.longer_than(150 * MILLI) == 0));
        let outcome = play.write(Load::Writers(8), 6 * SECOND);
        assert_eq!((outcome.snapshots, outcome.errors), (0, 0), "with {durability:?}");
        assert_eq!(play.stage.role(3), Some(Role::Follower));
        assert!(play.write(Load::Writers(8), SECOND).log_bytes < 13 * MEBIBYTE);
    }
}

#[test]
fn a_snapshot_that_has_stalled_once_on_a_narrow_link_is_followed_by_one_that_arrives() {
    let mut play = Play::new(Durability::Memory, 3);
    wipe(&mut play, 1);
    play.stage.world.network.slow_nodes.insert(NodeId(3), MEBIBYTE / 8);
    play.write(Load::Rate(0), 3 * SECOND);
    // The lane for bulk stands still once, behind what is on its way.
    let link = play.stage.world.network.links.get_mut(&(at(1), at(3))).expect("a link");
    link.last_arrival[1] += 6 * SECOND;
    play.write(Load::Rate(0), 70 * SECOND);
    assert!(play.has_caught_up());
}

#[test]
fn writes_are_not_rationed_for_a_node_that_takes_little() {
    let mut play = Play::new(Durability::Memory, 16);
    wipe(&mut play, 5);
    let outcomes = write_until(&mut play, Load::Writers(2), 2);
    assert!(outcomes.iter().all(|outcome| outcome.longer_than(20 * MILLI) == 0));
}

#[test]
fn writes_that_come_faster_than_their_ration_wait_briefly_and_none_fails() {
    let mut play = Play::new(Durability::Memory, 96);
    wipe(&mut play, 32);
    let outcomes = write_until(&mut play, Load::Rate(24), 2);
    let longer_than =
        |time| outcomes.iter().map(|outcome| outcome.longer_than(time)).sum::<usize>();
    assert_eq!(longer_than(300 * MILLI), 0);
    assert!(longer_than(20 * MILLI) < 250, "{} were late", longer_than(20 * MILLI));
    assert_eq!(play.stage.world.checkers.left_behind, [NodeId(3)]);
}

#[test]
fn rationing_ends_when_the_node_stands_still_or_is_killed() {
    type Failure = fn(&mut Play);
    let failures: [(Failure, u64); 2] = [
        (|play| play.stage.world.freeze(at(3), 10 * SECOND), 1_100 * MILLI),
        (|play| play.stage.world.crash(NodeId(3), Loss::Everything), 200 * MILLI),
    ];
    for (fail, noticed_after) in failures {
        let mut play = rationed();
        fail(&mut play);
        assert_eq!(play.write(Load::Writers(8), noticed_after).errors, 0);
        let mebibytes = play.write(Load::Writers(8), 500 * MILLI).mebibytes();
        assert!(mebibytes >= 28, "{mebibytes} MiB");
    }
}

#[test]
fn a_snapshot_that_begins_anew_again_and_again_lets_the_others_by() {
    const DISK_BYTES: u64 = 128 << 20;
    let mut play = Play::with(Options { durability: Durability::Fsync, shards: 2, ..quiet() }, 24);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(16), 3 * SECOND);
    play.is_first_hot = true;
    play.slow_down(1);
    play.stage.block(&[2], &[3]);
    play.stage.world.boot(NodeId(3));
    let digest = |play: &Play, node| {
        let core = &play.stage.world.seat(at(node))?.core;
        Some(core.store(ShardId(1))?.digest())
    };
    for tenth in 0..250 {
        if tenth == 10 {
            play.stage.world.heal();
            play.slow_down(1);
        }
        assert_eq!(play.write(Load::Rate(16), 100 * MILLI).errors, 0);
        let log = play.stage.world.process_mut(NodeId(1)).disk.log(at(1).core).expect("a log");
        let used_bytes: u64 = log.segments().iter().map(|segment| segment.created_bytes).sum();
        play.stage.world.mail(at(1), None, Mail::DiskRoom(DISK_BYTES.saturating_sub(used_bytes)));
    }
    assert_eq!(digest(&play, 3), digest(&play, 2));
}

#[test]
fn entries_that_wait_for_those_of_other_shards_on_a_narrow_link_are_not_sent_again() {
    const SHARDS: u16 = 12;
    const LINK_BYTES_PER_SECOND: u64 = MEBIBYTE / 4;
    const SOCKET_BYTES: u64 = 2 * MEBIBYTE;
    const LACKING_MEBIBYTES: u64 = 18;
    let options = Options { shards: SHARDS, durability: Durability::Fsync, ..quiet() };
    let mut play = Play::with(options, 8 * u64::from(SHARDS));
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(0), 2 * SECOND);
    play.write(Load::Rate(LACKING_MEBIBYTES), SECOND);
    play.stage.world.network.slow_nodes.insert(NodeId(3), LINK_BYTES_PER_SECOND);
    play.stage.world.boot(NodeId(3));
    // Seconds in which a link was busy, of both leaders together.
    let mut busy_seconds = 0;
    for _ in 0..150 {
        assert_eq!(play.write(Load::Rate(0), SECOND).snapshots, 0);
        let world = &mut play.stage.world;
        for from in [at(1), at(2)] {
            let lasts =
                world.network.links[&(from, at(3))].last_arrival[1].saturating_sub(world.now);
            let bytes = (lasts * LINK_BYTES_PER_SECOND / SECOND).saturating_sub(SOCKET_BYTES);
            let told = Mail::BulkWaits { to: at(3), bytes: bytes as usize, carried_bytes: 0 };
            world.mail(from, None, told);
            busy_seconds += u64::from(lasts > 0);
        }
    }
    let mebibytes = busy_seconds * LINK_BYTES_PER_SECOND / MEBIBYTE;
    println!("{mebibytes} MiB were sent");
    assert!(mebibytes.abs_diff(LACKING_MEBIBYTES) <= 1 && play.has_caught_up());
}
