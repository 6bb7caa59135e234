//! A real etcd of three members, for an isolated case.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::cluster::outside::{Daemon, http, insist};

pub const HOSTS: [&str; 3] = ["127.0.0.1:32500", "127.0.0.1:32501", "127.0.0.1:32502"];

pub struct Members {
    running: [Option<Daemon>; 3],
    folder: tempfile::TempDir,
}

impl Members {
    pub fn new() -> Self {
        // A busy disk would stall etcd for longer than the leases last.
        crate::cluster::outside::sh("mount -t tmpfs tmpfs /dev/shm");
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(folder.path().join("secret"), "signs the tokens").unwrap();

        let mut members = Self { running: [None, None, None], folder };
        members.start();
        members
    }

    /// Starts those that do not run, and waits until all serve.
    pub fn start(&mut self) {
        let folder = self.folder.path().display();
        let peer = |at| format!("http://127.0.0.1:3251{at}");
        let all = [0, 1, 2].map(|at| format!("m{at}={}", peer(at))).join(",");

        for (at, member) in self.running.iter_mut().enumerate().filter(|(_, member)| member.is_none()) {
            let (host, peer) = (HOSTS[at], peer(at));
            *member = Some(Daemon::start(&format!(
                "etcd --name m{at} --data-dir {folder}/m{at} --initial-cluster {all} --pre-vote \
                 --listen-client-urls http://{host} --advertise-client-urls http://{host} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
                 --bcrypt-cost=4 --auth-token jwt,priv-key={folder}/secret,sign-method=HS256,ttl=3s"
            )));
        }

        for host in HOSTS {
            insist(host, "POST /v3/kv/range", &json!({ "key": encode("ready") }).to_string());
        }
    }

    pub fn kill(&mut self, member: usize) {
        self.running[member] = None;
    }

    pub fn freeze(&self, member: usize) {
        self.running[member].as_ref().unwrap().signal(rustix::process::Signal::STOP);
    }

    pub fn leader(&self) -> usize {
        let leads = |host: &&str| {
            let status: Value = insist(host, "POST /v3/maintenance/status", "{}").parse().unwrap();
            status["leader"] == status["header"]["member_id"]
        };
        std::iter::repeat_with(|| HOSTS.iter().position(leads)).flatten().next().unwrap()
    }
}

pub fn name(prefix: &str) -> String {
    format!("etcd://{}/{prefix}?leader", HOSTS.join(","))
}

pub fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

pub fn ask(path: &str, message: Value) -> Value {
    insist(HOSTS[0], &format!("POST /v3/{path}"), &message.to_string()).parse().unwrap()
}

/// The keys of an election, the oldest first.
pub fn keys(prefix: &str) -> Vec<Value> {
    let [key, end] = ["/", "0"].map(|last| encode(&format!("{prefix}{last}")));
    let range = json!({ "key": key, "range_end": end, "sort_target": "CREATE", "sort_order": "ASCEND" });
    ask("kv/range", range)["kvs"].as_array().cloned().unwrap_or_default()
}

/// Forgets all history.
pub fn compact() {
    let attempt = || {
        let revision = ask("kv/put", json!({ "key": encode("other") }))["header"]["revision"].take();
        http(HOSTS[0], "POST /v3/kv/compaction", &json!({ "revision": revision }).to_string()).is_ok()
    };
    testkit::wait::eventually("etcd compacts", attempt);
}
