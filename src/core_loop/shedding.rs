//! When a connection that cannot catch up is refused until it has (the setting `shed_after`).
//!
//! What a client sends beyond what a core can do waits on its socket, and then in the client, where
//! no server sees how old it is. A client that does not slow down would have every answer come
//! later than the one before, in the end all after their callers have given up. So a queue that
//! has not been empty for some time is taken for one that stands, as CoDel does (RFC 8289), and is
//! emptied by refusals (ADR 48).
//!
//! A bulk load looks the same and wants to be held back, so nothing is shed unless that is set.
//!
//! Invariant: a connection is refused for no longer at a time than it was served before.

use shards::ids::Nanos;

/// How a connection has kept up with its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shedding {
    /// It has not had to queue, or to stop at its own limit, since its socket was last empty.
    #[default]
    Even,
    /// It first had to then.
    Behind(Nanos),
    /// Its requests are refused since then.
    Refusing(Nanos),
}

impl Shedding {
    /// The connection has to queue, or to stop.
    pub fn fall_behind(&mut self, now: Nanos) {
        if *self == Shedding::Even {
            *self = Shedding::Behind(now);
        }
    }

    /// Whether what is received next is refused. That begins only with a connection that
    /// `has_queued` or stopped just now, so never with one that keeps up. `after` is zero for
    /// never.
    #[inline]
    pub fn refuses(&mut self, now: Nanos, after: Nanos, has_queued: bool) -> bool {
        let is_long_ago = |since: Nanos| after.0 > 0 && now.0.saturating_sub(since.0) >= after.0;
        match *self {
            Shedding::Behind(since) if has_queued && is_long_ago(since) => {
                *self = Shedding::Refusing(now);
            }
            Shedding::Refusing(since) if is_long_ago(since) => *self = Shedding::Even,
            _ => {}
        }
        matches!(self, Shedding::Refusing(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_sends_as_fast_as_he_is_refused_is_served_for_half_of_the_time() {
        let mut shedding = Shedding::default();
        let refused = (0..1_000).filter(|&time| {
            let refuses = shedding.refuses(Nanos(time), Nanos(100), true);
            shedding.fall_behind(Nanos(time));
            refuses
        });
        assert!(refused.eq((0..1_000).filter(|time| time / 100 % 2 == 1)));
    }

    #[test]
    fn nothing_is_shed_where_that_is_not_set_or_the_core_has_room_again() {
        let mut shedding = Shedding::Behind(Nanos(0));
        assert!(!shedding.refuses(Nanos(1_000), Nanos(0), true));
        assert!(!shedding.refuses(Nanos(1_000), Nanos(100), false));
    }
}
