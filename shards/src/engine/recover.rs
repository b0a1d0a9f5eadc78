//! The operator's last resort: a shard most of whose replicas are lost for good goes on from one.
//!
//! The chosen replica applies its whole log, which may hold entries that were never committed,
//! lacks what only the others had, and becomes the only member of a new formation: with a higher
//! epoch, so that everybody can tell which of two formations is over, under a new Raft id, so that
//! nothing said to the old group reaches the new one, and in a higher term, so that everybody
//! believes its leader. The other nodes' replicas join it as newcomers. A replica that has
//! nothing forms the shard anew, empty.
//!
//! A member of the old formation may still be alive, cut off, perhaps with others of it. Whoever
//! has no leader for a while asks around which formation the others belong to, and a leader tells
//! the nodes that it misses; who hears of one that has succeeded its own starts over with
//! nothing. Two formations that no recovery has made are *foreign* to each other: one has come with
//! the data directory of another life of the cluster. No replica gives way to such a one (ADR 86).
//!
//! Until its log is durable the new replica does not campaign, and tells nobody that their
//! formation is over. Stale reads may see its store before that.

use raft::eraftpb::{ConfState, HardState};

use super::Core;
use super::checkpoint::record_of;
use super::frames::Message;
use super::homes::{Home, Member, Stranger, send_formation};
use super::replica::Replica;
use crate::contract::{Event, Now, Outputs};
use crate::ids::{Address, Formation, NodeId, ReplicaId, ShardId, Term, Version};
use crate::raft_log::FORMATION;
use crate::store::{ShardClock, Store, StoreSettings};
use crate::wal::{RecoveredReplica, ReplicaRecord, Stage};

/// Ticks between two questions of a replica without a leader, and two announcements of a leader to
/// nodes that it misses (1 s).
pub(super) const ASTRAY_TICKS: u32 = 20;
/// Terms that a formation passes over if it goes on from a replica's store. That replica may have
/// missed elections, and the versions of the keys that it brings do not show the new epoch: only
/// the term tells one that was left out that its own versions are not simply later ones.
const PASSED_TERMS: u64 = 1_000_000;

impl Core {
    /// The epoch of the formation that the replica of `shard` on this core belongs to.
    pub fn epoch(&self, shard: ShardId) -> Option<u64> {
        match &self.homes.get(usize::from(shard.0))?.as_ref()?.member {
            Member::Replica(replica) => replica.formation().map(|formation| formation.epoch),
            Member::Outsider(_) => None,
        }
    }

    /// Notes the operator's wish; it is carried out at the end of the turn.
    pub(super) fn take_recover(&mut self, shard: ShardId) {
        if !self.recoveries.contains(&shard) {
            self.recoveries.push(shard);
        }
    }

    /// Carries out what the operator has wished.
    pub(super) fn run_recoveries(&mut self, now: Now, outputs: &mut Outputs) {
        for shard in std::mem::take(&mut self.recoveries) {
            let outcome = match self.replica_mut(shard) {
                Some(replica) if replica.is_provisional() => Err("it is being recovered already"),
                // The end of the installation brings a turn.
                Some(replica) if replica.is_installing() => {
                    self.recoveries.push(shard);
                    continue;
                }
                Some(replica) if !replica.is_settled() => {
                    self.recoveries.push(shard);
                    self.mark_dirty(shard);
                    continue;
                }
                _ => self.recover(now, shard, outputs),
            };
            if let Err(reason) = outcome {
                outputs.events.push(Event::RecoverRefused(shard, reason));
            }
        }
    }

    fn recover(
        &mut self,
        now: Now,
        shard: ShardId,
        outputs: &mut Outputs,
    ) -> Result<(), &'static str> {
        let heard_term = self.router.view(shard).term;
        let settings = StoreSettings::of(&self.config);
        let is_damaged = self.replica_mut(shard).is_some_and(|replica| replica.has_damaged_store());
        let salvaged =
            self.with_replica(shard, outputs, |replica, courier| match replica.view().leader {
                Some(_) => Err("its replica here knows a leader"),
                None => replica.salvage(settings, courier).map(|store| (store, replica.term())),
            });
        let (salvaged, own_term) = match salvaged {
            Some(result) => result?,
            None => (None, Term(0)),
        };
        let id = ReplicaId::new(self.config.node, self.random.next());
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else {
            return Err("it has no replica here");
        };
        let epoch = home.epoch_to_come(now);
        let formation = Formation { epoch, members: vec![id] };
        let passed_terms = if salvaged.is_some() { PASSED_TERMS } else { 0 };
        let (store, clock) = salvaged
            .unwrap_or_else(|| (Box::new(Store::new(settings)), ShardClock::at_wall_clock(now)));
        let term = Term(heard_term.0.max(own_term.0).max(FORMATION.1.0) + passed_terms);
        let record = ReplicaRecord { id, stage: Stage::Member(formation) };
        let hard_state = HardState { term: term.0, commit: FORMATION.0.0, ..HardState::default() };
        let conf_state = ConfState { voters: vec![id.0], ..ConfState::default() };
        let recovered = RecoveredReplica {
            record,
            hard_state,
            applied: FORMATION,
            conf_state,
            entries: Vec::new(),
            store,
            is_damaged,
        };
        let mut replica = Replica::resume(&self.config, now, shard, recovered);
        replica.set_clock(clock);
        // In a log that knows nothing of the shard, the mere beginning of the new replica would
        // stand for a member of its formation, without its term.
        if let (Member::Outsider(_), Some(writer)) = (&home.member, self.journal.writer()) {
            writer.replica(shard, &record_of(home));
        }
        replica.install_salvaged(&mut self.journal);
        home.id = id;
        home.house(replica);
        self.mark_dirty(shard);
        outputs.events.push(Event::Recovered(shard, epoch));
        Ok(())
    }

    /// A replica of `from`'s node belongs to a formation with this epoch, and knows no leader.
    pub(super) fn take_astray(&mut self, from: Address, shard: ShardId, epoch: u64) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        home.hear_of(epoch);
        if let Member::Replica(replica) = &home.member
            && let Some(formation) = replica.formation_to_tell()
            && is_newer(formation.epoch, epoch)
        {
            let formed = Message::Formed(shard, formation.clone());
            send_formation(&mut self.outbox, shard, from.node, &formed);
        }
    }

    /// Hears which formation another replica belongs to; where it has succeeded this one's, this
    /// one starts over with nothing.
    pub(super) fn take_newer_formation(
        &mut self,
        from: NodeId,
        shard: ShardId,
        formation: &Formation,
        outputs: &mut Outputs,
    ) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        home.hear_of(formation.epoch);
        let Member::Replica(replica) = &home.member else { return };
        let Some(own) = replica.formation() else { return };
        if !succeeds(formation, own) {
            // An operator has ordered a recovery, also one whose epoch is the clock's.
            let is_foreign = formation != own && formation.members.len() > 1;
            let is_over = succeeds(own, formation);
            home.stranger = is_foreign.then_some(Stranger { node: from, is_over });
            return;
        }
        self.with_replica(shard, outputs, |replica, courier| replica.retire(courier));
        let mut home = Home::outsider(&self.config, shard, &mut self.random);
        home.hear_of(formation.epoch);
        if let Some(former) = self.homes[usize::from(shard.0)].replace(home) {
            former.leave(&mut self.transfers.remains);
        }
        self.forget_leaders(shard, outputs);
        outputs.events.extend([Event::Succeeded(shard, from), Event::Joining(shard)]);
    }

    /// Once per tick: a member without a leader asks around, and a leader tells nodes it misses.
    pub(super) fn tick_formation(&mut self, shard: ShardId) {
        let Some(Some(home)) = self.homes.get_mut(usize::from(shard.0)) else { return };
        let Member::Replica(replica) = &home.member else { return };
        let Some(formation) = replica.formation_to_tell() else { return };
        let is_astray = replica.view().leader.is_none();
        home.astray_ticks = if is_astray { home.astray_ticks.saturating_add(1) } else { 0 };
        let is_due = match is_astray {
            true => home.astray_ticks.is_multiple_of(ASTRAY_TICKS),
            false => replica.leads() && self.ticks.is_multiple_of(ASTRAY_TICKS),
        };
        if !is_due {
            return;
        }
        let message = match is_astray {
            true => Message::Astray(shard, formation.epoch),
            false => Message::Formed(shard, formation.clone()),
        };
        let has_member = |node: NodeId| !is_astray && replica.has_member_on(node);
        let nodes: Vec<_> = self
            .config
            .placement
            .replicas(shard)
            .filter(|&node| node != self.config.node && !has_member(node))
            .collect();
        for node in nodes {
            send_formation(&mut self.outbox, shard, node, &message);
        }
    }
}

impl Home {
    /// Notes the epoch of a formation that somebody belongs to.
    pub(super) fn hear_of(&mut self, epoch: u64) {
        if self.heard_epoch == 0 || is_newer(epoch, self.heard_epoch) {
            self.heard_epoch = epoch;
        }
    }

    /// An epoch that is newer than any heard of here.
    fn epoch_to_come(&mut self, now: Now) -> u64 {
        let own = match &self.member {
            Member::Replica(replica) => replica.formation(),
            // The others may have formed it without a word getting here.
            Member::Outsider(outsider) => outsider.promised(),
        };
        if let Some(epoch) = own.map(|formation| formation.epoch) {
            self.hear_of(epoch);
        }
        match self.heard_epoch {
            0 => super::formation::epoch_at(now.wall),
            heard => epoch_after(heard),
        }
    }
}

/// The epoch that follows `epoch`. They begin anew when a version has no more room for them.
fn epoch_after(epoch: u64) -> u64 {
    if epoch < Version::FORMED_EPOCH_MAX { epoch + 1 } else { 1 }
}

/// Whether `formation` has taken the place of `own`. Where both have several members neither has:
/// the nodes of the shard were all empty when the later one was formed. A recovery with the clock's
/// epoch may count as the older, and then gives way: both would have a leader otherwise.
fn succeeds(formation: &Formation, own: &Formation) -> bool {
    let is_recovery = |formation: &Formation| formation.members.len() == 1;
    (is_recovery(formation) || is_recovery(own)) && is_newer(formation.epoch, own.epoch)
}

/// Whether `epoch` is newer than `other`: the nearer way round decides. Epochs above today's limit
/// are from before it was set, and older than those within it.
fn is_newer(epoch: u64, other: u64) -> bool {
    const LAST: u64 = Version::FORMED_EPOCH_MAX;
    if epoch.max(other) > LAST {
        return (epoch <= LAST, epoch) > (other <= LAST, other);
    }
    let ahead = (epoch + LAST - other) % LAST;
    ahead != 0 && ahead <= LAST / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::formation::{Outsider, epoch_at};
    use crate::random::SplitMix;
    use crate::wal::tests::config;

    #[test]
    fn who_has_promised_to_form_a_shard_recovers_it_with_a_newer_epoch() {
        let (shard, now) = (ShardId(0), Now::default());
        let mut home = Home::outsider(&config(), shard, &mut SplitMix(1));
        let promised = Formation { epoch: epoch_at(now.wall), members: vec![home.id] };
        let nodes = vec![home.id.node()];
        home.member = Member::Outsider(Outsider::resume(shard, home.id, nodes, promised.clone()));
        assert!(is_newer(home.epoch_to_come(now), promised.epoch));
    }

    #[test]
    fn of_two_formations_that_no_recovery_has_made_neither_displaces_the_other() {
        let formation = |epoch, nodes: u16| Formation {
            epoch,
            members: (1..=nodes).map(|node| ReplicaId::new(NodeId(node), epoch)).collect(),
        };
        assert!(succeeds(&formation(8, 1), &formation(7, 3)));
        assert!(!succeeds(&formation(6, 1), &formation(7, 3)));
        assert!(!succeeds(&formation(8, 3), &formation(7, 3)));
        assert!(succeeds(&formation(8, 3), &formation(7, 1)));
    }

    #[test]
    fn epochs_are_compared_the_nearer_way_round() {
        let last = Version::FORMED_EPOCH_MAX;
        for (newer, older) in [(2, 1), (last, last - 1), (1, last), (4_000, 1), (5, last - 100)] {
            assert!(is_newer(newer, older), "{newer} after {older}");
            assert!(!is_newer(older, newer), "{older} before {newer}");
        }
        assert!(!is_newer(7, 7));
    }

    #[test]
    fn an_epoch_from_before_the_limit_is_followed_by_one_within_it() {
        for former in [Version::FORMED_EPOCH_MAX + 1, 12_000, Version::EPOCH_MAX] {
            let mut epoch = former;
            for _ in 0..3 {
                let next = epoch_after(epoch);
                assert!(is_newer(next, epoch) && !is_newer(epoch, next), "{next} after {epoch}");
                assert!(is_newer(next, former), "{next} after {former}");
                assert!(next <= Version::FORMED_EPOCH_MAX);
                epoch = next;
            }
        }
    }
}
