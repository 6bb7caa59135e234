//! How UCX starts: two processes compare the settings that it really uses, and do not wait for a start that is slow.

use std::{path::Path, process::Command};

use libtest_mimic::Trial;

use crate::{
    Outcome,
    needs::{self, wheel},
    negotiation::{check_demand, check_fallback, close, finish},
    process::{Env, Peer},
};

const TCP: (&str, &str) = ("UCX_TLS", "tcp");
const POSIX: (&str, &str) = ("UCX_TLS", "posix");

/// Settings of two sides that are written differently, and work together.
const ALIKE: &[(&str, Env<'static>, Env<'static>)] = &[
    ("default-written-out", &[("UCX_ADDRESS_VERSION", "v1"), ("UCX_TCP_TX_SEG_SIZE", "65536")], &[]),
    ("two-names", &[("UCX_MM_FIFO_SIZE", "128")], &[("UCX_POSIX_FIFO_SIZE", "128"), ("UCX_SYSV_FIFO_SIZE", "128")]),
    ("debug-info", &[("UCX_ADDRESS_DEBUG_INFO", "y")], &[]),
    ("unified-mode", &[("UCX_UNIFIED_MODE", "y")], &[("UCX_UNIFIED_MODE", "y")]),
];

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for &(name, one, other) in ALIKE {
        trials.push(Trial::test(format!("settings/{name}"), move || work_together(&[], one, other)));
        trials.push(needs::versions(&format!("settings/{name}-1.22"), move || {
            work_together(&[wheel("1.22")], one, other)
        }));
    }
    let protocols = || work_together(&[wheel("1.22")], &[("UCX_PROTO_ENABLE", "y")], &[]);
    trials.push(needs::versions("settings/protocols-1.22", protocols));
    trials.push(needs::versions("settings/file-of-the-library-1.22", file_of_the_library));
    let no_hooks = || work_together(&[wheel("1.16")], &[("UCX_MEM_EVENTS", "n")], &[("UCX_RCACHE_ENABLE", "y")]);
    trials.push(needs::versions("settings/no-memory-hooks-1.16", no_hooks));
    trials.push(Trial::test("start/slow-server", || slow_start(true)));
    trials.push(Trial::test("start/slow-client", || slow_start(false)));
    trials.push(Trial::test("start/slow-listener", slow_listener));
    trials
}

fn start(server: Env<'_>, client: Env<'_>) -> (Peer, Peer, String) {
    let mut server = Peer::start("server", server);
    let address = server.listen("auto://127.0.0.1:0 mode=echo");
    (server, Peer::start("client", client), address)
}

/// Connects with `ucx://`, which waits for UCX and has no fallback.
fn check_ucx(server: &mut Peer, client: &mut Peer, address: &str) {
    let opened = client.connect(&format!("{} mode=ping", address.replacen("auto://", "ucx://", 1)));
    server.expect("accepted");
    while client.expect_of("echoed", opened.get("id")).number("count") < 5 {}
    close(server, client, &opened);
}

fn work_together(both: Env<'_>, one: Env<'_>, other: Env<'_>) -> Outcome {
    let [one, other] = [one, other].map(|own| [&[POSIX], both, own].concat());
    for (server, client) in [(&one, &other), (&other, &one)] {
        let (mut server, mut client, address) = start(server, client);
        check_ucx(&mut server, &mut client, &address);
        finish(server, client);
    }
    Ok(())
}

/// From 1.17 on, UCX reads `../etc/ucx/ucx.conf` next to its libraries. The file that comes with it has sections for single
/// processors.
fn file_of_the_library() -> Outcome {
    let (prefix, original) = (tempfile::tempdir()?, wheel("1.22"));
    let (lib, etc) = (prefix.path().join("lib"), prefix.path().join("etc/ucx"));
    [&lib, &etc].into_iter().try_for_each(std::fs::create_dir_all)?;
    for file in std::fs::read_dir(Path::new(original.1).parent().expect("a folder"))?.flatten() {
        std::os::unix::fs::symlink(file.path(), lib.join(file.file_name()))?;
    }
    let (with_file, without) = ([POSIX, (original.0, lib.to_str().expect("utf-8"))], [POSIX, original]);
    std::fs::write(etc.join("ucx.conf"), "[Another]\nCPU vendor=Nobody\nUCX_POSIX_FIFO_SIZE=128\n")?;
    work_together(&[], &with_file, &without)?;
    std::fs::write(etc.join("ucx.conf"), "UCX_POSIX_FIFO_SIZE=128\n")?;
    let (mut server, mut client, address) = start(&with_file, &without);
    let says = ("SettingsMismatch", "POSIX_FIFO_SIZE=128");
    check_fallback(&mut server, &mut client, &address, says, says);
    check_demand(&mut server, &mut client, &address, says.0);
    finish(server, client);
    Ok(())
}

/// One side's start is stuck in a file of settings, which is a pipe. Its dispatcher goes on, and opens the connection over
/// TCP. When the start has ended, the next connection uses UCX.
fn slow_start(at_server: bool) -> Outcome {
    let folder = tempfile::tempdir()?;
    let pipe = folder.path().join("ucx.conf");
    let slow = [TCP, ("UCX_CONFIG_DIR", folder.path().to_str().expect("utf-8"))];
    let (slow, quick) = ((&slow[..], "connect_timeout_ms=8000"), (&[TCP][..], "connect_timeout_ms=60000"));
    let (serving, dialling) = if at_server { (slow, quick) } else { (quick, slow) };
    let (mut server, mut client) = (Peer::start("server", serving.0), Peer::start("client", dialling.0));
    let address = server.listen(&format!("auto://127.0.0.1:0 mode=echo {}", serving.1));
    // These make each side load the library, which reads the file too, without starting it.
    for loads in [server.listen("auto://127.0.0.1:0 ucx=false"), address.replacen("auto://", "tcp://", 1)] {
        let opened = client.connect(&loads);
        server.expect("accepted");
        close(&mut server, &mut client, &opened);
    }
    assert!(Command::new("mkfifo").arg(&pipe).status()?.success());

    let opened = client.connect(&format!("{address} mode=ping {}", dialling.1));
    for line in [&opened, &server.expect("accepted")] {
        assert!(line.get("transport") == "tcp" && line.get("text").contains("ucx is still starting"), "{line:?}");
    }
    while client.expect_of("echoed", opened.get("id")).number("count") < 5 {}
    close(&mut server, &mut client, &opened);

    let writer = std::fs::File::options().read(true).write(true).open(&pipe)?;
    std::fs::remove_file(&pipe)?;
    drop(writer);
    check_ucx(&mut server, &mut client, &address);
    finish(server, client);
    Ok(())
}

/// A listener on `ucx+cm://` waits for a start that is stuck in the same way, and its dispatcher serves another one meanwhile.
fn slow_listener() -> Outcome {
    let folder = tempfile::tempdir()?;
    let pipe = folder.path().join("ucx.conf");
    let mut server = Peer::start("server", &[TCP, ("UCX_CONFIG_DIR", folder.path().to_str().expect("utf-8"))]);
    let mut client = Peer::start("client", &[TCP]);
    let address = server.listen("auto://127.0.0.1:0 mode=echo").replacen("auto://", "tcp://", 1);
    // This makes the server load the library without starting it.
    let loads = client.connect(&address);
    server.expect("accepted");
    close(&mut server, &mut client, &loads);
    assert!(Command::new("mkfifo").arg(&pipe).status()?.success());
    server.say("listen ucx+cm://127.0.0.1:0 mode=echo");
    // This returns when UCX has opened the pipe.
    let writer = std::fs::File::options().write(true).open(&pipe)?;
    let opened = client.connect(&format!("{address} mode=ping"));
    while client.expect_of("echoed", opened.get("id")).number("count") < 5 {}
    server.expect("accepted");
    std::fs::remove_file(&pipe)?;
    drop(writer);
    server.expect("listening");
    close(&mut server, &mut client, &opened);
    finish(server, client);
    Ok(())
}
