//! When a connection that cannot catch up is refused until it has.
//!
//! What a client sends beyond what a core can do waits on its socket, and then in the client, where
//! no server sees how old it is. A client that does not slow down would have every answer come
//! later than the one before, in the end all after their callers have given up. So its queue is
//! emptied by refusals, for one of two reasons:
//!
//! - By default, because it is [traffic that overruns its core](super::sojourn).
//! - With `shed_after`, because its socket has not been empty for so long (ADR 48). That meets
//!   every client, also a bulk load that wants to be held back.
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
    /// Its requests are refused until it has caught up, or until then.
    Refusing(Nanos),
}

impl Shedding {
    /// The connection has to queue, or to stop.
    pub fn fall_behind(&mut self, now: Nanos) {
        if *self == Shedding::Even {
            *self = Shedding::Behind(now);
        }
    }

    /// Refuses for so long at most, unless that has begun already.
    pub fn refuse_for(&mut self, now: Nanos, span: Nanos) {
        if !matches!(self, Shedding::Refusing(_)) {
            *self = Shedding::Refusing(Nanos(now.0 + span.0));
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
                self.refuse_for(now, after);
            }
            Shedding::Refusing(until) if now >= until => *self = Shedding::Even,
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
    fn refusals_end_by_themselves_also_where_shed_after_is_not_set() {
        let mut shedding = Shedding::Behind(Nanos(0));
        shedding.refuse_for(Nanos(10), Nanos(5));
        shedding.refuse_for(Nanos(14), Nanos(5));
        assert!(shedding.refuses(Nanos(14), Nanos(0), false));
        assert!(!shedding.refuses(Nanos(15), Nanos(0), true));
    }

    #[test]
    fn nothing_is_shed_where_that_is_not_set_or_the_core_has_room_again() {
        let mut shedding = Shedding::Behind(Nanos(0));
        assert!(!shedding.refuses(Nanos(1_000), Nanos(0), true));
        assert!(!shedding.refuses(Nanos(1_000), Nanos(100), false));
    }
}
