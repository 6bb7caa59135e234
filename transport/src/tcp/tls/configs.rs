//! Makes rustls's configurations from certificates and keys.
//!
//! Sessions are never resumed. Connections live long, and a resumed session would let in a peer whose certificate has expired.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use rustls::{
    ClientConfig, ClientConnection, Connection, NamedGroup, RootCertStore, ServerConfig, ServerConnection,
    client::Resumption,
    crypto::{CryptoProvider, SupportedKxGroup, ring, ring::kx_group},
    pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime},
    server::{Acceptor, NoServerSessionStorage, WebPkiClientVerifier},
    sign::SingleCertAndKey,
};

use super::{
    names::SpiffeVerifier,
    own::Own,
    pem::{Pem, invalid},
};
use crate::{Result, tls::no_certificate};

/// The authorities of one file.
pub(super) struct Authorities(Vec<TrustAnchor<'static>>);

impl Authorities {
    pub(super) fn new(pem: &Pem) -> Result<Self> {
        let anchor = |(number, certificate): (usize, _)| match webpki::anchor_from_trusted_cert(certificate) {
            Ok(anchor) => Ok(anchor.to_owned()),
            Err(_) => Err(invalid(format!("certificate {number} in {} is damaged: copy it again", pem.name))),
        };
        (1..).zip(&pem.certificates()?).map(anchor).collect::<Result<_>>().map(Self)
    }
}

pub(super) struct Configs {
    pub(super) server: Result<ServerConfig>,
    /// For clients that have no faster group than P-384.
    server_p384: Option<ServerConfig>,
    client: Result<ClientConfig>,
    roots: Option<Arc<RootCertStore>>,
    pub(super) validity: Option<(SystemTime, Duration)>,
}

impl Configs {
    pub(super) fn of(server: Option<ServerConfig>, client: Option<ClientConfig>) -> Self {
        let nobody = || invalid("a client with TLS needs the authority of the server's certificate: use Tls::trust");
        let (server, client) = (server.ok_or_else(no_certificate), client.ok_or_else(nobody));
        Self { server, server_p384: None, client, roots: None, validity: None }
    }

    pub(super) fn new(own: Option<&Own>, trusted: &[&Authorities]) -> Self {
        let roots = RootCertStore::from_iter(trusted.iter().flat_map(|file| file.0.iter().cloned()));
        let roots = (!trusted.is_empty()).then(|| Arc::new(roots));
        let (mut configs, key) =
            (Self::of(None, None), own.map(|own| Arc::new(SingleCertAndKey::from(own.key.clone()))));
        if let Some(key) = &key {
            let with = |groups: &[_]| server(key.clone(), roots.clone(), provider(groups));
            // A server would choose P-384 whenever a client offers it, and ring needs seven times as long for that handshake.
            configs.server = with(&[kx_group::X25519, kx_group::SECP256R1]);
            configs.server_p384 = with(&[kx_group::SECP384R1]).ok();
        }
        if let Some(roots) = &roots {
            configs.client = client(key, roots.clone());
        }
        Self { roots, validity: own.and_then(Own::validity), ..configs }
    }

    pub(super) fn verify_client(&self, chain: &[Vec<u8>]) -> Result<()> {
        let chain = Vec::from_iter(chain.iter().map(|der| CertificateDer::from_slice(der)));
        let (Some(roots), Some((first, others))) = (self.roots.clone(), chain.split_first()) else { return Ok(()) };
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider(&[])).build().map_err(invalid)?;
        let verified = verifier.verify_client_cert(first, others, UnixTime::now());
        verified.map(drop).map_err(|error| invalid(format!("the client's certificate is no longer accepted: {error}")))
    }

    /// `ahead` is what the client has sent so far.
    pub(super) fn accept(&self, alpn: Vec<Vec<u8>>, ahead: &[u8]) -> Result<Connection> {
        let slow = self.server_p384.as_ref().filter(|_| has_no_fast_group(ahead) == Some(true));
        let mut config = slow.map_or_else(|| self.server.clone(), |config| Ok(config.clone()))?;
        (config.alpn_protocols, config.max_early_data_size) = (alpn, 0);
        Ok(ServerConnection::new(Arc::new(config)).map_err(invalid)?.into())
    }

    pub(super) fn connect(&self, alpn: Vec<Vec<u8>>, host: &str, expected: &str) -> Result<Connection> {
        let mut config = self.client.clone()?;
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

/// `None` unless `hello` is a whole ClientHello.
fn has_no_fast_group(mut hello: &[u8]) -> Option<bool> {
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut hello).ok()?;
    let accepted = acceptor.accept().ok()??;
    let is_fast = |group| [NamedGroup::X25519, NamedGroup::secp256r1].contains(group);
    Some(!accepted.client_hello().named_groups()?.iter().any(is_fast))
}

fn server(
    own: Arc<SingleCertAndKey>,
    roots: Option<Arc<RootCertStore>>,
    provider: Arc<CryptoProvider>,
) -> Result<ServerConfig> {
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
pub(super) fn provider(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    let ours = || Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() });
    CryptoProvider::get_default().cloned().unwrap_or_else(ours)
}
