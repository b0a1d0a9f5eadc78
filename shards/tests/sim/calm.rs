//! Replicas that ticks and heartbeats pass by: they are there, and nobody can tell.

use shards::contract::STUB_BYTES_MIN;

use crate::options::{MILLI, Options, SECOND};
use crate::run::run_leniently;
use crate::scenarios::{SHARD, Stage, at, quiet, set};
use crate::seeds;

/// How many replicas are calm at all of many looks in the next second.
fn count_calm(stage: &mut Stage) -> usize {
    let mut nodes: Vec<_> = (1..=stage.world.options.nodes()).collect();
    for _ in 0..100 {
        stage.pass(10 * MILLI).expect("no violation");
        nodes.retain(|&node| stage.world.seat(at(node)).is_some_and(|it| it.core.is_calm(SHARD)));
    }
    nodes.len()
}

/// The many values have the log cut, which leaves more behind in a leader than a single one does.
#[test]
fn all_replicas_of_a_shard_become_calm_whatever_was_written_to_it_last() {
    for nodes in [1, 3] {
        let options = Options {
            cores: vec![1; nodes],
            scrub_bytes_per_second: 0,
            stub_bytes_min: STUB_BYTES_MIN,
            ..quiet()
        };
        let mut stage = Stage::settled(options).expect("no violation");
        for (writes, bytes, lives) in [(1, 1, None), (1, 2, Some(60 * SECOND)), (30, 5_000, None)] {
            for number in 0..writes {
                stage.ask_anew(1, set(&format!("{number:bytes$}"), lives));
                stage.pass(10 * MILLI).expect("no violation");
            }
            assert_eq!(count_calm(&mut stage), 0);
            stage.pass(2 * SECOND).expect("no violation");
            assert_eq!(count_calm(&mut stage), nodes, "behind values of {bytes} bytes");
        }
        stage.judge().expect("no violation");
    }
}

/// Every frame, reply, event and write to a log has to be the same, and at the same time: votes and
/// campaigns as well as whatever else a tick sees to.
fn assert_calm_changes_nothing(seeds_usually: u64, draw: impl Fn(u64) -> Options) {
    let (first, count) = seeds(seeds_usually);
    let differs = |&seed: &u64| {
        let drawn = draw(seed);
        let play = |calm_ticks_max| {
            run_leniently(Options { calm_ticks_max, ..drawn.clone() }, false)
                .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
        };
        play(drawn.calm_ticks_max) != play(0)
    };
    let different: Vec<_> = (first..first + count).filter(differs).collect();
    assert_eq!(different, [], "seeds that play differently");
}

/// Clients are so slow here that followers are calm between their requests, and when faults strike.
#[test]
fn cores_put_out_the_same_bytes_whether_ticks_pass_calm_followers_by_or_not() {
    assert_calm_changes_nothing(100, |seed| {
        let drawn = Options::draw(seed);
        Options { think_time: drawn.think_time * [1, 10, 50][seed as usize % 3], ..drawn }
    });
}

/// A leader needs seconds without requests and without faults.
#[test]
fn cores_put_out_the_same_bytes_whether_something_stands_in_for_calm_leaders_or_not() {
    assert_calm_changes_nothing(100, |seed| {
        let mut options = Options::draw(seed);
        options.faults_last *= 5;
        options.faults.make_rarer(8);
        (options.single_clients, options.pipelining_clients) = (2, seed % 2);
        options.think_time = [2, 6, 12][seed as usize % 3] * SECOND / u64::from(options.shards);
        // Heartbeats at every tick, and counts of the majority between two of them.
        options.election_ticks = [6, 6, 5, 7, 9][seed as usize % 5];
        options
    });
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
