//! Stalls each kind of background thread beyond the keepalive's deadline. Calls may only be late, and their connections stay.

#![allow(unsafe_code, reason = "it replaces a function of the C library")]

use std::{
    ffi::{CStr, c_char, c_int},
    sync::{Arc, Mutex, OnceLock},
    task::{Context, Wake, Waker},
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use testkit::{
    certs::Authority,
    child::{self, Peer},
    wait::{holds, until},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadBuf},
    net::TcpStream,
};
use ucrpc::{
    CallContext, Channel, ChannelBuilder, CompressType, Dispatcher, Server, ServerBuilder, Status, Tls,
    raw::Place,
    transport::{ConnectionConfig, ListenConfig},
};

use crate::store::{
    self, EchoRequest, EchoResponse, PATIENCE, RETURN,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
    request,
};

#[allow(dead_code, reason = "only JSON calls this service")]
mod hello {
    ucrpc::include_proto!("hello");
}

/// The kinds of thread, by the connection that needs them. `json` stands for a worker that converts a message.
const OVER_RDMA: [&str; 7] = ["pin", "memory", "ucx-start", "rails", "worker", "watchdog", "unpack"];
const FOR_HTTP: [&str; 2] = ["http", "json"];
const OVER_TLS: [&str; 5] = ["tls", "resolve", "names", "side", "cl-side"];
const FOR_STREAMS: [&str; 2] = ["net", "net-watch"];
/// These start before their connections, so a task stalls them. `server` stands for those with a number.
const DISPATCHERS: [&str; 3] = ["server", "tokio", "client"];

const STALL: Duration = Duration::from_millis(3200);

/// How the names of the stalled threads begin.
static STALLED: OnceLock<String> = OnceLock::new();
/// When they go on. The first of them to start sets this.
static STALLED_UNTIL: Mutex<Option<Instant>> = Mutex::new(None);

fn stall() {
    let end = *STALLED_UNTIL.lock().expect("no panic").get_or_insert(Instant::now() + STALL);
    std::thread::sleep(end.saturating_duration_since(Instant::now()));
}

/// Rust calls this on each new thread that has a name, before the thread does its work.
// SAFETY: it has the signature of the function that it replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_setname_np(_: libc::pthread_t, name: *const c_char) -> c_int {
    // SAFETY: the caller passes a C string.
    let name = unsafe { CStr::from_ptr(name) };
    if STALLED.get().is_some_and(|stalled| name.to_bytes().starts_with(stalled.as_bytes())) {
        stall();
    }

    if std::thread::current().name().is_some_and(|own| own.as_bytes().starts_with(name.to_bytes())) {
        _ = rustix::thread::set_name(name);
    }
    0
}

/// Waits for the end of a stall, so that the next thread begins another. Returns false if there was none.
async fn outlast_stall() -> bool {
    let Some(end) = STALLED_UNTIL.lock().expect("no panic").take() else { return false };
    tokio::time::sleep_until(end.into()).await;
    true
}

struct Source;

impl Echo for Source {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.payload == RETURN {
            // This fits into no region that is registered by now.
            context.set_attachment(vec![1; 12 << 20]);
        }
        Ok(EchoResponse::default())
    }
}

impl hello::greeter_server::Greeter for Source {
    async fn greet(&self, _: &mut CallContext, _: hello::HelloRequest) -> Result<hello::HelloReply, Status> {
        Ok(hello::HelloReply::default())
    }
}

fn serve(configure: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Server {
    configure(Server::builder().service(EchoServer::new(Source)))
        .listen("auto://127.0.0.1:0")
        .start()
        .expect("a server")
}

async fn connect(channel: ChannelBuilder) -> EchoClient {
    let channel = channel.timeout(PATIENCE).connect_lazy().expect("an address");
    channel.connected().await.expect("a connection");
    EchoClient::new(channel)
}

async fn over_rdma(kind: &str) -> (Server, EchoClient) {
    let server = serve(|server| match kind {
        "worker" | "watchdog" => server.concurrent(true).blocking_method("ucrpc.example.Echo", "Echo"),
        "tokio" => server.on_runtime(tokio::runtime::Handle::current()),
        "http" | "json" => server
            .concurrent(kind == "json")
            .service(hello::greeter_server::GreeterServer::new(Source))
            .protocol(ucrpc_http::Http::new().json(true)),
        _ => server,
    });
    let client = connect(Channel::builder(server.address())).await;
    until("the channel has rdma", || holds(store::path(&client).contains("rc_verbs"), || store::path(&client))).await;
    (server, client)
}

async fn over_tls(kind: &str) -> (Server, EchoClient) {
    let authority = Authority::new("test");
    let own = authority.issue_with(&["localhost"], |_| {});
    let tls = Tls::from_pem(&own.certificate, &own.key).and_then(|tls| tls.trust_pem(authority.pem()));
    let tls = tls.expect("valid certificates");

    // This deadline does not stretch during TLS, so a stall would leave a busy machine less than two seconds of it.
    let patient = ConnectionConfig::default().connect_timeout(PATIENCE);
    let listen = ListenConfig::default().connection(patient.clone());
    let server = serve(|server| server.concurrent(true).transport(listen).tls(tls.clone()));
    let port = server.address().host_port().expect("a port").port;
    let channel = match kind {
        "names" => Channel::cluster(format!("dns://localhost:{port}")),
        _ => Channel::builder(format!("auto://localhost:{port}")),
    };
    let client = connect(channel.transport(patient).tls(tls)).await;
    (server, client)
}

async fn stall_dispatchers(kind: &str, server: &Server) {
    let mut all = match kind {
        "client" => (0..200).map(|_| Place::channels().expect("they run").any().clone()).collect(),
        _ => server.monitor().dispatchers().to_vec(),
    };
    all.sort_by_key(Dispatcher::id);
    all.dedup_by_key(|dispatcher| dispatcher.id());

    for dispatcher in all {
        dispatcher.spawn_task(|| async { stall() });
    }
    until("the stall begins", || STALLED_UNTIL.lock().expect("no panic").is_some()).await;
}

/// Asks for a page, or posts a message that is long enough for a worker.
async fn use_http(kind: &str, server: &Server) {
    let body = format!(r#"{{"name": "{}"}}"#, "a".repeat(40_000));
    let request = match kind {
        "json" => format!("POST /hello.Greeter/Greet HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        _ => "GET /health HTTP/1.0\r\n\r\n".to_owned(),
    };
    let mut socket =
        TcpStream::connect(server.address().host_port().expect("a port").to_string()).await.expect("a socket");
    socket.write_all(request.as_bytes()).await.expect("a request");

    let mut response = String::new();
    socket.read_to_string(&mut response).await.expect("a response");
    assert!(response.contains(" 200 OK"), "{response}");
}

/// The dispatchers of `ucrpc-net` take no tasks, so a waker stalls them.
struct StallingWaker;

impl Wake for StallingWaker {
    fn wake(self: Arc<Self>) {
        assert!(std::thread::current().name().is_some_and(|name| name.starts_with("ucrpc-net")));
        stall();
    }
}

/// Stalls a thread of `ucrpc-net` while a writer waits for room in its stream.
async fn stream_with_stalled(kind: &str) {
    // Only streams over TCP are watched.
    let is_watcher = kind == "net-watch";
    if is_watcher {
        STALLED.set(format!("ucrpc-{kind}")).expect("one kind in each process");
    }
    let scheme = if is_watcher { "tcp" } else { "auto" };
    let listener = ucrpc_net::TcpListener::bind(format!("{scheme}://127.0.0.1:0")).await.expect("a listener");
    let connecting = ucrpc_net::TcpStream::connect(format!("{scheme}://{}", listener.local_addr().expect("a port")));
    let (mut writer, (mut reader, _)) = tokio::try_join!(connecting, listener.accept()).expect("a stream");
    writer.write_u8(0).await.expect("a first write");
    reader.read_u8().await.expect("a first read");

    if is_watcher {
        writer.set_keepalive(Some(ucrpc_net::Keepalive::default())).expect("a socket");
    } else {
        assert!(reader.socket().is_none(), "no rdma: {:?}", reader.info());
        let waker = Waker::from(Arc::new(StallingWaker));
        assert!(reader.poll_peek(&mut Context::from_waker(&waker), &mut ReadBuf::new(&mut [0])).is_pending());
    }

    let sent = b"seven b".repeat(2 << 20);
    let mut received = Vec::new();
    let write = async {
        writer.write_all(&sent).await?;
        writer.shutdown().await
    };
    let read = async {
        until("the stall begins", || STALLED_UNTIL.lock().expect("no panic").is_some()).await;
        outlast_stall().await;
        // The thread must not take the time that it has missed for the peer's silence.
        tokio::time::sleep(Duration::from_millis(500)).await;
        reader.read_to_end(&mut received).await
    };
    tokio::try_join!(write, read).expect("the stream stays");
    assert!(received == sent);
}

pub async fn run_with_stalled(kind: &str) {
    if FOR_STREAMS.contains(&kind) {
        return stream_with_stalled(kind).await;
    }
    if !DISPATCHERS.contains(&kind) {
        let name = if kind == "json" { "worker" } else { kind };
        STALLED.set(format!("ucrpc-{name}")).expect("one kind in each process");
    }
    let (server, client) = if OVER_TLS.contains(&kind) { over_tls(kind).await } else { over_rdma(kind).await };
    let mut has_stalled = outlast_stall().await;
    let connects = client.caller().stats().connects;

    if DISPATCHERS.contains(&kind) {
        stall_dispatchers(kind, &server).await;
    } else if FOR_HTTP.contains(&kind) {
        use_http(kind, &server).await;
    }

    let upload = || client.echo(request("")).attachment(vec![1; 1 << 20]);
    upload().await.expect("an upload");
    while kind.ends_with("side") && server.stats().side_connections == 0 {
        tokio::try_join!(upload(), upload(), client.echo(request(""))).expect("calls while a side connection opens");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    has_stalled |= outlast_stall().await;

    match kind {
        "pin" => client.echo(request(RETURN)).await.expect("a download"),
        _ => client.echo(request(vec![1; 2 << 20])).compress(CompressType::Snappy).await.expect("a compressed call"),
    };
    // A thread for which no call waits may not have run yet.
    until("a thread of this kind starts", || has_stalled || STALLED_UNTIL.lock().expect("no panic").is_some()).await;
    outlast_stall().await;

    client.echo(request("")).await.expect("a call after the stalls");
    assert_eq!(client.caller().stats().connects, connects, "a connection has ended");
}

pub fn trials() -> Vec<Trial> {
    vec![child::trial("stalls/a_stalled_thread_only_makes_calls_late".to_owned(), &[])]
}

/// The processes mostly sleep, so they run at the same time.
pub fn run() {
    let start = |kind: &&'static str| (*kind, Peer::start("stalled", kind));
    let kinds = OVER_RDMA.iter().chain(&FOR_HTTP).chain(&OVER_TLS).chain(&FOR_STREAMS).chain(&DISPATCHERS);
    let mut all: Vec<_> = kinds.map(start).collect();
    let failed: Vec<_> = all.iter_mut().filter_map(|(kind, peer)| (!peer.wait().success()).then_some(*kind)).collect();
    assert!(failed.is_empty(), "{failed:?}");
}
