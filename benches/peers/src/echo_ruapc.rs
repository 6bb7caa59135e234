//! Echo over RuaPC with MessagePack.

use std::sync::Arc;

use ruapc::{Context, Endpoint, Result, Router, Server, SocketPoolConfig};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::echo::{REQUEST_ID, TENANT, TIMEOUT, count_call};

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Payload(
    #[serde(with = "serde_bytes")]
    #[schemars(with = "Vec<u8>")]
    Vec<u8>,
);

/// RuaPC has no metadata, so a usual call has it in its request.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Usual {
    payload: Payload,
    tenant: String,
    request_id: String,
}

#[ruapc::service]
trait Echo {
    async fn echo(&self, cx: &Context, request: &Payload) -> Result<Payload>;
    async fn usual(&self, cx: &Context, request: &Usual) -> Result<Payload>;
}

struct Service;

// A handler only borrows its request, so it copies the payload.
impl Echo for Service {
    async fn echo(&self, _: &Context, request: &Payload) -> Result<Payload> {
        Ok(request.clone())
    }

    async fn usual(&self, _: &Context, request: &Usual) -> Result<Payload> {
        count_call(&request.tenant).await;
        Ok(request.payload.clone())
    }
}

pub(crate) async fn serve() {
    let mut router = Router::default();
    Echo::ruapc_export(Arc::new(Service), &mut router);
    let server = Server::create(router, &SocketPoolConfig::default()).expect("a server");
    println!("{}", server.listen(([127, 0, 0, 1], 0).into()).await.expect("a port"));
    server.join().await;
}

#[derive(Clone)]
pub(crate) struct Client {
    client: ruapc::Client,
    /// Each context has a pool of sockets, and so a connection of its own.
    cx: Context,
    is_usual: bool,
}

pub(crate) async fn connect(address: &str, is_usual: bool) -> Client {
    let endpoint: Endpoint = format!("tcp://{address}").parse().expect("an address");
    let cx = Context::create(&SocketPoolConfig::default()).expect("a context").with_endpoint(endpoint);
    // Every call of RuaPC has a timeout. The default of a second could fail a measurement on a busy host.
    Client { client: ruapc::Client { timeout: TIMEOUT, ..Default::default() }, cx, is_usual }
}

impl crate::echo::Echo for Client {
    async fn echo(&mut self, payload: bytes::Bytes) -> usize {
        let payload = Payload(payload.to_vec());
        let response = if self.is_usual {
            let request = Usual { payload, tenant: TENANT.to_owned(), request_id: REQUEST_ID.to_owned() };
            self.client.usual(&self.cx, &request).await
        } else {
            self.client.echo(&self.cx, &payload).await
        };
        response.expect("a response").0.len()
    }
}
