//! Whom a call wakes, and when.

use std::{
    fs,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
    time::{Duration, Instant},
};

use libtest_mimic::Trial;
use ucrpc::{
    CallContext, Channel, Dispatcher, DispatcherConfig, LocalDispatcher, Server, Status, WaitPolicy,
    raw::Place,
    transport::{DispatcherStats, ListenConfig},
};

use crate::{
    child,
    store::{
        self, DELAY, EchoRequest, EchoResponse, PATIENCE,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
        request,
    },
};

const AFTER_A_PAUSE: &str = "a_call_after_a_pause_wakes_the_dispatcher_only_for_its_answer";
const TOGETHER: &str = "answers_of_all_kinds_wake_their_callers_together_and_in_order";

pub fn trials() -> Vec<Trial> {
    [AFTER_A_PAUSE, TOGETHER].map(|name| child::trial(format!("waiting/{name}"), &[])).into()
}

pub async fn run(name: &str) {
    match name {
        AFTER_A_PAUSE => call_after_pauses().await,
        TOGETHER => {
            let on_both =
                || [("tcp", "tcp"), ("auto", "rc_verbs/sim0")].map(|(scheme, path)| answer_together(scheme, path));
            tokio::task::spawn_blocking(on_both).await.expect("no panic");
        }
        _ => panic!("there is no case {name}"),
    }
}

/// Their set shows only one at a time.
fn default_dispatchers() -> Vec<Dispatcher> {
    let place = Place::channels().expect("the default dispatchers");
    let mut all: Vec<_> = (0..1000).map(|_| place.any().clone()).collect();
    all.sort_by_key(Dispatcher::id);
    all.dedup_by_key(|dispatcher| dispatcher.id());
    all
}

/// Waits until the threads of all default dispatchers of channels sleep.
async fn pause() {
    let is_awake = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        status.contains("(ucrpc-client") && !status.contains(") S ")
    };
    let began = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(3)).await;
        if !fs::read_dir("/proc/self/task").expect("the threads").flatten().any(is_awake) {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "a dispatcher never sleeps");
    }
}

async fn call_after_pauses() {
    const CALLS: usize = 21;

    let (_server, client) = store::start(&[], PATIENCE / 2).await;
    assert!(store::path(&client).contains("rc_verbs/sim0"), "{}", store::path(&client));
    let dispatchers = default_dispatchers();
    let sum = |count: fn(DispatcherStats) -> u64| dispatchers.iter().map(|it| count(it.stats())).sum::<u64>();
    let wake_ups = || [sum(|stats| stats.wakes_by_waker), sum(|stats| stats.wakes_by_ucx)];

    // No answer comes within such a spin, so callers soon leave the loop to its thread, as they do with a server that sleeps.
    for policy in [WaitPolicy::Adaptive { spin: Duration::from_nanos(1) }, WaitPolicy::Event] {
        dispatchers.iter().for_each(|dispatcher| dispatcher.set_wait_policy(policy));

        for attachment in ["", "attached"] {
            let mut calls = Vec::new();
            for _ in 0..CALLS {
                pause().await;
                let before = wake_ups();
                // A server that preempts the caller could answer before its first poll, and nobody would be woken.
                client.echo(request(DELAY)).attachment(attachment.as_bytes()).await.expect("a call");
                let after = wake_ups();
                calls.push([after[0] - before[0], after[1] - before[1]]);
            }
            // Some calls also set a timer, or are followed by credit.
            calls.sort_unstable();
            assert_eq!(calls[CALLS / 2], [0, 1], "by a caller, and by UCX, with {policy:?}: {calls:?}");
        }
    }
    assert_eq!(sum(|stats| stats.wake_detector_hits), 0);
}

/// Gives the kind of answer that the request names.
struct Kinds;

const KINDS: [&str; 3] = ["attachment", "plain", "error"];

impl Echo for Kinds {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        match &request.payload[..] {
            b"attachment" => context.set_attachment(request.payload.clone()),
            b"error" => return Err(Status::not_found("as requested")),
            _ => {}
        }
        Ok(EchoResponse { payload: request.payload })
    }
}

/// Notes its number when it is woken, and how many calls have no answer by then.
struct Caller {
    number: usize,
    channel: Channel,
    woken: Arc<Mutex<Vec<(usize, u64)>>>,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.woken.lock().expect("no panic").push((self.number, self.channel.stats().in_flight));
    }
}

/// Both sides share one thread, so the server finds all requests at once, and the client most responses.
fn answer_together(scheme: &str, path: &str) {
    const CALLERS: usize = 12;

    let local = LocalDispatcher::new(DispatcherConfig::default()).expect("a dispatcher");
    let on = local.handle();
    local.block_on(async {
        let server = Server::builder().service(EchoServer::new(Kinds)).on(&on);
        let server = server.transport(ListenConfig::default().connection(store::connection(PATIENCE / 2)));
        let server = server.listen(format!("{scheme}://127.0.0.1:0")).start().expect("a server");
        let channel = Channel::builder(server.address()).on(&on).transport(store::connection(PATIENCE / 2));
        let channel = channel.timeout(PATIENCE).connect().await.expect("a channel");
        channel.connected().await.expect("a connection");
        let client = EchoClient::new(channel.clone());
        client.echo(request("")).await.expect("a first call");
        assert!(store::path(&client).contains(path), "{}", store::path(&client));

        let woken = Arc::<Mutex<Vec<_>>>::default();
        let start = |number| {
            let mut call: Pin<Box<_>> = Box::pin(client.echo(request(KINDS[number % KINDS.len()])).into_future());
            let waker = Waker::from(Arc::new(Caller { number, channel: channel.clone(), woken: woken.clone() }));
            assert!(call.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            call
        };
        let calls: Vec<_> = (0..CALLERS).map(start).collect();
        while channel.stats().in_flight > 0 {
            on.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }

        let (order, mut left): (Vec<_>, Vec<_>) = woken.lock().expect("no panic").iter().copied().unzip();
        assert_eq!(order, Vec::from_iter(0..CALLERS), "over {path}");
        // A batch leaves the table before any of its callers is woken. The server may send its first and last response alone.
        left.dedup();
        assert!(left.len() <= 3, "over {path}, batches have left {left:?}");

        for (call, kind) in calls.into_iter().zip(KINDS.into_iter().cycle()) {
            let payload = call.await.ok().map(|response| response.payload.clone());
            assert_eq!(payload, (kind != "error").then(|| kind.into()));
        }
    });
}
