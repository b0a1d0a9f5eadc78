//! The part of a turn in which clients that wait for a key hear that it has something
//! ([`waiting`](crate::waiting)).

use std::collections::BTreeMap;

use proto::notes::{self, Content, Offer, Offers, Wait, Waits};
use shards::collections::Kind;
use shards::contract::{Input, Lane};
use shards::ids::{Address, ShardId};

use super::state::State;
use super::table::ConnectionId;
use super::turn::FollowUps;
use crate::waiting::GROUPS_FROM;

/// Bytes of a note that has many entries, which travels beside heartbeats.
const NOTE_BYTES_MAX: usize = 128 << 10;
/// What an entry takes besides its key, about.
const OVERHEAD_BYTES: usize = 64;

impl State {
    /// Tells the cores that have the keys who of this core waits for them.
    pub fn line_up(&mut self, follow_ups: &mut FollowUps) {
        let mut by_core: BTreeMap<Address, Vec<Wait>> = BTreeMap::new();
        for wait in std::mem::take(&mut self.waiting.asked) {
            by_core.entry(self.home_of(ShardId(wait.shard as u16))).or_default().push(wait);
        }
        for (to, waits) in by_core {
            if to == self.here {
                waits.iter().for_each(|wait| self.enter_line(to, wait));
                continue;
            }
            for waits in in_pieces(waits, |wait| wait.key.len()) {
                let bytes = notes::encode(Content::Waits(Waits { waits }));
                self.send_note(to, Lane::Turn, &bytes.into(), follow_ups);
            }
        }
    }

    /// The core that leads a shard, or one that has a replica while nobody is known to.
    fn home_of(&self, shard: ShardId) -> Address {
        let placement = &self.cluster.layout().placement;
        let leader = self.engine.leaders().get(usize::from(shard.0)).and_then(|view| view.leader);
        let node = leader.or(placement.replicas(shard).next()).unwrap_or(self.here.node);
        Address { node, core: placement.core(shard, self.engine.cores_of(node)) }
    }

    /// Lets a client of `core` wait for a key, which is watched from now on, or wait no more. What
    /// the key has already is offered in this turn.
    pub fn enter_line(&mut self, core: Address, wait: &Wait) {
        let shard = ShardId(wait.shard as u16);
        if wait.is_over {
            return self.waiting.lines.leave(core, wait);
        }
        if !self.shards().any(|known| known == shard) {
            return;
        }
        if self.waiting.lines.enter(self.now.monotonic, core, wait) {
            return self.step(Input::Watch { shard, key: &wait.key, is_on: true });
        }
        if wait.kind == Kind::Stream as u32 || wait.kind >= GROUPS_FROM {
            // Who reads a stream looks again by himself now and then.
            return;
        }
        // Who is offered what is not there lines up again at once, and so on without end.
        if self.has_something_for(shard, wait) {
            let offer = Offer { waiter: wait.waiter, shard: wait.shard, key: wait.key.clone() };
            self.waiting.unlisted.push((core, offer));
        }
    }

    /// Whether the key has what is waited for. It stays watched only if others are in line for it.
    fn has_something_for(&mut self, shard: ShardId, wait: &Wait) -> bool {
        let told = self.outputs.watched.len();
        self.step(Input::Watch { shard, key: &wait.key, is_on: true });
        if !self.waiting.lines.has_line(shard, &wait.key) {
            self.step(Input::Watch { shard, key: &wait.key, is_on: false });
        }
        let mut kinds = self.outputs.watched.drain(told..).filter_map(|watched| watched.kind);
        kinds.any(|kind| kind as u32 == wait.kind)
    }

    /// Offers what watched keys have to those who wait for them.
    pub fn offer_watched(&mut self, follow_ups: &mut FollowUps) {
        let now = self.now.monotonic;
        let mut offers = std::mem::take(&mut self.waiting.unlisted);
        for watched in self.outputs.watched.drain(..) {
            offers.extend(self.waiting.lines.changed(now, watched));
        }
        self.send_offers(offers, follow_ups);
    }

    /// Offers to others what somebody has no use for.
    pub fn offer_to_next(&mut self, declined: &[Offer], follow_ups: &mut FollowUps) {
        let next = self.next_offers(declined);
        self.send_offers(next, follow_ups);
    }

    fn next_offers(&mut self, declined: &[Offer]) -> Vec<(Address, Offer)> {
        let (now, lines) = (self.now.monotonic, &mut self.waiting.lines);
        declined.iter().flat_map(|offer| lines.declined(now, offer)).collect()
    }

    fn send_offers(&mut self, mut offers: Vec<(Address, Offer)>, follow_ups: &mut FollowUps) {
        // Each time somebody is out of the line, so that this ends.
        while !offers.is_empty() {
            let mut by_core: BTreeMap<Address, Vec<Offer>> = BTreeMap::new();
            offers.into_iter().for_each(|(to, offer)| by_core.entry(to).or_default().push(offer));
            let own = by_core.remove(&self.here).unwrap_or_default();
            for (to, offers) in by_core {
                for offers in in_pieces(offers, |offer| offer.key.len()) {
                    let bytes = notes::encode(Content::Offers(Offers { offers }));
                    self.send_note(to, Lane::Turn, &bytes.into(), follow_ups);
                }
            }
            let declined = self.hand_out_offers(own);
            offers = self.next_offers(&declined);
        }
    }

    /// Passes the offers of another core on to clients, and those that nobody waits for any more
    /// back.
    pub fn take_offers(&mut self, from: Address, offers: Vec<Offer>, follow_ups: &mut FollowUps) {
        let declined = self.hand_out_offers(offers);
        for offers in in_pieces(declined, |offer| offer.key.len()) {
            let bytes = notes::encode(Content::Declined(Offers { offers }));
            self.send_note(from, Lane::Turn, &bytes.into(), follow_ups);
        }
    }

    /// Passes offers on to the clients of this core that they are for. Returns those that nobody
    /// waits for any more.
    fn hand_out_offers(&mut self, mut offers: Vec<Offer>) -> Vec<Offer> {
        offers.retain(|offer| {
            let Some(waiter) = &offer.waiter else { return false };
            let client = self.clients.get_mut(ConnectionId(waiter.connection));
            !client.is_some_and(|client| client.offer(waiter.sequence, waiter.part))
        });
        offers
    }

    /// Once a second: forgets who waits no more.
    pub fn look_after_lines(&mut self) {
        for (shard, key) in self.waiting.lines.expire(self.now.monotonic) {
            self.step(Input::Watch { shard, key: &key, is_on: false });
        }
    }
}

/// Divides what is to be told into notes of a bounded length.
fn in_pieces<T>(all: Vec<T>, key_bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut pieces: Vec<Vec<T>> = Vec::new();
    let mut room = 0;
    for one in all {
        let length = key_bytes(&one) + OVERHEAD_BYTES;
        match pieces.last_mut() {
            Some(piece) if length <= room => piece.push(one),
            _ => {
                room = NOTE_BYTES_MAX;
                pieces.push(vec![one]);
            }
        }
        room = room.saturating_sub(length);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_note_is_much_longer_than_it_may_be_and_nothing_is_left_out() {
        let keys: Vec<usize> = (0..500).map(|number| number * number % 65_536).collect();
        let pieces = in_pieces(keys.clone(), |&length| length);
        assert!(pieces.len() > 1 && pieces.concat() == keys);
        for piece in pieces {
            let bytes: usize = piece.iter().map(|length| length + OVERHEAD_BYTES).sum();
            assert!(bytes <= NOTE_BYTES_MAX || piece.len() == 1, "{bytes}");
        }
        assert!(in_pieces(Vec::<usize>::new(), |&length| length).is_empty());
    }
}
