//! The usual seeds, with clients that hardly pause.
//!
//! There a client mostly has its answers before it asks again, so what goes wrong between two
//! requests of one connection is seldom met. Here all else that a seed draws stays, and its faults
//! come within one second, so that there are no more requests than can be judged.

use crate::options::{Faults, MILLI, Options, SECOND};

/// What `seed` plays when its clients are busy.
fn busy(seed: u64) -> Options {
    let drawn = Options::draw(seed);
    let faults = Faults {
        partition_every: drawn.faults.partition_every / 4,
        partition_lasts: drawn.faults.partition_lasts / 2,
        crash_every: drawn.faults.crash_every / 4,
        stall_every: drawn.faults.stall_every / 4,
        transfer_every: drawn.faults.transfer_every / 4,
        drain_every: drawn.faults.drain_every / 4,
        ..drawn.faults
    };
    Options {
        shards: drawn.shards.min(2),
        padding_max: drawn.padding_max.min(300),
        single_clients: 2,
        pipelining_clients: 3,
        think_time: MILLI,
        faults,
        faults_last: SECOND,
        ..drawn
    }
}

#[test]
fn requests_that_follow_each_other_closely_keep_all_promises() {
    crate::sweep(200, busy);
}
