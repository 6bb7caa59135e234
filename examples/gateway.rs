//! Lets clients outside a cluster call the services inside:
//!
//! ```text
//! gateway tcp://0.0.0.0:8000 node1:7200 node2:7200
//! ```
//!
//! It passes on the calls and streams of all services without knowing their messages. Its clients may be brpc's. Inside the cluster,
//! the same calls run over RDMA where the hosts have it. To choose a channel or a key for each call, see `Channel::relay`.

use std::error::Error;

use ucrpc::{Channel, Relay, Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(outside), Some(first)) = (arguments.next(), arguments.next()) else {
        return Err("usage: gateway ADDRESS SERVER...".into());
    };
    let cluster = arguments.fold(Channel::builder(first), |channel, server| channel.address(server)).connect_lazy()?;
    let server = Server::builder().concurrent(true).fallback(Relay::new(cluster)).listen(outside).start()?;
    println!("listening {}", server.address());
    tokio::signal::ctrl_c().await?;
    server.shutdown(std::time::Duration::from_secs(10)).await;
    Ok(())
}
