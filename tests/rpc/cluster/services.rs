//! Consul, Nacos and remote files. Debian has no server of the first two, so each case plays its own, with answers in their
//! documented format.

#[path = "../../../fuzz/src/names.rs"]
mod fuzz;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::json;
use ucrpc_names::{cluster, register};

use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    consul_is_asked_with_blocking_queries,
    nacos_is_asked_with_a_login_on_old_and_new_paths,
    a_remote_file_is_fetched_without_redirects,
    mistakes_in_names_do_not_tell_the_password,
    no_cut_or_changed_answer_harms_a_parser,
];

/// Runs only if `UCRPC_CONSUL` has the `host:port` of an agent that tests may write to.
pub const WITH_CONSUL: &[Case] = cases![a_real_consul_is_followed];

struct Stage(TcpListener);

impl Stage {
    /// The stage, and a channel to a name in which `HOST` stands for it.
    fn new(bed: &Bed, name: &str) -> (Self, Channel) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let builder = cluster(name.replace("HOST", &listener.local_addr().unwrap().to_string())).unwrap();
        (Self(listener), lazy(bed, builder.wait_for_ready(true)))
    }

    /// Answers the next request, which must contain `expected`. Returns the request.
    #[track_caller]
    fn answer(&self, expected: &str, head: &str, body: impl ToString) -> String {
        let (mut socket, mut request) = (BufReader::new(self.0.accept().unwrap().0), String::new());
        while socket.read_line(&mut request).unwrap() > 2 {}
        let len = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        (&mut socket).take(len.unwrap_or(0)).read_to_string(&mut request).unwrap();
        assert!(request.contains(expected), "{request}");
        let body = body.to_string();
        let _ = write!(
            socket.get_ref(),
            "HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        request
    }
}

fn consul_is_asked_with_blocking_queries(bed: &Bed) {
    let ([a, b], (consul, channel)) = (replicas(bed), Stage::new(bed, "consul://secret@HOST/a%3Fb/c?dc=east"));
    let first = json!({
        "Node": { "Address": "127.0.0.1" },
        "Service": { "Address": "", "Port": a.port(), "Tags": ["0/2", "x"], "Weights": { "Passing": 3, "Warning": 1 } },
    });
    let second = json!({ "Node": {}, "Service": { "Address": "127.0.0.1", "Port": b.port(), "Tags": null } });
    let at = |index: u32| format!("200 OK\r\nX-Consul-Index: {index}");
    let from_start = "GET /v1/health/service/a%3Fb%2Fc?dc=east&stale=&passing=true HTTP";
    assert!(consul.answer(from_start, &at(7), json!([first])).contains("x-consul-token: secret"));
    comes_to(&channel, "a");
    assert_eq!((channel.health()[0].weight, &*channel.health()[0].tag), (3, "0/2"));
    consul.answer("&index=7&wait=30s", &at(9), json!([first, second]));
    comes_to(&channel, "ab");
    consul.answer("&index=9&", &at(2), "[]");
    refuses(&channel, "no server");
    for (head, body, why) in [
        ("500 Oops", "No cluster leader".to_owned(), "No cluster leader"),
        (&at(3), format!("[{first},"), "unexpected JSON"),
        (&at(3), " ".repeat(5 << 20), "4194304 bytes"),
    ] {
        consul.answer(from_start, head, body);
        refuses(&channel, why);
        comes_to(&channel, "ab");
    }
    consul.answer(from_start, &at(4), json!([second]));
    comes_to(&channel, "b");
}

fn a_real_consul_is_followed(bed: &Bed) {
    let ([a, b], host, name) = (replicas(bed), std::env::var("UCRPC_CONSUL").unwrap(), std::process::id());
    let put = |path: String, body: String| {
        let (mut socket, len) = (TcpStream::connect(&host).unwrap(), body.len());
        write!(socket, "PUT /v1/agent/service/{path} HTTP/1.0\r\nContent-Length: {len}\r\n\r\n{body}").unwrap();
        assert!(std::io::read_to_string(socket).unwrap().contains(" 200 "));
    };
    let channel = lazy(bed, cluster(format!("consul://{host}/ucrpc{name}")).unwrap().wait_for_ready(true));
    for (port, all) in [(a.port(), "a"), (b.port(), "ab")] {
        let (id, name) = (format!("ucrpc{port}"), format!("ucrpc{name}"));
        put("register".into(), json!({ "ID": id, "Name": name, "Address": "127.0.0.1", "Port": port }).to_string());
        comes_to(&channel, all);
    }
    for port in [a.port(), b.port()] {
        put(format!("deregister/ucrpc{port}"), String::new());
        comes_to(&channel, "b");
    }
}

fn nacos_is_asked_with_a_login_on_old_and_new_paths(bed: &Bed) {
    let ([a, b, c], (nacos, channel)) = (replicas(bed), Stage::new(bed, "nacos://me:a%26b@HOST/x&y?groupName=g"));
    let host = |at: &Replica, enabled, healthy| json!({ "ip": "127.0.0.1", "port": at.port(), "weight": 0.5, "enabled": enabled, "healthy": healthy });
    let login = nacos.answer("POST /nacos/v1/auth/login", "200 OK", json!({ "accessToken": "one", "tokenTtl": 0 }));
    assert!(login.ends_with("username=me&password=a%26b"), "{login}");
    let list =
        json!({ "cacheMillis": 1, "hosts": [host(&a, true, true), host(&b, false, true), host(&c, true, false)] });
    nacos.answer("GET /nacos/v1/ns/instance/list?groupName=g&serviceName=x%26y&accessToken=one ", "200 OK", list);
    comes_to(&channel, "a");
    assert_eq!(channel.health()[0].weight, 50);
    // The token has expired, and the server is Nacos 3 now.
    nacos.answer("/v1/auth/login", "500 Oops", "No static resource");
    nacos.answer("/v3/auth/user/login", "200 OK", json!({ "accessToken": "two", "tokenTtl": 18_000 }));
    nacos.answer("/v1/ns/", "410 Gone", "");
    nacos.answer("accessToken=two", "200 OK", json!({ "code": 10_001, "message": "access denied", "data": null }));
    refuses(&channel, "access denied");
    nacos.answer("/v3/auth/user/login", "200 OK", json!({ "accessToken": "three", "tokenTtl": 18_000 }));
    nacos.answer("/v3/client/ns/instance/list?", "200 OK", json!({ "code": 0, "data": [host(&b, true, true)] }));
    comes_to(&channel, "b");
}

fn a_remote_file_is_fetched_without_redirects(bed: &Bed) {
    let ([a, b], (web, channel)) = (replicas(bed), Stage::new(bed, "remotefile://http://HOST/lists/echo?v=1"));
    web.answer("GET /lists/echo?v=1 ", "302 Found\r\nLocation: /elsewhere", "");
    refuses(&channel, "302");
    web.answer("GET /lists/echo?v=1 ", "200 OK", format!("{a}\n{b} # second\n"));
    comes_to(&channel, "ab");
}

fn mistakes_in_names_do_not_tell_the_password(bed: &Bed) {
    let (stage, _) = Stage::new(bed, "mem://unused");
    let host = stage.0.local_addr().unwrap();
    for rest in ["", "/", "/a b", "/a#b", "x/a", ",/a"] {
        let error = cluster(format!("etcd://me:sesame@{host}{rest}")).unwrap_err().to_string();
        assert!(error.contains("write etcd://") && !error.contains("sesame"), "{error}");
    }
    let error = register(&format!("etcd://{host}/echo"), "0.0.0.0:8000", SECOND).unwrap_err();
    assert!(error.to_string().contains("an address of this host"), "{error}");
}

/// The name of each file begins with how many servers it has.
fn no_cut_or_changed_answer_harms_a_parser(_: &Bed) {
    let seed = std::env::var("UCRPC_SEED").map_or(7, |seed| seed.parse().unwrap());
    println!("UCRPC_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    for (target, parse) in [("server_list", fuzz::server_list as fn(&[u8]) -> _), ("name_service", fuzz::name_service)]
    {
        for file in std::fs::read_dir(format!("{}/fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"))).unwrap().flatten()
        {
            let (bytes, name) = (std::fs::read(file.path()).unwrap(), file.file_name().into_string().unwrap());
            assert!(name.starts_with(&format!("{}-", parse(&bytes))), "{name}");
            let is_json = b"[{".contains(&bytes[0]);
            (0..bytes.len()).for_each(|cut| assert!(parse(&bytes[..cut]) == 0 || !is_json, "{name}, cut at {cut}"));
            for _ in 0..1000 {
                let mut changed = bytes.clone();
                for _ in 0..rng.u8(1..4) {
                    changed[rng.usize(..bytes.len())] =
                        if rng.bool() { rng.u8(..) } else { *rng.choice(&bytes).unwrap() };
                }
                parse(&changed);
            }
        }
    }
}
