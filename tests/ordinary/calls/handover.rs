//! Requests that never left keep their order when their connection ends, whether their callers poll them or not.

use std::{sync::Arc, time::Duration};

use testkit::relay::{Pair, Relay};
use ucrpc::transport::{ConnectionConfig, Keepalive};
use ucrpc::{Bytes, Channel, Dispatcher, DispatcherConfig, RetryOn, RetryPolicy, Server};

use super::scene::{HOUR, SOON, Service, request};
use crate::case::{Over, echo_client::EchoClient};

/// A connection's queue and its sockets take far fewer than 100 attachments of this length.
const BLOCK: usize = 1 << 20;

/// A channel over TCP on `auto://`, whose connections pass a relay.
struct Scene {
    service: Service,
    relay: Relay,
    client: EchoClient,
    _server: Server,
    _dispatcher: Dispatcher,
}

/// A call that has started. It returns its number and its retries, or `None` if it fails.
type Started = std::pin::Pin<Box<dyn Future<Output = Option<(u32, u32)>>>>;

impl Scene {
    async fn start(on: RetryOn) -> Self {
        let service = Service::default();
        let server = service.builder().listen("auto://127.0.0.1:0").start().unwrap();
        let relay = Relay::transparent(server.address());
        let dispatcher = Dispatcher::spawn(DispatcherConfig::default().shared_memory(false).ucx(false)).unwrap();
        let channel = Channel::builder(relay.address()).on(&dispatcher).retry(RetryPolicy::default().on(on));
        let budget = ucrpc::BudgetConfig { per_call: 1.0, burst: 1000 };
        // Without heartbeats, a connection that the relay holds up never counts as silent.
        let channel = channel.transport(ConnectionConfig::default().keepalive(Keepalive::default().interval(HOUR)));
        let channel = channel.budget(budget).timeout(HOUR).connect().await.unwrap();
        channel.connected().await.unwrap();

        let scene = Self { service, relay, client: EchoClient::new(channel), _server: server, _dispatcher: dispatcher };
        scene.call(0, 0).await.unwrap();
        scene
    }

    fn call(&self, number: u32, len: usize) -> Started {
        let call = self.client.echo(request(number.to_be_bytes().to_vec(), Duration::ZERO));
        let call = call.attachment(Bytes::from(vec![7; len])).into_future();
        Box::pin(async move { Some((number, call.await.ok()?.stats().retries)) })
    }

    fn newest(&self) -> Arc<Pair> {
        self.relay.pairs().pop().expect("a connection")
    }

    /// Makes the channel take a new connection for `calls`, which wait there behind the current one.
    async fn reconnect_for(&self, calls: impl Iterator<Item = u32>) -> Vec<Started> {
        let channel = self.client.caller();
        let connects = channel.stats().connects;
        channel.set_credentials(connects.to_string());
        let calls = calls.map(|number| self.call(number, 0)).collect();
        SOON.until("the next connection opens", || {
            channel.stats().connects > connects && !channel.transports().is_empty()
        })
        .await;
        calls
    }

    /// Awaits the last call first, and checks that the handlers have run in order. Returns the results of the successful calls.
    async fn finish(&self, calls: Vec<Started>) -> Vec<(u32, u32)> {
        let mut results = Vec::new();
        for call in calls.into_iter().rev() {
            results.extend(call.await);
        }
        results.reverse();

        let seen = self.service.seen.lock().unwrap();
        let seen: Vec<_> = seen[1..].iter().map(|it| u32::from_be_bytes(it[..].try_into().unwrap())).collect();
        assert_eq!(seen, results.iter().map(|(number, _)| *number).collect::<Vec<_>>());
        results
    }
}

pub async fn held_calls_take_the_next_connection_in_order_and_without_a_retry(_: &Over) {
    let scene = Scene::start(RetryOn::Never).await;
    let old = scene.newest();
    old.hold_data(true);
    let mut calls = vec![scene.call(1, 1000)];
    calls.extend(scene.reconnect_for(2..=20).await);

    let connects = scene.client.caller().stats().connects;
    scene.newest().cut();
    SOON.until("the channel notices that", || scene.client.caller().transports().is_empty()).await;
    calls.push(scene.call(21, 0));
    SOON.until("the channel connects again", || scene.client.caller().stats().connects > connects).await;
    old.hold_data(false);
    assert_eq!(scene.finish(calls).await, (1..=21).map(|number| (number, 0)).collect::<Vec<_>>());
}

pub async fn requests_that_wait_for_room_keep_their_order_when_their_connection_breaks(_: &Over) {
    for (has_moved, on) in [(false, RetryOn::NotStarted), (true, RetryOn::NotStarted), (false, RetryOn::Never)] {
        let scene = Scene::start(on).await;
        let old = scene.newest();
        old.hold_data(true);
        let mut calls: Vec<_> = (1..=100).map(|number| scene.call(number, BLOCK)).collect();
        if has_moved {
            calls.extend(scene.reconnect_for(101..=110).await);
            old.cut();
        } else {
            let connects = scene.client.caller().stats().connects;
            old.cut();
            SOON.until("the channel connects again", || scene.client.caller().stats().connects > connects).await;
            calls.extend((101..=110).map(|number| scene.call(number, 0)));
        }

        let results = scene.finish(calls).await;
        assert!(results.len() > 20, "too few requests have waited: {results:?}");
        let first = 111 - results.len() as u32;
        assert_eq!(results, (first..=110).map(|number| (number, 0)).collect::<Vec<_>>());
    }
}
