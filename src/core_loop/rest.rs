//! How a core waits, on behalf of all its tasks.
//!
//! A core that serves requests one at a time runs out of work thousands of times a second, so to
//! wait has to be cheap. Once no task can go on, a single call both lets the thread sleep and says
//! what has come: sockets, the log's ring, the siblings' doorbell and whatever else other threads
//! want are in one set of descriptors. It ends with the next time that somebody waits for. The
//! executor has a sleep of its own, which costs half a dozen calls; it never comes to it.
//!
//! Before a core that has worked looks for more, it lets others have the CPU
//! ([`yielding`](crate::net::yielding)). One that has a CPU to itself can be told to go on looking
//! for a while before it sleeps ([`busy_poll`](crate::net::busy_poll)). Any core does so until its
//! next turn if the last has left work over: no sleep is shorter than a millisecond.
//!
//! A write of the log begins when nothing more has come then, or when something has too often
//! ([`LOOKS_BEFORE_WRITE_MAX`]). What others are about to send would otherwise wait for the end of
//! the write, and then need one of its own.
//!
//! While the log is being written and the [`gate`](super::gate) is closed, the core waits for the
//! end of the write alone, for [`WRITE_WAIT_MAX`] at most.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::Shared;
use crate::disk::ring::DiskRing;
use crate::net::busy_poll::BusyPoll;
use crate::net::doorbell::Answerer;
use crate::net::readiness::Look;
use crate::net::runtime::{is_over, let_others_run};
use crate::net::yielding::Yielding;

/// How long a core sleeps at most, also where nobody waits for a time.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How long a core waits at most for nothing but the end of a write.
const WRITE_WAIT_MAX: Duration = Duration::from_millis(1);
/// Where work goes on without a pause, tasks run so many times until it is looked whether others
/// have something to say.
const ROUNDS_MAX: u32 = 4;
/// How often something may come before the log is written all the same.
const LOOKS_BEFORE_WRITE_MAX: u32 = 4;

/// What is about to come and can go with a write of the log that is due.
#[derive(Debug, Default)]
struct Company {
    /// How often something has come since the last write.
    looks: u32,
}

impl Company {
    /// Whether the write begins, after a look that `has_found` something or not.
    fn is_complete(&mut self, has_found: bool) -> bool {
        let is_awaited = has_found && self.looks < LOOKS_BEFORE_WRITE_MAX;
        self.looks = if is_awaited { self.looks + 1 } else { 0 };
        !is_awaited
    }
}

/// What wakes a core besides its sockets.
pub struct Rest {
    /// Rung by siblings.
    pub bell: Answerer,
    /// What the log is written with, if there is one.
    pub disk: Option<Rc<DiskRing>>,
    /// For how long after work it needs nobody to wake it.
    pub busy_poll: Duration,
}

impl Rest {
    /// Wakes the tasks for which something has come, for as long as the core runs.
    pub async fn attend(self, shared: Rc<Shared>) {
        let mut yielding = Yielding::new();
        let mut busy_poll = BusyPoll::new(self.busy_poll);
        // Whether the last look has woken tasks. Who has just slept lets nobody go first.
        let mut has_worked = false;
        let mut company = Company::default();
        loop {
            let is_quiet = let_others_run(ROUNDS_MAX).await;
            if is_over() {
                return;
            }
            // Behind a closed gate there is nothing to look for.
            let is_polling = shared.gate.is_open()
                && (busy_poll.stays_awake(has_worked, Instant::now) || shared.has_work_left.get());
            // What was received waits for its turn first.
            if (has_worked || !is_quiet || is_polling) && !shared.turn.is_raised() {
                yielding.yield_cpu();
            }
            let log_is_due = shared.log_is_due();
            let has_called = shared.handshakes.renew(Instant::now);
            let looked = self.look(&shared, is_quiet && !log_is_due && !is_polling && !has_called);
            has_worked = looked == Look::Found;
            if log_is_due && company.is_complete(has_worked) {
                shared.begin_log_write();
            }
        }
    }

    /// Looks at everything that may have come. If nothing has, the thread sleeps until something
    /// does, if it `may_sleep`.
    pub(super) fn look(&self, shared: &Shared, may_sleep: bool) -> Look {
        // An engine with work left over wants to go on at once, time and again. That keeps nobody
        // from being heard: there is a look in any case.
        let left = shared.keep_time();
        if self.bell.has_rung() {
            shared.siblings_rang.raise();
            shared.sockets.look(Duration::ZERO);
            self.look_at_disk();
            return Look::Found;
        }
        let span = if may_sleep { left.min(SLEEP_MAX) } else { Duration::ZERO };
        if let Some(disk) = &self.disk
            && !shared.gate.is_open()
        {
            // A write that takes longer, or waits for its segment, holds up nobody.
            let is_late = || may_sleep || !disk.is_writing() || shared.gate.is_overdue();
            if !disk.wait(span.min(WRITE_WAIT_MAX)) && is_late() {
                shared.gate.open();
            }
            return Look::Found;
        }
        let sleeps = !span.is_zero() && self.bell.fall_asleep();
        let look = shared.sockets.look(if sleeps { span } else { Duration::ZERO });
        self.bell.wake_up();
        self.look_at_disk();
        // No task waits for the bell's descriptor, and by the next look others would have the CPU.
        if self.bell.has_rung() {
            shared.siblings_rang.raise();
            return Look::Found;
        }
        look
    }

    /// Its descriptor may stand behind those of thousands of clients.
    fn look_at_disk(&self) {
        if let Some(disk) = &self.disk {
            disk.look();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_for_company_and_not_for_ever() {
        let mut company = Company::default();
        assert!(company.is_complete(false), "nobody comes");
        for _ in 0..2 {
            let looks = (1..100).find(|_| company.is_complete(true));
            assert_eq!(looks, Some(LOOKS_BEFORE_WRITE_MAX + 1), "somebody always comes");
        }
    }
}
