//! What every client connection has, whatever protocol it speaks: where it comes from, its place
//! in the client directory, its reply queue, and whether it is about to close.

use std::net::SocketAddr;
use std::rc::Rc;

use proto::limits::{OUTPUT_HIGH_WATER_BYTES, REQUESTS_IN_FLIGHT_MAX};

use crate::commands::transactions::Transaction;
use crate::session::clients::{Client, ClientDirectory, ClientSlot};
use crate::session::errand::Errand;
use crate::session::pipelined::Pipelined;
use crate::session::replies::{CoreReads, ReplyQueue};
use crate::session::resent_pipelines::Resending;
use crate::session::scripts::OwnScripts;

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
    /// Everything. It asks nothing of the engine, or nothing that a script under way is about.
    All,
    /// Everything but scripts.
    Requests,
    /// So many scripts. It is one, and [waits](super::scripts) for the others by itself.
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
    /// The answers to all requests, and the end of all scripts.
    Everything,
    /// Room for another script.
    Room,
}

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
    /// Scripts under way, and those that wait for other requests.
    pub(super) scripts: Option<Box<OwnScripts>>,
    /// What the next request has to wait for.
    barrier: Barrier,
    /// What WATCH and MULTI have begun.
    pub transaction: Option<Box<Transaction>>,
    /// Whether what it asks of the engine now is going to be refused, so that it need not be asked.
    pub is_refusing: bool,
    /// Whether there was nothing when it last came to take something and wait for it.
    pub has_waited: bool,
    /// What a refusal makes its client send again.
    pub(super) resending: Resending,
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
            scripts: None,
            barrier: Barrier::None,
            transaction: None,
            is_refusing: false,
            has_waited: false,
            resending: Resending::Never,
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
            Company::Requests => Barrier::Scripts,
            Company::Scripts => Barrier::Room,
            Company::Nothing => Barrier::Everything,
        };
        self.barrier = if self.is_barred_by(barrier) { barrier } else { Barrier::None };
        self.barrier != Barrier::None
    }

    #[inline]
    fn is_barred_by(&self, barrier: Barrier) -> bool {
        match barrier {
            Barrier::None => false,
            Barrier::Scripts => self.has_scripts(),
            Barrier::Everything => self.has_scripts() || self.replies.needs_engine(),
            Barrier::Room => self.scripts.as_ref().is_some_and(|scripts| !scripts.has_room()),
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

    /// Whether its next request has to wait for some of those that it has in flight.
    #[inline]
    pub fn is_at_limit(&self) -> bool {
        self.pipelined.as_ref().is_some_and(|pipelined| !pipelined.has_room())
            || self.is_barred_by(self.barrier)
            || self.replies.slots_len() >= REQUESTS_IN_FLIGHT_MAX
            || self.replies.outstanding() >= REQUESTS_IN_FLIGHT_MAX as u32
            || self.replies.is_paced()
            || self.replies.is_catching_up()
    }

    /// Whether another request may be taken now.
    pub fn wants_input(&self) -> bool {
        self.phase == Phase::Open
            && self.errand.is_none()
            && !self.is_at_limit()
            && self.replies.buffered_bytes() < OUTPUT_HIGH_WATER_BYTES
            && !self.replies.is_overflowed()
    }
}
