//! Servers and clients of both builds, from the same lines.

use std::{net::SocketAddr, time::Duration};

use testkit::{
    child::{Peer, parent_line},
    wait::Wait,
};
use tokio::{sync::oneshot, task::JoinHandle};
use tonic::transport::{Channel, Error, server::TcpIncoming};

use crate::puppet::{Client, ask};

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Build {
    /// tonic itself.
    Old,
    New,
}

impl Build {
    /// What must carry the calls between two processes of this build.
    pub fn carrier(self) -> String {
        if self == Self::Old { "grpc".to_owned() } else { std::env::var("CARRIER").unwrap() }
    }

    /// A fallback would pass every other check.
    #[track_caller]
    pub fn check(self, carrier: &str) {
        assert!(carrier.starts_with(&self.carrier()), "{carrier} has carried the call");
    }
}

pub struct Served {
    pub address: SocketAddr,
    /// Dropping it begins a graceful stop.
    pub stop: oneshot::Sender<()>,
    pub task: JoinHandle<Result<(), Error>>,
}

pub fn listen() -> TcpIncoming {
    let address = std::env::var("LISTEN").unwrap_or("127.0.0.1:0".to_owned());
    TcpIncoming::bind(address.parse().unwrap()).unwrap().with_nodelay(Some(true))
}

/// Starts a server of a build with these options, or one `from` a builder.
macro_rules! serve {
    (from $builder:expr) => {{
        let incoming = $crate::bed::listen();
        let address = incoming.local_addr().unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let router = $builder.add_service($crate::puppet::service());
        let task = tokio::spawn(router.serve_with_incoming_shutdown(incoming, $crate::bed::signal(stopped)));
        $crate::bed::Served { address, stop, task }
    }};
    ($build:expr $(, $($options:tt)*)?) => {
        match $build {
            Build::Old => serve!(from tonic::tunnel::upstream::transport::Server::builder() $($($options)*)?),
            Build::New => serve!(from tonic::transport::Server::builder() $($($options)*)?),
        }
    };
}

pub async fn signal(stopped: oneshot::Receiver<()>) {
    _ = stopped.await;
}

/// Connects a client of a build with these options, and checks what carries its calls.
macro_rules! connect {
    ($build:expr, $address:expr $(, $($options:tt)*)?) => {{
        let uri = format!("http://{}", $address);
        let channel = match $build {
            Build::Old => {
                let endpoint = tonic::tunnel::upstream::transport::Endpoint::new(uri).unwrap() $($($options)*)?;
                endpoint.connect().await.unwrap().into()
            }
            Build::New => tonic::transport::Endpoint::new(uri).unwrap() $($($options)*)? .connect().await.unwrap(),
        };
        $crate::bed::checked($build, channel).await
    }};
}

pub async fn checked(build: Build, channel: Channel) -> Client {
    if build == Build::New {
        let wanted = format!("the tunnel over {}", build.carrier());
        let is_open =
            || testkit::wait::holds(channel.transport().to_string().starts_with(&wanted), || channel.transport());
        testkit::wait::until("the tunnel opens", is_open).await;
    }

    let client = Client::new(channel).max_decoding_message_size(usize::MAX);
    build.check(&ask(&client, "carrier").await.unwrap());
    client
}

/// Calls until the channel has moved to what a server of this build offers. No call may fail.
pub async fn settle(client: &Client, server: Build) {
    let wait = Wait::up_to(Duration::from_secs(100)).every(Duration::from_millis(5));
    wait.asking("the channel moves", async || ask(client, "carrier").await.unwrap().starts_with(&server.carrier()))
        .await;
}

/// Starts a server in another process. `Peer::wait` stops it gracefully.
pub fn spawn(build: Build, address: &str) -> Peer {
    let mut variables = vec![("LISTEN", address)];
    if Build::New.carrier() == "tcp" {
        variables.push(("UCRPC_TRANSPORT", "tcp"));
    }

    let mut peer = Peer::start_with("server", &format!("{build:?}"), &variables);
    peer.read_address();
    peer
}

pub fn free_address() -> String {
    format!("127.0.0.1:{}", testkit::ports::free_port())
}

/// What that process runs.
pub async fn run_server(build: &str) {
    let server = serve!(if build == "Old" { Build::Old } else { Build::New });
    println!("listening on {}", server.address);
    parent_line();
    drop(server.stop);
    server.task.await.unwrap().unwrap();
}
