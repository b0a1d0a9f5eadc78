//! The end of a replica: it gives everything back, and hands over what it holds.

use raft::eraftpb::EntryType;

use super::Replica;
use crate::engine::Courier;
use crate::entry::EntryReader;
use crate::ids::{Index, NodeId, ReplicaId, Term};
use crate::raft_log::EntryRef;
use crate::store::{ShardClock, Store, StoreSettings};
use crate::upkeep;

impl Replica {
    /// The term it has come to.
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Whether nothing of what raft-rs has decided waits to be worked off, or ever will be.
    pub fn is_settled(&self) -> bool {
        self.stopped.is_some() || !self.has_ready() && !self.has_to_apply()
    }

    /// Whether a member of the group, with or without a vote, lives on `node`.
    pub fn has_member_on(&self, node: NodeId) -> bool {
        let conf = self.log.conf_state();
        conf.voters.iter().chain(&conf.learners).any(|&id| ReplicaId(id).node() == node)
    }

    /// Goes on by another's clock.
    pub fn set_clock(&mut self, clock: ShardClock) {
        self.clock = clock;
    }

    /// Answers everybody who waits: this replica comes to an end.
    pub fn retire(&mut self, courier: &mut Courier<'_>) {
        self.abandon(courier);
    }

    /// Comes to an end, and hands over its store and its clock; `None` if it has nothing. Entries
    /// that are not known to be committed are applied first: who wrote them may have been told
    /// that they are.
    pub fn salvage(
        &mut self,
        settings: StoreSettings,
        courier: &mut Courier<'_>,
    ) -> Result<Option<(Box<Store>, ShardClock)>, &'static str> {
        if self.stopped.is_some() {
            return Err("its replica here has stopped: what it holds cannot be trusted");
        }
        self.retire(courier);
        let Some(epoch) = self.formation.as_ref().map(|formation| formation.epoch) else {
            return Ok(None);
        };
        let (store, clock, grew_at) = (&mut self.store, &mut self.clock, self.timekeeping.grew_at);
        self.log.with_unapplied(|entries| {
            let has_commands = |entry: &EntryRef<'_>| {
                entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty()
            };
            // All are read before one is applied: after a refusal this replica goes on as it was.
            let readers = entries.filter(has_commands).map(|entry| {
                let reader = EntryReader::new(entry.data);
                Ok((Index(entry.index), reader.or(Err("an entry of its log cannot be read"))?))
            });
            for (index, reader) in readers.collect::<Result<Vec<_>, &'static str>>()? {
                clock.follow(reader.stamp(), grew_at);
                upkeep::replay(store, &reader, epoch, index);
            }
            Ok::<_, &'static str>(())
        })?;
        let empty = Box::new(Store::new(settings));
        Ok(Some((std::mem::replace(&mut self.store, empty), self.clock)))
    }
}
