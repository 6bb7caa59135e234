//! A panic in the application ends the call, the stream or the connection that it belongs to, and nothing else.

use std::future::poll_fn;
use std::io::Sink;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use testkit::wait::{eventually, yield_once};
use ucrpc::raw::call::{RawResponse, Reply};
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::client::{RetryOn, RetryPolicy};
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::raw::{ClientInterceptor, ServerInterceptor};
use ucrpc::transport::framing::{Cut, Detect, Framer};
use ucrpc::transport::{
    Announcement, Connection, ConnectionConfig, ErrorKind, ListenConfig, Placement, RecvPlan, spawn_local,
};
use ucrpc::{
    Address, CallContext, Channel, Code, Dispatcher, DispatcherConfig, Dispatchers, LocalDispatcher, Server, Status,
};

use crate::bed::{Closures, PanicsInDrop, WitnessedServer, call, raw, reply};

/// The call gets an internal error, and the next one on the same connection succeeds.
fn check_that_one_call_fails(bed: &WitnessedServer, channel: &Channel, method: &'static str) {
    assert_eq!(call(channel, method, b""), Err(Code::EINTERNAL), "{method}");
    assert_eq!(call(channel, "echo", b"next"), Ok(Bytes::from_static(b"next")), "after {method}");
    assert_eq!(channel.stats().connects, 1, "{method} cost the connection");
    bed.check_others();
}

#[test]
fn a_panic_in_a_handler_fails_only_its_call() {
    let service = Closures::default()
        .with("first", |_, _| panic!("before there is a future"))
        .with("second", |_, _| Box::pin(async { panic!("at the first poll") }))
        .with("third", |_, _| {
            Box::pin(async {
                yield_once().await;
                panic!("at a later poll")
            })
        });
    let bed = WitnessedServer::new(Server::builder().service(service));
    for method in ["first", "second", "third", "panic"] {
        check_that_one_call_fails(&bed, &bed.channel, method);
    }
    assert_eq!(bed.server.stats().panicked, 4);
    bed.finish();
}

#[test]
fn a_panic_in_the_destructor_of_a_handler_fails_no_other_call() {
    let service = Closures::default()
        .with("first", |context, message| Box::pin(PanicsInDrop(Box::pin(reply(context, &message)))))
        .with("second", |context, message| {
            Box::pin(PanicsInDrop(Box::pin(async move {
                yield_once().await;
                reply(context, &message).await
            })))
        })
        .with("third", |_, _| Box::pin(PanicsInDrop(Box::pin(std::future::pending()))));
    let bed = WitnessedServer::new(Server::builder().service(service));
    for method in ["first", "second"] {
        assert_eq!(call(&bed.channel, method, b"answered"), Ok(Bytes::from_static(b"answered")), "{method}");
    }
    // Makes a call and drops it, so that the server drops its handler.
    let mut given_up = bed.channel.call(raw("third", b""));
    let _ = std::pin::Pin::new(&mut given_up).poll(&mut Context::from_waker(Waker::noop()));
    eventually("the handler runs", || bed.server.stats().running == 1);
    drop(given_up);
    eventually("the handler was dropped", || bed.server.stats().cancelled == 1);
    assert_eq!(bed.channel.stats().connects, 1);
    bed.finish();
}

#[test]
fn a_panic_on_the_runtime_of_the_handlers_fails_only_its_call() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let service = Closures::default().with("first", |_, _| {
        Box::pin(async {
            tokio::task::yield_now().await;
            panic!("on a worker of tokio")
        })
    });
    let bed = WitnessedServer::new(Server::builder().service(service).handlers_on(runtime.handle().clone()));
    check_that_one_call_fails(&bed, &bed.channel, "first");
    bed.finish();
}

/// Panics in the chosen place.
struct Nervous;

impl ServerInterceptor for Nervous {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        assert_ne!(context.method().method, "first", "an interceptor, before the handler");
        Ok(())
    }

    fn reply(&self, reply: &mut Reply) {
        assert_ne!(reply.context.method().method, "second", "an interceptor, after the handler");
    }
}

#[test]
fn a_panic_in_a_server_interceptor_fails_only_its_call() {
    let bed = WitnessedServer::new(Server::builder().service(Closures::default()).interceptor(Nervous));
    for method in ["first", "second"] {
        check_that_one_call_fails(&bed, &bed.channel, method);
    }
    bed.finish();
}

#[test]
fn a_panic_in_a_tower_layer_fails_only_its_call() {
    let layered = ucrpc::raw::tower::LayeredService::new(Closures::default(), |inner| {
        tower::util::MapRequest::new(inner, |call: ucrpc::raw::tower::ServerCall| {
            assert_ne!(call.context.method().method, "first", "a layer");
            call
        })
    });
    let bed = WitnessedServer::new(Server::builder().service(layered));
    check_that_one_call_fails(&bed, &bed.channel, "first");
    bed.finish();
}

#[test]
fn a_panic_in_the_authenticator_refuses_only_its_connection() {
    let verify = |credentials: &[u8]| {
        assert_ne!(credentials, b"odd", "the authenticator");
        Ok(())
    };
    let bed = WitnessedServer::new(Server::builder().service(Closures::default()).authenticate(verify));
    let odd =
        Channel::builder(bed.server.address()).on(&bed.on.client).credentials(&b"odd"[..]).connect_lazy().unwrap();
    for _ in 0..2 {
        // Each call uses a new connection, because a channel leaves one whose credentials were refused.
        assert_eq!(call(&odd, "echo", b""), Err(Code::ERPCAUTH));
    }
    assert_eq!(bed.server.stats().started, 1, "only the witness's call");
    drop(odd);
    bed.finish();
}

/// A handler that accepts the stream of its call and gives it to a local task.
fn streams_to<F: Future<Output = ()> + 'static>(
    task: impl Fn(ByteStream) -> F + Send + Sync + Copy + 'static,
) -> Closures {
    Closures::default().with("first", move |mut context, message| {
        let offer = StreamOffer::from_context(&context).unwrap();
        let stream = offer.accept(&mut context, StreamConfig::default()).unwrap();
        spawn_local(task(stream)).unwrap();
        reply(context, &message)
    })
}

fn open(channel: &Channel) -> ByteStream {
    channel.block_on(channel.open_raw(raw("first", b""), StreamConfig::default())).unwrap().1
}

#[test]
fn a_panic_in_the_task_of_a_stream_is_an_error_for_the_peer() {
    let service = streams_to(|mut stream| async move {
        let message = stream.next().await;
        panic!("the server's task, at {message:?}");
    });
    let bed = WitnessedServer::new(Server::builder().service(service));
    let (mut doomed, mut other) = (open(&bed.channel), open(&bed.channel));
    let end = bed.channel.block_on(async {
        doomed.send(&b"message"[..]).await.unwrap();
        doomed.next().await
    });
    assert_eq!(
        end.map(|end| end.unwrap_err().code()),
        Some(Code::ECONNRESET),
        "a clean end would say that all is read"
    );
    // Another stream on the same connection continues, and so do calls.
    bed.channel.block_on(async { other.send(&b"message"[..]).await.unwrap() });
    assert_eq!(call(&bed.channel, "echo", b"next"), Ok(Bytes::from_static(b"next")));
    assert_eq!(bed.channel.stats().connects, 1);
    assert_eq!(bed.channel.block_on(other.next()).map(|end| end.unwrap_err().code()), Some(Code::ECONNRESET));
    eventually("both panics are counted", || bed.on.server.stats().panics == 2);
    drop((doomed, other));
    bed.finish();
}

#[test]
fn a_stream_that_a_panicking_task_holds_outside_its_stack_is_an_error_for_the_peer_too() {
    let service = streams_to(|stream| {
        // The stream is a field of the future, not a variable of the code that panics.
        poll_fn(move |_| -> Poll<()> { panic!("with {stream:?}") })
    });
    let bed = WitnessedServer::new(Server::builder().service(service));
    let mut stream = open(&bed.channel);
    let end = bed.channel.block_on(stream.next());
    assert_eq!(end.map(|end| end.unwrap_err().code()), Some(Code::ECONNRESET));
    drop(stream);
    bed.finish();
}

#[test]
fn a_panic_of_the_client_that_writes_a_stream_is_an_error_for_the_server() {
    static CLEAN: AtomicU64 = AtomicU64::new(0);
    static BROKEN: AtomicU64 = AtomicU64::new(0);
    let service = streams_to(|mut stream| async move {
        let end = loop {
            match stream.next().await {
                Some(Ok(_)) => {}
                Some(Err(_)) => break &BROKEN,
                None => break &CLEAN,
            }
        };
        end.fetch_add(1, Ordering::SeqCst);
    });
    let bed = WitnessedServer::new(Server::builder().service(service));
    let channel = bed.channel.clone();
    let writer = std::thread::spawn(move || {
        let mut stream = open(&channel);
        channel.block_on(stream.send(&b"half of it"[..])).unwrap();
        panic!("the producer");
    });
    assert!(writer.join().is_err());
    eventually("the server sees the end", || CLEAN.load(Ordering::SeqCst) + BROKEN.load(Ordering::SeqCst) == 1);
    assert_eq!(CLEAN.load(Ordering::SeqCst), 0, "half of the data looked like all of it");
    bed.finish();
}

#[test]
fn a_panic_in_a_task_ends_only_that_task() {
    let bed = WitnessedServer::new(Server::builder().service(Closures::default()));
    for dispatcher in [&bed.on.server, &bed.on.client] {
        dispatcher.spawn_task(|| async { panic!("at the first poll") });
        dispatcher.spawn_task(|| async {
            yield_once().await;
            panic!("at a later poll");
        });
        dispatcher.spawn_task(|| -> std::future::Ready<()> { panic!("before there is a future") });
        dispatcher.spawn_task(|| PanicsInDrop(Box::pin(yield_once())));
        dispatcher.spawn_task(|| async {
            // Two panics: the first one drops a value whose destructor panics, too.
            let _held = PanicsInDrop(Box::pin(yield_once()));
        });
        eventually("all have panicked", || dispatcher.stats().panics == 5);
    }
    bed.finish();
}

struct Jumpy;

impl ClientInterceptor for Jumpy {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        assert_ne!(call.method.method, "first", "an interceptor, before the call");
        Ok(())
    }

    fn response(&self, result: &mut Result<RawResponse, Status>) {
        assert!(result.as_ref().is_err() || result.as_ref().is_ok_and(|r| r.message != "bad"), "after the call");
    }
}

#[test]
fn a_panic_in_a_channels_hook_ends_only_its_call_and_the_channel_still_works() {
    let service = Closures::default().with("second", |context, _| {
        Box::pin(std::future::ready(Reply { result: Err(Code::EINTERNAL.into()), context }))
    });
    let bed = WitnessedServer::new(Server::builder().service(service));
    let mut retry = RetryPolicy::default();
    retry.on = RetryOn::When(Arc::new(|_| panic!("a retry policy")));
    let builder = Channel::builder(bed.server.address()).on(&bed.on.client);
    // All calls take turns on one connection. If a call did not return it, the next one would wait forever.
    let pooled = builder.connections(ucrpc::ConnectionType::Pooled(1)).interceptor(Jumpy).retry(retry);
    let channel = pooled.connect_lazy().unwrap();
    for (method, message) in [("first", ""), ("echo", "bad"), ("second", "")] {
        let own = channel.clone();
        let caller = std::thread::spawn(move || call(&own, method, message.as_bytes()));
        // An interceptor's panic fails the call, and that of a retry policy reaches the caller.
        assert_eq!(caller.join().ok(), (method != "second").then_some(Err(Code::EINTERNAL)), "{method} {message}");
        assert_eq!(call(&channel, "echo", b"good"), Ok(Bytes::from_static(b"good")));
        assert_eq!((channel.stats().in_flight, channel.stats().connects), (0, 1));
    }
    drop(channel);
    bed.finish();
}

/// A waker that panics. A faulty executor may have such wakers.
struct Alarmed(AtomicBool);

impl Wake for Alarmed {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
        panic!("a waker");
    }
}

#[test]
fn a_panic_in_a_callers_waker_ends_at_most_its_connection() {
    let bed = WitnessedServer::new(Server::builder().service(Closures::default()));
    assert_eq!(call(&bed.channel, "echo", b""), Ok(Bytes::new()));
    let waker = Arc::new(Alarmed(AtomicBool::new(false)));
    let mut asked = bed.channel.call(raw("echo", b""));
    let polled = std::pin::Pin::new(&mut asked).poll(&mut Context::from_waker(&waker.clone().into()));
    if polled.is_pending() {
        eventually("the waker was called", || waker.0.load(Ordering::SeqCst));
    }
    drop(asked);
    let woken = Arc::new(Alarmed(AtomicBool::new(false)));
    let mut sleep = Box::pin(bed.on.server.sleep_until(std::time::Instant::now() + Duration::from_millis(5)));
    if sleep.as_mut().poll(&mut Context::from_waker(&woken.clone().into())).is_pending() {
        eventually("the timer's waker was called", || woken.0.load(Ordering::SeqCst));
    }
    // If necessary, the channel connects again. Calls on the old connection fail with it.
    eventually("calls are served again", || call(&bed.channel, "echo", b"next").is_ok());
    bed.finish();
}

#[test]
fn a_panic_in_a_waker_of_connect_or_accept_ends_nothing() {
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    for address in ["mem://hostile-wakers", "tcp://127.0.0.1:0"] {
        let address: Address = address.parse().unwrap();
        let connection = ConnectionConfig::default().framer(Touchy);
        let config = ListenConfig::default().connection(connection.clone());
        let mut listener = dispatcher.listen(&address, config).unwrap();
        let wakers: [_; 2] = std::array::from_fn(|_| Arc::new(Alarmed(AtomicBool::new(false))));
        let [accepting, opening] = wakers.clone().map(Waker::from);
        assert!(listener.poll_accept(&mut Context::from_waker(&accepting)).is_pending());
        let client = dispatcher.connect(listener.local_address(), connection.clone()).into_connection();
        let opened = std::pin::pin!(client.opened()).poll(&mut Context::from_waker(&opening)).is_ready();
        client.try_send(&b"a"[..]).unwrap();
        let both = || wakers[0].0.load(Ordering::SeqCst) && (opened || wakers[1].0.load(Ordering::SeqCst));
        eventually("the wakers were called", both);
        let mut server = listener.blocking_accept().unwrap();
        assert_eq!(server.blocking_recv().unwrap().head, "a", "{address}");
    }
    eventually("no connection is left", || dispatcher.stats().connections + dispatcher.stats().handshakes == 0);
}

#[test]
fn a_dispatcher_survives_a_panic_in_the_future_of_block_on() {
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let address: Address = "mem://hostile-block-on".parse().unwrap();
    let mut listener = local.handle().listen(&address, ListenConfig::default()).unwrap();
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        local.block_on(async {
            yield_once().await;
            panic!("the future of block_on");
        })
    }));
    assert!(panicked.is_err());
    local.block_on(async {
        let client = local.handle().connect(&address, ConnectionConfig::default()).into_connection();
        client.try_send(&b"hello"[..]).unwrap();
        let mut server = listener.accept().await.unwrap();
        assert_eq!(server.recv().await.unwrap().head, "hello");
    });
}

/// With a full disk, or when the reader of its output has gone, a subscriber may panic at every line.
#[test]
fn a_log_that_cannot_be_written_loses_only_its_lines() {
    static LOST: AtomicU64 = AtomicU64::new(0);
    let writer = || -> Sink {
        LOST.fetch_add(1, Ordering::SeqCst);
        panic!("the log cannot be written")
    };
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::TRACE).with_writer(writer).finish();
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let on = local.handle();
    let service = Closures::default().with("first", |_, _| panic!("a handler"));
    tracing::subscriber::with_default(log, || {
        local.block_on(async {
            let server = Server::builder().service(service).on(&on).listen("tcp://127.0.0.1:0").start().unwrap();
            let channel = Channel::builder(server.address()).on(&on).connect().await.unwrap();
            assert_eq!(channel.call(raw("first", b"")).await.unwrap_err().code(), Code::EINTERNAL);
            spawn_local(async { panic!("a task") }).unwrap();
            let lost = on.connect(server.address(), ConnectionConfig::default()).await.unwrap();
            lost.abort();
            while on.stats().connections > 2 || on.stats().panics == 0 {
                yield_once().await;
            }
            assert_eq!(channel.call(raw("echo", b"next")).await.unwrap().message, "next");
            assert_eq!(channel.stats().connects, 1, "a line cost the connection");
            server.shutdown(Duration::from_secs(20)).await;
        });
    });
    let lost = LOST.load(Ordering::SeqCst);
    assert!(lost >= 3, "a handler, a task and a connection have ended, and only {lost} lines were tried");
}

/// Frames of one byte. Panics at an `!`, either in `detect` or in `cut`.
struct Touchy;

impl Framer for Touchy {
    fn name(&self) -> &'static str {
        "touchy"
    }

    fn detect(&self, first: &[u8]) -> Detect {
        assert_ne!(first[0], b'!', "a framer, at the first bytes");
        Detect::Yes
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        assert_ne!(bytes.first(), Some(&b'!'), "a framer, at a frame");
        if bytes.is_empty() { Cut::NeedMore(1) } else { Cut::Frame { head: 1, body: 0 } }
    }
}

#[test]
fn a_panic_in_a_framer_ends_only_its_connection() {
    use std::io::{Read, Write};
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let connection = ConnectionConfig::default().framer(Touchy);
    let address: Address = "tcp://127.0.0.1:0".parse().unwrap();
    let mut listener = dispatcher.listen(&address, ListenConfig::default().connection(connection)).unwrap();
    let at = listener.local_address().host_port().unwrap().clone();
    let connect = |first: &[u8]| {
        let mut stream = std::net::TcpStream::connect((at.host.as_str(), at.port)).unwrap();
        stream.write_all(first).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream
    };
    let mut witness = connect(b"a");
    let mut witnessed = listener.blocking_accept().unwrap();
    for bad in [&b"!"[..], b"a!"] {
        let end = connect(bad).read(&mut [0]);
        assert!(matches!(end, Ok(0)) || end.is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionReset), "open");
    }
    witness.write_all(b"b").unwrap();
    let frames = [witnessed.blocking_recv().unwrap(), witnessed.blocking_recv().unwrap()];
    assert_eq!(frames.map(|frame| frame.head), ["a", "b"]);
    drop((witness, witnessed, listener));
    eventually("no connection is left", || dispatcher.stats().connections == 0);
}

fn pair(dispatcher: &Dispatcher, address: &str, config: ConnectionConfig) -> (Connection, Connection) {
    let address: Address = address.parse().unwrap();
    let config = ListenConfig::default().connection(config);
    let mut listener = dispatcher.listen(&address, config).unwrap();
    let client = dispatcher.connect(listener.local_address(), ConnectionConfig::default()).into_connection();
    let server = listener.blocking_accept().unwrap();
    (client, server)
}

#[test]
fn a_panic_in_a_planner_ends_only_its_connection() {
    let planner = |_: &Announcement<'_>| -> RecvPlan { panic!("a planner") };
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    for address in ["mem://hostile-planner", "tcp://127.0.0.1:0"] {
        let config = ConnectionConfig::default().planner(planner);
        let (doomed, mut receiver) = pair(&dispatcher, address, config);
        let (witness, mut witnessed) = pair(&dispatcher, "tcp://127.0.0.1:0", ConnectionConfig::default());
        doomed.try_send(ucrpc::transport::Frame::new(&b"head"[..], vec![7; 1 << 20])).unwrap();
        assert_eq!(receiver.blocking_recv().unwrap_err().kind(), ErrorKind::Invalid, "{address}");
        witness.try_send(&b"hello"[..]).unwrap();
        assert_eq!(witnessed.blocking_recv().unwrap().head, "hello");
    }
    eventually("no connection is left", || dispatcher.stats().connections == 0);
}

#[test]
fn a_panic_in_the_destructor_of_data_that_shares_a_write_ends_only_its_connection() {
    struct Data {
        _panics: PanicsInDrop<()>,
    }
    impl AsRef<[u8]> for Data {
        fn as_ref(&self) -> &[u8] {
            // Shorter data would be copied, and dropped by its sender.
            &[7; 8 << 10]
        }
    }

    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let (doomed, _receiver) = pair(&dispatcher, "tcp://127.0.0.1:0", ConnectionConfig::default());
    let (witness, mut witnessed) = pair(&dispatcher, "tcp://127.0.0.1:0", ConnectionConfig::default());
    eventually("the connection opens", || doomed.is_open());

    let (sender, _frames) = doomed.split();
    let (own, data) = (sender.clone(), Bytes::from_owner(Data { _panics: PanicsInDrop(Box::pin(())) }));
    dispatcher.spawn_task(move || async move { own.send_deferred(data).unwrap() });
    eventually("the connection ends", || !sender.is_open());

    witness.try_send(&b"hello"[..]).unwrap();
    assert_eq!(witnessed.blocking_recv().unwrap().head, "hello");
}

#[test]
fn new_connections_avoid_a_stopped_dispatcher() {
    for placement in [Placement::RoundRobin, Placement::LeastLoaded] {
        let set = Dispatchers::spawn(3, &DispatcherConfig::default(), placement).unwrap();
        let server = Server::builder().service(Closures::default()).on(set.clone()).listen("tcp://127.0.0.1:0");
        let server = server.start().unwrap();
        set.all()[1].shutdown();
        let client = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
        for _ in 0..6 {
            let channel = Channel::builder(server.address()).on(&client).connect_lazy().unwrap();
            assert_eq!(call(&channel, "echo", b"hello"), Ok(Bytes::from_static(b"hello")), "{placement:?}");
            // The same for a dispatcher that opens connections.
            let channel = Channel::builder(server.address()).on(set.clone()).connect_lazy().unwrap();
            assert_eq!(call(&channel, "echo", b"hello"), Ok(Bytes::from_static(b"hello")), "{placement:?}");
        }
    }
}
