//! Programs that use what the release 3d846d6 added. Do not edit them.

#![allow(deprecated, clippy::all, reason = "programs of users")]

mod clusters;
mod generated;
mod grpc;
mod json;
mod names;
mod runtimes;
mod tls;

use std::time::{Duration, Instant};

use released_3d846d6::proto::{
    common::Hit,
    index::v1::{
        Hits, Query,
        index_client::IndexClient,
        index_server::{Index, IndexServer},
    },
};
use ucrpc::{CallContext, Channel, Server, ServerBuilder, Status, Streaming, cluster::ServerState};
use ucrpc_http::GrpcCode;

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Enough for anything on a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// A server with its name. Some words make it misbehave.
struct Shard(&'static str);

fn hit(name: &str, score: usize) -> Hit {
    Hit { server_name: name.to_owned(), score: score as u64 }
}

impl Index for Shard {
    async fn search(&self, context: &mut CallContext, query: Query) -> Result<Hits, Status> {
        match query.word.split_once(' ') {
            Some(("hang", name)) if name == self.0 => std::future::pending().await,
            Some(("miss", name)) if name == self.0 => return Err(Status::not_found("no such word")),
            Some(("abort", _)) => return Err(GrpcCode::Aborted.status("try again")),
            _ => {}
        }
        let user = context.peer().identity::<String>().map_or("nobody", String::as_str);
        let caller = format!("{user} over {}", context.protocol());
        Ok(Hits { hits: vec![hit(self.0, query.word.len() + query.legacy.len())], caller })
    }

    async fn update(&self, context: &mut CallContext, query: Query) -> Result<Hits, Status> {
        self.search(context, query).await
    }

    async fn letters(&self, _: &mut CallContext, query: Query) -> Result<Streaming<Hit>, Status> {
        let name = self.0;
        Ok(Streaming::iter((0..query.word.len()).map(move |at| Ok(hit(name, at)))))
    }

    async fn collect(&self, _: &mut CallContext, mut queries: Streaming<Query>) -> Result<Hits, Status> {
        let mut all = Hits::default();
        while let Some(query) = queries.next().await {
            all.hits.push(hit(self.0, query?.word.len()));
        }
        Ok(all)
    }

    async fn follow(&self, _: &mut CallContext, mut queries: Streaming<Query>) -> Result<Streaming<Hit>, Status> {
        let (name, (mut sender, hits)) = (self.0, Streaming::channel(1));
        tokio::spawn(async move {
            while let Some(Ok(query)) = queries.next().await {
                if sender.send(hit(name, query.word.len())).await.is_err() {
                    return;
                }
            }
            sender.finish();
        });
        Ok(hits)
    }
}

fn query(word: &str) -> Query {
    Query { word: word.to_owned(), ..Query::default() }
}

fn shard(name: &'static str) -> ServerBuilder {
    Server::builder().service(IndexServer::new(Shard(name))).listen("auto://127.0.0.1:0")
}

fn shards<const N: usize>(names: [&'static str; N]) -> [Server; N] {
    names.map(|name| shard(name).start().unwrap())
}

fn port(server: &Server) -> u16 {
    server.address().host_port().unwrap().port
}

/// The server's address without a scheme.
fn at(server: &Server) -> String {
    format!("127.0.0.1:{}", port(server))
}

/// The names of the servers that answered, sorted.
fn names(hits: &Hits) -> String {
    let mut names: Vec<&str> = hits.hits.iter().map(|hit| hit.server_name.as_str()).collect();
    names.sort_unstable();
    names.concat()
}

/// Waits until the channel has open connections to exactly the servers with these names.
async fn comes_to(channel: &Channel, expected: &str) {
    let (all, deadline) = (IndexClient::new(channel.all()), Instant::now() + LONG);
    loop {
        let found = all.search(query("who")).await.map(|hits| names(&hits));
        let are_open = channel.health().iter().all(|server| server.state == ServerState::Open);
        if are_open && found.as_deref().is_ok_and(|found| found == expected) {
            return;
        }
        assert!(Instant::now() < deadline, "{found:?} instead of {expected}: {:?}", channel.health());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
