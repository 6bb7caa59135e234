//! Reads certificates and keys from PEM files. rustls decodes them.

use std::fmt::Display;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::{Error, ErrorKind, Result};

const BEGIN: &str = "-----BEGIN ";
const BEGIN_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";

/// The contents of a file, and its name for errors. No error quotes the file, because it may have a key. rustls's errors do.
#[derive(PartialEq)]
pub(super) struct Pem {
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

impl Pem {
    /// The text without byte-order marks, of which a bundle may have one for each file that went into it.
    fn text(&self) -> Result<String> {
        let name = &self.name;
        let text = str::from_utf8(&self.bytes);
        let text = text.map_err(|_| invalid(format!("{name} is not text in UTF-8: convert it to PEM in UTF-8")))?;
        Ok(text.replace('\u{feff}', ""))
    }

    /// The certificates in the file's order. There is at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let (name, text) = (&self.name, self.text()?);

        // rustls would skip these blocks silently, and handshakes would then fail for lack of an issuer.
        let is_skipped = |line: &str| {
            let begins = line.contains(BEGIN) && line.contains("CERTIFICATE-----");
            begins && line.trim_end() != BEGIN_CERTIFICATE && !line.trim_start().starts_with('#')
        };
        if let Some(at) = text.replace("\r\n", "\n").split(['\n', '\r']).position(is_skipped) {
            let number = at + 1;
            return Err(invalid(format!(
                "line {number} of {name} must be exactly {BEGIN_CERTIFICATE}: write the file as `openssl x509` does"
            )));
        }

        match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Ok(all) if !all.is_empty() => Ok(all),
            Ok(_) => Err(invalid(format!("{name} has no certificate: it needs a line {BEGIN_CERTIFICATE} in UTF-8"))),
            Err(_) => Err(invalid(format!("a block in {name} is cut off, or is not valid PEM: copy it again"))),
        }
    }

    /// The first private key.
    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>> {
        let text = self.text()?;
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            let remedy = match error {
                _ if text.contains("ENCRYPTED") => "it has a password: remove that with `openssl pkey`",
                rustls::pki_types::pem::Error::NoItemsFound => {
                    "it needs a line that is exactly -----BEGIN PRIVATE KEY----- in UTF-8, as `openssl pkey` writes it"
                }
                _ => "a block is cut off, or is not valid PEM: copy it again",
            };
            invalid(format!("{} has no private key that can be read: {remedy}", self.name))
        })
    }
}

pub(super) fn invalid(text: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, text.to_string())
}
