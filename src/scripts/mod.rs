//! Lua for EVAL: one machine per core, and what scripts may do in it.
//!
//! Scripts are those of Redis: Lua 5.1, `KEYS`, `ARGV`, `redis.call` and its kin, and the libraries
//! `cjson`, `cmsgpack`, `struct` and `bit`. What their commands come to is the business of who runs
//! them (`commands/scripts.rs`); here is what lies between bytes and Lua.
//!
//! A script keeps the core from everybody else while it runs, so it has a [`budget`] of time, and
//! all of them together have one of memory. They run in a world that they cannot change
//! (`prelude.lua`): nothing is left behind for the next one.
//!
//! What it does not do: RESP3 within scripts, functions (FCALL).

mod alarm;
mod bits;
mod budget;
mod calls;
mod decoding;
mod formats;
pub mod header;
pub mod library;
mod memory;
mod random;
mod records;
pub mod time_limits;
mod values;

use std::cell::Cell;
use std::time::Duration;

use ahash::AHashMap;
use mlua::chunk::ChunkMode;
use mlua::state::{GcIncParams, GcMode};
use mlua::{Function, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, Value};
use proto::resp::request::Arguments;
use proto::resp::{REDIS_VERSION, Version};

use alarm::Alarm;
use budget::Budget;
use library::{Digest, digest_of};
use memory::MEMORY_BYTES_MAX;
use time_limits::TimeLimits;
use values::{Fields, Writer};

/// Values that a function of a library returns at most: Lua has no room for more.
const RESULTS_MAX: usize = 8_000;
/// With more than this the garbage of a script is collected when it has ended: Lua would wait until
/// there is twice as much, which might never fit.
const MEMORY_BYTES_KEPT: usize = 8 << 20;
/// What a string in a table takes beside its bytes, at most.
const STRING_HEAD_BYTES: usize = 64;
/// More keys and arguments than so many have a time of their own to become strings: so many times
/// that of the script.
const FEW_WORDS_MAX: usize = 64;
const GIVEN_TIMES: u32 = 4;
/// By how many percent memory grows before Lua collects garbage within a script.
const COLLECTION_PAUSE_PERCENT: i32 = 110;
/// A string that nobody reads counts as memory, so that there is some growth to wait for. Without
/// it Lua would go through all that it has for every few scripts.
const BALLAST_BYTES: usize = 256 << 10;
/// Compiled scripts that a core keeps, and bytes of their texts. Beyond that all are compiled anew.
const COMPILED_MAX: usize = 1_000;
const COMPILED_BYTES_MAX: usize = 2 << 20;

/// The scripts of one core. The machine begins with the first of them.
#[derive(Debug, Default)]
pub struct Scripts {
    /// How long they may run.
    pub time_limits: TimeLimits,
    machine: Option<Box<Machine>>,
}

#[derive(Debug)]
struct Machine {
    lua: Lua,
    /// The global variables of scripts.
    world: Table,
    /// Runs a script: returns whether it came to its end, and its result or error.
    guard: Function,
    budget: Budget,
    alarm: Alarm,
    fields: Fields,
    /// As functions they would take places of the stack that the arguments of a call need.
    compiled: AHashMap<Digest, RegistryKey>,
    /// Length of their texts.
    compiled_bytes: usize,
}

/// What a script is given.
#[derive(Clone, Copy, Debug)]
pub struct Given<'a> {
    /// `KEYS`
    pub keys: Arguments<'a>,
    /// `ARGV`
    pub arguments: Arguments<'a>,
    /// The protocol that the reply is for.
    pub version: Version,
}

impl Given<'_> {
    /// What it takes in Lua, at most.
    fn bytes_max(&self) -> usize {
        let words = self.keys.iter().chain(self.arguments.iter());
        words.map(|word| word.len() + STRING_HEAD_BYTES).sum()
    }
}

impl Scripts {
    /// Compiles a script, unless that was done.
    ///
    /// # Errors
    /// What Lua has to say against it, as the text of an error reply.
    pub fn compile(&mut self, digest: Digest, text: &[u8]) -> Result<(), String> {
        self.function(digest, text).map(|_| ())
    }

    /// Runs a script and returns its reply in RESP. `call` carries out a command, given as a
    /// request in RESP, and writes its reply in RESP2 to an empty buffer.
    ///
    /// # Errors
    /// What went wrong, as the text of an error reply.
    pub fn run(
        &mut self,
        (digest, text): (Digest, &[u8]),
        given: Given<'_>,
        mut call: impl FnMut(&[u8], &mut Vec<u8>),
    ) -> Result<Vec<u8>, String> {
        let function = self.function(digest, text)?;
        let time = self.time_limits.script;
        let machine = self.machine()?;
        let reply = calls::carried_out_by(&mut call, || machine.run(&function, given, time));
        self.tidy_up();
        reply
            .unwrap_or_else(|error| Err(describe(&error)))
            .map_err(|text| format!("{text} script: {digest}"))
    }

    /// Sees to it that the next script has memory, whatever this one has left.
    fn tidy_up(&mut self) {
        let Some(Machine { lua, .. }) = self.machine.as_deref() else { return };
        if lua.used_memory() <= MEMORY_BYTES_KEPT {
            return;
        }
        // The first time may only end what had begun.
        let is_collected = lua.gc_collect().and_then(|()| lua.gc_collect()).is_ok();
        if !is_collected || lua.used_memory() > 2 * MEMORY_BYTES_KEPT {
            self.machine = None;
        }
    }

    fn function(&mut self, digest: Digest, text: &[u8]) -> Result<Function, String> {
        let machine = self.machine()?;
        if let Some(key) = machine.compiled.get(&digest) {
            return machine.lua.registry_value(key).map_err(|error| describe(&error));
        }
        budget::admit_text(text)?;
        let (_, body) = header::split(text);
        let chunk = machine.lua.load(body).set_name("=user_script").set_mode(ChunkMode::Text);
        let function = chunk
            .set_environment(machine.world.clone())
            .into_function()
            .map_err(|error| format!("ERR Error compiling script (new function): {error}"))?;
        let bytes = machine.compiled_bytes + text.len();
        if machine.compiled.len() >= COMPILED_MAX || bytes > COMPILED_BYTES_MAX {
            machine.compiled.clear();
            machine.lua.expire_registry_values();
            machine.compiled_bytes = 0;
        }
        let key = machine.lua.create_registry_value(&function).map_err(|error| describe(&error))?;
        machine.compiled_bytes += text.len();
        machine.compiled.insert(digest, key);
        Ok(function)
    }

    fn machine(&mut self) -> Result<&mut Machine, String> {
        if self.machine.is_none() {
            let machine = Machine::new().map_err(|error| format!("ERR no Lua: {error}"))?;
            self.machine = Some(Box::new(machine));
        }
        self.machine.as_deref_mut().ok_or_else(|| "ERR no Lua".to_owned())
    }
}

impl Machine {
    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let pause = GcIncParams::default().pause(COLLECTION_PAUSE_PERCENT);
        lua.gc_set_mode(GcMode::Incremental(pause));
        lua.set_named_registry_value("ballast", lua.create_string(vec![0; BALLAST_BYTES])?)?;
        random::install(&lua, &lua.globals().get("math")?)?;
        let budget = Budget::default();
        let host = lua.create_table()?;
        host.set("bit", bits::library(&lua, &budget)?)?;
        host.set("cjson", formats::json(&lua, &budget)?)?;
        host.set("cmsgpack", formats::message_pack(&lua, &budget)?)?;
        host.set("struct", records::library(&lua, &budget)?)?;
        host.set("redis_version", REDIS_VERSION)?;
        let sha1hex = |_: &Lua, text: LuaString| Ok(digest_of(&text.as_bytes()).to_string());
        host.set("sha1hex", lua.create_function(sha1hex)?)?;
        let admit_search = |_: &Lua, search: (LuaString, LuaString, bool, LuaString)| {
            let (text, pattern, is_plain, replacement) = search;
            let text_len = text.as_bytes().len();
            budget::admit_search(&pattern.as_bytes(), is_plain, text_len, &replacement.as_bytes())
        };
        host.set("admit_search", lua.create_function(admit_search)?)?;
        host.set("invoke", calls::function(&lua, budget.clone())?)?;
        let text_of_error = |_: &Lua, error: Value| Ok(text_of(&error));
        host.set("text_of_error", lua.create_function(text_of_error)?)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (world, guard) = prelude.call(host)?;
        let (fields, compiled) = (Fields::new(&lua)?, AHashMap::new());
        let alarm = Alarm::new(&lua, budget.clone())?;
        Ok(Machine { lua, world, guard, budget, alarm, fields, compiled, compiled_bytes: 0 })
    }

    /// The reply of a script, or the text of the error that it has raised.
    fn run(
        &self,
        script: &Function,
        given: Given<'_>,
        time: Duration,
    ) -> mlua::Result<Result<Vec<u8>, String>> {
        let is_given_much = given.keys.len() + given.arguments.len() > FEW_WORDS_MAX;
        self.budget.begin(if is_given_much { GIVEN_TIMES * time } else { time });
        let run = memory::making(&self.lua, given.bytes_max(), || {
            Ok((script, self.strings(given.keys)?, self.strings(given.arguments)?))
        })?;
        if is_given_much {
            self.budget.begin(time);
        }
        let (has_ended, value) = self.alarm.watch(|| self.guard.call::<(bool, Value)>(run))?;
        if !has_ended {
            return Ok(Err(text_of(&value)));
        }
        let mut reply = Writer::new(given.version, &self.budget);
        reply.reply(&value, &self.fields)?;
        Ok(Ok(reply.into_bytes()))
    }

    /// A table of strings, if there is time to make them.
    fn strings(&self, texts: Arguments<'_>) -> mlua::Result<Table> {
        let is_late = Cell::new(false);
        // Empty ones cost nothing, and keep the length known beforehand.
        let texts = texts.iter().enumerate().map(|(count, text)| {
            is_late.set(is_late.get() || self.budget.admit_value(count).is_err());
            LuaString::wrap(if is_late.get() { &[] } else { text })
        });
        let table = self.lua.create_sequence_from(texts)?;
        if is_late.get() { Err(budget::too_late()) } else { Ok(table) }
    }
}

/// What a script was ended with, as the text of an error reply.
fn text_of(error: &Value) -> String {
    match error {
        Value::Table(table) => match table.raw_get::<Value>("err") {
            // Its first word is the script's own code, whatever that looks like.
            Ok(Value::String(text)) => first_line(&text.to_string_lossy()).to_owned(),
            _ => "ERR the script raised an error without a text".to_owned(),
        },
        Value::Error(error) => describe(error),
        Value::String(text) => with_code(&text.to_string_lossy()),
        _ => "ERR the script raised an error without a text".to_owned(),
    }
}

fn describe(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => describe(cause),
        mlua::Error::RuntimeError(text) => with_code(text),
        error => with_code(&error.to_string()),
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

/// The first line of a text, with a code in front.
fn with_code(text: &str) -> String {
    let line = first_line(text);
    let code = line.split(' ').next().unwrap_or_default();
    let has_code = !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_uppercase());
    if has_code { line.to_owned() } else { format!("ERR {line}") }
}

#[cfg(test)]
mod tests;
