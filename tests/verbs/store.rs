//! A server in another process, and its client. Both have the README's shape: tokio, `auto://`, and default settings.

use std::{io::Write, sync::Mutex, time::Duration};

use ucrpc::{Bytes, CallContext, Channel, FileRange, MemoryRegion, Server, Status, Streaming, transport::ListenConfig};

use self::{
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};
use crate::child::{Peer, parent_line};

ucrpc::include_proto!("ucrpc.example");

/// Enough for anything on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The payload of a request may be one of these commands. Any other payload, and its attachment, is dropped.
pub const KEEP: &[u8] = b"keep the attachment";
pub const RETURN: &[u8] = b"return what was kept";
pub const DELAY: &[u8] = b"answer after 10 ms";

#[derive(Default)]
pub struct Store(Mutex<Bytes>);

impl Echo for Store {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        match &request.payload[..] {
            KEEP => *self.0.lock().expect("no panic") = context.take_attachment(),
            RETURN => context.set_attachment(self.0.lock().expect("no panic").clone()),
            DELAY => tokio::time::sleep(Duration::from_millis(10)).await,
            _ => {}
        }
        Ok(EchoResponse::default())
    }

    /// Streams a file with what was kept, as often as the payload has bytes.
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let (mut file, kept) = (tempfile::tempfile()?, self.0.lock().expect("no panic").clone());
        request.payload.iter().try_for_each(|_| file.write_all(&kept))?;
        Ok(FileRange::new(file, ..).into_stream())
    }
}

pub fn request(payload: impl Into<Bytes>) -> EchoRequest {
    EchoRequest { payload: payload.into(), ..EchoRequest::default() }
}

/// The only settings that differ: a busy machine may need longer for a handshake, and heartbeats would disturb the counts.
pub fn connection(prove_timeout: Duration) -> ucrpc::transport::ConnectionConfig {
    let mut config = ucrpc::transport::ConnectionConfig::default();
    (config.connect_timeout, config.prove_timeout, config.keepalive) = (PATIENCE, prove_timeout, None);
    config
}

/// The server's process. It prints its address, and runs until its input ends.
pub async fn serve() {
    let server = Server::builder().service(EchoServer::new(Store::default()));
    let server = server.transport(ListenConfig::default().connection(connection(PATIENCE / 2)));
    let scheme = std::env::var("SCHEME").unwrap_or_else(|_| "auto".to_owned());
    let server = server.listen(format!("{scheme}://127.0.0.1:0")).start().expect("a server");
    println!("listening on {}", server.address());
    tokio::task::spawn_blocking(parent_line).await.expect("no panic");
}

/// Starts a server with these further variables, and connects to it. A path that is silent for `prove_timeout` counts as broken.
pub async fn start(environment: &[(&str, &str)], prove_timeout: Duration) -> (Peer, EchoClient) {
    let mut server = Peer::start_with("store", "serve", environment);
    let channel = Channel::builder(server.read_address()).transport(connection(prove_timeout)).timeout(PATIENCE);
    let channel = channel.connect().await.expect("a connection");
    channel.connected().await.expect("a connection");
    (server, EchoClient::new(channel))
}

/// Makes a region, and waits until the card may use it. The process must have a connection over the card.
pub async fn registered_region(len: usize) -> MemoryRegion {
    let region = MemoryRegion::new(len).expect("memory");
    testkit::wait::until("the region is registered", || region.is_registered()).await;
    region
}

/// The lanes of the client's connection, or the reason for TCP.
pub fn path(client: &EchoClient) -> String {
    let info = client.caller().connection_infos().pop().expect("a connection");
    info.fallback_reason.map_or_else(|| info.transport.to_string(), |reason| format!("tcp, because {reason}"))
}

pub fn ucx_version() -> (u32, u32, u32) {
    ucrpc::transport::ucx_report_so_far().expect("UCX has started").library.expect("UCX is loaded").version
}

/// Returns true if bodies of 16 to 128 KiB need no rendezvous of UCX.
pub fn reads_directly() -> bool {
    ucx_version() >= (1, 19, 0)
}
