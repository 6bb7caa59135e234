//! Makes rustls's configurations from PEM texts.
//!
//! Sessions are never resumed. Connections live long, and a resumed session would let in a peer whose certificate has expired.

use std::{fmt::Display, sync::Arc, time::SystemTime};

use rustls::{
    ClientConfig, ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection,
    client::Resumption,
    crypto::{CryptoProvider, SupportedKxGroup, ring, ring::kx_group},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::names::{self, SpiffeVerifier};
use crate::{Error, ErrorKind, Result, tls::no_certificate};

/// The contents of a file, and its name for errors.
#[derive(PartialEq)]
pub(super) struct Pem {
    name: String,
    pub(super) text: Vec<u8>,
}

impl Pem {
    pub(super) fn new(name: String, text: &[u8]) -> Self {
        // Files from Windows begin with a byte-order mark, also in the middle of a bundle.
        Self { name, text: String::from_utf8_lossy(text).replace('\u{feff}', "").into_bytes() }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let name = &self.name;
        match CertificateDer::pem_slice_iter(&self.text).collect::<Result<Vec<_>, _>>() {
            Ok(all) if !all.is_empty() => Ok(all),
            Ok(_) => Err(invalid(format!("{name} has no certificate: it needs a line -----BEGIN CERTIFICATE-----"))),
            // The error may quote the file, which may have a key.
            Err(_) => Err(invalid(format!("{name} is cut off, or is not valid PEM"))),
        }
    }
}

#[derive(Default, PartialEq)]
pub(super) struct Pems {
    pub(super) own: Option<(Pem, Pem)>,
    pub(super) trusted: Vec<Pem>,
}

#[derive(Default)]
pub(super) struct Configs {
    pub(super) server: Option<ServerConfig>,
    pub(super) client: Option<ClientConfig>,
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) expires: Option<SystemTime>,
}

impl Configs {
    pub(super) fn new(pems: &Pems) -> Result<Self> {
        let own = pems.own.as_ref().map(|(certificate, key)| certified(certificate, key)).transpose()?;
        let expires = own.iter().flat_map(|own| &own.cert).filter_map(names::expiry).min();
        let own = own.map(|own| Arc::new(SingleCertAndKey::from(own)));
        let mut roots = RootCertStore::empty();
        for pem in &pems.trusted {
            let added = pem.certificates()?.into_iter().try_for_each(|authority| roots.add(authority));
            added.map_err(|error| invalid(format!("{} has a certificate that cannot be used: {error}", pem.name)))?;
        }
        let roots = (!roots.is_empty()).then(|| Arc::new(roots));
        let server = own.clone().map(|own| server(own, roots.clone())).transpose()?;
        let client = roots.clone().map(|roots| client(own, roots)).transpose()?;
        Ok(Self { server, client, roots, expires })
    }

    pub(super) fn accept(&self, alpn: Vec<Vec<u8>>) -> Result<Connection> {
        let mut config = self.server.clone().ok_or_else(no_certificate)?;
        (config.alpn_protocols, config.max_early_data_size) = (alpn, 0);
        Ok(ServerConnection::new(Arc::new(config)).map_err(invalid)?.into())
    }

    pub(super) fn connect(&self, alpn: Vec<Vec<u8>>, host: &str, expected: &str) -> Result<Connection> {
        let nobody = || invalid("a client with TLS needs the authority of the server's certificate: use Tls::trust");
        let mut config = self.client.clone().ok_or_else(nobody)?;
        (config.alpn_protocols, config.enable_early_data) = (alpn, false);
        let mut name = expected;
        if expected.starts_with("spiffe://") {
            let roots = self.roots.clone();
            let roots = roots.ok_or_else(|| invalid("with Tls::from_rustls, your verifier must check SPIFFE ids"))?;
            let algorithms = config.crypto_provider().signature_verification_algorithms;
            let verifier = SpiffeVerifier { id: expected.to_owned(), roots, algorithms };
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
            name = host;
        }
        let name = ServerName::try_from(name.to_owned()).map_err(|_| {
            invalid(format!("{name:?} is not a DNS name, an IP address or a SPIFFE id: see Tls::expect"))
        })?;
        Ok(ClientConnection::new(Arc::new(config), name).map_err(invalid)?.into())
    }
}

fn certified(certificate: &Pem, key: &Pem) -> Result<CertifiedKey> {
    let chain = certificate.certificates()?;
    let der = PrivateKeyDer::from_pem_slice(&key.text)
        .map_err(|_| invalid(format!("{} has no private key in PEM without a password", key.name)))?;
    let (certificate, key) = (&certificate.name, &key.name);
    CertifiedKey::from_der(chain, der, &provider(&[])).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            invalid(format!("the key in {key} does not belong to the first certificate in {certificate}"))
        }
        rustls::Error::InvalidCertificate(why) => {
            invalid(format!("the certificate in {certificate} {}", super::explain::flaw(&why)))
        }
        error => invalid(format!("the key in {key} cannot be used: {error}")),
    })
}

fn server(own: Arc<SingleCertAndKey>, roots: Option<Arc<RootCertStore>>) -> Result<ServerConfig> {
    // A server would choose P-384 whenever a client offers it, and ring needs seven times as long for that handshake.
    let provider = provider(&[kx_group::X25519, kx_group::SECP256R1]);
    let verifier = match roots {
        Some(roots) => WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build().map_err(invalid)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = builder.map_err(invalid)?.with_client_cert_verifier(verifier).with_cert_resolver(own);
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(config)
}

fn client(own: Option<Arc<SingleCertAndKey>>, roots: Arc<RootCertStore>) -> Result<ClientConfig> {
    let provider = provider(&[kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1]);
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(invalid)?.with_root_certificates(roots);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The provider that the application has installed, or else ring with these groups.
#[allow(deprecated, reason = "ring has no post-quantum groups, but builds in seconds")]
fn provider(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    let ours = || Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() });
    CryptoProvider::get_default().cloned().unwrap_or_else(ours)
}

fn invalid(text: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, text.to_string())
}
