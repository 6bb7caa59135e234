//! The same over TLS, with certificates on both sides.

use testkit::certs::Authority;
use ucrpc::transport::{ConnectionConfig, Tls};
use ucrpc_http_interop::example::echo_service_client::EchoServiceClient;

use crate::*;

fn tls(authority: &Authority, name: &str) -> Tls {
    let issued = authority.issue(&[name]);
    Tls::from_pem(issued.certificate, issued.key).unwrap().trust_pem(authority.pem()).unwrap()
}

/// Its clients are who their certificates say.
fn secure() -> (Authority, Server, SocketAddr) {
    let authority = Authority::new("tests");
    let server = builder().identify(|_, peer| async move { Ok(format!("{:?}", peer.certificate().unwrap())) });
    let (server, address) = start(server.tls(tls(&authority, "server.test")));
    (authority, server, address)
}

#[tokio::test]
async fn the_channel_has_an_identity_or_learns_why_not() {
    let (authority, server, address) = secure();
    let with = |tls| GrpcChannel::builder(address).tls(tls).transport(ConnectionConfig::default()).timeout(PATIENCE);
    for wrong in [Tls::anonymous().trust_pem(authority.pem()).unwrap(), tls(&Authority::new("other"), "ada.test")] {
        let status = with(wrong).connect().await.unwrap_err();
        assert!(status.message().to_lowercase().contains("certificate"), "{status}");
    }
    GrpcChannel::connect(address).await.unwrap_err();
    assert_eq!(server.stats().started, 0);
    let client = EchoServiceClient::new(with(tls(&authority, "ada.test")).connect().await.unwrap());
    assert!(client.ask(text("identity")).await.unwrap().into_message().message.contains("ada.test"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs grpcio"]
async fn grpcio_as_client_and_as_server() {
    let (authority, _server, address) = secure();
    let issued = authority.issue(&[]);
    let env = vec![("TLS_CA", authority.pem()), ("TLS_CERT", issued.certificate), ("TLS_KEY", issued.key)];
    grpcio::client(address, "Calls", env.clone());
    grpcio::call_server(env, ConnectionConfig::default().tls(tls(&authority, "ada.test"))).await;
}

#[test]
#[ignore = "needs curl"]
fn curl_gets_json_and_pages_in_the_version_that_it_asks_for() {
    let ((authority, _server, address), folder) = (secure(), tempfile::tempdir().unwrap());
    let (ca, [cert, key]) =
        (authority.write(folder.path()), authority.issue(&["ada.test"]).write(folder.path(), "ada"));
    for (option, version) in [("--http1.1", "HTTP/1.1 200"), ("--http2", "HTTP/2 200")] {
        let args = ["--cacert", &ca, "--cert", &cert, "--key", &key, option, "-d", r#"{"message":"identity"}"#];
        let (_, body, head) = json::curl(&format!("https://{address}/EchoService/Ask"), &args);
        assert!(head.starts_with(version) && body.contains("ada.test"), "{head}\n{body}");
        assert_eq!(json::curl(&format!("https://{address}/health"), &args[..7]).1, "OK\n");
    }
}
