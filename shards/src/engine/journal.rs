//! What waits for the core's log: readies of replicas, and promises of outsiders.
//!
//! With [`Durability::Memory`](crate::contract::Durability) there is no log, and nothing waits.
//! Otherwise the records of a turn go to the [`Writer`], and whoever must not act before they are
//! durable waits here. Writes complete in order, and therefore so do those who wait.
//!
//! It also keeps the checkpoints that are [due](super::checkpoint_plan), and those that have begun.
//! One is written at a time, a part of it with each write.

use std::collections::VecDeque;

use super::checkpoint_plan::{self, Due, Holder, LogLimits, Pace};
use super::frames::Message;
use super::replica::{Persisting, Replica, SnapshotUse};
use crate::contract::{CoreConfig, DiskOperation, Durability};
use crate::ids::{Nanos, NodeId, ShardId};
use crate::wal::{BatchNumber, CheckpointHead, Recovered, Writer};

/// Ticks for which a write may be under way before this core hands its leaderships over (500 ms):
/// nothing that it proposes can be applied before its own disk has it.
const STALLED_TICKS: u32 = 10;
/// A disk is slow if its writes take longer than this,
const SLOW_WRITE: Nanos = Nanos(1_000_000);
/// so many in a row,
const SLOW_WRITES: u8 = 3;
/// with no more than so many bytes. Longer ones come with a load for which the CPU is scarce.
const SHORT_WRITE_BYTES: usize = 64 << 10;
/// Ticks after which a write is overdue on any disk: one of them has passed in full.
const OVERDUE_TICKS: u32 = 2;

/// Something to be done when a write is durable.
#[derive(Debug)]
pub enum Waiting {
    /// A ready of a replica.
    Ready(Persisting),
    /// A message of an outsider that binds it.
    Formation(ShardId, NodeId, Message<'static>),
}

/// A checkpoint under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointUnderWay {
    /// Whose.
    pub shard: ShardId,
    /// Its name in the log.
    pub generation: u64,
    /// Bytes that its store held at the beginning.
    pub store_bytes: u64,
    /// How fast it and those before it have to be written.
    pub pace: Pace,
    /// Whether it is an installation, which its replica waits for.
    pub purpose: SnapshotUse,
}

/// See the module's description.
#[derive(Debug)]
pub struct Journal {
    writer: Option<Writer>,
    waiting: VecDeque<(BatchNumber, Waiting)>,
    /// Checkpoints that have begun, in the order in which they are written.
    pub checkpoints: VecDeque<CheckpointUnderWay>,
    /// By how much the log may still grow before the disk is full.
    pub room_bytes: u64,
    limits: LogLimits,
    /// Checkpoints that are to begin, as of the segment `planned_in` and of the last tick.
    due: VecDeque<Due>,
    planned_in: Option<u64>,
    busy_ticks: u32,
    /// When the last write began, and whether it was short.
    began: Nanos,
    is_short: bool,
    /// How long the last one that has ended took, until that is asked for.
    write_time: Nanos,
    slow_writes: u8,
}

impl Journal {
    /// The journal of a core whose log goes on behind `recovered`.
    pub fn new(config: &CoreConfig, recovered: &Recovered) -> Self {
        let mut writer = match config.durability {
            Durability::Memory => None,
            Durability::Fsync => Some(Writer::resume(config.log, config.segment_bytes, recovered)),
        };
        if let Some(writer) = &mut writer {
            writer.draw_watermark(config.seed);
        }
        Journal {
            writer,
            waiting: VecDeque::new(),
            checkpoints: VecDeque::new(),
            room_bytes: u64::MAX,
            limits: LogLimits::NONE,
            due: VecDeque::new(),
            planned_in: None,
            busy_ticks: 0,
            began: Nanos(0),
            is_short: false,
            write_time: Nanos(0),
            slow_writes: 0,
        }
    }

    /// The log, if there is one.
    pub fn writer(&mut self) -> Option<&mut Writer> {
        self.writer.as_mut()
    }

    /// Has the log of a shard begin with the empty store of its founder, at once. What it had of
    /// that shard is gone.
    pub fn begin_with_founder(&mut self, shard: ShardId, founder: &Replica) {
        let (Some(writer), Some(head)) = (&mut self.writer, founder.checkpoint_head()) else {
            return;
        };
        writer.replace(shard, &head, |out| founder.store().snapshot(out));
        writer.want();
        self.checkpoints.retain(|checkpoint| checkpoint.shard != shard);
    }

    /// Begins the checkpoint of a store of so many bytes that replaces what the log has of its
    /// shard. Says whether there is a log.
    pub fn begin_installation(
        &mut self,
        shard: ShardId,
        head: &CheckpointHead,
        store_bytes: u64,
    ) -> bool {
        let Some(writer) = &mut self.writer else { return false };
        let generation = writer.begin_replacement(shard, head);
        let (pace, purpose) = (Pace::Hurried, SnapshotUse::Installation);
        self.checkpoints.retain(|checkpoint| checkpoint.shard != shard);
        let begun = CheckpointUnderWay { shard, generation, store_bytes, pace, purpose };
        self.checkpoints.push_back(begun);
        true
    }

    /// Whether a replica waits for the end of a checkpoint.
    pub fn is_installing(&self) -> bool {
        self.checkpoints.iter().any(|begun| begun.purpose == SnapshotUse::Installation)
    }

    /// Lets `waiting` wait until everything added so far is durable.
    pub fn wait(&mut self, waiting: Waiting) {
        if let Some(writer) = &mut self.writer {
            writer.want();
            self.waiting.push_back((writer.batch(), waiting));
        }
    }

    /// Lets `waiting` wait for those who wait already, and no longer.
    pub fn wait_behind(&mut self, waiting: Waiting) {
        match self.waiting.back() {
            Some((batch, _)) => self.waiting.push_back((*batch, waiting)),
            None => self.wait(waiting),
        }
    }

    /// Takes the completion of a write; returns how many of those who wait may go on.
    pub fn complete(&mut self, id: u64, now: Nanos) -> usize {
        let Some(writer) = &mut self.writer else {
            panic!("disk operation {id} completed, and there is no log")
        };
        let durable = writer.complete(id);
        self.busy_ticks = 0;
        self.write_time = Nanos(now.0.saturating_sub(self.began.0));
        let is_slow = self.is_short && self.write_time > SLOW_WRITE;
        self.slow_writes = if is_slow { self.slow_writes.saturating_add(1) } else { 0 };
        self.waiting.iter().take_while(|(batch, _)| *batch <= durable).count()
    }

    /// Whether a write is under way.
    pub fn is_busy(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_busy)
    }

    /// How long the last write took that has ended since this was last asked, or how long the one
    /// under way has taken so far, whichever is more.
    pub fn take_write_time(&mut self, now: Nanos) -> Nanos {
        let age = if self.is_busy() { now.0.saturating_sub(self.began.0) } else { 0 };
        std::mem::take(&mut self.write_time).max(Nanos(age))
    }

    /// Whether proposals wait for the end of the write under way (ADR 51). If that comes soon, they
    /// make fewer entries. If it is overdue, they can still be given to another leader. Behind a
    /// disk that is merely slow they would be a sync later at the followers'.
    pub fn holds_proposals(&self) -> bool {
        self.is_busy() && (self.slow_writes < SLOW_WRITES || self.busy_ticks >= OVERDUE_TICKS)
    }

    /// How many wait.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Bytes that are not under way to the disk yet.
    pub fn unwritten_bytes(&self) -> usize {
        self.writer.as_ref().map_or(0, Writer::unwritten_bytes)
    }

    /// Takes out who has waited longest.
    pub fn next_ripe(&mut self) -> Option<Waiting> {
        self.waiting.pop_front().map(|(_, waiting)| waiting)
    }

    /// Once per tick, with what the core's stores hold in all.
    pub fn tick(&mut self, store_bytes: u64, segment_bytes: u64) {
        let Some(writer) = &mut self.writer else { return };
        writer.tick();
        self.busy_ticks = match writer.is_busy() {
            true => self.busy_ticks.saturating_add(1),
            false => 0,
        };
        let disk_bytes = writer.live_bytes().saturating_add(self.room_bytes);
        self.limits = LogLimits::new(store_bytes, segment_bytes, disk_bytes);
        self.planned_in = None;
    }

    /// The checkpoint that is to begin now, and its pace. `stores` tells what each shard's holds,
    /// in bytes; it is gone through once for each segment and tick at most.
    ///
    /// A checkpoint begins behind everything that waits to be written. So it does not wait for the
    /// end of those before it if they will have ended by then: that would go without one.
    /// Installations count as what waits. They come unasked, and might follow each other for ever.
    pub fn next_checkpoint(
        &mut self,
        stores: impl Iterator<Item = (ShardId, u64)>,
    ) -> Option<(ShardId, Pace)> {
        let writer = self.writer.as_ref()?;
        if writer.live_bytes() <= self.limits.free_bytes {
            return None;
        }
        if self.planned_in.replace(writer.segment()) != Some(writer.segment()) {
            let holders = stores.filter_map(|(shard, store_bytes)| {
                Some(Holder { shard, reach_bytes: writer.reach_bytes(shard)?, store_bytes })
            });
            self.due = checkpoint_plan::plan(holders.collect(), self.limits);
        }
        // Who has got a checkpoint since, by the plan or as a snapshot from elsewhere, is done.
        while writer.reach_bytes(self.due.front()?.holder.shard)
            != Some(self.due[0].holder.reach_bytes)
        {
            self.due.pop_front();
        }
        let begun_bytes = self.begun_bytes(SnapshotUse::Checkpoint);
        let unwritten_bytes =
            writer.unwritten_bytes() as u64 + self.begun_bytes(SnapshotUse::Installation);
        let next = self.due.front()?;
        (begun_bytes <= self.pace().factor() * unwritten_bytes)
            .then(|| (next.holder.shard, next.pace(begun_bytes + unwritten_bytes)))
    }

    /// What the stores held whose checkpoints have begun for this purpose. Empty ones count too, or
    /// thousands would begin in one turn, and each look at all others.
    fn begun_bytes(&self, purpose: SnapshotUse) -> u64 {
        const STORE_BYTES_MIN: u64 = 4 << 10;
        let begun = self.checkpoints.iter().filter(|begun| begun.purpose == purpose);
        begun.map(|begun| begun.store_bytes.max(STORE_BYTES_MIN)).sum()
    }

    /// Whether the disk has no more room than checkpoints may need.
    pub fn is_short_of_room(&self) -> bool {
        self.room_bytes <= self.limits.needed_bytes
    }

    /// The pace that is enough for all checkpoints that have begun.
    pub fn pace(&self) -> Pace {
        self.checkpoints.iter().map(|begun| begun.pace).max().unwrap_or(Pace::Easy)
    }

    /// Whether the disk has not answered for so long that others should lead.
    pub fn is_stalled(&self) -> bool {
        self.busy_ticks >= STALLED_TICKS
    }

    /// Whether it is half way there. Followers whose disks have stopped with their leader's have
    /// told that by the time it would leave.
    pub fn hangs(&self) -> bool {
        self.busy_ticks >= STALLED_TICKS / 2
    }

    /// Whether a write is wanted and none is under way. The next chunk of a checkpoint wants one.
    pub fn is_due(&self) -> bool {
        let Some(writer) = &self.writer else { return false };
        !writer.is_busy() && (writer.is_wanted() || !self.checkpoints.is_empty())
    }

    /// The next write, if it is due. `written` is memory for later records.
    pub fn next_write(&mut self, written: Vec<u8>, now: Nanos) -> Option<DiskOperation> {
        let writer = self.writer.as_mut()?;
        writer.recycle(written);
        let is_short = writer.next_frame_bytes() <= SHORT_WRITE_BYTES;
        writer.next_write().inspect(|_| (self.began, self.is_short) = (now, is_short))
    }

    /// What the log no longer needs.
    pub fn release(&mut self) -> Option<DiskOperation> {
        self.writer.as_mut()?.release()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::tests::config;

    #[test]
    fn a_slow_write_counts_once_although_no_other_follows_it() {
        let config = CoreConfig { durability: Durability::Fsync, ..config() };
        let mut journal = Journal::new(&config, &Recovered::default());
        journal.write_time = Nanos(300_000_000);
        assert_eq!([1, 2].map(|now| journal.take_write_time(Nanos(now)).0), [300_000_000, 0]);
    }
}
