//! One outage of a name service at a time: of a member behind one name, of DNS, and of logins. `partitions` combines them.

use std::cell::Cell;
use std::io::{BufRead, BufReader};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::{certs::Authority, scale::scaled, wait::Wait};
use ucrpc_names::{Election, cluster, register};

use super::dns::Dnsmasq;
use super::etcd::{ALONE, alone, ask, pair};
use super::outside::*;
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    a_connection_to_a_failed_member_is_left,
    a_slow_login_is_awaited_and_its_token_outlasts_an_outage,
    a_token_of_nacos_outlasts_an_outage,
    a_registration_is_dropped_during_a_slow_login,
    real_name_services_are_tried_at_each_address_and_without_dns,
    real_etcd_has_changes_that_a_watch_has_missed,
    real_etcd_takes_all_logins_after_a_restart,
    real_etcd_is_restored_to_before_a_token,
    real_etcd_refuses_a_common_name,
];

const SLOWLY: Wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(100));

const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// Plays a name service that keeps its connections open. `answer` gets the number of the connection and the head of a request, and
/// returns the status and the body.
fn play(host: &str, answer: impl Fn(usize, &str) -> (&'static str, Value) + Send + Sync + 'static) -> SocketAddr {
    let (listener, answer) = (TcpListener::bind(host).unwrap(), Arc::new(answer));
    let address = listener.local_addr().unwrap();
    let serve = move |number, socket: TcpStream| -> std::io::Result<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let mut head = String::new();
            while socket.read_line(&mut head)? > 2 {}
            if head.is_empty() {
                return Ok(());
            }
            let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            socket.read_exact(&mut vec![0; len.unwrap_or(0)])?;

            let (status, body) = answer(number, &head);
            let body = body.to_string();
            let text = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            socket.get_mut().write_all(text.as_bytes())?;
        }
    };
    std::thread::spawn(move || {
        for (number, socket) in listener.incoming().flatten().enumerate() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(number, socket));
        }
    });
    address
}

/// What a healthy etcd, Consul or Nacos answers if its only server has this port. A watch of etcd ends at once.
fn healthy(head: &str, port: u16) -> (&'static str, Value) {
    let mut entry = pair("echo/a", format!("127.0.0.1:{port}"));
    entry["create_revision"] = "1".into();
    let body = match head.split([' ', '?']).nth(1).unwrap() {
        "/v3/kv/range" => json!({ "header": { "revision": "1" }, "kvs": [entry], "count": "1" }),
        "/v3/watch" => json!({ "result": { "canceled": true, "compact_revision": "1" } }),
        "/v3/lease/grant" => json!({ "ID": "7" }),
        "/v3/lease/keepalive" => json!({ "result": { "TTL": "600" } }),
        "/v1/health/service/echo" => json!([{ "Node": { "Address": "127.0.0.1" }, "Service": { "Port": port } }]),
        "/nacos/v1/ns/instance/list" => json!({ "cacheMillis": 200, "hosts": [{ "ip": "127.0.0.1", "port": port }] }),
        _ => json!({}),
    };
    (OK, body)
}

const SCHEMES: [&str; 3] = ["etcd", "consul", "nacos"];

fn a_connection_to_a_failed_member_is_left(bed: &Bed) {
    let [a] = replicas(bed);
    for scheme in SCHEMES {
        // A balancer has given the first connection to a member without a quorum.
        let port = a.port();
        let host = play("127.0.0.1:0", move |connection, head| match connection {
            0 => (UNAVAILABLE, json!("no leader")),
            _ => healthy(head, port),
        });
        let channel = lazy(bed, cluster(format!("{scheme}://{host}/echo")).unwrap());
        comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    }
}

/// Plays an etcd with authentication, in which a login takes `delay`. Returns its name, and the count of logins.
fn play_logins(
    delay: Duration,
    answer: impl Fn(&str) -> (&'static str, Value) + Send + Sync + 'static,
) -> (String, Arc<AtomicU64>) {
    let logins = Arc::new(AtomicU64::new(0));
    let count = logins.clone();
    let host = play("127.0.0.1:0", move |_, head| {
        if !head.contains("/v3/auth/authenticate") {
            return answer(head);
        }
        count.fetch_add(1, SeqCst);
        std::thread::sleep(delay);
        (OK, json!({ "token": "ticket" }))
    });
    (format!("etcd://me:sesame@{host}/echo"), logins)
}

fn a_slow_login_is_awaited_and_its_token_outlasts_an_outage(bed: &Bed) {
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let [a, b] = replicas(bed);
    let (ports, failures) = ([a.port(), b.port()], AtomicU64::new(0));
    let (name, logins) = play_logins(3 * SECOND, move |head| match head.contains("authorization: ticket") {
        false => ("400 Bad Request", json!("etcdserver: user name is empty")),
        true if IS_DOWN.load(SeqCst) && failures.fetch_add(1, SeqCst) < 3 => (UNAVAILABLE, json!("no leader")),
        true => healthy(head, ports[usize::from(failures.load(SeqCst) > 0)]),
    });

    let channel = lazy(bed, cluster(name).unwrap());
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);
    IS_DOWN.store(true, SeqCst);
    comes_slowly_to(&channel, 20 * SECOND, &[&b]);
    assert_eq!(logins.load(SeqCst), 1);
}

fn a_token_of_nacos_outlasts_an_outage(bed: &Bed) {
    static LOGINS: AtomicU64 = AtomicU64::new(0);
    let [a] = replicas(bed);
    let (port, failures) = (a.port(), AtomicU64::new(0));
    let host = play("127.0.0.1:0", move |_, head| {
        if head.contains("/auth/login") {
            LOGINS.fetch_add(1, SeqCst);
            return (OK, json!({ "accessToken": "ticket", "tokenTtl": 18_000 }));
        }
        if failures.fetch_add(1, SeqCst) < 3 { (UNAVAILABLE, json!("starting")) } else { healthy(head, port) }
    });

    comes_slowly_to(&lazy(bed, cluster(format!("nacos://me:sesame@{host}/echo")).unwrap()), 20 * SECOND, &[&a]);
    assert_eq!(LOGINS.load(SeqCst), 1);
}

fn a_registration_is_dropped_during_a_slow_login(_: &Bed) {
    // Newer releases of etcd want a login for a renewal, which is a stream.
    let (name, logins) = play_logins(100 * SECOND, |head| match head.contains("/v3/lease/keepalive") {
        true => (OK, json!({ "error": { "message": "etcdserver: user name is empty" } })),
        false => healthy(head, 1),
    });
    let registration = register(&name, "127.0.0.1:1", SECOND).unwrap();
    eventually("it logs in", || logins.load(SeqCst) == 1);

    let began = Instant::now();
    drop(registration);
    assert!(began.elapsed() < 20 * SECOND, "it has waited for the login's 30 s");
}

fn real_name_services_are_tried_at_each_address_and_without_dns(bed: &Bed) {
    /// The last byte of the one address whose member works, and the port of its server.
    static HEALTHY: Mutex<(u8, u16)> = Mutex::new((0, 0));
    if !is_isolated(&[]) {
        return;
    }
    let (dns, servers) = (Dnsmasq::new(&["127.0.0.2", "127.0.0.3", "127.0.0.4"]), replicas::<5>(bed));
    for member in 2..6 {
        play(&format!("127.0.0.{member}:32570"), move |_, head| match *HEALTHY.lock().unwrap() {
            (only, port) if only == member => healthy(head, port),
            _ => (UNAVAILABLE, json!("no leader")),
        });
    }
    let name = |scheme: &str| format!("{scheme}://store.test:32570/echo");
    let channels = SCHEMES.map(|scheme| lazy(bed, cluster(name(scheme)).unwrap()));
    let move_to = |member: u8, server: &Replica| {
        *HEALTHY.lock().unwrap() = (member, server.port());
        channels.iter().for_each(|channel| comes_slowly_to(channel, 20 * SECOND, &[server]));
    };

    for (member, server) in (2..5).zip(&servers) {
        move_to(member, server);
        drop(register(&name("etcd"), "127.0.0.1:1", 60 * SECOND).unwrap());
    }

    let log = Log::start(tracing::Level::WARN);
    dns.set(&[]);
    eventually("the name is gone", || std::net::ToSocketAddrs::to_socket_addrs("store.test:1").is_err());
    move_to(2, &servers[3]);
    dns.signal(Signal::STOP);
    move_to(3, &servers[4]);
    assert_eq!(log.text().matches("its last addresses stay in use").count(), channels.len(), "{}", log.text());

    dns.set(&["127.0.0.5"]);
    dns.signal(Signal::CONT);
    move_to(5, &servers[0]);
}

/// Behind a balancer, the member with the watch may freeze while the one that answers reads goes on.
fn real_etcd_has_changes_that_a_watch_has_missed(bed: &Bed) {
    static WATCHES: AtomicU64 = AtomicU64::new(0);
    static PROBES: AtomicU64 = AtomicU64::new(0);
    if !is_isolated(&[]) {
        return;
    }
    let ([a, b], folder) = (replicas(bed), tempfile::tempdir().unwrap());
    let _etcd = alone(folder.path(), "", "");
    ask("kv/put", pair("echo/1", &a));

    // A watch gets its first answer, and then no more. Each direction of a connection has a thread.
    thread_local!(static IS_WATCH: Cell<bool> = const { Cell::new(false) });
    let freeze_watches = |text: &str| {
        while IS_WATCH.get() {
            std::thread::park();
        }
        IS_WATCH.set(text.contains("\"created\":true"));
        WATCHES.fetch_add(IS_WATCH.get().into(), SeqCst);
        PROBES.fetch_add(text.contains("min_mod_revision").into(), SeqCst);
    };
    let channel = lazy(bed, cluster(format!("etcd://{}/echo", proxy(ALONE.to_owned(), freeze_watches))).unwrap());
    SLOWLY.blocking("a quiet watch is checked twice", || PROBES.load(SeqCst) >= 2);
    assert!(WATCHES.load(SeqCst) == 1 || channel.stats().lists_refused > 0, "the check has ended a current watch");

    // A watch ends by itself after 30 s.
    ask("kv/put", pair("echo/1", &b));
    comes_slowly_to(&channel, 15 * SECOND, &[&b]);
    ask("kv/put", pair("echo/2", &a));
    comes_slowly_to(&channel, 15 * SECOND, &[&a, &b]);
    ask("kv/deleterange", json!({ "key": BASE64_STANDARD.encode("echo/1") }));
    comes_slowly_to(&channel, 15 * SECOND, &[&a]);
}

/// Starts etcd with its data in `folder`, and waits until it answers. It has one thread, and hashes passwords at the default cost.
fn start_on_one_core(folder: &std::path::Path) -> Daemon {
    let urls = format!("--listen-client-urls http://{ALONE} --advertise-client-urls http://{ALONE}");
    let etcd = Daemon::start(&format!("env GOMAXPROCS=1 etcd --data-dir {}/data {urls}", folder.display()));
    insist(ALONE, "GET /version", "");
    etcd
}

/// The sum of etcd's metrics whose lines begin like this.
fn metric(start: &str) -> f64 {
    let metrics = insist(ALONE, "GET /metrics", "");
    let lines = metrics.lines().filter(|line| line.starts_with(start));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

fn real_etcd_takes_all_logins_after_a_restart(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    // A busy disk would stall etcd for longer than the leases last.
    sh("mount -t tmpfs tmpfs /dev/shm");
    let (servers, folder) = (scaled(20, 300), tempfile::tempdir_in("/dev/shm").unwrap());
    let (etcd, name) = (start_on_one_core(folder.path()), format!("etcd://root:right@{ALONE}/echo"));
    add_root(ALONE);
    // Each has its own token, as if it were a process.
    let enter = |port| register(&name, &format!("127.0.0.1:{port}"), 10 * SECOND).unwrap();
    let _registrations: Vec<_> = (1..=servers).map(enter).collect();

    // Without its key, no server is in the list again before it has logged in.
    ask("kv/deleterange", below("echo"));
    ask("auth/enable", json!({}));
    drop(etcd);
    std::thread::sleep(4 * SECOND);

    let (began, _etcd) = (Instant::now(), start_on_one_core(folder.path()));
    let channel = lazy(bed, cluster(&name).unwrap());
    Wait::up_to((90 * SECOND).saturating_sub(began.elapsed())).every(500 * MS).blocking("all are back", || {
        let count = channel.health().len();
        holds(count == servers, || (count, channel.resolve_error()))
    });

    let (took, logins) = (began.elapsed(), metric("grpc_server_started_total{grpc_method=\"Authenticate\""));
    println!("back after {took:.0?}, {logins} logins and {:.0} s of etcd's CPU", metric("process_cpu_seconds_total"));
    assert!(logins < 2.0 * servers as f64, "{logins} logins");
}

fn real_etcd_is_restored_to_before_a_token(bed: &Bed) {
    static IS_STARTING: AtomicBool = AtomicBool::new(false);
    if !is_isolated(&[]) {
        return;
    }
    let [a, b] = replicas(bed);
    let start = |server: &Replica, writes: usize| {
        let folder = tempfile::tempdir().unwrap();
        let etcd = alone(folder.path(), "", "--bcrypt-cost=4");
        (0..writes).for_each(|_| drop(ask("kv/put", pair("echo/1", server))));
        add_root(ALONE);
        ask("auth/enable", json!({}));
        (etcd, folder)
    };

    let hold_back = |_: &str| SLOWLY.blocking("etcd is ready", || !IS_STARTING.load(SeqCst));
    let first = start(&a, 50);
    let name = format!("etcd://root:right@{}/echo", proxy(ALONE.to_owned(), hold_back));
    let channel = lazy(bed, cluster(name).unwrap());
    comes_slowly_to(&channel, 20 * SECOND, &[&a]);

    // The token has an index of etcd's log that the second one never reaches.
    IS_STARTING.store(true, SeqCst);
    drop(first);
    let _second = start(&b, 1);
    IS_STARTING.store(false, SeqCst);
    comes_slowly_to(&channel, 60 * SECOND, &[&b]);
}

fn real_etcd_refuses_a_common_name(_: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let (folder, authority) = (tempfile::tempdir().unwrap(), Authority::new("name service"));
    let ca = authority.write(folder.path());
    let named = authority.issue(&[]).write(folder.path(), "named");
    let nameless = authority.issue_with(&[], |params| {
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "app");
    });
    let nameless = nameless.write(folder.path(), "nameless");

    let files = format!("--cert-file {} --key-file {} --trusted-ca-file {ca}", named[0], named[1]);
    let _etcd =
        alone(folder.path(), ",https://127.0.0.1:32502", &format!("{files} --client-cert-auth --bcrypt-cost=4"));
    add_root(ALONE);
    ask("auth/enable", json!({}));

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let campaign = |[certificate, key]: [String; 2]| {
        let name =
            format!("etcd+https://root:right@127.0.0.1:32502/meta?tls_ca={ca}&tls_cert={certificate}&tls_key={key}");
        let mut election = Election::new(&name, 60 * SECOND).unwrap();
        let ended =
            runtime.block_on(async { tokio::time::timeout(60 * SECOND, election.campaign("127.0.0.1:1")).await });
        ended.expect("the campaign ends").map(drop).map_err(|error| error.to_string())
    };
    let error = campaign(named).unwrap_err();
    assert!(error.contains("a client certificate without a common name"), "{error}");
    campaign(nameless).unwrap();
}
