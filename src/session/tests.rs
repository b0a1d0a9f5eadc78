//! Sessions driven with bytes, against a small engine in memory that answers in shuffled order.

mod credit;
pub(crate) mod fake_engine;
mod followed_reads;
mod limits;
mod long_reads;
mod long_writes;
mod malformed;
mod ordering;
mod pacing;
mod scripts;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use proto::notes::Round;
use shards::contract::{Durability, Now};
use shards::ids::{Address, CoreIndex, Millis, Nanos};
use shards::reply::{Replies, Reply, Status};
use shards::request::{Request, RequestBatch};

use crate::cluster_map::ClusterMap;
use crate::cluster_map::tests::{layout, preferred_leaders};
use crate::commands::scripts::rounds::{ROUNDS, Rounds};
use crate::passwords::Passwords;
use crate::pubsub::PubSub;
use crate::pubsub::duties::{Duty, Step};
use crate::scripts::time_limits::TimeLimits;
use crate::session::clients::ClientDirectory;
use crate::session::context::{NodeTotals, SessionCounters};
use crate::session::{
    BufferPool, CoreReads, PortKind, Received, ServerFacts, Session, SessionContext,
};

use crate::waiting::Waiting;

pub(crate) use fake_engine::{FakeEngine, Shuffle};

pub(crate) const WALL_MS: u64 = 1_700_000_000_000;

/// A session with everything around it.
pub(crate) struct Rig {
    pub session: Session,
    pub engine: FakeEngine,
    pub cluster: ClusterMap,
    pub facts: ServerFacts,
    pub clients: ClientDirectory,
    pub buffers: BufferPool,
    pub counters: SessionCounters,
    pub scripts: Rounds,
    pub pubsub: PubSub,
    pub waiting: Waiting,
    pub requests: RequestBatch,
    /// What the engine was asked so far.
    pub sent: Vec<Request>,
    pub now: Now,
    /// Input that was not consumed.
    pub pending: Vec<u8>,
    shuffle: Shuffle,
}

pub(crate) fn facts() -> ServerFacts {
    ServerFacts {
        run_id: "0".repeat(40),
        process_id: 1,
        started: Now::default(),
        cores: 2,
        port: 7400,
        memory_bytes: 1 << 30,
        eviction: shards::ids::Eviction::Lru,
        connections_max: 10_000,
        value_bytes_max: 1 << 20,
        request_deadline: Nanos(5_000_000_000),
        shed_after: Nanos(0),
        shed_mixed_after: Nanos(0),
        durability: Durability::Memory,
        totals: NodeTotals::default(),
        recent_limits: Arc::default(),
        scripts: Arc::default(),
        passwords: Passwords::default(),
    }
}

impl Rig {
    /// A connection to a cluster whose shards all have their preferred leaders.
    pub fn new(port: PortKind) -> Self {
        Rig::sharing(port, Rc::default())
    }

    /// The same on a core with other connections.
    pub fn sharing(port: PortKind, core_reads: Rc<CoreReads>) -> Self {
        let mut cluster = ClusterMap::new(layout(32));
        preferred_leaders(&mut cluster);
        let now = Now { monotonic: Nanos(5_000_000_000), wall: Millis(WALL_MS) };
        let mut clients = ClientDirectory::new(CoreIndex(0), 2);
        let peer = SocketAddr::from(([127, 0, 0, 9], 50_000));
        let local = SocketAddr::from(([127, 0, 0, 1], 7_400));
        let mut scripts = Rounds::default();
        scripts.lua.time_limits = TimeLimits::AMPLE;
        Rig {
            session: Session::new(7, port, peer, local, now, &mut clients, core_reads),
            engine: FakeEngine::default(),
            cluster,
            facts: facts(),
            clients,
            buffers: BufferPool::default(),
            counters: SessionCounters::default(),
            scripts,
            pubsub: PubSub::default(),
            waiting: Waiting::default(),
            requests: RequestBatch::default(),
            sent: Vec::new(),
            now,
            pending: Vec::new(),
            shuffle: Shuffle::new(1),
        }
    }

    /// One whose commands run on a real store.
    pub fn with_store() -> Self {
        Rig::with_store_at(PortKind::AnyCore)
    }

    /// The same on either port.
    pub fn with_store_at(port: PortKind) -> Self {
        let mut rig = Rig::new(port);
        rig.engine.store = Some(fake_engine::store());
        rig
    }

    pub fn with_seed(port: PortKind, seed: u64) -> Self {
        Rig { shuffle: Shuffle::new(seed), ..Rig::new(port) }
    }

    /// Gives the session more input, without letting the engine run.
    pub fn feed(&mut self, input: &[u8]) -> Received {
        self.pending.extend_from_slice(input);
        self.session.pass_time(self.now.monotonic);
        let pending = std::mem::take(&mut self.pending);
        let received = self.with_context(|session, context| session.receive(&pending, context));
        self.pending = pending;
        assert!(received.consumed <= self.pending.len());
        self.pending.drain(..received.consumed);
        received
    }

    fn with_context<T>(
        &mut self,
        work: impl FnOnce(&mut Session, &mut SessionContext<'_>) -> T,
    ) -> T {
        let mut context = SessionContext {
            now: self.now,
            requests: &mut self.requests,
            cluster: &self.cluster,
            facts: &self.facts,
            clients: &mut self.clients,
            buffers: &mut self.buffers,
            counters: &mut self.counters,
            scripts: &mut self.scripts,
            pubsub: &mut self.pubsub,
            waiting: &mut self.waiting,
        };
        work(&mut self.session, &mut context)
    }

    /// Lets scripts take their next step, without letting the engine run.
    pub fn advance_scripts(&mut self) {
        self.with_context(|session, context| {
            for finished in Rounds::advance(context, std::time::Instant::now()) {
                session.finish_script(finished.origin.1, &finished.reply, context.buffers);
            }
            session.release_scripts(context.now.monotonic, context.scripts, context.buffers);
        });
    }

    /// Lets the engine answer what it was asked, in shuffled order.
    pub fn answer(&mut self) {
        self.answer_calls();
        self.advance_scripts();
        let mut replies: Vec<(Reply, Option<Vec<u8>>)> =
            self.engine.run(&self.requests, self.now.wall);
        self.sent.extend(self.requests.requests());
        self.requests.clear();
        self.shuffle.shuffle(&mut replies);
        for (reply, value) in replies {
            self.reply(reply, value.as_deref());
        }
    }

    /// Does what all cores are asked to do, where this one is alone and has no other client.
    pub fn answer_calls(&mut self) {
        let layout = self.cluster.layout();
        let here = Address { node: layout.node, core: layout.core };
        while !self.pubsub.asked.is_empty() {
            let (asked, bytes) = self.pubsub.asked.take_round();
            let calls = asked.iter().map(|(_, call)| call.clone()).collect();
            let number = self.pubsub.exchange.begin(self.now.monotonic, bytes, asked);
            let mut duty = Duty::new(here, Round { number, calls });
            loop {
                match duty.go_on(here, &self.pubsub.listeners) {
                    Step::Message => {
                        let (_, bundle) = duty.current().expect("a message");
                        self.session.push(bundle, &mut self.buffers);
                    }
                    Step::Tried | Step::Answered => {}
                    Step::Done => break,
                }
            }
            self.pubsub.exchange.answered_here(number, duty.finish().answers);
        }
        for outcome in self.pubsub.exchange.take_outcomes() {
            self.reply(Reply::bare(outcome.token, Status::Ok), Some(&outcome.reply));
        }
    }

    /// Gives the session a reply of the engine.
    pub fn reply(&mut self, reply: Reply, value: Option<&[u8]>) {
        let mut replies = Replies::default();
        replies.push(reply, value);
        let reply = replies.headers[0];
        if reply.token.connection == ROUNDS {
            return self.scripts.take(&reply, value);
        }
        self.session.reply(
            &reply,
            &mut replies,
            &mut self.buffers,
            (&mut self.requests, &mut self.pubsub),
        );
        self.session.release_scripts(self.now.monotonic, &mut self.scripts, &mut self.buffers);
    }

    /// Takes the output.
    pub fn output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        while !self.session.output().is_empty() {
            output.extend_from_slice(self.session.output());
            self.session.consume_output(self.session.output().len(), &mut self.buffers);
            self.session.go_on_reading(&mut self.requests);
        }
        output
    }

    /// Feeds `input`, and lets session and engine work until nothing moves any more.
    pub fn exchange(&mut self, input: &[u8]) -> Vec<u8> {
        self.feed(input);
        let mut output = Vec::new();
        let mut waits = 0;
        loop {
            self.answer();
            output.extend(self.output());
            // The rest of a long value is asked for without any input.
            let is_calling = !self.pubsub.asked.is_empty();
            if is_calling || !self.requests.is_empty() || self.scripts.is_due() {
                continue;
            }
            let left = self.pending.len();
            // So it does where it waits in vain, but not without end.
            if let Some(span) = self.session.patience(self.now.monotonic).filter(|_| waits < 4) {
                waits += 1;
                self.now.monotonic.0 += span.as_nanos() as u64;
                self.session.pass_time(self.now.monotonic);
            }
            if left == 0 || !self.session.wants_input() {
                break;
            }
            // Time passes where the session waits for it.
            if let Some(pause) = self.session.pause(self.now.monotonic) {
                self.now.monotonic.0 += pause.as_nanos() as u64;
            }
            self.feed(b"");
            let is_paused = self.session.pause(self.now.monotonic).is_some();
            let is_asking = !self.requests.is_empty() || !self.pubsub.asked.is_empty();
            let waits_on = waits < 4 && self.session.patience(self.now.monotonic).is_some();
            if self.pending.len() == left && !is_asking && !is_paused && !waits_on {
                break;
            }
        }
        self.answer();
        output.extend(self.output());
        output
    }

    /// Sends a command, given as words, and returns the reply as text.
    pub fn command(&mut self, words: &str) -> String {
        let arguments: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        self.request(&arguments)
    }

    /// Sends a command and returns the reply as text.
    pub fn request(&mut self, arguments: &[&[u8]]) -> String {
        let mut input = Vec::new();
        proto::resp::encode::request(&mut input, arguments);
        String::from_utf8_lossy(&self.exchange(&input)).into_owned()
    }

    /// Like `request`, with replies of this status from the engine from now on.
    pub fn fail_with(&mut self, status: Option<Status>) {
        self.engine.failure = status;
    }
}
