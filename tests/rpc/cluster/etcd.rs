//! Channels that follow a real etcd, which each case starts on ports of its own.

use std::process::{Child, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use ucrpc_names::{cluster, register};

use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    etcd_puts_deletes_and_leases_arrive_soon,
    etcd_may_die_and_return,
    etcd_may_compact_past_the_watch,
    etcd_may_want_a_password,
];

pub(super) struct Etcd {
    child: Option<Child>,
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
        self.child = Some(command.spawn().expect("etcd runs: apt-get install etcd-server"));
        eventually("etcd answers", || post(&self.hosts[0], "maintenance/status", &json!({})).is_some());
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = (child.kill(), child.wait());
        }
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

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}

fn pair(key: &str, value: impl ToString) -> Value {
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
    kill_process(Pid::from_child(etcd.child.as_ref().unwrap()), Signal::STOP).unwrap();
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
