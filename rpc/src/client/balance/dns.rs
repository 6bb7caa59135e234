//! `dns://` and `dlist://`: each address of a host name is a server.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use ucrpc_transport::HostPort;

use super::endpoint::{Endpoint, ResolveError};
use super::resolver::Feed;

/// The time between two look-ups. The system's resolver does not tell how long a record lives.
const PERIOD: Duration = Duration::from_secs(5);

/// An address leaves after so many answers without it, because some name servers answer with a random part of the set. If
/// the server is gone, its connection tells sooner.
const ABSENCES: u32 = 12;

/// An entry, and for each of its addresses how many answers in a row have lacked it.
struct Name {
    entry: Endpoint,
    known: BTreeMap<SocketAddr, u32>,
}

pub(super) struct Names(Vec<Name>);

impl Names {
    pub(super) fn new(entries: Vec<Endpoint>) -> Self {
        Self(entries.into_iter().map(|entry| Name { entry, known: BTreeMap::new() }).collect())
    }

    /// Looks up all names until the channel is gone.
    pub(super) fn follow(mut self, feed: &Feed, mut look_up: impl FnMut(&HostPort) -> io::Result<Vec<SocketAddr>>) {
        loop {
            let (list, failure) = self.look(&mut look_up);
            if !list.is_empty() {
                feed.send(Ok(list));
            }
            failure.into_iter().for_each(|error| feed.send(Err(error)));
            if !feed.wait(PERIOD) {
                return;
            }
        }
    }

    /// All servers, and the last failure. A name that fails keeps its addresses.
    pub(super) fn look(
        &mut self,
        mut look_up: impl FnMut(&HostPort) -> io::Result<Vec<SocketAddr>>,
    ) -> (Vec<Endpoint>, Option<ResolveError>) {
        let (mut list, mut failure) = (Vec::new(), None);
        for Name { entry, known } in &mut self.0 {
            let Some(name) = entry.address.host_port() else {
                list.push(entry.clone());
                continue;
            };
            match look_up(name) {
                Ok(found) if !found.is_empty() => {
                    known.values_mut().for_each(|absences| *absences += 1);
                    // A host with both kinds of addresses is still one server.
                    let has_v4 = found.iter().any(SocketAddr::is_ipv4);
                    known.extend(found.into_iter().filter(|at| at.is_ipv4() == has_v4).map(|at| (at, 0)));
                    known.retain(|_, absences| *absences < ABSENCES);
                }
                Ok(_) => failure = Some(ResolveError::new(format!("{} has no address", name.host))),
                Err(error) => failure = Some(ResolveError::new(format!("cannot look up {}: {error}", name.host))),
            }
            list.extend(known.keys().map(|at| entry.found_at(*at)));
        }
        (list, failure)
    }
}

/// Asks the system's resolver.
pub(super) fn system(name: &HostPort) -> io::Result<Vec<SocketAddr>> {
    (name.host.as_str(), name.port).to_socket_addrs().map(Iterator::collect)
}
