//! Followers apply short entries several at a time, and nobody waits for that. A leader with a
//! backlog lets reads wait for it.

use history::register::Input;
use shards::command::{Command, Operation};
use shards::contract::{Durability, ReadMode, Role};
use shards::ids::{ShardId, Version};
use shards::reply::Token;
use shards::request::{ReadFrom, RequestBatch};

use crate::options::{MILLI, Options};
use crate::removal::send;
use crate::scenarios::{SHARD, Scenario, Stage, at, hold, quiet, set};
use crate::workload::NOBODY;
use crate::world::{Mail, TICK_NS};

const FOLLOWER: u16 = 2;
/// How long an entry waits for others until it is applied with the next that comes, or a tick.
const WAIT_NS: u64 = 30 * MILLI;
const DELETE: Operation<'_> = Operation::Delete { version: Version(0), return_old: false };

/// Entries that a node knows to be committed and has not applied.
fn backlog(stage: &Stage, node: u16) -> u64 {
    let status = stage.status(node).expect("a replica");
    status.commit.0 - status.applied.0
}

/// Writes a short entry, and returns the follower's backlog a millisecond later.
fn write(stage: &mut Stage) -> u64 {
    send(stage, SHARD, &[(b"other".to_vec(), DELETE)]);
    assert_eq!(backlog(stage, 1), 0, "a client waits for the leader");
    backlog(stage, FOLLOWER)
}

/// A cluster whose follower has some entries that wait for more.
fn with_backlog() -> Stage {
    let mut stage = Stage::settled(quiet()).expect("node 1 leads");
    assert!((0..100).any(|_| write(&mut stage) >= 3), "each entry was applied by itself");
    stage
}

fn read(stage: &mut Stage, from: ReadFrom) {
    let mut batch = RequestBatch::default();
    let token = Token { connection: NOBODY, sequence: 0, part: 0 };
    let command = Command { key: b"other", operation: Operation::Get { peek: true } };
    batch.push_read(SHARD, token, false, from, &command);
    stage.world.mail(at(FOLLOWER), None, Mail::Requests(batch));
    stage.pass(2 * MILLI).expect("no violation");
}

#[test]
fn a_follower_puts_off_few_entries_and_none_for_long() {
    let mut stage = with_backlog();
    let committed = stage.status(FOLLOWER).expect("a replica").commit;
    stage.pass(WAIT_NS + TICK_NS).expect("no violation");
    assert!(stage.status(FOLLOWER).expect("a replica").applied >= committed);
    assert_eq!((0..200).map(|_| write(&mut stage)).max(), Some(15));
}

#[test]
fn a_wait_that_is_old_enough_ends_with_the_next_entry() {
    let mut stage = Stage::settled(quiet()).expect("node 1 leads");
    // With the millisecond of each write, the fourth comes when the first has waited for 33.
    let slow_write = |_| {
        stage.pass(WAIT_NS / 3).expect("no violation");
        write(&mut stage)
    };
    assert_eq!((0..100).map(slow_write).max(), Some(3));
}

#[test]
fn a_write_after_a_pause_is_applied_at_once() {
    let mut stage = with_backlog();
    assert!((0..100).any(|_| write(&mut stage) == 0), "they never had company enough");
    stage.pass(TICK_NS).expect("no violation");
    assert_eq!(write(&mut stage), 0);
}

#[test]
fn a_tick_does_not_cut_a_wait_short() {
    let mut stage = with_backlog();
    // At this pace ticks come in the middle of a wait, and not just when one has ended.
    let slow_write = |_| {
        stage.pass(MILLI / 4).expect("no violation");
        write(&mut stage)
    };
    let backlogs: Vec<u64> = (0..500).map(slow_write).collect();
    let before_applying = backlogs.windows(2).filter(|pair| pair[1] < pair[0]).map(|pair| pair[0]);
    assert_eq!(before_applying.min(), Some(15));
}

#[test]
fn followers_of_one_core_that_fill_at_the_same_pace_do_not_apply_in_the_same_turn() {
    let mut stage = Stage::settled(Options { shards: 12, ..quiet() }).expect("node 1 leads");
    let status = |stage: &Stage, node, shard| {
        stage.world.seat(at(node)).and_then(|seat| seat.core.status(shard)).expect("a replica")
    };
    let is_led = |shard: &ShardId| status(&stage, 1, *shard).role == Role::Leader;
    let shards: Vec<_> = (0..12).map(ShardId).filter(is_led).collect();
    assert_eq!(shards.len(), 4);
    let mut together_max = 0;
    for _ in 0..300 {
        let mut batch = RequestBatch::default();
        let token = Token { connection: NOBODY, sequence: 0, part: 0 };
        let command = Command { key: b"other", operation: DELETE };
        shards.iter().for_each(|&shard| batch.push(shard, token, false, &command));
        let applied = |stage: &Stage, shard| status(stage, FOLLOWER, shard).applied.0;
        let before: Vec<_> = shards.iter().map(|&shard| applied(&stage, shard)).collect();
        stage.world.mail(at(1), None, Mail::Requests(batch));
        stage.pass(MILLI).expect("no violation");
        let steps = shards.iter().zip(before).map(|(&shard, old)| applied(&stage, shard) - old);
        together_max = together_max.max(steps.filter(|&entries| entries > 1).count());
    }
    // A write makes two turns there, with its entry and with the word that it is committed.
    assert!((1..=2).contains(&together_max), "{together_max} within a millisecond");
}

#[test]
fn a_follower_that_is_read_from_puts_nothing_off() {
    let mut stage = with_backlog();
    read(&mut stage, ReadFrom::Replica);
    assert_eq!(backlog(&stage, FOLLOWER), 0, "a read waits for them");
    let mut stage = with_backlog();
    read(&mut stage, ReadFrom::Stale);
    assert_eq!(backlog(&stage, FOLLOWER), 0, "the next such read gets them");
    assert_eq!((0..200).map(|_| write(&mut stage)).max(), Some(0));
}

#[test]
fn a_follower_on_which_a_key_is_watched_puts_nothing_off() {
    let mut stage = with_backlog();
    stage.world.mail(at(FOLLOWER), None, Mail::Watch(SHARD, b"other"));
    stage.pass(2 * MILLI).expect("no violation");
    assert_eq!(backlog(&stage, FOLLOWER), 0, "what the client waits for may be among them");
    assert_eq!((0..200).map(|_| write(&mut stage)).max(), Some(0));
}

/// The leader has committed more than it applies in a few turns, and stands still. A follower
/// shows the last of it to a reader. The leader's lease says that it leads, and nothing of what it
/// has applied.
pub const LEADER_BEHIND_ITS_FOLLOWERS: Scenario = Scenario {
    variants: 1,
    play: |_| {
        let (reads, durability) = (ReadMode::Lease, Durability::Fsync);
        let options = Options { reads, durability, parked_bytes_max: 64 << 20, ..quiet() };
        let mut stage = Stage::settled(Options { replica_read_share: 1_000, ..options })?;
        stage.ask_anew(1, set("first", None));
        stage.pass(100 * MILLI)?;
        stage.ask_anew(1, Input::Get);
        stage.pass(10 * MILLI)?;
        let until = stage.world.now + 30 * MILLI;
        stage.world.seat_mut(at(1)).ok_or("it runs")?.disk_stalled_until = until;
        // One turn takes all the writes, and one the end of that to the log with the question.
        stage.world.freeze(at(1), 2 * MILLI);
        send(&mut stage, SHARD, &vec![(b"other".to_vec(), DELETE); 20_000]);
        stage.ask_anew(1, set("second", None));
        stage.pass(25 * MILLI)?;
        stage.world.freeze(at(1), 10 * MILLI);
        stage.ask_anew(FOLLOWER, Input::Get);
        stage.pass_until(50 * MILLI, |stage| backlog(stage, 1) > 0)?;
        stage.world.freeze(at(1), 60 * MILLI);
        stage.pass(50 * MILLI)?;
        let applied = |node| stage.status(node).map(|status| status.applied);
        let has_lease = stage.status(1).is_some_and(|status| status.lease.is_some());
        let met = applied(1) < applied(FOLLOWER) && has_lease;
        stage.ask_anew(1, Input::Get);
        stage.pass(50 * MILLI)?;
        stage.judge()?;
        Ok(met)
    },
};

#[test]
fn a_leader_whose_store_lags_reads_what_is_committed() {
    hold(LEADER_BEHIND_ITS_FOLLOWERS);
}
