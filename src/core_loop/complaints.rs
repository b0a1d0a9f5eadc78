//! Which refusals of peers are worth a line of the log.
//!
//! A node that is refused tries again and again, so each reason is told once. But strangers can
//! claim any address, and must neither fill the memory nor crowd other lines out of the log.

use std::collections::BTreeMap;

use shards::ids::Address;

/// Peers that are remembered. Beyond that all are forgotten.
const PEERS_MAX: usize = 1_024;
/// Lines in a minute. A peer that gets none has its line when it comes again.
const LINES_MAX: u32 = 30;

/// See the module's description.
#[derive(Debug, Default)]
pub struct Complaints {
    /// What was last said about each peer.
    reasons: BTreeMap<Address, String>,
    minute: u64,
    /// How many that minute has had.
    lines: u32,
}

impl Complaints {
    /// Whether this refusal is to be told now.
    pub fn admit(&mut self, peer: Address, reason: &str, now_second: u64) -> bool {
        if self.minute != now_second / 60 {
            (self.minute, self.lines) = (now_second / 60, 0);
        }
        if self.lines >= LINES_MAX || self.reasons.get(&peer).is_some_and(|last| last == reason) {
            return false;
        }
        if self.reasons.len() >= PEERS_MAX {
            self.reasons.clear();
        }
        self.reasons.insert(peer, reason.to_owned());
        self.lines += 1;
        true
    }

    /// A peer was accepted: that it is refused will be news again.
    pub fn forget(&mut self, peer: Address) {
        self.reasons.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use shards::ids::{CoreIndex, NodeId};

    use super::*;

    #[test]
    fn strangers_get_a_few_lines_in_a_minute_and_each_reason_of_a_peer_is_told_once() {
        let mut complaints = Complaints::default();
        let peer = |node| Address { node: NodeId(node), core: CoreIndex(0) };
        let told = (0..2_000).filter(|&node| complaints.admit(peer(node), "stranger", 59));
        assert_eq!(told.count(), LINES_MAX as usize);
        let later = ["stranger", "stranger", "another"];
        let told = later.map(|reason| complaints.admit(peer(1_999), reason, 60));
        assert_eq!(told, [true, false, true]);
        complaints.forget(peer(1_999));
        assert!(complaints.admit(peer(1_999), "another", 60));
    }
}
