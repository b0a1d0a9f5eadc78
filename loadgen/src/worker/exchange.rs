//! Receiving replies and sending requests, for several connections with one call to the kernel.
//!
//! Connections for which something has come are dealt with in small groups: what has come for a
//! group is received together, and the requests that follow leave together. If a group were all
//! that have something, servers would have nothing to do while the generator looks at replies, and
//! the other way round.

use std::time::Duration;

use sockets::{SOCKETS_MIN, SocketRing};

use super::Worker;
use crate::connection::{Broken, Flight, Outcome, State, moved};
use crate::readiness::Ready;
use crate::run::Error;
use crate::wire::Wire;

/// Connections of a group, at most.
const GROUP_MAX: usize = 8;
/// Bytes received for each connection of a group at first. Who has more gets a large buffer next.
const SHARE_BYTES: usize = 16 << 10;
/// Bytes of the large buffer: many pipelines of replies, still within a core's cache.
const BUFFER_BYTES: usize = 256 << 10;

/// What an exchange needs besides the connections.
pub(super) struct Exchange {
    ring: SocketRing,
    ready: Vec<Ready>,
    shares: Vec<u8>,
    buffer: Vec<u8>,
}

impl Exchange {
    pub fn new() -> Exchange {
        Exchange {
            ring: SocketRing::default(),
            ready: Vec::new(),
            shares: vec![0; GROUP_MAX * SHARE_BYTES],
            buffer: vec![0; BUFFER_BYTES],
        }
    }
}

impl<W: Wire> Worker<W> {
    /// Waits for at most `span` until something has come, and deals with it.
    pub(super) fn exchange(&mut self, span: Duration) -> Result<(), Error> {
        let mut ready = std::mem::take(&mut self.exchange.ready);
        ready.extend(self.readiness.wait(span).map_err(Error::System)?);
        for group in ready.chunks(GROUP_MAX) {
            self.attend(group);
            let now_ns = self.clock.now_ns();
            if self.routes.is_some() && self.schedules.is_none() && !self.is_replaying() {
                self.fill_connections(now_ns);
            }
            self.flush_dirty(now_ns);
        }
        ready.clear();
        self.exchange.ready = ready;
        Ok(())
    }

    /// Deals with what has happened to the connections of a group.
    fn attend(&mut self, group: &[Ready]) {
        let is_open = |ready: &Ready| self.connections[ready.number].socket().is_some();
        let is_worth_it = group.len() >= SOCKETS_MIN && group.iter().all(is_open);
        let together = if is_worth_it { group } else { &[] };
        let mut shares = std::mem::take(&mut self.exchange.shares);
        let mut ring = std::mem::take(&mut self.exchange.ring);
        let sockets = together.iter().filter_map(|ready| self.connections[ready.number].socket());
        let mut outcomes = ring.receive(sockets.zip(shares.chunks_mut(SHARE_BYTES)));
        for (ready, share) in group.iter().zip(shares.chunks(SHARE_BYTES)) {
            self.handle(ready, outcomes.next().map(|outcome| (outcome, share)));
        }
        drop(outcomes);
        self.exchange.shares = shares;
        self.exchange.ring = ring;
    }

    /// Something has happened to a connection. What it has received `ahead`, if anything, is in
    /// the buffer.
    fn handle(&mut self, ready: &Ready, ahead: Option<(Outcome, &[u8])>) {
        let (index, now_ns) = (ready.number, self.clock.now_ns());
        match self.connections[index].state {
            State::Closed { .. } => return,
            State::Connecting { .. } => match self.finish_opening(index, now_ns) {
                Ok(true) => {}
                Ok(false) => return,
                Err(_) => return self.not_opened(index, now_ns),
            },
            State::Open => {}
        }
        if self.connections[index].has_output() {
            self.mark_dirty(index);
        }
        match self.receive(ready, now_ns, ahead) {
            Ok(now_ns) => {
                if W::ACKNOWLEDGES {
                    self.connections[index].encode_sequels(&self.sink.workload, now_ns);
                }
                self.write_what_was_read(index, now_ns);
                self.has_room(index, now_ns);
                if W::ACKNOWLEDGES && self.connections[index].has_output() {
                    self.mark_dirty(index);
                }
            }
            Err(broken) => self.lost(index, &broken, now_ns),
        }
    }

    /// Reads all there is. Returns the time of the last read, or `now_ns` if there was nothing.
    fn receive(
        &mut self,
        ready: &Ready,
        mut now_ns: u64,
        mut ahead: Option<(Outcome, &[u8])>,
    ) -> Result<u64, Broken> {
        let Worker { connections, endpoints, exchange, sink, clock, .. } = self;
        let connection = &mut connections[ready.number];
        loop {
            let ((received, unread_ns), buffer) = match ahead.take() {
                Some((outcome, share)) => ((moved(outcome)?, 0), share),
                None => (connection.receive(&mut exchange.buffer)?, &exchange.buffer[..]),
            };
            let Some(received) = received else { return Ok(now_ns) };
            now_ns = clock.now_ns();
            sink.record.counts().bytes_received += received as u64;
            let bytes = buffer.get(..received).unwrap_or_default();
            connection.answers(bytes, now_ns, |flight, answer| {
                sink.answer(Flight { own_ns: flight.own_ns + unread_ns, ..flight }, answer, now_ns);
            })?;
            endpoints[connection.endpoint].is_leaderless |= std::mem::take(&mut sink.is_leaderless);
            // An empty host in a redirect means the server that gave it.
            for (_, redirect) in &mut sink.redirected {
                if redirect.address.host.is_empty() {
                    redirect.address.host = endpoints[connection.endpoint].address.host.clone();
                }
            }
            // A read that did not fill the buffer has emptied the socket. Only the peer's end
            // could still be behind it, and its event says so.
            if received < buffer.len() && !ready.is_closing {
                return Ok(now_ns);
            }
        }
    }

    /// Sends what connections have that are marked. Returns whether that has made room for requests
    /// on one of them, of which no event is going to tell.
    pub(super) fn flush_dirty(&mut self, now_ns: u64) -> bool {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|&index| match self.connections[index].gather() {
            Ok(has_any) => has_any,
            Err(broken) => {
                self.lost(index, &broken, now_ns);
                false
            }
        });
        let together = if dirty.len() >= SOCKETS_MIN { &dirty[..] } else { &[] };
        let mut ring = std::mem::take(&mut self.exchange.ring);
        let sends = together.iter().filter_map(|&index| self.connections[index].first_send());
        let mut outcomes = ring.send(sends);
        let mut has_made_room = false;
        for &index in &dirty {
            let connection = &self.connections[index];
            let was_clogged = connection.was_clogged || connection.is_clogged();
            match self.connections[index].flush(outcomes.next()) {
                Ok(sent) => self.sink.record.counts().bytes_sent += sent,
                Err(broken) => self.lost(index, &broken, now_ns),
            }
            if was_clogged && self.connections[index].encode_sequels(&self.sink.workload, now_ns) {
                self.mark_dirty(index);
                has_made_room = true;
            }
            if was_clogged && self.connections[index].has_room(self.pipeline) {
                self.has_room(index, self.clock.now_ns());
                has_made_room = true;
            }
        }
        drop(outcomes);
        self.exchange.ring = ring;
        dirty.clear();
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        has_made_room
    }

    /// A connection may have something to send.
    pub(super) fn mark_dirty(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(index);
        }
    }
}
