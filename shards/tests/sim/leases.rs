//! What a lease rests on, and what it must not make a reader wait for.

use history::register::Input;
use shards::contract::{ReadMode, Role};
use shards::ids::NodeId;

use crate::options::{MILLI, Options};
use crate::scenarios::{Scenario, Stage, at, hold, quiet, set};
use crate::world::Loss;

fn settled() -> Result<Stage, String> {
    Stage::settled(Options { reads: ReadMode::Lease, ..quiet() })
}

fn has_lease(stage: &Stage) -> bool {
    stage.status(1).is_some_and(|status| status.lease.is_some())
}

/// While the leader stands still, node 2 becomes a candidate and rejects a pre-vote of node 3. That
/// arrives, with a later term and a new campaign behind it, when node 3 has granted a lease again.
pub const LATE_REJECTION: Scenario = Scenario {
    variants: 8,
    play: |variant| {
        let mut stage = settled()?;
        stage.ask_anew(1, set("first", None));
        stage.pass(100 * MILLI + variant * 10 * MILLI)?;
        let wakes_at = stage.world.now + 900 * MILLI;
        stage.world.freeze(at(1), 900 * MILLI);
        stage.block(&[2], &[1]);
        stage.block(&[1], &[2]);
        let term = |stage: &Stage| stage.status(2).map(|status| status.leader.term);
        let before = term(&stage);
        let met = stage.pass_until(600 * MILLI, |stage| term(stage) > before)?;
        stage.block(&[2], &[3]);
        stage.pass(wakes_at - stage.world.now + 100 * MILLI)?;
        stage.ask_anew(1, Input::Get);
        let met = stage.pass_until(10 * MILLI, has_lease)? && met;
        let met = met && stage.role(3) == Some(Role::Follower);
        stage.block(&[1], &[3]);
        stage.block(&[3], &[1]);
        stage.unblock(&[2], &[3]);
        stage.pass_until(250 * MILLI, |stage| stage.leads(2) || !has_lease(stage))?;
        stage.ask_anew(2, set("second", None));
        stage.pass(2 * MILLI)?;
        stage.ask_anew(1, Input::Get);
        stage.pass(10 * MILLI)?;
        stage.judge()?;
        Ok(met)
    },
};

#[test]
fn a_late_rejection_frees_no_voter_from_the_lease_it_granted() {
    hold(LATE_REJECTION);
}

/// Nothing else happens in the shard, so that only the read can bring a turn before the next tick.
#[test]
fn a_read_by_lease_that_finds_its_key_due_waits_for_no_tick() {
    let mut stage = settled().expect("no violation");
    for round in 0..20 {
        stage.ask_anew(1, set("mortal", Some(100 * MILLI)));
        stage.ask_anew(1, Input::Get);
        stage.pass(103 * MILLI).expect("no violation");
        assert!(has_lease(&stage));
        stage.ask_anew(1, Input::Get);
        stage.pass(4 * MILLI).expect("no violation");
        assert!(!stage.world.workload.is_waiting(), "no answer within 4 ms in round {round}");
        stage.pass(100 * MILLI).expect("no violation");
    }
    stage.judge().expect("no violation");
}

#[test]
fn a_handover_that_never_came_about_leaves_the_leader_its_lease() {
    let mut stage = settled().expect("no violation");
    let term = |stage: &Stage| stage.status(1).map(|status| status.leader.term);
    let before = term(&stage);
    stage.block(&[2], &[1]);
    stage.ask_anew(1, set("unacknowledged", None));
    stage.pass(10 * MILLI).expect("no violation");
    stage.transfer(1, 2);
    stage.pass(800 * MILLI).expect("no violation");
    stage.unblock(&[2], &[1]);
    stage.ask_anew(1, Input::Get);
    assert_eq!(stage.pass_until(50 * MILLI, has_lease), Ok(true));
    assert_eq!(term(&stage), before);
    stage.judge().expect("no violation");
}

#[test]
fn reads_get_a_lease_again_where_a_successor_dies_when_it_is_told_to_take_over() {
    let cases = [(ReadMode::Lease, true), (ReadMode::Lease, false), (ReadMode::Quorum, true)];
    for (reads, is_read) in cases {
        let mut stage = Stage::settled(Options { reads, ..quiet() }).expect("no violation");
        let term = |stage: &Stage| stage.status(1).map(|status| status.leader.term);
        let before = term(&stage);
        stage.block(&[1], &[2]);
        stage.transfer(1, 2);
        stage.pass(10 * MILLI).expect("no violation");
        stage.world.crash(NodeId(2), Loss::Everything);
        for round in 0..100 {
            if is_read {
                stage.ask_anew(1, Input::Get);
            }
            stage.pass(100 * MILLI).expect("no violation");
            assert!(round > 40 || term(&stage) == before && !has_lease(&stage), "round {round}");
        }
        let is_wanted = is_read && reads == ReadMode::Lease;
        assert!(stage.leads(1));
        assert_eq!((has_lease(&stage), term(&stage) > before), (is_wanted, is_wanted));
        stage.judge().expect("no violation");
    }
}
