//! How long a shard has had no leader that a core can reach, and when waiting for one ends.
//!
//! Requests are parked so that an election costs time and no errors. For a shard that has lost its
//! majority the same holds up all that share a connection, a thread or a core with them, for a
//! whole deadline each. So once an outage has lasted they are refused at once, as by a circuit
//! breaker (M. Nygard, *Release It!*, 2007). No client's request is a trial, since leaders make
//! themselves known (ADR 102).
//!
//! A process that stands still keeps its links. So a leader is *silent*, and as good as out of
//! reach, from when it or its node has left something unanswered until it says anything about the
//! shard. It is asked for receipts meanwhile, which one that is only slow gives at once.
//!
//! Invariant: a shard with an outage is among those that a tick looks at.

use super::{Route, Router};
use crate::engine::outbox::Outbox;
use crate::ids::{Address, Nanos, NodeId, ShardId};

/// After so many deadlines of a request no election explains an outage, not even on slow disks.
const PATIENT_DEADLINES: u64 = 2;
/// From one question to a silent leader to the next (half a second).
const PROBE_TICKS: u64 = 10;

/// For how many ticks of an outage requests are parked.
pub fn patience_ticks(request_deadline: Nanos, tick: Nanos) -> u64 {
    (PATIENT_DEADLINES * request_deadline.0).div_ceil(tick.0.max(1)).max(1)
}

/// It begins when a leader is lost, or a tick finds a request parked for want of one. The default
/// is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    ticks: u64,
    /// Whether who was believed to lead has said that it does not. It is believed again after each
    /// tick, so that only a leader's own word ends such an outage.
    was_denied: bool,
    /// The leader, while it is silent.
    pub silent: Option<Address>,
}

impl Outage {
    pub fn has_begun(self) -> bool {
        self.ticks > 0 || self.silent.is_some()
    }

    /// Unless it has.
    pub fn begin(&mut self) {
        self.ticks = self.ticks.max(1);
    }

    /// A leader is heard of.
    pub fn end(&mut self) {
        *self = Outage::default();
    }
}

impl Route {
    fn reaches(&self, leader: Option<Address>, outbox: &Outbox) -> bool {
        leader.is_some_and(|to| outbox.reaches(to)) && self.outage.silent.is_none()
    }

    /// Counts a tick, in which `leader` is believed in. Returns who is to be asked for a receipt.
    pub(super) fn tick_outage(
        &mut self,
        leader: Option<Address>,
        outbox: &Outbox,
    ) -> Option<Address> {
        let to_ask = self.outage.silent.filter(|_| self.outage.ticks.is_multiple_of(PROBE_TICKS));
        if self.reaches(leader, outbox) && !self.outage.was_denied {
            self.outage.end();
        } else if self.outage.has_begun() || !self.parked.is_empty() {
            self.outage.ticks += 1;
            self.outage.was_denied |= self.denied.is_some_and(|denied| denied.is_unaware);
        }
        to_ask
    }
}

impl Router {
    /// Whether a leader of `shard` is no longer waited for.
    #[inline]
    pub(super) fn is_given_up(&self, shard: ShardId, outbox: &Outbox) -> bool {
        let route = &self.routes[usize::from(shard.0)];
        route.outage.ticks >= self.patience_ticks
            && !route.reaches(route.view.leader.map(|node| outbox.home(shard, node)), outbox)
    }

    /// Has this turn ask `to` for a receipt.
    pub fn probe(&mut self, shard: ShardId, to: Address) {
        self.probes.push((shard, to));
    }

    /// Answers about `shard` have come, however late.
    pub fn hear(&mut self, shard: ShardId, from: Address) {
        let outage = &mut self.routes[usize::from(shard.0)].outage;
        if outage.silent == Some(from) {
            outage.end();
        }
    }

    /// Begins an outage of each shard that `node` is believed to lead.
    pub fn miss(&mut self, node: NodeId, outbox: &Outbox) {
        for (shard, route) in (0..).map(ShardId).zip(&mut self.routes) {
            if route.view.leader != Some(node) {
                continue;
            }
            match outbox.home(shard, node) {
                to if outbox.reaches(to) => route.outage.silent = Some(to),
                _ => route.outage.begin(),
            }
            self.waiting.insert(shard);
        }
    }

    /// The link to `to` is gone. Who makes a new one runs, and need not be asked whether it does.
    pub(super) fn forget_silence(&mut self, to: Address) {
        for &shard in &self.waiting {
            self.routes[usize::from(shard.0)].outage.silent.take_if(|silent| *silent == to);
        }
    }
}
