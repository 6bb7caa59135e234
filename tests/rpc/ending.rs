//! How calls end: by deadlines, cancellation, limits, shutdown and lost connections. Each ends exactly once.

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, UNTIL_OPEN, Way},
    wait::{eventually, yield_once},
};
use ucrpc::raw::client::RawCaller;
use ucrpc::transport::{ConnectionConfig, Dispatcher, DispatcherConfig};
use ucrpc::{CallContext, Channel, Code, Origin, RetryOn, RetryPolicy, Server, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    calls_and_their_handlers_end_at_the_deadline,
    handlers_know_the_deadline_and_nested_calls_inherit_it,
    dropping_a_call_drops_its_handler,
    handlers_end_when_their_client_is_gone,
    calls_fail_when_their_server_is_gone,
    calls_above_a_limit_are_refused,
    a_graceful_shutdown_lets_running_calls_end,
    calls_that_outlast_the_grace_period_fail,
    handlers_learn_that_the_server_stops,
    no_call_is_lost_when_a_busy_server_stops,
    server_and_client_can_share_one_thread,
    a_small_call_is_sent_while_larger_ones_fill_the_queue,
    dispatchers_that_stop_leave_no_descriptors_open,
];

const LONG: u32 = 60_000;

fn sleeping(sleep_ms: u32) -> EchoRequest {
    EchoRequest { sleep_ms, ..EchoRequest::default() }
}

/// Waits for all calls at the same time, and returns their results.
pub async fn all<F: Future + Unpin>(calls: impl Iterator<Item = F>, mut done: impl FnMut(usize, F::Output)) {
    let mut calls: Vec<_> = calls.map(Some).collect();
    std::future::poll_fn(|cx| {
        let mut left = false;
        for (i, slot) in calls.iter_mut().enumerate() {
            let Some(call) = slot else { continue };
            match std::pin::Pin::new(call).poll(cx) {
                std::task::Poll::Ready(output) => {
                    *slot = None;
                    done(i, output);
                }
                std::task::Poll::Pending => left = true,
            }
        }
        if left { std::task::Poll::Pending } else { std::task::Poll::Ready(()) }
    })
    .await;
}

/// Whether a call has run out of time. The server refuses one whose time has passed while other handlers had its thread, and
/// on a busy machine any handler may have it for some milliseconds.
pub fn is_late(status: &Status) -> bool {
    status.code() == Code::ERPCTIMEDOUT || (status.code() == Code::ELIMIT && status.message().contains("has waited"))
}

fn no_retry() -> RetryPolicy {
    RetryPolicy::default().on(RetryOn::Never)
}

fn calls_and_their_handlers_end_at_the_deadline(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for way in [Way::Local, Way::Tokio] {
        let (service, seen) = Service::new(way);
        let mut server = Server::builder().service(EchoServer::new(service));
        if way == Way::Tokio {
            server = server.handlers_on(runtime.handle().clone());
        }
        let server = bed.serve(server);
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();
        let timeouts = [30, 5, 100, 60, 30, 1];
        let calls: Vec<_> = timeouts
            .iter()
            .map(|ms| {
                // The timeout begins when the call becomes a future, and the latency when the future is first polled.
                let begun = Instant::now();
                (begun, client.echo(sleeping(LONG)).timeout(Duration::from_millis(*ms)).into_future())
            })
            .collect();
        for (ms, (begun, call)) in timeouts.iter().zip(calls) {
            let status = client.caller().block_on(call).unwrap_err();
            assert!(is_late(&status), "{status:?}");
            let is_early = status.code() == Code::ERPCTIMEDOUT && begun.elapsed() < Duration::from_millis(*ms);
            assert!(!is_early, "{ms} ms: too early: {status:?}");
        }
        eventually("handlers dropped", || {
            Seen::get(&seen.started) == Seen::get(&seen.dropped) + Seen::get(&seen.ended)
        });
        assert_eq!(Seen::get(&seen.ended), 1);
        eventually("nothing runs", || server.stats().running == 0);
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    }
}

/// Calls itself, and inherits the rest of the deadline.
struct Nested {
    channel: std::sync::OnceLock<Channel>,
}

impl echo::echo_server::Echo for Nested {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let left = context.deadline().remaining(Instant::now());
        let Some(left) = left else { return Err(Status::new(Code::EINVAL, "no deadline")) };
        if request.sleep_ms == 0 {
            let ms = u32::try_from(left.as_millis()).unwrap();
            return Ok(EchoResponse { payload: ms.to_le_bytes().to_vec().into() });
        }
        // Make the inner call without a timeout, and after a pause, so that it starts in another poll.
        yield_once().await;
        let client = EchoClient::new(self.channel.get().unwrap().clone());
        Ok(client.echo(EchoRequest::default()).await?.into_message())
    }
}

fn handlers_know_the_deadline_and_nested_calls_inherit_it(bed: &Bed) {
    let nested = std::sync::Arc::new(Nested { channel: std::sync::OnceLock::new() });
    let server = bed.serve(Server::builder().service(EchoServer::from_arc(nested.clone())));
    let inner = Channel::builder(server.address()).on(&bed.server).timeout(None).connect_lazy().unwrap();
    assert!(nested.channel.set(inner).is_ok());
    let client = EchoClient::new(bed.channel(&server).timeout(None).connect_lazy().unwrap());
    let left = |sleep_ms, timeout| {
        let call = client.echo(sleeping(sleep_ms)).timeout(Duration::from_millis(timeout));
        call.blocking().map(|r| u32::from_le_bytes(r.payload[..].try_into().unwrap()))
    };
    let direct = left(0, 20_000).unwrap();
    assert!(direct <= 20_000 && direct > 10_000, "{direct} ms");
    let inherited = left(1, 20_000).unwrap();
    assert!(inherited <= 20_000 && inherited > 10_000, "{inherited} ms");
    assert_eq!(client.echo(EchoRequest::default()).blocking().unwrap_err().code(), Code::EINVAL, "none was sent");
    drop((client, server));
    drop(std::sync::Arc::into_inner(nested));
}

fn dropping_a_call_drops_its_handler(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for way in [Way::Local, Way::Tokio] {
        let (service, seen) = Service::new(way);
        let mut server = Server::builder().service(EchoServer::new(service));
        if way == Way::Tokio {
            server = server.handlers_on(runtime.handle().clone());
        }
        let server = bed.serve(server);
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        // After the first response, each side knows what the other understands.
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();
        let other = client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..request(bytes_of(2, 9)) }).into_future();
        for round in 1..=5 {
            let call = client.echo(sleeping(LONG)).into_future();
            eventually("the handler started", || Seen::get(&seen.started) > round + 1);
            drop(call);
            eventually("the handler was dropped", || Seen::get(&seen.dropped) == round);
        }
        seen.gate.send_replace(true);
        assert_eq!(client.caller().block_on(other).unwrap().payload, bytes_of(2, 9), "unharmed");
        eventually("nothing runs", || server.stats().running == 0);
        assert_eq!(server.stats().cancelled, 5);
        assert_eq!(client.caller().stats().in_flight, 0);
    }
}

fn handlers_end_when_their_client_is_gone(bed: &Bed) {
    const CALLS: u64 = 10;

    // A client that drops its calls cancels each one. One whose dispatcher ends only closes its connection.
    for drops_its_calls in [true, false] {
        let (service, seen) = Service::new(Way::Local);
        let server = bed.serve(Server::builder().service(EchoServer::new(service)));
        let dispatcher = Dispatcher::spawn(bed.config.clone()).unwrap();
        let channel = bed.channel(&server).on(&dispatcher).timeout(Duration::from_secs(600));
        let client = EchoClient::new(channel.connect_lazy().unwrap());
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();

        let waits = || client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..request(bytes_of(2, 9)) }).into_future();
        let mut calls: Vec<_> = (0..CALLS).map(|_| waits()).collect();
        eventually("the handlers started", || Seen::get(&seen.started) == 1 + CALLS);

        if drops_its_calls {
            calls.clear();
            drop(client);
        } else {
            dispatcher.shutdown();
        }
        eventually("the handlers were dropped", || Seen::get(&seen.dropped) == CALLS);
        eventually("nothing is left of the client", || (server.stats().running, server.stats().tasks) == (0, 1));
        assert_eq!(Seen::get(&seen.ended), 1);
        dispatcher.shutdown();
    }
}

fn calls_fail_when_their_server_is_gone(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).retry(no_retry()).connect_lazy().unwrap());
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let calls: Vec<_> = (0..10).map(|_| client.echo(sleeping(LONG)).into_future()).collect();
    eventually("handlers started", || Seen::get(&seen.started) == 11);
    // Stop without a word, so that the connections break.
    drop(server);
    for call in calls {
        let status = client.caller().block_on(call).unwrap_err();
        assert!([Code::ELOGOFF, Code::EEOF, Code::ECONNRESET].contains(&status.code()), "{status:?}");
        assert!(status.stats().unwrap().attempts == 1);
    }
    eventually("handlers dropped", || Seen::get(&seen.dropped) == 10);
    let status = client.echo(request(bytes_of(1, 1))).blocking().unwrap_err();
    assert_ne!(status.code(), Code::ERPCTIMEDOUT, "nobody listens: {status:?}");
}

fn calls_above_a_limit_are_refused(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = Server::builder().service(EchoServer::new(service));
    let server = bed.serve(server.max_concurrency(8).max_method_concurrency("ucrpc.example.Echo", "Echo", 3));
    let client = EchoClient::new(bed.channel(&server).retry(no_retry()).connect_lazy().unwrap());
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let calls: Vec<_> = (0..3).map(|_| client.echo(sleeping(LONG)).into_future()).collect();
    eventually("handlers started", || Seen::get(&seen.started) == 4);
    for _ in 0..5 {
        let status = client.echo(sleeping(0)).blocking().unwrap_err();
        assert_eq!(status.code(), Code::ELIMIT);
    }
    assert_eq!(server.stats().limited, 5);
    drop(calls);
    // Calls that are cancelled free their places, and so do calls that are answered.
    for _ in 0..4 {
        eventually("places are free", || server.stats().running == 0);
        client.echo(sleeping(1)).blocking().unwrap();
    }
}

fn a_graceful_shutdown_lets_running_calls_end(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).retry(no_retry()).connect_lazy().unwrap());
    let idle = bed.channel(&server).connect_lazy().unwrap();
    client.caller().block_on(idle.connected()).unwrap();
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let running: Vec<_> = (0..5).map(|_| client.echo(sleeping(UNTIL_OPEN)).into_future()).collect();
    eventually("handlers started", || Seen::get(&seen.started) == 6);
    std::thread::scope(|scope| {
        let begun = Instant::now();
        let stopped = scope.spawn(|| client.caller().block_on(server.shutdown(Duration::from_secs(60))));
        eventually("new calls are refused", || client.list(EchoRequest::default()).blocking().is_err());
        assert!(!stopped.is_finished(), "calls still run");
        seen.gate.send_replace(true);
        for call in running {
            client.caller().block_on(call).expect("calls that run end well");
        }
        stopped.join().unwrap();
        assert!(begun.elapsed() < Duration::from_secs(30), "the grace period was not needed");
    });
    let late = client.echo(request(bytes_of(1, 1))).blocking().unwrap_err();
    assert_ne!(late.code(), Code::ERPCTIMEDOUT, "{late:?}");
    assert_eq!((Seen::get(&seen.dropped), Seen::get(&seen.ended)), (0, 6));
    assert_eq!(server.stats().tasks, 0);
}

fn calls_that_outlast_the_grace_period_fail(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).retry(no_retry()).connect_lazy().unwrap());
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let running: Vec<_> = (0..5).map(|_| client.echo(sleeping(LONG)).into_future()).collect();
    eventually("handlers started", || Seen::get(&seen.started) == 6);
    client.caller().block_on(server.shutdown(Duration::from_millis(50)));
    for call in running {
        assert_eq!(client.caller().block_on(call).unwrap_err().code(), Code::ELOGOFF);
    }
    assert_eq!((Seen::get(&seen.dropped), Seen::get(&seen.ended)), (5, 1));
}

/// Returns, or ends its stream, when the server stops.
struct Watch;

impl echo::echo_server::Echo for Watch {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        context.stopping().await;
        Ok(EchoResponse { payload: request.payload })
    }

    async fn list(&self, context: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let first = futures_util::stream::once(async { Ok(EchoResponse::default()) });
        Ok(Streaming::new(first.chain(futures_util::stream::pending())).until_stopping(context))
    }
}

fn handlers_learn_that_the_server_stops(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Watch)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let channel = client.caller();
    let mut stream = client.list(EchoRequest::default()).blocking().unwrap();
    let calls: Vec<_> = (0..5).map(|i| client.echo(request(bytes_of(i, 9))).into_future()).collect();
    eventually("handlers started", || server.stats().running == 6);
    let begun = Instant::now();
    channel.block_on(server.shutdown(Duration::from_secs(60)));
    assert!(begun.elapsed() < Duration::from_secs(20), "the grace period was not needed");
    for (i, call) in calls.into_iter().enumerate() {
        assert_eq!(channel.block_on(call).unwrap().payload, bytes_of(i, 9));
    }
    assert!(channel.block_on(stream.next()).unwrap().is_ok());
    let end = channel.block_on(stream.next()).unwrap().unwrap_err();
    assert_eq!((end.code(), end.origin()), (Code::ELOGOFF, Origin::Handler), "more would have come");
}

/// Many threads make calls while the server stops. Each call ends once. Calls whose handlers were started succeed, and
/// later ones are refused at once.
fn no_call_is_lost_when_a_busy_server_stops(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let channels: Vec<_> = (0..3).map(|_| bed.channel(&server).retry(no_retry()).connect_lazy().unwrap()).collect();
    for channel in &channels {
        EchoClient::new(channel.clone()).echo(request(bytes_of(1, 1))).blocking().unwrap();
    }
    let refused = [Code::ELOGOFF, Code::ECLOSE, Code::EEOF, Code::ECONNRESET, Code::ECONNREFUSED, Code::ENOENT];
    let ended = std::thread::scope(|scope| {
        let callers: Vec<_> = (0..6_usize)
            .map(|thread| {
                let client = EchoClient::new(channels[thread % channels.len()].clone());
                scope.spawn(move || {
                    let (mut good, mut late) = (0_u64, 0);
                    while late < 20 {
                        let batch: Vec<_> = (0..10).map(|i| client.echo(sleeping(i % 3)).into_future()).collect();
                        for call in batch {
                            match client.caller().block_on(call) {
                                Ok(_) => good += 1,
                                Err(status) => {
                                    assert!(refused.contains(&status.code()), "{status:?}");
                                    late += 1;
                                }
                            }
                        }
                    }
                    good
                })
            })
            .collect();
        eventually("the server is busy", || Seen::get(&seen.ended) > 500);
        channels[0].block_on(server.shutdown(Duration::from_secs(20)));
        callers.into_iter().map(|caller| caller.join().unwrap()).sum::<u64>()
    });
    let started = Seen::get(&seen.started);
    assert_eq!((Seen::get(&seen.ended), Seen::get(&seen.dropped)), (started, 0), "no handler was cut short");
    assert_eq!(ended + 3, started, "every answer reached its caller");
    assert_eq!((server.stats().tasks, server.stats().running), (0, 0));
}

/// Server and client share one thread, and `block_on` runs both.
fn server_and_client_can_share_one_thread(bed: &Bed) {
    let config = ucrpc::DispatcherConfig::default();
    let local = ucrpc::LocalDispatcher::new(config).unwrap();
    let (service, seen) = Service::new(Way::Local);
    local.block_on(async {
        let server = Server::builder().service(EchoServer::new(service)).on(local.handle()).listen(bed.address());
        let server = server.start().unwrap();
        let channel = bed.channel(&server).on(local.handle()).connect().await.unwrap();
        let client = EchoClient::new(channel.clone());
        for i in 0..100 {
            assert_eq!(client.echo(request(bytes_of(i, i))).await.unwrap().payload, bytes_of(i, i));
        }
        // On a busy machine, the time may be over before the request is sent.
        while Seen::get(&seen.started) == 100 {
            let status = client.echo(sleeping(LONG)).timeout(Duration::from_millis(20)).await.unwrap_err();
            assert_eq!(status.code(), Code::ERPCTIMEDOUT);
        }
        let blocked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| client.echo(sleeping(0)).blocking()));
        assert!(blocked.is_err(), "it would wait for itself");
        drop((client, channel));
        server.shutdown(Duration::from_secs(10)).await;
    });
    assert_eq!(Seen::get(&seen.dropped), Seen::get(&seen.started) - 100);
}

/// The dispatcher polls its root future after all tasks. If every waiting call tried to send, that one would come too late
/// each time.
fn a_small_call_is_sent_while_larger_ones_fill_the_queue(bed: &Bed) {
    let (service, _) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let local = ucrpc::LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    local.block_on(async {
        let narrow = ConnectionConfig::default().send_queue_bytes(64 << 10);
        let channel = bed.channel(&server).on(local.handle()).transport(narrow).connect().await.unwrap();
        let client = EchoClient::new(channel);
        // Nobody polls these.
        let unpolled: Vec<_> = (0..4).map(|i| client.echo(request(bytes_of(i, 1 << 20))).into_future()).collect();
        for _ in 0..8 {
            let client = client.clone();
            let large = async move { while client.echo(request(bytes_of(1, 1 << 20))).await.is_ok() {} };
            ucrpc::transport::spawn_local(large).unwrap();
        }
        for i in 0..5 {
            let call = client.echo(request(bytes_of(i, 1))).timeout(Duration::from_secs(20));
            assert_eq!(call.await.unwrap().payload, bytes_of(i, 1));
        }
        for (i, call) in unpolled.into_iter().enumerate() {
            assert_eq!(call.await.unwrap().payload, bytes_of(i, 1 << 20));
        }
    });
}

/// Neither side closes its connections. The dispatchers just stop.
fn dispatchers_that_stop_leave_no_descriptors_open(bed: &Bed) {
    let descriptors = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let round = || {
        let [serving, calling] = ["serving", "calling"].map(|name| {
            let config = DispatcherConfig::default().name(name.to_owned());
            Dispatcher::spawn(config).unwrap()
        });
        let (service, _) = Service::new(Way::Local);
        let server = Server::builder().service(EchoServer::new(service)).on(&serving).listen(bed.address());
        let server = server.start().unwrap();
        let client = EchoClient::new(bed.channel(&server).on(&calling).connect_lazy().unwrap());
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();
        let under_way = client.echo(sleeping(LONG)).into_future();
        eventually("it runs", || server.stats().running == 1);
        serving.shutdown();
        calling.shutdown();
        // Dropping it now wakes the connection's task, which no longer exists.
        drop(under_way);
    };
    // The first round opens descriptors that the process keeps.
    round();
    let before = descriptors();
    (0..5).for_each(|_| round());
    assert_eq!(descriptors(), before);
}
