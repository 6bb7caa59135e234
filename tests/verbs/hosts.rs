//! A server that has a planted host of its own, with other cards than the client's.

use std::{fs, path::Path, process::Command, time::Duration};

use libtest_mimic::Trial;
use testkit::child;
use ucrpc::Bytes;

use crate::counts::Counts;
use crate::store::{self, KEEP, PATIENCE, RETURN, echo_client::EchoClient, request};

const CASES: [&str; 3] = [TWO_PORTS, "a_port_that_is_down_is_passed_over", "hosts_on_separate_fabrics_use_tcp"];
const TWO_PORTS: &str = "blocks_load_two_ports_equally";
const EFA: &str = "ucx_takes_a_port_of_efa_only_if_the_user_names_it";

pub fn trials() -> Vec<Trial> {
    let efa = child::trial(format!("hosts/{EFA}"), &[("UCX_TLS", "rc"), ("SCHEME", "ucx")]);
    CASES.map(|case| child::trial(format!("hosts/{case}"), &[])).into_iter().chain([efa]).collect()
}

/// Plants a host with two cards in this case's fabric, changes one file of each port that is named, and returns its folder.
pub fn plant(name: &str, changes: &[(&str, &str, &str)]) -> String {
    let host = std::env::var("CARD_FABRIC").expect("the card") + "/" + name;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/card/plant.sh");
    assert!(Command::new("sh").arg(script).args([&host, "2"]).status().expect("sh runs").success());

    for (card, file, text) in changes {
        fs::write(format!("{host}/sys/class/infiniband/{card}/ports/1/{file}"), text).expect("a planted port");
    }
    host
}

async fn exchange(client: &EchoClient) {
    let mut sent = vec![0; 1 << 20];
    fastrand::Rng::with_seed(1).fill(&mut sent);
    let sent = Bytes::from(sent);

    client.echo(request(KEEP)).attachment(sent.clone()).await.expect("a call");
    assert!(*client.echo(request(RETURN)).await.expect("a call").attachment() == sent);
}

async fn a_port_that_is_down_is_passed_over() {
    let host = plant("server", &[("sim0", "state", "1: DOWN")]);
    let (_server, client) = store::start(&[("CARD_HOST", &host)], PATIENCE / 2).await;
    assert!(store::path(&client).contains("rc_verbs/sim0"), "{}", store::path(&client));
    exchange(&client).await;
    assert!(read_bytes(&host, "sim0") == 0 && read_bytes(&host, "sim1") >= 1 << 20);
}

fn read_bytes(host: &str, card: &str) -> u64 {
    let mut command = Command::new("cat");
    command.arg(format!("/sys/class/infiniband/{card}/ports/1/hw_counters/read_bytes")).env("CARD_HOST", host);
    String::from_utf8_lossy(&command.output().expect("cat runs").stdout).trim().parse().expect("a number")
}

fn load_two_ports() {
    let host = plant("node1", &[]);
    assert!(child::Peer::start_with("hosts", "put", &[("CARD_HOST", &host)]).wait().success());
}

/// The server inherits this process's host.
async fn put_blocks() {
    let (server, client) = store::start(&[], PATIENCE / 2).await;
    let region = store::registered_region(256 << 10).await;
    let block = region.take(0..region.size()).await.expect("it is free").freeze();
    client.echo(request("")).attachment(block.clone()).await.expect("a call");

    let before = Counts::of(server.pid());
    for len in [64 << 10, 256 << 10].repeat(20) {
        client.echo(request("")).attachment(block.slice(..len)).await.expect("a call");
    }
    let counts = Counts::of(server.pid()).since(&before);
    assert!(!store::reads_directly() || (counts.get("reads") == 40 && counts.get("rdma_sends") < 60), "{counts:?}");

    let [first, second] = ["sim0", "sim1"].map(|card| read_bytes(&std::env::var("CARD_HOST").expect("a host"), card));
    assert!(first + second > 6 << 20, "{first} and {second}");
    assert!(!store::reads_directly() || first.abs_diff(second) < 1 << 20, "{first} and {second}");
}

async fn name_efa_or_not() {
    let host = plant("server", &[]);
    let device = Path::new(&host).join("sys/class/infiniband/sim0/device");
    fs::create_dir_all(&device).expect("a folder");
    _ = fs::remove_file(device.join("driver"));
    std::os::unix::fs::symlink("../../../bus/pci/drivers/efa", device.join("driver")).expect("a link");

    for (devices, is_used) in [("all", false), ("sim0:1", true)] {
        let (_server, client) = store::start(&[("CARD_HOST", &host), ("UCX_NET_DEVICES", devices)], PATIENCE / 2).await;
        exchange(&client).await;
        assert_eq!(read_bytes(&host, "sim0") > 0, is_used, "{devices}");
        assert!(read_bytes(&host, "sim1") >= 1 << 20);
    }
}

async fn hosts_on_separate_fabrics_use_tcp() {
    let host = plant("server", &[("sim0", "wire", "storage"), ("sim1", "state", "1: DOWN")]);
    let (_server, client) = store::start(&[("CARD_HOST", &host)], Duration::from_secs(1)).await;
    assert!(store::path(&client).starts_with("tcp, because ucx can't reach the peer"), "{}", store::path(&client));
    exchange(&client).await;
}

pub async fn run(case: &str) {
    match case {
        "a_port_that_is_down_is_passed_over" => a_port_that_is_down_is_passed_over().await,
        "hosts_on_separate_fabrics_use_tcp" => hosts_on_separate_fabrics_use_tcp().await,
        TWO_PORTS => load_two_ports(),
        "put" => put_blocks().await,
        EFA => name_efa_or_not().await,
        _ => panic!("there is no case {case}"),
    }
}
