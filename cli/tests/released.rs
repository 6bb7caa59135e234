//! Today's tool and each released one, each as the other's server. `cargo xtask test released` builds the released ones.

mod util;

use std::process::{Output, Stdio};

use testkit::{certs, releases};

use util::{Server, finish, json, number, stderr, ucrpc_at};

const TODAY: &str = env!("CARGO_BIN_EXE_ucrpc");

fn released(commit: &str) -> String {
    format!("{}/../target/released/bin/{commit}/ucrpc", env!("CARGO_MANIFEST_DIR"))
}

/// Runs `check` with today's tool and with each released one, while the other one is `perf server`. Both get `options`.
fn with_each(
    releases: impl Iterator<Item = &'static str>,
    options: &[&str],
    check: impl Fn(&Server, &dyn Fn(&[&str]) -> Output),
) {
    for released in releases.map(released) {
        for (server, client) in [(released.as_str(), TODAY), (TODAY, released.as_str())] {
            println!("server {server}, client {client}");
            let serve = [&["perf", "server", "--listen", "auto://127.0.0.1:0"], options].concat();
            check(&Server::start_command(ucrpc_at(server, &serve)), &|args| {
                let child = ucrpc_at(client, args).args(options).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
                finish(child.expect("it starts"))
            });
        }
    }
}

/// Measures small and large messages in these modes, over TCP and shared memory.
fn measure(modes: &[&str], server: &Server, client: &dyn Fn(&[&str]) -> Output) {
    for (scheme, transport) in [("tcp", "tcp"), ("auto", "shared memory")] {
        for mode in modes {
            let address = server.over(scheme);
            let run = ["perf", "client", "--addr", &address, "--mode", mode, "--size", "64,1M", "--json"];
            let points = json(&client(&[&run[..], &["--warmup", "0", "--seconds", "0.1"]].concat()));
            assert_eq!(points.len(), 2);
            for point in points {
                assert!(number(&point, "count") > 0.0 && number(&point, "errors") == 0.0, "{point}");
                assert_eq!(point["transport"], transport, "{point}");
            }
        }
    }
}

#[test]
#[ignore = "needs the released tools: cargo xtask test released"]
fn each_tool_measures_the_other_in_every_mode() {
    let modes = ["echo", "attachment", "oneway", "stream", "pingpong", "send"];
    with_each(releases::chosen(), &[], |server, client| measure(&modes, server, client));
}

#[test]
#[ignore = "needs the released tools: cargo xtask test released"]
fn each_tool_measures_the_other_over_tls() {
    let (folder, authority) = (tempfile::tempdir().expect("a folder"), certs::Authority::new("ca"));
    let [certificate, key] = authority.issue(&[]).write(folder.path(), "tls");
    let tls = ["--tls-ca", &authority.write(folder.path()), "--tls-cert", &certificate, "--tls-key", &key];
    let with_tls = releases::chosen().filter(|commit| releases::is_at_least(commit, "3d846d6"));
    with_each(with_tls, &tls, |server, client| measure(&["attachment", "stream"], server, client));
}

#[test]
#[ignore = "needs the released tools: cargo xtask test released"]
fn calls_bring_every_byte_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    let bytes: Vec<u8> = (0..3 << 20).map(|i: u32| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    // Field 1, of 3 MiB.
    let request = [&[0x0a, 0x80, 0x80, 0xc0, 0x01], &bytes[..]].concat();
    std::fs::write(file("request"), &request).expect("a file");
    std::fs::write(file("attachment"), &bytes).expect("a file");
    with_each(releases::chosen(), &[], |server, client| {
        for scheme in ["tcp", "auto"] {
            let (address, back) = (server.over(scheme), file("back"));
            let call = ["call", &address, "ucrpc.perf.Perf/Echo", "--raw", &file("request")].map(str::to_owned);
            let more = ["--attachment", &file("attachment"), "--attachment-out", &back].map(str::to_owned);
            let words: Vec<&str> = call.iter().chain(&more).map(String::as_str).collect();
            let done = client(&words);
            assert!(done.status.success(), "{}", stderr(&done));
            assert!(done.stdout == request, "another response");
            assert!(std::fs::read(&back).expect("a file") == bytes, "another attachment");
        }
    });
}

#[test]
#[ignore = "needs the released tools: cargo xtask test released"]
fn a_comparison_measures_a_released_server_and_says_what_is_missing() {
    let ucx = [("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "lo")];
    for commit in releases::chosen() {
        let mut serve = ucrpc_at(&released(commit), &["perf", "server", "--listen", "ucx://127.0.0.1:0"]);
        serve.envs(ucx);
        let server = Server::start_command(serve);
        let short = ["perf", "compare", "--rounds", "1", "--slice", "0.005", "--size", "64", "--json", "--addr"];
        let all = json(&util::run_with(&[&short[..], &[&server.address]].concat(), &ucx));
        let measured = all.iter().filter(|line| line["rpc_calls_s"].as_f64().is_some_and(|rate| rate > 0.0));
        assert_eq!(measured.map(|line| &line["name"]).collect::<Vec<_>>(), ["tcp", "ucx"], "{all:?}");
        let is_missing = format!("{all:?}").contains("the server is an earlier release");
        assert_eq!(is_missing, !releases::is_at_least(commit, "89063b0"), "{commit}: {all:?}");
    }
}

#[test]
#[ignore = "needs the released tools: cargo xtask test released"]
fn each_tool_checks_a_cluster_with_agents_of_both() {
    let mut key = tempfile::NamedTempFile::new().expect("a file");
    std::io::Write::write_all(&mut key, &[b'a'; 64]).expect("it can be written");
    let fabric = |tool: &str, args: &[&str]| {
        let mut command = ucrpc_at(tool, &["fabric"]);
        command.args(args).env("UCRPC_KEY_FILE", key.path()).env("UCX_NET_DEVICES", "lo");
        command
    };

    for released in releases::chosen().filter(|commit| releases::is_at_least(commit, "ca6cbf57")).map(released) {
        let tools = [released.as_str(), TODAY];
        let agents = tools.map(|tool| Server::start_command(fabric(tool, &["--agent", "--listen=127.0.0.1:0"])));
        let list = format!("list://{},{}", agents[0].address, agents[1].address);

        for tool in tools {
            let mut run = fabric(tool, &[&list, "--json", "--allow-tcp", "--slow-factor=inf", "--timeout=60"]);
            run.args(["--time=1ms", "--size=16k", "--threads=1"]).stdout(Stdio::piped()).stderr(Stdio::piped());
            let report = &json(&finish(run.spawn().expect("it starts")))[0];
            assert!(
                (0..2).all(|host| number(&report["rails"][0]["ports"][host]["figures"], "gbit_s") > 0.0),
                "{report}"
            );
        }
    }
}
