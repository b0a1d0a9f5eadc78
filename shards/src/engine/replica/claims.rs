//! How a leader keeps writes back for a core that has [claimed](CLAIM) its shard.
//!
//! A claim is gathered like any write, so that it has its turn in the order of arrival. Once it is
//! proposed, nothing that is gathered follows it until its core releases it. The release goes
//! before all that has waited meanwhile, and so finds the keys as the claim has left them.
//!
//! What it does not do: promise anything. Claims lapse with the leader's office, and when a write
//! has waited too long for them; no other replica knows of them. Only the expectations of a
//! transaction make that right.
//!
//! Invariants:
//! - A claim and a release are each the only command of their entry.
//! - Nothing but a release changes its place among what is gathered, and that before a read can
//!   ride on it.
//! - However many claims there are, a write waits for them no longer than [`WAIT_MAX`] and a tick.

use super::Replica;
use super::gathering::Gathered;
use crate::command::{Command, is_encoded_transaction};
use crate::engine::Origin;
use crate::ids::{Address, Nanos};
use crate::transaction::{CLAIM, RELEASE};

/// For how long a write waits for claims: enough for some trips, and for scripts that take as long
/// as they may.
const WAIT_MAX: Nanos = Nanos(200_000_000);
/// Nor does it spend more than one part in so many of its time on that, and never the last.
const DEADLINE_PARTS: u64 = 4;
/// After claims have lapsed, none is heeded for so many times as long. A core that is far away
/// would never be in time, and try again and again.
const REST_WAITS: u64 = 2;

/// A core that asks; `None` is the leader's own.
type Claimant = Option<Address>;

/// The claims on a shard that its leader knows of.
#[derive(Debug)]
pub(super) struct Claims {
    /// Cores whose claim has come and whose release has not. Each is there once at most.
    claimants: Vec<Claimant>,
    /// The one among them whose claim is proposed.
    holder: Option<Claimant>,
    /// A tick before the first that has seen any: for what a write has waited before, they are not
    /// to blame. The last tick without any may be long ago for one that was calm.
    claimed_since: Option<Nanos>,
    rests_until: Option<Nanos>,
    request_deadline: Nanos,
    tick: Nanos,
}

impl Claims {
    /// Whether nobody claims, and a claim would be heeded.
    pub fn is_idle(&self) -> bool {
        self.claimants.is_empty() && self.claimed_since.is_none() && self.rests_until.is_none()
    }

    /// None, where requests have so much time and a tick is so long.
    pub fn new(request_deadline: Nanos, tick: Nanos) -> Self {
        let (claimants, holder) = (Vec::new(), None);
        Claims { claimants, holder, claimed_since: None, rests_until: None, request_deadline, tick }
    }

    /// Whether what is gathered has to wait.
    pub fn is_held(&self) -> bool {
        self.holder.is_some()
    }

    /// Whether a command is the release that is waited for. There is always room for that: what
    /// takes the room may be there because of it.
    #[cold]
    pub fn is_awaited(&self, encoded: &[u8], origin: Origin) -> bool {
        key_of_transaction(encoded) == Some(RELEASE) && self.holder == Some(claimant(origin))
    }

    /// Notes that `gathered` is proposed.
    #[inline]
    pub fn note_proposed(&mut self, gathered: &Gathered) {
        if !self.claimants.is_empty()
            && let Some((CLAIM, claimant)) = transaction_of(gathered)
            && self.claimants.contains(&claimant)
        {
            self.holder = Some(claimant);
        }
    }

    /// Lets all of them lapse.
    pub fn clear(&mut self) {
        self.claimants.clear();
        self.holder = None;
    }

    /// Looks at the clock, and at the oldest of what is gathered.
    pub fn tick(&mut self, now: Nanos, oldest: Option<&Gathered>) {
        self.rests_until.take_if(|until| *until <= now);
        if self.claimants.is_empty() {
            self.claimed_since = None;
            return;
        }
        let claimed_since =
            self.claimed_since.get_or_insert(Nanos(now.0.saturating_sub(self.tick.0))).0;
        let Some(oldest) = oldest.filter(|_| self.is_held()) else { return };
        let deadline = oldest.waiting.earliest().0;
        let since = deadline.saturating_sub(self.request_deadline.0).max(claimed_since);
        let part = self.request_deadline.0 / DEADLINE_PARTS;
        let wait_max = WAIT_MAX.0.min(part);
        if now.0.saturating_sub(since) >= wait_max || deadline.saturating_sub(now.0) <= part {
            self.clear();
            self.rests_until = Some(Nanos(now.0 + REST_WAITS * wait_max));
        }
    }
}

impl Replica {
    /// Whether some core has claimed the shard, and not released it yet.
    pub fn is_claimed(&self) -> bool {
        !self.claims.claimants.is_empty()
    }

    /// Looks at the transaction that was gathered last, which may be a claim or a release.
    #[cold]
    pub(super) fn note_transaction(&mut self) {
        let claims = &mut self.claims;
        match self.gathered.back().and_then(transaction_of) {
            Some((CLAIM, claimant))
                if claims.rests_until.is_none() && !claims.claimants.contains(&claimant) =>
            {
                claims.claimants.push(claimant);
            }
            Some((RELEASE, claimant)) => {
                claims.claimants.retain(|other| *other != claimant);
                if claims.holder.take_if(|holder| *holder == claimant).is_some() {
                    self.gathered.rotate_right(1);
                }
            }
            _ => {}
        }
    }
}

/// If an entry begins with a transaction: its key, and who has sent it.
fn transaction_of(gathered: &Gathered) -> Option<(&[u8], Claimant)> {
    let key = key_of_transaction(gathered.builder.encoded())?;
    Some((key, claimant(*gathered.waiting.origin(0)?)))
}

fn key_of_transaction(encoded: &[u8]) -> Option<&[u8]> {
    let (key, _) = Command::key(encoded).ok()?;
    is_encoded_transaction(encoded).then_some(key)
}

fn claimant(origin: Origin) -> Claimant {
    match origin {
        Origin::Local(_) => None,
        Origin::Remote { to, .. } => Some(to),
    }
}
