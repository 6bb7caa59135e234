//! The doctor on planted hosts, with UCX on the simulated ConnectX.

use std::path::Path;

use testkit::hosts::{self, Place, Port};

use crate::{Said, doctor, run};

fn examine(ports: &[Port], variables: &[(&str, &str)], change: impl FnOnce(&Path)) -> Said {
    let host = tempfile::tempdir_in(std::env::var_os("CARD_FABRIC").expect("the card")).expect("a folder");
    hosts::plant_connectx(host.path(), 1, ports);
    change(host.path());

    let mut command = doctor();
    command.env("CARD_HOST", host.path()).env("UCRPC_KEY_FILE", std::env::var_os("UCRPC_KEY_FILE").expect("a key"));
    command.envs(variables.iter().copied());
    run(command)
}

#[test]
#[ignore = "needs the simulated ConnectX: cargo xtask test connectx"]
fn pods_with_macvlans_raise_no_alarm() {
    for (first_gids, variables) in [(&[4, 8][..], &[][..]), (&[4], &[("UCX_IB_ROCE_SUBNETS", "10.0.0.0/8")])] {
        let said = examine(&hosts::pod(1, first_gids), variables, |_| {});
        let about_cards = || said.findings().iter().filter(|finding| finding["id"] == "rdma-used");
        let is_right = about_cards().count() == first_gids.len() && about_cards().all(|it| it["severity"] == "ok");
        assert!(is_right && said.count("error") == 0 && said.find("devx", "ok").is_some(), "{:#}", said.report);
    }
}

#[test]
#[ignore = "needs the simulated ConnectX: cargo xtask test connectx"]
fn a_missing_provider_is_the_only_error() {
    let said = examine(&hosts::plain(Place { number: 1, of: 2 })[..1], &[], |host| {
        std::fs::write(host.join("sys/class/infiniband/mlx5_0/ports/1/no_provider"), "1").expect("a planted port");
    });
    assert!(said.expect("rdma-used", "error").contains("install ibverbs-providers"));
    assert!(said.count("error") == 1 && !said.report.to_string().contains("unset UCX_"), "{:#}", said.report);
}

#[test]
#[ignore = "needs the simulated ConnectX: cargo xtask test connectx"]
fn the_remedy_names_only_the_variable_that_the_user_has_set() {
    let said = examine(&hosts::plain(Place { number: 1, of: 2 })[..1], &[("UCX_IB_GPU_DIRECT_RDMA", "yes")], |_| {});
    let fixes: String = said.findings().iter().filter_map(|finding| finding["fix"].as_str()).collect();
    assert!(said.expect("ucx-start", "error").contains("unset UCX_IB_GPU_DIRECT_RDMA"));
    assert!(!fixes.contains("unset UCX_TLS") && !fixes.contains("unset UCX_NET_DEVICES"), "{fixes}");
}

#[test]
#[ignore = "needs the simulated ConnectX: cargo xtask test connectx"]
fn a_ucx_without_devx_is_named() {
    let said = examine(&hosts::plain(Place { number: 1, of: 2 })[..1], &[("CARD_UCX_DEVX", "0")], |_| {});
    assert!(said.expect("devx", "warning").contains("install a UCX with DEVX"));
}
