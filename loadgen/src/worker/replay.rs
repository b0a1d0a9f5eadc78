//! Starting the requests of a trace, in its order.
//!
//! A thread takes its requests one by one and gives each to the connection that its key belongs to.
//! One without room keeps the request waiting, behind those that wait there already, so that the
//! requests of a key are sent in order; those of other keys go past. How far is bounded: a closed
//! loop has no more requests under way, waiting ones included, than its connections have room for,
//! and an open one lets [`WAITING_MAX`] wait.
//!
//! In an open loop a request that waits keeps its intended start, and the wait is part of its
//! latency. In a closed loop latency counts from the first send; in a cluster also the time for
//! which the server of a request stood still, as it does for drawn ones.

use std::sync::Arc;

use super::routes::{Endpoint, PARKED_MAX, count_standstill};
use super::{Operations, Worker};
use crate::arrivals::{Schedule, Share as ScheduleShare};
use crate::connection::{Flight, Purpose, State};
use crate::options::Pacing;
use crate::record::Failure;
use crate::replay::{Pace, Replay};
use crate::trace::Trace;
use crate::wire::Wire;

/// Requests that wait in an open loop before no more are taken.
const WAITING_MAX: usize = PARKED_MAX;
/// How long requests wait for a server out of reach before another one may be in its place.
const OUT_OF_REACH_NS: u64 = 100_000_000;

impl<W: Wire> Worker<W> {
    /// This thread's way through the trace. Times and profile of the run are set.
    pub(super) fn replay(&self, trace: &Arc<Trace>) -> Replay {
        let pace = match (&self.options.pacing, &self.profile) {
            (Pacing::Recorded { speed }, _) => {
                Pace::Recorded { start_ns: self.times.start_ns, speed: *speed }
            }
            // One schedule for all threads: the place in the trace decides when a request is due.
            (Pacing::Open { arrivals, .. }, Some(profile)) => {
                let share = ScheduleShare { index: 0, sources: 1 };
                let schedule = Schedule::new(*arrivals, profile, share, self.options.seed);
                Pace::Arrivals(Box::new(schedule))
            }
            _ => Pace::Room,
        };
        let (index, threads) = (self.share.index, self.share.threads);
        Replay::new(Arc::clone(trace), index, threads, self.options.misses, pace)
    }

    /// Whether a trace is being replayed.
    #[inline]
    pub(super) fn is_replaying(&self) -> bool {
        matches!(self.operations, Operations::Replayed(_))
    }

    /// When the next request of the trace is due, unless so many wait that it is not taken.
    pub(super) fn next_replayed(&self, replay: &Replay) -> Option<u64> {
        let is_next = |due_ns: &u64| *due_ns < self.times.end_ns && self.waits() < WAITING_MAX;
        replay.next_ns().filter(|due_ns| replay.is_open() && is_next(due_ns))
    }

    fn waits(&self) -> usize {
        self.waiting + self.routes.as_ref().map_or(0, |routes| routes.homeless.len())
    }

    /// Starts what is due, or what there is room for.
    pub(super) fn issue_replayed(&mut self, now_ns: u64) {
        if self.routes.is_some() {
            self.follow_redirects(now_ns);
            self.take_map(now_ns);
        }
        let budget = (self.share.connections.len() * self.pipeline) as u64;
        // A generator that has stood still fills its connections by itself.
        let had_room = self.waits() == 0;
        loop {
            let Operations::Replayed(replay) = &self.operations else { return };
            let Some(due_ns) = replay.next_ns() else { return };
            let is_open = replay.is_open();
            let start_ns = if is_open { due_ns } else { now_ns };
            if start_ns > now_ns || (!is_open && self.sink.outstanding >= budget) {
                return;
            }
            if is_open && self.waits() >= WAITING_MAX {
                self.full_until_ns = now_ns;
                return;
            }
            let Some((mut flight, _)) = self.next_operation(start_ns) else { return };
            flight.own_ns = self.lateness_ns(start_ns, now_ns);
            flight.is_ahead = !is_open;
            let sent = if self.routes.is_some() {
                self.route(flight, now_ns)
            } else {
                let index = self.place_among(&flight, self.connections.len());
                self.bind(flight, index, now_ns)
            };
            if sent || had_room {
                self.sink.record.sent_late(flight.own_ns, start_ns);
            }
        }
    }

    /// Which of so many connections the key of a request belongs to.
    fn place_among(&self, flight: &Flight, connections: usize) -> usize {
        match &self.operations {
            Operations::Replayed(replay) => replay.connection_of(flight.key, connections),
            _ => 0,
        }
    }

    /// The connection to a server that the key of a request belongs to.
    pub(super) fn connection_to(&mut self, endpoint: usize, flight: &Flight) -> usize {
        if self.endpoints[endpoint].connections.is_empty() {
            self.add_pool(endpoint);
        }
        let connections = &self.endpoints[endpoint].connections;
        connections[self.place_among(flight, connections.len())]
    }

    /// Connections to a server that was not known when the run began. A replayed key keeps its
    /// connection, so they are made all at once; otherwise more are made when they are needed.
    pub(super) fn add_pool(&mut self, endpoint: usize) {
        let count = if self.is_replaying() { self.pool_size } else { 1 };
        (0..count).for_each(|_| self.add_connection(endpoint));
    }

    /// Gives a request to a connection. False if it has to wait there, or has failed.
    pub(super) fn bind(&mut self, flight: Flight, index: usize, now_ns: u64) -> bool {
        let connection = &mut self.connections[index];
        if connection.waiting.is_empty() && connection.has_room(self.pipeline) {
            self.send(flight, index, now_ns);
            return true;
        }
        if self.is_passed_over(index, now_ns) {
            self.sink.failed(flight, Failure::Lost(client::Class::NotDone));
            return false;
        }
        self.connections[index].wait(flight, now_ns);
        self.waiting += 1;
        false
    }

    /// Whether a connection is waited for no more.
    fn is_passed_over(&self, index: usize, now_ns: u64) -> bool {
        let connection = &self.connections[index];
        self.endpoints[connection.endpoint].open_connections == 0
            && connection.failing_since_ns.is_some_and(|since| self.goes_on_without(since, now_ns))
    }

    /// Whether a closed loop waits no more for a server that it has lacked since then. Each of its
    /// requests would take a place for a whole timeout, and the other servers would get a few
    /// requests in each. Where no other serves, the run waits, and gives up in the end.
    pub(super) fn goes_on_without(&self, since_ns: u64, now_ns: u64) -> bool {
        let serves = |it: &Endpoint| it.open_connections > 0 && (it.leads || self.routes.is_none());
        since_ns < now_ns.saturating_sub(self.options.timeout.as_nanos() as u64)
            && self.options.pacing == Pacing::Closed
            && self.endpoints.iter().any(serves)
    }

    fn send(&mut self, mut flight: Flight, index: usize, now_ns: u64) {
        let Purpose::Operation(kind) = flight.purpose else { return };
        if std::mem::take(&mut flight.is_ahead) {
            flight.intended_ns = now_ns;
        }
        self.connections[index].push(flight, kind, &self.sink.workload, now_ns);
        self.mark_dirty(index);
    }

    /// A connection may have room for what waits there.
    pub(super) fn admit(&mut self, index: usize, now_ns: u64) {
        if now_ns >= self.times.end_ns {
            self.forget(index);
        }
        while self.connections[index].has_room(self.pipeline) {
            let connection = &mut self.connections[index];
            if self.routes.is_some() {
                count_standstill(&mut connection.waiting, connection.waiting_since_ns, now_ns);
            }
            let Some(flight) = connection.next_waiting(now_ns) else { return };
            self.waiting -= 1;
            self.send(flight, index, now_ns);
        }
    }

    /// Drops what a closed loop has taken for a connection and never sent: that was not due.
    fn forget(&mut self, index: usize) {
        if self.options.pacing != Pacing::Closed {
            return;
        }
        let waiting = &mut self.connections[index].waiting;
        let before = waiting.len();
        waiting.retain(|flight| !flight.is_ahead);
        self.waiting -= before - waiting.len();
        self.sink.outstanding -= (before - waiting.len()) as u64;
    }

    /// Gives up what has waited too long for a connection that cannot be made.
    pub(super) fn check_waiting(&mut self, now_ns: u64) {
        if self.waiting == 0 {
            return;
        }
        let limit_ns = now_ns.saturating_sub(self.options.timeout.as_nanos() as u64);
        for index in 0..self.connections.len() {
            if now_ns >= self.times.end_ns {
                self.forget(index);
            }
            let connection = &mut self.connections[index];
            if connection.waiting.is_empty() || connection.state == State::Open {
                continue;
            }
            let since_ns = connection.waiting_since_ns;
            self.waiting -= self.sink.give_up_overdue(&mut connection.waiting, since_ns, limit_ns);
            if now_ns.saturating_sub(since_ns) > OUT_OF_REACH_NS {
                self.want_map();
            }
        }
    }

    /// Gives up everything that still waits for room.
    pub(super) fn settle_waiting(&mut self) {
        for index in 0..self.connections.len() {
            self.forget(index);
            for flight in std::mem::take(&mut self.connections[index].waiting) {
                self.sink.failed(flight, Failure::Unsent);
            }
        }
        self.waiting = 0;
    }
}
