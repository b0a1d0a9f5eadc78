//! A store that has come as a whole takes the place of all that the core's log has of its shard.
//!
//! It comes with a snapshot of the leader, or is what an operator lets a shard go on from. It is
//! *installed* as a checkpoint is written: from the store, a chunk with each write. So nobody holds
//! its bytes a second time, and other shards' records do not wait behind all of them (ADR 46).
//!
//! Meanwhile the replica hears what it is told, and shows its store to who reads it. But the log on
//! the disk is still that of the former store, and after a crash it is all there is.
//!
//! Invariant: from the beginning of an installation to its end the replica records nothing else,
//! and therefore says nothing to its group and applies nothing.

use raft::eraftpb::ConfState;

use super::Replica;
use super::backlog::Backlog;
use super::inspect::SnapshotUse;
use crate::contract::{Event, Now};
use crate::engine::Courier;
use crate::engine::journal::Journal;
use crate::ids::{Formation, Index, Term};
use crate::reply::Status;
use crate::store::Store;
use crate::wal::CheckpointHead;

/// A snapshot that has arrived whole and waits for raft-rs to accept it.
#[derive(Debug)]
pub(super) struct Staged {
    pub index: Index,
    pub formation: Formation,
    pub store: Box<Store>,
}

impl Replica {
    /// Whether its store is on its way into the log.
    #[inline]
    pub fn is_installing(&self) -> bool {
        self.snapshot_use == Some(SnapshotUse::Installation)
    }

    /// Whether it is the operator's new beginning of a shard, and the log does not say so yet.
    pub fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// The formation that others may be told of: who hears of a newer one discards what it has.
    pub fn formation_to_tell(&self) -> Option<&Formation> {
        self.formation.as_ref().filter(|_| !self.is_provisional)
    }

    /// Begins to install the store that the operator lets the shard go on from.
    pub fn install_salvaged(&mut self, journal: &mut Journal) {
        self.install(journal);
        self.is_provisional = self.is_installing();
        self.restored = self.is_provisional.then_some(self.applied.0);
    }

    /// Begins to install its store, if there is a log. A snapshot under way is given up, also that
    /// of an installation.
    pub fn install(&mut self, journal: &mut Journal) {
        let Some(head) = self.checkpoint_head() else { return };
        // A damaged store that is taken for sound would make the whole log unreadable.
        let head = CheckpointHead { is_damaged: self.has_damaged_store(), ..head };
        self.store.abandon_snapshot();
        self.snapshot_use = None;
        if journal.begin_installation(self.shard, &head, self.store.bytes()) {
            let has_begun = self.begin_snapshot(SnapshotUse::Installation);
            assert!(has_begun, "a store without a snapshot refused to begin one");
        }
    }

    /// Ends, and leaves its store to be freed.
    pub fn into_store(self) -> Store {
        *self.store
    }

    /// Frees some of a store that was replaced. Says whether there was anything.
    pub fn free_former_store(&mut self) -> bool {
        let has_any = self.store.has_memory_to_free();
        self.store.free_some();
        has_any
    }

    /// Takes the store of the snapshot that raft-rs has accepted, if it has one.
    pub(super) fn restore_accepted(
        &mut self,
        now: Now,
        journal: &mut Journal,
        courier: &mut Courier<'_>,
    ) {
        let Some(snapshot) = self.raw.raft.snap() else { return };
        let metadata = snapshot.get_metadata();
        let (index, term) = (Index(metadata.index), Term(metadata.term));
        let conf_state = metadata.get_conf_state().clone();
        self.restore(now, (index, term), conf_state, journal, courier);
        self.raw.raft.raft_log.stable_snap(index.0);
        self.restored = Some(index);
    }

    fn restore(
        &mut self,
        now: Now,
        (index, term): (Index, Term),
        conf_state: ConfState,
        journal: &mut Journal,
        courier: &mut Courier<'_>,
    ) {
        let Some(staged) = self.staged.take().filter(|staged| staged.index == index) else {
            // raft-rs accepts a snapshot only from `receive_snapshot`, which has staged it.
            self.stop("raft-rs accepted a snapshot that had not arrived".into(), courier);
            return;
        };
        self.log.restore(index, term, conf_state);
        self.store.replace_with(*staged.store);
        // The snapshot stands for what was not applied yet, too.
        self.backlog = Backlog::behind(index);
        self.clock.restore(self.store.stamp(), now);
        self.timekeeping.grew_at = now;
        self.formation = Some(staged.formation);
        self.held_keys.release();
        self.applied = (index, term);
        // raft-rs counts a snapshot as applied only when it is told so, and takes the word for it
        // only when the snapshot is durable. A campaign before that would look for entries that
        // the snapshot stands for, and panic. What it says to others waits for the disk anyway.
        self.raw.raft.raft_log.applied = index.0;
        while let Some(proposed) = self.take_proposed_up_to(index) {
            self.fail_proposed(&proposed, Status::CoveredBySnapshot, Status::ReadTimeout, courier);
            while let Some(batch) = self.reads.take_barred(proposed.index, proposed.term) {
                self.fail_batch(&batch, Status::ReadTimeout, courier);
            }
        }
        self.supersede_before(term, courier);
        courier.event(Event::SnapshotRestored(self.shard, index));
        self.end_quarantine(now.monotonic, courier);
        self.install(journal);
        self.note_applied(courier);
        self.note_membership(courier);
    }
}
