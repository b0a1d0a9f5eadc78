//! Memory for what an open loop may have waiting, made ready before the run.
//!
//! Queues and buffers grow when servers fall behind, and the system gives a page when it is first
//! written. In a virtual machine that can take most of a thread's time: an overload would begin
//! with a standstill of the generator, and servers would be idle while it is laid at their door.
//!
//! It limits nothing: what needs more grows as before. A closed loop and a trace get none, since
//! the one is as deep in its warm-up as ever, and the other does not say its rate.

use super::Worker;
use super::routes::PARKED_MAX;
use crate::connection::{UNSENT_SHORT_REQUESTS_MAX, touch};
use crate::options::{Options, Pacing};
use crate::wire::Wire;

/// No thread starts more requests in a second.
const THREAD_RATE_MAX: f64 = 4e6;
/// There is room for what is due in so many seconds. Servers need about one to tell an overload
/// from a burst, and all queues outgrow their room at nearly the same time.
const RESERVED_SECONDS: f64 = 2.0;

/// For how many requests of a thread there is room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reserve {
    /// In flight, on each connection.
    in_flight: usize,
    /// Parked, for all servers of a cluster together.
    parked: usize,
}

impl Reserve {
    /// For all that is due in [`RESERVED_SECONDS`] at the highest rate, wherever it may wait.
    fn of(options: &Options, connections: usize) -> Reserve {
        let Pacing::Open { shape, .. } = &options.pacing else { return Reserve::default() };
        let rate = shape.stages().iter().map(|stage| stage.rate).fold(0.0, f64::max);
        let thread_rate = (rate / f64::from(options.threads)).min(THREAD_RATE_MAX);
        let due = (thread_rate * RESERVED_SECONDS) as usize;
        let in_flight = (due / connections.max(1)).min(options.pipeline() as usize);
        // With more, a connection whose server does not read may be clogged before it is full.
        let surely_taken = in_flight.min(UNSENT_SHORT_REQUESTS_MAX) * connections;
        Reserve { in_flight, parked: (due - surely_taken).min(PARKED_MAX) }
    }
}

impl<W: Wire> Worker<W> {
    /// Makes the memory ready. To be called when the connections are made.
    pub fn reserve(&mut self) {
        let Reserve { in_flight, parked } = Reserve::of(&self.options, self.connections.len());
        self.connections.iter_mut().for_each(|connection| connection.reserve(in_flight));
        if self.routes.is_some() {
            let leaders = self.endpoints.iter().filter(|endpoint| endpoint.leads).count();
            for endpoint in self.endpoints.iter_mut().filter(|endpoint| endpoint.leads) {
                touch(&mut endpoint.parked, parked / leaders);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::arrivals::Arrivals;
    use crate::options::Mode;
    use crate::shape::Shape;

    fn reserve(rates: &[f64], pipeline: u32, connections: usize) -> (usize, usize) {
        let shape = Shape::Steps { rates: rates.to_vec(), each: Duration::from_secs(1) };
        let pacing = Pacing::Open { shape, arrivals: Arrivals::Constant };
        let options = Options {
            pacing,
            threads: 2,
            pipeline: Some(pipeline),
            ..Options::new(Vec::new(), Mode::Resp)
        };
        let Reserve { in_flight, parked } = Reserve::of(&options, connections);
        (in_flight, parked)
    }

    #[test]
    fn there_is_room_for_two_seconds_of_the_highest_rate_and_no_more_than_can_wait() {
        assert_eq!(reserve(&[10.0, 20_000.0, 10.0], 65_536, 10), (2_000, 0));
        assert_eq!(reserve(&[20_000.0], 64, 10), (64, 19_360));
        assert_eq!(reserve(&[2_000.0], 65_536, 10_000), (0, 2_000));
        assert_eq!(reserve(&[1e9], 64, 10), (64, PARKED_MAX));
        assert_eq!(reserve(&[1e9], u32::MAX, 1), (8_000_000, PARKED_MAX));
        assert_eq!(Reserve::of(&Options::new(Vec::new(), Mode::Resp), 10), Reserve::default());
    }

    #[test]
    fn there_is_room_for_what_is_parked_before_clogged_connections() {
        let parked = 200_000 - 10 * UNSENT_SHORT_REQUESTS_MAX;
        assert_eq!(reserve(&[200_000.0], 65_536, 10), (20_000, parked));
    }
}
