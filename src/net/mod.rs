//! Sockets, timers and tasks of a core, on top of the executor.
//!
//! [`runtime`] is the one place that names the executor's types, so that the executor can be
//! exchanged: it runs tasks and nothing else. Tasks wait for descriptors with [`readiness`], for
//! other threads with [`doorbell`] and [`outside`], and for times, by the [`clock`], with
//! [`timers`]. [`stream`] moves bytes with plain non-blocking calls and waits only when a call
//! would block, and [`protection`] encrypts them; [`reception`] receives for several who wait with
//! one call. [`listener`] binds, [`accept`] accepts. [`interrupts`] keeps waits from lasting for
//! ever, [`time_slice`] others from keeping a core from its CPU, and [`yielding`] a core from
//! keeping it from them. [`busy_poll`] keeps one awake that has a CPU to itself.
//!
//! Nothing here knows what the bytes mean.

pub mod accept;
pub mod busy_poll;
pub mod clock;
pub mod doorbell;
pub mod input;
pub mod interrupts;
pub mod listener;
pub mod outside;
#[cfg(test)]
pub mod pieces;
pub mod protection;
pub mod readiness;
pub mod reception;
pub mod runtime;
pub mod stream;
pub mod time_slice;
pub mod timers;
pub mod yielding;
