//! Tests of services under `#[tokio::test(start_paused = true)]`.

use std::time::Duration;

use tokio::{
    runtime::Builder,
    time::{Instant, sleep, timeout},
};
use ucrpc::{CallContext, Code, RetryPolicy, Server, Status, Streaming, testing};

use super::scene::{HOUR, Service, request};
use crate::case::{
    EchoRequest, EchoResponse, Over,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test on a thread of its own, with a paused clock.
fn paused(configure: fn(&mut Builder) -> &mut Builder, test: impl AsyncFnOnce() + Send) {
    let runtime = configure(Builder::new_current_thread().start_paused(true)).build().unwrap();
    std::thread::scope(|scope| drop(scope.spawn(move || runtime.block_on(test()))));
}

fn pair() -> (Server, EchoClient) {
    let (server, channel) = testing::pair(Service::default().builder(), |channel| channel).unwrap();
    (server, EchoClient::new(channel))
}

/// Passes calls on to another server. Without one, it waits for a thread that takes real time.
struct Proxy(Option<EchoClient>);

impl Echo for Proxy {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if let Some(backend) = &self.0 {
            return Ok(backend.echo(request).await?.into_message());
        }
        // The dispatcher is busy for a while, and then idle.
        std::thread::sleep(Duration::from_millis(50));
        let (done, waited) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(request.sleep_ms.into()));
            done.send(())
        });
        if request.sleep_ms > 0 {
            waited.await.unwrap();
        }
        Ok(EchoResponse::default())
    }
}

fn proxy(to: Option<EchoClient>) -> (Server, EchoClient) {
    let (server, channel) = testing::pair(Server::builder().service(EchoServer::new(Proxy(to))), |it| it).unwrap();
    (server, EchoClient::new(channel))
}

async fn calls_take_no_time() {
    let ((_server, client), (_slow, slow), began) = (pair(), proxy(None), Instant::now());
    for _ in 0..100 {
        timeout(60 * SECOND, client.echo(EchoRequest::default())).await.unwrap().unwrap();
    }
    timeout(SECOND, slow.echo(EchoRequest::default()).timeout(HOUR)).await.unwrap().unwrap();
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = client.chat(requests).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
    sleep(HOUR).await;
    sender.send(request(vec![7; 5 << 20], Duration::ZERO)).await.unwrap();
    timeout(SECOND, replies.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(began.elapsed(), HOUR);
}

async fn timeouts_race_with_handlers() {
    let (server, client) = pair();
    let (_proxy, through) = proxy(Some(client.clone()));
    let (_hasty, hasty) = testing::pair(Service::default().builder(), |channel| channel.timeout(5 * SECOND)).unwrap();
    let (slow, began) = (|| request("", 100 * SECOND), Instant::now());
    for client in [&client, &through] {
        client.echo(slow()).timeout(101 * SECOND).await.unwrap();
        client.echo(slow()).await.unwrap();
    }
    assert_eq!(began.elapsed(), 400 * SECOND);

    let (limit, began) = (60 * SECOND, Instant::now());
    let upload = client.join(Streaming::iter([])).metadata("sleep", "100000");
    let failures = [
        client.echo(slow()).timeout(limit).await.unwrap_err(),
        through.echo(slow()).timeout(limit).await.unwrap_err(),
        client.list(slow()).timeout(limit).await.unwrap().next().await.unwrap().unwrap_err(),
        upload.timeout(limit).await.unwrap_err(),
        client.join(Streaming::new(futures_util::stream::pending())).timeout(limit).await.unwrap_err(),
        EchoClient::new(hasty).echo(slow()).await.unwrap_err(),
    ];
    assert_eq!(failures.map(|status| status.code()), [Code::ERPCTIMEDOUT; 6]);
    assert_eq!(began.elapsed(), 5 * limit + 5 * SECOND);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(server.stats().running, 0);
}

async fn a_retry_waits_on_the_paused_clock() {
    // A backoff also ends by the real clock. On a busy machine, a short one would use up all attempts before the paused clock moves.
    let mut policy = RetryPolicy::default();
    policy.backoff.first = 20 * SECOND;
    policy.backoff.max = 20 * SECOND;
    let server = Service::default().builder().max_concurrency(1);
    let (_server, channel) = testing::pair(server, |it| it.retry(policy).timeout(HOUR)).unwrap();
    let client = EchoClient::new(channel);
    let call = || client.echo(request("", Duration::from_millis(1))).into_future();
    let (_, second) = timeout(30 * SECOND, async { tokio::try_join!(call(), call()) }).await.unwrap().unwrap();
    assert!(second.stats().retries > 0);
}

/// Works for a moment of real time and then sleeps for a second, three times.
struct Napper;

impl Echo for Napper {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        for _ in 0..3 {
            std::thread::sleep(Duration::from_millis(request.sleep_ms.into()));
            sleep(SECOND).await;
        }
        Ok(EchoResponse::default())
    }
}

/// This needs tokio to cancel a jump of its clock for a timer that another thread has set meanwhile. tokio 1.55.1 does, without promising it.
async fn the_clock_skips_no_timer_of_a_handler() {
    let (_server, channel) = testing::pair(Server::builder().service(EchoServer::new(Napper)), |it| it).unwrap();
    let client = EchoClient::new(channel);
    for work in [0, 1, 8].repeat(3) {
        let began = Instant::now();
        timeout(60 * SECOND, client.echo(request("", Duration::from_millis(work)))).await.unwrap().unwrap();
        assert_eq!(began.elapsed(), 3 * SECOND, "with {work} ms of work");
    }
}

pub async fn testing_follows_a_paused_clock(_: &Over) {
    paused(Builder::enable_all, calls_take_no_time);
    paused(Builder::enable_all, timeouts_race_with_handlers);
    paused(Builder::enable_all, the_clock_skips_no_timer_of_a_handler);
    paused(Builder::enable_all, a_retry_waits_on_the_paused_clock);
}

pub async fn testing_still_blocks_and_waits_for_threads_while_the_clock_is_paused(_: &Over) {
    for configure in [Builder::enable_all, Builder::enable_time] {
        paused(configure, async || {
            let ((_server, client), (_slow, slow)) = (pair(), proxy(None));
            client.echo(EchoRequest::default()).timeout(HOUR).blocking().unwrap();
            client.list(request("a", Duration::ZERO)).blocking().unwrap().blocking_next().unwrap().unwrap();
            slow.echo(request("", Duration::from_millis(50))).await.unwrap();
            let late = client.echo(request("", HOUR)).timeout(Duration::from_millis(50)).blocking();
            assert_eq!(late.unwrap_err().code(), Code::ERPCTIMEDOUT);
        });
    }
}
