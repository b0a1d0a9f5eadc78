//! A core that has claimed a shard writes before those who came meanwhile, and keeps nobody long.
//!
//! That no claim makes an answer wrong is left to the random runs, whose clients send them too.

use shards::command::{Command, Expiry, Operation, SetCondition};
use shards::ids::Version;
use shards::reply::Token;
use shards::request::RequestBatch;
use shards::transaction::{CLAIM, RELEASE, without_effect};

use crate::options::{MILLI, Options};
use crate::scenarios::{SHARD, Stage, at, quiet};
use crate::workload::NOBODY;
use crate::world::{Mail, TICK_NS};

const LEADER: u16 = 1;
/// For how long a write waits for claims, and up to a tick more.
const WAIT_NS: u64 = 200 * MILLI;

fn settled() -> Stage {
    let options = Options { stub_bytes_min: 1_000, long_bytes_min: 4_000, ..quiet() };
    Stage::settled(options).expect("node 1 leads")
}

/// Sends a command, and lets enough time pass for it to be done.
fn send(stage: &mut Stage, node: u16, key: &[u8], operation: Operation<'_>) {
    post(stage, node, key, operation);
    pass(stage, 4 * MILLI);
}

fn post(stage: &mut Stage, node: u16, key: &[u8], operation: Operation<'_>) {
    let mut batch = RequestBatch::with_long_from(4_000);
    let token = Token { connection: NOBODY, sequence: 0, part: 0 };
    batch.push(SHARD, token, false, &Command { key, operation });
    stage.world.mail(at(node), None, Mail::Requests(batch));
}

fn pass(stage: &mut Stage, time_ns: u64) {
    stage.pass(time_ns).expect("no violation");
}

fn set(value: &[u8]) -> Operation<'_> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Operation::Set { value, flags: 0, condition, expiry, return_old: false }
}

fn signal(stage: &mut Stage, node: u16, key: &[u8]) {
    send(stage, node, key, Operation::Transaction { commands: &without_effect() });
}

/// Releases with a write of so many bytes to `key`, which is done only if `rival` is absent.
fn release(stage: &mut Stage, node: u16, key: &[u8], length: usize, rival: &[u8]) {
    let mut commands = Vec::new();
    let absent = Operation::Expect { version: Version(0), expires_at: None };
    Command { key: rival, operation: absent }.encode(&mut commands);
    Command { key, operation: set(&vec![7; length]) }.encode(&mut commands);
    send(stage, node, RELEASE, Operation::Transaction { commands: &commands });
}

fn keys(stage: &Stage, node: u16) -> u64 {
    stage.status(node).expect("a replica").keys
}

#[test]
fn a_release_goes_before_the_writes_that_have_waited_for_it() {
    // A long one takes another lane, or is an entry already.
    for (claimant, length) in [(LEADER, 1), (LEADER, 9_000), (2, 1), (2, 9_000)] {
        let mut stage = settled();
        signal(&mut stage, claimant, CLAIM);
        (1..=3).for_each(|node| send(&mut stage, node, b"rival", set(b"1")));
        signal(&mut stage, 3, RELEASE);
        assert_eq!(keys(&stage, LEADER), 0, "only its own core releases a claim");
        // This one is still on its way when the release comes.
        post(&mut stage, claimant, b"rival", set(b"1"));
        pass(&mut stage, MILLI / 20);
        release(&mut stage, claimant, b"own", length, b"rival");
        assert_eq!(keys(&stage, LEADER), 2, "{length} bytes from node {claimant}");
    }
}

#[test]
fn claims_and_writes_have_their_turns_in_the_order_of_arrival() {
    let mut stage = settled();
    signal(&mut stage, 2, CLAIM);
    send(&mut stage, 2, b"early", set(b"1"));
    signal(&mut stage, 3, CLAIM);
    send(&mut stage, 2, b"late", set(b"1"));
    signal(&mut stage, 2, RELEASE);
    assert_eq!(keys(&stage, LEADER), 1, "what came between the claims");
    release(&mut stage, 3, b"own", 1, b"late");
    assert_eq!(keys(&stage, LEADER), 3);
}

#[test]
fn a_claim_that_is_released_before_its_turn_keeps_nobody() {
    let mut stage = settled();
    signal(&mut stage, 2, CLAIM);
    signal(&mut stage, 3, CLAIM);
    send(&mut stage, LEADER, b"rival", set(b"1"));
    signal(&mut stage, 3, RELEASE);
    signal(&mut stage, LEADER, CLAIM);
    signal(&mut stage, 2, RELEASE);
    assert_eq!(keys(&stage, LEADER), 1);
}

#[test]
fn claims_that_nobody_releases_keep_writes_back_for_a_part_of_the_time() {
    for (request_deadline, wait_ns) in [(2_000 * MILLI, WAIT_NS), (400 * MILLI, 100 * MILLI)] {
        let mut stage = Stage::settled(Options { request_deadline, ..quiet() }).expect("a leader");
        (1..=3).for_each(|node| signal(&mut stage, node, CLAIM));
        send(&mut stage, LEADER, b"first", set(b"1"));
        pass(&mut stage, wait_ns - 20 * MILLI);
        assert_eq!(keys(&stage, LEADER), 0, "a script may take so long");
        pass(&mut stage, TICK_NS + 20 * MILLI);
        assert_eq!(keys(&stage, LEADER), 1, "all three have lapsed together");
        signal(&mut stage, 2, CLAIM);
        send(&mut stage, LEADER, b"second", set(b"1"));
        assert_eq!(keys(&stage, LEADER), 2, "the next is not heeded");
        pass(&mut stage, 2 * wait_ns + TICK_NS);
        signal(&mut stage, 2, CLAIM);
        send(&mut stage, LEADER, b"third", set(b"1"));
        assert_eq!(keys(&stage, LEADER), 2, "a later one is");
    }
}

#[test]
fn a_write_waits_no_longer_for_several_claims_than_for_one() {
    let mut stage = settled();
    (1..=3).for_each(|node| signal(&mut stage, node, CLAIM));
    send(&mut stage, LEADER, b"rival", set(b"1"));
    for node in 1..=2 {
        pass(&mut stage, (WAIT_NS + TICK_NS) / 2);
        signal(&mut stage, node, RELEASE);
    }
    assert_eq!(keys(&stage, LEADER), 1);
}

#[test]
fn a_claim_ends_with_the_office_of_its_leader() {
    let mut stage = settled();
    signal(&mut stage, 3, CLAIM);
    send(&mut stage, LEADER, b"first", set(b"1"));
    stage.transfer(LEADER, 2);
    pass(&mut stage, 20 * MILLI);
    assert_eq!(keys(&stage, 2), 1, "what has waited goes to the successor");
    let is_back = (0..WAIT_NS / MILLI).any(|_| {
        stage.transfer(2, LEADER);
        pass(&mut stage, MILLI);
        stage.leads(LEADER)
    });
    assert!(is_back);
    send(&mut stage, LEADER, b"second", set(b"1"));
    assert_eq!(keys(&stage, LEADER), 2);
}
