//! Agents on planted hosts, with UCX on the simulated card. The seeded tests in `src/fabric/simulation` have all kinds of hosts.

use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;
use testkit::hosts::{self, Kind, Place, Port, State};

use crate::{Key, PATIENT, expect, list, start, util};

struct Cluster {
    key: Key,
    agents: Vec<util::Server>,
    folder: TempDir,
}

impl Cluster {
    fn of(all: &[Vec<Port>]) -> Self {
        let folder = tempfile::tempdir_in(std::env::var_os("CARD_FABRIC").expect("the card")).expect("a folder");
        let key = Key::of("a");
        let agent = |(number, ports): (u8, &Vec<Port>)| {
            let name = format!("node{number}");
            hosts::plant(&folder.path().join(&name), number, ports);

            let mut command = key.fabric(&["--agent", "--listen=127.0.0.1:0", "--name", &name]);
            command.env_remove("UCX_NET_DEVICES").env("CARD_HOST", folder.path().join(name));
            util::Server::start_command(command)
        };
        let agents = (1..).zip(all).map(agent).collect();
        Self { key, agents, folder }
    }

    fn run(&self, options: &[&str]) -> Output {
        let mut command = self.key.fabric(&[&list(&self.agents), "--json", "--time=1ms", "--size=16k", "--threads=1"]);
        util::finish(start(command.arg("--slow-factor=inf").args(options)))
    }

    /// The report of a run without errors. Hosts of different kinds get warnings.
    #[track_caller]
    fn pass(&self, options: &[&str]) -> Value {
        let output = self.run(options);
        assert!(output.status.success(), "{}{}", util::stdout(&output), util::stderr(&output));
        serde_json::from_str(&util::stdout(&output)).expect("JSON")
    }
}

/// The ports of a host of this kind whose names begin with one of the `prefixes`.
fn some(kind: Kind, number: u8, prefixes: &[&str]) -> Vec<Port> {
    let mut ports = kind(Place { number, of: 4 });
    ports.retain(|port| prefixes.iter().any(|prefix| port.name.starts_with(prefix)));
    ports
}

/// Each port that has figures, as `HOST/PORT`.
fn measured(report: &Value) -> Vec<String> {
    let ports = report["rails"].as_array().into_iter().flatten().flat_map(|rail| rail["ports"].as_array()).flatten();
    let name = |port: &Value| {
        let host = &report["hosts"][port["host"].as_u64().expect("an index") as usize]["name"];
        format!("{}/{}", host.as_str().expect("a name"), port["name"].as_str().expect("a name"))
    };
    let mut names: Vec<_> = ports.filter(|port| port["figures"]["gbit_s"].as_f64() > Some(0.0)).map(name).collect();
    names.sort();
    names.dedup();
    names
}

#[test]
#[ignore = "needs the simulated card: cargo xtask test verbs"]
fn ports_for_other_purposes_are_skipped_with_their_reasons() {
    let cluster = Cluster::of(&[
        some(hosts::hgx_b200, 1, &["mlx5_0", "mlx5_1:", "mlx5_4"]),
        some(hosts::connectx8, 2, &["mlx5_0", "smi0"]),
        some(hosts::azure, 3, &["mlx5_an0", "mlx5_ib0"]),
        some(hosts::sriov, 4, &[""]),
    ]);
    let report = &cluster.pass(&[PATIENT]);
    assert_eq!(measured(report), ["node1/mlx5_4:1", "node2/mlx5_0:1", "node3/mlx5_ib0:1", "node4/mlx5_4:1"]);

    for (name, count, reason) in
        [("node1", 2, "NVSwitches"), ("node2", 4, "no verbs"), ("node3", 1, "no GID"), ("node4", 5, "may not open")]
    {
        let host = report["hosts"].as_array().into_iter().flatten().find(|host| host["name"] == name).expect("a host");
        let skipped = host["skipped"].as_array().expect("a list");
        assert!(skipped.len() == count && skipped.iter().all(|it| it["reason"].to_string().contains(reason)), "{host}");
    }
}

#[test]
#[ignore = "needs the simulated card: cargo xtask test verbs"]
fn a_port_without_a_subnet_manager_is_an_error_unless_it_is_left_out() {
    let mut ports = some(hosts::plain, 1, &[""]);
    ports[0].state = State::NoSubnetManager;
    let cluster = Cluster::of(&[ports.clone(), ports]);
    // Findings come in the order of the addresses.
    let names =
        if cluster.agents[0].address < cluster.agents[1].address { ["node1", "node2"] } else { ["node2", "node1"] };

    expect(&cluster.run(&[PATIENT]), &names.map(|name| (name, "port_down")));
    let report = cluster.pass(&[PATIENT, "--ports=^mlx5_[0-0]"]);
    assert_eq!(measured(&report), ["node1/mlx5_1:1", "node2/mlx5_1:1"]);
}

#[test]
#[ignore = "needs the simulated card: cargo xtask test verbs"]
fn a_port_that_no_other_host_has_finds_a_peer() {
    let large = some(hosts::dgx_h100, 1, &["mlx5_0", "mlx5_3", "mlx5_4"]);
    let cluster = Cluster::of(&[large, some(hosts::plain, 2, &["mlx5_0"])]);

    let report = &cluster.pass(&[PATIENT]);
    assert_eq!(measured(report), ["node1/mlx5_0:1", "node1/mlx5_3:1", "node1/mlx5_4:1", "node2/mlx5_0:1"]);
}

#[test]
#[ignore = "needs the simulated card: cargo xtask test verbs"]
fn the_doctor_skips_the_same_ports_and_asks_the_card_for_its_queue_pairs() {
    let cluster = Cluster::of(&[some(hosts::connectx8, 1, &["mlx5_0", "smi0"])]);
    let mut doctor = util::ucrpc(&["doctor", "--quick", "--json"]);
    let output = doctor.env("CARD_HOST", cluster.folder.path().join("node1")).output().expect("it runs");

    let report: Value = serde_json::from_str(&util::stdout(&output)).expect("JSON");
    let said = report["findings"].to_string();
    assert!(said.contains("smi0 is skipped") && said.contains("mlx5_0: a card has 1048576 queue pairs"), "{said}");
}

/// Each attempt between two fabrics waits for its timeout.
mod slow {
    use super::*;

    #[test]
    #[ignore = "needs the simulated card: cargo xtask test verbs"]
    fn a_storage_host_finds_the_storage_fabric() {
        let gpu = |number| some(hosts::dgx_h100, number, &["mlx5_0", "mlx5_1:"]);
        let report = Cluster::of(&[gpu(1), gpu(2), some(hosts::storage, 3, &[""])]).pass(&["--timeout=10"]);
        assert_eq!(measured(&report).len(), 5);
    }
}
