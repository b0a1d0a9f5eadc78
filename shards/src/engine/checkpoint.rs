//! Checkpoints of the core's own replicas, into its log.
//!
//! [The plan](super::checkpoint_plan) says whose begins when. A part goes with each write, and a
//! completed write asks for the next, so that a disk with time to spare is soon done with it.
//!
//! On a disk without, each write takes along at least as much of a checkpoint as it has of anything
//! else: the log comes to an end of its growth however much is written.

use raft::eraftpb::HardState;

use super::Core;
use super::checkpoint_plan::Pace;
use super::homes::{Home, Member};
use super::journal::CheckpointUnderWay;
use super::replica::SnapshotUse;
use crate::contract::Event;
use crate::store::SnapshotProgress;
use crate::wal::{ReplicaRecord, Stage};

/// Bytes of a checkpoint that go with a write at least. They cost hardly more than a few.
const SHARE_BYTES_MIN: usize = 128 << 10;
/// The same while a replica waits for one: a disk that syncs slowly is used as fully as by entries.
const AWAITED_SHARE_BYTES_MIN: usize = 1 << 20;
/// And at most. A frame that asks for more has all that a follower has not applied, at the head of
/// a checkpoint: the core would stand still for several times as long as it takes to copy that.
const SHARE_BYTES_MAX: usize = 64 << 20;
/// Room for the record with which a chunk ends, unless that is long.
const CHUNK_EXCESS_BYTES: usize = 64 << 10;

impl Core {
    /// Once per tick: begins a checkpoint if the log has outgrown what the stores hold.
    pub(super) fn tick_journal(&mut self, store_bytes: u64, events: &mut Vec<Event>) {
        self.journal.tick(store_bytes, self.config.segment_bytes);
        self.begin_checkpoints(events);
    }

    fn begin_checkpoints(&mut self, events: &mut Vec<Event>) {
        while self.begin_checkpoint(events).is_some() {}
    }

    /// Begins the next checkpoint that is due, if its shard can have one.
    fn begin_checkpoint(&mut self, events: &mut Vec<Event>) -> Option<()> {
        let stores = self.inhabited.iter().filter_map(|&shard| {
            Some((shard, self.homes[usize::from(shard.0)].as_ref()?.store_bytes()))
        });
        let (shard, pace) = self.journal.next_checkpoint(stores)?;
        // Soon there would be no room for the checkpoint that makes some.
        if self.journal.is_short_of_room() {
            for ended in self.transfers.interrupt(shard) {
                events.push(Event::SnapshotInterrupted(shard, ended.to.node()));
                self.end_transfer(ended);
            }
        }
        let writer = self.journal.writer()?;
        let home = self.homes.get_mut(usize::from(shard.0))?.as_mut()?;
        let head = match &mut home.member {
            Member::Replica(replica) => replica.begin_checkpoint(),
            Member::Outsider(_) => None,
        };
        match (&mut home.member, head) {
            (Member::Replica(replica), Some(head)) => {
                let generation = replica
                    .with_unapplied(|entries| writer.begin_checkpoint(shard, &head, entries));
                let store_bytes = replica.store().bytes();
                let purpose = SnapshotUse::Checkpoint;
                let begun = CheckpointUnderWay { shard, generation, store_bytes, pace, purpose };
                self.journal.checkpoints.push_back(begun);
            }
            (Member::Replica(replica), None) if replica.formation().is_some() => {
                // It can have none now. Those behind it wait as well: they could release no segment
                // before it does.
                return None;
            }
            _ => writer.restate(shard, &record_of(home)),
        }
        Some(())
    }

    /// Adds to the write that begins what checkpoints are to have of it. The next one begins here
    /// as soon as it is due: until the next tick much might be written.
    pub(super) fn pump_checkpoint(&mut self, events: &mut Vec<Event>) {
        let Some(writer) = self.journal.writer() else { return };
        let beside_bytes = writer.next_frame_bytes();
        // What a frame leaves of a segment because it does not fit is as good as written.
        let bytes_max = writer.next_frame_bytes_max().unwrap_or(usize::MAX);
        let share_bytes_min =
            if self.journal.is_installing() { AWAITED_SHARE_BYTES_MIN } else { SHARE_BYTES_MIN };
        loop {
            self.begin_checkpoints(events);
            let Some(&under_way) = self.journal.checkpoints.front() else { return };
            let share_bytes = share_bytes(beside_bytes, self.journal.pace()).max(share_bytes_min);
            let full_bytes = bytes_max.min(beside_bytes + share_bytes);
            let Some(writer) = self.journal.writer() else { return };
            writer.want();
            let left_bytes = full_bytes.saturating_sub(writer.next_frame_bytes());
            if left_bytes == 0 || !writer.takes_chunks(under_way.shard, under_way.generation) {
                return;
            }
            if !self.add_chunk(under_way, left_bytes) {
                return;
            }
        }
    }

    /// Returns whether the turn has time for another.
    fn add_chunk(&mut self, under_way: CheckpointUnderWay, bytes_max: usize) -> bool {
        let CheckpointUnderWay { shard, generation, purpose, store_bytes, .. } = under_way;
        let Some(writer) = self.journal.writer() else { return false };
        let (mut progress, mut bytes) = (SnapshotProgress::Abandoned, 0);
        let mut hard_state = HardState::default();
        if let Some(Some(Home { member: Member::Replica(replica), .. })) =
            self.homes.get_mut(usize::from(shard.0))
        {
            writer.checkpoint_chunk(shard, generation, |out| {
                // A frame that grows record by record is copied at each doubling.
                out.reserve(bytes_max.min(store_bytes as usize) + CHUNK_EXCESS_BYTES);
                let start = out.len();
                progress = replica.snapshot_chunk(purpose, out, bytes_max);
                bytes = out.len() - start;
            });
            hard_state = replica.log().hard_state();
        }
        match progress {
            SnapshotProgress::More => return !progress.was_sparse(bytes, bytes_max),
            SnapshotProgress::Done if purpose == SnapshotUse::Installation => {
                writer.end_replacement(shard, generation, &hard_state);
                self.mark_dirty(shard);
            }
            SnapshotProgress::Done => writer.end_checkpoint(shard, generation),
            SnapshotProgress::Abandoned => writer.abandon_checkpoint(shard, generation),
        }
        self.journal.checkpoints.pop_front();
        true
    }
}

/// Bytes of checkpoints that go with so many others.
fn share_bytes(beside_bytes: usize, pace: Pace) -> usize {
    (pace.factor() as usize * beside_bytes).min(SHARE_BYTES_MAX)
}

/// What the log must know of a replica that has no state yet. An outsider that has promised nothing
/// has a record only to end those of its former life, which would keep their segments for ever.
pub(super) fn record_of(home: &Home) -> ReplicaRecord {
    let promised = match &home.member {
        Member::Outsider(outsider) => outsider.promised(),
        Member::Replica(_) => None,
    };
    ReplicaRecord { id: home.id, stage: promised.cloned().map_or(Stage::Newcomer, Stage::Outsider) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Expiry, Operation, SetCondition};
    use crate::contract::{CoreConfig, DiskOperation, Finding, Input, Now, Outputs};
    use crate::ids::{Eviction, Index, NodeId, ReplicaId, ShardId, Version};
    use crate::placement::Placement;
    use crate::reply::{Status, Token};
    use crate::request::RequestBatch;
    use crate::store::Answer;
    use crate::wal::Segment;
    use crate::wal::tests::config;

    const SEGMENT_BYTES: u64 = 1 << 20;
    /// What its clients write over and over, about 15 MB in all.
    const KEYS: usize = 500;
    static VALUE: [u8; 30_000] = [1; 30_000];
    /// Requests that its clients have under way, which are more than a frame of the log takes.
    const UNDER_WAY: usize = 40;
    /// So few that several frames fit into a segment, as they usually do.
    const FEW: usize = 7;
    const ALL_BYTES: u64 = (KEYS * VALUE.len()) as u64;

    /// A node of one core, whose disk carries out everything at once.
    struct Alone {
        core: Core,
        now: Now,
        shards: u16,
        next_key: usize,
        disk_bytes: u64,
        /// The length of each write.
        writes: Vec<usize>,
    }

    impl Alone {
        fn new(shards: u16) -> Self {
            let placement = Placement::new(vec![NodeId(1)], shards).expect("a layout");
            let (segment_bytes, shard_bytes_max) = (SEGMENT_BYTES, 32 << 20);
            let config = CoreConfig { placement, segment_bytes, shard_bytes_max, ..config() };
            let mut alone = Alone { shards, ..Alone::with(config) };
            while !(0..shards).all(|shard| alone.core.leads(ShardId(shard))) {
                alone.write(0);
            }
            alone
        }

        fn with(config: CoreConfig) -> Self {
            Alone {
                core: Core::new(config),
                now: Now::default(),
                shards: 1,
                next_key: 0,
                disk_bytes: u64::MAX,
                writes: Vec::new(),
            }
        }

        /// Writes so many values, and the log once. Returns how many are acknowledged meanwhile.
        fn write(&mut self, values: usize) -> usize {
            let (mut batch, mut outputs) = (RequestBatch::default(), Outputs::default());
            for _ in 0..values {
                let key = self.next_key % KEYS;
                self.next_key += 1;
                let operation = Operation::Set {
                    value: &VALUE,
                    flags: 0,
                    condition: SetCondition::Always,
                    expiry: Expiry::Never,
                    return_old: false,
                };
                let command = Command { key: &key.to_le_bytes(), operation };
                let shard = ShardId((key % usize::from(self.shards)) as u16);
                batch.push(shard, Token::default(), false, &command);
            }
            self.now.monotonic.0 += 2_000_000;
            let room_bytes = self.disk_bytes.saturating_sub(self.log_bytes());
            self.core.step(self.now, Input::DiskRoom(room_bytes), &mut outputs);
            self.core.step(self.now, Input::Requests(&mut batch), &mut outputs);
            self.core.step(self.now, Input::EndOfTurn, &mut outputs);
            self.core.step(self.now, Input::WriteLog, &mut outputs);
            for operation in std::mem::take(&mut outputs.disk) {
                if let DiskOperation::Write { id, bytes, .. } = operation {
                    self.writes.push(bytes.len());
                    self.core.step(self.now, Input::Disk { id, result: Ok(()) }, &mut outputs);
                }
            }
            self.core.step(self.now, Input::EndOfTurn, &mut outputs);
            let replies = &outputs.replies.headers;
            assert!(replies.iter().all(|reply| reply.status == Status::Ok));
            replies.len()
        }

        /// Writes `each` values at a time until it has written `values` in its life.
        fn write_until(&mut self, values: usize, each: usize) {
            while self.next_key < values {
                self.write(each);
            }
        }

        /// Has a replica write its store anew, as if it had been sent it, unless it is at it.
        fn install(&mut self, shard: u16) {
            let home = self.core.homes[usize::from(shard)].as_mut().expect("a home");
            if let Some(replica) = home.replica_mut().filter(|replica| !replica.is_installing()) {
                replica.install(&mut self.core.journal);
            }
        }

        fn log_bytes(&mut self) -> u64 {
            self.core.journal.writer().expect("a log").live_bytes()
        }
    }

    #[test]
    fn however_much_is_written_the_log_stays_in_proportion_to_the_stores() {
        for shards in [1, 8] {
            let mut alone = Alone::new(shards);
            let (mut answered, mut longest) = (UNDER_WAY, 0);
            while alone.next_key < 12 * KEYS {
                answered = alone.write(answered);
                let (log_bytes, store_bytes) = (alone.log_bytes(), alone.core.store_bytes());
                longest = longest.max(log_bytes);
                assert!(
                    log_bytes <= store_bytes * 7 / 2 + 4 * SEGMENT_BYTES,
                    "{shards} shards: the log has {log_bytes} bytes, and the stores {store_bytes}"
                );
            }
            assert!(longest > 2 * alone.core.store_bytes(), "nothing had to be made shorter");
        }
    }

    #[test]
    fn snapshots_that_follow_each_other_keep_no_other_shard_from_its_checkpoint() {
        let mut alone = Alone::new(8);
        alone.write_until(KEYS, FEW);
        for _ in 0..300 {
            (0..5).for_each(|shard| alone.install(shard));
            alone.write(0);
            assert!(alone.log_bytes() <= 5 * ALL_BYTES, "{} bytes", alone.log_bytes());
        }
        assert!(alone.writes.iter().sum::<usize>() as u64 > 10 * ALL_BYTES, "too few snapshots");
    }

    /// So it is behind a recovery from a damaged replica.
    #[test]
    fn a_log_that_has_nothing_sound_of_a_shard_is_kept_short_like_any_other() {
        let mut alone = Alone::new(8);
        alone.write_until(KEYS, FEW);
        alone.core.with_replica(ShardId(0), &mut Outputs::default(), |replica, courier| {
            replica.quarantine(alone.now.monotonic, Finding::Damage, courier)
        });
        alone.install(0);
        (0..10).for_each(|_| _ = alone.write(0));
        alone.write_until(8 * KEYS, FEW);
        assert!(alone.log_bytes() <= 4 * ALL_BYTES, "{} bytes", alone.log_bytes());
    }

    #[test]
    fn checkpoints_of_very_many_empty_stores_do_not_all_begin_at_once() {
        let mut alone = Alone::new(2_048);
        alone.shards = 1;
        let (mut begun_max, mut longest) = (0, 0);
        while alone.next_key < 8 * KEYS {
            alone.write(FEW);
            alone.core.begin_checkpoints(&mut Vec::new());
            begun_max = begun_max.max(alone.core.journal.checkpoints.len());
            longest = longest.max(alone.log_bytes());
        }
        assert!((1..=1_000).contains(&begun_max), "{begun_max} at once");
        assert!(longest <= 4 * ALL_BYTES, "{longest} bytes");
    }

    #[test]
    fn a_very_long_frame_takes_no_more_of_a_checkpoint_along_than_a_long_one() {
        let shares = [17, 1_000].map(|long| share_bytes(long << 20, Pace::Hurried));
        assert_eq!(shares, [51 << 20, SHARE_BYTES_MAX]);
    }

    #[test]
    fn a_log_that_nobody_writes_to_comes_to_rest_however_small_the_disk() {
        for disk_bytes in [u64::MAX, 5 * ALL_BYTES / 2] {
            let mut alone = Alone::new(8);
            alone.disk_bytes = disk_bytes;
            alone.write_until(4 * KEYS, FEW);
            (0..500).for_each(|_| _ = alone.write(0));
            alone.writes.clear();
            (0..100).for_each(|_| _ = alone.write(0));
            assert_eq!(alone.writes, [], "on a disk of {disk_bytes} bytes");
        }
    }

    #[test]
    fn a_replica_that_has_started_over_and_finds_nobody_keeps_no_segment() {
        // Nobody answers, so that its shards are never formed.
        let mut alone = Alone::with(CoreConfig { segment_bytes: SEGMENT_BYTES, ..config() });
        let former = ReplicaRecord { id: ReplicaId(11), stage: Stage::Newcomer };
        let entry = raft::eraftpb::Entry { data: vec![1; 100_000], ..Default::default() };
        alone.core.journal.writer().expect("a log").replica(ShardId(0), &former);
        for _ in 0..300 {
            let writer = alone.core.journal.writer().expect("a log");
            writer.entries(ShardId(1), [(&entry).into()].into_iter());
            writer.want();
            alone.write(0);
        }
        assert!(alone.log_bytes() <= 10 * SEGMENT_BYTES, "{} bytes", alone.log_bytes());
    }

    #[test]
    fn a_recovery_that_a_crash_cuts_short_makes_no_member_of_a_node_that_had_nothing() {
        let (mut core, shard, now) = (Core::new(config()), ShardId(0), Now::default());
        core.take_recover(shard);
        core.run_recoveries(now, &mut Outputs::default());
        assert!(core.epoch(shard).is_some());
        // As where the frame has no room for more than the beginning.
        let writer = core.journal.writer().expect("a log");
        writer.want();
        let Some(DiskOperation::Write { segment, bytes, .. }) = writer.next_write() else {
            panic!("nothing is written");
        };
        let segments = [Segment { number: segment, created_bytes: 0, bytes: &bytes }];
        let log = crate::wal::read(config().log, &segments).expect("a sound log");
        let recovered = log.restore(&config()).expect("a sound log");
        assert_eq!(recovered.replicas[&shard].formation(), None);
    }

    #[test]
    fn a_checkpoint_that_only_passes_over_entries_goes_on_with_the_next_write() {
        let placement = Placement::new(vec![NodeId(1)], 1).expect("a layout");
        let (shard_bytes_max, segment_bytes) = (32 << 20, 64 << 20);
        let config = CoreConfig { placement, shard_bytes_max, segment_bytes, ..config() };
        let mut alone = Alone::with(CoreConfig { eviction: Eviction::Sieve, ..config });
        while !alone.core.leads(ShardId(0)) {
            alone.write(0);
        }
        let write = |alone: &mut Alone, keys: std::ops::Range<u64>, round: u64| {
            let replica = alone.core.replica_mut(ShardId(0)).expect("a replica");
            for key in keys {
                let operation = Operation::Increment { delta: 1 };
                let command = Command { key: &key.to_le_bytes(), operation };
                let version = Version::new(1, Index(round << 20 | key), 0);
                replica.store_mut().apply(version, &command, Answer::Unwanted);
            }
        };
        write(&mut alone, 0..100_000, 1);
        alone.install(0);
        write(&mut alone, 1..100_000, 2);
        alone.writes.clear();
        for turn in 0.. {
            if !alone.core.journal.is_installing() {
                break;
            }
            assert!(turn < 10_000, "the checkpoint stands still");
            alone.write(0);
        }
        let short = alone.writes.iter().filter(|&&bytes| bytes < 64 << 10);
        assert!(short.count() >= 4, "{:?}", alone.writes);
    }

    #[test]
    fn checkpoints_cost_less_than_what_is_written_and_hardly_ever_hurry() {
        for (shards, percent_max) in [(3, 195), (8, 175), (32, 160)] {
            let mut alone = Alone::new(shards);
            // The shards of a new log stand in one segment, and have to hurry once.
            alone.write_until(7 * KEYS, FEW);
            alone.writes.clear();
            alone.write_until(19 * KEYS, FEW);
            let percent = 100 * alone.writes.iter().sum::<usize>() as u64 / (12 * ALL_BYTES);
            assert!(percent <= percent_max, "{shards} shards: {percent} % are written");
            let hurried = alone.writes.iter().filter(|&&bytes| bytes > 3 * FEW * VALUE.len());
            assert!(hurried.count() <= alone.writes.len() / 100, "{shards} shards");
        }
    }

    #[test]
    fn a_checkpoint_fills_the_segment_that_its_usual_share_would_not_fit_into() {
        let mut alone = Alone::new(8);
        // On such a disk checkpoints never end, and a frame with its share takes 0.6 MB.
        alone.disk_bytes = 3 * ALL_BYTES;
        alone.write_until(3 * KEYS, 5);
        alone.writes.clear();
        let first = alone.core.journal.writer().expect("a log").segment();
        alone.write_until(5 * KEYS, 5);
        let segments = alone.core.journal.writer().expect("a log").segment() - first;
        let written_bytes = alone.writes.iter().sum::<usize>() as u64;
        assert!(written_bytes > segments * SEGMENT_BYTES * 9 / 10, "{written_bytes} in {segments}");
    }

    #[test]
    fn where_the_disk_is_small_room_is_made_before_it_is_full() {
        for shards in [1, 8] {
            let mut alone = Alone::new(shards);
            alone.disk_bytes = 3 * ALL_BYTES + SEGMENT_BYTES;
            let mut answered = UNDER_WAY;
            while alone.next_key < 12 * KEYS {
                answered = alone.write(answered);
                assert!(alone.log_bytes() <= alone.disk_bytes, "the disk is full");
            }
        }
    }
}
