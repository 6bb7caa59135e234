//! Gives a test a network of its own, whose hosts are addresses of the loopback device. This file is not frozen.

use std::process::Command;

const INSIDE: &str = "UCRPC_TEST_HAS_OWN_NETWORK";

/// Proves that this process is in a network namespace that was made for it.
pub struct Network(());

impl Network {
    /// Starts the current test again in a new namespace, and runs `program` there.
    pub fn run(program: impl AsyncFnOnce(&Network)) {
        if std::env::var_os(INSIDE).is_some() {
            succeed(Command::new("ip").args(["link", "set", "lo", "up"]));
            nft("add table ip hosts; add chain ip hosts lost { type filter hook input priority 0; }");
            return tokio::runtime::Runtime::new().unwrap().block_on(program(&Network(())));
        }

        let is_privileged = Command::new("unshare").args(["-n", "true"]).output().unwrap().status.success();
        let mut again = Command::new("unshare");
        again.arg(if is_privileged { "-n" } else { "-Urn" }).arg(std::env::current_exe().unwrap());
        again.args(["--ignored", "--exact", std::thread::current().name().unwrap()]).env(INSIDE, "1");
        assert!(succeed(&mut again).contains(" 1 passed"));
    }

    /// Drops all packets from and to a host.
    pub fn lose(&self, host: &str) {
        nft(&format!("add rule ip hosts lost ip saddr {host} drop; add rule ip hosts lost ip daddr {host} drop"));
    }

    /// Lets the packets of all lost hosts pass again.
    #[allow(dead_code, reason = "only the programs of later releases call it")]
    pub fn restore(&self) {
        nft("flush chain ip hosts lost");
    }
}

fn nft(commands: &str) {
    succeed(Command::new("nft").arg(commands));
}

fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}
