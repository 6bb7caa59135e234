//! Consistent hashing. The ring equals brpc's, so that clients of both send a key to the same server.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use ucrpc_transport::Address;

use super::hash::{md5, murmur3};

/// How servers get their points on the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hash {
    /// MurmurHash3, as brpc's `c_murmurhash`.
    #[doc(alias = "c_murmurhash")]
    Murmur3,
    /// The first four bytes of MD5, as brpc's `c_md5`.
    #[doc(alias = "c_md5")]
    Md5,
    /// Four points from each MD5, as brpc's `c_ketama`.
    #[doc(alias = "c_ketama")]
    Ketama,
}

impl Hash {
    /// The [request code](crate::client::Call::request_code) of a key: brpc's `MurmurHash32` or `MD5Hash32`.
    pub fn of(self, key: impl AsRef<[u8]>) -> u32 {
        if self == Self::Murmur3 { murmur3(key.as_ref(), 0) } else { md5(key.as_ref())[0] }
    }
}

/// A server as brpc writes it. The transport is left out, so that all clients agree.
pub(crate) fn name_of(address: &Address) -> String {
    match (address, address.host_port()) {
        (_, Some(at)) => at.literal().map_or_else(|| at.to_string(), |literal| literal.to_string()),
        (Address::Unix(path) | Address::Shm(path), _) => format!("unix:{}", path.display()),
        _ => address.to_string(),
    }
}

/// Decides who gets a point that two servers have. brpc compares IPv4 addresses as a little-endian machine reads them.
fn rank(name: &str) -> (u32, u16, &str) {
    match name.parse() {
        Ok(SocketAddr::V4(at)) => (u32::from_le_bytes(at.ip().octets()), at.port(), name),
        _ => (u32::MAX, 0, name),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ring {
    names: Vec<String>,
    /// Sorted hashes, each with its server's place in `names`.
    points: Vec<(u32, u32)>,
    /// For each of equal stretches of the ring, the first point that is not before it. That saves a binary search.
    starts: Vec<u32>,
}

impl Ring {
    /// The ring of other servers, with so many points `each`. Servers that stay are not hashed again.
    pub(crate) fn with(&self, names: Vec<String>, hash: Hash, each: u32) -> Self {
        let mut before: HashMap<&String, usize> = self.names.iter().zip(0..).collect();
        let (mut moved, mut fresh, mut text) = (vec![None; self.names.len()], Vec::new(), String::new());
        for (server, name) in (0..).zip(&names) {
            if let Some(was) = before.remove(name) {
                moved[was] = Some(server);
                continue;
            }
            for number in 0..if hash == Hash::Ketama { each.div_ceil(4) } else { each } {
                text.clear();
                let _ = write!(text, "{name}-{number}");
                match hash {
                    Hash::Ketama => fresh.extend(md5(text.as_bytes()).map(|point| (point, server))),
                    _ => fresh.push((hash.of(&text), server)),
                }
            }
        }
        let stay = self.points.iter().filter_map(|(point, was)| Some((*point, moved[*was as usize]?)));
        let mut points: Vec<(u32, u32)> = stay.chain(fresh).collect();
        let ranks: Vec<_> = names.iter().map(|name| rank(name)).zip(0..).collect();
        // This sort makes use of the part that is in order already.
        points.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| ranks[a.1 as usize].cmp(&ranks[b.1 as usize])));
        let (stretches, mut starts) = (points.len() / 2 + 1, Vec::new());
        for (at, (point, _)) in (0..).zip(&points) {
            starts.resize(stretch(*point, stretches) + 1, at);
        }
        starts.resize(stretches, points.len() as u32);
        Self { names, points, starts }
    }

    /// The servers along the ring, from the first point that is not below `code`.
    pub(crate) fn from(&self, code: u32) -> impl Iterator<Item = usize> {
        let start = self.starts.get(stretch(code, self.starts.len())).map_or(0, |start| *start as usize);
        let below = self.points[start..].iter().take_while(|(point, _)| *point < code).count();
        let (before, after) = self.points.split_at(start + below);
        after.iter().chain(before).map(|(_, server)| *server as usize)
    }
}

fn stretch(code: u32, stretches: usize) -> usize {
    ((u64::from(code) * stretches as u64) >> 32) as usize
}
