//! The list of all RESP commands, from which they are found, checked, and described to clients.
//!
//! A command is found by a hash of its name that is computed at compile time into a table, because
//! it happens once per request. Names are matched without regard to case.

mod collections;
mod geography;
mod pubsub;
mod sketches;
mod streams;
mod subcommands;
mod taking;

use proto::resp::request::Arguments;

use crate::commands::{
    Execution, authentication, cluster, connection, describe, keys, moving, scan, scripts, server,
    server_info, string_parts, strings, transactions,
};
use crate::session::Company;

use collections::COLLECTIONS;
use geography::GEOGRAPHY;
use pubsub::PUBLISHING;
use sketches::SKETCHES;
use streams::STREAMS;
use subcommands::{CLIENT, CLUSTER, COMMAND, CONFIG, MEMORY, SCRIPT};
use taking::TAKING;

/// Carries a command out whose number of arguments is right.
pub type Handler = fn(&mut Execution<'_, '_>, Arguments<'_>);

/// What kind of command it is; several may hold. The names are those of COMMAND INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(pub u16);

impl Flags {
    const NAMES: &'static [(Flags, &'static str)] = &[
        (WRITE, "write"),
        (READ, "readonly"),
        (DENY_OOM, "denyoom"),
        (ADMIN, "admin"),
        (NO_SCRIPT, "noscript"),
        (LOADING, "loading"),
        (STALE, "stale"),
        (FAST, "fast"),
        (NO_AUTH, "no_auth"),
        (MOVABLE_KEYS, "movablekeys"),
        (PUBSUB, "pubsub"),
        (BLOCKING, "blocking"),
    ];

    const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether all of `other` hold.
    pub fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Beside what such a command may run.
    #[inline]
    pub fn company(self) -> Company {
        match self.0 & (SCRIPTED.0 | ALONE.0) {
            0 => Company::Requests,
            _ if self.has(SCRIPTED) => Company::Scripts,
            _ => Company::Nothing,
        }
    }

    /// The names of those that hold.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|&(_, name)| name)
    }
}

const NONE: Flags = Flags(0);
/// It may change a key.
pub const WRITE: Flags = Flags(1);
/// It reads keys only.
pub const READ: Flags = Flags(1 << 1);
const DENY_OOM: Flags = Flags(1 << 2);
const ADMIN: Flags = Flags(1 << 3);
/// Scripts cannot call it.
pub const NO_SCRIPT: Flags = Flags(1 << 4);
const LOADING: Flags = Flags(1 << 5);
const STALE: Flags = Flags(1 << 6);
/// It takes constant or logarithmic time.
pub const FAST: Flags = Flags(1 << 7);
/// It is carried out before the client has shown a password.
pub const NO_AUTH: Flags = Flags(1 << 8);
/// Its arguments say how many keys there are.
pub const MOVABLE_KEYS: Flags = Flags(1 << 9);
/// A script carries it out. COMMAND INFO says nothing of it.
pub const SCRIPTED: Flags = Flags(1 << 10);
const PUBSUB: Flags = Flags(1 << 11);
/// It waits for all that its connection asked before. COMMAND INFO says nothing of it.
pub const ALONE: Flags = Flags(1 << 12);
/// It takes something from the first of its keys that has anything.
pub const TAKES: Flags = WRITE.and(ALONE);
/// All its keys have to be of one slot. COMMAND INFO says nothing of it.
pub const ONE_SLOT: Flags = Flags(1 << 15);
/// It may wait for somebody else to do something.
const BLOCKING: Flags = Flags(1 << 14);
/// It says what its connection listens to.
pub const LISTENS: Flags = PUBSUB.and(NO_SCRIPT).and(LOADING).and(STALE).and(ALONE);
/// What holds for commands that clients send before anything else.
const HANDSHAKE: Flags = FAST.and(LOADING).and(STALE).and(NO_SCRIPT);

/// Where the keys stand among the arguments. No keys: all zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPositions {
    /// The first.
    pub first: i16,
    /// The last; negative: counted from the end.
    pub last: i16,
    /// The distance between two.
    pub step: i16,
}

impl KeyPositions {
    /// The keys among the arguments of a command, whose number is right.
    pub fn of<'a>(self, arguments: Arguments<'a>) -> impl Iterator<Item = &'a [u8]> {
        let first = usize::from(self.first.unsigned_abs());
        let back = usize::from(self.last.unsigned_abs());
        let last = if self.last < 0 { arguments.len().saturating_sub(back) } else { back };
        let count = if first == 0 { 0 } else { (last + 1).saturating_sub(first) };
        let step = usize::from(self.step.unsigned_abs()).max(1);
        arguments.iter().skip(first).take(count).step_by(step)
    }
}

const NO_KEYS: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
const TWO_KEYS: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
const KEYS_AND_VALUES: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };

/// The chapter of the documentation a command belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Values.
    String,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Sorted sets.
    SortedSet,
    /// Streams.
    Stream,
    /// Counts of different elements.
    HyperLogLog,
    /// Places.
    Geo,
    /// Keys whatever their values.
    Generic,
    /// The connection.
    Connection,
    /// The server.
    Server,
    /// The cluster.
    Cluster,
    /// Transactions.
    Transactions,
    /// Scripts.
    Scripting,
    /// Publish and subscribe.
    PubSub,
}

impl Group {
    /// The name that COMMAND DOCS has for it.
    pub fn name(self) -> &'static str {
        match self {
            Group::String => "string",
            Group::Hash => "hash",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::HyperLogLog => "hyperloglog",
            Group::Geo => "geo",
            Group::Generic => "generic",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Cluster => "cluster",
            Group::Transactions => "transactions",
            Group::Scripting => "scripting",
            Group::PubSub => "pubsub",
        }
    }
}

/// A command or a subcommand.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// Its name in lower case.
    pub name: &'static str,
    /// Number of arguments with the names of command and subcommand; negative: at least so many.
    pub arity: i16,
    /// What kind of command it is.
    pub flags: Flags,
    /// Where its keys stand.
    pub keys: KeyPositions,
    /// Where it is documented.
    pub group: Group,
    /// What it does, in one line.
    pub summary: &'static str,
    /// The version of Redis that has it since.
    pub since: &'static str,
    /// Carries it out.
    pub handler: Handler,
    /// Its subcommands, if it is a container of them.
    pub subcommands: &'static [CommandSpec],
}

impl CommandSpec {
    /// Whether the command takes so many arguments.
    pub fn accepts(&self, arguments: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity >= 0 { arguments == wanted } else { arguments >= wanted }
    }

    /// The subcommand called `name`.
    pub fn find_subcommand(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        self.subcommands.iter().find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
    }
}

const fn command(
    name: &'static str,
    arity: i16,
    flags: Flags,
    keys: KeyPositions,
    group: Group,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    let (since, summary) = documentation;
    CommandSpec { name, arity, flags, keys, group, summary, since, handler, subcommands: &[] }
}

const fn container(spec: CommandSpec, subcommands: &'static [CommandSpec]) -> CommandSpec {
    CommandSpec { subcommands, ..spec }
}

/// A command that runs a script, whose keys are counted in its arguments.
const fn script(
    name: &'static str,
    access: Flags,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    let flags = access.and(MOVABLE_KEYS).and(NO_SCRIPT).and(SCRIPTED);
    command(name, -3, flags, NO_KEYS, Scripting, documentation, handler)
}

/// A command on the connection or the server, without keys.
const fn plain(
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    command(name, arity, flags, NO_KEYS, group, documentation, handler)
}

/// All commands.
pub static COMMANDS: &[CommandSpec] = &{
    let mut all = [OTHERS[0]; COUNT];
    let mut place = 0;
    while place < COUNT {
        all[place] = spec_at(place);
        place += 1;
    }
    all
};

/// The command at a place among all.
const fn spec_at(mut place: usize) -> CommandSpec {
    let mut family = 0;
    while place >= FAMILIES[family].len() {
        place -= FAMILIES[family].len();
        family += 1;
    }
    FAMILIES[family][place]
}

const fn read_key(
    name: &'static str,
    arity: i16,
    group: Group,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    command(name, arity, READ.and(FAST), ONE_KEY, group, documentation, handler)
}

const fn write_key(
    name: &'static str,
    arity: i16,
    group: Group,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    command(name, arity, WRITE.and(DENY_OOM).and(FAST), ONE_KEY, group, documentation, handler)
}

use Group::{Cluster, Connection, Generic, Scripting, Server, String as Value, Transactions};

const FAMILIES: [&[CommandSpec]; 7] =
    [OTHERS, COLLECTIONS, GEOGRAPHY, SKETCHES, STREAMS, TAKING, PUBLISHING];
const COUNT: usize = {
    let (mut count, mut family) = (0, 0);
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

/// The commands that have no file of their own.
const OTHERS: &[CommandSpec] = &[
    read_key("get", 2, Value, ("1.0.0", "Returns the value of a key."), strings::get),
    read_key("strlen", 2, Value, ("2.2.0", "Returns the length of a value."), strings::length),
    read_key(
        "type",
        2,
        Generic,
        ("1.0.0", "Returns the type of the value of a key."),
        keys::value_type,
    ),
    read_key(
        "ttl",
        2,
        Generic,
        ("1.0.0", "Returns the time to live of a key in seconds."),
        keys::seconds_left,
    ),
    read_key(
        "pttl",
        2,
        Generic,
        ("2.6.0", "Returns the time to live of a key in milliseconds."),
        keys::millis_left,
    ),
    read_key(
        "expiretime",
        2,
        Generic,
        ("7.0.0", "Returns the deadline of a key in Unix seconds."),
        keys::deadline_seconds,
    ),
    read_key(
        "pexpiretime",
        2,
        Generic,
        ("7.0.0", "Returns the deadline of a key in Unix milliseconds."),
        keys::deadline_millis,
    ),
    write_key("set", -3, Value, ("1.0.0", "Sets the value of a key."), strings::set),
    write_key(
        "setnx",
        3,
        Value,
        ("1.0.0", "Sets the value of a key that does not exist."),
        strings::set_if_absent,
    ),
    write_key(
        "setex",
        4,
        Value,
        ("2.0.0", "Sets the value and the time to live in seconds."),
        strings::set_seconds,
    ),
    write_key(
        "psetex",
        4,
        Value,
        ("2.6.0", "Sets the value and the time to live in milliseconds."),
        strings::set_millis,
    ),
    write_key(
        "getset",
        3,
        Value,
        ("1.0.0", "Sets a value and returns the one before."),
        strings::get_and_set,
    ),
    write_key(
        "getdel",
        2,
        Value,
        ("6.2.0", "Returns the value of a key and deletes it."),
        strings::get_and_delete,
    ),
    write_key(
        "getex",
        -2,
        Value,
        ("6.2.0", "Returns the value of a key and sets its deadline."),
        strings::get_and_expire,
    ),
    read_key(
        "getrange",
        4,
        Value,
        ("2.4.0", "Returns a part of the value of a key."),
        string_parts::range,
    ),
    read_key(
        "substr",
        4,
        Value,
        ("1.0.0", "Returns a part of the value of a key."),
        string_parts::range,
    ),
    read_key("getbit", 3, Value, ("2.2.0", "Returns a bit of a value."), string_parts::bit),
    read_key(
        "bitcount",
        -2,
        Value,
        ("2.6.0", "Counts the bits that are set."),
        string_parts::count,
    ),
    read_key(
        "bitpos",
        -3,
        Value,
        ("2.8.7", "Finds the first bit that is 0 or 1."),
        string_parts::first,
    ),
    write_key("setbit", 4, Value, ("2.2.0", "Sets a bit of a value."), string_parts::set_bit),
    write_key(
        "setrange",
        4,
        Value,
        ("2.2.0", "Writes over a part of the value of a key."),
        strings::write_over,
    ),
    write_key(
        "incrbyfloat",
        3,
        Value,
        ("2.6.0", "Increments a counter by a floating-point number."),
        strings::increment_float,
    ),
    command(
        "msetnx",
        -3,
        WRITE.and(DENY_OOM).and(SCRIPTED),
        KEYS_AND_VALUES,
        Value,
        ("1.0.1", "Sets the values of keys, if none of them exists."),
        moving::set_if_all_absent,
    ),
    command(
        "bitop",
        -4,
        WRITE.and(DENY_OOM).and(SCRIPTED),
        KeyPositions { first: 2, last: -1, step: 1 },
        Value,
        ("2.6.0", "Combines the bits of values."),
        string_parts::combine,
    ),
    command(
        "rename",
        3,
        WRITE.and(ONE_SLOT),
        TWO_KEYS,
        Generic,
        ("1.0.0", "Gives a key another name."),
        moving::rename,
    ),
    command(
        "renamenx",
        3,
        WRITE.and(ONE_SLOT),
        TWO_KEYS,
        Generic,
        ("1.0.0", "Gives a key another name, if there is no such key."),
        moving::rename_if_absent,
    ),
    command(
        "copy",
        -3,
        WRITE.and(DENY_OOM).and(ONE_SLOT),
        TWO_KEYS,
        Generic,
        ("6.2.0", "Copies the value of a key to another."),
        moving::copy,
    ),
    write_key("append", 3, Value, ("2.0.0", "Appends to the value of a key."), strings::append),
    write_key("incr", 2, Value, ("1.0.0", "Increments a counter by one."), strings::increment),
    write_key("decr", 2, Value, ("1.0.0", "Decrements a counter by one."), strings::decrement),
    write_key(
        "incrby",
        3,
        Value,
        ("1.0.0", "Increments a counter by a number."),
        strings::increment_by,
    ),
    write_key(
        "decrby",
        3,
        Value,
        ("1.0.0", "Decrements a counter by a number."),
        strings::decrement_by,
    ),
    write_key(
        "expire",
        -3,
        Generic,
        ("1.0.0", "Sets the time to live of a key in seconds."),
        keys::expire_seconds,
    ),
    write_key(
        "pexpire",
        -3,
        Generic,
        ("2.6.0", "Sets the time to live of a key in milliseconds."),
        keys::expire_millis,
    ),
    write_key(
        "expireat",
        -3,
        Generic,
        ("1.2.0", "Sets the deadline of a key in Unix seconds."),
        keys::expire_at_seconds,
    ),
    write_key(
        "pexpireat",
        -3,
        Generic,
        ("2.6.0", "Sets the deadline of a key in Unix milliseconds."),
        keys::expire_at_millis,
    ),
    write_key("persist", 2, Generic, ("2.2.0", "Removes the deadline of a key."), keys::persist),
    command(
        "mget",
        -2,
        READ.and(FAST),
        ALL_KEYS,
        Value,
        ("1.0.0", "Returns the values of keys."),
        strings::get_many,
    ),
    command(
        "mset",
        -3,
        WRITE.and(DENY_OOM),
        KEYS_AND_VALUES,
        Value,
        ("1.0.1", "Sets the values of keys."),
        strings::set_many,
    ),
    command("del", -2, WRITE, ALL_KEYS, Generic, ("1.0.0", "Deletes keys."), keys::delete),
    command(
        "unlink",
        -2,
        WRITE.and(FAST),
        ALL_KEYS,
        Generic,
        ("4.0.0", "Deletes keys."),
        keys::delete,
    ),
    command(
        "exists",
        -2,
        READ.and(FAST),
        ALL_KEYS,
        Generic,
        ("1.0.0", "Counts the keys that exist."),
        keys::exists,
    ),
    command(
        "touch",
        -2,
        READ.and(FAST),
        ALL_KEYS,
        Generic,
        ("3.2.1", "Counts the keys that exist."),
        keys::touch,
    ),
    plain(
        "scan",
        -2,
        READ,
        Generic,
        ("2.8.0", "Returns some keys, and where to go on."),
        scan::scan,
    ),
    plain(
        "keys",
        2,
        READ,
        Generic,
        ("1.0.0", "Returns all keys that match a pattern."),
        scan::keys,
    ),
    plain("dbsize", 1, READ.and(FAST), Server, ("1.0.0", "Counts the keys."), keys::database_size),
    plain("flushall", -1, WRITE, Server, ("1.0.0", "Removes all keys."), keys::flush),
    plain("flushdb", -1, WRITE, Server, ("1.0.0", "Removes all keys."), keys::flush),
    plain(
        "ping",
        -1,
        HANDSHAKE,
        Connection,
        ("1.0.0", "Returns its argument, or PONG."),
        connection::ping,
    ),
    plain("echo", 2, HANDSHAKE, Connection, ("1.0.0", "Returns its argument."), connection::echo),
    plain(
        "quit",
        -1,
        HANDSHAKE.and(NO_AUTH),
        Connection,
        ("1.0.0", "Closes the connection."),
        connection::quit,
    ),
    plain(
        "reset",
        1,
        HANDSHAKE.and(NO_AUTH),
        Connection,
        ("6.2.0", "Resets the connection."),
        connection::reset,
    ),
    plain(
        "hello",
        -1,
        HANDSHAKE.and(NO_AUTH),
        Connection,
        ("6.0.0", "Shakes hands with the server."),
        connection::hello,
    ),
    plain(
        "auth",
        -2,
        HANDSHAKE.and(NO_AUTH),
        Connection,
        ("1.0.0", "Authenticates the connection."),
        authentication::authenticate,
    ),
    plain("select", 2, HANDSHAKE, Connection, ("1.0.0", "Selects database 0."), connection::select),
    plain(
        "time",
        1,
        FAST.and(LOADING).and(STALE),
        Server,
        ("2.6.0", "Returns the server's time."),
        server::time,
    ),
    plain(
        "info",
        -1,
        LOADING.and(STALE),
        Server,
        ("1.0.0", "Returns facts and figures of the server."),
        server_info::info,
    ),
    plain("role", 1, HANDSHAKE, Server, ("2.8.12", "Returns the replication role."), server::role),
    plain(
        "wait",
        3,
        NONE,
        Generic,
        ("3.0.0", "Waits until earlier writes are replicated."),
        server::wait,
    ),
    plain(
        "readonly",
        -1,
        HANDSHAKE,
        Cluster,
        ("3.0.0", "Allows reads from replicas."),
        cluster::read_only,
    ),
    plain(
        "readwrite",
        1,
        HANDSHAKE,
        Cluster,
        ("3.0.0", "Forbids reads from replicas."),
        cluster::read_write,
    ),
    plain(
        "asking",
        1,
        HANDSHAKE,
        Cluster,
        ("3.0.0", "Announces a redirected command."),
        cluster::accept,
    ),
    script("eval", WRITE, ("2.6.0", "Runs a script."), scripts::evaluate),
    script("evalsha", WRITE, ("2.6.0", "Runs a script by its digest."), scripts::evaluate_digest),
    script("eval_ro", READ, ("7.0.0", "Runs a script that only reads."), scripts::evaluate),
    script(
        "evalsha_ro",
        READ,
        ("7.0.0", "Runs a script that only reads by its digest."),
        scripts::evaluate_digest,
    ),
    container(
        plain("script", -2, NO_SCRIPT, Scripting, ("2.6.0", "Keeps scripts."), scripts::help),
        SCRIPT,
    ),
    command(
        "watch",
        -2,
        HANDSHAKE,
        ALL_KEYS,
        Transactions,
        ("2.2.0", "Lets the next transaction fail if keys change before it."),
        transactions::watch,
    ),
    plain(
        "unwatch",
        1,
        HANDSHAKE,
        Transactions,
        ("2.2.0", "Forgets the keys that are watched."),
        transactions::unwatch,
    ),
    plain(
        "multi",
        1,
        HANDSHAKE,
        Transactions,
        ("1.2.0", "Begins a transaction: commands are queued."),
        transactions::begin,
    ),
    plain(
        "exec",
        1,
        HANDSHAKE,
        Transactions,
        ("1.2.0", "Carries out the transaction."),
        transactions::execute,
    ),
    plain(
        "discard",
        1,
        HANDSHAKE,
        Transactions,
        ("2.0.0", "Ends the transaction without carrying it out."),
        transactions::discard,
    ),
    container(
        plain(
            "client",
            -2,
            LOADING.and(STALE),
            Connection,
            ("2.4.0", "Asks and tells about connections."),
            connection::client_help,
        ),
        CLIENT,
    ),
    container(
        plain(
            "command",
            -1,
            LOADING.and(STALE),
            Server,
            ("2.8.13", "Describes all commands."),
            describe::command,
        ),
        COMMAND,
    ),
    container(
        plain("memory", -2, NONE, Server, ("4.0.0", "Says what a key takes."), server::memory_help),
        MEMORY,
    ),
    container(
        plain(
            "config",
            -2,
            LOADING.and(STALE),
            Server,
            ("2.0.0", "Asks for parameters."),
            server::config_help,
        ),
        CONFIG,
    ),
    container(
        plain(
            "cluster",
            -2,
            LOADING.and(STALE),
            Cluster,
            ("3.0.0", "Asks about the cluster."),
            cluster::help,
        ),
        CLUSTER,
    ),
];

/// Number of entries of the index: a power of two, sparse enough for short probes.
const INDEX_LENGTH: usize = 1024;
const VACANT: u8 = u8::MAX;

/// Positions in [`COMMANDS`] by hash of the name, with linear probing.
static INDEX: [u8; INDEX_LENGTH] = {
    assert!(COUNT < VACANT as usize && COUNT * 4 < INDEX_LENGTH);
    let mut index = [VACANT; INDEX_LENGTH];
    let mut position = 0;
    while position < COUNT {
        let mut place = hash(spec_at(position).name.as_bytes());
        while index[place] != VACANT {
            place = (place + 1) % INDEX_LENGTH;
        }
        index[place] = position as u8;
        position += 1;
    }
    index
};

/// Longest name of a command, in bytes. Longer words are not looked up.
const NAME_BYTES_MAX: usize = 20;

/// A hash that is blind to the case of letters.
const fn hash(name: &[u8]) -> usize {
    let mut hash = name.len() as u32;
    let mut position = 0;
    while position < name.len() {
        hash = (hash ^ (name[position] | 0x20) as u32).wrapping_mul(0x0100_0193);
        position += 1;
    }
    (hash ^ hash >> 15) as usize % INDEX_LENGTH
}

/// The command called `name`, in any case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    // Most requests to a cache are one of these.
    match name {
        b"GET" | b"get" => Some(const { named("get") }),
        b"SET" | b"set" => Some(const { named("set") }),
        _ => search(name),
    }
}

/// For the compiler, which stops at a name that no command has.
const fn named(name: &str) -> &'static CommandSpec {
    let mut position = 0;
    while !COMMANDS[position].name.eq_ignore_ascii_case(name) {
        position += 1;
    }
    &COMMANDS[position]
}

fn search(name: &[u8]) -> Option<&'static CommandSpec> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let mut place = hash(name);
    loop {
        let spec = COMMANDS.get(usize::from(INDEX[place]))?;
        if name.eq_ignore_ascii_case(spec.name.as_bytes()) {
            return Some(spec);
        }
        place = (place + 1) % INDEX_LENGTH;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        for spec in COMMANDS {
            assert!(spec.name.len() <= NAME_BYTES_MAX, "{}", spec.name);
            let is_usual = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
            assert!(spec.name.bytes().all(is_usual), "{}", spec.name);
            for name in [spec.name.to_owned(), spec.name.to_uppercase()] {
                assert_eq!(find(name.as_bytes()).map(|found| found.name), Some(spec.name));
            }
        }
        for name in [&b""[..], b"gett", b"ge", b"g\0t", b"\xc7\xc5\xd4", &[b'x'; 10_000]] {
            assert!(find(name).is_none(), "{name:?}");
        }
    }

    #[test]
    fn names_are_unique_and_keys_lie_within_the_arity() {
        let mut names: Vec<&str> = COMMANDS.iter().map(|spec| spec.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), COMMANDS.len());
        for spec in COMMANDS {
            assert!(spec.arity.abs() > spec.keys.first, "{}", spec.name);
            let touches_data = spec.flags.has(READ) || spec.flags.has(WRITE);
            let is_data = touches_data || spec.name == "watch";
            assert!(is_data || spec.keys == NO_KEYS, "{}", spec.name);
        }
    }
}
