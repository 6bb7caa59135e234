//! The tunnel bypasses no check: TLS, and what the application does with its sockets.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;

use futures::{TryStreamExt, future::ready};
use hyper_util::client::legacy::connect::HttpConnector;
use testkit::certs::{Authority, Issued};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};
use tonic::{Code, tunnel::Tls};
use ucrpc_rpc::call::{MethodName, RawMessage};

use crate::bed::{Build, checked, listen};
use crate::mixing::{assert_grpc, endpoint};
use crate::puppet::{Client, ECHOES, ask, code, service, sized};

const NAME: &str = "spiffe://test/node";

struct Keys {
    authority: String,
    node: Issued,
}

impl Keys {
    fn new() -> Self {
        let authority = Authority::new("test");
        Self { authority: authority.pem(), node: authority.issue(&[NAME]) }
    }

    fn ours(&self) -> Tls {
        let tls = Tls::from_pem(&self.node.certificate, &self.node.key).unwrap();
        tls.trust_pem(&self.authority).unwrap().trust_rdma(true)
    }

    fn identity(&self) -> Identity {
        Identity::from_pem(&self.node.certificate, &self.node.key)
    }

    fn server(&self) -> ServerTlsConfig {
        ServerTlsConfig::new().identity(self.identity()).client_ca_root(Certificate::from_pem(&self.authority))
    }

    fn client(&self) -> ClientTlsConfig {
        ClientTlsConfig::new().identity(self.identity()).ca_certificate(Certificate::from_pem(&self.authority))
    }
}

fn https(address: SocketAddr) -> Endpoint {
    format!("https://{address}").parse().unwrap()
}

pub fn connector() -> HttpConnector {
    HttpConnector::new()
}

async fn assert_refused(channel: Channel) {
    let before = ECHOES.load(SeqCst);
    assert_ne!(code(ask(&Client::new(channel), "").await), Code::Ok);
    assert_eq!(ECHOES.load(SeqCst), before);
}

/// Calls without asking first.
pub async fn assert_no_tunnel(address: SocketAddr) {
    for scheme in ["auto", "tcp"] {
        assert_refused(ucrpc_rpc::Channel::builder(format!("{scheme}://{address}")).connect_lazy().unwrap().into())
            .await;
    }
}

async fn echo_much(channel: &Channel) {
    let large = sized(3 << 20);
    assert!(Client::new(channel.clone()).echo(large.clone()).await.unwrap().into_inner() == large);
}

pub async fn the_tls_of_tonic_allows_no_tunnel() {
    let keys = Keys::new();
    let server = serve!(from Server::builder().tls_config(keys.server()).unwrap());
    assert_grpc(https(server.address).tls_config(keys.client()).unwrap().connect_lazy(), "tls_config").await;
    assert_no_tunnel(server.address).await;

    let channel = https(server.address).tls(keys.ours()).connect().await.unwrap();
    echo_much(&channel).await;
    assert_grpc(channel, "").await;
}

pub async fn our_tls_guards_both_paths() {
    let keys = Keys::new();
    let server = serve!(from Server::builder().tls(keys.ours()));
    let tunnel = https(server.address).tls(keys.ours()).connect().await.unwrap();
    let grpc = https(server.address).tls_config(keys.client()).unwrap().connect().await.unwrap();

    for (build, channel) in [(Build::New, &tunnel), (Build::Old, &grpc)] {
        let client = checked(build, channel.clone()).await;
        assert_eq!(ask(&client, "who").await.unwrap(), NAME);
        assert_eq!(ask(&client, "local").await.unwrap(), server.address.to_string());
        echo_much(channel).await;
    }

    let stranger = Keys { node: Keys::new().node, authority: keys.authority.clone() };
    let distrustful = Keys { authority: Keys::new().authority, ..keys };
    for tls in [Tls::anonymous().trust_pem(&stranger.authority).unwrap(), stranger.ours(), distrustful.ours()] {
        assert_refused(https(server.address).tls(tls).connect_lazy()).await;
    }
    assert_refused(https(server.address).tls_config(stranger.client()).unwrap().connect_lazy()).await;
    assert_refused(endpoint(server.address).connect_lazy()).await;
    assert_no_tunnel(server.address).await;

    drop(server.stop);
    server.task.await.unwrap().unwrap();
}

pub async fn nothing_goes_without_the_tls_that_was_set() {
    let keys = Keys::new();
    let server = serve!(Build::New);
    let guarded = || endpoint(server.address).tls(keys.ours());

    assert!(guarded().connect_with_connector(connector()).await.is_err());
    for channel in [
        https(server.address).connect_lazy(),
        guarded().connect_lazy(),
        guarded().tcp_nodelay(false).connect_lazy(),
        guarded().tls_config(keys.client()).unwrap().connect_lazy(),
        guarded().connect_with_connector_lazy(connector()),
        guarded().tunnel_with_connector(true).connect_with_connector_lazy(connector()),
        Channel::new(connector(), guarded()),
        Channel::balance_list([guarded()].into_iter()),
    ] {
        assert_refused(channel).await;
    }

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    assert!(Server::builder().tls(keys.ours()).share(listener, service()).is_err());

    let both = serve!(from Server::builder().tls(keys.ours()).tls_config(keys.server()).unwrap());
    assert!(both.task.await.unwrap().is_err());
    let router = Server::builder().tls(keys.ours()).add_service(service());
    assert!(router.serve_with_incoming(listen().map_ok(wrap)).await.is_err());
}

fn wrap(mut socket: tokio::net::TcpStream) -> tokio::io::DuplexStream {
    let (mut near, far) = tokio::io::duplex(4096);
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut socket, &mut near).await });
    far
}

pub async fn wrappers_and_filters_see_every_client() {
    let incoming = listen();
    let address = incoming.local_addr().unwrap();
    tokio::spawn(Server::builder().add_service(service()).serve_with_incoming(incoming.map_ok(wrap)));
    assert_grpc(endpoint(address).connect_lazy(), "").await;
    assert_no_tunnel(address).await;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let allowed = "127.0.0.7".parse().ok();
    let incoming = TcpListenerStream::new(listener);
    let filtered = incoming.try_filter(move |socket| ready(socket.peer_addr().ok().map(|peer| peer.ip()) == allowed));
    tokio::spawn(Server::builder().add_service(service()).serve_with_incoming(filtered));
    connect!(Build::New, address, .local_address(allowed));
    assert_no_tunnel(address).await;
}

pub async fn a_bad_piece_fails_only_its_call() {
    let server = serve!(Build::New);
    let _silent = std::net::TcpStream::connect(server.address).unwrap();
    let raw = ucrpc_rpc::Channel::connect(format!("auto://{}", server.address)).await.unwrap();

    for piece in [&b""[..], b"\x02data", b"\x00\x04\0\0\0PO", b"\x00\x01\0\0\0 "] {
        let method = MethodName::from_static("ucrpc.Tunnel1", "Call");
        let call = ucrpc_rpc::client::Call::<_, _, RawMessage>::new(raw.clone(), method, RawMessage(piece.into()));
        assert!(call.await.unwrap_err().message().contains("has sent an invalid"));
    }
    checked(Build::New, raw.into()).await;
}
