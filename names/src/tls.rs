//! HTTPS with ucrpc's own TLS, which renews certificates from their files and explains its errors.

use std::io::{Read, Write};

use ucrpc_rpc::cluster::ResolveError;
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::Tls;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

use crate::name::Name;

/// Takes the options for TLS out of a name, and reads their files.
pub(crate) fn settings(name: &mut Name) -> Result<Option<Tls>, ResolveError> {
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

/// Puts TLS on each connection, if there are settings for it.
#[derive(Debug)]
pub(crate) struct Secure(pub(crate) Option<Tls>);

impl<In: Transport> Connector<In> for Secure {
    type Out = Either<In, Secured>;

    fn connect(&self, details: &ConnectionDetails<'_>, socket: Option<In>) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(socket) = socket else { return Ok(None) };
        let Some(tls) = &self.0 else { return Ok(Some(Either::A(socket))) };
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
