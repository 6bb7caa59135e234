//! Programs that accept or dial their own sockets, and what a client's sockets cost its server.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::{extract::ConnectInfo, serve::ListenerExt};
use futures::{FutureExt, StreamExt, future::OptionFuture};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::{server::conn::auto, service::TowerToHyperService};
use testkit::{relay::Relay, wait::until};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tonic::transport::{Channel, Server, Uri};
use tonic::{Code, service::Routes};
use tower::service_fn;

use crate::bed::{Build, Served, checked, free_address, settle, signal, spawn};
use crate::mixing::{assert_grpc, endpoint};
use crate::puppet::{Client, ask, code, note, open, pipe, service, single};

/// How many calls have passed the layer of [`router`].
static LAYERED: AtomicU64 = AtomicU64::new(0);

fn router() -> axum::Router {
    Routes::new(service()).into_axum_router().layer(axum::middleware::map_request(
        async |ConnectInfo(peer): ConnectInfo<SocketAddr>, request: axum::extract::Request| {
            assert!(peer.ip().is_loopback());
            LAYERED.fetch_add(1, SeqCst);
            request
        },
    ))
}

/// Upgrades a server of tonic to the one that `serve` runs, and stops that during a call.
async fn check_shared_port<F>(serve: impl FnOnce(TcpListener, oneshot::Receiver<()>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let address = free_address();
    let mut old = spawn(Build::Old, &address);
    let client = Client::new(endpoint(&address).connect().await.unwrap());
    ask(&client, "").await.unwrap();
    assert!(old.wait().success());

    let (stop, stopped) = oneshot::channel();
    let mut task = tokio::spawn(serve(TcpListener::bind(&address).await.unwrap(), stopped));
    let silent = TcpStream::connect(&address).await.unwrap();
    let grpc = connect!(Build::Old, address);
    drop(silent);
    settle(&client, Build::New).await;

    let before = LAYERED.load(SeqCst);
    ask(&grpc, "").await.unwrap();
    let (sender, replies) = pipe();
    let (replies, _) = open(&client, single(), replies).await;
    assert_eq!(LAYERED.load(SeqCst), before + 2);

    drop(stop);
    until("the port closes", || std::net::TcpStream::connect(&address).is_err()).await;
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut task).await.is_err());
    sender.send(Ok(note(""))).unwrap();
    drop(sender);
    assert_eq!(replies.map(Result::unwrap).count().await, 1);
    task.await.unwrap();
}

/// As Ballista's scheduler.
pub async fn axum_shares_its_port() {
    check_shared_port(async |listener, stopped| {
        let (listener, drained) = Server::builder().share(listener, router()).unwrap();
        let app = router().layer(listener.offer_layer()).into_make_service_with_connect_info::<SocketAddr>();
        axum::serve(listener.tap_io(|_| {}), app).with_graceful_shutdown(signal(stopped)).await.unwrap();
        drained.await;
    })
    .await;
}

/// As NativeLink.
pub async fn a_loop_around_hyper_shares_its_port() {
    check_shared_port(async |listener, mut stopped| {
        let (mut listener, drained) = Server::builder().share(listener, router()).unwrap();
        let app = router().layer(listener.offer_layer());
        loop {
            let (socket, peer) = tokio::select! {
                accepted = listener.accept() => accepted.unwrap(),
                _ = &mut stopped => break,
            };
            let app = TowerToHyperService::new(app.clone().layer(axum::Extension(ConnectInfo(peer))));
            tokio::spawn(async {
                auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), app).await
            });
        }
        drop(listener);
        drained.await;
    })
    .await;
}

/// As Databend, whose connector resolves names itself.
pub async fn every_socket_comes_from_the_connector() {
    let bystander = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let named = endpoint(bystander.local_addr().unwrap()).connect_timeout(crate::PATIENCE).tunnel_with_connector(true);
    let Served { address, stop, task } = serve!(Build::New);
    let target = Arc::new(Mutex::new(address));

    let resolved = target.clone();
    let connector = service_fn(move |_: Uri| {
        let address = *resolved.lock().unwrap();
        Box::pin(async move { dial("127.0.0.8:0", address).await })
    });
    let clients = [
        named.connect_with_connector(connector.clone()).await.unwrap(),
        named.connect_with_connector_lazy(connector.clone()),
        Channel::connect(connector.clone(), named.clone()).await.unwrap(),
        Channel::new(connector, named.clone()),
    ]
    .map(Client::new);
    let check = async |server: SocketAddr| {
        for client in &clients {
            settle(client, Build::New).await;
            assert!(ask(client, "remote").await.unwrap().starts_with("127.0.0.8:"));
            assert_eq!(ask(client, "local").await.unwrap(), server.to_string());
        }
    };
    check(address).await;

    // The name moves to another server.
    let next = serve!(Build::New);
    *target.lock().unwrap() = next.address;
    drop(stop);
    task.await.unwrap().unwrap();
    check(next.address).await;

    let wrapping = service_fn(move |_: Uri| async move { dial("127.0.0.8:0", next.address).await.map(Box::new) });
    assert_grpc(named.connect_with_connector_lazy(wrapping), "wrapper").await;
    bystander.set_nonblocking(true).unwrap();
    assert!(bystander.accept().is_err());
}

/// The socket's port is free again as soon as it is closed.
async fn dial(from: &str, to: SocketAddr) -> std::io::Result<TokioIo<TcpStream>> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.set_zero_linger()?;
    socket.bind(from.parse().unwrap())?;
    socket.connect(to).await.map(TokioIo::new)
}

pub async fn live_clients_from_one_port_have_different_addresses() {
    let server = serve!(Build::New);
    let from = format!("127.0.0.9:{}", testkit::ports::free_port());

    let mut clients = Vec::new();
    let mut seen = HashSet::new();
    for build in [Build::New, Build::New, Build::New, Build::Old] {
        let mut first = Some(from.clone());
        let connector = service_fn(move |_: Uri| {
            let from = first.take().unwrap_or("127.0.0.9:0".to_owned());
            async move { dial(&from, server.address).await }
        });
        let endpoint = endpoint(server.address).tunnel_with_connector(build == Build::New);
        let client = Client::new(endpoint.connect_with_connector_lazy(connector));
        settle(&client, build).await;

        let address = ask(&client, "remote").await.unwrap();
        assert!(address.starts_with("127.0.0.9:") && seen.insert(address));
        clients.push(client);
    }
    assert!(seen.contains(&from));
}

pub async fn a_tunnel_keeps_no_connection_for_grpc() {
    let server = serve!(Build::New);
    let relay = Relay::start(server.address, |link| link.forward());
    let _client = checked(Build::New, endpoint(relay.address()).connect().await.unwrap()).await;
    until("only the tunnel is left", || relay.open() == 1).await;
}

pub async fn a_timeout_includes_the_wait_for_the_tunnel() {
    let server = serve!(Build::New);
    // The second probe finds the tunnel, so calls wait for the first one.
    let mut never = Some(std::future::pending::<()>());
    let connector =
        service_fn(move |_: Uri| OptionFuture::from(never.take()).then(move |_| dial("127.0.0.1:0", server.address)));
    let patient = endpoint(server.address).connect_timeout(crate::PATIENCE * 2).timeout(Duration::from_secs(4));
    let client = Client::new(patient.tunnel_with_connector(true).connect_with_connector_lazy(connector));

    let (quick, hanging) = tokio::join!(ask(&client, "carrier"), ask(&client, "hang"));
    assert_eq!((quick.unwrap().as_str(), code(hanging)), ("grpc", Code::Cancelled));
}
