//! The entries of a list of servers, and their text.

use std::str::FromStr;
use std::sync::Arc;

use ucrpc_transport::Address;

/// The most servers in a list. A longer one is refused.
pub const MAX_SERVERS: usize = 10_000;

/// The most bytes of a list in text.
pub const MAX_LIST: usize = 4 << 20;

/// The most bytes of one entry.
const MAX_ENTRY: usize = 4 << 10;

/// Why there is no new list of servers. The channel keeps the one that it has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ResolveError(String);

impl ResolveError {
    /// An error with this text. It is cut after 500 characters, and control characters are replaced, because it may quote a
    /// name service.
    pub fn new(text: impl std::fmt::Display) -> Self {
        Self(text.to_string().chars().take(500).map(|c| if c.is_control() { ' ' } else { c }).collect())
    }

    pub(crate) fn too_many() -> Self {
        Self::new(format!("the list has more than {MAX_SERVERS} servers"))
    }
}

/// A server of a cluster. In text it is an address, and after blanks a tag.
///
/// ```
/// # use ucrpc_rpc::cluster::Endpoint;
/// let server: Endpoint = "node7:8000 w=5 zone=b 2/8".parse()?;
/// assert_eq!((server.weight, server.get("zone"), server.partition()), (5, Some("b"), Some((2, 8))));
/// # Ok::<(), ucrpc_rpc::cluster::ResolveError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "ServerNode")]
pub struct Endpoint {
    /// Where it listens.
    pub address: Address,
    /// How many calls it can take, compared with the others. A server with 0 is left out.
    pub weight: u32,
    /// Words that describe it. The same address with another tag is another server.
    pub tag: Arc<str>,
    /// The host name under which the address was found.
    pub host: Option<Arc<str>>,
}

impl Endpoint {
    /// A server with the weight 1 and no tag.
    pub fn new(address: Address) -> Self {
        Self { address, weight: 1, tag: Arc::default(), host: None }
    }

    /// A server with a tag. If the tag is a number or has a word `w=NUMBER`, that is the weight.
    ///
    /// # Errors
    ///
    /// If the address or the weight is invalid, if there are control characters, or more than 4 KiB.
    pub fn parse(address: &str, tag: &str) -> Result<Self, ResolveError> {
        if address.len() + tag.len() > MAX_ENTRY {
            return Err(too_long());
        }
        let tag = tag.split_whitespace().collect::<Vec<_>>().join(" ");
        if [address, &tag].iter().any(|text| text.contains(char::is_control)) {
            return Err(ResolveError::new(format!("the entry of {address:?} has a control character")));
        }
        let address = address.parse().and_then(Address::with_override).map_err(ResolveError::new)?;
        if address.host_port().is_some_and(|at| at.port == 0) {
            return Err(ResolveError::new(format!("no server listens on the port of {address}")));
        }
        let mut endpoint = Self { tag: tag.as_str().into(), ..Self::new(address) };
        let digits = tag.strip_prefix('-').unwrap_or(&tag);
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if let Some(weight) = if is_number { Some(tag.as_str()) } else { endpoint.get("w") } {
            let bad = |_| ResolveError::new(format!("a weight is a number from 0 to {}, not {weight:?}", u32::MAX));
            endpoint.weight = weight.parse().map_err(bad)?;
        }
        Ok(endpoint)
    }

    /// The server at one address of this entry's host.
    pub(crate) fn found_at(&self, at: std::net::SocketAddr) -> Self {
        let host = self.address.host_port().map(|name| name.host.as_str().into());
        Self { address: self.address.with_socket_addr(at), host, ..self.clone() }
    }

    /// The value of the tag's word `key=value`.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.tag.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }

    /// `(N, M)` if the tag has a word `N/M`: the server has partition N of M, counted from 0.
    pub fn partition(&self) -> Option<(u32, u32)> {
        self.tag.split(' ').find_map(|word| {
            let (index, of) = word.split_once('/')?;
            Some((index.parse().ok()?, of.parse().ok()?)).filter(|(index, of)| index < of)
        })
    }
}

impl FromStr for Endpoint {
    type Err = ResolveError;

    fn from_str(text: &str) -> Result<Self, ResolveError> {
        let text = text.trim();
        let (address, tag) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        Self::parse(address, tag)
    }
}

fn too_long() -> ResolveError {
    ResolveError::new(format!("an entry has more than {MAX_ENTRY} bytes"))
}

/// Collects the valid entries of a list. One log line tells of the others.
///
/// # Errors
///
/// If there are more than [`MAX_SERVERS`] entries, or only invalid ones.
pub fn usable(
    entries: impl IntoIterator<Item = Result<Endpoint, ResolveError>>,
) -> Result<Vec<Endpoint>, ResolveError> {
    let (mut list, mut skipped, mut first) = (Vec::new(), 0, None);
    for entry in entries {
        match entry {
            _ if list.len() + skipped == MAX_SERVERS => return Err(ResolveError::too_many()),
            Ok(endpoint) => list.push(endpoint),
            Err(error) => (skipped, first) = (skipped + 1, first.or(Some(error))),
        }
    }
    match first {
        Some(error) if list.is_empty() => return Err(error),
        Some(first) => log!(warn, skipped, %first, "a list of servers has invalid entries"),
        None => {}
    }
    Ok(list)
}

/// Reads the text of a `file://`: one [`Endpoint`] on each line, and `#` begins a comment. Invalid lines are skipped.
///
/// # Errors
///
/// As [`usable`], or if the text has more than [`MAX_LIST`] bytes, or a line has more than 4 KiB.
pub fn parse_list(text: &[u8]) -> Result<Vec<Endpoint>, ResolveError> {
    if text.len() > MAX_LIST {
        return Err(ResolveError::new(format!("the list has more than {MAX_LIST} bytes")));
    }
    let lines = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).split(|byte| b"\r\n".contains(byte));
    if lines.clone().any(|line| line.len() > MAX_ENTRY) {
        return Err(too_long());
    }
    let entries = lines.filter_map(|line| line.split(|byte| *byte == b'#').next());
    let parse = |entry| std::str::from_utf8(entry).map_err(|_| ResolveError::new("an entry is not UTF-8"))?.parse();
    usable(entries.filter(|entry| !entry.trim_ascii().is_empty()).map(parse))
}
