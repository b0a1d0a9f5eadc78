//! What a connection may be owed beyond its limit: values that cannot be asked for again.
//!
//! GETDEL and its kin have removed or replaced what they answer with, and so has the write behind a
//! followed read. How many of them a connection has under way goes by its last answers
//! (`questions`), so long values behind short ones may come to more than it may be owed. They are
//! in memory by then, and to drop them would lose them for good. So the connection borrows room
//! from its core, and pays it back as its client takes replies.
//!
//! If the core has none left, the write's reply is an error of the class *unknown*, and the read's
//! one of *not done*. The connection goes on.
//!
//! Invariant: the credits of a core's connections come to [`CORE_CREDIT_BYTES`] at most.

use proto::limits::{OUTPUT_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX};

use super::ReplyQueue;

/// What a core lends. With what one connection may be owed anyway, that is room for all its
/// questions, if values have up to a megabyte.
pub const CORE_CREDIT_BYTES: usize = 194 << 20;
/// An answer of so many bytes always has room,
const SHORT_BYTES: usize = 512;
/// since longer ones leave this much for the other replies of their connection.
const RESERVED_BYTES: usize = 2 * SHORT_BYTES * REQUESTS_IN_FLIGHT_MAX;

impl ReplyQueue {
    /// What it may be owed now.
    #[inline]
    pub(super) fn owed_bytes_max(&self) -> usize {
        OUTPUT_BYTES_MAX + self.share.credit_bytes()
    }

    /// Whether so many bytes of an answer may be kept beside those that are `owed`.
    #[inline]
    fn has_room_for(&self, owed: impl FnOnce() -> usize, bytes: usize) -> bool {
        bytes <= SHORT_BYTES
            || owed() + bytes + RESERVED_BYTES <= self.owed_bytes_max()
            || self.is_aside
    }

    /// Whether a read may keep so many bytes of a string. That may be gone when it is asked for
    /// again, so it is refused only where the connection would be closed otherwise.
    #[inline]
    pub(super) fn has_room_for_string(&self, bytes: usize) -> bool {
        self.has_room_for(|| self.buffered_bytes(), bytes)
    }

    /// Whether there is room for so many bytes that cannot be asked for again, beside those that
    /// are `owed`; on credit, if need be.
    pub(super) fn make_room(&mut self, owed: usize, bytes: usize) -> bool {
        self.has_room_for(|| owed, bytes) || self.share.borrow(bytes)
    }

    /// Pays back what it needs no more.
    #[inline]
    pub(super) fn pay_back(&mut self) {
        if self.share.credit_bytes() > 0 {
            let needed = (self.buffered_bytes() + RESERVED_BYTES).saturating_sub(OUTPUT_BYTES_MAX);
            self.share.pay_back_beyond(needed);
        }
    }

    /// Its core has lent all that it may to others.
    #[cfg(test)]
    pub fn use_up_credit(&mut self) {
        self.share.lend_all_to_others();
    }

    /// Makes it the queue of commands that run aside from their connection. No string is refused
    /// from now on: its replies are parts of one, and would be too much however often that is asked
    /// for. Nor are reads protected from writes, since all of them get whole values.
    pub fn set_aside(&mut self) {
        self.is_aside = true;
    }
}
