//! `ucblk serve`: one node, with its replicas and its server.
//!
//! raft and the network share one thread, because each hop between threads would put one to sleep. File work goes to other threads.

mod chores;
mod guard;
mod host;
mod metrics;
pub(crate) mod pages;
mod peers;
mod probe;
mod queue;
mod recovery;
mod replica;
mod replicas;
mod restarts;
mod retention;
mod rounds;
mod scrub;
mod service;
mod settings;
mod space;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use ucrpc::Server;

use crate::access::{Access, read_token};
use crate::proto::node_server::NodeServer;
use crate::proto::volume_server::VolumeServer;
use guard::Guard;
use replicas::Replicas;
use service::Service;
pub use settings::{ServeOptions, Settings, parse_name, parse_size};

/// How long the calls that are running at a stop may take.
const GRACE: Duration = Duration::from_millis(300);

/// Runs a node until `stop` is ready. It then hands over the volumes that it leads.
pub async fn serve(options: ServeOptions, access: Access, stop: impl Future<Output = ()>) -> Result<()> {
    let node_token = read_token(&options.node_token_file)?;
    let guard = Guard::new(&options.listen, node_token.clone(), &access)?;
    let to_peers = Access { token: Some(node_token), ..access.clone() };
    let replicas = Arc::new(Replicas::open(&options.dir, options.settings, to_peers).await?);
    let service = Arc::new(Service::new(replicas.clone(), guard.peer_calls()));

    let observed = Arc::downgrade(&replicas);
    let metrics = move |text: &mut String| {
        if let Some(replicas) = observed.upgrade() {
            metrics::append(&replicas, text);
        }
    };

    let mut server = guard.protect(Server::builder().listen(&options.listen), replicas.raft_service(), metrics);
    server = server.service(NodeServer::from_arc(service.clone())).service(VolumeServer::from_arc(service.clone()));
    server = access.tls.into_iter().fold(server, |server, tls| server.tls(tls));
    server = access.dispatcher.into_iter().fold(server, |server, dispatcher| server.on(dispatcher));
    let result = match server.start() {
        Ok(server) => {
            let server = Arc::new(server);
            service.describe_connections_of(&server);
            tracing::info!(
                "node {:016x} serves {} at {}",
                replicas.directory.node,
                options.dir.display(),
                server.address()
            );
            tokio::select! {
                () = stop => {}
                () = chores::run(&replicas) => {}
                () = restarts::run(&replicas) => {}
                () = scrub::run(&replicas) => {}
                () = replicas.host.probe.run(&options.dir) => {}
            }
            replicas.hand_over().await;
            server.shutdown(GRACE).await;
            Ok(())
        }
        Err(error) => Err(error).with_context(|| format!("cannot listen on {}", options.listen)),
    };
    replicas.close().await;
    result
}
