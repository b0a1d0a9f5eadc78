//! Two members cannot reach each other, and others reach both.

use history::register::Input;
use shards::contract::Role;
use shards::ids::{NodeId, Term};

use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{Stage, at, quiet, set};
use crate::world::Loss;

fn term(stage: &Stage) -> Term {
    stage.status(3).expect("it runs").leader.term
}

/// Node 1 leads, and is cut off from node 2 for so long.
fn cut(options: Options, lasts: u64) -> Stage {
    let mut stage = Stage::settled(options).expect("settled");
    cut_apart(&mut stage);
    stage.pass(lasts).expect("no violation");
    stage
}

fn cut_apart(stage: &mut Stage) {
    stage.block(&[1], &[2]);
    stage.block(&[2], &[1]);
    for ends in [(at(1), at(2)), (at(2), at(1))] {
        stage.world.cut(ends, true, 0);
    }
}

#[test]
fn the_member_that_reaches_all_leads_for_as_long_as_two_others_are_cut_apart() {
    for nodes in [3, 5] {
        let options = Options { cores: vec![1; nodes], replicas: nodes as _, ..quiet() };
        let mut stage = cut(options, 3 * SECOND);
        assert!(stage.leads(3));
        let before = term(&stage);
        for node in (1..=3).cycle().take(60) {
            stage.ask_anew(node, set(&format!("at {}", stage.world.now), None));
            stage.ask_anew(node, Input::Get);
            stage.pass(200 * MILLI).expect("no violation");
            assert!(!stage.world.workload.is_waiting(), "node {node} does not serve");
        }
        assert_eq!(term(&stage), before, "the shard goes back and forth");
        stage.world.heal();
        assert_eq!(stage.pass_until(5 * SECOND, |stage| stage.leads(1)), Ok(true));
        stage.judge().expect("no violation");
    }
}

#[test]
fn a_node_that_is_gone_for_all_or_comes_back_moves_no_shard() {
    let mut stage = Stage::settled(quiet()).expect("settled");
    let before = term(&stage);
    stage.world.crash(NodeId(2), Loss::Everything);
    stage.pass(10 * SECOND).expect("no violation");
    stage.world.boot(NodeId(2));
    stage.pass(10 * SECOND).expect("no violation");
    assert_eq!(term(&stage), before);
}

#[test]
fn a_shard_returns_to_its_preferred_leader_although_another_node_is_gone() {
    let mut stage = Stage::settled(quiet()).expect("settled");
    stage.transfer(1, 3);
    assert_eq!(stage.pass_until(SECOND, |stage| stage.leads(3)), Ok(true));
    stage.world.crash(NodeId(2), Loss::Everything);
    assert_eq!(stage.pass_until(6 * SECOND, |stage| stage.leads(1)), Ok(true));
}

#[test]
fn a_short_cut_moves_no_shard() {
    let mut stage = cut(quiet(), 1_500 * MILLI);
    stage.world.heal();
    stage.pass(10 * SECOND).expect("no violation");
    assert_eq!(stage.world.checkers.given_to, []);
}

#[test]
fn a_node_that_comes_back_empty_and_does_not_reach_the_leader_is_taken_in_by_another() {
    let mut stage = cut(quiet(), 0);
    stage.world.crash(NodeId(2), Loss::Everything);
    stage.pass(5 * SECOND).expect("no violation");
    assert!(stage.leads(1));
    stage.world.boot(NodeId(2));
    stage.pass(10 * SECOND).expect("no violation");
    assert_eq!((stage.role(2), stage.role(3)), (Some(Role::Follower), Some(Role::Leader)));
}

#[test]
fn a_link_to_a_node_that_stands_still_keeps_no_shard_from_its_preferred_leader() {
    let mut stage = cut(quiet(), 3 * SECOND);
    assert!(stage.leads(3));
    stage.world.freeze(at(2), 60 * SECOND);
    assert_eq!(stage.pass_until(5 * SECOND, |stage| stage.leads(1)), Ok(true));
}

#[test]
fn a_shard_that_has_returned_stays_however_long_elections_take() {
    for election_ticks in [6, 40, 100] {
        let mut stage = Stage::new(Options { election_ticks, ..quiet() });
        assert_eq!(stage.pass_until(20 * SECOND, |stage| stage.leads(1)), Ok(true));
        stage.pass(SECOND).expect("no violation");
        cut_apart(&mut stage);
        assert_eq!(stage.pass_until(20 * SECOND, |stage| stage.leads(3)), Ok(true));
        stage.world.freeze(at(2), 600 * SECOND);
        stage.pass(40 * SECOND).expect("no violation");
        let before = term(&stage);
        stage.pass(40 * SECOND).expect("no violation");
        assert_eq!((term(&stage), stage.leads(1)), (before, true), "{election_ticks} ticks");
    }
}
