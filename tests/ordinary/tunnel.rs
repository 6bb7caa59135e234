//! What `ucrpc-tonic` needs from servers and channels: streams after ordinary calls, adopted sockets, and a runtime that spins.

use std::future::poll_fn;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use testkit::{frames::random_bytes, wait::until};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use ucrpc::raw::__private::tunnel::{self, Offer, TcpAddresses};
use ucrpc::raw::call::{CallOptions, MethodName, Reply};
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::{client::RawCall, streaming::ByteStream, wire::MessageBuf};
use ucrpc::{
    CallContext, Channel, ChannelBuilder, Code, Server, ServerBuilder, Status, WaitPolicy,
    transport::{ErrorKind, ListenConfig},
};

use crate::case::{CONCURRENT_TCP, Case, Over, SHM, SPINNING, SPINNING_SHM, SPINNING_TCP, TCP, TRANSPORTS, UCX, cases};
use crate::serving::LONG;

pub const CASES: &[Case] = cases![
    a_stream_follows_a_response_of_any_size: &[TCP, UCX, SPINNING_SHM, CONCURRENT_TCP],
    only_accepted_streams_count_against_the_limits: &[TCP],
    a_stream_ends_if_its_caller_does_not_get_it: &[TCP, SHM],
    a_graceful_stop_waits_for_a_stream_whose_call_has_ended: &[SPINNING_SHM],
    adopted_clients_keep_their_addresses_and_have_a_state_each: TRANSPORTS,
    adopted_sockets_wait_within_the_backlog: &[TCP],
    statistics_show_tunnelled_calls_in_place_of_the_tunnel: &[TCP],
    a_spinning_server_answers_bursts_and_calls_after_pauses: SPINNING,
    a_task_that_blocks_its_worker_does_not_stop_a_spinning_server: &[SPINNING_TCP, SPINNING_SHM],
    paced_streams_of_a_server_do_not_wake_its_thread: SPINNING,
    a_batch_leaves_although_its_worker_blocks: SPINNING,
    the_buffers_of_a_batch_may_block_in_their_destructors: SPINNING,
];

static DESCRIPTOR: ServiceDescriptor = ServiceDescriptor {
    name: "test.Tunnel",
    methods: &[MethodDescriptor { name: "Call", client_streaming: false, server_streaming: false }],
};

/// Runs each handler in a task of its own, as the tunnel does.
struct Spawns<H>(H);

impl<H, F> ucrpc::Service for Spawns<H>
where
    H: Fn(CallContext, Bytes) -> F + Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &DESCRIPTOR
    }

    fn call(&self, _: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        let task = tokio::spawn(self.0(context, message));
        Box::pin(async { task.await.unwrap() })
    }
}

fn reply(context: CallContext, message: &[u8]) -> Reply {
    Reply { result: Ok(MessageBuf::copy_from_slice(message, 0)), context }
}

fn offer(channel: &Channel, message: &[u8]) -> Offer {
    let method = MethodName::from_static(DESCRIPTOR.name, "Call");
    tunnel::offer(
        channel,
        RawCall { method, message: MessageBuf::copy_from_slice(message, 0), options: CallOptions::default() },
    )
}

async fn connect(over: &Over, channel: ChannelBuilder) -> Channel {
    let channel = channel.timeout(LONG).connect().await.unwrap();
    channel.connected().await.unwrap();
    assert_eq!(channel.transports(), [over.transport]);
    channel
}

/// A call whose handler the test plays.
struct Arrived {
    context: CallContext,
    reply: oneshot::Sender<Reply>,
}

impl Arrived {
    fn accept(&mut self) -> ByteStream {
        tunnel::accept(&mut self.context).unwrap()
    }

    fn answer(self, message: &[u8]) {
        self.reply.send(reply(self.context, message)).unwrap();
    }
}

pub struct Scene {
    pub server: Arc<Server>,
    calls: mpsc::UnboundedReceiver<Arrived>,
}

impl Scene {
    pub fn start(over: &Over, server: ServerBuilder) -> Self {
        let (arrivals, calls) = mpsc::unbounded_channel();
        let service = Spawns(move |context, _| {
            let (reply, replied) = oneshot::channel();
            assert!(arrivals.send(Arrived { context, reply }).is_ok());
            async { replied.await.unwrap() }
        });
        Self { server: Arc::new((over.server)(server).service(service).start().unwrap()), calls }
    }

    fn channel(&self) -> ChannelBuilder {
        Channel::builder(self.server.address())
    }

    async fn call(&mut self, channel: &Channel) -> (Offer, Arrived) {
        (offer(channel, b""), self.calls.recv().await.unwrap())
    }

    /// Returns the client's and the server's end.
    pub async fn open(&mut self, channel: &Channel) -> (ByteStream, ByteStream) {
        let (call, mut arrived) = self.call(channel).await;
        let served = arrived.accept();
        arrived.answer(b"");
        (call.await.unwrap().1.unwrap(), served)
    }
}

async fn end_of(stream: ByteStream) -> Code {
    let (_, writer) = stream.split();
    poll_fn(|cx| tunnel::poll_closed(&writer, cx)).await.code()
}

async fn a_stream_follows_a_response_of_any_size(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder().listen(over.listen).stream_window(100_000));
    let channel = connect(over, scene.channel().stream_window(100_000)).await;

    // The later large responses find a side connection, which they must not take.
    for len in [0, 100, 20_000, 2 << 20, 2 << 20, 2 << 20] {
        let (call, mut arrived) = scene.call(&channel).await;
        let (mut reader, mut writer) = arrived.accept().split();
        assert_eq!(tunnel::accept(&mut arrived.context).unwrap_err().code(), Code::EREQUEST);
        let mirror = tokio::spawn(async move {
            writer.send(Bytes::from("first")).await.unwrap();
            while let Some(message) = reader.next().await {
                tunnel::send_message(&mut writer, MessageBuf::copy_from_slice(&message.unwrap(), 0)).await.unwrap();
            }
        });
        arrived.answer(&random_bytes(1, len));

        let (response, stream) = call.await.unwrap();
        let mut stream = stream.unwrap();
        assert!(response.message == random_bytes(1, len));
        assert_eq!(stream.next().await.unwrap().unwrap(), "first");
        for len in [0, 1, 7000, 300_000, 300_000, 5] {
            stream.send(random_bytes(2, len)).await.unwrap();
            assert!(stream.next().await.unwrap().unwrap() == random_bytes(2, len));
        }
        stream.close();
        mirror.await.unwrap();
    }
}

async fn only_accepted_streams_count_against_the_limits(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder().listen(over.listen).max_streams(2));
    let wide = connect(over, scene.channel().max_streams(2)).await;
    let _open = [scene.open(&wide).await, scene.open(&wide).await];
    let (call, mut arrived) = scene.call(&wide).await;
    assert_eq!(tunnel::accept(&mut arrived.context).unwrap_err().code(), Code::ELIMIT);
    arrived.answer(b"declined");
    std::assert_matches!(call.await, Ok((response, None)) if response.message == "declined");

    let narrow = connect(over, scene.channel().max_streams(1)).await;
    let _open = scene.open(&narrow).await;
    let (call, mut arrived) = scene.call(&narrow).await;
    let served = arrived.accept();
    arrived.answer(b"");
    let status = call.await.unwrap_err();
    assert!(status.code() == Code::ELIMIT && !status.did_not_run(), "{status:?}");
    assert_eq!(end_of(served).await, Code::ECONNRESET);
}

async fn a_stream_ends_if_its_caller_does_not_get_it(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder().listen(over.listen));
    let limits = ucrpc::raw::wire::Limits::DEFAULT.max_body_size(1 << 20);
    let channel = connect(over, tunnel::expect_streams(scene.channel()).max_message(1000).limits(limits)).await;

    let (call, mut arrived) = scene.call(&channel).await;
    let served = arrived.accept();
    arrived.reply.send(Reply { result: Err(Code::EIO.into()), context: arrived.context }).unwrap();
    assert_eq!((call.await.unwrap_err().code(), end_of(served).await), (Code::EIO, Code::ECLOSE));

    // The response is above the limit for messages, and then also above that for frames.
    for len in [2000, 4 << 20] {
        let (call, mut arrived) = scene.call(&channel).await;
        let served = arrived.accept();
        arrived.answer(&vec![0; len]);
        assert!(!call.await.unwrap_err().did_not_run());
        end_of(served).await;
    }

    // The caller gives up before, while and after the response travels.
    for round in 0..60 {
        let (call, mut arrived) = scene.call(&channel).await;
        let mut served = arrived.accept();
        let call = (round % 3 > 0).then_some(call);
        arrived.answer(b"");
        if round % 3 == 2 {
            served.send(Bytes::from("behind the response")).await.unwrap();
        }
        drop(call);
        end_of(served).await;
    }
    assert_eq!(channel.stats().connects, 1, "the channel has neither lost a connection nor begun over TCP");
}

async fn a_graceful_stop_waits_for_a_stream_whose_call_has_ended(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder().listen(over.listen));
    let channel = connect(over, scene.channel()).await;
    let (mut stream, mut served) = scene.open(&channel).await;

    tokio::join!(biased; scene.server.shutdown(Duration::MAX), async {
        until("the channel is sent away", || channel.transports().is_empty()).await;
        assert!(offer(&channel, b"").await.unwrap_err().did_not_run());
        served.send(Bytes::from("last")).await.unwrap();
        served.close();
        assert_eq!(stream.next().await.unwrap().unwrap(), "last");
        assert!(stream.next().await.is_none());
    });
}

async fn adopted_clients_keep_their_addresses_and_have_a_state_each(over: &'static Over) {
    let mut scene = Scene::start(over, tunnel::adopting(Server::builder(), over.listen));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let local = listener.local_addr().unwrap();
    let address = scene.server.address().with_socket_addr(local);

    let (accepted, peers) = std::sync::mpsc::channel();
    let server = scene.server.clone();
    std::thread::spawn(move || {
        while let Ok((socket, peer)) = listener.accept() {
            accepted.send(peer).unwrap();
            tunnel::adopt(&server, socket).unwrap();
        }
    });

    let alive = Arc::new(());
    let mut channels = Vec::new();
    for _ in 0..3 {
        let channel = connect(over, Channel::builder(&address)).await;
        let mut addresses = None;
        for earlier in 0..3 {
            let (call, arrived) = scene.call(&channel).await;
            let peer = arrived.context.peer();
            // Over plain TCP, the client is connected before the thread has accepted it.
            addresses.get_or_insert_with(|| TcpAddresses { peer: peers.try_iter().last().unwrap(), local });
            assert_eq!(tunnel::tcp_addresses(peer), addresses);
            assert_eq!(peer.address().is_none(), over.name == SHM.name);

            let (calls, _) = tunnel::connection_state(peer, || (AtomicUsize::new(0), alive.clone())).unwrap();
            assert_eq!(calls.fetch_add(1, SeqCst), earlier);
            arrived.answer(b"");
            call.await.unwrap();
        }
        channels.push(channel);
    }

    drop(channels);
    until("the states are dropped", || Arc::strong_count(&alive) == 1).await;
    scene.server.shutdown(LONG).await;
}

async fn adopted_sockets_wait_within_the_backlog(over: &'static Over) {
    let config = ListenConfig::default().backlog(8).max_handshakes(2);
    let scene = Scene::start(over, tunnel::adopting(Server::builder().transport(config), over.listen));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let adopt = || {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        tunnel::adopt(&scene.server, listener.accept().unwrap().0).map(|()| client)
    };

    let (release, released) = std::sync::mpsc::channel::<()>();
    let (holds, is_held) = oneshot::channel();
    scene.server.monitor().dispatchers()[0].spawn_task(move || async move { _ = (holds.send(()), released.recv()) });
    is_held.await.unwrap();
    let mut clients: Vec<_> = (0..8).map(|_| adopt().unwrap()).collect();
    assert_eq!(adopt().unwrap_err().kind(), ErrorKind::Limit);
    drop(release);

    let mut silent = clients.pop().unwrap();
    clients.into_iter().for_each(|client| drop(testkit::raw::Raw::greet(client)));
    scene.server.shutdown(LONG).await;
    assert_eq!(silent.read(&mut [0]).unwrap(), 0);
    assert_eq!(adopt().unwrap_err().kind(), ErrorKind::Closed);
}

async fn statistics_show_tunnelled_calls_in_place_of_the_tunnel(over: &'static Over) {
    let mut scene = Scene::start(over, Server::builder().listen(over.listen).measure_latency(true));
    let channel = connect(over, scene.channel()).await;
    let (call, arrived) = scene.call(&channel).await;
    let time = |path| tunnel::time_call(&arrived.context, path).unwrap();
    time("/kv.Store/Get").end(Ok(()));
    time("/kv.Store/Get").end(Err(&Status::from(Code::EIO)));
    time("/kv.Store/Nothing").end(Err(&Status::from(Code::ENOMETHOD)));
    drop(time("/kv.Store/Watch"));
    arrived.answer(b"");
    call.await.unwrap();

    let methods = scene.server.monitor().activity().methods;
    let counts: Vec<_> = methods.iter().map(|it| (it.service, it.method, it.succeeded, it.failed)).collect();
    assert_eq!(counts, [("_OTHER", "_OTHER", 0, 1), ("kv.Store", "Get", 1, 1), ("kv.Store", "Watch", 0, 1)]);
}

async fn a_spinning_server_answers_bursts_and_calls_after_pauses(over: &'static Over) {
    // Without optimisation, a call takes longer than the default spin.
    for spin in [50, 1000, 1_000_000].map(Duration::from_micros) {
        let service = Spawns(async |context, message: Bytes| reply(context, &message));
        let server = (over.server)(Server::builder()).wait_policy(WaitPolicy::Adaptive { spin });
        let server = server.service(service).listen(over.listen).start().unwrap();
        let channel = connect(over, Channel::builder(server.address())).await;

        for round in 0..24 {
            let calls = async |caller| {
                for len in [0, 10, 100, 30_000, 5] {
                    let message = random_bytes(caller, len);
                    assert!(offer(&channel, &message).await.unwrap().0.message == message);
                }
            };
            join_all((0..[1, 2, 20][round % 3]).map(calls)).await;
            // Some pauses are longer than the lease.
            std::thread::sleep(Duration::from_millis(round as u64 % 4));
        }

        let stats: Vec<_> = server.monitor().dispatchers().iter().map(|dispatcher| dispatcher.stats()).collect();
        assert!(stats.iter().all(|stats| stats.wake_detector_hits == 0), "{stats:?}");
        server.shutdown(LONG).await;
    }
}

async fn a_task_that_blocks_its_worker_does_not_stop_a_spinning_server(over: &'static Over) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (blocks, mut blocked) = mpsc::unbounded_channel();
    let service = Spawns(move |context, message: Bytes| {
        let blocks = blocks.clone();
        async move {
            if message == "block" {
                let (release, released) = std::sync::mpsc::channel::<()>();
                blocks.send(release).unwrap();
                _ = released.recv();
            }
            reply(context, b"")
        }
    });
    let server = (over.server)(Server::builder()).on_runtime(runtime.handle().clone());
    let server = server.wait_policy(WaitPolicy::Adaptive { spin: Duration::from_millis(20) });
    let server = server.service(service).listen(over.listen).start().unwrap();
    let channel = connect(over, Channel::builder(server.address())).await;

    for _ in 0..20 {
        offer(&channel, b"").await.unwrap();
        let slow = offer(&channel, b"block");
        let release = blocked.recv().await.unwrap();
        offer(&channel, b"").await.unwrap();
        drop(release);
        slow.await.unwrap();
    }
    runtime.shutdown_background();
}

/// Eight streams of a server whose runtime has one worker.
struct Paced {
    runtime: Runtime,
    scene: Scene,
    clients: Vec<ByteStream>,
    served: Vec<ByteStream>,
    _channel: Channel,
}

impl Paced {
    async fn open(over: &Over) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut scene = {
            let _inside = runtime.enter();
            Scene::start(over, Server::builder().listen(over.listen))
        };
        let channel = connect(over, scene.channel()).await;

        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for _ in 0..8 {
            let (client, server) = scene.open(&channel).await;
            clients.push(client);
            served.push(server);
        }
        Self { runtime, scene, clients, served, _channel: channel }
    }

    /// After a pause that outlasts the loop's lease, the worker sends a message on each stream. If it `blocks`, it then does so until
    /// the client has them all.
    async fn send_batch(&mut self, number: u64, blocks: bool) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let (mut served, (release, released)) = (std::mem::take(&mut self.served), std::sync::mpsc::channel::<()>());
        let sending = self.runtime.spawn(async move {
            for stream in &mut served {
                stream.send(random_bytes(number, 60)).await.unwrap();
            }
            if blocks {
                _ = released.recv();
            }
            served
        });

        for stream in &mut self.clients {
            assert!(stream.next().await.unwrap().unwrap() == random_bytes(number, 60));
        }
        drop(release);
        self.served = sending.await.unwrap();
    }

    /// Returns how often the server's threads were woken for work.
    fn wakes(&self) -> u64 {
        let stats =
            Vec::from_iter(self.scene.server.monitor().dispatchers().iter().map(|dispatcher| dispatcher.stats()));
        assert!(stats.iter().all(|stats| stats.wake_detector_hits == 0), "{stats:?}");
        stats.iter().map(|stats| stats.wakes_by_waker).sum()
    }
}

async fn paced_streams_of_a_server_do_not_wake_its_thread(over: &'static Over) {
    const BATCHES: u64 = 40;
    let mut paced = Paced::open(over).await;
    let before = paced.wakes();
    for number in 0..BATCHES {
        paced.send_batch(number, false).await;
    }

    // A batch may meet the thread while its own timeout has woken it.
    let wakes = paced.wakes() - before;
    paced.runtime.shutdown_background();
    assert!(wakes < BATCHES / 2, "{wakes} wake-ups");
}

async fn a_batch_leaves_although_its_worker_blocks(over: &'static Over) {
    let mut paced = Paced::open(over).await;
    for number in 0..20 {
        paced.send_batch(number, number % 2 == 1).await;
    }
    paced.wakes();
    paced.runtime.shutdown_background();
}

/// A buffer that returns to its pool. It waits for the pool's lock as tokio asks a task to.
struct Pooled(Vec<u8>, Arc<std::sync::Mutex<Vec<Vec<u8>>>>);

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        tokio::task::block_in_place(|| self.1.lock().unwrap().push(std::mem::take(&mut self.0)));
    }
}

/// Inside one of tokio's deferred wakers, `block_in_place` panics. The sender's own `block_in_place` runs those wakers while it has the lock.
async fn the_buffers_of_a_batch_may_block_in_their_destructors(over: &'static Over) {
    const LEN: usize = 20 << 10;
    let (mut paced, pool) = (Paced::open(over).await, Arc::<std::sync::Mutex<Vec<Vec<u8>>>>::default());
    for number in 0..10 {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let (mut served, of_task) = (std::mem::take(&mut paced.served), pool.clone());
        let sending = paced.runtime.spawn(async move {
            for stream in &mut served {
                stream.send(Bytes::from_owner(Pooled(vec![number; LEN], of_task.clone()))).await.unwrap();
            }
            if number % 2 == 1 {
                let _refilling = of_task.lock().unwrap();
                tokio::task::block_in_place(|| ());
            }
            served
        });

        for stream in &mut paced.clients {
            assert!(stream.next().await.unwrap().unwrap() == vec![number; LEN]);
        }
        paced.served = sending.await.unwrap();
    }
    until("all buffers have returned", || pool.lock().unwrap().len() == 80).await;
    paced.runtime.shutdown_background();
}
