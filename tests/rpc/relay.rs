//! Calls and typed streams through a relay.

pub mod byte_streams;
pub mod forwarding;
pub mod http;
pub mod servers;
mod worker;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use testkit::{calls::bytes_of, wait::eventually};
use ucrpc::raw::call::RawMessage;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::service::{MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::wire::StreamKind;
use ucrpc::{CallContext, Channel, Code, GrpcCode, Relay, RetryOn, RetryPolicy, Server, Service, Status, Streaming};

use self::worker::{Scene, call, raw};
use crate::bed::{Bed, Case, cases};
use crate::raw::{Plain, check_streams};

pub const CASES: &[Case] = cases![
    a_relay_passes_on_all_parts_of_a_call_but_credentials,
    a_relay_passes_on_streams_of_every_kind,
    a_relay_passes_on_what_surrounds_a_stream,
    a_relay_passes_on_cancellations_and_broken_requests,
    a_relay_hides_a_lost_worker_and_repeats_nothing,
    a_slow_reader_behind_a_relay_holds_back_only_its_worker,
    relays_that_point_at_each_other_end_the_call,
];

type Messages = Streaming<RawMessage>;

fn endless(first: &'static str) -> Messages {
    Streaming::new(Streaming::iter([Ok(raw(first))]).chain(futures_util::stream::pending()))
}

fn a_relay_passes_on_all_parts_of_a_call_but_credentials(bed: &Bed) {
    let scene = Scene::new(bed);
    for len in [0, 100, 3 << 20] {
        let (message, attachment) = (bytes_of(1, len), bytes_of(2, len));
        let echo = call::<_, RawMessage>(&scene.channel, "Echo", RawMessage(message.clone()));
        let echo = echo.attachment(attachment.clone()).metadata("ucrpc-arrays", "[]").request_id("r1").log_id(7);
        let echo = echo.metadata("Authorization", "secret").metadata("cookie", "secret");
        let response = echo.timeout(Duration::from_secs(1000)).blocking().unwrap();
        assert!(response.message.0 == message && *response.attachment() == attachment);

        let seen = |key| response.metadata().get(key);
        assert_eq!([seen("ucrpc-arrays"), seen("ids")], [Some("[]"), Some(r#"Some("r1") Some(7)"#)]);
        assert!((800..=1000).contains(&seen("seconds").unwrap().parse::<u64>().unwrap()));
        assert!(response.metadata().iter().all(|(_, value)| value != "secret"));
    }

    let status = call::<_, RawMessage>(&scene.channel, "Refuse", raw("")).blocking().unwrap_err();
    assert_eq!((status.kind(), status.message()), (GrpcCode::Aborted, "as asked"));
    assert_eq!(status.details()[0].value, b"detail");
}

fn a_relay_passes_on_streams_of_every_kind(bed: &Bed) {
    let worker = bed.serve(Plain::server());
    let gateway = bed.serve(Server::builder().fallback(Relay::new(bed.channel(&worker).connect_lazy().unwrap())));
    let channel = bed.channel(&gateway).connect_lazy().unwrap();
    channel.block_on(check_streams(&channel));

    // The worker compares the caller's kind with its own declaration.
    let status = Plain::call::<_, Messages>(&channel, "Join", raw("")).blocking().unwrap_err();
    assert!(status.code() == Code::EREQUEST && status.message().contains("same declaration"), "{status}");
}

fn a_relay_passes_on_what_surrounds_a_stream(bed: &Bed) {
    let scene = Scene::new(bed);
    let sent = Vec::from_iter(
        [(0, 5), (7, 0), (100, 3 << 20)].map(|(len, attached)| (bytes_of(1, len), bytes_of(2, attached))),
    );
    let requests = Streaming::iter(sent.clone().into_iter().map(|(message, block)| Ok((RawMessage(message), block))));
    let replies = call::<_, Messages>(&scene.channel, "Chat", requests.attach()).metadata("to", "all");
    let replies = replies.blocking().unwrap();
    assert_eq!(replies.headers().unwrap().get("to"), Some("all"));
    let all = replies.with_attachments().map_ok(|(message, block)| (message.0, block)).try_collect::<Vec<_>>();
    assert!(scene.channel.block_on(all).unwrap() == sent);

    let upload = call::<_, RawMessage>(&scene.channel, "Count", Streaming::iter([Ok(raw("a")), Ok(raw("b"))]));
    let response = upload.blocking().unwrap();
    assert_eq!((&response.message.0[..], &response.attachment()[..]), (&b"2"[..], &b"counted"[..]));

    // Python's calls in pieces say that both sides stream, but have their request in the call.
    let pieces = call::<_, Messages>(&scene.channel, "Once", raw("request")).stream_kind(StreamKind::Both);
    assert_eq!(scene.channel.block_on(pieces.blocking().unwrap().try_collect::<Vec<_>>()).unwrap(), [raw("request")]);
}

fn a_relay_passes_on_cancellations_and_broken_requests(bed: &Bed) {
    let Scene { channel, seen, .. } = &Scene::new(bed);
    let waiting = call::<_, RawMessage>(channel, "Wait", raw("")).into_future();
    let down = call::<_, Messages>(channel, "Token", raw("")).blocking().unwrap();
    let both = call::<_, Messages>(channel, "Chat", endless("a")).blocking().unwrap();
    let unopened = call::<_, Messages>(channel, "Wait", raw("")).into_future();
    eventually("all handlers run", || seen.running.load(SeqCst) == 4);
    drop((waiting, down, both, unopened));
    eventually("all handlers are dropped", || seen.running.load(SeqCst) == 0);

    let broken = || Streaming::iter([Ok(raw("a")), Err(Status::data_loss("the disk"))]);
    let status = call::<_, RawMessage>(channel, "Count", broken()).blocking().unwrap_err();
    assert_eq!(status.kind(), GrpcCode::DataLoss);
    let replies = call::<_, Messages>(channel, "Chat", broken()).blocking().unwrap();
    assert_eq!(channel.block_on(replies.try_collect::<Vec<_>>()).unwrap_err().kind(), GrpcCode::DataLoss);
    eventually("both handlers end", || seen.running.load(SeqCst) == 0);
    assert_eq!(seen.uploads.load(SeqCst), 0, "a broken upload has looked complete");
}

fn a_relay_hides_a_lost_worker_and_repeats_nothing(bed: &Bed) {
    let mut retry = RetryPolicy::default();
    retry.on = RetryOn::Retryable;
    let Scene { channel, seen, worker, gateway: _gateway, blamed } = Scene::with(bed, |channel| channel.retry(retry));
    assert_eq!(call::<_, RawMessage>(&channel, "Busy", raw("")).blocking().unwrap_err().code(), Code::EAGAIN);
    assert_eq!(seen.started.load(SeqCst), 1);

    let mut tokens = call::<_, Messages>(&channel, "Token", raw("")).blocking().unwrap();
    tokens.blocking_next().unwrap().unwrap();
    let address = worker.address().to_string();
    drop(worker);
    let lost = tokens.blocking_next().unwrap().unwrap_err();
    let unreachable = call::<_, RawMessage>(&channel, "Echo", raw("")).blocking().unwrap_err();

    let place = address.split_once("://").unwrap().1;
    for status in [lost, unreachable] {
        assert!(status.kind() == GrpcCode::Unavailable && !status.message().contains(place), "{status}");
        assert_ne!(status.server(), Some(&*address));
    }
    eventually("the gateway knows the worker", || *blamed.lock().unwrap() == [&*address; 3]);
}

fn a_slow_reader_behind_a_relay_holds_back_only_its_worker(bed: &Bed) {
    // Messages of the second length bypass the relay's task until the window is full.
    for len in [64 << 10, 6000] {
        check_slow_reader(bed, len);
    }
}

fn check_slow_reader(bed: &Bed, len: usize) {
    const WINDOW: usize = 2 << 20;
    let Scene { channel, seen, .. } = &Scene::new(bed);
    let mut unread = call::<_, Messages>(channel, "Flood", RawMessage(bytes_of(0, len))).blocking().unwrap();
    // A reader reports what it has taken in steps, so the worker may stop short of two whole windows.
    eventually("the first window fills", || seen.blocks.load(SeqCst) > WINDOW / len + 2);

    let requests = Streaming::iter((0..200).map(move |seed| Ok(RawMessage(bytes_of(seed, len)))));
    let other = call::<_, Messages>(channel, "Chat", requests).blocking().unwrap();
    assert_eq!(channel.block_on(other.try_collect::<Vec<_>>()).unwrap().len(), 200);
    // Each of the two writers has one more message that waits, and may exceed its window by one.
    let produced = seen.blocks.load(SeqCst);
    assert!(produced <= 2 * (WINDOW / len + 2), "{produced} blocks");

    for seed in 0..2 * produced {
        assert!(unread.blocking_next().unwrap().unwrap().0 == bytes_of(seed, len));
    }
}

/// Relays to a channel that is set later.
struct Router(Arc<OnceLock<Channel>>);

impl Service for Router {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ServiceDescriptor { name: "router", methods: &[] }
    }

    fn method(&self, _: &str) -> Option<MethodId> {
        Some(MethodId::DYNAMIC)
    }

    fn call(&self, _: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        // Replacing the metadata does not reset the count of the hops.
        self.0.get().unwrap().relay(context, message).all_metadata(ucrpc::Metadata::new()).into_future()
    }
}

fn relays_that_point_at_each_other_end_the_call(bed: &Bed) {
    let next = Arc::new(OnceLock::new());
    let first = bed.serve(Server::builder().fallback(Router(next.clone())));
    let channel = bed.channel(&first).connect_lazy().unwrap();
    let second = bed.serve(Server::builder().fallback(Relay::new(channel.clone())));
    next.set(bed.channel(&second).connect_lazy().unwrap()).unwrap();

    let unary = call::<_, RawMessage>(&channel, "Echo", raw("")).blocking().unwrap_err();
    let stream = call::<_, Messages>(&channel, "Chat", endless("a")).blocking().unwrap_err();
    let garbled = call::<_, RawMessage>(&channel, "Echo", raw("")).metadata("ucrpc-hops", "-1").blocking().unwrap_err();
    for status in [unary, stream, garbled] {
        assert!(status.kind() == GrpcCode::FailedPrecondition && status.message().contains("8 relays"), "{status}");
    }
    assert_eq!(first.stats().started + second.stats().started, 9 + 9 + 1);
}
