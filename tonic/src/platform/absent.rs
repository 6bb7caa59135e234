//! Stands in for ucrpc's types where there is no tunnel.
#![allow(missing_docs, reason = "the documentation is built for Linux")]

use std::fmt;
use std::net::SocketAddr;
use std::time::SystemTime;

#[cfg(feature = "ucrpc-tls")]
compile_error!("the feature `ucrpc-tls` needs Linux: on other systems, remove it and use tonic's `tls_config`");

macro_rules! log_line {
    ($level:ident, $($line:tt)*) => { tracing::$level!($($line)*) };
}
pub(crate) use log_line as log;

/// It cannot be made, so no program believes that it has TLS.
#[derive(Debug, Clone)]
pub enum Tls {}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    Ucx(String),
    Tcp,
    Unix,
    SharedMemory,
    Mem,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConnectionInfo {
    pub transport: Transport,
    pub fallback_reason: Option<!>,
    pub faster_possible: bool,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub tls: Option<TlsInfo>,
}

#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TlsInfo {
    pub certificate: Option<Certificate>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    pub dns_names: Vec<String>,
    pub uris: Vec<String>,
    pub common_name: Option<String>,
    pub expires: Option<SystemTime>,
    pub chain: Vec<Vec<u8>>,
    never: !,
}

impl Certificate {
    pub fn spiffe_id(&self) -> Option<&str> {
        match self.never {}
    }

    pub fn name(&self) -> Option<&str> {
        match self.never {}
    }
}
