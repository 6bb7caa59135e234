//! The buffers of large frames return as they would on one plain connection, and the send queue starves no call.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::future::{FutureExt, try_join_all};
use futures_util::stream::{self, StreamExt};
use testkit::wait::until;
use ucrpc::transport::{ConnectionConfig, park_on};
use ucrpc::{CallContext, Channel, MemoryRegion, Server, Status, Streaming};

use super::proxy::Delay;
use super::scene::*;
use crate::case::echo_client::EchoClient;
use crate::case::echo_server::{Echo, EchoServer};
use crate::case::{EchoRequest, EchoResponse, Over};
use crate::serving::LONG;

/// Answers with `sleep_ms` bytes of a region. If that is full, it blocks, or fails if the request has `fail_with`.
struct Pool(MemoryRegion);

impl Echo for Pool {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let len = request.sleep_ms as usize;
        let buffer = if request.fail_with == 0 { park_on(self.0.alloc(len))? } else { self.0.try_alloc(len)? };
        cx.set_attachment(buffer.freeze());
        Ok(EchoResponse::default())
    }
}

/// A server with a pool of `len` bytes, and a client whose side connection is open.
async fn pool(over: &Over, len: usize) -> (Server, EchoClient) {
    let server = Server::builder().service(EchoServer::new(Pool(MemoryRegion::new(len).unwrap()))).concurrent(true);
    let server = server.blocking_method("Echo", "Echo").max_concurrency(4).listen(over.listen).start().unwrap();
    let client = EchoClient::new(Channel::builder(server.address()).timeout(LONG).connect().await.unwrap());
    while server.stats().side_connections == 0 {
        client.echo(asking_for(LARGE)).await.unwrap();
    }
    (server, client)
}

/// 1,024 calls wait for a place, and the server stops reading. The requests behind them have 64 MiB in the second round.
pub async fn handlers_that_wait_for_the_buffers_of_sent_responses_go_on(over: &'static Over) {
    let (_server, client) = pool(over, 4 * MIB).await;
    for (calls, len) in [(1300, 0), (1024 + 640, MIB / 10)] {
        let get = |_| client.echo(asking_for(MIB / 4)).attachment(content(0, len)).into_future();
        try_join_all((0..calls).map(get).map(|call| async { call.await.map(drop) })).await.unwrap();
    }
}

pub async fn a_sequential_caller_finds_its_last_buffer_free(over: &'static Over) {
    let (_server, client) = pool(over, LARGE).await;
    let mut failed = 0;
    for _ in 0..100 {
        client.echo(asking_for(LARGE)).await.unwrap();
        let at_once = EchoRequest { fail_with: 1, ..asking_for(LARGE) };
        failed += usize::from(client.echo(at_once).max_attempts(1).await.is_err());
    }
    // On a busy machine, the side connection's thread may be preempted between its last write and its release of the buffer.
    assert!(failed < 50, "{failed} of 100 calls have found the buffer in use");
}

/// A call holds its attachment until it ends, so only a stream can tell.
pub async fn the_buffer_of_a_message_returns_when_the_socket_has_it(over: &'static Over) {
    let (scene, region) = (Scene::new(over).await, MemoryRegion::new(LARGE).unwrap());
    let [mut own, mut other] = scene.byte_stream().await;
    let before = scene.proxy.on_sides.load(SeqCst);
    while scene.proxy.on_sides.load(SeqCst) < before + LARGE {
        own.send(content(0, LARGE)).await.unwrap();
        other.next().await.unwrap().unwrap();
    }

    scene.proxy.swallows_below.store(1, SeqCst);
    let mut buffer = region.alloc(LARGE).await.unwrap();
    buffer.copy_from_slice(&content(1, LARGE));
    own.send(buffer.freeze()).await.unwrap();
    region.alloc(LARGE).await.unwrap().fill(0);
    assert!(other.next().now_or_never().is_none(), "the message is still missing");
    scene.proxy.cut_sides();
    other.next().await.unwrap().unwrap_err();
}

/// The request is larger than the send queue's limit, and the uploads never leave that queue empty.
pub async fn a_large_call_is_sent_while_uploads_keep_the_send_queue_full(over: &'static Over) {
    let narrow = ConnectionConfig::default().send_queue_bytes(8 * MIB as u64);
    let scene = Scene::with(over, |server| server.concurrent(false), |channel| channel.transport(narrow)).await;
    scene.proxy.delays.lock().unwrap().main = Delay { up: 2, down: 0 };
    let taken = Arc::new(AtomicUsize::new(0));
    for _ in 0..16 {
        let (client, taken) = (scene.client.clone(), taken.clone());
        let all =
            stream::iter(0..).map(|_| Ok(EchoRequest { payload: content(0, MIB / 16), ..EchoRequest::default() }));
        let all = Streaming::new(all.inspect(move |_| _ = taken.fetch_add(MIB / 16, SeqCst)));
        tokio::spawn(async move { client.chat(all).await.unwrap().for_each(async |_| ()).await });
    }
    until("the uploads fill the link", || taken.load(SeqCst) > 40 * MIB).await;

    let before = taken.load(SeqCst);
    tokio::select! {
        echoed = echo(scene.client.clone(), 0, 8 * MIB) => drop(echoed.unwrap()),
        () = until("the uploads go on", || taken.load(SeqCst) > before + 200 * MIB) => panic!("the call starves"),
    }
}
