//! Which server gets a call, and how often it runs.

use testkit::echo::{Service, Way};
use ucrpc::cluster::{Balance, Hash, ServerState};
use ucrpc::transport::ConnectionConfig;
use ucrpc::{ConnectionType, RetryOn, RetryPolicy};

use super::*;
use crate::bed::cases;
use crate::ending::all;

pub const CASES: &[Case] = cases![
    a_replica_that_hangs_or_fails_loses_its_calls_and_gets_them_back,
    turns_are_exact_and_weights_hold,
    only_calls_that_may_run_twice_are_hedged,
    retries_go_to_other_servers_as_often_as_the_call_says,
    keys_stay_with_their_servers,
    without_an_open_server_calls_fail_with_the_cause_or_wait,
    a_server_that_hangs_up_is_not_dialled_in_a_loop,
    connections_open_32_at_a_time,
    choosing_a_server_allocates_nothing,
];

pub const ON_UCX: &[Case] = cases![slow_turns_of_the_server_cause_no_fallback];

pub const EVERYWHERE: &[Case] = cases![pools_and_streams_reach_all_servers];

fn a_replica_that_hangs_or_fails_loses_its_calls_and_gets_them_back(bed: &Bed) {
    let check = |balance, hangs| {
        let [a, b] = replicas(bed);
        // An error is rated against the latency of answers, which the delays of a busy machine must not multiply. A timeout
        // is rated by its length, which must be a hundred times that latency.
        [&a, &b].iter().for_each(|server| server.mood.millis.store(if hangs { 0 } else { 10 }, SeqCst));
        let channel = open(bed, Channel::builder(a.to_string()).address(b.to_string()).balance(balance));
        let start = Instant::now();
        eventually("there is a median", || call(&channel).blocking().is_ok() && start.elapsed() > 300 * MS);
        b.mood.hangs.store(hangs, SeqCst);
        b.mood.fails_with.store(Code::EINTERNAL.to_wire(), SeqCst);
        let calls = if hangs { 40 } else { 200 };
        let failed = (0..calls).filter(|_| call(&channel).timeout(SECOND).blocking().is_err()).count();
        assert!(failed <= calls / 5, "{balance:?}: {failed} of {calls} failed: {:?}", channel.health());
        println!("{balance:?}: {failed} of {calls} failed");
        b.mood.hangs.store(false, SeqCst);
        b.mood.fails_with.store(0, SeqCst);
        // A slower neighbour shortens the wait.
        a.mood.millis.store(100, SeqCst);
        eventually("it is back", || {
            let calls = [(); 3].map(|()| call(&channel).into_future());
            calls.map(|call| channel.block_on(call).unwrap()).iter().any(|answer| answer.payload == "b")
        });
    };
    std::thread::scope(|scope| {
        for balance in [Balance::Turns, Balance::P2c, Balance::Random] {
            scope.spawn(move || check(balance, true));
            scope.spawn(move || check(balance, false));
        }
    });
}

fn turns_are_exact_and_weights_hold(bed: &Bed) {
    let [a, b, c] = replicas(bed);
    let parts = |balance: &str| {
        let channel =
            open(bed, Channel::cluster(format!("list://{a},{b} 2,{c} w=5")).balance(balance.parse().unwrap()));
        let (calls, mut names) = ((0..2400).map(|_| call(&channel).into_future()), Vec::new());
        channel.block_on(all(calls, |_, answer| names.push(format!("{:?}", answer.unwrap().payload))));
        tally(names.into_iter()).into_values().collect::<Vec<_>>()
    };
    assert!(parts("rr").iter().all(|part| part.abs_diff(800) <= 2));
    let found = parts("wrr");
    assert!(found.iter().zip([300, 600, 1500]).all(|(part, fair)| part.abs_diff(fair) < 130), "{found:?}");
}

fn only_calls_that_may_run_twice_are_hedged(bed: &Bed) {
    type Unsent = Call<Channel, EchoRequest, EchoResponse>;
    type Row = (fn(ChannelBuilder) -> ChannelBuilder, fn(Unsent) -> Unsent, u64);
    let rows: [Row; 6] = [
        (|channel| channel.hedge(MS), |call| call, 10),
        (|channel| channel.hedge(MS), |call| call.repeatable(true), 20),
        (|channel| channel.hedge(MS), |call| call.repeatable(true).max_attempts(1), 10),
        (|channel| channel.hedge(MS), |call| call.repeatable(true).hedge_after(Duration::MAX), 10),
        (|channel| channel, |call| call.hedge_after(MS), 20),
        (|channel| channel.hedge(MS), |call| call.hedge_after(MS).repeatable(false), 10),
    ];
    let check = |row: usize, (configure, set, runs): Row| {
        let [a, b] = replicas(bed);
        let channel = open(bed, configure(Channel::cluster(format!("list://{a},{b}"))));
        let calls = (0..10).map(|_| set(slow_call(&channel, 1000)).into_future());
        channel.block_on(all(calls, |_, answer| drop(answer.unwrap())));
        assert!(a.runs() <= 10 && b.runs() <= 10, "row {row}: a hedge goes to another server");
        assert_eq!(a.runs() + b.runs(), runs, "row {row}");
    };
    std::thread::scope(|scope| {
        for (number, row) in rows.into_iter().enumerate() {
            scope.spawn(move || check(number, row));
        }
    });
}

fn retries_go_to_other_servers_as_often_as_the_call_says(bed: &Bed) {
    let servers: [_; 8] = replicas(bed);
    servers.iter().for_each(|server| server.mood.fails_with.store(Code::EAGAIN.to_wire(), SeqCst));
    let name = format!("list://{}", servers.each_ref().map(Replica::to_string).join(","));
    for balance in ["p2c", "rr", "c_md5"] {
        let retry = RetryPolicy::default().on(RetryOn::Retryable).max_attempts(1);
        let channel = open(bed, Channel::cluster(&name).retry(retry).balance(balance.parse().unwrap()));
        let runs = |call: Call<Channel, EchoRequest, EchoResponse>| {
            assert_eq!(call.key("k").blocking().unwrap_err().code(), Code::EAGAIN);
            servers.each_ref().map(|server| server.mood.runs.swap(0, SeqCst))
        };
        assert_eq!(runs(call(&channel).max_attempts(8)), [1; 8], "{balance}");
        assert_eq!(runs(call(&channel).max_attempts(9)).iter().sum::<u64>(), 9);
        assert_eq!(runs(call(&channel).max_attempts(8).repeatable(false)).iter().sum::<u64>(), 1);
    }
}

fn keys_stay_with_their_servers(bed: &Bed) {
    let ([a, b], address) = (replicas(bed), bed.fixed_address());
    let c = Replica::at(bed, &address, "c");
    let ring = |name: String| lazy(bed, Channel::cluster(name).balance(Balance::Ring(Hash::Murmur3)));
    let owners = |channel: &Channel| {
        let (calls, mut owners) = ((0..100).map(|key| slow_call(channel, 20).key([key]).into_future()), [0; 100]);
        channel.block_on(all(calls, |key, answer| owners[key] = answer.unwrap().payload[0]));
        owners
    };
    let channel = ring(format!("list://{a},{b},{c}"));
    // These calls begin before any connection is open.
    let first = owners(&channel);
    assert!(b"abc".iter().all(|name| first.contains(name)));
    assert_eq!((owners(&channel), owners(&ring(format!("list://{c},{b},{a}")))), (first, first));
    assert_eq!(call(&channel).blocking().unwrap_err().code(), Code::EINVAL);
    channel.block_on(c.server.shutdown(SECOND));
    drop(c);
    eventually("the connection has ended", || channel.transports().len() == 2);
    let without = owners(&channel);
    assert!(first.iter().zip(without).all(|(first, now)| *first == now || *first == b'c'));
    assert_eq!(without, owners(&ring(format!("list://{a},{b}"))));
    let _c = Replica::at(bed, &address, "c");
    eventually("the keys return", || owners(&channel) == first);
}

fn without_an_open_server_calls_fail_with_the_cause_or_wait(bed: &Bed) {
    let address = bed.fixed_address();
    let builder = || Channel::cluster(format!("list://{address} x,{address} y"));
    let channel = lazy(bed, builder());
    assert!(channel.health().iter().all(|server| server.state == ServerState::Idle));
    assert_eq!(call(&channel).blocking().unwrap_err().code(), Code::ECONNREFUSED);
    assert_eq!(channel.block_on(channel.connected()).unwrap_err().code(), Code::ECONNREFUSED);
    assert!(channel.health().iter().all(|server| server.state == ServerState::Down && server.why.contains("refused")));
    let patient = lazy(bed, builder().wait_for_ready(true));
    assert_eq!(call(&patient).timeout(50 * MS).blocking().unwrap_err().code(), Code::ERPCTIMEDOUT);
    let _late = Replica::at(bed, &address, "late");
    assert_eq!(who(call(&patient)), "late");

    let dispatcher = Dispatcher::spawn(Default::default()).unwrap();
    let orphan = builder().wait_for_ready(true).on(&dispatcher).connect_lazy().unwrap();
    who(call(&orphan));
    dispatcher.shutdown();
    assert_eq!(call(&orphan).blocking().unwrap_err().code(), Code::ECLOSE);
}

fn a_server_that_hangs_up_is_not_dialled_in_a_loop(bed: &Bed) {
    let ([a], rude) = (replicas(bed), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let channel = lazy(bed, Channel::cluster(format!("list://{a},tcp://{}", rude.local_addr().unwrap())));
    std::thread::spawn(move || rude.incoming().for_each(|_open| std::thread::sleep(2 * MS)));
    let start = Instant::now();
    eventually("a second passes", || who(call(&channel).repeatable(true)) == "a" && start.elapsed() > SECOND);
    let stats = channel.stats();
    assert!(stats.connects + stats.failed_connects <= 20 * start.elapsed().as_secs(), "{stats:?}");
}

fn connections_open_32_at_a_time(bed: &Bed) {
    // It never answers the handshake.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let entries = (0..40).map(|tag| format!("{} t{tag}", silent.local_addr().unwrap()).parse().unwrap());
    let ([a], (list, resolver)) = (replicas(bed), ucrpc::cluster::feed());
    list.send(Ok(vec![a.entry("")]));
    let channel = open(bed, Channel::with_resolver(resolver));
    list.send(Ok(entries.chain([a.entry("")]).collect()));
    let connecting = || channel.health().into_iter().filter(|server| server.state == ServerState::Connecting);
    eventually("silent servers do not hold up the others", || who(call(&channel)) == "a" && connecting().count() == 40);
    let began: Vec<_> = connecting().map(|server| server.since).collect();
    let first = *began.iter().min().unwrap();
    assert_eq!(began.iter().filter(|at| **at < first + SECOND).count(), 32);
}

fn choosing_a_server_allocates_nothing(bed: &Bed) {
    let [a, b, c] = replicas(bed);
    for balance in [Balance::P2c, Balance::Turns, Balance::Random] {
        let channel = open(bed, Channel::cluster(format!("list://{a},{b},{c}")).balance(balance));
        // Ten times a second, a call wakes the channel's dispatcher.
        let rounds = (0..10).map(|_| allocation_counter::measure(|| assert!(channel.pick_and_end(100))).count_total);
        assert_eq!(rounds.min(), Some(0));
    }
}

/// Each message of the handshake holds up the server for longer than UCX may take to prove itself.
fn slow_turns_of_the_server_cause_no_fallback(bed: &Bed) {
    static HELD_UP: Mutex<Option<Dispatcher>> = Mutex::new(None);
    let [server] = replicas(bed);
    let host = format!("127.0.0.1:{}", server.port());
    *HELD_UP.lock().unwrap() = Some(bed.server.clone());
    let hold_up = |_: &str| {
        if let Some(dispatcher) = &*HELD_UP.lock().unwrap() {
            let (began, begun) = std::sync::mpsc::channel();
            dispatcher.spawn_task(|| async move { began.send(()).map(|()| std::thread::sleep(1200 * MS)).unwrap() });
            begun.recv().unwrap();
        }
    };
    let config = ConnectionConfig::default().prove_timeout(850 * MS).connect_timeout(60 * SECOND);
    let channel = lazy(bed, Channel::builder(proxy(host, hold_up)).timeout(60 * SECOND).transport(config));
    channel.block_on(channel.connected()).unwrap();
    *HELD_UP.lock().unwrap() = None;
    assert_eq!(slow_call(&channel, 1).blocking().unwrap().stats().transport, "ucx", "{:?}", channel.health());
}

fn pools_and_streams_reach_all_servers(bed: &Bed) {
    let [a, b] = [(); 2].map(|()| bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Local).0))));
    for connections in [ConnectionType::Shared(1), ConnectionType::Shared(2), ConnectionType::Pooled(2)] {
        let builder = Channel::cluster(format!("list://{},{}", a.address(), b.address()));
        let channel = lazy(bed, builder.connections(connections));
        let request = EchoRequest { payload: "x".into(), ..EchoRequest::default() };
        let mut stream = EchoClient::new(channel.clone()).list(request).blocking().unwrap();
        assert_eq!(stream.response().unwrap().stats.transport, bed.backend.transport);
        assert_eq!(channel.block_on(stream.next()).unwrap().unwrap().payload, "x");
        eventually("all connections have answered", || {
            let calls = (0..20).map(|_| slow_call(&channel, 2).into_future());
            channel.block_on(all(calls, |_, answer| drop(answer.unwrap())));
            channel.health().iter().all(|lane| lane.latency.is_some())
        });
        assert!(channel.health().iter().all(|lane| lane.in_flight == 0));
    }
}
