//! A client and a server whose declarations of a method differ, and a client that leaves its stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures_util::StreamExt;
use testkit::wait::eventually;
use ucrpc::raw::call::{RawMessage, Reply};
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, StreamOffer};
use ucrpc::raw::streaming::{ServedStream, StreamConfig};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::{CallContext, Channel, Code, Server, Service, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::raw::Plain;

pub const CASES: &[Case] =
    cases![a_handler_runs_only_for_its_own_kind_of_stream, a_caller_that_leaves_its_stream_cancels_the_call];

/// Each method's name, and whether the client and the server stream.
const METHODS: [(&str, bool, bool); 4] =
    [("One", false, false), ("Up", true, false), ("Down", false, true), ("Both", true, true)];

/// Counts its handlers. Its streams never end.
struct Kinds(Arc<AtomicUsize>);

impl Service for Kinds {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        const fn declare(at: usize) -> MethodDescriptor {
            let (name, client_streaming, server_streaming) = METHODS[at];
            MethodDescriptor { name, client_streaming, server_streaming }
        }
        const { &ServiceDescriptor { name: "raw.Plain", methods: &[declare(0), declare(1), declare(2), declare(3)] } }
    }

    fn call(&self, method: MethodId, mut context: CallContext, _: Bytes) -> ReplyFuture {
        let runs = self.0.clone();
        Box::pin(async move { Reply { result: serve(method, &mut context, &runs).await, context } })
    }
}

async fn serve(method: MethodId, cx: &mut CallContext, runs: &AtomicUsize) -> Result<MessageBuf, Status> {
    let (_, client_streams, server_streams) = METHODS[method.0 as usize];
    if !client_streams && !server_streams {
        runs.fetch_add(1, SeqCst);
        if let Ok(offer) = StreamOffer::from_context(cx) {
            offer.accept(cx, StreamConfig::default())?.close();
        }
        return Ok(MessageBuf::with_capacity(0, 0));
    }

    let mut stream = ServedStream::accept::<RawMessage>(cx)?;
    runs.fetch_add(1, SeqCst);
    if server_streams {
        return stream.send(cx, endless()).await;
    }
    let mut requests = stream.requests::<RawMessage>();
    while stream.run(requests.next()).await?.transpose()?.is_some() {}
    stream.reply(&RawMessage::default())
}

fn one() -> Streaming<RawMessage> {
    Streaming::iter([Ok(RawMessage::default())])
}

fn endless() -> Streaming<RawMessage> {
    Streaming::new(one().chain(futures_util::stream::pending()))
}

/// Calls `method` as if it had the declaration of `believed`.
async fn call_as(channel: &Channel, method: &'static str, believed: &str) -> Result<(), Status> {
    let unary = || Plain::call::<_, RawMessage>(channel, method, RawMessage::default());
    match believed {
        "One" => unary().await.map(drop),
        "Bytes" => unary().open_stream(StreamConfig::default()).await.map(drop),
        "Up" => Plain::call::<_, RawMessage>(channel, method, one()).await.map(drop),
        "Down" => Plain::call::<_, Streaming<RawMessage>>(channel, method, RawMessage::default()).await.map(drop),
        _ => Plain::call::<_, Streaming<RawMessage>>(channel, method, one()).await.map(drop),
    }
}

fn a_handler_runs_only_for_its_own_kind_of_stream(bed: &Bed) {
    let runs = Arc::new(AtomicUsize::new(0));
    let server = bed.serve(Server::builder().service(Kinds(runs.clone())));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    for (method, ..) in METHODS {
        for believed in ["One", "Bytes", "Up", "Down", "Both"] {
            let result = channel.block_on(call_as(&channel, method, believed));
            let agrees = method == believed || (method, believed) == ("One", "Bytes");
            assert_eq!(runs.swap(0, SeqCst), usize::from(agrees), "{method} as {believed}: {result:?}");
            assert_eq!(result.as_ref().err().map(Status::code), (!agrees).then_some(Code::EREQUEST));
            if (method, believed) == ("Down", "Both") {
                let both =
                    "as `(stream Request) returns (stream Response)`, but the server has `(Request) returns (stream";
                assert!(result.unwrap_err().message().contains(both));
            } else if believed == "Bytes" && !agrees {
                assert!(result.unwrap_err().message().ends_with("without `open_stream`"));
            }
        }
    }
}

fn a_caller_that_leaves_its_stream_cancels_the_call(bed: &Bed) {
    let runs = Arc::new(AtomicUsize::new(0));
    let server = bed.serve(Server::builder().service(Kinds(runs.clone())).measure_latency(true));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    // The first one ends with a close, and the second one with a reset.
    let down = Plain::call::<_, Streaming<RawMessage>>(&channel, "Down", RawMessage::default()).blocking();
    let both = Plain::call::<_, Streaming<RawMessage>>(&channel, "Both", endless()).blocking();
    drop((down.unwrap(), both.unwrap()));

    let errors = || Vec::from_iter(server.monitor().latencies().into_iter().flat_map(|method| method.errors));
    eventually("both calls end", || errors().len() == 2);
    assert_eq!(errors(), [(Some(Code::ECANCELED), 1); 2]);
}
