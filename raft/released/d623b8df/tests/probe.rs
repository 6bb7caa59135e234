//! Uses what the release d623b8df added to `ucrpc-openraft`, which is `Leader::with_probe`.
//!
//! Do not edit this package: if it does not build or pass, the change breaks users.

#![allow(deprecated)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use shelf::Empty;
use shelf::shelf_client::ShelfClient;
use shelf::shelf_server::{Shelf, ShelfServer};
use ucrpc::{CallContext, Channel, Server, Status};
use ucrpc_openraft::{Leader, not_leader};

mod shelf {
    ucrpc::include_proto!("shelf");
}

// This function pins the signature and its bounds.
fn with_probe<F, T>(leader: Leader, probe: impl Fn(Channel) -> F + Send + Sync + 'static) -> Leader
where
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    Leader::with_probe::<F, T>(leader, probe)
}

enum Role {
    Frozen,
    Follower,
    /// It leads from its second probe on.
    Successor,
}

struct Node {
    role: Role,
    puts: AtomicUsize,
    probes: AtomicUsize,
}

impl Node {
    async fn answer(&self) -> Result<Empty, Status> {
        match self.role {
            Role::Frozen => std::future::pending().await,
            Role::Successor if self.probes.load(SeqCst) >= 2 => Ok(Empty {}),
            Role::Follower | Role::Successor => Err(not_leader(None)),
        }
    }
}

impl Shelf for Node {
    async fn put(&self, _: &mut CallContext, _: Empty) -> Result<Empty, Status> {
        self.puts.fetch_add(1, SeqCst);
        self.answer().await
    }

    async fn probe(&self, _: &mut CallContext, _: Empty) -> Result<Empty, Status> {
        self.probes.fetch_add(1, SeqCst);
        self.answer().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_finds_the_next_leader_and_only_leaders_get_the_call() {
    let node = |role| Arc::new(Node { role, puts: 0.into(), probes: 0.into() });
    let nodes = [Role::Frozen, Role::Follower, Role::Successor].map(node);
    let serve = |node| Server::builder().service(ShelfServer::from_arc(node)).listen("tcp://127.0.0.1:0").start();
    let servers = nodes.clone().map(|node| serve(node).unwrap());

    let addresses = servers.iter().map(|server| server.address().to_string());
    let leader = Leader::new(addresses, |address| Channel::builder(address)).unwrap();
    let leader = with_probe(leader, |channel| ShelfClient::new(channel).probe(Empty {}).into_future());

    ShelfClient::new(leader).put(Empty {}).timeout(Duration::from_secs(120)).await.unwrap();
    assert_eq!(nodes.each_ref().map(|node| node.puts.load(SeqCst)), [1, 0, 1]);
}
