//! Misconfigurations that this machine cannot have: of RDMA hardware, CPU sockets, other builds of UCX.

use serde_json::json;

use super::{Said, machine::Machine, run};

/// Misconfigures a machine without problems, and expects the finding.
#[track_caller]
pub(crate) fn plant(id: &str, severity: &str, plant: impl FnOnce(&mut Machine)) -> String {
    let mut machine = Machine::new();
    let before = machine.run();
    assert_eq!((before.count("error"), before.count("warning")), (0, 0), "{:?}", before.findings());
    assert!(before.find(id, severity).is_none());
    plant(&mut machine);
    machine.run().expect(id, severity)
}

const DEVICE: &str = "sys/class/infiniband/mlx5_0";

#[test]
fn a_machine_without_problems_passes_all_checks() {
    let said = Machine::new().run();
    assert_eq!(said.code, Some(0));
    assert_eq!((said.count("error"), said.count("warning"), said.count("info")), (0, 0, 1), "{:?}", said.findings());
    // Whoever uses RDMA trusts its network.
    assert!(said.find("rdma-network", "info").is_some());
    assert!(said.count("ok") >= 15, "{:?}", said.findings());
    assert!(said.report["machine"].as_str().is_some_and(|text| text.starts_with("planted: Linux 6.1.0, 4 CPUs")));
}

#[test]
fn little_locked_memory_is_an_error_with_an_rdma_device() {
    let limits = "Max locked memory         65536                65536                bytes\n";
    let said = plant("memlock", "error", |machine| machine.write("proc/self/limits", limits));
    assert!(said.contains("64 KiB") && said.contains("ulimit -l unlimited"), "{said}");
}

#[test]
fn the_limit_of_locked_memory_does_not_matter_with_cap_ipc_lock() {
    let machine = Machine::new();
    machine.write("proc/self/limits", "Max locked memory 65536 65536 bytes\n");
    machine.write("proc/self/status", "CapEff:\t0000000000004000\nCpus_allowed_list:\t0-3\n");
    let said = machine.run();
    assert!(said.find("memlock", "error").is_none() && said.find("memlock", "info").is_some());
}

#[test]
fn cap_ipc_lock_does_not_help_in_a_user_namespace() {
    let said = plant("memlock", "error", |machine| {
        machine.write("proc/self/limits", "Max locked memory 65536 65536 bytes\n");
        machine.write("proc/self/status", "CapEff:\t000001ffffffffff\nCpus_allowed_list:\t0-3\n");
        std::fs::create_dir(machine.path("proc/self/ns")).expect("a directory");
        std::os::unix::fs::symlink("user:[4026532201]", machine.path("proc/self/ns/user")).expect("a link");
    });
    assert!(said.contains("user namespace") && said.contains("auto:// uses TCP"), "{said}");
}

#[test]
fn a_finite_limit_of_locked_memory_is_reported_with_its_effect() {
    for (mib, level, effect) in
        [(84_u64, "warning", "use TCP"), (256, "info", "queues are smaller"), (4096, "ok", "enough")]
    {
        let machine = Machine::new();
        machine.write("proc/self/limits", &format!("Max locked memory {0} {0} bytes\n", mib << 20));
        let said = machine.run().find("memlock", level).expect("found").to_string();
        assert!(said.contains(effect), "{said}");
    }
}

#[test]
fn an_inactive_port_is_an_error_that_names_its_interface() {
    let said = plant("rdma-port", "error", |machine| machine.write(&format!("{DEVICE}/ports/1/state"), "1: DOWN\n"));
    assert!(said.contains("mlx5_0:1 is DOWN") && said.contains("ip link set eth5 up"), "{said}");
}

#[track_caller]
fn assert_passes(said: &Said) {
    assert_eq!((said.code, said.count("warning")), (Some(0), 0), "{:?}", said.findings());
}

#[test]
fn a_card_that_the_user_leaves_out_is_no_problem() {
    let machine = Machine::new();
    machine.add_device("mlx5_1", "mlx5_core", "Ethernet", "4: ACTIVE");
    let mut command = machine.command();
    command.env("UCX_NET_DEVICES", "mlx5_0:1");
    assert_passes(&run(command));
}

#[test]
fn a_port_without_a_cable_is_a_note_unless_the_user_names_it() {
    let machine = Machine::new();
    machine.add_device("mlx5_1", "mlx5_core", "Ethernet", "1: DOWN");
    let said = machine.run();
    assert_passes(&said);
    assert!(said.expect("rdma-port", "info").contains("mlx5_1:1 is DOWN"));
    let mut command = machine.command();
    command.env("UCX_NET_DEVICES", "mlx5_0:1,mlx5_1:1");
    run(command).expect("rdma-port", "warning");
}

#[test]
fn a_port_without_a_subnet_manager_is_an_error_although_another_works() {
    let said =
        plant("rdma-port", "error", |machine| machine.add_device("mlx5_1", "mlx5_core", "InfiniBand", "2: INIT"));
    assert!(said.contains("mlx5_1:1 is INIT") && said.contains("opensm"), "{said}");
}

#[test]
fn a_port_without_any_gid_is_a_note_unless_it_is_the_fastest() {
    let machine = Machine::new();
    machine.add_device("mlx5_an0", "mlx5_core", "Ethernet", "4: ACTIVE");
    machine.write("sys/class/infiniband/mlx5_an0/device/numa_node", "0\n");
    machine.write("sys/class/infiniband/mlx5_an0/ports/1/rate", "40 Gb/sec (4X QDR)\n");
    let said = machine.run();
    assert_passes(&said);
    said.expect("rdma-gid", "info");

    machine.write("sys/class/infiniband/mlx5_an0/ports/1/rate", "400 Gb/sec (4X NDR)\n");
    machine.run().expect("rdma-gid", "error");
}

#[test]
fn devices_for_management_are_not_judged() {
    let machine = Machine::new();
    machine.write("sys/class/infiniband_verbs/uverbs0/ibdev", "mlx5_0\n");
    machine.write("sys/class/infiniband_verbs/uverbs1/ibdev", "mlx5_1\n");
    machine.write("dev/infiniband/uverbs1", "");
    machine.add_device("mlx5_1", "mlx5_core", "InfiniBand", "2: INIT");
    machine.add_device("smi0", "mlx5_core", "InfiniBand", "2: INIT");
    assert_eq!(machine.run().count("error"), 1);

    machine.write("sys/class/infiniband/mlx5_1/device/vpd", "VA MLX:SMDL=SW_MNG");
    assert_passes(&machine.run());
}

#[test]
fn the_limits_of_a_large_job_are_reported() {
    let said =
        plant("queue-pairs", "info", |machine| machine.ucx()["facts"]["queue_pairs"] = json!({"mlx5_0": 131_072}));
    assert!(said.contains("131072 queue pairs") && said.contains("32768 connections"), "{said}");

    let machine = Machine::new();
    machine.write("proc/sys/net/ipv4/neigh/default/gc_thresh3", "1024\n");
    for (prefix, overflows, severity) in [(24, 0, "ok"), (16, 0, "info"), (24, 10, "warning")] {
        let [network, mask] = [10 << 24, u32::MAX << (32 - prefix)].map(u32::to_be);
        machine.write("proc/net/route", &format!("eth5 {network:08X} 00000000 0001 0 0 0 {mask:08X}\n"));
        machine.write("proc/net/stat/arp_cache", &format!("entries table_fulls\n00000400 {overflows:08x}\n"));
        assert!(machine.run().find("neighbours", severity).is_some(), "/{prefix}");
    }
}

#[test]
fn efa_is_not_called_usable_although_ucx_has_transports_for_it() {
    let mut machine = Machine::new();
    machine.remove_all(DEVICE);
    machine.add_device("rdmap16s27", "efa", "Unknown", "4: ACTIVE");
    machine.ucx()["facts"]["resources"] = json!(["posix/memory", "srd/rdmap16s27:1", "ud_verbs/rdmap16s27:1"]);
    let said = machine.run();
    assert!(said.find("rdma-used", "ok").is_none(), "{:?}", said.findings());
    assert!(said.expect("rdma-efa", "warning").contains("rdmap16s27"));
}

#[test]
fn an_uninitialised_infiniband_port_needs_a_subnet_manager() {
    let said = plant("rdma-port", "error", |machine| {
        machine.write(&format!("{DEVICE}/ports/1/link_layer"), "InfiniBand\n");
        machine.write(&format!("{DEVICE}/ports/1/state"), "2: INIT\n");
    });
    assert!(said.contains("opensm"), "{said}");
}

#[test]
fn a_port_without_a_roce_v2_address_is_an_error() {
    plant("rdma-gid", "error", |machine| {
        machine.write(&format!("{DEVICE}/ports/1/gid_attrs/types/3"), "IB/RoCE v1\n");
    });
}

#[test]
fn a_port_with_only_link_local_addresses_is_a_warning() {
    plant("rdma-gid", "warning", |machine| {
        machine.write(&format!("{DEVICE}/ports/1/gids/3"), "fe80:0000:0000:0000:0000:0000:0000:0002\n");
    });
}

#[test]
fn a_wrong_gid_index_is_reported_with_the_right_one() {
    let machine = Machine::new();
    assert!(machine.run().find("rdma-gid", "warning").is_none());
    let with = |value: &str| -> Said {
        let mut command = machine.command();
        command.env("UCX_IB_GID_INDEX", value);
        run(command)
    };
    let said = with("0").expect("rdma-gid", "warning");
    assert!(said.contains("RoCE v1") && said.contains("set it to 3"), "{said}");
    with("9").expect("rdma-gid", "error");
    assert!(with("3").find("rdma-gid", "ok").is_some());
}

#[test]
fn a_small_mtu_is_a_warning() {
    let said = plant("rdma-mtu", "warning", |machine| machine.write("sys/class/net/eth5/mtu", "1500\n"));
    assert!(said.contains("packets of 1024 bytes") && said.contains("ip link set eth5 mtu"), "{said}");
}

#[test]
fn a_device_far_from_the_process_is_a_warning() {
    let said = plant("numa", "warning", |machine| machine.write(&format!("{DEVICE}/device/numa_node"), "1\n"));
    assert!(said.contains("0 of 4 CPUs") && said.contains("distance 21"), "{said}");
}

#[test]
fn a_narrow_pcie_link_is_a_warning() {
    let said = plant("pcie", "warning", |machine| machine.write(&format!("{DEVICE}/device/current_link_width"), "4\n"));
    assert!(said.contains("25 %"), "{said}");
}

#[test]
fn a_device_without_its_files_is_an_error() {
    plant("rdma-verbs", "error", |machine| machine.remove_all("dev/infiniband"));
}

#[test]
fn a_card_without_its_driver_is_an_error() {
    let said = plant("rdma-driver", "error", |machine| {
        machine.remove_all(DEVICE);
        machine.write("sys/bus/pci/devices/0000:41:00.0/vendor", "0x15b3\n");
        machine.write("sys/bus/pci/devices/0000:41:00.0/class", "0x020000\n");
    });
    assert!(said.contains("modprobe mlx5_ib"), "{said}");
}

#[test]
fn a_ucx_without_rdma_support_is_an_error() {
    let said = plant("rdma-used", "error", |machine| {
        machine.ucx()["facts"]["library"]["plugins"] = json!(["cma"]);
        machine.ucx()["facts"]["resources"] = json!(["posix/memory", "tcp/eth5"]);
    });
    assert!(said.contains("no RDMA support"), "{said}");
}

#[test]
fn a_connectx_that_avoids_rc_mlx5_says_why() {
    let obstacle = json!({"why": "the kernel is too old", "fix": "update the kernel"});
    let said = plant("devx", "warning", |machine| {
        machine.ucx()["facts"]["rc_mlx5"] = json!({"auto": obstacle, "ucx": obstacle});
    });
    assert!(said.contains("the kernel is too old") && said.contains("update the kernel"), "{said}");

    // It is usual for `ucx://` alone.
    let mut machine = Machine::new();
    machine.ucx()["facts"]["rc_mlx5"] = json!({"auto": null, "ucx": obstacle});
    let said = machine.run();
    assert!(said.find("devx", "ok").is_some_and(|it| it.to_string().contains("too old")), "{:?}", said.findings());

    let peer = "auto://node2:7401";
    for (lane, is_slow) in [("rc_mlx5/mlx5_0:1", false), ("rc_verbs/mlx5_0:1", true)] {
        machine.ucx()["facts"]["peer"] = json!({"transport": "ucx", "lanes": [lane]});
        let mut command = machine.command();
        command.args(["--peer", peer]);
        let found = run(command).find("peer-devx", "info").map(ToString::to_string);
        assert_eq!(found.is_some_and(|it| it.contains("the peer lacks DEVX")), is_slow);
    }
}

#[test]
fn a_ucx_that_starts_cuda_is_named_with_its_remedy() {
    let mut machine = Machine::new();
    assert!(machine.run().find("ucx-cuda", "info").is_none());

    machine.ucx()["facts"]["loads_cuda"] = json!(true);
    let said = machine.run().expect("ucx-cuda", "info");
    assert!(said.contains("UCX_MODULES=^cuda,gda"), "{said}");
}

#[test]
fn a_ucx_without_locks_is_a_warning_only_with_rdma() {
    let mut machine = Machine::new();
    assert!(machine.run().find("ucx-threads", "warning").is_none());

    machine.ucx()["facts"]["library"]["multi_threaded"] = json!(false);
    let said = machine.run().expect("ucx-threads", "warning");
    assert!(said.contains("--enable-mt"), "{said}");

    machine.ucx()["facts"]["resources"] = json!(["posix/memory", "tcp/eth5"]);
    assert!(machine.run().find("ucx-threads", "warning").is_none());
}

#[test]
fn soft_roce_needs_a_setting_that_is_missing_next_to_other_devices() {
    let mut machine = Machine::new();
    machine.write("sys/class/infiniband/rxe0/parent", "eth5\n");
    machine.write("sys/class/infiniband/rxe0/ports/1/state", "4: ACTIVE\n");
    machine.ucx()["facts"]["resources"] = json!(["posix/memory", "rc_mlx5/mlx5_0:1", "ud_verbs/rxe0:1"]);
    let with = |value: &str| {
        let mut command = machine.command();
        command.env("UCX_UD_VERBS_ETH_DGID_CHECK", value);
        run(command)
    };
    assert!(with("n").find("soft-roce-ud", "error").is_none());
    with("y").expect("soft-roce-ud", "error");
    // ucrpc sets it only if all devices are Soft-RoCE.
    machine.run().expect("soft-roce-ud", "error");
    machine.remove_all(DEVICE);
    assert!(machine.run().find("soft-roce-ud", "error").is_none());
}

#[test]
fn a_cpu_quota_below_the_number_of_dispatchers_is_a_warning() {
    let said = plant("cpu-quota", "warning", |machine| {
        machine.write("sys/fs/cgroup/service/cpu.max", "150000 100000\n");
    });
    assert!(said.contains("1.5 CPUs"), "{said}");
}

#[test]
fn a_setting_that_requires_huge_pages_is_an_error_if_none_is_free() {
    let machine = Machine::new();
    let with_huge_pages = || {
        let mut command = machine.command();
        command.env("UCX_POSIX_HUGETLB_MODE", "y");
        run(command)
    };
    assert!(with_huge_pages().find("huge-pages", "error").is_none());
    machine.write("proc/meminfo", "HugePages_Total:       0\nHugePages_Free:        0\n");
    with_huge_pages().expect("huge-pages", "error");
}

#[test]
fn little_system_v_memory_is_a_warning() {
    plant("sysv-shm", "warning", |machine| machine.write("proc/sys/kernel/shmmax", "33554432\n"));
}

#[test]
fn a_missing_rdma_cm_file_is_a_note() {
    plant("rdma-cm", "info", |machine| machine.remove("dev/infiniband/rdma_cm"));
}

#[test]
fn a_crash_of_ucx_is_reported_with_its_last_error() {
    let said = plant("ucx-crash", "error", |machine| {
        *machine.ucx() = json!({
            "facts": null, "alone": [], "ended": "killed by signal 6 (SIGABRT)",
            "log": [{"level": "FATAL", "text": "Assertion failed"}],
        });
    });
    assert!(said.contains("SIGABRT") && said.contains("Assertion failed"), "{said}");
}

#[test]
fn a_peer_over_tcp_is_a_warning_with_the_remedy_for_its_reason() {
    let mut machine = Machine::new();
    for (kind, text, remedy) in [
        ("version_mismatch", "ucx versions differ: 1.18.0 here, 1.13.1 there", "one version of UCX"),
        ("untrusted", "no common cluster key: the keys differ", "copy the cluster key"),
    ] {
        machine.ucx()["facts"]["peer"] =
            json!({"transport": "tcp", "lanes": [], "error": null, "fallback": {"kind": kind, "text": text}});
        let mut command = machine.command();
        command.args(["--peer", "node7:8000"]);
        let said = run(command).expect("peer", "warning");
        assert!(said.contains(text) && said.contains(remedy), "{said}");
    }
}

#[test]
fn a_peer_over_tcp_is_a_warning_if_this_host_has_rdma() {
    let mut machine = Machine::new();
    machine.ucx()["facts"]["peer"] =
        json!({"transport": "ucx", "lanes": ["tcp/eth5"], "fallback": null, "error": null});
    let mut command = machine.command();
    command.args(["--peer", "node7:8000"]);
    run(command).expect("peer", "warning");
}

#[test]
fn keepalive_should_be_off_only_with_rdma() {
    let machine = Machine::new();
    let with = |machine: &Machine, value: &str| {
        let mut command = machine.command();
        command.env("UCX_KEEPALIVE_INTERVAL", value);
        run(command)
    };
    with(&machine, "1s").expect("keepalive", "warning");
    assert!(with(&machine, "inf").find("keepalive", "warning").is_none());
    machine.remove_all(DEVICE);
    assert!(with(&machine, "1s").find("keepalive", "warning").is_none());
    with(&machine, "inf").expect("keepalive", "warning");
}
