//! The service that these cases call.

use std::{
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::TryStreamExt;
use testkit::wait::until;
use tokio::task::JoinHandle;
use ucrpc::{CallContext, Channel, CompressType, Response, Server, ServerBuilder, Status, Streaming};
use ucrpc_http::{GrpcChannel, Http};

use crate::{
    case::{
        EchoRequest, EchoResponse, Over,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
    },
    serving::{LONG, connect},
};

/// What `Echo` does before it answers. It travels in `fail_with`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Step {
    /// Works for `sleep_ms`.
    Work,
    /// Blocks until the gate is open.
    Block,
    AwaitAndBlock,
    /// Awaits the gate.
    Await,
    /// Sleeps for `sleep_ms`, and then works for as long.
    AwaitAndWork,
    /// Works in `block_in_place`, and awaits a task of the runtime.
    UseRuntime,
    Compress,
    /// Works for `sleep_ms` first.
    Panic,
    /// Awaits [`State::resume`], and opens the gate.
    AwaitAndOpen,
    /// Never sleeps until the gate is open.
    Compute,
    /// Blocks only if it runs on a dispatcher.
    BlockInPlace,
    BlockingNext,
    /// Does not even name its thread.
    Nothing,
}

use Step::*;

const STEPS: [Step; 13] = [
    Work,
    Block,
    AwaitAndBlock,
    Await,
    AwaitAndWork,
    UseRuntime,
    Compress,
    Panic,
    AwaitAndOpen,
    Compute,
    BlockInPlace,
    BlockingNext,
    Nothing,
];

pub fn request(step: Step, sleep_ms: u32) -> EchoRequest {
    EchoRequest { fail_with: step as i32, sleep_ms, ..EchoRequest::default() }
}

#[derive(Default)]
pub struct State {
    is_open: Mutex<bool>,
    opened: Condvar,
    opened_for_tasks: tokio::sync::watch::Sender<bool>,
    pub resume: tokio::sync::Notify,
    /// How many handlers of `Echo` have started.
    pub started: AtomicUsize,
    /// How many are blocked.
    pub blocked: AtomicUsize,
}

impl State {
    pub fn open(&self) {
        *self.is_open.lock().unwrap() = true;
        self.opened.notify_all();
        self.opened_for_tasks.send_replace(true);
    }

    fn block(&self) {
        self.blocked.fetch_add(1, SeqCst);
        drop(self.opened.wait_while(self.is_open.lock().unwrap(), |is_open| !*is_open));
        self.blocked.fetch_sub(1, SeqCst);
    }
}

struct Service(Arc<State>);

impl Echo for Service {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.started.fetch_add(1, SeqCst);
        let time = Duration::from_millis(request.sleep_ms.into());
        match STEPS[request.fail_with as usize] {
            Work => std::thread::sleep(time),
            Block => self.0.block(),
            AwaitAndBlock => {
                tokio::time::sleep(time).await;
                self.0.block();
            }
            Await => _ = self.0.opened_for_tasks.subscribe().wait_for(|is_open| *is_open).await,
            AwaitAndWork => {
                tokio::time::sleep(time).await;
                std::thread::sleep(time);
            }
            UseRuntime => tokio::task::block_in_place(|| tokio::spawn(tokio::time::sleep(time))).await.unwrap(),
            Compress => cx.response.compress = CompressType::Gzip,
            AwaitAndOpen => {
                self.0.resume.notified().await;
                self.0.open();
            }
            Compute => {
                while !*self.0.opened_for_tasks.borrow() {
                    std::thread::yield_now();
                }
            }
            BlockInPlace if ucrpc::Dispatcher::current().is_some() => self.0.block(),
            BlockInPlace | Nothing => return Ok(EchoResponse::default()),
            BlockingNext => _ = Streaming::iter([Ok(())]).blocking_next(),
            Panic => {
                std::thread::sleep(time);
                panic!("as asked")
            }
        }
        let (attachment, thread) = (cx.take_attachment(), std::thread::current());
        cx.set_attachment(attachment);
        cx.response.metadata.insert("thread", thread.name().unwrap().to_owned()).unwrap();
        Ok(EchoResponse { payload: request.payload })
    }

    /// A method that is always quick.
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::iter([Ok(EchoResponse { payload: request.payload })]))
    }

    /// Works for `sleep_ms` on each message.
    async fn chat(&self, cx: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        cx.response.compress = CompressType::Gzip;
        Ok(Streaming::new(all.map_ok(|request| {
            std::thread::sleep(Duration::from_millis(request.sleep_ms.into()));
            EchoResponse { payload: request.payload }
        })))
    }
}

pub type Call = JoinHandle<Result<Response<EchoResponse>, Status>>;

/// A server, and one connection in each protocol.
pub struct PoolServer {
    pub server: Server,
    pub state: Arc<State>,
    pub client: EchoClient<Channel>,
    pub grpc: EchoClient<GrpcChannel>,
}

impl PoolServer {
    pub async fn new(over: &Over) -> Self {
        Self::with(over, |server| server).await
    }

    pub async fn with(over: &Over, settings: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Self {
        let state = Arc::<State>::default();
        let server = Server::builder().service(EchoServer::new(Service(state.clone())));
        let server = settings((over.server)(server).protocol(Http::new().pages(true).grpc(true)))
            .listen(over.listen)
            .start()
            .unwrap();
        let client = connect(&server).await;
        client.caller().connected().await.unwrap();
        assert_eq!(client.caller().transports(), [over.transport]);
        let port = server.address().host_port().unwrap().port;
        let grpc = GrpcChannel::builder(format!("tcp://127.0.0.1:{port}")).timeout(LONG).connect().await.unwrap();
        Self { server, state, client, grpc: EchoClient::new(grpc) }
    }

    pub fn start(&self, request: EchoRequest) -> Call {
        tokio::spawn(self.client.echo(request).max_attempts(1).into_future())
    }

    /// Starts so many calls, over both protocols by turns.
    pub fn start_both(&self, calls: usize, request: &EchoRequest) -> Vec<Call> {
        let start = |number: usize| match number % 2 {
            0 => self.start(request.clone()),
            _ => tokio::spawn(self.grpc.echo(request.clone()).into_future()),
        };
        (0..calls).map(start).collect()
    }

    pub async fn until_blocked(&self, handlers: usize) {
        until("the handlers block", || self.state.blocked.load(SeqCst) == handlers).await;
    }

    /// Calls the other method over both protocols.
    pub async fn call_other_method(&self) {
        let request = EchoRequest { payload: "quick".into(), ..EchoRequest::default() };
        assert_eq!(self.client.list(request.clone()).await.unwrap().next().await.unwrap().unwrap().payload, "quick");
        assert_eq!(self.grpc.list(request).await.unwrap().next().await.unwrap().unwrap().payload, "quick");
    }

    /// Makes quick calls of `Echo` until one runs in place.
    pub async fn until_in_place(&self) {
        while is_from_pool(&self.client.echo(request(Work, 0)).await.unwrap()) {
            self.burst(Nothing).await;
        }
    }

    /// Makes many calls at once. In a debug build on a busy machine, only a handler whose caches are warm is quick.
    pub async fn burst(&self, step: Step) {
        let calls: Vec<_> = (0..50).map(|_| self.client.echo(request(step, 0)).into_future()).collect();
        for call in calls {
            call.await.unwrap();
        }
    }

    /// Opens the gate, and checks that all calls succeed.
    pub async fn finish(&self, calls: Vec<Call>) {
        self.state.open();
        for call in calls {
            call.await.unwrap().unwrap();
        }
        until("nothing is left", || (self.server.stats().running, self.server.stats().queued) == (0, 0)).await;
    }
}

pub fn is_from_pool(response: &Response<EchoResponse>) -> bool {
    response.metadata().get("thread") == Some("ucrpc-worker")
}

pub fn cores() -> usize {
    std::thread::available_parallelism().unwrap().get()
}

/// So small a pool keeps no thread in reserve, and one method can block all.
pub const WORKERS: usize = 4;
