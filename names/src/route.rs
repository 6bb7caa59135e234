//! Chooses the host, the address and the connection for a request, and other ones after a failure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ucrpc_transport::__private::Mutex;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

use crate::addresses::Addresses;

/// The most addresses of a host that one round tries. Of five members that have a quorum, at most two are out of service.
const MAX_TRIES: usize = 3;

#[derive(Debug)]
struct Position {
    failures: usize,
    since: Instant,
}

/// Each failure leads to the next host, and each pass through the hosts to their next addresses. ureq has a clone as its resolver.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    hosts: Arc<[String]>,
    addresses: Addresses,
    position: Arc<Mutex<Position>>,
}

impl Route {
    pub(crate) fn new(hosts: &[String], addresses: Addresses) -> Self {
        let position = Arc::new(Mutex::new(Position { failures: 0, since: Instant::now() }));
        Self { hosts: hosts.into(), addresses, position }
    }

    /// The index of the host that gets the requests.
    pub(crate) fn host(&self) -> usize {
        self.position.lock().failures % self.hosts.len()
    }

    /// How many attempts it takes to try all hosts and their addresses.
    pub(crate) fn round(&self) -> usize {
        self.hosts.len() * self.addresses.most_members().min(MAX_TRIES)
    }

    /// The time since the last failure. No connection that has been idle for longer may be used: a member without a quorum keeps
    /// its connections open, and only a new one lets a balancer choose another member.
    pub(crate) fn age(&self) -> Duration {
        self.position.lock().since.elapsed()
    }

    /// Leaves the current host, its address and all connections.
    pub(crate) fn advance(&self) {
        self.addresses.expire(&self.hosts[self.host()]);
        let mut position = self.position.lock();
        *position = Position { failures: position.failures.wrapping_add(1), since: Instant::now() };
    }
}

impl Resolver for Route {
    fn resolve(&self, _: &Uri, _: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
        // When the other hosts are needed, DNS may be down as well.
        self.hosts.iter().for_each(|host| self.addresses.refresh(host));

        let mut addresses = self.addresses.of(&self.hosts[self.host()], *timeout.after)?;
        let first = self.position.lock().failures / self.hosts.len() % addresses.len();
        addresses.rotate_left(first);

        // ureq goes on to the next one by itself if it cannot connect.
        let mut all = self.empty();
        addresses.into_iter().for_each(|address| all.push(address));
        Ok(all)
    }
}
