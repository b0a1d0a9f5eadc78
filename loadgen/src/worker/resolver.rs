//! Looking up the hosts that servers name.
//!
//! A lookup blocks the thread's event loop, and a host that is not known is named again by every
//! redirect and every map. So failures are remembered for a while.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use client::Address;

/// How long a host that was not found is not looked up again.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Most failures that are remembered: all servers of a map.
const FAILURES_MAX: usize = client::SERVERS_MAX;

/// One thread's lookups.
#[derive(Debug)]
pub(super) struct Resolver {
    look_up: fn(&Address) -> io::Result<SocketAddr>,
    now: fn() -> Instant,
    /// Hosts that were not found, and when; the oldest first.
    failures: VecDeque<(Box<str>, Instant)>,
}

impl Resolver {
    /// One that asks the system.
    pub fn new() -> Resolver {
        Resolver { look_up: Address::resolve, now: Instant::now, failures: VecDeque::new() }
    }

    /// Where a server listens; none if its host is not known, or lately was not.
    pub fn resolve(&mut self, address: &Address) -> Option<SocketAddr> {
        if let Some(place) = self.failures.iter().position(|(host, _)| *host == address.host) {
            if (self.now)() < self.failures[place].1 + RETRY_AFTER {
                return None;
            }
            self.failures.remove(place);
        }
        let began = (self.now)();
        let socket = (self.look_up)(address).ok();
        // No pause passes while the thread is blocked, or two slow hosts would keep it so for ever.
        let took = (self.now)() - began;
        self.failures.iter_mut().for_each(|(_, since)| *since += took);
        if socket.is_none() {
            if self.failures.len() >= FAILURES_MAX {
                self.failures.pop_front();
            }
            // The pause counts from the end of the lookup, which may itself take longer.
            self.failures.push_back((address.host.clone(), (self.now)()));
        }
        socket
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        pub static LOOKUPS: Cell<usize> = const { Cell::new(0) };
        static NOW: Cell<Instant> = Cell::new(Instant::now());
    }

    /// One that finds no host, and by its own clock takes long to say so.
    pub fn failing() -> Resolver {
        let look_up = |_: &Address| {
            LOOKUPS.set(LOOKUPS.get() + 1);
            NOW.set(NOW.get() + 2 * RETRY_AFTER);
            Err(io::ErrorKind::TimedOut.into())
        };
        Resolver { look_up, now: || NOW.get(), ..Resolver::new() }
    }

    #[test]
    fn a_host_that_was_not_found_is_looked_up_again_only_after_a_pause() {
        let (mut resolver, socket) = (failing(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let address = |port| Address { host: "late".into(), port };
        assert_eq!(resolver.resolve(&address(1)), None);
        resolver.look_up = |address| Ok(([127, 0, 0, 1], address.port).into());
        assert_eq!([1, 2].map(|port| resolver.resolve(&address(port))), [None; 2]);
        assert_eq!(resolver.resolve(&Address { host: "other".into(), port: 1 }), Some(socket));
        NOW.set(NOW.get() + RETRY_AFTER);
        assert_eq!(resolver.resolve(&address(1)), Some(socket));
    }

    #[test]
    fn the_lookup_of_one_host_does_not_use_up_the_pause_of_another() {
        let (mut resolver, before) = (failing(), LOOKUPS.get());
        let mut lookups_after_a_map = || {
            for host in ["a", "b"] {
                resolver.resolve(&Address { host: host.into(), port: 1 });
            }
            LOOKUPS.get() - before
        };
        assert_eq!([lookups_after_a_map(), lookups_after_a_map()], [2, 2]);
        NOW.set(NOW.get() + RETRY_AFTER);
        assert_eq!(lookups_after_a_map(), 4);
    }

    #[test]
    fn ever_new_hosts_take_bounded_memory() {
        let mut resolver = failing();
        for number in 0..=FAILURES_MAX {
            resolver.resolve(&Address { host: format!("host{number}").into(), port: 1 });
        }
        assert_eq!(resolver.failures.len(), FAILURES_MAX);
    }
}
