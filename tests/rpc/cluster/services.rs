//! Consul, Nacos and remote files. Each case plays its own server, with answers in the documented format.

#[path = "../../../fuzz/src/names.rs"]
mod fuzz;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::json;
use ucrpc_names::{cluster, register};

use super::outside::{Log, is_isolated};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    consul_is_asked_with_blocking_queries,
    consul_may_have_a_long_list_but_not_an_endless_one,
    consul_that_is_out_of_date_never_replaces_a_newer_list,
    consul_that_streams_is_not_taken_for_leaderless,
    nacos_is_asked_with_a_login_on_old_and_new_paths,
    nacos_is_asked_for_the_same_servers_on_both_paths,
    no_log_line_has_a_password_or_a_token,
    a_remote_file_is_fetched_without_redirects,
    mistakes_in_names_do_not_tell_the_password,
    no_cut_or_changed_answer_harms_a_parser,
];

/// They set variables, for which they run in a process of their own.
pub const ISOLATED: &[Case] = cases![real_settings_of_brpcs_users_come_from_the_environment];

struct Stage(TcpListener);

impl Stage {
    /// The stage, and a channel to a name in which `HOST` stands for it.
    fn new(bed: &Bed, name: &str) -> (Self, Channel) {
        Self::at(bed, TcpListener::bind("127.0.0.1:0").unwrap(), name)
    }

    fn at(bed: &Bed, listener: TcpListener, name: &str) -> (Self, Channel) {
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
    assert_eq!((channel.health()[0].weight, &*channel.health()[0].tag), (3, "0/2 x"));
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

fn consul_may_have_a_long_list_but_not_an_endless_one(bed: &Bed) {
    let list = |count: u16, output: usize| {
        let checks = json!([{ "Status": "passing", "Output": "x".repeat(output) }]);
        let one =
            |port| format!(r#"{{"Node":{{"Address":"127.0.0.1"}},"Service":{{"Port":{port}}},"Checks":{checks}}}"#);
        format!("[{}]", (1..=count).map(one).collect::<Vec<_>>().join(","))
    };
    for (body, expected) in [
        (list(1100, 4000), Ok(1100)),
        (list(10_000, 0), Ok(10_000)),
        (list(10_001, 0), Err("more than 10000 servers")),
        (list(1, 5 << 20), Err("an instance has more than")),
    ] {
        let (consul, channel) = Stage::new(bed, "consul://secret@HOST/echo");
        // The next query blocks.
        consul.answer("/echo?", "200 OK\r\nX-Consul-Index: 1", body);
        match expected {
            Ok(count) => eventually("all arrive", || channel.stats().lists == 1 && channel.health().len() == count),
            Err(why) => refuses(&channel, why),
        }
    }
}

fn consul_that_is_out_of_date_never_replaces_a_newer_list(bed: &Bed) {
    let ([a, b, c], (consul, channel)) = (replicas(bed), Stage::new(bed, "consul://secret@HOST,HOST/echo"));
    let list = |at: &Replica| json!([{ "Node": { "Address": "127.0.0.1" }, "Service": { "Port": at.port() } }]);
    let head = |index: u32, more: &str| format!("200 OK\r\nX-Consul-Index: {index}\r\nX-Consul-{more}");
    consul.answer("/echo?", &head(8, "Results-Filtered-By-ACLs: true"), "[]");
    refuses(&channel, "service:read");
    consul.answer("&index=8&wait=5s", &head(9, "KnownLeader: false"), list(&c));
    consul.answer("/echo?", &head(10, "LastContact: 20"), list(&a));
    comes_to(&channel, "a");
    consul.answer("&index=10&", &head(9, "KnownLeader: false"), list(&c));
    consul.answer("/echo?", &head(9, "LastContact: 60000"), list(&c));
    refuses(&channel, "out of date");
    consul.answer("/echo?", &head(11, "KnownLeader: false"), list(&b));
    comes_to(&channel, "b");
    assert_eq!(channel.stats().lists, 2);
}

fn consul_that_streams_is_not_taken_for_leaderless(bed: &Bed) {
    let ([a, b], (consul, channel)) = (replicas(bed), Stage::new(bed, "consul://secret@HOST/echo"));
    let list = |at: &Replica| json!([{ "Node": { "Address": "127.0.0.1" }, "Service": { "Port": at.port() } }]);
    let head = |index: u32, has_leader: bool, backend: &str| {
        format!(
            "200 OK\r\nX-Consul-Index: {index}\r\nX-Consul-KnownLeader: {has_leader}\r\nX-Consul-Query-Backend: {backend}"
        )
    };
    consul.answer("passing=true HTTP", &head(7, true, "blocking-query"), list(&a));
    consul.answer("&index=7&", &head(8, false, "streaming"), list(&b));
    consul.answer("&index=8&", &head(8, false, "streaming"), list(&b));
    comes_to(&channel, "b");
    assert_eq!(channel.stats().lists_refused, 0, "{:?}", channel.resolve_error());

    // Nothing has changed for a whole query, and only the other backend knows why.
    consul.answer("passing=true HTTP", &head(8, false, "blocking-query"), list(&b));
    refuses(&channel, "no contact with a leader");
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

fn nacos_is_asked_for_the_same_servers_on_both_paths(bed: &Bed) {
    let [a] = replicas(bed);
    let hosts = json!([{ "ip": "127.0.0.1", "port": a.port(), "metadata": { "tag": "0" } }]);
    for (name, old, new) in [
        (
            "g@@s?clusters=east,west",
            "/nacos/v1/ns/instance/list?groupName=g&serviceName=s&clusters=east%2Cwest ",
            "&clusterName=east%2Cwest ",
        ),
        (
            "s?clusterName=east&contextPath=/",
            "GET /v1/ns/instance/list?serviceName=s&clusters=east ",
            "=s&clusterName=east ",
        ),
        ("s?contextPath=/my-nacos/", "GET /my-nacos/v1/ns/instance/list?serviceName=s ", "=s&clusterName=%2C "),
    ] {
        let (nacos, channel) = Stage::new(bed, &format!("nacos://HOST/{name}"));
        // A failure of both says nothing about which one the host has.
        nacos.answer(old, "500 Oops", "busy");
        nacos.answer(new, "404 Not Found", "");
        refuses(&channel, "busy");
        nacos.answer(old, "410 Gone", "");
        assert!(
            nacos.answer(new, "200 OK", json!({ "code": 0, "data": hosts })).contains("/v3/client/ns/instance/list?")
        );
        comes_to(&channel, "a");
    }
}

fn real_settings_of_brpcs_users_come_from_the_environment(bed: &Bed) {
    const HOST: &str = "127.0.0.1:32560";
    if !is_isolated(&[("UCRPC_NACOS_ADDRESS", "http://127.0.0.1:32560/"), ("CONSUL_HTTP_TOKEN", "expired")]) {
        return;
    }
    let ([a], listener) = (replicas(bed), TcpListener::bind(HOST).unwrap());
    let (nacos, channel) = Stage::at(bed, listener, "nacos://serviceName=s&groupName=g&namespaceId=n");
    let hosts = json!({ "hosts": [{ "ip": "127.0.0.1", "port": a.port() }] });
    nacos.answer("/list?namespaceId=n&groupName=g&serviceName=s ", "200 OK", hosts);
    comes_to(&channel, "a");

    // A token that is meant for something else must not lock the channel out.
    let (consul, channel) = Stage::new(bed, "consul://HOST/echo");
    consul.answer("x-consul-token: expired", "403 Forbidden", "ACL not found");
    let list = json!([{ "Node": { "Address": "127.0.0.1" }, "Service": { "Port": a.port() } }]);
    assert!(!consul.answer("/echo?", "200 OK", list).contains("expired"));
    comes_to(&channel, "a");
}

fn no_log_line_has_a_password_or_a_token(bed: &Bed) {
    let (log, (nacos, channel)) = (Log::start(tracing::Level::TRACE), Stage::new(bed, "nacos://me:sesame%21@HOST/s"));
    nacos.answer("password=sesame", "200 OK", json!({ "accessToken": "sesame2", "tokenTtl": 600 }));
    nacos.answer("accessToken=sesame2", "502 Bad Gateway", "no route for /list?accessToken=sesame2");
    refuses(&channel, "accessToken=***");
    nacos.answer("accessToken=sesame2", "403 Forbidden", "token expired!");
    nacos.answer("password=sesame", "403 Forbidden", "me with sesame! or sesame%21 is unknown");
    refuses(&channel, "is unknown");
    let status = call(&channel).timeout(MS).blocking().unwrap_err();
    let said = format!("{} {status:?} {channel:?} {:?} {:?}", log.text(), channel.resolve_error(), channel.health());
    // ureq's lines have 16 bytes each, so they may cut a word in two.
    assert!(said.contains("is unknown") && !said.contains("sesame") && !said.contains("POST /nacos"), "{said}");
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
    for login in ["etcd+https://me:sesame", "etcdx://me:sesame x", "me:sesame", "http://me:sesame", "etcd:/me:sesame"] {
        let name = format!("{login}@{host}/a");
        let errors = [
            cluster(&name)
                .map_err(|error| error.to_string())
                .and_then(|it| it.connect_lazy().map_err(|error| error.to_string())),
            Channel::cluster(&name).connect_lazy().map_err(|error| format!("{error:?}")),
            Channel::builder(&*name).connect_lazy().map_err(|error| format!("{error:?}")),
        ];
        assert!(errors.iter().all(|error| error.as_ref().is_err_and(|error| !error.contains("sesame"))), "{errors:?}");
    }
    // This login ends at its slash, and its start looks like a host and a port.
    let (other, cut) = Stage::new(bed, "etcd://HOST/ame@HOST/a");
    other.answer("/v3/kv/range", "500 Oops", "");
    refuses(&cut, "etcd at host 1 (in a login, write %2F for /)");
    for (query, why) in [
        ("", "add ?tls_ca=FILE"),
        ("tls_ca=/nowhere", "/nowhere"),
        ("tls_ca=a&tls_key=b", "both"),
        ("tls_cafile=a", "only"),
    ] {
        let error = cluster(format!("etcd+https://me:sesame@{host}/a?{query}")).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("sesame"), "{error}");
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
