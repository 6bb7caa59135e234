//! This side's certificate with its key, and the faults for which peers would refuse it.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use rustls::{
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    sign::CertifiedKey,
};
use webpki::{EndEntityCert, KeyUsage};
use x509_cert::der::{
    Decode, Encode, Tag, TagNumber,
    asn1::AnyRef,
    oid::db::rfc5912::{SECP_256_R_1, SECP_384_R_1},
};

use super::{
    explain, names,
    pem::{Pem, invalid},
};
use crate::Result;

/// How many of a file's certificates are tried as the one that belongs to the key.
const MAX_TRIED: usize = 8;

/// Keys that ring cannot use, by an object identifier that they contain.
const UNSUPPORTED: [(&[u8], &str); 7] = [
    (b"\x2b\x81\x04\x00\x23", "is on the curve P-521"),
    (b"\x2b\x81\x04\x00\x0a", "is on the curve secp256k1"),
    (b"\x2b\x65\x71", "is an Ed448 key"),
    (b"\x2a\x86\x48\xce\x38\x04\x01", "is a DSA key"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "is an RSA-PSS key"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", "is an RSA key of another size, or is damaged"),
    (b"\x2a\x86\x48\xce\x3d\x01\x01", "has explicit curve parameters, and so has its certificate"),
];

/// The sides that a certificate is shown for.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Roles {
    pub(super) server: bool,
    pub(super) client: bool,
}

pub(super) struct Own {
    pub(super) key: Arc<CertifiedKey>,
    /// The file of the certificate.
    pub(super) name: String,
}

const EXPIRED: &str = "has expired: renew it";
const EARLY: &str = "is not valid yet: check the clocks";

impl Own {
    pub(super) fn new(certificate: &Pem, key: &Pem, provider: &CryptoProvider) -> Result<Self> {
        let (chain, secret) = (certificate.certificates()?, key.key()?);
        let pair = |at: usize| {
            let mut chain = chain.clone();
            chain[..=at].rotate_right(1);
            let completed = completed(&secret, &chain[0]);
            CertifiedKey::from_der(chain.clone(), secret.clone_key(), provider).or_else(|error| match completed {
                // The certificate's curve is supported, so the public key is what ring refuses.
                Some(key) => CertifiedKey::from_der(chain, key, provider)
                    .map_err(|_| rustls::InconsistentKeys::KeyMismatch.into()),
                None => Err(error),
            })
        };
        // Some programs write a chain with the authority first.
        let later = (1..chain.len().min(MAX_TRIED)).filter(|at| !is_authority(&chain[*at]));
        let pair = pair(0).or_else(|error| later.into_iter().find_map(|at| pair(at).ok()).ok_or(error));
        let (name, key) = (certificate.name.clone(), &key.name);
        let pair = pair.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => invalid(format!(
                "the key in {key} does not belong to the first certificate in {name}: use the key that it was issued for"
            )),
            rustls::Error::InvalidCertificate(why) => invalid(format!("the first certificate in {name} {}", explain::flaw(&why))),
            _ => invalid(format!(
                "the key in {key} {}: use ECDSA on the named curve P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits",
                unsupported(&secret)
            )),
        })?;
        Ok(Self { key: Arc::new(pair), name })
    }

    /// When the first certificate of the chain expires, and its whole lifetime.
    pub(super) fn validity(&self) -> Option<(SystemTime, Duration)> {
        self.key.cert.iter().filter_map(names::parse).map(|certificate| names::validity(&certificate)).min()
    }

    /// Why peers would refuse the certificate now, whomever they trust. Each text ends a sentence that begins with "the
    /// certificate", and is the same for all certificates with that fault.
    pub(super) fn faults(&self, roles: Roles, provider: &CryptoProvider) -> Vec<String> {
        let Some((own, others)) = self.key.cert.split_first() else { return Vec::new() };
        let mut faults = Vec::from_iter(match problem(own, KeyUsage::server_auth()) {
            Some(webpki::Error::CertExpired { .. } | webpki::Error::InvalidCertValidity) => Some(EXPIRED),
            Some(webpki::Error::CertNotValidYet { .. }) => Some(EARLY),
            Some(webpki::Error::CaUsedAsEndEntity) => Some(explain::AUTHORITY),
            _ => None,
        });
        let lacks = |usage| matches!(problem(own, usage), Some(webpki::Error::RequiredEkuNotFoundContext(_)));
        let is_dated = |der| {
            let problem = problem(der, KeyUsage::server_auth());
            matches!(problem, Some(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }))
        };
        let issuers = self.issuers_of(own);
        let checks = [
            (
                roles.server && lacks(KeyUsage::server_auth()),
                "is not for servers: add the extended key usage serverAuth",
            ),
            (
                roles.client && lacks(KeyUsage::client_auth()),
                "is not for clients: add the extended key usage clientAuth",
            ),
            (
                roles.server && has_no_name(own),
                "has no subjectAltName: add one, because the common name does not count",
            ),
            (
                !issuers.is_empty() && issuers.into_iter().all(is_dated),
                "is followed by an issuer that has expired, or is not valid yet: replace the intermediate certificate",
            ),
            (
                others.iter().any(|der| names::parse(der).is_none()),
                "is followed by a damaged certificate: copy the chain again",
            ),
        ];
        faults.extend(checks.into_iter().filter(|(applies, _)| *applies).map(|(_, fault)| fault));
        let known = provider.signature_verification_algorithms.all;
        let unknown = signature_algorithm(own)
            .filter(|id| !known.iter().any(|known| known.signature_alg_id().as_ref() == id.as_slice()));
        faults.into_iter().map(str::to_owned).chain(unknown.as_deref().map(explain::signature)).collect()
    }

    /// Why this must not replace `old`: it has a fault that the old one lacks. Anything may replace one that is not valid.
    pub(super) fn is_worse_than(&self, old: &Self, roles: Roles, provider: &CryptoProvider) -> Option<String> {
        let known = old.faults(roles, provider);
        if known.iter().any(|fault| [EXPIRED, EARLY].contains(&&**fault)) {
            return None;
        }
        let own = self.key.cert.first()?;
        let lacks_issuer = self.issuers_of(own).is_empty() && !old.issuers_of(own).is_empty();
        let lacking = lacks_issuer.then(|| "lacks the intermediate certificate of the old one: append it".to_owned());
        self.faults(roles, provider).into_iter().find(|fault| !known.contains(fault)).or(lacking)
    }

    /// The intermediate certificates of this chain whose subject has issued `certificate`.
    fn issuers_of(&self, certificate: &CertificateDer<'_>) -> Vec<&CertificateDer<'static>> {
        let Ok(issued) = EndEntityCert::try_from(certificate) else { return Vec::new() };
        let is_issuer = |by: EndEntityCert<'_>| by.subject() == issued.issuer() && by.subject() != by.issuer();
        self.key.cert.iter().skip(1).filter(|der| EndEntityCert::try_from(*der).is_ok_and(is_issuer)).collect()
    }
}

/// The first thing that webpki finds wrong. It checks dates, constraints and usage before it misses the authority.
fn problem(certificate: &CertificateDer<'_>, usage: KeyUsage) -> Option<webpki::Error> {
    EndEntityCert::try_from(certificate).ok()?.verify_for_usage(&[], &[], &[], UnixTime::now(), usage, None, None).err()
}

/// The algorithm of a certificate's signature, in the form in which rustls names algorithms.
fn signature_algorithm(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let id = names::parse(certificate)?.signature_algorithm().to_der().ok()?;
    Some(AnyRef::from_der(&id).ok()?.value().to_vec())
}

fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    matches!(problem(certificate, KeyUsage::server_auth()), Some(webpki::Error::CaUsedAsEndEntity))
}

/// webpki lists the names of all kinds only in an error, so this asks for one that no certificate has.
fn has_no_name(certificate: &CertificateDer<'_>) -> bool {
    let nobody = ServerName::from(std::net::IpAddr::from([0; 4]));
    let verified = EndEntityCert::try_from(certificate).and_then(|own| own.verify_is_valid_for_subject_name(&nobody));
    matches!(verified, Err(webpki::Error::CertNotValidForName(names)) if names.presented.is_empty())
}

/// An ECDSA key in the form that ring needs: with its public key, which Java leaves out, and without explicit curve parameters.
/// The public key comes from the certificate, and ring checks that it belongs to the secret.
fn completed(key: &PrivateKeyDer<'_>, certificate: &CertificateDer<'_>) -> Option<PrivateKeyDer<'static>> {
    // A key in PKCS #8 wraps one in SEC1 as its third field, whose second field is the secret.
    let field = |der, at: usize| Some(Vec::<AnyRef<'_>>::from_der(der).ok()?.get(at)?.value());
    let sec1 = match key {
        PrivateKeyDer::Pkcs8(_) => field(key.secret_der(), 2)?,
        _ => key.secret_der(),
    };
    let (secret, certificate) = (field(sec1, 1)?, names::parse(certificate)?);
    let info = certificate.tbs_certificate().subject_public_key_info();
    let len = match info.algorithm.parameters.as_ref()?.decode_as().ok()? {
        SECP_256_R_1 => 32,
        SECP_384_R_1 => 48,
        _ => return None,
    };

    // Older versions of Java write the secret as a number, whose length varies.
    let (padded, public) = ([&vec![0; len], secret].concat(), info.subject_public_key.to_der().ok()?);
    let fields = vec![
        AnyRef::new(Tag::Integer, &[1]).ok()?,
        AnyRef::new(Tag::OctetString, &padded[secret.len()..]).ok()?,
        AnyRef::new(Tag::ContextSpecific { constructed: true, number: TagNumber(1) }, &public).ok()?,
    ];
    Some(PrivateKeyDer::Sec1(fields.to_der().ok()?.into()))
}

fn unsupported(key: &PrivateKeyDer<'_>) -> &'static str {
    let found = UNSUPPORTED.iter().find(|(oid, _)| explain::mentions(key.secret_der(), oid));
    let rsa = matches!(key, PrivateKeyDer::Pkcs1(_)).then_some(&UNSUPPORTED[5]);
    rsa.or(found).map_or("is damaged, of another type than its certificate, or of an unknown type", |(_, what)| what)
}
