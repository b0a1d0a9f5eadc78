//! A disk takes nothing for long, as when it is full, and clients go on.

use history::register::Input;
use shards::contract::Durability;
use shards::ids::NodeId;

use crate::laggards::{Load, Play};
use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{Stage, at, quiet, set};
use crate::world::Loss;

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
