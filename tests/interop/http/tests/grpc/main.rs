//! gRPC and JSON with tonic, grpcio, nginx and curl. `cargo xtask test grpc` runs the tests that need the last three.

mod borrowing;
mod channel;
mod decoded;
mod demanding;
mod drawn;
mod frames;
mod grpcio;
mod http1;
mod json;
mod limits;
mod nginx;
mod outcomes;
mod proxies;
mod schemas;
mod stopping;
mod tls;
mod tonic_client;
mod traces;
mod truth;
mod unused;

use std::{net::SocketAddr, time::Duration};

use testkit::wait::Wait;
use ucrpc::{Server, ServerBuilder, Status};
use ucrpc_http::{GrpcChannel, Http};
use ucrpc_http_interop::{
    Mirror, Note,
    api::mirror_server::MirrorServer,
    example::{Text, echo_service_server::EchoServiceServer},
    note,
};

/// Only a test that fails waits so long.
const PATIENCE: Duration = Duration::from_secs(120);
const PATIENTLY: Wait = Wait::up_to(PATIENCE).every(Duration::from_millis(2));
/// The text of an error, with all that needs escapes.
const ODD_TEXT: &str = "100 % \u{fc}bel\n\u{1f980}";

fn builder() -> ServerBuilder {
    builder_with(Http::new())
}

fn builder_with(http: Http) -> ServerBuilder {
    let http = http.pages(true).grpc(true).reflection(true).json(true).allow_origin("https://ui.test");
    let server = Server::builder().service(MirrorServer::new(Mirror::default()));
    server.service(EchoServiceServer::new(Mirror::default())).protocol(http)
}

fn start(builder: ServerBuilder) -> (Server, SocketAddr) {
    let server = builder.listen("auto://127.0.0.1:0").start().unwrap();
    let address = server.address().host_port().unwrap().literal().unwrap();
    (server, address)
}

/// Lets in the tokens that begin with "of ", after a wait.
fn guarded() -> ServerBuilder {
    builder().identify(|token, _| async move {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let name = token.strip_prefix(b"of ").ok_or(Status::unauthenticated("unknown token"))?;
        Ok(String::from_utf8_lossy(name).into_owned())
    })
}

fn channel(address: SocketAddr) -> GrpcChannel {
    GrpcChannel::builder(address).timeout(PATIENCE).connect_lazy().unwrap()
}

fn text(message: &str) -> Text {
    Text { message: message.to_owned() }
}

fn hang() -> Note {
    Note { hang: true, ..Note::default() }
}

fn until_hanging(calls: u32) -> Note {
    Note { until_hanging: Some(calls), ..Note::default() }
}

/// A note of exactly so many bytes, from 3 MiB on.
fn sized(bytes: usize) -> Note {
    let mut payload = (0..251).collect::<Vec<u8>>().repeat(bytes / 250);
    payload.truncate(bytes - 5);
    note(payload)
}

async fn soon<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("it ends")
}
