//! Echo over tonic.

use futures::TryStreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use crate::echo::{REQUEST_ID, TENANT, TIMEOUT, count_call};

mod proto {
    tonic::include_proto!("ucrpc.peers");
}

use proto::Message;
use proto::echo_client::EchoClient;
use proto::echo_server::{Echo, EchoServer};

struct Service {
    is_usual: bool,
}

#[tonic::async_trait]
impl Echo for Service {
    async fn echo(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        if self.is_usual {
            count_call(request.metadata().get("tenant").and_then(|value| value.to_str().ok()).expect("a tenant")).await;
        }
        Ok(Response::new(request.into_inner()))
    }
}

const LIMIT: usize = 64 << 20;

pub(crate) async fn serve(is_usual: bool) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    println!("http://{}", listener.local_addr().expect("bound"));
    let service = EchoServer::new(Service { is_usual }).max_decoding_message_size(LIMIT);
    // `Server::tcp_nodelay` has no effect on streams that the application accepts.
    let incoming = TcpListenerStream::new(listener).inspect_ok(|stream| stream.set_nodelay(true).expect("a socket"));
    Server::builder().add_service(service).serve_with_incoming(incoming).await.expect("serving");
}

#[derive(Clone)]
pub(crate) struct Client {
    client: EchoClient<Channel>,
    is_usual: bool,
}

pub(crate) async fn connect(address: &str, is_usual: bool) -> Client {
    let endpoint = Endpoint::from_shared(address.to_owned()).expect("an address").tcp_nodelay(true);
    let channel = endpoint.connect().await.expect("connected");
    Client { client: EchoClient::new(channel).max_decoding_message_size(LIMIT), is_usual }
}

impl crate::echo::Echo for Client {
    async fn echo(&mut self, payload: bytes::Bytes) -> usize {
        let mut request = Request::new(Message { payload });
        if self.is_usual {
            request.set_timeout(TIMEOUT);
            request.metadata_mut().insert("tenant", MetadataValue::from_static(TENANT));
            request.metadata_mut().insert("request-id", MetadataValue::from_static(REQUEST_ID));
        }
        self.client.echo(request).await.expect("a response").into_inner().payload.len()
    }
}
