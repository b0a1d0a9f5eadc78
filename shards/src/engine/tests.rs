//! One core by itself: what it tells others of what it hears.

use raft::eraftpb::EntryType;

use super::Core;
use super::frames::{FrameBuilder, Message, Messages, RepliesHeader, RequestFlags, RequestsHeader};
use super::journal::Journal;
use crate::collections::{Action, Call, Kind, push_element};
use crate::command::{
    Command, Expiry, LONG_BYTES_MIN, Operation, SetCondition, TakeOver, VALUE_BYTES_MAX,
};
use crate::contract::{
    CoreConfig, DiskOperation, Durability, Input, LeaderView, Now, OutFrame, Outputs,
    SCRUB_PASS_MIN,
};
use crate::ids::{Address, CoreIndex, Millis, Nanos, NodeId, ShardId, Term, Version};
use crate::placement::Placement;
use crate::raft_log::EntryRef;
use crate::reply::{Status, Token};
use crate::reply_item::ReplyItem;
use crate::request::{ReadFrom, RequestBatch};
use crate::strings::{PartQuestion, Sought};
use crate::transaction::{read_together, together};
use crate::wal::Recovered;
use crate::wal::tests::config;

/// Whom a core of node 4, which has no replica of the shard, tells what a leader has told it.
fn told_by(core: CoreIndex, shard: ShardId) -> Vec<Address> {
    let nodes = (1..=4).map(NodeId).collect();
    let placement = Placement::new(nodes, 8).expect("a layout");
    assert_eq!(placement.rank(shard, NodeId(4)), None);
    let durability = Durability::Memory;
    let config = CoreConfig { node: NodeId(4), core, cores: 3, placement, durability, ..config() };
    let mut engine = Core::new(config);
    let view = LeaderView { term: Term(7), leader: Some(NodeId(1)) };
    let mut frame = FrameBuilder::default();
    frame.leaders(std::iter::once((shard, view)));
    let (bytes, _) = frame.take(Vec::new());
    let from = Address { node: NodeId(1), core: CoreIndex(0) };
    let mut outputs = Outputs::default();
    // The second time it is no news.
    for _ in 0..2 {
        engine.step(Now::default(), Input::Frame { from, bytes: &bytes }, &mut outputs);
    }
    engine.step(Now::default(), Input::EndOfTurn, &mut outputs);
    let expected = Message::Leaders(vec![(shard, view)]);
    let is_told = |frame: &&OutFrame| {
        Messages::new(&frame.bytes).filter(|message| message.as_ref() == Ok(&expected)).count() == 1
    };
    outputs.frames.iter().filter(is_told).map(|frame| frame.to).collect()
}

#[test]
fn the_core_that_a_leader_tells_of_its_office_tells_its_siblings_once() {
    let shard = ShardId(0);
    let home = Placement::new((1..=4).map(NodeId).collect(), 8).expect("a layout").core(shard, 3);
    let siblings = |core| (0..3).map(CoreIndex).filter(move |other| *other != core);
    let expected: Vec<_> = siblings(home).map(|core| Address { node: NodeId(4), core }).collect();
    assert_eq!(told_by(home, shard), expected);
    for other in siblings(home) {
        assert_eq!(told_by(other, shard), [], "who hears it from a sibling keeps it");
    }
}

#[test]
fn a_core_with_many_replicas_passes_over_messages_about_shards_that_do_not_exist() {
    let (mut engine, now) = lone_leader_of(64);
    let mut frame = FrameBuilder::default();
    for shard in [0, 64, 63, u16::MAX, 1, 65, 2] {
        frame.raft(ShardId(shard), &raft::eraftpb::Message::default());
    }
    let (bytes, _) = frame.take(Vec::new());
    let from = Address { node: NodeId(2), core: CoreIndex(0) };
    let (leaders, mut outputs) = (engine.leaders().to_vec(), Outputs::default());
    for length in 0..=bytes.len() {
        engine.step(now, Input::Frame { from, bytes: &bytes[..length] }, &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
    }
    assert_eq!(engine.leaders(), leaders);
}

/// A core that is alone, once it leads its only shard, and its time.
fn lone_leader() -> (Core, Now) {
    lone_leader_of(1)
}

/// The same with so many shards.
fn lone_leader_of(shards: u16) -> (Core, Now) {
    let placement = Placement::new(vec![NodeId(1)], shards).expect("a layout");
    let (core, durability) = (CoreIndex(0), Durability::Memory);
    let config = CoreConfig { node: NodeId(1), core, cores: 1, placement, durability, ..config() };
    let tick = config.tick.0;
    let mut engine = Core::new(config);
    let (mut now, mut outputs) = (Now::default(), Outputs::default());
    for _ in 0..1_000 {
        if (0..shards).all(|shard| engine.leads(ShardId(shard))) {
            return (engine, now);
        }
        now.monotonic.0 += tick;
        engine.step(now, Input::EndOfTurn, &mut outputs);
    }
    panic!("it never led");
}

fn set(value: &[u8], expiry: Expiry) -> Command<'_> {
    let condition = SetCondition::Always;
    let operation = Operation::Set { value, flags: 0, condition, expiry, return_old: false };
    Command { key: b"key", operation }
}

#[test]
fn the_watermark_of_a_new_log_comes_from_the_seed_of_its_core() {
    let [one, other] = [1, 2].map(|seed| {
        let mut journal = Journal::new(&CoreConfig { seed, ..config() }, &Recovered::default());
        let writer = journal.writer().expect("a log");
        writer.want();
        let Some(DiskOperation::Write { bytes, .. }) = writer.next_write() else { panic!("none") };
        bytes[12..16].to_vec()
    });
    assert_ne!(one, other);
}

#[test]
fn proposals_wait_for_the_log_unless_three_short_writes_in_a_row_were_slow() {
    const FAST: u64 = 1_000_000;
    const SLOW: u64 = FAST + 1;
    let mut journal = Journal::new(&config(), &Recovered::default());
    let long = vec![7; 64 << 10];
    let mut index = 0;
    let mut holds_during = |(took, data): (u64, &[u8])| {
        index += 1;
        let writer = journal.writer().expect("a log");
        let entry = EntryRef { index, term: 1, entry_type: EntryType::EntryNormal, data };
        writer.entries(ShardId(0), std::iter::once(entry));
        writer.want();
        let Some(DiskOperation::Write { id, .. }) = journal.next_write(vec![], Nanos(0)) else {
            panic!("no write")
        };
        let holds = journal.holds_proposals();
        journal.complete(id, Nanos(took));
        holds
    };
    let slow: (u64, &[u8]) = (SLOW, b"short");
    for other in [(FAST, slow.1), (SLOW, &long), slow] {
        assert_eq!([slow, slow, slow, other].map(&mut holds_during), [true, true, true, false]);
    }
}

#[test]
fn an_answer_that_is_longer_than_any_value_travels_between_cores() {
    let value = vec![7; VALUE_BYTES_MAX + 14];
    let item = ReplyItem { value: Some(&value), ..ReplyItem::bare(0, Status::Ok) };
    let mut frame = FrameBuilder::default();
    frame.reply(RepliesHeader { shard: ShardId(0), batch: 1, view: LeaderView::default() }, &item);
    let (bytes, _) = frame.take(Vec::new());
    let Some(Ok(Message::Replies(_, mut items))) = Messages::new(&bytes).next() else {
        panic!("no replies")
    };
    assert!(items.next_reply().is_some_and(|read| read.is_ok_and(|read| read == item)));
}

#[test]
fn a_turn_hands_out_a_bounded_amount_however_often_a_value_is_asked_for() {
    const VALUE_BYTES: usize = 60_000;
    let (mut engine, now) = lone_leader();
    let mut turn = |command: &Command<'_>, times| {
        let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
        (0..times).for_each(|_| match command.operation {
            // Others than stale ones would be left to the next turn.
            Operation::ReadTransaction { .. } => {
                batch.push_read(ShardId(0), Token::default(), false, ReadFrom::Stale, command);
            }
            _ => batch.push(ShardId(0), Token::default(), false, command),
        });
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        let count = |status| outputs.replies.headers.iter().filter(|r| r.status == status).count();
        [Status::Ok, Status::Overloaded, Status::AnswersTooLong].map(count)
    };
    assert_eq!(turn(&set(&[1; VALUE_BYTES], Expiry::Never), 1), [1, 0, 0]);
    let read = Command { key: b"key", operation: Operation::Get { peek: true } };
    let fits = (128 << 20) / VALUE_BYTES;
    assert_eq!(turn(&read, 5_000), [fits, 5_000 - fits, 0]);
    assert_eq!(turn(&read, 1), [1, 0, 0], "the next turn has room again");

    // These look at all of the value, and have short answers.
    let question =
        PartQuestion { sought: Sought::Count, range: [0, -1], is_in_bits: false }.encode();
    let mut commands = Vec::new();
    let operation = Operation::Examine { question: &question, peek: true };
    (0..100).for_each(|_| Command { key: b"key", operation }.encode(&mut commands));
    let reads = Command { key: b"", operation: read_together(&commands).expect("reads") };
    assert_eq!(turn(&reads, 100), [23, 77, 0]);
    assert_eq!(turn(&reads, 1), [1, 0, 0]);
}

/// How many of 2,000 such requests the first turn answers, behind `write`. All are, in their order.
fn answered_at_once(write: Operation<'_>, requests: &[Command<'_>]) -> usize {
    let (mut engine, now) = lone_leader();
    let mut turn = |commands: &[Command<'_>], times| {
        let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
        for (sequence, command) in (0..times).zip(commands.iter().cycle()) {
            batch.push(ShardId(0), Token { sequence, ..Token::default() }, true, command);
        }
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        assert!(outputs.replies.headers.iter().all(|reply| reply.status == Status::Ok));
        outputs.replies.headers.iter().map(|reply| reply.token.sequence).collect::<Vec<_>>()
    };
    assert_eq!(turn(&[Command { key: b"key", operation: write }], 1), [0]);
    let first = turn(requests, 2_000);
    let later = (0..1_000).flat_map(|_| turn(requests, 0));
    assert!(first.iter().copied().chain(later).eq(0..2_000));
    first.len()
}

#[test]
fn reads_that_look_at_much_for_a_short_answer_take_several_turns() {
    use crate::collections::{Action, Call, Kind, push_element};
    let name = |number: u32| format!("{number:050}");
    for (kind, action, numbers, sought, is_much) in [
        (Kind::List, Action::Search, [1, 1], Some(5_000), true),
        (Kind::List, Action::Search, [1, 1], Some(0), false),
        (Kind::List, Action::Search, [1, 2], Some(0), true),
        (Kind::List, Action::Search, [-1, 1], Some(0), true),
        (Kind::List, Action::Search, [-1, 1], Some(999), false),
        (Kind::Set, Action::Pick, [1, 1], None, false),
        (Kind::Set, Action::Pick, [36, 1], None, true),
    ] {
        let (mut fill, mut call) = (Vec::new(), Vec::new());
        let adding = if kind == Kind::List { Action::Push } else { Action::Put };
        Call::new(kind, adding).encode(&mut fill);
        (0..1_000).for_each(|number| push_element(&mut fill, name(number).as_bytes()));
        Call { numbers, ..Call::new(kind, action) }.encode(&mut call);
        if let Some(number) = sought {
            push_element(&mut call, name(number).as_bytes());
            push_element(&mut call, &u64::MAX.to_le_bytes());
        }
        let read = Command { key: b"key", operation: Operation::Ask { call: &call, peek: true } };
        let at_once = answered_at_once(Operation::Change { call: &fill }, &[read]);
        assert_eq!(at_once < 2_000, is_much, "{action:?} {numbers:?} {sought:?}");
    }
    for (end, at_once) in [(-1, 1_024), (9, 2_000)] {
        let question = PartQuestion { sought: Sought::Count, range: [0, end], is_in_bits: false };
        let operation = Operation::Examine { question: &question.encode(), peek: true };
        let write = set(&[1; 32 << 10], Expiry::Never).operation;
        assert_eq!(answered_at_once(write, &[Command { key: b"key", operation }]), at_once);
    }
}

#[test]
fn counts_of_keys_take_several_turns_while_many_are_due() {
    let (mut engine, mut now) = lone_leader();
    let mut turn = |now, command: &dyn Fn(u32, &mut RequestBatch), times| {
        let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
        (0..times).for_each(|number| command(number, &mut batch));
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        outputs.replies.headers.len()
    };
    let write = |number: u32, batch: &mut RequestBatch| {
        let command = Command { key: &number.to_le_bytes(), ..set(b"", Expiry::In(Millis(10))) };
        batch.push(ShardId(0), Token::default(), false, &command);
    };
    let count = |_, batch: &mut RequestBatch| {
        let command = Command { key: b"", operation: Operation::KeyCount };
        batch.push(ShardId(0), Token::default(), false, &command);
    };
    assert_eq!(turn(now, &write, 5_000), 5_000);
    assert_eq!(turn(now, &count, 2_000), 2_000);
    now.monotonic.0 += 20_000_000;
    now.wall.0 += 20;
    assert_eq!(turn(now, &write, 1), 1);
    let at_once = turn(now, &count, 2_000);
    assert!(at_once < 1_000, "{at_once}");
    assert_eq!(at_once + (0..10).map(|_| turn(now, &count, 0)).sum::<usize>(), 2_000);
}

#[test]
fn reads_of_many_elements_among_writes_take_several_turns() {
    use crate::collections::{Action, Call, Kind, push_element};
    let (mut push, mut all, mut commands) = (Vec::new(), Vec::new(), Vec::new());
    Call::new(Kind::List, Action::Push).encode(&mut push);
    (0..1_000).for_each(|_| push_element(&mut push, b"an element"));
    Call::new(Kind::List, Action::All).encode(&mut all);
    let fill = Operation::Change { call: &push };
    let write = Command { key: b"count", operation: Operation::Increment { delta: 1 } };
    let read = Command { key: b"key", operation: Operation::Ask { call: &all, peek: true } };
    assert_eq!(answered_at_once(fill, &[write, read]), 2 * 64);
    [write, read].iter().for_each(|command| command.encode(&mut commands));
    let both = Command { key: b"", operation: together(&commands).expect("a transaction") };
    assert_eq!(answered_at_once(fill, &[both]), 64);
}

#[test]
fn searches_of_areas_take_several_turns_or_are_refused_where_they_cannot_wait() {
    use crate::collections::places::{Area, AreaSearch, Center, Order, Place};
    use crate::collections::{Action, Call, Kind, push_scored};
    let (mut put, mut call) = (Vec::new(), Vec::new());
    let spot = Place { longitude: 1.0, latitude: 1.0 };
    Call::new(Kind::SortedSet, Action::Put).encode(&mut put);
    (0..1_000_u32).for_each(|name| push_scored(&mut put, spot.score(), &name.to_le_bytes()));
    let (center, area) = (Center::Place(spot), Area::Circle(10.0));
    let nearest = AreaSearch { center, area, order: Order::Nearest, count: 1, takes_any: false };
    nearest.to_call(&mut Vec::new()).encode(&mut call);
    let fill = Operation::Change { call: &put };
    let search = Command { key: b"key", operation: Operation::Ask { call: &call, peek: true } };
    let write = Command { key: b"count", operation: Operation::Increment { delta: 1 } };
    assert!((80..100).contains(&answered_at_once(fill, &[search])));
    assert_eq!(answered_at_once(fill, &[write, search]), 2 * 12, "three entries with four each");

    let ((mut engine, now), mut outputs) = (lone_leader(), Outputs::default());
    let mut batch = RequestBatch::default();
    batch.push(ShardId(0), Token::default(), false, &Command { key: b"key", operation: fill });
    for _ in 0..2 {
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        batch.clear();
        (0..1_000).for_each(|_| {
            batch.push_read(ShardId(0), Token::default(), false, ReadFrom::Stale, &search)
        });
    }
    let refused = outputs.replies.headers.iter().filter(|reply| reply.status == Status::Overloaded);
    assert!((200..300).contains(&refused.count()));
}

/// Gives `engine` so many times the same command for a shard, as from a sibling.
fn forward(engine: &mut Core, now: Now, shard: ShardId, command: &Command<'_>, times: usize) {
    let (mut frame, mut encoded) = (FrameBuilder::default(), Vec::new());
    command.encode(&mut encoded);
    let items = std::iter::repeat_n((RequestFlags::new(false), &encoded[..]), times);
    frame.requests(RequestsHeader { shard, batch: 1, oldest: 1 }, items);
    let (bytes, _) = frame.take(Vec::new());
    let from = Address { node: NodeId(1), core: CoreIndex(1) };
    engine.step(now, Input::Frame { from, bytes: &bytes }, &mut Outputs::default());
}

/// Ends a turn. Returns how many requests of other cores it has answered, by shard.
fn answers_of_turn(engine: &mut Core, now: Now) -> [usize; 2] {
    let (mut outputs, mut counts) = (Outputs::default(), [0; 2]);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    for message in outputs.frames.iter().flat_map(|frame| Messages::new(&frame.bytes)) {
        if let Ok(Message::Replies(header, mut items)) = message {
            while let Some(Ok(item)) = items.next_reply() {
                assert_eq!(item.status, Status::Ok);
                counts[usize::from(header.shard.0)] += 1;
            }
        }
    }
    counts
}

#[test]
fn a_long_answer_is_refused_before_it_would_break_its_link_and_all_others_are_given() {
    let (mut engine, now) = lone_leader();
    let [full, free] = [2, 3].map(|node| Address { node: NodeId(node), core: CoreIndex(0) });
    let (long, short) = (vec![1; LONG_BYTES_MIN], [1; 1_000]);
    let mut batch = 0;
    let mut ask = |inputs: Vec<Input<'_>>, from, command: &Command<'_>| {
        let (mut frame, mut encoded) = (FrameBuilder::default(), Vec::new());
        command.encode(&mut encoded);
        batch += 1;
        let header = RequestsHeader { shard: ShardId(0), batch, oldest: batch };
        frame.requests(header, std::iter::once((RequestFlags::new(false), &encoded[..])));
        let ((bytes, _), mut outputs) = (frame.take(Vec::new()), Outputs::default());
        inputs.into_iter().for_each(|input| engine.step(now, input, &mut outputs));
        engine.step(now, Input::Frame { from, bytes: &bytes }, &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        let mut messages = outputs.frames.iter().flat_map(|frame| Messages::new(&frame.bytes));
        let status = messages.find_map(|message| match message {
            Ok(Message::Replies(_, mut items)) => Some(items.next_reply()?.ok()?.status),
            _ => None,
        });
        status.expect("an answer")
    };
    let up = |to| Input::LinkUp { to, cores: 1 };
    let waiting = |mebibytes: usize| {
        vec![Input::BulkWaits { to: full, bytes: mebibytes << 20, carried_bytes: 0 }]
    };
    let read = Command { key: b"key", operation: Operation::Get { peek: true } };
    let (condition, expiry) = (SetCondition::Always, Expiry::Never);
    let operation = Operation::Set { value: &long, flags: 0, condition, expiry, return_old: true };
    let swap = Command { operation, ..read };
    assert_eq!(ask(vec![up(full), up(free)], free, &set(&short, expiry)), Status::Ok);
    assert_eq!(ask(waiting(300), full, &read), Status::Ok, "it takes the other lane");
    assert_eq!(ask(vec![], full, &set(&long, expiry)), Status::Ok);
    assert_eq!(ask(vec![], full, &swap), Status::AnswersTooLong);
    assert_eq!(ask(waiting(255), full, &read), Status::Ok);
    assert_eq!(ask(waiting(256), full, &read), Status::Overloaded);
    assert_eq!(ask(vec![], full, &swap), Status::Ok);
    assert_eq!(ask(vec![], free, &read), Status::Ok);
    assert_eq!(ask(vec![Input::LinkDown { to: full }, up(full)], full, &read), Status::Ok);
}

#[test]
fn a_shard_that_always_has_more_to_apply_than_a_turn_does_keeps_no_other_from_it() {
    let (mut engine, now) = lone_leader_of(2);
    let write = set(b"value", Expiry::Never);
    forward(&mut engine, now, ShardId(0), &write, 100_000);
    assert!(answers_of_turn(&mut engine, now)[0] < 25_000);
    forward(&mut engine, now, ShardId(1), &write, 1);
    let turns = [(); 3].map(|()| answers_of_turn(&mut engine, now));
    assert!(turns[2][0] > 0, "the first has no more to do");
    assert_eq!(turns[0][1] + turns[1][1], 1);
}

#[test]
fn a_turn_that_takes_many_reads_applies_as_much_more() {
    let applied_beside = |reads| {
        let (mut engine, now) = lone_leader_of(2);
        let (write, read) = (set(b"value", Expiry::Never), Operation::Get { peek: true });
        forward(&mut engine, now, ShardId(1), &write, 1);
        forward(&mut engine, now, ShardId(0), &write, 100_000);
        answers_of_turn(&mut engine, now);
        forward(&mut engine, now, ShardId(1), &Command { key: b"key", operation: read }, reads);
        answers_of_turn(&mut engine, now)[0]
    };
    assert!(applied_beside(1) < 8_000 && applied_beside(8_000) >= 16_000);
}

#[test]
fn reads_of_many_cores_are_answered_in_several_turns_and_hold_up_no_other_shard() {
    const VALUE_BYTES: usize = 8 << 10;
    let (mut engine, now) = lone_leader_of(2);
    let read = Command { key: b"key", operation: Operation::GetStart { halvings: 7, peek: true } };
    forward(&mut engine, now, ShardId(0), &set(&[7; VALUE_BYTES], Expiry::Never), 1);
    forward(
        &mut engine,
        now,
        ShardId(1),
        &Command { key: b"short", ..set(b"v", Expiry::Never) },
        1,
    );
    answers_of_turn(&mut engine, now);
    forward(&mut engine, now, ShardId(0), &read, 10_000);
    forward(&mut engine, now, ShardId(1), &Command { key: b"short", ..read }, 300);
    let turns = [(); 3].map(|()| answers_of_turn(&mut engine, now));
    assert!(turns[0][0] * VALUE_BYTES < 40 << 20 && turns[0][1] == 300, "{turns:?}");
    assert_eq!(turns.iter().map(|counts| counts[0]).sum::<usize>(), 10_000);
}

#[test]
fn reads_of_many_elements_are_answered_in_several_turns_in_their_order_and_before_a_later_write() {
    use crate::collections::{Action, Call, Kind, push_element};
    let (mut engine, now) = lone_leader();
    let (mut push, mut all) = (Vec::new(), Vec::new());
    Call::new(Kind::List, Action::Push).encode(&mut push);
    (0..5_000).for_each(|_| push_element(&mut push, b"an element"));
    Call::new(Kind::List, Action::All).encode(&mut all);
    let write = Command { key: b"key", operation: Operation::Change { call: &push } };
    let read = Command { key: b"key", operation: Operation::Ask { call: &all, peek: true } };
    let mut asked = 0;
    // Returns the token of each reply, and its number: for a read, the length of the list.
    let mut turn = |command: &Command<'_>, times| {
        let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
        for _ in 0..times {
            batch.push(ShardId(0), Token { sequence: asked, ..Token::default() }, true, command);
            asked += 1;
        }
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        let replies = outputs.replies.headers.iter();
        replies.map(|reply| (reply.token.sequence, reply.number)).collect::<Vec<_>>()
    };
    assert_eq!(turn(&write, 1), [(0, 5_000)]);
    let turns = [turn(&read, 600), turn(&read, 0), turn(&set(b"", Expiry::Never), 1)];
    assert!(turns[..2].iter().all(|replies| (50..100).contains(&replies.len())));
    let expected: Vec<_> = (1..=600).map(|token| (token, 5_000)).chain([(601, 1)]).collect();
    assert_eq!(turns.concat(), expected);
}

#[test]
fn a_node_that_is_alone_keeps_no_log_for_others() {
    let (mut engine, now) = lone_leader();
    let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
    for _ in 0..1_000 {
        batch.clear();
        batch.push(ShardId(0), Token::default(), false, &set(&[1; 100], Expiry::Never));
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
    }
    let replies = &outputs.replies.headers;
    assert_eq!(replies.iter().filter(|reply| reply.status == Status::Ok).count(), 1_000);
    let log_bytes = engine.replica_mut(ShardId(0)).map(|replica| replica.log().bytes());
    assert!(log_bytes.is_some_and(|bytes| bytes < 4 << 10), "{log_bytes:?}");
}

/// Lets a write of the log begin and end, if one is due. Returns how many operations that were.
fn write_log(engine: &mut Core, now: Now, outputs: &mut Outputs) -> usize {
    engine.step(now, Input::WriteLog, outputs);
    let operations = std::mem::take(&mut outputs.disk);
    for operation in &operations {
        let DiskOperation::Write { id, .. } = operation else { continue };
        engine.step(now, Input::Disk { id: *id, result: Ok(()) }, outputs);
    }
    operations.len()
}

/// Lets so many ticks pass, each with a turn and a write of the log.
fn pass_ticks(engine: &mut Core, now: &mut Now, outputs: &mut Outputs, ticks: usize) {
    for _ in 0..ticks {
        now.monotonic.0 += engine.config.tick.0;
        engine.step(*now, Input::EndOfTurn, outputs);
        write_log(engine, *now, outputs);
    }
}

/// A [`lone_leader`] that has a log, with what it has put out.
fn durable_lone_leader() -> (Core, Now, Outputs) {
    let placement = Placement::new(vec![NodeId(1)], 1).expect("a layout");
    let mut engine = Core::new(CoreConfig { placement, durability: Durability::Fsync, ..config() });
    let (mut now, mut outputs) = (Now::default(), Outputs::default());
    pass_ticks(&mut engine, &mut now, &mut outputs, 100);
    assert!(engine.leads(ShardId(0)) && !outputs.log_is_due);
    (engine, now, outputs)
}

#[test]
fn a_checkpoint_needs_room_for_what_is_not_applied_as_well() {
    let (mut engine, mut now, mut outputs) = durable_lone_leader();
    engine.step(now, Input::DiskRoom(1 << 20), &mut outputs);
    forward(&mut engine, now, ShardId(0), &set(b"value", Expiry::Never), 100_000);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    while write_log(&mut engine, now, &mut outputs) > 0 {}
    pass_ticks(&mut engine, &mut now, &mut outputs, 2);
    assert!(engine.journal.is_short_of_room());
    pass_ticks(&mut engine, &mut now, &mut outputs, 100);
    assert!(!engine.journal.is_short_of_room(), "it holds one key");
}

#[test]
fn a_checkpoint_needs_room_for_what_is_not_committed_as_well() {
    let (mut engine, mut now, mut outputs) = durable_lone_leader();
    engine.step(now, Input::DiskRoom(1 << 20), &mut outputs);
    forward(&mut engine, now, ShardId(0), &set(&[1; 1_000], Expiry::Never), 2_000);
    for _ in 0..2 {
        engine.step(now, Input::EndOfTurn, &mut outputs);
        now.monotonic.0 += engine.config.tick.0;
    }
    engine.step(now, Input::EndOfTurn, &mut outputs);
    assert!(engine.journal.is_short_of_room());
}

#[test]
fn what_several_turns_record_goes_to_the_log_in_one_write() {
    let (mut engine, now, mut outputs) = durable_lone_leader();
    for _ in 0..3 {
        let mut batch = RequestBatch::default();
        batch.push(ShardId(0), Token::default(), false, &set(&[1; 100], Expiry::Never));
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        assert!(outputs.log_is_due && outputs.disk.is_empty(), "nobody has told it to write");
    }
    assert!(outputs.replies.headers.is_empty(), "nothing is durable yet");
    assert_eq!(write_log(&mut engine, now, &mut outputs), 1);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    assert_eq!(outputs.replies.headers.len(), 3);
}

#[test]
fn a_leader_takes_a_long_write_over_as_it_is() {
    let (mut engine, now) = lone_leader();
    let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
    let value = vec![7; LONG_BYTES_MIN];
    batch.push(ShardId(0), Token::default(), false, &set(&value, Expiry::Never));
    let request = batch.requests()[0];
    engine.step(now, Input::Requests(&mut batch), &mut outputs);
    assert!(batch.command_bytes(&request).is_empty(), "it was copied");
    engine.step(now, Input::EndOfTurn, &mut outputs);
    assert!(outputs.replies.headers.iter().all(|reply| reply.status == Status::Ok));
    assert_eq!(outputs.replies.headers.len(), 1);
}

#[test]
fn reads_of_a_full_store_cost_few_entries_of_the_log() {
    let (mut engine, mut now) = lone_leader();
    let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
    let keys: Vec<[u8; 4]> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let write = |key| Command { key, ..set(&[1; 100], Expiry::Never) };
    keys.iter().for_each(|key| batch.push(ShardId(0), Token::default(), false, &write(key)));
    engine.step(now, Input::Requests(&mut batch), &mut outputs);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    let status = |engine: &Core| engine.status(ShardId(0)).expect("a replica");
    let limit =
        Operation::Limit { bytes_max: Some(status(&engine).bytes * 17 / 16), eviction: None };
    batch.clear();
    batch.push(ShardId(0), Token::default(), false, &Command { key: b"", operation: limit });
    engine.step(now, Input::Requests(&mut batch), &mut outputs);
    engine.step(now, Input::EndOfTurn, &mut outputs);

    let before = status(&engine);
    let ticks = 400;
    for tick in 0..ticks {
        now.monotonic.0 += engine.config.tick.0;
        now.wall.0 += engine.config.tick.0 / 1_000_000;
        batch.clear();
        for key in keys.iter().cycle().skip(tick * 1_000).take(1_000) {
            let get = Command { key, operation: Operation::Get { peek: false } };
            batch.push(ShardId(0), Token::default(), false, &get);
        }
        engine.step(now, Input::Requests(&mut batch), &mut outputs);
        engine.step(now, Input::EndOfTurn, &mut outputs);
        outputs.replies.clear();
    }
    let after = status(&engine);
    let entries = after.applied.0 - before.applied.0;
    assert!(after.touches_applied > before.touches_applied + 5_000, "the order is kept up");
    // One in eight ticks, beside what a shard has in its log anyway.
    assert!(entries <= ticks as u64 / 5, "{entries} entries in {ticks} ticks");
}

#[test]
fn what_has_expired_is_removed_from_a_node_that_nobody_asks() {
    let (mut engine, mut now) = lone_leader();
    let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
    let deadline = Millis(now.wall.0 + 1_000);
    batch.push(ShardId(0), Token::default(), false, &set(b"value", Expiry::At(deadline)));
    engine.step(now, Input::Requests(&mut batch), &mut outputs);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    let keys = |engine: &Core| engine.status(ShardId(0)).map(|status| status.keys);
    assert_eq!(keys(&engine), Some(1));
    // What removes them for their own sake takes its time, and has a second for it.
    while now.wall.0 < deadline.0 + 1_000 && keys(&engine) != Some(0) {
        now.monotonic.0 += engine.config.tick.0;
        now.wall.0 += engine.config.tick.0 / 1_000_000;
        engine.step(now, Input::EndOfTurn, &mut outputs);
    }
    assert_eq!(keys(&engine), Some(0));
}

#[test]
fn a_tick_looks_for_damage_in_a_few_of_many_empty_stores_and_soon_in_all() {
    let shards = 256;
    let (mut engine, mut now) = lone_leader_of(shards);
    let mut outputs = Outputs::default();
    let before = engine.care_counts().scrub_passes;
    let mut passes = before;
    for _ in 0..SCRUB_PASS_MIN.0 / engine.config.tick.0 {
        now.monotonic.0 += engine.config.tick.0;
        engine.step(now, Input::EndOfTurn, &mut outputs);
        let looked_at = engine.care_counts().scrub_passes - passes;
        assert!((1..=u64::from(shards) / 10).contains(&looked_at), "{looked_at} in one tick");
        passes += looked_at;
    }
    assert!(passes - before >= u64::from(shards), "not all in time");
}

#[test]
fn a_small_store_is_not_read_for_damage_without_end() {
    let (mut engine, mut now) = lone_leader();
    let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
    let keys: Vec<_> = (0..2_000).map(|number| format!("key {number}")).collect();
    for key in &keys {
        let set = Command { key: key.as_bytes(), ..set(b"value", Expiry::Never) };
        batch.push(ShardId(0), Token::default(), false, &set);
    }
    engine.step(now, Input::Requests(&mut batch), &mut outputs);
    engine.step(now, Input::EndOfTurn, &mut outputs);
    let before = engine.care_counts();
    for _ in 0..2 * SCRUB_PASS_MIN.0 / engine.config.tick.0 {
        now.monotonic.0 += engine.config.tick.0;
        engine.step(now, Input::EndOfTurn, &mut outputs);
    }
    let passes = engine.care_counts().scrub_passes - before.scrub_passes;
    assert!((1..=3).contains(&passes), "{passes} passes in the time of two");
}

/// Ends a core's turn. Returns the frames that leave with it.
fn end_turn(engine: &mut Core, now: Now) -> Vec<OutFrame> {
    let mut outputs = Outputs::default();
    engine.step(now, Input::EndOfTurn, &mut outputs);
    outputs.frames
}

/// Lets three cores of as many nodes work until none has anything to say. Returns the sequence
/// numbers of the requests that their turns have answered, in that order.
pub(super) fn settle(engines: &mut [Core], now: Now) -> Vec<u32> {
    let mut outputs = Outputs::default();
    loop {
        let mut frames = Vec::new();
        for engine in engines.iter_mut() {
            engine.step(now, Input::EndOfTurn, &mut outputs);
            frames.extend(outputs.frames.drain(..).map(|frame| (engine.own, frame)));
        }
        if frames.is_empty() {
            return outputs.replies.headers.iter().map(|reply| reply.token.sequence).collect();
        }
        for (from, frame) in frames {
            let to = &mut engines[usize::from(frame.to.node.0) - 1];
            to.step(now, Input::Frame { from, bytes: &frame.bytes }, &mut Outputs::default());
        }
    }
}

/// Three cores of as many nodes with one shard, which of them leads it, and their time.
pub(super) fn three_cores() -> (Vec<Core>, usize, Now) {
    let (shard, core) = (ShardId(0), CoreIndex(0));
    let placement = Placement::new((1..=3).map(NodeId).collect(), 1).expect("a layout");
    let start = |node: u16| {
        let (placement, durability) = (placement.clone(), Durability::Memory);
        let (node, seed) = (NodeId(node), u64::from(node));
        Core::new(CoreConfig { node, core, cores: 1, placement, durability, seed, ..config() })
    };
    let mut engines: Vec<_> = (1..=3).map(start).collect();
    let mut now = Now::default();
    for engine in &mut engines {
        for to in (1..=3).map(|node| Address { node: NodeId(node), core }) {
            if to != engine.own {
                engine.step(now, Input::LinkUp { to, cores: 1 }, &mut Outputs::default());
            }
        }
    }
    for _ in 0..200 {
        now.monotonic.0 += config().tick.0;
        settle(&mut engines, now);
    }
    let leader = engines.iter().position(|engine| engine.leads(shard)).expect("a leader");
    (engines, leader, now)
}

#[test]
fn a_read_of_many_keys_that_expire_one_after_the_other_waits_for_one_stamp() {
    let (mut engines, leader, mut now) = three_cores();
    let (mut batch, mut commands) = (RequestBatch::default(), Vec::new());
    for life_ms in 1..=500_u64 {
        let key = &life_ms.to_le_bytes();
        let write = Command { key, ..set(b"value", Expiry::In(Millis(life_ms))) };
        batch.push(ShardId(0), Token::default(), false, &write);
        Command { key, operation: Operation::Get { peek: true } }.encode(&mut commands);
    }
    engines[leader].step(now, Input::Requests(&mut batch), &mut Outputs::default());
    settle(&mut engines, now);
    let operation = read_together(&commands).expect("reads");
    batch.clear();
    batch.push(ShardId(0), Token::default(), false, &Command { key: b"", operation });
    let mut outputs: Vec<_> = engines.iter().map(|_| Outputs::default()).collect();
    engines[leader].step(now, Input::Requests(&mut batch), &mut outputs[leader]);
    // Each frame takes two milliseconds, in which further keys become due.
    for _ in 0..10 {
        now.monotonic.0 += 2_000_000;
        now.wall.0 += 2;
        let mut frames = Vec::new();
        for (engine, outputs) in engines.iter_mut().zip(&mut outputs) {
            frames.extend(outputs.frames.drain(..).map(|frame| (engine.own, frame)));
        }
        for (from, frame) in frames {
            let to = usize::from(frame.to.node.0) - 1;
            engines[to].step(now, Input::Frame { from, bytes: &frame.bytes }, &mut outputs[to]);
        }
        for (engine, outputs) in engines.iter_mut().zip(&mut outputs) {
            engine.step(now, Input::EndOfTurn, outputs);
        }
    }
    let statuses: Vec<_> =
        outputs[leader].replies.headers.iter().map(|reply| reply.status).collect();
    assert_eq!(statuses, [Status::Ok]);
}

#[test]
fn a_read_of_several_keys_that_waits_for_one_is_overtaken_by_no_read_of_another() {
    for read_from in [ReadFrom::Leader, ReadFrom::Replica] {
        let (mut engines, leader, mut now) = three_cores();
        let asked = if read_from == ReadFrom::Leader { leader } else { (leader + 1) % 3 };
        let mut batch = RequestBatch::default();
        let mortal = Command { key: b"mortal", ..set(b"value", Expiry::In(Millis(1))) };
        batch.push(ShardId(0), Token::default(), false, &mortal);
        engines[leader].step(now, Input::Requests(&mut batch), &mut Outputs::default());
        settle(&mut engines, now);
        (now.monotonic.0, now.wall.0) = (now.monotonic.0 + 2_000_000, now.wall.0 + 2);

        batch.clear();
        let reads = [&["mortal", "a"][..], &["a"], &["b"], &["a", "c"], &["c"], &["b", "d"]];
        for (sequence, keys) in (0..).zip(reads) {
            let get = |key: &'static str| Command {
                key: key.as_bytes(),
                operation: Operation::Get { peek: true },
            };
            let mut commands = Vec::new();
            keys.iter().for_each(|key| get(key).encode(&mut commands));
            let command = match keys {
                [key] => get(key),
                _ => Command { key: b"", operation: read_together(&commands).expect("reads") },
            };
            let token = Token { sequence, ..Token::default() };
            batch.push_read(ShardId(0), token, false, read_from, &command);
        }
        engines[asked].step(now, Input::Requests(&mut batch), &mut Outputs::default());
        let mut answered = Vec::new();
        // A follower hears with a heartbeat that the newer stamp is committed.
        for _ in 0..4 {
            answered.extend(settle(&mut engines, now));
            now.monotonic.0 += config().tick.0;
        }
        assert_eq!(answered, [2, 5, 0, 1, 3, 4], "{read_from:?}");
    }
}

#[test]
fn the_answer_that_decides_an_entry_gives_its_shard_a_turn_and_the_next_does_not() {
    let (shard, (mut engines, leader, now)) = (ShardId(0), three_cores());
    let mut batch = RequestBatch::default();
    batch.push(shard, Token::default(), false, &set(b"value", Expiry::Never));
    engines[leader].step(now, Input::Requests(&mut batch), &mut Outputs::default());
    let from = engines[leader].own;
    let mut answers = Vec::new();
    for append in end_turn(&mut engines[leader], now) {
        let follower = &mut engines[usize::from(append.to.node.0) - 1];
        follower.step(now, Input::Frame { from, bytes: &append.bytes }, &mut Outputs::default());
        answers.extend(end_turn(follower, now).into_iter().map(|frame| (follower.own, frame)));
    }
    let gets_turn = answers.iter().map(|(from, answer)| {
        let input = Input::Frame { from: *from, bytes: &answer.bytes };
        engines[leader].step(now, input, &mut Outputs::default());
        let is_dirty = !engines[leader].dirty.is_empty();
        end_turn(&mut engines[leader], now);
        is_dirty
    });
    assert_eq!(gets_turn.collect::<Vec<_>>(), [true, false]);
}

#[test]
fn a_watched_key_is_told_of_at_once_and_after_each_entry_that_concerns_it() {
    let (mut engine, now) = lone_leader();
    let mut call = Vec::new();
    Call::new(Kind::List, Action::Push).encode(&mut call);
    push_element(&mut call, b"element");
    let push = Command { key: b"key", operation: Operation::Change { call: &call } };
    let mut two = Vec::new();
    (0..2).for_each(|_| push.encode(&mut two));
    let both = Command { key: b"", operation: together(&two).expect("a transaction") };
    let other = Command { key: b"other", ..push };
    let mut call = Vec::new();
    Call { numbers: [1, 0], ..Call::new(Kind::List, Action::Pop) }.encode(&mut call);
    let pop = Command { key: b"key", operation: Operation::Change { call: &call } };
    let mut movement = Vec::new();
    for (key, action) in [(b"key", Action::Move), (b"two", Action::Receive)] {
        let mut call = Vec::new();
        Call::new(Kind::List, action).encode(&mut call);
        Command { key, operation: Operation::Change { call: &call } }.encode(&mut movement);
    }
    let moved = Command { key: b"", operation: together(&movement).expect("a transaction") };
    let how = TakeOver { removes: true, only_if_absent: false };
    let renamed = Command { key: b"new", operation: Operation::TakeOver { from: b"key", how } };
    let mut watched = |input: Result<Command<'_>, bool>| {
        let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
        match input {
            Ok(command) => {
                batch.push(ShardId(0), Token::default(), false, &command);
                engine.step(now, Input::Requests(&mut batch), &mut outputs);
            }
            Err(is_on) => {
                let watch = Input::Watch { shard: ShardId(0), key: b"key", is_on };
                engine.step(now, watch, &mut outputs);
            }
        }
        engine.step(now, Input::EndOfTurn, &mut outputs);
        let told = outputs.watched.iter();
        told.map(|watched| (watched.kind, watched.elements, watched.pops)).collect::<Vec<_>>()
    };
    assert_eq!(watched(Ok(push)), []);
    assert_eq!(watched(Err(true)), [(Some(Kind::List), 1, 0)]);
    assert_eq!(watched(Ok(other)), []);
    assert_eq!(watched(Ok(both)), [(Some(Kind::List), 3, 0)]);
    assert_eq!(watched(Ok(pop)), [(Some(Kind::List), 2, 1)]);
    assert_eq!(watched(Ok(moved)), [(Some(Kind::List), 1, 1)], "who moves an element takes it");
    assert_eq!(watched(Ok(renamed)), [(None, 0, 0)], "another key has it now");
    assert_eq!(watched(Ok(set(b"value", Expiry::Never))), [(None, 0, 0)]);
    let delete = Operation::Delete { version: Version(0), return_old: false };
    assert_eq!(watched(Ok(Command { key: b"key", operation: delete })), [(None, 0, 0)]);
    assert_eq!(watched(Err(false)), []);
    assert_eq!(watched(Ok(push)), []);
}

#[test]
fn a_quota_shows_in_the_delay_also_where_ticks_keep_step_with_it() {
    const PERIOD: u64 = 100_000_000;
    for (running, is_slow) in [(PERIOD / 10, true), (PERIOD, false)] {
        let (durability, tick) = (Durability::Memory, Nanos(PERIOD));
        let mut engine = Core::new(CoreConfig { durability, tick, ..config() });
        let (mut outputs, mut now) = (Outputs::default(), Now::default());
        while now.monotonic.0 < 20 * PERIOD {
            engine.step(now, Input::EndOfTurn, &mut outputs);
            let wanted = outputs.next_deadline.0.max(now.monotonic.0 + 1_000);
            let runs = wanted % PERIOD < running;
            now.monotonic.0 = if runs { wanted } else { wanted.next_multiple_of(PERIOD) };
        }
        assert_eq!(engine.delays().0 > crate::contract::LEADER_DELAY_MAX, is_slow);
    }
}

#[test]
fn the_core_of_a_replica_that_has_stopped_finds_the_next_leader() {
    let (mut engines, former, mut now) = three_cores();
    let shard = ShardId(0);
    engines[former].with_replica(shard, &mut Outputs::default(), |replica, courier| {
        replica.stop("for a test".to_owned(), courier);
    });
    engines[former].mark_dirty(shard);
    settle(&mut engines, now);
    assert_eq!(engines[former].router.view(shard).leader, None);
    for _ in 0..200 {
        now.monotonic.0 += config().tick.0;
        settle(&mut engines, now);
    }
    let next = engines.iter().find(|engine| engine.leads(shard)).expect("a leader");
    assert_eq!(engines[former].router.view(shard).leader, Some(next.own.node));
}
