//! Two replicas live through the same. One takes the short way where it can, the other never, and
//! no difference may show. Messages are the usual ones, or off in one respect.

use bytes::Bytes;
use raft::eraftpb::{ConfChange, Entry, EntryType, Message, MessageType};

use super::super::tests::{id, now, with_courier};
use super::{ACKNOWLEDGEMENT, APPEND, Replica};
use crate::command::{Command, Operation};
use crate::contract::{CoreConfig, Durability, Finding};
use crate::engine::journal::{Journal, Waiting};
use crate::engine::raft_messages::{Plain, decode_raft, encode_raft};
use crate::engine::transfers::Arrived;
use crate::engine::{Origin, Parcel, SplitMix};
use crate::entry::EntryBuilder;
use crate::ids::{Formation, Index, Nanos, NodeId, ReplicaId, ShardId, Version};
use crate::reply::Token;
use crate::store::{Opening, Store, StoreSettings};
use crate::wal::Recovered;
use crate::wal::tests::config;

const STUB_BYTES_MIN: usize = 100;

struct Member {
    replica: Replica,
    journal: Journal,
}

impl Member {
    fn new(durability: Durability, leads: bool) -> Self {
        let config = CoreConfig { durability, stub_bytes_min: STUB_BYTES_MIN, ..config() };
        let formation = Formation { epoch: 1, members: vec![id(1), id(2), id(3)] };
        let mut replica = Replica::found(&config, now(), ShardId(0), id(1), formation);
        if leads {
            replica.raw.raft.become_candidate();
            replica.raw.raft.become_leader();
        }
        Member { replica, journal: Journal::new(&config, &Recovered::default()) }
    }

    /// All that one of the two ways could change.
    fn state(&self) -> String {
        let (replica, raft) = (&self.replica, &self.replica.raw.raft);
        let mut members: Vec<_> = raft.prs().iter().collect();
        members.sort_by_key(|(id, _)| **id);
        let office = (raft.hard_state(), raft.soft_state(), raft.election_elapsed);
        let (log, unstable) = (&raft.raft_log, &raft.raft_log.unstable);
        let entries = (unstable.offset, &unstable.entries, unstable.entries_size, log.persisted);
        let own = (replica.lacked_from, &replica.silent_ticks, &replica.long_messages);
        let own = (own, &replica.arrears);
        format!("{:?}", (office, members, entries, &raft.msgs, own, replica.log.aside_bytes()))
    }

    /// Something other than an append or its answer happens; which, `lot` says.
    fn live(&mut self, lot: u64) {
        let Member { replica, journal } = self;
        with_courier(|courier| match lot % 100 {
            0..40 => {
                courier.work.begin_turn(&mut Vec::new());
                replica.end_turn(now(), journal, courier);
            }
            40..55 => {
                while let Some(Waiting::Ready(written)) = journal.next_ripe() {
                    replica.persisted(written, courier);
                }
            }
            55 if replica.leads() => {
                let (last, term) = (replica.log.last().0, replica.raw.raft.term);
                let entries = vec![entry(last, term, 5 * STUB_BYTES_MIN)];
                let head = Message { to: id(2).0, term, index: last - 1, ..Message::default() };
                replica.lane(&mut Message { msg_type: APPEND, entries, ..head });
            }
            56..85 if replica.leads() => {
                let command = write(if lot % 100 == 56 { STUB_BYTES_MIN } else { 1 });
                let (origin, deadline) = (Origin::Local(Token::default()), Nanos(u64::MAX));
                let parcel =
                    Parcel { origin, ordered: false, is_read: false, command: &command, deadline };
                assert_eq!(replica.submit(&parcel), Ok(()));
                replica.propose_gathered(now());
            }
            85..92 => replica.tick(now(), &[], courier),
            92 => replica.report_unreachable(NodeId(2)),
            93 if replica.leads() => replica.hand_over(id(3).0),
            94 if replica.leads() => {
                _ = replica.raw.propose_conf_change(Vec::new(), ConfChange::default());
            }
            95 => replica.raw.raft.become_follower(replica.raw.raft.term + 1, 0),
            96 => _ = replica.raw.request_snapshot(),
            97 if !replica.leads() => receive_snapshot(replica),
            98 => replica.stopped = Some("for a test".to_owned()),
            99 => {
                let finding = Finding::Forgotten { last: Index(1), acknowledged: Index(2) };
                replica.quarantine(Nanos(1), finding, courier);
            }
            _ => {}
        });
    }
}

fn receive_snapshot(replica: &mut Replica) {
    let (index, term) = (replica.raw.raft.raft_log.last_index() + 1, replica.raw.raft.term);
    let mut message = Message { to: id(1).0, from: id(2).0, term, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, term);
    metadata.mut_conf_state().voters = [1, 2, 3].map(|node| id(node).0).to_vec();
    let formation = replica.formation().expect("a member").clone();
    let store = Store::new(StoreSettings::of(&config()));
    let mut arrived = Some(Arrived { raft: vec![], formation, store });
    replica.receive_snapshot(NodeId(2), message, &mut arrived);
}

fn write(key_bytes: usize) -> Vec<u8> {
    let operation = Operation::Delete { version: Version(0), return_old: false };
    let mut bytes = Vec::new();
    Command { key: &vec![b'k'; key_bytes], operation }.encode(&mut bytes);
    bytes
}

fn entry(index: u64, term: u64, key_bytes: usize) -> Entry {
    let mut builder = EntryBuilder::new();
    builder.push(&write(key_bytes));
    Entry { index, term, data: builder.finish(Opening::default()).into_vec(), ..Entry::default() }
}

/// What the leader would say next to a follower, or a follower to the leader.
fn usual_message(replica: &Replica, random: &mut SplitMix) -> Message {
    let raft = &replica.raw.raft;
    let (last, term) = (raft.raft_log.last_index(), raft.term);
    let commit = (last + 2).saturating_sub(random.next() % 4);
    let head = Message { to: id(1).0, term, commit, ..Message::default() };
    if replica.leads() {
        let from = id(2 + u16::from(random.next().is_multiple_of(2))).0;
        let index = last.saturating_sub(random.next() % 3);
        let reject_hint = (random.next() % 50).saturating_sub(47);
        return Message { msg_type: ACKNOWLEDGEMENT, from, index, reject_hint, ..head };
    }
    let (log_term, reject_hint) = (raft.raft_log.last_term(), random.next() % 9);
    let (from, entries) = (id(2).0, vec![entry(last + 1, term, 1)]);
    Message { msg_type: APPEND, from, index: last, log_term, reject_hint, entries, ..head }
}

/// Changes one thing about a message or about the node that it comes from.
fn alter(message: &mut Message, from: &mut NodeId, lot: u64) {
    let (next, term) = (message.index + 1, message.term);
    match lot % 22 {
        0 => message.term += 1,
        1 => message.term -= 1,
        2 => message.to = id(3).0,
        3 => (message.from, *from) = (id(3).0, NodeId(3)),
        4 => (message.from, *from) = (id(1).0, NodeId(1)),
        5 => (message.from, *from) = (0, NodeId(0)),
        6 => message.from = ReplicaId::new(*from, 2).0,
        7 => *from = NodeId(4),
        8 => message.reject = true,
        9 => message.msg_type = APPEND + ACKNOWLEDGEMENT - message.msg_type,
        10 => message.index += 1,
        11 => message.index = message.index.saturating_sub(1),
        12 => message.log_term += 1,
        13 => message.entries = vec![entry(next, term + 1, 1)],
        14 => message.entries = vec![entry(next, term, STUB_BYTES_MIN)],
        15 => message.entries = vec![entry(next, term, 1), entry(next + 1, term, 1)],
        16 => message.entries = vec![Entry { data: vec![0], ..entry(next, term, 1) }],
        17 => {
            let entry_type = EntryType::EntryConfChange as i32;
            message.entries = vec![Entry { entry_type, data: vec![], ..entry(next, term, 1) }];
        }
        18 => (message.index, message.log_term) = (next, 0),
        19 => message.entries = vec![entry(next, 0, 1)],
        20 => message.entries = vec![Entry { entry_type: 7, ..entry(next, term, 1) }],
        _ => message.entries.clear(),
    }
    for (entry, index) in message.entries.iter_mut().zip(message.index + 1..) {
        entry.index = index;
    }
}

#[test]
fn the_short_way_leaves_a_replica_as_raft_rs_would() {
    let mut taken = [0; 2];
    for seed in 0..2_000_u64 {
        let durability = [Durability::Memory, Durability::Fsync][usize::from(seed & 2 == 0)];
        let [mut short, mut general] = [(); 2].map(|()| Member::new(durability, seed & 1 == 0));
        let mut random = SplitMix(seed);
        for step in 0..60 {
            let lot = random.next();
            if random.next().is_multiple_of(2) {
                [&mut short, &mut general].into_iter().for_each(|member| member.live(lot));
                continue;
            }
            let mut message = usual_message(&general.replica, &mut random);
            let mut from = ReplicaId(message.from).node();
            if random.next().is_multiple_of(4) {
                alter(&mut message, &mut from, lot);
            }
            let mut bytes = Vec::new();
            encode_raft(&message, &mut bytes);
            let decoded = || decode_raft(&bytes).expect("a message");
            if short.replica.receive_in_step(from, &Plain::read(&bytes).expect("a plain one")) {
                taken[usize::from(short.replica.leads())] += 1;
            } else {
                short.replica.receive(from, decoded(), Bytes::new());
            }
            general.replica.receive(from, decoded(), Bytes::new());
            assert_eq!(short.state(), general.state(), "seed {seed}, step {step}: {message:?}");
        }
    }
    assert!(taken.iter().all(|&taken| taken > 4_000), "appends and answers: {taken:?}");
}

#[test]
fn an_entry_is_not_matched_with_a_log_that_a_snapshot_is_about_to_replace() {
    let mut replica = Member::new(Durability::Memory, false).replica;
    replica.raw.raft.become_follower(2, id(2).0);
    receive_snapshot(&mut replica);
    replica.log.append(&mut [entry(2, 1, 1)]);
    let append = Message { log_term: 1, ..usual_message(&replica, &mut SplitMix(0)) };
    let mut bytes = Vec::new();
    encode_raft(&append, &mut bytes);
    assert!(!replica.receive_in_step(NodeId(2), &Plain::read(&bytes).expect("a plain one")));
}
