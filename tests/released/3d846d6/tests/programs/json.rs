//! Calls with JSON, as a shell script makes them, and the page of a channel's servers.

use std::{io::Write, net::TcpStream};

use serde_json::{Value, json};
use ucrpc_http::Http;

use super::*;

/// Sends one request, and returns the status and the body of the response. Each header ends with a line break.
pub fn ask(server: &Server, request: &str, headers: &str, body: &str) -> (u16, String) {
    let mut socket = TcpStream::connect(at(server)).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
    socket.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
    let response = std::io::read_to_string(socket).unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

#[test]
fn a_script_calls_with_json() -> Outcome {
    let http = Http::new().json(true).max_json(1000).allow_origin("https://ui.prod");
    let server = shard("a").protocol(http).start()?;
    let search = |headers: &str, body: &str| ask(&server, "POST /index.v1.Index/Search", headers, body);
    let parsed = |(status, body): (u16, String)| (status, serde_json::from_str::<Value>(&body).unwrap());

    let as_brpc = json!({ "hits": [{ "server_name": "a", "score": 4 }], "caller": "nobody over http" });
    assert_eq!(parsed(search("", r#"{"word": "four", "unknown": 1}"#)), (200, as_brpc.clone()));
    assert_eq!(parsed(ask(&server, "POST /Index/Search", "", r#"{"word": "four"}"#)), (200, as_brpc));
    let as_protobuf = json!({ "hits": [{ "serverName": "a", "score": "4" }], "caller": "nobody over http" });
    assert_eq!(parsed(search("Content-Type: application/proto-json\r\n", r#"{"word": "four"}"#)), (200, as_protobuf));

    let (status, text) = search("", r#"{"word": "miss a"}"#);
    assert!(status == 404 && text.contains("no such word"), "{status} {text}");
    assert_eq!(search("", r#"{"word": "#).0, 400);
    assert_eq!(search("", &json!({ "word": "w".repeat(1000) }).to_string()).0, 413);
    assert_eq!(search("Origin: https://ui.prod\r\n", "").0, 200);
    assert_eq!(search("Origin: https://other.prod\r\n", "").0, 403);
    assert_eq!(ask(&server, "GET /index.v1.Index/Search", "", "").0, 405);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_shows_the_servers_of_a_channel() -> Outcome {
    let [backend] = shards(["backend"]);
    let channel = Channel::cluster(format!("list://{}", at(&backend))).connect().await?;
    comes_to(&channel, "backend").await;
    let front = shard("front").protocol(Http::new().channel("index", &channel)).start()?;
    let (status, page) = ask(&front, "GET /servers", "", "");
    assert!(status == 200 && page.contains(&at(&backend)), "{status} {page}");
    Ok(())
}
