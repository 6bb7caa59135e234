//! `ucrpc fabric` with real processes over loopback. `xtask/scripts/fabric*.sh` add launchers, namespaces and RDMA.

mod card;
mod guards;
#[path = "../util/mod.rs"]
mod util;

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Output, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::NamedTempFile;
use testkit::ports;
use util::{Server, finish, stderr, stdout};

const BRIEF: [&str; 4] = ["--time=1ms", "--size=16k", "--threads=2", "--slow-factor=inf"];
const PATIENT: &str = "--timeout=60";

/// A file with a cluster key.
struct Key(NamedTempFile);

impl Key {
    fn of(digit: &str) -> Self {
        let mut file = NamedTempFile::new().expect("a file");
        file.write_all(digit.repeat(64).as_bytes()).expect("it can be written");
        Self(file)
    }

    /// `ucrpc fabric` with this key, and without the machine's RDMA ports.
    fn fabric(&self, args: &[&str]) -> Command {
        let mut command = util::ucrpc(&["fabric"]);
        command.args(args).env("UCRPC_KEY_FILE", self.0.path()).env("UCX_NET_DEVICES", "lo");
        command
    }

    fn agent(&self, name: &str) -> Server {
        Server::start_command(self.fabric(&["--agent", "--listen=127.0.0.1:0", "--name", name]))
    }

    fn run(&self, args: &[&str]) -> Output {
        finish(start(self.fabric(args).args(BRIEF).arg(PATIENT)))
    }
}

fn start(command: &mut Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

fn list(agents: &[Server]) -> String {
    format!("list://{}", agents.iter().map(|agent| agent.address.as_str()).collect::<Vec<_>>().join(","))
}

/// Checks the exit code, and the host and the cause of each finding. Returns the report.
#[track_caller]
fn expect(output: &Output, findings: &[(&str, &str)]) -> Value {
    let report: Value = serde_json::from_str(&stdout(output)).unwrap_or_else(|_| panic!("{}", stderr(output)));
    let all = report["findings"].as_array().expect("a list").iter();
    let found: Vec<_> =
        all.map(|it| (it["host"].as_str().unwrap_or("all"), it["cause"].as_str().expect("a cause"))).collect();

    assert_eq!(found, findings, "{}", report["findings"]);
    assert_eq!(output.status.code(), Some(if findings.is_empty() { 0 } else { 6 }));
    report
}

fn measured_hosts(report: &Value) -> usize {
    let has_figures = |port: &&Value| {
        ["p50_us", "p99_us", "calls_s", "gbit_s"].iter().all(|name| port["figures"][name].as_f64() > Some(0.0))
    };
    report["rails"][0]["ports"].as_array().expect("a list").iter().filter(has_figures).count()
}

#[test]
fn without_a_cluster_or_a_key_it_tests_local_processes() {
    let key = Key::of("");
    let page = NamedTempFile::new().expect("a file");
    let output = key.run(&["--incast=local2", "--html", page.path().to_str().expect("text")]);

    for text in [util::lines(&output).join("\n"), std::fs::read_to_string(page).expect("a page")] {
        assert!(text.contains("Checked 4 hosts and 1 rail") && text.contains("no faults"), "{text}");
        assert!(text.contains("local2 served 3 clients"), "{text}");
    }
}

#[test]
fn with_required_rdma_no_run_over_tcp_passes() {
    let key = Key::of("");
    let run = |arg| finish(start(key.fabric(&[arg, PATIENT]).args(BRIEF).env("UCRPC_REQUIRE", "rdma")));
    expect(&run("--json"), &["local0", "local1", "local2", "local3"].map(|host| (host, "no_port")));

    let output = run("--allow-tcp");
    assert!(output.status.code() == Some(2) && stderr(&output).contains("contradicts"), "{}", stderr(&output));
}

#[test]
fn tcp_is_an_error_unless_it_is_allowed() {
    let key = Key::of("a");
    let agents = [key.agent("host"), key.agent("host")];
    let report = expect(&key.run(&[&list(&agents), "--json", "--allow-tcp"]), &[]);
    assert_eq!(measured_hosts(&report), 2);

    let names = [0, 1].map(|host| report["hosts"][host]["name"].as_str().expect("a name"));
    assert_ne!(names[0], names[1]);
    expect(&key.run(&[&list(&agents), "--json"]), &names.map(|name| (name, "no_port")));
}

#[test]
fn hosts_that_hang_or_have_another_key_are_named_and_the_run_goes_on() {
    let key = Key::of("a");
    let agents = [key.agent("a"), key.agent("b"), key.agent("hung"), Key::of("b").agent("stranger")];
    let mut run =
        start(key.fabric(&[&list(&agents), "--json", "--allow-tcp", "--timeout=10", "--time=50ms"]).args(&BRIEF[1..]));

    // The first line of progress comes after all agents have joined.
    BufReader::new(run.stderr.as_mut().expect("piped")).read_line(&mut String::new()).expect("a line");
    agents[2].signal(Signal::STOP);

    let report = expect(&finish(run), &[("hung", "missing"), (&agents[3].address, "key")]);
    assert!(measured_hosts(&report) >= 2);
}

#[test]
fn ranks_find_each_other_and_rank_0_names_the_absent_ones() {
    let key = Key::of("a");
    let other_key = Key::of("b");
    let listen = format!("--listen=127.0.0.1:{}", ports::free_port());
    let rank = |key: &Key, rank: &str| {
        let mut command =
            key.fabric(&["--first=127.0.0.1", &listen, "--name", rank, "--wait=10", "--json", "--allow-tcp", PATIENT]);
        start(command.args(BRIEF).envs([("OMPI_COMM_WORLD_RANK", rank), ("OMPI_COMM_WORLD_SIZE", "4")]))
    };

    let others = [rank(&key, "1"), rank(&other_key, "2")];
    let report = expect(&finish(rank(&key, "0")), &[("rank 3", "missing"), ("2", "key")]);
    assert_eq!(measured_hosts(&report), 2);
    for other in others {
        assert!(util::lines(&finish(other)).is_empty());
    }
}

#[test]
fn ranks_of_torchrun_and_pmix_form_a_cluster_and_never_run_alone() {
    let key = Key::of("a");
    let torchrun = [("WORLD_SIZE", "2"), ("MASTER_ADDR", "127.0.0.1")];
    for (variable, more, options) in
        [("RANK", &torchrun[..], &[][..]), ("PMIX_RANK", &[], &["--ranks=2", "--first=127.0.0.1"])]
    {
        let listen = format!("--listen=127.0.0.1:{}", ports::free_port());
        let [first, second] = ["0", "1"].map(|rank| {
            let mut command = key.fabric(&[&listen, "--name", rank, "--wait=100", "--json", "--allow-tcp", PATIENT]);
            start(command.args(BRIEF).args(options).env(variable, rank).envs(more.iter().copied()))
        });
        assert_eq!(measured_hosts(&expect(&finish(first), &[])), 2);
        assert!(util::lines(&finish(second)).is_empty());
    }

    let output = finish(start(key.fabric(&[]).env("PMIX_RANK", "0")));
    assert!(output.status.code() == Some(2) && stderr(&output).contains("--ranks"), "{}", stderr(&output));
}

#[test]
fn a_host_file_may_repeat_hosts_and_have_slots() {
    let key = Key::of("a");
    let agents = [key.agent("a"), key.agent("b")];
    let [a, b] = [0, 1].map(|host| &agents[host].address);
    let file = NamedTempFile::new().expect("a file");
    let of_open_mpi = format!("// hosts\nme@{a} slots = 4\n/* {b}\n */\n{a}, {b}\n");
    let text = format!("# hosts\n{a} slots=4\n{b} slots=4 max_slots=8\r\n\n{a}*2,{b}\n{of_open_mpi}");
    std::fs::write(&file, text).expect("a file");

    let report = expect(&key.run(&[&format!("file://{}", file.path().display()), "--json", "--allow-tcp"]), &[]);
    assert_eq!(measured_hosts(&report), 2);
}

#[test]
fn a_single_host_does_not_pass() {
    let key = Key::of("a");
    let agent = key.agent("alone");
    expect(&key.run(&[&agent.address, "--json", "--allow-tcp"]), &[("alone", "untested")]);
}

#[test]
fn wrong_arguments_fail_before_any_traffic() {
    for (argument, code) in [
        ("--html=/dev/null/page.html", 1),
        ("--incast=local9", 2),
        ("--first=127.0.0.1", 2),
        ("--agent", 2),
        ("--ranks=2", 2),
        ("--ports=mlx5_99", 2),
    ] {
        let output = Key::of("a").run(&[argument]);
        assert_eq!(output.status.code(), Some(code), "{argument}");
        assert!(!stderr(&output).contains("testing"), "{argument}");
    }
}

#[test]
fn a_typo_in_the_list_does_not_pass() {
    let key = Key::of("a");
    let agent = key.agent("a");
    let file = NamedTempFile::new().expect("a file");
    for rest in ["\n127.0.0.1:74720", &format!(" {}", agent.address)] {
        std::fs::write(&file, format!("{}{rest}\n", agent.address)).expect("it can be written");
        let output = key.run(&[&format!("file://{}", file.path().display())]);
        assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
    }
}

#[test]
fn a_terminated_run_frees_its_agents() {
    let key = Key::of("a");
    let agents = [key.agent("a"), key.agent("b")];
    let mut run = start(&mut key.fabric(&[&list(&agents), "--time=10", "--threads=1", PATIENT]));
    BufReader::new(run.stderr.as_mut().expect("piped")).read_line(&mut String::new()).expect("a line");

    kill_process(Pid::from_child(&run), Signal::TERM).expect("it runs");
    assert_eq!(finish(run).status.code(), Some(1));
    expect(&key.run(&[&list(&agents), "--json", "--allow-tcp"]), &[]);
}
