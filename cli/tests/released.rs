//! Today's tool and the last release's, each as the other's server. `cargo xtask test released` builds that one.
//!
//! The tools serve no typed streams, so two builds of `tests/released/typed_streams.rs` do.

mod util;

use std::{
    io::Write,
    process::{Command, Output, Stdio},
};

use testkit::certs;

use util::{Server, finish, json, lines, number, stderr, ucrpc_at};

const TODAY: &str = env!("CARGO_BIN_EXE_ucrpc");
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/released/ucrpc");
const RELEASED_STREAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/released/typed_streams");
const TODAYS_STREAMS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/released/typed_streams_today");

const MODES: [&str; 6] = ["echo", "attachment", "oneway", "stream", "pingpong", "send"];

/// How two tools reach each other.
#[derive(Default)]
struct Path<'a> {
    listen: &'a str,
    /// The scheme of the client's address, if it is not the server's.
    scheme: Option<&'a str>,
    /// How the name of the transport begins that the client must report.
    transport: &'a str,
    options: &'a [&'a str],
    variables: &'a [(&'a str, &'a str)],
}

impl Path<'_> {
    /// Lets each tool measure the other in these modes, and send it a call whose bytes must all come back.
    fn check(&self, modes: &[&str]) {
        for (server, client) in [(RELEASED, TODAY), (TODAY, RELEASED)] {
            println!("server {server}, client {client}");
            let folder = tempfile::tempdir().expect("a folder");
            let listen = self.listen.replace("FOLDER", folder.path().to_str().expect("text"));
            let server = Server::start_command(self.command(server, &["perf", "server", "--listen", &listen]));
            let address = self.scheme.map_or_else(|| server.address.clone(), |scheme| server.over(scheme));

            modes.iter().for_each(|mode| self.measure(client, &address, mode));
            self.echo(client, &address, folder.path());
        }
    }

    fn command(&self, tool: &str, args: &[&str]) -> Command {
        let mut command = ucrpc_at(tool, args);
        command.args(self.options).envs(self.variables.iter().copied());
        command
    }

    fn measure(&self, tool: &str, address: &str, mode: &str) {
        let mut command = self.command(tool, &["perf", "client", "--addr", address, "--mode", mode]);
        let points = json(&run(command.args(["--size=64,1M", "--json", "--warmup=0", "--seconds=0.1"])));
        assert_eq!(points.len(), 2);
        for point in points {
            assert!(number(&point, "count") > 0.0 && number(&point, "errors") == 0.0, "{point}");
            assert!(point["transport"].as_str().is_some_and(|name| name.starts_with(self.transport)), "{point}");
        }
    }

    fn echo(&self, tool: &str, address: &str, folder: &std::path::Path) {
        let bytes: Vec<u8> = (0..3 << 20).map(|i: u32| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        // Field 1, of 3 MiB.
        let request = [&[0x0a, 0x80, 0x80, 0xc0, 0x01], &bytes[..]].concat();
        std::fs::write(folder.join("request"), &request).expect("a file");
        std::fs::write(folder.join("sent"), &bytes).expect("a file");

        let mut command = self.command(tool, &["call", address, "ucrpc.perf.Perf/Echo"]);
        let done =
            run(command.args(["--raw=request", "--attachment=sent", "--attachment-out=back"]).current_dir(folder));
        assert!(done.status.success(), "{}", stderr(&done));
        assert!(done.stdout == request, "another response");
        assert!(std::fs::read(folder.join("back")).expect("a file") == bytes, "another attachment");
    }
}

/// Lets each build use the other's typed streams of all three kinds, over the `transport` that a channel reports.
fn check_typed_streams(listen: &str, transport: &str, variables: &[(&str, &str)]) {
    let path = Path { variables, ..Path::default() };
    for (server, client) in [(RELEASED_STREAMS, TODAYS_STREAMS), (TODAYS_STREAMS, RELEASED_STREAMS)] {
        println!("server {server}, client {client}");
        let server = Server::start_command(path.command(server, &["serve", listen]));
        assert_eq!(lines(&run(&mut path.command(client, &["call", &server.address]))), [transport]);
    }
}

fn run(command: &mut Command) -> Output {
    finish(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts"))
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn the_tools_call_each_other_over_sockets() {
    Path { listen: "tcp://127.0.0.1:0", transport: "tcp", ..Path::default() }.check(&MODES);
    Path { listen: "unix://FOLDER/socket", transport: "unix", ..Path::default() }.check(&MODES);
    Path { listen: "auto://127.0.0.1:0", scheme: Some("tcp"), transport: "tcp", ..Path::default() }.check(&["echo"]);
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn the_tools_call_each_other_over_shared_memory() {
    for listen in ["shm://FOLDER/socket", "auto://127.0.0.1:0"] {
        Path { listen, transport: "shared memory", ..Path::default() }.check(&MODES);
    }
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn the_tools_call_each_other_over_tls() {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = certs::Authority::new("ca");
    let [certificate, key] = authority.issue(&[]).write(folder.path(), "tls");
    let options = &["--tls-ca", &authority.write(folder.path()), "--tls-cert", &certificate, "--tls-key", &key];
    for (scheme, transport) in [("tcp", "tcp"), ("auto", "shared memory")] {
        let path = Path { listen: "auto://127.0.0.1:0", scheme: Some(scheme), transport, options, variables: &[] };
        path.check(&["attachment", "stream"]);
    }
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn the_tools_call_each_other_over_ucx() {
    let variables = &[("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "lo")];
    Path { listen: "ucx://127.0.0.1:0", transport: "ucx", variables, ..Path::default() }.check(&MODES);
    Path { listen: "ucx+cm://127.0.0.1:0", transport: "ucx", variables, ..Path::default() }
        .check(&["echo", "attachment"]);
}

#[test]
#[ignore = "needs the released tool and a card: cargo xtask test released"]
fn the_tools_call_each_other_over_rdma() {
    let variables = &[("UCX_TLS", "rc,ud")];
    Path { listen: "ucx://127.0.0.1:0", transport: "ucx (rc", variables, ..Path::default() }.check(&MODES);
    // The agents connect through auto:// without shared memory, and the check fails if they get TCP.
    check_a_cluster(&[]);
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn typed_streams_work_in_both_directions() {
    check_typed_streams("tcp://127.0.0.1:0", "tcp", &[]);
    check_typed_streams("auto://127.0.0.1:0", "shared memory", &[]);
}

#[test]
#[ignore = "needs the released tool and a card: cargo xtask test released"]
fn typed_streams_work_in_both_directions_over_rdma() {
    check_typed_streams("ucx://127.0.0.1:0", "ucx", &[("UCX_TLS", "rc,ud")]);
}

#[test]
#[ignore = "needs the released tool: cargo xtask test released"]
fn each_tool_checks_a_cluster_with_agents_of_both() {
    check_a_cluster(&["--allow-tcp"]);
}

fn check_a_cluster(options: &[&str]) {
    let mut key = tempfile::NamedTempFile::new().expect("a file");
    key.write_all(&[b'a'; 64]).expect("it can be written");
    let fabric = |tool: &str, args: &[&str]| {
        let mut command = ucrpc_at(tool, &["fabric"]);
        command.args(args).env("UCRPC_KEY_FILE", key.path());
        command
    };

    let tools = [RELEASED, TODAY];
    let agents = tools.map(|tool| Server::start_command(fabric(tool, &["--agent", "--listen=127.0.0.1:0"])));
    let list = format!("list://{},{}", agents[0].address, agents[1].address);
    for tool in tools {
        let mut check = fabric(tool, &[&list, "--json", "--slow-factor=inf", "--timeout=60"]);
        let report = &json(&run(check.args(options).args(["--time=1ms", "--size=16k", "--threads=1"])))[0];
        assert!((0..2).all(|host| number(&report["rails"][0]["ports"][host]["figures"], "gbit_s") > 0.0), "{report}");
    }
}
