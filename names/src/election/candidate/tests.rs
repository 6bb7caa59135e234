//! A candidate against a scripted member of etcd. A real one is a deposed leader only for moments that a test cannot choose.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Addresses, Key, Lease, Phase, SOON, Service, etcd};

fn answer(listener: &TcpListener, path: &str, body: &Value) {
    let mut socket = BufReader::new(listener.accept().unwrap().0);
    let head: Vec<_> = socket.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head[0].contains(path), "{head:?}");

    let len = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    socket.read_exact(&mut vec![0; len.unwrap()]).unwrap();
    write!(socket.get_mut(), "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{body}").unwrap();
}

/// Takes a step in which the candidate's key is the first. The renewal and the read report these terms of raft.
fn step(key: &mut Key, [of_renewal, of_read]: [u64; 2], ttl: u64) -> Duration {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("etcd://{}/meta", listener.local_addr().unwrap());
    let mut service = Service::of_etcd(&name, Addresses::default()).unwrap();
    service.base_patience = Duration::from_secs(30);

    let header = |term: u64| json!({ "revision": "9", "raft_term": term.to_string() });
    let renewal = json!({ "result": { "header": header(of_renewal), "TTL": ttl.to_string() } });
    let own = json!({ "key": etcd::key(&service, "/1f"), "create_revision": "7" });
    let range = json!({ "header": header(of_read), "kvs": [own] });
    std::thread::spawn(move || {
        answer(&listener, "/v3/lease/keepalive", &renewal);
        answer(&listener, "/v3/kv/range", &range);
    });

    key.step(&mut service).unwrap()
}

#[test]
fn a_renewal_by_a_deposed_leader_of_etcd_neither_begins_nor_extends_a_term() {
    let ttl = Duration::from_secs(1000);
    let mut key = Key { value: String::new(), ttl, lease: Some(Lease { id: 0x1f }), term: Arc::default() };

    let pause = step(&mut key, [2, 3], 1000);
    assert_eq!((key.term.phase(), pause), (Phase::Standby, SOON));

    step(&mut key, [3, 3], 1000);
    assert_eq!((key.term.phase(), key.term.token()), (Phase::Elected, 7));

    // The last renewal that counts leaves the term less than a second.
    step(&mut key, [3, 3], 1);
    step(&mut key, [3, 4], 1000);
    std::thread::sleep(Duration::from_secs(1));
    assert!(key.term.has_ended());
}
