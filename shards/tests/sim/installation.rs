//! A store that has come as a whole is on its way into the log, and something happens meanwhile.
//!
//! One shard, which node 1 leads; node 3 is the one that installs. Its store takes a dozen writes.

use history::register::Input;
use shards::contract::{AdminCommand, Durability, Role};
use shards::ids::{Address, CoreIndex, Index, NodeId, ShardId};

use crate::laggards::{Load, Play};
use crate::options::{Disks, MILLI, Options, SECOND};
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::world::{Loss, Mail, Seat};

const STORE_MEBIBYTES: u64 = 12;

fn filled() -> Play {
    let disk = Disks { write_max: 4 * MILLI, ..quiet().disk };
    let options = Options { replica_read_share: 1_000, replicas_answer_all: true, ..quiet() };
    Play::with(Options { durability: Durability::Fsync, disk, ..options }, STORE_MEBIBYTES)
}

/// Node 3 has been away, and has just taken a snapshot. Returns what it had applied before.
fn installing(loss: Loss) -> (Play, Index) {
    let mut play = filled();
    let before = applied(&play.stage, 3);
    play.stage.world.crash(NodeId(3), loss);
    play.write(Load::Rate(4), 2 * SECOND);
    play.write(Load::Rate(0), 100 * MILLI);
    play.stage.world.boot(NodeId(3));
    wait_until(&mut play, |stage| stage.world.checkers.restores == 1);
    (play, before)
}

fn wait_until(play: &mut Play, is_so: impl Fn(&Stage) -> bool) {
    let outcome = play.stage.pass_until(10 * SECOND, is_so);
    assert_eq!(outcome, Ok(true), "{:#?}", [1, 3].map(|node| play.stage.status(node)));
}

fn applied(stage: &Stage, node: u16) -> Index {
    stage.status(node).map_or(Index(0), |status| status.applied)
}

fn stall_disk(play: &mut Play, lasts: u64) {
    let until = play.stage.world.now + lasts;
    play.stage.world.seat_mut(at(3)).expect("it runs").disk_stalled_until = until;
}

/// How much of the log node 3 has, by what it has told node 1.
fn acknowledged(stage: &Stage) -> Index {
    let members = stage.status(1).map(|status| status.replicas).unwrap_or_default();
    members.iter().find(|member| member.node == NodeId(3)).map_or(Index(0), |third| third.matched)
}

/// Node 3 starts again from its disk, and hears nobody.
fn restart_apart(play: &mut Play) {
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.stage.block(&[1, 2], &[3]);
    play.stage.world.boot(NodeId(3));
    wait_until(play, |stage| stage.status(3).is_some());
}

fn becomes_whole(play: &mut Play) {
    play.stage.world.heal();
    wait_until(play, |stage| stage.leads(1) && stage.role(3) == Some(Role::Follower));
    assert_eq!(play.write(Load::Rate(1), SECOND).errors, 0);
    assert!(play.has_caught_up());
}

#[test]
fn a_crash_amid_an_installation_leaves_the_former_state_or_the_new_one_and_all_that_was_promised() {
    for loss in [Loss::Memory, Loss::Everything] {
        let (mut former, mut new) = (0, 0);
        for delay_ms in (0..60).step_by(6) {
            println!("{loss:?} is lost, and the crash comes after {delay_ms} ms");
            let (mut play, before) = installing(loss);
            let snapshot = applied(&play.stage, 3);
            play.stage.pass(delay_ms * MILLI).expect("no violation");
            let promised = acknowledged(&play.stage);
            restart_apart(&mut play);
            let found = applied(&play.stage, 3);
            if found >= snapshot {
                new += 1;
            } else {
                former += 1;
                assert!(promised < snapshot, "it had said that it has {promised}");
                assert_eq!(found, if loss == Loss::Memory { before } else { Index(0) });
            }
            becomes_whole(&mut play);
        }
        assert!(former > 1 && new > 1, "{former} came back as before, and {new} did not");
    }
}

#[test]
fn entries_that_come_amid_an_installation_leave_the_former_log_as_it_is() {
    let (mut play, before) = installing(Loss::Memory);
    let snapshot = applied(&play.stage, 3);
    stall_disk(&mut play, SECOND);
    // A new leader sends its first entry to everybody, and that goes on from the snapshot.
    play.stage.transfer(1, 2);
    play.stage.pass(SECOND + 10 * MILLI).expect("no violation");
    let known = play.stage.status(3).and_then(|status| status.leader.leader);
    assert_eq!((known, applied(&play.stage, 3)), (Some(NodeId(2)), snapshot));
    restart_apart(&mut play);
    assert_eq!(applied(&play.stage, 3), before);
    becomes_whole(&mut play);
}

#[test]
fn the_log_is_kept_for_a_follower_that_takes_long_to_install() {
    let (mut play, _) = installing(Loss::Memory);
    for _ in 0..6 {
        stall_disk(&mut play, 300 * MILLI);
        play.write(Load::Rate(4), 301 * MILLI);
    }
    assert!(acknowledged(&play.stage) < applied(&play.stage, 3), "it has installed already");
    let members = play.stage.status(1).expect("it runs").replicas;
    assert!(members.iter().all(|member| member.is_heard), "{members:?}");
    play.write(Load::Rate(0), 2 * SECOND);
    assert!(play.has_caught_up());
    assert_eq!(play.stage.world.checkers.restores, 1);
}

#[test]
fn a_follower_that_installs_leaves_reads_to_its_leader_at_once() {
    let (mut play, _) = installing(Loss::Memory);
    // Not for so long that the disk is taken to stand still.
    stall_disk(&mut play, 100 * MILLI);
    play.stage.ask_anew(1, set("behind the snapshot", None));
    play.stage.pass(30 * MILLI).expect("no violation");
    play.stage.ask_anew(3, Input::Get);
    play.stage.pass(30 * MILLI).expect("no violation");
    assert!(acknowledged(&play.stage) < applied(&play.stage, 3), "it has installed already");
    assert!(!play.stage.world.workload.is_waiting());
}

#[test]
fn a_slow_snapshot_does_not_let_the_log_of_its_leader_fill_the_disk() {
    const DISK_BYTES: u64 = 128 << 20;
    let mut play = filled();
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.slow_down(1);
    play.stage.world.boot(NodeId(3));
    for _ in 0..100 {
        assert_eq!(play.write(Load::Rate(16), 100 * MILLI).errors, 0);
        let log = play.stage.world.process_mut(NodeId(1)).disk.log(at(1).core).expect("a log");
        let used_bytes: u64 = log.segments().iter().map(|segment| segment.created_bytes).sum();
        assert!(used_bytes <= DISK_BYTES, "{used_bytes} bytes");
        play.stage.world.mail(at(1), None, Mail::DiskRoom(DISK_BYTES - used_bytes));
    }
    play.slow_down(64);
    becomes_whole(&mut play);
}

#[test]
fn a_newcomer_whose_link_breaks_when_it_has_everything_gets_its_vote_in_a_quiet_shard() {
    let (mut play, _) = installing(Loss::Everything);
    wait_until(&mut play, |stage| acknowledged(stage) == applied(stage, 1));
    assert_eq!(play.stage.role(3), Some(Role::Learner));
    play.stage.world.cut((at(1), at(3)), true, 0);
    wait_until(&mut play, |stage| stage.role(3) == Some(Role::Follower));
}

#[test]
fn a_node_that_needs_snapshots_of_all_shards_does_not_hold_them_all_twice() {
    const SHARDS: u16 = 8;
    let options = Options { durability: Durability::Fsync, shards: SHARDS, ..quiet() };
    let mut play = Play::with(options, u64::from(SHARDS) * STORE_MEBIBYTES);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(16), 4 * SECOND);
    play.write(Load::Rate(0), 100 * MILLI);
    play.stage.world.network.bytes_per_second = None;
    play.stage.world.boot(NodeId(3));
    for restores in 1..=u64::from(SHARDS) {
        wait_until(&mut play, |stage| stage.world.checkers.restores >= restores);
        let core = &play.stage.world.seat(at(3)).expect("it runs").core;
        let stores = (0..SHARDS).filter_map(|shard| core.store(ShardId(shard)));
        let twice = stores.filter(|store| store.has_memory_to_free()).count();
        assert!(twice + core.held().transfers <= 2, "{twice} with snapshot {restores}");
    }
}

#[test]
fn snapshots_of_many_shards_follow_each_other_without_waiting_for_heartbeats() {
    const SHARDS: u16 = 48;
    let mut play = Play::with(Options { shards: SHARDS, ..quiet() }, 2 * u64::from(SHARDS));
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.write(Load::Rate(0), 2 * SECOND);
    play.stage.world.network.bytes_per_second = None;
    play.stage.world.boot(NodeId(3));
    wait_until(&mut play, |stage| stage.world.checkers.restores >= 1);
    let began = play.stage.world.now;
    wait_until(&mut play, |stage| stage.world.checkers.restores >= u64::from(SHARDS));
    let taken_ms = (play.stage.world.now - began) / MILLI;
    assert!(taken_ms <= 500, "{taken_ms} ms");
}

/// Each shard has a sender of its own there.
#[test]
fn a_node_with_many_cores_holds_a_third_of_its_shards_twice_at_most() {
    const SHARDS: u16 = 6;
    let options =
        Options { durability: Durability::Fsync, shards: SHARDS, cores: vec![2; 3], ..quiet() };
    let mut play = Play::with(options, u64::from(SHARDS) * STORE_MEBIBYTES / 2);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(16), 3 * SECOND);
    play.write(Load::Rate(0), 100 * MILLI);
    play.stage.world.boot(NodeId(3));
    wait_until(&mut play, |stage| {
        for core in [0, 1].map(CoreIndex) {
            let seat = stage.world.seat(Address { core, ..at(3) });
            assert!(seat.is_none_or(|seat| seat.core.held().transfers <= 1));
        }
        stage.world.checkers.restores == u64::from(SHARDS)
    });
}

#[test]
fn a_leader_whose_snapshot_has_to_wait_begins_none_in_vain_meanwhile() {
    let options = Options { durability: Durability::Fsync, shards: 2, ..quiet() };
    let mut play = Play::with(options, 2 * STORE_MEBIBYTES);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(16), 3 * SECOND);
    play.write(Load::Rate(0), 100 * MILLI);
    play.slow_down(4);
    play.stage.world.boot(NodeId(3));
    let (mut begun, mut were_sending) = (0, [false; 2]);
    for _ in 0..100_000 {
        if play.stage.world.checkers.restores == 2 {
            break;
        }
        play.stage.pass(MILLI / 10).expect("no violation");
        for (node, was_sending) in (1..).zip(&mut were_sending) {
            let sends = play.stage.world.seat(at(node)).expect("it runs").core.held().transfers > 0;
            begun += u32::from(sends && !*was_sending);
            *was_sending = sends;
        }
    }
    assert_eq!((play.stage.world.checkers.restores, begun), (2, 3));
}

#[test]
fn a_snapshot_for_a_distant_node_takes_fewer_trips_than_it_has_mebibytes() {
    const TRIP: u64 = 60 * MILLI;
    let mut play = Play::with(quiet(), 48);
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.world.network.delay_min = TRIP / 2;
    play.stage.world.boot(NodeId(3));
    let is_arriving = |seat: &Seat| seat.core.held().transfers > 0;
    wait_until(&mut play, |stage| stage.world.seat(at(3)).is_some_and(is_arriving));
    let began = play.stage.world.now;
    wait_until(&mut play, |stage| stage.world.checkers.restores == 1);
    let trips = (play.stage.world.now - began) / TRIP;
    assert!(trips <= 18, "{trips} trips");
}

/// Node 3 has found that its store is damaged, amid what `begin` has started.
#[cfg(feature = "defects")]
fn damaged(begin: impl FnOnce(&mut Play)) -> Play {
    let options = Options { durability: Durability::Fsync, scrub_pass_min: 0, ..quiet() };
    let mut play = Play::scrubbed(options, STORE_MEBIBYTES, 64 << 20);
    begin(&mut play);
    play.stage.world.flip(at(3), SHARD, 10 << 20);
    wait_until(&mut play, |stage| stage.world.checkers.quarantined == 1);
    play
}

#[cfg(feature = "defects")]
#[test]
fn damage_amid_an_installation_leaves_a_log_that_can_be_read() {
    let mut play = damaged(|play| {
        play.stage.world.crash(NodeId(3), Loss::Everything);
        play.stage.world.boot(NodeId(3));
        wait_until(play, |stage| stage.world.checkers.restores == 1);
        stall_disk(play, SECOND);
    });
    play.stage.block(&[3], &[1, 2]);
    play.stage.pass(2 * SECOND).expect("no violation");
    restart_apart(&mut play);
    assert!(applied(&play.stage, 3) > Index(0));
    becomes_whole(&mut play);
}

#[cfg(feature = "defects")]
#[test]
fn a_recovery_from_a_damaged_store_leaves_a_log_that_can_be_read() {
    recovers_with_a_log_that_can_be_read(damaged(lose_the_others));
}

/// Node 3 starts again without an entry that it has acknowledged, and hears nobody.
#[cfg(feature = "defects")]
fn forget_an_entry(play: &mut Play) {
    let before = acknowledged(&play.stage);
    play.stage.ask_anew(1, crate::scenarios::set("forgotten", None));
    wait_until(play, |stage| acknowledged(stage) > before);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    let disk = &mut play.stage.world.process_mut(NodeId(3)).disk;
    disk.log(at(3).core).expect("a log").forget_last();
    play.stage.block(&[1, 2], &[3]);
    play.stage.block(&[3], &[1, 2]);
    play.stage.world.boot(NodeId(3));
    play.stage.world.checkers.damaged.insert((SHARD, at(3)));
    wait_until(play, |stage| stage.status(3).is_some());
}

#[cfg(feature = "defects")]
fn recovers_with_a_log_that_can_be_read(mut play: Play) {
    recover(&mut play);
    play.stage.pass(SECOND).expect("no violation");
    restart_apart(&mut play);
    assert_eq!(play.stage.status(3).map(|status| status.keys), Some(16 * STORE_MEBIBYTES));
}

#[cfg(feature = "defects")]
#[test]
fn a_store_stays_damaged_when_its_log_turns_out_to_have_lost_its_end() {
    let mut play = damaged(forget_an_entry);
    play.stage.world.heal();
    wait_until(&mut play, |stage| stage.world.checkers.quarantined == 2);
    lose_the_others(&mut play);
    recovers_with_a_log_that_can_be_read(play);
}

#[cfg(feature = "defects")]
#[test]
fn damage_is_found_in_a_replica_that_is_out_of_service_for_another_reason() {
    let mut play = damaged(|play| {
        forget_an_entry(play);
        play.stage.world.heal();
        wait_until(play, |stage| stage.world.checkers.quarantined == 1);
        lose_the_others(play);
    });
    play.stage.pass(SECOND).expect("no violation");
    recovers_with_a_log_that_can_be_read(play);
}

fn epoch(stage: &Stage, node: u16) -> Option<u64> {
    stage.world.seat(at(node)).and_then(|seat| seat.core.epoch(SHARD))
}

fn lose_the_others(play: &mut Play) {
    for node in [1, 2].map(NodeId) {
        play.stage.world.crash(node, Loss::Memory);
    }
    play.stage.pass(2 * SECOND).expect("no violation");
}

/// The operator lets the shard go on from node 3.
fn recover(play: &mut Play) {
    let before = epoch(&play.stage, 3);
    play.stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    wait_until(play, |stage| epoch(stage, 3) != before);
}

#[test]
fn a_recovery_that_is_asked_for_again_while_it_is_written_happens_once() {
    let mut play = filled();
    lose_the_others(&mut play);
    stall_disk(&mut play, SECOND);
    recover(&mut play);
    let first = epoch(&play.stage, 3);
    play.stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    wait_until(&mut play, |stage| stage.leads(3));
    assert_eq!(epoch(&play.stage, 3), first);
}

#[test]
fn a_recovery_that_is_asked_for_amid_an_installation_follows_it() {
    let (mut play, _) = installing(Loss::Memory);
    let (before, keys) = (epoch(&play.stage, 3), play.stage.status(3).map(|status| status.keys));
    stall_disk(&mut play, 4 * SECOND);
    lose_the_others(&mut play);
    play.stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    play.stage.pass(SECOND).expect("no violation");
    assert_eq!(epoch(&play.stage, 3), before);
    wait_until(&mut play, |stage| stage.leads(3));
    assert_eq!(play.stage.status(3).map(|status| status.keys), keys);
}

#[test]
fn a_member_is_far_behind_until_the_store_that_it_was_sent_is_in_its_log() {
    let far_behind = |stage: &Stage| -> Vec<u16> {
        let members = stage.status(1).map(|status| status.replicas).unwrap_or_default();
        members.iter().filter(|member| member.is_far_behind).map(|member| member.node.0).collect()
    };
    let (mut play, _) = installing(Loss::Memory);
    assert_eq!(far_behind(&play.stage), [3]);
    becomes_whole(&mut play);
    assert!(far_behind(&play.stage).is_empty());
}

#[test]
fn a_replica_without_a_vote_forgets_a_leader_that_is_gone_and_can_be_recovered_from() {
    let (mut play, _) = installing(Loss::Everything);
    lose_the_others(&mut play);
    let status = play.stage.status(3).expect("it runs");
    assert_eq!((status.role, status.leader.leader), (Role::Learner, None));
    recover(&mut play);
    wait_until(&mut play, |stage| stage.leads(3));
    assert_eq!(play.stage.status(3).map(|status| status.keys), Some(status.keys));
}

#[test]
fn nobody_hears_of_a_recovery_that_a_crash_would_undo() {
    let mut play = filled();
    lose_the_others(&mut play);
    let before = epoch(&play.stage, 3);
    stall_disk(&mut play, 5 * SECOND);
    recover(&mut play);
    play.stage.world.boot(NodeId(2));
    play.stage.pass(4 * SECOND).expect("no violation");
    assert_eq!((play.stage.leads(3), epoch(&play.stage, 2)), (false, before));
    wait_until(&mut play, |stage| stage.leads(3) && epoch(stage, 2) == epoch(stage, 3));
}

/// The others elect a leader, who would tell the new replica that it is no member.
#[test]
fn a_recovery_outlasts_the_return_of_all_others_while_it_is_written() {
    let mut play = filled();
    let keys = play.stage.status(3).map(|status| status.keys);
    lose_the_others(&mut play);
    stall_disk(&mut play, 6 * SECOND);
    recover(&mut play);
    let recovered = epoch(&play.stage, 3);
    [1, 2].map(NodeId).into_iter().for_each(|node| play.stage.world.boot(node));
    play.stage.pass(5 * SECOND).expect("no violation");
    assert_eq!(epoch(&play.stage, 3), recovered);
    wait_until(&mut play, |stage| [1, 2, 3].iter().all(|&node| epoch(stage, node) == recovered));
    assert_eq!(play.stage.status(3).map(|status| status.keys), keys);
}

/// It wins its election alone, and would win that of the same term again after a crash.
#[test]
fn the_only_voter_sends_no_entry_of_a_term_that_a_crash_would_undo() {
    let mut play = filled();
    lose_the_others(&mut play);
    recover(&mut play);
    wait_until(&mut play, |stage| stage.leads(3));
    play.stage.world.crash(NodeId(1), Loss::Everything);
    play.stage.world.boot(NodeId(1));
    wait_until(&mut play, |stage| stage.world.checkers.restores == 1);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.stage.pass(SECOND).expect("no violation");
    play.stage.world.boot(NodeId(3));
    stall_disk(&mut play, 2 * SECOND);
    play.stage.pass(SECOND).expect("no violation");
    assert!(play.stage.leads(3));
    let term = play.stage.status(3).expect("it runs").leader.term;
    let has_entry_of_it = |stage: &Stage| {
        let core = &stage.world.seat(at(1)).expect("it runs").core;
        (1..100).any(|index| core.entry(SHARD, Index(index)).is_some_and(|entry| entry.0 == term))
    };
    assert!(!has_entry_of_it(&play.stage));
    wait_until(&mut play, has_entry_of_it);
}

#[test]
fn a_crash_amid_an_operators_recovery_loses_no_key() {
    let (mut former, mut new) = (0, 0);
    for delay_ms in (0..60).step_by(10) {
        let mut play = filled();
        let keys = play.stage.status(3).map(|status| status.keys);
        let before = epoch(&play.stage, 3);
        lose_the_others(&mut play);
        recover(&mut play);
        play.stage.pass(delay_ms * MILLI).expect("no violation");
        restart_apart(&mut play);
        assert_eq!(play.stage.status(3).map(|status| status.keys), keys);
        *(if epoch(&play.stage, 3) == before { &mut former } else { &mut new }) += 1;
    }
    assert!(former > 1 && new > 1, "{former} came back as before, and {new} did not");
}
