//! Wakes an executor from another thread, at the cost of a write to a descriptor only if it sleeps.
//!
//! The executor's own way, by the wakers of its tasks, is looked at only where the executor itself
//! sleeps or every few milliseconds; a core under load does neither (see
//! [`readiness`](super::readiness)).
//!
//! Who rings has put what it is about in its place before. Who answers takes the ring back first
//! and looks at all of that place then, so that nothing is left lying. A ring that comes while the
//! sleeper is on its way to sleep either is seen by it or sees that it must write: each of the two
//! notes its own part before it looks at the other's.

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{EventfdFlags, eventfd};

use super::readiness::{ReadySet, Registration};

/// What others ring. Clones ring the same bell.
#[derive(Clone, Debug)]
pub struct Doorbell(Arc<Wire>);

#[derive(Debug)]
struct Wire {
    event: OwnedFd,
    has_rung: AtomicBool,
    is_asleep: AtomicBool,
}

impl Doorbell {
    /// A bell that nobody answers yet.
    ///
    /// # Errors
    /// If the kernel has no descriptor for it.
    pub fn new() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let wire = Wire { event, has_rung: AtomicBool::new(false), is_asleep: false.into() };
        Ok(Doorbell(Arc::new(wire)))
    }

    /// Rings, and wakes who answers.
    pub fn ring(&self) {
        if self.0.has_rung.swap(true, Ordering::SeqCst) || !self.0.is_asleep.load(Ordering::SeqCst)
        {
            return;
        }
        // It fails only if it was written 2^64 - 2 times, and is ready then in any case.
        let _ = rustix::io::write(&self.0.event, &1_u64.to_ne_bytes());
    }

    /// Whether who answers has said that it sleeps.
    #[cfg(test)]
    pub fn is_asleep(&self) -> bool {
        self.0.is_asleep.load(Ordering::SeqCst)
    }

    /// Lets the executor whose descriptors are in `set` answer it.
    ///
    /// # Errors
    /// If the kernel does not take it into the set.
    pub fn answer(self, set: &Rc<ReadySet>) -> io::Result<Answerer> {
        let _registration = set.register(&self.0.event)?;
        Ok(Answerer { wire: self.0, _registration })
    }
}

/// The end of a [`Doorbell`] that hears it.
#[derive(Debug)]
pub struct Answerer {
    wire: Arc<Wire>,
    /// Edge-triggered, so that the descriptor need never be read.
    _registration: Registration,
}

impl Answerer {
    /// Whether it has rung since this was last asked.
    pub fn has_rung(&self) -> bool {
        // Most often it has not, and others share the line.
        self.wire.has_rung.load(Ordering::SeqCst)
            && self.wire.has_rung.swap(false, Ordering::SeqCst)
    }

    /// Says that the executor is about to sleep on its set. Returns whether it may: not if it has
    /// rung. It has to say so as well when it is [awake](Self::wake_up) again.
    pub fn fall_asleep(&self) -> bool {
        self.wire.is_asleep.store(true, Ordering::SeqCst);
        !self.wire.has_rung.load(Ordering::SeqCst)
    }

    /// Says that the executor does not sleep any more.
    pub fn wake_up(&self) {
        self.wire.is_asleep.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::net::readiness::Look;
    use crate::net::runtime::on_an_executor;

    #[test]
    fn no_ring_is_missed_by_who_falls_asleep() {
        const RINGS: usize = 20_000;
        let bell = Doorbell::new().expect("a bell");
        let (letters, mailbox) = flume::bounded(1);
        let ringing = bell.clone();
        let ringer = std::thread::spawn(move || {
            for letter in 0..RINGS {
                letters.send(letter).expect("somebody answers");
                ringing.ring();
            }
        });
        on_an_executor(|| async move {
            let set = ReadySet::new().expect("a set");
            let bell = bell.answer(&set).expect("answered");
            let mut expected = 0;
            while expected < RINGS {
                if bell.has_rung() {
                    while let Ok(letter) = mailbox.try_recv() {
                        assert_eq!(letter, expected);
                        expected += 1;
                    }
                } else if bell.fall_asleep() {
                    // Somebody rings again only once the letter is taken.
                    let asleep_since = Instant::now();
                    while set.look(Duration::from_secs(1)) != Look::Found {
                        assert!(asleep_since.elapsed().as_secs() < 20, "a ring was missed");
                    }
                }
                bell.wake_up();
            }
        });
        ringer.join().expect("all letters were sent");
    }
}
