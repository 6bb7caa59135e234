//! Callers that run their dispatcher's loop while they wait.

mod executors;

use std::{
    cell::RefCell,
    collections::HashSet,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Wake},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt, future::join_all};
use testkit::{
    scale::scaled,
    wait::{Wait, holds, until},
};
use tokio::{runtime::Builder, sync::oneshot};
use ucrpc::{
    CallContext, Channel, ChannelBuilder, Code, Dispatcher, Server, Status, Streaming, raw::Place,
    transport::ListenConfig,
};

use self::executors::{
    a_leader_that_blocks_its_worker_loses_no_wake_up, a_lone_caller_lets_tasks_and_timers_run,
    a_quiet_stream_gets_messages_during_and_after_a_burst, calls_end_on_every_kind_of_executor,
};
use crate::case::{
    Case, EchoRequest, EchoResponse, Over, SHM, TCP, TRANSPORTS, UCX, VERBS, cases,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};
use crate::registration::bed::{far, patient};

pub const CASES: &[Case] = cases! {
    a_waiting_task_reads_the_answers: TRANSPORTS,
    the_reader_of_a_stream_reads_its_messages: TRANSPORTS,
    a_message_in_turn_leaves_without_another_task: TRANSPORTS,
    messages_in_turn_and_in_bursts_keep_their_order: TRANSPORTS,
    a_thread_calls_the_server_of_each_channel_and_keeps_no_connection: &[TCP, SHM],
    callers_of_all_kinds_get_their_own_answers: &[TCP, SHM, UCX, VERBS],
    a_leader_that_blocks_its_worker_loses_no_wake_up: &[TCP, SHM],
    a_lone_caller_lets_tasks_and_timers_run: &[TCP, SHM],
    a_quiet_stream_gets_messages_during_and_after_a_burst: TRANSPORTS,
    calls_end_on_every_kind_of_executor: &[TCP, SHM],
    a_local_task_stays_on_the_dispatchers_thread: &[TCP],
    a_dispatcher_stops_while_callers_have_its_loop: TRANSPORTS,
    calls_on_stopped_dispatchers_say_so: &[TCP, SHM],
};

const LONG: Duration = Duration::from_secs(100);

struct Echoes;

impl Echo for Echoes {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: request.payload })
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(requests.map_ok(|request| EchoResponse { payload: request.payload })))
    }
}

/// In the guest, the server stands for another host, and the handshakes are slow.
fn serve(over: &Over) -> Server {
    let mut server = Server::builder().service(EchoServer::new(Echoes)).listen(over.listen);
    if over.name == VERBS.name {
        server = server.on(far()).transport(ListenConfig::default().connection(patient()));
    }
    server.start().unwrap()
}

async fn connect(over: &Over, channel: ChannelBuilder) -> EchoClient {
    let channel = if over.name == VERBS.name { channel.transport(patient()) } else { channel };
    let client = EchoClient::new(channel.timeout(LONG).connect().await.unwrap());
    let has_moved = async || {
        let transport = client.echo(request(0)).await.unwrap().stats().transport;
        holds(transport == over.transport, || client.caller().health())
    };
    Wait::up_to(LONG).every(Duration::from_millis(5)).asking("calls use the transport", has_moved).await;
    client
}

/// Each request differs. A few are large enough for the rendezvous.
fn request(number: u64) -> EchoRequest {
    let words = [(1009, 40_000), (53, 500)].iter().find(|(each, _)| number % each == 1).map_or(8, |(_, words)| *words);
    let payload: Bytes = (0..words).flat_map(|word: u64| (number << 20 | word).to_le_bytes()).collect();
    EchoRequest { payload, ..EchoRequest::default() }
}

async fn call(client: &EchoClient, number: u64) -> Result<(), Status> {
    let request = request(number);
    assert!(client.echo(request.clone()).await?.payload[..] == request.payload[..], "call {number} got another answer");
    Ok(())
}

/// The default dispatchers of channels.
fn dispatchers() -> Vec<Dispatcher> {
    let place = Place::channels().unwrap();
    let mut all: Vec<_> = (0..200).map(|_| place.any().clone()).collect();
    all.sort_by_key(Dispatcher::id);
    all.dedup_by_key(|dispatcher| dispatcher.id());
    all
}

/// Notes that a thread of tokio has woken it, and not the dispatcher's.
struct ByCaller(AtomicBool);

impl Wake for ByCaller {
    fn wake(self: Arc<Self>) {
        self.0.fetch_or(thread::current().name().is_some_and(|name| name.starts_with("tokio")), Relaxed);
    }
}

/// A busy machine makes callers leave the loop to its thread for most of the time, so this only waits until one has not.
async fn a_waiting_task_reads_the_answers(over: &'static Over) {
    let server = serve(over);
    let address = server.address();
    for channel in [Channel::builder(address), Channel::cluster(format!("list://{address}"))] {
        let client = connect(over, channel).await;
        let task = async move {
            let (by_caller, begun) = (Arc::new(ByCaller(false.into())), Instant::now());
            while !by_caller.0.load(Relaxed) {
                assert!(begun.elapsed() < LONG, "only the dispatcher's thread reads answers");
                // The second call is the newest, so only its answer wakes the first one.
                let mut first = Box::pin(client.echo(request(2)).metadata("tenant", "a").into_future());
                let mut second = Box::pin(client.echo(request(3)).metadata("tenant", "a").into_future());
                by_caller.0.store(false, Relaxed);
                _ = first.as_mut().poll(&mut Context::from_waker(&by_caller.clone().into()));
                second.as_mut().await.unwrap();
            }
        };
        tokio::spawn(task).await.unwrap();
    }
}

async fn the_reader_of_a_stream_reads_its_messages(over: &'static Over) {
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    let task = async move {
        let open = async || {
            let (sender, requests) = Streaming::channel(1);
            (sender, client.chat(requests).await.unwrap())
        };
        let (mut first, mut first_echoes) = open().await;
        let (mut second, mut second_echoes) = open().await;
        let (by_caller, begun) = (Arc::new(ByCaller(false.into())), Instant::now());
        while !by_caller.0.load(Relaxed) {
            assert!(begun.elapsed() < LONG, "only the dispatcher's thread reads messages");
            // Only the loop that waits for the second echo can wake the reader of the first.
            let mut first_echo = Box::pin(first_echoes.next());
            assert!(first_echo.as_mut().poll(&mut Context::from_waker(&by_caller.clone().into())).is_pending());
            // A reader may wake itself, to let other tasks run.
            by_caller.0.store(false, Relaxed);
            first.send(request(2)).await.unwrap();
            second.send(request(3)).await.unwrap();
            assert_eq!(second_echoes.next().await.unwrap().unwrap().payload, request(3).payload);
            assert_eq!(first_echo.await.unwrap().unwrap().payload, request(2).payload);
        }
    };
    tokio::spawn(task).await.unwrap();
}

async fn a_message_in_turn_leaves_without_another_task(over: &'static Over) {
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    let talk = move || {
        // The task that writes the queue's messages runs only inside `block_on`.
        let runtime = Builder::new_current_thread().build().unwrap();
        let (mut sender, requests) = Streaming::channel(1);
        let mut echoes = runtime.block_on(async { client.chat(requests).timeout(LONG).await }).unwrap();
        runtime.block_on(sender.send(request(2))).unwrap();
        runtime.block_on(echoes.next()).unwrap().unwrap();
        // Request 54 has 4,000 bytes.
        for number in 3..60 {
            sender.send(request(number)).now_or_never().expect("the queue is empty").unwrap();
            assert_eq!(echoes.blocking_next().unwrap().unwrap().payload, request(number).payload);
        }
        drop(runtime);
        assert_eq!(sender.send(request(2)).now_or_never().unwrap().unwrap_err().code(), Code::ECANCELED);
    };
    tokio::task::spawn_blocking(talk).await.unwrap();
}

/// With `UCRPC_LONG`, this is the soak of interactive streams.
async fn messages_in_turn_and_in_bursts_keep_their_order(over: &'static Over) {
    let messages = scaled(1_500, 200_000);
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    let talk = async |client: EchoClient, seed: u64, messages: u64| {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut sender, mut requests) = Streaming::channel(4);
        if seed == 0 {
            // The sender has then counted a message that the stream never gets.
            sender.send(request(7)).await.unwrap();
            requests.next().await.unwrap().unwrap();
        }
        let mut echoes = client.chat(requests).await.unwrap();
        let mut read = 0;
        for sent in 0..messages {
            sender.send(request(sent)).await.unwrap();
            while read <= sent && (sent - read > 8 || random.u8(..3) > 0) {
                assert!(echoes.next().await.unwrap().unwrap().payload == request(read).payload, "echo {read}");
                read += 1;
            }
        }
        sender.finish();
        assert_eq!(read + echoes.try_collect::<Vec<_>>().await.unwrap().len() as u64, messages);
    };
    let tasks = (0..6).map(|seed| tokio::spawn(talk(client.clone(), seed, messages)));
    join_all(tasks).await.into_iter().for_each(Result::unwrap);
}

async fn a_thread_calls_the_server_of_each_channel_and_keeps_no_connection(over: &'static Over) {
    let servers = [serve(over), serve(over)];
    let clients = join_all(servers.iter().map(|server| connect(over, Channel::builder(server.address())))).await;
    for at in [0, 0, 1, 0, 1, 1] {
        let before = servers[at].stats().started;
        call(&clients[at], 2).await.unwrap();
        assert_eq!(servers[at].stats().started, before + 1);
    }
    drop(clients);
    until("no connection outlives its channel", || dispatchers().iter().all(|on| on.stats().connections == 0)).await;
}

/// With `UCRPC_LONG`, this is the soak of the borrowed loop.
async fn callers_of_all_kinds_get_their_own_answers(over: &'static Over) {
    let seconds = scaled(2, 60);
    let server = serve(over);
    let clients = join_all([(); 3].map(|()| connect(over, Channel::builder(server.address())))).await;
    let end = Instant::now() + Duration::from_secs(seconds);
    // Callers come and go, so that each kind is sometimes alone.
    let caller = move |client: EchoClient, seed: u64| async move {
        let mut random = fastrand::Rng::with_seed(seed);
        while Instant::now() < end {
            let first = random.u64(..1 << 40);
            match random.u8(..4) {
                0 => join_all((first..first + 40).map(|n| call(&client, n))).await.into_iter().for_each(Result::unwrap),
                1 => drop(futures_util::poll!(Box::pin(call(&client, first)))),
                2 => tokio::time::sleep(Duration::from_millis(random.u64(..40))).await,
                _ => {
                    for number in first..first + 50 {
                        call(&client, number).await.unwrap();
                    }
                }
            }
        }
    };
    let (one, other) = (clients[0].clone(), clients[1].clone());
    let threads = [
        thread::spawn(move || Builder::new_current_thread().enable_time().build().unwrap().block_on(caller(one, 10))),
        thread::spawn(move || {
            for number in (0..).take_while(|_| Instant::now() < end) {
                assert!(other.echo(request(number)).blocking().unwrap().payload == request(number).payload);
                thread::sleep(Duration::from_millis(if number % 50 == 0 { 20 } else { 0 }));
            }
        }),
    ];
    let tasks: Vec<_> = (0..4).map(|seed| tokio::spawn(caller(clients[seed % 3].clone(), seed as u64))).collect();
    caller(clients[2].clone(), 11).await;
    join_all(tasks).await.into_iter().for_each(Result::unwrap);
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    for stats in dispatchers().iter().map(Dispatcher::stats) {
        assert_eq!((stats.wake_detector_hits, stats.panics), (0, 0));
    }
}

async fn a_local_task_stays_on_the_dispatchers_thread(over: &'static Over) {
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    for dispatcher in dispatchers() {
        let (tell, mut hear) = oneshot::channel();
        dispatcher.clone().spawn_task(move || async move {
            let threads = Rc::new(RefCell::new(HashSet::new()));
            for _ in 0..100 {
                threads.borrow_mut().insert(thread::current().id());
                dispatcher.sleep_until(Instant::now() + Duration::from_micros(500)).await;
            }
            _ = tell.send(threads.borrow().len());
        });
        while hear.is_empty() {
            call(&client, 0).await.unwrap();
        }
        assert_eq!(hear.try_recv(), Ok(1));
    }
}

async fn a_dispatcher_stops_while_callers_have_its_loop(over: &'static Over) {
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    let (tell, hear) = oneshot::channel();
    let caller = tokio::spawn(async move {
        let mut tell = Some(tell);
        for number in 0.. {
            call(&client, number).await?;
            tell.take_if(|_| number == 500).map(|tell| tell.send(()));
        }
        Ok::<_, Status>(())
    });
    hear.await.unwrap();
    dispatchers().iter().for_each(Dispatcher::shutdown);
    tokio::time::timeout(LONG / 2, caller).await.expect("the call ends before its deadline").unwrap().unwrap_err();
    assert!(dispatchers().iter().all(|dispatcher| dispatcher.stats().connections == 0));
}

async fn calls_on_stopped_dispatchers_say_so(over: &'static Over) {
    let server = serve(over);
    let address = server.address();
    let kinds = || [Channel::builder(address), Channel::cluster(format!("list://{address}"))];
    let lazy = || kinds().map(|channel| channel.timeout(LONG).connect_lazy().unwrap());
    let open = join_all(kinds().map(|channel| connect(over, channel))).await;
    let before = lazy();
    dispatchers().iter().for_each(Dispatcher::shutdown);
    for (kind, client) in before.into_iter().chain(lazy()).map(EchoClient::new).chain(open).enumerate() {
        for number in 0..3 {
            let ended = tokio::time::timeout(LONG / 10, call(&client, number)).await;
            let status = ended.unwrap_or_else(|_| panic!("call {number} of channel {kind} waits")).unwrap_err();
            assert_eq!(status.code(), Code::ECLOSE, "call {number} of channel {kind}: {status}");
        }
    }
    for channel in lazy() {
        assert_eq!(channel.connected().await.unwrap_err().code(), Code::ECLOSE);
    }
}
