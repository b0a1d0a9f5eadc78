//! How much memory a leader asks for when it makes log entries of writes of kilobytes. Each copy of
//! an entry shows there, whatever the machine's speed.
//!
//! Allocations are counted for the whole process, so there is one test in this file.

use benches::allocations;
use benches::cluster::{TICK, core_config, key};
use shards::command::{Command, Expiry, Operation, SetCondition};
use shards::contract::{Durability, Input, Now, Outputs};
use shards::engine::Core;
use shards::ids::{Address, CoreIndex, NodeId, ShardId};
use shards::placement::Placement;
use shards::reply::{Status, Token};
use shards::request::RequestBatch;
use shards::transaction::together;

#[global_allocator]
static ALLOCATOR: allocations::Counting = allocations::Counting;

const SHARD: ShardId = ShardId(0);
/// The core that leads the only shard, and the other one.
const LEADER: usize = 0;
const SIBLING: usize = 1;

/// A node of two cores.
struct Node {
    cores: [(Address, Core, Outputs); 2],
    now: Now,
}

impl Node {
    fn start() -> Self {
        let placement = Placement::new(vec![NodeId(1)], 1).expect("a layout");
        let cores = [0, 1].map(|core| {
            let here = Address { node: NodeId(1), core: CoreIndex(core) };
            let config = core_config(here, 2, &placement, Durability::Memory);
            (here, Core::new(config), Outputs::default())
        });
        let mut node = Node { cores, now: Now::default() };
        for _ in 0..100 {
            node.now.monotonic.0 += TICK.0;
            node.round();
        }
        node
    }

    fn step(&mut self, place: usize, input: Input<'_>) {
        let (_, core, outputs) = &mut self.cores[place];
        if place == LEADER {
            allocations::start();
        }
        core.step(self.now, input, outputs);
        allocations::stop();
    }

    fn round(&mut self) {
        for (place, other) in [(SIBLING, LEADER), (LEADER, SIBLING)] {
            self.step(place, Input::EndOfTurn);
            let from = self.cores[place].0;
            for frame in std::mem::take(&mut self.cores[place].2.frames) {
                self.step(other, Input::Frame { from, bytes: &frame.into_bytes() });
            }
        }
    }

    /// Lets a core take turns of so many writes each. Returns the bytes that the leader has asked
    /// the allocator for, over those of the requests.
    fn write(&mut self, place: usize, counts: &[u64], push: fn(u64, &mut RequestBatch)) -> f64 {
        allocations::take();
        let mut bytes = 0;
        for &count in counts {
            let mut batch = RequestBatch::default();
            (0..count).for_each(|number| push(number, &mut batch));
            bytes += batch.bytes_len();
            self.step(place, Input::Requests(&mut batch));
            (0..4).for_each(|_| self.round());
            let replies = &mut self.cores[place].2.replies;
            let done = replies.headers.iter().filter(|reply| reply.status == Status::Ok);
            assert_eq!(done.count(), batch.requests().len());
            replies.clear();
        }
        allocations::take().bytes as f64 / bytes as f64
    }
}

fn set<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Command {
        key,
        operation: Operation::Set { value, flags: 0, condition, expiry, return_old: false },
    }
}

fn push_kilobytes(number: u64, batch: &mut RequestBatch) {
    let value = vec![7; 3_000 + number as usize * 7_919 % 9_000];
    batch.push(SHARD, Token::default(), false, &set(&key(number), &value));
}

/// The same behind a transaction with a key, which is an entry of its own.
fn push_with_transaction(number: u64, batch: &mut RequestBatch) {
    let mut commands = Vec::new();
    set(b"key", b"value").encode(&mut commands);
    let operation = together(&commands).expect("a transaction");
    batch.push(SHARD, Token::default(), false, &Command { key: b"key", operation });
    push_kilobytes(number, batch);
}

#[test]
fn entries_for_writes_of_kilobytes_are_made_once() {
    let mut node = Node::start();
    // The last is more than an entry takes.
    let counts = [40, 4, 100, 9, 20, 5, 70, 200];
    node.write(LEADER, &counts, push_kilobytes);
    for place in [LEADER, SIBLING] {
        let share = node.write(place, &counts, push_kilobytes);
        assert!(share < 1.2, "{share} bytes for each that came to core {place}");
    }
    let share = node.write(LEADER, &counts, push_with_transaction);
    assert!(share < 8.0, "{share} bytes for each, in many short entries");
}
