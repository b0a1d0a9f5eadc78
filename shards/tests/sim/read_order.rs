//! A connection that reads a key twice without waiting is never told the newer value first.
//!
//! Each schedule holds the first read up in its own way while others write. The judge knows the
//! order in which a client has asked, as it does in the random runs.

use history::register::Input;
use shards::contract::ReadMode;
use shards::request::RequestBatch;

use crate::options::{Faults, Keys, MICRO, MILLI, Options, SECOND};
use crate::scenarios::{SHARD, Scenario, Stage, at, quiet, set};
use crate::transactions;
use crate::world::Mail;

/// Variants of each schedule: the second read comes a little later in each.
const VARIANTS: u64 = 60;

/// A cluster whose links take the same time always, so that entries are committed one by one.
fn settled(reads: ReadMode, replica_read_share: u64) -> Result<Stage, String> {
    let (delay_min, delay_mean) = (MILLI, MICRO);
    let options = Options { delay_min, delay_mean, replicas_answer_all: true, ..quiet() };
    Stage::settled(Options { reads, replica_read_share, ..options })
}

/// For ten trips over a link other clients write, and `ask` is called ten times per trip.
fn beside_writers(stage: &mut Stage, mut ask: impl FnMut(&mut Stage, u64)) -> Result<(), String> {
    for step in 0..100 {
        if step % 5 == 0 {
            stage.ask_anew(1, set(&format!("v{step}"), None));
        }
        ask(stage, step);
        stage.pass(100 * MICRO)?;
    }
    Ok(())
}

/// The first read waits for an entry behind that of its connection's write, which is answered when
/// the second comes.
const BEHIND_AN_ANSWERED_WRITE: Scenario = Scenario {
    variants: VARIANTS,
    play: |variant| {
        let mut stage = settled(ReadMode::Lease, 0)?;
        let node = 1 + (variant % 2) as u16;
        let client = stage.client(node);
        stage.ask_anew(1, Input::Get);
        stage.pass(5 * MILLI)?;
        beside_writers(&mut stage, |stage, step| match step {
            1 => stage.ask(node, client, set("own", None)),
            _ if step == 17 || step == 18 + variant => stage.ask(node, client, Input::Get),
            _ => {}
        })?;
        stage.judge().map(|()| true)
    },
};

/// The first read waits for its round, since another is under way; the second rides on an entry.
pub const RIDER_BEHIND_A_ROUND: Scenario = Scenario {
    variants: VARIANTS,
    play: |variant| {
        let mut stage = settled(ReadMode::Quorum, 0)?;
        let client = stage.client(1);
        beside_writers(&mut stage, |stage, step| match step {
            1 => stage.ask(1, client, set("own", None)),
            2 => stage.ask_anew(1, Input::Get),
            _ if step == 3 || step == 4 + variant => stage.ask(1, client, Input::Get),
            _ => {}
        })?;
        stage.judge().map(|()| true)
    },
};

/// The first read finds the key due while writes to it are under way, and the second finds it
/// written.
pub const DUE_AND_WRITTEN_AGAIN: Scenario =
    Scenario { variants: VARIANTS, play: |variant| due_and_written_again(variant, 1) };

/// The same where a follower answers.
const DUE_AT_A_FOLLOWER: Scenario =
    Scenario { variants: VARIANTS, play: |variant| due_and_written_again(variant, 2) };

fn due_and_written_again(variant: u64, node: u16) -> Result<bool, String> {
    let mut stage = settled(ReadMode::Lease, if node == 1 { 0 } else { 1_000 })?;
    let client = stage.client(node);
    stage.ask_anew(1, Input::Get);
    stage.ask_anew(1, set("mortal", Some(10 * MILLI)));
    stage.pass(8 * MILLI + variant * 50 * MICRO)?;
    beside_writers(&mut stage, |stage, step| {
        if step % 2 == 0 && step < 50 {
            stage.ask(node, client, Input::Get);
        }
    })?;
    stage.judge().map(|()| true)
}

/// The first read is one of several keys and finds another one due, and the second is of one.
pub const ANOTHER_KEY_DUE: Scenario =
    Scenario { variants: VARIANTS, play: |variant| another_key_due(variant, 1) };

/// The same where a follower answers.
pub const ANOTHER_KEY_DUE_AT_A_FOLLOWER: Scenario =
    Scenario { variants: VARIANTS, play: |variant| another_key_due(variant, 2) };

fn another_key_due(variant: u64, node: u16) -> Result<bool, String> {
    let mut stage = settled(ReadMode::Lease, if node == 1 { 0 } else { 1_000 })?;
    stage.world.options.claim_share = 0;
    let (client, other) = (stage.client(node), stage.client(1));
    stage.ask_anew(1, Input::Get);
    let mut batch = RequestBatch::default();
    stage.world.request(other, SHARD, 1, set("mortal", Some(10 * MILLI)), &mut batch);
    stage.world.mail(at(1), None, Mail::Requests(batch));
    stage.pass(8 * MILLI + variant * 50 * MICRO)?;
    beside_writers(&mut stage, |stage, step| {
        if step % 2 == 0 && step < 50 {
            // One that goes through the log would keep later reads behind it anyway.
            let is_together = !transactions::is_logged(stage.world.workload.len());
            stage.world.options.transaction_share = if is_together { 1_000 } else { 0 };
            stage.ask(node, client, Input::Get);
            stage.world.options.transaction_share = 0;
        }
    })?;
    stage.judge().map(|()| true)
}

fn play(scenario: Scenario) {
    for variant in 0..scenario.variants {
        (scenario.play)(variant).unwrap_or_else(|error| panic!("variant {variant}: {error}"));
    }
}

#[test]
fn a_read_does_not_overtake_one_that_was_sent_behind_a_write() {
    play(BEHIND_AN_ANSWERED_WRITE);
}

#[test]
fn a_read_that_rides_does_not_overtake_one_that_waits_for_a_round() {
    play(RIDER_BEHIND_A_ROUND);
}

#[test]
fn a_read_does_not_overtake_one_that_has_found_its_key_due() {
    play(DUE_AND_WRITTEN_AGAIN);
    play(DUE_AT_A_FOLLOWER);
}

#[test]
fn a_read_does_not_overtake_one_of_several_keys_that_has_found_another_due() {
    play(ANOTHER_KEY_DUE);
    play(ANOTHER_KEY_DUE_AT_A_FOLLOWER);
}

/// The usual seeds ask too seldom for one read to be under way when the next comes.
#[test]
fn reads_that_follow_each_other_closely_keep_their_order_under_faults() {
    crate::sweep(60, |seed| {
        let drawn = Options::draw(seed);
        let faults = Faults { transfer_every: 200 * MILLI, cut_every: 200 * MILLI, ..drawn.faults };
        Options {
            shards: 1,
            shard_bytes_max: 4 << 20,
            keys: Keys::Expiring,
            keys_per_shard: 2,
            padding_max: drawn.padding_max.min(300),
            single_clients: 2,
            pipelining_clients: 3,
            think_time: MILLI,
            delay_mean: MILLI,
            read_share: 900,
            replica_read_share: 0,
            transaction_share: drawn.transaction_share.min(100),
            faults: Faults { limit_every: 0, ..faults },
            faults_last: SECOND,
            ..drawn
        }
    });
}
