//! Gathers records into frames, and frames into segments.
//!
//! Records that nobody waits for (a commit index that rose, chunks of a checkpoint) wait for the
//! next frame that somebody does wait for, or for a tick that finds the log quiet (ADR 87). What
//! has been gathered and not written is bounded by what the engine has under way: entries, by the
//! replicas' own limits. Checkpoints get into the frame that is about to be written, and wait for
//! nothing.
//!
//! The hot path, per turn of a core: [`Writer::entries`], [`Writer::next_write`] and
//! [`Writer::release`]. What must not be added there: anything that visits every shard, a second
//! copy of an entry's bytes.
//!
//! Invariants: one write is under way at most; frames are written in the order of their sequences;
//! a frame that has begun to be written is never touched again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{ConfState, HardState};

use super::record::{self, CheckpointRecord};
use super::recovery::{Recovered, RecoveredReplica};
use super::{
    BLOCK_BYTES, CHECKED_FROM, FRAME_HEADER_BYTES, FRAME_MAGIC, LogIdentity, ReplicaRecord,
    whole_blocks,
};
use crate::contract::DiskOperation;
use crate::ids::{Formation, Index, ReplicaId, ShardId, Term};
use crate::raft_log::EntryRef;

/// A frame that has come to this many bytes is closed, and records go into the next. It bounds
/// how long other shards' records wait behind one shard's.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Bytes of memory that are kept for later frames while the log is in use. With its share of a
/// checkpoint a frame has megabytes, and one that grows to that is copied at each doubling.
const SPARE_BYTES_MAX: usize = 12 << 20;
/// What the record that names a segment adds to its first frame, at most.
const SEGMENT_RECORD_BYTES: usize = 64;
/// What the head of a checkpoint's chunk and the records of its end add to a frame, at most.
const CHUNK_HEADS_BYTES: usize = 64;

/// A frame by its sequence. Records handed over now are durable when this frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchNumber(pub u64);

/// What a checkpoint says about its replica, beside the store.
#[derive(Clone, Debug)]
pub struct CheckpointHead {
    /// The replica.
    pub id: ReplicaId,
    /// The formation it is part of.
    pub formation: Formation,
    /// The applied index and its term.
    pub applied: (Index, Term),
    /// The members as of the applied index.
    pub conf_state: ConfState,
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// Whether the store is known to be damaged.
    pub is_damaged: bool,
}

/// A checkpoint that is not durable yet.
#[derive(Debug)]
struct Checkpoint {
    generation: u64,
    /// The frame with its beginning, and the segment of that frame once it is known.
    begins: (BatchNumber, Option<u64>),
    /// The frame with its end, once there is one.
    ends: Option<BatchNumber>,
}

/// The end of a core's log.
#[derive(Debug)]
pub struct Writer {
    identity: LogIdentity,
    watermark: u32,
    segment_bytes: u64,
    /// The segment that is being written, its length, and how far it is written.
    segment: u64,
    length: u64,
    offset: u64,
    /// Payloads that are not under way, each behind room for a frame's header. The last is open.
    batches: VecDeque<Vec<u8>>,
    /// The sequence of the first of them.
    first: BatchNumber,
    /// Somebody waits for frames up to this one.
    wanted: Option<BatchNumber>,
    /// Whether anybody has waited for one since the last tick.
    was_wanted: bool,
    under_way: Option<(u64, BatchNumber)>,
    next_operation: u64,
    /// Whether the last frame written has records, so that a seal must follow it.
    is_unsealed: bool,
    /// The first segment that each shard needs.
    starts: BTreeMap<ShardId, u64>,
    /// Shards whose first record is in a frame that is not written yet.
    unplaced: BTreeSet<ShardId>,
    checkpoints: BTreeMap<ShardId, Checkpoint>,
    next_generation: u64,
    /// The segments that were not released: their numbers, and the bytes of all before them.
    segments: VecDeque<(u64, u64)>,
    /// Bytes of all segments, counted from the first that this writer knew.
    end_bytes: u64,
    /// Whether anything has changed that may let segments go.
    may_release: bool,
    /// Memory of frames that were written, for later ones.
    spares: Vec<Vec<u8>>,
}

impl Writer {
    /// The writer of a log that is empty, or goes on behind what `recovered` was read from.
    pub fn resume(identity: LogIdentity, segment_bytes: u64, recovered: &Recovered) -> Self {
        let (mut segments, mut end_bytes) = (VecDeque::new(), 0);
        for &(number, length) in &recovered.segments {
            segments.push_back((number, end_bytes));
            end_bytes += length;
        }
        Writer {
            identity,
            watermark: recovered.watermark,
            segment_bytes,
            segment: recovered.last_segment,
            length: 0,
            offset: 0,
            batches: VecDeque::from([vec![0; FRAME_HEADER_BYTES]]),
            first: BatchNumber(recovered.next_sequence),
            wanted: None,
            was_wanted: false,
            under_way: None,
            next_operation: 1,
            is_unsealed: false,
            starts: recovered.starts.clone(),
            unplaced: BTreeSet::new(),
            checkpoints: BTreeMap::new(),
            next_generation: recovered.next_generation,
            segments,
            end_bytes,
            may_release: true,
            spares: Vec::new(),
        }
    }

    /// Gives a log that has no watermark one, before the first write. `seed` must be secret.
    pub fn draw_watermark(&mut self, seed: u64) {
        assert_eq!(self.length, 0, "the watermark of a segment that is begun is fixed");
        if self.watermark == 0 {
            self.watermark = (xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) as u32).max(1);
        }
    }

    /// The open batch: records go here.
    fn open(&mut self, shard: ShardId) -> &mut Vec<u8> {
        if self.batches.back().is_none_or(|batch| batch.len() >= FRAME_BYTES_MAX) {
            self.begin_batch();
        }
        self.last_batch(shard)
    }

    /// The same however full it is, for what must become durable with the record before it.
    fn last_batch(&mut self, shard: ShardId) -> &mut Vec<u8> {
        if !self.starts.contains_key(&shard) {
            self.unplaced.insert(shard);
        }
        let last = self.batches.len() - 1;
        &mut self.batches[last]
    }

    fn begin_batch(&mut self) {
        let mut batch = self.spares.pop().unwrap_or_default();
        batch.clear();
        batch.resize(FRAME_HEADER_BYTES, 0);
        self.batches.push_back(batch);
    }

    /// The frame that the last record went into.
    pub fn batch(&self) -> BatchNumber {
        BatchNumber(self.first.0 + self.batches.len() as u64 - 1)
    }

    /// Bytes of records that wait to be written.
    pub fn unwritten_bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.len() - FRAME_HEADER_BYTES).sum()
    }

    /// Bytes of records in the frame that is written next.
    pub fn next_frame_bytes(&self) -> usize {
        self.batches[0].len() - FRAME_HEADER_BYTES
    }

    /// Bytes of records that the next frame may come to and stay in the last segment, but for the
    /// heads of a few. `None` if it begins another one as it is.
    pub fn next_frame_bytes_max(&self) -> Option<usize> {
        let left_bytes = (self.length - self.offset) as usize;
        (self.batches[0].len() <= left_bytes)
            .then(|| left_bytes.saturating_sub(FRAME_HEADER_BYTES + CHUNK_HEADS_BYTES))
    }

    /// Whether something waits to be written.
    fn has_records(&self) -> bool {
        self.batches.iter().any(|batch| batch.len() > FRAME_HEADER_BYTES)
    }

    /// Says who the replica of `shard` is. What the log holds of a former one is of no use then.
    pub fn replica(&mut self, shard: ShardId, record: &ReplicaRecord) {
        record::push_replica(self.open(shard), shard, record);
    }

    /// Adds term, vote and commit index, in the frame of the entries that came with them. Members
    /// change when an entry is applied: who came back with two changes and took neither for
    /// committed would count a majority that need not overlap with the present one.
    pub fn hard_state(&mut self, shard: ShardId, state: &HardState) {
        record::push_hard_state(self.last_batch(shard), shard, state);
    }

    /// Adds entries, which replace what stands at their indices and after.
    pub fn entries<'e>(&mut self, shard: ShardId, entries: impl Iterator<Item = EntryRef<'e>>) {
        record::push_entries(self.open(shard), shard, entries);
    }

    /// Begins a checkpoint: what follows the head are the entries behind the applied index.
    /// Returns its generation, which names it. It takes the place of an unfinished one.
    pub fn begin_checkpoint<'e>(
        &mut self,
        shard: ShardId,
        head: &CheckpointHead,
        entries: impl Iterator<Item = EntryRef<'e>>,
    ) -> u64 {
        let generation = self.begin(shard, head, false);
        // However full the frame is now: the checkpoint may end in it, and release the former ones.
        self.hard_state(shard, &head.hard_state);
        record::push_entries(self.last_batch(shard), shard, entries);
        generation
    }

    fn begin(&mut self, shard: ShardId, head: &CheckpointHead, replaces_log: bool) -> u64 {
        let generation = self.next_generation;
        self.next_generation += 1;
        let begin = CheckpointRecord {
            generation,
            applied: head.applied,
            replaces_log,
            is_damaged: head.is_damaged,
            id: head.id,
            formation: head.formation.clone(),
            conf_state: head.conf_state.clone(),
        };
        record::push_checkpoint_begin(self.open(shard), shard, &begin);
        self.may_release = true;
        let begins = (self.batch(), None);
        self.checkpoints.insert(shard, Checkpoint { generation, begins, ends: None });
        generation
    }

    /// Whether the next frame may hold chunks of a checkpoint: its beginning is there, or before.
    pub fn takes_chunks(&self, shard: ShardId, generation: u64) -> bool {
        let known = self.checkpoints.get(&shard).filter(|known| known.generation == generation);
        known.is_none_or(|known| known.begins.0 <= self.first)
    }

    /// Adds a chunk of the store's snapshot, which `fill` appends, to the next frame. That must
    /// [take](Self::takes_chunks) it.
    pub fn checkpoint_chunk(
        &mut self,
        shard: ShardId,
        generation: u64,
        fill: impl FnOnce(&mut Vec<u8>),
    ) {
        record::push_checkpoint_chunk(&mut self.batches[0], shard, generation, fill);
    }

    /// Ends a checkpoint, in the next frame.
    pub fn end_checkpoint(&mut self, shard: ShardId, generation: u64) {
        record::push_checkpoint_end(&mut self.batches[0], shard, generation);
        self.note_end(shard, generation, self.first);
    }

    fn note_end(&mut self, shard: ShardId, generation: u64, batch: BatchNumber) {
        let known = self.checkpoints.get_mut(&shard);
        if let Some(checkpoint) = known.filter(|known| known.generation == generation) {
            checkpoint.ends = Some(batch);
        }
    }

    /// Gives an unfinished checkpoint of `shard` up.
    pub fn abandon_checkpoint(&mut self, shard: ShardId, generation: u64) {
        if self.checkpoints.get(&shard).is_some_and(|known| known.generation == generation) {
            self.checkpoints.remove(&shard);
        }
        self.may_release = true;
    }

    /// Begins a checkpoint that will take the place of all that the log has of `shard`, and returns
    /// its generation. Until [its end](Self::end_replacement) nothing but its chunks may be added
    /// for that shard: it would go on from a state that the log does not have.
    pub fn begin_replacement(&mut self, shard: ShardId, head: &CheckpointHead) -> u64 {
        self.begin(shard, head, true)
    }

    /// Ends such a checkpoint, in the next frame. Term and vote have to be in the same: what said
    /// them before is released then.
    pub fn end_replacement(&mut self, shard: ShardId, generation: u64, state: &HardState) {
        self.end_checkpoint(shard, generation);
        record::push_hard_state(&mut self.batches[0], shard, state);
    }

    /// Adds a whole replacement at once, for a store that holds little. `fill` appends its
    /// snapshot.
    pub fn replace(
        &mut self,
        shard: ShardId,
        head: &CheckpointHead,
        fill: impl FnOnce(&mut Vec<u8>),
    ) {
        let generation = self.begin_replacement(shard, head);
        let batch = self.last_batch(shard);
        record::push_checkpoint_chunk(batch, shard, generation, fill);
        record::push_checkpoint_end(batch, shard, generation);
        record::push_hard_state(batch, shard, &head.hard_state);
        self.note_end(shard, generation, self.batch());
    }

    /// Somebody waits for everything that was added.
    pub fn want(&mut self) {
        self.wanted = Some(self.batch());
        self.was_wanted = true;
    }

    /// Once per tick: in a quiet log what nobody waits for is written too, and then the seal. One
    /// that is sealed needs no spare memory. In a log that is in use the next write does both, and
    /// would have to wait for that of the tick.
    pub fn tick(&mut self) {
        if std::mem::take(&mut self.was_wanted) {
            return;
        }
        match self.wanted {
            None if self.has_records() || self.is_unsealed => self.wanted = Some(self.batch()),
            None => self.spares.clear(),
            Some(_) => {}
        }
    }

    /// Whether somebody waits for what is not under way yet.
    pub fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }

    /// Whether a write is under way.
    pub fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    /// The next write, if one is wanted and none is under way.
    pub fn next_write(&mut self) -> Option<DiskOperation> {
        let wanted = self.wanted?;
        if self.under_way.is_some() {
            return None;
        }
        let batch = self.first;
        let mut bytes = self.batches.pop_front()?;
        self.first = BatchNumber(batch.0 + 1);
        if self.batches.is_empty() {
            self.begin_batch();
        }
        if wanted <= batch {
            self.wanted = None;
        }
        self.is_unsealed = bytes.len() > FRAME_HEADER_BYTES;
        self.place(&mut bytes);
        for checkpoint in self.checkpoints.values_mut() {
            if checkpoint.begins.0 == batch {
                checkpoint.begins.1 = Some(self.segment);
            }
        }
        self.may_release |= !self.unplaced.is_empty();
        while let Some(shard) = self.unplaced.pop_first() {
            self.starts.entry(shard).or_insert(self.segment);
        }
        let offset = self.offset;
        seal(&mut bytes, self.watermark, self.segment, batch);
        self.offset += bytes.len() as u64;
        let id = self.next_operation;
        self.next_operation += 1;
        self.under_way = Some((id, batch));
        let (segment, segment_bytes) = (self.segment, self.length);
        Some(DiskOperation::Write { id, segment, segment_bytes, offset, bytes })
    }

    /// Finds the place of a frame; where it does not fit any more, a new segment begins with it.
    fn place(&mut self, bytes: &mut Vec<u8>) {
        if self.offset + whole_blocks(bytes.len()) as u64 <= self.length {
            return;
        }
        let needed = whole_blocks(bytes.len() + SEGMENT_RECORD_BYTES) as u64;
        self.length = needed.max(self.segment_bytes.next_multiple_of(BLOCK_BYTES as u64));
        self.segment += 1;
        self.may_release = true;
        self.offset = 0;
        self.segments.push_back((self.segment, self.end_bytes));
        self.end_bytes += self.length;
        record::push_segment(bytes, self.identity);
    }

    /// Takes the completion of the write `id`: everything up to the returned frame is durable.
    ///
    /// # Panics
    /// If another write was under way: the driver must report each once, in order.
    pub fn complete(&mut self, id: u64) -> BatchNumber {
        let (expected, batch) = match self.under_way.take() {
            Some(under_way) => under_way,
            None => panic!("disk operation {id} completed, and none was under way"),
        };
        assert_eq!(expected, id, "disk operations must complete in order");
        let mut complete = Vec::new();
        self.checkpoints.retain(|&shard, checkpoint| {
            let is_complete = checkpoint.ends.is_some_and(|end| end <= batch);
            if let (true, Some(segment)) = (is_complete, checkpoint.begins.1) {
                complete.push((shard, segment));
            }
            !is_complete
        });
        self.may_release |= !complete.is_empty();
        self.starts.extend(complete);
        batch
    }

    /// Gives the memory of a write back. It is freed if enough is kept already.
    pub fn recycle(&mut self, bytes: Vec<u8>) {
        let kept_bytes: usize = self.spares.iter().map(Vec::capacity).sum();
        if bytes.capacity() > 0 && kept_bytes + bytes.capacity() <= SPARE_BYTES_MAX {
            self.spares.push(bytes);
        }
    }

    /// Releases segments that nobody needs any more. It is called after every write; it looks at
    /// all shards only where a segment was begun, a shard came, or a checkpoint ended.
    pub fn release(&mut self) -> Option<DiskOperation> {
        if !std::mem::take(&mut self.may_release) {
            return None;
        }
        let unfinished = self.checkpoints.values().filter_map(|checkpoint| checkpoint.begins.1);
        let before = self.starts.values().copied().chain(unfinished).min()?.min(self.segment);
        let count = self.segments.len();
        while self.segments.front().is_some_and(|(number, _)| *number < before) {
            self.segments.pop_front();
        }
        (self.segments.len() < count).then_some(DiskOperation::Release { before })
    }

    /// Bytes of all segments that were not released.
    pub fn live_bytes(&self) -> u64 {
        self.segments.front().map_or(0, |(_, before_bytes)| self.end_bytes - before_bytes)
    }

    /// The number of the last segment.
    pub fn segment(&self) -> u64 {
        self.segment
    }

    /// Bytes of the segments from the first that `shard` needs on. `None` if the log has nothing of
    /// it, or if a checkpoint is about to change that.
    pub fn reach_bytes(&self, shard: ShardId) -> Option<u64> {
        if self.checkpoints.contains_key(&shard) {
            return None;
        }
        let start = *self.starts.get(&shard)?;
        let place = self.segments.partition_point(|(number, _)| *number < start);
        Some(self.end_bytes - self.segments.get(place)?.1)
    }

    /// Forgets what the log holds of `shard`, except for `record`, which is added anew.
    pub fn restate(&mut self, shard: ShardId, record: &ReplicaRecord) {
        self.may_release = true;
        self.replica(shard, record);
        let generation = self.next_generation;
        self.next_generation += 1;
        let batch = self.batch();
        let begins = (batch, None);
        self.checkpoints.insert(shard, Checkpoint { generation, begins, ends: Some(batch) });
    }
}

/// Fills in the header, and zeros up to the next block.
pub(super) fn seal(bytes: &mut Vec<u8>, watermark: u32, segment: u64, batch: BatchNumber) {
    // Written with another length, it would take the whole log with it at the next start.
    let Ok(length) = u32::try_from(bytes.len()) else { panic!("a frame of {} bytes", bytes.len()) };
    bytes[0..4].copy_from_slice(&FRAME_MAGIC.to_le_bytes());
    bytes[4..8].copy_from_slice(&length.to_le_bytes());
    bytes[12..16].copy_from_slice(&watermark.to_le_bytes());
    bytes[16..24].copy_from_slice(&segment.to_le_bytes());
    bytes[24..32].copy_from_slice(&batch.0.to_le_bytes());
    let checksum = super::checksum_of(length, &bytes[CHECKED_FROM..]);
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    bytes.resize(whole_blocks(bytes.len()), 0);
}

/// Writes a fresh log that holds `replicas` and nothing else: for a move to another number of
/// cores. Each operation must be carried out, durably, before `carry_out` returns.
///
/// # Errors
/// The first of `carry_out`; the log is of no use then.
pub fn rewrite<E>(
    identity: LogIdentity,
    segment_bytes: u64,
    replicas: &mut BTreeMap<ShardId, RecoveredReplica>,
    carry_out: &mut dyn FnMut(DiskOperation) -> Result<(), E>,
) -> Result<(), E> {
    let mut writer = Writer::resume(identity, segment_bytes, &Recovered::default());
    let mut write = |writer: &mut Writer| {
        writer.want();
        while let Some(operation) = writer.next_write() {
            let DiskOperation::Write { id, .. } = operation else { continue };
            carry_out(operation)?;
            writer.complete(id);
        }
        Ok(())
    };
    // Each write is a sync, which thousands of small stores have to share. What waits is within one
    // frame, so that no chunk comes before the beginning of its checkpoint.
    let mut pump = |writer: &mut Writer| match writer.unwritten_bytes() >= FRAME_BYTES_MAX / 4 {
        true => write(writer),
        false => Ok(()),
    };
    for (&shard, replica) in replicas.iter_mut() {
        replica.write(shard, &mut writer, &mut pump)?;
    }
    // A log without records still says whose it is.
    write(&mut writer)?;
    // This seals its end.
    write(&mut writer)
}
