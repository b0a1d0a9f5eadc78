//! The client a program uses: blocking calls over non-blocking sockets, with a deadline on each.
//!
//! A call takes a batch of commands and spreads it over the servers that own the keys, so a
//! pipeline to six cores waits for the slowest of them and not for their sum. There is no
//! background thread: connections are driven while a call runs, and what a server did to an idle
//! connection is noticed at the start of the next call, before anything is sent on it.
//!
//! Tried again, until the deadline: reads, whatever happened to them, and other commands whose
//! outcome is known to be *not done* (the server said so, or never saw them). A write that was
//! sent and not answered ends as *unknown*; only its caller knows whether twice is harmless.
//! A connection that owes only reads is taken for lost when no byte has come for a third of the
//! deadline, half a second at least, and another server is known. A read that has lost one
//! connection waits on the next until the deadline. Reads that any replica may answer keep away
//! from one that has failed, for ten seconds.
//!
//! A fetch of the map blocks, so only a call that has met a failure or a redirect waits for one,
//! a call that would have to connect, or the first behind a failed connection. It ends with the
//! first server that is silent: the connections that stand may be all that the call needs.
//!
//! Commands of one batch for the same slot run in their order unless one is tried again, and those
//! for the same key [in any case](order). For that they share a connection: a slot that the batch
//! writes is read from its leader.

mod order;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use proto::slot::slot_of;

use self::order::{Clearance, Order};
use crate::access::Access;
use crate::address::Address;
use crate::channel::{Channel, ChannelError, Ticket};
use crate::cluster_map::ClusterMap;
use crate::command::{Command, Reply, SetOptions, Value};
use crate::error::{Class, Error};
use crate::link::{Link, LinkState};
use crate::map_source::{MapPatience, fetch_first_map};
use crate::picker::{Picker, ReadFrom};
use crate::wire::{ASKING, Answer, Protocol, Redirect, RedirectScope};

/// Redirects that one command follows. Two servers that name each other end here.
const REDIRECTS_MAX: u32 = 5;
/// Shortest time between two fetches of the map.
const MAP_INTERVAL: Duration = Duration::from_millis(100);
/// Fetches in a row that begin at the same server. It is likelier to answer than any other, but
/// one that is cut off from its cluster would give an old map for ever.
const MAP_REPEATS_MAX: u32 = 4;
/// How the refusal of a node begins that may be cut off from its cluster.
const CUT_OFF: &str = "CLUSTERDOWN";
/// Shortest silence after which reads are tried elsewhere, however short the deadline is.
const SILENCE_MIN: Duration = Duration::from_millis(500);
/// How long reads keep away from a replica that has failed. Maps name it for seconds more.
const AVOIDANCE: Duration = Duration::from_secs(10);
/// As good as for ever. `Duration::MAX` would be beyond all instants.
const WAIT_MAX: Duration = Duration::from_secs(u32::MAX as u64);
/// Wait before the first repetition; it doubles with each, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// Longest wait before a repetition.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// How a client finds the server of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routing {
    /// By the cluster map. RESP only.
    #[default]
    Cluster,
    /// It does not: every request goes to the first of the given servers that can be reached,
    /// which serves or forwards it. One that refuses until a deadline is left for the next.
    Direct,
}

/// How a client works.
#[derive(Clone, Debug)]
pub struct Options {
    /// The servers that are known from the start. At least one.
    pub seeds: Vec<Address>,
    /// What lets the client in.
    pub access: Access,
    /// What to speak.
    pub protocol: Protocol,
    /// How to find the server of a key.
    pub routing: Routing,
    /// Who answers reads.
    pub read_from: ReadFrom,
    /// How long one call may take, all repetitions included.
    pub deadline: Duration,
    /// How long one attempt to connect may take.
    pub connect_timeout: Duration,
    /// Requests in flight per connection; the rest of a batch waits. At least one. A command
    /// never waits behind its ASKING, which can make it one more.
    pub in_flight_max: usize,
}

impl Options {
    /// The defaults: routed RESP, reads from leaders, three seconds for a call, which covers the
    /// time a shard may need to elect a leader.
    pub fn new(seeds: Vec<Address>) -> Options {
        Options {
            seeds,
            access: Access::default(),
            protocol: Protocol::Resp,
            routing: Routing::Cluster,
            read_from: ReadFrom::Leader,
            deadline: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(1),
            in_flight_max: 256,
        }
    }
}

/// A client of one cluster or server. It belongs to one thread.
#[derive(Debug)]
pub struct Client {
    options: Options,
    poll: Poll,
    events: Events,
    links: HashMap<Token, Link>,
    link_of: HashMap<Address, Token>,
    next_token: usize,
    map: ClusterMap,
    map_wanted: bool,
    map_fetched_at: Option<Instant>,
    /// Who was last asked for the map.
    map_source: Option<Address>,
    /// How many more fetches begin there; then they begin at the next other host.
    map_repeats: u32,
    map_patience: MapPatience,
    seed_turn: usize,
    picker: Picker,
    /// The servers that have failed within [`AVOIDANCE`] of the latest failure, and when.
    failed_at: HashMap<Address, Instant>,
    /// The system's resolver, except in tests, which cannot teach it names.
    look_up: fn(&Address) -> std::io::Result<Vec<SocketAddr>>,
}

/// A command of a batch on its way.
struct Job<'a> {
    command: &'a Command<'a>,
    outcome: Option<Result<Reply, Error>>,
    /// Why the latest attempt failed; told if the deadline passes before another one.
    latest: Option<Error>,
    redirect: Option<Redirect>,
    redirects: u32,
    attempts: u32,
}

/// A batch on its way.
struct Batch<'a> {
    jobs: Vec<Job<'a>>,
    /// The slots that any of the commands writes.
    written: HashSet<u16>,
    order: Order,
    /// The jobs that need a server.
    ready: VecDeque<usize>,
    /// The jobs that wait for room on a link. A new map does not move them: they would overtake
    /// those in flight.
    waiting: HashMap<Token, VecDeque<usize>>,
    /// The jobs that are tried again, by their time and then in their order.
    later: BinaryHeap<Reverse<(Instant, usize)>>,
    /// Whether a new map may help any of the jobs.
    needs_map: bool,
    unfinished: usize,
    deadline: Instant,
}

/// What an answer means for its job.
enum Verdict {
    Finished(Result<Reply, Error>),
    Redirected(Redirect),
    Again(Error),
}

impl Client {
    /// Makes a client and, for [`Routing::Cluster`], fetches the cluster map.
    ///
    /// # Errors
    /// If the options contradict each other or no server gives a map in time.
    pub fn connect(mut options: Options) -> Result<Client, Error> {
        options.deadline = options.deadline.min(WAIT_MAX);
        options.connect_timeout = options.connect_timeout.min(WAIT_MAX);
        if options.seeds.is_empty() {
            return Err(Error::Invalid("no servers given".into()));
        }
        if options.in_flight_max == 0 {
            return Err(Error::Invalid("at least one request must be allowed in flight".into()));
        }
        let routed = options.routing == Routing::Cluster;
        if routed && options.protocol == Protocol::Binary {
            return Err(Error::Invalid("the binary protocol has no cluster routing".into()));
        }
        let deadline = Instant::now() + options.deadline;
        let mut client = Client {
            poll: Poll::new().map_err(Error::System)?,
            events: Events::with_capacity(256),
            links: HashMap::new(),
            link_of: HashMap::new(),
            next_token: 0,
            map: ClusterMap::default(),
            map_wanted: false,
            map_fetched_at: None,
            map_source: None,
            map_repeats: MAP_REPEATS_MAX,
            map_patience: MapPatience::at_most(options.deadline / 2),
            seed_turn: 0,
            picker: Picker::new(options.read_from),
            failed_at: HashMap::new(),
            look_up: Address::resolve_all,
            options,
        };
        if routed {
            let Options { seeds, access, read_from, .. } = &client.options;
            let mut turn = seeds.len() - 1;
            client.map = fetch_first_map(seeds, &mut turn, access, *read_from, deadline)?;
            client.map_source = seeds.get(turn).cloned();
            client.map_fetched_at = Some(Instant::now());
        }
        Ok(client)
    }

    /// The cluster map as last heard; empty without [`Routing::Cluster`].
    pub fn cluster_map(&self) -> &ClusterMap {
        &self.map
    }

    /// Reads a value.
    ///
    /// # Errors
    /// Always *not done*.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Value>, Error> {
        match self.one(Command::Get { key })? {
            Reply::Value(value) => Ok(value),
            other => Err(mismatch(&other)),
        }
    }

    /// Stores a value, whatever was there before, without a time to live. Returns its version.
    ///
    /// # Errors
    /// See [`Error::class`].
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<u64, Error> {
        match self.set_with(key, value, SetOptions::default())? {
            Some(version) => Ok(version),
            None => Err(mismatch(&Reply::ConditionFailed)),
        }
    }

    /// Stores a value by these options. Returns its version, or none if the condition failed.
    ///
    /// # Errors
    /// See [`Error::class`].
    pub fn set_with(
        &mut self,
        key: &[u8],
        value: &[u8],
        options: SetOptions,
    ) -> Result<Option<u64>, Error> {
        match self.one(Command::Set { key, value, options })? {
            Reply::Stored { version } => Ok(Some(version)),
            Reply::ConditionFailed => Ok(None),
            other => Err(mismatch(&other)),
        }
    }

    /// Stores a value if the entry still has this version. Returns the new version, or none if
    /// it has another one or is gone. Binary protocol only.
    ///
    /// # Errors
    /// See [`Error::class`].
    pub fn compare_and_set(
        &mut self,
        key: &[u8],
        value: &[u8],
        version: u64,
    ) -> Result<Option<u64>, Error> {
        let condition = crate::command::Condition::IfVersion(version);
        self.set_with(key, value, SetOptions { condition, ..SetOptions::default() })
    }

    /// Removes a key. Returns whether it was there.
    ///
    /// # Errors
    /// See [`Error::class`].
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.existed(Command::Delete { key })
    }

    /// Gives an entry a new time to live. Returns whether there was one.
    ///
    /// # Errors
    /// See [`Error::class`].
    pub fn expire(&mut self, key: &[u8], time_to_live: Duration) -> Result<bool, Error> {
        self.existed(Command::Expire { key, time_to_live })
    }

    /// Adds to a counter and returns its new value.
    ///
    /// # Errors
    /// See [`Error::class`]. A counter of the binary protocol that is beyond `i64::MAX` is counted,
    /// and ends as [`Error::Protocol`].
    pub fn increment(&mut self, key: &[u8], delta: i64) -> Result<i64, Error> {
        match self.one(Command::Increment { key, delta })? {
            Reply::Counter(counter) => Ok(counter),
            other => Err(mismatch(&other)),
        }
    }

    fn existed(&mut self, command: Command<'_>) -> Result<bool, Error> {
        match self.one(command)? {
            Reply::Existed(existed) => Ok(existed),
            other => Err(mismatch(&other)),
        }
    }

    fn one(&mut self, command: Command<'_>) -> Result<Reply, Error> {
        let class = Class::of_unanswered(command.is_read());
        self.pipeline(&[command]).pop().unwrap_or(Err(Error::DeadlinePassed { class }))
    }

    /// Runs a batch. The outcomes stand in the order of the commands; each is its own, and one
    /// that failed says nothing about the others.
    ///
    /// The commands for one key take effect in their order. One that is refused is therefore not
    /// tried again if a later write of that key has run, or may have.
    pub fn pipeline(&mut self, commands: &[Command<'_>]) -> Vec<Result<Reply, Error>> {
        let mut batch = Batch::new(commands, Instant::now() + self.options.deadline);
        // What happened to the connections since the last call.
        let _ = self.turn(&mut batch, Duration::ZERO);
        // Idle connections to the other cores of a node that has failed look sound.
        let has_failed = || self.failed_at.values().any(|at| Some(*at) > self.map_fetched_at);
        batch.needs_map = self.map_wanted
            && (has_failed() || !commands.iter().all(|one| self.reaches_leader(one)));
        while batch.unfinished > 0 {
            self.refresh_map(&batch);
            // That may have taken all the time there was, and nothing is sent after it.
            let now = Instant::now();
            if now >= batch.deadline {
                self.give_up(&mut batch, now);
                break;
            }
            batch.wake(now);
            self.dispatch(&mut batch, now);
            if batch.unfinished == 0 {
                break;
            }
            let wait = self.next_event(&batch).saturating_duration_since(Instant::now());
            if let Err(error) = self.turn(&mut batch, wait) {
                self.abandon_links(&mut batch);
                batch.fail_all(&error);
            }
        }
        batch.outcomes()
    }

    /// Whether there is a connection to who leads the slot of a command by the map.
    fn reaches_leader(&self, command: &Command<'_>) -> bool {
        let leader = Picker::leader(&self.map, slot_of(command.key()));
        let link = leader.and_then(|leader| self.links.get(self.link_of.get(leader)?));
        link.is_some_and(|link| link.connect_deadline().is_none())
    }

    /// When the map is fetched for a batch, if at all. Never without [`Routing::Cluster`].
    fn map_due(&self, batch: &Batch<'_>) -> Option<Instant> {
        let fetched_at = self.map_fetched_at.filter(|_| self.map_wanted && batch.needs_map)?;
        Some(fetched_at + MAP_INTERVAL)
    }

    fn refresh_map(&mut self, batch: &Batch<'_>) {
        let now = Instant::now();
        if now >= batch.deadline || self.map_due(batch).is_none_or(|due| now < due) {
            return;
        }
        let mut servers = self.map.servers().to_vec();
        let Options { seeds, access, read_from, .. } = &self.options;
        servers.extend(seeds.iter().filter(|seed| !self.map.servers().contains(seed)).cloned());
        let source = servers.iter().position(|server| Some(server) == self.map_source.as_ref());
        let former = source.unwrap_or(0);
        let has_failed = |host: &str| {
            self.failed_at.iter().any(|(server, at)| *server.host == *host && now < *at + AVOIDANCE)
        };
        let first = match self.map_repeats {
            0 => next_host(&servers, former, has_failed),
            _ => former,
        };
        // A fetch begins after its turn.
        let mut turn = first + servers.len() - 1;
        let fetched =
            self.map_patience.fetch(&servers, &mut turn, access, *read_from, batch.deadline);
        self.map_source = servers.get(turn).cloned();
        self.map_repeats = match fetched {
            Ok(_) if source == Some(turn) => self.map_repeats.saturating_sub(1),
            Ok(_) => MAP_REPEATS_MAX,
            Err(_) => 0,
        };
        if let Ok(map) = fetched {
            self.map = map;
            self.map_wanted = false;
        }
        self.map_fetched_at = Some(Instant::now());
    }

    /// When the loop has something to do even if no socket has.
    fn next_event(&self, batch: &Batch<'_>) -> Instant {
        if !batch.ready.is_empty() {
            return Instant::now();
        }
        let connecting = self.links.values().filter_map(Link::connect_deadline);
        let silent = self.links.values().filter_map(|link| self.silence_deadline(link));
        let later = batch.later.peek().map(|Reverse((at, _))| *at);
        let map = self.map_due(batch);
        connecting.chain(silent).chain(later).chain(map).fold(batch.deadline, Instant::min)
    }

    /// When a link has been silent for too long. The only server there is gets all the time.
    fn silence_deadline(&self, link: &Link) -> Option<Instant> {
        let servers = match self.options.routing {
            // A map names only leaders, of which there may be one.
            Routing::Cluster => self.map.servers().len().max(self.options.seeds.len()),
            Routing::Direct => self.options.seeds.len(),
        };
        let since = link.silent_since().filter(|_| servers > 1)?;
        Some(since + SILENCE_MIN.max(self.options.deadline / 3))
    }

    /// Gives every command that can be sent to its link, and sends.
    fn dispatch(&mut self, batch: &mut Batch<'_>, now: Instant) {
        self.route(batch, now);
        // A lookup may have taken all the time there was.
        if Instant::now() >= batch.deadline {
            return;
        }
        let tokens: Vec<Token> = self.links.keys().copied().collect();
        for token in tokens {
            let Some(link) = self.links.get_mut(&token) else { continue };
            if link.channel.is_idle() {
                link.wait_anew(Instant::now());
            }
            batch.fill(token, &mut link.channel);
            match link.send(now) {
                LinkState::Alive => {}
                // The server may have answered, or said why it takes nothing, before it closed.
                LinkState::Lost => self.drive(token, batch, now),
                state => self.close(token, &state, batch, now),
            }
        }
    }

    /// Lets every job that is ready wait for the link to its server.
    fn route(&mut self, batch: &mut Batch<'_>, now: Instant) {
        // A lookup may block for long, so one that fails does so for all jobs of its server.
        let mut failed: HashMap<Address, std::io::Error> = HashMap::new();
        while let Some(index) = batch.ready.pop_front() {
            let Some(job) = batch.jobs.get(index) else { continue };
            let target = match &job.redirect {
                Some(redirect) => Some(redirect.address.clone()),
                None => self.target(job, &batch.written, now),
            };
            let Some(address) = target else {
                self.map_wanted = true;
                let text = "the cluster map names no server for the slot".into();
                batch.again(
                    index,
                    now,
                    Error::Refused { class: Class::NotDone, text, transient: true },
                );
                continue;
            };
            let link = match failed.get(&address) {
                Some(source) => Err(copy_of(source)),
                None => self.link(&address),
            };
            match link {
                Ok(token) => batch.waiting.entry(token).or_default().push_back(index),
                Err(source) => {
                    failed.entry(address.clone()).or_insert_with(|| copy_of(&source));
                    batch.again(index, now, Error::Connect { address, source });
                }
            }
        }
        failed.keys().for_each(|address| self.server_failed(address));
    }

    fn target(&mut self, job: &Job<'_>, written: &HashSet<u16>, now: Instant) -> Option<Address> {
        match self.options.routing {
            Routing::Cluster => {
                let slot = slot_of(job.command.key());
                if written.contains(&slot) {
                    return Picker::leader(&self.map, slot).cloned();
                }
                // Where all have failed, it is the one that did so longest ago.
                let failure = |server: &Address| {
                    self.failed_at.get(server).copied().filter(|at| now < *at + AVOIDANCE)
                };
                // One that refuses is no better than those.
                let is_refused = matches!(job.latest, Some(Error::Refused { .. }));
                let turns = if is_refused { 1 } else { self.map.holders(slot).len() };
                let mut best = self.picker.pick(&self.map, job.command)?;
                for _ in 1..turns {
                    let Some(failed_at) = failure(best) else { break };
                    let next = self.picker.pick(&self.map, job.command)?;
                    best = if failure(next) < Some(failed_at) { next } else { best };
                }
                Some(best.clone())
            }
            Routing::Direct => self.options.seeds.get(self.seed_turn).cloned(),
        }
    }

    fn new_channel(&self) -> Channel {
        Channel::new(self.options.protocol, self.options.in_flight_max)
            .let_in_by(&self.options.access)
            .reading_from(self.options.read_from)
    }

    fn link(&mut self, address: &Address) -> std::io::Result<Token> {
        if let Some(token) = self.link_of.get(address) {
            return Ok(*token);
        }
        let token = Token(self.next_token);
        let (access, channel) = (&self.options.access, self.new_channel());
        let sockets = (self.look_up)(address)?;
        let deadline = Instant::now() + self.options.connect_timeout;
        let registry = self.poll.registry();
        let link = Link::open(address, sockets, access, channel, registry, token, deadline)?;
        self.next_token += 1;
        self.links.insert(token, link);
        self.link_of.insert(address.clone(), token);
        Ok(token)
    }

    /// Forgets a link that has failed. Its server is not the first to ask for the map then.
    fn remove_link(&mut self, token: Token) -> Option<Link> {
        let link = self.links.remove(&token)?;
        self.link_of.remove(&link.address);
        if self.map_source.as_ref() == Some(&link.address) {
            self.map_repeats = 0;
        }
        // One that was made and owed nothing says nothing against its server, which may not even be
        // in use.
        match link.channel.is_idle() && link.connect_deadline().is_none() {
            true => self.map_wanted = true,
            false => self.server_failed(&link.address),
        }
        Some(link)
    }

    fn server_failed(&mut self, server: &Address) {
        self.map_wanted = true;
        let (now, seeds) = (Instant::now(), &self.options.seeds);
        if self.options.routing == Routing::Cluster {
            self.failed_at.retain(|_, at| now < *at + AVOIDANCE);
            self.failed_at.insert(server.clone(), now);
            self.distrust_map_of(server);
        // A seed that has been left says nothing against the one in use.
        } else if seeds.get(self.seed_turn) == Some(server) || !seeds.contains(server) {
            self.seed_turn = (self.seed_turn + 1) % seeds.len();
        }
    }

    /// Lets the next fetch begin elsewhere if the map came from the host of this server: seeds and
    /// maps name different ports of the same node.
    fn distrust_map_of(&mut self, server: &Address) {
        if self.map_source.as_ref().is_some_and(|source| source.host == server.host) {
            self.map_repeats = 0;
        }
    }

    /// Waits for sockets and drives those that have something.
    fn turn(&mut self, batch: &mut Batch<'_>, wait: Duration) -> std::io::Result<()> {
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() != std::io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        let now = Instant::now();
        let mut tokens: Vec<Token> = self.events.iter().map(|event| event.token()).collect();
        let overdue = |link: &Link| link.connect_deadline().is_some_and(|deadline| now >= deadline);
        tokens.extend(self.links.iter().filter(|(_, link)| overdue(link)).map(|(token, _)| *token));
        for token in tokens {
            self.drive(token, batch, now);
        }
        self.leave_silent(batch, now);
        Ok(())
    }

    /// Closes the links that have been silent for too long, unless a write would become unknown.
    fn leave_silent(&mut self, batch: &mut Batch<'_>, now: Instant) {
        let overdue = |link: &Link| self.silence_deadline(link).is_some_and(|at| now >= at);
        let tokens: Vec<Token> =
            self.links.iter().filter(|(_, link)| overdue(link)).map(|(token, _)| *token).collect();
        for token in tokens {
            let Some(link) = self.links.get_mut(&token) else { continue };
            // Where all servers are slow, a command would never be given the time that it takes.
            let may_leave = |ticket| {
                batch.jobs.get(ticket as usize).is_some_and(|job| {
                    (job.command.is_read() || !link.is_heard())
                        && !matches!(job.latest, Some(Error::ConnectionLost { .. }))
                })
            };
            if !link.channel.awaited().all(may_leave) {
                link.wait_anew(now);
            } else {
                self.close(token, &LinkState::Lost, batch, now);
            }
        }
    }

    fn drive(&mut self, token: Token, batch: &mut Batch<'_>, now: Instant) {
        let Some(link) = self.links.get_mut(&token) else { return };
        let mut verdicts = Vec::new();
        let address = link.address.clone();
        let take = |ticket: Ticket, answer: Answer<'_>| {
            let index = ticket as usize;
            if let Some(job) = batch.jobs.get(index) {
                verdicts.push((index, verdict(job, answer, &address)));
            }
        };
        // After the deadline nothing is sent: it would only turn *not done* into *unknown*.
        let state = if now < batch.deadline {
            link.drive(now, batch.deadline, take)
        } else if link.is_heard() {
            link.listen(now, batch.deadline, take)
        } else {
            return;
        };
        for (index, verdict) in verdicts {
            match verdict {
                Verdict::Finished(outcome) => batch.answer(index, outcome),
                Verdict::Again(error) => {
                    self.map_wanted = true;
                    if matches!(&error, Error::Refused { text, .. } if text.starts_with(CUT_OFF)) {
                        self.distrust_map_of(&address);
                    }
                    batch.again(index, now, error);
                }
                Verdict::Redirected(redirect) => {
                    if redirect.scope == RedirectScope::Moved {
                        self.map.moved(redirect.slot, &redirect.address);
                        self.map_wanted = true;
                    }
                    batch.redirect(index, redirect);
                }
            }
        }
        if !matches!(state, LinkState::Alive) {
            self.close(token, &state, batch, now);
        }
    }

    /// Ends a link. What it carried is tried again or ends by its class. One that has reached
    /// nobody goes on instead if its host has another address.
    fn close(&mut self, token: Token, state: &LinkState, batch: &mut Batch<'_>, now: Instant) {
        let (registry, deadline) = (self.poll.registry(), now + self.options.connect_timeout);
        if self.links.get_mut(&token).is_some_and(|link| link.try_next(registry, token, deadline)) {
            return;
        }
        let Some(mut link) = self.remove_link(token) else { return };
        let seen = link.is_heard() && !matches!(state, LinkState::NeverMade(_));
        let address = link.address.clone();
        let carried = link.channel.abandon().map(|ticket| (ticket as usize, seen));
        // Those that waited behind them take the same pause, so that they stay behind them.
        let waiting = batch.waiting.remove(&token).unwrap_or_default();
        for (index, seen) in carried.chain(waiting.into_iter().map(|index| (index, false))) {
            let Some(job) = batch.jobs.get(index) else { continue };
            let class =
                if seen { Class::of_unanswered(job.command.is_read()) } else { Class::NotDone };
            let error = match state {
                LinkState::NeverMade(source) => {
                    Error::Connect { address: address.clone(), source: copy_of(source) }
                }
                LinkState::Garbled(ChannelError::Denied(text)) => {
                    let (address, text) = (address.clone(), text.clone());
                    // The same password would be refused again.
                    batch.finish(index, Err(Error::NotAdmitted { address, text }));
                    continue;
                }
                LinkState::Garbled(reason) => Error::Protocol { reason: reason.to_string(), class },
                LinkState::Lost | LinkState::Alive => {
                    Error::ConnectionLost { address: address.clone(), class }
                }
            };
            match class {
                Class::NotDone => batch.again(index, now, error),
                Class::Unknown => batch.finish(index, Err(error)),
            }
        }
    }

    /// Closes the links that still owe answers: a late one would be taken for the answer to a later
    /// command. One that is still being made goes on without its commands, or a connection that
    /// takes longer than a call would never be made.
    fn abandon_links(&mut self, batch: &mut Batch<'_>) {
        let owing = |link: &Link| !link.channel.is_idle();
        let tokens: Vec<Token> =
            self.links.iter().filter(|(_, link)| owing(link)).map(|(token, _)| *token).collect();
        for token in tokens {
            let fresh = self.new_channel();
            let Some(link) = self.links.get_mut(&token) else { continue };
            let (seen, connect_deadline) = (link.is_heard(), link.connect_deadline());
            let mut channel = std::mem::replace(&mut link.channel, fresh);
            let address = link.address.clone();
            if connect_deadline.is_none() {
                self.links.remove(&token);
                self.link_of.remove(&address);
            }
            self.server_failed(&address);
            for ticket in channel.abandon() {
                let index = ticket as usize;
                let Some(job) = batch.jobs.get_mut(index) else { continue };
                let class =
                    if seen { Class::of_unanswered(job.command.is_read()) } else { Class::NotDone };
                let error = match (connect_deadline, job.latest.take()) {
                    // An attempt that has failed says more than one that is cut short.
                    (Some(_), Some(failed @ Error::Connect { .. })) => failed,
                    (Some(_), _) => {
                        let source = std::io::ErrorKind::TimedOut.into();
                        Error::Connect { address: address.clone(), source }
                    }
                    (None, _) => Error::DeadlinePassed { class },
                };
                batch.finish(index, Err(error));
            }
        }
    }

    /// The deadline has passed.
    fn give_up(&mut self, batch: &mut Batch<'_>, now: Instant) {
        let seed_turn = self.seed_turn;
        // Answers may have come while the map was fetched.
        for token in Vec::from_iter(self.links.keys().copied()) {
            self.drive(token, batch, now);
        }
        let is_refusal = |job: &Job<'_>| {
            job.outcome.is_none() && matches!(job.latest, Some(Error::Refused { .. }))
        };
        self.abandon_links(batch);
        // A server that has refused for so long is no better than one that is silent.
        if self.options.routing == Routing::Direct && batch.jobs.iter().any(is_refusal) {
            self.seed_turn = (seed_turn + 1) % self.options.seeds.len();
        }
        for index in 0..batch.jobs.len() {
            let latest = batch.jobs.get_mut(index).and_then(|job| job.latest.take());
            let not_sent = Error::DeadlinePassed { class: Class::NotDone };
            batch.finish(index, Err(latest.unwrap_or(not_sent)));
        }
    }
}

/// The next of the servers that is on another host than this one, and if possible on one that has
/// not failed: a fetch ends with the first that is silent. Without any it is the very next.
fn next_host(servers: &[Address], former: usize, has_failed: impl Fn(&str) -> bool) -> usize {
    let host = |place: usize| servers.get(place % servers.len()).map(|server| &server.host[..]);
    let others = (former + 1..former + servers.len()).filter(|next| host(*next) != host(former));
    others.min_by_key(|next| host(*next).is_some_and(&has_failed)).unwrap_or(former + 1)
}

fn copy_of(error: &std::io::Error) -> std::io::Error {
    std::io::Error::new(error.kind(), error.to_string())
}

fn overtaken() -> Error {
    let text = "a later command for its key has run first".into();
    Error::Refused { class: Class::NotDone, text, transient: true }
}

fn mismatch(reply: &Reply) -> Error {
    Error::Protocol { reason: format!("an unfitting reply: {reply:?}"), class: Class::Unknown }
}

fn verdict(job: &Job<'_>, answer: Answer<'_>, server: &Address) -> Verdict {
    match answer {
        Answer::Redirect(mut redirect) => {
            if redirect.address.host.is_empty() {
                redirect.address.host = server.host.clone();
            }
            if job.redirects >= REDIRECTS_MAX {
                let text = format!("redirected more than {REDIRECTS_MAX} times");
                return Verdict::Again(Error::Refused {
                    class: Class::NotDone,
                    text,
                    transient: true,
                });
            }
            Verdict::Redirected(redirect)
        }
        Answer::Refused(refusal) => {
            let text = String::from_utf8_lossy(refusal.text).into_owned();
            if refusal.wants_password() {
                let address = server.clone();
                return Verdict::Finished(Err(Error::NotAdmitted { address, text }));
            }
            let class = if job.command.is_read() { Class::NotDone } else { refusal.class };
            let error = Error::Refused { class, text, transient: refusal.transient };
            if refusal.transient && class == Class::NotDone {
                Verdict::Again(error)
            } else {
                Verdict::Finished(Err(error))
            }
        }
        answer => Verdict::Finished(job.command.reply(&answer).ok_or_else(|| Error::Protocol {
            reason: "an answer of a kind that the command never gets".into(),
            class: Class::of_unanswered(job.command.is_read()),
        })),
    }
}

impl<'a> Batch<'a> {
    fn new(commands: &'a [Command<'a>], deadline: Instant) -> Batch<'a> {
        let job = |command| Job {
            command,
            outcome: None,
            latest: None,
            redirect: None,
            redirects: 0,
            attempts: 0,
        };
        let writes = commands.iter().filter(|command| !command.is_read());
        Batch {
            jobs: commands.iter().map(job).collect(),
            written: writes.map(|command| slot_of(command.key())).collect(),
            order: Order::of(commands),
            ready: (0..commands.len()).collect(),
            waiting: HashMap::new(),
            later: BinaryHeap::new(),
            needs_map: false,
            unfinished: commands.len(),
            deadline,
        }
    }

    /// Takes what a server has made of a job. A former leader answers reads, and sends the writes
    /// before them elsewhere.
    fn answer(&mut self, index: usize, outcome: Result<Reply, Error>) {
        let is_read = self.jobs.get(index).is_some_and(|job| job.command.is_read());
        if is_read && self.order.has_overtaken(index) {
            self.ready.push_back(index);
            self.ready.extend(self.order.returned(index));
        } else {
            self.finish(index, outcome);
        }
    }

    fn finish(&mut self, index: usize, outcome: Result<Reply, Error>) {
        if let Some(job) = self.jobs.get_mut(index)
            && job.outcome.is_none()
        {
            let may_have_run = !outcome.as_ref().is_err_and(|it| it.class() == Class::NotDone);
            self.ready.extend(self.order.finished(index, may_have_run));
            job.outcome = Some(outcome);
            self.unfinished -= 1;
        }
    }

    fn again(&mut self, index: usize, now: Instant, error: Error) {
        if let Some(job) = self.jobs.get_mut(index) {
            let backoff = BACKOFF_MIN.saturating_mul(1 << job.attempts.min(16)).min(BACKOFF_MAX);
            job.attempts += 1;
            job.redirect = None;
            job.redirects = 0;
            job.latest = Some(error);
            self.later.push(Reverse((now + backoff, index)));
            self.needs_map = true;
            self.ready.extend(self.order.returned(index));
        }
    }

    fn redirect(&mut self, index: usize, redirect: Redirect) {
        if let Some(job) = self.jobs.get_mut(index) {
            job.redirects += 1;
            job.redirect = Some(redirect);
            self.needs_map = true;
            self.ready.push_back(index);
            self.ready.extend(self.order.returned(index));
        }
    }

    /// What has waited long enough is ready.
    fn wake(&mut self, now: Instant) {
        while let Some(&Reverse((at, index))) = self.later.peek()
            && at <= now
        {
            self.later.pop();
            self.ready.push_back(index);
        }
    }

    /// Gives a link as many of the jobs that wait for it as it has room for.
    fn fill(&mut self, token: Token, channel: &mut Channel) {
        while !channel.is_full()
            && let Some(index) = self.waiting.get_mut(&token).and_then(VecDeque::pop_front)
        {
            let Some(job) = self.jobs.get_mut(index) else { continue };
            match self.order.clear(index, token) {
                Clearance::Sent(None) => {}
                Clearance::Sent(Some(next)) => {
                    self.waiting.entry(token).or_default().push_front(next);
                }
                Clearance::Held => continue,
                Clearance::Overtaken => {
                    let error = job.latest.take().unwrap_or_else(overtaken);
                    self.finish(index, Err(error));
                    continue;
                }
            }
            if job.redirect.take().is_some_and(|redirect| redirect.scope == RedirectScope::Ask) {
                channel.push_aside(ASKING);
            }
            // ASKING holds for the next request, and may have taken the last place.
            if let Err(error) = channel.push_anyway(job.command, index as u64) {
                self.finish(index, Err(Error::Invalid(error.to_string())));
            }
        }
    }

    fn fail_all(&mut self, error: &std::io::Error) {
        for index in 0..self.jobs.len() {
            self.finish(index, Err(Error::System(error.kind().into())));
        }
    }

    fn outcomes(self) -> Vec<Result<Reply, Error>> {
        let lost = || Err(Error::DeadlinePassed { class: Class::Unknown });
        self.jobs.into_iter().map(|job| job.outcome.unwrap_or_else(lost)).collect()
    }
}

#[cfg(test)]
mod tests;
