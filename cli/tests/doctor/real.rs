//! Misconfigurations of this machine: variables, limits, name spaces. These tests need UCX.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use ucrpc::transport::{Dispatcher, DispatcherConfig, ListenConfig};

use super::{Said, clean, doctor, doctor_under, run};

/// Runs with variables set, and expects the finding. It must not appear without them.
#[track_caller]
fn with_env(env: &[(&str, &str)], id: &str, severity: &str) -> (Said, String) {
    let mut command = doctor();
    command.arg("--quick").envs(env.iter().copied());
    compare(command, id, severity)
}

#[track_caller]
fn compare(command: Command, id: &str, severity: &str) -> (Said, String) {
    let before = run(doctor());
    assert!(before.find("ucx-library", "ok").is_some(), "this test needs UCX: {:?}", before.findings());
    assert!(before.find(id, severity).is_none(), "{id} appears without the misconfiguration: {:?}", before.findings());
    let said = run(command);
    let text = said.expect(id, severity);
    (said, text)
}

/// Runs under `unshare`, which also works for users other than root.
fn unshared(kind: &str, script: &str) -> Command {
    let own = rustix::process::geteuid().is_root();
    let flags = if own { kind.to_owned() } else { format!("{kind}r") };
    let script = format!("{script}; exec \"$@\"");
    doctor_under("unshare", &[flags.as_str(), "sh", "-c", script.as_str(), "sh"])
}

#[test]
fn the_report_has_ucx_its_devices_and_each_transport() {
    let said = run(doctor());
    let ucx = &said.report["ucx"];
    assert!(said.find("ucx-start", "ok").is_some(), "{:?}", said.findings());
    assert_eq!(ucx["facts"]["loopback"]["transport"], "ucx");
    let resources = ucx["facts"]["resources"].as_array().expect("a list");
    assert!(resources.iter().any(|r| r == "tcp/lo"), "{resources:?}");
    let alone = ucx["alone"].as_array().expect("a list");
    let works = |name: &str| alone.iter().find(|a| a["transport"] == name).map(|a| a["works"] == true);
    assert_eq!((works("tcp"), works("posix"), works("self")), (Some(true), Some(true), Some(false)), "{alone:?}");
}

#[test]
fn a_bad_key_is_one_finding() {
    let folder = tempfile::tempdir().expect("a folder");
    let key = folder.path().join("key");
    std::fs::write(&key, "short\n").expect("a file");
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("ours");
    let mut command = doctor();
    command.arg("--quick").env("UCRPC_KEY_FILE", &key);
    let said = run(command);
    said.expect("cluster-key", "error");
    assert!(said.find("lanes", "error").is_none(), "{:?}", said.findings());
}

#[test]
fn the_text_has_the_transport_and_the_effect_and_fix_of_findings() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ucrpc"));
    command.args(["doctor", "--all"]).env("UCX_TSL", "tcp");
    let output = command.output().expect("it runs");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    for part in [
        "connections on this host run over: ucx (",
        "warning  misspelt: UCX does not use UCX_TSL",
        "effect the variable has no effect",
        "fix    did you mean UCX_TLS?",
        "ucrpc's default",
    ] {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

#[test]
fn an_unknown_transport_in_ucx_tls_is_an_error() {
    let (said, text) = with_env(&[("UCX_TLS", "bogus")], "ucx-tls", "error");
    assert!(text.contains("transport 'bogus' is not available"), "{text}");
    said.expect("ucx-start", "error");
}

#[test]
fn an_unknown_device_in_ucx_net_devices_is_an_error() {
    let (_, text) = with_env(&[("UCX_NET_DEVICES", "eth7")], "ucx-devices", "error");
    assert!(text.contains("'eth7' is not available"), "{text}");
}

#[test]
fn a_missing_library_is_an_error_if_a_variable_names_it() {
    let (_, text) = with_env(&[("UCRPC_UCX_LIBRARY", "/nonexistent")], "ucx-library", "error");
    assert!(text.contains("/nonexistent"), "{text}");
}

#[test]
fn disabled_ucx_is_a_warning_or_an_error_if_the_user_asks_for_ucx() {
    let (said, _) = with_env(&[("UCRPC_UCX_LIBRARY", "none")], "ucx-library", "warning");
    assert_eq!(said.code, Some(0));
    let env = [("UCRPC_UCX_LIBRARY", "none"), ("UCRPC_TRANSPORT", "ucx")];
    with_env(&env, "ucx-library", "error");
    let mut strict = doctor();
    strict.arg("--strict").env("UCRPC_UCX_LIBRARY", "none");
    assert_eq!(run(strict).code, Some(6));
}

#[test]
fn a_misspelt_variable_of_ucx_is_reported_with_the_right_name() {
    let (_, text) = with_env(&[("UCX_NET_DEVICE", "lo")], "misspelt", "warning");
    assert!(text.contains("UCX_NET_DEVICES"), "{text}");
}

#[test]
fn a_setting_of_an_unused_transport_is_a_note() {
    with_env(&[("UCX_TLS", "posix"), ("UCX_TCP_TX_SEG_SIZE", "64k")], "unused", "info");
}

#[test]
fn a_misspelt_variable_of_ucrpc_is_reported_with_the_right_name() {
    let (_, text) = with_env(&[("UCRPC_TRANPORT", "tcp")], "misspelt", "warning");
    assert!(text.contains("did you mean UCRPC_TRANSPORT?"), "{text}");
}

#[test]
fn ucrpc_transport_is_a_warning_or_an_error_if_its_value_is_unknown() {
    with_env(&[("UCRPC_TRANSPORT", "rdma")], "ucrpc-transport", "error");
    with_env(&[("UCRPC_TRANSPORT", "tcp")], "ucrpc-transport", "warning");
}

#[test]
fn shared_memory_needs_failure_handling() {
    let (said, _) = with_env(&[("UCX_MM_ERROR_HANDLING", "n")], "shm-failure-handling", "warning");
    let lanes = said.expect("lanes", "warning");
    assert!(lanes.contains("tcp/lo"), "{lanes}");
}

#[test]
fn unused_shared_memory_is_a_warning_that_names_the_variable() {
    let (_, text) = with_env(&[("UCX_TLS", "tcp")], "lanes", "warning");
    assert!(text.contains("UCX_TLS=tcp may be the cause"), "{text}");
}

#[test]
fn transports_that_cannot_connect_are_an_error() {
    let (_, text) = with_env(&[("UCX_TLS", "self")], "lanes", "error");
    assert!(text.contains("cannot connect on this host"), "{text}");
}

#[test]
fn a_setting_that_breaks_ucx_1_13_is_an_error_only_there() {
    let mut command = doctor();
    command.arg("--quick").env("UCX_TCP_SYN_CNT", "2");
    let said = run(command);
    let minor = said.report["ucx"]["facts"]["library"]["version"][1].as_u64().expect("this test needs UCX");
    if minor == 13 {
        said.expect("tcp-syn-count", "error");
        said.expect("lanes", "error");
    } else {
        assert!(said.find("tcp-syn-count", "error").is_none(), "{:?}", said.findings());
    }
}

#[test]
fn an_invalid_value_is_an_error_that_names_the_variable() {
    let (_, text) = with_env(&[("UCX_KEEPALIVE_INTERVAL", "soon")], "ucx-value", "error");
    assert!(text.contains("KEEPALIVE_INTERVAL"), "{text}");
}

#[test]
fn harmful_settings_are_warnings() {
    with_env(&[("UCX_KEEPALIVE_INTERVAL", "inf")], "keepalive", "warning");
    with_env(&[("UCX_KEEPALIVE_INTERVAL", "20s")], "keepalive", "warning");
    with_env(&[("UCX_TCP_CONN_NB", "n")], "tcp-connect", "warning");
    with_env(&[("UCX_LOG_LEVEL", "debug")], "log-level", "warning");
    with_env(&[("UCX_POSIX_FIFO_SIZE", "128")], "shm-segments", "warning");
    with_env(&[("UCX_MM_ERROR_HANDLING", "y"), ("UCX_POSIX_ERROR_HANDLING", "n")], "conflict", "warning");
}

#[test]
fn few_open_files_are_an_error() {
    let command = doctor_under("sh", &["-c", "ulimit -n 200; exec \"$@\"", "sh"]);
    let (_, text) = compare(command, "open-files", "error");
    assert!(text.contains("only 200 files") && text.contains("raise the hard limit"), "{text}");

    let command = doctor_under("sh", &["-c", "ulimit -n 900; ulimit -Sn 200; exec \"$@\"", "sh"]);
    let (_, text) = compare(command, "open-files", "error");
    assert!(text.contains("ulimit -n 900"), "{text}");
}

#[test]
fn little_locked_memory_is_a_note_without_an_rdma_device() {
    let script = "ulimit -l 64; exec \"$@\"";
    let said = run(doctor_under("sh", &["-c", script, "sh"]));
    let text = said.find("memlock", "info").expect("found").to_string();
    assert!(text.contains("only 64 KiB"), "{text}");
}

#[test]
fn a_limited_address_space_is_a_warning() {
    let command = doctor_under("sh", &["-c", "ulimit -v 8000000; exec \"$@\"", "sh"]);
    compare(command, "address-space", "warning");
}

#[test]
#[ignore = "needs root or user namespaces"]
fn a_small_dev_shm_is_an_error() {
    let command = unshared("-m", "mount -t tmpfs -o size=1m tmpfs /dev/shm");
    let (_, text) = compare(command, "dev-shm", "error");
    assert!(text.contains("of 1 MiB"), "{text}");
}

#[test]
#[ignore = "needs root or user namespaces"]
fn an_inactive_loopback_is_an_error() {
    let command = unshared("-n", "true");
    let (_, text) = compare(command, "lanes", "error");
    assert!(text.contains("connections on this host fail") && text.contains("ip link set lo up"), "{text}");
}

#[test]
fn a_single_cpu_is_a_warning() {
    let (_, text) = compare(doctor_under("taskset", &["-c", "0"]), "cpus", "warning");
    assert!(text.contains("one CPU"), "{text}");
}

#[test]
fn a_preloaded_ucx_is_a_warning() {
    let library = std::env::var("UCRPC_UCX_LIBRARY").unwrap_or_else(|_| "libucp.so.0".to_owned());
    with_env(&[("LD_PRELOAD", &library)], "ucx-preloaded", "warning");
}

#[test]
fn a_settings_file_is_a_note() {
    let home = tempfile::tempdir().expect("a directory");
    std::fs::write(home.path().join("ucx.conf"), "UCX_TLS=tcp\n").expect("a file");
    let path = home.path().to_str().expect("UTF-8");
    with_env(&[("HOME", path)], "ucx-conf", "info");
}

#[test]
fn the_connection_to_a_peer_is_described_with_the_reason_for_tcp() {
    let ask = |peer: &str| {
        let mut command = doctor();
        command.args(["--quick", "--peer", peer]);
        run(command)
    };
    // A peer with UCX.
    let mut server =
        clean(Command::new(env!("CARGO_BIN_EXE_ucrpc")), &["perf", "server", "--listen", "ucx://127.0.0.1:0"]);
    let mut server = server.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut line = String::new();
    BufReader::new(server.stdout.take().expect("a pipe")).read_line(&mut line).expect("it says where");
    let said = ask(line.trim().strip_prefix("listening ").expect("an address"));
    server.kill().expect("it runs");
    server.wait().expect("it ends");
    let finding = said.find("peer", "ok").unwrap_or_else(|| panic!("{:?}", said.findings())).to_string();
    assert!(finding.contains("runs over ucx (sysv") || finding.contains("runs over ucx (posix"), "{finding}");
    // A peer on this host whose address rules out shared memory.
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher");
    let address = "tcp://127.0.0.1:0";
    let mut listener = dispatcher.listen(address, ListenConfig::default()).expect("it listens");
    let peer = listener.local_address().host_port().expect("a port").to_string();
    let accepting = std::thread::spawn(move || listener.blocking_accept());
    let text = ask(&peer).expect("peer", "info");
    assert!(text.contains("runs over tcp: ") && text.contains("the policy is tcp only"), "{text}");
    assert!(text.contains("let the peer listen on an auto:// address"), "{text}");
    drop(accepting.join());
    dispatcher.shutdown();
    // A server of brpc, which does not know ucrpc's handshake.
    let server = ucrpc::Server::builder().listen("tcp://127.0.0.1:0").start().expect("a server");
    let peer = crate::util::as_brpc(&server.address().to_string());
    for address in [&peer, &format!("tcp://{peer}")] {
        let text = ask(address).expect("peer", "info");
        assert!(text.contains("is a server of brpc"), "{text}");
    }
    // No peer.
    let text = ask("127.0.0.1:1").expect("peer", "error");
    assert!(text.contains("cannot connect to 127.0.0.1:1: refused"), "{text}");
}

#[test]
fn an_unknown_option_is_refused() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ucrpc"));
    command.args(["doctor", "--no-such-flag"]);
    assert_eq!(command.output().expect("it runs").status.code(), Some(2));
}
