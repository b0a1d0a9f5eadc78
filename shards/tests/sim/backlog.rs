//! Followers apply short entries several at a time, and nobody waits for that.

use shards::command::{Command, Operation};
use shards::ids::Version;
use shards::reply::Token;
use shards::request::{ReadFrom, RequestBatch};

use crate::options::MILLI;
use crate::removal::send;
use crate::scenarios::{SHARD, Stage, at, quiet};
use crate::workload::NOBODY;
use crate::world::{Mail, TICK_NS};

const FOLLOWER: u16 = 2;

/// Entries that a node knows to be committed and has not applied.
fn backlog(stage: &Stage, node: u16) -> u64 {
    let status = stage.status(node).expect("a replica");
    status.commit.0 - status.applied.0
}

/// Writes a short entry, and returns the follower's backlog a millisecond later.
fn write(stage: &mut Stage) -> u64 {
    let delete = Operation::Delete { version: Version(0), return_old: false };
    send(stage, SHARD, &[(b"other".to_vec(), delete)]);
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
fn a_follower_puts_off_few_entries_and_none_beyond_the_next_tick() {
    let mut stage = with_backlog();
    let committed = stage.status(FOLLOWER).expect("a replica").commit;
    stage.pass(TICK_NS).expect("no violation");
    assert!(stage.status(FOLLOWER).expect("a replica").applied >= committed);
    assert_eq!((0..200).map(|_| write(&mut stage)).max(), Some(15));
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
