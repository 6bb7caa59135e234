//! Echo over tarpc with bincode.

use futures::StreamExt;
use serde_bytes::ByteBuf;
use tarpc::context;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;

use crate::echo::{REQUEST_ID, TENANT, TIMEOUT, count_call};

#[tarpc::service]
trait Echo {
    async fn echo(payload: ByteBuf) -> ByteBuf;
    /// tarpc has no metadata, so it gets arguments.
    async fn usual(payload: ByteBuf, tenant: String, request_id: String) -> ByteBuf;
}

#[derive(Clone)]
struct Service;

impl Echo for Service {
    async fn echo(self, _: context::Context, payload: ByteBuf) -> ByteBuf {
        payload
    }

    async fn usual(self, _: context::Context, payload: ByteBuf, tenant: String, _: String) -> ByteBuf {
        count_call(&tenant).await;
        payload
    }
}

const LIMIT: usize = 64 << 20;

pub(crate) async fn serve() {
    let mut incoming = tarpc::serde_transport::tcp::listen("127.0.0.1:0", Bincode::default).await.expect("a port");
    incoming.config_mut().max_frame_length(LIMIT);
    println!("{}", incoming.local_addr());
    while let Some(Ok(transport)) = incoming.next().await {
        let _ = transport.get_ref().set_nodelay(true);
        tokio::spawn(BaseChannel::with_defaults(transport).execute(Service.serve()).for_each(|call| async {
            tokio::spawn(call);
        }));
    }
}

#[derive(Clone)]
pub(crate) struct Client {
    client: EchoClient,
    is_usual: bool,
}

pub(crate) async fn connect(address: &str, is_usual: bool) -> Client {
    let mut connecting = tarpc::serde_transport::tcp::connect(address, Bincode::default);
    connecting.config_mut().max_frame_length(LIMIT);
    let transport = connecting.await.expect("connected");
    let _ = transport.get_ref().set_nodelay(true);
    let config = tarpc::client::Config::default();
    Client { client: EchoClient::new(config, transport).spawn(), is_usual }
}

impl crate::echo::Echo for Client {
    async fn echo(&mut self, payload: bytes::Bytes) -> usize {
        // tarpc takes what it sends by value.
        let payload = ByteBuf::from(payload.to_vec());
        let mut context = context::current();
        let response = if self.is_usual {
            context.deadline = std::time::Instant::now() + TIMEOUT;
            self.client.usual(context, payload, TENANT.to_owned(), REQUEST_ID.to_owned()).await
        } else {
            self.client.echo(context, payload).await
        };
        response.expect("a response").len()
    }
}
