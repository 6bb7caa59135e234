//! curl calls ucrpc's server, over HTTP/1 and HTTP/2.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

use ucrpc::{Dispatcher, DispatcherConfig};

use crate::*;

/// The status, the body and the headers.
pub(crate) fn curl(url: &str, args: &[&str]) -> (u16, String, String) {
    let output = Command::new("curl").args(["-qsSi", "--noproxy", "*", "-m", "120", url]).args(args).output().unwrap();
    let all = String::from_utf8_lossy(&output.stdout);
    let (head, body) = all.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{url} {args:?}: {output:?}"));
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned(), head.to_owned())
}

/// Checks the status in both versions of HTTP, and that the response has the text. Returns the body.
#[track_caller]
fn check(address: SocketAddr, path: &str, args: &[&str], status: u16, has: &str) -> String {
    let mut last = String::new();
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let (got, body, head) = curl(&format!("http://{address}{path}"), &[args, &[version]].concat());
        assert!(got == status && (body.contains(has) || head.contains(has)), "{args:?}\n{head}\n{body}");
        last = body;
    }
    last
}

const HELLO: &str = r#"{"message":"hello"}"#;
const ECHO: &str = "/EchoService/Echo";
const KEEP: &str = "/EchoService/Keep";
const ASK: &str = "/EchoService/Ask";

#[test]
#[ignore = "needs curl"]
fn curl_calls_as_brpcs_manual_shows() {
    let (_server, at) = start(builder());
    assert_eq!(check(at, ECHO, &["-d", HELLO], 200, "content-type: application/json"), HELLO);
    check(at, "/example.EchoService/Echo", &["-H", "Content-Type: application/json", "-d", HELLO], 200, HELLO);
    check(at, ECHO, &["-H", "Content-Type: application/proto", "-d", "\n\x02hi"], 200, "\n\x02hi");
    let record = r#"{"big_number":18446744073709551615,"colour":"BLUE","data":"AP8=","names":{"1":"a"},"at":"2020-01-02T03:04:05Z","ratio":0.30000000000000004}"#;
    for (sent, returned) in [
        (record, record),
        ("", "{}"),
        ("\u{feff}{\"bigNumber\":\"1\"}\r\n", r#"{"big_number":1}"#),
        (r#"{"inner":{"names":[{"key":1,"value":"a"}]}}"#, r#"{"inner":{"names":{"1":"a"}}}"#),
        (r#"{"pairs":{"a":1}}"#, r#"{"pairs":[{"key":"a","value":1}]}"#),
    ] {
        check(at, KEEP, &["-d", sent], 200, returned);
    }
    let strict = "Content-Type: application/proto-json";
    check(at, KEEP, &["-H", strict, "-d", r#"{"big_number":1}"#], 200, r#"{"bigNumber":"1"}"#);
    check(at, KEEP, &["-H", strict, "-d", r#"{"unknown":1}"#], 400, "unknown");
    check(at, "/Mirror/Echo", &["-H", "Echo-Me: a", "-d", ""], 200, "echo-me: a");
    let parent = "traceparent: 00-4bf92f3577b34da6000000000000002a-00f067aa0ba902b7-01";
    check(at, ASK, &["-H", parent, "-H", "log-id: 7", "-d", r#"{"message":"brpc trace"}"#], 200, "Some(42) Some(7)");
}

#[test]
#[ignore = "needs curl"]
fn errors_have_a_status_a_code_and_a_reason() {
    let (_server, at) = start(builder());
    let statuses =
        [(125, 500), (22, 400), (1008, 504), (2, 404), (17, 409), (1, 403), (2004, 503), (90, 413), (1004, 401)];
    for (code, status) in statuses {
        check(
            at,
            ASK,
            &["-d", &format!(r#"{{"message":"code {code}"}}"#)],
            status,
            &format!("x-bd-error-code: {code}"),
        );
    }
    let deep = r#"{"inner":"#.repeat(60) + "{}" + &"}".repeat(60);
    for (path, body, status, reason) in [
        (ECHO, "", 400, "the required field message is missing"),
        (ECHO, "<b>", 400, "nosniff"),
        (KEEP, "{} {}", 400, "line 1 column 4"),
        (KEEP, r#"{"big_number":18446744073709551616}"#, 400, "big_number: "),
        (KEEP, r#"{"inner":{"colour":"PINK"}}"#, 400, "inner.colour: "),
        (KEEP, &deep, 400, "60 deep"),
        (ASK, r#"{"message":"attach"}"#, 500, "attachment"),
        ("/EchoService/Nothing", "{}", 404, "not found"),
        ("/Mirror/Repeat", "{}", 501, "gRPC"),
    ] {
        check(at, path, &["-d", body], status, reason);
    }
    check(at, "/Mirror/Echo", &["-H", "grpc-timeout: 20m", "-d", r#"{"hang":true}"#], 504, "deadline");
    check(at, ECHO, &["-H", "Content-Type: application/grpc+json", "-d", HELLO], 415, "protobuf");
    let small = Server::builder().service(EchoServiceServer::new(Mirror::default()));
    let (_server, at) = start(small.protocol(Http::new().grpc(true).json(true).max_json(HELLO.len() - 1)));
    check(at, ECHO, &["-d", HELLO], 413, "max_json");
    check(at, ECHO, &["-H", "Transfer-Encoding: chunked", "-d", HELLO], 413, "max_json");
}

#[test]
#[ignore = "needs curl"]
fn a_foreign_web_page_is_refused() {
    let (server, at) = start(builder());
    for origin in ["https://other.test", "https://ui.test.other.test", "null", &format!("http://{at}")] {
        check(at, ECHO, &["-H", &format!("Origin: {origin}"), "-d", HELLO], 403, "allow_origin");
    }
    check(at, KEEP, &[], 405, "allow: POST");
    let (ours, allowed) = ("Origin: https://ui.test", "access-control-allow-origin: https://ui.test");
    check(at, ECHO, &["-H", ours, "-X", "OPTIONS"], 204, allowed);
    assert_eq!(server.stats().started, 0);
    check(at, ECHO, &["-H", ours, "-d", HELLO], 200, allowed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn calls_need_credentials_and_pages_keep_their_rules() {
    let (_server, at) = start(guarded().on(Dispatcher::spawn(DispatcherConfig::default().name("serving")).unwrap()));
    let token = "Authorization: Bearer of ada";
    check(at, ECHO, &["-d", HELLO], 401, "unknown token");
    check(at, ASK, &["-H", token, "-d", r#"{"message":"identity"}"#], 200, r#""ada""#);
    check(at, ASK, &["-H", token, "-d", r#"{"message":"thread"}"#], 200, "serving");
    check(at, "/livez", &[], 200, "OK\n");
    assert_eq!(check(at, "/metrics", &["-I"], 200, "text/plain"), "");
    check(at, "/vars/*started*", &[], 200, "started");
    check(at, "/status", &["-H", "Host: other.test"], 403, "this host");
    let (_server, at) = start(Server::builder().protocol(Http::new().grpc(true)));
    check(at, ECHO, &["-d", HELLO], 405, "Http::json(true)");
}

#[tokio::test]
async fn a_call_ends_with_its_client_and_has_the_whole_grace_period() {
    let (server, address) = start(builder());
    let post = |body: &str| {
        let mut socket = TcpStream::connect(address).unwrap();
        write!(socket, "POST /Mirror/Echo HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len())
            .unwrap();
        socket
    };
    let hanging = post(r#"{"hang":true}"#);
    ucrpc_http_interop::tonic_client(address).echo(until_hanging(1)).await.unwrap();
    let mut waiting = post(r#"{"until_hanging":0}"#);
    PATIENTLY.until("two calls run", || server.stats().running == 2).await;
    // Longer than a page may take.
    assert!(tokio::time::timeout(Duration::from_millis(1500), server.shutdown(PATIENCE)).await.is_err());
    drop(hanging);
    soon(server.stopped()).await;
    let mut response = String::new();
    waiting.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
