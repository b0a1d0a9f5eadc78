//! Starting operations where each key has an owner, and keeping up with who that is.

use std::collections::{BTreeSet, VecDeque};

use client::{Address, ClusterMap, Redirect, RedirectScope};

use super::routes::{Endpoint, PARKED_MAX, count_standstill};
use super::{CONNECT_NS_MAX, Worker};
use crate::arrivals::Schedules;
use crate::connection::{Connection, Flight, Purpose, State};
use crate::options::Pacing;
use crate::record::Failure;
use crate::wire::Wire;

/// Redirects that one request follows. Two servers that name each other end here.
const REDIRECTS_MAX: u8 = 5;
/// Shortest time between two questions for the map.
const MAP_INTERVAL_NS: u64 = 100_000_000;

impl<W: Wire> Worker<W> {
    /// Starts what is due, then what redirects and reconnections have freed.
    pub(super) fn issue_to_cluster(&mut self, now_ns: u64) {
        self.follow_redirects(now_ns);
        self.take_map(now_ns);
        match self.options.pacing {
            Pacing::Open { .. } if self.schedules.is_some() => self.issue_due_to_cluster(now_ns),
            _ => self.fill_connections(now_ns),
        }
    }

    /// Closed loop: draws operations until all connections are full. Those for a server without
    /// room are kept for when it has some, up to as many again; so a slow one holds up the others,
    /// and every key gets its part.
    pub(super) fn fill_connections(&mut self, now_ns: u64) {
        let budget = (self.share.connections.len() * self.pipeline) as u64;
        let mut parked = self.parked() as u64;
        while parked < budget && self.sink.outstanding < budget + parked {
            let Some((flight, _)) = self.next_operation(now_ns) else { break };
            parked += u64::from(!self.route(Flight { is_ahead: true, ..flight }, now_ns));
        }
    }

    fn issue_due_to_cluster(&mut self, now_ns: u64) {
        let mut parked = self.parked();
        // A generator that has stood still fills its connections by itself.
        let had_room = parked == 0;
        while let Some((start_ns, _)) = self.schedules.as_ref().and_then(Schedules::next) {
            if start_ns > now_ns || start_ns >= self.times.end_ns {
                break;
            }
            if parked >= PARKED_MAX {
                self.full_until_ns = now_ns;
                break;
            }
            if let Some(schedules) = &mut self.schedules {
                schedules.take();
            }
            let Some((mut flight, _)) = self.next_operation(start_ns) else { break };
            flight.own_ns = self.lateness_ns(start_ns, now_ns);
            let is_sent = self.route(flight, now_ns);
            parked += usize::from(!is_sent);
            if is_sent || had_room {
                self.sink.record.sent_late(flight.own_ns, start_ns);
            }
        }
    }

    pub(super) fn parked(&self) -> usize {
        let homeless = self.routes.as_ref().map_or(0, |routes| routes.homeless.len());
        homeless + self.endpoints.iter().map(|endpoint| endpoint.parked.len()).sum::<usize>()
    }

    /// Gives an operation to its owner. False if it has to wait.
    pub(super) fn route(&mut self, mut flight: Flight, now_ns: u64) -> bool {
        let slot = self.sink.workload.slot(flight.key);
        flight.slot = slot;
        // A pipeline goes to one replica, as a client sends it.
        let in_a_row = if flight.is_ahead && !self.is_replaying() { self.pipeline } else { 1 };
        let Some(routes) = &mut self.routes else { return false };
        let is_read = matches!(flight.purpose, Purpose::Operation(kind) if kind.is_read());
        let server = match is_read {
            true => routes.reader(slot, in_a_row, &self.endpoints),
            false => routes.owner(slot),
        };
        match server {
            Some(endpoint) => self.give(flight, endpoint, now_ns),
            None => {
                self.keep_homeless(flight, now_ns);
                false
            }
        }
    }

    /// Lets an operation wait for a map that gives its slot an owner, unless that is given up.
    #[cold]
    fn keep_homeless(&mut self, flight: Flight, now_ns: u64) {
        let Some(routes) = &mut self.routes else { return };
        routes.map_wanted = true;
        let since_ns = *routes.uncovered_since_ns.get_or_insert(now_ns);
        if self.is_replaying() && self.goes_on_without(since_ns, now_ns) {
            return self.sink.failed(flight, Failure::Lost(client::Class::NotDone));
        }
        let Some(routes) = &mut self.routes else { return };
        if routes.homeless.is_empty() {
            routes.homeless_since_ns = now_ns;
        }
        routes.homeless.push_back(flight);
    }

    /// Gives an operation to a server. False if it has to wait there.
    fn give(&mut self, flight: Flight, endpoint: usize, now_ns: u64) -> bool {
        if self.is_replaying() {
            let index = self.connection_to(endpoint, &flight);
            return self.bind(flight, index, now_ns);
        }
        let Some(index) = self.next_available(endpoint) else {
            // The latency of one that is under way is running, and that of the others is not.
            let goes_first = self.schedules.is_none() && !flight.is_ahead;
            self.endpoints[endpoint].park(flight, goes_first, now_ns);
            self.grow(endpoint, now_ns);
            return false;
        };
        self.push(index, flight, now_ns);
        true
    }

    /// The connection that can take a request to a server now, if there is one.
    fn available_for(&mut self, flight: &Flight, endpoint: usize) -> Option<usize> {
        if !self.is_replaying() {
            // A closed loop keeps all of them full: this one goes beyond the pipeline.
            let mut all = self.endpoints[endpoint].connections.iter().copied();
            let open = all.find(|&index| self.connections[index].state == State::Open);
            return self.next_available(endpoint).or(open.filter(|_| self.schedules.is_none()));
        }
        let index = self.connection_to(endpoint, flight);
        let connection = &self.connections[index];
        let has_room = match self.options.pacing {
            Pacing::Closed => connection.state == State::Open,
            _ => connection.waiting.is_empty() && connection.has_room(self.pipeline),
        };
        has_room.then_some(index)
    }

    /// The connection for the next request to a server. In a closed loop one is filled before
    /// the next is used, so that requests gather in few writes; in an open loop they take turns,
    /// as independent users do.
    fn next_available(&mut self, endpoint: usize) -> Option<usize> {
        let available = &mut self.endpoints[endpoint].available;
        if self.schedules.is_some() && available.len() > 1 {
            available.rotate_left(1);
        }
        available.back().copied()
    }

    fn push(&mut self, index: usize, mut flight: Flight, now_ns: u64) {
        let Purpose::Operation(kind) = flight.purpose else { return };
        // What was drawn for the warm-up stays a part of it.
        let is_measured = |at_ns: u64| at_ns >= self.times.measure_ns;
        if std::mem::take(&mut flight.is_ahead)
            && is_measured(flight.intended_ns) == is_measured(now_ns)
        {
            flight.intended_ns = now_ns;
        }
        self.connections[index].push(flight, kind, &self.sink.workload, now_ns);
        if !self.connections[index].has_room(self.pipeline) {
            self.delist(index);
        }
        self.mark_dirty(index);
    }

    /// Opens one more connection to a server, if requests wait for more than are being opened and
    /// it has less than its part of them.
    fn grow(&mut self, endpoint: usize, now_ns: u64) {
        let Endpoint { connections, parked, .. } = &self.endpoints[endpoint];
        if connections.len() >= self.pool_size {
            return;
        }
        let opening = connections
            .iter()
            .filter(|index| self.connections[**index].state != State::Open)
            .count();
        let wanted = parked.len().div_ceil(self.pipeline);
        if opening >= wanted {
            return;
        }
        self.add_connection(endpoint);
        let index = self.connections.len() - 1;
        if self.open(index, now_ns + CONNECT_NS_MAX).is_err() {
            self.not_opened(index, now_ns);
        }
    }

    /// Divides the thread's connections among the servers that serve something now.
    pub(super) fn divide_connections(&mut self) {
        let servers = self.endpoints.iter().filter(|endpoint| endpoint.leads).count();
        self.pool_size = (self.share.connections.len() / servers.max(1)).max(1);
    }

    /// Connects to a server although the map gives it nothing to serve.
    fn call(&mut self, endpoint: usize, now_ns: u64) {
        if self.endpoints[endpoint].connections.is_empty() {
            self.add_pool(endpoint);
        }
        for index in self.endpoints[endpoint].connections.clone() {
            let state = self.connections[index].state;
            if matches!(state, State::Closed { retry_at_ns } if now_ns >= retry_at_ns)
                && self.open(index, now_ns + CONNECT_NS_MAX).is_err()
            {
                self.not_opened(index, now_ns);
            }
        }
    }

    /// Lists a connection that has room, and gives it what waits.
    pub(super) fn list(&mut self, index: usize, now_ns: u64) {
        let endpoint = self.connections[index].endpoint;
        while self.connections[index].has_room(self.pipeline) {
            if !self.connections[index].listed {
                self.connections[index].listed = true;
                self.endpoints[endpoint].available.push_back(index);
            }
            let Some(flight) = self.endpoints[endpoint].unpark(now_ns) else { break };
            self.push(index, flight, now_ns);
        }
    }

    /// A connection takes no requests until it is listed again.
    pub(super) fn delist(&mut self, index: usize) {
        if !self.connections[index].listed {
            return;
        }
        self.connections[index].listed = false;
        let available = &mut self.endpoints[self.connections[index].endpoint].available;
        // The one that has just been filled is the last one.
        if available.back() == Some(&index) {
            available.pop_back();
        } else if let Some(position) = available.iter().position(|listed| *listed == index) {
            available.remove(position);
        }
    }

    /// The map may be out of date.
    pub(super) fn want_map(&mut self) {
        if let Some(routes) = &mut self.routes {
            routes.map_wanted = true;
        }
    }

    /// Whether a connection that is closed should be opened again.
    pub(super) fn is_needed(&self, index: usize) -> bool {
        let endpoint = &self.endpoints[self.connections[index].endpoint];
        let waits = !endpoint.parked.is_empty() || !self.connections[index].waiting.is_empty();
        self.routes.is_none() || endpoint.leads || waits
    }

    pub(super) fn follow_redirects(&mut self, now_ns: u64) {
        if self.sink.redirected.is_empty() {
            return;
        }
        let mut redirected = std::mem::take(&mut self.sink.redirected);
        for (flight, redirect) in redirected.drain(..) {
            self.follow(flight, &redirect, now_ns);
        }
        self.sink.redirected = redirected;
    }

    fn follow(&mut self, mut flight: Flight, redirect: &Redirect, now_ns: u64) {
        let (class, code) = (client::Class::NotDone, "REDIRECTS");
        let refusal = Failure::Refused { class, code, text: b"" };
        if flight.redirects >= REDIRECTS_MAX {
            return self.sink.refused(flight, refusal, now_ns);
        }
        let Some(routes) = &mut self.routes else { return };
        let Some(endpoint) = routes.find_or_add(&redirect.address, &mut self.endpoints) else {
            return self.sink.refused(flight, refusal, now_ns);
        };
        flight.redirects += 1;
        self.sink.record.counts().redirects += 1;
        match redirect.scope {
            RedirectScope::Moved => {
                routes.moved(redirect.slot, endpoint);
                self.endpoints[usize::from(endpoint)].leads = true;
                self.give(flight, usize::from(endpoint), now_ns);
            }
            RedirectScope::Ask => {
                match self.available_for(&flight, usize::from(endpoint)) {
                    Some(index) => {
                        let asking = client::ASKING;
                        self.connections[index].push_encoded(asking, Purpose::Asking, now_ns);
                        self.push(index, flight, now_ns);
                    }
                    // The owner will say so again once this server can be reached.
                    None => {
                        self.call(usize::from(endpoint), now_ns);
                        self.route(flight, now_ns);
                    }
                }
            }
        }
    }

    /// Takes over a map that has come, and routes anew what waited for it.
    pub(super) fn take_map(&mut self, now_ns: u64) {
        let Some(reply) = self.sink.map_reply.take() else { return };
        // Coracle and Redis name every host; should one not, it is the seed's.
        let unnamed = self.options.addresses.first().cloned();
        let unnamed = unnamed.unwrap_or(Address { host: "".into(), port: 0 });
        let Some(routes) = &mut self.routes else { return };
        let Ok(map) = ClusterMap::from_slots_reply(&reply, &unnamed) else { return };
        if map.servers().is_empty() {
            return;
        }
        self.sink.record.counts().maps += 1;
        routes.apply(&map, &mut self.endpoints);
        routes.map_wanted = map.slots_uncovered() > 0;
        routes.uncovered_since_ns.take_if(|_| map.slots_uncovered() == 0);
        self.divide_connections();
        self.route_anew(now_ns);
        for endpoint in 0..self.endpoints.len() {
            if self.endpoints[endpoint].leads && self.endpoints[endpoint].connections.is_empty() {
                self.add_pool(endpoint);
            }
        }
    }

    /// Routes all that waits by a new map. A queue that forms again where it was has waited as long
    /// as before: maps come more often than requests time out.
    fn route_anew(&mut self, now_ns: u64) {
        let (mut waiting, mut waited_since_ns) = (VecDeque::new(), Vec::new());
        for (queue, since_ns) in self.queues() {
            waited_since_ns.push((!queue.is_empty()).then_some(*since_ns));
            count_standstill(queue, *since_ns, now_ns);
            waiting.append(queue);
        }
        self.waiting = 0;
        for flight in waiting {
            self.route(flight, now_ns);
        }
        for ((_, since_ns), before_ns) in self.queues().zip(waited_since_ns) {
            *since_ns = before_ns.unwrap_or(*since_ns);
        }
    }

    /// All places where requests wait, and since when. Connections come last: routing adds some.
    fn queues(&mut self) -> impl Iterator<Item = (&mut VecDeque<Flight>, &mut u64)> {
        let homeless = self.routes.iter_mut();
        let homeless = homeless.map(|routes| (&mut routes.homeless, &mut routes.homeless_since_ns));
        let parked = self.endpoints.iter_mut();
        let parked = parked.map(|endpoint| (&mut endpoint.parked, &mut endpoint.parked_since_ns));
        let bound = self.connections.iter_mut();
        let bound = bound.map(|to| (&mut to.waiting, &mut to.waiting_since_ns));
        homeless.chain(parked).chain(bound)
    }

    /// Asks for the map if it is wanted, and gives up what has waited too long.
    pub(super) fn check_routes(&mut self, now_ns: u64) {
        let limit_ns = now_ns.saturating_sub(self.options.timeout.as_nanos() as u64);
        let Some(routes) = &mut self.routes else { return };
        self.sink.give_up_overdue(&mut routes.homeless, routes.homeless_since_ns, limit_ns);
        for endpoint in self.endpoints.iter_mut() {
            self.sink.give_up_overdue(&mut endpoint.parked, endpoint.parked_since_ns, limit_ns);
            // A server that leads but is out of reach may have lost its office.
            let out_of_reach = endpoint.leads && !endpoint.parked.is_empty();
            routes.map_wanted |= out_of_reach && waits_too_long_for_map(endpoint, now_ns);
        }
        if now_ns < routes.map_asked_ns + MAP_INTERVAL_NS {
            return;
        }
        // So may one that stands still, and it would not tell who has it.
        let owes_for_long = |connection: &&Connection<W>| {
            connection.in_flight() > 0
                && now_ns.saturating_sub(connection.owes_since_ns()) > MAP_INTERVAL_NS
        };
        let silent = self.connections.iter().filter(owes_for_long);
        let mut silent: BTreeSet<_> = silent.map(|connection| connection.endpoint).collect();
        // Nor would one that is cut off from the others.
        for (number, endpoint) in self.endpoints.iter_mut().enumerate() {
            silent.extend(std::mem::take(&mut endpoint.is_leaderless).then_some(number));
        }
        if !routes.map_wanted && silent.is_empty() {
            return;
        }
        let count = self.connections.len();
        let open = |index: &usize| self.connections[*index].state == State::Open;
        let in_turn = (1..=count).map(|step| (routes.map_turn + step) % count).filter(open);
        let is_silent = |index: &usize| silent.contains(&self.connections[*index].endpoint);
        let next = in_turn.min_by_key(is_silent);
        let has_nobody_to_ask = next.is_none_or(|next| is_silent(&next));
        if let Some(index) = next.filter(|next| routes.map_wanted || !is_silent(next)) {
            (routes.map_turn, routes.map_asked_ns) = (index, now_ns);
            // Wanted until an answer comes; the answer may be lost with its connection.
            self.connections[index].push_encoded(client::CLUSTER_SLOTS, Purpose::Map, now_ns);
            self.mark_dirty(index);
        }
        // All leaders may have been on one node.
        if has_nobody_to_ask {
            for endpoint in 0..self.endpoints.len() {
                if !self.endpoints[endpoint].leads {
                    self.call(endpoint, now_ns);
                }
            }
        }
    }

    /// Gives up everything that still waits for a server.
    pub(super) fn settle_parked(&mut self) {
        let redirected = std::mem::take(&mut self.sink.redirected);
        let mut waiting: Vec<Flight> = redirected.into_iter().map(|(flight, _)| flight).collect();
        waiting.extend(self.routes.iter_mut().flat_map(|routes| routes.homeless.drain(..)));
        waiting.extend(self.endpoints.iter_mut().flat_map(|e| e.parked.drain(..)));
        for flight in waiting {
            self.sink.failed(flight, Failure::Unsent);
        }
        self.settle_waiting();
    }
}

/// Whether requests have waited for a server so long that somebody else may lead by now.
fn waits_too_long_for_map(endpoint: &Endpoint, now_ns: u64) -> bool {
    now_ns.saturating_sub(endpoint.parked_since_ns) > MAP_INTERVAL_NS
}
