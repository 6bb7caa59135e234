//! The program of the project's README: it starts a store, puts a block into it, and gets it back.

use std::{collections::HashMap, sync::Mutex};

use ucrpc::{Bytes, CallContext, Server, Status};

use crate::child::{
    caller::{self, ensure},
    proto::store::{
        Done, Key,
        store_client::StoreClient,
        store_server::{Store, StoreServer},
    },
};

#[derive(Default)]
struct Memory(Mutex<HashMap<String, Bytes>>);

impl Store for Memory {
    async fn put(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        self.0.lock().unwrap().insert(key.name, cx.take_attachment());
        Ok(Done {})
    }

    async fn get(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        let value = self.0.lock().unwrap().get(&key.name).cloned();
        cx.set_attachment(value.ok_or_else(|| Status::not_found("no such key"))?);
        Ok(Done {})
    }
}

/// The program's `main`.
pub(crate) async fn run() -> caller::Result<()> {
    let service = StoreServer::new(Memory::default());
    let server = Server::builder().concurrent(true).service(service).listen("auto://127.0.0.1:0").start()?;

    let store = StoreClient::connect(server.address()).await?;
    store.caller().connected().await?;
    let key = Key { name: "a".into() };
    store.put(key.clone()).attachment(vec![7; 1 << 20]).await?;
    ensure(store.get(key).await?.attachment().len() == 1 << 20, "the block has another length")
}
