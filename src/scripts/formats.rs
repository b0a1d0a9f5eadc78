//! The libraries `cjson` and `cmsgpack`, with the functions that they have in Redis.
//!
//! What they write is in [`values`](super::values), and what they read in [`decoding`]. Settings,
//! as those that `cjson` has there, are missing: they would stay for the next script.

use mlua::{Lua, LuaString, MultiValue, Table, Value};
use proto::resp::Version;

use super::budget::Budget;
use super::values::Writer;
use super::{RESULTS_MAX, decoding};

/// What stands for the next offset when all was read.
const AT_THE_END: i64 = -1;

/// `cjson`
///
/// # Errors
/// If Lua has no memory.
pub fn json(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let timed = budget.clone();
    let encode = move |lua: &Lua, value: Value| {
        let mut json = Writer::new(Version::Resp2, &timed);
        json.json(&value)?;
        lua.create_string(json.into_bytes())
    };
    library.set("encode", lua.create_function(encode)?)?;
    let timed = budget.clone();
    let decode = move |lua: &Lua, text: LuaString| decoding::json(lua, &text.as_bytes(), &timed);
    library.set("decode", lua.create_function(decode)?)?;
    library.set("null", Value::NULL)?;
    Ok(library)
}

/// `cmsgpack`
///
/// # Errors
/// If Lua has no memory.
pub fn message_pack(lua: &Lua, budget: &Budget) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let timed = budget.clone();
    let pack = move |lua: &Lua, values: MultiValue| {
        if values.is_empty() {
            return Err(mlua::Error::runtime("ERR MessagePack pack needs input"));
        }
        let mut packed = Writer::new(Version::Resp2, &timed);
        values.iter().try_for_each(|value| packed.message_pack(value))?;
        lua.create_string(packed.into_bytes())
    };
    library.set("pack", lua.create_function(pack)?)?;
    let timed = budget.clone();
    let unpack = move |lua: &Lua, packed: LuaString| {
        unpack_some(lua, &packed.as_bytes(), (usize::MAX, 0), &timed).map(|(_, values)| values)
    };
    library.set("unpack", lua.create_function(unpack)?)?;
    let timed = budget.clone();
    let unpack_one = move |lua: &Lua, (packed, offset): (LuaString, Option<usize>)| {
        unpack_some(lua, &packed.as_bytes(), (1, offset.unwrap_or(0)), &timed)
    };
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    let timed = budget.clone();
    let unpack_limit = move |lua: &Lua, wanted: (LuaString, usize, Option<usize>)| {
        let (packed, count_max, offset) = wanted;
        unpack_some(lua, &packed.as_bytes(), (count_max, offset.unwrap_or(0)), &timed)
    };
    library.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    Ok(library)
}

/// Up to so many values from an offset on, and the offset of the next.
fn unpack_some(
    lua: &Lua,
    packed: &[u8],
    (count_max, offset): (usize, usize),
    budget: &Budget,
) -> mlua::Result<(i64, MultiValue)> {
    let beyond = || mlua::Error::runtime("ERR the offset is beyond the input");
    let mut rest = packed.get(offset..).ok_or_else(beyond)?;
    let values = decoding::message_pack(lua, &mut rest, count_max.min(RESULTS_MAX + 1), budget)?;
    if values.len() > RESULTS_MAX {
        return Err(mlua::Error::runtime("ERR too many results to unpack"));
    }
    Ok((if rest.is_empty() { AT_THE_END } else { (packed.len() - rest.len()) as i64 }, values))
}
