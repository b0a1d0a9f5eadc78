//! The channels between the cores of a node: whole frames, at most one per pair and turn, and what
//! scripts want of long collections, which shares memory and so cannot be put into a frame.
//!
//! Between each two cores there is one bounded queue in each direction with one sender and one
//! receiver, so that a core that is slow stands in nobody's way but its own. Each core has one
//! bell, which is rung behind every frame; it takes everything that waits then. A queue has a lock,
//! so senders leave a mark beside the bell: being woken costs the same with a hundred siblings as
//! with one.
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
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use shards::ids::{CoreIndex, Term};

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
    /// What a round of scripts wants of the sibling's replica, if that has come to this term.
    Wish(Box<Wish>, Term),
    /// The answer to that.
    Images(Box<Images>),
}

/// One core's end of all its channels.
#[derive(Debug)]
pub struct MeshPort {
    bell: Doorbell,
    senders: Vec<Option<Outbound>>,
    inbox: Inbox,
    kept_frames: usize,
}

/// Where the frames of all siblings arrive.
#[derive(Debug, Default)]
pub struct Inbox {
    marks: Marks,
    /// By their senders. There is none from the core itself.
    queues: Vec<Option<flume::Receiver<Mail>>>,
}

/// A bit for each core that has sent something since the receiver last looked. It is set behind a
/// frame and cleared before the frames are taken, so that none is left lying.
type Marks = Arc<[AtomicU64]>;

const MARKS_PER_WORD: usize = u64::BITS as usize;

impl Inbox {
    /// Hands over all that has come, what is of one sender in its order.
    pub fn take_all(&self, mut take: impl FnMut(CoreIndex, Mail)) {
        for (word, marks) in self.marks.iter().enumerate() {
            let mut marks = marks.swap(0, Ordering::SeqCst);
            while marks != 0 {
                let from = word * MARKS_PER_WORD + marks.trailing_zeros() as usize;
                marks &= marks - 1;
                // What a sender adds meanwhile has a mark and a ring of its own.
                let queue = self.queues[from].iter().flat_map(flume::Receiver::try_iter);
                queue.take(QUEUE_FRAMES_MAX).for_each(|mail| take(CoreIndex(from as u16), mail));
            }
        }
    }
}

#[derive(Debug)]
struct Outbound {
    from: usize,
    queue: flume::Sender<Mail>,
    marks: Marks,
    bell: Doorbell,
    kept: VecDeque<Mail>,
}

impl Outbound {
    /// Tells the receiver of what is in the queue.
    fn announce(&self) {
        let mark = 1 << (self.from % MARKS_PER_WORD);
        self.marks[self.from / MARKS_PER_WORD].fetch_or(mark, Ordering::SeqCst);
        self.bell.ring();
    }
}

/// The channels of a node with so many cores, by core.
///
/// # Errors
/// If the kernel has no descriptors for the bells.
pub fn connect(cores: u16) -> io::Result<Vec<MeshPort>> {
    let cores = usize::from(cores);
    let port = |bell| {
        let marks = (0..cores.div_ceil(MARKS_PER_WORD)).map(|_| AtomicU64::new(0)).collect();
        MeshPort { bell, senders: vec![], inbox: Inbox { marks, queues: vec![] }, kept_frames: 0 }
    };
    let mut ports: Vec<MeshPort> =
        (0..cores).map(|_| Doorbell::new().map(port)).collect::<io::Result<_>>()?;
    for from in 0..cores {
        for to in 0..cores {
            let (queue, frames) = (from != to).then(|| flume::bounded(QUEUE_FRAMES_MAX)).unzip();
            ports[to].inbox.queues.push(frames);
            let sender = queue.map(|queue| {
                let (marks, bell) = (ports[to].inbox.marks.clone(), ports[to].bell.clone());
                Outbound { from, queue, marks, bell, kept: VecDeque::new() }
            });
            ports[from].senders.push(sender);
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
            Ok(()) => outbound.announce(),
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
                outbound.announce();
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

    /// The receiving end. It is handed out once; who takes it answers the bell.
    pub fn take_inbox(&mut self) -> Inbox {
        std::mem::take(&mut self.inbox)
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
        const CORES: u16 = 2 * MARKS_PER_WORD as u16 + 2;
        let mut ports = connect(CORES).expect("channels");
        let others = |core: u16| (0..CORES).filter(move |&other| other != core);
        for (from, port) in (0..).zip(&mut ports) {
            others(from).for_each(|to| port.send(CoreIndex(to), Mail::Frame(vec![from as u8])));
        }
        for (core, port) in (0..).zip(&mut ports) {
            let mut received = Vec::new();
            port.take_inbox().take_all(|from, mail| received.push((from.0, bytes(mail))));
            let expected: Vec<_> = others(core).map(|from| (from, vec![from as u8])).collect();
            assert_eq!(received, expected);
        }
    }

    #[test]
    fn what_is_sent_while_the_receiver_takes_comes_with_its_next_look_at_the_latest() {
        let mut ports = connect(2).expect("channels");
        let inbox = ports[1].take_inbox();
        let mut send = || ports[0].send(CoreIndex(1), Mail::Frame(Vec::new()));
        send();
        let mut received = 0;
        inbox.take_all(|_, _| {
            received += 1;
            send();
        });
        assert_eq!(received, QUEUE_FRAMES_MAX, "a sender cannot keep it for ever");
        inbox.take_all(|_, _| received += 1);
        assert_eq!(received, QUEUE_FRAMES_MAX + 1);
    }

    #[test]
    fn frames_beyond_the_queue_are_kept_and_arrive_in_order() {
        let mut ports = connect(2).expect("channels");
        let inbox = ports[1].take_inbox();
        let total = QUEUE_FRAMES_MAX * 2 + 3;
        for number in 0..total {
            ports[0].send(CoreIndex(1), Mail::Frame(number.to_le_bytes().to_vec()));
            assert_eq!(ports[0].is_congested(), number >= QUEUE_FRAMES_MAX);
        }
        let mut received = Vec::new();
        while received.len() < total {
            let before = received.len();
            inbox.take_all(|_, mail| received.push(bytes(mail)));
            assert!(received.len() > before);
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
