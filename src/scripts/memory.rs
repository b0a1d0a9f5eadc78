//! The limit of Lua's memory, and when it need not be looked at.
//!
//! Under a limit mlua makes each string and sets each element in a protected call of its own, which
//! takes several times as long as the work itself. So the limit is lifted for values that are known
//! to fit.
//!
//! Invariant: no instruction of a script runs while it is lifted.

use mlua::Lua;

/// Memory that the scripts of a core may have, in bytes.
pub const MEMORY_BYTES_MAX: usize = 48 << 20;
/// What a byte of RESP or JSON takes in Lua at most: two or three can make a table.
const BYTES_PER_ENCODED_BYTE: usize = 64;

/// Lets `make` make values that take up to so many bytes. It must call no function of Lua.
///
/// # Errors
/// Those of `make`, which fails if they do not fit.
pub fn making<T>(
    lua: &Lua,
    bytes_max: usize,
    make: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    if lua.used_memory().saturating_add(bytes_max) > MEMORY_BYTES_MAX {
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
