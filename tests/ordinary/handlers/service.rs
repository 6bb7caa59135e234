//! A service whose unary handler each case chooses.

use std::time::Duration;

use testkit::wait::Wait;
use ucrpc::{CallContext, Channel, ChannelBuilder, Server, ServerBuilder, Status, Streaming};

use crate::case::{
    EchoRequest, EchoResponse, Over,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

/// A timeout that no case reaches.
pub const LONG: Duration = Duration::from_secs(100);

/// Longer than the 2.3 s after which a silent peer of the transport is dead.
pub const BEYOND_KEEPALIVE: Duration = Duration::from_millis(3200);

/// Waits as the request says, and then answers with what the function returns for its payload.
struct Works<F>(F);

impl<F: Fn(&[u8]) -> Result<Vec<u8>, Status> + Send + Sync + 'static> Echo for Works<F> {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.sleep_ms > 0 {
            tokio::time::sleep(Duration::from_millis(request.sleep_ms.into())).await;
        }
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: self.0(&request.payload)?.into() })
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        let answer = |request: EchoRequest| EchoResponse { payload: request.payload };
        Ok(Streaming::new(futures_util::StreamExt::map(requests, move |request| request.map(answer))))
    }

    /// Reads its requests as synchronous code would.
    async fn join(&self, _: &mut CallContext, mut requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        while let Some(request) = block_on(requests.next()) {
            request?;
        }
        Ok(EchoResponse::default())
    }
}

/// tokio's documented way from synchronous code to a future.
pub fn block_on<F: IntoFuture>(future: F) -> F::Output {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(future.into_future()))
}

pub fn server(listen: &str, work: impl Fn(&[u8]) -> Result<Vec<u8>, Status> + Send + Sync + 'static) -> ServerBuilder {
    Server::builder().service(EchoServer::new(Works(work))).listen(listen)
}

pub fn request(payload: &'static str) -> EchoRequest {
    EchoRequest { payload: payload.into(), ..EchoRequest::default() }
}

/// Opens the fastest connection.
pub async fn connect(over: &Over, channel: ChannelBuilder) -> EchoClient {
    let channel: Channel = channel.timeout(LONG).connect().await.unwrap();
    channel.connected().await.unwrap();
    assert_eq!(channel.transports(), [over.transport]);
    EchoClient::new(channel)
}

/// Opens a stream, and returns a check that it still carries a message each way.
pub async fn open_stream(client: &EchoClient) -> impl Future<Output = ()> + use<> {
    let (mut sender, requests) = Streaming::channel(1);
    let mut answers = client.chat(requests).await.unwrap();
    async move {
        let sent = sender.send(request("still there")).await;
        assert_eq!(answers.next().await.expect("an answer").unwrap().payload, "still there");
        sent.unwrap();
    }
}

/// Only the end of the case's process limits this.
pub const PATIENTLY: Wait = Wait::up_to(Duration::MAX).every(Duration::from_millis(10));
