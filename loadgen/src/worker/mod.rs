//! One thread of a run: an event loop over its share of the connections.
//!
//! A turn issues what is due, sends each connection's requests in one write, waits, and reads
//! what has come ([`exchange`]). In a closed loop the replies of a connection are answered at once
//! by as many new requests. Clocks are read once per turn and once per read, never per request.
//!
//! What must not be added to the path of a request: allocation, locks, atomics, clock or system
//! calls of its own, anything that grows with the number of connections or keys.
//!
//! Invariants: every operation that was started is settled exactly once, whatever becomes of its
//! connection; the loop ends by itself, at the latest one timeout after its last start.

mod cluster;
mod exchange;
mod issue;
mod replay;
mod reserve;
mod resolver;
mod routes;
mod sink;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant, SystemTime};

use client::ClusterMap;
use sockets::encryption::Encryption;

use crate::arrivals::Schedules;
use crate::connection::{Broken, Connection, Flight, State};
use crate::cpu::CpuTime;
use crate::options::{Mode, Options, Pacing};
use crate::random::Random;
use crate::readiness::Readiness;
use crate::record::{Failure, Interval, Phase, Recorder};
use crate::replay::Replay;
use crate::run::Error;
use crate::shape::Profile;
use crate::shards::{Division, Shards};
use crate::wire::Wire;
use crate::workload::Workload;
use exchange::Exchange;
use routes::{Endpoint, Routes};
use sink::{Check, Failures, Redirects, Sink};

/// How often the loop looks after timeouts, reconnections and the end.
const CHECK_INTERVAL_NS: u64 = 10_000_000;
/// The first wait before connecting again, or before writing keys again that were refused; it
/// doubles with each failure, up to the next.
const BACKOFF_NS_MIN: u64 = 20_000_000;
/// The longest such wait for a server that refuses keys,
const REST_NS_MAX: u64 = 1_000_000_000;
/// and for one that is out of reach. It is part of the latency of what is due meanwhile.
const RECONNECT_NS_MAX: u64 = 100_000_000;
/// With many connections it is longer, or the thread would do nothing but fail to connect.
const RECONNECT_NS_PER_CONNECTION: u64 = 200_000;
/// How long one attempt to connect may take.
const CONNECT_NS_MAX: u64 = 2_000_000_000;
/// Requests in flight per connection while keys are loaded, at least.
const PREFILL_PIPELINE_MIN: usize = 64;
/// Where their number ends the requests, one is missed if it was due so long before the last.
const OVERTAKEN_NS: u64 = 100_000_000;
/// Timeouts without a single success after which loading the keys, or a run without a set
/// duration, gives up.
const STALLED_TIMEOUTS: u32 = 3;

/// A thread's share of the work.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    /// Which thread it is.
    pub index: u32,
    /// How many threads there are.
    pub threads: u32,
    /// Its connections, numbered over all threads.
    pub connections: std::ops::Range<u32>,
    /// The keys it loads before the run.
    pub prefill: std::ops::Range<u64>,
    /// How many requests it measures.
    pub requests: Option<u64>,
}

/// When things happen, in nanoseconds from the start of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// Requests start.
    pub start_ns: u64,
    /// Requests are measured.
    pub measure_ns: u64,
    /// No more requests start. `u64::MAX` if only their number ends the run.
    pub end_ns: u64,
}

/// What a worker tells the collector.
#[derive(Debug)]
pub(crate) enum Message {
    /// It is connected, and its keys are loaded.
    Ready,
    /// An interval is over.
    Interval(u32, Box<Interval>),
    /// It is done.
    Finished(Summary, Option<Shards>),
    /// It cannot go on.
    Failed(Error),
}

/// What a worker knows at its end beyond its intervals.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    /// Which thread.
    pub index: u32,
    /// CPU time of the measured part.
    pub cpu: CpuTime,
    /// Length of the measured part.
    pub measured_ns: u64,
    /// Connections that are open at the end.
    pub connections: u32,
    /// Whether it gave up because no more replies came.
    pub gave_up: bool,
    /// When it ended; if it gave up, when it had its last reply; and if it had no more to ask,
    /// when the last operation was due or answered.
    pub end_ns: u64,
}

/// The clock of a run: nanoseconds from a common start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(pub Instant);

impl Clock {
    #[inline]
    pub fn now_ns(self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }

    /// What the clock of the machine showed at zero.
    pub fn zero(self) -> SystemTime {
        SystemTime::now() - self.0.elapsed()
    }
}

/// What is asked for.
#[derive(Clone, Debug)]
enum Operations {
    /// Each key once.
    Prefill { next: u64, end: u64 },
    /// By the workload, until the time or the number is used up.
    Drawn { left: Option<u64> },
    /// By a trace, until the time or the trace is used up.
    Replayed(Replay),
}

/// The pause after refusals while keys are loaded.
#[derive(Clone, Copy, Debug, Default)]
struct Rest {
    /// Until when, if there is one.
    end_ns: Option<u64>,
    /// Pauses without a success in between.
    attempts: u32,
    /// Successes before the latest pause.
    done: u64,
}

/// A thread's state.
pub(crate) struct Worker<W> {
    options: Arc<Options>,
    share: Share,
    clock: Clock,
    readiness: Readiness,
    exchange: Exchange,
    connections: Vec<Connection<W>>,
    endpoints: Vec<Endpoint>,
    routes: Option<Routes>,
    /// How many connections a server of a cluster gets.
    pool_size: usize,
    dirty: Vec<usize>,
    random: Random,
    jitter: Random,
    sink: Sink,
    operations: Operations,
    /// Requests of a trace that wait for room on their connections, all together.
    waiting: usize,
    /// Until when so many waited that no more were taken: what was due before is not late.
    full_until_ns: u64,
    schedules: Option<Schedules>,
    profile: Option<Arc<Profile>>,
    /// Which shards are told apart, if any.
    division: Option<Division>,
    pipeline: usize,
    times: Times,
    phase: Phase,
    next_rotation_ns: u64,
    next_check_ns: u64,
    progress_ns: u64,
    done_at_progress: u64,
    rest: Rest,
    cpu_at_measure: CpuTime,
    summary: Summary,
    aborted: Arc<AtomicBool>,
    lines: Lines,
}

/// A worker's lines to the collector.
pub(crate) struct Lines {
    /// What it tells.
    pub messages: Sender<Message>,
    /// Empty intervals to record into. Memory that is touched for the first time while requests
    /// run would show in their latencies.
    pub intervals: Receiver<Box<Interval>>,
}

impl<W: Wire> Worker<W> {
    /// Sets up a thread. With a map the run is in cluster mode.
    pub fn new(
        options: Arc<Options>,
        share: Share,
        clock: Clock,
        map: Option<&ClusterMap>,
        aborted: Arc<AtomicBool>,
        lines: Lines,
    ) -> Result<Worker<W>, Error> {
        let readiness = Readiness::new().map_err(Error::System)?;
        let mut endpoints = Vec::new();
        let routes = map.map(|map| Routes::new(map, options.read_from, &mut endpoints));
        if routes.is_none() {
            for address in &options.addresses {
                let endpoint = Endpoint::new(address.clone())
                    .map_err(|source| Error::Connect { address: address.clone(), source })?;
                endpoints.push(endpoint);
            }
        }
        if endpoints.is_empty() {
            return Err(Error::Protocol("the cluster map names no leader".into()));
        }
        let cluster = options.mode == Mode::RespCluster;
        let sink = Sink {
            record: Recorder::new(empty_interval(&lines), late_from_ns(&options)),
            workload: Workload::new(&options).of_thread(share.index, share.threads),
            check: if options.verify { Check::Bytes } else { Check::Length },
            redirects: if cluster { Redirects::Follow } else { Redirects::Refuse },
            failures: Failures::Count,
            outstanding: 0,
            done: 0,
            active_ns: 0,
            redirected: Vec::new(),
            is_leaderless: false,
            read_to_write: Vec::new(),
            repeated: Vec::new(),
            map_reply: None,
            shards: None,
            latest_refusal: None,
            rests: false,
            tells_own_part: options.own_part,
        };
        let division = map.filter(|_| options.track_shards).map(Division::of);
        let seed = options.seed.wrapping_add(options.earlier_requests);
        let mut worker = Worker {
            division,
            random: Random::stream(seed, 2 * u64::from(share.index)),
            jitter: Random::stream(seed, 2 * u64::from(share.index) + 1),
            pipeline: options.pipeline() as usize,
            summary: Summary { index: share.index, ..Summary::default() },
            options,
            share,
            clock,
            readiness,
            exchange: Exchange::new(),
            connections: Vec::new(),
            endpoints,
            routes,
            pool_size: 1,
            dirty: Vec::new(),
            sink,
            operations: Operations::Drawn { left: None },
            waiting: 0,
            full_until_ns: 0,
            schedules: None,
            profile: None,
            times: Times { start_ns: 0, measure_ns: 0, end_ns: 0 },
            phase: Phase::Warmup,
            next_rotation_ns: u64::MAX,
            next_check_ns: 0,
            progress_ns: 0,
            done_at_progress: 0,
            rest: Rest::default(),
            cpu_at_measure: CpuTime::default(),
            aborted,
            lines,
        };
        worker.add_connections();
        if let Some(routes) = &mut worker.routes {
            // They are asked for the map when no leader answers.
            for address in &worker.options.addresses {
                routes.find_or_add(address, &mut worker.endpoints);
            }
            worker.divide_connections();
        }
        Ok(worker)
    }

    fn add_connections(&mut self) {
        let leaders: Vec<usize> = (0..self.endpoints.len())
            .filter(|index| self.routes.is_none() || self.endpoints[*index].leads)
            .collect();
        if leaders.is_empty() {
            return;
        }
        for number in self.share.connections.clone() {
            self.add_connection(leaders[number as usize % leaders.len()]);
        }
        // In cluster mode every leader needs one, however few were asked for.
        if self.routes.is_some() {
            for leader in leaders {
                if self.endpoints[leader].connections.is_empty() {
                    self.add_connection(leader);
                }
            }
        }
    }

    fn add_connection(&mut self, endpoint: usize) {
        self.endpoints[endpoint].connections.push(self.connections.len());
        let wire = W::new(&self.options, &self.endpoints[endpoint].address);
        self.connections.push(Connection::new(endpoint, wire, self.options.own_part));
    }

    /// Connects. Without a cluster every connection must succeed, so that a typing error in an
    /// address is not taken for a slow server; in a cluster one server must answer.
    pub fn connect(&mut self) -> Result<(), Error> {
        let mut give_up_ns = self.clock.now_ns() + CONNECT_NS_MAX;
        let first_failure = |worker: &Worker<W>, index: usize, source: std::io::Error| {
            let address = worker.endpoints[worker.connections[index].endpoint].address.clone();
            Error::Connect { address, source }
        };
        let mut latest = None;
        for index in 0..self.connections.len() {
            if let Err(source) = self.open(index, give_up_ns) {
                let failure = first_failure(self, index, source);
                if self.routes.is_none() {
                    return Err(failure);
                }
                latest = Some(failure);
            }
        }
        loop {
            let mut waiting = false;
            for index in 0..self.connections.len() {
                if !matches!(self.connections[index].state, State::Connecting { .. }) {
                    continue;
                }
                let now_ns = self.clock.now_ns();
                let outcome = match self.finish_opening(index, now_ns) {
                    Ok(false) if now_ns < give_up_ns => {
                        waiting = true;
                        continue;
                    }
                    Ok(false) => Err(std::io::ErrorKind::TimedOut.into()),
                    Ok(true) => {
                        // Many handshakes take a while, one after the other.
                        give_up_ns = now_ns + CONNECT_NS_MAX;
                        self.mark_dirty(index);
                        Ok(())
                    }
                    Err(error) => Err(error),
                };
                if let Err(source) = outcome {
                    let failure = first_failure(self, index, source);
                    if self.routes.is_none() {
                        return Err(failure);
                    }
                    latest = Some(failure);
                    self.close(index, 0);
                }
            }
            if !waiting {
                break;
            }
            // Which of them have changed does not matter: all are looked at.
            let changed = self.readiness.wait(Duration::from_millis(10));
            changed.map(drop).map_err(Error::System)?;
        }
        let open = self.connections.iter().any(|connection| connection.state == State::Open);
        match latest {
            Some(failure) if !open => Err(failure),
            _ => self.greet(),
        }
    }

    /// Lets the connections say what they say first, and waits for the answers: neither belongs
    /// to the load.
    fn greet(&mut self) -> Result<(), Error> {
        let give_up_ns = self.clock.now_ns() + CONNECT_NS_MAX;
        self.flush_dirty(self.clock.now_ns());
        while self.connections.iter().any(|connection| connection.in_flight() > 0)
            && self.clock.now_ns() < give_up_ns
        {
            self.exchange(Duration::from_millis(10))?;
        }
        Ok(())
    }

    /// Writes this thread's share of the keys once.
    pub fn prefill(&mut self) -> Result<(), Error> {
        let std::ops::Range { start, end } = self.share.prefill.clone();
        self.operations = Operations::Prefill { next: start, end };
        self.sink.failures = Failures::Repeat;
        self.pipeline = self.pipeline.max(PREFILL_PIPELINE_MIN);
        self.times = Times { start_ns: 0, measure_ns: u64::MAX, end_ns: u64::MAX };
        self.drive()?;
        if self.is_stopped() {
            return Err(Error::Interrupted);
        }
        if self.sink.outstanding > 0 || self.has_operations(0) {
            let reason = self.sink.latest_refusal.take();
            return Err(Error::Prefill(reason.unwrap_or_else(|| "no replies".into())));
        }
        self.sink.failures = Failures::Count;
        self.pipeline = self.options.pipeline() as usize;
        Ok(())
    }

    /// Runs the measured load and hands its intervals to the collector.
    pub fn run(mut self, times: Times) -> Result<(), Error> {
        self.operations = Operations::Drawn { left: self.share.requests };
        self.times = times;
        if let Pacing::Open { shape, .. } = &self.options.pacing {
            self.profile = Some(Arc::new(Profile::new(shape, times.start_ns, times.measure_ns)));
        }
        let options = Arc::clone(&self.options);
        match (&options.trace, &options.pacing, &self.profile) {
            (Some(trace), ..) => self.operations = Operations::Replayed(self.replay(trace)),
            (None, Pacing::Open { arrivals, .. }, Some(profile)) => {
                self.schedules = Some(self.schedules(profile, *arrivals));
            }
            (None, ..) => {}
        }
        let warm = times.measure_ns > times.start_ns;
        self.phase = if warm { Phase::Warmup } else { Phase::Measured };
        let mut first = empty_interval(&self.lines);
        (first.phase, first.start_ns) = (self.phase, times.start_ns);
        self.sink.record = Recorder::new(first, late_from_ns(&self.options));
        self.sink.shards = self
            .division
            .take()
            .map(|division| Shards::new(division, times.start_ns, times.measure_ns));
        self.next_rotation_ns = self.rotation_after(times.start_ns);
        self.cpu_at_measure = CpuTime::of_thread();
        while self.clock.now_ns() < times.start_ns {
            let left = times.start_ns.saturating_sub(self.clock.now_ns());
            std::thread::sleep(Duration::from_nanos(left));
        }
        self.drive()?;
        let now_ns = self.clock.now_ns();
        let goes_on = self.sink.outstanding > 0 || self.has_operations(now_ns);
        self.summary.gave_up = goes_on && self.times.end_ns == u64::MAX;
        self.summary.end_ns = match (self.summary.gave_up, self.has_operations(0)) {
            (true, _) => self.progress_ns,
            // Its number or its trace is used up. The wait for a reply that was lost is no load.
            (false, false) => self.sink.active_ns,
            (false, true) => now_ns,
        };
        self.finish();
        Ok(())
    }

    /// Starts operations until there are no more, and settles them all.
    fn drive(&mut self) -> Result<(), Error> {
        self.progress_ns = self.clock.now_ns();
        self.next_check_ns = self.progress_ns;
        for index in 0..self.connections.len() {
            self.has_room(index, self.progress_ns);
        }
        loop {
            let now_ns = self.clock.now_ns();
            if now_ns >= self.next_check_ns {
                self.check(now_ns);
            }
            self.issue(now_ns);
            let has_made_room = self.flush_dirty(now_ns);
            if self.is_finished(now_ns) {
                return Ok(());
            }
            self.exchange(if has_made_room { Duration::ZERO } else { self.time_to_wait() })?;
        }
    }

    fn is_finished(&self, now_ns: u64) -> bool {
        if self.sink.outstanding == 0 && !self.has_operations(now_ns) {
            return true;
        }
        let timeout_ns = self.options.timeout.as_nanos() as u64;
        let overdue = now_ns >= self.times.end_ns.saturating_add(timeout_ns);
        let endless = self.times.end_ns == u64::MAX;
        let stalled =
            now_ns.saturating_sub(self.progress_ns) > timeout_ns * u64::from(STALLED_TIMEOUTS);
        overdue || (endless && stalled) || self.aborted.load(Ordering::Relaxed)
    }

    fn is_stopped(&self) -> bool {
        self.options.stop.as_ref().is_some_and(|stop| stop.load(Ordering::Relaxed))
    }

    /// How long to sleep if no socket has anything. The clock is read anew: what sending has taken
    /// would be slept as well, and the next request would leave as much too late.
    fn time_to_wait(&self) -> Duration {
        let next_ns = self.next_start().unwrap_or(u64::MAX).min(self.next_check_ns);
        Duration::from_nanos(next_ns.saturating_sub(self.clock.now_ns()))
    }

    fn open(&mut self, index: usize, give_up_at_ns: u64) -> std::io::Result<()> {
        let connection = &mut self.connections[index];
        let Endpoint { address, socket, .. } = &self.endpoints[connection.endpoint];
        let encryption = self.options.access.session(address)?.map(Encryption::new);
        connection.open(*socket, encryption, &self.readiness, index, give_up_at_ns)
    }

    /// Looks whether a connection is made. True as soon as it is.
    fn finish_opening(&mut self, index: usize, now_ns: u64) -> std::io::Result<bool> {
        let connection = &mut self.connections[index];
        let outcome = connection.finish_opening(now_ns);
        let is_open = connection.state == State::Open;
        self.endpoints[connection.endpoint].open_connections += usize::from(is_open);
        outcome
    }

    /// Closes a connection, and returns its requests that have no answer.
    fn close(&mut self, index: usize, retry_at_ns: u64) -> VecDeque<Flight> {
        let connection = &mut self.connections[index];
        let was_open = connection.state == State::Open;
        self.endpoints[connection.endpoint].open_connections -= usize::from(was_open);
        for flight in connection.take_not_done() {
            self.sink.failed(flight, Failure::Lost(client::Class::NotDone));
        }
        connection.close(retry_at_ns)
    }

    fn not_opened(&mut self, index: usize, now_ns: u64) {
        self.sink.record.counts().connects_failed += 1;
        self.connections[index].failing_since_ns.get_or_insert(now_ns);
        let retry_at_ns = now_ns + self.reconnect_ns(index);
        self.close(index, retry_at_ns);
        self.want_map();
    }

    fn reconnect_ns(&mut self, index: usize) -> u64 {
        let most_ns = reconnect_ns_max(self.connections.len());
        backoff_ns(self.connections[index].attempts, most_ns, &mut self.jitter)
    }

    /// A connection ended. What was in flight on it is settled by its class.
    fn lost(&mut self, index: usize, broken: &Broken, now_ns: u64) {
        self.sink.record.counts().connections_lost += 1;
        self.delist(index);
        let retry_at_ns = now_ns + self.reconnect_ns(index);
        let mut flights = self.close(index, retry_at_ns);
        // From now on they wait for another connection to be made.
        self.connections[index].waiting_since_ns = now_ns;
        if matches!(broken, Broken::Malformed)
            && let Some(flight) = flights.pop_front()
        {
            self.sink.failed(flight, Failure::Malformed);
        }
        flights.into_iter().for_each(|flight| self.sink.lost(flight));
        // Their writes were never sent.
        while let Some(flight) = self.sink.read_to_write.pop() {
            self.sink.failed(flight, Failure::Lost(client::Class::NotDone));
        }
        self.want_map();
    }

    /// What is not worth a look every turn.
    fn check(&mut self, now_ns: u64) {
        if let Some(shards) = &mut self.sink.shards {
            shards.look_around(self.next_check_ns, now_ns);
        }
        if self.is_stopped() && self.times.end_ns > now_ns {
            self.times.end_ns = now_ns;
            if self.next_rotation_ns != u64::MAX {
                self.next_rotation_ns = self.next_rotation_ns.min(now_ns);
            }
        }
        while now_ns >= self.next_rotation_ns {
            self.rotate();
        }
        self.next_check_ns = self.next_rotation_ns.min(now_ns + CHECK_INTERVAL_NS);
        if self.sink.done > self.done_at_progress || self.waits_for_its_time(now_ns) {
            (self.done_at_progress, self.progress_ns) = (self.sink.done, now_ns);
        }
        self.check_rest(now_ns);
        self.check_connections(now_ns);
        self.check_routes(now_ns);
        self.check_waiting(now_ns);
    }

    /// Begins and ends the pauses after refusals while keys are loaded.
    fn check_rest(&mut self, now_ns: u64) {
        if !self.sink.rests {
            return;
        }
        let Some(end_ns) = self.rest.end_ns else {
            let attempts = if self.sink.done > self.rest.done { 0 } else { self.rest.attempts + 1 };
            let end_ns = Some(now_ns + backoff_ns(attempts, REST_NS_MAX, &mut self.jitter));
            self.rest = Rest { end_ns, attempts, done: self.sink.done };
            return;
        };
        if now_ns >= end_ns {
            (self.sink.rests, self.rest.end_ns) = (false, None);
            for index in 0..self.connections.len() {
                self.has_room(index, now_ns);
            }
        }
    }

    fn check_connections(&mut self, now_ns: u64) {
        let timeout_ns = self.options.timeout.as_nanos() as u64;
        for index in 0..self.connections.len() {
            let connection = &self.connections[index];
            let silent_ns = || now_ns.saturating_sub(connection.owes_since_ns());
            match connection.state {
                State::Open if connection.in_flight() > 0 && silent_ns() > timeout_ns => {
                    self.sink.record.counts().timeouts += 1;
                    self.lost(index, &Broken::Lost, now_ns);
                }
                State::Connecting { give_up_at_ns } if now_ns >= give_up_at_ns => {
                    self.not_opened(index, now_ns);
                }
                State::Closed { retry_at_ns } if now_ns >= retry_at_ns => {
                    let opens = self.is_needed(index);
                    if !opens {
                        // Its server may be back when it is wanted again.
                        self.connections[index].failing_since_ns = None;
                    }
                    if opens && self.open(index, now_ns + CONNECT_NS_MAX).is_err() {
                        self.not_opened(index, now_ns);
                    }
                }
                _ => {}
            }
        }
    }

    /// When the interval that starts at `now_ns` ends: after its length, and where phases or
    /// stages of the load meet.
    fn rotation_after(&self, now_ns: u64) -> u64 {
        let full = now_ns + self.options.interval.as_nanos() as u64;
        let change = self.profile.as_ref().and_then(|profile| profile.change_after(now_ns));
        [Some(self.times.measure_ns), Some(self.times.end_ns), change]
            .into_iter()
            .flatten()
            .filter(|edge_ns| *edge_ns > now_ns)
            .fold(full, u64::min)
    }

    fn rotate(&mut self) {
        let at_ns = self.next_rotation_ns;
        let Times { measure_ns, end_ns, .. } = self.times;
        let before = self.phase;
        // Only the clock leads into the drain. A run that its number of requests ends is
        // measured until the last reply.
        self.phase = match at_ns {
            at if at >= end_ns => Phase::Drain,
            at if at >= measure_ns => Phase::Measured,
            _ => Phase::Warmup,
        };
        if before == Phase::Measured && self.phase == Phase::Drain {
            self.summary.cpu = CpuTime::of_thread().since(self.cpu_at_measure);
        }
        if before == Phase::Warmup && self.phase == Phase::Measured {
            self.cpu_at_measure = CpuTime::of_thread();
        }
        let belongs_from_ns = if self.phase == Phase::Warmup { 0 } else { measure_ns };
        let next = empty_interval(&self.lines);
        let interval = self.sink.record.rotate(next, self.phase, at_ns, belongs_from_ns);
        self.hand_over(interval);
        self.next_rotation_ns = self.rotation_after(at_ns);
    }

    fn hand_over(&mut self, interval: Box<Interval>) {
        if let Some(shards) = &mut self.sink.shards {
            shards.end_row();
        }
        if interval.phase == Phase::Measured {
            self.summary.measured_ns += interval.end_ns - interval.start_ns;
        }
        // Without a collector nobody wants the interval; the run ends by its flag.
        let _ = self.lines.messages.send(Message::Interval(self.share.index, interval));
    }

    /// Settles what nobody will answer any more, and says goodbye.
    fn finish(mut self) {
        let now_ns = self.clock.now_ns();
        while now_ns >= self.next_rotation_ns {
            self.rotate();
        }
        if self.phase == Phase::Measured {
            self.summary.cpu = CpuTime::of_thread().since(self.cpu_at_measure);
        }
        let open = self.connections.iter().filter(|c| c.state == State::Open).count();
        self.summary.connections = open as u32;
        // An open loop that has used up its number or its trace has ended before its time.
        let at_ns = if self.is_replaying() { self.times.end_ns } else { 0 };
        let is_used_up =
            !matches!(self.options.pacing, Pacing::Closed) && !self.has_operations(at_ns);
        self.settle_rest();
        let next = empty_interval(&self.lines);
        let last = self.sink.record.rotate(next, Phase::Drain, now_ns, self.times.measure_ns);
        self.hand_over(last);
        let mut shards = self.sink.shards.take();
        if let Some(shards) = &mut shards {
            let asked_ns = if is_used_up { shards.last_due_ns() } else { now_ns };
            shards.end(asked_ns.min(self.times.end_ns), now_ns);
        }
        let _ = self.lines.messages.send(Message::Finished(self.summary, shards));
    }

    fn settle_rest(&mut self) {
        for index in 0..self.connections.len() {
            for flight in self.close(index, u64::MAX) {
                self.sink.lost(flight);
            }
        }
        self.settle_parked();
        let end_ns = self.times.end_ns.min(self.clock.now_ns());
        if let Operations::Replayed(replay) = &mut self.operations {
            replay.abandon_before(self.times.measure_ns.min(end_ns));
            self.sink.record.counts().unsent += replay.abandon_before(end_ns);
            return;
        }
        let Some(schedules) = &mut self.schedules else { return };
        // What was due in the warm-up and never sent is not part of the measurement.
        schedules.abandon_before(self.times.measure_ns.min(end_ns));
        self.sink.record.counts().unsent += match self.operations {
            // Other connections have made up the number for those that were held.
            Operations::Drawn { left: Some(0) } => {
                schedules.abandon_before(schedules.latest_taken_ns().saturating_sub(OVERTAKEN_NS))
            }
            Operations::Drawn { left: Some(left) } => schedules.abandon_before(end_ns).min(left),
            _ => schedules.abandon_before(end_ns),
        };
    }
}

/// The longest wait before connecting again, for a thread with so many connections.
fn reconnect_ns_max(connections: usize) -> u64 {
    RECONNECT_NS_MAX.max(connections as u64 * RECONNECT_NS_PER_CONNECTION)
}

fn backoff_ns(attempts: u32, most_ns: u64, jitter: &mut Random) -> u64 {
    let doublings = attempts.min(10);
    let backoff_ns = (BACKOFF_NS_MIN << doublings).min(most_ns);
    backoff_ns / 2 + jitter.below(backoff_ns / 2)
}

/// An interval the collector has sent back, or should it be slow, a new one.
fn empty_interval(lines: &Lines) -> Box<Interval> {
    let fresh = |_| Box::new(Interval::new(Phase::Warmup, 0));
    lines.intervals.try_recv().unwrap_or_else(fresh)
}

fn late_from_ns(options: &Options) -> u64 {
    options.late_after.as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_tried_again_within_100_ms_and_later_only_beyond_500_connections() {
        let mut jitter = Random::stream(1, 0);
        for (connections, attempts, most_ms) in [
            (1, 0, 20),
            (1, 1, 40),
            (1, 3, 100),
            (1, u32::MAX, 100),
            (500, u32::MAX, 100),
            (550, u32::MAX, 110),
            (10_000, 0, 20),
            (10_000, u32::MAX, 2_000),
        ] {
            let (bound_ns, most_ns) = (reconnect_ns_max(connections), most_ms * 1_000_000);
            for _ in 0..1_000 {
                let wait_ns = backoff_ns(attempts, bound_ns, &mut jitter);
                let is_within = (most_ns / 2..most_ns).contains(&wait_ns);
                assert!(is_within, "{wait_ns} ns, {connections} connections, {attempts} attempts");
            }
        }
    }
}
