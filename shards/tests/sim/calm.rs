//! Followers that ticks pass by: they are there, and nobody can tell.

use crate::options::{MILLI, Options, SECOND};
use crate::run::run_leniently;
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::seeds;

fn is_calm(stage: &Stage, node: u16) -> bool {
    stage.world.seat(at(node)).is_some_and(|seat| seat.core.is_calm(SHARD))
}

#[test]
fn followers_of_a_shard_without_writes_become_calm_and_its_leader_does_not() {
    let mut stage =
        Stage::settled(Options { scrub_bytes_per_second: 0, ..quiet() }).expect("no violation");
    for _ in 0..3 {
        stage.ask_anew(1, set("news", None));
        stage.pass(10 * MILLI).expect("no violation");
        assert_eq!([1, 2, 3].map(|node| is_calm(&stage, node)), [false; 3]);
        stage.pass(SECOND).expect("no violation");
        assert_eq!([1, 2, 3].map(|node| is_calm(&stage, node)), [false, true, true]);
    }
    stage.judge().expect("no violation");
}

/// Every frame, reply, event and write to a log is the same, and at the same time: votes and
/// campaigns as well as whatever else a tick sees to. Clients are so slow here that followers are
/// calm between their requests, and when faults strike.
#[test]
fn cores_put_out_the_same_bytes_whether_ticks_pass_calm_followers_by_or_not() {
    let (first, count) = seeds(100);
    let differs = |&seed: &u64| {
        let drawn = Options::draw(seed);
        let think_time = drawn.think_time * [1, 10, 50][seed as usize % 3];
        let play = |calm_ticks_max| {
            let options = Options { think_time, calm_ticks_max, ..drawn.clone() };
            run_leniently(options, false)
                .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
        };
        play(drawn.calm_ticks_max) != play(0)
    };
    let different: Vec<_> = (first..first + count).filter(differs).collect();
    assert_eq!(different, [], "seeds that play differently");
}

#[test]
fn many_small_stores_on_a_quiet_core_are_scrubbed_as_fast_as_few_large_ones() {
    const SHARDS: u16 = 96;
    let options = Options { shards: SHARDS, scrub_pass_min: 0, ..quiet() };
    let mut stage = crate::laggards::Play::scrubbed(options, 12, 16 << 20).stage;
    let passes = |stage: &Stage| {
        stage.world.seat(at(1)).map_or(0, |seat| seat.core.care_counts().scrub_passes)
    };
    let before = passes(&stage);
    stage.pass(2 * SECOND).expect("no violation");
    assert!(passes(&stage) - before >= u64::from(SHARDS), "{}", passes(&stage) - before);
}
