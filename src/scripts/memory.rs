//! The limit of Lua's memory, and when it need not be looked at.
//!
//! Under a limit mlua makes each string and sets each element in a protected call of its own, which
//! takes several times as long as the work itself. So the limit is lifted for values that are known
//! to fit.
//!
//! Invariant: while it is lifted no instruction of a script runs, and Lua raises no error, which
//! would jump over who sets it again.

use mlua::Lua;

/// Memory that the scripts of a core may have, in bytes.
pub const MEMORY_BYTES_MAX: usize = 48 << 20;
/// What a byte of RESP or JSON takes in Lua at most: two or three can make a table.
const BYTES_PER_ENCODED_BYTE: usize = 64;
/// Half as many calls as Lua lets stand within each other. To make a value may collect garbage, and
/// so call a finalizer, which fails if that is one too many.
const CALL_DEPTH_MAX: usize = 100;

/// Lets `make` make values that take up to so many bytes. It must call no function of Lua.
///
/// # Errors
/// Those of `make`, which fails if they do not fit.
pub fn making<T>(
    lua: &Lua,
    bytes_max: usize,
    make: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    let is_deep = lua.inspect_stack(CALL_DEPTH_MAX, |_| ()).is_some();
    if is_deep || lua.used_memory().saturating_add(bytes_max) > MEMORY_BYTES_MAX {
        return make();
    }
    lua.set_memory_limit(0)?;
    let made = make();
    lua.set_memory_limit(MEMORY_BYTES_MAX)?;
    made
}

/// The same for the values that are `encoded`.
///
/// # Errors
/// As there.
pub fn decoding<T>(
    lua: &Lua,
    encoded: &[u8],
    make: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    making(lua, encoded.len().saturating_mul(BYTES_PER_ENCODED_BYTE), make)
}
