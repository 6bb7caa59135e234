//! Other people's servers for the cases of name services, and the namespaces in which they run.

use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::{process::Process, wait::Wait};

use super::*;

/// Runs the current case again in network, mount and process namespaces of its own, with these variables. Returns true there, and
/// false here after it has passed. Nothing in there can reach this host's network, or outlive the case.
pub(super) fn is_isolated(variables: &[(&str, &str)]) -> bool {
    const INSIDE: &str = "UCRPC_ISOLATED";
    if std::env::var_os(INSIDE).is_some() {
        sh("ip link set lo up");
        return true;
    }
    let mut command = Command::new("unshare");
    command.arg(if rustix::process::geteuid().is_root() { "-nmpf" } else { "-Urnmpf" });
    command.args(["--kill-child", "--mount-proc"]).arg(std::env::current_exe().unwrap());
    for inherited in ["CONSUL_HTTP_TOKEN", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"] {
        command.env_remove(inherited);
    }
    let status = command.env(INSIDE, "1").envs(variables.iter().copied()).status().expect("unshare runs");
    assert!(status.success(), "in its namespaces, the case ended with {status}");
    false
}

#[track_caller]
pub(super) fn sh(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

/// A process that is killed when this is dropped, and the file with its log. A case that fails prints the end of that log.
pub(super) struct Daemon(Process, tempfile::NamedTempFile);

impl Daemon {
    /// The words of `line` are the program and its arguments.
    pub(super) fn start(line: &str) -> Self {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        let log = tempfile::NamedTempFile::new().unwrap();
        let child =
            command.args(words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.reopen().unwrap()).spawn();
        Self(
            child.unwrap_or_else(|error| panic!("{line}: {error}; `cargo xtask test cluster` installs it")).into(),
            log,
        )
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.0.signal(signal);
    }

    pub(super) fn id(&self) -> u32 {
        self.0.id()
    }

    /// A process that only keeps a new network namespace, in which [`Self::prefix`] runs commands.
    pub(super) fn namespace() -> Self {
        let keeper = Self::start("unshare -n sleep 900");
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).unwrap();
        eventually("it has its namespace", || namespace(&keeper.id().to_string()) != namespace("self"));
        keeper
    }

    /// The start of a command that runs in the network namespace of this process.
    pub(super) fn prefix(&self) -> String {
        format!("nsenter -t {} -n", self.id())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.1).unwrap_or_default();
            let end: Vec<_> = log.lines().skip(log.lines().count().saturating_sub(40)).collect();
            println!(
                "process {} has the exit status {:?}, and logged:\n{}",
                self.0.id(),
                self.0.try_wait(),
                end.join("\n")
            );
        }
    }
}

/// A second host for an [isolated](is_isolated) test. Peers connect from 10.9.1.1 to 10.9.1.2, and clients connect to 10.9.2.2.
pub(super) struct SecondHost(Daemon);

impl SecondHost {
    pub(super) fn new() -> Self {
        let host = Self(Daemon::namespace());
        let (pid, there) = (host.0.id(), host.prefix());
        sh(&format!(
            "{there} ip link set lo up
             for i in 1 2; do
                 ip link add v$i type veth peer name w$i netns {pid}; ip addr add 10.9.$i.1/24 dev v$i; ip link set v$i up
                 {there} ip addr add 10.9.$i.2/24 dev w$i; {there} ip link set w$i up
             done"
        ));
        host
    }

    /// The start of a command that runs there.
    pub(super) fn prefix(&self) -> String {
        self.0.prefix()
    }

    /// Cuts its link to its peers. Its clients still reach it.
    pub(super) fn cut_off(&self) {
        sh("ip link set v1 down");
    }
}

/// The body of a successful answer. `start` is the method and the path.
pub(super) fn http(host: &str, start: &str, body: &str) -> Result<String, String> {
    http_with(host, start, "", body)
}

/// Makes a request to etcd as the user `root` with the password `right`, and returns the answer.
pub(super) fn as_root(host: &str, path: &str, message: &Value) -> Result<Value, String> {
    let login = json!({ "name": "root", "password": "right" }).to_string();
    let login: Value = http(host, "POST /v3/auth/authenticate", &login)?.parse().unwrap();
    let header = format!("Authorization: {}\r\n", login["token"].as_str().unwrap());
    Ok(http_with(host, &format!("POST /v3/{path}"), &header, &message.to_string())?.parse().unwrap())
}

/// Adds the user of [`as_root`] to etcd, which is the last step before `auth/enable`.
pub(super) fn add_root(host: &str) {
    for (path, message) in [
        ("user/add", json!({ "name": "root", "password": "right" })),
        ("role/add", json!({ "name": "root" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
    ] {
        // An attempt that has timed out may have taken effect.
        Wait::up_to(60 * SECOND).every(100 * MS).blocking(path, || {
            let answer = http(host, &format!("POST /v3/auth/{path}"), &message.to_string());
            answer.or_else(|error| if error.contains("already exists") { Ok(error) } else { Err(error) })
        });
    }
}

/// A request to etcd for the keys below `prefix/`.
pub(super) fn below(prefix: &str) -> Value {
    let [key, end] = ["/", "0"].map(|last| BASE64_STANDARD.encode(format!("{prefix}{last}")));
    json!({ "key": key, "range_end": end })
}

/// Each of the `headers` ends with CRLF.
fn http_with(host: &str, start: &str, headers: &str, body: &str) -> Result<String, String> {
    let exchange = || {
        let mut socket = TcpStream::connect(host)?;
        socket.set_read_timeout(Some(10 * SECOND))?;
        let request =
            format!("{start} HTTP/1.0\r\nHost: {host}\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
        socket.write_all(request.as_bytes())?;
        std::io::read_to_string(socket)
    };
    let answer = exchange().map_err(|error| error.to_string())?;
    let body = answer.split_once("\r\n\r\n").filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    body.map(|(_, body)| body.to_owned()).ok_or(answer.clone())
}

/// Repeats a request until it succeeds, while the server starts or elects a leader.
#[track_caller]
pub(super) fn insist(host: &str, start: &str, body: &str) -> String {
    Wait::up_to(60 * SECOND).every(100 * MS).blocking(start, || http(host, start, body))
}

/// As [`comes_to`] for a change that takes seconds, without keeping a core busy.
#[track_caller]
pub(super) fn comes_slowly_to(channel: &Channel, within: Duration, servers: &[&Replica]) {
    let (began, mut expected) = (Instant::now(), servers.iter().map(|server| server.port()).collect::<Vec<_>>());
    expected.sort_unstable();
    Wait::up_to(within).every(20 * MS).blocking(&format!("the ports are {expected:?}"), || {
        let mut ports: Vec<_> = channel.health().iter().map(|at| at.address.host_port().unwrap().port).collect();
        ports.sort_unstable();
        holds(ports == expected, || (ports, channel.resolve_error()))
    });
    println!("the list has changed after {:.1?}", began.elapsed());
    comes_to(channel, &servers.iter().map(|server| &*server.mood.name).collect::<String>());
}

/// The tags and weights of a channel's servers, sorted.
pub(super) fn weights(channel: &Channel) -> Vec<(String, u32)> {
    let mut all: Vec<_> = channel.health().iter().map(|server| (server.tag.to_string(), server.weight)).collect();
    all.sort();
    all
}

/// How many threads of this process follow a name.
pub(super) fn watches() -> usize {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    threads
        .filter(|at| std::fs::read_to_string(at.path().join("comm")).is_ok_and(|name| name == "ucrpc-names\n"))
        .count()
}

/// All lines that this process logs, also through the crate `log`.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    pub(super) fn start(level: tracing::Level) -> Self {
        let (log, lines) = (Self::default(), tracing_subscriber::fmt().with_ansi(false).with_max_level(level));
        let writer = log.clone();
        tracing::subscriber::set_global_default(lines.with_writer(move || writer.clone()).finish()).unwrap();
        tracing_log::LogTracer::init().unwrap();
        log
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Files for a server and a client with TLS, below a folder.
pub(super) struct Keys {
    pub(super) authority: String,
    pub(super) certificate: String,
    pub(super) key: String,
}

impl Keys {
    pub(super) fn new(folder: &std::path::Path) -> Self {
        let authority = testkit::certs::Authority::new("name service");
        let [certificate, key] = authority.issue(&["names.test"]).write(folder, "own");
        Self { authority: authority.write(folder), certificate, key }
    }

    /// The options of a name that uses them.
    pub(super) fn query(&self) -> String {
        format!("tls_ca={}&tls_cert={}&tls_key={}", self.authority, self.certificate, self.key)
    }
}
