//! A server of the tests' service, and clients in another process.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use testkit::{
    block_on::block_on,
    calls::{bytes_of, check_failures, check_payloads, check_sizes, check_stream, request},
    echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, Way},
};
use ucrpc::{
    Channel, Code, Server,
    raw::{
        client::RawCaller,
        client::{Backoff, RetryOn, RetryPolicy},
    },
    transport::{Address, Dispatcher},
};

use super::{Program, Words, report};
use crate::process::{now_us, soon};

/// A time limit that is longer than any of these operations.
const LONG: Duration = Duration::from_secs(60);
/// How many callers there are. Each makes one call at a time.
const CALLERS: usize = 4;

/// How many clients use a worker before it ends.
const OF_A_WORKER: u64 = 10;

/// The server of this program.
pub(super) struct Serving {
    server: Server,
    seen: Arc<Seen>,
}

/// Calls that continue until they are told to stop.
#[derive(Default)]
pub(super) struct Storm {
    over: AtomicBool,
    callers: Mutex<Vec<std::thread::JoinHandle<()>>>,
    well: AtomicU64,
    failed: AtomicU64,
    /// The latencies of successful calls, in microseconds.
    took: Mutex<Vec<u32>>,
    longest_ms: AtomicU64,
    /// The last report: calls succeed, or they have failed since this time.
    said: Mutex<Option<Said>>,
    /// Errors that a missing server does not explain.
    strange: Mutex<Vec<String>>,
}

enum Said {
    Well,
    Fail(Instant),
}

impl Program {
    pub(super) fn serve(&self, words: &Words<'_>) {
        let (service, seen) = Service::new(Way::Local);
        let address: Address = words.target.parse().expect("an address");
        let server = Server::builder().service(EchoServer::new(service)).on(&self.dispatcher);
        let server = server.transport(words.listener()).listen(address).start().expect("serve");
        report("serving", &[("addr", server.address())]);
        *self.serving.lock().expect("not poisoned") = Some(Serving { server, seen });
    }

    pub(super) fn served(&self) {
        let serving = self.serving.lock().expect("not poisoned");
        let Serving { server, seen } = serving.as_ref().expect("it serves");
        let counts = [&seen.started, &seen.ended, &seen.dropped].map(Seen::get);
        let running = server.stats().running;
        report(
            "served",
            &[("started", &counts[0]), ("ended", &counts[1]), ("dropped", &counts[2]), ("running", &running)],
        );
    }

    pub(super) fn unserve(&self) {
        let serving = self.serving.lock().expect("not poisoned").take().expect("it serves");
        block_on(serving.server.shutdown(Duration::from_secs(5)));
        drop(serving);
        report("unserved", &[]);
    }

    /// Runs one of the checks on a thread of its own, because it may panic.
    pub(super) fn calls(&self, words: &Words<'_>) {
        let (channel, start) = (channel(&self.dispatcher, words), Instant::now());
        let (check, client): (String, _) = (words.get("check").expect("a name"), EchoClient::new(channel.clone()));
        std::thread::spawn(move || {
            let over = channel.clone();
            let result = std::thread::spawn(move || {
                // After the first response, each side knows what the other understands.
                client.echo(request(bytes_of(1, 1))).blocking().expect("the first call");
                channel.block_on(channel.connected()).expect("the fastest connection");
                match check.as_str() {
                    "payloads" => check_payloads(&client, &channel.transports()),
                    "sizes" => check_sizes(&client),
                    "failures" => check_failures(&client),
                    "stream" => drop(check_stream(&client)),
                    "given-up" => give_up(&client),
                    "lost-after-rest" => lose_after_rest(&client),
                    "comes-back" => come_back(&channel),
                    "small-mtu" => avoid_small_mtu(&client, &channel),
                    other => panic!("unknown check {other:?}"),
                }
                let left = channel.stats();
                assert_eq!(left.in_flight, 0);
                // The server's message may arrive after the client has noticed the deadline itself.
                assert!(left.stray_responses == 0 || check == "given-up", "a response that nobody waits for");
            });
            let ok = result.join().is_ok();
            let transport = transport_of(&over);
            let ms = start.elapsed().as_millis();
            drop(over);
            report("called", &[("ok", &ok), ("transport", &transport), ("ms", &ms)]);
        });
    }

    /// Makes calls without end. Reports when they begin to succeed and to fail.
    pub(super) fn storm(&self, words: &Words<'_>) {
        let sizes = words.get("size").map_or(vec![10, 3000, 70_000, 400_000], |size| vec![size]);
        for caller in 0..words.get("callers").unwrap_or(CALLERS) {
            let (channel, storm, sizes) = (channel(&self.dispatcher, words), self.storm.clone(), sizes.clone());
            let client = EchoClient::new(channel.clone());
            let run = move || {
                for n in 0.. {
                    if storm.over.load(Ordering::Acquire) {
                        break;
                    }
                    storm.one(&channel, &client, bytes_of(caller, sizes[n % sizes.len()]));
                }
            };
            self.storm.callers.lock().expect("not poisoned").push(std::thread::spawn(run));
        }
    }

    pub(super) fn calm(&self) {
        let storm = &self.storm;
        storm.over.store(true, Ordering::Release);
        for caller in storm.callers.lock().expect("not poisoned").drain(..) {
            caller.join().expect("callers do not panic");
        }
        let get = |counter: &AtomicU64| counter.load(Ordering::Acquire);
        let mut took = std::mem::take(&mut *storm.took.lock().expect("not poisoned"));
        took.sort_unstable();
        let percentile = |n| took.get(took.len() * n / 100).copied().unwrap_or(0);
        let strange = storm.strange.lock().expect("not poisoned").join(", ");
        report(
            "calm",
            &[
                ("well", &get(&storm.well)),
                ("failed", &get(&storm.failed)),
                ("longest_ms", &get(&storm.longest_ms)),
                ("p50", &percentile(50)),
                ("p99", &percentile(99)),
                ("strange", &strange),
            ],
        );
    }
}

fn channel(on: &Dispatcher, words: &Words<'_>) -> Channel {
    // Retries would hide failures.
    let mut never = RetryPolicy::default();
    never.on = RetryOn::Never;
    let soon = Backoff { first: Duration::from_millis(5), max: Duration::from_millis(200), jitter: 0.5 };
    let address: Address = words.target.parse().expect("an address");
    let channel = Channel::builder(address).on(on).transport(words.connection());
    channel
        .timeout(words.get("timeout_ms").map_or(LONG, Duration::from_millis))
        .retry(never)
        .reconnect(soon)
        .connect_lazy()
        .expect("an address of this program")
}

/// Runs clients that connect, make one call, and close.
pub(super) fn crowd(words: &Words<'_>) {
    let (start, left) = (Instant::now(), AtomicU64::new(words.get("count").expect("a number")));
    let over = Mutex::new(BTreeSet::new());
    std::thread::scope(|scope| {
        for caller in 0..CALLERS {
            let (left, over) = (&left, &over);
            scope.spawn(move || {
                while left.load(Ordering::Acquire) > 0 {
                    let on = super::dispatcher();
                    for _ in 0..OF_A_WORKER {
                        if left.try_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1)).is_err() {
                            break;
                        }
                        let channel = channel(&on, words);
                        let response = EchoClient::new(channel.clone()).echo(request(bytes_of(caller, 9))).blocking();
                        let response = response.unwrap_or_else(|status| panic!("{status:?}, with {left:?} to come"));
                        assert_eq!(response.payload, bytes_of(caller, 9));
                        over.lock().expect("not poisoned").insert(transport_of(&channel));
                    }
                    soon()
                        .every(Duration::from_millis(1))
                        .blocking("the connections close", || on.stats().connections == 0);
                    on.shutdown();
                }
            });
        }
    });
    let over = over.into_inner().expect("not poisoned").into_iter().collect::<Vec<_>>().join(" or ");
    report("crowd", &[("transport", &over), ("ms", &start.elapsed().as_millis())]);
}

impl Storm {
    fn one(&self, channel: &Channel, client: &EchoClient, payload: bytes::Bytes) {
        let begun = Instant::now();
        let result = client.echo(request(payload.clone())).blocking();
        self.longest_ms.fetch_max(begun.elapsed().as_millis() as u64, Ordering::AcqRel);
        let failure = match result {
            Ok(response) => {
                assert!(response.payload == payload, "another payload came back");
                self.well.fetch_add(1, Ordering::AcqRel);
                self.took.lock().expect("not poisoned").push(begun.elapsed().as_micros() as u32);
                None
            }
            Err(status) => {
                self.failed.fetch_add(1, Ordering::AcqRel);
                use Code as C;
                let of_the_dead =
                    [C::EEOF, C::ECONNRESET, C::EFAILEDSOCKET, C::ECONNREFUSED, C::ETIMEDOUT, C::EHOSTDOWN];
                if !of_the_dead.contains(&status.code()) {
                    self.strange.lock().expect("not poisoned").push(format!("{status:?}"));
                }
                // If there is no server, the next call fails at once, too.
                std::thread::sleep(Duration::from_millis(10));
                Some(status.to_string())
            }
        };
        let mut said = self.said.lock().expect("not poisoned");
        match (failure, &*said) {
            (Some(_), Some(Said::Fail(_))) | (None, Some(Said::Well)) => {}
            // This call was answered before the other one's connection broke.
            (None, Some(Said::Fail(since))) if begun < *since => {}
            (Some(text), _) => {
                *said = Some(Said::Fail(Instant::now()));
                report("calls-fail", &[("at", &now_us()), ("text", &text)]);
            }
            (None, _) => {
                *said = Some(Said::Well);
                let at = now_us();
                // The first calls of an `auto://` channel use TCP.
                drop(channel.block_on(channel.connected()));
                report("calls-well", &[("at", &at), ("transport", &transport_of(channel))]);
            }
        }
    }
}

/// The transport of a channel's connection.
fn transport_of(channel: &Channel) -> String {
    channel.connection_infos().first().map_or_else(|| "none".to_owned(), |info| info.transport.to_string())
}

/// Leaves the connection idle until it rests. Then makes a call that ends only because the test cuts the link.
fn lose_after_rest(client: &EchoClient) {
    std::thread::sleep(Duration::from_secs(7));
    let call = client.echo(EchoRequest { sleep_ms: LONG.as_millis() as u32, ..request(bytes_of(2, 9)) });
    assert_eq!(call.blocking().expect_err("the host is lost").code(), Code::ETIMEDOUT);
}

/// Drops one call, lets one time out, and makes a third one, which succeeds.
fn give_up(client: &EchoClient) {
    let sleeping = |ms| EchoRequest { sleep_ms: ms, ..request(bytes_of(2, 9)) };
    let long = LONG.as_millis() as u32;
    let beside = client.echo(sleeping(1500)).into_future();
    let dropped = client.echo(sleeping(long)).into_future();
    let late = client.echo(sleeping(long)).timeout(Duration::from_millis(1000)).into_future();
    let status = client.caller().block_on(async {
        let (mut dropped, mut late) = (std::pin::pin!(dropped), std::pin::pin!(late));
        // Both calls run until the second one times out. Then drop the first one.
        std::future::poll_fn(|cx| {
            assert!(dropped.as_mut().poll(cx).is_pending(), "nobody answers it");
            late.as_mut().poll(cx)
        })
        .await
    });
    assert_eq!(status.expect_err("its time was over").code(), Code::ERPCTIMEDOUT);
    assert_eq!(client.caller().block_on(beside).expect("unharmed").payload, bytes_of(2, 9));
}

/// Waits until a channel has left TCP.
fn come_back(channel: &Channel) {
    assert_eq!(transport_of(channel), "tcp");
    report("on-tcp", &[]);
    while transport_of(channel) == "tcp" {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The RDMA path loses full packets until the channel has reported that it is on TCP.
fn avoid_small_mtu(client: &EchoClient, channel: &Channel) {
    let succeeds = |seed| {
        channel.block_on(channel.connected()).expect("the fastest connection");
        let sent = bytes_of(seed, 4000);
        client.echo(request(sent.clone())).blocking().is_ok_and(|response| response.payload == sent)
    };

    // A connection that was dialled at the moment of the second break may still use RDMA.
    let results = [0, 1, 2, 3, 4, 5].map(succeeds);
    std::assert_matches!(results, [false, false, _, true, true, true]);

    come_back(channel);
    assert!(succeeds(6));
}
