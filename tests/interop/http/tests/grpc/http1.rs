//! Calls with JSON on plain sockets: the limits of HTTP/1, what is counted, and what is refused.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpStream},
    sync::mpsc,
};

use ucrpc::{Dispatcher, DispatcherConfig};

use crate::*;

struct Client(BufReader<TcpStream>);

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Client {
    fn new(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(socket))
    }

    fn write(&mut self, text: &str) -> &mut Self {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
        self
    }

    /// Further headers may follow the first line.
    fn send(&mut self, line: &str, body: &str) -> &mut Self {
        let (line, headers) = line.split_at(line.find('\r').unwrap_or(line.len()));
        self.write(&format!(
            "{line} HTTP/1.1{headers}\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ))
    }

    fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(self.0.read_line(&mut head).unwrap(), 0, "the connection has ended after {head:?}");
        }
        head
    }

    fn answer(&mut self) -> Answer {
        let head = self.head();
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
        self.0.read_exact(&mut body).unwrap();
        Answer { status: head[9..12].parse().unwrap(), head, body: String::from_utf8(body).unwrap() }
    }

    fn ends(&mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
    }
}

pub(crate) fn ask(address: SocketAddr, line: &str, body: &str) -> Answer {
    Client::new(address).send(line, body).answer()
}

fn serve(http: Http) -> (Server, SocketAddr) {
    let server = Server::builder().service(MirrorServer::new(Mirror::default()));
    let server = server.service(EchoServiceServer::new(Mirror::default())).measure_latency(true);
    start(server.protocol(http.pages(true).grpc(true).json(true).allow_origin("https://ui.test")))
}

/// Blocks the dispatcher's thread until the result is dropped.
fn block(dispatcher: &Dispatcher) -> mpsc::SyncSender<()> {
    let (blocked, blocking) = mpsc::sync_channel(0);
    dispatcher.spawn_task(move || async move { blocking.iter().for_each(drop) });
    blocked.send(()).unwrap();
    blocked
}

const ECHO: &str = "POST /Mirror/Echo";
const UNTIL_ONE_HANGS: &str = r#"{"until_hanging":1}"#;

#[tokio::test(flavor = "multi_thread")]
async fn new_connections_end_no_running_call() {
    let (server, at) = serve(Http::new().max_connections(3));
    let mut running = vec![Client::new(at), Client::new(at)];
    running.iter_mut().for_each(|client| _ = client.send(ECHO, UNTIL_ONE_HANGS));
    PATIENTLY.until("two calls run", || server.stats().running == 2).await;
    let mut idle = Client::new(at);
    assert_eq!(idle.send("GET /health", "").answer().status, 200);
    // It takes the place of the idle one, although that is the youngest.
    running.push(Client::new(at));
    running[2].send(ECHO, UNTIL_ONE_HANGS);
    idle.ends();
    PATIENTLY.until("three calls run", || server.stats().running == 3).await;

    let mut surplus: Vec<_> = (0..50).map(|_| Client::new(at)).collect();
    surplus.iter_mut().for_each(|client| _ = client.send(ECHO, "{}"));
    for answer in surplus.iter_mut().map(Client::answer) {
        assert!(answer.status == 503 && answer.body.contains("max_connections"), "{answer:?}");
    }
    assert_eq!(ask(at, "GET /health", "").status, 200);
    assert!(ask(at, "GET /metrics", "").body.contains("ucrpc_server_refused_total{code=\"ELIMIT\"} 50\n"));

    let _hanging = tokio::spawn(async move { ucrpc_http_interop::tonic_client(at).echo(hang()).await });
    running.iter_mut().for_each(|client| assert_eq!(client.answer().status, 200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_keeps_its_place_until_it_has_left() {
    let (server, at) = serve(Http::new().max_connections(1));
    // This is more than the buffers of two sockets hold.
    let (mut slow, bytes) = (Client::new(at), prost::Message::encode_to_vec(&sized(30 << 20)));
    let head = format!("{ECHO} HTTP/1.1\r\nContent-Type: application/proto\r\nContent-Length: {}\r\n\r\n", bytes.len());
    slow.write(&head).0.get_mut().write_all(&bytes).unwrap();
    let head = slow.head();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert_eq!(ask(at, ECHO, "{}").status, 503);
    let stopping = tokio::spawn(async move { server.shutdown(PATIENCE).await });
    // This is longer than a page may take when the server stops.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let mut returned = vec![0; bytes.len()];
    slow.0.read_exact(&mut returned).unwrap();
    assert!(returned == bytes);
    drop(slow);
    soon(stopping).await.unwrap();
}

/// Each of these takes 10 s, so they share a test.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_requests_give_way_and_idle_connections_stay() {
    let [(_full, small), (_server, at)] = [1, 10].map(|most| serve(Http::new().max_connections(most)));
    let (mut idle, mut unfinished, mut upload) = (Client::new(at), Client::new(at), Client::new(small));
    upload.write(&format!("{ECHO} HTTP/1.1\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"));
    assert_eq!(upload.answer().status, 100);
    assert_eq!(ask(small, ECHO, "{}").status, 503);
    assert_eq!(idle.send(ECHO, "{}").answer().status, 200);
    unfinished.write("GET /health HTTP/1.1\r\nHost").ends();
    assert_eq!(idle.send(ECHO, "{}").answer().status, 200);
    assert_eq!(ask(small, ECHO, "{}").status, 200);
    assert_eq!(upload.answer().status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_crosses_the_stop_is_served() {
    let (server, at) = serve(Http::new());
    let (mut client, monitor) = (Client::new(at), server.monitor());
    assert_eq!(client.send(ECHO, "{}").answer().status, 200);
    let stopping = tokio::spawn(async move { server.shutdown(PATIENCE).await });
    monitor.stopping().await;
    let answer = client.send(ECHO, "{}").answer();
    assert!(answer.status == 200 && answer.head.contains("connection: close"), "{answer:?}");
    drop((client, monitor));
    soon(stopping).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_close_its_sending_half() {
    let (server, at) = serve(Http::new());
    for (line, body) in [("GET /health", ""), ("GET /metrics", ""), (ECHO, "{}")] {
        let mut client = Client::new(at);
        client.send(line, body).0.get_ref().shutdown(Shutdown::Write).unwrap();
        assert_eq!(client.answer().status, 200, "{line}");
        client.ends();
    }
    let dispatcher = server.monitor().background().unwrap();
    PATIENTLY.until("the connection closes", || server.monitor().connections().is_empty()).await;
    assert_eq!(dispatcher.stats().wake_detector_hits, 0);
}

#[test]
fn each_failed_call_is_counted_once() {
    let (_server, at) = serve(Http::new().max_json(100));
    for (line, body, status) in [
        (ECHO, "{x", 400),
        (ECHO, &*" ".repeat(200), 413),
        ("POST /Mirror/Echo\r\nOrigin: https://other.test", "{}", 403),
        ("POST /Mirror/Echo\r\nContent-Encoding: gzip", "{}", 415),
        ("POST /Mirror/Echo\r\ngrpc-timeout: soon", "{}", 400),
        ("POST /Mirror/Repeat", "{}", 501),
        ("POST /EchoService/Nothing", "{}", 404),
        ("POST /EchoService/Ask", r#"{"message":"attach"}"#, 500),
        (&format!("POST /EchoService/Ask\r\nlong: {}", "x".repeat(2000)), r#"{"message":"metadata long"}"#, 413),
        (ECHO, r#"{"fail":9}"#, 400),
        (ECHO, r#"{"fail":10}"#, 409),
        (ECHO, r#"{"fail":11}"#, 400),
        (ECHO, r#"{"fail":13}"#, 500),
        (ECHO, r#"{"fail":15}"#, 500),
    ] {
        assert_eq!(ask(at, line, body).status, status, "{line} {body}");
    }
    let metrics = ask(at, "GET /metrics", "").body;
    let counts = metrics.lines().filter(|line| line.starts_with("ucrpc_") && !line.ends_with(" 0"));
    let counts = counts.filter_map(|line| Some(line.split_once("code=\"")?.1.replace("\"}", "")));
    let expected = "EMSGSIZE 1, EINTERNAL 1, EINTERNAL 1, FAILED_PRECONDITION 1, ABORTED 1, OUT_OF_RANGE 1, DATA_LOSS 1, \
                    EPERM 1, EMSGSIZE 1, ENOMETHOD 2, EREQUEST 3";
    assert_eq!(counts.collect::<Vec<_>>().join(", "), expected);
    let aborted = ask(at, ECHO, r#"{"fail":10,"payload":"bG9zdA=="}"#);
    assert!(aborted.body == "aborted: lost\n" && aborted.head.contains("x-bd-error-code: 2001"), "{aborted:?}");
    assert!(
        ask(at, "GET /status", "").body.lines().any(|line| line.starts_with("ABORTED ") && line.contains("| aborted "))
    );
}

#[test]
fn no_call_runs_with_other_arguments_than_were_written_unless_the_server_is_lenient() {
    let ((server, strict), (_server, lenient)) = (serve(Http::new()), serve(Http::new().lenient_json(true)));
    for (line, body, fault, meaning) in [
        (ECHO, r#"{"count":1,"count":2}"#, "count is given twice", r#"{"count":2}"#),
        (ECHO, r#"{"Count":1}"#, "there is no field Count", "{}"),
        ("POST /Mirror/Echo?count=1", "", "the URL has a query", "{}"),
        ("POST /Mirror/Echo?count=1\r\nContent-Type: application/proto", "", "the URL has a query", ""),
    ] {
        let Answer { status, body: text, .. } = ask(strict, line, body);
        assert!(status == 400 && text.contains(fault) && text.contains("lenient_json"), "{line} {body}: {text}");
        let answer = ask(lenient, line, body);
        assert_eq!((answer.status, &*answer.body), (200, meaning));
    }
    assert_eq!(server.stats().started, 0);
    let answer = ask(strict, "POST /Mirror/Echo\r\nContent-Type: application/protobuf", r#"{"count":1}"#);
    assert!(answer.status == 400 && answer.body.contains("as application/json"), "{answer:?}");
}

#[test]
fn a_request_may_have_hundreds_of_headers_and_they_count() {
    let many = |count| (0..count).fold(ECHO.to_owned(), |line, number| format!("{line}\r\nk{number}: v"));
    let (_server, at) = serve(Http::new());
    assert_eq!([500, 520].map(|count| ask(at, &many(count), "{}").status), [200, 431]);
    let (_server, at) = start(builder().max_running_bytes(100_000));
    assert_eq!([10, 500].map(|count| ask(at, &many(count), "{}").status), [200, 503]);
}

#[test]
fn the_content_type_and_the_origin_shape_the_response() {
    let (_server, at) = serve(Http::new());
    let typed = "POST /Mirror/Echo\r\nContent-Type: application/protobuf";
    for (line, body, returned, header) in [
        (typed, "", "", "content-type: application/protobuf"),
        (typed, "\x10\x07", "\x10\x07", "content-type: application/protobuf"),
        (typed, "\n\t         ", "\n\t         ", "content-type: application/protobuf"),
        ("POST /Mirror/Echo\r\nOrigin: https://ui.test", "", "{}", "access-control-allow-credentials: true"),
        ("POST /Mirror/Echo\r\nOrigin: https://ui.test\r\necho: a", "", "{}", "x-content-type-options, echo\r"),
    ] {
        let answer = ask(at, line, body);
        assert!(answer.status == 200 && answer.body == returned && answer.head.contains(header), "{line} {answer:?}");
    }
    for path in ["/interop.Mirror/Echo/", "/interop.Mirror.Echo"] {
        let answer = ask(at, &format!("POST {path}"), "{}");
        assert!(answer.status == 405 && answer.body.contains("POST /package.Service/Method"), "{answer:?}");
    }
}

#[test]
fn a_connection_carries_calls_and_pages_whichever_it_begins_with() {
    for is_concurrent in [false, true] {
        let (_server, at) = start(builder().concurrent(is_concurrent));
        for first in [ECHO, "GET /health"] {
            let mut client = Client::new(at);
            assert_eq!(client.send(first, "").answer().status, 200);
            // A concurrent server converts the long ones on its workers.
            for quads in [1, 10_000, 200_000] {
                let json = format!(r#"{{"payload":"{}"}}"#, "AAAA".repeat(quads));
                assert!(client.send(ECHO, &json).answer().body == json, "{first}, {quads}");
                assert_eq!(client.send("GET /livez", "").answer().status, 200);
            }
        }
    }
}

#[test]
fn calls_stay_on_their_dispatcher_and_health_checks_do_not_wait_for_it() {
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let (_server, at) = start(builder().on(&dispatcher));
    let (mut caller, mut checker) = (Client::new(at), Client::new(at));
    assert_eq!(caller.send(ECHO, "{}").answer().status, 200);
    assert_eq!(checker.send("GET /health", "").answer().status, 200);
    assert_eq!(dispatcher.stats().opened_tcp, 1);

    let blocked = block(&dispatcher);
    caller.send(ECHO, "{}");
    let health = checker.send("GET /health", "").answer();
    drop(blocked);
    assert_eq!([health.status, caller.answer().status], [200, 200]);
}

#[test]
fn requests_that_arrive_together_with_the_end_of_the_input_are_all_answered() {
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let (_server, at) = start(builder().on(&dispatcher));
    let mut client = Client::new(at);
    assert_eq!(client.send(ECHO, "{}").answer().status, 200);

    let blocked = block(&dispatcher);
    let bodies = [1, 2, 3].map(|count| format!(r#"{{"count":{count}}}"#));
    bodies.iter().for_each(|body| _ = client.send(ECHO, body));
    client.0.get_ref().shutdown(Shutdown::Write).unwrap();
    drop(blocked);

    bodies.iter().for_each(|body| assert_eq!(client.answer().body, *body));
    client.ends();
}

#[test]
fn an_any_may_have_a_type_of_another_service() {
    let json = r#"{"any":{"@type":"type.googleapis.com/interop.Note","count":3}}"#;
    let (_server, at) = serve(Http::new());
    assert_eq!(ask(at, "POST /EchoService/Keep", json).body, json);
    let alone = Server::builder().service(EchoServiceServer::new(Mirror::default()));
    let (_server, at) = start(alone.protocol(Http::new().json(true)));
    let answer = ask(at, "POST /EchoService/Keep", json);
    assert!(answer.status == 400 && answer.body.contains("any: no schema has the type interop.Note"), "{answer:?}");
}

#[test]
fn haproxy_may_check_the_health_with_options() {
    let (server, at) = serve(Http::new());
    for (is_ready, status) in [(true, 200), (false, 503)] {
        server.set_ready(is_ready);
        for path in ["/health", "/"] {
            assert_eq!(Client::new(at).write(&format!("OPTIONS {path} HTTP/1.0\r\n\r\n")).answer().status, status);
        }
    }
    assert_eq!(ask(at, "OPTIONS /status", "").status, 405);
}
