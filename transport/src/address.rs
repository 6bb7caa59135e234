//! Addresses. The scheme selects the transport.

use std::{fmt, net::SocketAddr, path::PathBuf, str::FromStr};

use crate::locator::Locator;
use crate::{Error, ErrorKind};

/// A host name or IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// A host name, an IPv4 address, or an IPv6 address without brackets. A link-local one ends with its interface:
    /// `fe80::1%eth0`.
    pub host: String,
    /// The TCP port. When listening, 0 lets the system choose one.
    pub port: u16,
}

impl HostPort {
    /// Returns the socket address if the host is an IP address. Never asks a name server.
    ///
    /// An address with the name of an interface has none, because only the system knows the interface's number.
    pub fn literal(&self) -> Option<SocketAddr> {
        if self.host.contains('%') {
            return format!("[{}]:{}", self.host, self.port).parse().ok();
        }
        Some(SocketAddr::new(self.host.parse().ok()?, self.port))
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        let host = match address {
            SocketAddr::V6(at) if at.scope_id() != 0 => format!("{}%{}", at.ip(), at.scope_id()),
            _ => address.ip().to_string(),
        };
        Self { host, port: address.port() }
    }
}

/// An address to listen on or to connect to. Its scheme selects the transport.
///
/// ```
/// use ucrpc_transport::Address;
/// let address: Address = "node7:8000".parse()?;
/// assert_eq!(address.to_string(), "auto://node7:8000");
/// assert!("ucx://[::1]:8000".parse::<Address>().is_ok());
/// assert!("http://node7:8000".parse::<Address>().is_err());
/// # Ok::<(), ucrpc_transport::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Address {
    /// `auto://host:port` or `host:port`: shared memory between processes of one user on one host, RDMA between hosts
    /// that have it and the same cluster key. Otherwise it uses TCP on the same socket, and reports the reason.
    Auto(HostPort),
    /// `ucx://host:port`: uses UCX, or fails with an error that says why it can't.
    Ucx(HostPort),
    /// `tcp://host:port`: plain TCP, never UCX.
    Tcp(HostPort),
    /// `ucx+cm://host:port`: UCX's own connection manager, compatible with Curve's brpc.
    ///
    /// This protocol has neither a goodbye nor flow control. When a connection ends, the error is [`ErrorKind::Reset`]
    /// unless the peer is ucrpc too, because UCX does not distinguish a close from a crash. A connection stays with the
    /// dispatcher that listens. UCX must have `tcp` among its transports (`UCX_TLS`).
    UcxCm(HostPort),
    /// `unix:///path`: a Unix stream socket.
    Unix(PathBuf),
    /// `shm:///path`: shared memory between processes of one host, without UCX. The Unix socket at this path connects
    /// them. If they can't share memory, connecting fails.
    ///
    /// Between processes of the same user, large frames are read in place. Other users can connect if the permissions
    /// of the socket's file allow it. Everything is copied then.
    Shm(PathBuf),
    /// `mem://name`: a connection within this process.
    Mem(String),
}

/// Longest path of a Unix socket, bytes: the size of `sun_path` without its final zero.
const MAX_UNIX_PATH: usize = 107;

impl Address {
    /// The scheme, without `://`.
    pub fn scheme(&self) -> &'static str {
        match self {
            Self::Auto(_) => "auto",
            Self::Ucx(_) => "ucx",
            Self::Tcp(_) => "tcp",
            Self::UcxCm(_) => "ucx+cm",
            Self::Unix(_) => "unix",
            Self::Shm(_) => "shm",
            Self::Mem(_) => "mem",
        }
    }

    /// Host and port, for schemes that have them.
    pub fn host_port(&self) -> Option<&HostPort> {
        match self {
            Self::Auto(hp) | Self::Ucx(hp) | Self::Tcp(hp) | Self::UcxCm(hp) => Some(hp),
            Self::Unix(_) | Self::Shm(_) | Self::Mem(_) => None,
        }
    }

    /// The same address with the port that the system chose.
    #[must_use]
    pub fn with_socket_addr(&self, bound: SocketAddr) -> Self {
        let hp = HostPort::from(bound);
        match self {
            Self::Auto(_) => Self::Auto(hp),
            Self::Ucx(_) => Self::Ucx(hp),
            Self::Tcp(_) => Self::Tcp(hp),
            Self::UcxCm(_) => Self::UcxCm(hp),
            Self::Unix(_) | Self::Shm(_) | Self::Mem(_) => self.clone(),
        }
    }

    /// Applies the environment variable `UCRPC_TRANSPORT` (`tcp`, `ucx` or `auto`) to an `auto://` address. Other
    /// addresses stay the same.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the variable holds anything else, so that a typing error does not go unnoticed. Also if
    /// it would take the address away from `UCRPC_REQUIRE`.
    pub fn with_override(self) -> Result<Self, Error> {
        let Self::Auto(hp) = self else { return Ok(self) };
        match std::env::var("UCRPC_TRANSPORT").as_deref() {
            Ok(other @ ("tcp" | "ucx")) if is_rdma_required()? => {
                let text =
                    format!("UCRPC_TRANSPORT={other} allows TCP, which UCRPC_REQUIRE=rdma forbids: unset one of them");
                Err(Error::new(ErrorKind::Invalid, text))
            }
            Ok("tcp") => Ok(Self::Tcp(hp)),
            Ok("ucx") => Ok(Self::Ucx(hp)),
            Ok("auto" | "") | Err(std::env::VarError::NotPresent) => Ok(Self::Auto(hp)),
            other => Err(Error::new(
                ErrorKind::Invalid,
                format!(
                    "UCRPC_TRANSPORT must be tcp, ucx or auto, not {:?}",
                    other.unwrap_or("bytes that are not UTF-8")
                ),
            )),
        }
    }
}

/// Reads the environment variable `UCRPC_REQUIRE`.
pub(crate) fn is_rdma_required() -> Result<bool, Error> {
    match std::env::var_os("UCRPC_REQUIRE").unwrap_or_default() {
        value if value.is_empty() || value == "rdma" => Ok(!value.is_empty()),
        other => Err(Error::new(ErrorKind::Invalid, format!("UCRPC_REQUIRE must be rdma or empty, not {other:?}"))),
    }
}

/// The text for an error. It may be the name of a cluster, with a password before an `@` or a token after a `?`.
fn quoted(text: &str) -> String {
    if text.contains(['@', '?']) {
        "(not shown, because it may have a password)".to_owned()
    } else {
        format!("{text:?}")
    }
}

fn host_port(text: &str) -> Result<HostPort, Error> {
    let bad = |why: &str| Error::new(ErrorKind::Invalid, format!("{why} in address {}: write host:port", quoted(text)));
    if text.contains(',') {
        return Err(bad("several servers"));
    }
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, port) = rest.split_once("]:").ok_or_else(|| bad("no port after the IPv6 address"))?;
            let (ip, interface) = host.split_once('%').unwrap_or((host, "?"));
            if ip.parse::<std::net::Ipv6Addr>().is_err() || interface.is_empty() {
                return Err(bad("a bad IPv6 address"));
            }
            (host, port)
        }
        None => {
            let (host, port) = text.rsplit_once(':').ok_or_else(|| bad("no port"))?;
            // An IPv6 address has at least two colons of its own. One more is a part of MVAPICH's or braft's notation.
            match host.matches(':').count() {
                0 => {}
                1 if !text.contains("::") => return Err(bad(&format!("the extra part {}", quoted(port)))),
                _ => return Err(bad("an IPv6 address without brackets")),
            }
            (host, port)
        }
    };
    if host.is_empty() || host.len() > 253 || host.contains(|c: char| c.is_whitespace() || c.is_control() || c == '/') {
        return Err(bad("a bad host"));
    }
    let port = port.parse().map_err(|_| bad("a bad port"))?;
    Ok(HostPort { host: host.to_owned(), port })
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (scheme, rest) = match Locator::split(text) {
            Some(Locator { written_scheme, rest }) => (written_scheme, rest),
            // `unix:/path`, as others write it.
            None => match text.split_once(':') {
                Some((scheme, path)) if path.starts_with('/') => (scheme, path),
                _ => ("auto", text),
            },
        };
        match scheme.to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto(host_port(rest)?)),
            "ucx" => Ok(Self::Ucx(host_port(rest)?)),
            "tcp" => Ok(Self::Tcp(host_port(rest)?)),
            "ucx+cm" => Ok(Self::UcxCm(host_port(rest)?)),
            "unix" | "shm" if rest.is_empty() || rest.len() > MAX_UNIX_PATH || rest.contains('\0') => Err(Error::new(
                ErrorKind::Invalid,
                format!("a Unix socket path has 1 to {MAX_UNIX_PATH} bytes, {text:?} does not"),
            )),
            "unix" => Ok(Self::Unix(rest.into())),
            "shm" => Ok(Self::Shm(rest.into())),
            "mem" if rest.is_empty() => Err(Error::new(ErrorKind::Invalid, "mem:// needs a name")),
            "mem" => Ok(Self::Mem(rest.to_owned())),
            _ => Err(Error::new(
                ErrorKind::Invalid,
                format!(
                    "unknown scheme {} in {}: use auto, ucx, tcp, ucx+cm, unix, shm or mem",
                    quoted(scheme),
                    quoted(text)
                ),
            )),
        }
    }
}

impl TryFrom<&str> for Address {
    type Error = Error;

    fn try_from(text: &str) -> Result<Self, Error> {
        text.parse()
    }
}

impl From<&Self> for Address {
    fn from(address: &Self) -> Self {
        address.clone()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", self.scheme())?;
        match self {
            Self::Auto(hp) | Self::Ucx(hp) | Self::Tcp(hp) | Self::UcxCm(hp) => hp.fmt(f),
            Self::Unix(path) | Self::Shm(path) => path.display().fmt(f),
            Self::Mem(name) => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scheme_round_trips() {
        for text in [
            "auto://a:1",
            "ucx://10.0.0.1:65535",
            "tcp://[::1]:80",
            "ucx+cm://[fe80::1]:9",
            "tcp://[fe80::1%eth0]:9",
            "unix:///tmp/x.sock",
            "shm:///tmp/x.sock",
            "mem://a b",
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!(address.to_string().parse::<Address>().unwrap(), address);
        }
        for (text, usual) in
            [("h:7", "auto://h:7"), ("TCP://h:7", "tcp://h:7"), ("unix:/run/x.sock", "unix:///run/x.sock")]
        {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), usual);
        }
    }

    #[test]
    fn a_link_local_address_keeps_its_interface() {
        let at: SocketAddr = "[fe80::1%3]:80".parse().unwrap();
        let host = HostPort::from(at);
        assert_eq!((host.host.as_str(), host.literal()), ("fe80::1%3", Some(at)));
        assert_eq!(Address::Tcp(host).to_string().parse::<Address>().unwrap().host_port().unwrap().literal(), Some(at));
    }

    #[test]
    fn bad_addresses_say_what_is_wrong() {
        for (text, part) in [
            ("h", "no port"),
            ("tcp://h:70000", "bad port"),
            ("tcp://::1:80", "without brackets"),
            ("tcp://::1", "without brackets"),
            ("10.0.0.2:8:mlx5_0", "the extra part \"mlx5_0\""),
            ("tcp://[::1]", "no port after"),
            ("tcp://[nope]:1", "bad IPv6"),
            ("tcp://[nope%eth0]:1", "bad IPv6"),
            ("tcp://[fe80::1%]:1", "bad IPv6"),
            ("tcp://:1", "bad host"),
            ("tcp://a b:1", "bad host"),
            ("a:1,b:1", "several servers"),
            ("tcp:/h:1", "bad host"),
            ("http://h:1", "unknown scheme"),
            ("unix://", "path"),
            ("shm://", "path"),
            ("mem://", "name"),
        ] {
            let error = text.parse::<Address>().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(error.text().contains(part), "{text}: {error}");
        }
        let long = format!("unix:///{}", "x".repeat(107));
        assert!(long.parse::<Address>().is_err());
    }
}
