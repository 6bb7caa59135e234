//! What Apache brpc 1.17.0 sent on the wire, played to a server and to a channel, over raw TCP. The recorded frames carry this project's
//! own payloads: a service `interop.Work` with one method `Do`, whose messages have the payload in field 1.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use testkit::{
    echo::{EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    wait::eventually,
};
use ucrpc::raw::__private::frames::check_request;
use ucrpc::raw::call::{MethodName, Reply};
use ucrpc::raw::client::{Call, RawCaller};
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, StreamOffer};
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::raw::{
    __private::wire::{RequestMeta, ResponseMeta, RpcMeta, Signal, Step, StreamFrameKind, StreamFrameMeta, parse},
    wire::{Limits, MessageBuf, StreamSettings},
};
use ucrpc::transport::{Address, spawn_local};
use ucrpc::{CallContext, Channel, Code, ConnectionType, Relay, Server, Service, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::hostile::{connect, prpc, read_frame};
use crate::unary::request;
use crate::whole::{Counter, LENGTHS, drain, lengths, names};

/// Only on `tcp`, as `hostile`.
pub const CASES: &[Case] = cases![
    a_recorded_brpc_client_gets_its_answers,
    a_recorded_brpc_server_is_understood,
    an_auto_address_reaches_a_server_of_brpc_and_follows_it_to_ucrpc,
    a_new_token_does_not_wait_for_a_long_first_call_to_brpc,
    the_question_for_brpc_does_not_choose_the_user_of_a_call,
    a_fallback_does_not_get_the_question_for_brpc,
    a_brpc_client_can_open_several_streams_with_one_call,
    a_brpc_client_learns_whether_a_list_is_complete,
    a_list_from_a_brpc_server_ends_as_its_stream_does,
    requests_to_a_brpc_server_end_with_a_close_or_a_reset,
    a_stream_with_a_brpc_client_is_reset_at_a_message_above_the_limit,
    a_stream_with_a_brpc_server_is_reset_at_a_message_above_the_limit,
];

/// Payload `hi`, credentials `key`, 5 s.
pub const PLAIN: &str = "505250430000002e0000002a0a150a0c696e7465726f702e576f726b1202446f40882718002082808080103a036b6579500058006200\
    0a026869";
/// Payload of 40 `a`, gzip, crc32c, attachment `ATT`, log id 300, request id `rid`, metadata `k`: `v`, 1.5 s.
const EVERYTHING: &str = "5052504300000053000000370a1d0a0c696e7465726f702e576f726b1202446f18ac023a0372696440dc0b1802200628034a060a\
    016b120176500058016204e3d8e7c11f8b0800000000000003e3d248241200007948dbcc2a000000415454";
/// Opens a stream, whose id is 2; payload of another field.
const OPENS: &str = "50525043000000330000002d0a150a0c696e7465726f702e576f726b1202446f40b8171800208280808040420608021001180150005800\
    620042046563686f";
/// On that stream, to stream 1: `hello`, five bytes consumed, the end.
const CLIENT_DATA: &str = "5354524d0000000d00000008080110021803200068656c6c6f";
const CLIENT_FEEDBACK: &str = "5354524d0000000a0000000a0801100218042a020805";
const CLIENT_CLOSE: &str = "5354524d0000000600000006080110021802";

/// The answer to the first call of a channel: payload of 40 `a`, snappy, crc32c, attachment `ATT`, metadata `re-k`: `v`.
const ANSWER: &str = "505250430000003d000000211202080018012080804028034a090a0472652d6b1201765000580162048c3167763a080a28619a01003c2\
    086273a036b3d76480352046e6f6e65415454";
/// Accepts stream 1 of the third call of a channel, as stream 156.
const ACCEPTS: &str = "5354524d00000038000000090801109c011803200050525043000000230000001a120208001800208080c0014207089c01100118015\
    0005800620020882752046e6f6e65";
/// To and from that stream: `hello`. From it: the end.
const TO_SERVER: &str = "5354524d0000000e00000009089c0110011803200068656c6c6f";
const FROM_SERVER: &str = "5354524d0000000e000000090801109c011803200068656c6c6f";
const FEEDBACK_TO_SERVER: &str = "5354524d0000000b0000000b089c01100118042a020805";
const SERVER_CLOSE: &str = "5354524d00000007000000070801109c011802";

pub fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<_> = hex.chars().filter(|c| !c.is_whitespace()).map(|c| c.to_digit(16).unwrap() as u8).collect();
    digits.as_chunks::<2>().0.iter().map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// Returns what it has received, also on streams, and records it.
struct Work {
    seen: Arc<Mutex<Vec<String>>>,
    all_streams: bool,
}

impl Work {
    fn accept(&self, context: &mut CallContext) -> Result<(), Status> {
        let Ok(offer) = StreamOffer::from_context(context) else { return Ok(()) };
        let streams = match self.all_streams {
            true => offer.accept_all(context, StreamConfig::default())?,
            false => vec![offer.accept(context, StreamConfig::default())?],
        };
        for stream in streams {
            spawn_local(echo(stream, self.seen.clone())).unwrap();
        }
        Ok(())
    }
}

async fn echo(mut stream: ByteStream, seen: Arc<Mutex<Vec<String>>>) {
    while let Some(Ok(message)) = stream.next().await {
        stream.send(message).await.unwrap();
    }
    seen.lock().unwrap().push("closed".to_owned());
}

impl Service for Work {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        const METHOD: MethodDescriptor =
            MethodDescriptor { name: "Do", client_streaming: false, server_streaming: false };
        &ServiceDescriptor { name: "interop.Work", methods: &[METHOD] }
    }

    fn call(&self, _: MethodId, mut context: CallContext, message: bytes::Bytes) -> ReplyFuture {
        let left = context.deadline().remaining(Instant::now()).map(|left| left.as_secs_f32().ceil());
        let fields: Vec<_> = context.metadata().iter().map(|(k, v)| format!("{k:?}={v:?}")).collect();
        let (log_id, request_id) = (context.log_id(), context.request_id());
        self.seen.lock().unwrap().push(format!("{left:?} {log_id:?} {request_id:?} {fields:?}"));
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        let result = self.accept(&mut context).map(|()| MessageBuf::copy_from_slice(&message, 0));
        Box::pin(std::future::ready(Reply { result, context }))
    }
}

fn work(bed: &Bed, all_streams: bool) -> (Server, Arc<Mutex<Vec<String>>>) {
    let seen = Arc::<Mutex<Vec<String>>>::default();
    let server = Server::builder().service(Work { seen: seen.clone(), all_streams });
    let verify = |data: &[u8]| if data == b"key" { Ok(()) } else { Err(Status::new(Code::EPERM, "no key")) };
    (bed.serve(server.authenticate(verify)), seen)
}

/// The stream frame's meta, and its data.
fn strm(frame: &[u8]) -> (StreamFrameMeta, &[u8]) {
    let Ok(Step::Strm(head)) = parse(frame, &Limits::DEFAULT) else { panic!("no STRM frame: {frame:?}") };
    (head.meta, &frame[head.layout.head_len()..])
}

/// Checks an uncompressed response. Returns its message and attachment as one, and its settings of a stream.
fn response(frame: &[u8], id: i64) -> (Vec<u8>, Option<StreamSettings>) {
    let Ok(Step::Prpc(head)) = parse(frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
    let meta = &head.meta;
    assert_eq!((meta.correlation_id, meta.response.unwrap().error_code, meta.compress_type), (id, 0, 0));
    assert_eq!(meta.signal, Signal::None, "brpc did not say that it understands signals");
    (frame[head.layout.message_at()..].to_vec(), meta.stream_settings.clone())
}

fn a_recorded_brpc_client_gets_its_answers(bed: &Bed) {
    let (server, seen) = work(bed, false);
    let mut stream = connect(&server);
    stream.write_all(&bytes(PLAIN)).unwrap();
    assert_eq!(response(&read_frame(&mut stream).unwrap(), 4294967298).0, b"\x0a\x02hi");
    stream.write_all(&bytes(EVERYTHING)).unwrap();
    let expected = [&b"\x0a\x28"[..], &[b'a'; 40], b"ATT"].concat();
    assert_eq!(response(&read_frame(&mut stream).unwrap(), 6).0, expected);
    let last = seen.lock().unwrap().last().cloned();
    assert_eq!(last.as_deref(), Some(r#"Some(2.0) Some(300) Some("rid") ["b\"k\"=b\"v\""]"#));
    // This byte is covered by the checksum.
    let mut corrupt = bytes(EVERYTHING);
    let at = corrupt.len() - 8;
    corrupt[at] ^= 1;
    let Ok(Step::Prpc(head)) = parse(&corrupt, &Limits::DEFAULT) else { panic!("a frame") };
    let message = corrupt[head.layout.message_at()..head.layout.head_len()].to_vec();
    let refused = check_request(&head.meta, &message, b"ATT").unwrap_err();
    assert!(refused.message().contains("checksum"), "{refused:?}");

    stream.write_all(&bytes(OPENS)).unwrap();
    let frame = read_frame(&mut stream).unwrap();
    let (meta, inner) = strm(&frame);
    assert_eq!((meta.stream_id, meta.source_stream_id, meta.kind), (2, Some(1), StreamFrameKind::Data));
    let settings = response(inner, 17179869186).1.unwrap();
    assert_eq!((settings.stream_id, settings.need_feedback, settings.writable), (1, true, true));
    stream.write_all(&bytes(CLIENT_DATA)).unwrap();
    let frames = [read_frame(&mut stream).unwrap(), read_frame(&mut stream).unwrap()];
    let (mut data, mut consumed) = (None, None);
    for frame in &frames {
        let (meta, payload) = strm(frame);
        assert_eq!((meta.stream_id, meta.source_stream_id), (2, Some(1)));
        match meta.kind {
            StreamFrameKind::Data => data = Some(payload),
            _ => consumed = meta.consumed_size,
        }
    }
    assert_eq!((data, consumed), (Some(&b"hello"[..]), Some(5)));
    stream.write_all(&[bytes(CLIENT_FEEDBACK), bytes(CLIENT_CLOSE)].concat()).unwrap();
    eventually("the stream is closed", || seen.lock().unwrap().last().is_some_and(|last| last == "closed"));
    stream.write_all(&bytes(PLAIN)).unwrap();
    assert_eq!(response(&read_frame(&mut stream).unwrap(), 4294967298).0, b"\x0a\x02hi");
}

/// A listener that the test controls, and a channel to it.
fn listen(bed: &Bed) -> (TcpListener, Channel) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    (listener, bed.channel_to(&address.parse().unwrap()).connect_lazy().unwrap())
}

fn call(channel: &Channel) -> Call<Channel, EchoRequest, EchoResponse> {
    call_with(channel, request("hi".into()))
}

fn call_with<Req, Resp>(channel: &Channel, request: Req) -> Call<Channel, Req, Resp> {
    Call::new(channel.clone(), MethodName::from_static("interop.Work", "Do"), request)
}

/// [`ACCEPTS`] for the first call of a channel: its id, 3 << 20, becomes 1 << 20 in as many bytes.
fn accepts_first_call() -> Vec<u8> {
    bytes(&ACCEPTS.replace("208080c001", "208080c000"))
}

/// Reads the first request of a connection, whose id equals that of the recorded responses, and answers it.
fn accept(listener: &TcpListener, answer: &[u8]) -> TcpStream {
    let mut stream = listener.accept().unwrap().0;
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let frame = read_frame(&mut stream).unwrap();
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
    assert_eq!(head.meta.correlation_id, 1 << 20);
    stream.write_all(answer).unwrap();
    stream
}

fn a_recorded_brpc_server_is_understood(bed: &Bed) {
    let (listener, channel) = listen(bed);
    let answering = std::thread::spawn(move || (accept(&listener, &bytes(ANSWER)), listener));
    let answer = call(&channel).blocking().unwrap();
    assert_eq!((&answer.payload[..], &answer.attachment()[..]), (&[b'a'; 40][..], &b"ATT"[..]));
    let metadata: Vec<_> = answer.metadata().iter().map(|(k, v)| (&k[..], &v[..])).collect();
    assert_eq!(metadata, [(&b"re-k"[..], &b"v"[..])]);
    drop(answering.join().unwrap());

    let accepts = accepts_first_call();
    let (listener, channel) = listen(bed);
    let serving = std::thread::spawn(move || {
        let mut stream = accept(&listener, &accepts);
        assert_eq!(read_frame(&mut stream).unwrap(), bytes(TO_SERVER));
        stream.write_all(&bytes(FROM_SERVER)).unwrap();
        assert_eq!(read_frame(&mut stream).unwrap(), bytes(FEEDBACK_TO_SERVER));
        stream.write_all(&bytes(SERVER_CLOSE)).unwrap();
        stream
    });
    let (_, mut stream) = channel.block_on(call(&channel).open_stream(StreamConfig::default())).unwrap();
    channel.block_on(stream.send(&b"hello"[..])).unwrap();
    assert_eq!(channel.block_on(stream.next()).unwrap().unwrap(), &b"hello"[..]);
    assert!(channel.block_on(stream.next()).is_none());
    drop(serving.join().unwrap());
}

/// Serves connections as brpc does: it closes those that begin with anything unknown. Returns how often the method ran.
fn serve_as_brpc(listener: &TcpListener, connections: usize) -> usize {
    let mut runs = 0;
    for _ in 0..connections {
        let mut stream = listener.accept().unwrap().0;
        let mut first = [0; 4];
        while stream.peek(&mut first).unwrap() < 4 {}
        if first != *b"PRPC" {
            // What is left unread turns the end into a reset.
            let _ = stream.read(&mut [0; 4096]).unwrap();
            continue;
        }
        while let Some(frame) = read_frame(&mut stream) {
            let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
            let is_known = head.meta.request.unwrap().service_name == "interop.Work";
            runs += usize::from(is_known);
            let refused = ResponseMeta { error_code: 1002, error_text: b"Fail to find method", ..Default::default() };
            let response = Some(if is_known { ResponseMeta::default() } else { refused });
            let meta = RpcMeta { response, correlation_id: head.meta.correlation_id, ..RpcMeta::default() };
            stream.write_all(&prpc(&meta, if is_known { b"\x0a\x04brpc" } else { b"" }, b"")).unwrap();
            if is_known {
                break;
            }
        }
    }
    runs
}

fn a_new_token_does_not_wait_for_a_long_first_call_to_brpc(bed: &Bed) {
    let (listener, channel) = listen(bed);
    let _first = call(&channel).into_future();
    let mut old = accept(&listener, b"");
    channel.set_credentials("new");
    let second = call(&channel).into_future();

    let fence = read_frame(&mut old).unwrap();
    let Ok(Step::Prpc(head)) = parse(&fence, &Limits::DEFAULT) else { panic!("no PRPC frame: {fence:?}") };
    assert_eq!(head.meta.request.unwrap().service_name, "ucrpc.Nobody", "brpc gets an ordinary request");
    let response = Some(ResponseMeta { error_code: 1002, ..Default::default() });
    let meta = RpcMeta { response, correlation_id: head.meta.correlation_id, ..RpcMeta::default() };
    old.write_all(&prpc(&meta, b"", b"")).unwrap();

    assert_eq!(serve_as_brpc(&listener, 1), 1);
    assert_eq!(channel.block_on(second).unwrap().payload, "brpc");
}

/// Answers each request with the token of the first one, which is the only one that brpc looks at.
fn answer_with_token(mut stream: TcpStream) {
    let mut first = [0; 4];
    while matches!(stream.peek(&mut first), Ok(1..4)) {}
    let mut token = None;
    while let Some(frame) = (first == *b"PRPC").then(|| read_frame(&mut stream)).flatten() {
        let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
        let token = token.get_or_insert_with(|| head.meta.authentication_data.unwrap_or_default().to_vec());
        let response = Some(ResponseMeta::default());
        let meta = RpcMeta { response, correlation_id: head.meta.correlation_id, ..RpcMeta::default() };
        _ = stream.write_all(&prpc(&meta, &[&[0x0a, token.len() as u8], &token[..]].concat(), b""));
    }
}

fn the_question_for_brpc_does_not_choose_the_user_of_a_call(bed: &Bed) {
    const USERS: [&str; 4] = ["ada", "bob", "ada", "eve"];
    for kind in [ConnectionType::Shared(1), ConnectionType::Shared(2)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let channel = bed.channel_to(&format!("auto://{at}").parse().unwrap()).connections(kind);
        let channel = channel.connect_lazy().unwrap();
        let calls = USERS.map(|user| {
            channel.set_credentials(user);
            call(&channel).into_future()
        });

        let is_over = Arc::new(AtomicBool::new(false));
        let stops = is_over.clone();
        let serving = std::thread::spawn(move || {
            let streams = listener.incoming().flatten().take_while(|_| !stops.load(SeqCst));
            streams.for_each(|stream| drop(std::thread::spawn(|| answer_with_token(stream))));
        });
        let answers = channel.block_on(join_all(calls));
        assert_eq!(Vec::from_iter(answers.into_iter().map(|answer| answer.unwrap().payload.clone())), USERS);
        is_over.store(true, SeqCst);
        _ = TcpStream::connect(at);
        serving.join().unwrap();
    }
}

fn a_fallback_does_not_get_the_question_for_brpc(bed: &Bed) {
    let server = bed.serve(Server::builder().fallback(Work { seen: Arc::default(), all_streams: false }));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let code = |service| {
        let method = MethodName::from_static(service, "Do");
        let call = Call::<_, _, EchoResponse>::new(channel.clone(), method, request("hi".into()));
        call.blocking().err().map(|status| status.code())
    };
    assert_eq!(["any.Other", "ucrpc.Nobody"].map(code), [None, Some(Code::ENOSERVICE)]);
}

/// Clients keep their addresses when a service moves from brpc to ucrpc.
fn an_auto_address_reaches_a_server_of_brpc_and_follows_it_to_ucrpc(bed: &Bed) {
    let at = bed.fixed_address().host_port().unwrap().clone();
    let address = Address::Auto(at.clone());
    let listener = TcpListener::bind((at.host.as_str(), at.port)).unwrap();
    let channel = bed.channel_to(&address).connect_lazy().unwrap();
    let serving = std::thread::spawn(move || serve_as_brpc(&listener, 2));
    assert_eq!(call(&channel).blocking().unwrap().payload, "brpc");
    assert_eq!(serving.join().unwrap(), 1, "the call ran once");

    let (seen, work) = (Arc::default(), |seen| Work { seen, all_streams: false });
    let mut server = None;
    eventually("the address is free", || {
        let builder = Server::builder().service(work(Arc::clone(&seen))).on(&bed.server);
        server = builder.listen(&address).start().ok();
        server.is_some()
    });
    eventually("the channel has noticed the end", || channel.transports().is_empty());
    assert_eq!(call(&channel).blocking().unwrap().payload, "hi");
    assert_eq!(seen.lock().unwrap().len(), 1);
    let info = channel.connection_infos().pop().unwrap();
    assert_eq!(info.framing, None, "the connection has ucrpc's own format");
}

/// A brpc client can ask for several streams with one call. It reads as many ids from the response as it has asked for.
fn a_brpc_client_can_open_several_streams_with_one_call(bed: &Bed) {
    let ask = RequestMeta { service_name: "interop.Work", method_name: "Do", ..RequestMeta::default() };
    let offered = StreamSettings {
        stream_id: 70,
        need_feedback: false,
        writable: true,
        extra_stream_ids: vec![71, 72],
        ends: false,
        attachments: false,
        packs: false,
        kind: None,
    };
    let meta = RpcMeta { request: Some(ask), correlation_id: 5, stream_settings: Some(offered), ..RpcMeta::default() };
    let meta = RpcMeta { authentication_data: Some(b"key"), ..meta };
    let data = |to, from| {
        let meta = StreamFrameMeta::new(StreamFrameKind::Data, to, Some(from));
        [&meta.encode_head(3, &Limits::DEFAULT).unwrap()[..], b"abc"].concat()
    };
    for all in [true, false] {
        let (server, _) = work(bed, all);
        let mut stream = connect(&server);
        stream.write_all(&prpc(&meta, b"", b"")).unwrap();
        let frame = read_frame(&mut stream).unwrap();
        let (first, inner) = strm(&frame);
        let settings = response(inner, 5).1.unwrap();
        assert_eq!((first.stream_id, first.source_stream_id), (70, Some(settings.stream_id)));
        let expected = if all { vec![2, 3] } else { vec![-1, -1] };
        assert_eq!((settings.stream_id, settings.extra_stream_ids), (1, expected.clone()));
        for (mine, yours) in [70, 71, 72].into_iter().zip([1].into_iter().chain(expected)) {
            stream.write_all(&data(yours, mine)).unwrap();
            let frame = read_frame(&mut stream).unwrap();
            let (meta, payload) = strm(&frame);
            let echoed = (meta.stream_id, meta.kind, payload) == (mine, StreamFrameKind::Data, &b"abc"[..]);
            let reset = (meta.stream_id, meta.kind, payload) == (mine, StreamFrameKind::Rst, &b""[..]);
            assert!(if yours > 0 { echoed } else { reset }, "{meta:?}");
        }
    }
}

/// A frame as brpc writes it, to the stream `to`.
fn frame(kind: StreamFrameKind, to: i64, from: Option<i64>, data: &[u8]) -> Vec<u8> {
    let mut meta = StreamFrameMeta::new(kind, to, from);
    meta.has_continuation = (kind == StreamFrameKind::Data).then_some(false);
    [&meta.encode_head(data.len(), &Limits::DEFAULT).unwrap()[..], data].concat()
}

/// Returns entries, and fails half-way if the request asks for that.
struct Entries;

impl Echo for Entries {
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let entries = (0..request.sleep_ms).map(|_| Ok(EchoResponse { payload: "entry".into() }));
        let failure = (request.fail_with != 0).then_some(Err(Code::EIO.into()));
        Ok(Streaming::iter(entries.chain(failure)))
    }
}

/// Calls a method with stream 70, as brpc's client does. Returns the server's id of the stream.
fn open(server: &Server, method_name: &str, request: &EchoRequest) -> (TcpStream, i64) {
    let ask = RequestMeta { service_name: "ucrpc.example.Echo", method_name, ..RequestMeta::default() };
    let offered = StreamSettings { stream_id: 70, need_feedback: true, writable: true, ..StreamSettings::default() };
    let meta = RpcMeta { request: Some(ask), correlation_id: 5, stream_settings: Some(offered), ..RpcMeta::default() };
    let mut stream = connect(server);
    stream.write_all(&prpc(&meta, &prost::Message::encode_to_vec(request), b"")).unwrap();
    let opens = read_frame(&mut stream).unwrap();
    let (first, inner) = strm(&opens);
    let here = response(inner, 5).1.unwrap().stream_id;
    assert_eq!((first.stream_id, first.source_stream_id), (70, Some(here)));
    (stream, here)
}

/// brpc has no status for the end of a stream, but it distinguishes a close from a reset.
fn a_brpc_client_learns_whether_a_list_is_complete(bed: &Bed) {
    let worker = bed.serve(Server::builder().service(EchoServer::new(Entries)));
    let gateway = bed.serve(Server::builder().fallback(Relay::new(bed.channel(&worker).connect_lazy().unwrap())));
    let cases = |server| [(server, 3, 0), (server, 0, 0), (server, 3, 1)];
    for (server, entries, fail_with) in [&worker, &gateway].into_iter().flat_map(cases) {
        let asked = Instant::now();
        let (mut stream, here) =
            open(server, "List", &EchoRequest { sleep_ms: entries, fail_with, ..EchoRequest::default() });
        for _ in 0..entries {
            assert_eq!(
                read_frame(&mut stream).unwrap(),
                frame(StreamFrameKind::Data, 70, Some(here), b"\x0a\x05entry")
            );
        }
        let end = match fail_with {
            0 => frame(StreamFrameKind::Close, 70, Some(here), b""),
            _ => frame(StreamFrameKind::Rst, 70, None, b""),
        };
        if entries > 0 && fail_with == 0 {
            let mut consumed = StreamFrameMeta::new(StreamFrameKind::Feedback, here, Some(70));
            consumed.consumed_size = Some(7);
            stream.write_all(&consumed.encode_head(0, &Limits::DEFAULT).unwrap()).unwrap();
        }
        assert_eq!(read_frame(&mut stream).unwrap(), end);
        // brpc's client reports a close that comes together with the response as a failure.
        assert!(entries > 0 || asked.elapsed() >= Duration::from_millis(100));
        eventually("the call has ended", || server.stats().running == 0);

        // The client has been told of the end, so only a stream that never existed is reset.
        stream.write_all(&frame(StreamFrameKind::Data, here, Some(70), b"late")).unwrap();
        stream.write_all(&frame(StreamFrameKind::Data, here + 1, Some(71), b"lost")).unwrap();
        assert_eq!(read_frame(&mut stream).unwrap(), frame(StreamFrameKind::Rst, 71, None, b""));
    }
}

/// Like [`listen`], but the channel may lead through a relay, whose server is the last result.
fn listen_behind(bed: &Bed, is_relayed: bool) -> (TcpListener, Channel, Option<Server>) {
    let (listener, channel) = listen(bed);
    let gateway = is_relayed.then(|| bed.serve(Server::builder().fallback(Relay::new(channel.clone()))));
    (listener, gateway.as_ref().map_or(channel, |gateway| bed.channel(gateway).connect_lazy().unwrap()), gateway)
}

/// A connection that breaks is an error, and so is a reset. Only a close is a regular end.
fn a_list_from_a_brpc_server_ends_as_its_stream_does(bed: &Bed) {
    let reset = frame(StreamFrameKind::Rst, 1, None, b"");
    let ends = [(bytes(SERVER_CLOSE), None), (reset, Some(Code::ECONNRESET)), (vec![], Some(Code::EEOF))];
    for (is_relayed, (end, code)) in ends.into_iter().flat_map(|end| [(false, end.clone()), (true, end)]) {
        let code = code.map(|code| if is_relayed { Code::EAGAIN } else { code });
        let (listener, channel, _gateway) = listen_behind(bed, is_relayed);
        let serving = std::thread::spawn(move || {
            let mut stream = accept(&listener, &accepts_first_call());
            for _ in 0..10 {
                stream.write_all(&frame(StreamFrameKind::Data, 1, Some(156), b"\x0a\x05entry")).unwrap();
            }
            stream.write_all(&end).unwrap();
            stream
        });
        let mut entries = call_with::<_, Streaming<EchoResponse>>(&channel, request("hi".into())).blocking().unwrap();
        for _ in 0..10 {
            assert_eq!(channel.block_on(entries.next()).unwrap().unwrap().payload, "entry");
        }
        let stream = serving.join().unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let last = channel.block_on(entries.next());
        assert_eq!(last.map(|last| last.unwrap_err().code()), code);
    }
}

fn requests_to_a_brpc_server_end_with_a_close_or_a_reset(bed: &Bed) {
    for (is_relayed, fails) in [(false, false), (false, true), (true, false), (true, true)] {
        let failure = fails.then(|| Status::from(Code::EIO));
        let (listener, channel, _gateway) = listen_behind(bed, is_relayed);
        let end = match failure {
            None => frame(StreamFrameKind::Close, 156, Some(1), b""),
            Some(_) => frame(StreamFrameKind::Rst, 156, None, b""),
        };
        let serving = std::thread::spawn(move || {
            let mut stream = accept(&listener, &accepts_first_call());
            for _ in 0..3 {
                let message = frame(StreamFrameKind::Data, 156, Some(1), b"\x0a\x04part");
                assert_eq!(read_frame(&mut stream).unwrap(), message);
            }
            assert_eq!(read_frame(&mut stream).unwrap(), end);
        });
        let requests = (0..3).map(|_| Ok(request("part".into()))).chain(failure.clone().map(Err));
        let joined = call_with::<_, EchoResponse>(&channel, Streaming::iter(requests)).blocking();
        // A brpc server answers before it has the requests.
        assert_eq!(joined.map(drop).err(), failure);
        serving.join().unwrap();
    }
}

/// Writes three messages, of which the second is too long, and a regular end.
fn write_lengths(stream: &mut TcpStream, to: i64, from: i64) {
    for len in LENGTHS {
        let message = prost::Message::encode_to_vec(&request(vec![1; len].into()));
        stream.write_all(&frame(StreamFrameKind::Data, to, Some(from), &message)).unwrap();
    }
    stream.write_all(&frame(StreamFrameKind::Close, to, Some(from), b"")).unwrap();
}

/// How many messages come before a reset. A close would tell brpc that they are all.
fn before_reset(stream: &mut TcpStream) -> usize {
    let mut messages = 0;
    loop {
        let meta = strm(&read_frame(stream).unwrap()).0;
        match meta.kind {
            StreamFrameKind::Rst => return messages,
            StreamFrameKind::Data => messages += usize::from(meta.has_continuation != Some(true)),
            other => assert_eq!(other, StreamFrameKind::Feedback),
        }
    }
}

fn a_stream_with_a_brpc_client_is_reset_at_a_message_above_the_limit(bed: &Bed) {
    let (tell, seen) = std::sync::mpsc::sync_channel(1);
    let server = bed.serve(Server::builder().service(EchoServer::new(Counter(tell))));
    assert_eq!(before_reset(&mut open(&server, "List", &EchoRequest::default()).0), 1);

    let (mut stream, here) = open(&server, "Join", &EchoRequest::default());
    write_lengths(&mut stream, here, 70);
    assert_eq!(before_reset(&mut stream), 0, "no response");
    eventually("the call has ended", || server.stats().running == 0);
    // The handler is dropped, or reads an error.
    assert!(seen.try_iter().all(|(count, end)| count <= 1 && end.is_some()));
}

fn a_stream_with_a_brpc_server_is_reset_at_a_message_above_the_limit(bed: &Bed) {
    let (listener, channel) = listen(bed);
    let serving = std::thread::spawn(move || before_reset(&mut accept(&listener, &accepts_first_call())));
    let patience = Duration::from_secs(60);
    names(&call_with::<_, EchoResponse>(&channel, lengths()).timeout(patience).blocking().unwrap_err(), "client");
    assert_eq!(serving.join().unwrap(), 1);

    let (listener, channel) = listen(bed);
    let serving = std::thread::spawn(move || {
        let mut stream = accept(&listener, &accepts_first_call());
        write_lengths(&mut stream, 1, 156);
        before_reset(&mut stream)
    });
    let list = call_with::<_, Streaming<EchoResponse>>(&channel, request("hi".into())).timeout(patience);
    let (count, end) = drain(&channel, list.blocking().unwrap());
    assert_eq!((count, serving.join().unwrap()), (1, 0));
    names(&end.unwrap(), "client");
}
