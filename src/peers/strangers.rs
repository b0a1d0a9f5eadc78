//! The connections to a core's peer port that have not been accepted yet.
//!
//! Anybody may open one, so they are bounded. Where there is no room, the oldest that has not shown
//! the password goes, and not the newest: a node greets within two round trips, and whoever only
//! holds connections open would otherwise keep it out.
//!
//! What it does not do: hold against who opens as many again within those round trips.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Shutdown;
use std::rc::Rc;

use crate::net::stream::Stream;

/// Seats of a core where there are descriptors enough: for as many as a cluster opens at once.
pub const SEATS_MAX: usize = 1_152;
/// So many of them, or half, are for those that were sent away and have not noticed yet. When these
/// are taken too, the newest goes.
const LEAVING_MAX: usize = 128;

/// See the module's description.
pub struct Strangers {
    seats: usize,
    room: RefCell<Room>,
}

#[derive(Default)]
struct Room {
    /// Those that may be sent away, by the order in which they came.
    unknown: BTreeMap<u64, Rc<Stream>>,
    /// All that have a seat.
    seated: usize,
    arrivals: u64,
}

/// The place of one connection, until it is dropped.
pub struct Seat<'a> {
    strangers: &'a Strangers,
    number: u64,
}

impl Strangers {
    /// With so many seats, each of which takes a descriptor.
    pub fn new(seats: usize) -> Self {
        Strangers { seats, room: RefCell::default() }
    }

    /// Gives a connection a seat, if need be that of another one, which is shut down.
    pub fn seat(&self, stream: &Rc<Stream>) -> Option<Seat<'_>> {
        let mut room = self.room.borrow_mut();
        if room.seated >= self.seats {
            return None;
        }
        if room.seated >= self.seats - LEAVING_MAX.min(self.seats / 2) {
            room.unknown.pop_first()?.1.shutdown(Shutdown::Both);
        }
        let number = room.arrivals;
        room.unknown.insert(number, stream.clone());
        room.arrivals += 1;
        room.seated += 1;
        Some(Seat { strangers: self, number })
    }
}

impl Seat<'_> {
    /// Its greeting is that of a node, and it is not sent away while it waits to be met.
    pub fn keep(&self) {
        self.strangers.room.borrow_mut().unknown.remove(&self.number);
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        let mut room = self.strangers.room.borrow_mut();
        room.unknown.remove(&self.number);
        room.seated -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::readiness::ReadySet;
    use crate::net::runtime::on_an_executor;
    use crate::net::stream::socket_pair;

    #[test]
    fn who_has_shown_the_password_keeps_his_seat_and_a_flood_is_bounded() {
        on_an_executor(move || async move {
            let (set, strangers) = (ReadySet::attended(), Strangers::new(36));
            let open = |_| {
                let (near, far) = socket_pair();
                (Rc::new(Stream::new(near.into(), &set).expect("a stream")), far)
            };
            let all: Vec<_> = (0..=strangers.seats).map(open).collect();
            let node = strangers.seat(&all[0].0).expect("room");
            node.keep();
            let seats: Vec<_> = all[1..].iter().map(|(near, _)| strangers.seat(near)).collect();
            assert!(!all[0].0.has_hung_up() && all[1].0.has_hung_up());
            assert_eq!(seats.iter().position(Option::is_none), Some(seats.len() - 1));
        });
    }
}
