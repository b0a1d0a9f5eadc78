//! `cjson.decode`: JSON becomes values of Lua as it is read.
//!
//! A tree in between would count for no limit of memory, takes up to a hundred times as much as its
//! text, and could not be ended when the script's time is over.

use std::cell::Cell;
use std::fmt;

use mlua::{Lua, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::budget::Budget;
use super::memory;

/// The value that `text` stands for.
///
/// # Errors
/// If it is no JSON, or takes more memory or time than the script has left.
pub fn decode(lua: &Lua, text: &[u8], budget: &Budget) -> mlua::Result<Value> {
    let mut json = serde_json::Deserializer::from_slice(text);
    memory::decoding(lua, text, || {
        let value = Reader { lua, budget, values: &Cell::new(0) }.deserialize(&mut json);
        value.and_then(|value| json.end().map(|()| value)).map_err(mlua::Error::external)
    })
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    /// How many were read so far.
    values: &'a Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        if self.budget.admit_value(self.values.replace(self.values.get() + 1)).is_err() {
            return Err(Error::custom("the script takes too long and was ended"));
        }
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::NULL)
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
        self.lua.create_string(text).map(Value::String).map_err(Error::custom)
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
            table.raw_set(name, value).map_err(Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}
