//! How much of a core's time TLS handshakes of clients get at once.
//!
//! A handshake takes a signature, which is up to some milliseconds, and clients come back by the
//! thousand when a node has failed or an application was deployed. A core that did all that are
//! ready would be deaf for longer than an election timeout. So between two looks at its sockets it
//! begins them for [`SPAN`] only, and the others wait in line. A core with nothing else to do looks
//! again at once, and does as many in a second as it can.
//!
//! Who has connected first goes first, with each of his steps: behind the others he would be late
//! for the last one, and his signature made in vain.
//!
//! The line is no longer than there are connections, and those have a deadline for the handshake.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// For how long steps of handshakes begin between two looks.
const SPAN: Duration = Duration::from_micros(500);
/// Connections of the line that are woken at once: more than there is time for, as a rule.
const CALLS_MAX: usize = 32;

/// A connection's place in the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// See the module's description.
#[derive(Debug, Default)]
pub struct Handshakes {
    spent: Cell<Duration>,
    tickets: Cell<u64>,
    line: RefCell<BTreeMap<Ticket, Waker>>,
}

impl Handshakes {
    /// The place of a new connection.
    pub fn ticket(&self) -> Ticket {
        Ticket(self.tickets.replace(self.tickets.get() + 1))
    }

    /// Takes a step of a handshake when there is time for it. The future must not be dropped
    /// before that: it would keep its place, and nobody behind it would go on.
    pub async fn step<T>(&self, ticket: Ticket, step: impl FnOnce() -> T) -> T {
        std::future::poll_fn(|context| {
            let mut line = self.line.borrow_mut();
            let is_first = line.first_key_value().is_none_or(|(first, _)| ticket <= *first);
            if is_first && self.spent.get() < SPAN {
                line.remove(&ticket);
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

    /// The core is about to look at its sockets. Returns whether anybody was woken.
    #[inline]
    pub fn renew(&self) -> bool {
        self.spent.set(Duration::ZERO);
        let line = self.line.borrow();
        line.values().take(CALLS_MAX).for_each(Waker::wake_by_ref);
        !line.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::net::runtime::{let_others_run, on_an_executor, spawn};

    fn sign() {
        let began = Instant::now();
        while began.elapsed() < SPAN {}
    }

    #[test]
    fn one_long_step_is_taken_between_two_looks_and_who_came_first_is_done_first() {
        const CLIENTS: usize = 3 * CALLS_MAX;
        on_an_executor(|| async {
            let (handshakes, steps) =
                (Rc::new(Handshakes::default()), Rc::new(RefCell::new(vec![])));
            for client in 0..CLIENTS {
                let (handshakes, steps) = (handshakes.clone(), steps.clone());
                let ticket = handshakes.ticket();
                spawn(async move {
                    for _ in 0..2 {
                        handshakes.step(ticket, sign).await;
                        steps.borrow_mut().push(client);
                    }
                });
            }
            for looks in 1..=2 * CLIENTS {
                assert!(let_others_run(8).await, "who waits in line does not run");
                assert_eq!(steps.borrow().len(), looks);
                assert_eq!(handshakes.renew(), looks < 2 * CLIENTS);
            }
            assert!(steps.borrow().is_sorted(), "{steps:?}");
        });
    }
}
