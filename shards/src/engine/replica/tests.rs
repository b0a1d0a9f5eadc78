//! What a replica keeps of messages that others send, and what its reads wait for.

use bytes::Bytes;
use raft::StateRole;
use raft::eraftpb::{
    ConfChange, ConfChangeType, ConfState, Entry, EntryType, Message, MessageType,
};

use super::exhaustion::WRITABLE_INDEX_MAX;
use super::{GATHERED_BYTES_MAX, Replica, SnapshotUse};
use crate::command::{Command, Expiry, Operation, SetCondition};
use crate::contract::{CoreConfig, Durability, Finding, Now};
use crate::engine::follower_reads::ReadPoint;
use crate::engine::journal::{Journal, Waiting};
use crate::engine::outbox::Outbox;
use crate::engine::transfers::{Arrived, Transfers};
use crate::engine::work::Work;
use crate::engine::{Courier, Origin, Parcel};
use crate::entry::EntryBuilder;
use crate::ids::{
    Address, CoreIndex, Formation, Index, Millis, Nanos, NodeId, ReplicaId, ShardId, Term, Version,
};
use crate::reply::{Replies, Status, Token};
use crate::store::{Opening, SnapshotProgress, Store, StoreSettings};
use crate::transaction::{CLAIM, RELEASE, without_effect};
use crate::wal::Recovered;
use crate::wal::tests::config;

pub(super) fn id(node: u16) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

pub(super) fn now() -> Now {
    Now { monotonic: Nanos(1), wall: Millis(1) }
}

/// A member of a shard in its first term, to which node 2 may say something.
pub(super) fn member() -> Replica {
    let config = CoreConfig { durability: Durability::Memory, stub_bytes_min: 100, ..config() };
    let formation = Formation { epoch: 1, members: vec![id(1), id(2), id(3)] };
    Replica::found(&config, now(), ShardId(0), id(1), formation)
}

/// The same when it has been elected for the second.
pub(super) fn leader() -> Replica {
    let mut replica = member();
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_leader();
    replica
}

pub(super) fn journal_in_memory() -> Journal {
    Journal::new(&CoreConfig { durability: Durability::Memory, ..config() }, &Recovered::default())
}

/// What node 2 says, with a long entry behind the formation.
pub(super) fn message(msg_type: MessageType, term: u64) -> Message {
    let entry = Entry { index: 2, term: 1, data: vec![7; 100], ..Entry::default() };
    let mut message = Message { from: id(2).0, to: id(1).0, term, ..Message::default() };
    (message.index, message.log_term, message.entries) = (1, 1, vec![entry]);
    message.set_msg_type(msg_type);
    message
}

/// Hears a message of node 2 that has all its data within it.
fn hear(replica: &mut Replica, message: Message) -> bool {
    replica.receive(NodeId(2), message, Bytes::new())
}

/// Does something whose messages and answers go nowhere.
pub(super) fn with_courier(work: impl FnOnce(&mut Courier<'_>)) {
    let own = Address { node: NodeId(1), core: CoreIndex(0) };
    work(&mut Courier {
        outbox: &mut Outbox::new(own, 1, config().placement, 1 << 20),
        replies: &mut Replies::default(),
        watched: &mut Vec::new(),
        events: &mut Vec::new(),
        returned: &mut Vec::new(),
        transfers: &mut Transfers::new(1),
        refusals: &mut Default::default(),
        counts: &mut Default::default(),
        care: &mut Default::default(),
        work: &mut Work::new(3),
        delay: &mut crate::engine::delay::Delay::new(config().leader_delay_max, 1),
    });
}

#[test]
fn the_only_voter_takes_office_again_when_what_it_has_proposed_is_durable() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let mut replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
    let mut journal = Journal::new(&config(), &Recovered::default());
    with_courier(|courier| {
        replica.tick(now(), &[], courier);
        replica.end_turn(now(), &mut journal, courier);
        assert!(replica.leads());
        replica.raw.raft.become_follower(9, 0);
        (0..100).for_each(|_| replica.tick(now(), &[], courier));
        assert!(!replica.leads());
        let Some(Waiting::Ready(written)) = journal.next_ripe() else { panic!("nothing waits") };
        replica.persisted(written, courier);
        replica.tick(now(), &[], courier);
        assert!(replica.leads());
    });
}

#[test]
fn a_damaged_replica_by_itself_keeps_its_log_only_if_that_is_sound() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let mut replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
    with_courier(|courier| _ = replica.quarantine(Nanos(1), Finding::Damage, courier));
    assert!(replica.begin_checkpoint().is_none());
    replica.resume_quarantine(Nanos(2), true);
    assert!(replica.begin_checkpoint().is_some_and(|head| head.is_damaged));
}

/// The head of such a checkpoint says that it is damaged, whatever was found.
#[test]
fn a_replica_whose_log_has_only_a_checkpoint_of_its_quarantine_goes_on_writing_them() {
    let mut replica = member();
    let finding = Finding::Forgotten { last: Index(1), acknowledged: Index(2) };
    with_courier(|courier| _ = replica.quarantine(Nanos(1), finding, courier));
    assert!(replica.begin_checkpoint().is_some_and(|head| head.is_damaged));
    let progress = replica.snapshot_chunk(SnapshotUse::Checkpoint, &mut Vec::new(), 1 << 20);
    assert_eq!(progress, SnapshotProgress::Done);
    replica.log.set_conf_state(ConfState { voters: vec![id(1).0], ..ConfState::default() });
    assert!(!replica.withholds() && replica.begin_checkpoint().is_some());
}

#[test]
fn a_follower_answers_reads_of_many_elements_in_several_turns_and_in_their_order() {
    use crate::collections::{Action, Call, Kind, push_element};
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let (mut push, mut all, mut read) = (Vec::new(), Vec::new(), Vec::new());
    Call::new(Kind::List, Action::Push).encode(&mut push);
    (0..5_000).for_each(|_| push_element(&mut push, b"an element"));
    let write = Command { key: b"key", operation: Operation::Change { call: &push } };
    replica.store.apply(Version(1), &write, crate::store::Answer::Unwanted);
    Call::new(Kind::List, Action::All).encode(&mut all);
    Command { key: b"key", operation: Operation::Ask { call: &all, peek: true } }.encode(&mut read);
    for sequence in 0..600 {
        let origin = Origin::Local(Token { sequence, ..Token::default() });
        let (command, deadline) = (&read[..], Nanos(9));
        let parcel = Parcel { origin, ordered: false, is_read: true, command, deadline };
        assert_eq!(replica.submit_as_follower(&parcel), Ok(()));
    }
    let asked = replica.follower_reads.ask().expect("a question");
    let point = ReadPoint { index: replica.applied.0, term: Term(1), running: Millis(0) };
    replica.follower_reads.confirm(asked, point);
    let (mut answered, mut has_more) = (Vec::new(), true);
    while has_more {
        with_courier(|courier| {
            has_more = replica.end_turn(now(), &mut journal, courier);
            let replies = &courier.replies.headers;
            assert!((1..100).contains(&replies.len()), "{} replies in a turn", replies.len());
            answered.extend(replies.iter().map(|reply| (reply.token.sequence, reply.number)));
        });
    }
    assert_eq!(answered, (0..600).map(|sequence| (sequence, 5_000)).collect::<Vec<_>>());
}

#[test]
fn a_follower_leaves_reads_to_the_next_turn_once_it_has_looked_at_much() {
    use crate::strings::{PartQuestion, Sought};
    let (mut replica, mut journal, mut read) = (member(), journal_in_memory(), Vec::new());
    let operation = Operation::Overwrite { offset: 32 << 10, value: b"x" };
    let write = Command { key: b"key", operation };
    replica.store.apply(Version(1), &write, crate::store::Answer::Unwanted);
    let question = PartQuestion { sought: Sought::Count, range: [0, -1], is_in_bits: false };
    let operation = Operation::Examine { question: &question.encode(), peek: true };
    Command { key: b"key", operation }.encode(&mut read);
    let (origin, deadline) = (Origin::Local(Token::default()), Nanos(9));
    let parcel = Parcel { origin, ordered: false, is_read: true, command: &read, deadline };
    (0..2_000).for_each(|_| assert_eq!(replica.submit_as_follower(&parcel), Ok(())));
    let asked = replica.follower_reads.ask().expect("a question");
    let point = ReadPoint { index: replica.applied.0, term: Term(1), running: Millis(0) };
    replica.follower_reads.confirm(asked, point);
    for expected in [(true, 1_024), (false, 976)] {
        with_courier(|courier| {
            let has_more = replica.end_turn(now(), &mut journal, courier);
            assert_eq!((has_more, courier.replies.headers.len()), expected);
        });
    }
}

/// A follower that was calm has seen no tick for long when it is handed the lead.
#[test]
fn a_claim_before_the_first_tick_in_office_is_not_blamed_for_what_writes_have_waited_before() {
    const MILLI: u64 = 1_000_000;
    let mut replica = leader();
    replica.claims = super::Claims::new(Nanos(2_000 * MILLI), Nanos(50 * MILLI));
    let operation = Operation::Transaction { commands: &without_effect() };
    let (origin, deadline) = (Origin::Local(Token::default()), Nanos(2_000 * MILLI));
    for key in [CLAIM, b"key"] {
        let entry = EntryBuilder::with_long(&Command { key, operation });
        assert_eq!(replica.submit_long(entry, origin, false, deadline), Ok(()));
        replica.propose_gathered(now());
    }
    for (now_ms, is_held) in [(500, true), (550, true), (600, true), (650, false)] {
        replica.claims.tick(Nanos(now_ms * MILLI), replica.gathered.front());
        assert_eq!(replica.claims.is_held(), is_held, "at {now_ms} ms");
    }
}

/// The next claim would be blamed for all the time since this one.
#[test]
fn a_replica_is_not_calm_until_a_tick_has_seen_that_claims_have_ended() {
    let mut replica = leader();
    let operation = Operation::Transaction { commands: &without_effect() };
    let entry = EntryBuilder::with_long(&Command { key: CLAIM, operation });
    let origin = Origin::Local(Token::default());
    assert_eq!(replica.submit_long(entry, origin, false, Nanos(u64::MAX)), Ok(()));
    replica.claims.tick(Nanos(1), None);
    replica.claims.clear();
    assert!(!replica.claims.is_idle());
    replica.claims.tick(Nanos(2), None);
    assert!(replica.claims.is_idle());
}

/// Only a tick ends the rest, and as a leader it would heed no claim until then.
#[test]
fn a_follower_that_rests_from_claims_is_not_calm() {
    let mut replica = leader();
    let operation = Operation::Transaction { commands: &without_effect() };
    let (origin, deadline) = (Origin::Local(Token::default()), Nanos(2));
    for key in [CLAIM, b"key"] {
        let entry = EntryBuilder::with_long(&Command { key, operation });
        assert_eq!(replica.submit_long(entry, origin, false, deadline), Ok(()));
        replica.propose_gathered(now());
    }
    replica.claims.tick(Nanos(1), replica.gathered.front());

    let (mut follower, mut journal) = (member(), journal_in_memory());
    let heartbeat =
        Message { entries: Vec::new(), commit: 1, ..message(MessageType::MsgHeartbeat, 1) };
    let mut is_calm_behind_ticks = |follower: &mut Replica, monotonic| {
        for _ in 0..50 {
            with_courier(|courier| {
                courier.work.begin_turn(&mut Vec::new());
                follower.tick(Now { monotonic, ..now() }, &[], courier);
                follower.tick_arrears(super::ArrearsLimit::default());
                assert!(hear(follower, heartbeat.clone()));
                follower.end_turn(now(), &mut journal, courier);
            });
        }
        follower.may_be_calm(10)
    };
    follower.claims = replica.claims;
    assert!(!is_calm_behind_ticks(&mut follower, Nanos(2)));
    assert!(is_calm_behind_ticks(&mut follower, Nanos(1_000_000_000)));
}

#[test]
fn no_checkpoint_begins_while_more_is_not_applied_than_a_frame_of_the_log_holds() {
    let mut replica = member();
    for index in 2..=5 {
        let has_begun = replica.begin_checkpoint().is_some();
        assert_eq!(has_begun, index < 5, "in front of entry {index}");
        replica.abandon_snapshot(SnapshotUse::Checkpoint);
        // Nobody looks at these pages, so that they take no memory.
        let data = vec![0; 900 << 20];
        replica.log.append(&mut [Entry { index, term: 1, data, ..Entry::default() }]);
    }
}

#[test]
fn a_recovery_does_not_wait_for_a_replica_that_has_stopped() {
    let mut replica = leader();
    assert!(!replica.is_settled());
    replica.stopped = Some("an entry cannot be read".into());
    assert!(replica.is_settled());
}

#[test]
fn a_paced_leader_that_cannot_propose_a_stamp_asks_for_no_turn() {
    let (mut replica, mut journal) = (leader(), journal_in_memory());
    with_courier(|courier| {
        replica.end_turn(now(), &mut journal, courier);
        (replica.pacing.rationed_bytes, replica.stamp_wanted) = (0, true);
        assert!(!replica.end_turn(now(), &mut journal, courier));
        assert!(replica.is_paced() && replica.has_to_propose());
    });
}

#[test]
fn a_log_that_is_nearly_used_up_takes_reads_and_no_writes() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let mut replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
    with_courier(|courier| {
        replica.tick(now(), &[], courier);
        replica.raw.raft.raft_log.committed = WRITABLE_INDEX_MAX;
        replica.tick(now(), &[], courier);
    });
    let origin = super::Origin::Local(crate::reply::Token::default());
    for (is_read, outcome) in [(false, Err(super::Status::Overloaded)), (true, Ok(()))] {
        let (command, deadline) = (b"any", Nanos(9));
        let parcel = super::Parcel { origin, ordered: false, is_read, command, deadline };
        assert_eq!(replica.submit(&parcel), outcome);
    }
}

#[test]
fn a_log_says_so_whenever_its_room_has_halved_and_when_none_is_left() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let mut replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
    let half = 1 << 39;
    with_courier(|courier| {
        replica.tick(now(), &[], courier);
        for left in [half, half - 1, half - 2, half / 2, half / 2 - 1, 1, 0, 0] {
            replica.raw.raft.raft_log.committed = WRITABLE_INDEX_MAX - left;
            replica.tick(now(), &[], courier);
        }
        let told = courier.events.iter().filter_map(|event| match event {
            crate::contract::Event::RunsOutOfIndexes(_, left) => Some(*left),
            _ => None,
        });
        assert_eq!(told.collect::<Vec<_>>(), [half - 1, half / 2 - 1, 1, 0]);
    });
}

#[test]
fn a_leader_tells_of_a_wall_clock_that_is_far_from_its_shard_and_again_where_that_doubles() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let at = |ahead_s: i64| Now { wall: Millis((1_000_000 + 1_000 * ahead_s) as u64), ..now() };
    let mut replica = Replica::found(&config(), at(0), ShardId(0), id(1), formation);
    let mut journal = Journal::new(&config(), &Recovered::default());
    with_courier(|courier| {
        replica.tick(at(0), &[], courier);
        replica.end_turn(at(0), &mut journal, courier);
        let mut pass_timeout = |replica: &mut Replica, now| {
            (0..config().election_ticks).for_each(|_| replica.tick(now, &[], courier));
        };
        // Its time begins anew with the first write.
        pass_timeout(&mut replica, at(100));
        replica.store.begin_entry(crate::store::Opening::at(at(0).wall));
        for ahead_s in [7, 8, 7, 8, 15, 16, 0, -9, -9] {
            pass_timeout(&mut replica, at(ahead_s));
        }
        let told = courier.events.iter().filter_map(|event| match event {
            crate::contract::Event::ClocksDiffer { wall_ahead_ms, .. } => Some(*wall_ahead_ms),
            _ => None,
        });
        assert_eq!(told.collect::<Vec<_>>(), [8_000, 16_000, -9_000]);
    });
}

#[test]
fn a_leader_that_was_down_for_long_does_not_take_that_for_a_wrong_clock() {
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let (stamp, later) = (Millis(1_000_000), Now { wall: Millis(2_000_000), ..now() });
    let mut replica = Replica::found(&config(), later, ShardId(0), id(1), formation);
    replica.store.begin_entry(crate::store::Opening::at(stamp));
    replica.clock = crate::store::ShardClock::after_gap(stamp, later);
    let mut journal = Journal::new(&config(), &Recovered::default());
    with_courier(|courier| {
        for _ in 0..2 {
            replica.tick(later, &[], courier);
            replica.end_turn(later, &mut journal, courier);
        }
        let is_warning = |event: &_| matches!(event, crate::contract::Event::ClocksDiffer { .. });
        assert!(replica.leads() && !courier.events.iter().any(is_warning), "{:?}", courier.events);
    });
}

#[test]
fn nothing_is_kept_of_entries_that_raft_does_not_look_at() {
    for msg_type in [
        MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgTimeoutNow,
    ] {
        let mut replica = member();
        hear(&mut replica, Message { reject: true, ..message(msg_type, 2) });
        assert_eq!(replica.log().aside_bytes(), 0, "{msg_type:?}");
    }
    let mut replica = member();
    replica.raw.raft.become_follower(3, 0);
    hear(&mut replica, message(MessageType::MsgAppend, 2));
    assert_eq!(replica.log().aside_bytes(), 0, "of a leader that was");
    hear(&mut replica, message(MessageType::MsgAppend, 3));
    assert_eq!(replica.log().aside_bytes(), 100, "of the leader");
}

#[test]
fn a_transfer_that_was_given_up_neither_reads_nor_ends_the_snapshot_for_the_log() {
    let mut replica = member();
    assert!(replica.begin_transfer().is_some());
    replica.install(&mut Journal::new(&config(), &Recovered::default()));
    let mut bytes = Vec::new();
    let progress = replica.snapshot_chunk(SnapshotUse::Transfer, &mut bytes, 10);
    assert_eq!((progress, bytes.len()), (SnapshotProgress::Abandoned, 0));
    replica.abandon_snapshot(SnapshotUse::Transfer);
    let progress = replica.snapshot_chunk(SnapshotUse::Installation, &mut bytes, 1 << 20);
    assert_eq!(progress, SnapshotProgress::Done);
}

#[test]
fn a_replica_with_a_full_backlog_answers_although_other_shards_have_used_up_the_turn() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let mut append = Message { commit: 2, ..message(MessageType::MsgAppend, 1) };
    append.entries[0].data = vec![7; 1 << 20];
    for message in [append, message(MessageType::MsgHeartbeat, 1)] {
        assert!(hear(&mut replica, message) && !replica.raw.raft.msgs.is_empty());
        with_courier(|courier| _ = replica.end_turn(now(), &mut journal, courier));
        assert!(replica.backlog.is_full() && replica.raw.raft.msgs.is_empty());
    }
}

#[test]
fn what_is_committed_behind_a_full_backlog_does_not_wait_for_another_message() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let mut append = Message { commit: 3, ..message(MessageType::MsgAppend, 1) };
    let (value, condition, expiry) = (&vec![7; 1 << 20], SetCondition::Always, Expiry::Never);
    let operation = Operation::Set { value, flags: 0, condition, expiry, return_old: false };
    let (mut command, mut builder) = (Vec::new(), EntryBuilder::new());
    Command { key: b"key", operation }.encode(&mut command);
    builder.push(&command);
    let data = builder.finish(Opening::default()).to_vec();
    let entry = |index| Entry { index, term: 1, data: data.clone(), ..Entry::default() };
    append.entries = vec![entry(2), entry(3)];
    assert!(hear(&mut replica, append));
    with_courier(|courier| _ = replica.end_turn(now(), &mut journal, courier));
    with_courier(|courier| {
        courier.work.begin_turn(&mut Vec::new());
        replica.end_turn(now(), &mut journal, courier);
    });
    assert_eq!((replica.applied.0.0, &replica.stopped), (3, &None));
}

#[test]
fn no_change_of_members_from_before_a_snapshot_is_applied_behind_it() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let mut change = ConfChange { node_id: id(3).0, ..ConfChange::default() };
    change.set_change_type(ConfChangeType::AddLearnerNode);
    let mut append = Message { commit: 3, ..message(MessageType::MsgAppend, 1) };
    append.entries[0].set_entry_type(EntryType::EntryConfChange);
    append.entries[0].data = prost_011::Message::encode_to_vec(&change);
    append.entries.push(Entry { index: 3, term: 1, data: vec![7; 1 << 20], ..Entry::default() });
    assert!(hear(&mut replica, append));
    // Other shards have used up the turn.
    with_courier(|courier| _ = replica.end_turn(now(), &mut journal, courier));
    assert!(replica.backlog.is_full());
    let voters = [1, 2, 3].map(|node| id(node).0);
    let mut snapshot = message(MessageType::MsgSnapshot, 1);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term, metadata.mut_conf_state().voters) = (10, 1, voters.to_vec());
    let formation = replica.formation().expect("a member").clone();
    let store = Store::new(StoreSettings::of(&config()));
    assert!(replica.receive_snapshot(
        NodeId(2),
        snapshot,
        &mut Some(Arrived { raft: vec![], formation, store })
    ));
    with_courier(|courier| {
        courier.work.begin_turn(&mut Vec::new());
        replica.end_turn(now(), &mut journal, courier);
    });
    assert_eq!(replica.applied.0.0, 10);
    assert!(replica.raw.raft.prs().conf().voters().contains(id(3).0));
}

#[test]
fn a_change_of_members_of_no_known_kind_stops_the_replica_and_not_the_node() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let change = ConfChange { node_id: id(3).0, change_type: 7, ..ConfChange::default() };
    let mut append = Message { commit: 2, ..message(MessageType::MsgAppend, 1) };
    append.entries[0].set_entry_type(EntryType::EntryConfChange);
    append.entries[0].data = prost_011::Message::encode_to_vec(&change);
    assert!(hear(&mut replica, append));
    with_courier(|courier| {
        courier.work.begin_turn(&mut Vec::new());
        replica.end_turn(now(), &mut journal, courier);
    });
    assert!(replica.has_stopped());
}

#[test]
fn who_waits_for_an_entry_that_cannot_be_read_is_told_that_the_replica_has_stopped() {
    let config = CoreConfig { durability: Durability::Memory, ..config() };
    let formation = Formation { epoch: 1, members: vec![id(1)] };
    let mut replica = Replica::found(&config, now(), ShardId(0), id(1), formation);
    let mut journal = journal_in_memory();
    let (mut command, operation) = (Vec::new(), Operation::Overwrite { offset: 0, value: b"v" });
    Command { key: b"k", operation }.encode(&mut command);
    with_courier(|courier| {
        courier.work.begin_turn(&mut Vec::new());
        replica.tick(now(), &[], courier);
        replica.end_turn(now(), &mut journal, courier);
        let (origin, deadline) = (Origin::Local(Token::default()), Nanos(u64::MAX - 1));
        let parcel = Parcel { origin, ordered: false, is_read: false, command: &command, deadline };
        assert_eq!(replica.submit(&parcel), Ok(()));
        replica.propose_gathered(now());
        let proposed = replica.raw.raft.raft_log.unstable.entries.last_mut().expect("an entry");
        proposed.data.pop();
        (0..3).for_each(|_| _ = replica.end_turn(now(), &mut journal, courier));
        let answers: Vec<_> = courier.replies.headers.iter().map(|reply| reply.status).collect();
        assert!(replica.has_stopped());
        assert_eq!(answers, [Status::ReplicaStopped]);
    });
}

#[test]
fn who_waits_for_gathered_commands_that_cannot_be_read_is_answered() {
    let [write, read] = [
        Operation::Overwrite { offset: 0, value: b"v" },
        Operation::GetStart { halvings: 0, peek: false },
    ]
    .map(|operation| {
        let mut command = Vec::new();
        Command { key: b"k", operation }.encode(&mut command);
        command
    });
    for is_overdue in [false, true] {
        let mut replica = leader();
        let (origin, deadline) = (Origin::Local(Token::default()), Nanos(9));
        let parcel = Parcel { origin, ordered: true, is_read: false, command: &write, deadline };
        replica.gather(&parcel);
        let gathered = replica.gathered.back_mut().expect("an entry");
        gathered.take_along(&Parcel { is_read: true, command: &read, ..parcel });
        gathered.builder.damage();
        with_courier(|courier| {
            match is_overdue {
                true => replica.expire_gathered(deadline, courier),
                false => replica.give_back(courier),
            }
            let answers: Vec<_> = courier.replies.headers.iter().map(|it| it.status).collect();
            let expected: (&[Status], usize) = match is_overdue {
                true => (&[Status::ReadTimeout, Status::NoLeader], 0),
                false => (&[Status::NoLeader], 1),
            };
            assert_eq!((&answers[..], courier.returned.len()), expected);
        });
    }
}

#[test]
fn a_term_stays_unheard_when_its_election_times_out_before_it_is_durable() {
    let formation = Formation { epoch: 1, members: vec![id(1), id(2), id(3)] };
    let mut replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
    replica.raw.raft.become_pre_candidate();
    assert!(!replica.has_unheard_term());
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_pre_candidate();
    assert!(replica.has_unheard_term());
}

#[test]
fn elections_in_vain_take_longer_and_longer_and_pre_votes_do_not() {
    let mut replica = member();
    let mut term_in_vain = || {
        replica.raw.raft.become_candidate();
        let as_candidate = replica.election_timeout_ticks(false);
        replica.raw.raft.become_pre_candidate();
        as_candidate / replica.election_timeout_ticks(false)
    };
    assert_eq!([(); 5].map(|()| term_in_vain()), [1, 1, 2, 4, 4]);
}

#[test]
fn an_entry_of_a_type_that_no_leader_makes_is_refused() {
    for entry_type in [EntryType::EntryConfChangeV2 as i32, 7] {
        let mut append = message(MessageType::MsgAppend, 1);
        append.entries[0].entry_type = entry_type;
        assert!(!hear(&mut member(), append));
    }
}

/// What node 2 says without any entry.
fn bare(msg_type: MessageType, term: u64) -> Message {
    Message { entries: Vec::new(), ..message(msg_type, term) }
}

#[test]
fn a_heartbeat_cannot_commit_what_an_append_of_the_same_turn_has_cut_off() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let mut append = message(MessageType::MsgAppend, 1);
    append.entries.push(Entry { index: 3, term: 1, ..Entry::default() });
    assert!(hear(&mut replica, append));
    with_courier(|courier| _ = replica.end_turn(now(), &mut journal, courier));
    let mut replacing = message(MessageType::MsgAppend, 2);
    replacing.entries[0].term = 2;
    assert!(hear(&mut replica, replacing));
    assert!(!hear(&mut replica, Message { commit: 3, ..bare(MessageType::MsgHeartbeat, 2) }));
}

#[test]
fn a_vote_that_was_not_asked_for_elects_nobody() {
    let mut replica = member();
    assert!(hear(&mut replica, message(MessageType::MsgAppend, 1)));
    assert!(hear(&mut replica, bare(MessageType::MsgTimeoutNow, 1)));
    assert_eq!(replica.raw.raft.state, StateRole::Candidate);
    assert!(!hear(&mut replica, bare(MessageType::MsgRequestVoteResponse, 2)));
}

#[test]
fn a_snapshot_that_no_honest_leader_sends_is_refused() {
    let changes: [fn(&mut raft::eraftpb::SnapshotMetadata); 9] = [
        |metadata| metadata.term = 0,
        |metadata| metadata.term = 3,
        |metadata| (metadata.index, metadata.term) = (1, 2),
        |metadata| metadata.mut_conf_state().voters.clear(),
        |metadata| metadata.mut_conf_state().voters.push(0),
        |metadata| metadata.mut_conf_state().voters.push(id(1).0),
        |metadata| metadata.mut_conf_state().voters_outgoing.push(id(1).0),
        |metadata| metadata.mut_conf_state().learners_next.push(id(3).0),
        |metadata| metadata.mut_conf_state().auto_leave = true,
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let (mut replica, mut snapshot) = (member(), message(MessageType::MsgSnapshot, 2));
        let metadata = snapshot.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (10, 1);
        metadata.mut_conf_state().voters.push(id(2).0);
        metadata.mut_conf_state().learners.push(id(1).0);
        let honest = snapshot.clone();
        change(snapshot.mut_snapshot().mut_metadata());
        assert!(!replica.receive_snapshot(NodeId(2), snapshot, &mut None), "change {number}");
        assert!(replica.receive_snapshot(NodeId(2), honest, &mut None));
    }
}

/// A follower of node 2 whose log is written when a test says so.
struct Follower {
    replica: Replica,
    journal: Journal,
}

impl Follower {
    fn new() -> Self {
        let formation = Formation { epoch: 1, members: vec![id(1), id(2), id(3)] };
        let replica = Replica::found(&config(), now(), ShardId(0), id(1), formation);
        Follower { replica, journal: Journal::new(&config(), &Recovered::default()) }
    }

    /// Is sent an entry and a round of reads in one turn. Says whether it has answered that.
    fn answers_round(&mut self, term: u64) -> bool {
        let last = self.replica.log().last();
        let log_term = self.replica.log().term_at(last).expect("its last").0;
        let entries = vec![Entry { index: last.0 + 1, term, ..Entry::default() }];
        let append = message(MessageType::MsgAppend, term);
        assert!(hear(&mut self.replica, Message { index: last.0, log_term, entries, ..append }));
        let context = last.0.to_le_bytes().to_vec();
        let round = message(MessageType::MsgHeartbeat, term);
        let round = Message { context: context.clone(), entries: vec![], ..round };
        assert!(hear(&mut self.replica, round));
        self.end_turn();
        !self.replica.held_messages.iter().any(|held| held.context == context)
    }

    fn end_turn(&mut self) {
        with_courier(|courier| _ = self.replica.end_turn(now(), &mut self.journal, courier));
    }

    fn persist(&mut self) {
        while let Some(Waiting::Ready(written)) = self.journal.next_ripe() {
            with_courier(|courier| self.replica.persisted(written, courier));
        }
    }
}

#[test]
fn a_round_is_answered_ahead_of_the_log_once_its_term_is_durable() {
    let mut follower = Follower::new();
    assert!(!follower.answers_round(2));
    follower.persist();
    assert!(follower.answers_round(2));
    assert!(!follower.answers_round(3));
}

#[test]
fn a_round_is_not_answered_ahead_of_a_snapshot() {
    let mut follower = Follower::new();
    let mut snapshot = message(MessageType::MsgSnapshot, 1);
    let metadata = snapshot.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (10, 1);
    metadata.mut_conf_state().voters = [1, 2, 3].map(|node| id(node).0).to_vec();
    let formation = follower.replica.formation().expect("a member").clone();
    let store = Store::new(StoreSettings::of(&config()));
    let mut arrived = Some(Arrived { raft: vec![], formation, store });
    assert!(follower.replica.receive_snapshot(NodeId(2), snapshot, &mut arrived));
    follower.end_turn();
    let progress = follower.replica.snapshot_chunk(SnapshotUse::Installation, &mut vec![], 1 << 20);
    assert_eq!(progress, SnapshotProgress::Done);
    assert!(!follower.answers_round(1));
    follower.persist();
    assert!(follower.answers_round(1));
}

#[test]
fn a_round_is_not_answered_ahead_of_a_disk_that_has_stalled() {
    let mut follower = Follower::new();
    assert!(follower.answers_round(1));
    assert!(follower.journal.next_write(vec![], Nanos(0)).is_some());
    (0..10).for_each(|_| follower.journal.tick(0, config().segment_bytes));
    assert!(!follower.answers_round(1));
}

/// raft-rs takes each answer for a place in the window.
#[test]
fn rounds_do_not_let_a_leader_send_ever_more_to_a_disk_that_falls_behind() {
    let mut follower = Follower::new();
    let answered = (0..1_000).filter(|_| follower.answers_round(1)).count();
    assert_eq!(answered, 2 * super::INFLIGHT_MESSAGES_MAX);
}

/// A leader whose second snapshot for node 2 has been under way for a tick.
fn rationing_leader() -> Replica {
    let mut replica = leader();
    replica.note_snapshot_sent(id(2));
    replica.raw.raft.mut_prs().get_mut(id(2).0).expect("a member").matched = 1;
    replica.applied.0.0 = 2;
    replica.note_snapshot_sent(id(2));
    replica.tick_trips();
    replica
}

#[test]
fn rationing_pauses_when_a_snapshot_for_which_writes_have_waited_is_lost() {
    let mut replica = rationing_leader();
    assert!(replica.unpaced_bytes() < 16 << 20);
    replica.report_snapshot(id(2), false);
    replica.note_snapshot_sent(id(2));
    replica.tick_trips();
    assert_eq!(replica.unpaced_bytes(), usize::MAX);
}

#[test]
fn a_ration_ends_with_its_snapshot_although_the_log_is_too_short_to_be_cut() {
    let mut replica = rationing_leader();
    replica.pacing.rationed_bytes = 0;
    replica.report_snapshot(id(2), false);
    with_courier(|courier| replica.tick(now(), &[], courier));
    assert!(!replica.is_paced());
}

#[test]
fn a_leader_borrows_no_more_than_its_store_holds_during_a_snapshot_or_behind_it() {
    let mut replica = rationing_leader();
    let mut spare = super::SpareLogBytes::of(1 << 30, 0);
    let store_bytes = replica.store.bytes() as usize;
    assert_eq!(replica.share_log_bytes(&mut spare), store_bytes);
    replica.report_snapshot(id(2), false);
    assert_eq!(replica.share_log_bytes(&mut spare), store_bytes);
}

#[test]
fn a_leader_that_has_stopped_gives_its_loan_back() {
    let mut replica = rationing_leader();
    with_courier(|courier| replica.stop("for a test".to_owned(), courier));
    let mut spare = super::SpareLogBytes::of(1 << 30, 0);
    assert!(replica.trips.is_empty() && replica.share_log_bytes(&mut spare) == 0);
}

#[test]
fn a_new_office_begins_without_the_pause_of_the_last() {
    let mut replica = member();
    replica.pacing.pause();
    replica.raw.raft.become_candidate();
    replica.raw.raft.become_leader();
    with_courier(|courier| replica.note_office(courier));
    assert!(!replica.pacing.is_paused());
}

#[test]
fn short_entries_behind_a_second_snapshot_are_rationed_by_their_number() {
    let replica = rationing_leader();
    let is_rationed = |index: &u64| {
        replica.log.append(&mut [Entry { index: *index, term: 2, ..Entry::default() }]);
        replica.rationed_bytes() <= replica.log.bytes()
    };
    let entries = (2..250_000).find(is_rationed).expect("the ration ends");
    assert!(replica.log.bytes() < 10 << 20, "{entries} entries are rationed by their bytes");
}

#[test]
fn nobody_changes_what_a_leader_has_proposed() {
    let mut replica = leader();
    assert_eq!(replica.raw.raft.state, StateRole::Leader);
    let term = replica.raw.raft.term;
    hear(&mut replica, message(MessageType::MsgAppend, term));
    assert_eq!(replica.log().aside_bytes(), 0);
}

#[test]
fn entries_that_raft_joins_to_a_later_position_are_sent_with_their_own() {
    let replica = leader();
    let entry = |index| Entry { index, term: 2, ..Entry::default() };
    let msg_type = MessageType::MsgAppend as i32;
    let message =
        |index, entries| Message { msg_type, index, log_term: 9, entries, ..Message::default() };
    for (mut sent, expected) in [
        (message(5, vec![]), Some((5, 9))),
        (message(1, vec![entry(2)]), Some((1, 9))),
        (message(5, vec![entry(2), entry(3)]), Some((1, 1))),
        (message(5, vec![entry(3)]), Some((2, 2))),
        (message(5, vec![entry(1)]), None),
    ] {
        let is_sent = replica.set_position(&mut sent);
        assert_eq!(is_sent.then_some((sent.index, sent.log_term)), expected);
    }
}

#[test]
fn entries_that_were_acknowledged_while_their_message_waited_are_left_out() {
    let mut replica = leader();
    for (matched, expected) in [(2, (2, 9, 3)), (4, (4, 14, 1)), (7, (5, 15, 0))] {
        replica.raw.raft.mut_prs().get_mut(id(2).0).expect("a member").matched = matched;
        let entries = (3..=5).map(|index| Entry { index, term: 10 + index, ..Entry::default() });
        let mut sent = Message { to: id(2).0, index: 2, log_term: 9, ..Message::default() };
        sent.entries = entries.collect();
        replica.leave_out_acknowledged(&mut sent);
        assert_eq!((sent.index, sent.log_term, sent.entries.len()), expected);
    }
}

#[test]
fn who_sends_a_stub_is_not_heard() {
    let mut replica = member();
    let mut stub = message(MessageType::MsgAppend, 3);
    stub.entries[0].data = vec![0];
    assert!(!hear(&mut replica, stub));
    assert_eq!(replica.raw.raft.term, 1, "it was not stepped");
    assert!(hear(&mut replica, message(MessageType::MsgAppend, 3)));
}

#[test]
fn a_read_waits_for_its_own_write_when_that_of_another_client_has_expired() {
    let mut replica = leader();
    let request = |operation| {
        let mut bytes = Vec::new();
        Command { key: b"k", operation }.encode(&mut bytes);
        bytes
    };
    let write = request(Operation::Delete { version: Version(0), return_old: false });
    let read = request(Operation::Get { peek: false });
    let submit = |replica: &mut Replica, connection, command: &[u8], deadline| {
        let origin = Origin::Local(Token { connection, ..Token::default() });
        let is_read = command == read;
        let deadline = Nanos(deadline);
        let parcel = Parcel { origin, ordered: is_read, is_read, command, deadline };
        assert_eq!(replica.submit(&parcel), Ok(()));
    };
    submit(&mut replica, 1, &write, 1_000);
    replica.propose_gathered(now());
    submit(&mut replica, 2, &write, 5);
    submit(&mut replica, 1, &read, 1_000);
    with_courier(|courier| replica.expire_gathered(Nanos(10), courier));
    replica.reads.confirm_all(replica.applied.0);
    let written = replica.proposed.back().expect("its write").index;
    assert!(replica.reads.next_runnable(replica.applied.0).is_none(), "not applied yet");
    assert!(replica.reads.next_runnable(written).is_some());
}

#[test]
fn there_is_room_for_the_release_of_a_claim_however_much_waits_for_it() {
    let operation = Operation::Transaction { commands: &without_effect() };
    let (origin, deadline) = (Origin::Local(Token::default()), Nanos(u64::MAX));
    for is_long in [false, true] {
        let submit = |replica: &mut Replica, key| {
            let entry = EntryBuilder::with_long(&Command { key, operation });
            if is_long {
                return replica.submit_long(entry, origin, false, deadline);
            }
            let command = entry.encoded();
            replica.submit(&Parcel { origin, ordered: false, is_read: false, command, deadline })
        };
        let mut replica = leader();
        assert_eq!(submit(&mut replica, CLAIM), Ok(()));
        replica.propose_gathered(now());
        replica.gathered_bytes = GATHERED_BYTES_MAX;
        let outcomes = [CLAIM, RELEASE, RELEASE].map(|key| submit(&mut replica, key));
        assert_eq!(outcomes, [Err(Status::Overloaded), Ok(()), Err(Status::Overloaded)]);
    }
}

#[test]
fn an_append_that_names_term_zero_for_something_behind_the_log_is_refused() {
    let mut append = Message { index: 5, log_term: 0, ..message(MessageType::MsgAppend, 1) };
    append.entries[0].index = 6;
    assert!(!hear(&mut member(), append));
    let mut append = Message { commit: 2, ..message(MessageType::MsgAppend, 1) };
    append.entries[0].term = 0;
    assert!(!hear(&mut member(), append));
}

#[test]
fn what_is_gathered_behind_an_overdue_write_is_not_copied() {
    let mut replica = leader();
    let operation = Operation::Transaction { commands: &without_effect() };
    for deadline in [Nanos(5), Nanos(1_000)] {
        let entry = EntryBuilder::with_long(&Command { key: b"key", operation });
        let origin = Origin::Local(Token::default());
        assert_eq!(replica.submit_long(entry, origin, false, deadline), Ok(()));
    }
    let last = |replica: &Replica| {
        let builder = &replica.gathered.back().expect("one is in time").builder;
        (builder.encoded().as_ptr(), builder.bytes_len())
    };
    let before = last(&replica);
    with_courier(|courier| {
        replica.expire_gathered(Nanos(10), courier);
        assert_eq!(courier.replies.headers.len(), 1);
    });
    assert_eq!((last(&replica), replica.gathered_bytes), (before, before.1));
}

#[test]
fn who_has_forgotten_something_answers_no_candidate_that_it_had_kept_waiting() {
    let mut replica = member();
    replica.muted_ticks = 1;
    let request = Message { entries: Vec::new(), ..message(MessageType::MsgRequestVote, 2) };
    assert!(hear(&mut replica, request));
    let finding = Finding::Forgotten { last: Index(1), acknowledged: Index(2) };
    with_courier(|courier| {
        replica.quarantine(Nanos(1), finding, courier);
        replica.tick(now(), &[], courier);
    });
    assert_eq!((replica.term(), replica.raw.raft.msgs.len()), (Term(1), 0));
}

/// Or no recovery would be let through, for the sake of a leader that has stepped down.
#[test]
fn who_has_forgotten_something_names_no_leader() {
    let mut replica = member();
    assert!(hear(&mut replica, message(MessageType::MsgAppend, 1)));
    assert_eq!(replica.view().leader, Some(NodeId(2)));
    let finding = Finding::Forgotten { last: Index(2), acknowledged: Index(3) };
    with_courier(|courier| _ = replica.quarantine(Nanos(1), finding, courier));
    assert_eq!(replica.view().leader, None);
}

#[test]
fn a_replica_that_cannot_be_salvaged_stays_as_it_was() {
    let (mut replica, mut journal) = (member(), journal_in_memory());
    let operation = Operation::Increment { delta: 1 };
    let mut builder = EntryBuilder::with_long(&Command { key: b"key", operation });
    let mut append = message(MessageType::MsgAppend, 1);
    append.entries = [(2, builder.finish(Opening::at(Millis(1))).to_vec()), (3, vec![7; 100])]
        .map(|(index, data)| Entry { index, term: 1, data, ..Entry::default() })
        .into();
    assert!(hear(&mut replica, append));
    with_courier(|courier| {
        replica.end_turn(now(), &mut journal, courier);
        assert!(replica.salvage(StoreSettings::of(&config()), courier).is_err());
    });
    assert_eq!(replica.store.stamp(), Millis(0));
}
