//! What its control groups allow this process, and how often they have stopped it.
//!
//! Both versions of the kernel's interface are read, where they are usually mounted. A group is
//! bound by all above it as well. Nothing is kept: a container may be resized while it runs. What
//! cannot be read counts as no limit.

use std::fs;
use std::path::{Path, PathBuf};

/// The control groups of a process.
#[derive(Debug)]
pub struct Groups {
    /// As the kernel lists them.
    membership: String,
    root: PathBuf,
}

impl Groups {
    /// Those of this process.
    pub fn of_process() -> Groups {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Groups { membership, root: "/sys/fs/cgroup".into() }
    }

    /// The least of their limits of memory, in bytes.
    pub fn memory_limit_bytes(&self) -> Option<u64> {
        let texts = self.read("memory", "memory.limit_in_bytes", "memory.max");
        // One without a limit says `max`.
        texts.filter_map(|text| text.trim().parse().ok()).min()
    }

    /// In how many periods so far a quota of processor time was used up, so that all threads were
    /// stopped for the rest of the period, which is 100 ms as a rule. Whatever else runs in the
    /// groups has its part in that.
    pub fn throttled_periods(&self) -> u64 {
        let count = |text: String| -> Option<u64> {
            text.lines().find_map(|line| line.strip_prefix("nr_throttled "))?.parse().ok()
        };
        self.read("cpu", "cpu.stat", "cpu.stat").filter_map(count).sum()
    }

    /// A file of each group and of those above it, by its names in the first and second version. A
    /// container may be told the host's name of a group that it finds at the top.
    fn read<'a>(
        &'a self,
        controller: &'a str,
        first: &'a str,
        second: &'a str,
    ) -> impl Iterator<Item = String> + 'a {
        let texts_of = move |line: &'a str| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            let (top, file) = match controllers.split(',').any(|name| name == controller) {
                true => (self.root.join(controller), first),
                false if controllers.is_empty() => (self.root.clone(), second),
                false => return None,
            };
            let groups = Path::new(group.trim_start_matches('/')).ancestors();
            Some(
                groups.filter_map(move |group| fs::read_to_string(top.join(group).join(file)).ok()),
            )
        };
        self.membership.lines().filter_map(texts_of).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `ask` finds for each membership among these files.
    fn found<T, const N: usize>(
        files: &[(&str, &str)],
        memberships: [&str; N],
        ask: fn(&Groups) -> T,
    ) -> [T; N] {
        let root = tempfile::tempdir().expect("a directory");
        for (file, text) in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().expect("a group")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        memberships.map(|text| ask(&Groups { membership: text.into(), root: root.path().into() }))
    }

    #[test]
    fn the_least_limit_of_a_group_and_those_above_it_counts_in_either_version() {
        let files = [
            ("slice/memory.max", "700\n"),
            ("slice/free/memory.max", "max\n"),
            ("slice/small/memory.max", "300\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ];
        let first_version = "5:cpu,cpuacct:/slice\n4:memory:/name/on/the/host\n0::/\n";
        let memberships = ["0::/slice/free\n", "0::/slice/small\n", first_version, "0::/\n", ""];
        let limits = found(&files, memberships, Groups::memory_limit_bytes);
        assert_eq!(limits, [Some(700), Some(300), Some(500), None, None]);
    }

    #[test]
    fn the_stops_of_a_group_and_those_above_it_count_in_either_version() {
        let files = [
            ("pod/cpu.stat", "usage_usec 9\nnr_periods 90\nnr_throttled 20\nthrottled_usec 8\n"),
            ("pod/node/cpu.stat", "nr_periods 90\nnr_throttled 3\n"),
            ("cpu/cpu.stat", "nr_periods 90\nnr_throttled 7\nthrottled_time 8\n"),
        ];
        let memberships =
            ["0::/pod/node\n", "5:cpu,cpuacct:/on/the/host\n0::/\n", "3:cpuset:/\n", ""];
        assert_eq!(found(&files, memberships, Groups::throttled_periods), [23, 7, 0, 0]);
    }
}
