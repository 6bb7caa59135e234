//! The program of the project's README, written with tonic and its default settings.

use std::{collections::HashMap, sync::Mutex};

use bytes::Bytes;
use tonic::{
    Request, Response, Status,
    transport::{Endpoint, Server, server::TcpIncoming},
};

use crate::child::{
    caller::{self, ensure},
    proto::kv::{
        Done, Entry,
        store_client::StoreClient,
        store_server::{Store, StoreServer},
    },
};

#[derive(Default)]
struct Memory(Mutex<HashMap<String, Bytes>>);

#[tonic::async_trait]
impl Store for Memory {
    async fn put(&self, request: Request<Entry>) -> Result<Response<Done>, Status> {
        let Entry { name, value } = request.into_inner();
        self.0.lock().unwrap().insert(name, value);
        Ok(Response::new(Done {}))
    }

    async fn get(&self, request: Request<Entry>) -> Result<Response<Entry>, Status> {
        let name = request.into_inner().name;
        let value = self.0.lock().unwrap().get(&name).cloned().ok_or_else(|| Status::not_found("no such key"))?;
        Ok(Response::new(Entry { name, value }))
    }
}

/// The program's `main`.
pub(crate) async fn run() -> caller::Result<()> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let endpoint = Endpoint::from_shared(format!("http://{}", incoming.local_addr()?))?;
    tokio::spawn(Server::builder().serve_with_incoming(StoreServer::new(Memory::default()), incoming));

    let mut store = StoreClient::new(endpoint.connect().await?);
    store.put(Entry { name: "a".into(), value: vec![7; 1 << 20].into() }).await?;
    let entry = store.get(Entry { name: "a".into(), ..Entry::default() }).await?;
    ensure(entry.get_ref().value.len() == 1 << 20, "the block has another length")
}
