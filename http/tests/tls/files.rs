//! Certificates and keys as other programs write them either work, or are refused with the cause.

use std::process::Command;

use ucrpc_transport::{ConnectionConfig, Dispatcher, ListenConfig, Result, Tls};

/// A server's certificate and key, the client's authorities, and a part of the error if there is one.
const CASES: &[(&str, &str, &str, Option<&str>)] = &[
    ("good.crt", "good.java", "ca.crt", None),
    ("p384.crt", "p384.java", "ca.crt", None),
    ("good.crt", "explicit.key", "ca.crt", None),
    ("ed.crt", "ed.key", "ca.crt", None),
    ("rsa.crt", "rsa.key", "ca.crt", None),
    ("bag.pem", "bag.pem", "ca.crt", None),
    ("windows.pem", "windows.pem", "ca.crt", None),
    ("good.der", "good.key", "ca.crt", Some("good.der is not text in UTF-8")),
    ("good.crt", "key.der", "ca.crt", Some("key.der is not text in UTF-8")),
    ("utf16.pem", "utf16.pem", "ca.crt", Some("utf16.pem is not text in UTF-8")),
    ("indented.pem", "good.key", "ca.crt", Some("indented.pem must be exactly -----BEGIN CERTIFICATE-----")),
    ("good.crt", "indented.pem", "ca.crt", Some("it needs a line that is exactly -----BEGIN PRIVATE KEY-----")),
    ("folded.pem", "good.key", "ca.crt", Some("folded.pem must be exactly")),
    ("good.crt", "folded.pem", "ca.crt", Some("is not valid PEM")),
    ("joined.crt", "deep.key", "ca.crt", Some("joined.crt must be exactly")),
    ("good.crt", "good.key", "trusted.crt", Some("trusted.crt must be exactly")),
    ("reversed.crt", "deep.java", "ca.crt", None),
    ("good.crt", "deep.java", "ca.crt", Some("deep.java does not belong to")),
    ("chain.crt", "middle.key", "ca.crt", Some("middle.key does not belong to")),
    ("p521.crt", "p521.key", "ca.crt", Some("p521.key is on the curve P-521: use ECDSA")),
    ("short.crt", "short.key", "ca.crt", Some("short.key is an RSA key of another size")),
    ("pss.crt", "pss.key", "ca.crt", Some("pss.key is an RSA-PSS key")),
    ("good.crt", "locked.key", "ca.crt", Some("locked.key has no private key that can be read: it has a password")),
    ("good.crt", "locked1.key", "ca.crt", Some("it has a password")),
    ("good.p12", "good.key", "ca.crt", Some("good.p12 is not text in UTF-8: convert it to PEM")),
    ("good.p7b", "good.key", "ca.crt", Some("good.p7b has no certificate")),
    ("good.csr", "good.key", "ca.crt", Some("good.csr has no certificate")),
    ("good.crt", "good.key", "damaged.crt", Some("certificate 2 in")),
    ("sha512.crt", "sha512.key", "ca.crt", Some("is signed with ECDSA and SHA-512: have it signed")),
    ("sha1.crt", "sha1.key", "ca.crt", Some("is signed with SHA-1")),
    ("ipdns.crt", "ipdns.key", "ca.crt", Some("as a DNS name, and needs IP:127.0.0.1")),
    ("client.crt", "client.key", "ca.crt", Some("lacks the extended key usage for server")),
];

/// Connects, and returns the common name of the client's certificate if the server has accepted one.
fn connect(on: &Dispatcher, server: Tls, client: Tls) -> Result<Option<String>> {
    let config = |tls| ConnectionConfig::default().tls(Some(tls));
    let address: ucrpc_transport::Address = "tcp://127.0.0.1:0".parse()?;
    let mut listener = on.listen(&address, ListenConfig::default().connection(config(server)))?;
    let _client = on.connect(listener.local_address(), config(client)).blocking()?;
    let accepted = listener.blocking_accept()?;
    Ok(accepted.info().and_then(|info| info.tls.as_ref()?.certificate.as_ref()?.common_name.clone()))
}

#[test]
#[ignore = "needs openssl"]
fn files_of_other_programs_work_or_are_refused_with_the_cause() {
    let (folder, on) = (tempfile::tempdir().unwrap(), Dispatcher::spawn(Default::default()).unwrap());
    let made = Command::new("sh").args(["-c", include_str!("files.sh")]).current_dir(&folder).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let at = |name: &str| folder.path().join(name);
    for &(certificate, key, trusted, why) in CASES {
        let run = || connect(&on, Tls::from_files(at(certificate), at(key))?, Tls::anonymous().trust(at(trusted))?);
        let error = run().err().map(|error| error.to_string());
        let is_right = match (&error, why) {
            (Some(error), Some(why)) => error.contains(why) && error.len() < 300,
            (error, why) => error.is_none() && why.is_none(),
        };
        assert!(is_right, "{certificate}, {key}, {trusted}: {error:?}");
    }
    let side = |name: &str, trusted| {
        Tls::from_files(at(&format!("{name}.crt")), at(&format!("{name}.key"))).unwrap().trust(at(trusted)).unwrap()
    };
    let name = connect(&on, side("good", "ca.crt"), side("nameless", "ca.crt")).unwrap();
    assert_eq!(name.as_deref(), Some("nameless"));
    let error = connect(&on, side("good", "other.crt"), side("nameless", "ca.crt")).unwrap_err();
    assert!(error.text().contains("does not trust the authority"), "{error}");
}
