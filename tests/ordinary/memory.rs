//! Programs that keep the data that they receive.

use std::{sync::Mutex, time::Duration};

use futures_util::future::{join_all, try_join_all};
use testkit::{
    memory::resident,
    wait::{Wait, holds},
};
use ucrpc::{
    Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, Server, Status, Streaming,
    raw::{call::MethodName, client::Call},
    transport::{PoolConfig, Purpose},
};

use crate::case::{
    Case, EchoRequest, EchoResponse, Over, Peer, SHM, TCP, TRANSPORTS, UCX, cases,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
    parent_line,
};

pub const CASES: &[Case] = cases![
    a_store_keeps_more_than_the_quota_and_returns_the_memory: TRANSPORTS,
    values_of_many_sizes_take_the_memory_of_the_largest_one: &[TCP, UCX],
    short_parts_of_large_requests_cost_their_own_size: TRANSPORTS,
    a_client_keeps_more_than_the_quota: TRANSPORTS,
    a_proxy_holds_more_than_the_quota_in_running_calls: TRANSPORTS,
    a_shortage_fails_one_call_and_names_the_setting: TRANSPORTS,
    attachments_of_whole_pages_begin_on_a_page: TRANSPORTS,
    kept_attachments_do_not_use_up_the_mappings: &[SHM],
    store: &[],
];

/// Much less than the default, so that the cases need not move gigabytes to exceed it.
const QUOTA: usize = 32 << 20;

const TIMEOUT: Duration = Duration::from_secs(60);

/// What [`Store`] does with a request, in `fail_with`.
const KEEP_ATTACHMENT: i32 = 0;
const KEEP_PAYLOAD: i32 = 1;
const GET: i32 = 2;
const CLEAR: i32 = 3;

#[derive(Default)]
struct Store(Mutex<Vec<Bytes>>);

impl Echo for Store {
    /// Answers with where in a page the attachment has arrived. `sleep_ms` is the index for [`GET`].
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let (attachment, mut kept) = (cx.take_attachment(), self.0.lock().unwrap());
        let payload = (attachment.as_ptr() as usize % 4096).to_string().into();
        match request.fail_with {
            KEEP_ATTACHMENT => kept.push(attachment),
            KEEP_PAYLOAD => kept.push(request.payload),
            GET => cx.set_attachment(kept[request.sleep_ms as usize].clone()),
            _ => kept.clear(),
        }
        Ok(EchoResponse { payload })
    }

    /// Answers with the payload, `sleep_ms` times.
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let response = EchoResponse { payload: request.payload };
        Ok(Streaming::iter(std::iter::repeat_n(Ok(response), request.sleep_ms as usize)))
    }
}

fn ask(fail_with: i32, index: usize) -> EchoRequest {
    EchoRequest { fail_with, sleep_ms: index as u32, ..EchoRequest::default() }
}

fn value(number: usize, len: usize) -> Bytes {
    vec![number as u8; len].into()
}

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(QUOTA as u64))).unwrap()
}

fn serve(over: &Over, service: impl Echo, on: &Dispatcher) -> Server {
    Server::builder().service(EchoServer::new(service)).on(on).listen(over.listen).start().unwrap()
}

/// Waits until the channel uses the transport under test.
async fn connect(over: &Over, address: impl ToString, on: &Dispatcher) -> EchoClient {
    let channel = Channel::builder(address.to_string()).on(on).timeout(TIMEOUT).connect().await.unwrap();
    testkit::wait::until("the channel has its transport", || channel.transports() == [over.transport]).await;
    EchoClient::new(channel)
}

/// The second process of the cases that measure a server.
async fn store(over: &Over) {
    let server = serve(over, Store::default(), &dispatcher());
    println!("{}", server.address());
    parent_line();
}

/// A store in a process of its own, after its first call.
async fn remote_store(over: &Over) -> (Peer, String, EchoClient) {
    let mut server = Peer::start(over.name, "store");
    let address = server.read_line();
    let client = connect(over, &address, &dispatcher()).await;
    client.echo(ask(CLEAR, 0)).await.unwrap();
    (server, address, client)
}

async fn a_store_keeps_more_than_the_quota_and_returns_the_memory(over: &Over) {
    let (server, _, client) = remote_store(over).await;
    let lengths: Vec<_> = [20_000, 70_000, 270_000, 1_100_000, 2 << 20, 5_000_000].repeat(24);
    let (before, total) = (resident(server.pid()), lengths.iter().sum::<usize>());
    assert!(total > 5 * QUOTA);
    for (number, len) in lengths.iter().enumerate() {
        client.echo(ask(KEEP_ATTACHMENT, 0)).attachment(value(number, *len)).await.unwrap();
    }
    let grown = resident(server.pid()) - before;
    assert!(grown < total * 13 / 10, "{total} bytes are kept in {grown}");
    for (number, len) in lengths.iter().enumerate() {
        assert!(client.echo(ask(GET, number)).await.unwrap().attachment() == &value(number, *len));
    }
    client.echo(ask(CLEAR, 0)).await.unwrap();
    Wait::up_to(TIMEOUT)
        .every(Duration::from_millis(50))
        .until("the server returns its memory", || {
            holds(resident(server.pid()) <= before + total / 10, || {
                format!("{} bytes instead of {before}", resident(server.pid()))
            })
        })
        .await;
}

/// The store holds one value at a time, and each has a size class of its own. Over shared memory, they would stay in the client's
/// buffers.
async fn values_of_many_sizes_take_the_memory_of_the_largest_one(over: &Over) {
    let (server, _, client) = remote_store(over).await;
    let (before, largest) = (resident(server.pid()), value(1, 14 << 20));
    for mib in [7, 3, 12, 5, 10, 4, 8, 6, 14] {
        client.echo(ask(KEEP_ATTACHMENT, 0)).attachment(largest.slice(..mib << 20)).await.unwrap();
        let grown = resident(server.pid()).saturating_sub(before);
        assert!(grown < largest.len() * 5 / 2, "{grown} bytes for a value of {mib} MiB");
        client.echo(ask(CLEAR, 0)).await.unwrap();
    }
}

/// A request with one more field, which the store skips.
#[derive(prost::Message)]
struct WithText {
    #[prost(bytes = "bytes", tag = "1")]
    payload: Bytes,
    #[prost(int32, tag = "3")]
    fail_with: i32,
    #[prost(string, tag = "9")]
    text: String,
}

async fn short_parts_of_large_requests_cost_their_own_size(over: &Over) {
    let (server, _, client) = remote_store(over).await;
    let (before, large) = (resident(server.pid()), value(1, 300_000));
    for number in 0..200 {
        let request = WithText { payload: value(number, 10), fail_with: KEEP_PAYLOAD, text: "x".repeat(large.len()) };
        let method = MethodName::new("ucrpc.example.Echo", "Echo");
        Call::<_, _, EchoResponse>::new(client.caller().clone(), method, request).await.unwrap();
        let request = EchoRequest { payload: large.clone(), ..ask(KEEP_ATTACHMENT, 0) };
        client.echo(request).attachment(value(number, 10)).await.unwrap();
    }
    let grown = resident(server.pid()).saturating_sub(before);
    assert!(grown < 15 << 20, "4,000 bytes are kept in {grown}");
    for index in [398, 399] {
        assert_eq!(client.echo(ask(GET, index)).await.unwrap().attachment(), &value(199, 10));
    }
}

async fn a_client_keeps_more_than_the_quota(over: &Over) {
    let server = serve(over, Store(vec![value(5, 2 << 20)].into()), &dispatcher());
    let on = dispatcher();
    let client = connect(over, server.address(), &on).await;
    let responses = try_join_all((0..60).map(|_| client.echo(ask(GET, 0)).into_future())).await.unwrap();
    let mut stream = client.list(EchoRequest { payload: value(6, 300_000), ..ask(0, 400) }).await.unwrap();
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await {
        messages.push(message.unwrap().payload);
    }
    assert!(responses.iter().all(|response| response.attachment() == &value(5, 2 << 20)));
    assert!(messages == vec![value(6, 300_000); 400]);
    assert_eq!(on.pool().stats().receive_in_use, 0);
}

struct Proxy {
    backend: EchoClient,
    all_arrived: tokio::sync::Barrier,
}

impl Echo for Proxy {
    async fn echo(&self, cx: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.all_arrived.wait().await;
        let fetched = self.backend.echo(ask(GET, 0)).await?;
        Ok(EchoResponse { payload: (cx.take_attachment().len() + fetched.attachment().len()).to_string().into() })
    }
}

async fn a_proxy_holds_more_than_the_quota_in_running_calls(over: &Over) {
    const CALLS: usize = 100;
    let backend = serve(over, Store(vec![value(5, 2_000_000)].into()), &dispatcher());
    let on = dispatcher();
    let proxy =
        Proxy { backend: connect(over, backend.address(), &on).await, all_arrived: tokio::sync::Barrier::new(CALLS) };
    let proxy = serve(over, proxy, &on);
    let (client, request) = (connect(over, proxy.address(), &dispatcher()).await, value(1, 1_100_000));
    for response in join_all((0..CALLS).map(|_| client.echo(ask(0, 0)).attachment(request.clone()).into_future())).await
    {
        assert_eq!(response.unwrap().payload, "3100000");
    }
}

async fn a_shortage_fails_one_call_and_names_the_setting(over: &Over) {
    let on = dispatcher();
    let server = serve(over, Store::default(), &on);
    let client = connect(over, server.address(), &dispatcher()).await;
    let put = || client.echo(ask(KEEP_ATTACHMENT, 0)).attachment(value(1, 8 << 20)).into_future();
    // Shared memory needs the pool only after the server has kept as many of the client's buffers as it may.
    try_join_all((0..8).map(|_| put())).await.unwrap();
    // This stands for the frames of connections that nobody reads.
    let held = on.pool().get(QUOTA - (4 << 20), Purpose::Receive).unwrap();
    let (large, small) = tokio::join!(put(), client.echo(ask(KEEP_PAYLOAD, 0)));
    let status = large.unwrap_err();
    assert!(status.code() == ucrpc::Code::ELIMIT && status.message().contains("server's receive_quota"), "{status}");
    small.unwrap();
    drop(held);
    put().await.unwrap();
}

async fn attachments_of_whole_pages_begin_on_a_page(over: &Over) {
    let server = serve(over, Store::default(), &dispatcher());
    let client = connect(over, server.address(), &dispatcher()).await;
    let shapes =
        [0, 5_001, 20_001, 300_001].into_iter().flat_map(|message| [1, 2, 3, 4, 16, 256].map(|pages| (message, pages)));
    for (index, (message, pages)) in shapes.enumerate() {
        let (request, block) =
            (EchoRequest { payload: value(0, message), ..ask(KEEP_ATTACHMENT, 0) }, value(index, pages * 4096));
        let put = client.echo(request).attachment(block.clone()).await.unwrap();
        assert_eq!(put.payload, "0", "{pages} pages after a message of {message} bytes");
        let got = client.echo(ask(GET, index)).await.unwrap();
        assert!(
            got.attachment() == &block && (got.attachment().as_ptr() as usize).is_multiple_of(4096),
            "{pages} pages"
        );
    }
}

/// Each value would keep a mapping of its own, beyond the end of its connection.
async fn kept_attachments_do_not_use_up_the_mappings(over: &Over) {
    let ((server, address, first), on) = (remote_store(over).await, dispatcher());
    for number in 0..160 {
        let (client, block) = (connect(over, &address, &on).await, value(number, 16_000));
        let puts = (0..128).map(|_| client.echo(ask(KEEP_ATTACHMENT, 0)).attachment(block.clone()).into_future());
        try_join_all(puts).await.unwrap();
    }
    let mappings = std::fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap().lines().count();
    assert!(mappings < 18_000, "{mappings} mappings for 20,480 values");
    assert_eq!(first.echo(ask(GET, 160 * 128 - 1)).await.unwrap().attachment(), &value(159, 16_000));
}
