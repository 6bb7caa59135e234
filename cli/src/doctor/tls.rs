//! What the doctor finds out about the TLS of `--peer`.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use ucrpc::transport::{
    Address, ConnectionConfig, Dispatcher, TlsInfo,
    framing::{Cut, Detect, Framer},
};

use super::finding::Finding;
use crate::out::visible;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// A certificate with less time left is worth a warning, seconds.
const SOON: u64 = 7 * DAY;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TlsFacts {
    version: String,
    cipher: String,
    /// The URIs and DNS names of the server's certificate.
    names: Vec<String>,
    expires_in_seconds: Option<u64>,
    /// The versions of HTTP that the server offers.
    alpn: Vec<String>,
}

/// Offers one protocol in the handshake, and never speaks it.
struct Offer(Option<&'static str>);

impl Framer for Offer {
    fn name(&self) -> &'static str {
        "doctor"
    }

    fn alpn(&self) -> Option<&'static str> {
        self.0
    }

    fn detect(&self, _: &[u8]) -> Detect {
        Detect::No
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        Cut::Frame { head: bytes.len().max(1), body: 0 }
    }
}

impl TlsFacts {
    /// Makes one handshake for the certificate, and one for each protocol. `None` without TLS, or if the first one fails.
    pub(super) fn of(dispatcher: &Dispatcher, address: &Address, config: &ConnectionConfig) -> Option<Self> {
        config.tls.as_ref()?;
        let address = address.host_port().map_or_else(|| address.clone(), |at| Address::Tcp(at.clone()));
        let shake = |alpn| {
            let connection = dispatcher.connect(&address, config.clone().framer(Offer(alpn))).blocking().ok()?;
            connection.info()?.tls.as_deref().cloned()
        };
        let TlsInfo { version, cipher, certificate, .. } = shake(None)?;
        let certificate = certificate?;
        let left = certificate.expires.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
        Some(Self {
            version: version.to_owned(),
            cipher: cipher.to_owned(),
            names: [certificate.uris, certificate.dns_names].concat(),
            expires_in_seconds: left.map(|left| left.as_secs()),
            alpn: ["h2", "http/1.1"].into_iter().filter_map(|name| shake(Some(name))?.alpn).collect(),
        })
    }

    pub(super) fn finding(&self, peer: &str) -> Finding {
        let list = |all: &[String]| if all.is_empty() { "none".to_owned() } else { visible(&all.join(", ")) };
        let expires = match self.expires_in_seconds {
            Some(left) if left >= 2 * DAY => format!("in {} days", left / DAY),
            Some(left) if left >= 2 * HOUR => format!("in {} hours", left / HOUR),
            Some(left) => format!("in {left} s"),
            None => "at an unknown time".to_owned(),
        };
        let (Self { version, cipher, .. }, names, alpn) = (self, list(&self.names), list(&self.alpn));
        let text = format!("{peer} speaks TLS {version} ({cipher}); names: {names}; expires {expires}; ALPN: {alpn}");
        if self.expires_in_seconds.is_some_and(|left| left < SOON) {
            return Finding::warning("peer-tls", text)
                .effect("no client can connect after the certificate has expired")
                .fix("renew its files, unless a program does that; the server needs no restart");
        }
        Finding::info("peer-tls", text)
    }
}
