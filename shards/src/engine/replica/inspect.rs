//! What others may see of a replica: its role, its members, and the bytes of a snapshot.

use raft::{ProgressState, StateRole};

use super::Replica;
use super::office::ABSENT_TICKS_MIN;
use crate::contract::{ReplicaStatus, Role};
use crate::engine::held::Held;
use crate::ids::{Formation, Index, Nanos, ReplicaId, Term, Version};
use crate::raft_log::{EntryRef, RaftLog};
use crate::reader::Reader;
use crate::store::{SnapshotProgress, Store};
use crate::wal::CheckpointHead;

/// Members of a shard that a snapshot may list.
const MEMBERS_MAX: u64 = 16;
/// Bytes of the longest opening.
const OPENING_BYTES_MAX: usize = 16 + 8 * MEMBERS_MAX as usize;
/// Bytes of entries that a checkpoint carries at most. They go into one frame of the log, whose
/// length has 32 bits.
const CARRIED_BYTES_MAX: usize = 2 << 30;
/// Bytes of committed entries that a follower may lack without being far behind: several of the
/// longest.
const NEAR_BYTES_MAX: usize = 64 << 20;

/// What a store is read for. Who has begun a snapshot that was given up since may come for more of
/// it, and must not get pieces of the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotUse {
    /// For another replica.
    Transfer,
    /// For the log, which goes on behind it.
    Checkpoint,
    /// For the log, in place of [all that it has](super::installing).
    Installation,
}

impl Replica {
    /// What a checkpoint at the applied index says beside the store; `None` for a replica that was
    /// not taken in.
    pub fn checkpoint_head(&self) -> Option<CheckpointHead> {
        Some(CheckpointHead {
            id: self.me,
            formation: self.formation.clone()?,
            applied: self.applied,
            conf_state: (*self.log.conf_state()).clone(),
            hard_state: self.log.hard_state(),
            is_damaged: false,
        })
    }

    /// Begins a snapshot at the applied index for another replica; returns what goes before the
    /// store. `None` while there is another snapshot under way, or nothing sound to show.
    pub fn begin_transfer(&mut self) -> Option<Vec<u8>> {
        let formation = self.formation.as_ref().filter(|_| !self.is_quarantined())?;
        let mut opening = Vec::new();
        opening.extend_from_slice(&formation.epoch.to_le_bytes());
        opening.extend_from_slice(&(formation.members.len() as u64).to_le_bytes());
        for member in &formation.members {
            opening.extend_from_slice(&member.0.to_le_bytes());
        }
        self.begin_snapshot(SnapshotUse::Transfer).then_some(opening)
    }

    /// Begins a snapshot at the applied index for the log; returns what goes with it. `None` while
    /// there is another snapshot under way, or too much is not applied; or if a log from which a
    /// damaged store can be built anew is all that is sound of the shard.
    pub fn begin_checkpoint(&mut self) -> Option<CheckpointHead> {
        let is_damaged = self.is_quarantined();
        let keeps_log = is_damaged && !self.withholds() && !self.quarantine.has_damaged_log;
        let fits = self.log.bytes_between(self.applied.0, self.log.last()) <= CARRIED_BYTES_MAX;
        let head = self.checkpoint_head().filter(|_| fits && !keeps_log)?;
        self.begin_snapshot(SnapshotUse::Checkpoint)
            .then_some(CheckpointHead { is_damaged, ..head })
    }

    /// Begins a snapshot, and says so, unless one is under way.
    pub(super) fn begin_snapshot(&mut self, purpose: SnapshotUse) -> bool {
        let has_begun = self.store.begin_snapshot();
        if has_begun {
            self.snapshot_use = Some(purpose);
        }
        has_begun
    }

    /// Appends the next piece of the snapshot that is under way for this purpose.
    pub fn snapshot_chunk(
        &mut self,
        purpose: SnapshotUse,
        out: &mut Vec<u8>,
        bytes_max: usize,
    ) -> SnapshotProgress {
        if self.snapshot_use != Some(purpose) {
            return SnapshotProgress::Abandoned;
        }
        let progress = self.store.snapshot_chunk(out, bytes_max);
        if progress != SnapshotProgress::More {
            self.snapshot_use = None;
        }
        if progress == SnapshotProgress::Done {
            // So its head says: it would have been given up if that had changed.
            self.quarantine.has_damaged_log = match purpose {
                SnapshotUse::Transfer => self.quarantine.has_damaged_log,
                SnapshotUse::Checkpoint => self.is_quarantined(),
                SnapshotUse::Installation => self.has_damaged_store(),
            };
        }
        progress
    }

    /// Gives up the snapshot that is under way for this purpose, if one is.
    pub fn abandon_snapshot(&mut self, purpose: SnapshotUse) {
        if self.snapshot_use.take_if(|known| *known == purpose).is_some() {
            self.store.abandon_snapshot();
        }
    }

    /// Whether a snapshot is under way.
    pub fn is_snapshotting(&self) -> bool {
        self.store.is_snapshotting()
    }

    /// Visits the entries behind the applied index.
    pub fn with_unapplied<T>(
        &self,
        visit: impl FnOnce(&mut dyn Iterator<Item = EntryRef<'_>>) -> T,
    ) -> T {
        self.log.with_unapplied(visit)
    }

    /// Its part in the group.
    pub fn role(&self) -> Role {
        if self.stopped.is_some() {
            return Role::Stopped;
        }
        let conf = self.log.conf_state();
        if conf.learners.contains(&self.me.0) {
            return Role::Learner;
        }
        if !conf.voters.contains(&self.me.0) {
            return Role::Outside;
        }
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        }
    }

    /// Adds what is under way here.
    pub fn add_held(&self, held: &mut Held) {
        held.gathered_bytes += self.gathered_bytes + self.reads.gathered_bytes();
        held.proposed_bytes += self.proposed_bytes;
        held.undecided += self.doubtful.len() + self.proposed.len() + self.reads.len();
        held.rounds += self.raw.raft.read_only.pending_read_index.len();
        held.committed_bytes += self.backlog.bytes();
        held.aside_bytes += self.log.aside_bytes();
        held.unsent += self.held_messages.len() + self.raw.raft.msgs.len();
        held.log_bytes += self.log.bytes();
    }

    /// Term and hash of the entry at `index`, if the log still has it.
    pub fn entry(&self, index: Index) -> Option<(Term, u64)> {
        self.log.print_at(index)
    }

    /// Its log.
    pub fn log(&self) -> &RaftLog {
        &self.log
    }

    /// The store, for a test to fill behind the back of the log.
    #[cfg(test)]
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The store, for inspection.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Commit and applied index.
    pub fn indices(&self) -> (Index, Index) {
        (Index(self.raw.raft.raft_log.committed), self.applied.0)
    }

    /// Commands taken so far.
    pub fn operations(&self) -> u64 {
        self.operations
    }

    /// What is left of its lease at `now`; `None` where it holds none.
    pub fn lease_left(&self, now: Nanos) -> Option<Nanos> {
        let left = self.lease.left(Term(self.raw.raft.term), now);
        (self.leads() && left > 0).then_some(Nanos(left))
    }

    /// All members as the leader sees them; empty elsewhere.
    pub fn members(&self) -> Vec<ReplicaStatus> {
        if !self.leads() {
            return Vec::new();
        }
        let last = self.raw.raft.raft_log.last_index();
        let conf = self.log.conf_state();
        let mut members: Vec<_> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(&id, progress)| ReplicaStatus {
                node: ReplicaId(id).node(),
                role: match id {
                    id if id == self.me.0 => Role::Leader,
                    id if conf.learners.contains(&id) => Role::Learner,
                    _ => Role::Follower,
                },
                matched: Index(progress.matched),
                lag: last.saturating_sub(progress.matched),
                is_far_behind: id != self.me.0 && self.is_far_behind(Index(progress.matched)),
                health: self.health_of(id),
                is_heard: id == self.me.0 || self.is_heard(id),
            })
            .collect();
        members.sort_by_key(|member| member.node);
        members
    }

    /// Whether a follower that has the log up to `matched` needs a snapshot, or about as much.
    fn is_far_behind(&self, matched: Index) -> bool {
        let committed = Index(self.raw.raft.raft_log.committed);
        matched < self.log.base() || self.log.bytes_between(matched, committed) > NEAR_BYTES_MAX
    }

    /// The members that wait for a snapshot which could begin now.
    pub fn owed_snapshots(&self) -> impl Iterator<Item = ReplicaId> {
        let members = (self.leads() && !self.is_snapshotting()).then(|| self.raw.raft.prs().iter());
        let owed = members.into_iter().flatten().filter(|(_, progress)| {
            progress.state == ProgressState::Probe
                && progress.recent_active
                && progress.next_idx <= self.log.base().0
        });
        owed.map(|(&id, _)| ReplicaId(id))
    }

    /// Lets raft-rs send one of them that, as it would with the next answer to a heartbeat.
    pub fn offer_snapshot(&mut self, member: ReplicaId) {
        self.allow_snapshots(true);
        self.raw.raft.mut_prs().get_mut(member.0).into_iter().for_each(raft::Progress::resume);
        self.raw.raft.send_append(member.0);
    }

    /// Whether a follower has said anything lately.
    pub(super) fn is_heard(&self, id: u64) -> bool {
        self.silence_of(id) < ABSENT_TICKS_MIN
    }
}

/// What goes before the store in a snapshot for another replica, as it arrives.
#[derive(Debug, Default)]
pub struct SnapshotOpening {
    bytes: Vec<u8>,
    formation: Option<Formation>,
}

impl SnapshotOpening {
    /// Takes the next bytes; returns those that are not part of it any more. `None` if they make no
    /// sense.
    pub fn feed<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        if self.formation.is_some() {
            return Some(bytes);
        }
        let known = self.bytes.len();
        self.bytes.extend_from_slice(&bytes[..bytes.len().min(OPENING_BYTES_MAX)]);
        let mut reader = Reader(&self.bytes);
        let (Some(epoch), Some(count)) = (reader.u64(), reader.u64()) else { return Some(&[]) };
        if count == 0 || count > MEMBERS_MAX || epoch > Version::EPOCH_MAX {
            return None;
        }
        let members = (0..count).map(|_| reader.u64().map(ReplicaId)).collect::<Option<Vec<_>>>();
        let Some(members) = members else { return Some(&[]) };
        self.formation = Some(Formation { epoch, members });
        let opening_bytes = 16 + 8 * count as usize;
        bytes.get(opening_bytes - known..)
    }

    /// The formation, once the opening is whole.
    pub fn finish(self) -> Option<Formation> {
        self.formation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_opening_may_arrive_split_anywhere() {
        let formation = Formation { epoch: 7, members: vec![ReplicaId(3), ReplicaId(9)] };
        let mut whole = Vec::new();
        for word in [7_u64, 2, 3, 9] {
            whole.extend_from_slice(&word.to_le_bytes());
        }
        whole.extend_from_slice(b"the store");
        for first in 0..whole.len() {
            for second in first..whole.len() {
                let mut opening = SnapshotOpening::default();
                let pieces = [&whole[..first], &whole[first..second], &whole[second..]];
                let rest: Vec<_> =
                    pieces.iter().map(|piece| opening.feed(piece).expect("sense")).collect();
                assert_eq!(rest.concat(), b"the store", "split at {first} and {second}");
                assert_eq!(opening.finish().as_ref(), Some(&formation));
            }
        }
    }

    #[test]
    fn an_opening_with_too_many_members_or_an_epoch_that_no_version_can_tell_is_refused() {
        for words in [[1, MEMBERS_MAX + 1], [Version::EPOCH_MAX + 1, 1]] {
            let bytes = words.map(u64::to_le_bytes).concat();
            assert_eq!(SnapshotOpening::default().feed(&bytes), None, "{words:?}");
        }
    }
}
