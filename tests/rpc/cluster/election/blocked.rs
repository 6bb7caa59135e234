//! The end of a term while a handler blocks, for each kind of call, protocol and thread.

use std::sync::Condvar;

use tokio::runtime::Runtime;
use ucrpc_http::{GrpcChannel, Http};

use super::*;

pub const CASES: &[Case] = cases![real_term_ends_the_calls_of_handlers_that_block];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Unary,
    Upload,
    Download,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Thread {
    Worker,
    Runtime,
    Dispatcher,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Deposed,
    Resigns,
}

#[derive(Default)]
struct State {
    is_open: Mutex<bool>,
    opened: Condvar,
    /// How often a handler has begun to block, and how often it has returned.
    blocked: AtomicU64,
    returned: AtomicU64,
}

impl State {
    fn block(&self) {
        self.blocked.fetch_add(1, SeqCst);
        drop(self.opened.wait_while(self.is_open.lock().unwrap(), |is_open| !*is_open));
    }

    fn open(&self) {
        *self.is_open.lock().unwrap() = true;
        self.opened.notify_all();
    }

    fn succeed(&self) -> Result<EchoResponse, Status> {
        self.returned.fetch_add(1, SeqCst);
        Ok(EchoResponse::default())
    }
}

/// Each method reports success, whatever happens.
struct Blocks(Arc<State>);

impl echo_server::Echo for Blocks {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.block();
        self.0.succeed()
    }

    async fn join(&self, _: &mut CallContext, mut records: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        while let Some(Ok(_)) = records.blocking_next() {
            self.0.block();
        }
        self.0.succeed()
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let state = self.0.clone();
        Ok(Streaming::iter(std::iter::once_with(move || {
            state.block();
            state.succeed()
        })))
    }
}

/// Spawns a call, and reads its stream to the end. No public trait has the streams of both kinds of channel.
macro_rules! spawn_call {
    ($channel:expr, $kind:expr) => {{
        let (client, kind) = (EchoClient::new($channel), $kind);
        tokio::spawn(async move {
            match kind {
                Kind::Unary => client.echo(EchoRequest::default()).await.map(drop),
                Kind::Upload => client.join(Streaming::iter(vec![Ok(EchoRequest::default()); 50])).await.map(drop),
                Kind::Download => {
                    let mut messages = client.list(EchoRequest::default()).await?;
                    while messages.next().await.transpose()?.is_some() {}
                    Ok(())
                }
            }
        })
    }};
}

async fn check(kind: Kind, thread: Thread, is_grpc: bool, end: End, runtime: &Runtime) {
    println!("{kind:?} on a {thread:?}, gRPC: {is_grpc}, {end:?}");
    let (mut election, state) = (Election::new(&name("blocked"), LONG).unwrap(), Arc::<State>::default());
    let server = Server::builder().service(election.guard(EchoServer::new(Blocks(state.clone()))));
    let server = match thread {
        Thread::Worker => server.concurrent(true).all_methods_blocking(true),
        Thread::Runtime => server.handlers_on(runtime.handle().clone()),
        Thread::Dispatcher => server,
    };
    let server = server.protocol(Http::new().grpc(true)).listen("tcp://127.0.0.1:0").start().unwrap();
    let leadership = election.campaign(&server.address().to_string()).await.unwrap();
    leadership.serve();

    let mut call = if is_grpc {
        let channel = GrpcChannel::builder(server.address()).timeout(LONG).connect().await.unwrap();
        spawn_call!(channel, kind)
    } else {
        let channel = Channel::builder(server.address()).timeout(LONG).connect().await.unwrap();
        spawn_call!(channel, kind)
    };
    SLOWLY.until("the handler blocks", || state.blocked.load(SeqCst) == 1).await;

    if end == End::Deposed {
        ask("lease/revoke", json!({ "ID": keys("blocked")[0]["lease"] }));
        leadership.lost().await;
    }
    let mut resigned = tokio::spawn(leadership.resign());

    let may_succeed = (kind, end) == (Kind::Unary, End::Resigns);
    let early = match thread == Thread::Dispatcher || may_succeed {
        true => None,
        false => Some(timeout(60 * SECOND, &mut call).await.expect("the call ends while its handler blocks")),
    };
    stays_pending(&mut resigned).await;
    state.open();

    let result = match early {
        Some(result) => result,
        None => call.await,
    };
    assert_eq!(result.unwrap().map_err(|status| status.code()), if may_succeed { Ok(()) } else { Err(Code::EAGAIN) });

    resigned.await.unwrap().unwrap();
    assert_eq!(state.returned.load(SeqCst), 1, "the resignation has not waited for the handler");
    assert_eq!(state.blocked.load(SeqCst), 1, "the handler has taken a record after the term");
}

fn real_term_ends_the_calls_of_handlers_that_block(_: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let _members = Members::new();
    let pool = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();

    let on_pools = [Thread::Worker, Thread::Runtime]
        .into_iter()
        .flat_map(|thread| [Kind::Unary, Kind::Upload, Kind::Download].map(|kind| (kind, thread)));
    let in_place = [(Kind::Unary, Thread::Dispatcher), (Kind::Download, Thread::Dispatcher)];

    Runtime::new().unwrap().block_on(async {
        for (kind, thread) in on_pools.chain(in_place) {
            for is_grpc in [false, true] {
                check(kind, thread, is_grpc, End::Deposed, &pool).await;
                check(kind, thread, is_grpc, End::Resigns, &pool).await;
            }
        }
    });
}
