//! Lets clients outside a cluster call the services inside:
//!
//! ```text
//! gateway tcp://0.0.0.0:8000 node1:7200 node2:7200
//! gateway auto://0.0.0.0:8000 etcd://etcd1:2379/services/llm
//! ```
//!
//! It passes on the calls and streams of all services without knowing their messages. Its clients may be brpc's. Inside the cluster,
//! the same calls run over RDMA where the hosts have it. Calls with the same `session` in their metadata go to the same server.

use std::error::Error;

use ucrpc::cluster::{Balance, Hash};
use ucrpc::{Address, Channel, ChannelBuilder, Relay, Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(outside), Some(first)) = (arguments.next(), arguments.next()) else {
        return Err("usage: gateway ADDRESS SERVER... | gateway ADDRESS CLUSTER".into());
    };
    let workers = match first.parse::<Address>() {
        Ok(first) => arguments.fold(Channel::builder(first), ChannelBuilder::address),
        Err(_) => ucrpc_names::cluster(first)?,
    };
    let workers = workers.balance(Balance::Ring(Hash::Murmur3)).connect_lazy()?;
    let relay = Relay::new(workers).route_by("session");
    let server = Server::builder().concurrent(true).fallback(relay).listen(outside).start()?;
    println!("listening {}", server.address());
    tokio::signal::ctrl_c().await?;
    server.shutdown(std::time::Duration::from_secs(10)).await;
    Ok(())
}
