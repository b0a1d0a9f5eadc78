//! When a turn is taken early, because values have kilobytes.
//!
//! A value is copied several times between a socket and a store. That is cheap while all that a
//! turn moves stays in the processor's own cache, and takes several times as long beyond. So once
//! there is so much, the turn does not wait for the other connections that are ready. How long the
//! replies will be is not known before: they are taken to be as long as the last ones.
//!
//! Peers and new input are heard only when all ready connections have had their say, and what ends
//! that under overload is a full batch ([`shares`](super::shares)). An early turn empties it. So
//! there are few of them in a row, and none for many small requests.

use shards::reply::Replies;
use shards::request::RequestBatch;

/// Bytes of requests and replies that make a turn. With half as many, three nodes spend more on
/// their turns and messages than they save.
pub const TURN_BYTES: usize = 512 << 10;
/// More requests than these are small ones, however many bytes they come to.
const REQUESTS_MAX: usize = 512;
/// When early turns in a row have had so many bytes, the next one waits for its task.
const EARLY_BYTES_MAX: usize = 8 * TURN_BYTES;

/// See the module's description.
#[derive(Debug, Default)]
pub struct TurnSize {
    /// Bytes of values for each reply, in the last turn that had replies.
    reply_bytes: usize,
    /// What early turns have had since the last one that was not.
    early_bytes: usize,
    is_early: bool,
}

impl TurnSize {
    /// Whether the turn for these requests is to be taken now. If so, it counts as begun.
    pub fn begins_early(&mut self, gathered: &RequestBatch) -> bool {
        let requests = gathered.requests().len();
        let bytes = gathered.bytes_len() + requests * self.reply_bytes;
        self.is_early =
            bytes >= TURN_BYTES && requests <= REQUESTS_MAX && self.early_bytes < EARLY_BYTES_MAX;
        if self.is_early {
            self.early_bytes += bytes;
        }
        self.is_early
    }

    /// Takes note of a turn, early or not, with these replies.
    pub fn note_turn(&mut self, replies: &Replies) {
        if !std::mem::take(&mut self.is_early) {
            self.early_bytes = 0;
        }
        if let Some(each) = replies.short_bytes().checked_div(replies.headers.len()) {
            self.reply_bytes = each;
        }
    }
}

#[cfg(test)]
mod tests {
    use shards::command::{Command, Operation};
    use shards::ids::ShardId;
    use shards::reply::{Reply, Status, Token};

    use super::*;

    /// So many reads, and the reply to one of them with a value of so many bytes.
    fn reads(count: usize, value_bytes: usize) -> (RequestBatch, Replies) {
        let (mut batch, mut replies) = (RequestBatch::default(), Replies::default());
        let read = Command { key: b"k", operation: Operation::Get { peek: false } };
        (0..count).for_each(|_| batch.push(ShardId(0), Token::default(), false, &read));
        replies.push(Reply::bare(Token::default(), Status::Ok), Some(&vec![0; value_bytes]));
        (batch, replies)
    }

    #[test]
    fn many_small_requests_are_left_to_fill_the_batch() {
        let ((batch, replies), mut size) = (reads(8_000, 100), TurnSize::default());
        size.note_turn(&replies);
        assert!(!size.begins_early(&batch));
    }

    #[test]
    fn few_turns_in_a_row_are_early() {
        let ((batch, replies), mut size) = (reads(32, TURN_BYTES / 32), TurnSize::default());
        for _ in 0..2 {
            size.note_turn(&replies);
            let mut early = 0;
            while early < 100 && size.begins_early(&batch) {
                size.note_turn(&replies);
                early += 1;
            }
            assert_eq!(early, 8);
        }
    }
}
