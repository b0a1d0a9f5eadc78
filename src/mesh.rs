//! The channels between the cores of a node: whole frames, at most one per pair and turn, and what
//! scripts want of long collections, which shares memory and so cannot be put into a frame.
//!
//! Between each two cores there is one bounded queue in each direction with one sender and one
//! receiver, so that a core that is slow stands in nobody's way but its own. Each core has one
//! bell, which is rung behind every frame; it takes everything that waits then.
//!
//! The engine counts on these links never to lose a frame: the answer of a sibling may be the
//! only news of a write. A frame that finds its queue full is therefore kept by the sender and
//! goes first in a later turn. What may pile up there is bounded at its source: while any
//! sibling is behind, [`MeshPort::is_congested`] keeps the core from reading client input, so that
//! only the answers to what is already under way are added.
//!
//! Only the end of a sibling loses frames, and a node whose core has ended is stopping.

use std::collections::VecDeque;
use std::io;

use shards::ids::CoreIndex;

use crate::commands::scripts::images::{Images, Wish};
use crate::net::doorbell::Doorbell;

/// Frames that wait in one direction between two cores before the sender keeps them. A receiver
/// that runs takes all of them in one turn; so many mean that it has missed as many turns.
const QUEUE_FRAMES_MAX: usize = 128;

/// What a core sends to a sibling. All of it is treated as frames are.
#[derive(Debug)]
pub enum Mail {
    /// A frame of the engine, or a note.
    Frame(Vec<u8>),
    /// What a round of scripts wants of the sibling's replica.
    Wish(Box<Wish>),
    /// The answer to that.
    Images(Box<Images>),
}

/// One core's end of all its channels.
#[derive(Debug)]
pub struct MeshPort {
    bell: Doorbell,
    senders: Vec<Option<Outbound>>,
    inboxes: Vec<Inbox>,
    kept_frames: usize,
}

/// Where the frames of one sibling arrive.
#[derive(Debug)]
pub struct Inbox {
    /// The sibling.
    pub from: CoreIndex,
    /// The frames.
    pub frames: flume::Receiver<Mail>,
}

#[derive(Debug)]
struct Outbound {
    queue: flume::Sender<Mail>,
    bell: Doorbell,
    kept: VecDeque<Mail>,
}

/// The channels of a node with so many cores, by core.
///
/// # Errors
/// If the kernel has no descriptors for the bells.
pub fn connect(cores: u16) -> io::Result<Vec<MeshPort>> {
    let port = |bell| MeshPort { bell, senders: vec![], inboxes: vec![], kept_frames: 0 };
    let mut ports: Vec<MeshPort> =
        (0..cores).map(|_| Doorbell::new().map(port)).collect::<io::Result<_>>()?;
    for from in 0..cores {
        for to in 0..cores {
            let sender = (from != to).then(|| {
                let (queue, frames) = flume::bounded(QUEUE_FRAMES_MAX);
                let receiver = &mut ports[usize::from(to)];
                receiver.inboxes.push(Inbox { from: CoreIndex(from), frames });
                Outbound { queue, bell: receiver.bell.clone(), kept: VecDeque::new() }
            });
            ports[usize::from(from)].senders.push(sender);
        }
    }
    Ok(ports)
}

impl MeshPort {
    /// Sends a frame to a sibling, or keeps it until there is room.
    ///
    /// # Panics
    /// If `to` is this core itself or no core of this node, which the engine never asks for.
    pub fn send(&mut self, to: CoreIndex, frame: Mail) {
        let outbound = self.senders.get_mut(usize::from(to.0)).and_then(Option::as_mut);
        let outbound = outbound.expect("frames of the engine go to cores that exist");
        if !outbound.kept.is_empty() {
            outbound.kept.push_back(frame);
            self.kept_frames += 1;
            return;
        }
        match outbound.queue.try_send(frame) {
            Ok(()) => outbound.bell.ring(),
            // A sibling that has ended has no use for it: the node is stopping.
            Err(flume::TrySendError::Disconnected(_)) => {}
            Err(flume::TrySendError::Full(frame)) => {
                outbound.kept.push_back(frame);
                self.kept_frames += 1;
            }
        }
    }

    /// Sends what was kept, as far as there is room now.
    pub fn send_kept(&mut self) {
        if self.kept_frames == 0 {
            return;
        }
        for outbound in self.senders.iter_mut().flatten() {
            while let Some(frame) = outbound.kept.pop_front() {
                if let Err(flume::TrySendError::Full(frame)) = outbound.queue.try_send(frame) {
                    outbound.kept.push_front(frame);
                    break;
                }
                outbound.bell.ring();
                self.kept_frames -= 1;
            }
        }
    }

    /// Whether a sibling is so far behind that its frames have to be kept here.
    pub fn is_congested(&self) -> bool {
        self.kept_frames > 0
    }

    /// The bell that siblings ring.
    pub fn bell(&self) -> Doorbell {
        self.bell.clone()
    }

    /// The receiving ends. They are handed out once; who takes them answers the bell.
    pub fn take_inboxes(&mut self) -> Vec<Inbox> {
        std::mem::take(&mut self.inboxes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(mail: Mail) -> Vec<u8> {
        let Mail::Frame(bytes) = mail else { panic!("{mail:?}") };
        bytes
    }

    #[test]
    fn every_core_reaches_every_other_and_not_itself() {
        let mut ports = connect(3).expect("channels");
        for from in 0..3_u8 {
            for to in (0..3_u16).filter(|&to| to != u16::from(from)) {
                ports[usize::from(from)].send(CoreIndex(to), Mail::Frame(vec![from]));
            }
        }
        for (core, port) in ports.iter_mut().enumerate() {
            let inboxes = port.take_inboxes();
            assert_eq!(inboxes.len(), 2);
            for Inbox { from, frames } in inboxes {
                assert_ne!(usize::from(from.0), core);
                assert_eq!(frames.try_recv().map(bytes), Ok(vec![from.0 as u8]));
                assert!(frames.is_empty());
            }
        }
    }

    #[test]
    fn frames_beyond_the_queue_are_kept_and_arrive_in_order() {
        let mut ports = connect(2).expect("channels");
        let inbox = ports[1].take_inboxes().remove(0);
        let total = QUEUE_FRAMES_MAX * 2 + 3;
        for number in 0..total {
            ports[0].send(CoreIndex(1), Mail::Frame(number.to_le_bytes().to_vec()));
            assert_eq!(ports[0].is_congested(), number >= QUEUE_FRAMES_MAX);
        }
        let mut received = Vec::new();
        while received.len() < total {
            received.extend(inbox.frames.drain().map(bytes));
            ports[0].send_kept();
        }
        assert!(!ports[0].is_congested());
        let expected: Vec<_> = (0..total).map(|number| number.to_le_bytes().to_vec()).collect();
        assert_eq!(received, expected);
    }

    #[test]
    fn a_sibling_that_has_ended_takes_nothing_with_it() {
        let mut ports = connect(2).expect("channels");
        ports.pop();
        for _ in 0..QUEUE_FRAMES_MAX * 2 {
            ports[0].send(CoreIndex(1), Mail::Frame(Vec::new()));
        }
        assert!(!ports[0].is_congested());
    }
}
