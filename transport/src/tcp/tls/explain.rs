//! Says rustls's errors in plain words.

use rustls::{AlertDescription as Alert, CertificateError as Flaw, Error, InvalidMessage};

use super::names::WrongId;

/// `peer` is `server` or `client`.
pub(super) fn explain(error: &Error, peer: &str) -> String {
    if let Some(refusal) = refusal(error) {
        return format!("the {peer} {refusal}");
    }
    match error {
        Error::InvalidCertificate(why) => format!("the {peer}'s certificate {}", flaw(why)),
        Error::NoCertificatesPresented => format!("the {peer} has shown no certificate"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => format!("the {peer} sent bytes that are not TLS"),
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
            let names = if presented.is_empty() { "no subjectAltName".to_owned() } else { presented.join(", ") };
            format!("is not for {:?}: it has {}", expected.to_str(), names.replace(char::is_control, "?"))
        }
        Flaw::Other(other) if other.0.is::<WrongId>() => other.to_string(),
        Flaw::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => "is that of an authority: it needs CA:FALSE".to_owned(),
            Some(webpki::Error::UnsupportedCertVersion) => "is not of version 3: give it a subjectAltName".to_owned(),
            _ => format!("cannot be used: {other}"),
        },
        other => format!("cannot be used: {other}"),
    }
}

fn span(seconds: u64) -> String {
    match seconds {
        0..7200 => format!("{seconds} s"),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
