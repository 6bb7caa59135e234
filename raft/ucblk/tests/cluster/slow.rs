//! A volume whose owner and nodes share one slow link. It needs root and tc.

use std::process::Command;

use futures_util::{StreamExt, TryStreamExt, stream};
use ucblk::nbd::Disk;

use crate::bed::{Bed, filled, output};

/// With this variable, the test program calls [`run`].
pub const INSIDE: &str = "UCBLK_TEST_SLOW_LINK";

/// The link is the loopback interface of a new network namespace.
pub async fn an_overloaded_volume_goes_on_at_the_rate_of_its_link() {
    let link = "ip link set lo up mtu 1500; tc qdisc add dev lo root tbf rate 20mbit burst 32k latency 100ms";
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-ec", &format!("PATH=$PATH:/usr/sbin; {link}; exec \"$0\"")]);
    command.arg(std::env::current_exe().unwrap()).env(INSIDE, "1");

    let (is_ok, text) = output(command).await;
    assert!(is_ok, "{text}");
    print!("{text}");
}

/// Each write crosses the link three times, in 1.3 s. So the 32 that are under way wait for longer than their usual timeout.
pub async fn run() {
    const WRITES: u64 = 80;
    let bed = Bed::new("tcp", "--election-timeout 2000").with_volume("80M").await;
    let disk = bed.open().await;
    let writes = stream::iter(0..WRITES).map(|at| disk.write(at << 20, filled(at + 1, 1 << 20))).buffer_unordered(32);
    tokio::select! {
        written = writes.try_collect::<()>() => written.unwrap(),
        () = async { disk.watch(&bed.cluster()).await } => unreachable!(),
    }
    bed.assert_equal_images().await;

    let report = bed.sh("tc -s qdisc show dev lo").await;
    let sent: u64 = report.split_once("Sent ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    println!("{} MiB have crossed the link for {WRITES} writes of 1 MiB", sent >> 20);
    assert!(sent < (2 * 3 * WRITES) << 20, "most of the link has carried copies");
}
