//! The surroundings of a call: interceptors, layers, credentials, attachments, metadata, and the caller's own buffers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, Way},
    wait::eventually,
};
use ucrpc::raw::call::{RawResponse, Reply, Trace};
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::codec::{ChecksumType, CompressType};
use ucrpc::raw::tower::{Layered, LayeredService};
use ucrpc::raw::{ClientInterceptor, Origin, ServerInterceptor};
use ucrpc::transport::{AlignedBuf, Purpose, RecvBuf};
use ucrpc::{CallContext, Channel, Code, Server, Status};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    interceptors_run_in_order_and_a_refusal_fails_one_call,
    credentials_are_checked_once_for_each_connection,
    everything_sent_with_a_message_arrives,
    failures_say_where_they_come_from,
    attachments_arrive_in_the_callers_own_memory,
    attachments_arrive_in_the_handlers_own_memory,
];

/// Cases that wait for timers above the transport.
pub const TIMERS: &[Case] = cases![tower_layers_work_on_both_sides];

type Log = Arc<Mutex<Vec<String>>>;

/// Records the calls that it sees, and does what their metadata asks for.
struct Scribe {
    name: &'static str,
    log: Log,
}

impl Scribe {
    fn new(name: &'static str, log: &Log) -> Self {
        Self { name, log: log.clone() }
    }

    fn note(&self, what: &str) {
        self.log.lock().unwrap().push(format!("{} {what}", self.name));
    }
}

impl ServerInterceptor for Scribe {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        self.note("request");
        match context.metadata().get(self.name) {
            Some("refuse") => Err(Status::new(Code::EPERM, "not you")),
            Some("panic") => panic!("as asked"),
            _ => Ok(()),
        }
    }

    fn reply(&self, reply: &mut Reply) {
        self.note("reply");
        if reply.context.metadata().get(self.name) == Some("panic late") {
            panic!("as asked");
        }
        if reply.result.is_ok() {
            reply.context.response.metadata.insert("seen-by", self.name).unwrap();
        }
    }
}

impl ClientInterceptor for Scribe {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        self.note("request");
        if call.options.metadata.get(self.name) == Some("refuse") {
            return Err(Status::new(Code::EPERM, "not from here"));
        }
        call.options.metadata.insert("token", "sesame").unwrap();
        Ok(())
    }

    fn response(&self, result: &mut Result<RawResponse, Status>) {
        self.note(if result.is_ok() { "response" } else { "failure" });
    }
}

fn interceptors_run_in_order_and_a_refusal_fails_one_call(bed: &Bed) {
    let log = Log::default();
    let (service, seen) = Service::new(Way::Local);
    let server = Server::builder().service(EchoServer::new(service));
    let server = server.interceptor(Scribe::new("s1", &log)).interceptor(Scribe::new("s2", &log));
    let server = bed.serve(server);
    let channel = bed.channel(&server).interceptor(Scribe::new("c1", &log)).interceptor(Scribe::new("c2", &log));
    let client = EchoClient::new(channel.connect_lazy().unwrap());
    let call = |key: &'static str, value: &'static str| {
        let result = client.echo(request(bytes_of(1, 9))).metadata(key, value).blocking();
        let log = std::mem::take(&mut *log.lock().unwrap());
        (result, log.join(", "))
    };
    let (response, order) = call("none", "");
    let response = response.unwrap();
    assert_eq!((response.payload.clone(), response.metadata().get("token")), (bytes_of(1, 9), Some("sesame")));
    assert_eq!(response.metadata().get("seen-by"), Some("s1"), "the first one is the last to see the reply");
    assert_eq!(order, "c1 request, c2 request, s1 request, s2 request, s2 reply, s1 reply, c2 response, c1 response");
    let (refused, order) = call("s1", "refuse");
    let refused = refused.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::EPERM, "not you"));
    assert_eq!(order, "c1 request, c2 request, s1 request, s1 reply, c2 failure, c1 failure");
    for (who, how) in [("s2", "panic"), ("s1", "panic late"), ("s2", "panic late")] {
        let (result, _) = call(who, how);
        assert_eq!(result.unwrap_err().code(), Code::EINTERNAL, "{who} {how}");
    }
    let started = Seen::get(&seen.started);
    let (refused, order) = call("c1", "refuse");
    assert_eq!(refused.unwrap_err().code(), Code::EPERM);
    assert_eq!(order, "c1 request, c1 failure", "it never left");
    assert_eq!((Seen::get(&seen.started), server.stats().running), (started, 0));
    bed.lost_none(client.caller());
}

/// tower's own layers on both sides.
fn tower_layers_work_on_both_sides(bed: &Bed) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    let (service, seen) = Service::new(Way::Tokio);
    let layered = LayeredService::new(EchoServer::new(service), |inner| {
        let builder = tower::ServiceBuilder::new().load_shed().concurrency_limit(2);
        builder.timeout(Duration::from_secs(1)).service(inner)
    });
    let server = bed.serve(Server::builder().service(layered).handlers_on(runtime.handle().clone()));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let counted = Arc::new(AtomicU64::new(0));
    let count = counted.clone();
    let stack = tower::ServiceBuilder::new().concurrency_limit(64).map_request(move |mut call: RawCall| {
        count.fetch_add(1, Ordering::SeqCst);
        call.options.metadata.insert("layer", "was here").unwrap();
        call
    });
    let client = EchoClient::new(Layered::new(stack.service(channel.clone())));
    let response = client.echo(request(bytes_of(3, 300))).attachment(bytes_of(4, 40_000)).blocking().unwrap();
    assert_eq!((response.payload.clone(), response.attachment().len()), (bytes_of(3, 300), 40_000));
    assert_eq!(response.metadata().get("layer"), Some("was here"));
    // Layers pass statuses on unchanged. Other errors are converted.
    let status = client.echo(EchoRequest { fail_with: 4242, ..EchoRequest::default() }).blocking().unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::from_wire(4242), "as asked"));
    let slow = EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() };
    // More calls than the layer admits. It refuses some at once, and the others run into the server's timeout layer. Here
    // the runtime drives the client.
    let before = Seen::get(&seen.started);
    runtime.block_on(async {
        let calls: Vec<_> = (0..6).map(|_| tokio::spawn(client.echo(slow.clone()).into_future())).collect();
        for call in calls {
            assert_eq!(call.await.unwrap().unwrap_err().code(), Code::EINTERNAL);
        }
    });
    let admitted = Seen::get(&seen.started) - before;
    assert!((2..6).contains(&admitted), "{admitted} of 6 were admitted");
    eventually("their handlers were dropped", || Seen::get(&seen.dropped) == admitted);
    assert_eq!(counted.load(Ordering::SeqCst), 8);
    // A channel is itself a tower service. Our own deadlines need no runtime.
    let status = EchoClient::new(Layered::new(channel)).echo(slow).timeout(Duration::from_millis(30)).blocking();
    assert_eq!(status.unwrap_err().code(), Code::ERPCTIMEDOUT);
    eventually("nothing runs", || server.stats().running == 0);
}

fn credentials_are_checked_once_for_each_connection(bed: &Bed) {
    let twice = Server::builder().authenticate(|_| Ok(())).identify(async |_, _| Ok(()));
    let error = twice.listen("tcp://127.0.0.1:0").start().unwrap_err();
    assert!(error.to_string().contains("one authenticator"), "{error}");

    let (service, seen) = Service::new(Way::Inline);
    let asked = Arc::new(AtomicU64::new(0));
    let count = asked.clone();
    let server =
        bed.serve(Server::builder().service(EchoServer::new(service)).reauthenticate(None).authenticate(move |data| {
            count.fetch_add(1, Ordering::SeqCst);
            if data == b"sesame" { Ok(()) } else { Err(Status::new(Code::EPERM, "who are you?")) }
        }));
    let good = EchoClient::new(bed.channel(&server).credentials("sesame").connect_lazy().unwrap());
    // Over `auto://`, the first calls would otherwise use a connection of their own.
    good.caller().block_on(good.caller().connected()).unwrap();
    for i in 0..5 {
        good.echo(request(bytes_of(i, i))).blocking().unwrap();
    }
    assert_eq!(asked.load(Ordering::SeqCst), 1, "once for each connection");
    let bad = EchoClient::new(bed.channel(&server).credentials("guess").connect_lazy().unwrap());
    let none = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    for client in [&bad, &none] {
        let status = client.echo(request(bytes_of(1, 1))).blocking().unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::ERPCAUTH, "who are you?"), "{status:?}");
        // The credentials are checked again for later calls. None of them is sent on the refused connection.
        for _ in 0..10 {
            assert_eq!(client.echo(request(bytes_of(1, 1))).blocking().unwrap_err().code(), Code::ERPCAUTH);
        }
        eventually("the connections are closed", || client.caller().transports().is_empty());
    }
    assert_eq!((asked.load(Ordering::SeqCst), Seen::get(&seen.started)), (23, 5));
    good.echo(request(bytes_of(1, 1))).blocking().unwrap();
    bed.lost_none(good.caller());
}

/// Returns what came with the message.
struct Mirror;

impl echo::echo_server::Echo for Mirror {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let fields: Vec<_> = context.metadata().iter().map(|(k, v)| format!("{k:?}={v:?}")).collect();
        let trace = context.trace().unwrap_or_default();
        let text = format!(
            "{} {:?} {:?} {}/{}/{} {}",
            context.method().method,
            context.log_id(),
            context.request_id(),
            trace.trace_id,
            trace.span_id,
            trace.parent_span_id,
            fields.join(" ")
        );
        context.response.metadata.insert("said", text).unwrap();
        // Each response is compressed in another way.
        let ways =
            [CompressType::None, CompressType::Snappy, CompressType::Gzip, CompressType::Zlib, CompressType::Lz4];
        context.response.compress = ways[request.sleep_ms as usize % 5];
        context.response.checksum = ChecksumType::Crc32c;
        context.response.checksum_attachment = request.sleep_ms >= 5;
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse { payload: request.payload })
    }
}

fn everything_sent_with_a_message_arrives(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Mirror)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let ways = [CompressType::Lz4, CompressType::Zlib, CompressType::Gzip, CompressType::Snappy, CompressType::None];
    for (i, compress) in (0..10).zip(ways.into_iter().cycle()) {
        let payload = bytes_of(i, i * 20_000);
        let asked = EchoRequest { payload: payload.clone(), sleep_ms: i as u32, ..EchoRequest::default() };
        let response = client
            .echo(asked)
            .compress(compress)
            .checksum(ChecksumType::Crc32c, i % 2 == 0)
            .attachment(bytes_of(i, 30_000))
            .log_id(-7)
            .request_id("order 66")
            .trace(Trace { trace_id: 1, span_id: 2, parent_span_id: 3 })
            .metadata("user", "ada")
            .metadata("raw", &b"\xff\x00"[..])
            .blocking()
            .unwrap();
        assert!(response.payload == payload && response.attachment() == &bytes_of(i, 30_000), "round {i}");
        let said = response.metadata().get("said").unwrap();
        assert_eq!(said, r#"Echo Some(-7) Some("order 66") 1/2/3 b"user"=b"ada" b"raw"=b"\xff\0""#);
        let stats = response.stats();
        assert!(stats.bytes_sent > 30_000 && stats.bytes_received > 30_000, "{stats:?}");
    }
    let bare = client.echo(EchoRequest::default()).blocking().unwrap();
    assert_eq!(bare.metadata().get("said"), Some("Echo None None 0/0/0 "));
    let long = client.echo(EchoRequest::default()).metadata("k", vec![7; 40_000]).blocking().unwrap_err();
    assert_eq!(long.code(), Code::EREQUEST, "{long:?}");
}

/// Fails in the way that the request asks for.
struct Fails;

impl echo::echo_server::Echo for Fails {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        match request.sleep_ms {
            0 => Err(Status::unavailable("not the leader").with_metadata("leader", "tcp://node7:8000")),
            1 => Err(std::io::Error::other("cannot open /etc/secret"))?,
            2 => Err(Status::unavailable("x".repeat(100_000)).with_metadata("leader", "still here")),
            3 => Err(Status::unavailable("too much")
                .with_metadata("k", vec![1; 32_000])
                .with_metadata("l", vec![1; 32_000])
                .with_metadata("m", vec![1; 9000])),
            _ => std::future::pending().await,
        }
    }
}

fn failures_say_where_they_come_from(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Fails)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let fail = |sleep_ms| client.echo(EchoRequest { sleep_ms, ..EchoRequest::default() });
    let status = fail(0).blocking().unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::EAGAIN, "not the leader"));
    assert_eq!((status.origin(), status.metadata().get("leader")), (Origin::Handler, Some("tcp://node7:8000")));
    let status = fail(1).blocking().unwrap_err();
    assert_eq!((status.code(), status.origin()), (Code::EINTERNAL, Origin::Handler));
    assert!(!format!("{status:?}").contains("secret"), "{status:?}");
    let status = fail(2).blocking().unwrap_err();
    assert!(status.message().len() > 10_000 && status.metadata().get("leader") == Some("still here"));
    let status = fail(3).blocking().unwrap_err();
    assert_eq!((status.message(), status.metadata().len()), ("too much", 0), "it does not fit");
    let status = fail(4).timeout(Duration::from_millis(20)).blocking().unwrap_err();
    assert_eq!(status.code(), Code::ERPCTIMEDOUT);
    assert!([Origin::Local, Origin::Handler].contains(&status.origin()), "either side may notice it first: {status:?}");
    let nobody = bed.serve(Server::builder());
    let other = EchoClient::new(bed.channel(&nobody).connect_lazy().unwrap());
    let status = other.echo(EchoRequest::default()).blocking().unwrap_err();
    assert_eq!((status.code(), status.origin()), (Code::ENOSERVICE, Origin::Server));
    drop((server, nobody));
    let channel = bed.channel_to(&bed.fixed_address()).connect_lazy().unwrap();
    let status = EchoClient::new(channel).echo(EchoRequest::default()).blocking().unwrap_err();
    assert_eq!(status.origin(), Origin::Connection, "{status:?}");
}

/// A response's attachment is in the memory that the caller has supplied.
fn attachments_arrive_in_the_callers_own_memory(bed: &Bed) {
    let (service, _) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    let mut buf = BytesMut::zeroed(3 << 20);
    let address = buf.as_ptr();
    for (round, len) in [1, 100, 5_000, 20_000, 300_000, 3 << 20, 64].into_iter().enumerate() {
        let sent = bytes_of(round, len);
        buf.resize(3 << 20, 0);
        let call = client.echo(request(bytes_of(round, 10))).attachment(sent.clone());
        let mut response = call.receive_into(RecvBuf::Bytes(buf)).blocking().unwrap();
        assert!(response.attachment() == &sent && response.payload == bytes_of(round, 10), "{len} bytes");
        assert_eq!(response.attachment().as_ptr(), address, "{len} bytes arrived elsewhere");
        buf = std::mem::take(&mut response.raw.attachment).try_into_mut().expect("nobody else has it");
    }
    // Direct I/O needs aligned memory.
    let aligned = AlignedBuf::new(1 << 20, 4096);
    let address = aligned.as_ptr();
    let call = client.echo(EchoRequest::default()).attachment(bytes_of(1, 1 << 20));
    let response = call.receive_into(aligned).blocking().unwrap();
    assert!(response.attachment() == &bytes_of(1, 1 << 20) && response.attachment().as_ptr() == address);
    // A buffer that is too short fails the call. One that is not needed has no effect.
    let small = |call: ucrpc::raw::client::Call<Channel, _, _>| {
        call.receive_into(RecvBuf::Bytes(BytesMut::zeroed(100))).blocking()
    };
    let long = small(client.echo(EchoRequest::default()).attachment(bytes_of(2, 50_000))).unwrap_err();
    assert!(long.code() == Code::EMSGSIZE && !long.did_not_run(), "{long}");
    assert_eq!(client.caller().stats().failed, 1, "the counters see what the caller sees");
    assert!(small(client.echo(request(bytes_of(3, 200_000)))).unwrap().attachment().is_empty());
    let failed = small(client.echo(EchoRequest { fail_with: 4242, ..EchoRequest::default() }));
    assert_eq!(failed.unwrap_err().code(), Code::from_wire(4242));
    // Many calls at once, each with a buffer of its own. Some are dropped while their attachments arrive.
    let mut calls: Vec<_> = (0..40_usize)
        .map(|i| {
            let buf = vec![0; 100_000 + i];
            let address = buf.as_ptr();
            let call = client.echo(EchoRequest::default()).attachment(bytes_of(i, 100_000 + i));
            (i, address, call.receive_into(buf).into_future())
        })
        .collect();
    calls.retain(|(i, ..)| i % 4 != 3);
    for (i, address, call) in calls {
        let response = client.caller().block_on(call).unwrap();
        assert!(response.attachment() == &bytes_of(i, 100_000 + i) && response.attachment().as_ptr() == address);
    }
    let late = client.echo(EchoRequest { sleep_ms: 60_000, ..EchoRequest::default() });
    let late = late.receive_into(RecvBuf::Bytes(BytesMut::zeroed(9))).timeout(Duration::from_millis(20)).blocking();
    assert!(crate::ending::is_late(late.as_ref().unwrap_err()), "{late:?}");
    let start = Instant::now();
    eventually("nothing is left", || client.caller().stats().in_flight == 0);
    assert!(start.elapsed() < Duration::from_secs(5));
    let _: Bytes = client.echo(request(bytes_of(1, 1))).blocking().unwrap().into_message().payload;
}

/// Receives the attachment into a buffer of its own, and returns it.
struct Stores;

impl echo::echo_server::Echo for Stores {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.fail_with != 0 {
            // The handler ends without its attachment, or asks for it in the wrong way.
            return if request.fail_with > 0 {
                Err(Code::EIO.into())
            } else {
                context.take_attachment();
                Ok(EchoResponse::default())
            };
        }
        let len = context.attachment_len();
        let short = context.receive_attachment(vec![0; len.saturating_sub(1)]).await;
        assert!(len == 0 || short.is_err_and(|status| status.code() == Code::EMSGSIZE));
        let buffer = AlignedBuf::new(len + 1000, 4096);
        let address = buffer.as_ptr() as usize;
        let block = context.receive_attachment(buffer).await?;
        assert!(block.as_ptr() as usize == address && block.len() == len && context.attachment_len() == 0);
        context.set_attachment(block);
        Ok(EchoResponse::default())
    }
}

fn attachments_arrive_in_the_handlers_own_memory(bed: &Bed) {
    let echo = "ucrpc.example.Echo";
    for on_demand in [false, true] {
        let mut server = Server::builder().service(EchoServer::new(Stores));
        if on_demand {
            server = server.attachments_on_demand(echo, "Echo");
        }
        let server = bed.serve(server);
        let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
        // What uses the pool depends on the transport.
        client.caller().block_on(client.caller().connected()).unwrap();
        for (round, len) in [0, 1, 5_000, 20_000, 300_000, 8 << 20, 64].into_iter().enumerate() {
            let sent = bytes_of(round, len);
            // The pool then has no memory for the largest attachment, and must not be needed.
            let _held = on_demand.then(|| bed.server.pool().get((1 << 30) - (4 << 20), Purpose::Receive).unwrap());
            let call = client.echo(EchoRequest::default()).attachment(sent.clone());
            let response = call.blocking().unwrap();
            assert!(response.attachment() == &sent, "{len} bytes");
        }
        let ask = |fail_with, len| {
            let call = client.echo(EchoRequest { fail_with, ..EchoRequest::default() });
            call.attachment(bytes_of(1, len)).blocking().map(|_| ()).map_err(|status| status.code())
        };
        for len in [10, 3 << 20] {
            assert_eq!(ask(1, len), Err(Code::EIO), "the attachment is not needed");
            assert_eq!(ask(-1, len), if on_demand { Err(Code::EINTERNAL) } else { Ok(()) });
        }
        bed.lost_none(client.caller());
    }
    let unknown = Server::builder().service(EchoServer::new(Stores)).attachments_on_demand(echo, "Nothing");
    assert!(unknown.listen(bed.address()).start().is_err());
}
