//! Streaming methods of a client that calls through tower's layers.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use testkit::{
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    wait::eventually,
};
use tower::{ServiceBuilder, ServiceExt, service_fn};
use ucrpc::raw::call::RawResponse;
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::tower::Layered;
use ucrpc::{CallContext, Channel, Code, Server, Status, Streaming};
use ucrpc_http::{GrpcChannel, Http};

use crate::bed::{Bed, Case, cases};
use crate::unary::request;

pub const CASES: &[Case] = cases![
    all_kinds_of_streams_pass_through_layers,
    a_limit_covers_an_upload_but_only_the_opening_of_other_streams,
    a_layer_may_repeat_a_call_until_its_requests_are_sent,
    a_stream_that_a_layer_refuses_or_skips_leaves_nothing_running,
];

pub const OVER_GRPC: &[Case] = cases![a_stack_around_grpc_refuses_streams];

/// Counts the calls that reach it, and returns their metadata.
struct Parrot(Arc<AtomicUsize>);

impl Parrot {
    /// Returns the number of this call.
    fn begin(&self, context: &mut CallContext) -> usize {
        context.response.metadata = context.metadata().clone();
        self.0.fetch_add(1, SeqCst)
    }
}

impl Echo for Parrot {
    /// Sends the number of the call, and then stays open.
    async fn list(&self, context: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let first = EchoResponse { payload: self.begin(context).to_string().into() };
        Ok(Streaming::new(Streaming::iter([Ok(first)]).chain(futures_util::stream::pending())))
    }

    async fn join(&self, context: &mut CallContext, requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        self.begin(context);
        let joined: Vec<u8> = requests.map_ok(|request| request.payload.to_vec()).try_concat().await?;
        Ok(EchoResponse { payload: joined.into() })
    }

    async fn chat(
        &self,
        context: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        self.begin(context);
        Ok(Streaming::new(requests.map_ok(|request| EchoResponse { payload: request.payload })))
    }
}

fn start(bed: &Bed) -> (Server, Channel, Arc<AtomicUsize>) {
    let calls = Arc::<AtomicUsize>::default();
    let server = bed.serve(Server::builder().service(EchoServer::new(Parrot(calls.clone()))));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    (server, channel, calls)
}

fn letters() -> Streaming<EchoRequest> {
    Streaming::iter(["a", "b", "c"].map(|letter| Ok(request(letter.into()))))
}

fn all_kinds_of_streams_pass_through_layers(bed: &Bed) {
    let (server, channel, _) = start(bed);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let messages = seen.clone();
    let stack = ServiceBuilder::new()
        .map_request(|mut call: RawCall| {
            assert!(call.options.stream.is_some());
            call.options.metadata.insert("out", "1").unwrap();
            call
        })
        .map_response(move |mut response: RawResponse| {
            messages.lock().unwrap().push(response.message.clone());
            response.metadata.insert("back", "2").unwrap();
            response
        });
    let client = EchoClient::new(Layered::new(stack.service(channel.clone())));
    let check = |metadata: &ucrpc::Metadata| {
        assert_eq!((metadata.get("out"), metadata.get("back")), (Some("1"), Some("2")));
    };

    let mut entries = client.list(EchoRequest::default()).blocking().unwrap();
    check(entries.headers().unwrap());
    assert_eq!(channel.block_on(entries.next()).unwrap().unwrap().payload, "0");
    drop(entries);

    let joined = client.join(letters()).blocking().unwrap();
    check(joined.metadata());
    assert_eq!(joined.payload, "abc");
    assert!(seen.lock().unwrap()[1].ends_with(b"abc"), "the layers see the answer to an upload");

    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = client.chat(requests).blocking().unwrap();
    check(replies.headers().unwrap());
    channel.block_on(async {
        for word in ["ping", "pong"] {
            sender.send(request(word.into())).await.unwrap();
            assert_eq!(replies.next().await.unwrap().unwrap().payload, word);
        }
        sender.finish();
        assert!(replies.next().await.is_none());
    });
    assert_eq!(seen.lock().unwrap().len(), 3);

    let failure = Status::new(Code::EIO, "the disk is gone");
    assert_eq!(client.join(Streaming::iter([Err(failure.clone())])).blocking().unwrap_err(), failure);

    // The deadline may pass before or after the stream has opened.
    let endless = client.list(EchoRequest::default()).timeout(Duration::from_millis(50));
    let read = channel.block_on(async { endless.await?.try_collect::<Vec<_>>().await });
    assert_eq!(read.unwrap_err().code(), Code::ERPCTIMEDOUT);
    eventually("nothing runs", || server.stats().running == 0);
}

fn a_limit_covers_an_upload_but_only_the_opening_of_other_streams(bed: &Bed) {
    let (server, channel, calls) = start(bed);
    let stack = ServiceBuilder::new().load_shed().concurrency_limit(1).service(channel.clone());
    let client = EchoClient::new(Layered::new(stack));
    let entries = client.list(EchoRequest::default()).blocking().unwrap();
    let (sender, requests) = Streaming::channel(1);
    let replies = client.chat(requests).blocking().unwrap();

    let (uploader, requests) = Streaming::channel(1);
    let upload = client.join(requests);
    let upload = std::thread::spawn(move || upload.blocking());
    eventually("the upload has begun", || calls.load(SeqCst) == 3);
    let shed = client.join(letters()).blocking().unwrap_err();
    assert_eq!((shed.code(), shed.message()), (Code::EINTERNAL, "service overloaded"));
    uploader.finish();
    upload.join().unwrap().unwrap();
    assert_eq!(client.join(letters()).blocking().unwrap().payload, "abc");

    drop((entries, replies, sender));
    eventually("nothing runs", || server.stats().running == 0);
}

fn a_layer_may_repeat_a_call_until_its_requests_are_sent(bed: &Bed) {
    let (server, channel, calls) = start(bed);
    // Sends each call twice. The first attempt goes to `first`.
    let twice = |first: &Channel| {
        let (first, second) = (first.clone(), channel.clone());
        EchoClient::new(Layered::new(service_fn(move |mut call: RawCall| {
            let attempt = first.clone().oneshot(call.duplicate());
            let second = second.clone();
            async move {
                drop(attempt.await);
                second.oneshot(call).await
            }
        })))
    };

    let mut entries = twice(&channel).list(EchoRequest::default()).blocking().unwrap();
    assert_eq!(channel.block_on(entries.next()).unwrap().unwrap().payload, "1");
    eventually("the first stream is cancelled", || server.stats().running == 1);
    drop(entries);

    assert_eq!(twice(&channel).join(letters()).blocking().unwrap_err().code(), Code::EINVAL);
    assert_eq!(calls.load(SeqCst), 3, "the second attempt starts no handler");

    let empty = bed.serve(Server::builder());
    let refusing = bed.channel(&empty).connect_lazy().unwrap();
    assert_eq!(twice(&refusing).join(letters()).blocking().unwrap().payload, "abc");
    eventually("nothing runs", || server.stats().running == 0);
}

fn a_stream_that_a_layer_refuses_or_skips_leaves_nothing_running(bed: &Bed) {
    let (server, channel, calls) = start(bed);
    let refuse = |_: Result<RawResponse, Status>| Err::<RawResponse, _>(Status::permission_denied("not this one"));
    let refusing = EchoClient::new(Layered::new(channel.clone().map_result(refuse)));
    assert_eq!(refusing.list(EchoRequest::default()).blocking().unwrap_err().message(), "not this one");
    assert_eq!(calls.load(SeqCst), 1);
    eventually("the stream is cancelled", || server.stats().running == 0);

    let answer = service_fn(|_: RawCall| async { Ok::<_, Status>(RawResponse::default()) });
    let answering = EchoClient::new(Layered::new(answer));
    assert_eq!(answering.chat(letters()).blocking().unwrap_err().code(), Code::EINVAL);

    let unaware = EchoClient::new(Layered::new(service_fn(move |call| RawCaller::call(&channel, call))));
    assert_eq!(unaware.join(letters()).blocking().unwrap_err().code(), Code::EINVAL);
    assert_eq!(calls.load(SeqCst), 1);
}

/// gRPC would take the opening of an upload for a stream of one default message.
fn a_stack_around_grpc_refuses_streams(bed: &Bed) {
    let calls = Arc::<AtomicUsize>::default();
    let service = EchoServer::new(Parrot(calls.clone()));
    let server = bed.serve(Server::builder().service(service).protocol(Http::new().grpc(true)));
    let grpc = bed.channel(&server).connect_lazy().unwrap().block_on(GrpcChannel::connect(server.address())).unwrap();
    let client = EchoClient::new(Layered::new(service_fn(move |call| grpc.call(call))));
    assert_eq!(client.join(letters()).blocking().unwrap_err().code(), Code::EINVAL);
    assert_eq!(calls.load(SeqCst), 0);
}
