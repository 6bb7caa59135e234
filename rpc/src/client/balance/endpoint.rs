//! The entries of a list of servers, and their text.

use std::cell::Cell;
use std::str::FromStr;
use std::sync::Arc;

use ucrpc_transport::__private::Locator;
use ucrpc_transport::{Address, HostPort};

/// The most servers in a list. A longer one is refused.
pub const MAX_SERVERS: usize = 10_000;

/// The most bytes of a list in text.
pub const MAX_LIST: usize = 4 << 20;

/// The most bytes of one entry.
const MAX_ENTRY: usize = 4 << 10;

/// A higher weight is probably a date or a version. It is the highest that Nacos can give.
const USUAL_WEIGHT: u32 = 1_000_000;

/// The most log lines about the entries of one list.
const MAX_REMARKS: usize = 100;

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
    /// DNS says that the host name has no address. An open connection may stay, but the address may belong to somebody else now.
    pub(crate) is_absent: bool,
}

impl Endpoint {
    /// A server with the weight 1 and no tag.
    pub fn new(address: Address) -> Self {
        Self { address, weight: 1, tag: Arc::default(), host: None, is_absent: false }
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
            return Err(ResolveError::new("an entry has a control character"));
        }
        let address = address.parse().and_then(Address::with_override).map_err(ResolveError::new)?;
        if address.host_port().is_some_and(|at| at.port == 0) {
            return Err(ResolveError::new(format!("no server listens on the port of {address}")));
        }
        let mut endpoint = Self { tag: tag.as_str().into(), ..Self::new(address) };
        let digits = tag.trim_prefix('-');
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

    /// Returns true if `address` is this server's, or the one under which it was found. With a host and a port, the scheme does not matter.
    pub(crate) fn is_at(&self, address: &Address) -> bool {
        let Some((own, at)) = self.address.host_port().zip(address.host_port()) else {
            return self.address == *address;
        };
        at.port == own.port && (at.host == own.host || self.host.as_deref() == Some(&at.host))
    }

    /// Returns true if a word of the tag looks like a server. `rack:7` does only if this server's port is as short.
    fn is_another(&self, word: &str) -> bool {
        let digits = |at: &HostPort| at.port.checked_ilog10();
        let is_likely = |at: &HostPort| {
            at.port >= 1024 || at.literal().is_some() || self.address.host_port().map(digits) == Some(digits(at))
        };
        word.parse::<Address>()
            .is_ok_and(|other| Locator::split(word).is_some() || other.host_port().is_some_and(is_likely))
    }

    /// What the writer of a valid entry has probably meant otherwise.
    fn typo(&self) -> Option<String> {
        let is_number = |word: &str| word.parse::<u32>().is_ok();
        let is_unweighted = self.get("w").is_none() && !is_number(&self.tag);
        let words = || self.tag.split(' ');
        if let Some(other) = words().find(|word| !word.contains(['=', '@']) && self.is_another(word)) {
            return Some(format!("{other} is a tag of {}: give each server an entry of its own", self.address));
        }
        let weight = words().next().filter(|word| is_number(word)).or(self.get("weight")).filter(|_| is_unweighted)?;
        Some(format!("{} has the weight 1: write w={weight}", self.address))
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

/// What the log says about one entry.
#[derive(PartialEq)]
enum Remark {
    Skipped(ResolveError),
    Misread(ResolveError),
    Weight(Address, u32),
}

/// Logs the remarks that the last list of this thread did not have. A thread follows one name, and reads its list again and again.
fn report(remarks: Vec<Remark>, left_out: usize) {
    thread_local!(static REPORTED: Cell<Vec<Remark>> = const { Cell::new(Vec::new()) });
    let reported = REPORTED.try_with(Cell::take).unwrap_or_default();
    // `ucrpc servers` counts the lines with the field `typo`.
    for remark in remarks.iter().filter(|remark| !reported.contains(remark)) {
        match remark {
            Remark::Skipped(typo) => log!(warn, %typo, "an entry of a list of servers is skipped"),
            Remark::Misread(typo) => log!(warn, %typo, "an entry of a list of servers may have a mistake"),
            Remark::Weight(server, 0) => log!(warn, %server, "a server has the weight 0, and gets no calls"),
            Remark::Weight(server, weight) => log!(warn, %server, weight, "a server has an unusually high weight"),
        }
    }
    if left_out > 0 && remarks != reported {
        log!(warn, entries = left_out, "more entries of this list are invalid or unusual");
    }
    let _ = REPORTED.try_with(|reported| reported.set(remarks));
}

/// Collects the valid entries of a list. The log names the others, and servers with the weight 0 or more than a million.
///
/// # Errors
///
/// If there are more than [`MAX_SERVERS`] entries, or only invalid ones.
pub fn usable(
    entries: impl IntoIterator<Item = Result<Endpoint, ResolveError>>,
) -> Result<Vec<Endpoint>, ResolveError> {
    collect(entries.into_iter().map(|entry| (entry, None)))
}

/// As [`usable`], for entries that a person wrote. `place` and an entry's number say where it is.
pub(super) fn written(
    place: &str,
    entries: impl Iterator<Item = (usize, Result<Endpoint, ResolveError>)>,
) -> Result<Vec<Endpoint>, ResolveError> {
    collect(entries.map(|(number, entry)| {
        let at = |text: &dyn std::fmt::Display| ResolveError::new(format!("{place} {number}: {text}"));
        let typo = entry.as_ref().ok().and_then(Endpoint::typo).map(|typo| at(&typo));
        (entry.map_err(|error| at(&error)), typo)
    }))
}

fn collect(
    entries: impl Iterator<Item = (Result<Endpoint, ResolveError>, Option<ResolveError>)>,
) -> Result<Vec<Endpoint>, ResolveError> {
    let (mut list, mut remarks, mut weights, mut first) = (Vec::new(), Vec::new(), Vec::new(), None);
    for (count, (entry, typo)) in entries.enumerate() {
        remarks.extend(typo.map(Remark::Misread));
        match entry {
            _ if count == MAX_SERVERS => return Err(ResolveError::too_many()),
            Ok(endpoint) => {
                if !(1..=USUAL_WEIGHT).contains(&endpoint.weight) {
                    weights.push(Remark::Weight(endpoint.address.clone(), endpoint.weight));
                }
                list.push(endpoint);
            }
            Err(error) => {
                first.get_or_insert_with(|| error.clone());
                remarks.push(Remark::Skipped(error));
            }
        }
    }
    remarks.append(&mut weights);
    let left_out = remarks.len().saturating_sub(MAX_REMARKS);
    remarks.truncate(MAX_REMARKS);
    remarks.shrink_to_fit();
    report(remarks, left_out);
    first.filter(|_| list.is_empty()).map_or(Ok(list), Err)
}

/// Reads the text of a `file://`: one [`Endpoint`] on each line, and `#` begins a comment. Invalid lines are skipped, and the
/// log names them.
///
/// # Errors
///
/// As [`usable`], or if the text has more than [`MAX_LIST`] bytes, or a line has more than 4 KiB.
pub fn parse_list(text: &[u8]) -> Result<Vec<Endpoint>, ResolveError> {
    parse_file("", text)
}

/// As [`parse_list`]. Errors and log lines begin with `prefix`.
pub(super) fn parse_file(prefix: &str, text: &[u8]) -> Result<Vec<Endpoint>, ResolveError> {
    if text.len() > MAX_LIST {
        return Err(ResolveError::new(format!("{prefix}the list has more than {MAX_LIST} bytes")));
    }
    let lines = (1..).zip(text.trim_prefix("\u{feff}".as_bytes()).split(|byte| *byte == b'\n'));
    let lines = lines.flat_map(|(number, line)| line.split(|byte| *byte == b'\r').map(move |line| (number, line)));
    if let Some((number, _)) = lines.clone().find(|(_, line)| line.len() > MAX_ENTRY) {
        return Err(ResolveError::new(format!("{prefix}line {number}: {}", too_long())));
    }
    let entries = lines.filter_map(|(number, line)| Some((number, line.split(|byte| *byte == b'#').next()?)));
    let entries = entries.filter(|(_, entry)| !entry.trim_ascii().is_empty());
    let parse = |entry| std::str::from_utf8(entry).map_err(|_| ResolveError::new("an entry is not UTF-8"))?.parse();
    written(&format!("{prefix}line"), entries.map(|(number, entry)| (number, parse(entry))))
}
