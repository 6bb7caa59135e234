//! hyper's HTTP/1 client, with the servers of hyper and axum.

use std::net::SocketAddr;

use axum::{
    Router,
    extract::{ConnectInfo, DefaultBodyLimit},
    routing::post,
    serve::ListenerExt,
};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, client, server, service::service_fn};
use hyper_util::rt::TokioIo;
use ucrpc_net::{TcpListener, TcpStream};

async fn echo(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let body = request.into_body().collect().await.expect("the whole request").to_bytes();
    Ok(Response::new(Full::new(body)))
}

/// Sends bodies to a server that returns them.
async fn check(address: &str) {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    let connection = tokio::spawn(connection);
    for len in [0, 10, 100_000, 5_000_000] {
        let body = Bytes::from(vec![7; len]);
        let request = Request::post("/").header("host", "localhost").body(Full::new(body.clone())).unwrap();
        sender.ready().await.unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), body, "{address}");
    }
    drop(sender);
    connection.await.unwrap().unwrap();
}

async fn listen(scheme: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
    let address = format!("{scheme}{}", listener.local_addr().unwrap());
    (listener, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn hyper_serves_whole_requests_and_responses() {
    for scheme in ["auto://", "ucx://"] {
        let (listener, address) = listen(scheme).await;
        let serving = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(echo)).await
        });
        check(&address).await;
        serving.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn axum_serves_on_the_listener() {
    for scheme in ["auto://", "ucx://"] {
        let (listener, address) = listen(scheme).await;
        let echo = |ConnectInfo(peer): ConnectInfo<SocketAddr>, body: Bytes| async move {
            assert!(peer.ip().is_loopback() && peer.port() != 0);
            body
        };
        let app = Router::new().route("/", post(echo)).layer(DefaultBodyLimit::disable());
        let (listener, app) = (listener.tap_io(|_| {}), app.into_make_service_with_connect_info::<SocketAddr>());
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let serving = axum::serve(listener, app).with_graceful_shutdown(async { stopped.await.unwrap_or_default() });
        let serving = tokio::spawn(serving.into_future());
        check(&address).await;
        stop.send(()).unwrap();
        serving.await.unwrap().unwrap();
    }
}
