//! Requests that a core passes on find their leader, however that has come to be another one.

use history::register::Input;
use shards::command::{Command, Operation};
use shards::contract::{AdminCommand, Durability, LeaderView};
use shards::engine::frames::FrameBuilder;
use shards::ids::{Address, CoreIndex, Index, NodeId};
use shards::reply::{Class, Status, Token};
use shards::request::{ReadFrom, RequestBatch};

use crate::options::{MICRO, MILLI, Options, SECOND};
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::workload::OUTSIDERS;
use crate::world::{Loss, Mail};

/// Whom each core of a node with two takes for the leader.
fn believed(stage: &Stage, node: u16) -> [Option<NodeId>; 2] {
    [0, 1].map(|core| {
        let seat = stage.world.seat(Address { core: CoreIndex(core), ..at(node) });
        seat.expect("it runs").core.leaders()[usize::from(SHARD.0)].leader
    })
}

/// Two cores on each node. The shard is on the first three, and node 2 leads it in a late term.
fn in_a_late_term(nodes: usize, durability: Durability) -> Stage {
    let mut stage =
        Stage::settled(Options { cores: vec![2; nodes], durability, ..quiet() }).expect("settled");
    for (from, to) in [(1, 2), (2, 3), (3, 1), (1, 3), (3, 2)] {
        stage.transfer(from, to);
        stage.pass(200 * MILLI).expect("no violation");
    }
    assert!(stage.leads(2));
    stage
}

#[test]
fn a_node_without_a_replica_finds_a_shard_that_was_formed_anew_in_an_earlier_term() {
    let mut stage = in_a_late_term(4, Durability::Memory);
    assert_eq!(believed(&stage, 4), [Some(NodeId(2)); 2]);
    (1..=3).for_each(|node| stage.world.crash(NodeId(node), Loss::Everything));
    stage.world.checkers.forget();
    (1..=3).for_each(|node| stage.world.boot(NodeId(node)));
    stage.pass(4 * SECOND).expect("no violation");
    assert!(stage.leads(1));
    assert_eq!(believed(&stage, 4), [Some(NodeId(1)); 2]);
}

/// Node 3 has heard of the former formation, which ends before it has taken node 3 in.
#[test]
fn a_node_that_forms_a_shard_anew_forgets_the_terms_of_the_former_one() {
    let mut stage = in_a_late_term(3, Durability::Memory);
    stage.world.crash(NodeId(3), Loss::Everything);
    stage.world.boot(NodeId(3));
    let has_heard = |stage: &Stage| believed(stage, 3) == [Some(NodeId(2)); 2];
    assert_eq!(stage.pass_until(5 * SECOND, has_heard), Ok(true));
    (1..=2).for_each(|node| stage.world.crash(NodeId(node), Loss::Everything));
    stage.world.checkers.forget();
    (1..=2).for_each(|node| stage.world.boot(NodeId(node)));
    stage.pass(8 * SECOND).expect("no violation");
    assert!(stage.leads(1));
    assert_eq!(believed(&stage, 3), [Some(NodeId(1)); 2]);
}

/// Node 3 has nothing when the operator chooses it, and knows of no term.
#[test]
fn a_member_that_returns_after_a_recovery_believes_its_leader() {
    (0..10).for_each(|variant| return_after_a_recovery(SECOND + variant * 100 * MILLI));
}

fn return_after_a_recovery(returns_after: u64) {
    let mut stage = in_a_late_term(3, Durability::Fsync);
    (1..=2).for_each(|node| stage.world.crash(NodeId(node), Loss::Memory));
    stage.world.crash(NodeId(3), Loss::Everything);
    stage.world.boot(NodeId(3));
    // Its epoch comes from the clock, which counts in steps of 16 s.
    stage.pass(20 * SECOND).expect("no violation");
    stage.world.checkers.forget();
    stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    stage.pass(returns_after).expect("no violation");
    stage.world.boot(NodeId(2));
    stage.pass(5 * SECOND).expect("no violation");
    let leader = stage.status(2).and_then(|status| status.leader.leader);
    assert!(leader.is_some());
    assert_eq!(believed(&stage, 2), [leader; 2]);
}

/// What node 1 has answered arrives when node 2 has heard that the shard began anew on node 3.
#[test]
fn a_late_answer_of_a_former_formation_does_not_bring_its_terms_back() {
    let options = Options { durability: Durability::Fsync, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    // The next epoch comes from the clock, which counts in steps of 16 s.
    stage.pass(20 * SECOND).expect("no violation");
    for (from, to) in [(1, 2), (2, 1)].repeat(5) {
        stage.transfer(from, to);
        stage.pass(200 * MILLI).expect("no violation");
    }
    let term = |stage: &Stage| stage.status(2).map(|status| status.leader.term);
    let former_term = term(&stage);
    stage.block(&[1], &[2]);
    stage.ask_anew(2, set("late", None));
    stage.pass(20 * MILLI).expect("no violation");
    let late = stage.world.take_held(at(2));
    stage.world.freeze(at(1), 60 * SECOND);
    stage.world.crash(NodeId(3), Loss::Everything);
    stage.world.checkers.forget();
    stage.world.boot(NodeId(3));
    stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    assert_eq!(stage.pass_until(1_800 * MILLI, |stage| term(stage) < former_term), Ok(true));
    assert!(stage.world.workload.is_waiting());
    late.into_iter().for_each(|flight| stage.world.hand_over(flight));
    stage.pass(MILLI).expect("no violation");
    assert!(!stage.world.workload.is_waiting());
    assert!(term(&stage) < former_term);
}

/// Node 2 stands still while the shard goes on from node 3, which has missed elections and a write.
/// Then it is answered by the node that it takes for its leader, before it hears of the recovery.
#[test]
fn a_replica_that_a_recovery_has_left_out_gives_no_images_of_what_was_lost() {
    let options = Options { durability: Durability::Fsync, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    stage.ask_anew(1, set("kept", None));
    stage.pass(200 * MILLI).expect("no violation");
    stage.world.crash(NodeId(3), Loss::Memory);
    for (from, to) in [(1, 2), (2, 1)].repeat(5) {
        stage.transfer(from, to);
        stage.pass(200 * MILLI).expect("no violation");
    }
    stage.ask_anew(1, set("lost", None));
    stage.pass(200 * MILLI).expect("no violation");
    let gives_images = |stage: &Stage| {
        let core = &stage.world.seat(at(2)).expect("it runs").core;
        core.store_for_images(SHARD, core.leaders()[usize::from(SHARD.0)].term).is_some()
    };
    assert!(stage.leads(1) && gives_images(&stage));

    stage.world.freeze(at(2), 60 * SECOND);
    stage.block(&[1, 3], &[2]);
    stage.world.crash(NodeId(1), Loss::Everything);
    stage.world.checkers.forget();
    [1, 3].into_iter().for_each(|node| stage.world.boot(NodeId(node)));
    stage.pass(2 * SECOND).expect("no violation");
    stage.world.mail(at(3), None, Mail::Admin(AdminCommand::Recover { shard: SHARD }));
    stage.pass(5 * SECOND).expect("no violation");
    stage.transfer(3, 1);
    assert_eq!(stage.pass_until(5 * SECOND, |stage| stage.leads(1)), Ok(true));

    let epoch = |stage: &Stage, node| stage.world.seat(at(node)).map(|seat| seat.core.epoch(SHARD));
    let former_epoch = epoch(&stage, 2);
    assert_ne!(former_epoch, epoch(&stage, 1));
    stage.world.take_held(at(2));
    stage.unblock(&[1], &[2]);
    stage.world.thaw();
    stage.ask_anew(2, Input::Get);
    let is_answered = |stage: &Stage| !stage.world.workload.is_waiting();
    assert_eq!(stage.pass_until(250 * MILLI, is_answered), Ok(true));
    assert_eq!(epoch(&stage, 2), former_epoch, "it has not heard of the recovery yet");
    assert!(!gives_images(&stage));
}

#[test]
fn the_siblings_of_a_core_whose_disk_has_failed_find_the_next_leader() {
    let options = Options { cores: vec![2; 3], durability: Durability::Fsync, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    stage.world.seat_mut(at(1)).expect("it runs").disk_fails = true;
    stage.ask_anew(2, set("fails", None));
    stage.pass(3 * SECOND).expect("no violation");
    assert!(stage.leads(2));
    assert_eq!(believed(&stage, 1)[1], Some(NodeId(2)));
}

#[test]
fn the_siblings_of_a_core_whose_disk_fails_as_it_is_to_take_over_stay_with_the_leader() {
    let options = Options { cores: vec![2; 3], durability: Durability::Fsync, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    stage.pass(SECOND).expect("no violation");
    stage.world.seat_mut(at(2)).expect("it runs").disk_fails = true;
    stage.transfer(1, 2);
    stage.pass(3 * SECOND).expect("no violation");
    assert!(stage.leads(1));
    assert_eq!(believed(&stage, 2), [Some(NodeId(1)); 2]);
}

#[test]
fn no_core_beside_a_replica_goes_on_naming_a_leader_that_is_gone_without_a_successor() {
    for is_disk_stalled in [false, true] {
        let options = Options { cores: vec![2; 3], durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("settled");
        stage.pass(SECOND).expect("no violation");
        if is_disk_stalled {
            // It stands for a term that its disk never has.
            let until = stage.world.now + 60 * SECOND;
            stage.world.seat_mut(at(2)).expect("it runs").disk_stalled_until = until;
            stage.transfer(1, 2);
            stage.pass(3 * SECOND).expect("no violation");
            assert!(believed(&stage, 2).iter().all(Option::is_some));
        }
        [1, 3].iter().for_each(|&node| stage.world.crash(NodeId(node), Loss::Memory));
        stage.pass(3 * SECOND).expect("no violation");
        assert_eq!(believed(&stage, 2), [None, None], "{is_disk_stalled}");
    }
}

#[test]
fn a_core_keeps_a_leader_that_only_the_replica_beside_it_has_lost() {
    let mut stage = Stage::settled(Options { cores: vec![2; 3], ..quiet() }).expect("settled");
    stage.pass(SECOND).expect("no violation");
    let view = stage.world.seat(at(2)).expect("it runs").core.leaders()[usize::from(SHARD.0)];
    let mut frame = FrameBuilder::default();
    frame.leaders(std::iter::once((SHARD, LeaderView { leader: None, ..view })));
    let word = Mail::Frame(at(2), frame.take(Vec::new()).0);
    stage.world.mail(Address { core: CoreIndex(1), ..at(2) }, None, word);
    stage.pass(20 * MILLI).expect("no violation");
    assert_eq!(believed(&stage, 2), [Some(NodeId(1)); 2]);
}

/// Asks the second core of a node, which has no replica, for a read that a replica may answer.
fn ask_beside_replica(stage: &mut Stage, node: u16, from: ReadFrom) {
    let mut batch = RequestBatch::default();
    let token = Token { connection: OUTSIDERS, sequence: 0, part: 0 };
    let command = Command { key: b"other", operation: Operation::Get { peek: true } };
    batch.push_read(SHARD, token, false, from, &command);
    stage.world.mail(Address { core: CoreIndex(1), ..at(node) }, None, Mail::Requests(batch));
}

/// Whether that is answered as asked within so many nanoseconds.
fn is_read_within(stage: &mut Stage, span: u64) -> bool {
    let has_reply = |stage: &Stage| !stage.world.workload.for_outsiders.is_empty();
    stage.pass_until(span, has_reply).expect("no violation");
    let reply = stage.world.workload.for_outsiders.pop();
    reply.is_some_and(|reply| reply.status.class() == Class::Done)
}

#[test]
fn reads_for_the_replica_of_a_core_whose_disk_has_failed_go_to_the_leader() {
    for from in [ReadFrom::Replica, ReadFrom::Stale] {
        let options = Options { cores: vec![2; 3], durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("settled");
        stage.world.seat_mut(at(3)).expect("it runs").disk_fails = true;
        stage.ask_anew(1, set("fails", None));
        stage.pass(3 * SECOND).expect("no violation");
        // Only the first one has to find out.
        for span in [5 * SECOND, 20 * MILLI, 20 * MILLI] {
            ask_beside_replica(&mut stage, 3, from);
            assert!(is_read_within(&mut stage, span), "{from:?}, {span} ns");
        }
    }
}

#[test]
fn a_sibling_that_was_silent_is_asked_again_once_it_is_heard() {
    let mut stage = Stage::settled(Options { cores: vec![2; 3], ..quiet() }).expect("settled");
    stage.world.freeze(at(3), 60 * SECOND);
    ask_beside_replica(&mut stage, 3, ReadFrom::Stale);
    assert!(is_read_within(&mut stage, 5 * SECOND));
    stage.world.thaw();
    stage.pass(SECOND).expect("no violation");
    stage.block(&[3], &[1, 2]);
    ask_beside_replica(&mut stage, 3, ReadFrom::Stale);
    assert!(is_read_within(&mut stage, 20 * MILLI));
}

#[test]
fn a_read_on_a_node_that_is_left_alone_is_told_that_there_is_no_leader() {
    let mut stage = Stage::settled(Options { cores: vec![2; 3], ..quiet() }).expect("settled");
    (1..=2).for_each(|node| stage.world.crash(NodeId(node), Loss::Everything));
    stage.world.checkers.forget();
    stage.pass(5 * SECOND).expect("no violation");
    ask_beside_replica(&mut stage, 3, ReadFrom::Leader);
    stage.pass(5 * SECOND).expect("no violation");
    let reply = stage.world.workload.for_outsiders.pop();
    assert_eq!(reply.map(|reply| reply.status), Some(Status::NoLeader));
}

/// Asks the second core of a node for a read. Returns its status, and whether that came at once.
fn outcome_of_read(stage: &mut Stage, node: u16, from: ReadFrom) -> (Option<Status>, bool) {
    let has_reply = |stage: &Stage| !stage.world.workload.for_outsiders.is_empty();
    ask_beside_replica(stage, node, from);
    let is_prompt = stage.pass_until(20 * MILLI, has_reply).expect("no violation");
    stage.pass_until(5 * SECOND, has_reply).expect("no violation");
    (stage.world.workload.for_outsiders.pop().map(|reply| reply.status), is_prompt)
}

/// The node that is asked has the replica that is left or none, and that one has led or not.
#[test]
fn a_shard_that_has_long_had_no_leader_holds_nobody_up_and_is_waited_for_again_once_it_had_one() {
    for (asked, down) in [(3, [1, 2]), (1, [2, 3]), (4, [1, 2]), (4, [2, 3])] {
        let options = Options { cores: vec![2; 4], durability: Durability::Fsync, ..quiet() };
        let mut stage = Stage::settled(options).expect("settled");
        stage.pass(SECOND).expect("no violation");
        down.iter().for_each(|&node| stage.world.crash(NodeId(node), Loss::Memory));
        stage.pass(3 * SECOND).expect("no violation");
        let case = format!("asked {asked}, down {down:?}");
        let mut read = |from| outcome_of_read(&mut stage, asked, from);
        assert_eq!(read(ReadFrom::Leader), (Some(Status::NoLeader), false), "{case}");
        // A node without a replica counts from that request on.
        assert_eq!(read(ReadFrom::Leader), (Some(Status::NoLeader), asked != 4), "{case}");
        for pause in [100, 0, 30, 7_000] {
            stage.pass(pause * MILLI).expect("no violation");
            let outcome = outcome_of_read(&mut stage, asked, ReadFrom::Leader);
            assert_eq!(outcome, (Some(Status::NoLeader), true), "{case}, after {pause} ms");
        }

        down.iter().for_each(|&node| stage.world.boot(NodeId(node)));
        stage.pass(10 * SECOND).expect("no violation");
        let leader = (1..=3).find(|&node| stage.leads(node)).expect("a leader");
        if leader != asked {
            stage.world.crash(NodeId(leader), Loss::Memory);
            stage.pass(20 * MILLI).expect("no violation");
        }
        let outcome = outcome_of_read(&mut stage, asked, ReadFrom::Leader);
        assert_eq!(outcome, (Some(Status::NotFound), leader == asked), "{case}");
    }
}

#[test]
fn a_leader_that_stands_still_with_its_majority_holds_nobody_up_for_long() {
    let mut stage = Stage::settled(Options { cores: vec![2; 4], ..quiet() }).expect("settled");
    stage.pass(SECOND).expect("no violation");
    [1, 2].iter().for_each(|&node| stage.world.freeze(at(node), 20 * SECOND));
    for asked in [3, 4] {
        let outcome = outcome_of_read(&mut stage, asked, ReadFrom::Leader);
        assert_eq!(outcome, (Some(Status::ReadTimeout), false), "{asked}");
        stage.pass(5 * SECOND).expect("no violation");
        let outcome = outcome_of_read(&mut stage, asked, ReadFrom::Leader);
        assert_eq!(outcome, (Some(Status::NoLeader), true), "{asked}");
    }
    stage.pass(15 * SECOND).expect("no violation");
    for asked in [3, 4] {
        let outcome = outcome_of_read(&mut stage, asked, ReadFrom::Leader);
        assert_eq!(outcome, (Some(Status::NotFound), true), "{asked}");
    }
}

/// A leader refuses a batch while an older one that it has refused is under way. Node 3 always has
/// several under way, and hears late that the leadership has left node 1 and come back.
#[test]
fn a_steady_sender_that_was_refused_is_served_again() {
    let (delay_min, delay_mean) = (MILLI, MICRO);
    let mut stage = Stage::settled(Options { delay_min, delay_mean, ..quiet() }).expect("settled");
    let client = stage.client(3);
    let routed_bytes =
        |stage: &Stage| stage.world.seat(at(3)).expect("it runs").core.held().routed_bytes;
    let mut usual_bytes = 0;
    for step in 0..400 {
        match step {
            40 => {
                usual_bytes = routed_bytes(&stage);
                stage.block(&[1, 2], &[3]);
                stage.transfer(1, 2);
            }
            80 => {
                assert!(stage.leads(2));
                stage.transfer(2, 1);
            }
            120 => {
                assert!(stage.leads(1));
                stage.unblock(&[1, 2], &[3]);
            }
            _ => {}
        }
        stage.ask(3, client, set(&format!("v{step:03}"), None));
        stage.pass(250 * MICRO).expect("no violation");
    }
    let bytes = routed_bytes(&stage);
    assert!(bytes <= 2 * usual_bytes, "{bytes} bytes wait, and {usual_bytes} did before");
    stage.judge().expect("no violation");
}

/// Node 4 has no replica, and nothing is committed for a while.
#[test]
fn long_writes_and_short_ones_between_them_reach_their_leader_without_waiting_for_a_commit() {
    let options = Options { cores: vec![1; 4], stub_bytes_min: 16, parts_share: 0, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    let entries = |stage: &Stage| {
        let core = &stage.world.seat(at(1)).expect("it runs").core;
        (1..100).filter(|&index| core.entry(SHARD, Index(index)).is_some()).count()
    };
    stage.block(&[2, 3], &[1]);
    let client = stage.client(4);
    for (number, length) in [1, 100, 1, 1, 100].into_iter().enumerate() {
        let before = entries(&stage);
        stage.ask(4, client, set(&number.to_string().repeat(length), None));
        stage.pass(10 * MILLI).expect("no violation");
        assert!(entries(&stage) > before, "write {number} has not arrived");
    }
    stage.unblock(&[2, 3], &[1]);
    stage.judge().expect("no violation");
}

#[test]
fn a_read_that_has_gone_to_a_leader_who_stands_still_is_answered_by_the_next() {
    let mut stage = Stage::settled(Options { cores: vec![2; 3], ..quiet() }).expect("settled");
    stage.world.freeze(at(1), 60 * SECOND);
    ask_beside_replica(&mut stage, 3, ReadFrom::Leader);
    assert!(is_read_within(&mut stage, SECOND));
}

#[test]
fn all_writes_of_a_deposed_leader_are_told_not_done_once_its_successor_has_committed() {
    let options = Options { request_deadline: 10 * SECOND, ..quiet() };
    let mut stage = Stage::settled(options).expect("settled");
    stage.block(&[1], &[2, 3]);
    for number in 0..5 {
        stage.ask_anew(1, set(&format!("lost {number}"), None));
        stage.pass(5 * MILLI).expect("no violation");
    }
    assert_eq!(stage.pass_until(SECOND, |stage| stage.leads(2)), Ok(true));
    stage.unblock(&[1], &[2, 3]);
    assert_eq!(stage.pass_until(SECOND, |stage| !stage.world.workload.is_waiting()), Ok(true));
    stage.ask_anew(2, Input::Get);
    stage.judge().expect("no violation");
}

/// Node 4 has no replica, and node 3 has lost its own. They start at several points of the second
/// in which leaders say so anyway.
#[test]
fn a_node_without_a_replica_knows_the_leader_as_soon_as_it_is_linked() {
    for (node, down_ms) in [3, 4].into_iter().flat_map(|node| [300, 550, 800].map(|ms| (node, ms)))
    {
        let mut stage = Stage::settled(Options { cores: vec![2; 4], ..quiet() }).expect("settled");
        stage.world.crash(NodeId(node), Loss::Memory);
        stage.pass(down_ms * MILLI).expect("no violation");
        stage.world.boot(NodeId(node));
        let knows = |stage: &Stage| believed(stage, node) == [Some(NodeId(1)); 2];
        assert_eq!(stage.pass_until(150 * MILLI, knows), Ok(true), "{node}, after {down_ms} ms");
    }
}
