//! How much memory this process may take before the kernel ends it.
//!
//! Replicas hold the same, so nodes that are given too little run out of it together. Only a
//! warning comes of this: what a cache holds may stay far below its limit.

use std::sync::atomic::{AtomicU64, Ordering};

/// The limit of the cache that was last told of in this process, in bytes.
static CHECKED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Warns if a cache with this limit needs more than the process may take, unless the limit was
/// at least as high at the last call.
pub fn warn_unless_allowed(memory_bytes: u64) {
    if CHECKED_BYTES.swap(memory_bytes, Ordering::Relaxed) >= memory_bytes {
        return;
    }
    let allowed_bytes = allowed_bytes();
    let needed_bytes = memory_bytes.saturating_add(memory_bytes / 2);
    if allowed_bytes < needed_bytes {
        tracing::warn!(
            allowed_bytes,
            needed_bytes,
            "this process may not take the memory that a full cache needs, and all nodes would be \
             killed at about the same time: give it more, or the cache less"
        );
    }
}

/// The least of the machine's memory and the limits of this process's control groups, in bytes.
fn allowed_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine_bytes = machine.totalram.saturating_mul(machine.mem_unit.into());
    cgroup::Groups::of_process().memory_limit_bytes().unwrap_or(u64::MAX).min(machine_bytes)
}
