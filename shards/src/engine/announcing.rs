//! Tells leaders how many bytes of writes they are about to be given, where those are kilobytes.
//!
//! That takes a pass over the requests, which would cost small ones more than it saves. It changes
//! nothing but how much memory an entry begins with.

use super::Core;
use super::frames::Items;
use crate::command::is_encoded_read;
use crate::ids::ShardId;
use crate::request::RequestBatch;

/// Requests are announced if they have so many bytes on the average.
const REQUEST_BYTES_MIN: usize = 256;
/// Forwarded ones, which are not counted beforehand, if they have so many together.
const FORWARDED_BYTES_MIN: usize = 16 << 10;

impl Core {
    /// Announces the writes of `batch` that replicas of this core will gather.
    pub(super) fn announce_requests(&mut self, batch: &RequestBatch) {
        if batch.bytes_len() < REQUEST_BYTES_MIN * batch.requests().len() {
            return;
        }
        for request in batch.requests() {
            if !request.is_read
                && !request.is_long()
                && self.leads_clearly(request.shard)
                && let Some(replica) = self.replica_mut(request.shard)
            {
                replica.announce(batch.command_bytes(request).len());
            }
        }
    }

    /// Announces the writes among `items` to the replica of `shard`, which leads.
    pub(super) fn announce_forwarded(&mut self, shard: ShardId, mut items: Items<'_>) {
        if items.bytes_len() < FORWARDED_BYTES_MIN {
            return;
        }
        let Some(replica) = self.replica_mut(shard) else { return };
        while let Some(Ok((_, command))) = items.next_request() {
            if !is_encoded_read(command) {
                replica.announce(command.len());
            }
        }
    }
}
