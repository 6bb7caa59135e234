//! Name services. Each test plays its own, with answers in the documented format.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    sync::mpsc::{Receiver, channel},
};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::*;

/// Starts an HTTP server that answers each request with the body whose key the request's first line contains. Requests
/// with the body `None` wait for ever. Returns its address, and the requests, each with its body as the last line.
fn name_service(answers: Vec<(&'static str, Option<String>)>) -> (String, Receiver<String>) {
    let (listener, (seen, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let mut waiting = Vec::new();
        for socket in listener.incoming().flatten() {
            let (mut socket, mut request) = (BufReader::new(socket), String::new());
            while socket.read_line(&mut request).unwrap() > 2 {}
            let len =
                request.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut socket).take(len.unwrap_or(0)).read_to_string(&mut request).unwrap();
            let answer = answers.iter().find(|(key, _)| request.lines().next().unwrap().contains(key));
            let answer = answer.unwrap_or_else(|| panic!("an unexpected request: {request}"));
            let _ = seen.send(request);
            let Some(body) = &answer.1 else {
                waiting.push(socket);
                continue;
            };
            let head =
                format!("HTTP/1.1 200 OK\r\nConnection: close\r\nX-Consul-Index: 7\r\nContent-Length: {}", body.len());
            let _ = write!(socket.get_ref(), "{head}\r\n\r\n{body}");
        }
    });
    (address, requests)
}

fn answer(body: Value) -> Option<String> {
    Some(body.to_string())
}

async fn follow(name: String, expected: &str) -> Channel {
    let channel = ucrpc_names::cluster(name).unwrap().timeout(LONG).connect().await.unwrap();
    comes_to(&channel, expected).await;
    channel
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_registers_in_etcd_and_a_client_finds_it() -> Outcome {
    let [a, b] = shards(["a", "b"]);
    let (etcd, requests) = name_service(vec![
        ("/v3/lease/grant", answer(json!({ "ID": "77", "TTL": "600" }))),
        ("/v3/kv/put", answer(json!({}))),
        ("/v3/lease/revoke", answer(json!({}))),
    ]);
    let (name, entry) = (format!("etcd://{etcd}/services/index"), format!("{} zone=b", at(&a)));
    let registration = ucrpc_names::register(&name, &entry, Duration::from_secs(600))?;
    let put = requests.try_iter().find(|request| request.contains("/v3/kv/put")).unwrap();
    let put: Value = serde_json::from_str(put.lines().last().unwrap())?;
    assert!(BASE64_STANDARD.decode(put["key"].as_str().unwrap())?.starts_with(b"services/index/"));
    assert_eq!(put["lease"], "77");
    drop(registration);
    assert!(requests.try_iter().any(|request| request.contains("/v3/lease/revoke")));

    // The second entry is as this release writes it.
    let recorded = json!({ "Addr": at(&b), "Metadata": "zone=c" }).to_string();
    let entries = json!([
        { "key": put["key"], "value": put["value"] },
        { "key": BASE64_STANDARD.encode("services/index/b"), "value": BASE64_STANDARD.encode(recorded) },
    ]);
    let range = answer(json!({ "header": { "revision": "5" }, "kvs": entries }));
    let (etcd, _) = name_service(vec![("/v3/kv/range", range), ("/v3/watch", None)]);
    let channel = follow(format!("etcd://{etcd}/services/index"), "ab").await;
    let mut tags: Vec<String> = channel.health().iter().map(|server| server.tag.to_string()).collect();
    tags.sort();
    assert_eq!(tags, ["zone=b", "zone=c"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn consul_nacos_and_a_remote_file_name_the_servers() {
    let [a, b] = shards(["a", "b"]);
    let service = json!({ "Address": "", "Port": port(&a), "Tags": ["0/2"], "Weights": { "Passing": 3 } });
    let passing = answer(json!([{ "Node": { "Address": "127.0.0.1" }, "Service": service }]));
    let (consul, requests) = name_service(vec![("index=7", None), ("/v1/health/service/index?", passing)]);
    let health = follow(format!("consul://secret@{consul}/index?dc=east"), "a").await.health();
    assert_eq!((health[0].weight, &*health[0].tag), (3, "0/2"));
    let request = requests.recv().unwrap().to_lowercase();
    assert!(request.contains("dc=east") && request.contains("x-consul-token: secret"), "{request}");

    let host = |server, healthy| json!({ "ip": "127.0.0.1", "port": port(server), "weight": 0.5, "enabled": true, "healthy": healthy });
    let hosts = answer(json!({ "hosts": [host(&a, false), host(&b, true)] }));
    let (nacos, _) = name_service(vec![("/nacos/v1/ns/instance/list?", hosts)]);
    assert_eq!(follow(format!("nacos://{nacos}/index?groupName=g"), "b").await.health()[0].weight, 50);

    let (web, _) = name_service(vec![("GET /lists/index ", Some(format!("{}\n{} # second\n", at(&a), at(&b))))]);
    follow(format!("remotefile://{web}/lists/index"), "ab").await;
    // Other names go to `Channel::cluster`.
    follow(format!("list://{}", at(&b)), "b").await;
}
