//! How long input has waited on a socket at least.
//!
//! The kernel does not say when bytes came. But whoever knows how many lay there at some time
//! knows of so many, as they are received, that they came before it.

use shards::ids::Nanos;

/// What lay on a socket when that was last looked at, as far as it has not been received since.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    bytes: usize,
    since: Nanos,
}

impl Backlog {
    /// Whether all that was there has been received, so that it makes sense to look again.
    pub fn is_over(&self) -> bool {
        self.bytes == 0
    }

    /// So many bytes lie there now.
    pub fn begin(&mut self, bytes: usize, now: Nanos) {
        *self = Backlog { bytes, since: now };
    }

    /// So many bytes have left the socket.
    pub fn shrink(&mut self, received: usize) {
        self.bytes = self.bytes.saturating_sub(received);
    }

    /// For how many nanoseconds what is received next has waited at least.
    pub fn age(&self, now: Nanos) -> u64 {
        if self.is_over() { 0 } else { now.0.saturating_sub(self.since.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_there_before_has_waited() {
        let mut backlog = Backlog::default();
        assert_eq!(backlog.age(Nanos(70)), 0);
        backlog.begin(1_000, Nanos(50));
        backlog.shrink(999);
        assert_eq!(backlog.age(Nanos(70)), 20);
        backlog.shrink(5_000);
        assert!(backlog.is_over());
        assert_eq!(backlog.age(Nanos(90)), 0, "this may have come just now");
    }
}
