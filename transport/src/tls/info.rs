//! What a TLS handshake has found out.

use std::{fmt, time::SystemTime};

/// The TLS session of a connection. A connection that has moved to shared memory or UCX has proved that it belongs to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsInfo {
    /// `1.3` or `1.2`.
    pub version: &'static str,
    /// The name of the cipher suite.
    pub cipher: &'static str,
    /// The protocol that both sides agreed on, if the client offered any.
    pub alpn: Option<String>,
    /// The peer's certificate, which this side has verified. `None` on a server that asks for none.
    pub certificate: Option<Certificate>,
}

/// A certificate. Its names are its subject alternative names: the common name does not count.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// Its DNS names. They may begin with `*.`.
    pub dns_names: Vec<String>,
    /// Its URIs.
    pub uris: Vec<String>,
    /// The common name of its subject, if it has exactly one. TLS does not check it, and name constraints do not limit it.
    pub common_name: Option<String>,
    /// When it expires.
    pub expires: Option<SystemTime>,
    /// The certificate in DER, followed by the others that the peer sent. Only the first is certain to be verified.
    pub chain: Vec<Vec<u8>>,
}

impl Certificate {
    /// Its SPIFFE id, such as `spiffe://prod/store`. As SPIFFE demands, a certificate with several URIs has none.
    pub fn spiffe_id(&self) -> Option<&str> {
        match &self.uris[..] {
            [only] if only.starts_with("spiffe://") => Some(only),
            _ => None,
        }
    }

    /// Its SPIFFE id, or else its first DNS name.
    pub fn name(&self) -> Option<&str> {
        self.spiffe_id().or(self.dns_names.first().map(String::as_str))
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate")
            .field("dns_names", &self.dns_names)
            .field("uris", &self.uris)
            .field("common_name", &self.common_name)
            .field("expires", &self.expires)
            .finish_non_exhaustive()
    }
}
