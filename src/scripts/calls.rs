//! The way of `redis.call` from Lua to who runs the script, and back.
//!
//! Who carries a command out has borrowed much of his core, so he lives for one script only. A
//! function of Lua for each script would cost more to make and to collect than most take to run. So
//! there is one for all, which finds him in a variable of the thread.

use std::cell::Cell;

use mlua::{Function, Lua, MultiValue, Value};
use proto::resp::{Version, encode};
use scoped_tls_hkt::scoped_thread_local;

use super::budget::Budget;
use super::memory::MEMORY_BYTES_MAX;
use super::values::{Fields, to_lua};

/// Room for a request, and for a reply, that is kept for the next call.
const KEPT_BYTES_MAX: usize = 64 << 10;
const LONG_WORDS: &str = "ERR the arguments of this call are too long together";
const WRONG_WORDS: &str = "ERR Lua redis lib command arguments must be strings or integers";

/// Carries out a request in RESP, and writes its reply in RESP2 to an empty buffer.
type Call<'a> = dyn FnMut(&[u8], &mut Vec<u8>) + 'a;

scoped_thread_local!(static mut CALL: for<'a> &'a mut Call<'a>);

/// Lets `run` run a script whose commands go to `call`.
pub fn carried_out_by<T>(call: &mut Call<'_>, run: impl FnOnce() -> T) -> T {
    CALL.set(call, run)
}

/// What takes the words of a command, and returns its reply and whether that is an error. It must
/// be called within [`carried_out_by`] only.
///
/// # Errors
/// If Lua has no memory.
pub fn function(lua: &Lua, budget: Budget) -> mlua::Result<Function> {
    // They are taken out and not borrowed: however a call ends, the next one can be made.
    let (fields, buffers) = (Fields::new(lua)?, Cell::new([Vec::new(), Vec::new()]));
    lua.create_function(move |lua, words: MultiValue| {
        let [mut request, mut reply] = buffers.take();
        match write_request(&words, &mut request) {
            Ok(()) => CALL.with(|call| call(&request, &mut reply)),
            Err(text) => encode::error(&mut reply, text.as_bytes()),
        }
        let outcome = to_lua(lua, &fields, &budget, &reply);
        for buffer in [&mut request, &mut reply] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES_MAX);
        }
        buffers.set([request, reply]);
        outcome
    })
}

/// Appends the request in RESP that the words of `redis.call` make.
///
/// # Errors
/// The text of an error reply, if they make none.
fn write_request(words: &MultiValue, request: &mut Vec<u8>) -> Result<(), &'static str> {
    encode::array(request, words.len());
    for word in words {
        match word {
            Value::String(text) => encode::bulk(request, &text.as_bytes()),
            &Value::Integer(number) => {
                let digits = 1 + number.unsigned_abs().checked_ilog10().unwrap_or(0) as usize;
                encode::bulk_start(request, digits + usize::from(number < 0));
                encode::decimal(request, number);
                encode::bulk_end(request);
            }
            // It is faster, and would give the others an exponent.
            &Value::Number(number) if (1e-5..1e16).contains(&number.abs()) => {
                encode::double(request, Version::Resp2, number)
            }
            Value::Number(number) => encode::bulk(request, number.to_string().as_bytes()),
            _ => return Err(WRONG_WORDS),
        }
        // Lua keeps a string once, however often it is named.
        if request.len() > MEMORY_BYTES_MAX {
            return Err(LONG_WORDS);
        }
    }
    if words.is_empty() { Err(WRONG_WORDS) } else { Ok(()) }
}
