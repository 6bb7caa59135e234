//! Runs `tonic-program` against itself, and against its builds with the releases. This file is not frozen.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{certs::Authority, process::Process, releases};

const TODAY: &str = env!("CARGO_BIN_EXE_tonic_program");

const PATIENCE: Duration = Duration::from_secs(120);

/// The program's ways to connect, and how their routes begin.
const WAYS: [(&str, &str); 7] = [
    ("plain", "the tunnel over shared memory"),
    ("lazy", "the tunnel over shared memory"),
    ("tls", "the tunnel"),
    ("own-server", "the tunnel over tcp"),
    ("upstream", "gRPC"),
    // These take gRPC in b3e077ae. Later releases may give them the tunnel.
    ("list", ""),
    ("tls-config", ""),
];

fn first_line(process: &mut Process) -> String {
    BufReader::new(process.stdout.as_mut().unwrap()).lines().next().expect("a line").unwrap()
}

fn call_in_each_way(server: &str, client: &str) {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("ca");
    authority.write(folder.path());
    authority.issue(&[]).write(folder.path(), "tls");
    let start = |program: &str, args: &[&str]| {
        let mut command = Command::new(program);
        Process::spawn(command.args(args).current_dir(&folder).stdin(Stdio::piped()).stdout(Stdio::piped()))
    };

    for (way, expected) in WAYS {
        println!("{way}: {client} calls {server}");
        let mut server = start(server, &["serve", way]);
        let mut client = start(client, &["call", way, &first_line(&mut server)]);
        assert!(client.wait_up_to(PATIENCE).success());
        let route = first_line(&mut client);
        assert!(route.starts_with(expected), "{route}");

        drop(server.stdin.take());
        assert!(server.wait_up_to(PATIENCE).success());
    }
}

#[test]
fn the_tonic_program_runs() {
    call_in_each_way(TODAY, TODAY);
}

#[test]
#[ignore = "needs the released programs: cargo xtask test released"]
fn the_tonic_programs_of_today_and_of_each_release_call_each_other() {
    for commit in releases::chosen().filter(|commit| releases::is_at_least(commit, "b3e077ae")) {
        let released = format!("{}/../../../target/released/bin/{commit}/tonic-program", env!("CARGO_MANIFEST_DIR"));
        call_in_each_way(&released, TODAY);
        call_in_each_way(TODAY, &released);
    }
}
