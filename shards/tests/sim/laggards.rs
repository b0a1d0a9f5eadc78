//! A follower lacks what the others have: when it is waited for, and when it needs a snapshot.
//!
//! One shard, which node 1 leads; node 3 is the one that lags. Sizes are those of real nodes.

use std::collections::BTreeMap;

use shards::command::{Command, Expiry, Operation, SetCondition};
use shards::contract::{AdminCommand, Durability, Role, STUB_BYTES_MIN, WINDOW_BYTES_MIN};
use shards::ids::{NodeId, ShardId};
use shards::reply::{Status, Token};
use shards::request::RequestBatch;

use crate::options::{Disks, MILLI, Options, SECOND};
use crate::scenarios::{Stage, at, quiet};
use crate::workload::OUTSIDERS;
use crate::world::{Loss, Mail};

/// Bytes of one.
pub const MEBIBYTE: u64 = 1 << 20;
const VALUE: &[u8] = &[7; 64 << 10];
const VALUES_PER_MEBIBYTE: u64 = MEBIBYTE / VALUE.len() as u64;
/// What links carry in a second, unless they are slowed down.
const LINK_MEBIBYTES: u64 = 64;

/// How clients write.
#[derive(Clone, Copy, Debug)]
pub enum Load {
    /// So many, each one value after the other.
    Writers(usize),
    /// So many mebibytes per second, whatever becomes of them.
    Rate(u64),
}

/// What came of it.
#[derive(Debug, Default)]
pub struct Outcome {
    /// How long each write took that was acknowledged.
    latencies: Vec<u64>,
    /// The bytes of their values.
    bytes: u64,
    /// Writes that failed.
    pub errors: u64,
    /// Snapshots that were restored.
    pub snapshots: u64,
    /// The longest log that any node had.
    pub log_bytes: u64,
}

impl Outcome {
    /// How much was acknowledged.
    pub fn mebibytes(&self) -> u64 {
        self.bytes / MEBIBYTE
    }

    /// How many of those writes took longer.
    pub fn longer_than(&self, time: u64) -> usize {
        self.latencies.iter().filter(|latency| **latency > time).count()
    }
}

/// A cluster, and clients who write long values.
pub struct Play {
    /// The cluster.
    pub stage: Stage,
    /// The node that clients write to.
    pub door: u16,
    /// Whether they write a sixteenth of a value instead, as a transaction that is an entry.
    writes_transactions: bool,
    /// Whether they write to the first shard only.
    pub is_first_hot: bool,
    /// What they write.
    value: Vec<u8>,
    keys: u32,
    sequence: u32,
    sent_at: BTreeMap<u32, u64>,
}

impl Play {
    /// A cluster whose shard holds so much.
    pub fn new(durability: Durability, mebibytes: u64) -> Self {
        Self::with(Options { durability, ..quiet() }, mebibytes)
    }

    /// The same with other options.
    pub fn with(options: Options, mebibytes: u64) -> Self {
        Self::scrubbed(options, mebibytes, 0)
    }

    /// The same where stores are looked at for damage.
    pub fn scrubbed(options: Options, mebibytes: u64, scrub_bytes_per_second: u64) -> Self {
        let options = Options {
            shard_bytes_max: 1 << 30,
            stub_bytes_min: STUB_BYTES_MIN,
            parked_bytes_max: 64 << 20,
            window_bytes_min: WINDOW_BYTES_MIN,
            scrub_bytes_per_second,
            disk: Disks { segment_bytes: 16 << 20, ..options.disk },
            ..options
        };
        let mut stage = Stage::settled(options).expect("node 1 leads");
        stage.world.checkers.asked_bytes_max = usize::MAX;
        stage.world.network.bytes_per_second = Some(LINK_MEBIBYTES * MEBIBYTE);
        let keys = (mebibytes * VALUES_PER_MEBIBYTE) as u32;
        let mut play = Play {
            stage,
            door: 1,
            writes_transactions: false,
            is_first_hot: false,
            value: VALUE.to_vec(),
            keys,
            sequence: 0,
            sent_at: BTreeMap::new(),
        };
        while play.sequence < keys {
            play.write(Load::Writers(4), 100 * MILLI);
        }
        play.write(Load::Rate(0), 100 * MILLI);
        play
    }

    /// Lets the links to node 3 carry so much in a second.
    pub fn slow_down(&mut self, mebibytes: u64) {
        self.stage.world.network.slow_nodes.insert(NodeId(3), mebibytes * MEBIBYTE);
    }

    /// Lets clients write values so many times as long to that part of the keys.
    pub fn lengthen_values(&mut self, times: u32) {
        self.value = VALUE.repeat(times as usize);
        self.keys /= times;
    }

    fn log_bytes(&self, node: u16) -> u64 {
        self.stage.world.seat(at(node)).map_or(0, |seat| seat.core.held().log_bytes as u64)
    }

    /// Whether node 3 votes, and lacks less than a mebibyte.
    pub fn has_caught_up(&self) -> bool {
        let applied = |node| self.stage.status(node).map_or(0, |status| status.applied.0);
        self.stage.role(3) == Some(Role::Follower)
            && applied(self.door) <= applied(3) + VALUES_PER_MEBIBYTE
    }

    /// Lets clients write for so long.
    pub fn write(&mut self, load: Load, lasts: u64) -> Outcome {
        let (began, first) = (self.stage.world.now, self.sequence);
        let snapshots = self.stage.world.checkers.restores;
        let mut outcome = Outcome::default();
        while self.stage.world.now < began + lasts {
            let due = match load {
                Load::Writers(count) => count.saturating_sub(self.sent_at.len()) as u64,
                Load::Rate(mebibytes) => {
                    let all = (self.stage.world.now - began) * mebibytes * MEBIBYTE;
                    all / self.value.len() as u64 / SECOND - u64::from(self.sequence - first)
                }
            };
            (0..due).for_each(|_| self.send());
            self.stage.pass(MILLI / 2).expect("no violation");
            let world = &mut self.stage.world;
            for reply in world.workload.for_outsiders.drain(..) {
                let sent_at = self.sent_at.remove(&reply.token.sequence).expect("it was asked");
                match reply.status {
                    Status::Ok => outcome.latencies.push(world.now - sent_at),
                    _ => outcome.errors += 1,
                }
            }
            let longest = (1..=3).map(|node| self.log_bytes(node)).max().unwrap_or(0);
            outcome.log_bytes = outcome.log_bytes.max(longest);
        }
        outcome.bytes = (outcome.latencies.len() * self.value.len()) as u64;
        outcome.snapshots = self.stage.world.checkers.restores - snapshots;
        outcome
    }

    fn send(&mut self) {
        self.sequence += 1;
        let (condition, expiry) = (SetCondition::Always, Expiry::Never);
        let value = if self.writes_transactions { &VALUE[..VALUE.len() / 16] } else { &self.value };
        let operation = Operation::Set { value, flags: 0, condition, expiry, return_old: false };
        let shards = u32::from(self.stage.world.placement.shards());
        let number = self.sequence * if self.is_first_hot { shards } else { 1 };
        let mut command = Command { key: &(number % self.keys).to_le_bytes(), operation };
        let mut commands = Vec::new();
        if self.writes_transactions {
            command.encode(&mut commands);
            // With a key it is an entry of its own, so that very many are under way.
            command = Command {
                key: b"alone",
                operation: Operation::Transaction { commands: &commands },
            };
        }
        let token = Token { connection: OUTSIDERS, sequence: self.sequence, part: 0 };
        let mut batch = RequestBatch::default();
        batch.push(ShardId((number % shards) as u16), token, false, &command);
        self.sent_at.insert(self.sequence, self.stage.world.now);
        self.stage.world.mail(at(self.door), None, Mail::Requests(batch));
    }
}

#[test]
fn clients_who_write_as_fast_as_they_can_leave_no_follower_behind_that_is_a_little_slower() {
    let mut play = Play::new(Durability::Memory, 8);
    play.slow_down(40);
    let outcome = play.write(Load::Writers(8), 4 * SECOND);
    assert_eq!((outcome.snapshots, outcome.errors), (0, 0));
    assert!(outcome.mebibytes() >= 4 * 40, "{} MiB", outcome.mebibytes());
    assert_eq!(outcome.longer_than(50 * MILLI), 0);
}

#[test]
fn a_follower_that_lags_is_sent_nothing_twice_although_several_of_its_answers_share_a_turn() {
    let mut play = Play::with(Options { gather_max: 5 * MILLI, ..quiet() }, 8);
    play.slow_down(24);
    play.write(Load::Writers(32), SECOND);
    let outcome = play.write(Load::Writers(32), 4 * SECOND);
    assert_eq!((outcome.snapshots, outcome.errors), (0, 0));
    assert!(outcome.mebibytes() >= 4 * 23, "{} MiB", outcome.mebibytes());
}

#[test]
fn a_follower_is_waited_for_while_its_link_is_made_anew() {
    let mut play = Play::new(Durability::Memory, 8);
    play.slow_down(40);
    for _ in 0..4 {
        assert_eq!(play.write(Load::Writers(8), SECOND).snapshots, 0);
        play.stage.world.cut((at(1), at(3)), true, MILLI);
    }
}

#[test]
fn a_follower_that_has_caught_up_is_waited_for_again() {
    // So little that the log goes on from each snapshot.
    let mut play = Play::new(Durability::Memory, 5);
    play.slow_down(12);
    let is_left_for_long = (0..100).any(|_| {
        play.write(Load::Rate(24), 200 * MILLI);
        play.stage.world.checkers.left_behind == [NodeId(3); 3]
    });
    assert!(is_left_for_long);
    play.slow_down(40);
    play.write(Load::Rate(0), SECOND);
    assert!(play.has_caught_up());
    assert_eq!(play.write(Load::Writers(8), SECOND).snapshots, 0);
}

#[test]
fn a_follower_that_is_much_slower_is_not_waited_for() {
    let mut play = Play::new(Durability::Memory, 8);
    let alone = play.write(Load::Writers(2), SECOND).mebibytes();
    play.slow_down(3);
    play.write(Load::Writers(2), SECOND);
    let outcome = play.write(Load::Writers(2), 3 * SECOND);
    assert_eq!(outcome.errors, 0);
    assert!(outcome.mebibytes() >= 3 * alone * 9 / 10, "{} MiB, not {alone}", outcome.mebibytes());
}

#[test]
fn writes_that_come_faster_than_a_follower_takes_them_wait_for_it_briefly_and_seldom() {
    let mut play = Play::new(Durability::Memory, 8);
    play.slow_down(12);
    let outcome = play.write(Load::Rate(24), 10 * SECOND);
    assert_eq!((outcome.errors, outcome.longer_than(300 * MILLI)), (0, 0));
    let outcome = play.write(Load::Rate(24), 10 * SECOND);
    let (late, all) = (outcome.longer_than(20 * MILLI), outcome.latencies.len());
    assert!(outcome.errors == 0 && late <= all / 8, "{late} of {all} were late");
}

#[test]
fn a_follower_that_stands_still_holds_writes_up_for_a_moment_at_most() {
    let mut play = Play::new(Durability::Memory, 8);
    play.stage.world.network.bytes_per_second = None;
    play.stage.world.freeze(at(3), 2 * SECOND);
    let outcome = play.write(Load::Writers(8), 600 * MILLI);
    assert_eq!((outcome.errors, outcome.longer_than(260 * MILLI)), (0, 0));
    assert!(outcome.mebibytes() > 100, "{} MiB", outcome.mebibytes());
}

#[test]
fn a_follower_that_has_been_silent_for_a_while_holds_up_nobody() {
    let mut play = Play::new(Durability::Memory, 8);
    play.stage.world.freeze(at(3), 2 * SECOND);
    let outcome = play.write(Load::Rate(24), SECOND);
    assert_eq!((outcome.errors, outcome.longer_than(20 * MILLI)), (0, 0));
    // A write that is held to the end has no latency.
    assert!(outcome.mebibytes() >= 23, "{} MiB", outcome.mebibytes());
}

#[test]
fn a_node_that_has_lost_everything_catches_up_with_one_snapshot_while_much_is_written() {
    for (durability, mebibytes, rate) in [(Durability::Memory, 128, 12), (Durability::Fsync, 24, 8)]
    {
        let mut play = Play::new(durability, mebibytes);
        play.stage.world.crash(NodeId(3), Loss::Everything);
        play.stage.pass(50 * MILLI).expect("no violation");
        play.stage.world.boot(NodeId(3));
        let outcome = play.write(Load::Rate(rate), 5 * SECOND);
        assert_eq!((outcome.snapshots, outcome.errors), (1, 0), "with {durability:?}");
        assert!(play.has_caught_up(), "with {durability:?}");
        assert_eq!(outcome.longer_than(50 * MILLI), 0, "nobody waits for it");
    }
}

#[test]
fn shards_that_cannot_be_caught_up_with_keep_no_other_from_sending_its_snapshot() {
    let mut play = Play::with(Options { shards: 4, ..quiet() }, 64);
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.slow_down(8);
    play.stage.world.boot(NodeId(3));
    let outcome = play.write(Load::Rate(40), 9 * SECOND);
    let core = &play.stage.world.seat(at(3)).expect("it runs").core;
    let is_filled = |shard| core.store(ShardId(shard)).is_some_and(|store| store.bytes() > 0);
    assert!((0..4).all(is_filled), "after {} snapshots", outcome.snapshots);
}

#[test]
fn the_snapshot_of_a_former_leader_ends_none_of_the_present_one() {
    let mut play = Play::new(Durability::Memory, 64);
    let is_in_transfer = |node| {
        move |stage: &Stage| stage.world.seat(at(node)).is_some_and(|s| s.core.held().transfers > 0)
    };
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.stage.world.boot(NodeId(3));
    assert_eq!(play.stage.pass_until(5 * SECOND, is_in_transfer(1)), Ok(true));
    play.stage.block(&[1], &[3]);
    play.stage.pass(50 * MILLI).expect("no violation");
    let late = play.stage.world.take_held(at(3));
    play.stage.transfer(1, 2);
    assert_eq!(play.stage.pass_until(SECOND, is_in_transfer(3)), Ok(true));
    play.stage.pass(700 * MILLI).expect("no violation");
    late.into_iter().for_each(|flight| play.stage.world.hand_over(flight));
    let is_restored = |stage: &Stage| stage.world.checkers.restores == 1;
    assert_eq!(play.stage.pass_until(600 * MILLI, is_restored), Ok(true));
}

#[test]
fn a_leader_that_is_elected_again_does_not_finish_the_snapshot_of_its_former_office() {
    let mut play = Play::new(Durability::Memory, 64);
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.slow_down(16);
    play.stage.world.boot(NodeId(3));
    let is_sending =
        |stage: &Stage| stage.world.seat(at(1)).is_some_and(|seat| seat.core.held().transfers > 0);
    assert_eq!(play.stage.pass_until(5 * SECOND, is_sending), Ok(true));
    // Node 2 lacks an entry then, and cannot be elected.
    play.stage.block(&[1], &[2]);
    play.write(Load::Writers(1), MILLI);
    assert_eq!(play.stage.pass_until(SECOND, |stage| !stage.leads(1)), Ok(true));
    play.stage.world.cut((at(1), at(2)), true, MILLI);
    play.stage.world.heal();
    play.slow_down(16);
    assert_eq!(play.stage.pass_until(2 * SECOND, |stage| stage.leads(1)), Ok(true));
    let is_restored = |stage: &Stage| stage.world.checkers.restores == 1;
    assert_eq!(play.stage.pass_until(5 * SECOND, is_restored), Ok(true), "one takes four seconds");
}

#[test]
fn a_node_that_has_lost_everything_votes_again_although_clients_keep_it_at_a_distance() {
    let mut play = Play::new(Durability::Memory, 8);
    play.writes_transactions = true;
    play.slow_down(48);
    play.stage.world.crash(NodeId(3), Loss::Everything);
    play.stage.pass(50 * MILLI).expect("no violation");
    play.stage.world.boot(NodeId(3));
    assert_eq!(play.write(Load::Writers(128), 5 * SECOND).errors, 0);
    assert!(play.log_bytes(1) > 8 * MEBIBYTE, "it is not behind");
    assert_eq!(play.stage.role(3), Some(Role::Follower));
}

#[test]
fn a_leader_that_stops_hands_over_while_many_transactions_are_under_way() {
    let mut play = Play::new(Durability::Memory, 8);
    play.writes_transactions = true;
    play.write(Load::Writers(1_000), SECOND);
    play.stage.world.mail(at(1), None, Mail::Admin(AdminCommand::Drain));
    play.write(Load::Writers(1_000), 500 * MILLI);
    assert!(play.stage.leads(2) || play.stage.leads(3));
}

#[test]
fn a_follower_that_is_far_behind_gains_on_clients_who_write_as_fast_as_they_can() {
    let mut play = Play::new(Durability::Memory, 192);
    play.slow_down(48);
    play.stage.world.freeze(at(3), 600 * MILLI);
    let outcome = play.write(Load::Writers(8), 4 * SECOND);
    assert_eq!((outcome.snapshots, outcome.errors), (0, 0));
    assert!(outcome.log_bytes > 24 * MEBIBYTE, "it was not far behind");
    assert!(play.log_bytes(1) < 13 * MEBIBYTE, "{} bytes", play.log_bytes(1));
}

#[test]
fn a_node_that_was_away_for_a_short_time_needs_no_snapshot() {
    let mut play = Play::new(Durability::Fsync, 32);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(2), 3 * SECOND);
    play.stage.world.boot(NodeId(3));
    assert_eq!(play.write(Load::Rate(2), 2 * SECOND).snapshots, 0);
    assert!(play.has_caught_up());
}

#[test]
fn what_is_kept_for_a_node_that_stays_away_is_bounded_and_then_dropped() {
    let mut play = Play::new(Durability::Memory, 32);
    play.stage.world.crash(NodeId(3), Loss::Memory);
    play.write(Load::Rate(1), 2 * SECOND);
    assert!(play.log_bytes(2) < MEBIBYTE / 2, "followers keep nothing for it");
    let outcome = play.write(Load::Rate(16), 2 * SECOND);
    assert!((7 * MEBIBYTE..9 * MEBIBYTE).contains(&outcome.log_bytes), "{}", outcome.log_bytes);
    assert!(play.log_bytes(1) < MEBIBYTE / 2, "{} bytes", play.log_bytes(1));
}

#[test]
fn the_next_leader_has_what_a_follower_lacks() {
    let mut play = Play::new(Durability::Memory, 8);
    play.slow_down(40);
    play.write(Load::Writers(8), SECOND);
    assert!(!play.has_caught_up());
    play.stage.world.freeze(at(1), 10 * SECOND);
    // What is on its way to node 3 is lost with the leader.
    play.stage.block(&[1], &[3]);
    let snapshots = play.stage.world.checkers.restores;
    assert!(play.stage.pass_until(SECOND, |stage| stage.leads(2)).expect("no violation"));
    play.door = 2;
    let outcome = play.write(Load::Rate(1), 2 * SECOND);
    assert_eq!((play.stage.world.checkers.restores, outcome.errors), (snapshots, 0));
    assert!(outcome.mebibytes() >= 1 && play.has_caught_up());
}

#[test]
fn logs_are_cut_when_all_have_caught_up_although_nothing_more_is_written() {
    let mut play = Play::new(Durability::Memory, 8);
    play.slow_down(40);
    play.write(Load::Writers(8), SECOND);
    assert!(play.log_bytes(1) > 8 * MEBIBYTE && play.log_bytes(2) > 8 * MEBIBYTE);
    play.write(Load::Rate(0), SECOND);
    assert!((1..=3).all(|node| play.log_bytes(node) < MEBIBYTE / 4));
}
