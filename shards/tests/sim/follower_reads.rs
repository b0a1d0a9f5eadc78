//! What reads on a follower cost: they write nothing, and wait for no disk that stands still.

use history::register::Input;
use shards::contract::Durability;
use shards::request::RequestBatch;

use crate::options::{MICRO, MILLI, Options, SECOND};
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::world::Mail;

/// One expires every other millisecond.
const KEYS: u64 = 100;

/// Node 1 leads, and whoever is asked answers reads.
fn settled() -> Stage {
    let (delay_min, delay_mean, durability) = (100 * MICRO, MICRO, Durability::Fsync);
    let options = Options { delay_min, delay_mean, durability, ..quiet() };
    let options = Options { replica_read_share: 1_000, replicas_answer_all: true, ..options };
    Stage::settled(options).expect("settled")
}

fn committed(stage: &Stage) -> u64 {
    stage.status(1).expect("it runs").commit.0
}

#[test]
fn reads_on_a_follower_make_no_entries_for_keys_that_expire_beside_theirs() {
    let mut stage = settled();
    let (writer, mut batch) = (stage.client(1), RequestBatch::default());
    for key in 1..=KEYS {
        let input = set("mortal", Some(100 * MILLI + key * 2 * MILLI));
        stage.world.request(writer, SHARD, key, input, &mut batch);
    }
    stage.world.mail(at(1), None, Mail::Requests(batch));
    stage.pass(100 * MILLI).expect("no violation");
    let (before, reader) = (committed(&stage), stage.client(2));
    for _ in 0..2 * KEYS {
        stage.ask(2, reader, Input::Get);
        stage.pass(MILLI).expect("no violation");
    }
    let entries = committed(&stage) - before;
    assert!(entries <= 5, "{entries} entries in four ticks");
    stage.judge().expect("no violation");
}

#[test]
fn a_follower_that_finds_a_key_due_has_its_leader_stamp_and_answers_at_once() {
    for phase_ms in 0..5 {
        let mut stage = settled();
        stage.pass(phase_ms * 10 * MILLI).expect("no violation");
        stage.ask_anew(1, set("mortal", Some(200 * MILLI)));
        stage.pass(199 * MILLI).expect("no violation");
        let before = stage.status(1).expect("it runs").expired;
        stage.pass(3 * MILLI).expect("no violation");
        stage.ask_anew(2, Input::Get);
        stage.pass(15 * MILLI).expect("no violation");
        assert_eq!((before, stage.status(1).expect("it runs").expired), (0, 1), "{phase_ms}");
        assert!(!stage.world.workload.is_waiting(), "{phase_ms}");
    }
}

#[test]
fn a_follower_whose_disk_stands_still_leaves_reads_to_its_leader_at_once() {
    let mut stage = settled();
    stage.world.seat_mut(at(3)).expect("it runs").disk_stalled_until = stage.world.now + 9 * SECOND;
    stage.ask_anew(1, set("not on that disk", None));
    stage.pass(3 * SECOND).expect("no violation");
    stage.ask_anew(3, Input::Get);
    stage.pass(20 * MILLI).expect("no violation");
    assert!(!stage.world.workload.is_waiting());
    stage.judge().expect("no violation");
}
