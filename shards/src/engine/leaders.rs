//! How the cores learn who leads a shard, and tell each other.
//!
//! A replica sees it for itself and tells the other cores of its node, which also take its word
//! that there is no leader any more. A node without a replica is told by the leader. Answers to
//! forwarded requests carry their sender's view as well.
//!
//! Nothing here decides what is true: a view that is wrong costs a request a detour or a wait.

use super::homes::{Home, Member};
use super::{ANNOUNCE_TICKS, Core};
use crate::contract::{Event, Lane, LeaderView, Outputs};
use crate::ids::{Address, CoreIndex, ShardId};

impl Core {
    /// Hears from a leader, or from a sibling, who leads a shard.
    pub(super) fn take_leader(
        &mut self,
        from: Address,
        shard: ShardId,
        view: LeaderView,
        outputs: &mut Outputs,
    ) {
        if !self.router.has(shard) {
            return;
        }
        let has_replica = || self.config.placement.rank(shard, self.own.node).is_some();
        if from.node != self.own.node {
            // A node with a replica learns of a new formation from that.
            if self.router.is_formed_anew(shard, view, self.clock) && !has_replica() {
                self.forget_leaders(shard, outputs);
            }
        } else if view == LeaderView::default() {
            self.router.forget_leaders(shard);
            self.publish(shard, outputs);
        } else if view.leader.is_none() && has_replica() {
            self.lose_leader(shard, view, outputs);
        }
        self.observe(shard, view, outputs);
    }

    /// This node's replica has no leader. Without a majority no later term comes to say so. But the
    /// fault may be that replica's alone, so the leader is asked, and says in its receipt that it
    /// still is one.
    fn lose_leader(&mut self, shard: ShardId, view: LeaderView, outputs: &mut Outputs) {
        let former = self.router.view(shard);
        if !self.router.observe_own(shard, view) {
            return;
        }
        self.publish(shard, outputs);
        // A later term shows that this replica hears a majority, and will hear of its leader.
        let leader = former.leader.filter(|_| former.term == view.term);
        if let Some(node) = leader.filter(|&node| node != self.own.node) {
            self.router.probe(shard, self.outbox.home(shard, node));
        }
    }

    /// Whether `from` says of itself that it leads a shard whose leader this core has lost.
    pub(super) fn is_lost_leader(&self, from: Address, shard: ShardId, view: LeaderView) -> bool {
        self.router.view(shard).leader.is_none()
            && view.leader == Some(from.node)
            && self.outbox.home(shard, from.node) == from
    }

    /// The terms of a shard begin anew. The core that tells its siblings of it lets them forget.
    pub(super) fn forget_leaders(&mut self, shard: ShardId, outputs: &mut Outputs) {
        self.router.forget_leaders(shard);
        self.publish(shard, outputs);
        if self.config.placement.core(shard, self.config.cores) == self.own.core {
            self.tell(shard, LeaderView::default(), false);
        }
    }

    /// Learns from others who leads a shard.
    pub(super) fn observe(&mut self, shard: ShardId, view: LeaderView, outputs: &mut Outputs) {
        if self.router.observe(shard, view) {
            self.publish(shard, outputs);
            self.pass_on(shard);
        }
    }

    /// Where a node has no replica of a shard, the core that would have it is the one that its
    /// leader tells of its office, and tells the others whatever is news to it.
    fn pass_on(&mut self, shard: ShardId) {
        let placement = &self.config.placement;
        let is_elsewhere = placement.rank(shard, self.own.node).is_none();
        if is_elsewhere && placement.core(shard, self.config.cores) == self.own.core {
            let view = self.router.view(shard);
            self.outbox.for_each_sibling(|frame| frame.leaders(std::iter::once((shard, view))));
        }
    }

    pub(super) fn publish(&mut self, shard: ShardId, outputs: &mut Outputs) {
        let view = self.router.view(shard);
        let known = &mut self.leaders[usize::from(shard.0)];
        if *known != view {
            *known = view;
            self.admission.stir();
            outputs.events.push(Event::LeaderChanged(shard, view));
        }
    }

    /// Tells the other cores of this node, and a new leader all nodes without a replica.
    pub(super) fn tell(&mut self, shard: ShardId, view: LeaderView, leads: bool) {
        self.outbox.for_each_sibling(|frame| frame.leaders(std::iter::once((shard, view))));
        if leads {
            self.announce(shard, view);
        }
    }

    /// Tells a core that can be reached again what the next [announcement](Self::announce) would
    /// tell it. Its requests would wait for that, for up to a second.
    pub(super) fn announce_to_linked(&mut self, to: Address) {
        for &shard in self.inhabited.iter() {
            let Some(Home { member: Member::Replica(replica), .. }) =
                &self.homes[usize::from(shard.0)]
            else {
                continue;
            };
            let is_told = match self.config.placement.rank(shard, to.node) {
                Some(_) => replica.misses(to.node),
                None => self.outbox.home(shard, to.node) == to,
            };
            if replica.leads()
                && is_told
                && let Some(frame) = self.outbox.frame(to, Lane::Turn)
            {
                frame.leaders(std::iter::once((shard, self.router.view(shard))));
            }
        }
    }

    /// Tells one core of each node without a replica, which tells its siblings: if every core told
    /// every other, a node would send as many frames as the square of its cores. In case that core
    /// has fallen silent, the others are told as well, one after the other. Where a member
    /// has, all cores of its node are told: they hear of the shard from that replica alone.
    pub(super) fn announce(&mut self, shard: ShardId, view: LeaderView) {
        let Some(Some(Home { member: Member::Replica(replica), .. })) =
            self.homes.get(usize::from(shard.0))
        else {
            return;
        };
        for node in self.config.placement.nodes() {
            if replica.misses(*node) {
                let home = self.outbox.home(shard, *node);
                let cores = (0..self.outbox.cores_of(*node)).map(CoreIndex);
                for to in cores.map(|core| Address { core, ..home }) {
                    if let Some(frame) = self.outbox.frame(to, Lane::Turn) {
                        frame.leaders(std::iter::once((shard, view)));
                    }
                }
            } else if self.config.placement.rank(shard, *node).is_none() {
                let home = self.outbox.home(shard, *node);
                let round = self.ticks / ANNOUNCE_TICKS;
                let core = CoreIndex((round % u32::from(self.outbox.cores_of(*node))) as u16);
                let next = Some(Address { core, ..home }).filter(|next| *next != home);
                for to in std::iter::once(home).chain(next) {
                    if let Some(frame) = self.outbox.frame(to, Lane::Turn) {
                        frame.leaders(std::iter::once((shard, view)));
                    }
                }
            }
        }
    }
}
