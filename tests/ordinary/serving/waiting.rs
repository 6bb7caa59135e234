//! Handlers that wait. The server uses the task and the timer of one such call for the next.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Poll, Waker},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use testkit::wait::until;
use ucrpc::{CallContext, Code, Deadline, Dispatcher, DispatcherConfig, Server, ServerInterceptor, Status};

use super::{connect, serve};
use crate::case::{EchoRequest, EchoResponse, Over, echo_server::Echo};

/// Yields, and notes the waker of its task if that is new. It never answers a request with `sleep_ms`.
#[derive(Clone, Default)]
struct Waits(Arc<Mutex<Vec<Waker>>>);

impl Echo for Waits {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.sleep_ms > 0 {
            std::future::pending::<()>().await;
        }
        tokio::task::yield_now().await;
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let mut known = self.0.lock().unwrap();
        if known.iter().all(|known| known.data() != waker.data()) {
            known.push(waker);
        }
        Ok(EchoResponse { payload: request.payload })
    }
}

fn endless() -> EchoRequest {
    EchoRequest { sleep_ms: 1, ..EchoRequest::default() }
}

/// Shortens a call's deadline to the milliseconds in its metadata. The client does not know of that, and so does not cancel.
struct Shortens;

impl ServerInterceptor for Shortens {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        if let Some(ms) = cx.metadata().get("ms") {
            cx.limit_deadline(Deadline::after(Instant::now(), Duration::from_millis(ms.parse().unwrap())));
        }
        Ok(())
    }
}

pub async fn tasks_of_waiting_handlers_are_reused_and_end_when_idle(over: &'static Over) {
    let (on, waits) = (Dispatcher::spawn(DispatcherConfig::default()).unwrap(), Waits::default());
    let server = serve(over, Server::builder().on(&on), waits.clone());
    let client = connect(&server).await;
    for round in 0..100 {
        let calls = (0..8).map(async |call| {
            let request = EchoRequest { payload: vec![round, call].into(), ..EchoRequest::default() };
            assert_eq!(client.echo(request).await.unwrap().payload, [round, call][..]);
        });
        join_all(calls).await;
    }
    assert!(waits.0.lock().unwrap().len() < 200, "800 calls share few tasks");
    until("only the listener and the connection have tasks", || on.stats().tasks == 2).await;
    client.echo(EchoRequest::default()).await.unwrap();
}

/// The timer of an idle task is armed for a second, so one deadline is before that and one after.
pub async fn a_reused_task_keeps_the_deadline_of_each_call(over: &'static Over) {
    let server = serve(over, Server::builder().interceptor(Shortens), Waits::default());
    let client = connect(&server).await;
    for ms in [0, 20, 1300] {
        client.echo(EchoRequest::default()).await.unwrap();
        let begun = Instant::now();
        let status = client.echo(endless()).metadata("ms", ms.to_string()).await.unwrap_err();
        assert!(
            status.code() == Code::ERPCTIMEDOUT && status.message().contains("before the handler ended"),
            "{status}"
        );
        assert!(begun.elapsed() >= Duration::from_millis(ms));
    }
    assert_eq!(server.stats().expired, 3);
    until("the last handler is dropped", || server.stats().running == 0).await;
}

pub async fn a_cancellation_ends_only_its_own_call(over: &'static Over) {
    let server = serve(over, Server::builder(), Waits::default());
    let (client, mut calls) = (connect(&server).await, Vec::new());
    for round in 1..=3 {
        // After so many calls without a cancellation, the server has dropped its index of ids.
        for _ in 0..100 {
            client.echo(EchoRequest::default()).await.unwrap();
        }
        calls.extend((0..10).map(|_| tokio::spawn(client.echo(endless()).into_future())));
        until("the calls run", || server.stats().running == 5 * round + 5).await;
        calls.drain(..5).for_each(|call| call.abort());
        until("half are cancelled", || (server.stats().cancelled, server.stats().running) == (5 * round, 5 * round))
            .await;
    }
    server.shutdown(Duration::ZERO).await;
    for end in join_all(calls).await {
        assert_eq!(end.unwrap().unwrap_err().code(), Code::ELOGOFF, "the others were still running");
    }
}
