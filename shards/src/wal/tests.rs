//! Logs written, crashed, damaged and read again.
//!
//! A model says what each shard's log must come to after each durable frame. The crash is played
//! at every write, with any part of the write on the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use raft::eraftpb::{ConfState, Entry, HardState};

use super::*;
use crate::contract::{
    ARREARS_BYTES_MIN, CALM_TICKS_MAX, CoreConfig, DiskOperation, Durability, LEADER_DELAY_MAX,
    ReadMode, SCRUB_PASS_MIN, STUB_BYTES_MIN, WINDOW_BYTES_MIN,
};
use crate::entry::EntryBuilder;
use crate::ids::{Formation, Index, Millis, Nanos, ReplicaId, ShardId, Term};
use crate::placement::Placement;
use crate::raft_log::EntryRef;
use crate::store::Opening;

const IDENTITY: LogIdentity =
    LogIdentity { cluster: 7, node: NodeId(1), layout: 1, core: CoreIndex(0) };
const SEGMENT: u64 = 64 << 10;

/// A configuration as good as any.
pub(crate) fn config() -> CoreConfig {
    CoreConfig {
        node: NodeId(1),
        core: CoreIndex(0),
        cores: 1,
        placement: Placement::new(vec![NodeId(1), NodeId(2), NodeId(3)], 4).expect("a layout"),
        shard_bytes_max: 1 << 20,
        eviction: crate::ids::Eviction::Lru,
        value_bytes_max: 1 << 16,
        durability: Durability::Fsync,
        reads: ReadMode::Quorum,
        log: IDENTITY,
        segment_bytes: SEGMENT,
        tick: Nanos(50_000_000),
        election_ticks: 6,
        request_deadline: Nanos(2_000_000_000),
        touch_interval: Millis(5_000),
        stub_bytes_min: STUB_BYTES_MIN,
        scrub_bytes_per_second: 8 << 20,
        scrub_pass_min: SCRUB_PASS_MIN,
        parked_bytes_max: 1 << 20,
        window_bytes_min: WINDOW_BYTES_MIN,
        arrears_bytes_min: ARREARS_BYTES_MIN,
        calm_ticks_max: CALM_TICKS_MAX,
        heap: crate::collections::Heap::DENSE,
        leader_delay_max: LEADER_DELAY_MAX,
        seed: 1,
    }
}

/// The files of a log.
#[derive(Clone, Debug, Default)]
struct Files(BTreeMap<u64, Vec<u8>>);

impl Files {
    /// Carries out the first `part` bytes of a write.
    fn write(&mut self, operation: &DiskOperation, part: usize) {
        match operation {
            DiskOperation::Write { segment, segment_bytes, offset, bytes, .. } => {
                // A recycled file holds what it held.
                let file =
                    self.0.entry(*segment).or_insert_with(|| vec![0xa5; *segment_bytes as usize]);
                let start = *offset as usize;
                let part = part.min(bytes.len());
                file[start..start + part].copy_from_slice(&bytes[..part]);
            }
            DiskOperation::Release { before } => self.0.retain(|number, _| number >= before),
        }
    }

    fn read(&self) -> Result<Recovered, ReadError> {
        let segments: Vec<_> = self
            .0
            .iter()
            .map(|(&number, bytes)| Segment { number, created_bytes: bytes.len() as u64, bytes })
            .collect();
        let mut fetched = Vec::new();
        let log = read_fetching(IDENTITY, &segments, |place| {
            fetched.push(place);
            Ok(())
        })?;
        assert!(fetched.into_iter().eq(0..segments.len()), "each is fetched once, in order");
        log.restore(&config())
    }
}

fn formation() -> Formation {
    Formation { epoch: 3, members: vec![ReplicaId(11), ReplicaId(12), ReplicaId(13)] }
}

fn entry(index: u64, term: u64, random: &mut Dice) -> Entry {
    let key = format!("key{}", random.below(30));
    let value = vec![b'v'; random.below(400) as usize];
    let command = crate::command::Command {
        key: key.as_bytes(),
        operation: crate::command::Operation::Set {
            value: &value,
            flags: 0,
            expiry: crate::command::Expiry::Never,
            condition: crate::command::SetCondition::Always,
            return_old: false,
        },
    };
    entry_of(index, term, &command)
}

fn entry_of(index: u64, term: u64, command: &crate::command::Command<'_>) -> Entry {
    let mut builder = EntryBuilder::new();
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    builder.push(&encoded);
    Entry {
        index,
        term,
        data: builder.finish(Opening::at(Millis(index * 10))).into_vec(),
        ..Entry::default()
    }
}

/// A small generator of numbers: enough to mix schedules.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// What one shard's log must come to.
#[derive(Clone, Debug, Default)]
struct Expected {
    is_there: bool,
    entries: Vec<Entry>,
    hard_state: HardState,
}

impl Expected {
    fn check(&self, shard: ShardId, recovered: &Recovered) {
        let Some(replica) = recovered.replicas.get(&shard) else {
            assert!(!self.is_there, "shard {shard} is missing");
            return;
        };
        assert_eq!(replica.record.id, ReplicaId(11));
        assert_eq!(replica.hard_state.term, self.hard_state.term.max(1));
        assert_eq!(replica.hard_state.vote, self.hard_state.vote);
        let applied = replica.applied.0.0;
        assert!(applied >= self.hard_state.commit.max(1));
        let behind: Vec<_> = self.entries.iter().filter(|e| e.index > applied).cloned().collect();
        assert_eq!(replica.entries, behind);
        let mut store = crate::store::Store::new(crate::store::StoreSettings::of(&config()));
        for entry in self.entries.iter().filter(|e| e.index <= applied) {
            let reader = crate::entry::EntryReader::new(&entry.data).expect("an entry");
            crate::upkeep::replay(&mut store, &reader, 3, Index(entry.index));
        }
        assert_eq!(replica.store.digest(), store.digest(), "shard {shard} at {applied}");
    }
}

/// A log being written by three replicas, and what it must come to.
struct Play {
    dice: Dice,
    writer: Writer,
    files: Files,
    expected: Vec<Expected>,
    /// States as of the frames that are not durable yet, with the frame that makes them so.
    later: Vec<(BatchNumber, Vec<Expected>)>,
    durable: Vec<Expected>,
    checkpoints: u64,
}

impl Play {
    fn new(seed: u64) -> Self {
        Play {
            dice: Dice(seed),
            writer: Writer::resume(IDENTITY, SEGMENT, &Recovered::default()),
            files: Files::default(),
            expected: vec![Expected::default(); 3],
            later: Vec::new(),
            durable: vec![Expected::default(); 3],
            checkpoints: 0,
        }
    }

    /// Adds records to the log.
    fn record(&mut self) {
        let shard = self.dice.below(3) as usize;
        let id = ShardId(shard as u16);
        let expected = &mut self.expected[shard];
        if !expected.is_there {
            let stage = Stage::Member(formation());
            self.writer.replica(id, &ReplicaRecord { id: ReplicaId(11), stage });
            expected.is_there = true;
            expected.hard_state.term = 1;
            expected.hard_state.commit = 1;
        }
        let commit = expected.hard_state.commit;
        match self.dice.below(12) {
            0 if self.checkpoint(shard) => {}
            1..=3 => {
                let last = self.expected[shard].entries.last().map_or(1, |entry| entry.index);
                let expected = &mut self.expected[shard];
                expected.hard_state.commit = commit + self.dice.below(last - commit + 1);
                expected.hard_state.vote = self.dice.below(3) + 11;
                self.writer.hard_state(id, &expected.hard_state);
            }
            _ => {
                let expected = &mut self.expected[shard];
                let last = expected.entries.last().map_or(1, |entry| entry.index);
                let mut first = last + 1;
                if self.dice.below(5) == 0 {
                    // A new leader's entries take the place of what was not committed.
                    expected.hard_state.term += 1;
                    first = commit + 1 + self.dice.below(last - commit + 1);
                    expected.entries.retain(|entry| entry.index < first);
                }
                let term = expected.hard_state.term;
                let count = 1 + self.dice.below(4);
                let entries: Vec<_> =
                    (first..first + count).map(|i| entry(i, term, &mut self.dice)).collect();
                self.writer.entries(id, entries.iter().map(EntryRef::from));
                self.writer.hard_state(id, &expected.hard_state);
                expected.entries.extend(entries);
            }
        }
        let state = (self.writer.batch(), self.expected.clone());
        self.later.push(state);
    }

    /// A checkpoint of `shard` as of its commit index.
    fn checkpoint(&mut self, shard: usize) -> bool {
        let expected = &self.expected[shard];
        let commit = expected.hard_state.commit;
        let Some(last) = expected.entries.iter().find(|entry| entry.index == commit) else {
            return false;
        };
        let id = ShardId(shard as u16);
        let head = CheckpointHead {
            id: ReplicaId(11),
            formation: formation(),
            applied: (Index(commit), Term(last.term)),
            conf_state: ConfState { voters: vec![11, 12, 13], ..ConfState::default() },
            hard_state: expected.hard_state.clone(),
            is_damaged: false,
        };
        let mut store = crate::store::Store::new(crate::store::StoreSettings::of(&config()));
        for entry in expected.entries.iter().filter(|entry| entry.index <= commit) {
            let reader = crate::entry::EntryReader::new(&entry.data).expect("an entry");
            crate::upkeep::replay(&mut store, &reader, 3, Index(entry.index));
        }
        let mut snapshot = Vec::new();
        store.snapshot(&mut snapshot);
        self.checkpoints += 1;
        let tail = expected.entries.iter().filter(|entry| entry.index > commit);
        let generation = self.writer.begin_checkpoint(id, &head, tail.map(EntryRef::from));
        for chunk in snapshot.chunks(3_000) {
            self.writer.checkpoint_chunk(id, generation, |out| out.extend_from_slice(chunk));
        }
        if self.dice.below(4) > 0 {
            self.writer.end_checkpoint(id, generation);
        }
        true
    }

    /// The next write, if there is one.
    fn next(&mut self) -> Option<DiskOperation> {
        match self.dice.below(4) {
            0 => self.writer.tick(),
            _ => self.writer.want(),
        }
        self.writer.next_write()
    }

    fn complete(&mut self, operation: &DiskOperation) {
        self.files.write(operation, usize::MAX);
        let DiskOperation::Write { id, .. } = operation else { return };
        let durable = self.writer.complete(*id);
        while self.later.first().is_some_and(|(batch, _)| *batch <= durable) {
            self.durable = self.later.remove(0).1;
        }
        if let Some(release) = self.writer.release() {
            self.files.write(&release, 0);
        }
    }

    fn check(&self, recovered: &Recovered) {
        for (shard, expected) in self.durable.iter().enumerate() {
            expected.check(ShardId(shard as u16), recovered);
        }
    }
}

#[test]
fn what_was_durable_comes_back_whatever_part_of_the_next_write_is_there() {
    for seed in 1..=40 {
        let mut play = Play::new(seed);
        for _ in 0..120 {
            for _ in 0..play.dice.below(6) {
                play.record();
            }
            let Some(operation) = play.next() else { continue };
            let DiskOperation::Write { bytes, .. } = &operation else { unreachable!() };
            for part in [0, 1, FRAME_HEADER_BYTES - 1, BLOCK_BYTES / 2, bytes.len() / 2] {
                let mut torn = play.files.clone();
                torn.write(&operation, part);
                let recovered = torn.read();
                let recovered = recovered.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
                // A larger part may be the whole frame, since the rest is padding.
                if part < FRAME_HEADER_BYTES {
                    play.check(&recovered);
                }
            }
            play.complete(&operation);
            let recovered = play.files.read().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            play.check(&recovered);
            if play.dice.below(10) == 0 {
                // A restart: what nobody waited for is lost, and the log goes on elsewhere.
                play.writer = Writer::resume(IDENTITY, SEGMENT, &recovered);
                play.expected = play.durable.clone();
                play.later.clear();
            }
        }
        assert!(play.checkpoints > 3, "seed {seed}");
        assert!(play.files.0.len() < 40, "nothing is released");
        assert!(play.files.0.keys().next().is_some_and(|first| *first > 1), "nothing is released");
    }
}

/// A log of some frames, sealed; and the segment and the offset of the seal.
fn sealed_log() -> (Play, (u64, usize)) {
    let mut play = Play::new(99);
    for _ in 0..12 {
        for _ in 0..3 {
            play.record();
        }
        play.writer.want();
        let operation = play.writer.next_write().expect("a write");
        play.complete(&operation);
    }
    (0..2).for_each(|_| play.writer.tick());
    let operation = play.writer.next_write().expect("a seal");
    play.complete(&operation);
    let DiskOperation::Write { segment, offset, .. } = operation else { panic!("not a write") };
    (play, (segment, offset as usize))
}

#[test]
fn a_flipped_bit_in_what_was_durable_is_never_taken_for_a_torn_tail() {
    let (play, (sealed, seal_at)) = sealed_log();
    let whole = play.files.read().expect("a sound log");
    let mut refused = 0;
    for (&number, bytes) in &play.files.0 {
        for place in (0..bytes.len()).step_by(61) {
            let mut files = play.files.clone();
            files.0.get_mut(&number).expect("a file")[place] ^= 1 << (place % 8);
            match files.read() {
                Err(ReadError::Damaged(_)) => refused += 1,
                Err(error) => panic!("{error}"),
                // Padding, the seal, which holds nothing, or what lies behind the end.
                Ok(recovered) => {
                    play.check(&recovered);
                    let seal = seal_at..seal_at + super::FRAME_HEADER_BYTES;
                    let lost = u64::from(number == sealed && seal.contains(&place));
                    assert_eq!(recovered.next_sequence + lost, whole.next_sequence, "byte {place}");
                }
            }
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn misdirected_lost_and_shortened_parts_are_damage() {
    let (play, _) = sealed_log();
    let (&last, bytes) = play.files.0.last_key_value().expect("a file");
    assert!(bytes.len() >= 4 * BLOCK_BYTES);
    let mut copied = play.files.clone();
    let file = copied.0.get_mut(&last).expect("a file");
    file.copy_within(0..BLOCK_BYTES, BLOCK_BYTES);
    assert!(matches!(copied.read(), Err(ReadError::Damaged(_))));
    let mut zeroed = play.files.clone();
    zeroed.0.get_mut(&last).expect("a file")[..BLOCK_BYTES].fill(0);
    assert!(matches!(zeroed.read(), Err(ReadError::Damaged(_))));
    let segments =
        [Segment { number: last, created_bytes: SEGMENT, bytes: &bytes[..BLOCK_BYTES * 3] }];
    assert!(matches!(read(IDENTITY, &segments), Err(ReadError::Damaged(_))));
}

#[test]
fn a_newest_segment_that_is_gone_is_damage_where_the_one_made_ahead_is_there() {
    let (mut play, (last, _)) = sealed_log();
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &play.files.read().expect("a sound log"));
    writer.replica(ShardId(0), &member());
    pump(&mut writer, &mut play.files, 1);
    play.files.0.insert(last + 2, vec![0; SEGMENT as usize]);
    assert!(play.files.read().is_ok());
    play.files.0.remove(&(last + 1)).expect("a segment for each life");
    let missing = ReadError::Damaged(format!("segment {} is missing", last + 1));
    assert_eq!(play.files.read().err(), Some(missing));
}

#[test]
fn an_oldest_segment_of_which_nothing_is_left_is_damage() {
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let mut files = Files::default();
    // Each life begins a segment, and the second has nothing of the shard of the first.
    for shard in [ShardId(0), ShardId(1)] {
        let record = ReplicaRecord { id: ReplicaId(11), stage: Stage::Member(formation()) };
        writer.replica(shard, &record);
        writer.want();
        files.write(&writer.next_write().expect("a write"), usize::MAX);
        writer = Writer::resume(IDENTITY, SEGMENT, &files.read().expect("a sound log"));
    }
    assert_eq!(files.0.len(), 2);
    files.0.first_entry().expect("a file").get_mut()[FRAME_HEADER_BYTES] ^= 1;
    assert!(matches!(files.read(), Err(ReadError::Damaged(_))));
}

#[test]
fn a_log_of_another_core_node_or_cluster_is_foreign() {
    let (play, _) = sealed_log();
    let segments: Vec<_> = play
        .files
        .0
        .iter()
        .map(|(&number, bytes)| Segment { number, created_bytes: bytes.len() as u64, bytes })
        .collect();
    for other in [
        LogIdentity { cluster: 8, ..IDENTITY },
        LogIdentity { node: NodeId(2), ..IDENTITY },
        LogIdentity { layout: 2, ..IDENTITY },
        LogIdentity { core: CoreIndex(1), ..IDENTITY },
    ] {
        assert!(matches!(read(other, &segments), Err(ReadError::Foreign(_))));
    }
}

#[test]
fn a_log_that_is_written_anew_holds_the_same_and_nothing_else() {
    let (play, _) = sealed_log();
    let mut recovered = play.files.read().expect("a sound log");
    let mut files = Files::default();
    let written = rewrite(IDENTITY, SEGMENT, &mut recovered.replicas, &mut |operation| {
        files.write(&operation, usize::MAX);
        Ok::<(), ()>(())
    });
    assert_eq!(written, Ok(()));
    play.check(&files.read().expect("a sound log"));
}

#[test]
fn small_stores_share_the_writes_of_a_log_that_is_written_anew() {
    let replica = || RecoveredReplica {
        record: ReplicaRecord { id: ReplicaId(11), stage: Stage::Member(formation()) },
        hard_state: HardState { term: 7, vote: 12, commit: 9 },
        applied: (Index(9), Term(7)),
        conf_state: ConfState { voters: vec![11, 12, 13], ..ConfState::default() },
        entries: Vec::new(),
        store: Box::new(crate::store::Store::new(crate::store::StoreSettings::of(&config()))),
        is_damaged: false,
    };
    let mut replicas = (0..3_000).map(|shard| (ShardId(shard), replica())).collect();
    let (mut files, mut writes) = (Files::default(), 0);
    let written = rewrite(IDENTITY, SEGMENT, &mut replicas, &mut |operation| {
        files.write(&operation, usize::MAX);
        writes += 1;
        Ok::<(), ()>(())
    });
    assert!(written.is_ok() && (3..30).contains(&writes), "{writes} writes");
    let found = files.read().expect("a sound log").replicas;
    assert_eq!(found.values().filter(|found| found.applied.0 == Index(9)).count(), 3_000);
}

#[test]
fn a_vote_outlives_the_log_that_a_replacement_releases() {
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let mut files = Files::default();
    let mut write = |writer: &mut Writer| {
        writer.want();
        let operation = writer.next_write().expect("a write");
        files.write(&operation, usize::MAX);
        let DiskOperation::Write { id, .. } = operation else { unreachable!("it is a write") };
        writer.complete(id);
        writer.release().inspect(|release| files.write(release, 0));
    };
    let (shard, id) = (ShardId(0), ReplicaId(11));
    let hard_state = HardState { term: 7, vote: 12, commit: 1 };
    writer.replica(shard, &ReplicaRecord { id, stage: Stage::Member(formation()) });
    writer.hard_state(shard, &hard_state);
    while writer.segment() < 2 {
        write(&mut writer);
    }
    let head = CheckpointHead {
        id,
        formation: formation(),
        applied: (Index(9), Term(7)),
        conf_state: ConfState { voters: vec![11, 12, 13], ..ConfState::default() },
        hard_state,
        is_damaged: false,
    };
    let store = crate::store::Store::new(crate::store::StoreSettings::of(&config()));
    let generation = writer.begin_replacement(shard, &head);
    writer.checkpoint_chunk(shard, generation, |out| store.snapshot(out));
    writer.end_replacement(shard, generation, &head.hard_state);
    write(&mut writer);
    assert_eq!(files.0.len(), 1, "the first segment is released");
    let recovered = files.read().expect("a sound log");
    assert_eq!(recovered.replicas[&shard].hard_state, HardState { term: 7, vote: 12, commit: 9 });
}

/// Carries out what is wanted, but no more than so many writes.
fn pump(writer: &mut Writer, files: &mut Files, writes_max: usize) {
    writer.want();
    for _ in 0..writes_max {
        let Some(operation) = writer.next_write() else { return };
        files.write(&operation, usize::MAX);
        let DiskOperation::Write { id, .. } = operation else { unreachable!("a write") };
        writer.complete(id);
        writer.release().into_iter().for_each(|release| files.write(&release, 0));
    }
}

fn member() -> ReplicaRecord {
    ReplicaRecord { id: ReplicaId(11), stage: Stage::Member(formation()) }
}

/// An entry behind the formation that is never committed, so that nobody looks into it.
fn opaque(data: &[u8]) -> impl Iterator<Item = EntryRef<'_>> {
    let entry_type = raft::eraftpb::EntryType::EntryNormal;
    [EntryRef { index: 2, term: 1, entry_type, data }].into_iter()
}

#[test]
fn entries_that_fill_a_frame_do_not_come_back_without_their_term_and_commit_index() {
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let (mut files, shard, long) = (Files::default(), ShardId(0), vec![0; 1 << 20]);
    let entry_type = raft::eraftpb::EntryType::EntryNormal;
    let entries = [(2, &[][..]), (3, &long[..])];
    let entries = entries.map(|(index, data)| EntryRef { index, term: 2, entry_type, data });
    let hard_state = HardState { term: 2, vote: 0, commit: 2 };
    writer.replica(shard, &member());
    writer.entries(shard, entries.into_iter());
    writer.hard_state(shard, &hard_state);
    pump(&mut writer, &mut files, 1);
    let replica = &files.read().expect("a sound log").replicas[&shard];
    assert_eq!(replica.entries.last().map(|entry| entry.index), Some(3));
    assert_eq!(replica.hard_state, hard_state);
}

/// That of a replica which has applied nothing, and has voted.
fn head() -> CheckpointHead {
    CheckpointHead {
        id: ReplicaId(11),
        formation: formation(),
        applied: crate::raft_log::FORMATION,
        conf_state: ConfState { voters: vec![11, 12, 13], ..ConfState::default() },
        hard_state: HardState { term: 5, vote: 12, commit: 1 },
        is_damaged: false,
    }
}

#[test]
fn a_whole_replacement_that_fills_a_frame_comes_back_whole_or_not_at_all() {
    let (shard, other, head) = (ShardId(0), ShardId(1), head());
    let store = crate::store::Store::new(crate::store::StoreSettings::of(&config()));
    for left_bytes in (0..400).step_by(10) {
        let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
        let mut files = Files::default();
        writer.replica(other, &member());
        writer.entries(other, opaque(&vec![0; (1 << 20) - left_bytes]));
        writer.replace(shard, &head, |out| store.snapshot(out));
        pump(&mut writer, &mut files, 1);
        let recovered = files.read().expect("a sound log");
        let replica = recovered.replicas.get(&shard);
        assert!(replica.is_none_or(|one| one.hard_state == head.hard_state), "{left_bytes}");
    }
}

#[test]
fn a_checkpoint_that_fills_a_frame_does_not_end_before_its_vote_and_its_entries() {
    let (shard, other, head) = (ShardId(0), ShardId(1), head());
    let store = crate::store::Store::new(crate::store::StoreSettings::of(&config()));
    for left_bytes in (0..400).step_by(10) {
        let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
        let mut files = Files::default();
        writer.replica(shard, &member());
        writer.hard_state(shard, &head.hard_state);
        writer.entries(shard, opaque(b"acknowledged"));
        pump(&mut writer, &mut files, 1);
        writer.replica(other, &member());
        writer.entries(other, opaque(&vec![0; (1 << 20) - left_bytes]));
        let generation = writer.begin_checkpoint(shard, &head, opaque(b"acknowledged"));
        if writer.takes_chunks(shard, generation) {
            writer.checkpoint_chunk(shard, generation, |out| store.snapshot(out));
            writer.end_checkpoint(shard, generation);
        }
        pump(&mut writer, &mut files, 1);
        let replica = &files.read().expect("a sound log").replicas[&shard];
        assert_eq!((replica.hard_state.vote, replica.entries.len()), (12, 1), "{left_bytes}");
    }
}

/// Values of clients lie in a recycled file, behind what has been written into it since.
#[test]
fn a_value_that_looks_like_a_frame_is_not_taken_for_one() {
    // The forger knows all but the seed: his frames are those of a log that is written alike.
    let log_of = |seed, frames| {
        let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
        writer.draw_watermark(seed);
        let mut files = Files::default();
        writer.replica(ShardId(0), &member());
        for term in 1..=frames {
            writer.hard_state(ShardId(0), &HardState { term, ..HardState::default() });
            pump(&mut writer, &mut files, 1);
        }
        files
    };
    let forged = log_of(2, 20);
    let second = SEGMENT as usize / BLOCK_BYTES;
    // Right behind the end, further behind it, and in a segment that was made ahead of need.
    for (frames, segment, block) in [(3, 1, 3), (3, 1, 9), (second as u64, 2, 2)] {
        let mut files = log_of(1, frames);
        let file = files.0.entry(segment).or_insert_with(|| vec![0xa5; SEGMENT as usize]);
        let place = block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES;
        file[place.clone()].copy_from_slice(&forged.0[&segment][place]);
        let recovered = files.read().expect("a sound log");
        assert_eq!(recovered.replicas[&ShardId(0)].hard_state.term, frames);
    }
}

#[test]
fn a_log_gets_one_watermark_for_good_and_damage_shows_across_lives() {
    let mut files = Files::default();
    for (life, seed) in [None, Some(1), Some(2)].into_iter().enumerate() {
        let mut writer = Writer::resume(IDENTITY, SEGMENT, &files.read().expect("a sound log"));
        seed.into_iter().for_each(|seed| writer.draw_watermark(seed));
        for _ in 0..2 {
            writer.replica(ShardId(life as u16), &member());
            writer.want();
            let operation = writer.next_write().expect("a write");
            files.write(&operation, usize::MAX);
            let DiskOperation::Write { id, .. } = operation else { unreachable!("a write") };
            writer.complete(id);
        }
        assert_eq!(files.read().expect("a sound log").replicas.len(), life + 1);
        let mut damaged = files.clone();
        damaged.0.values_mut().next_back().expect("a segment")[40] ^= 1;
        assert!(matches!(damaged.read(), Err(ReadError::Damaged(_))), "life {life}");
    }
}

#[test]
fn a_record_longer_than_a_segment_gets_one_of_its_own() {
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let mut files = Files::default();
    let stage = Stage::Member(formation());
    writer.replica(ShardId(0), &ReplicaRecord { id: ReplicaId(11), stage });
    let mut long = entry(2, 1, &mut Dice(1));
    let mut builder = EntryBuilder::new();
    let value = vec![b'x'; 300 << 10];
    let mut encoded = Vec::new();
    crate::command::Command {
        key: b"long",
        operation: crate::command::Operation::Set {
            value: &value,
            flags: 0,
            expiry: crate::command::Expiry::Never,
            condition: crate::command::SetCondition::Always,
            return_old: false,
        },
    }
    .encode(&mut encoded);
    builder.push(&encoded);
    long.data = builder.finish(Opening::at(Millis(5))).into_vec();
    writer.entries(ShardId(0), [EntryRef::from(&long)].into_iter());
    writer.want();
    let operation = writer.next_write().expect("a write");
    files.write(&operation, usize::MAX);
    let recovered = files.read().expect("a sound log");
    assert_eq!(recovered.replicas[&ShardId(0)].entries, [long]);
}

#[test]
fn a_new_operation_code_comes_with_a_new_format_of_the_log() {
    use crate::command::{has_encoded_commands, is_encoded_read};
    let is_known = |code: &u8| {
        let header = [*code, 0, 0, 0, 0, 0, 0, 0];
        let unknown = crate::command::DecodeError::UnknownOperation(*code);
        // Other reads can be in a log, within a transaction.
        let is_never_logged = is_encoded_read(&header) && has_encoded_commands(&header);
        !is_never_logged && crate::command::Command::check(&header) != Err(unknown)
    };
    let actions = crate::collections::Action::ALL.len();
    assert_eq!(
        ((0..=u8::MAX).filter(is_known).count(), actions, super::FORMAT_VERSION),
        (27, 40, 7),
        "an older program takes an unknown code in a log of its own format for damage"
    );
}

#[test]
fn frames_get_the_memory_of_earlier_ones_until_the_log_is_quiet() {
    const ROOM_BYTES: usize = 5 << 20;
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let entry = Entry { data: vec![0; 1 << 20], ..Entry::default() };
    // How many of so many full frames have memory that was given back.
    let reused = |writer: &mut Writer, frames| {
        (0..frames).for_each(|_| writer.entries(ShardId(0), [EntryRef::from(&entry)].into_iter()));
        writer.want();
        let mut count = 0;
        while let Some(DiskOperation::Write { id, bytes, .. }) = writer.next_write() {
            writer.complete(id);
            count += usize::from(bytes.capacity() == ROOM_BYTES);
        }
        count
    };
    (0..4).for_each(|_| writer.recycle(Vec::with_capacity(ROOM_BYTES)));
    assert_eq!(reused(&mut writer, 6), 2, "as many as may be kept");
    assert_eq!(reused(&mut writer, 0), 0, "the seal");
    writer.recycle(Vec::with_capacity(ROOM_BYTES));
    (0..2).for_each(|_| writer.tick());
    assert_eq!(reused(&mut writer, 6), 0);
}

#[test]
fn ticks_add_no_write_to_a_log_in_use_and_seal_it_once_it_is_quiet() {
    let mut writer = Writer::resume(IDENTITY, SEGMENT, &Recovered::default());
    let written_bytes = |writer: &mut Writer| {
        let bytes = writer.next_frame_bytes();
        let Some(DiskOperation::Write { id, .. }) = writer.next_write() else { return None };
        writer.complete(id);
        Some(bytes)
    };
    for _ in 0..3 {
        writer.entries(ShardId(0), [EntryRef::from(&Entry::default())].into_iter());
        writer.want();
        assert!(written_bytes(&mut writer).is_some());
        writer.hard_state(ShardId(0), &HardState::default());
        writer.tick();
        assert_eq!(written_bytes(&mut writer), None);
    }
    let has_records = [(); 3].map(|()| {
        writer.tick();
        written_bytes(&mut writer).map(|bytes| bytes > 0)
    });
    assert_eq!(has_records, [Some(true), Some(false), None]);
}

#[test]
fn a_log_of_a_later_format_is_not_taken_for_damaged_whatever_its_records_are() {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    frame.extend_from_slice(&[99, 0, 0, 1, 0, 0, 0, 7]);
    let version_at = frame.len() + 7;
    record::push_segment(&mut frame, IDENTITY);
    for (version, is_known) in [(FORMAT_VERSION + 1, false), (2, false), (3, true), (7, true)] {
        let mut bytes = frame.clone();
        bytes[version_at..][..4].copy_from_slice(&u32::to_le_bytes(version));
        writer::seal(&mut bytes, 5, 1, BatchNumber(1));
        let error = Files(BTreeMap::from([(1, bytes)])).read().expect_err("an unknown record");
        assert_eq!(error != ReadError::OtherFormat(version), is_known, "{error}");
    }
}

/// The thread that reads a log is not the core's, which learns nothing of that one's pages.
#[test]
fn collections_that_were_read_from_a_log_move_whatever_the_allocator_says() {
    use crate::collections::{Action, Call, Heap, Kind, push_element};
    use crate::command::{Command, Operation};
    static HAS_MOVED: AtomicBool = AtomicBool::new(false);

    let mut call = Vec::new();
    Call { options: Action::MAY_BE_LONG, ..Call::new(Kind::List, Action::Push) }.encode(&mut call);
    (0..100).for_each(|_| push_element(&mut call, &[b'e'; 100]));
    let push = Command { key: b"list", operation: Operation::Change { call: &call } };
    let (mut play, shard) = (Play::new(1), ShardId(0));
    let stage = Stage::Member(formation());
    play.writer.replica(shard, &ReplicaRecord { id: ReplicaId(11), stage });
    // The second changes the list, which pays for the search.
    let entries = [2, 3].map(|index| entry_of(index, 1, &push));
    play.writer.entries(shard, entries.iter().map(EntryRef::from));
    play.writer.hard_state(shard, &HardState { term: 1, vote: 0, commit: 3 });
    play.writer.want();
    while let Some(operation) = play.writer.next_write() {
        play.complete(&operation);
    }
    let mut recovered = play.files.read().expect("a log");
    let store = &mut recovered.replicas.get_mut(&shard).expect("a replica").store;
    let heap = Heap { note_leaving: |_| HAS_MOVED.store(true, Ordering::Relaxed), ..Heap::DENSE };
    store.relocate_collections(heap, &mut { usize::MAX });
    assert!(HAS_MOVED.load(Ordering::Relaxed));
}

/// A log may have been written by an earlier build.
#[test]
fn a_frame_has_the_checksum_that_it_always_had() {
    assert_eq!(super::checksum_of(32, b"123456789"), 0x0911_b53d);
}
