//! Whom `call` and `press` call: one server, or the servers of a cluster.

use std::fmt;

use bytes::Bytes;
use ucrpc::{Address, Channel, ChannelBuilder, transport::Tls};

use crate::{
    exit::{Exit, Failure},
    peer,
};

/// The schemes of the names of clusters. `http://` is missing, because a user of these commands would expect HTTP from it.
const CLUSTERS: [&str; 10] = ["list", "dlist", "dns", "ipv4", "ipv6", "file", "remotefile", "etcd", "consul", "nacos"];

#[derive(Clone)]
pub(crate) enum Target {
    Server(Address),
    /// The name may have a password.
    Cluster(String),
}

impl Target {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let scheme = text.trim().split_once(':').unwrap_or_default().0.to_ascii_lowercase();
        let scheme = scheme.trim_end_matches("+https");
        let is_cluster = CLUSTERS.contains(&scheme);
        crate::measurement::address(text)
            .map(Self::Server)
            .or_else(|error| is_cluster.then(|| Self::Cluster(text.to_owned())).ok_or(error))
    }
}

/// As [`peer::channel`], for the servers of a name.
pub(crate) fn cluster(name: &str, credentials: Option<Bytes>, tls: Option<Tls>) -> Result<ChannelBuilder, Failure> {
    let builder = ucrpc_names::cluster(name).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(peer::configure(builder, credentials, tls))
}

/// Waits until the channel to a cluster is connected to one of its servers.
pub(crate) async fn connected(channel: &Channel, name: &str) -> Result<(), Failure> {
    channel.connected().await.map_err(|status| {
        let failure = Failure::new(Exit::Unreachable, status.to_string());
        let failure = failure.while_doing(format!("connecting to {}", peer::without_secrets(name)));
        failure.hint("ucrpc servers NAME shows the state of each server")
    })
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(address) => address.fmt(f),
            Self::Cluster(name) => f.write_str(&peer::without_secrets(name)),
        }
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
