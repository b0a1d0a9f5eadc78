//! Which server owns which slot, and what waits for whom.
//!
//! Only a run in cluster mode has routes. Each server has a pool of connections: a request takes
//! one that has room, else it is parked with its server and another connection is opened, up to
//! an even part of the number that the run was given. Requests for slots that nobody owns wait
//! apart until a newer map names an owner. Parked requests of an open loop keep their intended
//! start, so the wait is part of their latency; one that waits longer than the timeout is *not
//! done*.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use client::{Address, ClusterMap, ReadFrom};

use super::resolver::Resolver;
use crate::connection::{Flight, Purpose};
use crate::shards::UNAVAILABLE_NS_MIN;
use crate::workload::Kind;

/// Requests that one thread parks; an open loop starts no more until there is room. They are
/// small, and more than a second's worth at any rate one thread reaches hardly helps anybody.
pub(super) const PARKED_MAX: usize = 1 << 20;

const NOBODY: u16 = u16::MAX;

/// A server and the connections to it.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub address: Address,
    pub socket: SocketAddr,
    /// All connections to it, by their index.
    pub connections: Vec<usize>,
    /// How many of them are open.
    pub open_connections: usize,
    /// Those that can take a request.
    pub available: VecDeque<usize>,
    /// Requests that wait for a connection.
    pub parked: VecDeque<Flight>,
    /// Since when the oldest of them waits.
    pub parked_since_ns: u64,
    /// Whether it serves any slot, as its leader or to readers.
    pub leads: bool,
    /// Whether it has said that it knows of no leader, since that was last looked at.
    pub is_leaderless: bool,
}

impl Endpoint {
    /// A server without connections.
    pub fn new(address: Address) -> io::Result<Endpoint> {
        let socket = address.resolve()?;
        Ok(Endpoint::at(address, socket))
    }

    fn at(address: Address, socket: SocketAddr) -> Endpoint {
        Endpoint {
            address,
            is_leaderless: false,
            socket,
            connections: Vec::new(),
            open_connections: 0,
            available: VecDeque::new(),
            parked: VecDeque::new(),
            parked_since_ns: 0,
            leads: false,
        }
    }

    /// Parks a request: last, or if it `goes_first`, ahead of those that were only drawn. The
    /// write behind a read has had its wait with that, and goes behind others of its kind only.
    pub fn park(&mut self, flight: Flight, goes_first: bool, now_ns: u64) {
        if self.parked.is_empty() {
            self.parked_since_ns = now_ns;
        }
        let is_write_back = |it: &Flight| it.purpose == Purpose::Operation(Kind::WriteBack);
        let place = match goes_first {
            true => self.parked.partition_point(|other| !other.is_ahead),
            false if is_write_back(&flight) => self.parked.partition_point(is_write_back),
            false => return self.parked.push_back(flight),
        };
        self.parked.insert(place, flight);
    }

    /// Takes the oldest parked request.
    pub fn unpark(&mut self, now_ns: u64) -> Option<Flight> {
        count_standstill(&mut self.parked, self.parked_since_ns, now_ns);
        self.parked_since_ns = now_ns;
        self.parked.pop_front()
    }
}

/// Lets the wait of requests that were drawn ahead count, if their queue has not moved for as long
/// as it takes for a server to be down.
pub(super) fn count_standstill(queue: &mut VecDeque<Flight>, since_ns: u64, now_ns: u64) {
    if now_ns.saturating_sub(since_ns) >= UNAVAILABLE_NS_MIN {
        queue.iter_mut().for_each(|flight| flight.is_ahead = false);
    }
}

/// Who owns which slot.
#[derive(Debug)]
pub(super) struct Routes {
    owner_of_slot: Vec<u16>,
    /// Each slot's place in `readers`; empty where only owners answer.
    readers_of_slot: Vec<u16>,
    /// All who may answer reads, once for each run of slots that have the same. A list for each
    /// slot would not stay in the processor's cache.
    readers: Vec<Vec<u16>>,
    read_from: ReadFrom,
    resolver: Resolver,
    /// Which of them is next.
    reader_turn: usize,
    /// How many reads that one has had.
    reads_in_turn: usize,
    /// Requests for slots without an owner.
    pub homeless: VecDeque<Flight>,
    /// Since when the oldest of them waits.
    pub homeless_since_ns: u64,
    /// When a request first found no owner, unless a map has had one for every slot since.
    pub uncovered_since_ns: Option<u64>,
    /// Whether the map is known to be out of date.
    pub map_wanted: bool,
    /// When the map was last asked for.
    pub map_asked_ns: u64,
    /// Which connection to ask next.
    pub map_turn: usize,
}

impl Routes {
    /// Routes by this map; reads go to whoever `read_from` lets answer. Servers that are new are
    /// added to `endpoints`.
    pub fn new(map: &ClusterMap, read_from: ReadFrom, endpoints: &mut Vec<Endpoint>) -> Routes {
        let slots = usize::from(proto::slot::SLOTS);
        let mut routes = Routes {
            owner_of_slot: vec![NOBODY; slots],
            readers_of_slot: Vec::new(),
            readers: Vec::new(),
            read_from,
            resolver: Resolver::new(),
            reader_turn: 0,
            reads_in_turn: 0,
            homeless: VecDeque::new(),
            homeless_since_ns: 0,
            uncovered_since_ns: None,
            map_wanted: false,
            map_asked_ns: 0,
            map_turn: 0,
        };
        routes.apply(map, endpoints);
        routes
    }

    /// Takes over a newer map.
    pub fn apply(&mut self, map: &ClusterMap, endpoints: &mut Vec<Endpoint>) {
        endpoints.iter_mut().for_each(|endpoint| endpoint.leads = false);
        // Only who serves something is resolved and connected to.
        let mut endpoint_of_server = vec![None; map.servers().len()];
        if self.read_from != ReadFrom::Leader {
            self.readers.clear();
            self.readers_of_slot.clear();
            for slot in 0..proto::slot::SLOTS {
                if slot == 0 || map.holders(slot) != map.holders(slot - 1) {
                    let holders = self.holders(map, slot, &mut endpoint_of_server, endpoints);
                    self.readers.push(holders);
                }
                self.readers_of_slot.push((self.readers.len() - 1) as u16);
            }
        }
        self.owner_of_slot.fill(NOBODY);
        for slot in 0..proto::slot::SLOTS {
            let Some(server) = map.leader(slot).map(usize::from) else { continue };
            let Some(known) = endpoint_of_server.get_mut(server) else { continue };
            let index = *known.get_or_insert_with(|| {
                map.servers().get(server).and_then(|address| self.find_or_add(address, endpoints))
            });
            if let Some(index) = index {
                self.owner_of_slot[usize::from(slot)] = index;
                if let Some(endpoint) = endpoints.get_mut(usize::from(index)) {
                    endpoint.leads = true;
                }
            }
        }
    }

    /// The slot's owner, as an index of an endpoint.
    #[inline]
    pub fn owner(&self, slot: u16) -> Option<usize> {
        let owner = self.owner_of_slot.get(usize::from(slot)).copied().unwrap_or(NOBODY);
        (owner != NOBODY).then_some(usize::from(owner))
    }

    /// The server for the next read of the slot, as an index of an endpoint: all who may answer
    /// take turns, with so many reads `in_a_row`. A map goes on naming a replica that is dead, so
    /// those without an open connection are left out while there are others.
    #[inline]
    pub fn reader(&mut self, slot: u16, in_a_row: usize, endpoints: &[Endpoint]) -> Option<usize> {
        let Some(&run) = self.readers_of_slot.get(usize::from(slot)) else {
            return self.owner(slot);
        };
        let readers = &self.readers[usize::from(run)];
        self.reads_in_turn += 1;
        if self.reads_in_turn >= in_a_row {
            (self.reader_turn, self.reads_in_turn) = (self.reader_turn.wrapping_add(1), 0);
        }
        let Some(place) = self.reader_turn.checked_rem(readers.len()) else {
            return self.owner(slot);
        };
        let is_connected = |reader: &usize| endpoints[*reader].open_connections > 0;
        let in_turn = usize::from(readers[place]);
        if is_connected(&in_turn) {
            return Some(in_turn);
        }
        let mut others = readers.iter().copied().map(usize::from).filter(is_connected);
        let place = (self.reader_turn / readers.len()).checked_rem(others.clone().count());
        place.and_then(|place| others.nth(place)).or(Some(in_turn))
    }

    /// Notes that a slot has another owner (MOVED).
    pub fn moved(&mut self, slot: u16, endpoint: u16) {
        if let Some(owner) = self.owner_of_slot.get_mut(usize::from(slot)) {
            *owner = endpoint;
        }
        self.map_wanted = true;
    }

    /// All holders of a slot, as indices of endpoints.
    fn holders(
        &mut self,
        map: &ClusterMap,
        slot: u16,
        endpoint_of_server: &mut [Option<Option<u16>>],
        endpoints: &mut Vec<Endpoint>,
    ) -> Vec<u16> {
        let mut readers = Vec::new();
        for server in map.holders(slot).iter().map(|server| usize::from(*server)) {
            let Some(known) = endpoint_of_server.get_mut(server) else { continue };
            let index = *known.get_or_insert_with(|| {
                map.servers().get(server).and_then(|address| self.find_or_add(address, endpoints))
            });
            readers.extend(index);
            if let Some(endpoint) = index.and_then(|index| endpoints.get_mut(usize::from(index))) {
                endpoint.leads = true;
            }
        }
        readers
    }

    /// The endpoint with this address; none if there are too many or the host is not known.
    pub fn find_or_add(&mut self, address: &Address, endpoints: &mut Vec<Endpoint>) -> Option<u16> {
        let known = endpoints.iter().position(|endpoint| endpoint.address == *address);
        let index = known.or_else(|| {
            if endpoints.len() >= client::SERVERS_MAX {
                return None;
            }
            endpoints.push(Endpoint::at(address.clone(), self.resolver.resolve(address)?));
            Some(endpoints.len() - 1)
        })?;
        u16::try_from(index).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::resolver::tests::{LOOKUPS, failing};

    fn map(reply: &[u8]) -> ClusterMap {
        let asked = "127.0.0.9:9".parse().expect("an address");
        ClusterMap::from_slots_reply(reply, &asked).expect("a map")
    }

    #[test]
    fn a_newer_map_moves_slots_and_keeps_known_servers() {
        let first = map(b"*2\r\n*3\r\n:0\r\n:99\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n\
            *3\r\n:100\r\n:199\r\n*2\r\n$9\r\n127.0.0.2\r\n:1\r\n");
        let mut endpoints = Vec::new();
        let mut routes = Routes::new(&first, ReadFrom::Leader, &mut endpoints);
        assert_eq!(
            (routes.owner(0), routes.owner(100), routes.owner(200)),
            (Some(0), Some(1), None)
        );
        let second = map(b"*1\r\n*4\r\n:0\r\n:199\r\n*2\r\n$9\r\n127.0.0.2\r\n:1\r\n\
            *2\r\n$9\r\n127.0.0.3\r\n:1\r\n");
        routes.apply(&second, &mut endpoints);
        assert_eq!((routes.owner(0), routes.owner(150)), (Some(1), Some(1)));
        let leads: Vec<bool> = endpoints.iter().map(|endpoint| endpoint.leads).collect();
        assert_eq!(leads, [false, true], "followers are not connected to");
        routes.moved(7, 0);
        assert_eq!((routes.owner(7), routes.map_wanted), (Some(0), true));
    }

    #[test]
    fn reads_take_turns_over_all_holders_where_replicas_may_answer() {
        let map = map(b"*1\r\n*4\r\n:0\r\n:199\r\n*2\r\n$9\r\n127.0.0.2\r\n:1\r\n\
            *2\r\n$9\r\n127.0.0.3\r\n:1\r\n");
        for (read_from, expected) in [
            (ReadFrom::Leader, [0, 0, 0, 0]),
            (ReadFrom::Replica, [1, 0, 1, 0]),
            (ReadFrom::Stale, [1, 0, 1, 0]),
        ] {
            let mut endpoints = Vec::new();
            let mut routes = Routes::new(&map, read_from, &mut endpoints);
            assert_eq!([(); 4].map(|()| routes.reader(7, 1, &endpoints)), expected.map(Some));
            assert_eq!((routes.owner(7), routes.reader(200, 1, &endpoints)), (Some(0), None));
        }
    }

    #[test]
    fn what_was_drawn_ahead_goes_last_and_its_wait_counts_once_its_server_has_stood_still() {
        let mut endpoint =
            Endpoint::new("127.0.0.1:1".parse().expect("an address")).expect("known");
        for (key, is_ahead) in [(3, true), (4, true), (1, false), (2, false)] {
            let flight = Flight::new(0, key, crate::connection::Purpose::Map);
            endpoint.park(Flight { is_ahead, ..flight }, !is_ahead, 0);
        }
        let taken = [1, 2, 3, 3 + UNAVAILABLE_NS_MIN]
            .map(|now_ns| endpoint.unpark(now_ns).map(|flight| (flight.key, flight.is_ahead)));
        assert_eq!(taken, [(1, false), (2, false), (3, true), (4, false)].map(Some));
    }

    #[test]
    fn writes_behind_reads_go_first_and_keep_their_order() {
        let mut endpoint =
            Endpoint::new("127.0.0.1:1".parse().expect("an address")).expect("known");
        for (key, kind) in
            [(3, Kind::Read), (1, Kind::WriteBack), (4, Kind::Write), (2, Kind::WriteBack)]
        {
            endpoint.park(Flight::new(0, key, Purpose::Operation(kind)), false, 0);
        }
        assert!(endpoint.parked.iter().map(|flight| flight.key).eq(1..=4));
    }

    #[test]
    fn each_slot_is_read_from_those_who_hold_it_by_the_latest_map() {
        let first = map(b"*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n");
        let second = map(
            b"*2\r\n*3\r\n:0\r\n:99\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n\
            *4\r\n:100\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n*2\r\n$9\r\n127.0.0.2\r\n:1\r\n",
        );
        let mut endpoints = Vec::new();
        let mut routes = Routes::new(&first, ReadFrom::Replica, &mut endpoints);
        routes.apply(&second, &mut endpoints);
        for (slot, expected) in [(0, [0, 0]), (99, [0, 0]), (100, [1, 0]), (16_383, [1, 0])] {
            assert_eq!(
                [(); 2].map(|()| routes.reader(slot, 1, &endpoints)),
                expected.map(Some),
                "slot {slot}"
            );
        }
    }

    #[test]
    fn the_reads_of_a_replica_without_a_connection_are_shared_by_the_others() {
        let map = map(b"*1\r\n*5\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n\
            *2\r\n$9\r\n127.0.0.2\r\n:1\r\n*2\r\n$9\r\n127.0.0.3\r\n:1\r\n");
        let mut endpoints = Vec::new();
        let mut routes = Routes::new(&map, ReadFrom::Replica, &mut endpoints);
        for (open, expected) in
            [([1, 0, 1], [6, 0, 6]), ([0, 0, 1], [0, 0, 12]), ([0; 3], [4; 3]), ([1; 3], [4; 3])]
        {
            endpoints.iter_mut().zip(open).for_each(|(to, open)| to.open_connections = open);
            let mut reads = [0; 3];
            (0..12).for_each(|_| reads[routes.reader(7, 1, &endpoints).expect("a reader")] += 1);
            assert_eq!(reads, expected, "{open:?}");
        }
    }

    #[test]
    fn maps_and_redirects_that_name_an_unknown_host_share_one_lookup() {
        let first = map(b"*1\r\n*3\r\n:0\r\n:99\r\n*2\r\n$9\r\n127.0.0.1\r\n:1\r\n");
        let second = map(b"*1\r\n*3\r\n:0\r\n:99\r\n*2\r\n$7\r\nunknown\r\n:1\r\n");
        let mut endpoints = Vec::new();
        let mut routes = Routes::new(&first, ReadFrom::Replica, &mut endpoints);
        routes.resolver = failing();
        for _ in 0..3 {
            routes.apply(&second, &mut endpoints);
            assert_eq!(routes.find_or_add(&second.servers()[0], &mut endpoints), None);
        }
        assert_eq!((LOOKUPS.get(), routes.owner(0)), (1, None));
    }
}
