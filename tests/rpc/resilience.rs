//! How a channel handles servers that are slow, refuse calls, or have gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, Way},
    wait::eventually,
};
use ucrpc::raw::ServerInterceptor;
use ucrpc::raw::call::MethodName;
use ucrpc::raw::client::{Backoff, BudgetConfig, RawCall, RawCaller, RetryOn, RetryPolicy};
use ucrpc::raw::server::ServerBuilder;
use ucrpc::raw::wire::MessageBuf;
use ucrpc::transport::ListenConfig;
use ucrpc::{CallContext, Channel, Code, Server, Status};

use crate::bed::{Bed, Case, cases};
use crate::ending::all;
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    a_channel_reconnects_when_its_server_is_back,
    calls_to_a_dead_server_fail_fast_or_wait,
    only_the_chosen_failures_are_retried,
    a_handlers_answer_is_repeated_only_if_it_is_unavailable,
    a_failure_that_is_passed_on_runs_no_handler_again,
    a_duplicate_of_a_call_has_its_message_and_its_attachment,
    retries_stay_within_their_budget,
    hedges_hide_a_slow_replica,
    a_handlers_answer_ends_a_call_with_a_hedge,
    connecting_counts_towards_the_deadline,
    callers_of_a_pool_take_turns,
    a_call_of_a_pool_keeps_its_turn_while_the_connection_opens,
    every_end_of_a_call_returns_its_connection_and_counts_for_its_server,
];

/// For channels that change their connection.
pub const ON_AUTO: &[Case] = cases![a_connection_that_breaks_before_its_first_answer_leaves_nothing];

fn backoff() -> Backoff {
    Backoff { first: Duration::from_millis(5), max: Duration::from_millis(50), jitter: 0.5 }
}

fn a_channel_reconnects_when_its_server_is_back(bed: &Bed) {
    let address = bed.fixed_address();
    let start = || {
        let (service, _) = Service::new(Way::Inline);
        let server = Server::builder().service(EchoServer::new(service)).on(&bed.server).listen(&address);
        server.start()
    };
    let server = start().unwrap();
    let channel = bed.channel(&server).reconnect(backoff()).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    for _ in 0..3 {
        client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    }
    bed.lost_none(&channel);
    channel.block_on(server.shutdown(Duration::from_secs(5)));
    drop(server);
    assert!(client.echo(request(bytes_of(1, 1))).blocking().is_err());
    let mut server = None;
    eventually("the address is free", || {
        server = start().ok();
        server.is_some()
    });
    // The channel notices by itself that the server is back.
    eventually("connected again", || channel.stats().connects >= 2);
    eventually("calls go again", || client.echo(request(bytes_of(1, 1))).blocking().is_ok());
}

fn a_connection_that_breaks_before_its_first_answer_leaves_nothing(bed: &Bed) {
    let mut listener = bed.server.listen(bed.address(), ListenConfig::default()).unwrap();
    let client = EchoClient::new(bed.channel_to(listener.local_address()).connect_lazy().unwrap());
    std::thread::scope(|scope| {
        let call = scope.spawn(|| client.echo(EchoRequest::default()).blocking().unwrap_err());
        let mut connection = listener.blocking_accept().unwrap();
        connection.blocking_recv().unwrap();
        // By now, the channel waits only for the first answer before it opens a faster connection.
        std::thread::sleep(Duration::from_millis(30));
        drop(listener);
        connection.abort();
        assert!(!call.join().unwrap().did_not_run(), "the server has read the request");
    });
    client.echo(EchoRequest::default()).blocking().unwrap_err();
    // Let the channel wait before its next attempt to connect.
    std::thread::sleep(Duration::from_millis(5));
}

fn a_duplicate_of_a_call_has_its_message_and_its_attachment(bed: &Bed) {
    let server = Server::builder().service(EchoServer::new(Service::new(Way::Inline).0)).on(&bed.server);
    let server = server.listen(bed.address()).start().unwrap();
    let channel = bed.channel_to(server.address()).connect_lazy().unwrap();
    for len in [0, 100, 5000, 1 << 20] {
        let message = MessageBuf::encode(&request(bytes_of(len, 1)), 0);
        let method = MethodName::from_static(echo::echo_server::DESCRIPTOR.name, "Echo");
        let mut call = RawCall { method, message, options: Default::default() };
        call.options.attachment = bytes_of(len, 2).into();
        for call in [call.duplicate(), call.duplicate(), call] {
            let response = channel.block_on(channel.call(call)).unwrap();
            assert_eq!(<EchoResponse as prost::Message>::decode(response.message).unwrap().payload, bytes_of(len, 1));
            assert_eq!(response.attachment, bytes_of(len, 2));
        }
    }
}

fn calls_to_a_dead_server_fail_fast_or_wait(bed: &Bed) {
    let address = bed.fixed_address();
    let builder = || bed.channel_to(&address).reconnect(backoff());
    let fast = EchoClient::new(builder().connect_lazy().unwrap());
    let status = fast.echo(EchoRequest::default()).blocking().unwrap_err();
    assert_ne!(status.code(), Code::ERPCTIMEDOUT, "{status:?}");
    assert_eq!(status.stats().unwrap().attempts, 0);
    assert!(status.did_not_run(), "{status:?}");
    let waiting = EchoClient::new(builder().wait_for_ready(true).connect_lazy().unwrap());
    let status = waiting.echo(EchoRequest::default()).timeout(Duration::from_millis(100)).blocking().unwrap_err();
    assert_eq!(status.code(), Code::ERPCTIMEDOUT, "{status:?}");
    let call = waiting.echo(request(bytes_of(3, 3))).into_future();
    std::thread::scope(|scope| {
        let answer = scope.spawn(|| waiting.caller().block_on(call));
        std::thread::sleep(Duration::from_millis(50));
        let (service, _) = Service::new(Way::Inline);
        let server = Server::builder().service(EchoServer::new(service)).on(&bed.server).listen(&address);
        let _server = server.start().unwrap();
        assert_eq!(answer.join().unwrap().unwrap().payload, bytes_of(3, 3));
    });
}

/// Fails the first calls, in the handler or before it.
struct Moody {
    refuse: AtomicU64,
    code: Code,
    seen: Arc<AtomicU64>,
}

impl Moody {
    fn new(refuse: u64, code: Code) -> (Self, Arc<AtomicU64>) {
        let seen = Arc::<AtomicU64>::default();
        (Self { refuse: AtomicU64::new(refuse), code, seen: seen.clone() }, seen)
    }

    fn decide(&self) -> Result<(), Status> {
        self.seen.fetch_add(1, Ordering::SeqCst);
        let left = self.refuse.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1));
        if left.is_ok() { Err(self.code.into()) } else { Ok(()) }
    }
}

impl echo::echo_server::Echo for Moody {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.decide()?;
        Ok(EchoResponse { payload: request.payload })
    }
}

impl ServerInterceptor for Moody {
    fn request(&self, _: &mut CallContext) -> Result<(), Status> {
        self.decide()
    }
}

/// A server that refuses the first calls before their handler runs, and a count of the calls it has seen.
fn refusing(refuse: u64, code: Code) -> (ServerBuilder, Arc<AtomicU64>) {
    let (door, seen) = Moody::new(refuse, code);
    let (service, _) = Service::new(Way::Inline);
    (Server::builder().service(EchoServer::new(service)).interceptor(door), seen)
}

/// Asks another server, and passes its errors on.
struct Front {
    leaf: EchoClient<Channel>,
    runs: Arc<AtomicU64>,
}

impl echo::echo_server::Echo for Front {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.runs.fetch_add(1, Ordering::SeqCst);
        let response = self.leaf.echo(request).await?;
        Ok(EchoResponse { payload: response.payload.clone() })
    }
}

fn a_failure_that_is_passed_on_runs_no_handler_again(bed: &Bed) {
    let check = |leaf: ServerBuilder, during: &dyn Fn(&Channel, &Server, &Server), sleep_ms| {
        let leaf = bed.serve(leaf);
        let runs = Arc::<AtomicU64>::default();
        let front = Front { leaf: EchoClient::new(bed.channel(&leaf).connect_lazy().unwrap()), runs: runs.clone() };
        let front = bed.serve(Server::builder().service(EchoServer::new(front)));
        let client = EchoClient::new(bed.channel(&front).connect_lazy().unwrap());
        let call = client.echo(EchoRequest { sleep_ms, ..EchoRequest::default() }).into_future();
        let status = std::thread::scope(|scope| {
            let result = scope.spawn(|| client.caller().block_on(call));
            during(client.caller(), &leaf, &front);
            result.join().unwrap().unwrap_err()
        });
        assert_eq!(runs.load(Ordering::SeqCst), 1, "runs of the front's handler: {status:?}");
        status.code()
    };
    let nothing = |_: &Channel, _: &Server, _: &Server| {};
    // The leaf refuses a call. The front repeats it, but nobody repeats the call to the front.
    let (leaf, seen) = refusing(u64::MAX, Code::ELIMIT);
    assert_eq!((check(leaf, &nothing, 0), seen.load(Ordering::SeqCst)), (Code::ELIMIT, 4));
    // The leaf's handler fails with a code that servers use for refusals.
    for code in [Code::ELIMIT, Code::ELOGOFF] {
        let (service, seen) = Moody::new(u64::MAX, code);
        let leaf = Server::builder().service(EchoServer::new(service));
        assert_eq!((check(leaf, &nothing, 0), seen.load(Ordering::SeqCst)), (code, 1));
    }
    // The leaf or the front stops while the call runs.
    for front_stops in [false, true] {
        let (service, seen) = Service::new(Way::Local);
        let stop = |caller: &Channel, leaf: &Server, front: &Server| {
            eventually("the call runs", || Seen::get(&seen.started) == 1);
            let server = if front_stops { front } else { leaf };
            caller.block_on(server.shutdown(Duration::from_millis(1)));
        };
        let code = check(Server::builder().service(EchoServer::new(service)), &stop, 60_000);
        assert_eq!((code, Seen::get(&seen.started)), (Code::ELOGOFF, 1), "the front stops: {front_stops}");
    }
}

fn policy(on: RetryOn) -> RetryPolicy {
    let mut policy = RetryPolicy::default();
    policy.on = on;
    policy
}

fn only_the_chosen_failures_are_retried(bed: &Bed) {
    let check = |refuse, code, on, expected: Result<u32, Code>| {
        let (server, seen) = refusing(refuse, code);
        let server = bed.serve(server);
        let client = EchoClient::new(bed.channel(&server).retry(policy(on)).connect_lazy().unwrap());
        let result = client.echo(request(bytes_of(5, 500))).blocking();
        match expected {
            Ok(attempts) => {
                let response = result.unwrap();
                assert_eq!((response.payload.clone(), response.stats().attempts), (bytes_of(5, 500), attempts));
                assert_eq!(response.stats().retries, attempts - 1);
            }
            Err(code) => {
                let status = result.unwrap_err();
                assert_eq!((status.code(), status.did_not_run()), (code, true));
            }
        }
        seen.load(Ordering::SeqCst)
    };
    assert_eq!(check(2, Code::ELOGOFF, RetryOn::NotStarted, Ok(3)), 3);
    assert_eq!(check(9, Code::ELIMIT, RetryOn::NotStarted, Err(Code::ELIMIT)), 4);
    assert_eq!(check(1, Code::ENODATA, RetryOn::NotStarted, Err(Code::ENODATA)), 1);
    assert_eq!(check(1, Code::ENODATA, RetryOn::Retryable, Ok(2)), 2);
    assert_eq!(check(1, Code::EINTERNAL, RetryOn::Retryable, Err(Code::EINTERNAL)), 1);
    assert_eq!(check(1, Code::ELOGOFF, RetryOn::Never, Err(Code::ELOGOFF)), 1);
    let on = RetryOn::When(Arc::new(|status| status.code() == Code::EINTERNAL));
    assert_eq!(check(3, Code::EINTERNAL, on, Ok(4)), 4);
}

fn a_handlers_answer_is_repeated_only_if_it_is_unavailable(bed: &Bed) {
    let others = [Code::ENOENT, Code::ENODATA, Code::ELIMIT, Code::ELOGOFF, Code::ECONNRESET, Code::EFAILEDSOCKET];
    for (code, runs) in [(Code::EAGAIN, 4)].into_iter().chain(others.map(|code| (code, 1))) {
        let (service, seen) = Moody::new(u64::MAX, code);
        let server = bed.serve(Server::builder().service(EchoServer::new(service)));
        let client = EchoClient::new(bed.channel(&server).retry(policy(RetryOn::Retryable)).connect_lazy().unwrap());
        assert_eq!(client.echo(EchoRequest::default()).blocking().unwrap_err().code(), code);
        assert_eq!(seen.load(Ordering::SeqCst), runs, "{code:?}");
    }
}

fn retries_stay_within_their_budget(bed: &Bed) {
    let (server, seen) = refusing(u64::MAX, Code::ELIMIT);
    let server = bed.serve(server);
    let budget = BudgetConfig { per_call: 0.1, burst: 5 };
    let mut policy = policy(RetryOn::NotStarted);
    policy.backoff = Backoff { first: Duration::from_micros(100), max: Duration::from_micros(100), jitter: 0.0 };
    let channel = bed.channel(&server).retry(policy).budget(budget).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let calls = 200;
    // An unmarked call is not repeated behind a later call of its thread.
    let call = |_| client.echo(EchoRequest::default()).repeatable(true).into_future();
    for call in Vec::from_iter((0..calls).map(call)) {
        assert_eq!(channel.block_on(call).unwrap_err().code(), Code::ELIMIT);
    }
    let stats = channel.stats();
    assert!(stats.retries <= 5 + calls / 10, "{stats:?}");
    assert!(stats.retries >= 5 && stats.budget_refused > 0, "{stats:?}");
    assert_eq!(seen.load(Ordering::SeqCst), calls + stats.retries);
}

/// A channel that hedges each call, to a server that does what requests say and to `other`. Both connections are open and
/// stay, because a call gets no hedge while the other connection is being replaced by a faster one.
fn hedging(bed: &Bed, other: Moody) -> (EchoClient, Arc<Seen>, [Server; 2]) {
    let (service, seen) = Service::new(Way::Local);
    let servers =
        [Server::builder().service(EchoServer::new(service)), Server::builder().service(EchoServer::new(other))];
    let servers = servers.map(|server| bed.serve(server));
    let channel = bed.channel(&servers[0]).address(servers[1].address()).hedge(Duration::from_millis(1));
    // On a busy machine every call is hedged, which would use up the default budget before the calls that count.
    let client = EchoClient::new(channel.budget(BudgetConfig { per_call: 1.0, burst: 200 }).connect_lazy().unwrap());
    eventually("both connections are the last ones", || {
        let _ = client.echo(request(bytes_of(1, 1))).blocking();
        client.caller().transports() == [bed.backend.transport; 2]
    });
    // The table of servers follows a moment later, on this dispatcher.
    (0..2).for_each(|_| client.caller().block_on(bed.client.sleep_until(Instant::now() + Duration::from_millis(60))));
    (client, seen, servers)
}

/// One replica takes longer than the channel's timeout, so a call that begins there succeeds only by its hedge.
fn hedges_hide_a_slow_replica(bed: &Bed) {
    let (client, slow, _servers) = hedging(bed, Moody::new(0, Code::OK).0);
    let (channel, before) = (client.caller(), client.caller().stats().hedges);
    let call =
        |_| client.echo(EchoRequest { sleep_ms: 60_000, ..request(bytes_of(2, 2)) }).repeatable(true).into_future();
    eventually("the slow replica has had calls", || {
        channel.block_on(all((0..10).map(call), |_, result| assert_eq!(result.unwrap().payload, bytes_of(2, 2))));
        Seen::get(&slow.dropped) >= 10
    });
    assert!(channel.stats().hedges > before && channel.stats().in_flight == 0, "{:?}", channel.stats());
    eventually("the losers were cancelled", || {
        Seen::get(&slow.started) == Seen::get(&slow.ended) + Seen::get(&slow.dropped)
    });
}

/// The other replica never answers. Waiting for it would turn the answer into a timeout.
fn a_handlers_answer_ends_a_call_with_a_hedge(bed: &Bed) {
    let (client, seen, _servers) = hedging(bed, Moody::new(u64::MAX, Code::ENOENT).0);
    let before = Seen::get(&seen.started);
    // Two calls in a row begin with different replicas.
    while Seen::get(&seen.started) - before < 2 {
        let call = client.echo(EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() });
        assert_eq!(call.repeatable(true).blocking().unwrap_err().code(), Code::ENOENT);
    }
}

/// One deadline covers connecting and the call.
fn connecting_counts_towards_the_deadline(bed: &Bed) {
    if bed.backend.name == "mem" {
        return connects_to_nobody(bed);
    }
    // The system accepts connections while its queue has room, and nobody answers.
    let (address, _silent) = bed.silent();
    let channel = bed.channel_to(&address).connect_lazy().unwrap();
    let client = EchoClient::new(channel);
    let start = Instant::now();
    let status = client.echo(EchoRequest::default()).timeout(Duration::from_millis(100)).blocking().unwrap_err();
    assert_eq!(status.code(), Code::ERPCTIMEDOUT, "{status:?}");
    assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());
}

fn connects_to_nobody(bed: &Bed) {
    let client = EchoClient::new(bed.channel_to(&"mem://nobody".parse().unwrap()).connect_lazy().unwrap());
    assert!(client.echo(EchoRequest::default()).timeout(Duration::from_millis(100)).blocking().is_err());
}

/// A caller that has just used the only connection waits behind the others.
fn callers_of_a_pool_take_turns(bed: &Bed) {
    let (service, seen) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let channel = bed.channel(&server).connections(ucrpc::ConnectionType::Pooled(1)).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    client.echo(EchoRequest::default()).blocking().unwrap();
    let served = std::cell::RefCell::new(Vec::new());
    let caller = |name| {
        let (client, served, seen) = (&client, &served, &seen);
        Box::pin(async move {
            // A caller whose answers are there at once would go on before the others have begun.
            seen.gate.send_replace(name == "c");
            for _ in 0..20 {
                client.echo(EchoRequest { sleep_ms: echo::UNTIL_OPEN, ..EchoRequest::default() }).await.unwrap();
                served.borrow_mut().push(name);
            }
        })
    };
    channel.block_on(all(["a", "b", "c"].into_iter().map(caller), |_, ()| {}));
    assert_eq!(served.into_inner(), ["a", "b", "c"].repeat(20));
}

/// Nobody polls the first call when the connection opens, so the second one would be quicker.
fn a_call_of_a_pool_keeps_its_turn_while_the_connection_opens(bed: &Bed) {
    let (service, seen) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let channel = bed.channel(&server).connections(ucrpc::ConnectionType::Pooled(1)).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let mut first = client.echo(EchoRequest { sleep_ms: echo::UNTIL_OPEN, ..EchoRequest::default() }).into_future();
    assert!((&mut first).now_or_never().is_none());
    channel.block_on(channel.connected()).unwrap();

    let status = client.echo(EchoRequest::default()).timeout(Duration::from_millis(50)).blocking().unwrap_err();
    assert_eq!((status.code(), status.stats().unwrap().attempts), (Code::ERPCTIMEDOUT, 0), "{status:?}");
    seen.gate.send_replace(true);
    channel.block_on(first).unwrap();
}

/// Refuses calls that ask for it.
struct Door;

impl ServerInterceptor for Door {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        if context.request_id() == Some("refuse") { Err(Code::ELIMIT.into()) } else { Ok(()) }
    }
}

/// The pool has one connection: if any of these calls kept it, the next one would wait for it in vain.
fn every_end_of_a_call_returns_its_connection_and_counts_for_its_server(bed: &Bed) {
    let (service, _) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)).interceptor(Door));
    let pooled = bed.channel(&server).connections(ucrpc::ConnectionType::Pooled(1));
    let channel = pooled.retry(policy(RetryOn::Never)).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let health = || channel.health().pop().unwrap();
    assert_eq!((health().is_open, health().failures, health().latency), (false, 0, None));
    let slow = || EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() };
    client.echo(EchoRequest::default()).blocking().unwrap();
    let usual = health().latency.unwrap();
    assert!(health().is_open && !usual.is_zero());
    for failures in 1..=2 {
        // A call whose time is over before it is sent does not count.
        eventually("the timeout counts once", || {
            let status = client.echo(slow()).timeout(Duration::from_millis(20)).blocking().unwrap_err();
            assert_eq!(status.code(), Code::ERPCTIMEDOUT);
            health().failures == failures
        });
    }
    drop(client.echo(slow()).into_future());
    assert_eq!(health().failures, 2, "a caller that gives up says nothing about the server");
    client.echo(EchoRequest::default()).request_id("refuse").blocking().unwrap_err();
    assert_eq!(health().failures, 2, "a refusal is no failure");
    let failing = EchoRequest { fail_with: 4242, ..EchoRequest::default() };
    client.echo(failing).blocking().unwrap_err();
    assert_eq!(health().failures, 0, "an error of the handler is an answer");
    client.echo(EchoRequest::default()).blocking().unwrap();
}
