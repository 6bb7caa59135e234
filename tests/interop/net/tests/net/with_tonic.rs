//! tonic's clients and servers, unary and streaming. Only the connector and the incoming stream are not tonic's.

use std::{net::SocketAddr, pin::Pin, process::Command, time::Duration};

use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream, wrappers::TcpListenerStream};
use tonic::{
    Code, Request, Response, Status, Streaming,
    transport::{Channel, Endpoint, Server},
};
use ucrpc_net::{TcpListener, TcpStream, tonic::Connector};

use crate::api::{
    Chunk,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};
use ucrpc_transport::{DispatcherConfig, LocalDispatcher};

#[derive(Default)]
struct Service;

type Chunks = Pin<Box<dyn Stream<Item = Result<Chunk, Status>> + Send>>;

#[tonic::async_trait]
impl Echo for Service {
    async fn once(&self, request: Request<Chunk>) -> Result<Response<Chunk>, Status> {
        let peer = request.remote_addr().ok_or_else(|| Status::internal("no address of the peer"))?;
        assert!(peer.ip().is_loopback());
        match request.into_inner() {
            Chunk { number: 404, .. } => Err(Status::not_found("as asked")),
            chunk => Ok(Response::new(chunk)),
        }
    }

    type RepeatStream = Chunks;

    async fn repeat(&self, request: Request<Chunk>) -> Result<Response<Chunks>, Status> {
        let chunk = request.into_inner();
        let times = 0..chunk.number;
        Ok(Response::new(Box::pin(tokio_stream::iter(times.map(move |number| Ok(Chunk { number, ..chunk.clone() }))))))
    }

    async fn join(&self, request: Request<Streaming<Chunk>>) -> Result<Response<Chunk>, Status> {
        let (mut chunks, mut all) = (request.into_inner(), Chunk::default());
        while let Some(chunk) = chunks.message().await? {
            all.number += 1;
            all.data.extend_from_slice(&chunk.data);
        }
        Ok(Response::new(all))
    }

    type EachStream = Chunks;

    async fn each(&self, request: Request<Streaming<Chunk>>) -> Result<Response<Chunks>, Status> {
        Ok(Response::new(Box::pin(request.into_inner())))
    }
}

fn chunk(number: u32, len: usize) -> Chunk {
    Chunk { number, data: (0..len).map(|i| (i * 31 + number as usize) as u8).collect() }
}

/// Starts tonic's server on `ucrpc-net`, and returns its address.
async fn serve(scheme: &str) -> SocketAddr {
    let listener = TcpListener::bind(format!("{scheme}127.0.0.1:0")).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(Server::builder().add_service(EchoServer::new(Service)).serve_with_incoming(listener));
    address
}

/// Starts tonic's server on tokio's own listener.
async fn serve_plain() -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(Server::builder().add_service(EchoServer::new(Service)).serve_with_incoming(incoming));
    address
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).unwrap()
}

/// Every kind of call, with messages below and above HTTP/2's frames and windows.
async fn check(channel: Channel) {
    let all = async {
        let mut client = EchoClient::new(channel).max_decoding_message_size(64 << 20);
        for len in [0, 1, 16_000, 17_000, 3_000_000] {
            assert_eq!(client.once(chunk(1, len)).await.unwrap().into_inner(), chunk(1, len));
        }
        assert_eq!(client.once(chunk(404, 1)).await.unwrap_err().code(), Code::NotFound);

        let repeated = client.repeat(chunk(300, 10_000)).await.unwrap().into_inner();
        let numbers: Vec<_> = repeated.map(|chunk| chunk.unwrap().number).collect().await;
        assert_eq!(numbers, (0..300).collect::<Vec<_>>());

        let joined = client.join(tokio_stream::iter((0..300).map(|i| chunk(i, 10_000)))).await.unwrap().into_inner();
        assert_eq!(joined.number, 300);
        assert_eq!(joined.data, (0..300).flat_map(|i| chunk(i, 10_000).data).collect::<Vec<_>>());

        // A conversation: each answer comes before the next question.
        let (questions, receiver) = mpsc::channel(1);
        let mut answers = client.each(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        for number in 0..100 {
            questions.send(chunk(number, 100)).await.unwrap();
            assert_eq!(answers.message().await.unwrap().unwrap(), chunk(number, 100));
        }
        drop(questions);
        assert!(answers.message().await.unwrap().is_none());

        // Many calls at once on one connection.
        let calls = (0..64).map(|number| {
            let mut client = client.clone();
            tokio::spawn(async move { client.once(chunk(number, 50_000)).await.unwrap().into_inner() })
        });
        for (number, call) in calls.collect::<Vec<_>>().into_iter().enumerate() {
            assert_eq!(call.await.unwrap(), chunk(number as u32, 50_000));
        }
    };
    tokio::time::timeout(Duration::from_secs(100), all).await.expect("the calls end");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_negotiate() {
    let address = serve("auto://").await;
    check(endpoint(address).connect_with_connector(Connector::default()).await.unwrap()).await;
}

/// Checks both sides on `scheme`, and that they run over `transport`.
async fn check_both(scheme: &str, transport: &str) {
    let address = format!("{scheme}{}", serve(scheme).await);
    let stream = TcpStream::connect(&address).await.unwrap();
    let used = stream.info().unwrap().transport.to_string();
    assert!(used.contains(transport), "{scheme} runs over {used}");
    drop(stream);
    let connector = Connector::to(address.parse().unwrap());
    check(Endpoint::from_static("http://any").connect_with_connector(connector).await.unwrap()).await;
}

/// In a dispatcher of the program's own, `auto://` shares memory on one host.
#[tokio::test]
async fn both_sides_share_memory() {
    let dispatcher = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    dispatcher.run_on_tokio(check_both("auto://", "shared memory")).await.unwrap();
}

/// UCX reads its settings once, so each kind of lanes needs a process of its own.
#[test]
fn both_sides_use_ucx() {
    for lanes in ["posix", "tcp"] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "with_tonic::over_the_lanes_of_ucx_tls", "--ignored"]).env("UCX_TLS", lanes);
        let output = child.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{lanes}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs UCX_TLS, which `both_sides_use_ucx` sets"]
async fn over_the_lanes_of_ucx_tls() {
    check_both("ucx://", &std::env::var("UCX_TLS").unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_is_plain_tcp() {
    let address = serve("auto://").await;
    check(endpoint(address).connect().await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_is_plain_tcp() {
    let address = serve_plain().await;
    let connector = Connector::to(format!("tcp://{address}").parse().unwrap());
    check(endpoint(address).connect_with_connector(connector).await.unwrap()).await;
}
