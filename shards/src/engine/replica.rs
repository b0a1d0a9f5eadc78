//! One member of one shard's Raft group: raft-rs around a store.
//!
//! A turn calls [`Replica::end_turn`] once: it proposes what was gathered as one entry, starts a
//! round for the gathered reads, and works off what raft-rs has [`ready`]: messages leave at once,
//! entries go to the log and to the disk operation of the turn, committed entries are applied, and
//! what became of each command is handed to the [`Courier`]. Applying is the only place where the
//! store changes.
//!
//! Invariants:
//! - Nothing is proposed and no read round starts unless this replica leads: raft-rs forwards or
//!   drops such calls silently.
//! - Messages that raft-rs wants persisted first wait for the disk operation, in order.
//! - A command of this replica's origin list is answered exactly once: by its own entry, by another
//!   leader's entry applied in its place (not done), by a snapshot or a deadline (unknown).
//! - Snapshots handed to raft-rs name the applied index of this very moment.
//!
//! The hot path, per entry, and several times per turn of a busy shard: [`Replica::end_turn`] with
//! what it calls. `benches/instructions/run` counts what it costs. What must not be added there:
//! - memory that is not used again: lists, mailboxes and the sizes of buffers are kept;
//! - a copy of the members' configuration, as `RaftLog::conf_state` makes: ticks may, turns not;
//! - a look at raft-rs' terms, which go through the log, before something waits for the answer;
//! - work for a shard that nothing has happened to.

mod apply;
mod arrears;
mod backlog;
mod bridging;
mod calm;
mod claims;
mod comparison;
mod exhaustion;
mod following;
mod gathering;
mod giving_way;
mod in_step;
mod inspect;
mod installing;
mod lanes;
mod office;
mod pacing;
mod quarantine;
mod rationing;
mod ready;
mod receiving;
mod retention;
mod salvage;
#[cfg(test)]
mod tests;
mod timekeeping;
mod touching;
mod waiting;
mod watching;
mod wrong;

use std::collections::{BTreeSet, VecDeque};

use raft::eraftpb::{HardState, Message};
use raft::{Config, RawNode, ReadOnlyOption, StateRole};

use self::arrears::ArrearsBook;
pub use self::arrears::ArrearsLimit;
use self::backlog::Backlog;
use self::bridging::FollowerLinks;
use self::claims::Claims;
use self::comparison::Comparison;
use self::following::Asked;
use self::gathering::{Gathered, Proposed, Spares};
use self::giving_way::FollowerDelays;
pub use self::giving_way::tell_delay;
pub use self::inspect::{SnapshotOpening, SnapshotUse};
use self::installing::Staged;
use self::lanes::LongMessages;
pub use self::lanes::long_bytes_min;
use self::office::{CAUGHT_UP_ENTRIES, Campaign, DOUBLINGS_MAX, SILENT_TICKS_MAX, heartbeat_ticks};
use self::pacing::Pacing;
use self::quarantine::Quarantine;
use self::rationing::Trip;
pub use self::ready::Persisting;
use self::retention::LogShare;
pub use self::retention::SpareLogBytes;
use self::timekeeping::Timekeeping;
use self::touching::TOUCHES_PER_TICK;
use super::follower_reads::FollowerReads;
use super::held_keys::HeldKeys;
use super::journal::Journal;
use super::lease::Lease;
use super::reads::{ReadBatch, Reads};
use super::{Courier, Origin, Parcel, SplitMix};
use crate::collections::Heap;
use crate::command::is_encoded_claiming;
use crate::contract::{CoreConfig, Durability, Event, LeaderView, Now};
use crate::defect::{self, Defect};
use crate::entry::EntryBuilder;
use crate::ids::{Formation, Index, Nanos, NodeId, ReplicaId, ShardId, Term};
use crate::raft_log::{FORMATION, RaftLog};
use crate::reply::Status;
use crate::store::{Opening, ShardClock, Store, StoreSettings, prefetch_address, prefetch_fields};
use crate::wal::{RecoveredReplica, Stage};

/// Proposed and not yet applied bytes of one shard, at most. Beyond it entries wait to be proposed.
const PROPOSED_BYTES_MAX: usize = 8 << 20;
/// Bytes of commands that may wait to be proposed, or for a read round. Beyond it: overloaded.
pub const GATHERED_BYTES_MAX: usize = 32 << 20;
/// While a short write is under way, commands are gathered up to this many bytes per shard and
/// proposed at its end: nothing proposed meanwhile would be durable here before the next write, and
/// one message with all of it costs the followers less than many.
const HELD_BYTES_MAX: usize = 64 << 10;
/// Messages of appended entries carry at most this much, but for a single entry.
pub const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Appends on their way to one follower.
const INFLIGHT_MESSAGES_MAX: usize = 256;
/// Who lacks entries older than so many ticks (250 ms) does not keep up, and is handed no
/// leadership.
const KEEPS_UP_TICKS: usize = 5;
/// Readies worked off in one turn before other shards get theirs.
const READIES_PER_TURN: usize = 8;

/// A replica that is, or wants to become, part of a shard.
pub struct Replica {
    shard: ShardId,
    me: ReplicaId,
    rank: usize,
    replication: usize,
    /// The nodes of the shard, the preferred leader first.
    nodes: Vec<NodeId>,
    is_succeeded_backwards: bool,
    election_ticks: usize,
    formation: Option<Formation>,
    raw: RawNode<RaftLog>,
    log: RaftLog,
    store: Box<Store>,
    heap: Heap,
    clock: ShardClock,
    timekeeping: Timekeeping,
    applied: (Index, Term),
    stopped: Option<String>,
    led_term: Option<Term>,
    last_leader_rank: Option<usize>,
    /// The last term that had a leader, as far as known here.
    last_led_term: Term,
    /// What is drawn from in terms without one.
    lottery: SplitMix,
    campaign: Campaign,
    gathered: VecDeque<Gathered>,
    gathered_bytes: usize,
    /// What writes may come to there: nothing once the log is nearly used up.
    gathered_bytes_max: usize,
    /// How often the room of the log had halved when that was last told.
    told_halvings: u8,
    claims: Claims,
    pacing: Pacing,
    trips: Vec<Trip>,
    log_share: LogShare,
    /// The first entry that a member lacks who is heard of, as the leader has said last.
    lacked_from: Index,
    /// Bytes of writes that were announced in this turn and not gathered yet.
    announced_bytes: usize,
    /// Length of the last entry that was proposed: about what the next one will need.
    last_entry_bytes: usize,
    spares: Spares,
    /// In ascending order of their indices.
    proposed: VecDeque<Proposed>,
    /// Proposed in an earlier office, at indices where `proposed` has a newer entry: truncated
    /// here, but perhaps alive elsewhere. Their fate is known when their index is applied.
    doubtful: Vec<Proposed>,
    proposed_bytes: usize,
    stamp_wanted: bool,
    /// The entry whose stamp a follower has last asked for, until that is committed.
    awaited_stamp: Option<Index>,
    /// What this replica proposes for hashing keys with, should it lead the shard first.
    key_secret: u64,
    /// Whether more is to expire or to evict, which an entry without commands may do as well.
    removal_wanted: bool,
    /// Whether it may propose one such entry.
    removal_allowed: bool,
    backlog: Backlog,
    arrears: ArrearsBook,
    follower_delays: FollowerDelays,
    follower_links: FollowerLinks,
    /// Touches that may still be proposed, or sent to the leader, in this tick.
    touch_allowance: usize,
    /// Ticks for which touches have waited that no command took along.
    touch_ticks: u32,
    reads: Reads,
    lease: Lease,
    follower_reads: FollowerReads,
    held_keys: HeldKeys,
    /// Questions of followers that wait for this leader's answer.
    questions: Vec<Asked>,
    /// Whether what is persisted must reach a disk first. In memory it is there at once.
    awaits_disk: bool,
    unpersisted: usize,
    /// What must not be said before that, in order.
    held_messages: VecDeque<Message>,
    /// Term, vote and commit index as they were last taken from raft-rs.
    recorded: HardState,
    /// The latest term that a restart would find.
    durable_term: Term,
    /// Whether raft-rs has an entry that it was not asked to send.
    has_unsent_proposal: bool,
    staged: Option<Staged>,
    /// The index of a snapshot that was restored, until somebody waits for it to be durable.
    restored: Option<Index>,
    /// Whether it is the operator's new beginning of a shard, and a crash would undo that.
    is_provisional: bool,
    /// What the store is being read for, if it is.
    snapshot_use: Option<SnapshotUse>,
    /// Ticks for which a replica that came back with its log says nothing to candidates.
    muted_ticks: u32,
    /// What candidates have asked it meanwhile: the last question of each.
    held_votes: Vec<Message>,
    /// The new incarnation that each restarted node asks in with.
    joins: Vec<(NodeId, ReplicaId)>,
    was_voter: bool,
    stable_ticks: u32,
    /// Ticks in a row at which a learner was sent entries, and had not caught up.
    learning_ticks: u32,
    /// Ticks since each node of the shard was last heard of, by rank; few when taking office.
    silent_ticks: Vec<u32>,
    long_messages: LongMessages,
    /// The last index of the log at each of the latest ticks, the oldest first.
    last_at_ticks: [Index; KEEPS_UP_TICKS],
    /// Ticks that it was [calm] for since the last one that it was there for.
    skipped_ticks: u32,
    quarantine: Quarantine,
    comparison: Comparison,
    /// Keys that somebody wants to hear of.
    watched: BTreeSet<Box<[u8]>>,
    operations: u64,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Replica")
            .field("shard", &self.shard)
            .field("me", &self.me)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

/// What raft-rs is told about a replica that begins behind `applied`.
fn raft_config(me: ReplicaId, applied: Index, election_ticks: usize, replication: usize) -> Config {
    Config {
        id: me.0,
        election_tick: election_ticks,
        heartbeat_tick: heartbeat_ticks(election_ticks),
        applied: applied.0,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: election_ticks,
        // Exclusive: the last place of a replica that is late and has backed off, and the tick
        // that a mute one adds.
        max_election_tick: ((election_ticks + 4 * replication) << DOUBLINGS_MAX) + 2,
        read_only_option: match defect::is(Defect::LeaseOfRaftRs) {
            true => ReadOnlyOption::LeaseBased,
            false => ReadOnlyOption::Safe,
        },
        // Followers learn the commit index with the next append or heartbeat: a message less
        // per entry and follower.
        skip_bcast_commit: true,
        batch_append: true,
        ..Config::default()
    }
}

impl Replica {
    /// A founder of a shard.
    ///
    /// # Panics
    /// If raft-rs refuses the configuration, which is constant.
    pub fn found(
        config: &CoreConfig,
        now: Now,
        shard: ShardId,
        me: ReplicaId,
        formation: Formation,
    ) -> Self {
        let log = RaftLog::formed(formation.members.iter().map(|id| id.0).collect());
        Self::start(config, now, shard, me, log, Some(formation))
    }

    /// A replica with nothing, which waits for the leader to take it in.
    pub fn join(config: &CoreConfig, now: Now, shard: ShardId, me: ReplicaId) -> Self {
        let mut replica = Self::start(config, now, shard, me, RaftLog::joining(), None);
        replica.clock = ShardClock::after_gap(replica.store.stamp(), now);
        replica
    }

    /// A replica that comes back with its log.
    ///
    /// What it promised a leader before it stopped it does not remember. Therefore it answers no
    /// candidate before an election timeout has passed: somebody may hold a lease that counts on
    /// it. It campaigns no earlier than that by itself.
    pub fn resume(
        config: &CoreConfig,
        now: Now,
        shard: ShardId,
        recovered: RecoveredReplica,
    ) -> Self {
        let RecoveredReplica { record, hard_state, applied, conf_state, entries, store, .. } =
            recovered;
        let formation = match record.stage {
            Stage::Member(formation) => Some(formation),
            Stage::Outsider(_) | Stage::Newcomer => None,
        };
        let is_alone = conf_state.voters == [record.id.0];
        let log = RaftLog::recovered(applied, hard_state, conf_state, entries);
        let mut replica = Self::start(config, now, shard, record.id, log, formation);
        replica.store = store;
        replica.clock = ShardClock::after_gap(replica.store.stamp(), now);
        // The first tick may come at once, and is none.
        let is_mute = !is_alone && !defect::is(Defect::VoteRightAfterRestart);
        replica.muted_ticks = if is_mute { config.election_ticks + 1 } else { 0 };
        replica.was_voter = replica.is_voter();
        replica.resume_quarantine(now.monotonic, recovered.is_damaged);
        replica
    }

    fn start(
        config: &CoreConfig,
        now: Now,
        shard: ShardId,
        me: ReplicaId,
        log: RaftLog,
        formation: Option<Formation>,
    ) -> Self {
        let applied = log.applied();
        let nodes: Vec<_> = config.placement.replicas(shard).collect();
        let replication = nodes.len();
        let election_ticks = config.election_ticks as usize;
        let raft_config = raft_config(me, applied.0, election_ticks, replication);
        log.make_stubs_from(config.stub_bytes_min);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = match RawNode::new(&raft_config, log.clone(), &logger) {
            Ok(raw) => raw,
            Err(error) => panic!("raft-rs refused a constant configuration: {error}"),
        };
        let settings = StoreSettings::of(config);
        let mut attempts = SplitMix(config.seed.rotate_left(17) ^ me.0);
        Replica {
            shard,
            me,
            rank: nodes.iter().position(|&node| node == me.node()).unwrap_or(0),
            replication,
            nodes,
            is_succeeded_backwards: config.placement.is_succeeded_backwards(shard),
            election_ticks,
            heap: config.heap,
            formation,
            recorded: raw.raft.hard_state(),
            durable_term: Term(raw.raft.term),
            arrears: ArrearsBook::new(log.last()),
            follower_delays: FollowerDelays::default(),
            follower_links: FollowerLinks::default(),
            raw,
            log,
            store: Box::new(Store::new(settings)),
            clock: ShardClock::at_wall_clock(now),
            timekeeping: Timekeeping::new(now),
            applied,
            stopped: None,
            led_term: None,
            last_leader_rank: None,
            last_led_term: FORMATION.1,
            lottery: SplitMix(config.seed ^ me.0),
            campaign: Campaign::default(),
            gathered: VecDeque::new(),
            gathered_bytes: 0,
            gathered_bytes_max: GATHERED_BYTES_MAX,
            told_halvings: 0,
            claims: Claims::new(config.request_deadline, config.tick),
            pacing: Pacing::new(config.request_deadline),
            trips: Vec::new(),
            log_share: LogShare::default(),
            lacked_from: Index(0),
            announced_bytes: 0,
            last_entry_bytes: 0,
            spares: Spares::default(),
            proposed: VecDeque::new(),
            doubtful: Vec::new(),
            proposed_bytes: 0,
            stamp_wanted: false,
            awaited_stamp: None,
            key_secret: attempts.next() | 1,
            removal_wanted: false,
            removal_allowed: false,
            backlog: Backlog::behind(applied.0),
            touch_allowance: TOUCHES_PER_TICK,
            touch_ticks: 0,
            reads: Reads::new(attempts.next()),
            lease: Lease::new(config),
            follower_reads: FollowerReads::new(attempts.next()),
            held_keys: HeldKeys::default(),
            questions: Vec::new(),
            awaits_disk: config.durability == Durability::Fsync,
            unpersisted: 0,
            held_messages: VecDeque::new(),
            has_unsent_proposal: false,
            staged: None,
            restored: None,
            is_provisional: false,
            snapshot_use: None,
            muted_ticks: 0,
            held_votes: Vec::new(),
            joins: Vec::new(),
            was_voter: false,
            stable_ticks: 0,
            learning_ticks: 0,
            silent_ticks: vec![0; replication],
            long_messages: LongMessages::default(),
            last_at_ticks: [Index(0); KEEPS_UP_TICKS],
            skipped_ticks: 0,
            quarantine: Quarantine::default(),
            comparison: Comparison::default(),
            watched: BTreeSet::new(),
            operations: 0,
        }
    }

    /// Its Raft id.
    pub fn id(&self) -> ReplicaId {
        self.me
    }

    /// The formation it is part of; `None` until it was taken in.
    pub fn formation(&self) -> Option<&Formation> {
        self.formation.as_ref()
    }

    /// Whether it is the only voter of its shard.
    fn is_alone(&self) -> bool {
        let conf = self.log.conf_state();
        conf.voters == [self.me.0]
    }

    /// Whether it has nothing of the shard it waits to be taken into, and nothing under way.
    pub fn is_untouched(&self) -> bool {
        self.formation.is_none() && self.unpersisted == 0
    }

    /// Whether it leads, as raft-rs sees it.
    pub fn leads(&self) -> bool {
        self.stopped.is_none() && self.raw.raft.state == StateRole::Leader
    }

    /// Whether it takes part in nothing any more.
    pub fn has_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Whether it has been taken in as a voter.
    pub fn is_voter(&self) -> bool {
        self.log.conf_state().voters.contains(&self.me.0)
    }

    /// What it believes of the leader.
    pub fn view(&self) -> LeaderView {
        let raft = &self.raw.raft;
        // raft-rs forgets a leader when it campaigns, which one without a vote never does.
        let is_gone = !raft.promotable() && raft.pass_election_timeout()
            || self.has_stopped() && raft.leader_id == self.me.0;
        LeaderView {
            term: Term(raft.term),
            leader: (raft.leader_id != 0 && !is_gone).then(|| ReplicaId(raft.leader_id).node()),
        }
    }

    /// Whether it stands for election in a term that no other node knows of, since it is not on
    /// its disk yet. If that fails, the term will never have been.
    pub fn has_unheard_term(&self) -> bool {
        let raft = &self.raw.raft;
        matches!(raft.state, StateRole::Candidate | StateRole::PreCandidate)
            && self.awaits_disk
            && Term(raft.term) > self.durable_term
    }

    /// Takes a command. The caller has made sure that this replica leads.
    pub fn submit(&mut self, parcel: &Parcel<'_>) -> Result<(), Status> {
        assert!(self.leads(), "a command for a replica that does not lead");
        self.operations += 1;
        if parcel.is_read {
            return self.submit_read(parcel);
        }
        if self.gathered_bytes + parcel.command.len() > self.gathered_bytes_max
            && !self.claims.is_awaited(parcel.command, parcel.origin)
        {
            return Err(Status::Overloaded);
        }
        self.gather(parcel);
        if is_encoded_claiming(parcel.command) {
            self.note_transaction();
        }
        Ok(())
    }

    /// The same for a long write, which is the beginning of an entry.
    pub fn submit_long(
        &mut self,
        entry: EntryBuilder,
        origin: Origin,
        ordered: bool,
        deadline: Nanos,
    ) -> Result<(), Status> {
        assert!(self.leads(), "a command for a replica that does not lead");
        self.operations += 1;
        if self.gathered_bytes + entry.bytes_len() > self.gathered_bytes_max
            && !self.claims.is_awaited(entry.encoded(), origin)
        {
            return Err(Status::Overloaded);
        }
        self.gather_long(entry, origin, ordered, deadline);
        self.note_transaction();
        Ok(())
    }

    /// A read behind writes that are not proposed yet rides on the entry that will carry the last
    /// of them: it runs right where its connection put it, and the entry's commit confirms it.
    /// The commit of an entry that was proposed before the read came in would not: another leader
    /// may have committed that entry long ago, and later writes since.
    fn submit_read(&mut self, parcel: &Parcel<'_>) -> Result<(), Status> {
        if self.reads.gathered_bytes() + parcel.command.len() > GATHERED_BYTES_MAX {
            return Err(Status::Overloaded);
        }
        if parcel.ordered {
            if let Some(gathered) = self.gathered.back_mut() {
                gathered.take_along(parcel);
                return Ok(());
            }
            if defect::is(Defect::ReadConfirmedByEarlierWrite)
                && let Some(last) = self.proposed.back_mut()
            {
                last.riders.push(usize::MAX, parcel);
                return Ok(());
            }
            self.reads.push(parcel, self.last_proposed());
            return Ok(());
        }
        self.reads.push(parcel, Index(0));
        Ok(())
    }

    /// The entry that an ordered read has to wait for. What was proposed in an earlier term is in
    /// this leader's log, which it applies before it reads, or lost for good.
    fn last_proposed(&self) -> Index {
        let term = Term(self.raw.raft.term);
        let last = self.proposed.back().filter(|last| last.term == term);
        last.map_or(Index(0), |last| last.index)
    }

    /// Tells raft-rs how a snapshot transfer to `to` ended.
    pub fn report_snapshot(&mut self, to: ReplicaId, is_done: bool) {
        let status =
            if is_done { raft::SnapshotStatus::Finish } else { raft::SnapshotStatus::Failure };
        self.raw.report_snapshot(to.0, status);
        if !is_done {
            self.note_snapshot_lost(to);
        }
    }

    /// Lets raft-rs send snapshots, or not while all places for them are taken. The store can be
    /// read for one at a time. Who does not lead sends none, and spares itself a look at its store.
    pub fn allow_snapshots(&self, allowed: bool) {
        self.log.allow_snapshots(allowed && self.leads() && !self.is_snapshotting());
    }

    /// Tells raft-rs that messages to `node` were lost.
    pub fn report_unreachable(&mut self, node: NodeId) {
        let conf = self.log.conf_state();
        for &id in conf.voters.iter().chain(&conf.learners) {
            if ReplicaId(id).node() == node && id != self.me.0 {
                self.raw.report_unreachable(id);
                self.long_messages.forget(id);
            }
        }
    }

    /// Asks for the memory that the replica's own fields lead to, and that a message or a turn
    /// comes by.
    pub fn prefetch_parts(&self) {
        self.log.prefetch();
        prefetch_address(self.silent_ticks.as_ptr());
        prefetch_address(self.nodes.as_ptr());
        prefetch_address(self.raw.raft.msgs.as_ptr());
        prefetch_address(self.raw.raft.raft_log.unstable.entries.as_ptr());
        self.proposed.front().into_iter().for_each(prefetch_fields);
        self.gathered.front().into_iter().for_each(prefetch_fields);
    }

    /// One Raft tick. `avoid` lists nodes that must not be handed the leadership.
    ///
    /// What a replica waits for here must keep it from being [calm].
    pub fn tick(&mut self, now: Now, avoid: &[NodeId], courier: &mut Courier<'_>) {
        if self.stopped.is_some() {
            return;
        }
        let is_draining = avoid.contains(&self.me.node()) || self.withholds();
        let muted = usize::from(self.muted_ticks > 0);
        let ticks = self.election_timeout_ticks(is_draining) + muted;
        self.raw.raft.set_randomized_election_timeout(ticks);
        let stands_back = self.stands_back();
        if !self.has_forgotten() && !stands_back {
            self.tick_campaign();
            self.raw.tick();
        }
        self.tick_mute();
        self.tick_long_messages(courier.outbox);
        if self.is_alone() && self.raw.raft.state == StateRole::Follower && !stands_back {
            // Nobody else can lead, and nobody's lease rests on this replica.
            let _ = self.raw.campaign();
        }
        self.skipped_ticks = 0;
        self.count_tick();
        self.claims.tick(now.monotonic, self.gathered.front());
        if defect::is(Defect::EvictionOnFollowersOwn) && !self.leads() {
            self.store.evict_to(self.store.bytes_max() / 10 * 9);
        }
        if let Some(attempt) = self.reads.tick() {
            self.request_read_index(attempt, courier);
        }
        self.tick_follower_reads(now, courier);
        self.tick_touches(courier);
        self.store.free_some();
        self.store.compact_at_tick();
        self.store.relocate_collections(self.heap, courier.work.relocation_bytes());
        self.expire(now.monotonic, courier);
        self.tick_exhaustion(courier);
        self.last_at_ticks.rotate_left(1);
        self.last_at_ticks[KEEPS_UP_TICKS - 1] = self.log.last();
        self.tick_standings(courier);
        self.tick_comparison(now.monotonic, courier);
        self.tick_trips();
        self.compact();
        if self.leads() {
            self.tick_pacing(now.monotonic, courier);
            self.tick_membership(avoid);
            self.tick_preference(avoid, is_draining, courier);
            self.tick_time(now, courier);
            self.removal_wanted |= self.store.is_above_limit();
        }
    }

    /// Whether it is the only voter and must not campaign yet. Such a one is elected without a
    /// write, and raft-rs panics at a new leader whose log is not durable.
    fn stands_back(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_unwritten = || self.is_provisional || log.persisted < log.last_index();
        !self.leads() && is_unwritten() && self.is_alone()
    }

    /// Candidates get their answers when an election timeout has passed since the start.
    fn tick_mute(&mut self) {
        self.muted_ticks = self.muted_ticks.saturating_sub(1);
        if self.muted_ticks == 0 {
            for message in std::mem::take(&mut self.held_votes) {
                let _ = self.raw.step(message);
            }
        }
    }

    fn rank_of(&self, id: u64) -> Option<usize> {
        let node = ReplicaId(id).node();
        self.nodes.iter().position(|&known| known == node)
    }

    /// Answers all who wait for an entry, and for reads that ride on it.
    fn fail_proposed(
        &self,
        proposed: &Proposed,
        write: Status,
        read: Status,
        courier: &mut Courier<'_>,
    ) {
        for origin in proposed.waiting.iter() {
            courier.fail(self.shard, self.view(), &[origin], write);
        }
        self.fail_batch(proposed.riders.batch(), read, courier);
    }

    fn fail_batch(&self, batch: &ReadBatch, status: Status, courier: &mut Courier<'_>) {
        for parcel in batch.iter() {
            courier.fail(self.shard, self.view(), &[parcel.origin], status);
        }
    }

    /// Ends the turn: proposes, sends, appends, applies, answers. `journal` takes what must become
    /// durable. Returns whether there is more to do at once.
    pub fn end_turn(&mut self, now: Now, journal: &mut Journal, courier: &mut Courier<'_>) -> bool {
        for _ in 0..READIES_PER_TURN {
            if self.stopped.is_some() {
                self.abandon(courier);
                return false;
            }
            if self.leads() {
                self.announced_bytes = 0;
                if self.led_term != Some(Term(self.raw.raft.term)) {
                    self.take_over_time(now, courier);
                    self.require_own_disk();
                }
                // Rounds first: an entry that bars reads must be proposed after they came in, and
                // their index must lie before it.
                self.start_reads(now, courier);
                self.tell_awaited_stamp();
                if self.is_paced() {
                    // What the slowest follower acknowledges leads to no applying, which would cut.
                    self.compact();
                }
                let is_held = journal.holds_proposals() && self.gathered_bytes < HELD_BYTES_MAX;
                if !is_held {
                    self.propose_gathered(now);
                }
                if defect::is(Defect::ReplyBeforeCommit) {
                    self.answer_proposed(courier);
                }
            } else {
                self.refuse_questions(courier);
                self.drop_surplus_messages();
            }
            let (was_paced, wanted_stamp) = (self.is_paced(), self.reads.wants_stamp());
            self.ask_leader(courier);
            self.follow_commit();
            let has_ready = self.has_ready();
            // More may be committed behind a full backlog, and is ready once that has room.
            let has_more = has_ready || self.backlog.is_full();
            if has_ready {
                self.work_off_ready(now, journal, courier);
            } else {
                self.apply(now, courier);
            }
            let has_reads_left = self.run_reads(now, courier) | self.run_follower_reads(courier);
            self.note_office(courier);
            if !has_more || !self.has_to_go_on() {
                // What could not be proposed in this pass waits for whatever has kept it back.
                let is_released = was_paced && !self.is_paced();
                let is_news = is_released || !wanted_stamp && self.reads.wants_stamp();
                let waits_busily = defect::is(Defect::TurnsInVain) && !self.proposed.is_empty();
                let has_work_left = has_reads_left || self.has_to_apply() || waits_busily;
                return has_work_left || is_news && self.has_to_propose();
            }
        }
        true
    }

    /// Whether another pass of the turn may find something to do, besides applying.
    fn has_to_go_on(&self) -> bool {
        let is_asked = self.reads.is_gathering() || !self.questions.is_empty();
        let serves = self.leads() && (is_asked || self.has_to_propose());
        serves || !self.follower_reads.is_empty() || self.has_ready()
    }

    /// Whether it would propose an entry: commands wait for one, or reads for its stamp.
    pub fn has_to_propose(&self) -> bool {
        self.leads() && (self.wants_stamp() || self.has_commands_to_propose())
    }

    fn has_commands_to_propose(&self) -> bool {
        !self.gathered.is_empty() && !self.claims.is_held() && !self.is_paced()
    }

    fn wants_stamp(&self) -> bool {
        let goes_on_removing = self.removal_wanted && self.removal_allowed;
        self.stamp_wanted || self.reads.wants_stamp() || goes_on_removing
    }

    fn propose_gathered(&mut self, now: Now) {
        if !self.has_commands_to_propose() && !self.wants_stamp() {
            return;
        }
        let transferring = self.raw.raft.lead_transferee.is_some() || self.withholds();
        // The log does not count what is proposed here yet. A stamp needs no room.
        let end_bytes = self.proposed_bytes.saturating_add(self.unpaced_bytes().max(1));
        while !transferring && self.proposed_bytes < PROPOSED_BYTES_MAX.min(end_bytes) {
            let next = self.has_commands_to_propose().then(|| self.gathered.pop_front()).flatten();
            let mut gathered = match next {
                Some(gathered) => gathered,
                None if self.wants_stamp() && self.raw.raft.commit_to_current_term() => {
                    Gathered::default()
                }
                None => return,
            };
            self.gathered_bytes -= gathered.builder.bytes_len();
            self.claims.note_proposed(&gathered);
            let touches = self.touches_to_propose();
            let data = gathered.builder.finish(Opening {
                stamp: self.next_stamp(now),
                touches: &touches,
                key_secret: self.store.wants_key_secret().then_some(self.key_secret),
            });
            let bytes = data.len();
            self.last_entry_bytes = bytes;
            let index = Index(self.raw.raft.raft_log.last_index() + 1);
            let term = Term(self.raw.raft.term);
            let data = self.log.lay_data_aside(index, term, data);
            self.propose(data);
            self.stamp_wanted = false;
            (self.removal_wanted, self.removal_allowed) = (false, false);
            self.reads.stamped(index);
            let has_riders =
                !gathered.riders.batch().is_empty() && !defect::is(Defect::RidersOvertakeReads);
            if gathered.bars_reads || has_riders {
                self.reads.bar(index, term);
            }
            self.proposed_bytes += bytes;
            while self.proposed.back().is_some_and(|last| last.index >= index) {
                self.doubtful.extend(self.proposed.pop_back());
            }
            self.proposed.push_back(Proposed {
                index,
                term,
                bytes,
                waiting: gathered.waiting,
                riders: gathered.riders,
            });
        }
    }

    /// Confirms gathered reads by the lease, or else starts a round for them. A lease that reads
    /// make use of is renewed before it ends, by a round that no read waits for.
    fn start_reads(&mut self, now: Now, courier: &mut Courier<'_>) {
        let term = Term(self.raw.raft.term);
        let is_asked = self.reads.is_gathering() || !self.questions.is_empty();
        if !is_asked && !self.lease.wants_renewal(term, now.monotonic) {
            return;
        }
        if !self.raw.raft.commit_to_current_term() || self.withholds() {
            return;
        }
        if defect::is(Defect::AnswersWithoutProof) {
            self.answer_all(now, courier);
        }
        if is_asked && self.lease.holds(term, now.monotonic) {
            self.answer_all(now, courier);
            if self.applied.1 == term {
                let index = match defect::is(Defect::LeaseReadOnLaggingStore) {
                    true => self.applied.0,
                    false => Index(self.raw.raft.raft_log.committed),
                };
                courier.counts.lease += self.reads.confirm_all(index) as u64;
            }
        }
        let is_asked = self.reads.is_gathering() || !self.questions.is_empty();
        let wants_round = is_asked || self.lease.wants_renewal(term, now.monotonic);
        if wants_round && !self.reads.has_round() {
            let attempt = self.reads.start_round(now.monotonic);
            self.take_questions_along();
            self.request_read_index(attempt, courier);
        }
    }

    fn request_read_index(&mut self, attempt: u64, courier: &mut Courier<'_>) {
        if self.leads() && self.raw.raft.commit_to_current_term() {
            courier.counts.rounds += 1;
            let mut context = Vec::with_capacity(18);
            context.extend_from_slice(&self.me.0.to_le_bytes());
            context.extend_from_slice(&self.shard.0.to_le_bytes());
            context.extend_from_slice(&attempt.to_le_bytes());
            self.raw.read_index(context);
        }
    }

    fn attempt_of(&self, context: &[u8]) -> Option<u64> {
        let (me, rest) = context.split_first_chunk::<8>()?;
        let attempt = rest.get(2..)?.first_chunk::<8>()?;
        (u64::from_le_bytes(*me) == self.me.0).then(|| u64::from_le_bytes(*attempt))
    }

    /// Returns commands that were not proposed, and reads, to where they came from.
    fn give_back(&mut self, courier: &mut Courier<'_>) {
        let view = self.view();
        for batch in self.reads.take_unbarred() {
            for parcel in batch.iter() {
                courier.give_back(self.shard, view, &parcel);
            }
        }
        for gathered in std::mem::take(&mut self.gathered) {
            let unread = gathered.scatter(|parcel| courier.give_back(self.shard, view, parcel));
            courier.fail(self.shard, view, &unread, Status::NoLeader);
        }
        self.gathered_bytes = 0;
        self.claims.clear();
    }

    /// Stops for good: what this replica holds cannot be trusted or understood.
    pub(super) fn stop(&mut self, reason: String, courier: &mut Courier<'_>) {
        courier.event(Event::ReplicaStopped(self.shard, reason.clone()));
        self.stopped = Some(reason);
        // No tick would end them, and the loan that goes with them.
        self.trips.clear();
        self.abandon(courier);
    }

    fn abandon(&mut self, courier: &mut Courier<'_>) {
        self.give_back(courier);
        self.abandon_follower_reads(courier);
        self.refuse_questions(courier);
        for batch in self.reads.take_all() {
            self.fail_batch(&batch, Status::ReadTimeout, courier);
        }
        let doubtful = std::mem::take(&mut self.doubtful);
        for proposed in doubtful.into_iter().chain(std::mem::take(&mut self.proposed)) {
            self.fail_proposed(&proposed, Status::ReplicaStopped, Status::ReadTimeout, courier);
        }
        self.proposed_bytes = 0;
    }
}
