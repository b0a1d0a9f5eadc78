//! Which connection of a link a message takes.
//!
//! Followers know that their leader lives from what they hear of it. On a link that carries a
//! megabyte in a tenth of a second, a few large values in front of the heartbeats cost every shard
//! its leader. So long messages take the connection for bulk, where nothing waits for them but what
//! is appended behind them: it would overtake them otherwise, and be refused.
//!
//! Heartbeats are answered before a long message has arrived, then, and each answer makes raft-rs
//! try again with a follower whose log it is not sure of. What is under way is not sent again: a
//! link where a megabyte takes longer than the time between two heartbeats would carry nothing but
//! copies of it.
//!
//! A follower that takes less than the others, or whose link carries less, is [waited
//! for](super::pacing) only a little, and would have ever more under way. raft-rs counts messages,
//! and does not see how long they are.
//! So it may have few of them under way while there are long ones, and of those only so much is
//! sent as fits into a *window*. The rest is dropped, and raft-rs begins anew from what the
//! follower has acknowledged as soon as there is room.
//!
//! Under steady load something is always under way, and short entries would follow a long one for
//! good. So when many have, the next waits for a gap, and what gathers meanwhile may be longer
//! than a short message is.
//!
//! In place of what is not sent, a message without entries follows the last one that was. The
//! follower's answer tells how far it has come, should one have been lost.
//!
//! Invariants:
//! - What is sent to a follower while something long is under way has no gap.
//! - Whatever is taken for under way and is not is refused by the follower, or the link has ended;
//!   then it is sent again.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, Message, MessageType};

use super::arrears::Arrears;
use super::{INFLIGHT_MESSAGES_MAX, Replica};
use crate::contract::Lane;
use crate::engine::outbox::Outbox;
use crate::ids::ReplicaId;

/// A message is long if its entries have so many times the bytes of one that raft-rs has only a
/// stub of. Many short entries, as a returning follower needs them, are as long together.
const LONG_MESSAGE_STUBS: usize = 4;
/// The window of a follower in such messages (4 MiB). An entry that is longer is sent alone.
const WINDOW_LONG_MESSAGES: usize = 64;
/// Messages on their way to a follower to whom long ones are. They fill the window if they consist
/// of short entries, which raft-rs copies each time it begins anew.
const INFLIGHT_LONG_MESSAGES_MAX: usize = 8;
/// Short messages behind a long one, after which a gap is waited for.
const FOLLOWING_MESSAGES_MIN: u32 = 64;
/// Ticks after which a message without an answer is taken for lost, whatever may have happened (20
/// s). They count from when nothing waits for its connection: behind those of other shards it may
/// take minutes, and each copy would make that longer for all.
const LOST_TICKS: u32 = 400;

/// Bytes from which on a message between nodes is long (64 KiB), if raft-rs has stubs of entries
/// with so many. Without stubs none is.
pub fn long_bytes_min(stub_bytes_min: usize) -> usize {
    match stub_bytes_min {
        0 => usize::MAX,
        stub_bytes_min => LONG_MESSAGE_STUBS * stub_bytes_min,
    }
}

/// Long messages that are on their way to followers, and what follows them there.
#[derive(Debug, Default)]
pub(super) struct LongMessages {
    /// At most one span per follower.
    spans: Vec<Span>,
    /// Followers to whom from now on more or fewer may be under way, which raft-rs has to know.
    changed: Vec<u64>,
}

/// Entries that a follower was sent on the connection for bulk and has not acknowledged.
#[derive(Debug)]
struct Span {
    to: u64,
    /// The leader's term: followers refuse what came in an earlier one.
    term: u64,
    first: u64,
    last: u64,
    /// The term of the last.
    last_term: u64,
    /// The same in pieces that a follower acknowledges one by one: their last entry, and their
    /// bytes.
    pieces: VecDeque<(u64, usize)>,
    /// Whether raft-rs takes more for sent than there was room for.
    is_cut: bool,
    /// Since something was sent or acknowledged.
    ticks: u32,
    /// Short messages with entries since the last long one.
    following: u32,
}

impl Span {
    /// Whether nothing more is sent before all has arrived that is under way.
    fn awaits_gap(&self) -> bool {
        self.following >= FOLLOWING_MESSAGES_MIN
    }

    /// How many messages may be on their way.
    fn inflight_messages_max(&self) -> usize {
        match self.awaits_gap() {
            true => 1,
            false => INFLIGHT_LONG_MESSAGES_MAX,
        }
    }

    /// Takes out of an append what is on its way already, and what there is no room for.
    fn admit(
        &mut self,
        append: &mut Message,
        long_bytes_min: usize,
        bytes: impl Fn(&Entry) -> usize,
    ) {
        if (self.first..=self.last + 1).contains(&(append.index + 1)) {
            let sent = (self.last - append.index).min(append.entries.len() as u64) as usize;
            if let Some(last_sent) = append.entries.drain(..sent).next_back() {
                (append.index, append.log_term) = (last_sent.index, last_sent.term);
            }
        } else if self.is_cut {
            append.entries.clear();
            (append.index, append.log_term) = (self.last, self.last_term);
        }
        // raft-rs lets a message go for each answer to a heartbeat or a round of reads, however few
        // it may have under way.
        let window_messages = if self.awaits_gap() { 0 } else { WINDOW_LONG_MESSAGES };
        let bytes_max = long_bytes_min.saturating_mul(window_messages);
        let mut under_way: usize = self.pieces.iter().map(|(_, bytes)| bytes).sum();
        let (mut piece, mut count, before) = (0, 0, under_way);
        for entry in &append.entries {
            let length = bytes(entry);
            if under_way > 0 && under_way + length > bytes_max {
                self.is_cut = true;
                break;
            }
            (under_way, piece, count) = (under_way + length, piece + length, count + 1);
            if piece >= long_bytes_min {
                self.pieces.push_back((entry.index, std::mem::take(&mut piece)));
            }
        }
        append.entries.truncate(count);
        let Some(last) = append.entries.last() else { return };
        self.pieces.extend((piece > 0).then_some((last.index, piece)));
        self.first = self.first.min(append.index + 1);
        if last.index > self.last {
            (self.last, self.last_term) = (last.index, last.term);
        }
        let is_long = under_way - before >= long_bytes_min;
        self.following = if is_long { 0 } else { self.following.wrapping_add(1) };
        self.ticks = 0;
    }
}

impl LongMessages {
    /// Whether none is on its way to anybody.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// How many messages may be on their way to `follower`.
    fn inflight_messages_max(&self, follower: u64) -> usize {
        let span = self.spans.iter().find(|span| span.to == follower);
        span.map_or(INFLIGHT_MESSAGES_MAX, Span::inflight_messages_max)
    }

    /// Notes that time passes, but for followers whose connection `is_full`.
    pub fn tick(&mut self, is_full: impl Fn(u64) -> bool) {
        for span in &mut self.spans {
            span.ticks = if is_full(span.to) { 0 } else { span.ticks + 1 };
        }
        self.end_spans(|span| span.ticks >= LOST_TICKS);
    }

    fn end_spans(&mut self, is_over: impl Fn(&Span) -> bool) {
        let LongMessages { spans, changed } = self;
        spans.retain(|span| {
            let is_over = is_over(span);
            changed.extend(is_over.then_some(span.to));
            !is_over
        });
    }

    /// Notes that what was on its way to `follower` is of no use.
    pub fn forget(&mut self, follower: u64) {
        self.end_spans(|span| span.to == follower);
    }

    /// Notes that `follower` has the log up to `index`. Returns whether there is room for what was
    /// dropped.
    pub fn acknowledge(&mut self, follower: u64, index: u64) -> bool {
        let Some(span) = self.spans.iter_mut().find(|span| span.to == follower) else {
            return false;
        };
        let before = span.pieces.len();
        span.pieces.retain(|(last, _)| *last > index);
        if span.pieces.len() == before {
            return false;
        }
        span.ticks = 0;
        std::mem::take(&mut span.is_cut)
    }

    /// The connection for an append to a follower who has the log up to `matched`. What is on its
    /// way already is taken out, and what would be too much. `bytes` tells the length of an entry.
    fn lane(
        &mut self,
        append: &mut Message,
        matched: u64,
        long_bytes_min: usize,
        bytes: impl Fn(&Entry) -> usize,
    ) -> Lane {
        let (to, term) = (append.to, append.term);
        let is_over = |span: &Span| span.term != term || span.last <= matched && !span.is_cut;
        // What has waited for a gap would have been as many short messages as were let go before.
        let has_waited = self.inflight_messages_max(to) == 1;
        let messages = if has_waited { INFLIGHT_LONG_MESSAGES_MAX } else { 1 };
        let lengths = || append.entries.iter().map(&bytes);
        let is_short = || {
            lengths().sum::<usize>() / messages < long_bytes_min
                && lengths().all(|length| length < long_bytes_min)
        };
        self.end_spans(|span| span.to == to && is_over(span));
        let place = self.spans.iter().position(|span| span.to == to);
        let place = match place {
            Some(place) => place,
            None if is_short() => return Lane::Turn,
            None => {
                self.changed.push(to);
                let (first, last) = (append.index + 1, append.index);
                self.spans.push(Span {
                    to,
                    term,
                    first,
                    last,
                    last_term: append.log_term,
                    pieces: VecDeque::new(),
                    is_cut: false,
                    ticks: 0,
                    following: 0,
                });
                self.spans.len() - 1
            }
        };
        let span = &mut self.spans[place];
        let messages_max = span.inflight_messages_max();
        span.admit(append, long_bytes_min, bytes);
        self.changed.extend((span.inflight_messages_max() != messages_max).then_some(to));
        Lane::Bulk
    }
}

impl Replica {
    /// Bytes of data from which on a message is long (64 KiB).
    pub fn long_bytes_min(&self) -> usize {
        long_bytes_min(self.log.stub_bytes_min())
    }

    /// Puts the position of an append right, which must be that in front of its entries: raft-rs
    /// may add entries to an append without any that stands further behind, and the follower would
    /// refuse it. Returns whether the message can be sent.
    pub fn set_position(&self, message: &mut Message) -> bool {
        let Some(first) = message.entries.first().map(|entry| entry.index) else { return true };
        if message.msg_type() != MessageType::MsgAppend || message.index + 1 == first {
            return true;
        }
        message.index = first - 1;
        // Zero where the log does not go back so far. A snapshot follows then.
        message.log_term = self.raw.raft.raft_log.term(message.index).unwrap_or(0);
        message.log_term > 0
    }

    /// Takes out of an append what the follower has acknowledged since raft-rs prepared it. The log
    /// may not have that any more.
    pub fn leave_out_acknowledged(&self, message: &mut Message) {
        if message.entries.is_empty() {
            return;
        }
        let matched = self.raw.raft.prs().get(message.to).map_or(0, |progress| progress.matched);
        let count = message.entries.partition_point(|entry| entry.index <= matched);
        if let Some(last) = message.entries.drain(..count).next_back() {
            (message.index, message.log_term) = (last.index, last.term);
        }
    }

    /// The connection for a message that is about to be sent, from which is taken out what must not
    /// be sent.
    pub fn lane(&mut self, message: &mut Message) -> Lane {
        if message.msg_type() != MessageType::MsgAppend {
            return Lane::Turn;
        }
        // Most appends are short, and have nothing long before them.
        if self.long_messages.is_empty()
            && self.log.data_bytes(&message.entries) < self.long_bytes_min()
        {
            return Lane::Turn;
        }
        let progress = self.raw.raft.prs().get(message.to);
        let matched = progress.map_or(0, |progress| progress.matched);
        let (log, long_bytes_min) = (&self.log, self.long_bytes_min());
        let bytes = |entry: &Entry| log.data_bytes(std::slice::from_ref(entry));
        let lane = self.long_messages.lane(message, matched, long_bytes_min, bytes);
        self.tell_limits();
        lane
    }

    /// Notes that time passes for what is on its way.
    pub(super) fn tick_long_messages(&mut self, outbox: &Outbox) {
        let home = |follower| outbox.home(self.shard, ReplicaId(follower).node());
        self.long_messages.tick(|follower| outbox.has_waiting(home(follower)));
        self.tell_limits();
    }

    fn tell_limits(&mut self) {
        while let Some(follower) = self.long_messages.changed.pop() {
            self.limit_appends(follower);
        }
    }

    /// Tells raft-rs how many messages with entries may be on their way to `follower`.
    pub(super) fn limit_appends(&mut self, follower: u64) {
        let messages_max = match self.arrears.of(follower) {
            Arrears::Swamped => 0,
            Arrears::None | Arrears::Late => self.long_messages.inflight_messages_max(follower),
        };
        self.raw.raft.adjust_max_inflight_msgs(follower, messages_max);
    }

    /// Notes the answer of a follower to an append. If there is room for what was dropped, raft-rs
    /// begins anew behind what the follower has.
    pub fn take_append_response(&mut self, response: &Message) {
        if response.reject {
            self.long_messages.forget(response.from);
            self.tell_limits();
        } else if self.long_messages.acknowledge(response.from, response.index) {
            // What it has prepared earlier in this turn lies behind the gap. The follower would
            // refuse that, and be sent all that is under way once more.
            let is_behind_gap = |message: &Message| {
                message.to == response.from && message.msg_type() == MessageType::MsgAppend
            };
            self.raw.raft.msgs.retain(|message| !is_behind_gap(message));
            self.raw.report_unreachable(response.from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: usize = 1_000;
    const WINDOW: usize = LONG * WINDOW_LONG_MESSAGES;

    /// The entries from `first` to `last`, to follower 2.
    fn append(term: u64, first: u64, last: u64) -> Message {
        let entries = (first..=last).map(|index| Entry { index, term, ..Entry::default() });
        let entries = entries.collect();
        Message { to: 2, term, index: first - 1, log_term: term, entries, ..Message::default() }
    }

    /// Sends an append of entries with so many bytes. Returns its lane, and which entries are left.
    fn send(
        messages: &mut LongMessages,
        mut append: Message,
        bytes: usize,
        matched: u64,
    ) -> (Lane, u64, Vec<u64>) {
        let lane = messages.lane(&mut append, matched, LONG, |_| bytes);
        let sent: Vec<_> = append.entries.iter().map(|entry| entry.index).collect();
        assert!(sent.first().is_none_or(|first| append.index + 1 == *first));
        (lane, append.index, sent)
    }

    #[test]
    fn what_follows_a_long_message_does_not_overtake_it() {
        let messages = &mut LongMessages::default();
        assert_eq!(send(messages, append(1, 5, 5), 9, 4), (Lane::Turn, 4, vec![5]));
        assert_eq!(send(messages, append(1, 6, 6), LONG, 4), (Lane::Bulk, 5, vec![6]));
        assert_eq!(send(messages, append(1, 7, 8), 9, 5), (Lane::Bulk, 6, vec![7, 8]));
        assert_eq!(send(messages, append(1, 9, 8), 9, 6), (Lane::Bulk, 8, vec![]));
        let other = Message { to: 3, ..append(1, 7, 8) };
        assert_eq!(send(messages, other, 9, 6), (Lane::Turn, 6, vec![7, 8]));
        let all_has_arrived = send(messages, append(1, 9, 9), 9, 8);
        assert_eq!(all_has_arrived, (Lane::Turn, 8, vec![9]));
    }

    #[test]
    fn short_messages_that_leave_no_gap_are_made_to_wait_for_one() {
        let messages = &mut LongMessages::default();
        send(messages, append(1, 1, 1), LONG, 0);
        for index in 2..=65 {
            messages.changed.clear();
            let sent = send(messages, append(1, index, index), 9, index - 2);
            assert_eq!(sent, (Lane::Bulk, index - 1, vec![index]));
        }
        assert_eq!((messages.changed.pop(), messages.inflight_messages_max(2)), (Some(2), 1));
        for index in 66..=69 {
            let let_go = send(messages, append(1, index, index), 9, 64);
            assert_eq!(let_go, (Lane::Bulk, 65, vec![]));
        }
        assert!(messages.acknowledge(2, 65), "there is room for what was dropped");
        let gathered = send(messages, append(1, 66, 69), LONG / 2, 65);
        assert_eq!(gathered, (Lane::Turn, 65, vec![66, 67, 68, 69]));
        assert_eq!(messages.inflight_messages_max(2), INFLIGHT_MESSAGES_MAX);
    }

    #[test]
    fn what_is_on_its_way_is_not_sent_again_until_it_is_lost() {
        let messages = &mut LongMessages::default();
        assert_eq!(send(messages, append(1, 5, 6), LONG, 4), (Lane::Bulk, 4, vec![5, 6]));
        assert_eq!(send(messages, append(1, 5, 7), LONG, 4), (Lane::Bulk, 6, vec![7]));
        assert_eq!(send(messages, append(1, 6, 7), LONG, 5), (Lane::Bulk, 7, vec![]));
        messages.forget(2);
        let after_a_refusal = send(messages, append(1, 5, 7), LONG, 4);
        assert_eq!(after_a_refusal, (Lane::Bulk, 4, vec![5, 6, 7]));
        for _ in 0..LOST_TICKS {
            assert_eq!(send(messages, append(1, 5, 7), LONG, 4), (Lane::Bulk, 7, vec![]));
            messages.tick(|_| false);
        }
        let after_some_time = send(messages, append(1, 5, 7), LONG, 4);
        assert_eq!(after_some_time, (Lane::Bulk, 4, vec![5, 6, 7]));
        let in_another_term = send(messages, append(2, 5, 7), LONG, 4);
        assert_eq!(in_another_term, (Lane::Bulk, 4, vec![5, 6, 7]));
    }

    #[test]
    fn a_follower_that_takes_little_has_no_more_on_its_way_than_fits_into_its_window() {
        let messages = &mut LongMessages::default();
        let half = WINDOW / 2;
        assert_eq!(send(messages, append(1, 5, 9), half, 4), (Lane::Bulk, 4, vec![5, 6]));
        let behind_a_gap = send(messages, append(1, 10, 10), 1, 4);
        assert_eq!(behind_a_gap, (Lane::Bulk, 6, vec![]));
        assert!(!messages.acknowledge(2, 4), "nothing new");
        assert!(messages.acknowledge(2, 5), "there is room for what was dropped");
        assert_eq!(send(messages, append(1, 6, 10), half, 5), (Lane::Bulk, 6, vec![7]));
        assert!(messages.acknowledge(2, 7));
        let longer_than_the_window = send(messages, append(1, 8, 9), 2 * WINDOW, 7);
        assert_eq!(longer_than_the_window, (Lane::Bulk, 7, vec![8]));
        assert_eq!(messages.changed.pop(), Some(2));
        assert_eq!(messages.inflight_messages_max(2), INFLIGHT_LONG_MESSAGES_MAX);
        messages.changed.clear();
        messages.forget(2);
        assert_eq!(messages.changed, [2]);
        assert_eq!(messages.inflight_messages_max(2), INFLIGHT_MESSAGES_MAX);
    }
}
