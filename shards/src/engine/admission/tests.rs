//! What waits for a window, on a core that is alone and whose disk answers when it is told to.
//!
//! What windows do for links that are overrun is shown in the simulator.

use super::{Admission, CREDITED_REQUESTS_MIN, Kind, Line, Outlook, Waiting};
use crate::command::{Command, Expiry, Operation, PART_BYTES_MIN, SetCondition};
use crate::contract::{
    AdmissionCounts, CoreConfig, DiskError, DiskOperation, Durability, Input, Now, Outputs,
};
use crate::engine::router::Parked;
use crate::engine::{Core, Origin, Parcel};
use crate::ids::{CoreIndex, Nanos, NodeId, ShardId, Version};
use crate::placement::Placement;
use crate::reply::{Reply, Status, Token};
use crate::request::{ReadFrom, RequestBatch};
use crate::transaction::{CLAIM, RELEASE, without_effect};
use crate::wal::tests::config;

const SHARDS: u16 = 10;
const WINDOW_BYTES: usize = 64 << 10;
/// Five of these may wait for a shard, and forty-four on the core.
const HEAVY: &[u8] = &[7; 10_000];
const PARKED_BYTES_MAX: usize = 112_000;
const LIGHT: &[u8] = &[7; 100];
/// One of these fills the window.
const FILLING: &[u8] = &[7; WINDOW_BYTES];

struct Lone {
    engine: Core,
    now: Now,
    outputs: Outputs,
    asked: u32,
}

impl Lone {
    fn leading() -> Self {
        let engine = Core::new(CoreConfig {
            node: NodeId(1),
            core: CoreIndex(0),
            cores: 1,
            placement: Placement::new(vec![NodeId(1)], SHARDS).expect("a layout"),
            durability: Durability::Fsync,
            window_bytes_min: WINDOW_BYTES,
            parked_bytes_max: PARKED_BYTES_MAX,
            ..config()
        });
        let mut lone = Lone { engine, now: Now::default(), outputs: Outputs::default(), asked: 0 };
        for _ in 0..100 {
            lone.tick(1);
            lone.sync(Ok(()));
        }
        assert!((0..SHARDS).all(|shard| lone.engine.leads(ShardId(shard))));
        lone
    }

    fn step(&mut self, input: Input<'_>) {
        self.engine.step(self.now, input, &mut self.outputs);
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now.monotonic.0 += self.engine.config.tick.0;
            self.step(Input::EndOfTurn);
        }
    }

    /// Lets the time of a request pass.
    fn miss_deadline(&mut self) {
        self.tick(self.engine.config.request_deadline.0 / self.engine.config.tick.0 + 1);
    }

    /// Lets one write of the log end so.
    fn sync(&mut self, result: Result<(), DiskError>) {
        self.step(Input::WriteLog);
        for operation in std::mem::take(&mut self.outputs.disk) {
            let DiskOperation::Write { id, .. } = operation else { continue };
            self.step(Input::Disk { id, result: result.clone() });
        }
        self.step(Input::EndOfTurn);
    }

    /// Lets the disk do all there is, and returns the answers.
    fn catch_up(&mut self) -> Vec<(u32, Status)> {
        (0..20).for_each(|_| self.sync(Ok(())));
        self.answers()
    }

    fn ask(&mut self, connection: u32, shard: u16, key: &[u8], operation: Operation<'_>) {
        let mut batch = RequestBatch::default();
        self.asked += 1;
        let token = Token { connection, sequence: self.asked, part: 0 };
        batch.push(ShardId(shard), token, false, &Command { key, operation });
        self.step(Input::Requests(&mut batch));
        self.step(Input::EndOfTurn);
    }

    fn set(&mut self, connection: u32, shard: u16, value: &[u8]) {
        self.ask(connection, shard, b"key", set(value));
    }

    /// Who was answered what since the last time.
    fn answers(&mut self) -> Vec<(u32, Status)> {
        let replies = std::mem::take(&mut self.outputs.replies).headers;
        replies.iter().map(|reply| (reply.token.connection, reply.status)).collect()
    }

    fn delayed(&self) -> u64 {
        self.engine.admission_counts().delayed
    }
}

fn set(value: &[u8]) -> Operation<'_> {
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    Operation::Set { value, flags: 0, condition, expiry, return_old: false }
}

#[test]
fn what_waits_is_bounded_for_a_shard_and_for_the_core() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    for (shard, taken) in (0..SHARDS).zip([5, 5, 5, 5, 5, 5, 5, 5, 4, 0]) {
        let connections = (0..6).map(|number| 10 * u32::from(shard + 1) + number);
        connections.clone().for_each(|connection| lone.set(connection, shard, HEAVY));
        let refused = connections.skip(taken).map(|connection| (connection, Status::Overloaded));
        assert_eq!(lone.answers(), refused.collect::<Vec<_>>());
    }
    assert_eq!(lone.engine.admission_counts(), AdmissionCounts { delayed: 44, refused: 16 });
    let answers = lone.catch_up();
    assert!(answers.len() == 45 && answers.iter().all(|(_, status)| *status == Status::Ok));
    assert_eq!(lone.engine.admission.waiting_bytes(), 0);
}

#[test]
fn a_light_request_waits_only_behind_its_own_connection_and_shard() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.set(1, 0, HEAVY);
    lone.set(2, 0, b"light");
    lone.set(1, 1, b"light");
    assert_eq!(lone.delayed(), 1);
    lone.set(1, 0, b"light");
    assert_eq!(lone.delayed(), 2);
}

#[test]
fn a_write_that_gets_room_does_not_overtake_a_read_that_is_given_back_in_that_turn() {
    let mut lone = Lone::leading();
    lone.set(0, 1, FILLING);
    lone.set(1, 0, HEAVY);
    while lone.answers().is_empty() {
        lone.sync(Ok(()));
    }
    assert!(lone.engine.admission.is_stirred() && lone.engine.admission.waiting_bytes() > 0);
    let (token, mut command) = (Token { connection: 1, ..Token::default() }, Vec::new());
    Command { key: b"key", operation: Operation::Get { peek: false } }.encode(&mut command);
    let (origin, deadline) = (Origin::Local(token), Nanos(u64::MAX));
    let read = Parcel { origin, ordered: false, is_read: true, command: &command, deadline };
    lone.engine.returned.push((ShardId(0), Parked::new(token, &read)));
    lone.step(Input::EndOfTurn);
    assert_eq!(lone.outputs.next_deadline, lone.now.monotonic);
    assert_eq!(lone.catch_up(), [(1, Status::NotFound), (1, Status::Ok)]);
}

/// It counts for a thirty-second of the window.
const FAR: Operation<'_> = Operation::Overwrite { offset: 1 << 20, value: b"x" };

#[test]
fn laborious_writes_wait_for_each_other_and_hold_up_only_their_connections() {
    let mut lone = Lone::leading();
    lone.set(0, 1, FILLING);
    (1..=17).for_each(|connection| lone.ask(connection, 0, b"key", FAR));
    assert_eq!(lone.delayed(), 1, "a shard has half of the window");
    lone.set(18, 0, b"light");
    lone.ask(19, 0, b"key", Operation::Overwrite { offset: 1_000, value: b"x" });
    assert_eq!(lone.delayed(), 1);
    lone.set(17, 0, b"light");
    assert_eq!(lone.delayed(), 2);
    let answered = lone.catch_up().into_iter().map(|(connection, _)| connection);
    assert!(answered.filter(|&connection| connection > 16).eq([18, 19, 17, 17]));
}

#[test]
fn a_laborious_write_behind_a_heavy_one_does_not_wait_for_all_that_come_later() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.set(1, 0, HEAVY);
    (1..=200).for_each(|connection| lone.ask(connection, 0, b"key", FAR));
    let answers = lone.catch_up();
    assert_eq!(answers[..100].iter().filter(|(connection, _)| *connection == 1).count(), 2);
}

#[test]
fn laborious_writes_that_had_no_turn_in_time_are_not_done() {
    let mut lone = Lone::leading();
    (0..100).for_each(|connection| lone.ask(connection, 0, b"key", FAR));
    lone.miss_deadline();
    let answers = lone.answers();
    let count = |status| answers.iter().filter(|answer| answer.1 == status).count();
    assert_eq!([Status::DeadlinePassed, Status::Overloaded].map(count), [16, 84]);
}

#[test]
fn one_write_that_may_be_any_amount_of_work_leaves_room_for_others() {
    let mut lone = Lone::leading();
    lone.ask(0, 0, b"key", Operation::Overwrite { offset: 1 << 28, value: b"x" });
    lone.ask(1, 0, b"key", FAR);
    assert_eq!(lone.delayed(), 0);
}

#[test]
fn what_waits_is_refused_as_not_done_when_the_log_fails() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.set(1, 1, HEAVY);
    lone.sync(Err(DiskError("no room".into())));
    assert!(lone.answers().contains(&(1, Status::ShuttingDown)));
    assert_eq!(lone.engine.admission.waiting_bytes(), 0);
}

#[test]
fn a_shard_whose_write_was_in_vain_leaves_room_for_others() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.miss_deadline();
    assert_eq!(lone.answers(), [(0, Status::DeadlinePassed)]);
    lone.set(1, 0, FILLING);
    lone.set(2, 1, HEAVY);
    assert_eq!(lone.delayed(), 0);
}

#[test]
fn values_are_begun_in_their_turn_unless_the_leader_is_overrun() {
    for (is_overrun, order) in [(false, [1, 2, 3]), (true, [1, 3, 2])] {
        let mut lone = Lone::leading();
        if is_overrun {
            lone.set(0, 1, FILLING);
            lone.miss_deadline();
            lone.answers();
        }
        lone.set(1, 0, FILLING);
        let (total, value) = (WINDOW_BYTES as u32, &HEAVY[..PART_BYTES_MIN]);
        lone.ask(2, 0, b"long", Operation::Stage { stage: Version(0), offset: 0, total, value });
        lone.set(3, 0, HEAVY);
        assert_eq!(lone.catch_up(), order.map(|connection| (connection, Status::Ok)));
    }
}

#[test]
fn a_release_does_not_wait_for_the_writes_that_wait_for_it() {
    let mut lone = Lone::leading();
    lone.ask(0, 0, CLAIM, Operation::Transaction { commands: &without_effect() });
    lone.set(1, 0, FILLING);
    assert_eq!(lone.catch_up(), [(0, Status::Ok)]);
    let mut commands = Vec::new();
    Command { key: b"key", operation: set(HEAVY) }.encode(&mut commands);
    lone.ask(0, 0, RELEASE, Operation::Transaction { commands: &commands });
    assert_eq!(lone.catch_up(), [(0, Status::Ok), (1, Status::Ok)]);
}

#[test]
fn a_claim_does_not_lapse_for_what_a_write_has_waited_before_it() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.set(1, 0, HEAVY);
    lone.tick(6);
    lone.ask(2, 0, CLAIM, Operation::Transaction { commands: &without_effect() });
    assert_eq!(lone.catch_up(), [(0, Status::Ok), (2, Status::Ok)]);
    lone.tick(3);
    assert_eq!(lone.catch_up(), [], "the claim holds");
    lone.tick(1);
    assert_eq!(lone.catch_up(), [(1, Status::Ok)], "but no longer than any other");
}

#[test]
fn a_claim_does_not_take_the_last_of_the_time_of_a_write() {
    let mut lone = Lone::leading();
    lone.set(0, 0, FILLING);
    lone.set(1, 0, HEAVY);
    lone.tick(32);
    lone.ask(2, 0, CLAIM, Operation::Transaction { commands: &without_effect() });
    assert_eq!(lone.catch_up(), [(0, Status::Ok), (2, Status::Ok)]);
    lone.tick(1);
    assert_eq!(lone.catch_up(), [(1, Status::Ok)]);
}

/// Lets a write of shard 0 be late, and fills what that shard has of the window for light writes.
/// The last of them, of connection 1, waits.
fn watched_and_full() -> Lone {
    let mut lone = Lone::leading();
    lone.set(0, 0, b"late");
    lone.tick(6);
    let is_full = (0..1_000).any(|_| {
        lone.set(1, 0, LIGHT);
        lone.delayed() > 0
    });
    assert!(is_full);
    lone
}

#[test]
fn light_writes_need_room_only_for_a_while_after_one_was_late() {
    let mut lone = watched_and_full();
    assert!(lone.catch_up().iter().all(|(_, status)| *status == Status::Ok));
    lone.miss_deadline();
    (0..1_000).for_each(|_| lone.set(1, 0, LIGHT));
    assert_eq!((lone.delayed(), lone.engine.admission.under_way()), (1, 0));
}

#[test]
fn reads_that_are_answered_here_and_requests_of_a_claimant_need_no_room() {
    let mut lone = watched_and_full();
    let under_way = lone.engine.admission.under_way();
    lone.ask(2, 0, b"key", Operation::Get { peek: true });
    assert!(lone.engine.admission.ways.keys().all(|(_, kind)| *kind != Kind::Read));
    lone.ask(3, 0, CLAIM, Operation::Transaction { commands: &without_effect() });
    lone.set(3, 0, LIGHT);
    lone.ask(3, 0, RELEASE, Operation::Transaction { commands: &without_effect() });
    assert_eq!((lone.delayed(), lone.engine.admission.under_way()), (1, under_way));
    lone.set(3, 0, LIGHT);
    assert_eq!(lone.delayed(), 2, "it has released");
}

#[test]
fn a_heavy_write_stays_behind_a_light_one_of_its_connection_and_holds_up_no_others() {
    let mut lone = watched_and_full();
    lone.set(1, 0, HEAVY);
    lone.tick(1);
    assert_eq!(lone.engine.admission.waiting_bytes() / HEAVY.len(), 1, "its own window is empty");

    let mut lone = watched_and_full();
    lone.set(2, 0, FILLING);
    lone.set(1, 0, HEAVY);
    lone.set(3, 0, LIGHT);
    let lines = &lone.engine.admission.shares[0].lines;
    assert_eq!(lines.each_ref().map(|line| line.len()), [0, 2, 0, 1, 0]);
    assert!(lone.catch_up().iter().all(|(_, status)| *status == Status::Ok));
}

#[test]
fn a_heavy_write_that_waits_for_its_connection_holds_up_no_heavy_write_of_another() {
    let mut lone = watched_and_full();
    lone.set(1, 0, HEAVY);
    let delayed = lone.delayed();
    lone.engine.admission.stir();
    lone.set(2, 0, HEAVY);
    assert_eq!(lone.delayed(), delayed);
}

#[test]
fn a_stale_read_waits_for_nothing() {
    let mut lone = watched_and_full();
    let (mut batch, token) = (RequestBatch::default(), Token { connection: 1, ..Token::default() });
    let command = Command { key: b"absent", operation: Operation::Get { peek: true } };
    batch.push_read(ShardId(0), token, true, ReadFrom::Stale, &command);
    lone.step(Input::Requests(&mut batch));
    assert_eq!(lone.answers().len(), 1);
}

#[test]
fn a_read_that_any_replica_may_answer_needs_room_where_there_is_none_on_this_node() {
    let nodes = (1..=5).map(NodeId).collect();
    let placement = Placement::with_replicas(nodes, SHARDS, 3).expect("a layout");
    let node = NodeId(1);
    for read_from in [ReadFrom::Replica, ReadFrom::Stale] {
        for shard in (0..SHARDS).map(ShardId) {
            let mut engine =
                Core::new(CoreConfig { node, placement: placement.clone(), ..config() });
            engine.admission.watched.insert(engine.outlook(shard).leader, Nanos(u64::MAX));
            let command = Command { key: b"key", operation: Operation::Get { peek: true } };
            let mut batch = RequestBatch::default();
            batch.push_read(shard, Token::default(), false, read_from, &command);
            engine.step(Now::default(), Input::Requests(&mut batch), &mut Outputs::default());
            let is_forwarded = placement.rank(shard, node).is_none();
            assert_eq!(engine.admission.under_way(), usize::from(is_forwarded), "{shard:?}");
        }
    }
}

#[test]
fn such_reads_need_room_for_a_while_after_the_replica_has_left_one_of_their_kind() {
    let (shard, command) =
        (ShardId(1), Command { key: b"k", operation: Operation::Get { peek: true } });
    let is_counted = |engine: &mut Core, read_from, now_ms: u64| {
        engine.admission.watched.insert(engine.outlook(shard).leader, Nanos(u64::MAX));
        let (mut batch, before) = (RequestBatch::default(), engine.admission.under_way());
        let token = Token { connection: before as u32, ..Token::default() };
        batch.push_read(shard, token, false, read_from, &command);
        let now = Now { monotonic: Nanos(now_ms * 1_000_000), ..Now::default() };
        engine.step(now, Input::Requests(&mut batch), &mut Outputs::default());
        engine.admission.under_way() > before
    };
    let placement = Placement::new((1..=3).map(NodeId).collect(), SHARDS).expect("a layout");
    // Its replicas have not been taken into their groups, and decline all.
    let fresh =
        || Core::new(CoreConfig { node: NodeId(1), placement: placement.clone(), ..config() });
    let mut engine = fresh();
    for read_from in [ReadFrom::Replica, ReadFrom::Stale] {
        assert_eq!([0, 0].map(|ms| is_counted(&mut engine, read_from, ms)), [false, true]);
    }
    assert!(engine.admission.under_way.values().all(|admitted| !admitted.is_with_replica));
    assert!(!is_counted(&mut engine, ReadFrom::Replica, 1_000));

    let (mut engine, token) = (fresh(), Token::default());
    let (origin, deadline) = (Origin::Local(token), Nanos(u64::MAX));
    let parcel = Parcel { origin, ordered: false, is_read: true, command: b"", deadline };
    engine.returned.push((shard, Parked::new(token, &parcel)));
    engine.route_returned();
    assert!(is_counted(&mut engine, ReadFrom::Replica, 0), "one was taken, and given back");
}

#[test]
fn a_window_learns_nothing_from_a_read_that_the_replica_has_answered() {
    for (read_from, learns) in [(ReadFrom::Leader, true), (ReadFrom::Replica, false)] {
        let mut admission = Admission::new(&config());
        let command = Command { key: b"k", operation: Operation::Get { peek: true } };
        let mut batch = RequestBatch::default();
        batch.push_read(ShardId(0), Token::default(), false, read_from, &command);
        let request = batch.requests()[0];
        let mut as_routed = request;
        as_routed.read_from = ReadFrom::Leader;
        let load = admission.scale.weigh(&as_routed, batch.command_bytes(&request), true);
        let outlook = Outlook { leader: Some(NodeId(2)), needs_credit: true, now: Nanos(0) };
        assert!(admission.try_to_leave(&request, load, outlook));
        admission.note_replies(&[Reply::bare(request.token, Status::Ok)], Nanos(1_000));
        assert_eq!(admission.way((outlook.leader, Kind::Read)).slowest.0 > 0, learns);
    }
}

#[test]
fn a_read_of_many_keys_fills_the_share_of_its_shard_and_not_that_of_others() {
    let placement = Placement::new((1..=3).map(NodeId).collect(), SHARDS).expect("a layout");
    let mut engine = Core::new(CoreConfig { node: NodeId(1), placement, ..config() });
    let leader = engine.outlook(ShardId(1)).leader;
    let other = (2..SHARDS).find(|&shard| engine.outlook(ShardId(shard)).leader == leader);
    engine.admission.watched.insert(leader, Nanos(u64::MAX));
    let get = Command { key: b"key", operation: Operation::Get { peek: true } };
    let mut commands = Vec::new();
    (0..1_000).for_each(|_| get.encode(&mut commands));
    let many = Command { key: b"", operation: Operation::ReadTransaction { commands: &commands } };
    let asked = [(1, many, 0), (other.expect("a shard"), get, 0), (1, get, 1)];
    for (connection, (shard, command, delayed)) in (0..).zip(asked) {
        let mut batch = RequestBatch::default();
        batch.push(ShardId(shard), Token { connection, ..Token::default() }, false, &command);
        engine.step(Now::default(), Input::Requests(&mut batch), &mut Outputs::default());
        assert_eq!(engine.admission_counts().delayed, delayed, "request {connection}");
    }
}

#[test]
fn a_refusal_for_too_much_makes_a_window_smaller_and_one_for_no_leader_does_not() {
    for (status, shrinks) in [(Status::Overloaded, true), (Status::NoLeader, false)] {
        let mut lone = Lone::leading();
        // A write that has filled the window and was in time lets it grow.
        lone.set(0, 0, FILLING);
        lone.catch_up();
        lone.set(0, 0, FILLING);
        let admission = &mut lone.engine.admission;
        let to = (Some(NodeId(1)), Kind::Heavy);
        let before = admission.way(to).window.half_bytes();
        let token = *admission.under_way.keys().next().expect("the second write");
        admission.note_replies(&[Reply::bare(token, status)], lone.now.monotonic);
        assert_eq!(admission.way(to).window.half_bytes() < before, shrinks, "{status:?}");
    }
}

#[test]
fn the_least_windows_of_a_large_cluster_come_to_as_much_as_those_of_sixteen_cores() {
    for (cores, all_mebibytes) in [(1, 3), (16, 16), (128, 16)] {
        let placement = Placement::new((1..=3).map(NodeId).collect(), SHARDS).expect("a layout");
        let admission = Admission::new(&CoreConfig { cores, placement, ..config() });
        let all_bytes = 3 * usize::from(cores) * admission.scale.window_bytes_min(Kind::Heavy);
        assert_eq!(all_bytes.div_ceil(1 << 20), all_mebibytes);
    }
}

#[test]
fn a_request_waits_for_credit_for_half_of_its_time_at_most() {
    let mut lone = watched_and_full();
    let (admission, now) = (&mut lone.engine.admission, lone.now.monotonic);
    // Another node leads now, to which the window is empty.
    let outlook = |now| Outlook { leader: Some(NodeId(2)), needs_credit: true, now };
    let Waiting { mut request, load, .. } = admission.shares[0].lines[Line::Light as usize][0];
    admission.credit_bytes = 1;
    let leaves = |sequence: &u32| {
        request.token.sequence = *sequence;
        admission.try_to_leave(&request, load, outlook(now))
    };
    assert_eq!((1_000_000..1_000_100).take_while(leaves).count(), CREDITED_REQUESTS_MIN);
    let half = admission.request_deadline.0 / 2;
    let mut serve = |after| {
        let served = admission.serve((Line::Light, ShardId(0)), outlook(Nanos(now.0 + after)));
        served.map(|(_, outcome)| outcome)
    };
    assert_eq!((serve(half - 1), serve(half)), (None, Some(Ok(()))));
}

#[test]
fn a_light_write_behind_a_slower_one_does_not_wait_for_all_that_come_later() {
    for slower in [set(HEAVY), FAR] {
        let mut lone = watched_and_full();
        lone.set(2, 0, LIGHT);
        lone.ask(2, 0, b"key", slower);
        lone.set(2, 0, LIGHT);
        let mut answered = 0;
        for _ in 0..3 {
            // More wait than any window takes.
            (0..5_000).for_each(|number| lone.set(1, number % SHARDS, LIGHT));
            lone.sync(Ok(()));
            let is_done = |answer: &&(u32, Status)| answer.0 == 2 && answer.1 != Status::Overloaded;
            answered += lone.answers().iter().filter(is_done).count();
        }
        assert_eq!(answered, 3);
    }
}

#[test]
fn a_stale_read_counts_as_a_use_however_long_nothing_was_written() {
    let mut lone = Lone::leading();
    lone.set(0, 0, LIGHT);
    lone.catch_up();
    lone.tick(60_000_000_000 / lone.engine.config.tick.0);
    let mut batch = RequestBatch::default();
    let get = Command { key: b"key", operation: Operation::Get { peek: false } };
    batch.push_read(ShardId(0), Token::default(), false, ReadFrom::Stale, &get);
    lone.step(Input::Requests(&mut batch));
    lone.ask(0, 0, b"other", set(LIGHT));
    lone.catch_up();
    assert_eq!(lone.engine.status(ShardId(0)).map(|shard| shard.touches_sent), Some(1));
}

#[test]
fn a_read_that_is_recalled_from_a_silent_sibling_counts_as_left_to_the_leader() {
    let placement = Placement::new((1..=3).map(NodeId).collect(), SHARDS).expect("a layout");
    let shard = (0..SHARDS).map(ShardId).find(|&shard| placement.core(shard, 2) == CoreIndex(1));
    let (shard, node, core) = (shard.expect("one of the sibling"), NodeId(1), CoreIndex(0));
    let mut engine = Core::new(CoreConfig { node, core, cores: 2, placement, ..config() });
    let (mut batch, outputs) = (RequestBatch::default(), &mut Outputs::default());
    let command = Command { key: b"k", operation: Operation::Get { peek: true } };
    batch.push_read(shard, Token::default(), false, ReadFrom::Stale, &command);
    engine.step(Now::default(), Input::Requests(&mut batch), outputs);
    let is_left =
        |engine: &Core| engine.admission.shares[usize::from(shard.0)].leaves_reads_until.0 > 0;
    assert!(!is_left(&engine));
    let later = Now { monotonic: engine.config.request_deadline, ..Now::default() };
    engine.recall_unanswered(later, outputs);
    assert!(is_left(&engine));
}
