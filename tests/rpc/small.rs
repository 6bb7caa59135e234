//! Small calls take a short way once their connection has had an answer, above all on the dispatcher's own thread. They end
//! as all other calls do. And a server refuses those that have waited for too long.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::{Context, Wake};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use testkit::{
    backends::has_counters,
    counters::Counters,
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, Way, echo_server::Echo},
    wait::{CALL_TIMEOUT, yield_once},
};
use ucrpc::{
    CallContext, Channel, Code, DispatcherConfig, LocalDispatcher, RetryOn, RetryPolicy, Server, ServerBuilder, Status,
};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    small_calls_time_out_and_are_cancelled,
    a_small_call_is_repeated_with_its_message,
    a_call_that_is_polled_after_its_end_is_not_sent_again,
    small_and_large_calls_fill_the_wire_and_keep_their_order,
    a_call_whose_time_has_run_out_gets_no_handler,
    answers_reach_their_callers_behind_a_waker_that_panics,
];

pub const OVER_UCX: &[Case] = cases![small_calls_share_sends];

/// Runs server and client on this thread.
fn here(bed: &Bed, server: ServerBuilder, on: RetryOn, test: impl AsyncFnOnce(&Server, &EchoClient)) {
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    local.block_on(async {
        let server = server.on(local.handle()).listen(bed.address()).start().unwrap();
        let mut policy = RetryPolicy::default();
        policy.on = on;
        let channel = Channel::builder(server.address()).on(local.handle()).retry(policy).timeout(CALL_TIMEOUT);
        let client = EchoClient::new(channel.connect_lazy().unwrap());
        client.caller().connected().await.unwrap();
        client.echo(EchoRequest::default()).await.unwrap();
        test(&server, &client).await;
        assert_eq!(client.caller().stats().in_flight, 0);
    });
}

async fn yield_until(is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(20), "it does not happen");
        yield_once().await;
    }
}

fn sleeping(sleep_ms: u32) -> EchoRequest {
    EchoRequest { sleep_ms, ..EchoRequest::default() }
}

/// Calls the function with each request and its number.
struct Counting<F>(AtomicU32, F);

impl<F: Fn(u32, &EchoRequest) -> Result<(), Status> + Send + Sync + 'static> Echo for Counting<F> {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.1(self.0.fetch_add(1, SeqCst), &request).map(|()| EchoResponse { payload: request.payload })
    }
}

fn counting(look: impl Fn(u32, &EchoRequest) -> Result<(), Status> + Send + Sync + 'static) -> ServerBuilder {
    Server::builder().service(EchoServer::new(Counting(AtomicU32::new(0), look)))
}

fn small_calls_time_out_and_are_cancelled(bed: &Bed) {
    let (service, seen) = Service::new(Way::Inline);
    here(bed, Server::builder().service(EchoServer::new(service)), RetryOn::Never, async |server, client| {
        let call = client.echo(sleeping(600_000)).into_future();
        yield_until(|| server.stats().running == 1).await;
        drop(call);
        yield_until(|| Seen::get(&seen.dropped) == 1).await;
        assert_eq!(server.stats().cancelled, 1);

        let status = client.echo(sleeping(600_000)).timeout(Duration::from_millis(20)).await.unwrap_err();
        assert_eq!(status.code(), Code::ERPCTIMEDOUT);

        let response = client.echo(request(bytes_of(1, 100))).await.unwrap();
        let stats = response.stats();
        assert_eq!((stats.attempts, stats.retries, stats.transport), (1, 0, client.caller().transports()[0]));
        assert!(stats.bytes_sent > stats.bytes_received && stats.bytes_received > 100 && !stats.latency.is_zero());
        assert_eq!((client.caller().stats().calls, client.caller().stats().failed), (4, 1));
    });
}

fn answers_reach_their_callers_behind_a_waker_that_panics(bed: &Bed) {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("as asked");
        }
    }
    here(bed, counting(|_, _| Ok(())), RetryOn::Never, async |_, client| {
        // Nothing runs before this task waits, so the answers arrive together.
        let mut calls = [1, 2, 3].map(|seed| client.echo(request(bytes_of(seed, 10))).into_future());
        for call in &mut calls[..1] {
            assert!(Pin::new(call).poll(&mut Context::from_waker(&Arc::new(Panics).into())).is_pending());
        }
        // If they have not, the panic has ended the connection, and with it this call.
        match (&mut calls[2]).await {
            Ok(response) => assert_eq!(response.payload, bytes_of(3, 10)),
            Err(status) => assert_eq!(status.code(), Code::ECLOSE),
        }
    });
}

fn a_small_call_is_repeated_with_its_message(bed: &Bed) {
    let server = counting(|number, _| if number % 3 == 0 { Ok(()) } else { Err(Status::unavailable("later")) });
    here(bed, server, RetryOn::Retryable, async |_, client| {
        // Three attempts each, within the budget for retries: copied to the wire, in one shared piece, and in several pieces.
        for len in [0, 3000, 12_000, 300_000] {
            let response = client.echo(request(bytes_of(len, len))).await.unwrap();
            assert_eq!((&response.payload, response.stats().attempts), (&bytes_of(len, len), 3));
        }
    });
}

fn a_call_that_is_polled_after_its_end_is_not_sent_again(bed: &Bed) {
    let server = counting(|number, _| if number % 2 == 0 { Ok(()) } else { Err(Status::internal("odd")) });
    here(bed, server, RetryOn::Never, async |_, client| {
        let plain = || client.echo(EchoRequest::default());
        let with_options = || plain().metadata("key", "value").hedge_after(Duration::from_secs(600));
        for (call, succeeds) in [(plain(), false), (plain(), true), (with_options(), false), (with_options(), true)] {
            let mut call = call.into_future();
            assert_eq!((&mut call).await.is_ok(), succeeds);
            assert_eq!(call.await.unwrap_err().code(), Code::EINVAL);
        }
    });
}

/// More frames than any window, writer or ring holds, with lengths around each limit of the short way.
fn small_and_large_calls_fill_the_wire_and_keep_their_order(bed: &Bed) {
    let server = counting(
        |number, request| if request.sleep_ms == number { Ok(()) } else { Err(Status::internal("out of order")) },
    );
    here(bed, server, RetryOn::Never, async |_, client| {
        let all = bytes_of(7, 30_000);
        let payload = |i: usize| {
            all.slice(i..i + if i.is_multiple_of(500) { 20_000 } else { [0, 380, 1900, 7990][i % 4] + i % 211 })
        };
        let call = |i: usize| client.echo(EchoRequest { payload: payload(i), ..sleeping(i as u32) }).into_future();
        for (i, response) in (1..).zip(join_all((1..3000).map(call)).await) {
            assert_eq!(response.unwrap().payload, payload(i));
        }
    });
}

fn a_call_whose_time_has_run_out_gets_no_handler(bed: &Bed) {
    let server = counting(|_, request| {
        std::thread::sleep(Duration::from_millis(request.sleep_ms.into()));
        Ok(())
    });
    here(bed, server, RetryOn::Never, async |server, client| {
        // Each of the first handlers takes a turn of its own. So the last calls are read long before their turn comes.
        let slow = join_all((0..14).map(|_| client.echo(sleeping(50)).into_future()));
        let hasty = || client.echo(sleeping(0)).timeout(Duration::from_millis(400));
        let hasty = [hasty().into_future(), hasty().metadata("a", "b").into_future()];
        client.echo(sleeping(0)).await.expect("it has time");
        assert!(slow.await.iter().all(Result::is_ok));
        for call in hasty {
            let status = call.await.unwrap_err();
            assert!([Code::ERPCTIMEDOUT, Code::ELIMIT].contains(&status.code()), "{status}");
        }
        assert_eq!((server.stats().started, server.stats().limited), (16, 2));
        client.echo(sleeping(0)).timeout(Duration::from_millis(800)).await.expect("it has not waited");
    });
}

/// A device of the tests counts the sends of both sides. Elsewhere the server counts its own, which are half of them.
///
/// Each round is a single burst. `tests/virtual_time/batches.rs` has callers in a loop, whose batches depend on the clock.
fn small_calls_share_sends(bed: &Bed) {
    const IN_FLIGHT: u64 = 32;
    const ROUNDS: usize = 41;
    here(bed, counting(|_, _| Ok(())), RetryOn::Never, async |server, client| {
        let sends = || {
            if has_counters() {
                Counters::now().sends
            } else {
                2 * server.monitor().connections()[0].stats().ucx_messages_sent
            }
        };
        // Over UD, each packet of a batch is a send, and so is each acknowledgement. In an emulated guest, few calls fit into a turn.
        let is_guest = has_counters() && std::env::var_os("CARD_FABRIC").is_none();
        let most = if is_guest || bed.backend.name == "ucx-ud" { IN_FLIGHT * 3 / 4 } else { IN_FLIGHT / 4 };

        // A thread that loses its core ends its turn early, so the median counts. Without batches, each call takes two sends.
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let before = sends();
            let (done, mut finished) = tokio::sync::mpsc::channel::<()>(1);
            for _ in 0..IN_FLIGHT {
                let (client, done) = (client.clone(), done.clone());
                let call = async move {
                    let request = EchoRequest { payload: vec![7; 64].into(), ..EchoRequest::default() };
                    assert_eq!(client.echo(request).await.unwrap().payload.len(), 64);
                    done.send(()).await.unwrap();
                };
                ucrpc::transport::spawn_local(call).unwrap();
            }
            drop(done);
            for _ in 0..IN_FLIGHT {
                finished.recv().await.expect("every caller finishes");
            }
            rounds.push(sends() - before);
        }
        rounds.sort_unstable();
        println!("{rounds:?} sends for {IN_FLIGHT} calls");
        assert!((1..=most).contains(&rounds[ROUNDS / 2]));
    });
}
