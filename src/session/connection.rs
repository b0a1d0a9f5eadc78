//! What every client connection has, whatever protocol it speaks: where it comes from, its place
//! in the client directory, its reply queue, and whether it is about to close.

use std::net::SocketAddr;
use std::rc::Rc;

use proto::limits::{OUTPUT_HIGH_WATER_BYTES, REQUESTS_IN_FLIGHT_MAX};
use proto::resp::encode;
use shards::reply::Status;

use crate::commands::errors;
use crate::commands::scripts::rounds::Traffic;
use crate::commands::transactions::Transaction;
use crate::session::clients::{Client, ClientDirectory, ClientSlot};
use crate::session::context::BufferPool;
use crate::session::errand::Errand;
use crate::session::pipelined::Pipelined;
use crate::session::replies::{CoreReads, ReplyContext, ReplyQueue, fitting, has_room_beside};

/// Which kind of listener a connection came in at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The node's any-core port: every key is served, wherever it lives.
    AnyCore,
    /// A core's own port: what the core does not lead is redirected.
    Core,
}

/// How far a connection is from its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It takes input.
    Open,
    /// It takes no more input and closes when everything is answered and flushed.
    Draining,
    /// It is to be closed at once.
    Aborted,
}

/// Beside what a request may run of what its connection asked before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Company {
    /// Everything. It asks nothing of the engine.
    All,
    /// Everything but scripts.
    Requests,
    /// Scripts. It is one.
    Scripts,
    /// Nothing.
    Nothing,
}

/// What a request has to wait for, because it must not run beside what was asked before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Barrier {
    None,
    /// The end of all scripts.
    Scripts,
    /// The answers to all other requests.
    Requests,
    /// The answers to all requests, and the end of all scripts.
    Everything,
    /// The end of one of many scripts.
    Room,
}

/// Scripts that a connection begins with. Nobody knows before how long they take, or how long their
/// replies are.
const SCRIPTS_AT_FIRST: u16 = 8;
/// Scripts that it may have under way on a core that is crowded with them.
const CROWDED_SCRIPTS_MAX: u16 = 32;

/// The protocol-neutral half of a session.
#[derive(Debug)]
pub struct Connection {
    port: PortKind,
    peer: SocketAddr,
    client: ClientSlot,
    phase: Phase,
    /// Where replies are put in order.
    pub replies: ReplyQueue,
    /// The request under way that takes several steps.
    pub errand: Option<Box<dyn Errand>>,
    /// Transactions under way, and messages that wait for writes.
    pub(super) pipelined: Option<Box<Pipelined>>,
    /// Scripts under way.
    scripts: u16,
    /// How many there may be: more while replies are short, and the core has room.
    scripts_max: u16,
    /// What the next request has to wait for.
    barrier: Barrier,
    /// What WATCH and MULTI have begun.
    pub transaction: Option<Box<Transaction>>,
    /// Whether what it asks of the engine now is going to be refused, so that it need not be asked.
    pub is_refusing: bool,
    /// Whether there was nothing when it last came to take something and wait for it.
    pub has_waited: bool,
}

impl Connection {
    /// One that was just accepted.
    pub fn new(
        id: u32,
        port: PortKind,
        peer: SocketAddr,
        client: ClientSlot,
        core_reads: Rc<CoreReads>,
    ) -> Self {
        let replies = ReplyQueue::new(id, core_reads);
        Connection {
            port,
            peer,
            client,
            phase: Phase::Open,
            replies,
            errand: None,
            pipelined: None,
            scripts: 0,
            scripts_max: SCRIPTS_AT_FIRST,
            barrier: Barrier::None,
            transaction: None,
            is_refusing: false,
            has_waited: false,
        }
    }

    /// What tokens call it.
    pub fn id(&self) -> u32 {
        self.replies.connection()
    }

    /// Whether the next request, which bears this company, has to wait for those before it. Then it
    /// is to be given again when input is wanted.
    #[inline]
    pub fn must_wait(&mut self, company: Company) -> bool {
        let barrier = match company {
            Company::All => Barrier::None,
            Company::Requests if self.scripts == 0 => Barrier::None,
            Company::Requests => Barrier::Scripts,
            Company::Scripts if self.replies.needs_engine() => Barrier::Requests,
            Company::Scripts => Barrier::Room,
            Company::Nothing => Barrier::Everything,
        };
        self.barrier = if self.is_barred_by(barrier) { barrier } else { Barrier::None };
        self.barrier != Barrier::None
    }

    /// Takes the next slot for the reply to a script, which has met with such `traffic`.
    pub fn begin_script(&mut self, context: ReplyContext, traffic: Traffic) {
        self.replies.open(context);
        self.scripts += 1;
        self.scripts_max = match traffic {
            Traffic::Light => self.scripts_max,
            Traffic::Crowded => self.scripts_max.min(CROWDED_SCRIPTS_MAX),
            Traffic::Jammed => 1,
        };
    }

    /// Answers the script whose slot has the number `sequence`; with an error, if the connection
    /// would owe too much otherwise.
    pub fn finish_script(&mut self, sequence: u32, reply: &[u8], buffers: &mut BufferPool) {
        self.scripts -= 1;
        self.scripts_max = (self.scripts_max + 1).min(fitting(reply.len())).max(1);
        let has_room = has_room_beside(self.replies.buffered_bytes(), reply.len());
        self.replies.finish_with(sequence, buffers, |out| match has_room {
            true => out.extend_from_slice(reply),
            false => encode::error(out, errors::of_status(Status::AnswersTooLong).as_bytes()),
        });
    }

    /// Scripts under way.
    pub fn scripts(&self) -> u32 {
        u32::from(self.scripts)
    }

    #[inline]
    fn is_barred_by(&self, barrier: Barrier) -> bool {
        match barrier {
            Barrier::None => false,
            Barrier::Scripts => self.scripts > 0,
            Barrier::Requests => self.replies.needs_engine(),
            Barrier::Everything => self.scripts > 0 || self.replies.needs_engine(),
            Barrier::Room => self.scripts >= self.scripts_max,
        }
    }

    /// Where it came in.
    pub fn port(&self) -> PortKind {
        self.port
    }

    /// The client's address.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Its place in the directory of clients.
    pub fn client_slot(&self) -> ClientSlot {
        self.client
    }

    /// Its entry in the directory of clients.
    pub fn client<'a>(&self, clients: &'a mut ClientDirectory) -> Option<&'a mut Client> {
        clients.get_mut(self.client)
    }

    /// Takes no more input: what was taken is answered, then the connection closes.
    pub fn close_after_replies(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Draining;
        }
        if let Some(errand) = &mut self.errand {
            errand.end_soon();
        }
    }

    /// Closes the connection without another word.
    pub fn abort(&mut self) {
        self.phase = Phase::Aborted;
    }

    /// Whether it takes input at all, now or later.
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Whether to close at once: aborted, or it owes more than a connection may.
    pub fn is_aborted(&self) -> bool {
        self.phase == Phase::Aborted || self.replies.is_overflowed()
    }

    /// Whether everything is answered and the connection closes once the output is flushed.
    pub fn is_closing(&self) -> bool {
        self.is_aborted() || (self.phase == Phase::Draining && self.replies.slots_len() == 0)
    }

    /// Whether no request is taken because so many replies are not sent.
    pub fn waits_for_client(&self) -> bool {
        self.phase == Phase::Open && self.replies.buffered_bytes() >= OUTPUT_HIGH_WATER_BYTES
    }

    /// Whether it has as much in flight as it may have.
    pub fn is_at_limit(&self) -> bool {
        self.replies.slots_len() >= REQUESTS_IN_FLIGHT_MAX
            || self.replies.outstanding() >= REQUESTS_IN_FLIGHT_MAX as u32
            || self.replies.is_paced()
    }

    /// Whether another request may be taken now.
    pub fn wants_input(&self) -> bool {
        self.phase == Phase::Open
            && self.errand.is_none()
            && self.pipelined.as_ref().is_none_or(|pipelined| pipelined.has_room())
            && !self.is_barred_by(self.barrier)
            && !self.is_at_limit()
            && self.replies.buffered_bytes() < OUTPUT_HIGH_WATER_BYTES
            && !self.replies.is_catching_up()
            && !self.replies.is_overflowed()
    }
}
