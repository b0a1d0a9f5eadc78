//! Values between RESP, JSON, MessagePack and Lua.
//!
//! A table may stand in itself, or a thousand times in others, so that what a script holds in a few
//! bytes can be endless when it is written out. So there is a limit to how much may be written.

use std::io::{self, Write as _};

use mlua::{Lua, LuaString, Table, Value};
use proto::resp::reply::{Kind, Scanned, scan};
use proto::resp::{Version, encode};
use rmp::encode as pack;

use super::budget::Budget;
use super::{decoding, memory};

/// How deep tables may stand in each other in a reply.
const DEPTH_MAX: usize = 32;
/// Tables that stand deeper become nil in MessagePack, as in Redis.
const PACKED_DEPTH_MAX: usize = 16;
/// Bytes that may be written, counting some for each element.
pub const BYTES_MAX: usize = 16 << 20;
const ELEMENT_BYTES: usize = 16;
/// An array in JSON that is longer has an element in half of its places at least, as in Redis.
const SPARSE_LENGTH_MAX: usize = 10;
/// Most replies are no longer.
const USUAL_BYTES: usize = 64;
/// After how many elements the clock is looked at.
const ELEMENTS_PER_LOOK: usize = 256;

/// The names of the fields by which a table stands for another reply than an array. Each table that
/// is returned is asked for all of them, so they are made once.
#[derive(Debug)]
pub struct Fields {
    error: LuaString,
    ok: LuaString,
    map: LuaString,
    set: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim: LuaString,
    nothing: LuaString,
}

impl Fields {
    /// Those for `lua`.
    pub fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Fields {
            error: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim: lua.create_string("verbatim_string")?,
            nothing: lua.create_string("nothing")?,
        })
    }
}

/// What is written of a value, and how much more may be.
#[derive(Debug)]
pub struct Writer<'a> {
    out: Vec<u8>,
    elements: usize,
    version: Version,
    budget: &'a Budget,
}

fn too_long() -> mlua::Error {
    mlua::Error::runtime("ERR the script returns too much, or a table that is within itself")
}

impl<'a> Writer<'a> {
    /// Writes nothing yet. `version` is that of the protocol, for replies. To write takes from the
    /// same time as to run.
    pub fn new(version: Version, budget: &'a Budget) -> Self {
        Writer { out: Vec::with_capacity(USUAL_BYTES), elements: 0, version, budget }
    }

    /// What was written.
    pub fn into_bytes(self) -> Vec<u8> {
        self.out
    }

    fn begin(&mut self, depth: usize, depth_max: usize) -> mlua::Result<()> {
        self.elements += 1;
        let is_late = self.elements.is_multiple_of(ELEMENTS_PER_LOOK) && self.budget.is_over();
        let is_endless = is_late || self.out.len() + self.elements * ELEMENT_BYTES > BYTES_MAX;
        if depth > depth_max || is_endless { Err(too_long()) } else { Ok(()) }
    }

    /// Writes what a script returned as Redis converts it: numbers lose their fraction, a table is
    /// an array up to its first nil, or what its `err`, `ok`, `map`, `set`, `double`,
    /// `big_number` or `verbatim_string` says. Ours alone say `nothing` for an array that is not
    /// there.
    pub fn reply(&mut self, value: &Value, fields: &Fields) -> mlua::Result<()> {
        self.reply_at(value, fields, 0)
    }

    fn reply_at(&mut self, value: &Value, fields: &Fields, depth: usize) -> mlua::Result<()> {
        self.begin(depth, DEPTH_MAX)?;
        match value {
            Value::Integer(number) => encode::integer(&mut self.out, *number),
            Value::Number(number) => encode::integer(&mut self.out, *number as i64),
            Value::String(text) => encode::bulk(&mut self.out, &text.as_bytes()),
            Value::Boolean(true) => encode::integer(&mut self.out, 1),
            Value::Table(table) => {
                if let Value::String(text) = table.raw_get::<Value>(&fields.error)? {
                    encode::error(&mut self.out, &text.as_bytes());
                } else if let Value::String(text) = table.raw_get::<Value>(&fields.ok)? {
                    let text = text.to_string_lossy().replace(['\r', '\n'], " ");
                    encode::simple(&mut self.out, &text);
                } else if let Value::Table(map) = table.raw_get::<Value>(&fields.map)? {
                    let count = self.count_pairs(&map)?;
                    encode::map(&mut self.out, self.version, count);
                    for pair in map.pairs::<Value, Value>() {
                        let (name, value) = pair?;
                        self.reply_at(&name, fields, depth + 1)?;
                        self.reply_at(&value, fields, depth + 1)?;
                    }
                } else if let Value::Table(members) = table.raw_get::<Value>(&fields.set)? {
                    let count = self.count_pairs(&members)?;
                    encode::set(&mut self.out, self.version, count);
                    for pair in members.pairs::<Value, Value>() {
                        self.reply_at(&pair?.0, fields, depth + 1)?;
                    }
                } else if let Some(number) = number_of(&table.raw_get(&fields.double)?) {
                    encode::double(&mut self.out, self.version, number);
                } else if let Value::String(digits) = table.raw_get(&fields.big_number)? {
                    encode::big_number(&mut self.out, self.version, &digits.as_bytes());
                } else if let Value::Table(verbatim) = table.raw_get(&fields.verbatim)?
                    && let Value::String(text) = verbatim.raw_get("string")?
                {
                    encode::verbatim(&mut self.out, self.version, &text.as_bytes());
                } else if table.raw_get::<Value>(&fields.nothing)? == Value::Boolean(true) {
                    encode::nil_array(&mut self.out, self.version);
                } else {
                    self.array(table, fields, depth)?;
                }
            }
            _ => encode::nil(&mut self.out, self.version),
        }
        Ok(())
    }

    /// To pass by a table takes as long as its room is, and longer where its keys have one hash.
    fn count_pairs(&self, table: &Table) -> mlua::Result<usize> {
        match self.budget.is_over() {
            true => Err(too_long()),
            false => Ok(table.pairs::<Value, Value>().count()),
        }
    }

    /// Writes the elements before the first nil. Where a table has gaps they may be fewer than its
    /// length says.
    fn array(&mut self, table: &Table, fields: &Fields, depth: usize) -> mlua::Result<()> {
        let (start, length) = (self.out.len(), table.raw_len());
        encode::array(&mut self.out, length);
        let (head, mut count) = (start..self.out.len(), 0);
        for element in table.sequence_values() {
            self.reply_at(&element?, fields, depth + 1)?;
            count += 1;
        }
        if count != length {
            // That may move megabytes, at each depth.
            if self.budget.is_over() {
                return Err(too_long());
            }
            let mut right_head = Vec::new();
            encode::array(&mut right_head, count);
            self.out.splice(head, right_head);
        }
        Ok(())
    }

    /// Writes JSON: a table is an array if it has nothing but elements from one on, with `null` in
    /// its gaps unless those are too many. It is an object otherwise, also without any.
    pub fn json(&mut self, value: &Value) -> mlua::Result<()> {
        self.json_at(value, 0)
    }

    fn json_at(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.begin(depth, decoding::DEPTH_MAX)?;
        match value {
            Value::Integer(number) => encode::decimal(&mut self.out, *number),
            Value::Number(number) if number.is_finite() => write!(self.out, "{number}")?,
            Value::Boolean(value) => write!(self.out, "{value}")?,
            value if value.is_nil() || value.is_null() => self.out.extend_from_slice(b"null"),
            Value::String(text) => self.json_string(&text.as_bytes())?,
            Value::Table(table) => self.json_table(table, depth)?,
            _ => return Err(mlua::Error::runtime("ERR Cannot serialise this value as JSON")),
        }
        Ok(())
    }

    fn json_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if let Some(length) = length_as_array(table)? {
            self.out.push(b'[');
            for position in 0..length {
                self.separate(position);
                self.json_at(&table.raw_get(position + 1)?, depth + 1)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut position = 0;
        table.for_each(|key: Value, value: Value| {
            self.separate(position);
            position += 1;
            match key {
                Value::String(text) => self.json_string(&text.as_bytes())?,
                Value::Integer(number) => write!(self.out, "\"{number}\"")?,
                Value::Number(number) => write!(self.out, "\"{number}\"")?,
                _ => return Err(mlua::Error::runtime("ERR Cannot serialise this key as JSON")),
            }
            self.out.push(b':');
            self.json_at(&value, depth + 1)
        })?;
        self.out.push(b'}');
        Ok(())
    }

    /// Bytes that are no UTF-8 stay as they are, as in Redis.
    fn json_string(&mut self, mut text: &[u8]) -> mlua::Result<()> {
        self.out.push(b'"');
        loop {
            if self.out.len() + text.len() > BYTES_MAX {
                return Err(too_long());
            }
            let is_escaped = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f);
            let Some(place) = text.iter().position(is_escaped) else { break };
            self.out.extend_from_slice(&text[..place]);
            let byte = text[place];
            text = &text[place + 1..];
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                8 => self.out.extend_from_slice(b"\\b"),
                12 => self.out.extend_from_slice(b"\\f"),
                _ => {
                    let digits = [byte >> 4, byte & 15].map(|n| b"0123456789abcdef"[n as usize]);
                    self.out.extend(b"\\u00".iter().chain(&digits));
                }
            }
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
        Ok(())
    }

    /// Writes MessagePack: a number in its shortest form, and a table as an array if it has nothing
    /// but elements from one on without gaps, or none. What has no form there is nil.
    pub fn message_pack(&mut self, value: &Value) -> mlua::Result<()> {
        self.message_pack_at(value, 0)
    }

    fn message_pack_at(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.begin(depth, DEPTH_MAX)?;
        let out = &mut self.out;
        match *value {
            Value::Integer(number) => pack_number(out, number as f64)?,
            Value::Number(number) => pack_number(out, number)?,
            Value::Boolean(value) => pack::write_bool(out, value)?,
            Value::String(ref text) => {
                let text = text.as_bytes();
                if out.len() + text.len() > BYTES_MAX {
                    return Err(too_long());
                }
                pack::write_str_len(out, text.len() as u32).map_err(io::Error::from)?;
                out.extend_from_slice(&text);
            }
            Value::Table(ref table) if depth < PACKED_DEPTH_MAX => {
                self.message_pack_table(table, depth)?;
            }
            _ => pack::write_nil(out)?,
        }
        Ok(())
    }

    fn message_pack_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let (count, last) = count_and_last_place(table)?;
        if count == last {
            pack::write_array_len(&mut self.out, count as u32).map_err(io::Error::from)?;
            let write = |place| self.message_pack_at(&table.raw_get(place)?, depth + 1);
            return (1..=count).try_for_each(write);
        }
        pack::write_map_len(&mut self.out, count as u32).map_err(io::Error::from)?;
        table.for_each(|key: Value, value: Value| {
            self.message_pack_at(&key, depth + 1)?;
            self.message_pack_at(&value, depth + 1)
        })
    }

    fn separate(&mut self, position: usize) {
        if position > 0 {
            self.out.push(b',');
        }
    }
}

/// As in Redis, a string is no number here: it may have megabytes of digits.
fn number_of(value: &Value) -> Option<f64> {
    value.as_f64().or(value.as_i64().map(|number| number as f64))
}

fn pack_number(out: &mut Vec<u8>, number: f64) -> io::Result<()> {
    if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) {
        pack::write_sint(out, number as i64)?;
    } else if f64::from(number as f32) == number {
        pack::write_f32(out, number as f32)?;
    } else {
        pack::write_f64(out, number)?;
    }
    Ok(())
}

fn place_of(key: Value) -> Option<usize> {
    key.as_usize().filter(|&place| place > 0)
}

/// The last place of a table, if it has nothing but places and not too many gaps between them.
fn length_as_array(table: &Table) -> mlua::Result<Option<usize>> {
    // Objects are mostly told by their first key.
    let first = table.pairs::<Value, bool>().next().transpose()?;
    if first.and_then(|(key, _)| place_of(key)).is_none() {
        return Ok(None);
    }
    let (count, last) = count_and_last_place(table)?;
    Ok((last <= SPARSE_LENGTH_MAX.max(2 * count)).then_some(last))
}

/// How many keys a table has, and the highest. One that is no place is higher than all.
fn count_and_last_place(table: &Table) -> mlua::Result<(usize, usize)> {
    let (mut count, mut last) = (0, 0);
    table.for_each(|key: Value, _: bool| {
        last = last.max(place_of(key).unwrap_or(usize::MAX));
        count += 1;
        if count * ELEMENT_BYTES > BYTES_MAX { Err(too_long()) } else { Ok(()) }
    })?;
    Ok((count, last))
}

/// What a reply in RESP2 is to a script, and whether it is an error.
pub fn to_lua(
    lua: &Lua,
    fields: &Fields,
    budget: &Budget,
    reply: &[u8],
) -> mlua::Result<(Value, bool)> {
    let kind = match scan(reply) {
        Ok(Scanned::Reply { kind, .. }) if !matches!(kind, Kind::Map { .. }) => kind,
        _ => return to_lua(lua, fields, budget, b"-ERR the command has no reply in RESP2\r\n"),
    };
    let is_error = matches!(kind, Kind::Error { .. });
    let mut count = 0;
    let mut admit = || {
        count += 1;
        budget.admit_value(count)
    };
    let mut value = || value_of(lua, fields, kind, reply, &mut admit);
    if matches!(kind, Kind::Integer(_) | Kind::Nil) {
        // These take no memory.
        return Ok((value()?, false));
    }
    Ok((memory::decoding(lua, reply, value)?, is_error))
}

/// The value for the reply that `reply` begins with, which was found to be whole and of this kind.
/// `admit` is asked before each element.
fn value_of(
    lua: &Lua,
    fields: &Fields,
    kind: Kind,
    reply: &[u8],
    admit: &mut impl FnMut() -> mlua::Result<()>,
) -> mlua::Result<Value> {
    let table = |name: &LuaString, text: &[u8]| {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, lua.create_string(text)?)?;
        Ok(Value::Table(table))
    };
    match kind {
        Kind::Simple { start, end } => table(&fields.ok, &reply[start..end]),
        Kind::Error { start, end } => table(&fields.error, &reply[start..end]),
        Kind::Integer(number) => Ok(Value::Integer(number)),
        Kind::Bulk { start, end } | Kind::Number { start, end } => {
            Ok(Value::String(lua.create_string(&reply[start..end])?))
        }
        Kind::Nil | Kind::Map { .. } => Ok(Value::Boolean(false)),
        Kind::Boolean(value) => Ok(Value::Boolean(value)),
        Kind::Array { length, start } | Kind::Push { length, start } => {
            let (table, mut rest) = (lua.create_table_with_capacity(length, 0)?, &reply[start..]);
            for place in 1..=length {
                let Ok(Scanned::Reply { kind, consumed }) = scan(rest) else { break };
                admit()?;
                table.raw_seti(place, value_of(lua, fields, kind, rest, admit)?)?;
                rest = &rest[consumed..];
            }
            Ok(Value::Table(table))
        }
    }
}
