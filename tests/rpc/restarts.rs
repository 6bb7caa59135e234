//! One task keeps many writes in flight while servers stop or refuse some of them.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};
use testkit::echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer, Service, UNTIL_OPEN, Way};
use testkit::wait::eventually;
use ucrpc::raw::client::RawCaller;
use ucrpc::{CallContext, Code, RetryOn, RetryPolicy, Server, ServerBuilder, ServerInterceptor, Status};

use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    a_rolling_restart_under_pipelined_writes_fails_no_call,
    a_refused_write_does_not_run_behind_a_later_one,
    a_write_with_a_new_token_does_not_pass_earlier_ones,
    a_new_token_keeps_the_order_before_the_first_answer,
    a_loop_of_calls_to_a_dead_server_lets_other_tasks_run,
    the_refused_calls_of_one_task_are_retried_if_the_server_keeps_no_order,
];

/// What all servers of a case share.
#[derive(Default)]
struct Store {
    /// The numbers of the writes, in the order in which their handlers have started.
    writes: Mutex<Vec<u32>>,
    /// A handler blocks its dispatcher while the case has this lock, so that later requests stay on their way.
    brake: Mutex<()>,
}

struct Writes(Arc<Store>);

impl echo::echo_server::Echo for Writes {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.writes.lock().unwrap().push(u32::from_be_bytes(request.payload[..].try_into().unwrap()));
        drop(self.0.brake.lock().unwrap());
        Ok(EchoResponse::default())
    }
}

impl Store {
    fn server(self: &Arc<Self>) -> ServerBuilder {
        Server::builder().service(EchoServer::new(Writes(self.clone())))
    }

    fn wait_for(&self, number: u32) {
        eventually("the write starts", || self.writes.lock().unwrap().contains(&number));
    }
}

fn write(number: u32) -> EchoRequest {
    EchoRequest { payload: number.to_be_bytes().to_vec().into(), ..EchoRequest::default() }
}

fn a_rolling_restart_under_pipelined_writes_fails_no_call(bed: &Bed) {
    const WRITES: u32 = 200;
    let store = Arc::<Store>::default();
    let builder =
        || store.server().authenticate(|token| if token == b"key" { Ok(()) } else { Err(Code::EPERM.into()) });
    let mut server = bed.serve(builder());
    let channel = bed.channel(&server).credentials("key").wait_for_ready(true);
    let client = EchoClient::new(channel.retry(RetryPolicy::default().on(RetryOn::Never)).connect_lazy().unwrap());
    let channel = client.caller();
    // Some writes are large, so that others wait for room in the channel's queue.
    let start = |number| client.echo(write(number)).attachment(vec![7; 1 << (number % 19)]).into_future();

    for first in [0, WRITES, 2 * WRITES] {
        channel.block_on(channel.connected()).unwrap();
        let brake = store.brake.lock().unwrap();
        let mut calls: Vec<_> = (first..first + WRITES / 2).map(start).collect();
        store.wait_for(first);

        let mut stop = Box::pin(server.shutdown(Duration::from_secs(60)));
        assert!(stop.as_mut().now_or_never().is_none());
        drop(brake);
        calls.extend((first + WRITES / 2..first + WRITES).map(start));
        channel.block_on(stop);
        assert_eq!(server.stats().too_late, 0);

        let address = server.address().clone();
        drop(server);
        server = builder().on(&bed.server).listen(address).start().unwrap();
        channel.block_on(join_all(calls)).into_iter().for_each(|result| drop(result.unwrap()));
    }
    assert_eq!(*store.writes.lock().unwrap(), Vec::from_iter(0..3 * WRITES));
}

/// Refuses the first call that has metadata, as a server might while it hands a shard over.
struct HandOver(AtomicBool);

impl ServerInterceptor for HandOver {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        let refuses = !context.metadata().is_empty() && self.0.swap(false, SeqCst);
        if refuses { Err(Status::new(Code::ELOGOFF, "this shard takes no calls now")) } else { Ok(()) }
    }
}

fn a_refused_write_does_not_run_behind_a_later_one(bed: &Bed) {
    let store = Arc::<Store>::default();
    let server = bed.serve(store.server().interceptor(HandOver(true.into())));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let channel = client.caller();
    channel.block_on(channel.connected()).unwrap();

    let brake = store.brake.lock().unwrap();
    let slow = client.echo(write(0)).into_future();
    store.wait_for(0);
    let [first, second] = [1, 2].map(|number| client.echo(write(number)).metadata("shard", "a").into_future());
    channel.set_credentials("new");
    drop(brake);

    let status = channel.block_on(first).unwrap_err();
    assert!(status.code() == Code::ELOGOFF && status.did_not_run(), "{status}");
    channel.block_on(join_all([slow, second])).into_iter().for_each(|result| drop(result.unwrap()));
    assert_eq!(*store.writes.lock().unwrap(), [0, 2]);
}

fn a_write_with_a_new_token_does_not_pass_earlier_ones(bed: &Bed) {
    const LAST: u32 = 500;
    let store = Arc::<Store>::default();
    let server = bed.serve(store.server());
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let channel = client.caller();
    channel.block_on(channel.connected()).unwrap();
    client.echo(write(0)).blocking().unwrap();

    let brake = store.brake.lock().unwrap();
    let mut calls = Vec::from_iter((1..LAST).map(|number| client.echo(write(number)).into_future()));
    store.wait_for(1);
    channel.set_credentials("new");
    calls.push(client.echo(write(LAST)).into_future());
    drop(brake);

    channel.block_on(join_all(calls)).into_iter().for_each(|result| drop(result.unwrap()));
    assert_eq!(*store.writes.lock().unwrap(), Vec::from_iter(0..=LAST));
}

/// Without a handshake, the channel does not know yet that the server is ucrpc.
fn a_new_token_keeps_the_order_before_the_first_answer(bed: &Bed) {
    let store = Arc::<Store>::default();
    let (is_asked, verdict) = (Arc::new(AtomicBool::new(false)), Arc::new(tokio::sync::Semaphore::new(0)));
    let shared = (is_asked.clone(), verdict.clone());
    let server = bed.serve(store.server().identify(move |token, _| {
        let (is_asked, verdict) = shared.clone();
        async move {
            if token == "old" {
                is_asked.store(true, SeqCst);
                _ = verdict.acquire().await;
            }
            Ok(())
        }
    }));
    let client = EchoClient::new(bed.channel(&server).credentials("old").connect_lazy().unwrap());
    let channel = client.caller();

    let first = client.echo(write(0)).into_future();
    eventually("the first write waits for its token's check", || is_asked.load(SeqCst));
    channel.set_credentials("new");
    let second = client.echo(write(1)).into_future();
    // This is enough for the second write to start, if the channel lets it leave.
    std::thread::sleep(Duration::from_millis(200));
    verdict.add_permits(1);

    channel.block_on(join_all([first, second])).into_iter().for_each(|result| drop(result.unwrap()));
    assert_eq!(*store.writes.lock().unwrap(), [0, 1]);
}

fn the_refused_calls_of_one_task_are_retried_if_the_server_keeps_no_order(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    for server in [Server::builder().concurrent(true), Server::builder().handlers_on(runtime.handle().clone())] {
        let (service, seen) = Service::new(Way::Inline);
        let server = bed.serve(server.service(EchoServer::new(service)).interceptor(HandOver(true.into())));
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());

        // The refusal may be the first frame that the server sends.
        let refused = client.echo(write(0)).metadata("shard", "a").into_future();
        let later = client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..write(1) }).into_future();
        assert_eq!(client.caller().block_on(refused).unwrap().stats().retries, 1);
        seen.gate.send_replace(true);
        client.caller().block_on(later).unwrap();
    }
}

fn a_loop_of_calls_to_a_dead_server_lets_other_tasks_run(bed: &Bed) {
    let server = bed.serve(Arc::<Store>::default().server());
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let channel = client.caller();
    // The address is right, because another channel gets an answer there.
    EchoClient::new(bed.channel(&server).connect_lazy().unwrap()).echo(write(0)).blocking().unwrap();
    channel.block_on(server.shutdown(Duration::ZERO));
    drop(server);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = client.clone();
    let looping = runtime.spawn(async move {
        // The first error waits for the attempt to connect, and the others do not.
        for _ in 0..5 {
            let other = tokio::spawn(async {});
            client.echo(write(0)).await.unwrap_err();
            assert!(other.is_finished(), "a call has not yielded");

            let other = tokio::spawn(async {});
            client.list(write(0)).await.map(drop).unwrap_err();
            assert!(other.is_finished(), "a stream has not yielded");

            let other = tokio::spawn(async {});
            client.caller().connected().await.unwrap_err();
            assert!(other.is_finished(), "`connected` has not yielded");
        }
    });
    runtime.block_on(looping).unwrap();
}
