//! Publish and subscribe: messages for whoever listens at that moment, on any core of any node.
//!
//! A message is no entry of a log, and nobody keeps it. The core that a client gives it to tells
//! all cores; each hands it to its own [`listeners`], which is one of its [`duties`], and answers
//! how many there were. The [`exchange`] puts these answers together, so that PUBLISH says what it
//! says of a single server: how many got the message, wherever they are connected. What PUBSUB asks
//! goes the same way.
//!
//! Why every core is told and none is asked first who listens there: ADR 22.
//!
//! What it promises: who was told that he listens gets every message that is published after that,
//! those of one publisher in their order, for as long as the links hold. Messages on links that
//! break are lost, as are those for a core that has fallen silent and is sent too much.

pub mod bundle;
pub mod duties;
pub mod exchange;
pub mod listeners;

use std::collections::VecDeque;

use bytes::Bytes;
use proto::notes::{Call, Task};
use shards::ids::{Address, Nanos};
use shards::reply::Token;

use duties::Duty;
use exchange::Exchange;
use listeners::Listeners;

/// All that a core has to do with it.
#[derive(Debug, Default)]
pub struct PubSub {
    /// Who listens here.
    pub listeners: Listeners,
    /// What clients want of all cores, for the next turn.
    pub asked: Asked,
    /// What is under way with other cores.
    pub exchange: Exchange,
    /// What they and this one want of this one, in order.
    pub duties: VecDeque<Duty>,
    /// When it tells them next that it goes on, while it has any.
    pub progress_due: Option<Nanos>,
}

impl PubSub {
    /// Whether so much is under way, or about to be, that messages are refused.
    pub fn is_full(&self) -> bool {
        self.exchange.is_full(self.asked.bytes_len())
    }

    /// The link to a core broke. Its messages that have come are still handed out.
    pub fn lost(&mut self, core: Address) {
        self.exchange.lost(core);
        self.duties.iter_mut().for_each(|duty| duty.is_forgotten |= duty.from == core);
    }
}

/// Longest name of a channel or a pattern, in bytes: how long a name takes to be compared with a
/// pattern grows with both.
pub const NAME_BYTES_MAX: usize = 4 << 10;
/// What the calls of one round may take, in bytes, unless it is a single one.
const ROUND_BYTES_MAX: usize = 4 << 20;
/// What a call takes besides its names and its message, about.
const CALL_BYTES: usize = 128;

/// Calls to all cores that were not sent yet, and whose they are: nobody's, if nobody wants to know
/// what comes of them.
#[derive(Debug, Default)]
pub struct Asked {
    calls: VecDeque<(Option<Token>, Call)>,
    bytes: usize,
}

impl Asked {
    /// Adds a call.
    pub fn push(&mut self, token: Option<Token>, call: Call) {
        self.bytes += bytes_of(&call);
        self.calls.push_back((token, call));
    }

    /// Number of calls.
    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// What all of them take, in bytes.
    pub fn bytes_len(&self) -> usize {
        self.bytes
    }

    /// Takes all of them out.
    pub fn take(&mut self) -> VecDeque<(Option<Token>, Call)> {
        self.bytes = 0;
        std::mem::take(&mut self.calls)
    }

    /// Takes out as many as a round may have, and returns them with what they take in bytes.
    pub fn take_round(&mut self) -> (Vec<(Option<Token>, Call)>, usize) {
        let (mut calls, mut bytes) = (Vec::new(), 0);
        while let Some((_, call)) = self.calls.front()
            && (calls.is_empty() || bytes + bytes_of(call) <= ROUND_BYTES_MAX)
        {
            bytes += bytes_of(call);
            calls.extend(self.calls.pop_front());
        }
        self.bytes -= bytes;
        (calls, bytes)
    }
}

/// What a call takes, in bytes.
pub fn bytes_of(call: &Call) -> usize {
    let names_bytes: usize = call.names.iter().map(Bytes::len).sum();
    // A million names of no length take memory, too.
    let further_bytes = call.names.len().saturating_sub(1) * size_of::<Bytes>();
    CALL_BYTES + names_bytes + further_bytes + call.message.len()
}

/// A message for a channel.
pub fn message(is_sharded: bool, channel: &[u8], message: &[u8]) -> Call {
    Call {
        task: Task::Deliver.into(),
        is_sharded,
        names: vec![Bytes::copy_from_slice(channel)],
        message: Bytes::copy_from_slice(message),
        ..Call::default()
    }
}
