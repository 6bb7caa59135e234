//! The situations in which the client meets its server.

use std::time::Duration;

use ucrpc_transport::ConnectionConfig;

use crate::error::Result;

/// The limit for connecting and for each call. It is long, so that a busy machine changes only the times.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn connection_config() -> ConnectionConfig {
    ConnectionConfig::default().connect_timeout(TIMEOUT).prove_timeout(TIMEOUT / 2)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    Tcp,
    SharedMemory,
    Rdma,
    Fallback,
}

impl Case {
    pub(crate) const ALL: [Self; 4] = [Self::Tcp, Self::SharedMemory, Self::Rdma, Self::Fallback];

    pub(crate) fn named(name: &str) -> Result<Self> {
        Self::ALL.into_iter().find(|case| case.name() == name).ok_or_else(|| format!("{name:?} is no case").into())
    }

    /// Its name in the arguments of a child process.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::SharedMemory => "shm",
            Self::Rdma => "rdma",
            Self::Fallback => "fallback",
        }
    }

    pub(crate) fn scheme(self) -> &'static str {
        if self == Self::Tcp { "tcp://" } else { "auto://" }
    }

    /// Returns true if the server refuses shared memory, as one on another host would.
    pub(crate) fn is_remote(self) -> bool {
        matches!(self, Self::Rdma | Self::Fallback)
    }
}
