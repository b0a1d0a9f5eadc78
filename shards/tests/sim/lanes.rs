//! Which connection of a link the entries of a shard take.

use history::register::Input;
use shards::contract::{Lane, ReadMode};

use crate::options::{MILLI, Options};
use crate::scenarios::{Stage, at, quiet, set};

/// How long bulk waits behind that of other shards: for many writes, and many rounds of reads.
const QUEUE: u64 = 30 * MILLI;

/// Lets a millisecond pass with such a queue on the leader's links. Returns whether the shard has
/// added to it.
fn sends_bulk(stage: &mut Stage, input: Input) -> bool {
    let (ends, end) = ([2, 3].map(|node| (at(1), at(node))), stage.world.now + QUEUE);
    for ends in &ends {
        let link = stage.world.network.links.get_mut(ends).expect("a link");
        link.last_arrival[Lane::Bulk as usize] = end;
    }
    stage.ask_anew(1, input);
    stage.pass(MILLI).expect("no violation");
    ends.iter().any(|ends| stage.world.network.links[ends].last_arrival[Lane::Bulk as usize] > end)
}

#[test]
fn short_entries_leave_the_lane_for_bulk_soon_behind_a_long_one_however_reads_are_confirmed() {
    for reads in [ReadMode::Lease, ReadMode::Quorum] {
        let options = Options { reads, stub_bytes_min: 1 << 10, ..quiet() };
        let mut stage = Stage::settled(options).expect("no violation");
        stage.world.checkers.asked_bytes_max = usize::MAX;
        assert!(sends_bulk(&mut stage, set(&"v".repeat(10_000), None)));
        let mut lasted_ms = 0;
        for time_ms in 1..=5_000 {
            let input = if time_ms % 4 == 0 { set(&time_ms.to_string(), None) } else { Input::Get };
            if sends_bulk(&mut stage, input) {
                lasted_ms = time_ms;
            }
        }
        assert!((1..400).contains(&lasted_ms), "{reads:?}: for {lasted_ms} ms");
        stage.pass(100 * MILLI).expect("no violation");
        assert!(!stage.world.workload.is_waiting());
    }
}
