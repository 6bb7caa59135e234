//! Peers that violate the protocol, or stop in the middle of a frame. They use raw TCP.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use testkit::{
    echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, Way},
    wait::{CALL_TIMEOUT, eventually},
};
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::client::{RetryOn, RetryPolicy};
use ucrpc::raw::{
    __private::wire::{
        FRAME_HEADER_LEN, RequestMeta, ResponseMeta, RpcMeta, Step, StreamFrameKind, StreamFrameMeta, parse,
    },
    wire::{Limits, MessageBuf},
};
use ucrpc::transport::{ConnectionConfig, Keepalive, ListenConfig};
use ucrpc::{Code, Server};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

/// These run only on `tcp`, where this file can play the peer.
pub const CASES: &[Case] = cases![
    bad_requests_fail_alone,
    frames_above_a_limit_are_skipped,
    invalid_frames_close_only_their_connection,
    idle_brpc_clients_stay_connected,
    bad_responses_fail_alone,
    a_call_is_repeated_if_the_server_closed_the_idle_connection,
    a_call_ends_once_if_the_server_dies_within_its_response,
    a_call_ends_once_if_the_server_dies_within_its_request,
    only_whole_requests_run_if_a_client_dies,
];

/// A `PRPC` frame.
pub fn prpc(meta: &RpcMeta<'_>, message: &[u8], attachment: &[u8]) -> Vec<u8> {
    let head = MessageBuf::copy_from_slice(message, 200).into_head(meta, attachment.len(), &Limits::DEFAULT).unwrap();
    [&head.bytes[..], attachment].concat()
}

fn call(id: i64, method: &str, message: &[u8]) -> Vec<u8> {
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: method, ..RequestMeta::default() };
    prpc(&RpcMeta { request: Some(request), correlation_id: id, ..RpcMeta::default() }, message, &[])
}

/// A frame with any meta bytes.
fn raw_frame(meta: &[u8], payload: &[u8]) -> Vec<u8> {
    let body = (meta.len() + payload.len()) as u32;
    [b"PRPC", &body.to_be_bytes()[..], &(meta.len() as u32).to_be_bytes(), meta, payload].concat()
}

pub fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut frame = vec![0; FRAME_HEADER_LEN];
    stream.read_exact(&mut frame).ok()?;
    let body = u32::from_be_bytes(frame[4..8].try_into().unwrap()) as usize;
    frame.resize(FRAME_HEADER_LEN + body, 0);
    stream.read_exact(&mut frame[FRAME_HEADER_LEN..]).ok()?;
    Some(frame)
}

/// The correlation id and error code of the next response.
fn answer(stream: &mut TcpStream) -> Option<(i64, Code)> {
    let frame = read_frame(stream)?;
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame: {frame:?}") };
    let code = head.meta.response.expect("a response").error_code;
    Some((head.meta.correlation_id, Code::from_wire(code)))
}

pub fn connect(server: &Server) -> TcpStream {
    let at = server.address().host_port().unwrap();
    let stream = TcpStream::connect((at.host.as_str(), at.port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
}

fn serve(bed: &Bed) -> Server {
    let (service, _) = Service::new(Way::Inline);
    bed.serve(Server::builder().service(EchoServer::new(service)).max_message(2 << 20))
}

/// 4 MiB of zeros, with gzip.
fn bomb() -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    for _ in 0..4 {
        encoder.write_all(&vec![0; 1 << 20]).unwrap();
    }
    encoder.finish().unwrap()
}

/// Invalid calls get an error, and the connection stays open.
fn bad_requests_fail_alone(bed: &Bed) {
    let server = serve(bed);
    let bomb = bomb();
    let mut stream = connect(&server);
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
    let meta = |id| RpcMeta { request: Some(request), correlation_id: id, ..RpcMeta::default() };
    let encoded = |meta: &RpcMeta<'_>| {
        let frame = prpc(meta, &[], &[]);
        frame[FRAME_HEADER_LEN..].to_vec()
    };
    // The same meta with another field: `attachment_size` is 1000, or -1.
    let longer = [encoded(&meta(11)), vec![0x28, 0xe8, 0x07]].concat();
    let negative = [encoded(&meta(12)), vec![0x28], vec![0xff; 9], vec![0x01]].concat();
    let none = RpcMeta { correlation_id: 17, ..RpcMeta::default() };
    let unrequested = RpcMeta { response: Some(ResponseMeta::default()), correlation_id: 99, ..RpcMeta::default() };
    let cases = [
        (call(10, "Echo", b"\x0a\x02hi"), Some((10, Code::OK))),
        (raw_frame(&longer, b"short"), Some((11, Code::EREQUEST))),
        (raw_frame(&negative, b"short"), Some((12, Code::EREQUEST))),
        (call(13, "Nothing", b""), Some((13, Code::ENOMETHOD))),
        (call(14, "Echo", b"\xff\xff"), Some((14, Code::EREQUEST))),
        (prpc(&RpcMeta { compress_type: 77, ..meta(15) }, b"", b""), Some((15, Code::EREQUEST))),
        (prpc(&RpcMeta { compress_type: 2, ..meta(16) }, &bomb, b""), Some((16, Code::EREQUEST))),
        (prpc(&none, b"", b""), Some((17, Code::EREQUEST))),
        (prpc(&unrequested, b"", b""), None),
        (
            prpc(&RpcMeta { checksum_type: 1, checksum_value: b"1234", ..meta(18) }, b"", b""),
            Some((18, Code::EREQUEST)),
        ),
        (prpc(&RpcMeta { content_type: 1, ..meta(19) }, b"{}", b""), Some((19, Code::EREQUEST))),
        // A meta with an invalid field after those that say whose it is, and two that do not say it.
        (raw_frame(&[encoded(&meta(21)), vec![0xff; 20]].concat(), b"message"), Some((21, Code::EREQUEST))),
        (raw_frame(&[0xff; 20], b""), None),
        (raw_frame(&[0x08, 0x01], b""), None),
        (call(10, "Echo", b""), Some((10, Code::OK))),
    ];
    for (number, (frame, expected)) in cases.into_iter().enumerate() {
        stream.write_all(&frame).unwrap();
        if let Some(expected) = expected {
            assert_eq!(answer(&mut stream), Some(expected), "case {number}");
        }
    }
    // A frame for an unknown stream is answered with a reset, unless it is feedback.
    let data = StreamFrameMeta::new(StreamFrameKind::Data, 4711, Some(5));
    stream.write_all(&data.encode_head(0, &Limits::DEFAULT).unwrap()).unwrap();
    let reset = read_frame(&mut stream).unwrap();
    let Ok(Step::Strm(head)) = parse(&reset, &Limits::DEFAULT) else { panic!("no STRM frame") };
    assert_eq!((head.meta.kind, head.meta.stream_id), (StreamFrameKind::Rst, 5));
    let mut feedback = StreamFrameMeta::new(StreamFrameKind::Feedback, 4711, Some(5));
    feedback.consumed_size = Some(1);
    stream.write_all(&feedback.encode_head(0, &Limits::DEFAULT).unwrap()).unwrap();
    // Several calls with the same id: each gets a response. They are sent together, cut at every byte.
    let twice = [call(20, "Echo", b""), call(20, "Echo", b"")].concat();
    for cut in 0..twice.len() {
        stream.write_all(&twice[..cut]).unwrap();
        stream.write_all(&twice[cut..]).unwrap();
        assert_eq!((answer(&mut stream), answer(&mut stream)), (Some((20, Code::OK)), Some((20, Code::OK))));
    }
    assert_eq!(server.stats().running, 0);
}

/// brpc's clients keep idle connections open for any time, and keepalive must not end them.
fn idle_brpc_clients_stay_connected(bed: &Bed) {
    let keepalive = Keepalive { interval: Duration::from_millis(200), deadline: Duration::from_millis(600) };
    let config = ListenConfig::default().connection(ConnectionConfig::default().keepalive(keepalive));
    let (service, _) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)).transport(config));
    let mut stream = connect(&server);
    stream.write_all(&call(1, "Echo", b"")).unwrap();
    assert_eq!(answer(&mut stream), Some((1, Code::OK)));
    // No event could replace the sleep.
    std::thread::sleep(keepalive.deadline * 2);
    stream.write_all(&call(2, "Echo", b"")).unwrap();
    assert_eq!(answer(&mut stream), Some((2, Code::OK)));
}

/// Frames above the limits of their receiver are skipped, wherever they are cut. Their calls and streams fail alone.
fn frames_above_a_limit_are_skipped(bed: &Bed) {
    let (service, _) = Service::new(Way::Inline);
    let limits = Limits::DEFAULT.max_body_size(50_000).max_meta_size(1000);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)).limits(limits));
    let mut stream = connect(&server);
    let metadata: Vec<_> =
        (0..100).map(|i| (Bytes::from(i.to_string()), Bytes::from_static(b"twenty bytes or more"))).collect();
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
    let long = |id| {
        let user_fields = metadata.as_slice().into();
        prpc(
            &RpcMeta { request: Some(request), correlation_id: id, user_fields, ..RpcMeta::default() },
            b"",
            &[7; 9000],
        )
    };
    let mut data = StreamFrameMeta::new(StreamFrameKind::Data, 4711, None);
    data.has_continuation = Some(false);
    let of_a_stream = [&data.encode_head(60_000, &Limits::DEFAULT).unwrap()[..], &[7; 60_000]].concat();
    for (round, pause_at) in [0, 5, 12, 40, 1000, 1012, 1013, 3000, 49_000, 70_000].into_iter().enumerate() {
        let id = 10 * round as i64;
        let all =
            [call(id, "Echo", &[0; 60_000]), long(id + 1), of_a_stream.clone(), call(id + 2, "Echo", b"\x0a\x02hi")]
                .concat();
        stream.write_all(&all[..pause_at]).unwrap();
        // The bytes before the pause are mostly read on their own.
        std::thread::sleep(Duration::from_millis(5));
        stream.write_all(&all[pause_at..]).unwrap();
        let answers = [(); 3].map(|()| answer(&mut stream).unwrap());
        assert_eq!(answers, [(id, Code::EMSGSIZE), (id + 1, Code::EREQUEST), (id + 2, Code::OK)], "cut at {pause_at}");
    }
    eventually("nothing of them is kept", || bed.server.pool().stats().receive_in_use == 0);
}

/// Invalid bytes close only their own connection, at once.
fn invalid_frames_close_only_their_connection(bed: &Bed) {
    let server = serve(bed);
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let header =
        |magic: &[u8; 4], body: u32, meta: u32| [&magic[..], &body.to_be_bytes(), &meta.to_be_bytes()].concat();
    let cases = [
        header(b"PRPC", 10, 11),
        header(b"PRPC", 1 << 30, u32::MAX),
        // It does not say which stream has lost it.
        header(b"STRM", u32::MAX, 0),
        b"HTTX/1.1 nothing of ours\r\n\r\n".to_vec(),
    ];
    let rest: Vec<Vec<u8>> =
        cases.iter().flat_map(|bad| [bad.clone(), [&call(1, "Echo", b"")[..], bad].concat()]).collect();
    for bad in rest {
        let mut stream = connect(&server);
        stream.write_all(&bad).unwrap();
        let mut back = Vec::new();
        let end = stream.read_to_end(&mut back);
        assert!(
            end.is_ok() || end.is_err_and(|e| e.kind() == std::io::ErrorKind::ConnectionReset),
            "still open: {bad:?}"
        );
    }
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    assert_eq!(client.caller().stats().connects, 1, "unharmed");
}

/// A server that answers each request with the result of `respond`. `None` ends the connection.
fn fake_server(respond: impl FnMut(&[u8]) -> Option<Vec<u8>> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut respond = respond;
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            stream.set_nodelay(true).unwrap();
            while let Some(frame) = read_frame(&mut stream) {
                let Some(response) = respond(&frame) else { break };
                if stream.write_all(&response).is_err() {
                    break;
                }
            }
        }
    });
    address
}

fn id_of(frame: &[u8]) -> i64 {
    match parse(frame, &Limits::DEFAULT) {
        Ok(Step::Prpc(head)) => head.meta.correlation_id,
        other => panic!("no request: {other:?}"),
    }
}

fn answer_meta(id: i64) -> RpcMeta<'static> {
    RpcMeta { response: Some(ResponseMeta::default()), correlation_id: id, ..RpcMeta::default() }
}

fn response(id: i64, message: &[u8], attachment: &[u8]) -> Vec<u8> {
    prpc(&answer_meta(id), message, attachment)
}

fn no_retry() -> RetryPolicy {
    let mut policy = RetryPolicy::default();
    policy.on = RetryOn::Never;
    policy
}

fn bad_responses_fail_alone(bed: &Bed) {
    let (mut step, bomb) = (0, bomb());
    let address = fake_server(move |frame| {
        let id = id_of(frame);
        step += 1;
        let good = response(id, b"\x0a\x02ok", b"");
        Some(match step {
            // Unknown and duplicate ids before and after the right one, and unknown signals.
            1 => [response(id + 1, b"", b""), response(-5, b"", b""), good.clone(), good, response(id, b"", b"")]
                .concat(),
            2 => response(id, b"\xff\xff", b""),
            3 => raw_frame(&[0x12, 0x00, 0x20, 0x00, 0x28, 0xe8, 0x07], b"x"),
            4 => [call(id, "Echo", b""), good].concat(),
            // The response to a known call claims an attachment that is longer than its frame.
            5 => {
                let meta = &good[FRAME_HEADER_LEN..good.len() - 4];
                raw_frame(&[meta, &[0x28, 0xe8, 0x07][..]].concat(), b"\x0a\x02ok")
            }
            6 => {
                let meta = RpcMeta { compress_type: 2, ..answer_meta(id) };
                prpc(&meta, &bomb, b"")
            }
            7 => prpc(&RpcMeta { compress_type: 77, ..answer_meta(id) }, b"", b""),
            8 => prpc(&RpcMeta { checksum_type: 1, checksum_value: b"1234", ..answer_meta(id) }, b"", b""),
            9 => raw_frame(&[&good[FRAME_HEADER_LEN..good.len() - 4], &[0xff; 20]].concat(), b"\x0a\x02ok"),
            10 => [&b"PRPC"[..], &10_u32.to_be_bytes(), &u32::MAX.to_be_bytes()].concat(),
            _ => vec![b'X'; 64],
        })
    });
    let builder = bed.channel_to(&address.parse().unwrap()).retry(no_retry()).max_message(2 << 20);
    let channel = builder.connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let within = |timeout| client.echo(EchoRequest::default()).timeout(timeout).blocking();
    let call = || within(CALL_TIMEOUT);
    assert_eq!(call().unwrap().payload, &b"ok"[..]);
    eventually("strays were counted", || channel.stats().stray_responses == 4);
    assert_eq!(call().unwrap_err().code(), Code::ERESPONSE);
    // The invalid frame names no waiting call. So the call times out, and the connection stays open.
    assert_eq!(within(Duration::from_millis(500)).unwrap_err().code(), Code::ERPCTIMEDOUT);
    assert_eq!(call().unwrap().payload, &b"ok"[..]);
    assert_eq!(channel.stats().stray_frames, 1);
    assert_eq!(channel.stats().connects, 1);
    for what in ["a long attachment", "a bomb", "an unknown compression", "a wrong checksum", "an invalid meta"] {
        assert_eq!(call().unwrap_err().code(), Code::ERESPONSE, "{what}");
    }
    assert_eq!((channel.stats().connects, channel.stats().in_flight), (1, 0), "the connection lives");
    for what in ["a meta longer than its frame", "no frame"] {
        let lost = call().unwrap_err();
        assert_eq!(lost.code(), Code::EPROTO, "{what}: {lost:?}");
    }
}

/// The server dies after each byte of its response. The call ends once, with an error, and the next one uses a new
/// connection.
fn a_call_ends_once_if_the_server_dies_within_its_response(bed: &Bed) {
    let whole = response(1 << 20, b"\x0a\x05hello", b"beside").len();
    let (tell, hear) = std::sync::mpsc::channel::<usize>();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let Some(frame) = read_frame(&mut stream) else { continue };
            let response = response(id_of(&frame), b"\x0a\x05hello", b"beside");
            let Ok(cut) = hear.recv() else { return };
            stream.write_all(&response[..cut.min(response.len())]).unwrap();
        }
    });
    let channel = bed.channel_to(&address.parse().unwrap()).retry(no_retry()).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    for cut in 0..whole + 3 {
        tell.send(cut).unwrap();
        let result = client.echo(EchoRequest::default()).blocking();
        match result {
            // Correlation ids become longer, so a few more bytes than `whole` may be necessary.
            Ok(response) => {
                assert!(cut >= whole, "a response that was cut off after {cut} of {whole} bytes");
                assert_eq!(
                    (response.payload.clone(), response.attachment().clone()),
                    ("hello".into(), Bytes::from_static(b"beside"))
                );
            }
            Err(status) => {
                assert!(cut < whole + 3, "{status:?}");
                assert!([Code::EEOF, Code::ECONNRESET].contains(&status.code()), "after {cut} bytes: {status:?}");
            }
        }
        assert_eq!(channel.stats().in_flight, 0);
    }
    drop((client, channel));
}

/// Closes the socket, with a reset if `reset` is set.
fn end(stream: TcpStream, reset: bool) {
    if reset {
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
    }
    drop(stream);
}

/// The server closes an idle connection, and the client sends the next call before it notices. No handler can have run,
/// so the channel repeats the call on a new connection.
fn a_call_is_repeated_if_the_server_closed_the_idle_connection(bed: &Bed) {
    // A dispatcher that is held up notices the close before it sends, and then needs only one attempt.
    assert!((0..20).any(|_| repeats_call_after_close(bed)));
}

fn repeats_call_after_close(bed: &Bed) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let channel = bed.channel_to(&format!("tcp://{}", listener.local_addr().unwrap()).parse().unwrap());
    let channel = channel.connect_lazy().unwrap();
    channel.block_on(channel.connected()).unwrap();
    let silent = listener.accept().unwrap().0;
    let (tell, hear) = std::sync::mpsc::channel();
    let client = EchoClient::new(channel.clone());
    bed.client.spawn_task(move || async move {
        // The dispatcher looks at its sockets after this task.
        drop(silent);
        let call = client.echo(EchoRequest::default()).into_future();
        tell.send(call.await).unwrap();
    });
    let mut next = listener.accept().unwrap().0;
    let id = id_of(&read_frame(&mut next).unwrap());
    next.write_all(&response(id, b"\x0a\x02ok", b"")).unwrap();
    let answer = hear.recv().unwrap().unwrap();
    assert_eq!(answer.payload, "ok");
    answer.stats().attempts == 2
}

/// The server dies after each byte of the request. The call ends once, with an error.
fn a_call_ends_once_if_the_server_dies_within_its_request(bed: &Bed) {
    let (tell, hear) = std::sync::mpsc::channel::<(usize, bool)>();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let Ok((cut, reset)) = hear.recv() else { return };
            let taken = stream.read_exact(&mut vec![0; cut]);
            taken.expect("the request is at least as long");
            end(stream, reset);
        }
    });
    let channel = bed.channel_to(&address.parse().unwrap()).retry(no_retry()).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    // The length of the shortest request. The others have a few more bytes for their ids.
    let whole = call(1 << 20, "Echo", b"\x0a\x05hello").len();
    for (cut, reset) in (1..whole).flat_map(|cut| [(cut, false), (cut, true)]) {
        // Not before the first byte. If the connection is closed before the request leaves, the call uses another one.
        tell.send((cut, reset)).unwrap();
        let result = client.echo(request("hello".into())).blocking();
        let status = result.expect_err("nobody answered");
        let broken = [Code::EEOF, Code::ECONNRESET, Code::from_wire(32)];
        assert!(broken.contains(&status.code()), "after {cut} bytes: {status:?}");
        assert_eq!((status.stats().unwrap().attempts, channel.stats().in_flight), (1, 0));
    }
}

/// The client dies after each byte of its request. Handlers run only for whole requests, and other clients are not
/// disturbed.
fn only_whole_requests_run_if_a_client_dies(bed: &Bed) {
    let (service, seen) = Service::new(Way::Local);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).connect_lazy().unwrap());
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    let whole = {
        let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
        let meta = RpcMeta { request: Some(request), correlation_id: 9, ..RpcMeta::default() };
        // The handler would take a minute, but the client has gone, so it is dropped.
        prpc(&meta, b"\x0a\x05hello\x10\xe0\xd4\x03", b"beside")
    };
    for (cut, reset) in (0..=whole.len()).flat_map(|cut| [(cut, false), (cut, true)]) {
        let mut stream = connect(&server);
        stream.write_all(&whole[..cut]).unwrap();
        end(stream, reset);
    }
    client.echo(request(bytes_of(1, 1))).blocking().unwrap();
    eventually("a whole request has arrived", || Seen::get(&seen.started) >= 3);
    eventually("nothing runs", || server.stats().running == 0 && server.stats().tasks == 2);
    let started = Seen::get(&seen.started);
    // After a reset, the server may never have read the last bytes.
    assert!(started == 3 || started == 4, "{started} handlers for whole requests");
    eventually("all have ended", || Seen::get(&seen.ended) + Seen::get(&seen.dropped) == Seen::get(&seen.started));
    assert_eq!((Seen::get(&seen.ended), client.caller().stats().connects), (2, 1), "unharmed");
}
