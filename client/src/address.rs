//! Where a server listens: a host as the cluster names it, and a port.

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;

/// For how long each of several addresses of a host is tried.
const TRIAL_TIMEOUT: Duration = Duration::from_millis(200);

/// A host and a port. IPv6 hosts stand without brackets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Address {
    /// A host name or an IP address.
    pub host: Box<str>,
    /// The port, not 0.
    pub port: u16,
}

impl Address {
    /// The socket address. A host that is not an IP address is looked up, which may block for as
    /// long as the system's resolver allows. Of several it is the first that takes a connection
    /// within a fifth of a second, or else the first.
    ///
    /// # Errors
    /// If the host is not known.
    pub fn resolve(&self) -> io::Result<SocketAddr> {
        listening(&self.resolve_all()?).ok_or_else(no_address)
    }

    /// All socket addresses, the preferred one first. A server may listen on only one of them.
    pub(crate) fn resolve_all(&self) -> io::Result<Vec<SocketAddr>> {
        Ok((&*self.host, self.port).to_socket_addrs()?.collect())
    }
}

/// `localhost` often stands for `::1` first, where a server may not listen.
fn listening(sockets: &[SocketAddr]) -> Option<SocketAddr> {
    let connect = |socket| TcpStream::connect_timeout(&socket, TRIAL_TIMEOUT).map(|_| socket);
    let reached = (sockets.len() > 1).then(|| first_reached(sockets.iter().copied(), connect));
    reached.and_then(Result::ok).or(sockets.first().copied())
}

/// What `connect` makes of the first socket address at which it succeeds, or its last error.
pub(crate) fn first_reached<T>(
    sockets: impl Iterator<Item = SocketAddr>,
    mut connect: impl FnMut(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut last = no_address();
    for socket in sockets {
        match connect(socket) {
            Ok(made) => return Ok(made),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the host has no address")
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address { host: address.ip().to_string().into(), port: address.port() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(formatter, "[{}]:{}", self.host, self.port)
        } else {
            write!(formatter, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for Address {
    type Err = String;

    /// Reads `HOST:PORT`, `[IPV6]:PORT` or, as MOVED writes it, `IPV6:PORT`.
    fn from_str(text: &str) -> Result<Address, String> {
        let (host, port) =
            text.rsplit_once(':').ok_or_else(|| format!("`{text}` is not HOST:PORT"))?;
        let port = match port.parse() {
            Ok(port) if port != 0 => port,
            _ => return Err(format!("`{port}` in `{text}` is not a port")),
        };
        let host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        if host.is_empty() || host.contains(char::is_whitespace) {
            return Err(format!("`{text}` names no host"));
        }
        Ok(Address { host: host.into(), port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_written() {
        for (text, host, port, written) in [
            ("127.0.0.1:7400", "127.0.0.1", 7400, "127.0.0.1:7400"),
            ("localhost:1", "localhost", 1, "localhost:1"),
            ("[::1]:7400", "::1", 7400, "[::1]:7400"),
            ("::1:7400", "::1", 7400, "[::1]:7400"),
        ] {
            let address: Address = text.parse().expect(text);
            assert_eq!((&*address.host, address.port), (host, port));
            assert_eq!(address.to_string(), written);
        }
        for wrong in ["", "7400", ":7400", "host:", "host:0", "host:65536", "a b:1", "host:1x"] {
            assert!(wrong.parse::<Address>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn of_several_addresses_the_one_is_taken_at_which_a_server_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let open = listener.local_addr().expect("its address");
        let closed = SocketAddr::from(([127, 0, 0, 2], open.port()));
        assert_eq!(listening(&[closed, open]), Some(open));
        assert_eq!(listening(&[closed, closed]), Some(closed));
    }

    #[test]
    fn the_addresses_of_a_host_are_tried_until_one_is_reached() {
        let sockets = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connect = |socket: SocketAddr| match socket.port() {
            1 => Err(io::ErrorKind::ConnectionRefused.into()),
            port => Ok(port),
        };
        assert_eq!(first_reached(sockets.into_iter(), connect).ok(), Some(2));
    }
}
