//! JSON and MessagePack become values of Lua as they are read.
//!
//! A tree in between would count for no limit of memory, takes up to a hundred times as much as its
//! text, and could not be ended when the script's time is over.

use std::cell::Cell;
use std::fmt;

use mlua::{Lua, MultiValue, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::budget::Budget;
use super::memory;

/// How deep tables may stand in each other, as in JSON.
pub const DEPTH_MAX: usize = 128;
/// What a byte of MessagePack takes in Lua at most: one can make a table within a table.
const BYTES_PER_PACKED_BYTE: usize = 128;

/// The value that `text` stands for.
///
/// # Errors
/// If it is no JSON, or takes more memory or time than the script has left.
pub fn json(lua: &Lua, text: &[u8], budget: &Budget) -> mlua::Result<Value> {
    let mut json = serde_json::Deserializer::from_slice(text);
    memory::decoding(lua, text, || {
        let reader = Reader { lua, budget, values: &Cell::new(0), nothing: &Value::NULL };
        let value = reader.deserialize(&mut json);
        value.and_then(|value| json.end().map(|()| value)).map_err(mlua::Error::external)
    })
}

/// Takes values from the front of `packed`, until it is empty or there are so many.
///
/// # Errors
/// If it is no MessagePack, or takes more memory or time than the script has left.
pub fn message_pack(
    lua: &Lua,
    packed: &mut &[u8],
    count_max: usize,
    budget: &Budget,
) -> mlua::Result<MultiValue> {
    let bytes_max = packed.len().saturating_mul(BYTES_PER_PACKED_BYTE);
    let mut source = rmp_serde::Deserializer::new(packed);
    source.set_max_depth(DEPTH_MAX);
    memory::making(lua, bytes_max, || {
        let reader = Reader { lua, budget, values: &Cell::new(0), nothing: &Value::Nil };
        let mut values = MultiValue::new();
        while values.len() < count_max && !source.get_ref().is_empty() {
            values.push_back(reader.deserialize(&mut source).map_err(mlua::Error::external)?);
        }
        Ok(values)
    })
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    /// How many were read so far.
    values: &'a Cell<usize>,
    /// What stands for no value.
    nothing: &'a Value,
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        if self.budget.admit_value(self.values.replace(self.values.get() + 1)).is_err() {
            return Err(Error::custom("the script takes too long and was ended"));
        }
        source.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value that Lua has")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(self.nothing.clone())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
        self.lua.create_string(bytes).map(Value::String).map_err(Error::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let table = self.lua.create_table().map_err(Error::custom)?;
        for place in 1.. {
            let Some(element) = elements.next_element_seed(self)? else { break };
            table.raw_seti(place, element).map_err(Error::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let table = self.lua.create_table().map_err(Error::custom)?;
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            // Lua would raise an error, which it must not while memory has no limit.
            if name.is_nil() || name.as_f64().is_some_and(f64::is_nan) {
                return Err(Error::custom("a key is nil or NaN"));
            }
            table.raw_set(name, value).map_err(Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}
