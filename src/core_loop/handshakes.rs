//! How much of a core's time TLS handshakes get at once.
//!
//! A handshake takes a signature, which is up to some milliseconds, and clients come back by the
//! thousand when a node has failed or an application was deployed. A core that did all that are
//! ready would be deaf for longer than an election timeout. So between two looks at its sockets it
//! begins them for a short span only, and the others wait in line. A core with nothing else to do
//! looks again at once, and does as many in a second as it can; a busy one gives them a third of
//! its time.
//!
//! Other nodes go first. Of clients, who has connected first does, with each of his steps: behind
//! the others he would be late for the last one, and his signature made in vain.
//!
//! But who has waited for [`FRESH_SPAN`] without a first step goes behind those who have not. In a
//! line that is longer than the patience of its clients the first is always about to give up, and
//! comes again when he has: many signatures would be in vain (ADR 97).
//!
//! The line is no longer than there are connections, and those have a deadline for the handshake.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// For how long steps of handshakes begin between two looks, at least and at most.
const SPAN_MIN: Duration = Duration::from_micros(500);
const SPAN_MAX: Duration = Duration::from_millis(10);
/// Less than clients wait for a handshake, with room for their trips.
pub const FRESH_SPAN: Duration = Duration::from_millis(100);
/// Connections of the line that are woken at once: more than there is time for, as a rule.
const CALLS_MAX: usize = 64;

/// Who is at the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// Another node.
    Node,
    /// A client.
    Client,
    /// One who may be about to give up.
    LateClient,
}

/// A connection's place in the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(Party, u64);

impl Ticket {
    /// The place of the same client when he is late.
    pub fn late(self) -> Ticket {
        Ticket(Party::LateClient, self.1)
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub struct Handshakes {
    /// What steps have taken since the last look, and what they may take beyond [`SPAN_MIN`].
    spent: Cell<Duration>,
    granted: Cell<Duration>,
    /// When that look was, if anybody stood in line then.
    renewed_at: Cell<Option<Instant>>,
    tickets: Cell<u64>,
    line: RefCell<BTreeMap<Ticket, Waker>>,
}

/// Leaves the line also for who gives up: nobody behind him would go on otherwise.
struct InLine<'a>(&'a Handshakes, Ticket);

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        self.0.line.borrow_mut().remove(&self.1);
    }
}

impl Handshakes {
    /// The place of a new connection.
    pub fn ticket(&self, party: Party) -> Ticket {
        Ticket(party, self.tickets.replace(self.tickets.get() + 1))
    }

    /// Takes a step of a handshake when there is time for it.
    pub async fn step<T>(&self, ticket: Ticket, step: impl FnOnce() -> T) -> T {
        let _in_line = InLine(self, ticket);
        std::future::poll_fn(|context| {
            let mut line = self.line.borrow_mut();
            let is_first = line.first_key_value().is_none_or(|(first, _)| ticket <= *first);
            if is_first && self.spent.get() < SPAN_MIN.max(self.granted.get()) {
                return Poll::Ready(());
            }
            line.insert(ticket, context.waker().clone());
            Poll::Pending
        })
        .await;
        let began = Instant::now();
        let outcome = step();
        self.spent.set(self.spent.get() + began.elapsed());
        outcome
    }

    /// Who is first in line.
    #[cfg(test)]
    pub fn first(&self) -> Option<Party> {
        self.line.borrow().first_key_value().map(|(ticket, _)| ticket.0)
    }

    /// The core is about to look at its sockets. Returns whether anybody was woken. `now` is asked
    /// only if so.
    #[inline]
    pub fn renew(&self, now: impl FnOnce() -> Instant) -> bool {
        let line = self.line.borrow();
        let (spent, now) = (self.spent.take(), (!line.is_empty()).then(now));
        let passed = self.renewed_at.replace(now).zip(now).map(|(last, now)| now - last);
        let of_others = passed.unwrap_or_default().saturating_sub(spent);
        self.granted.set(SPAN_MAX.min(of_others / 2));
        line.values().take(CALLS_MAX).for_each(Waker::wake_by_ref);
        !line.is_empty()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::rc::Rc;
    use std::task::Context;

    use super::*;
    use crate::net::runtime::{let_others_run, on_an_executor, spawn};

    /// Takes all the time that there is between two looks.
    pub fn sign() {
        let began = Instant::now();
        while began.elapsed() < SPAN_MIN {}
    }

    #[test]
    fn one_long_step_is_taken_between_two_looks_and_who_came_first_is_done_first() {
        const CLIENTS: usize = 3 * CALLS_MAX;
        on_an_executor(|| async {
            let (handshakes, steps) =
                (Rc::new(Handshakes::default()), Rc::new(RefCell::new(vec![])));
            for client in 0..CLIENTS {
                let (handshakes, steps) = (handshakes.clone(), steps.clone());
                let ticket = handshakes.ticket(Party::Client);
                spawn(async move {
                    for _ in 0..2 {
                        handshakes.step(ticket, sign).await;
                        steps.borrow_mut().push(client);
                    }
                });
            }
            let now = Instant::now();
            for looks in 1..=2 * CLIENTS {
                assert!(let_others_run(8).await, "who waits in line does not run");
                assert_eq!(steps.borrow().len(), looks);
                assert_eq!(handshakes.renew(|| now), looks < 2 * CLIENTS);
            }
            assert!(steps.borrow().is_sorted(), "{steps:?}");
        });
    }

    #[test]
    fn nodes_go_first_who_gives_up_keeps_no_place_and_a_busy_core_has_more_time_at_once() {
        let (handshakes, context) =
            (Handshakes::default(), &mut Context::from_waker(Waker::noop()));
        let step = |party| Box::pin(handshakes.step(handshakes.ticket(party), || {}));
        let mut steps = [Party::Client, Party::Client, Party::Node].map(step);
        handshakes.spent.set(SPAN_MIN);
        assert!(steps.iter_mut().all(|step| step.as_mut().poll(context).is_pending()));
        let (now, [first, mut second, mut node]) = (Instant::now(), steps);
        drop(first);
        handshakes.renew(|| now);
        handshakes.renew(|| now + 4 * SPAN_MAX);
        handshakes.spent.set(2 * SPAN_MIN);
        assert!(second.as_mut().poll(context).is_pending());
        assert!(node.as_mut().poll(context).is_ready());
        handshakes.spent.set(SPAN_MAX);
        assert!(second.as_mut().poll(context).is_pending());
        handshakes.spent.set(2 * SPAN_MIN);
        assert!(second.as_mut().poll(context).is_ready());
    }
}
