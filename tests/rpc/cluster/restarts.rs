//! A graceful stop loses no call, whether its channel is busy, idle or new.

use std::sync::mpsc;

use testkit::{certs::Authority, scale::scaled};
use ucrpc::Tls;

use super::processes::ReplicaProcess;
use super::*;
use crate::bed::cases;

/// For `tcp://` and `auto://`.
pub const ROLLING: &[Case] = cases![rolling_restarts_lose_no_call_of_busy_slow_and_new_channels];

/// For the addresses without a handshake, on which a server does not know a client before its first call.
pub const PLAIN: &[Case] = cases![
    a_stopping_server_answers_the_clients_in_its_accept_queue,
    calls_that_cross_the_close_of_an_unused_connection_count_as_unsent,
];

pub const ON_TCP: &[Case] = cases![
    a_stalled_handshake_does_not_hold_up_a_shutdown,
    a_stopping_server_waits_for_the_request_after_a_tls_handshake
];

/// Blocks a dispatcher until the result is dropped.
pub(super) fn block(dispatcher: &Dispatcher) -> mpsc::Sender<()> {
    let ((release, released), (began, has_begun)) = (mpsc::channel(), mpsc::channel());
    dispatcher.spawn_task(move || async move {
        began.send(()).unwrap();
        released.recv().unwrap_err();
    });
    has_begun.recv().unwrap();
    release
}

fn rolling_restarts_lose_no_call_of_busy_slow_and_new_channels(bed: &Bed) {
    let mut servers = [(); 3].map(|()| ReplicaProcess::start(bed, bed.fixed_address(), "a", 0));
    let name = format!("list://{}", servers.each_ref().map(|server| &*server.address).join(","));
    let (new, is_over) = (|| lazy(bed, Channel::cluster(&name)), AtomicBool::new(false));
    let (shared, made, lost) = (new(), [(); 3].map(|()| AtomicU64::new(0)), Mutex::new(Vec::new()));
    // Each caller has its kind, its channel unless it makes one for each call, and its longest pause.
    let busy = (0..4).map(|_| (0, Some(shared.clone()), 0));
    let callers = busy.chain((0..20).map(|_| (1, Some(new()), 500))).chain((0..4).map(|_| (2, None, 4)));
    let restarts = scaled(6, 50);
    std::thread::scope(|scope| {
        for (kind, channel, pause) in callers {
            let (is_over, made, lost) = (&is_over, &made[kind], &lost);
            scope.spawn(move || {
                while !is_over.load(SeqCst) {
                    std::thread::sleep(MS * fastrand::u32(..=pause));
                    let result = slow_call(&channel.clone().unwrap_or_else(new), 2).repeatable(false).blocking();
                    lost.lock().unwrap().extend(result.err().map(|status| (kind, status)));
                    made.fetch_add(1, SeqCst);
                }
            });
        }
        let restarted = scope.spawn(|| {
            for turn in 0..restarts {
                let before = made.each_ref().map(|made| made.load(SeqCst));
                eventually("all kinds go on", || {
                    made.iter().zip(before).all(|(now, then)| now.load(SeqCst) > then + 10)
                });
                let server = &mut servers[turn % 3];
                server.stop_in_order();
                *server = ReplicaProcess::start(bed, &server.address, "a", 0);
            }
        });
        let restarted = restarted.join();
        is_over.store(true, SeqCst);
        restarted.unwrap();
    });
    println!("{restarts} restarts; calls of busy, slow and new channels: {made:?}");
    assert_eq!(*lost.lock().unwrap(), []);
}

fn a_stopping_server_answers_the_clients_in_its_accept_queue(bed: &Bed) {
    let [a] = replicas(bed);
    let blocked = block(&bed.server);
    // The larger request has arrived only in part when the server first sees it.
    let calls = [0, 8 << 20].map(|len| {
        let channel = bed.channel(&a.server).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        (call(&channel).attachment(vec![0; len]).max_attempts(1).into_future(), channel)
    });
    let mut shutdown = std::pin::pin!(a.server.shutdown(100 * SECOND));
    let began = Instant::now();
    assert!(shutdown.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending());
    drop(blocked);
    let mut served = 0;
    let channels = calls.map(|(call, channel)| {
        // If this thread is slow, the server closes the connection before the request is written.
        match channel.block_on(call) {
            Ok(_) => served += 1,
            Err(status) => assert_eq!(status.code(), Code::ECONNREFUSED, "{status:?}"),
        }
        channel
    });
    channels[0].block_on(shutdown);
    assert!(began.elapsed() < 50 * SECOND, "the clients were told to leave");
    assert_eq!(a.runs(), served);
}

fn calls_that_cross_the_close_of_an_unused_connection_count_as_unsent(bed: &Bed) {
    let ca = Authority::new("ca");
    let own = ca.issue(&[]);
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(ca.pem()).unwrap();
    for tls in [None, Some(tls)].into_iter().filter(|tls| tls.is_none() || bed.backend.name == "tcp") {
        for count in [1, 3] {
            let server = Server::builder().service(EchoServer::new(Mood::default()));
            let server = bed.serve(tls.iter().cloned().fold(server, ucrpc::ServerBuilder::tls));
            let channel = tls.iter().cloned().fold(bed.channel(&server), ChannelBuilder::tls).connect_lazy().unwrap();
            channel.block_on(channel.connected()).unwrap();
            eventually("the server has the socket", || bed.server.stats().handshakes == 1);
            // The client does not see the end before it has written its requests.
            let blocked = block(&bed.client);
            channel.block_on(server.shutdown(100 * SECOND));
            let calls: Vec<_> = (0..count).map(|_| call(&channel).repeatable(false).into_future()).collect();
            drop(blocked);
            let statuses: Vec<_> = calls.into_iter().map(|call| channel.block_on(call).unwrap_err()).collect();
            assert!(statuses.iter().all(ucrpc::Status::did_not_run), "{statuses:?}");
            // The retry of an earlier call would run behind this one.
            assert!(statuses[count - 1].stats().unwrap().retries > 0, "{statuses:?}");
            eventually("the server has closed the socket", || bed.server.stats().handshakes == 0);
        }
    }
}

fn a_stalled_handshake_does_not_hold_up_a_shutdown(bed: &Bed) {
    let patient = ucrpc::transport::ConnectionConfig::default().connect_timeout(3600 * SECOND);
    let server = bed.serve(Server::builder().transport(ucrpc::transport::ListenConfig::default().connection(patient)));
    let mut stalled = TcpStream::connect(server.address().host_port().unwrap().to_string()).unwrap();
    stalled.write_all(b"P").unwrap();
    lazy(bed, Channel::builder(server.address())).block_on(server.shutdown(Duration::MAX));
    assert_eq!(stalled.read(&mut [0]).unwrap(), 0);
}

/// A proxy would not repeat that request.
fn a_stopping_server_waits_for_the_request_after_a_tls_handshake(bed: &Bed) {
    let ca = Authority::new("ca");
    let own = ca.issue(&[]);
    let tls = Tls::from_pem(&own.certificate, &own.key).unwrap().trust_pem(ca.pem()).unwrap();
    eventually("a round fits into the server's two seconds", || {
        let (server, began) = (bed.serve(Server::builder().tls(tls.clone())), Instant::now());
        let channel = bed.channel(&server).tls(tls.clone()).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        let mut shutdown = std::pin::pin!(server.shutdown(100 * SECOND));
        let _ = shutdown.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        std::thread::sleep(300 * MS);
        let status = call(&channel).max_attempts(1).blocking().unwrap_err();
        let is_in_time = began.elapsed() < 2 * SECOND;
        assert!(status.code() == Code::ENOSERVICE || !is_in_time, "{status:?}");
        is_in_time
    });
}
