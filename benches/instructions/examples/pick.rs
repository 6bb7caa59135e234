//! Counts the instructions that a channel needs to choose a server and to note its answer, with valgrind.
//!
//! Each server of the list has a real connection, and a channel takes half of the descriptors, so this needs `ulimit -n 11000`.

use std::{
    env,
    process::{Command, ExitCode},
    time::{Duration, Instant},
};

use ucrpc::{Channel, DispatcherConfig, LocalDispatcher, Server, WaitPolicy, transport::ConnectionConfig};

/// How many servers, how many different weights they have, and the most instructions.
const CASES: [(usize, usize, u64); 3] = [(3, 1, 260), (5_000, 1, 260), (100, 5, 300)];
const PICKS: u32 = 100_000;

fn main() -> ExitCode {
    if let [address, servers, weights] = &env::args().skip(1).collect::<Vec<_>>()[..] {
        pick(address, servers.parse().expect("a number"), weights.parse().expect("a number"));
        return ExitCode::SUCCESS;
    }
    let server = Server::builder().listen("tcp://127.0.0.1:0").start().expect("a server");
    let passed = CASES.map(|(servers, weights, most)| {
        let mut valgrind = Command::new("valgrind");
        valgrind.args(["--tool=callgrind", "--callgrind-out-file=/dev/null", "--toggle-collect=pick::counted"]);
        valgrind.arg(env::current_exe().expect("this program")).args([
            server.address().to_string(),
            servers.to_string(),
            weights.to_string(),
        ]);
        let output = valgrind.output().expect("valgrind runs");
        let log = String::from_utf8_lossy(&output.stderr);
        let all = log.lines().find_map(|line| line.split_once("Collected : ")?.1.trim().parse::<u64>().ok());
        let each = all.unwrap_or(0) / u64::from(PICKS);
        assert!(output.status.success() && each > 0, "{log}");
        println!(
            "a pick and its end, {servers:>5} servers with weights up to {weights}: {each} instructions of {most}"
        );
        each <= most
    });
    if passed.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn pick(address: &str, servers: usize, weights: usize) {
    let config = DispatcherConfig::default().wait(WaitPolicy::Event).ucx(false);
    let dispatcher = LocalDispatcher::new(config).expect("a dispatcher");
    let (on, start, patience) = (dispatcher.handle(), Instant::now(), Duration::from_secs(300));
    let entries: Vec<_> =
        (0..servers).map(|number| format!("{address} n={number} w={}", number % weights + 1)).collect();
    let channel = Channel::cluster(format!("list://{}", entries.join(","))).on(&on);
    let channel = channel.transport(ConnectionConfig::default().connect_timeout(patience));
    let channel = channel.connect_lazy().expect("a channel");
    let mut is_ready = false;
    while !is_ready {
        assert!(start.elapsed() < patience, "not all servers are open: {:?}", channel.stats());
        channel.pick_and_end(if channel.transports().len() == servers { PICKS } else { 1 });
        is_ready = channel.transports().len() == servers && channel.health().iter().all(|server| server.calls > 0);
        dispatcher.block_on(on.sleep_until(Instant::now() + Duration::from_millis(300)));
    }
    counted(&channel);
    // Closing the connections one by one would take seconds.
    std::process::exit(0);
}

#[inline(never)]
fn counted(channel: &Channel) {
    assert!(channel.pick_and_end(PICKS));
}
