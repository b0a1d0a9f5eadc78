//! Hosts of their own for the nodes of a cluster, and a router between them that drops packets.
//!
//! A proxy answers calls and probes itself, so that nodes behind one never see what the kernel does
//! where packets vanish. Here each host is a network namespace, and so is the router, in which the
//! thread of the test lives with all that it starts. Nothing of it is seen from outside, and it
//! goes with the last process. That takes `ip`, and rights which tests do not have everywhere.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The network namespace of the calling thread.
const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// What one node sends to another.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    pub from: u16,
    pub to: u16,
    /// Only what goes to this port.
    pub port: Option<u16>,
}

impl Way {
    pub fn new(from: u16, to: u16) -> Way {
        Way { from, to, port: None }
    }
}

/// See the module's description. It stays with the thread that has made it.
pub struct Hosts {
    /// Where that thread was before.
    outside: File,
    namespaces: Vec<File>,
}

impl Hosts {
    /// So many hosts, which all reach each other.
    pub fn new(count: u16) -> io::Result<Hosts> {
        let mut hosts = Hosts { outside: File::open(OWN_NAMESPACE)?, namespaces: Vec::new() };
        for _ in 0..count {
            hosts.namespaces.push(enter_new()?);
        }
        enter_new()?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        (1..=count).try_for_each(|node| hosts.plug_in(node))?;
        Ok(hosts)
    }

    pub fn address(node: u16) -> IpAddr {
        Ipv4Addr::new(10, 0, node as u8, 2).into()
    }

    /// Lets a command run on the host of `node`.
    pub fn place(&self, node: u16, command: &mut Command) {
        let namespace = self.namespace(node);
        // SAFETY: between fork and exec it makes one system call, with a descriptor that is open
        // for as long as the hosts are there.
        unsafe { command.pre_exec(move || enter(namespace)) };
    }

    /// Drops what takes this way, and tells nobody.
    pub fn cut(&self, way: Way) {
        rule("add", way);
    }

    /// Lets it through again.
    pub fn join(&self, way: Way) {
        rule("del", way);
    }

    fn namespace(&self, node: u16) -> RawFd {
        self.namespaces[usize::from(node) - 1].as_raw_fd()
    }

    /// Connects a host to the router.
    fn plug_in(&self, node: u16) -> io::Result<()> {
        let path = format!("/proc/{}/fd/{}", std::process::id(), self.namespace(node));
        for words in [
            format!("link add name host{node} type veth peer name router netns {path}"),
            format!("address add 10.0.{node}.1/24 dev host{node}"),
            format!("link set dev host{node} up"),
        ] {
            run(ip(&words))?;
        }
        for words in [
            "link set dev lo up".to_owned(),
            format!("address add {}/24 dev router", Hosts::address(node)),
            "link set dev router up".to_owned(),
            format!("route add default via 10.0.{node}.1"),
        ] {
            let mut command = ip(&words);
            self.place(node, &mut command);
            run(command)?;
        }
        Ok(())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // Without the right to come back it has not left.
        let _ = enter(self.outside.as_raw_fd());
    }
}

fn rule(verb: &str, Way { from, to, port }: Way) {
    let port = port.map(|port| format!(" ipproto 6 dport {port}")).unwrap_or_default();
    let (from, to) = (Hosts::address(from), Hosts::address(to));
    run(ip(&format!("rule {verb} from {from} to {to}{port} blackhole")))
        .expect("the router does it");
}

fn ip(words: &str) -> Command {
    let mut command = Command::new("ip");
    command.args(words.split(' '));
    command
}

fn run(mut command: Command) -> io::Result<()> {
    let output = command.output()?;
    let complaint = || io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned());
    output.status.success().then_some(()).ok_or_else(complaint)
}

/// Moves the calling thread to a new namespace, and returns that.
fn enter_new() -> io::Result<File> {
    // SAFETY: the call takes no pointer, and touches this thread alone.
    checked(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    File::open(OWN_NAMESPACE)
}

fn enter(namespace: RawFd) -> io::Result<()> {
    // SAFETY: as above.
    checked(unsafe { libc::setns(namespace, libc::CLONE_NEWNET) })
}

fn checked(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
