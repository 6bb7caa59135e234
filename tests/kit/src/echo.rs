//! The service that most tests call, and its generated code.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use ucrpc::raw::{Metadata, wire::Segments};
use ucrpc::transport::Dispatcher;
use ucrpc::{CallContext, Code, Status, Streaming};

use crate::wait::yield_once;

ucrpc::include_proto!("ucrpc.example");

pub use self::echo_client::EchoClient;
pub use self::echo_server::EchoServer;

/// As `sleep_ms`, this makes the handler wait for [`Seen::gate`] instead of a time.
pub const UNTIL_OPEN: u32 = u32::MAX;

/// Where a handler ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// During its first poll.
    Inline,
    /// Later, as a local task of the dispatcher.
    Local,
    /// On a tokio runtime.
    Tokio,
}

/// How many handlers were started, and how they ended.
#[derive(Debug, Default)]
pub struct Seen {
    pub started: AtomicU64,
    pub ended: AtomicU64,
    /// Dropped before their end.
    pub dropped: AtomicU64,
    /// Handlers of requests that sleep for [`UNTIL_OPEN`] wait until the test sets this.
    pub gate: tokio::sync::watch::Sender<bool>,
}

impl Seen {
    pub fn get(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::SeqCst)
    }
}

pub struct Service {
    pub way: Way,
    pub seen: Arc<Seen>,
}

impl Service {
    pub fn new(way: Way) -> (Self, Arc<Seen>) {
        let seen = Arc::<Seen>::default();
        (Self { way, seen: seen.clone() }, seen)
    }
}

struct Watch<'a>(&'a Seen, bool);

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let counter = if self.1 { &self.0.ended } else { &self.0.dropped };
        counter.fetch_add(1, Ordering::SeqCst);
    }
}

fn answer(request: EchoRequest) -> Result<EchoResponse, Status> {
    match request.fail_with {
        0 => Ok(EchoResponse { payload: request.payload }),
        -1 => panic!("as asked"),
        code => Err(Status::new(Code::from_wire(code), "as asked")),
    }
}

impl echo_server::Echo for Service {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.seen.started.fetch_add(1, Ordering::SeqCst);
        let mut watch = Watch(&self.seen, false);
        match self.way {
            Way::Inline => {}
            Way::Local => yield_once().await,
            Way::Tokio => tokio::task::yield_now().await,
        }
        if request.sleep_ms == UNTIL_OPEN {
            self.seen.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        } else if request.sleep_ms > 0 {
            let duration = Duration::from_millis(request.sleep_ms.into());
            match Dispatcher::current() {
                Some(dispatcher) => dispatcher.sleep_until(Instant::now() + duration).await,
                None => tokio::time::sleep(duration).await,
            }
        }
        watch.1 = true;
        let response = answer(request)?;
        let mut metadata = Metadata::new();
        for (key, value) in context.metadata().iter() {
            metadata.insert(key.clone(), value.clone()).unwrap();
        }
        context.response.metadata = metadata;
        let attachment = context.take_attachment();
        if !attachment.is_empty() {
            context.set_attachment(Segments::from(attachment));
        }
        Ok(response)
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(requests.map(|request| request.and_then(answer))))
    }

    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        answer(request.clone())?;
        let bytes = (0..request.payload.len()).map(move |i| EchoResponse { payload: request.payload.slice(i..=i) });
        Ok(Streaming::iter(bytes.map(Ok)))
    }

    async fn join(&self, _: &mut CallContext, mut requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let mut joined = Vec::new();
        while let Some(request) = requests.next().await {
            joined.extend(answer(request?)?.payload);
        }
        Ok(EchoResponse { payload: joined.into() })
    }
}
