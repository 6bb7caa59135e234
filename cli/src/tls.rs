//! The options for TLS, which several commands share.

use std::{path::PathBuf, process::Command};

use ucrpc::transport::{Error, ErrorKind, Tls};

/// What to do about an error whose text names TLS.
pub(crate) const HINT: &str = "check --tls-ca, --tls-cert, --tls-key and --tls-name; docs/tls.md explains the error";

#[derive(Debug, Default, clap::Args)]
pub(crate) struct TlsArgs {
    /// Uses TLS, and accepts peers whose certificates come from an authority in this PEM file
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    tls_ca: Option<PathBuf>,
    /// The certificate to show, in PEM
    #[arg(long, value_name = "FILE", help_heading = "TLS", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The key of that certificate, in PEM
    #[arg(long, value_name = "FILE", help_heading = "TLS", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// For clients: the DNS name or SPIFFE id that the server's certificate must have [default: the host in the address]
    #[arg(long, value_name = "NAME", help_heading = "TLS", requires = "tls_ca")]
    tls_name: Option<String>,
    /// Allows RDMA after the handshake, although its data is not encrypted
    #[arg(long, help_heading = "TLS")]
    tls_trust_rdma: bool,
}

impl TlsArgs {
    pub(crate) fn client(&self) -> Result<Option<Tls>, Error> {
        self.load(self.tls_ca.is_some(), "a client with TLS needs --tls-ca")
    }

    pub(crate) fn server(&self) -> Result<Option<Tls>, Error> {
        if self.tls_name.is_some() {
            return Err(Error::new(ErrorKind::Invalid, "--tls-name is for clients"));
        }
        self.load(self.tls_cert.is_some(), "a server with TLS needs --tls-cert and --tls-key")
    }

    fn load(&self, is_complete: bool, missing: &'static str) -> Result<Option<Tls>, Error> {
        if !is_complete {
            let is_wanted = self.tls_ca.is_some() || self.tls_cert.is_some() || self.tls_trust_rdma;
            return if is_wanted { Err(Error::new(ErrorKind::Invalid, missing)) } else { Ok(None) };
        }
        self.read_files().map(Some)
    }

    #[cfg(not(feature = "full"))]
    fn read_files(&self) -> Result<Tls, Error> {
        Err(Error::new(ErrorKind::Invalid, "this build of the tool has no TLS: build it with its default features"))
    }

    #[cfg(feature = "full")]
    fn read_files(&self) -> Result<Tls, Error> {
        let tls = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Tls::from_files(certificate, key)?,
            _ => Tls::anonymous(),
        };
        let tls = self.tls_ca.iter().try_fold(tls, Tls::trust)?;
        Ok(self.tls_name.iter().fold(tls, Tls::expect).trust_rdma(self.tls_trust_rdma))
    }

    /// Gives a child process the same options.
    pub(crate) fn pass_to(&self, command: &mut Command) {
        for (option, file) in [("--tls-ca", &self.tls_ca), ("--tls-cert", &self.tls_cert), ("--tls-key", &self.tls_key)]
        {
            if let Some(file) = file {
                command.arg(option).arg(file);
            }
        }
        command.args(self.tls_name.iter().map(|name| format!("--tls-name={name}")));
        command.args(self.tls_trust_rdma.then_some("--tls-trust-rdma"));
    }
}
