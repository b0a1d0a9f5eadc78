//! Which connection of a link the entries of a shard take.

use history::register::Input;
use shards::contract::{Lane, ReadMode};

use crate::options::{MILLI, Options};
use crate::scenarios::{Stage, at, quiet, set};

/// When the last frame of bulk from the leader arrives at either follower.
fn end_of_bulk(stage: &Stage) -> u64 {
    let links = [2, 3].map(|node| &stage.world.network.links[&(at(1), at(node))]);
    links.iter().map(|link| link.last_arrival[Lane::Bulk as usize]).max().unwrap_or(0)
}

/// A trip takes as long as several writes do, so that something is always under way.
#[test]
fn short_entries_leave_the_lane_for_bulk_soon_behind_a_long_one_however_reads_are_confirmed() {
    for reads in [ReadMode::Lease, ReadMode::Quorum] {
        let options = Options { reads, stub_bytes_min: 1 << 10, delay_min: 5 * MILLI, ..quiet() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.world.checkers.asked_bytes_max = usize::MAX;
        let began = stage.world.now;
        stage.ask_anew(1, set(&"v".repeat(10_000), None));
        for number in 0..1_000 {
            stage.ask_anew(1, set(&number.to_string(), None));
            stage.pass(MILLI).expect("no violation");
            stage.ask_anew(1, Input::Get);
            stage.pass(MILLI).expect("no violation");
        }
        let lasted_ms = end_of_bulk(&stage).saturating_sub(began) / MILLI;
        assert!((1..300).contains(&lasted_ms), "{reads:?}: for {lasted_ms} ms");
        stage.pass(100 * MILLI).expect("no violation");
        assert!(!stage.world.workload.is_waiting());
    }
}
