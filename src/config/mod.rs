//! The configuration of a node: what was asked for, checked as a whole before anything starts.
//!
//! Defaults lie under the TOML file, that under the `CORACLE_…` variables, those under the flags
//! ([`layers`]); the table of settings is in [`settings`]. Whatever is unknown, impossible or
//! contradicts something else is refused with the key's name and the place where it was written.
//! A [`NodeConfig`] therefore holds only what can be; the code behind it checks nothing again.
//!
//! Addresses of other nodes are arithmetic on this node's own settings: all nodes use the same
//! ports, each on its own address.

pub mod cpus;
mod layers;
mod network;
mod settings;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shards::contract::{Durability, ReadMode};
use shards::ids::{Eviction, NodeId, ShardId};
use shards::placement::{Placement, PlacementError, SLOTS};
use shards::store::SHARD_BYTES_MAX;
use tracing_subscriber::filter::LevelFilter;

use crate::certificates::{Certificates, Files};
use crate::passwords::Passwords;
use layers::{Layers, Origin};
pub use settings::{ENVIRONMENT_PREFIX, add_flags, given_flags};
pub use values::size;

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The value of a setting is not one, or not a possible one.
    #[error("`{key}` cannot be {text:?} ({origin}): {reason}")]
    Value {
        /// Which setting.
        key: &'static str,
        /// What was written.
        text: String,
        /// Where.
        origin: Origin,
        /// What is wrong with it.
        reason: String,
    },
    /// A setting is needed and nobody gave it.
    #[error("`{key}` is required: {reason}")]
    Required {
        /// Which setting.
        key: &'static str,
        /// Why.
        reason: String,
    },
    /// The file has a key that is no setting.
    #[error("`{key}` in {} is not a setting{}", path.display(), did_you_mean(similar))]
    UnknownKey {
        /// The key.
        key: String,
        /// The file.
        path: PathBuf,
        /// The setting that may have been meant.
        similar: Option<String>,
    },
    /// The environment has a variable with our prefix that is no setting.
    #[error("the variable `{variable}` is not a setting{}", did_you_mean(similar))]
    UnknownVariable {
        /// The variable.
        variable: String,
        /// The variable that may have been meant.
        similar: Option<String>,
    },
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    FileUnreadable {
        /// The file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The file is not TOML, or gives a key twice.
    #[error("the configuration file {} is malformed: {reason}", path.display())]
    FileMalformed {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, with the line.
        reason: String,
    },
}

fn did_you_mean(similar: &Option<String>) -> String {
    similar.as_ref().map_or(String::new(), |similar| format!("; is `{similar}` meant?"))
}

/// Where the threads of the cores run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CorePlan {
    /// Each on the CPU at its position, and on no other.
    Pinned(Vec<usize>),
    /// So many, wherever the scheduler puts them.
    Float(u16),
}

impl CorePlan {
    /// Number of cores, at least 1.
    pub fn count(&self) -> u16 {
        match self {
            CorePlan::Pinned(cpus) => cpus.len() as u16,
            CorePlan::Float(count) => *count,
        }
    }
}

/// Which data ports cluster-aware clients are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advertise {
    /// The port of the core that owns the shard.
    Core,
    /// The any-core port of its node.
    Node,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Pretty on a terminal, JSON elsewhere.
    Auto,
    /// For people.
    Pretty,
    /// One JSON object per line.
    Json,
}

/// Everything a node is told at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// This node.
    pub node: NodeId,
    /// All nodes with their addresses; `node` is among them.
    pub members: BTreeMap<NodeId, IpAddr>,
    /// Name of the cluster.
    pub cluster: String,
    /// Directory of the log, given whenever it is needed, which is with [`Durability::Fsync`].
    pub data_dir: Option<PathBuf>,
    /// Bytes of a segment of a core's log, whole blocks.
    pub segment_bytes: u64,
    /// Where the threads of the cores run.
    pub cores: CorePlan,
    /// Number of shards, fixed for the life of the cluster.
    pub shards: u16,
    /// Accounted bytes this node may hold.
    pub memory_bytes: u64,
    /// Which entries are evicted first, in a cluster that is new.
    pub eviction: Eviction,
    /// What an acknowledgement means.
    pub durability: Durability,
    /// How reads are confirmed.
    pub reads: ReadMode,
    /// The any-core data port.
    pub port: u16,
    /// Data port of core 0.
    pub core_port_base: u16,
    /// Peer port of core 0.
    pub peer_port_base: u16,
    /// HTTP port of the control thread.
    pub http_port: u16,
    /// Address to listen on.
    pub bind: IpAddr,
    /// What lets others in.
    pub passwords: Passwords,
    /// What connections are encrypted with, if they are.
    pub certificates: Option<Certificates>,
    /// Which ports cluster-aware clients are told.
    pub advertise: Advertise,
    /// Client connections of this node.
    pub connections_max: u32,
    /// Longest value a client may store, in bytes.
    pub value_bytes_max: usize,
    /// How long a request may wait.
    pub request_deadline: Duration,
    /// For how long a connection may be behind at a full core before it is refused; zero for ever.
    pub shed_after: Duration,
    /// How long the requests of a connection that reads and writes may keep waiting at a full core
    /// before it is refused; zero for ever.
    pub shed_mixed_after: Duration,
    /// For how long a core may keep requests waiting and go on leading; zero for any time.
    pub leader_delay_max: Duration,
    /// For how long a core looks for more work before it sleeps.
    pub busy_poll: Duration,
    /// How long after a use reads leave no further touch; zero for never.
    pub touch_interval: Duration,
    /// Accounted bytes of its stores that each core looks at per second for damage; zero for none.
    pub scrub_bytes_per_second: u64,
    /// One Raft tick.
    pub tick: Duration,
    /// Ticks without a leader until the first successor campaigns.
    pub election_ticks: u32,
    /// Which log lines to write, in the language of `tracing_subscriber::EnvFilter`.
    pub log: String,
    /// How log lines look.
    pub log_format: LogFormat,
}

/// What a configuration depends on besides its sources.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The CPUs this process may use, ascending, at least one.
    pub cpus: Vec<usize>,
    /// How many of them it may keep busy all the time, at least one.
    pub busy_cpus: usize,
}

impl NodeConfig {
    /// Reads and checks the configuration: `matches` are the flags of a command that went through
    /// [`add_flags`], `environment` is all of the environment.
    pub fn load(
        matches: &clap::ArgMatches,
        environment: impl IntoIterator<Item = (String, String)>,
        machine: &Machine,
    ) -> Result<NodeConfig, ConfigError> {
        let layers = Layers::read(given_flags(matches), environment)?;
        NodeConfig::resolve(&layers, machine)
    }

    fn resolve(layers: &Layers, machine: &Machine) -> Result<NodeConfig, ConfigError> {
        let reader = Reader { layers };
        let members = reader.read("members", values::members)?;
        let node = reader.node(&members)?;
        let own = members[&node];
        let bind = match layers.given("bind") {
            Some(_) => reader.read_given("bind", values::address)?,
            None => own,
        };
        let shards = reader.integer("shards", 1, u64::from(SLOTS))? as u16;
        let config = NodeConfig {
            node,
            members,
            cluster: reader.read("cluster", cluster_name)?,
            data_dir: reader.optional("data_dir", directory)?,
            segment_bytes: reader.read("segment_bytes", segment_size)?,
            cores: reader.cores(machine, shards)?,
            shards,
            memory_bytes: reader.read("memory", values::size)?,
            eviction: reader.read("eviction", eviction)?,
            durability: reader.read("durability", durability)?,
            reads: reader.read("reads", reads)?,
            port: reader.port("port")?,
            core_port_base: reader.port("core_port_base")?,
            peer_port_base: reader.port("peer_port_base")?,
            http_port: reader.port("http_port")?,
            bind,
            passwords: reader.passwords()?,
            certificates: reader.certificates(own)?,
            advertise: reader.read("advertise", advertise)?,
            connections_max: reader.integer("connections_max", 1, 1_000_000)? as u32,
            value_bytes_max: reader.read("value_bytes_max", value_size)?,
            request_deadline: reader.duration("request_deadline", 100, 60_000)?,
            shed_after: reader.duration("shed_after", 0, 60_000)?,
            shed_mixed_after: reader.duration("shed_mixed_after", 0, 60_000)?,
            leader_delay_max: reader.duration("leader_delay_max", 0, 400)?,
            busy_poll: reader.duration("busy_poll", 0, 1_000)?,
            touch_interval: reader.duration("touch_interval", 0, 3_600_000)?,
            scrub_bytes_per_second: reader.read("scrub_bytes_per_second", values::size)?,
            tick: reader.duration("tick", 10, 1_000)?,
            election_ticks: reader.integer("election_ticks", 3, 100)? as u32,
            log: reader.read("log", log_filter)?,
            log_format: reader.read("log_format", log_format)?,
        };
        config.check_exposure(&reader)?;
        config.check_ports(&reader)?;
        config.check_memory(&reader)?;
        config.check_times(&reader)?;
        config.check_data_directory()?;
        Ok(config)
    }

    /// How the shards lie over the members.
    pub fn placement(&self) -> Placement {
        let nodes = self.members.keys().copied().collect();
        let placement: Result<Placement, PlacementError> = Placement::new(nodes, self.shards);
        placement.expect("the members and the number of shards were checked when they were read")
    }

    /// Cores of this node that are home to no replica. They only serve connections.
    pub fn cores_without_replicas(&self) -> usize {
        let (placement, cores) = (self.placement(), self.cores.count());
        let held = (0..self.shards).map(ShardId);
        let held = held.filter(|&shard| placement.rank(shard, self.node).is_some());
        let homes: BTreeSet<_> = held.map(|shard| placement.core(shard, cores)).collect();
        usize::from(cores) - homes.len()
    }

    /// Whether a core of this node is to lead over a third more shards than their average.
    pub fn leads_unevenly(&self) -> bool {
        let (placement, cores) = (self.placement(), self.cores.count());
        let mut led = vec![0; usize::from(cores)];
        for shard in (0..self.shards).map(ShardId) {
            if placement.rank(shard, self.node) == Some(0) {
                led[usize::from(placement.core(shard, cores).0)] += 1;
            }
        }
        let all: usize = led.iter().sum();
        led.iter().any(|shards| 3 * shards * led.len() > 4 * all)
    }

    /// The fewest shards of which all cores lead as many, and of which each has as many to give to
    /// either successor, if all nodes are like this one.
    pub fn shards_for_even_load(&self) -> usize {
        let successors = self.placement().replication() - 1;
        self.members.len() * usize::from(self.cores.count()) * successors.max(1)
    }

    /// Accounted bytes one shard may hold.
    ///
    /// A shard's limit is replicated state, so every node must come to the same figure: it is the
    /// memory of a node divided by the most replicas that any node holds, and not by this node's.
    pub fn shard_bytes_max(&self) -> u64 {
        self.memory_bytes / self.placement().replicas_per_node_max()
    }

    fn check_exposure(&self, reader: &Reader<'_>) -> Result<(), ConfigError> {
        let insecure = reader.read("insecure", values::truth)?;
        if insecure || self.bind.is_loopback() || self.passwords.are_required() {
            return Ok(());
        }
        let key = if reader.layers.given("bind").is_some() { "bind" } else { "members" };
        let remedy = match self.passwords.are_set() {
            true => "--password-optional stands in the way of that",
            false => "--password-file sets one",
        };
        let reason = format!(
            "listening on {} lets others in, and nobody needs a password; {remedy}, and \
             --insecure says that the network keeps others out",
            self.bind
        );
        Err(reader.refuse(key, reason))
    }

    fn check_ports(&self, reader: &Reader<'_>) -> Result<(), ConfigError> {
        let cores = self.cores.count();
        let ranges = [
            ("port", self.port, 1),
            ("core_port_base", self.core_port_base, cores),
            ("peer_port_base", self.peer_port_base, cores),
            ("http_port", self.http_port, 1),
        ];
        for (position, &(key, base, count)) in ranges.iter().enumerate() {
            let end = u32::from(base) + u32::from(count);
            if end > 1 << 16 {
                let reason = format!("{cores} cores need the ports up to {}", end - 1);
                return Err(reader.refuse(key, reason));
            }
            for &(other, other_base, other_count) in &ranges[..position] {
                let other_end = u32::from(other_base) + u32::from(other_count);
                if u32::from(base) < other_end && u32::from(other_base) < end {
                    let reason = format!(
                        "with {cores} cores its ports {base}..{} overlap those of `{other}`, \
                         {other_base}..{}",
                        end - 1,
                        other_end - 1
                    );
                    return Err(reader.refuse(key, reason));
                }
            }
        }
        Ok(())
    }

    /// A shard must have room for a few of the largest values, or a single client could empty it,
    /// and cannot hold more than its addresses reach.
    fn check_memory(&self, reader: &Reader<'_>) -> Result<(), ConfigError> {
        let least = 2 * self.value_bytes_max as u64;
        let replicas = self.placement().replicas_per_node_max();
        if self.shard_bytes_max() > SHARD_BYTES_MAX {
            let reason = format!(
                "over {replicas} replicas per node it leaves {} bytes for a shard, which can hold \
                 {SHARD_BYTES_MAX} at most: choose more `shards`",
                self.shard_bytes_max()
            );
            return Err(reader.refuse("memory", reason));
        }
        if self.shard_bytes_max() >= least {
            return Ok(());
        }
        let reason = format!(
            "over {replicas} replicas per node it leaves {} bytes for a shard, and two values of \
             `value_bytes_max` must fit: at least {} bytes, or fewer `shards`",
            self.shard_bytes_max(),
            least * replicas
        );
        Err(reader.refuse("memory", reason))
    }

    /// A log has to be somewhere, and not in a place that nobody chose.
    fn check_data_directory(&self) -> Result<(), ConfigError> {
        if self.durability == Durability::Memory || self.data_dir.is_some() {
            return Ok(());
        }
        Err(ConfigError::Required {
            key: "data_dir",
            reason: "`durability` is fsync, so every node keeps a log on disk; --data-dir says \
                     where, and --durability memory does without"
                .into(),
        })
    }

    /// A request must be able to outwait an election, or every failover would be an error.
    fn check_times(&self, reader: &Reader<'_>) -> Result<(), ConfigError> {
        let election = self.tick * self.election_ticks;
        if self.request_deadline >= election {
            return Ok(());
        }
        let reason = format!(
            "it is shorter than an election, which takes `tick` times `election_ticks`: {} ms",
            election.as_millis()
        );
        Err(reader.refuse("request_deadline", reason))
    }
}

/// Reads settings from the layers, and puts keys and origins to what goes wrong.
struct Reader<'a> {
    layers: &'a Layers,
}

impl Reader<'_> {
    fn read<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let (text, origin) = self.layers.text(key);
        parse(text).map_err(|reason| value_error(key, text, origin, reason))
    }

    /// Like `read`, of a setting without a default, which was given.
    fn read_given<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let (text, origin) = self.layers.given(key).unwrap_or(("", &Origin::Default));
        parse(text).map_err(|reason| value_error(key, text, origin, reason))
    }

    /// An error about a value that could be read, but cannot be with the others.
    fn refuse(&self, key: &'static str, reason: String) -> ConfigError {
        let (text, origin) = self.layers.text(key);
        value_error(key, text, origin, reason)
    }

    fn integer(&self, key: &'static str, least: u64, most: u64) -> Result<u64, ConfigError> {
        self.read(key, |text| values::integer(text, least, most))
    }

    fn port(&self, key: &'static str) -> Result<u16, ConfigError> {
        Ok(self.integer(key, 1, u64::from(u16::MAX))? as u16)
    }

    fn duration(
        &self,
        key: &'static str,
        least_ms: u64,
        most_ms: u64,
    ) -> Result<Duration, ConfigError> {
        self.read(key, |text| {
            let limits = Duration::from_millis(least_ms)..=Duration::from_millis(most_ms);
            let duration = values::duration(text)?;
            let reason = || format!("it must lie between {least_ms}ms and {most_ms}ms");
            limits.contains(&duration).then_some(duration).ok_or_else(reason)
        })
    }

    /// Like `read`, of a setting without a default, if it was given.
    fn optional<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        self.layers.given(key).map(|_| self.read_given(key, parse)).transpose()
    }

    fn node(&self, members: &BTreeMap<NodeId, IpAddr>) -> Result<NodeId, ConfigError> {
        let ids = || members.keys().map(|id| id.to_string()).collect::<Vec<_>>().join(", ");
        if self.layers.given("node_id").is_none() {
            let only = members.keys().next().filter(|_| members.len() == 1);
            return only.copied().ok_or_else(|| ConfigError::Required {
                key: "node_id",
                reason: format!("it says which of the members {} this node is", ids()),
            });
        }
        self.read_given("node_id", |text| {
            let node = NodeId(values::integer(text, 1, u64::from(u16::MAX))? as u16);
            let reason = || format!("it is not one of `members`: {}", ids());
            members.contains_key(&node).then_some(node).ok_or_else(reason)
        })
    }

    fn passwords(&self) -> Result<Passwords, ConfigError> {
        let are_optional = self.read("password_optional", values::truth)?;
        let read = |text: &str| Passwords::read(Path::new(text), are_optional);
        Ok(self.optional("password_file", read)?.unwrap_or_default())
    }

    fn certificates(&self, address: IpAddr) -> Result<Option<Certificates>, ConfigError> {
        let names = ["tls_certificate", "tls_key", "tls_authority"];
        let given = names.map(|key| self.layers.given(key));
        let [Some((certificate, _)), Some((key, _)), Some((authority, _))] = given else {
            let Some(missing) = given.iter().position(Option::is_none) else { return Ok(None) };
            if given.iter().all(Option::is_none) {
                return Ok(None);
            }
            let reason = "connections are encrypted with all of `tls_certificate`, `tls_key` and \
                          `tls_authority`, or not at all";
            return Err(ConfigError::Required { key: names[missing], reason: reason.into() });
        };
        let files = Files {
            certificate: Path::new(certificate),
            key: Path::new(key),
            authority: Path::new(authority),
        };
        let are_optional = self.read("tls_optional", values::truth)?;
        let read = |_: &str| Certificates::read(files, address, are_optional);
        self.read_given("tls_certificate", read).map(Some)
    }

    fn cores(&self, machine: &Machine, shards: u16) -> Result<CorePlan, ConfigError> {
        const CORES_MAX: u64 = proto::limits::CORES_MAX as u64;
        #[derive(Clone, Copy, PartialEq)]
        enum Pin {
            Auto,
            Pinned,
            Float,
        }
        let choices = [("auto", Pin::Auto), ("pinned", Pin::Pinned), ("float", Pin::Float)];
        let pin = self.read("pin", |text| values::choice(text, &choices))?;
        if let Some((text, origin)) = self.layers.given("cpus") {
            let error = |reason: String| Err(value_error("cpus", text, origin, reason));
            let cpus = self.read_given("cpus", values::cpus)?;
            if self.layers.given("cores").is_some() {
                return error(
                    "`cores` is given too; the number of CPUs is the number of cores".into(),
                );
            }
            if pin == Pin::Float {
                return error("`pin` is float, which is the opposite".into());
            }
            if let Some(cpu) = cpus.iter().find(|cpu| !machine.cpus.contains(cpu)) {
                return error(format!("this process may not use CPU {cpu}"));
            }
            return Ok(CorePlan::Pinned(cpus));
        }
        let count = match self.layers.given("cores") {
            Some(_) => self.read_given("cores", |text| values::integer(text, 1, CORES_MAX))?,
            // Each core costs memory, ports and a link to every core of the other nodes.
            None => (machine.busy_cpus as u64).min(u64::from(shards)),
        };
        let fits = count as usize <= machine.cpus.len();
        // Who leaves CPUs to others does not know which of them those will take. Nodes that all
        // chose the first ones would share those while the rest are idle.
        let takes_all = count as usize == machine.cpus.len();
        let is_alone = takes_all && machine.busy_cpus == machine.cpus.len();
        match pin {
            Pin::Float => Ok(CorePlan::Float(count as u16)),
            Pin::Auto if !is_alone => Ok(CorePlan::Float(count as u16)),
            _ if fits => Ok(CorePlan::Pinned(machine.cpus[..count as usize].to_vec())),
            _ => {
                let (text, origin) = self.layers.text("pin");
                let have = machine.cpus.len();
                let reason = format!("{count} cores cannot each have one of {have} CPUs");
                Err(value_error("pin", text, origin, reason))
            }
        }
    }
}

fn value_error(key: &'static str, text: &str, origin: &Origin, reason: String) -> ConfigError {
    ConfigError::Value { key, text: text.to_owned(), origin: origin.clone(), reason }
}

fn cluster_name(text: &str) -> Result<String, String> {
    /// It stands in every handshake.
    const NAME_BYTES_MAX: usize = 64;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(plain) {
        return Ok(text.to_owned());
    }
    Err(format!("a name has 1 to {NAME_BYTES_MAX} letters, digits, dashes, dots, underscores"))
}

fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        return Err("it is empty".into());
    }
    Ok(PathBuf::from(text))
}

fn eviction(text: &str) -> Result<Eviction, String> {
    values::choice(text, &[("lru", Eviction::Lru), ("sieve", Eviction::Sieve)])
}

fn durability(text: &str) -> Result<Durability, String> {
    values::choice(text, &[("fsync", Durability::Fsync), ("memory", Durability::Memory)])
}

fn segment_size(text: &str) -> Result<u64, String> {
    let bytes = values::size(text)?;
    if (64 << 10..=1 << 30).contains(&bytes) {
        return Ok(bytes.next_multiple_of(shards::wal::BLOCK_BYTES as u64));
    }
    Err("it must lie between 64KiB and 1GiB".into())
}

fn reads(text: &str) -> Result<ReadMode, String> {
    values::choice(text, &[("quorum", ReadMode::Quorum), ("lease", ReadMode::Lease)])
}

fn advertise(text: &str) -> Result<Advertise, String> {
    values::choice(text, &[("core", Advertise::Core), ("node", Advertise::Node)])
}

fn value_size(text: &str) -> Result<usize, String> {
    let bytes = values::size(text)?;
    let most = shards::command::VALUE_BYTES_MAX;
    match usize::try_from(bytes) {
        Ok(bytes) if (1..=most).contains(&bytes) => Ok(bytes),
        _ => Err(format!("it must lie between 1 byte and {} MiB", most >> 20)),
    }
}

fn log_filter(text: &str) -> Result<String, String> {
    // A word that is no level would be taken for the name of a module, and nothing else be logged.
    let is_level = |part: &str| !part.is_empty() && part.parse::<LevelFilter>().is_ok();
    if !text.split(',').all(|part| part.contains('=') || is_level(part)) {
        return Err("it must be one of off, error, warn, info, debug, trace, or a filter per \
                    module as in info,coracle::control=debug"
            .into());
    }
    match tracing_subscriber::EnvFilter::builder().parse(text) {
        Ok(_) if text.split(',').any(is_level) => Ok(text.to_owned()),
        // Modules that are not named would not even log their errors.
        Ok(_) => Ok(format!("info,{text}")),
        Err(error) => Err(format!("it is not a filter: {error}")),
    }
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    let choices =
        [("auto", LogFormat::Auto), ("pretty", LogFormat::Pretty), ("json", LogFormat::Json)];
    values::choice(text, &choices)
}

#[cfg(test)]
mod tests;
