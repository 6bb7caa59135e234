//! HTTPS with ucrpc's own TLS, which renews certificates from their files and explains its errors.

use std::io::{Read, Write};
use std::net::SocketAddr;

use ucrpc_rpc::cluster::ResolveError;
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::is_trusted_network;
use ucrpc_transport::Tls;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

use crate::name::{Kind, Name, inherited_token};

/// Takes the options for TLS out of a name, and reads their files.
fn settings(name: &mut Name) -> Result<Option<Tls>, ResolveError> {
    let (scheme, options) = (name.kind.scheme(), ["tls_ca", "tls_cert", "tls_key", "tls_name"]);
    if !name.has_tls {
        if has_tls_option(name) {
            let text = format!("the name has options for TLS, but no TLS: write {scheme}+https://, or remove them");
            return Err(ResolveError::new(text));
        }
        return Ok(None);
    }
    let bad = |text| ResolveError::new(format!("{scheme}+https:// {text}"));
    let [authorities, certificate, key, expected] = options.map(|key| name.take(key));
    if has_tls_option(name) {
        return Err(bad("has only these options for TLS: tls_ca, tls_cert, tls_key and tls_name"));
    }
    let authorities =
        authorities.ok_or_else(|| bad("needs the authority of the server's certificate: add ?tls_ca=FILE"))?;
    if certificate.is_some() != key.is_some() {
        return Err(bad("needs both tls_cert and tls_key, or neither"));
    }
    let tls = read(&authorities, certificate.zip(key))?;
    Ok(Some(expected.into_iter().fold(tls, Tls::expect)))
}

fn has_tls_option(name: &Name) -> bool {
    name.query.iter().any(|pair| pair.starts_with("tls_"))
}

#[cfg(feature = "tls")]
fn read(authorities: &str, own: Option<(String, String)>) -> Result<Tls, ResolveError> {
    let tls = own.map_or_else(|| Ok(Tls::anonymous()), |(certificate, key)| Tls::from_files(certificate, key));
    tls.and_then(|tls| tls.trust(authorities)).map_err(ResolveError::new)
}

#[cfg(not(feature = "tls"))]
fn read(_: &str, _: Option<(String, String)>) -> Result<Tls, ResolveError> {
    Err(ResolveError::new("a name service with TLS needs the feature `tls` of ucrpc-names"))
}

/// Puts TLS on each connection, if there are settings for it. Otherwise it keeps secrets off networks that are not trusted.
#[derive(Debug)]
pub(crate) struct Secure {
    tls: Option<Tls>,
    guards_secrets: bool,
    scheme: &'static str,
}

impl Secure {
    pub(crate) fn new(name: &mut Name) -> Result<Self, ResolveError> {
        let trusts_network = name.take("trust_network").map_or(Ok(false), |value| value.parse::<bool>());
        let trusts_network = trusts_network.map_err(|_| ResolveError::new("trust_network must be true or false"))?;
        let inherited = inherited_token().filter(|_| name.kind == Kind::Consul);
        let guards_secrets = !trusts_network && name.secrets().chain(inherited).any(|secret| !secret.is_empty());
        Ok(Self { tls: settings(name)?, guards_secrets, scheme: name.kind.scheme() })
    }

    fn check_secrecy(&self, addresses: &[SocketAddr]) -> std::io::Result<()> {
        let Some(peer) = addresses.iter().find(|at| self.guards_secrets && !is_trusted_network(at.ip())) else {
            return Ok(());
        };
        Err(std::io::Error::other(format!(
            "the login would travel in the clear to {peer}: write {}+https://, or, if you trust that network, add \
             ?trust_network=true or name it in UCRPC_TRUST",
            self.scheme
        )))
    }
}

impl<In: Transport> Connector<In> for Secure {
    type Out = Either<In, Secured>;

    fn connect(&self, details: &ConnectionDetails<'_>, socket: Option<In>) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(socket) = socket else { return Ok(None) };
        let Some(tls) = &self.tls else {
            self.check_secrecy(&details.addrs)?;
            return Ok(Some(Either::A(socket)));
        };
        let mut socket = TransportAdapter::new(socket.boxed(), details.current_time.clone());
        socket.set_timeout(details.timeout);
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Either::B(Secured { stream: Mutex::new(Box::new(tls.connect_blocking(host, socket)?)), buffers })))
    }
}

trait Plaintext: Read + Write + AsMut<TransportAdapter> + Send {}

impl<T: Read + Write + AsMut<TransportAdapter> + Send> Plaintext for T {}

pub(crate) struct Secured {
    /// The lock only makes it `Sync`.
    stream: Mutex<Box<dyn Plaintext>>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for Secured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secured").finish_non_exhaustive()
    }
}

impl Transport for Secured {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let mut stream = self.stream.lock();
        (**stream).as_mut().set_timeout(timeout);
        stream.write_all(&self.buffers.output()[..amount])?;
        Ok(stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let mut stream = self.stream.lock();
        (**stream).as_mut().set_timeout(timeout);
        let len = stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(len);
        Ok(len > 0)
    }

    fn is_open(&mut self) -> bool {
        (**self.stream.lock()).as_mut().get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[test]
    fn a_login_needs_tls_or_a_trusted_network() {
        let check = |name: &str, address: &str| {
            let mut name = super::Name::parse(name).unwrap().unwrap();
            super::Secure::new(&mut name).unwrap().check_secrecy(&[address.parse().unwrap()])
        };
        for name in ["etcd://me:sesame@host/a", "consul://sesame@host/a", "nacos://host/a?accessToken=sesame"] {
            assert!(check(name, "192.0.2.1:1").unwrap_err().to_string().contains("?trust_network=true"));
            check(name, "127.0.0.1:1").unwrap();
        }
        check("etcd://me:sesame@host/a?trust_network=true", "192.0.2.1:1").unwrap();
        check("etcd://me:sesame@host/a?trust_network=false", "192.0.2.1:1").unwrap_err();
        check("etcd://host/a", "192.0.2.1:1").unwrap();
    }

    #[test]
    fn trust_network_takes_only_true_or_false() {
        for value in ["no", "0", "False", ""] {
            let error = crate::cluster(format!("etcd://me:sesame@127.0.0.1:1/a?trust_network={value}")).unwrap_err();
            assert!(error.to_string().contains("must be true or false"), "{value}: {error}");
        }
    }

    #[test]
    fn options_for_tls_without_tls_are_refused() {
        for scheme in ["etcd", "consul", "nacos", "remotefile"] {
            for option in ["tls_ca=ca.crt", "tls_name=a", "a=b&tls_cacert=ca.crt"] {
                let error = crate::cluster(format!("{scheme}://me:sesame@127.0.0.1:1/a?{option}")).unwrap_err();
                assert!(error.to_string().contains(&format!("write {scheme}+https://")), "{error}");
            }
        }
        let name = "etcd://me:sesame@127.0.0.1:1/a?tls_ca=ca.crt";
        let error = crate::register(name, "127.0.0.1:1", Duration::from_secs(10)).unwrap_err();
        assert!(error.to_string().contains("write etcd+https://"), "{error}");
    }
}
