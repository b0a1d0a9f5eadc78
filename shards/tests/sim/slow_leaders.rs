//! A node that leads is slow, and yet answers often enough to stay in office.
//!
//! It gets one turn in a tenth of a second, or its disk ends a write only now and then. Clients
//! write to node 2, and node 1 is the one that is slow.

use shards::contract::{AdminCommand, CALM_TICKS_MAX, Durability, LEADER_DELAY_MAX, Role};
use shards::ids::{NodeId, ShardId};

use crate::laggards::{Load, Play};
use crate::options::{MILLI, Options, SECOND};
use crate::scenarios::{at, quiet};
use crate::world::Mail;

const PERIOD: u64 = 100 * MILLI;
const WRITES: Load = Load::Rate(4);
const NOTHING: Load = Load::Rate(0);

#[derive(Clone, Copy, Debug)]
enum Slow {
    Processor,
    /// Its writes end so far apart.
    Disk(u64),
}

fn play(options: Options) -> Play {
    let mut play = Play::with(options, 1);
    play.door = 2;
    play
}

/// Lets clients write while these nodes are slow. Returns how many writes took longer than 20 ms.
fn write_beside(play: &mut Play, slow: Slow, nodes: &[u16], load: Load, lasts: u64) -> usize {
    let period = if let Slow::Disk(write_time) = slow { write_time } else { PERIOD };
    let write = |_| {
        let world = &mut play.stage.world;
        let until = world.now + period;
        for &node in nodes {
            match slow {
                Slow::Processor => world.freeze(at(node), period),
                Slow::Disk(_) => {
                    world.seat_mut(at(node)).expect("it runs").disk_stalled_until = until
                }
            }
        }
        let outcome = play.write(load, period);
        assert_eq!(outcome.errors, 0);
        outcome.longer_than(20 * MILLI)
    };
    (0..lasts / period).map(write).sum()
}

/// How many shards each node leads.
fn led(play: &Play) -> [usize; 3] {
    let world = &play.stage.world;
    [1, 2, 3].map(|node| {
        let core = &world.seat(at(node)).expect("it runs").core;
        let statuses = (0..world.placement.shards()).filter_map(|it| core.status(ShardId(it)));
        statuses.filter(|status| status.role == Role::Leader).count()
    })
}

#[test]
fn a_slow_node_gives_its_shards_to_both_others_and_gets_them_back_when_it_has_been_quick() {
    for (slow, durability) in
        [(Slow::Processor, Durability::Memory), (Slow::Disk(PERIOD), Durability::Fsync)]
    {
        let mut play = play(Options { shards: 12, durability, ..quiet() });
        assert!(write_beside(&mut play, slow, &[1], WRITES, 2 * SECOND) > 20);
        assert_eq!(led(&play), [4, 4, 4], "{slow:?}");
        write_beside(&mut play, slow, &[1], WRITES, 5 * SECOND);
        assert_eq!(led(&play), [0, 6, 6], "{slow:?}");
        assert_eq!(write_beside(&mut play, slow, &[1], WRITES, 15 * SECOND), 0, "{slow:?}");
        assert_eq!(play.stage.world.checkers.given_to.len(), 4, "{slow:?}");
        play.write(WRITES, 3 * SECOND);
        assert_eq!(led(&play), [4, 4, 4], "{slow:?}");
    }
}

#[test]
fn where_all_are_slow_the_preferred_leader_gets_its_shard_and_keeps_it() {
    let mut play = play(Options { durability: Durability::Fsync, ..quiet() });
    play.stage.transfer(1, 2);
    play.write(NOTHING, PERIOD);
    assert!(play.stage.leads(2));
    write_beside(&mut play, Slow::Disk(50 * MILLI), &[1, 2, 3], WRITES, 15 * SECOND);
    assert!(play.stage.leads(1));
    assert_eq!(play.stage.world.checkers.given_to, []);
}

#[test]
fn where_all_disks_are_too_slow_to_hand_over_under_load_that_is_done_once_writes_pause() {
    let mut play = play(Options { durability: Durability::Fsync, ..quiet() });
    play.stage.transfer(1, 2);
    play.write(NOTHING, PERIOD);
    write_beside(&mut play, Slow::Disk(PERIOD), &[1, 2, 3], WRITES, 10 * SECOND);
    assert!(play.stage.leads(2));
    write_beside(&mut play, Slow::Disk(PERIOD), &[1, 2, 3], NOTHING, 4 * SECOND);
    assert!(play.stage.leads(1));
}

#[test]
fn a_shard_goes_to_no_follower_that_is_slow_as_well() {
    let mut play = play(Options { shards: 6, ..quiet() });
    write_beside(&mut play, Slow::Processor, &[1, 2], NOTHING, 10 * SECOND);
    assert_eq!(play.stage.world.checkers.given_to, [NodeId(3); 4]);
    assert_eq!(led(&play), [0, 0, 6]);
}

#[test]
fn idle_shards_leave_a_slow_node_at_the_same_moments_whether_they_are_calm_or_not() {
    let [with, without] = [CALM_TICKS_MAX, 0].map(|calm_ticks_max| {
        let options = Options { shards: 12, calm_ticks_max, scrub_bytes_per_second: 0, ..quiet() };
        let mut play = play(options);
        play.stage.pass(30 * SECOND).expect("no violation");
        let core = &play.stage.world.seat(at(1)).expect("it runs").core;
        assert_eq!((0..12).all(|shard| core.is_calm(ShardId(shard))), calm_ticks_max > 0);
        write_beside(&mut play, Slow::Processor, &[1], NOTHING, 10 * SECOND);
        assert_eq!(led(&play), [0, 6, 6]);
        play.stage.world.trace()
    });
    assert_eq!(with, without);
}

#[test]
fn a_shard_that_makes_any_leader_slow_moves_ever_more_seldom() {
    let mut play = play(quiet());
    let elections = [60, 120, 240].map(|seconds| {
        let before = play.stage.world.checkers.elections;
        for _ in 0..seconds * SECOND / PERIOD {
            let leader = (1..=3).find(|&node| play.stage.leads(node));
            write_beside(&mut play, Slow::Processor, leader.as_slice(), NOTHING, PERIOD);
        }
        play.stage.world.checkers.elections - before
    });
    println!("elections: {elections:?}");
    assert!(elections[0] > 0 && elections[2] <= 6, "{elections:?}");
}

#[test]
fn one_pause_of_its_successor_gives_a_slow_node_nothing_back() {
    let mut play = play(quiet());
    write_beside(&mut play, Slow::Processor, &[1], NOTHING, 6 * SECOND);
    assert!(play.stage.leads(2));
    let elections = play.stage.world.checkers.elections;
    play.stage.world.freeze(at(2), 270 * MILLI);
    write_beside(&mut play, Slow::Processor, &[1], NOTHING, 3 * SECOND);
    assert_eq!(play.stage.world.checkers.elections, elections);
}

#[test]
fn a_disk_that_is_a_little_slower_than_the_limit_costs_the_office_and_a_quicker_one_does_not() {
    for (write_time, leader) in [(16 * MILLI, 1), (25 * MILLI, 2)] {
        let mut play = play(Options { durability: Durability::Fsync, ..quiet() });
        write_beside(&mut play, Slow::Disk(write_time), &[1], Load::Writers(2), 5 * SECOND);
        assert!(play.stage.leads(leader), "writes of {} ms", write_time / MILLI);
    }
}

#[test]
fn writes_do_not_wait_for_a_starved_follower_and_do_again_when_it_has_its_processor_back() {
    for leader_delay_max in [LEADER_DELAY_MAX.0, 0] {
        let options = Options { leader_delay_max, arrears_bytes_min: 16 << 20, ..quiet() };
        let mut play = Play::with(options, 8);
        write_beside(&mut play, Slow::Processor, &[3], NOTHING, 3 * SECOND);
        let waited = write_beside(&mut play, Slow::Processor, &[3], Load::Writers(8), 4 * SECOND);
        assert_eq!(waited == 0, leader_delay_max > 0, "{waited} writes have waited");
        play.write(NOTHING, 8 * SECOND);
        play.slow_down(40);
        assert_eq!(play.write(Load::Writers(8), 3 * SECOND).snapshots, 0);
    }
}

#[test]
fn a_leader_that_stops_prefers_a_successor_that_is_quick() {
    let mut play = play(quiet());
    write_beside(&mut play, Slow::Processor, &[2], NOTHING, SECOND);
    play.stage.world.mail(at(1), None, Mail::Admin(AdminCommand::Drain));
    write_beside(&mut play, Slow::Processor, &[2], NOTHING, 4 * PERIOD);
    assert!(play.stage.leads(3));
}

#[test]
fn without_a_limit_a_slow_node_gets_its_shard_and_keeps_it() {
    let mut play = play(Options { leader_delay_max: 0, ..quiet() });
    play.stage.transfer(1, 2);
    write_beside(&mut play, Slow::Processor, &[1], NOTHING, 10 * SECOND);
    assert!(play.stage.leads(1));
    assert_eq!(play.stage.world.checkers.given_to, []);
}

#[test]
fn leaders_that_give_way_for_next_to_nothing_keep_all_promises() {
    crate::sweep(100, |seed| Options { leader_delay_max: 1, ..Options::draw(seed) });
}

#[test]
fn both_others_share_the_shards_of_a_node_that_falls_silent_or_stops() {
    for (gone, is_stopping) in (1..=3).flat_map(|node| [(node, false), (node, true)]) {
        let mut play = play(Options { shards: 12, ..quiet() });
        play.stage.pass(5 * SECOND).expect("no promise is broken");
        assert_eq!(led(&play), [4; 3]);
        if is_stopping {
            play.stage.world.mail(at(gone), None, Mail::Admin(AdminCommand::Drain));
        } else {
            play.stage.block(&[gone], &[1, 2, 3]);
            play.stage.block(&[1, 2, 3], &[gone]);
        }
        play.stage.pass(3 * SECOND).expect("no promise is broken");
        assert_eq!(led(&play), [1, 2, 3].map(|node| if node == gone { 0 } else { 6 }));
    }
}
