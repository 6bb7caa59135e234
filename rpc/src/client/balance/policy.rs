//! The settings that decide which servers of a list a channel uses, and how it chooses among them.

use std::str::FromStr;

use ucrpc_transport::{Error, ErrorKind};

use super::endpoint::{Endpoint, MAX_SERVERS, ResolveError};
use super::hash::murmur3;
use super::ring::{Hash, name_of};

/// How a channel chooses the server for a call. It also parses from brpc's names: `"c_md5".parse()`.
///
/// All balancers except [`Self::Ring`] skip a server whose latency exceeds both 10 ms and 100 times the median. For a new stream,
/// they also skip a server whose connections already have `max_streams` streams. [`Self::Turns`] and [`Self::Random`] do not avoid
/// a server that is only ten times slower than the others.
///
/// # Servers that fail
///
/// | an attempt ends with | it counts as |
/// |---|---|
/// | a timeout, a broken connection, `ERESPONSE`, or `EINTERNAL` without the metadata `grpc-status` | a failure |
/// | `unavailable` (`EAGAIN`), `ENOSERVICE` or `ENOMETHOD` | a failure, unless the call was made through `Channel::all` |
/// | `ELIMIT`, `ELOGOFF` or `EOVERCROWDED` before the handler ran | a refusal |
/// | any other error | an answer, which does not lower the latency estimate |
///
/// Every balancer ejects a server after ten failures or refusals in a row, even if that leaves only a minority of the servers. An
/// ejected server gets one call at a time as a probe, after pauses that grow from 0.1 s to 5 s. Its first answer or a new
/// connection ends the ejection. If all servers are ejected, all get calls.
///
/// - A server that hangs is ejected sooner. It counts as hanging if a call fails after 100 ms or more in which the server has
///   answered nothing, or if it leaves several calls unanswered for a second. In both cases, the silence must last more than eight
///   times the median latency of all servers. A ring does not use the second rule, because slow calls must not move keys.
/// - If every server has had a failure within its last 20 attempts, the requests are probably at fault. While that is so, errors
///   eject no further server.
/// - A server that fails only some of its calls is avoided through its latency estimate. That works while such servers are a
///   minority, and not on a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "LoadBalancer")]
pub enum Balance {
    /// Draws two servers, and takes the one with the lower `latency x (calls in flight + 1)`. One of the two is near, if
    /// there is a near server. The default of a cluster. Its names are `p2c` and `la`.
    ///
    /// Open streams count as calls in flight. The latency is estimated as follows:
    ///
    /// - The estimate is a moving average over eight responses. Only one call to a server is timed at once, so a single stall does
    ///   not count for every call that waited in it. A stream is timed only until it opens.
    /// - A failure counts as eight times the current estimate, and a refusal as twice the estimate. Other errors of a handler can
    ///   raise the estimate, but never lower it.
    /// - While a server gets no calls, its estimate moves half way to the median of all servers in each second, so a slow server
    ///   is tried again after a while. A new server starts with the median.
    ///
    /// In an idle cluster, servers with a low weight get more than their share. If there is only one call at a time, the slowest
    /// server gets almost none.
    #[doc(alias = "la")]
    P2c,
    /// One after the other, whatever their weights. The default for fixed addresses. Its name is `rr`.
    #[doc(alias("rr", "round_robin"))]
    Turns,
    /// At random, by weight. Its names are `random`, `wr` and `wrr`.
    #[doc(alias("wr", "wrr"))]
    Random,
    /// Calls with the same [key](crate::client::Call::key) go to the same server, whatever its weight. Its names are
    /// `c_murmurhash`, `c_md5` and `c_ketama`.
    ///
    /// If a server is down, paused or ejected, only its keys move to other servers. Slow calls move no keys, and repeated failures
    /// of one key count as one. A call waits up to a second for its own server to connect.
    ///
    /// Clients of ucrpc and of brpc choose the same server for the same request code, if they have the same
    /// [number of points](crate::client::ChannelBuilder::ring_points). `key` always computes that code with brpc's `MurmurHash32`.
    /// To match brpc clients that use `MD5Hash32`, write `.request_code(Hash::Md5.of(key))`. brpc hashes the IP addresses of
    /// servers, so use `dlist://` instead of `list://` for host names.
    #[doc(alias = "consistent_hashing")]
    Ring(Hash),
}

impl FromStr for Balance {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        Ok(match name {
            "p2c" | "la" => Self::P2c,
            "rr" => Self::Turns,
            "random" | "wr" | "wrr" => Self::Random,
            "c_murmurhash" => Self::Ring(Hash::Murmur3),
            "c_md5" => Self::Ring(Hash::Md5),
            "c_ketama" => Self::Ring(Hash::Ketama),
            _ => {
                let text = format!("unknown balancer {name:?}: use p2c, rr, random, c_murmurhash, c_md5 or c_ketama");
                return Err(Error::new(ErrorKind::Invalid, text));
            }
        })
    }
}

/// The most points of a server on the ring. With the longest list, they take 100 MB.
const MAX_RING_POINTS: u32 = 1000;

type IsNear = Box<dyn Fn(&Endpoint) -> bool + Send + Sync>;

pub(crate) struct Policy {
    pub(crate) balance: Balance,
    pub(crate) ring_points: u32,
    pub(crate) near: Option<IsNear>,
    pub(crate) allow_empty: bool,
    pub(crate) subset: Option<usize>,
    /// This client's number, and how many there are.
    pub(crate) client: Option<(u32, u32)>,
    /// Chooses the subset of a client without a number.
    seed: u32,
}

impl Policy {
    pub(crate) fn new(balance: Balance) -> Self {
        let seed = fastrand::u32(..);
        Self { balance, ring_points: 100, near: None, allow_empty: false, subset: None, client: None, seed }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let mistake = match (self.subset, self.client) {
            (Some(0), _) => "a subset needs at least one server",
            (Some(_), _) if matches!(self.balance, Balance::Ring(_)) => "a ring needs all servers: leave out `subset`",
            (None, Some(_)) => "`client` chooses a subset: set its size with `subset`",
            (_, Some((index, of))) if index >= of => "clients are counted from 0: the index must be below their number",
            _ if !(1..=MAX_RING_POINTS).contains(&self.ring_points) => "a server has 1 to 1000 points on the ring",
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Invalid, mistake))
    }

    /// The servers of a new list, each once. They are sorted, or in the order in which a subset takes them.
    pub(crate) fn admit(&self, mut list: Vec<Endpoint>) -> Result<Vec<Endpoint>, ResolveError> {
        if list.len() > MAX_SERVERS {
            return Err(ResolveError::too_many());
        }
        list.retain(|endpoint| endpoint.weight > 0);
        if list.is_empty() && !self.allow_empty {
            return Err(ResolveError::new("the list has no server"));
        }
        sort(&mut list);
        list.dedup_by(|a, b| a.address == b.address && a.tag == b.tag);
        for part in list.chunk_by_mut(|a, b| a.partition() == b.partition()).filter(|_| self.subset.is_some()) {
            let (seed, start) = match self.client {
                // The slices of a common shuffle begin at even distances, so servers differ by one client at most.
                Some((index, of)) => (0, (u64::from(index) * part.len() as u64 / u64::from(of)) as usize),
                None => (self.seed, 0),
            };
            part.sort_by_cached_key(|at| murmur3(name_of(&at.address).as_bytes(), seed));
            part.rotate_left(start);
        }
        Ok(list)
    }

    /// The servers to use of an admitted list. A subset keeps those that are gone, to notice their return, and takes one more
    /// for each.
    pub(crate) fn select(&self, list: &[Endpoint], is_gone: impl Fn(&Endpoint) -> bool) -> Vec<Endpoint> {
        let Some(size) = self.subset else { return list.to_vec() };
        let mut chosen = Vec::new();
        for part in list.chunk_by(|a, b| a.partition() == b.partition()) {
            let last = (0..part.len()).filter(|at| !is_gone(&part[*at])).nth(size - 1);
            chosen.extend_from_slice(last.map_or(part, |last| &part[..=last]));
        }
        sort(&mut chosen);
        chosen
    }
}

fn sort(list: &mut [Endpoint]) {
    list.sort_by_cached_key(|at| (at.partition(), at.address.to_string(), at.tag.clone(), at.weight));
}
