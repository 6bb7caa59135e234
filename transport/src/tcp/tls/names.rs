//! Reads the names and the expiry of certificates, and checks SPIFFE ids. webpki and x509-cert parse them.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use webpki::EndEntityCert;
use x509_cert::{
    certificate::{CertificateInner, Raw},
    der::{Decode, Tag, Tagged, oid::db::rfc4519::COMMON_NAME},
    name::Name,
};

use crate::tls::Certificate;

/// The fields of a certificate that webpki does not show. This verifies nothing.
pub(super) fn parse(certificate: &CertificateDer<'_>) -> Option<CertificateInner<Raw>> {
    CertificateInner::from_der(certificate).ok()
}

pub(super) fn describe(chain: &[CertificateDer<'_>]) -> Option<Certificate> {
    let first = chain.first()?;
    let (names, fields) = (EndEntityCert::try_from(first).ok()?, parse(first));
    Some(Certificate {
        dns_names: names.valid_dns_names().map(str::to_owned).collect(),
        uris: names.valid_uri_names().map(str::to_owned).collect(),
        common_name: fields.as_ref().and_then(|fields| common_name(fields.tbs_certificate().subject())),
        expires: fields.as_ref().map(|fields| validity(fields).0),
        chain: chain.iter().map(|der| der.to_vec()).collect(),
    })
}

/// The common name of a subject that has exactly one, as a UTF8String, PrintableString or IA5String.
fn common_name(subject: &Name) -> Option<String> {
    let mut names = subject.iter().filter(|attribute| attribute.oid == COMMON_NAME);
    let name = &names.next()?.value;
    let is_text = matches!(name.tag(), Tag::Utf8String | Tag::PrintableString | Tag::Ia5String);
    String::from_utf8(name.value().to_vec()).ok().filter(|_| is_text && names.next().is_none())
}

/// When a certificate expires, and its whole lifetime.
pub(super) fn validity(certificate: &CertificateInner<Raw>) -> (SystemTime, Duration) {
    let validity = certificate.tbs_certificate().validity();
    let (start, end) = (validity.not_before.to_unix_duration(), validity.not_after.to_unix_duration());
    (SystemTime::UNIX_EPOCH + end, end.saturating_sub(start))
}

/// Verifies a server's chain as rustls does, and then its SPIFFE id instead of its host name.
#[derive(Debug)]
pub(super) struct SpiffeVerifier {
    pub(super) id: String,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug, thiserror::Error)]
#[error("has the URIs {found:?}, and must have only {expected:?}")]
pub(super) struct WrongId {
    expected: String,
    found: Vec<String>,
}

impl ServerCertVerifier for SpiffeVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)?;
        let names = describe(std::slice::from_ref(own)).ok_or(CertificateError::BadEncoding)?;
        if names.spiffe_id() == Some(&self.id) {
            return Ok(ServerCertVerified::assertion());
        }
        let wrong = WrongId { expected: self.id.clone(), found: names.uris };
        Err(CertificateError::Other(OtherError(Arc::new(wrong))).into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
