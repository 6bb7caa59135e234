//! What a channel says about its path.

use std::fmt;

use crate::platform::ConnectionInfo;

/// What carries a channel's calls: see [`Channel::transport`](crate::transport::Channel::transport).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Route {
    /// The tunnel, on this connection.
    Tunnel(Box<ConnectionInfo>),
    /// gRPC, for this reason.
    Grpc(String),
    /// The next call decides, because the channel is not connected.
    Undecided,
}

#[cfg(target_os = "linux")]
impl Route {
    pub(super) fn through(tunnel: &ucrpc_rpc::Channel) -> Self {
        tunnel.connection_infos().pop().map_or(Self::Undecided, |info| Self::Tunnel(Box::new(info)))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tunnel(info) => match &info.fallback_reason {
                Some(reason) => write!(f, "the tunnel over {} ({reason})", info.transport),
                None => write!(f, "the tunnel over {}", info.transport),
            },
            Self::Grpc(reason) => write!(f, "gRPC ({reason})"),
            Self::Undecided => f.write_str("no connection"),
        }
    }
}
