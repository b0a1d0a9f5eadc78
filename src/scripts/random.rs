//! `math.random` and `math.randomseed`.
//!
//! Lua's own use the C library's generator, of which a process has one: scripts on other cores
//! would draw from a seeded sequence, and seed it anew. So each machine has its own. It is POSIX's
//! `lrand48`, as in Redis, so that a seed leads to the same numbers as there.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, Table};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
/// What `srand48` puts below a seed.
const SEED_LOW_BITS: u64 = 0x330E;

/// Replaces both functions in `math`. Until a script gives a seed, no two machines draw alike.
///
/// # Errors
/// If Lua has no memory.
pub fn install(lua: &Lua, math: &Table) -> mlua::Result<()> {
    let state = Rc::new(Cell::new(ahash::RandomState::new().hash_one(())));
    let seeded = state.clone();
    let seed = move |_: &Lua, seed: f64| {
        seeded.set(u64::from(seed as i64 as u32) << 16 | SEED_LOW_BITS);
        Ok(())
    };
    math.set("randomseed", lua.create_function(seed)?)?;
    let draw = move |_: &Lua, bounds: (Option<f64>, Option<f64>)| {
        let share = next_share(&state);
        let (low, high) = match bounds {
            (None, None) => return Ok(share),
            (Some(high), None) => (1.0, high.trunc()),
            (low, Some(high)) => (low.unwrap_or(f64::NAN).trunc(), high.trunc()),
        };
        match low <= high {
            true => Ok((share * (high - low + 1.0)).floor() + low),
            false => Err(mlua::Error::runtime("ERR bad argument to 'random' (interval is empty)")),
        }
    };
    math.set("random", lua.create_function(draw)?)
}

/// From zero to below one. The state has 48 bits, of which the upper 31 are drawn.
fn next_share(state: &Cell<u64>) -> f64 {
    state.set(state.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT));
    let drawn = (state.get() >> 17) as i32 & i32::MAX;
    f64::from(drawn % i32::MAX) / f64::from(i32::MAX)
}
