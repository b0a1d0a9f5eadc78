//! What must hold before the server runs, each with one line that says what is wrong and how to
//! put it right.
//!
//! The checks run on the main thread before any executor exists, so that a missing permission is
//! told as such and not as a panic from within a runtime. They change only what the process may
//! change for itself: its soft limits.

use std::ffi::CStr;
use std::io;
use std::net::SocketAddr;

use crate::disk::recovery::RecoveryError;
use crate::peers::strangers::SEATS_MAX;

/// Locked memory an executor insists on, in bytes.
const LOCKED_MEMORY_BYTES_MIN: u64 = 512 << 10;
/// The oldest kernel whose io_uring has what is used, as (major, minor).
const KERNEL_MIN: (u32, u32) = (5, 8);
/// The largest page of the system that a store can give back by itself: one of its arena.
const PAGE_BYTES_MAX: usize = 16 << 10;
/// Descriptors a core needs beyond its clients: rings, listeners, event descriptors, files.
const DESCRIPTORS_PER_CORE: u64 = 64;
/// Connections of a link at most: one for its turns, and one for the bulk of either end.
const DESCRIPTORS_PER_LINK_MAX: u64 = 3;
/// Descriptors the process needs beyond its cores: the control port, logs, files.
const DESCRIPTORS_RESERVED: u64 = 64;
/// Of the descriptors that are too few for all clients, strangers at the peer ports have one in so
/// many.
const STRANGERS_SHARE: usize = 16;
/// So many of them a core keeps however few there are, out of its own.
const STRANGER_SEATS_MIN: usize = 4;

/// Why the server does not start. Each is one line with its remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    /// The kernel is older than [`KERNEL_MIN`].
    #[error(
        "kernel {release} is too old: io_uring as needed here came with Linux {}.{}; \
         run a newer kernel",
        KERNEL_MIN.0, KERNEL_MIN.1
    )]
    KernelTooOld {
        /// What the kernel calls itself.
        release: String,
    },
    /// The kernel was built without io_uring.
    #[error("this kernel has no io_uring (ENOSYS): run a kernel built with CONFIG_IO_URING=y")]
    NoIoUring,
    /// io_uring is there, but not for this process.
    #[error("io_uring is not permitted (EPERM): {remedy}")]
    IoUringDenied {
        /// What forbids it, and what to do.
        remedy: &'static str,
    },
    /// io_uring failed in another way.
    #[error("io_uring does not work here: {0}")]
    IoUring(io::Error),
    /// RLIMIT_MEMLOCK is too small.
    #[error(
        "only {have} bytes of memory may be locked and io_uring needs {LOCKED_MEMORY_BYTES_MIN}: \
         raise `ulimit -l`, set LimitMEMLOCK=infinity in the systemd unit, or run the container \
         with --ulimit memlock=-1"
    )]
    LockedMemory {
        /// The hard limit, in bytes.
        have: u64,
    },
    /// RLIMIT_NOFILE leaves no room for clients.
    #[error(
        "only {have} files may be open and the server needs {need} before its first client: \
         raise `ulimit -n` or set LimitNOFILE=524288 in the systemd unit"
    )]
    OpenFiles {
        /// The hard limit.
        have: u64,
        /// What is needed.
        need: u64,
    },
    /// Somebody else listens there.
    #[error("{address} is in use by another process: stop it, or choose another port with {flag}")]
    AddressInUse {
        /// Where.
        address: SocketAddr,
        /// The flag that changes it.
        flag: &'static str,
    },
    /// The address cannot be bound for another reason.
    #[error("cannot listen on {address}: {source}; {flag} chooses another address")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// The flag that changes it.
        flag: &'static str,
        /// What the kernel said.
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Logs(#[from] RecoveryError),
    /// A node that keeps no log was given a directory with logs.
    #[error(
        "{} holds logs, which --durability memory would let grow old, and a later start would \
         bring back what was overwritten meanwhile: delete them, or use --durability fsync",
        .0.display()
    )]
    UnusedLogs(std::path::PathBuf),
    /// The kernel has nothing with which cores wake each other.
    #[error("the cores cannot be connected: {0}")]
    Mesh(io::Error),
    /// The kernel gives no random numbers.
    #[error("the kernel gives no random numbers: {0}")]
    Randomness(io::Error),
}

impl StartupError {
    /// The error of binding `address`, which `flag` changes.
    pub fn listening(address: SocketAddr, flag: &'static str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => StartupError::AddressInUse { address, flag },
            _ => StartupError::Listen { address, flag, source },
        }
    }
}

/// What the process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// Client connections there are descriptors for, at most those asked for.
    pub connections: usize,
    /// Connections that each core keeps at its peer port before they have greeted.
    pub stranger_seats: usize,
}

/// Checks the kernel and the limits of the process, and raises the soft limits to the hard ones.
///
/// # Errors
/// The first thing that is missing.
pub fn check_host(
    cores: u16,
    members: usize,
    connections: usize,
) -> Result<Allowance, StartupError> {
    check_kernel(&kernel_release())?;
    let (_, locked) = raise_limit(libc::RLIMIT_MEMLOCK);
    if locked < LOCKED_MEMORY_BYTES_MIN {
        return Err(StartupError::LockedMemory { have: locked });
    }
    check_io_uring()?;
    if rustix::param::page_size() > PAGE_BYTES_MAX {
        tracing::warn!(
            page_bytes = rustix::param::page_size(),
            "the memory of short values that have gone is not given back where pages are so large: \
             give the process `memory` once more, or run a kernel with pages of 4 or 16 KiB"
        );
    }
    let (_, files) = raise_limit(libc::RLIMIT_NOFILE);
    allow_connections(files, cores, members, connections)
}

/// Clients must not take the descriptors of links that are down: those could not come up again.
/// Nor must they, clients of HTTP or strangers at the peer ports take those of the log. Other nodes
/// are taken to have as many cores as this one.
fn allow_connections(
    files: u64,
    cores: u16,
    members: usize,
    connections: usize,
) -> Result<Allowance, StartupError> {
    let own = DESCRIPTORS_RESERVED + DESCRIPTORS_PER_CORE * u64::from(cores);
    if files <= own {
        return Err(StartupError::OpenFiles { have: files, need: own + 1 });
    }
    let links = u64::from(cores).pow(2) * (members as u64).saturating_sub(1);
    if files - own < DESCRIPTORS_PER_LINK_MAX * links {
        tracing::warn!(
            allowed = files,
            needed = own + DESCRIPTORS_PER_LINK_MAX * links,
            "`ulimit -n` may not do for the links to other nodes, which would break then: raise it"
        );
    }
    // That is a guess and the worst case, so clients and strangers keep a quarter in any event.
    let of_others = DESCRIPTORS_PER_LINK_MAX * links + crate::control::HTTP_CONNECTIONS_MAX as u64;
    let of_others = of_others.min((files - own) / 4 * 3);
    let shared = usize::try_from(files - own - of_others).unwrap_or(usize::MAX);
    // Strangers have what clients leave, and a share in any event. Nodes are strangers at first,
    // all may come at once, and half of few seats are for those who leave. Where even that is more
    // than half, some nodes send each other away, and call again.
    let (cores, of_nodes) = (usize::from(cores), (2 * links as usize).min(shared / 2));
    let of_strangers = shared.saturating_sub(connections).max(shared / STRANGERS_SHARE);
    let of_strangers = of_strangers.max(of_nodes).min(cores * SEATS_MAX);
    let stranger_seats = (of_strangers / cores).max(STRANGER_SEATS_MIN);
    let room = shared - of_strangers;
    if room < connections {
        tracing::warn!(
            wanted = connections,
            allowed = room,
            "`ulimit -n` leaves room for fewer connections than configured"
        );
    }
    Ok(Allowance { connections: connections.min(room), stranger_seats })
}

/// Warns if no socket may grow to the `needed_bytes` in which the queue of an overload shows.
pub fn check_receive_buffers(needed_bytes: u64) {
    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap_or_default();
    if let Some(allowed) = receive_buffer_bytes_max(&setting)
        && allowed < needed_bytes
    {
        tracing::warn!(
            allowed,
            needed = needed_bytes,
            "an overload may queue in the clients instead of being refused: \
             raise the last figure of net.ipv4.tcp_rmem with sysctl"
        );
    }
}

/// The setting names the least, the first and the largest size.
fn receive_buffer_bytes_max(tcp_rmem: &str) -> Option<u64> {
    tcp_rmem.split_ascii_whitespace().nth(2)?.parse().ok()
}

/// Eight bytes of the kernel's randomness.
///
/// # Errors
/// If there is none.
pub fn random() -> Result<u64, StartupError> {
    let mut bytes = [0_u8; 8];
    // SAFETY: the pointer and the length describe `bytes`, which outlives the call.
    let count = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if count == bytes.len() as isize {
        Ok(u64::from_ne_bytes(bytes))
    } else {
        Err(StartupError::Randomness(io::Error::last_os_error()))
    }
}

fn kernel_release() -> String {
    // SAFETY: `utsname` is plain arrays of characters, for which zeroes are a valid value.
    let mut name: libc::utsname = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the call, which fills the structure.
    if unsafe { libc::uname(&mut name) } != 0 {
        return String::new();
    }
    // SAFETY: uname ends every field with a NUL within its array, which lives on.
    let release = unsafe { CStr::from_ptr(name.release.as_ptr()) };
    release.to_string_lossy().into_owned()
}

/// An unreadable release passes: the probe of io_uring that follows says more.
fn check_kernel(release: &str) -> Result<(), StartupError> {
    let mut parts = release.split(|character: char| !character.is_ascii_digit());
    let mut number = || parts.next().and_then(|part| part.parse::<u32>().ok());
    match (number(), number()) {
        (Some(major), Some(minor)) if (major, minor) < KERNEL_MIN => {
            Err(StartupError::KernelTooOld { release: release.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Sets up the smallest ring and gives it back.
fn check_io_uring() -> Result<(), StartupError> {
    // struct io_uring_params, 120 bytes, where zero means "nothing special".
    let mut parameters = [0_u32; 30];
    // SAFETY: the kernel reads and writes the parameters within their 120 bytes during the call.
    let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 4, parameters.as_mut_ptr()) };
    if ring >= 0 {
        // SAFETY: the descriptor was just made here and nobody else knows it.
        unsafe { libc::close(ring as i32) };
        return Ok(());
    }
    let error = io::Error::last_os_error();
    Err(match error.raw_os_error() {
        Some(libc::ENOSYS) => StartupError::NoIoUring,
        Some(libc::EPERM | libc::EACCES) => {
            let setting = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
            StartupError::IoUringDenied { remedy: denied_remedy(setting.ok().as_deref()) }
        }
        _ => StartupError::IoUring(error),
    })
}

fn denied_remedy(io_uring_disabled: Option<&str>) -> &'static str {
    match io_uring_disabled.map(str::trim) {
        Some("1") => {
            "kernel.io_uring_disabled=1 keeps it to privileged processes; \
             set it to 0 with sysctl"
        }
        Some("2") => "kernel.io_uring_disabled=2 switches it off; set it to 0 with sysctl",
        _ => {
            "a seccomp profile blocks it, as containers often do; run the container with \
             --security-opt seccomp=unconfined or a profile that allows io_uring"
        }
    }
}

/// Raises a soft limit to its hard one, and returns both as they are then.
fn raise_limit(resource: libc::__rlimit_resource_t) -> (u64, u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid for the call, which fills the structure.
    if unsafe { libc::getrlimit(resource, &mut limit) } != 0 {
        return (0, 0);
    }
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, rlim_max: limit.rlim_max };
        // SAFETY: the pointer is valid for the call, which only reads the structure.
        if unsafe { libc::setrlimit(resource, &raised) } == 0 {
            limit = raised;
        } else {
            // What counts is what the process has, and that stayed at the soft limit.
            limit.rlim_max = limit.rlim_cur;
        }
    }
    (limit.rlim_cur, limit.rlim_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_without_the_needed_io_uring_are_refused() {
        for release in ["4.18.0-553.el8.x86_64", "5.7.19", "3.10"] {
            let error = check_kernel(release).expect_err("too old");
            assert!(error.to_string().contains(release), "{error}");
        }
        for release in ["5.8.0", "5.15.0-100-generic", "6.1", "10.0.0-rc1", "", "strange"] {
            check_kernel(release).expect("new enough, or unknown");
        }
    }

    #[test]
    fn every_refusal_names_its_remedy() {
        let cases = [
            (StartupError::LockedMemory { have: 65_536 }.to_string(), "ulimit -l"),
            (StartupError::OpenFiles { have: 64, need: 129 }.to_string(), "ulimit -n"),
            (
                StartupError::IoUringDenied { remedy: denied_remedy(Some("2\n")) }.to_string(),
                "io_uring_disabled",
            ),
            (StartupError::IoUringDenied { remedy: denied_remedy(None) }.to_string(), "seccomp"),
            (
                StartupError::listening(
                    SocketAddr::from(([127, 0, 0, 1], 7400)),
                    "--port",
                    io::ErrorKind::AddrInUse.into(),
                )
                .to_string(),
                "127.0.0.1:7400 is in use by another process: stop it, or choose another port \
                 with --port",
            ),
        ];
        for (line, remedy) in cases {
            assert!(line.contains(remedy), "{line}");
            assert!(!line.contains('\n'), "{line}");
        }
    }

    #[test]
    fn connections_are_limited_to_the_descriptors_there_are() {
        let allowed = |files, wanted| allow_connections(files, 2, 1, wanted).map(|a| a.connections);
        assert_eq!(allowed(20_000, 10_000).expect("room"), 10_000);
        assert_eq!(allowed(1_024, 10_000).expect("some room"), 1_024 - 192 - 128 - 44);
        assert!(allowed(192, 10_000).is_err());
        let beside_links = |files| allow_connections(files, 64, 3, 1 << 20).map(|a| a.connections);
        assert_eq!(beside_links(65_536).expect("room"), 65_536 - 65 * 64 - 24_576 - 128 - 16_384);
        assert_eq!(beside_links(65 * 64 + 400).expect("some room"), 50);
    }

    #[test]
    fn strangers_at_the_peer_ports_have_no_descriptor_of_anybody_else() {
        for (files, cores) in [(1_024, 2), (4_096, 4), (4_096, 16), (20_000, 16), (524_288, 16)] {
            let allowed = allow_connections(files, cores, 3, 10_000).expect("room");
            let (count, links) = (usize::from(cores), 2 * usize::from(cores).pow(2));
            let others = 64 * (1 + count) + 3 * links + crate::control::HTTP_CONNECTIONS_MAX;
            let all = others + allowed.connections + count * allowed.stranger_seats;
            assert!(all as u64 <= files, "{all} of {files}");
            assert!(allowed.stranger_seats > links / count);
            assert_eq!(allowed.stranger_seats == SEATS_MAX, files == 524_288);
        }
    }

    #[test]
    fn this_machine_runs_the_server() {
        check_io_uring().expect("io_uring");
        assert_ne!(random().expect("random"), random().expect("random"));
    }
}
