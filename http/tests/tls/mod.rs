//! OpenSSL and curl as clients of a port with TLS, and what the pages say about them.

mod files;

use std::{
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{
    certs::{self, Authority},
    wait::Wait,
};
use ucrpc_http::Http;
use ucrpc_rpc::Server;
use ucrpc_transport::Tls;

use crate::util::{builder, socket_address};

/// A server that demands certificates, and a folder with some.
struct TlsServer {
    server: Server,
    folder: tempfile::TempDir,
}

impl TlsServer {
    fn new() -> Self {
        let (folder, ca) = (tempfile::tempdir().unwrap(), Authority::new("ca"));
        let path = folder.path();
        ca.issue(&["spiffe://prod/<ada>"]).write(path, "good");
        ca.issue_until(&[], 2001).write(path, "expired");
        Authority::new("other").issue(&[]).write(path, "foreign");
        let [certificate, key] = ca.issue(&[]).write(path, "server");
        let tls = Tls::from_files(certificate, key).unwrap().trust(ca.write(path)).unwrap();
        Self { server: builder().protocol(Http::new().pages(true)).tls(tls).start().unwrap(), folder }
    }

    /// Runs a command in the folder. Returns whether it succeeded, and all that it printed.
    fn run(&self, line: &str, input: &str) -> (bool, String) {
        let line = line.replace("SERVER", &socket_address(&self.server).to_string());
        let mut command = Command::new("timeout");
        command.arg("60").args(line.split_whitespace()).current_dir(&self.folder);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A client that is refused may have ended already.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    fn curl(&self, rest: &str) -> String {
        let (ok, said) = self.run(&format!("{CURL} --cert good.crt --key good.key {rest}"), "");
        assert!(ok, "{said}");
        said
    }

    fn wait_for_metric(&self, line: &str) {
        Wait::up_to(Duration::from_secs(60)).blocking(line, || self.curl("https://SERVER/metrics").contains(line));
    }

    fn s_client(&self, options: &str) -> (bool, String) {
        let line = format!("openssl s_client -connect SERVER -CAfile ca.crt -verify_return_error -ign_eof {options}");
        self.run(&line, "GET /health HTTP/1.0\r\n\r\n")
    }
}

const CURL: &str = "curl -sS --noproxy * --cacert ca.crt";

#[test]
#[ignore = "needs curl and openssl"]
fn curl_and_openssl_are_served_over_tls() {
    let bed = TlsServer::new();
    for (options, shown) in [
        ("-tls1_3", "No ALPN"),
        ("-tls1_2", "TLSv1.2"),
        ("-alpn h2,http/1.1", "ALPN protocol: http/1.1"),
        ("-alpn http/1.0", "ALPN protocol: http/1.0"),
        ("-alpn baidu_std", "ALPN protocol: baidu_std"),
        ("-groups P-384", "384 bits"),
        ("-groups X25519:P-384", "X25519"),
    ] {
        // It fails if the answer ends without `close_notify`.
        let (ok, said) = bed.s_client(&format!("-cert good.crt -key good.key {options}"));
        assert!(ok && said.contains(shown) && said.contains(" 200 OK"), "{said}");
    }
    let page = bed.curl("https://SERVER/connections");
    assert!(page.contains("1.3 spiffe://prod/<ada>"), "{page}");
    let page = bed.curl("-A Mozilla -H accept:text/html https://SERVER/connections");
    assert!(page.contains("spiffe://prod/&lt;ada&gt;"), "{page}");
    assert!(bed.curl("http://SERVER/health").contains("requires TLS"));
    let metrics = bed.curl("https://SERVER/metrics");
    let expires = format!("certificate_expires_seconds {}", certs::EXPIRES);
    for line in
        ["handshakes_total{result=\"ok\"} 10", "handshakes_total{result=\"no_tls\"} 1", &expires, "renewal_failing 0"]
    {
        assert!(metrics.contains(&format!("\nucrpc_tls_{line}\n")), "{line}: {metrics}");
    }
    // rcgen's certificates are valid from the start of 1975.
    let lifetime = format!("\nucrpc_tls_certificate_lifetime_seconds {}\n", certs::EXPIRES - 157_766_400);
    assert!(metrics.contains(&lifetime), "{metrics}");
    let alerted = include_str!("../../monitoring/alerts.yml").split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for name in alerted.filter(|word| word.starts_with("ucrpc_tls_")) {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "{name}");
    }
    std::fs::copy(bed.folder.path().join("expired.crt"), bed.folder.path().join("server.crt")).unwrap();
    bed.wait_for_metric("\nucrpc_tls_renewal_failing 1\n");
    let status = bed.curl("https://SERVER/status");
    assert!(status.contains("\ntrouble: the certificate was not renewed: "), "{status}");
}

#[test]
#[ignore = "needs curl and openssl"]
fn curl_and_openssl_hear_why_tls_refuses_them() {
    let bed = TlsServer::new();
    for (options, alert) in [
        ("--cert foreign.crt --key foreign.key", "unknown ca"),
        ("--cert expired.crt --key expired.key", "certificate expired"),
        ("", "certificate required"),
    ] {
        for (ok, said) in [bed.s_client(options), bed.run(&format!("{CURL} {options} https://SERVER/health"), "")] {
            assert!(!ok && said.contains(alert), "{alert}: {said}");
        }
    }
    bed.wait_for_metric("{result=\"failed\"} 6\n");
}

#[cfg(feature = "grpc")]
#[test]
fn a_grpc_connection_loses_an_authority_that_was_removed() {
    use ucrpc_rpc::{call::MethodName, client::Call};

    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new("ours");
    let theirs = Authority::new("theirs");
    let own = ours.issue(&["127.0.0.1"]);
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust(theirs.write(folder.path())).unwrap();
    let server = builder().protocol(Http::new().grpc(true)).tls(tls).reauthenticate(Duration::from_millis(20));
    let server = server.start().unwrap();

    let elsewhere = tempfile::tempdir().unwrap();
    let ada = theirs.issue(&["ada"]);
    let tls = Tls::from_pem(&ada.certificate, &ada.key).unwrap().trust(ours.write(elsewhere.path())).unwrap();
    let channel = ucrpc_http::GrpcChannel::builder(socket_address(&server).to_string()).tls(tls);
    let channel = channel.connect_lazy().unwrap();
    let say = || {
        let call =
            Call::<_, _, String>::new(channel.clone(), MethodName::from_static("demo.Echo", "Say"), "a".to_owned());
        call.timeout(Duration::from_secs(20)).blocking()
    };
    say().unwrap();

    ours.write(folder.path());
    Wait::up_to(Duration::from_secs(60)).blocking("the client is refused", || say().is_err());
    assert!(say().is_err());
}
