//! The addresses of a name service's hosts. ureq would look them up for each request, even on an open connection, so that an outage
//! of DNS would become one of the name service.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Condvar, PoisonError};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::Mutex;

/// Addresses that are older than this are looked up again by the next request.
const MAX_AGE: Duration = Duration::from_secs(5);

/// How long a request waits for a lookup if it has older addresses to use instead. A later answer serves the next request.
const GRACE: Duration = Duration::from_millis(100);

/// The most addresses of one host. ureq takes no more.
const MAX_ADDRESSES: usize = 16;

#[derive(Debug, Default)]
enum Lookup {
    #[default]
    Due,
    Running {
        since: Instant,
    },
    Done {
        at: Instant,
    },
}

#[derive(Debug, Default)]
struct Host {
    /// The result of the last lookup that has succeeded.
    known: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    error: Option<String>,
    lookup: Lookup,
}

impl Host {
    /// Takes the result of a lookup. Known addresses keep their order, because DNS shuffles them, and a client that takes the
    /// next one after each failure must get to all.
    fn update(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.lookup = Lookup::Done { at: Instant::now() };
        match found {
            Ok(found) if !found.is_empty() => {
                self.known.retain(|address| found.contains(address));
                for address in found {
                    if self.known.len() < MAX_ADDRESSES && !self.known.contains(&address) {
                        self.known.push(address);
                    }
                }
                self.error = None;
            }
            Ok(_) => self.error = Some("host not found".to_owned()),
            Err(error) => self.error = Some(error.to_string()),
        }
    }
}

/// The last known addresses of each `host:port`. Clones share them.
#[derive(Debug, Default, Clone)]
pub(crate) struct Addresses(Arc<(Mutex<HashMap<String, Host>>, Condvar)>);

impl Addresses {
    /// Starts a lookup of `name` if one is due and none is running.
    pub(crate) fn refresh(&self, name: &str) {
        let mut hosts = self.0.0.lock();
        let host = hosts.entry(name.to_owned()).or_default();
        match (&host.lookup, name.parse()) {
            (Lookup::Running { .. }, _) => {}
            (Lookup::Done { at }, _) if at.elapsed() < MAX_AGE => {}
            (_, Ok(literal)) => host.update(Ok(vec![literal])),
            (_, Err(_)) => match self.start_lookup(name) {
                Ok(()) => host.lookup = Lookup::Running { since: Instant::now() },
                Err(error) => host.update(Err(error)),
            },
        }
    }

    /// Returns at least one address. Waits for up to `timeout` only if no lookup of `name` has ever succeeded.
    pub(crate) fn of(&self, name: &str, timeout: Duration) -> Result<Vec<SocketAddr>, ureq::Error> {
        self.refresh(name);
        let hosts = self.0.0.lock();
        let wait = match &hosts[name] {
            Host { lookup: Lookup::Running { since }, known, .. } if !known.is_empty() => {
                GRACE.saturating_sub(since.elapsed())
            }
            _ => timeout,
        };
        let is_running = |hosts: &mut HashMap<String, Host>| matches!(hosts[name].lookup, Lookup::Running { .. });
        let (hosts, _) = self.0.1.wait_timeout_while(hosts, wait, is_running).unwrap_or_else(PoisonError::into_inner);
        match &hosts[name] {
            Host { known, .. } if !known.is_empty() => Ok(known.clone()),
            Host { lookup: Lookup::Running { .. }, .. } => Err(ureq::Error::Timeout(ureq::Timeout::Resolve)),
            Host { error, .. } => Err(io::Error::other(error.clone().unwrap_or_default()).into()),
        }
    }

    /// The C library cannot cancel a lookup, so it gets a thread.
    fn start_lookup(&self, name: &str) -> io::Result<()> {
        let (shared, name) = (self.0.clone(), name.to_owned());
        let look_up = move || {
            let found = name.to_socket_addrs().map(Iterator::collect);
            let mut hosts = shared.0.lock();
            // An outage of DNS is logged once, and not for each host.
            let was_current = hosts.values().all(|host| host.error.is_none() || host.known.is_empty());
            let host = hosts.entry(name).or_default();
            host.update(found);
            let news = host.error.clone().filter(|_| was_current && !host.known.is_empty());
            drop(hosts);

            shared.1.notify_all();
            if let Some(error) = news {
                log!(warn, %error, "cannot look up a host of the name service, so its last addresses stay in use");
            }
        };
        std::thread::Builder::new().name("ucrpc-lookup".to_owned()).spawn(look_up).map(drop)
    }

    /// Lets the next request to `name` look it up again, because the host may have moved.
    pub(crate) fn expire(&self, name: &str) {
        if let Some(Host { lookup: lookup @ Lookup::Done { .. }, .. }) = self.0.0.lock().get_mut(name) {
            *lookup = Lookup::Due;
        }
    }

    /// The most members that one host is known to stand for, and at least 1. A member may have an address in each family.
    pub(crate) fn most_members(&self) -> usize {
        let members = |host: &Host| {
            let v4 = host.known.iter().filter(|address| address.is_ipv4()).count();
            v4.max(host.known.len() - v4)
        };
        self.0.0.lock().values().map(members).fold(1, usize::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_keep_their_order_and_outlast_a_failed_lookup() {
        let all =
            |ports: &[u16]| ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect::<Vec<_>>();
        let mut host = Host::default();
        for (found, expected) in [
            (Ok(all(&[3, 1, 2])), [3, 1, 2]),
            (Ok(all(&[1, 2, 3, 1])), [3, 1, 2]),
            (Err(io::Error::other("no DNS")), [3, 1, 2]),
            (Ok(Vec::new()), [3, 1, 2]),
            (Ok(all(&[4, 2, 3])), [3, 2, 4]),
        ] {
            host.update(found);
            assert_eq!(host.known, all(&expected));
        }

        host.update(Ok(all(&Vec::from_iter(1..100))));
        assert_eq!(host.known.len(), MAX_ADDRESSES);
    }
}
