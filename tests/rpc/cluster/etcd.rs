//! Channels that follow a real etcd, which each case starts on ports of its own.

use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::process::Process;
use ucrpc_names::{cluster, register};

use super::outside::*;
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    etcd_puts_deletes_and_leases_arrive_soon,
    etcd_may_die_and_return,
    etcd_may_compact_past_the_watch,
    etcd_may_want_a_password,
    real_etcd_members_may_be_frozen_or_cut_off,
    real_etcd_gets_a_deleted_registration_again,
    real_etcd_may_want_tls,
    real_etcd_mistakes_are_explained,
];

pub(super) struct Etcd {
    child: Option<Process>,
    /// For clients, and for peers.
    hosts: [String; 2],
    data: tempfile::TempDir,
}

fn free_host(bed: &Bed) -> String {
    bed.fixed_address().host_port().unwrap().to_string()
}

impl Etcd {
    pub(super) fn new(bed: &Bed) -> Self {
        let mut etcd =
            Self { child: None, hosts: [free_host(bed), free_host(bed)], data: tempfile::tempdir().unwrap() };
        etcd.start();
        etcd
    }

    fn start(&mut self) {
        let [clients, peers] = self.hosts.each_ref().map(|host| format!("http://{host}"));
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(self.data.path().join("data")).stderr(Stdio::null()).stdout(Stdio::null());
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}"), "--max-txn-ops=1000", "--bcrypt-cost=4"]);
        command.args(["--heartbeat-interval=20", "--election-timeout=200"]);
        self.child = Some(command.spawn().expect("etcd runs: apt-get install etcd-server").into());
        eventually("etcd answers", || post(&self.hosts[0], "maintenance/status", &json!({})).is_some());
    }

    fn kill(&mut self) {
        self.child = None;
    }

    pub(super) fn name(&self) -> String {
        format!("etcd://{}/echo", self.hosts[0])
    }

    fn ask(&self, path: &str, message: Value) -> Value {
        let answer = post(&self.hosts[0], path, &message).unwrap();
        assert!(answer.get("error").is_none(), "{answer}");
        answer
    }

    fn put(&self, key: &str, value: impl ToString) -> Value {
        self.ask("kv/put", pair(key, value))
    }
}

pub(super) fn pair(key: &str, value: impl ToString) -> Value {
    json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value.to_string()) })
}

fn post(host: &str, path: &str, message: &Value) -> Option<Value> {
    let (mut socket, message, mut answer) = (TcpStream::connect(host).ok()?, message.to_string(), String::new());
    let request =
        format!("POST /v3/{path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {}\r\n\r\n{message}", message.len());
    socket.write_all(request.as_bytes()).and_then(|()| socket.read_to_string(&mut answer)).ok()?;
    serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()
}

#[track_caller]
fn soon(what: &str, took: Duration) {
    println!("{what}: seen after {took:.0?}");
    assert!(took < SOON, "{what} took {took:?}");
}

fn etcd_puts_deletes_and_leases_arrive_soon(bed: &Bed) {
    let ([a, b, c], etcd) = (replicas(bed), Etcd::new(bed));
    etcd.put("echo/a", &a);
    etcd.put("echo/broken", "{\"Addr\":");
    etcd.put("echo2/another service", &c);
    // Nobody listens at the first host.
    let name = format!("etcd://{},{}/echo", free_host(bed), etcd.hosts[0]);
    let channel = lazy(bed, cluster(&name).unwrap());
    comes_to(&channel, "a");
    etcd.put("echo/b", json!({ "Op": 0, "Addr": b.to_string(), "Metadata": { "zone": "b", "w": 3 } }));
    soon("put", comes_to(&channel, "ab"));
    assert!(channel.health().iter().any(|server| server.weight == 3 && &*server.tag == "w=3 zone=b"));
    etcd.ask("kv/deleterange", json!({ "key": BASE64_STANDARD.encode("echo/a") }));
    soon("delete", comes_to(&channel, "b"));

    let registered = register(&name, &format!("{a} 0/2"), 2 * SECOND).unwrap();
    let mut mortal = pair("echo/c", &c);
    mortal["lease"] = etcd.ask("lease/grant", json!({ "TTL": 3 }))["ID"].take();
    etcd.ask("kv/put", mortal.clone());
    soon("registration", comes_to(&channel, "abc"));
    let lists = channel.stats().lists;
    eventually("the lease runs out", || {
        who(slow_call(&channel, 20));
        etcd.ask("kv/range", json!({ "key": mortal["key"] })).get("kvs").is_none()
    });
    soon("expired lease", comes_to(&channel, "ab"));
    assert_eq!(channel.stats().lists, lists + 1, "the shorter lease was renewed in time");
    drop(registered);
    soon("dropped registration", comes_to(&channel, "b"));

    let (idle, put) = (lazy(bed, cluster(&name).unwrap()), |n| pair(&format!("echo/{n}"), format!("mem://{n}")));
    eventually("there is a list", || idle.health().len() == 1);
    drop(channel);
    etcd.ask("kv/txn", json!({ "success": (0..1000).map(|n| json!({ "request_put": put(n) })).collect::<Vec<_>>() }));
    let start = Instant::now();
    eventually("all arrive", || idle.health().len() == 1001);
    soon("1000 keys", start.elapsed());
    assert_eq!(who(call(&idle)), "b");
}

fn etcd_may_die_and_return(bed: &Bed) {
    let ([a, b, c], mut etcd) = (replicas(bed), Etcd::new(bed));
    etcd.put("echo/a", &a);
    let _registered = register(&etcd.name(), &b.to_string(), 3 * SECOND).unwrap();
    let channel = lazy(bed, cluster(etcd.name()).unwrap());
    comes_to(&channel, "ab");
    etcd.child.as_ref().unwrap().signal(Signal::STOP);
    comes_to(&channel, "ab");
    etcd.kill();
    refuses(&channel, "refused");
    comes_to(&channel, "ab");
    assert!(register(&etcd.name(), &c.to_string(), SECOND).is_err());
    etcd.start();
    etcd.put("echo/c", &c);
    soon("put after a restart", comes_to(&channel, "abc"));
    // Without its data, etcd has an empty list until the server registers again.
    etcd.kill();
    etcd.data = tempfile::tempdir().unwrap();
    etcd.start();
    comes_to(&channel, "b");
}

/// A proxy holds back the first watch, while the revisions that it asks for are compacted.
fn etcd_may_compact_past_the_watch(bed: &Bed) {
    static IS_OPEN: AtomicBool = AtomicBool::new(false);
    static SAW_COMPACTION: AtomicBool = AtomicBool::new(false);
    let ([a, b, c], etcd) = (replicas(bed), Etcd::new(bed));
    etcd.put("echo/a", &a);
    let see = |text: &str| {
        eventually("the watch may pass", || !text.contains("/v3/watch") || IS_OPEN.load(SeqCst));
        SAW_COMPACTION.fetch_or(text.contains("compact_revision"), SeqCst);
    };
    let channel = lazy(bed, cluster(format!("etcd://{}/echo", proxy(etcd.hosts[0].clone(), see))).unwrap());
    comes_to(&channel, "a");
    etcd.put("echo/b", &b);
    etcd.ask("kv/compaction", json!({ "revision": etcd.put("other", "")["header"]["revision"] }));
    IS_OPEN.store(true, SeqCst);
    soon("put before a compaction", comes_to(&channel, "ab"));
    assert!(SAW_COMPACTION.load(SeqCst));
    etcd.put("echo/c", &c);
    soon("put after a compaction", comes_to(&channel, "abc"));
}

fn etcd_may_want_a_password(bed: &Bed) {
    let ([a, b], etcd) = (replicas(bed), Etcd::new(bed));
    etcd.ask("auth/user/add", json!({ "name": "root", "password": "p@ss/\"" }));
    etcd.ask("auth/role/add", json!({ "name": "root" }));
    etcd.ask("auth/user/grant", json!({ "user": "root", "role": "root" }));
    etcd.ask("auth/enable", json!({}));
    let name = |password: &str| format!("etcd://root:{password}@{}/echo", etcd.hosts[0]);
    let error = register(&name("guess"), &a.to_string(), SECOND).unwrap_err().to_string();
    assert!(error.contains("authentication failed") && !error.contains("guess"), "{error}");
    let name = name("p%40ss%2F%22");
    let _a = register(&name, &a.to_string(), 10 * SECOND).unwrap();
    let channel = lazy(bed, cluster(&name).unwrap());
    comes_to(&channel, "a");
    let _b = register(&name, &b.to_string(), 10 * SECOND).unwrap();
    soon("put with a password", comes_to(&channel, "ab"));
    assert_eq!(channel.stats().lists_refused, 0, "{:?}", channel.resolve_error());
}

/// Starts a member on its own, in an isolated case. It also has plain HTTP at [`ALONE`].
pub(super) fn alone(folder: &std::path::Path, url: &str, more: &str) -> Daemon {
    let urls = format!("--listen-client-urls http://{ALONE}{url} --advertise-client-urls http://{ALONE}");
    let etcd = Daemon::start(&format!("etcd --data-dir {}/data {urls} {more}", folder.display()));
    insist(ALONE, "POST /v3/kv/put", &pair("ready", "").to_string());
    etcd
}

pub(super) const ALONE: &str = "127.0.0.1:32501";

pub(super) fn ask(path: &str, message: Value) -> Value {
    serde_json::from_str(&http(ALONE, &format!("POST /v3/{path}"), &message.to_string()).unwrap()).unwrap()
}

fn real_etcd_members_may_be_frozen_or_cut_off(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let ([a, b, c], there, folder) = (replicas(bed), SecondHost::new(), tempfile::tempdir().unwrap());
    let clients = ["10.9.2.2:32501", "127.0.0.1:32502", "127.0.0.1:32503"];
    let peers = ["http://10.9.1.2:32511", "http://10.9.1.1:32512", "http://10.9.1.1:32513"];
    let members = [0, 1, 2].map(|at| {
        let (prefix, client, peer) = (if at == 0 { there.prefix() } else { String::new() }, clients[at], peers[at]);
        Daemon::start(&format!(
            "{prefix} etcd --name m{at} --data-dir {}/m{at} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
             --initial-cluster m0={},m1={},m2={}",
            folder.path().display(),
            peers[0],
            peers[1],
            peers[2]
        ))
    });
    // Each server has a key of its own. A put that timed out at a frozen leader can be committed when that member runs again.
    let add = |host, server: &Replica| {
        insist(host, "POST /v3/kv/put", &pair(&format!("echo/{}", server.port()), server).to_string())
    };
    let name = format!("etcd://{}/echo", clients.join(","));
    add(clients[0], &a);
    let channel = lazy(bed, cluster(&name).unwrap());
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    members[0].signal(Signal::STOP);
    add(clients[2], &b);
    comes_slowly_to(&channel, 20 * SECOND, &[&a, &b]);
    let registered = register(&name, &c.to_string(), 60 * SECOND).unwrap();
    comes_slowly_to(&channel, 20 * SECOND, &[&a, &b, &c]);
    drop((registered, channel));
    members[0].signal(Signal::CONT);
    eventually("the thread ends before its watch", || watches() == 0);

    add(clients[0], &a);
    let channel = lazy(bed, cluster(&name).unwrap());
    comes_slowly_to(&channel, 20 * SECOND, &[&a, &b]);
    there.cut_off();
    add(clients[2], &c);
    comes_slowly_to(&channel, 20 * SECOND, &[&a, &b, &c]);

    // An outage of all members is logged once.
    let log = Log::start(tracing::Level::WARN);
    drop(members);
    let refusals = |error: String| error.matches("refused").count();
    eventually("all refuse", || channel.resolve_error().is_some_and(|error| refusals(error.to_string()) == 3));
    let (lines, refused) = (log.text().lines().count(), channel.stats().lists_refused);
    eventually("each is asked twice more", || channel.stats().lists_refused >= refused + 6);
    assert_eq!(log.text().lines().count(), lines, "{}", log.text());
    comes_to(&channel, "abc");
}

fn real_etcd_gets_a_deleted_registration_again(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let (folder, log) = (tempfile::tempdir().unwrap(), Log::start(tracing::Level::WARN));
    let ([a], _etcd, name) = (replicas(bed), alone(folder.path(), "", ""), format!("etcd://{ALONE}/echo"));
    let key = json!({ "key": BASE64_STANDARD.encode(format!("echo/{a} 5")) });
    let lease = || ask("kv/range", key.clone())["kvs"][0]["lease"].clone();
    let enter = || register(&name, &format!("{a} 5"), 600 * SECOND).unwrap();
    let (registered, own) = (enter(), lease());
    let returns = || {
        eventually("the key is back under its lease", || {
            std::thread::sleep(50 * MS);
            lease() == own
        });
    };
    assert!(own.is_string());
    // A second process for the same address starts, and ends.
    drop(enter());
    returns();
    ask("kv/deleterange", key.clone());
    returns();
    assert_eq!(log.text().matches("was deleted from etcd").count(), 2, "{}", log.text());
    let channel = lazy(bed, cluster(&name).unwrap());
    comes_to(&channel, "a");
    assert_eq!(weights(&channel), [("5".to_owned(), 5)]);
    drop(registered);
    assert!(lease().is_null());
}

fn real_etcd_may_want_tls(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let ([a, b], folder, elsewhere) = (replicas(bed), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (keys, log) = (Keys::new(folder.path()), Log::start(tracing::Level::INFO));
    let Keys { authority, certificate, key } = &keys;
    let files = format!("--cert-file {certificate} --key-file {key} --trusted-ca-file {authority} --client-cert-auth");
    let _etcd = alone(folder.path(), ",https://127.0.0.1:32502", &files);
    let name = |query: &str| format!("etcd+https://127.0.0.1:32502/echo?{query}");
    let _a = register(&name(&keys.query()), &a.to_string(), 60 * SECOND).unwrap();
    // With a second host, each silence of the watch is a read that times out. The session must survive that.
    let both = format!("etcd+https://127.0.0.1:32502,localhost:32502/echo?{}&tls_name=names.test", keys.query());
    let channel = lazy(bed, cluster(both).unwrap());
    comes_to(&channel, "a");
    let ranges = || {
        let metrics = insist(ALONE, "GET /metrics", "");
        std::thread::sleep(200 * MS);
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("etcd_debugging_mvcc_range_total ")?.parse::<u32>().ok())
            .unwrap()
    };
    let before = ranges();
    eventually("the member is probed", || ranges() >= before + 3);
    ask("kv/put", pair("echo/b", &b));
    comes_to(&channel, "ab");
    assert!(!log.text().contains("the next host"), "{}", log.text());

    for (name, why) in [
        (name(&Keys::new(elsewhere.path()).query()), "TLS: "),
        (name(&format!("{}&tls_name=other.test", keys.query())), "other.test"),
        (name(&format!("tls_ca={authority}")), "TLS: "),
        ("etcd://127.0.0.1:32502/echo".to_owned(), "write etcd+https://"),
        (format!("etcd+https://{ALONE}/echo?{}", keys.query()), "TLS: "),
    ] {
        refuses(&lazy(bed, cluster(name).unwrap()), why);
    }
}

fn real_etcd_mistakes_are_explained(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let ([a], folder, log) = (replicas(bed), tempfile::tempdir().unwrap(), Log::start(tracing::Level::WARN));
    let (_etcd, follow) =
        (alone(folder.path(), "", "--bcrypt-cost=4"), |name: String| lazy(bed, cluster(name).unwrap()));
    for (key, metadata) in [("date", json!(1_766_662_000)), ("weight", json!({ "weight": 5 })), ("text", json!("7"))] {
        ask("kv/put", pair(&format!("/services/echo/{key}"), json!({ "Addr": a.to_string(), "Metadata": metadata })));
    }
    ask("kv/put", pair("/services/echo/typo", "no-port"));
    refuses(&follow(format!("etcd://{ALONE}/services/echo")), "write etcd://HOSTS//services/echo");
    let channel = follow(format!("etcd://{ALONE}//services/echo"));
    comes_to(&channel, "aaa");
    assert_eq!(
        weights(&channel),
        [("1766662000", 1), ("7", 7), ("weight=5", 5)].map(|(tag, weight)| (tag.to_owned(), weight))
    );
    ask("kv/put", pair("/services/echo/more", &a));
    comes_to(&channel, "aaaa");
    assert_eq!(log.text().matches("key /services/echo/typo: ").count(), 1, "{}", log.text());

    let (at, file) = (folder.path().display(), folder.path().join("etcd.yml"));
    let urls = "listen-client-urls: http://127.0.0.1:32502\nadvertise-client-urls: http://127.0.0.1:32502";
    let peers = "listen-peer-urls: http://127.0.0.1:32512\nenable-grpc-gateway: false";
    std::fs::write(&file, format!("data-dir: {at}/other\n{urls}\n{peers}\n")).unwrap();
    let _without_gateway = Daemon::start(&format!("etcd --config-file {}", file.display()));
    refuses(&follow("etcd://127.0.0.1:32502/echo".to_owned()), "enable-grpc-gateway");

    ask("auth/user/add", json!({ "name": "root", "password": "right" }));
    ask("auth/role/add", json!({ "name": "root" }));
    ask("auth/user/grant", json!({ "user": "root", "role": "root" }));
    ask("auth/enable", json!({}));
    let (began, wrong) = (Instant::now(), follow(format!("etcd://root:sesame@{ALONE}/echo")));
    refuses(&wrong, "authentication failed");
    eventually("it tries again", || wrong.stats().lists_refused >= 8);
    // A busy machine only makes this longer.
    assert!(began.elapsed() > 3 * SECOND && !log.text().contains("sesame"), "the pauses do not grow: {}", log.text());
}
