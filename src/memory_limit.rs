//! How much memory this process may take before the kernel ends it.
//!
//! Replicas hold the same, so nodes that are given too little run out of it together. Only a
//! warning comes of this: what a cache holds may stay far below its limit.

use std::fs;
use std::path::Path;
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
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit_of_groups(&groups, Path::new("/sys/fs/cgroup")).unwrap_or(u64::MAX).min(machine_bytes)
}

/// The least limit of the groups in `membership`, as the kernel lists them, and of those above
/// them. A container may be told the host's name of a group that it finds at the top of `root`.
fn limit_of_groups(membership: &str, root: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (top, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let texts = groups.filter_map(|group| fs::read_to_string(top.join(group).join(file)).ok());
        // One without a limit says `max`.
        texts.filter_map(|text| text.trim().parse::<u64>().ok()).min()
    };
    membership.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_of_a_group_and_those_above_it_counts_in_either_version() {
        let root = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("slice/memory.max", "700\n"),
            ("slice/free/memory.max", "max\n"),
            ("slice/small/memory.max", "300\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().expect("a group")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        for (membership, limit) in [
            ("0::/slice/free\n", Some(700)),
            ("0::/slice/small\n", Some(300)),
            ("5:cpu,cpuacct:/slice\n4:memory:/name/on/the/host\n0::/\n", Some(500)),
            ("0::/\n", None),
            ("", None),
        ] {
            assert_eq!(limit_of_groups(membership, root.path()), limit, "{membership}");
        }
    }
}
