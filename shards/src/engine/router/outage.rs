//! How long a shard has had no leader that a core can reach, and when waiting for one ends.
//!
//! Requests are parked so that an election costs time and no errors. For a shard that has lost its
//! majority the same holds up all that share a connection, a thread or a core with them, for a
//! whole deadline each. So once an outage has lasted they are refused at once, as by a circuit
//! breaker (M. Nygard, *Release It!*, 2007). No client's request is a trial, since leaders make
//! themselves known (ADR 102).
//!
//! A process that stands still keeps its links. So a leader is *silent*, and as good as out of
//! reach, from when a request has waited for it in vain until it says anything about the shard. It
//! is asked for receipts meanwhile, which one that is only slow gives at once.

use crate::ids::Nanos;

/// After so many deadlines of a request no election explains an outage, not even on slow disks.
const PATIENT_DEADLINES: u64 = 2;

/// From one question to a silent leader to the next (half a second).
const PROBE_TICKS: u32 = 10;

/// For how many ticks of an outage requests are parked.
pub fn patience_ticks(request_deadline: Nanos, tick: Nanos) -> u32 {
    let ticks = (PATIENT_DEADLINES * request_deadline.0).div_ceil(tick.0.max(1));
    u32::try_from(ticks).unwrap_or(u32::MAX).max(1)
}

/// It begins with the first tick that finds a request parked for want of a leader, or the leader
/// silent. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    ticks: u32,
    /// Whether who was believed to lead has said that it does not. It is believed again after each
    /// tick, so that only a leader's own word ends such an outage.
    was_denied: bool,
    pub is_silent: bool,
}

impl Outage {
    pub fn has_begun(self) -> bool {
        self.ticks > 0 || self.is_silent
    }

    pub fn has_lasted(self, patience_ticks: u32) -> bool {
        self.ticks >= patience_ticks
    }

    /// Whether the leader is to be asked for a receipt in this tick.
    pub fn is_probe_due(self) -> bool {
        self.is_silent && self.ticks.is_multiple_of(PROBE_TICKS)
    }

    /// A tick finds no leader within reach.
    pub fn go_on(&mut self, is_denied: bool) {
        self.ticks = self.ticks.checked_add(1).unwrap_or(u32::MAX - PROBE_TICKS);
        self.was_denied |= is_denied;
    }

    /// A tick finds one.
    pub fn reach_leader(&mut self) {
        if !self.was_denied {
            self.end();
        }
    }

    /// A leader is heard of.
    pub fn end(&mut self) {
        *self = Outage::default();
    }
}
