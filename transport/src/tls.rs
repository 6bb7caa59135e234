//! TLS as applications see it. These types exist in every build, so that no other code depends on the feature `tls`. Only
//! `tcp/tls` does: it makes a [`Tls`], and implements the two traits here with rustls.

mod blocking;
mod info;

use std::{
    any::Any,
    fmt,
    io::{self, IoSlice, IoSliceMut},
    net::Shutdown,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

pub use self::info::{Certificate, TlsInfo};
use crate::{Address, Error, ErrorKind, Result};

/// A certificate with its key, and the authorities whose certificates this side accepts. One value can serve both as a server
/// and as a client. Its constructors need the feature `tls`.
///
/// ```no_run
/// # #[cfg(feature = "tls")] {
/// # use ucrpc_transport::Tls;
/// // Both sides show a certificate.
/// let mutual = Tls::from_files("tls.crt", "tls.key")?.trust("ca.crt")?;
/// // Only the server does.
/// let server = Tls::from_files("tls.crt", "tls.key")?;
/// let client = Tls::anonymous().trust("ca.crt")?;
/// # }
/// # Ok::<(), ucrpc_transport::Error>(())
/// ```
///
/// If another part of your program uses rustls with `aws-lc-rs`, always install a default provider. ucrpc adds ring as a second one,
/// and rustls does not choose between two.
///
/// # Certificates and keys
///
/// | | supported | not supported |
/// |---|---|---|
/// | keys | ECDSA on P-256 and P-384; Ed25519; RSA with 2048, 3072 or 4096 bits | P-521, Ed448, DSA, RSA-PSS keys, shorter RSA keys |
/// | signatures of authorities | ECDSA on P-256 and P-384 with SHA-256 or SHA-384; Ed25519; RSA with SHA-256 to SHA-512, also with PSS padding whose salt is as long as the hash | SHA-1, MD5, ECDSA with SHA-512 |
/// | key formats | PKCS #8, PKCS #1 and SEC1, also without the public key, as Java writes them | keys with a password |
/// | file formats | PEM in UTF-8, with any line ends and with or without a byte-order mark | DER, PKCS #12, PKCS #7, Java key stores, and OpenSSL's `TRUSTED CERTIFICATE` |
///
/// This table is for ring. If you install another provider, its algorithms apply.
///
/// A block whose first line begins with `#` is a comment. The certificates of a chain may be in any order.
///
/// A certificate that peers would refuse, such as an expired one, is accepted at startup, with a warning. That also applies to
/// the self-signed certificate that `openssl req -x509` makes by default: ucrpc's clients refuse it even if they trust it, so
/// create it with `-addext basicConstraints=CA:FALSE`.
///
/// # Renewal
///
/// When the files change, new connections use them within a second. Open connections stay as they are. If the new certificate or
/// key has one of the following faults, and the old pair does not, ucrpc logs a warning and keeps using the old pair:
///
/// - The key does not match, or a file is damaged.
/// - The certificate or its intermediate has expired, or is not valid yet. In the latter case, it is used as soon as it becomes
///   valid.
/// - It lacks the intermediate certificate that the old one had for the same issuer.
/// - It is an authority's certificate, has an unsupported signature, or lacks a `subjectAltName` or the key usage for this side's
///   role.
///
/// Once the old certificate has expired, any pair that can be read replaces it.
///
/// Each file of authorities is reloaded on its own, so an authority that you remove is distrusted even while another file cannot
/// be used.
///
/// # Cost
///
/// A separate thread computes all handshakes of the process, so that they do not delay calls.
/// [`max_handshakes`](crate::ListenConfig::max_handshakes) limits their number, and
/// [`connect_timeout`](crate::ConnectionConfig::connect_timeout) their duration. Sessions are not resumed. A connection whose
/// peer does not read holds up to 128 KiB of ciphertext.
#[derive(Clone)]
pub struct Tls(pub(crate) Arc<Settings>);

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) keys: Arc<dyn Keys>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) expected: Option<String>,
    pub(crate) also_plain: bool,
    pub(crate) trust_rdma: bool,
}

impl Tls {
    /// For clients: the name that the server's certificate must have. This is a DNS name, an IP address, or a SPIFFE id such as
    /// `spiffe://prod/store`. Default: the host in the address, or `localhost` if the address has none.
    ///
    /// It does not limit the clients of a server.
    #[must_use]
    pub fn expect(mut self, name: impl Into<String>) -> Self {
        Arc::make_mut(&mut self.0).expected = Some(name.into());
        self
    }

    /// The name that [`Self::expect`] has set.
    pub fn expected(&self) -> Option<&str> {
        self.0.expected.as_deref()
    }

    /// For servers: also serves clients without TLS, and so without a certificate. Default: they are refused.
    #[must_use]
    pub fn also_plain(mut self, also: bool) -> Self {
        Arc::make_mut(&mut self.0).also_plain = also;
        self
    }

    /// Lets connections move to UCX after the handshake, where **data is not encrypted**. Both sides must allow it. They need
    /// the cluster key as they do without TLS. Default: connections between hosts stay on TCP.
    #[must_use]
    pub fn trust_rdma(mut self, trust: bool) -> Self {
        Arc::make_mut(&mut self.0).trust_rdma = trust;
        self
    }

    /// Reads the files again now.
    ///
    /// This checks neither the names in the new certificate, nor whether peers trust its authority.
    ///
    /// # Errors
    /// Why they cannot be used. The old ones then stay in use.
    pub fn reload(&self) -> Result<()> {
        self.0.keys.reload()
    }

    /// The counters of this value and its clones, and when its certificate expires. This may read the files.
    pub fn stats(&self) -> TlsStats {
        let Counters { accepted, failed, plain } = &*self.0.counters;
        let [accepted, failed, plain] = [accepted, failed, plain].map(|count| count.load(Ordering::Relaxed));
        let (validity, error) = self.0.keys.condition();
        let (expires, lifetime) = validity.unzip();
        TlsStats {
            accepted,
            failed,
            plain,
            expires,
            lifetime,
            renewal_error: error.map(|error| error.text().to_owned()),
        }
    }

    /// See [`check_client`](crate::__private::check_client).
    pub(crate) fn check_again(&self, certificate: &Certificate) -> Result<()> {
        if certificate.expires.is_some_and(|expires| expires < SystemTime::now()) {
            return Err(Error::new(ErrorKind::Refused, "the client's certificate has expired"));
        }
        self.0.keys.verify_client(&certificate.chain)
    }

    /// Checks that this side can dial `address`.
    pub(crate) fn check_client(&self, address: &Address) -> Result<()> {
        if matches!(address, Address::Shm(_) | Address::UcxCm(_)) {
            let text = format!("{}:// cannot have TLS: use auto://", address.scheme());
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        Ok(())
    }

    /// Checks that this side can listen on `address`.
    pub(crate) fn check_server(&self, address: &Address) -> Result<()> {
        self.0.keys.can_serve()?;
        if self.0.also_plain { Ok(()) } else { self.check_client(address) }
    }
}

#[cfg(feature = "tls")]
pub(crate) fn no_certificate() -> Error {
    Error::new(ErrorKind::Invalid, "a server with TLS needs a certificate: use Tls::from_files")
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("expected", &self.0.expected)
            .field("also_plain", &self.0.also_plain)
            .field("trust_rdma", &self.0.trust_rdma)
            .finish_non_exhaustive()
    }
}

/// What happened to the clients of a server with TLS.
///
/// `ucrpc-http` exports these values as `ucrpc_tls_certificate_expires_seconds`, `ucrpc_tls_certificate_lifetime_seconds`,
/// `ucrpc_tls_renewal_failing` and `ucrpc_tls_handshakes_total`. The last has a label `result`, which is `ok`, `failed`, or `no_tls` for clients that were
/// refused because they did not use TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsStats {
    /// Handshakes that succeeded.
    pub accepted: u64,
    /// Handshakes that either side refused, or did not finish in time.
    pub failed: u64,
    /// Clients that were refused because they came without TLS.
    pub plain: u64,
    /// When this side's certificate expires, or the first one of its chain that does.
    pub expires: Option<SystemTime>,
    /// The whole period of validity of the certificate that [expires](Self::expires) first.
    pub lifetime: Option<Duration>,
    /// Why a file has changed and is not in use. `None` again as soon as all files are.
    pub renewal_error: Option<String>,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) plain: AtomicU64,
}

/// Certificates and keys. `reload`, `condition` and the beginning of a session may read files.
pub(crate) trait Keys: Send + Sync {
    fn can_serve(&self) -> Result<()>;
    fn reload(&self) -> Result<()>;
    /// When the certificate expires and its whole lifetime, and why the latest files are not in use.
    fn condition(&self) -> (Option<(SystemTime, Duration)>, Option<Error>);
    /// Verifies a client's chain in DER, unless the application has made the configurations.
    fn verify_client(&self, chain: &[Vec<u8>]) -> Result<()>;
    /// Begins a server's session. `ahead` has arrived already.
    fn accept(&self, alpn: Vec<Vec<u8>>, ahead: Vec<u8>) -> Result<Box<dyn Session>>;
    /// Begins a client's session with `host`, whose certificate must have the name `expected`.
    fn connect(&self, alpn: Vec<Vec<u8>>, host: &str, expected: &str) -> Result<Box<dyn Session>>;
    #[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only `tcp/tls` calls it"))]
    fn as_any(&self) -> &dyn Any;
}

/// The non-blocking socket under a session.
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only `tcp/tls` calls it"))]
pub(crate) trait Wire {
    fn receive(&self, buf: &mut [u8]) -> io::Result<usize>;
    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    fn end(&self, how: Shutdown) -> io::Result<()>;
}

/// One side of a TLS connection. As with a socket, a short read or write means that an edge will announce more.
pub(crate) trait Session: Send {
    /// Takes one step of the handshake. `None` if it needs more bytes, which may be in the socket already.
    fn handshake(&mut self, wire: &dyn Wire) -> Result<Option<Established>>;
    fn read(&mut self, wire: &dyn Wire, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize>;
    /// May take more than the socket does. [`Self::flush`] sends the rest.
    fn write(&mut self, wire: &dyn Wire, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Returns whether the socket has taken everything.
    fn flush(&mut self, wire: &dyn Wire) -> io::Result<bool>;
    fn is_flushed(&self) -> bool;
    /// Ends this direction after what was written. It may need [`Self::flush`], too.
    fn close(&mut self, wire: &dyn Wire) -> io::Result<()>;
}

/// A secret that only the two ends of one session know.
pub(crate) type Proof = [u8; 32];

/// The result of a handshake.
pub(crate) struct Established {
    pub(crate) info: Arc<TlsInfo>,
    /// What the client shows on the Unix socket that leads to shared memory, and what the server answers.
    pub(crate) shm_client: Proof,
    pub(crate) shm_server: Proof,
    /// Enters the MACs that lead to UCX.
    pub(crate) ucx: Proof,
}
