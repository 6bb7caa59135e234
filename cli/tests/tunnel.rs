//! `ucrpc tunnel` between programs that know nothing of it.

mod util;

use std::{
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::process::CommandExt,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use testkit::{ports::free_port, process::Process, wait::Wait};

use util::{finish, ucrpc};

const SOON: Wait = Wait::up_to(Duration::from_secs(30)).every(Duration::from_millis(50));

/// A file with a cluster key that consists of one digit.
fn key(digit: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(digit.repeat(64).as_bytes()).expect("room");
    file
}

/// A tunnel, and the file of its key.
type Tunnel = (Process, tempfile::NamedTempFile);

/// Starts a tunnel and returns it with the port that it listens on.
fn tunnel(listen: &str, to: &str) -> (Tunnel, u16) {
    let key = key("1");
    let (process, port) = started(command(listen, to).env("UCRPC_KEY_FILE", key.path()));
    ((process, key), port)
}

fn command(listen: &str, to: &str) -> Command {
    let mut command = ucrpc(&["tunnel", "--listen", listen, "--to", to]);
    command.env_remove("UCRPC_KEY_FILE").env_remove("UCRPC_TRUST").stdout(Stdio::piped());
    command
}

fn started(command: &mut Command) -> (Process, u16) {
    let mut child = command.spawn().expect("it starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("it says where it listens");
    let port = line.split(" -> ").next().and_then(|bound| bound.rsplit(':').next()?.parse().ok());
    (Process::from(child), port.unwrap_or_else(|| panic!("no port in {line:?}")))
}

/// Two tunnels, one behind the other, that lead to `port`. They speak `scheme` with each other.
fn tunnels(scheme: &str, port: u16) -> (Tunnel, Tunnel, u16) {
    let (far, middle) = tunnel(&format!("{scheme}://127.0.0.1:0"), &format!("tcp://127.0.0.1:{port}"));
    let (near, port) = tunnel("tcp://127.0.0.1:0", &format!("{scheme}://127.0.0.1:{middle}"));
    (far, near, port)
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the tunnel listens");
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
    stream
}

fn data(len: usize, seed: u8) -> Vec<u8> {
    (0..len as u64).map(|i| (i.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) as u8 ^ seed).collect()
}

#[test]
fn programs_exchange_every_byte_and_end_separately() {
    for scheme in ["auto", "ucx"] {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let (_far, _near, port) = tunnels(scheme, server.local_addr().unwrap().port());
        let answering = thread::spawn(move || {
            let (mut stream, _) = server.accept().unwrap();
            let mut request = Vec::new();
            stream.read_to_end(&mut request).unwrap();
            stream.write_all(&data(9_000_001, 2)).unwrap();
            request
        });
        let mut client = connect(port);
        client.write_all(&data(11_000_003, 1)).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).unwrap();
        assert!(answer == data(9_000_001, 2), "{scheme}: the answer is different");
        assert!(answering.join().unwrap() == data(11_000_003, 1), "{scheme}: the request is different");
    }
}

/// A server that speaks first is not kept waiting, and either program hears when the other dies.
#[test]
fn programs_notice_the_death_of_each_other() {
    for scheme in ["auto", "ucx"] {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let (_far, _near, port) = tunnels(scheme, server.local_addr().unwrap().port());
        for client_dies in [true, false] {
            let mut client = connect(port);
            let (mut peer, _) = server.accept().unwrap();
            peer.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            peer.write_all(b"hello").unwrap();
            let mut greeting = [0; 5];
            client.read_exact(&mut greeting).unwrap();
            let (dead, mut alive) = if client_dies { (client, peer) } else { (peer, client) };
            // The kernel resets the connection of a process that dies with unread data.
            alive.write_all(b"unread").unwrap();
            dead.peek(&mut greeting).unwrap();
            drop(dead);
            let end = alive.read(&mut greeting).expect_err("a reset is not an orderly end");
            assert_eq!(end.kind(), ErrorKind::ConnectionReset, "{scheme}");
        }
    }
}

#[test]
fn programs_notice_the_death_of_a_tunnel() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let (far, _near, port) = tunnels("ucx", server.local_addr().unwrap().port());
    let mut client = connect(port);
    let (mut peer, _) = server.accept().unwrap();
    client.write_all(b"x").unwrap();
    peer.read_exact(&mut [0]).unwrap();
    drop(far);
    let started = Instant::now();
    let end = client.read(&mut [0]).expect_err("a tunnel that dies is not an orderly end");
    assert_eq!(end.kind(), ErrorKind::ConnectionReset);
    assert_eq!(peer.read(&mut [0]).unwrap_or(0), 0);
    assert!(started.elapsed() < Duration::from_secs(30));
}

/// Sends a request into a tunnel. Returns true if it reaches the server, and false if the client's connection ends.
fn reaches(port: u16, server: &TcpListener) -> bool {
    let mut client = connect(port);
    client.write_all(b"PING\r\n").unwrap();
    client.set_nonblocking(true).unwrap();
    server.set_nonblocking(true).unwrap();
    let accepted = SOON.blocking("the tunnel decides", || match (client.read(&mut [0]), server.accept()) {
        (_, Ok((stream, _))) => Ok(Some(stream)),
        (Err(error), _) if error.kind() == ErrorKind::WouldBlock => Err(error),
        _ => Ok(None),
    });
    accepted.is_some_and(|mut stream| {
        let mut request = [0; 6];
        stream.set_nonblocking(false).and_then(|()| stream.read_exact(&mut request)).unwrap();
        assert_eq!(&request, b"PING\r\n");
        true
    })
}

#[test]
fn only_holders_of_the_cluster_key_pass_an_entrance_for_tunnels() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let ours = key("1");
    let other = key("2");
    let service = format!("tcp://{}", server.local_addr().unwrap());
    let no_key = tempfile::tempdir().unwrap();
    for scheme in ["auto", "ucx"] {
        let (_far, middle) = tunnel(&format!("{scheme}://127.0.0.1:0"), &service);
        let near = || command("tcp://127.0.0.1:0", &format!("{scheme}://127.0.0.1:{middle}"));
        assert!(!reaches(middle, &server), "{scheme}: a plain client");

        let mut wrong = near();
        let mut lacking = near();
        for near in [wrong.env("UCRPC_KEY_FILE", other.path()), lacking.env("XDG_CONFIG_HOME", no_key.path())] {
            let (mut near, port) = started(near.stderr(Stdio::piped()));
            assert!(!reaches(port, &server), "{scheme}");
            let mut lines = BufReader::new(near.stderr.take().unwrap()).lines().map(Result::unwrap);
            let line = lines.find(|line| line.contains("cannot connect")).unwrap();
            assert!(line.contains("only clients with its cluster key: copy"), "{line}");
        }
        for transport in ["", "tcp"] {
            let (_near, port) = started(near().env("UCRPC_KEY_FILE", ours.path()).env("UCRPC_TRANSPORT", transport));
            assert!(reaches(port, &server), "{scheme} {transport}");
        }
    }

    for (network, is_admitted) in [("127.0.0.0/8", true), ("10.0.0.0/8", false)] {
        let mut far = command("auto://127.0.0.1:0", &service);
        let (_far, middle) = started(far.env("XDG_CONFIG_HOME", no_key.path()).env("UCRPC_TRUST", network));
        let (_near, port) = tunnel("tcp://127.0.0.1:0", &format!("auto://127.0.0.1:{middle}"));
        assert_eq!(reaches(port, &server), is_admitted, "{network}");
    }
}

#[test]
fn an_address_needs_a_scheme_and_an_entrance_for_tunnels_a_key() {
    let no_key = tempfile::tempdir().unwrap();
    for (listen, to, why) in [
        ("127.0.0.1:0", "tcp://127.0.0.1:1", "write tcp://127.0.0.1:0 for any program"),
        ("tcp://127.0.0.1:0", "127.0.0.1:1", "or auto://127.0.0.1:1 for another tunnel"),
        ("auto://127.0.0.1:0", "tcp://127.0.0.1:1", "this host has no cluster key"),
    ] {
        let mut command = command(listen, to);
        // A host with RDMA would make a key.
        command.env("XDG_CONFIG_HOME", no_key.path()).env("UCRPC_UCX_LIBRARY", "none").stderr(Stdio::piped());
        let output = finish(command.spawn().unwrap());
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(why), "{output:?}");
    }
}

#[test]
fn a_missing_server_is_reported() {
    let free = free_port();
    let (_near, port) = tunnel("tcp://127.0.0.1:0", &format!("tcp://127.0.0.1:{free}"));
    assert_eq!(connect(port).read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    let output = finish(
        ucrpc(&["tunnel", "--listen", "mem://x", "--to", "tcp://h:1"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    assert_eq!(output.status.code(), Some(2), "a tunnel needs a port");
}

fn start(program: &str, args: &[&str]) -> Process {
    let child = Command::new(program).args(args).stdout(Stdio::null()).stdin(Stdio::null()).spawn();
    Process::from(child.unwrap_or_else(|error| panic!("{program}: {error}")))
}

fn output(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    assert!(output.status.success(), "{program} {args:?}: {}{}", text(output.stdout), text(output.stderr));
    text(output.stdout)
}

/// Waits until somebody listens.
fn wait_for(port: u16) {
    SOON.blocking(&format!("somebody listens on port {port}"), || TcpStream::connect(("127.0.0.1", port)).map(drop));
}

#[test]
#[ignore = "needs redis-server"]
fn redis_works_through_tunnels() {
    let port = free_port();
    let _redis = start("redis-server", &["--port", &port.to_string(), "--save", "", "--appendonly", "no"]);
    wait_for(port);
    for scheme in ["auto", "ucx"] {
        let (_far, _near, tunnel) = tunnels(scheme, port);
        let (direct, tunnel) = (port.to_string(), tunnel.to_string());
        let cli = |port: &str, args: &[&str]| output("redis-cli", &[&["-p", port][..], args].concat());
        // What goes in on one way comes out on the other.
        let value: String = data(3_000_000, 0).iter().map(|byte| char::from(b'a' + byte % 26)).collect();
        let script = format!("return redis.call('SET', KEYS[1], string.rep('{}', 60))", &value[..50_000]);
        cli(&tunnel, &["EVAL", &script, "1", scheme]);
        assert!(cli(&direct, &["GET", scheme]).trim_end() == value[..50_000].repeat(60), "{scheme}: SET");
        assert!(cli(&tunnel, &["GET", scheme]).trim_end() == value[..50_000].repeat(60), "{scheme}: GET");
        let benchmark =
            ["-p", &tunnel, "-q", "-n", "20000", "-c", "20", "-P", "8", "-t", "ping,set,get,lpush,lrange_100"];
        let report = output("redis-benchmark", &benchmark);
        assert!(report.matches("requests per second").count() >= 5 && !report.contains("rror"), "{report}");
    }
}

#[test]
#[ignore = "needs iperf3"]
fn iperf3_works_through_tunnels() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    // Whoever sends ends the test, and iperf3 then leaves unread what is still on its way. So send
    // more than all the buffers on the way can hold.
    let (sent, file, expected) = (path("sent"), path("received"), data(80_000_001, 7));
    std::fs::write(&sent, &expected).unwrap();
    let check = |what: &str| {
        let got = std::fs::read(&file).unwrap();
        assert!(!got.is_empty() && expected.starts_with(&got), "{what}: {} other bytes arrived", got.len());
        std::fs::remove_file(&file).unwrap();
    };
    for scheme in ["auto", "ucx"] {
        let port = free_port();
        let (_far, _near, tunnel) = tunnels(scheme, port);
        let (port_text, tunnel) = (port.to_string(), tunnel.to_string());
        let run = |server: &[&str], client: &[&str]| {
            let mut command = Command::new("iperf3");
            command.args(["-s", "--forceflush", "-p", &port_text]).args(server).stdout(Stdio::piped());
            let mut server = Process::spawn(&mut command);
            // To connect and leave would occupy it for seconds.
            let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
            assert!(lines.any(|line| line.unwrap().contains("listening")));
            output("iperf3", &[&["-c", "127.0.0.1", "-p", &tunnel], client].concat())
        };
        // After a partial write, iperf3 3.12 garbles the file that it sends. With a rate, it writes only one block whenever its socket
        // has room, and a small block then fits.
        let whole_blocks = ["-b", "100G", "-l", "16K"];
        run(&["-F", &file], &[&whole_blocks[..], &["-F", &sent]].concat());
        check(&format!("{scheme}, upload"));
        run(&["-F", &sent], &[&whole_blocks[..], &["-R", "-t", "1", "-F", &file]].concat());
        check(&format!("{scheme}, download"));
        // Several connections in both directions at once.
        let report = run(&[], &["-P", "4", "--bidir", "-t", "2"]);
        assert!(report.contains("receiver"), "{report}");
    }
}

/// A PostgreSQL server with files of its own.
struct Postgres {
    server: Process,
    port: String,
    _files: tempfile::TempDir,
}

impl Postgres {
    fn start() -> Self {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("postgresql is installed");
        let bin = versions.map(|version| version.unwrap().path().join("bin")).max().expect("a version");
        let files = tempfile::tempdir().unwrap();
        let folder = files.path().to_str().unwrap();
        let command = |program: &str| {
            let mut command = Command::new(bin.join(program));
            command.current_dir(folder).args(["-D", &format!("{folder}/data")]);
            if output("id", &["-u"]).trim() == "0" {
                // PostgreSQL refuses to run as root.
                let id = |option| output("id", &[option, "postgres"]).trim().parse().unwrap();
                std::os::unix::fs::chown(folder, Some(id("-u")), Some(id("-g"))).unwrap();
                command.uid(id("-u")).gid(id("-g"));
            }
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            command
        };
        let made = command("initdb").args(["-A", "trust", "-U", "postgres", "--no-sync"]).status().unwrap();
        assert!(made.success(), "initdb failed");
        let port = free_port();
        let options = ["-h", "127.0.0.1", "-k", "", "-F", "-p", &port.to_string()];
        let server = Process::spawn(command("postgres").args(options));
        wait_for(port);
        let this = Self { server, port: port.to_string(), _files: files };
        let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(50));
        wait.blocking("PostgreSQL starts", || psql(&this.port).arg("SELECT 1").output().unwrap().status.success());
        this
    }
}

fn psql(port: &str) -> Command {
    let mut command = Command::new("psql");
    command.args(["-h", "127.0.0.1", "-p", port, "-U", "postgres", "-XAtqc"]).stdin(Stdio::null());
    command
}

fn query(port: &str, sql: &str) -> String {
    let output = psql(port).arg(sql).output().unwrap();
    assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs postgresql"]
fn postgresql_works_through_tunnels() {
    for scheme in ["auto", "ucx"] {
        let postgres = Postgres::start();
        let direct = &postgres.port;
        let (_far, _near, tunnel) = tunnels(scheme, direct.parse().unwrap());
        let tunnel = tunnel.to_string();
        let bench = ["-h", "127.0.0.1", "-p", &tunnel, "-U", "postgres"];
        output("pgbench", &[&bench[..], &["-i", "-q", "postgres"]].concat());
        let report = output("pgbench", &[&bench[..], &["-n", "-c", "8", "-j", "2", "-t", "50", "postgres"]].concat());
        assert!(report.contains("actually processed: 400/400"), "{report}");
        // These are equal only if each transaction has arrived once and whole.
        let sums = "SELECT count(*), sum(delta), (SELECT sum(abalance) FROM pgbench_accounts), \
                    (SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(tbalance) FROM pgbench_tellers) \
                    FROM pgbench_history";
        let sums = query(direct, sums);
        let sums: Vec<_> = sums.trim().split('|').collect();
        assert!(sums[0] == "400" && sums[2..].iter().all(|sum| *sum == sums[1]), "{scheme}: {sums:?}");
        let long = "SELECT i, md5(i::text) FROM generate_series(1, 100000) i";
        assert!(query(&tunnel, long) == query(direct, long), "{scheme}: a long answer is different");

        let endless = || {
            let mut pgbench = Command::new("pgbench");
            pgbench
                .args(bench)
                .args(["-n", "-c", "4", "-T", "300", "postgres"])
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            let client = Process::spawn(&mut pgbench);
            wait_for_clients(direct, "4");
            client
        };
        drop(endless());
        // The server has noticed that its clients were killed.
        wait_for_clients(direct, "0");
        let mut client = endless();
        drop(postgres.server);
        let has_noticed = format!("{scheme}: pgbench notices that its server was killed");
        let status = SOON.blocking(&has_noticed, || client.try_wait().unwrap().ok_or("it runs"));
        assert!(!status.success());
    }
}

/// Waits until the server has this many connections of `pgbench`.
fn wait_for_clients(port: &str, count: &str) {
    let clients = || query(port, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'");
    SOON.blocking(&format!("the server has {count} clients"), || clients().trim() == count);
}
