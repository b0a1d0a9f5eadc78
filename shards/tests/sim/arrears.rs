//! A node takes entries faster than it applies them, since it has little processor time.
//!
//! Simulated turns take no time. A node is slow here by getting one turn in a tenth of a second, in
//! which it takes all that has come and applies two mebibytes.

use shards::contract::{AdminCommand, ReadMode};

use crate::laggards::{Load, MEBIBYTE, Outcome, Play};
use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{at, quiet};
use crate::world::Mail;

const PERIOD: u64 = 100 * MILLI;
const ARREARS_BYTES_MIN: u64 = 16 * MEBIBYTE;
/// Half as much again as a slow node applies.
const TOO_MUCH: Load = Load::Rate(30);

fn play(options: Options) -> Play {
    play_with_bound(ARREARS_BYTES_MIN as usize, options)
}

/// Delays count for nothing, or they would have a slow node avoided as well.
fn play_with_bound(arrears_bytes_min: usize, options: Options) -> Play {
    Play::with(Options { arrears_bytes_min, leader_delay_max: 0, ..options }, 8)
}

/// Lets clients write while these nodes are slow. Returns what came of each period.
fn write_beside_slow(play: &mut Play, slow: &[u16], load: Load, lasts: u64) -> Vec<Outcome> {
    let period = |_| {
        slow.iter().for_each(|&node| play.stage.world.freeze(at(node), PERIOD));
        play.write(load, PERIOD)
    };
    (0..lasts / PERIOD).map(period).collect()
}

fn longest_log(outcomes: &[Outcome]) -> u64 {
    outcomes.iter().map(|outcome| outcome.log_bytes).max().expect("a period")
}

#[test]
fn a_follower_that_applies_too_slowly_holds_a_bounded_log_and_catches_up_afterwards() {
    let mut play = play(Options { shards: 2, ..quiet() });
    let outcomes = write_beside_slow(&mut play, &[3], TOO_MUCH, 20 * SECOND);
    assert!(longest_log(&outcomes) <= 3 * ARREARS_BYTES_MIN, "{} bytes", longest_log(&outcomes));
    assert!(play.stage.world.checkers.swampings > 0);
    assert_eq!(outcomes.iter().map(|outcome| outcome.errors).sum::<u64>(), 0);
    play.write(Load::Rate(0), 2 * SECOND);
    assert!(play.has_caught_up());
}

#[test]
fn where_all_followers_apply_slowly_writers_go_at_their_pace() {
    let mut play = play(Options { reads: ReadMode::Lease, ..quiet() });
    let outcomes = write_beside_slow(&mut play, &[2, 3], Load::Writers(128), 20 * SECOND);
    let mebibytes: u64 = outcomes.iter().map(Outcome::mebibytes).sum();
    let longest = longest_log(&outcomes);
    println!("{mebibytes} MiB were written; the longest log had {} MiB", longest / MEBIBYTE);
    assert!(longest <= 3 * ARREARS_BYTES_MIN, "{longest} bytes");
    // They could apply 400. The bound is small here, and lasts them for eight turns only.
    assert!(mebibytes >= 280, "{mebibytes} MiB");
    assert_eq!(outcomes.iter().map(|outcome| outcome.errors).sum::<u64>(), 0);
}

#[test]
fn a_burst_within_the_bound_pauses_nobody() {
    let mut play = play(quiet());
    let outcomes = write_beside_slow(&mut play, &[3], TOO_MUCH, SECOND);
    assert!(longest_log(&outcomes) > ARREARS_BYTES_MIN / 2);
    assert_eq!(play.stage.world.checkers.swampings, 0);
}

/// A cluster in which node 2 leads and node 1 has much to apply, though it may have more.
fn with_a_late_follower() -> Play {
    let mut play = play_with_bound(usize::MAX, quiet());
    play.door = 2;
    play.stage.transfer(1, 2);
    assert_eq!(play.stage.pass_until(SECOND, |stage| stage.leads(2)), Ok(true));
    write_beside_slow(&mut play, &[1], TOO_MUCH, 1_500 * MILLI);
    play
}

#[test]
fn the_preferred_leader_gets_its_shard_back_only_when_it_has_applied_what_it_holds() {
    let mut play = with_a_late_follower();
    for _ in 0..40 {
        write_beside_slow(&mut play, &[1], Load::Rate(20), PERIOD);
        assert!(play.stage.leads(2));
    }
    assert_eq!(play.stage.pass_until(3 * SECOND, |stage| stage.leads(1)), Ok(true));
}

#[test]
fn a_leader_that_stops_prefers_a_successor_that_is_not_late_and_else_takes_one_that_is() {
    for (is_other_cut_off, successor) in [(false, 3), (true, 1)] {
        let mut play = with_a_late_follower();
        if is_other_cut_off {
            play.stage.block(&[3], &[2]);
        }
        write_beside_slow(&mut play, &[1], Load::Rate(20), 5 * PERIOD);
        play.stage.world.mail(at(2), None, Mail::Admin(AdminCommand::Drain));
        write_beside_slow(&mut play, &[1], Load::Rate(0), 4 * PERIOD);
        assert!(play.stage.leads(successor), "not node {successor}");
    }
}

#[test]
fn cores_that_are_swamped_by_next_to_nothing_keep_all_promises() {
    crate::sweep(100, |seed| Options { arrears_bytes_min: 0, ..Options::draw(seed) });
}
