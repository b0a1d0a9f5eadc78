//! Bulk lanes that carry less than they are given, for a while, amid all other faults.
//!
//! Frames wait at their sender then, who is told so as a driver tells it, and the other lane of the
//! link overtakes them by seconds. The engine minds backlogs of mebibytes, and the values of a seed
//! are short: so each byte is told as many.
//!
//! What waits is lost with its connection, and leaves at once when the lane is wide again.

use std::collections::VecDeque;

use shards::contract::Lane;
use shards::reply::Status;

use crate::network::{Ends, Flight};
use crate::options::{Faults, MILLI, Options, SECOND};
use crate::random::Random;
use crate::run::run_leniently;
use crate::sweep;
use crate::world::{Event, Mail, World};

/// How often a narrow lane lets go of what it has had the time for.
const STEP: u64 = 10 * MILLI;
/// A driver tells what waits in multiples of so many bytes.
const TOLD_STEP_BYTES: u64 = 1 << 20;

/// What waits for the bulk lane of one connection.
#[derive(Debug, Default)]
pub struct Queue {
    flights: VecDeque<Flight>,
    waiting_bytes: u64,
    /// Bytes that have waited and left,
    carried_bytes: u64,
    /// and those of the first frame that the lane has had the time for.
    begun_bytes: u64,
    told_bytes: u64,
}

impl World {
    /// The lanes to a node, or those from it, are narrow for a while.
    pub fn narrow_some_lanes(&mut self) {
        let (node, is_to) = (self.some_node(), self.chaos.chance(500));
        let until = self.now + self.chaos.around(self.options.faults.narrow_lasts);
        self.tell(|| format!("bulk {} {node} is narrow", if is_to { "to" } else { "from" }));
        for &other in self.placement.nodes().iter().filter(|&&other| other != node) {
            let pair = if is_to { (other, node) } else { (node, other) };
            let narrow_until = self.network.narrow_until.entry(pair).or_default();
            *narrow_until = until.max(*narrow_until);
        }
    }

    fn is_narrow(&self, (from, to): Ends) -> bool {
        self.network.narrow_until.get(&(from.node, to.node)).is_some_and(|&until| self.now < until)
    }

    /// Sends a frame, or lets it wait for its lane.
    pub fn send(&mut self, lane: Lane, flight: Flight) {
        let (ends, is_narrow) = (flight.ends, self.is_narrow(flight.ends));
        match self.network.links.get_mut(&ends).filter(|link| link.is_up && lane == Lane::Bulk) {
            Some(link) if is_narrow || !link.queue.flights.is_empty() => {
                let (connection, is_first) = (link.connection, link.queue.flights.is_empty());
                link.queue.waiting_bytes += flight.bytes.len() as u64;
                link.queue.flights.push_back(flight);
                if is_first {
                    self.schedule(self.now + STEP, Event::Carry(ends, connection));
                }
                self.tell_backlog(ends);
            }
            _ => self.put_on_wire(lane, flight),
        }
    }

    fn put_on_wire(&mut self, lane: Lane, flight: Flight) {
        for (at, flight) in self.network.send(self.now, lane, flight) {
            self.schedule(at, Event::Arrival(flight));
        }
    }

    /// A lane for which frames wait has had a step's time, if that connection still stands.
    pub fn carry(&mut self, ends: Ends, connection: u64) {
        let is_narrow = self.is_narrow(ends);
        let link = self.network.links.get_mut(&ends);
        let Some(link) = link.filter(|link| link.is_up && link.connection == connection) else {
            return;
        };
        let queue = &mut link.queue;
        queue.begun_bytes += match is_narrow {
            true => self.options.faults.narrow_bytes_per_second * STEP / SECOND,
            false => queue.waiting_bytes,
        };
        let mut leaving = Vec::new();
        while let Some(bytes) = queue.flights.front().map(|flight| flight.bytes.len() as u64)
            && bytes <= queue.begun_bytes
        {
            queue.begun_bytes -= bytes;
            queue.waiting_bytes -= bytes;
            queue.carried_bytes += bytes;
            leaving.extend(queue.flights.pop_front());
        }
        match queue.flights.is_empty() {
            true => queue.begun_bytes = 0,
            false => self.schedule(self.now + STEP, Event::Carry(ends, connection)),
        }
        leaving.into_iter().for_each(|flight| self.put_on_wire(Lane::Bulk, flight));
        self.tell_backlog(ends);
    }

    fn tell_backlog(&mut self, ends: Ends) {
        let scale = self.options.faults.backlog_scale;
        let Some(link) = self.network.links.get_mut(&ends) else { return };
        let queue = &mut link.queue;
        let bytes = queue.waiting_bytes * scale / TOLD_STEP_BYTES * TOLD_STEP_BYTES;
        if std::mem::replace(&mut queue.told_bytes, bytes) != bytes {
            let (to, bytes, carried_bytes) = (ends.1, bytes as usize, queue.carried_bytes * scale);
            self.mail(ends.0, None, Mail::BulkWaits { to, bytes, carried_bytes });
        }
    }
}

/// What `seed` plays, with narrow lanes besides and enough that takes them.
pub fn options(seed: u64) -> Options {
    let (drawn, mut random) = (Options::draw(seed), Random::stream(seed, "narrow lanes"));
    let faults = Faults {
        narrow_every: *random.pick(&[500, 2_000]) * MILLI,
        narrow_lasts: *random.pick(&[100, 1_000, 4_000]) * MILLI,
        narrow_bytes_per_second: *random.pick(&[0, 500, 2_000, 10_000]),
        backlog_scale: *random.pick(&[1 << 10, 4 << 10, 64 << 10]),
        ..drawn.faults.clone()
    };
    Options {
        faults,
        long_bytes_min: *random.pick(&[1, 100, 200]),
        padding_max: drawn.padding_max.max(300),
        ..drawn
    }
}

#[test]
fn all_promises_hold_where_bulk_waits_for_seconds_and_is_overtaken() {
    sweep(150, options);
}

#[test]
fn reads_and_answers_that_a_narrow_lane_cannot_take_are_among_what_is_judged() {
    let answers = |backlog_scale| {
        let faults = Faults {
            narrow_every: SECOND,
            narrow_lasts: 4 * SECOND,
            narrow_bytes_per_second: 500,
            backlog_scale,
            ..Faults::default()
        };
        let options = Options {
            faults,
            faults_last: 10 * SECOND,
            long_bytes_min: 100,
            padding_max: 300,
            keys_per_shard: 30,
            single_clients: 40,
            think_time: 50 * MILLI,
            read_share: 900,
            ..crate::scenarios::quiet()
        };
        let answers = run_leniently(options, false).expect("no violation").answers;
        [Status::Overloaded, Status::AnswersTooLong].map(|it| answers.contains_key(&(it as u8)))
    };
    // Nothing is told, then less than would break the link, then more.
    assert_eq!([0, 1 << 10, 1 << 20].map(answers), [[false, false], [true, false], [true, true]]);
}
