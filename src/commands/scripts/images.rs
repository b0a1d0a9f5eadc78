//! How a round comes by long collections without copying them: as [images](Image), from the replica
//! that its node has, on its own core or on a sibling.
//!
//! That replica may be behind. An image counts only if it has the version that a linearizable read
//! has shown, or a later one, which was written after that read and so while the scripts waited.
//!
//! Invariant: a wish gets one answer, and a line has one wish under way at most.

use shards::collections::Kind;
use shards::command::Operation;
use shards::ids::{Millis, ShardId};
use shards::reply::{Reply, Status};
use shards::store::{Image, Store};

use super::stage::Found;
use crate::session::context::SessionContext;

/// What a round wants of its node's replica.
#[derive(Debug)]
pub struct Wish {
    /// Whose replica.
    pub shard: ShardId,
    /// All keys of the round.
    pub keys: Vec<Vec<u8>>,
}

/// The answer.
#[derive(Debug)]
pub struct Images {
    /// Whose they are.
    pub shard: ShardId,
    /// One place for each key of the wish, or none at all.
    pub images: Vec<Option<Image>>,
    /// For each of them the expectation that it is as on the replica.
    pub keys: Vec<Operation<'static>>,
}

impl Wish {
    /// Answers it by the store of the replica, if that may be looked at.
    pub fn grant(&self, store: Option<&Store>) -> Images {
        let each = |store| self.keys.iter().map(move |key| (store, key));
        let both = |(store, key): (&Store, &Vec<u8>)| (store.image(key), store.expectation(key));
        let (images, keys) = store.into_iter().flat_map(each).map(both).unzip();
        Images { shard: self.shard, images, keys }
    }
}

/// What is tried next while images are missing. Behind the last, the collections are copied.
#[derive(Clone, Copy, Debug)]
pub(super) enum Remedy {
    /// The replica is asked for them.
    Wish,
    /// It is asked for a linearizable read, which it answers when it has caught up.
    CatchUp,
}

/// All of them, in their order.
pub(super) const REMEDIES: [Remedy; 3] = [Remedy::Wish, Remedy::CatchUp, Remedy::Wish];

/// Whether this node is one of those that have a replica of the shard.
pub(super) fn has_replica(shard: ShardId, context: &SessionContext<'_>) -> bool {
    let layout = context.cluster.layout();
    layout.placement.rank(shard, layout.node).is_some()
}

impl Found {
    /// Whether the key has a long collection that has neither come nor been refused.
    pub(super) fn lacks_image(&self) -> bool {
        let is_long = |reply: Reply| {
            let is_collection = Kind::of_flags(reply.flags).is_some();
            reply.status == Status::TooLarge && is_collection && reply.number > 0
        };
        self.image.is_none() && self.reply.is_some_and(is_long)
    }

    /// Takes an image, unless it is older than what was read. The reply describes it then.
    pub(super) fn take_image(&mut self, mut image: Image) {
        let Some(reply) = &mut self.reply else { return };
        // Epochs wrap, so that versions of different ones have no order.
        let is_current =
            reply.version <= image.version && reply.version.epoch() == image.version.epoch();
        // Streams are not worked on: what they answer depends on the shard's time.
        if !is_current || image.kind == Kind::Stream {
            return;
        }
        if reply.version == image.version {
            // The replica may not know the latest deadline.
            image.expires_at = reply.expires_at;
        } else {
            let left = |deadline: Millis| Millis(deadline.0 - image.stamp.0);
            (reply.flags, reply.version) = (image.kind.flags(), image.version);
            (reply.expires_at, reply.expires_in) = (image.expires_at, image.expires_at.map(left));
        }
        (reply.status, reply.number) = (Status::Ok, 0);
        self.image = Some(image);
    }
}
