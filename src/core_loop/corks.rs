//! Keeps the first replies to a pipeline back for a moment, so that they leave with the others.
//!
//! What a client sends at once is often answered in several turns: reads at once and writes with
//! their commit, keys that are led here before those that were forwarded. A send for each of these
//! turns costs more than the requests do, and wakes a client that mostly waits for the last reply
//! anyway. So a connection is *corked* while its output ends amid requests that came together, for
//! [`CORK_TIME`] at most (ADR 42). A core that sleeps meanwhile wakes up to a millisecond later.
//!
//! What never waits here: the reply to a request that came alone or last, long output, messages,
//! replies in front of a command with several steps, such as one that waits for other clients, and
//! reads while other requests of their connection wait for disks.
//!
//! Invariant: each corked connection has a place in the queue, with the time that it knows. Places
//! of those that were sent before their time are dropped when they come to the front.

use std::collections::VecDeque;

use shards::ids::Nanos;

use super::state::State;
use super::table::ConnectionId;

/// How long replies wait for those behind them at most. A trip to another node that has work of its
/// own often takes longer than a quarter of a millisecond.
pub const CORK_TIME: Nanos = Nanos(2_000_000);
/// A connection that owes so much is worth a send.
pub const CORKED_BYTES_MAX: usize = 16 << 10;

/// When corked connections are sent at the latest, earliest first. It holds no more than the turns
/// of one [`CORK_TIME`] have added.
#[derive(Debug, Default)]
pub struct Corks {
    queue: VecDeque<(Nanos, ConnectionId)>,
}

impl Corks {
    /// Corks a connection `now`. Returns until when.
    fn add(&mut self, id: ConnectionId, now: Nanos) -> Nanos {
        let until = Nanos(now.0 + CORK_TIME.0);
        self.queue.push_back((until, id));
        until
    }

    /// Takes out the next connection whose time has come by `now`. `corked_until` says what a
    /// connection knows of its cork.
    fn take_due(
        &mut self,
        now: Nanos,
        corked_until: impl Fn(ConnectionId) -> Option<Nanos>,
    ) -> Option<ConnectionId> {
        while let Some(&(until, id)) = self.queue.front() {
            let is_corked = corked_until(id) == Some(until);
            if is_corked && now < until {
                break;
            }
            self.queue.pop_front();
            if is_corked {
                return Some(id);
            }
        }
        None
    }

    /// When the next one is due.
    pub fn deadline(&self) -> Option<Nanos> {
        self.queue.front().map(|&(until, _)| until)
    }
}

impl State {
    /// Takes those connections off the list of the dirty ones whose output waits for more, and puts
    /// those on it whose output has waited long enough. The list has to be flushed next.
    pub fn cork_dirty(&mut self) {
        let (now, durability) = (self.now.monotonic, self.facts.durability);
        let State { clients, corks, dirty, batch, .. } = self;
        dirty.retain(|&id| {
            let Some(client) = clients.get_mut(id) else { return false };
            if !client.may_be_corked(durability) {
                // So nobody is listed twice below, and sent the same bytes twice.
                client.corked_until = None;
                return true;
            }
            client.corked_until.get_or_insert_with(|| corks.add(id, now));
            client.is_dirty = false;
            // What is still to come may need its task.
            client.go_on(batch);
            false
        });
        while let Some(id) = corks.take_due(now, |id| clients.get(id)?.corked_until) {
            let Some(client) = clients.get_mut(id) else { continue };
            client.corked_until = None;
            dirty.push(id);
        }
    }
}
