//! Direct reads are safe only between endpoints that UCX has paired.
//!
//! The generated conversations cover a client on the dispatcher of its server, whose endpoints are never paired.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use testkit::wait::{holds, until};
use ucrpc::{
    CallContext, Channel, Dispatcher, DispatcherConfig, RetryOn, RetryPolicy, Server, Status,
    transport::{__private::start_endpoint_numbers_at, ListenConfig},
};

use super::node::limit_locked_memory;
use crate::{
    counts::Counts,
    store::{
        self, EchoRequest, EchoResponse, PATIENCE,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
    },
};

pub const WORN_OUT: &str = "workers_are_replaced_before_the_endpoint_numbers_run_out";

const BLOCK: usize = 64 << 10;
const SENT: u8 = 1;

/// Counts the attachments with wrong bytes.
struct Checker(Arc<AtomicUsize>);

impl Echo for Checker {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.fetch_add((context.take_attachment() != vec![SENT; BLOCK]).into(), Relaxed);
        Ok(EchoResponse::default())
    }
}

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher")
}

fn serve(on: &Dispatcher) -> (Server, Arc<AtomicUsize>) {
    let wrong = Arc::<AtomicUsize>::default();
    let server = Server::builder().on(on).service(EchoServer::new(Checker(wrong.clone())));
    let server = server.transport(ListenConfig::default().connection(store::connection(PATIENCE / 2)));
    (server.listen("auto://127.0.0.1:0").start().expect("a server"), wrong)
}

/// Returns when the two ends have agreed on direct reads, if they can.
async fn connect(address: &str, on: &Dispatcher) -> EchoClient {
    let channel = Channel::builder(address).on(on).transport(store::connection(PATIENCE / 2)).timeout(PATIENCE);
    let channel = channel.retry(RetryPolicy::default().on(RetryOn::Never)).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    for _ in 0..3 {
        let response = client.echo(EchoRequest::default()).attachment(vec![SENT; BLOCK]).await.expect("a call");
        assert_eq!(response.stats().transport, "ucx", "{}", store::path(&client));
    }
    client
}

fn count(name: &str) -> u64 {
    Counts::of(std::process::id()).get(name)
}

/// Without new workers, the third connection would be unpaired. The first one keeps its workers alive meanwhile.
pub async fn worn_out() {
    const CALLS: u64 = 16;
    limit_locked_memory(Some(4096));
    start_endpoint_numbers_at(u16::MAX - 2);
    let (of_server, of_client) = (dispatcher(), dispatcher());
    let (server, wrong) = serve(&of_server);
    let address = server.address().to_string();
    let lasting = connect(&address, &of_client).await;
    // Each worker is one of its dispatcher's event sources.
    let held = || [of_server.stats().sources, of_client.stats().sources, count("queue_pairs")];
    let with_one_connection = held();

    for _ in 0..4 {
        until("the last connection has closed", || of_server.stats().ucx_endpoints == 1).await;
        let client = connect(&address, &of_client).await;
        let before = count("rdma_sends");
        for _ in 0..CALLS {
            client.echo(EchoRequest::default()).attachment(vec![SENT; BLOCK]).await.expect("a call");
        }
        // A call takes two sends with a direct read, and three with a rendezvous.
        let sends = count("rdma_sends") - before;
        assert_eq!(sends < 3 * CALLS, store::reads_directly(), "{sends} sends");
    }
    lasting.echo(EchoRequest::default()).attachment(vec![SENT; BLOCK]).await.expect("a call");
    assert_eq!(wrong.load(Relaxed), 0);

    drop(lasting);
    let has_shrunk = || held().into_iter().zip(with_one_connection).all(|(now, before)| now < before);
    until("the old workers end, with their queue pairs", || holds(has_shrunk(), || (held(), with_one_connection)))
        .await;
}
