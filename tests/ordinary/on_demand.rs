//! Handlers that take their time before they ask for an attachment that is received on demand.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use futures_util::future::join_all;
use testkit::wait::until;
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};
use ucrpc::{
    Bytes, CallContext, Channel, Code, Dispatcher, DispatcherConfig, MemoryRegion, Server, ServerBuilder, Status,
    Streaming,
    transport::{ConnectionConfig, Pool, PoolConfig},
};

use crate::{
    case::{
        Case, EVERYWHERE, EchoRequest, EchoResponse, HANDLERS_ON, Over, SHM, TCP, TRANSPORTS, cases,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
    },
    registration::bed::{MIB, pattern},
    serving::LONG,
};

pub const CASES: &[Case] = cases![
    calls_pass_attachments_whose_handlers_await: EVERYWHERE,
    calls_pass_an_attachment_whose_handler_computes: &[HANDLERS_ON],
    a_cancel_passes_the_attachment_of_its_call: TRANSPORTS,
    a_handler_that_asks_at_once_needs_no_memory_of_the_pool: TRANSPORTS,
    waiting_attachments_leave_a_part_of_the_quota_to_other_calls: &[TCP],
    attachments_above_the_quota_pass_through_a_small_region: TRANSPORTS,
    a_handler_that_asks_late_gets_an_attachment_that_holds_up_credit: &[SHM],
    an_attachment_that_holds_up_credit_and_finds_no_memory_fails_alone: &[SHM],
];

/// Long enough to wait at the client on every transport.
const LEN: usize = 300_000;

/// The level of the gate for which a handler waits within its first poll.
const WITHOUT_AWAITING: u32 = 9;

struct State {
    /// A handler waits until this has reached the `sleep_ms` of its request.
    gate: watch::Sender<u32>,
    /// How many handlers have reached the gate.
    waiting: AtomicUsize,
    /// How many handlers have seen memory of the pool in use while they received.
    saw_pool: AtomicUsize,
    /// The server's, if the case has chosen its dispatcher.
    pool: Option<Pool>,
    region: MemoryRegion,
}

/// `Echo` returns its attachment from a buffer of the region.
struct Service(Arc<State>);

impl Echo for Service {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let State { gate, waiting, saw_pool, pool, region } = &*self.0;
        if request.sleep_ms > 0 {
            waiting.fetch_add(1, SeqCst);
            let opened = async { drop(gate.subscribe().wait_for(|level| *level >= request.sleep_ms).await) };
            match request.sleep_ms {
                WITHOUT_AWAITING => tokio::task::block_in_place(|| Handle::current().block_on(opened)),
                _ => opened.await,
            }
        }
        let (buffer, mut in_use) = (region.alloc(cx.attachment_len()).await?, 0);
        let received = {
            let mut receiving = pin!(cx.receive_attachment(buffer));
            poll_fn(|task| {
                in_use += pool.as_ref().map_or(0, |pool| pool.stats().receive_in_use);
                receiving.as_mut().poll(task)
            })
            .await?
        };
        saw_pool.fetch_add(usize::from(in_use > 0), SeqCst);
        cx.set_attachment(received);
        Ok(EchoResponse::default())
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case calls it")
    }

    async fn chat(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case calls it")
    }

    async fn join(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        unreachable!("no case calls it")
    }
}

/// What the cases vary.
struct Setup {
    /// Gives the server a dispatcher of its own, with this receive quota.
    quota: Option<usize>,
    region: usize,
    client: DispatcherConfig,
    connection: ConnectionConfig,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            quota: None,
            region: 64 * MIB,
            client: DispatcherConfig::default(),
            connection: ConnectionConfig::default(),
        }
    }
}

struct OnDemandPair {
    server: Server,
    state: Arc<State>,
    client: EchoClient,
    client_on: Dispatcher,
}

impl OnDemandPair {
    async fn new(over: &Over, setup: Setup) -> Self {
        let config = |quota| DispatcherConfig::default().pool(PoolConfig::default().receive_quota(quota as u64));
        let on = setup.quota.map(|quota| Dispatcher::spawn(config(quota)).unwrap());
        let state = Arc::new(State {
            gate: watch::Sender::new(0),
            waiting: 0.into(),
            saw_pool: 0.into(),
            pool: on.as_ref().map(|on| on.pool().clone()),
            region: MemoryRegion::new(setup.region).unwrap(),
        });
        let server = (over.server)(Server::builder()).service(EchoServer::new(Service(state.clone())));
        let server = on.into_iter().fold(server, ServerBuilder::on);
        let server = server.attachments_on_demand("Echo", "Echo").listen(over.listen).start().unwrap();
        // A channel with a dispatcher of its own opens no side connections, so all calls share one connection.
        let client_on = Dispatcher::spawn(setup.client).unwrap();
        let channel = Channel::builder(server.address()).on(&client_on);
        let channel = channel.transport(setup.connection).timeout(LONG).connect().await.unwrap();
        channel.connected().await.unwrap();
        Self { server, state, client: EchoClient::new(channel), client_on }
    }

    /// Starts a call whose handler waits until the gate has reached `level`, and checks its response.
    fn echo(&self, level: u32, sent: Bytes) -> JoinHandle<Result<(), Status>> {
        let call = self.client.echo(EchoRequest { sleep_ms: level, ..EchoRequest::default() }).attachment(sent.clone());
        let call = call.into_future();
        tokio::spawn(async move { call.await.map(|response| assert!(*response.attachment() == sent)) })
    }

    async fn until_waiting(&self, count: usize) {
        until("the handlers wait", || self.state.waiting.load(SeqCst) == count).await;
    }

    async fn open(&self, level: u32, calls: impl IntoIterator<Item = JoinHandle<Result<(), Status>>>) {
        self.state.gate.send_replace(level);
        for call in calls {
            call.await.unwrap().unwrap();
        }
    }
}

/// These are more than the 48 rendezvous that a connection over UCX has in progress.
async fn calls_pass_attachments_whose_handlers_await(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup::default()).await;
    let calls: Vec<_> = (0..60).map(|seed| scene.echo(1, pattern(LEN, seed))).collect();
    scene.until_waiting(calls.len()).await;
    scene.open(0, [scene.echo(0, Bytes::new()), scene.echo(0, pattern(LEN, 99))]).await;
    scene.open(1, calls).await;
}

async fn calls_pass_an_attachment_whose_handler_computes(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup::default()).await;
    let call = scene.echo(WITHOUT_AWAITING, pattern(LEN, 1));
    scene.until_waiting(1).await;
    scene.open(0, [scene.echo(0, Bytes::new())]).await;
    scene.open(WITHOUT_AWAITING, [call]).await;
}

async fn a_cancel_passes_the_attachment_of_its_call(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup { quota: Some(64 * MIB), ..Setup::default() }).await;
    scene.open(0, [scene.echo(0, Bytes::new())]).await;
    let call = scene.echo(1, pattern(LEN, 1));
    scene.until_waiting(1).await;
    call.abort();
    until("the call is cancelled", || scene.server.stats().cancelled == 1).await;
    until("its memory is free", || scene.state.pool.as_ref().unwrap().stats().receive_in_use == 0).await;
}

async fn a_handler_that_asks_at_once_needs_no_memory_of_the_pool(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup { quota: Some(64 * MIB), ..Setup::default() }).await;
    scene.open(0, (0..20).map(|seed| scene.echo(0, pattern(LEN, seed))).collect::<Vec<_>>()).await;
    assert_eq!(scene.state.saw_pool.load(SeqCst), 0);
}

async fn waiting_attachments_leave_a_part_of_the_quota_to_other_calls(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup { quota: Some(4 * MIB), ..Setup::default() }).await;
    let calls: Vec<_> = (0..8).map(|seed| scene.echo(1, pattern(850_000, seed))).collect();
    // Three attachments are in the pool, and the connection waits at the fourth.
    scene.until_waiting(4).await;
    let other = crate::serving::connect(&scene.server).await;
    other.echo(EchoRequest { payload: pattern(MIB / 2, 9), ..EchoRequest::default() }).await.unwrap();
    assert_eq!(scene.state.waiting.load(SeqCst), 4);
    scene.open(1, calls).await;
    assert!(scene.state.saw_pool.load(SeqCst) >= 3);
}

/// The responses hold the region and wait for credit, which arrives behind attachments whose handlers wait for the region.
async fn attachments_above_the_quota_pass_through_a_small_region(over: &'static Over) {
    let scene = OnDemandPair::new(over, Setup { quota: Some(16 * MIB), region: 40 * MIB, ..Setup::default() }).await;
    let sent = pattern(20 * MIB, 1);
    let results = join_all((0..8).map(|_| scene.echo(0, sent.clone()))).await;
    results.into_iter().for_each(|result| result.unwrap().unwrap());
}

/// `auto://` uses TCP here, with credit. Over shared memory, the attachment would stay in the client's buffer.
async fn with_little_credit_and_quota(over: &'static Over) -> OnDemandPair {
    let client = DispatcherConfig::default().shared_memory(false);
    let connection = ConnectionConfig::default().recv_window_frames(2);
    OnDemandPair::new(over, Setup { quota: Some(MIB), client, connection, ..Setup::default() }).await
}

async fn a_handler_that_asks_late_gets_an_attachment_that_holds_up_credit(over: &'static Over) {
    let scene = with_little_credit_and_quota(over).await;
    let mut calls: Vec<_> = (0..20).map(|_| scene.echo(1, Bytes::new())).collect();
    scene.until_waiting(20).await;
    calls.push(scene.echo(2, pattern(2 * MIB, 1)));
    scene.until_waiting(21).await;
    scene.open(1, []).await;
    // Longer than an attachment may wait whose handler has not begun.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    scene.open(2, calls).await;
}

/// The server reads no request while its responses wait for credit, which arrives behind the attachment.
async fn an_attachment_that_holds_up_credit_and_finds_no_memory_fails_alone(over: &'static Over) {
    const MORE_THAN_THE_SEND_QUEUE: usize = 1200;
    let scene = with_little_credit_and_quota(over).await;
    let small: Vec<_> = (0..MORE_THAN_THE_SEND_QUEUE).map(|_| scene.echo(1, Bytes::new())).collect();
    scene.until_waiting(small.len()).await;
    let (resume, paused) = std::sync::mpsc::channel::<()>();
    let (has_paused, until_paused) = tokio::sync::oneshot::channel();
    scene.client_on.spawn_task(move || async move {
        _ = has_paused.send(());
        _ = paused.recv();
    });
    until_paused.await.unwrap();
    scene.open(1, []).await;
    until("all responses wait", || scene.server.stats().running == 0).await;
    let large = scene.client.echo(EchoRequest::default()).attachment(pattern(2 * MIB, 1)).into_future();
    drop(resume);
    scene.open(1, small).await;
    let status = large.await.unwrap_err();
    assert!(status.code() == Code::ELIMIT && status.message().contains("receive_quota"), "{status}");
    scene.open(2, [scene.echo(0, pattern(2 * MIB, 2))]).await;
}
