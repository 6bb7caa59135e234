//! Says rustls's errors in plain words.

use rustls::{AlertDescription as Alert, CertificateError as Flaw, Error, InvalidMessage, pki_types::ServerName};

use super::names::WrongId;

pub(super) const AUTHORITY: &str = "is that of an authority: create it with basicConstraints=CA:FALSE";

/// Signatures that ring cannot verify, by their object identifier.
const SIGNATURES: [(&[u8], &str); 8] = [
    (b"\x2a\x86\x48\xce\x3d\x04\x03\x04", "ECDSA and SHA-512"),
    (b"\x2a\x86\x48\xce\x3d\x04\x03\x03", "ECDSA on another curve"),
    (b"\x2a\x86\x48\xce\x3d\x04\x03\x02", "ECDSA on another curve"),
    (b"\x2a\x86\x48\xce\x3d\x04\x01", "SHA-1"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05", "SHA-1"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04", "MD5"),
    (
        b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a",
        "RSA-PSS with an RSA-PSS key, or with a salt that is not as long as its hash",
    ),
    (b"\x2b\x65\x71", "Ed448"),
];

/// `peer` is `server` or `client`.
pub(super) fn explain(error: &Error, peer: &str) -> String {
    if let Some(refusal) = refusal(error) {
        return format!("the {peer} {refusal}");
    }
    match error {
        Error::InvalidCertificate(why) => format!("the {peer}'s certificate {}", flaw(why)),
        Error::NoCertificatesPresented => format!("the {peer} has shown no certificate"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => format!("the {peer} sent bytes that are not TLS"),
        Error::NoApplicationProtocol => format!("the {peer} offers none of this side's protocols in ALPN"),
        other => other.to_string(),
    }
}

/// What the peer says about this side's certificate, if that is the error.
pub(super) fn refusal(error: &Error) -> Option<&'static str> {
    let Error::AlertReceived(alert) = error else { return None };
    Some(match alert {
        Alert::CertificateRequired => "demands a certificate, and this side has none",
        Alert::CertificateExpired => "says that this side's certificate has expired, or is not valid yet",
        Alert::CertificateRevoked => "says that this side's certificate is revoked",
        Alert::UnknownCA => "does not trust the authority of this side's certificate",
        Alert::DecryptError => "cannot verify this side's certificate: it may trust another authority of the same name",
        Alert::UnsupportedCertificate => "refuses this side's certificate: check its extended key usage",
        Alert::BadCertificate | Alert::CertificateUnknown => "refuses this side's certificate: its own error says why",
        _ => return None,
    })
}

/// Ends a sentence that begins with "the certificate".
pub(super) fn flaw(why: &Flaw) -> String {
    match why {
        Flaw::UnknownIssuer => "is not from an authority that this side trusts".to_owned(),
        Flaw::BadSignature => "has a wrong signature: it may be from another authority of the same name".to_owned(),
        Flaw::ExpiredContext { time, not_after } => {
            format!("has expired {} ago", span(time.as_secs().abs_diff(not_after.as_secs())))
        }
        Flaw::NotValidYetContext { time, not_before } => {
            format!("is valid only in {}: check the clocks", span(time.as_secs().abs_diff(not_before.as_secs())))
        }
        Flaw::NotValidForNameContext { expected, presented } => {
            let (expected, is_ip) = (expected.to_str(), matches!(expected, ServerName::IpAddress(_)));
            let names: Vec<_> = presented.iter().map(|name| as_in_openssl(name)).collect();
            if is_ip && names.contains(&format!("DNS:{expected}")) {
                return format!("is not for {expected:?}: it has that address as a DNS name, and needs IP:{expected}");
            }
            let names = if names.is_empty() { "no subjectAltName".to_owned() } else { names.join(", ") };
            format!("is not for {expected:?}: it has {}", names.replace(char::is_control, "?"))
        }
        Flaw::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. }
        | Flaw::UnsupportedSignatureAlgorithmForPublicKeyContext { signature_algorithm_id, .. } => {
            signature(signature_algorithm_id)
        }
        Flaw::InvalidPurposeContext { required, .. } => format!("lacks the extended key usage for {required}"),
        Flaw::BadEncoding => "is damaged: copy it again".to_owned(),
        Flaw::Other(other) if other.0.is::<WrongId>() => other.to_string(),
        Flaw::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => AUTHORITY.to_owned(),
            Some(webpki::Error::UnsupportedCertVersion) => "is not of version 3: give it a subjectAltName".to_owned(),
            _ => format!("cannot be used: {other}"),
        },
        other => format!("cannot be used: {other}"),
    }
}

/// The same for a certificate whose signature, or that of an intermediate one, has an algorithm that cannot be verified.
pub(super) fn signature(algorithm: &[u8]) -> String {
    let name = SIGNATURES.iter().find(|(oid, _)| mentions(algorithm, oid));
    format!(
        "is signed with {}: have it signed with SHA-256 or SHA-384 by an authority with an RSA, P-256 or P-384 key",
        name.map_or("an unsupported algorithm", |(_, name)| name)
    )
}

/// Returns true if `der` has this object identifier anywhere. That is good enough to choose the text of an error.
pub(super) fn mentions(der: &[u8], oid: &[u8]) -> bool {
    der.windows(oid.len() + 2).any(|at| at[..2] == [0x06, oid.len() as u8] && at[2..] == *oid)
}

/// Writes a name from webpki's error, such as `DnsName("a")`, as OpenSSL takes it.
fn as_in_openssl(name: &str) -> String {
    let kinds = [("DnsName(", "DNS"), ("IpAddress(", "IP"), ("UniformResourceIdentifier(", "URI")];
    let found = kinds.iter().find_map(|(debug, kind)| Some((kind, name.strip_prefix(debug)?.strip_suffix(')')?)));
    found.map_or_else(|| name.to_owned(), |(kind, value)| format!("{kind}:{}", value.trim_matches('"')))
}

fn span(seconds: u64) -> String {
    match seconds {
        0..7200 => format!("{seconds} s"),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
