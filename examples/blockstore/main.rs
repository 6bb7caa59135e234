//! A replicated store for blocks of data, and its client. On each of three machines:
//!
//! ```text
//! blockstore serve auto://0.0.0.0:7100 --dir /var/lib/blocks --tokens tokens --peer node2:7100 --peer node3:7100
//! ```
//!
//! `tokens` has a line `NAME TOKEN` for each tenant, and one with the name `replica` for the servers themselves. Then,
//! from anywhere:
//!
//! ```text
//! export BLOCKSTORE=node1:7100,node2:7100,node3:7100 BLOCKSTORE_TOKEN=...
//! blockstore put backup.tar        # prints the block's id
//! blockstore get ID > backup.tar
//! blockstore list
//! blockstore watch
//! ```
//!
//! The example has no TLS, so tokens travel in the clear. Servers and clients send them only to a network that you name,
//! for example with `export UCRPC_TRUST=10.1.0.0/16`.

mod disk;
mod service;

use std::{
    error::Error,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use clap::{Parser, Subcommand};
use ucrpc::{Channel, RetryOn, RetryPolicy, Server};

use self::{
    disk::Disk,
    service::{
        Replica, Tokens,
        api::{
            Block, GetRequest, ListRequest, PutRequest, WatchRequest, block_store_client::BlockStoreClient,
            block_store_server::BlockStoreServer,
        },
    },
};

#[derive(Parser)]
#[command(name = "blockstore")]
struct Cli {
    /// The replicas
    #[arg(long, global = true, env = "BLOCKSTORE", value_delimiter = ',', default_value = "127.0.0.1:7100")]
    servers: Vec<String>,
    /// Shows the servers who calls
    #[arg(long, global = true, env = "BLOCKSTORE_TOKEN", hide_env_values = true, default_value = "")]
    token: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a replica until Ctrl-C
    Serve {
        address: String,
        /// Where the blocks are
        #[arg(long)]
        dir: PathBuf,
        /// A file with a line `NAME TOKEN` for each tenant, and for `replica`
        #[arg(long)]
        tokens: PathBuf,
        /// Another replica; can be repeated
        #[arg(long)]
        peer: Vec<String>,
    },
    /// Stores a file and prints its id
    Put { file: PathBuf },
    /// Prints a block
    Get { id: String },
    /// Prints ids and sizes
    List {
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Prints new blocks
    Watch,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let Cli { servers, token, command } = Cli::parse();
    if let Command::Serve { address, dir, tokens, peer } = command {
        return serve(&address, dir, Tokens::read(&tokens)?, &peer).await;
    }

    let mut channel = Channel::builder(&servers[0]);
    for server in &servers[1..] {
        channel = channel.address(server);
    }
    // A block may be stored twice, so a call may be repeated even if it is unknown whether it has run.
    let retry = RetryPolicy::default().on(RetryOn::Retryable);
    let channel = channel.credentials(token).retry(retry).hedge(Duration::from_millis(100)).connect_lazy()?;
    let store = BlockStoreClient::new(channel);
    match command {
        Command::Serve { .. } => unreachable!("see above"),
        Command::Put { file } => {
            let content = Bytes::from(tokio::fs::read(file).await?);
            println!("{}", store.put(PutRequest {}).attachment(content).repeatable(true).await?.id);
        }
        Command::Get { id } => io::stdout().write_all(store.get(GetRequest { id }).await?.attachment())?,
        Command::List { prefix } => {
            let mut blocks = store.list(ListRequest { prefix }).await?;
            while let Some(Block { id, size }) = blocks.next().await.transpose()? {
                println!("{id} {size}");
            }
        }
        Command::Watch => {
            let mut blocks = store.watch(WatchRequest {}).await?;
            eprintln!("watching");
            while let Some(Block { id, size }) = blocks.next().await.transpose()? {
                println!("{id} {size}");
            }
        }
    }
    Ok(())
}

async fn serve(address: &str, dir: PathBuf, tokens: Tokens, peers: &[String]) -> Result<(), Box<dyn Error>> {
    let replica = Replica::new(Disk::open(dir)?, peers, tokens.of_replicas())?;
    let server = Server::builder()
        .concurrent(true)
        .service(BlockStoreServer::new(replica))
        .authenticate(move |token| tokens.owner(token))
        .listen(address)
        .start()?;
    println!("listening {}", server.address());
    tokio::signal::ctrl_c().await?;
    server.shutdown(Duration::from_secs(10)).await;
    Ok(())
}
