//! TLS with rustls. No other module names that crate. This file has the constructors of [`Tls`].

mod configs;
mod explain;
mod names;
mod own;
mod pem;
mod renewal;
mod session;
#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc};

use self::{
    configs::Configs,
    renewal::{Renewing, Source, Sources},
};
use crate::{
    Error, ErrorKind, Result,
    tls::{Settings, Tls},
};

impl Tls {
    /// Shows the certificate in a PEM file, in which the intermediate certificates follow it. The key may be PKCS #8, PKCS #1
    /// or SEC1, without a password. Both may be in one file. Supported are ECDSA on P-256 and
    /// P-384, Ed25519, and RSA with 2048, 3072 or 4096 bits.
    ///
    /// # Errors
    /// If a file cannot be read, or the key does not belong to the certificate.
    pub fn from_files(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Result<Self> {
        Self::showing(Source::file(certificate.as_ref()), Source::file(key.as_ref()))
    }

    /// Like [`Self::from_files`], with the contents of the files. These are never renewed.
    ///
    /// # Errors
    /// As [`Self::from_files`].
    pub fn from_pem(certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<Self> {
        Self::showing(Source::Text(certificate.as_ref().into()), Source::Text(key.as_ref().into()))
    }

    /// For a client without a certificate. It needs [`Self::trust`].
    pub fn anonymous() -> Self {
        Self::with(Renewing::new(Some(Sources::default()), Configs::of(None, None)))
    }

    /// Uses your own configurations, for example with revocation lists or a key in hardware. They decide whom to trust, and
    /// must renew certificates themselves. ucrpc sets their ALPN lists, and switches early data off.
    ///
    /// This needs the feature `rustls-0_23`.
    #[cfg(feature = "rustls-0_23")]
    pub fn from_rustls(server: Option<rustls::ServerConfig>, client: Option<rustls::ClientConfig>) -> Self {
        Self::with(Renewing::new(None, Configs::of(server, client)))
    }

    /// Accepts peers whose certificates come from an authority in this PEM file. May be called several times.
    ///
    /// A client trusts nobody without this, not even the system's authorities. A server with this demands a certificate
    /// from every client, and asks for none without it.
    ///
    /// # Errors
    /// If the file cannot be read, or has no certificate.
    pub fn trust(self, authorities: impl AsRef<Path>) -> Result<Self> {
        self.trusting(Source::file(authorities.as_ref()))
    }

    /// Like [`Self::trust`], with the contents of the file.
    ///
    /// # Errors
    /// As [`Self::trust`].
    pub fn trust_pem(self, authorities: impl AsRef<[u8]>) -> Result<Self> {
        self.trusting(Source::Text(authorities.as_ref().into()))
    }

    fn with(keys: Renewing) -> Self {
        let (keys, counters) = (Arc::new(keys), Arc::default());
        Self(Arc::new(Settings { keys, counters, expected: None, also_plain: false, trust_rdma: false }))
    }

    fn showing(certificate: Source, key: Source) -> Result<Self> {
        Renewing::load(Sources { own: Some((certificate, key)), trusted: Vec::new() }).map(Self::with)
    }

    fn trusting(mut self, authorities: Source) -> Result<Self> {
        let sources = self.0.keys.as_any().downcast_ref().and_then(Renewing::sources);
        let text = "with Tls::from_rustls, rustls's configurations say whom to trust";
        let mut sources = sources.cloned().ok_or_else(|| Error::new(ErrorKind::Invalid, text))?;
        sources.trusted.push(authorities);
        Arc::make_mut(&mut self.0).keys = Arc::new(Renewing::load(sources)?);
        Ok(self)
    }
}
