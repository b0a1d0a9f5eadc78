//! Ends a script whose time is over, without a look at the clock for those that are short.
//!
//! One instruction of Lua may copy megabytes, so a hook that counts instructions has to come after
//! every few, and then takes a quarter of the time. Instead the kernel interrupts the thread after
//! each [`INTERVAL`] of processor time. If a script runs then, the handler lets the hook come with
//! its next instruction or call, as Lua's own interpreter does for Ctrl-C. Calls count since the
//! library can call itself in a loop, as `gsub` does with a function, without any instruction.
//!
//! What it does not do: end a single function of the library; see [`budget`](super::budget).
//!
//! Invariant: the hook is never off. Lua's loop reads what the handler writes without knowing of
//! it, and may write over it. The next signal makes up for that, and so does the count.

use std::ffi::c_int;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use mlua::ffi::{LUA_MASKCALL, LUA_MASKCOUNT, lua_gethook, lua_sethook};
use mlua::{HookTriggers, Lua, VmState, lua_State};

use super::budget::{Budget, too_late};
use crate::net::interrupts::Interrupts;

/// By so much, and a tick of the kernel, a script may outlast its time.
const INTERVAL: Duration = Duration::from_millis(5);
/// After how many instructions the clock is looked at without a signal.
const INSTRUCTIONS_PER_LOOK: c_int = 10_000;

thread_local! {
    /// The Lua in which a script runs on this thread, or null. It needs nothing to be made or
    /// dropped, so the handler of a signal may look at it.
    static WATCHED: AtomicPtr<lua_State> = const { AtomicPtr::new(std::ptr::null_mut()) };
}

/// See the module's description. It belongs to the thread that has made it.
#[derive(Debug)]
pub struct Alarm {
    state: *mut lua_State,
    /// Keeps `state` alive. Scripts have no coroutines, so there is no other.
    _lua: Lua,
    _interrupts: Interrupts,
}

/// Ends the watch, also where a test panics within a script.
struct Watch;

impl Drop for Watch {
    fn drop(&mut self) {
        WATCHED.with(|watched| watched.store(std::ptr::null_mut(), Ordering::SeqCst));
    }
}

impl Alarm {
    /// One for the scripts of `lua`.
    ///
    /// # Errors
    /// If the kernel gives no timer.
    pub fn new(lua: &Lua, budget: Budget) -> mlua::Result<Self> {
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_LOOK as u32);
        lua.set_global_hook(triggers, move |_, _| {
            call_hook(LUA_MASKCOUNT, INSTRUCTIONS_PER_LOOK);
            if !budget.is_over() {
                return Ok(VmState::Continue);
            }
            // Whoever catches the error is ended at the next instruction or call.
            call_hook(LUA_MASKCOUNT | LUA_MASKCALL, 1);
            Err(too_late())
        })?;
        let interrupts = Interrupts::of_work(INTERVAL, ring)?;
        Ok(Alarm {
            state: lua.current_thread().state(),
            _lua: lua.clone(),
            _interrupts: interrupts,
        })
    }

    /// Lets `run` run a script, which fails when the budget is over.
    pub fn watch<T>(&self, run: impl FnOnce() -> T) -> T {
        WATCHED.with(|watched| watched.store(self.state, Ordering::SeqCst));
        let watch = Watch;
        let outcome = run();
        drop(watch);
        // No hook is to come with the calls that mlua makes to prepare the next script.
        // SAFETY: the state is alive, and this is its thread.
        unsafe { set_hook(self.state, LUA_MASKCOUNT, INSTRUCTIONS_PER_LOOK) };
        outcome
    }
}

extern "C" fn ring(_signal: c_int) {
    call_hook(LUA_MASKCOUNT | LUA_MASKCALL, 1);
}

/// Says when the hook of the script that runs is to come, if one does.
fn call_hook(events: c_int, instructions: c_int) {
    let state = WATCHED.with(|watched| watched.load(Ordering::SeqCst));
    if !state.is_null() {
        // SAFETY: a state is watched only on its own thread, and while its alarm is borrowed.
        unsafe { set_hook(state, events, instructions) };
    }
}

/// # Safety
/// `state` has to be alive, and in use by no other thread.
unsafe fn set_hook(state: *mut lua_State, events: c_int, instructions: c_int) {
    // SAFETY: both only read or write fields of the state, which Lua allows within a signal. The
    // hook stays that of mlua, which takes any event.
    unsafe { lua_sethook(state, lua_gethook(state), events, instructions) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_called_behind_the_end_of_the_time_until_the_script_is_over() {
        let (lua, budget) = (Lua::new(), Budget::default());
        let alarm = Alarm::new(&lua, budget.clone()).expect("a timer");
        let endless = lua.load("while true do end").into_function().expect("it compiles");
        let without_instructions: mlua::Function = lua.globals().get("type").expect("it is there");
        budget.begin(Duration::ZERO);
        alarm.watch(|| {
            assert!(endless.call::<()>(()).is_err());
            assert!(without_instructions.call::<()>(1).is_err());
        });
        assert!(without_instructions.call::<()>(1).is_ok());
    }
}
