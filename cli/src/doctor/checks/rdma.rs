//! RDMA devices: whether processes can use them, and whether they run at full speed.

use ucrpc::transport::__private::PortStatus;

use super::{Evidence, Finding, is_yes};
use crate::doctor::devices::{Device, Port};

/// The kernel subtracts this much from the MTU for RoCE's headers, bytes.
const ROCE_HEADERS: i64 = 96;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    if evidence.devices.is_empty() {
        return vec![no_device(evidence)];
    }
    let mut found = Vec::new();
    found.extend(verbs(evidence));
    found.extend(cm(evidence));
    found.extend(soft_roce(evidence));
    found.extend(efa(evidence));
    for device in evidence.devices {
        found.extend(
            device.other_purpose.map(|why| Finding::ok("rdma-used", format!("{} is skipped: {why}", device.name))),
        );
    }
    let devices = || evidence.devices.iter().filter(|device| !device.is_efa && device.other_purpose.is_none());
    if devices().next().is_none() && evidence.devices.iter().all(|device| !device.is_efa) {
        found.push(
            Finding::info("rdma", "no RDMA device is meant for traffic between hosts").effect("that traffic uses TCP"),
        );
    }
    let works = |device: &Device| !transports(evidence, device).is_empty() && device.ports.iter().any(Port::is_up);
    // While one device works, the others are spare or meant for something else.
    let has_rdma = devices().any(works);
    for device in devices() {
        let ports = || device.ports.iter().filter(|port| !has_rdma || is_chosen(evidence, port) != Some(false));
        if has_rdma && ports().next().is_none() {
            found.push(Finding::ok("rdma-used", format!("UCX_NET_DEVICES leaves {} out", device.name)));
        }
        if ports().any(Port::is_up) {
            found.extend(used(evidence, device, has_rdma));
            found.extend(numa(evidence, device));
            found.extend(pcie(evidence, device));
        }
        for port in ports() {
            found.push(state(evidence, device, port, has_rdma));
            if port.is_up() {
                found.extend(gids(evidence, device, port));
                found.extend(mtu(evidence, device, port));
            }
        }
    }
    found
}

/// Returns true if `UCX_NET_DEVICES` allows this port, and `None` if the variable is unset or `all`.
fn is_chosen(evidence: &Evidence<'_>, port: &Port) -> Option<bool> {
    evidence.machine.env("UCX_NET_DEVICES").filter(|value| *value != "all")?;
    Some(port.status != PortStatus::Excluded)
}

/// Returns true if the user has asked for this port, and not only left others out.
fn is_named(evidence: &Evidence<'_>, port: &Port) -> bool {
    is_chosen(evidence, port) == Some(true)
        && evidence.machine.env("UCX_NET_DEVICES").is_some_and(|it| !it.starts_with('^'))
}

fn efa(evidence: &Evidence<'_>) -> Option<Finding> {
    let names: Vec<&str> = evidence.devices.iter().filter(|d| d.is_efa).map(|d| d.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        Finding::warning("rdma-efa", format!("{}: ucrpc does not support Amazon's EFA", names.join(", ")))
            .effect("calls take TCP instead. ucx:// uses it only if UCX_NET_DEVICES or UCX_TLS asks for it, which is slow and unsafe")
            .fix("use auto:// or tcp://")
    })
}

fn no_device(evidence: &Evidence<'_>) -> Finding {
    let base = "/sys/bus/pci/devices";
    let is_mellanox = |slot: &String| {
        let read = |name: &str| evidence.machine.text(&format!("{base}/{slot}/{name}")).unwrap_or_default();
        read("vendor") == "0x15b3" && read("class").starts_with("0x02")
    };
    let cards: Vec<String> = evidence.machine.list(base).into_iter().filter(is_mellanox).collect();
    if !cards.is_empty() {
        let what = format!("there is a Mellanox/NVIDIA network card ({}), but no RDMA device", cards.join(", "));
        return Finding::error("rdma-driver", what)
            .effect("the card can only carry TCP")
            .fix("modprobe mlx5_ib; apt-get install rdma-core");
    }
    Finding::info("rdma", "there is no RDMA device")
        .effect("none: UCX uses shared memory on one host and TCP between hosts")
        .fix("to test RDMA without hardware (Soft-RoCE): modprobe rdma_rxe && rdma link add rxe0 type rxe netdev eth0")
}

/// The files through which processes reach the hardware.
fn verbs(evidence: &Evidence<'_>) -> Option<Finding> {
    const EFFECT: &str = "UCX uses shared memory and TCP instead, without a message";
    let files = evidence.machine.list("/dev/infiniband");
    let verbs: Vec<String> = files.into_iter().filter(|name| name.starts_with("uverbs")).collect();
    if verbs.is_empty() {
        return Some(
            Finding::error("rdma-verbs", "there is an RDMA device, but no /dev/infiniband/uverbs*")
                .effect(EFFECT)
                .fix("modprobe ib_uverbs; in a container: docker run --device=/dev/infiniband --cap-add=IPC_LOCK"),
        );
    }
    let is_closed = |name: &&String| {
        let path = evidence.machine.path(&format!("/dev/infiniband/{name}"));
        std::fs::File::options().read(true).write(true).open(path).is_err()
    };
    Some(match verbs.iter().find(is_closed) {
        Some(name) => Finding::error("rdma-verbs", format!("this user may not open /dev/infiniband/{name}"))
            .effect(EFFECT)
            .fix(format!("chmod a+rw /dev/infiniband/{name}, or apt-get install rdma-core for its udev rules")),
        None => Finding::ok("rdma-verbs", format!("this user may open {} in /dev/infiniband", verbs.join(", "))),
    })
}

fn cm(evidence: &Evidence<'_>) -> Option<Finding> {
    (!evidence.machine.exists("/dev/infiniband/rdma_cm")).then(|| {
        Finding::info("rdma-cm", "there is no /dev/infiniband/rdma_cm")
            .effect("ucx+cm:// uses TCP sockets; ucx:// and auto:// do not need the file")
            .fix("modprobe rdma_ucm")
    })
}

fn state(evidence: &Evidence<'_>, device: &Device, port: &Port, has_rdma: bool) -> Finding {
    let name = format!("{}:{}", device.name, port.number);
    if port.is_up() {
        return Finding::ok("rdma-port", format!("{name} is active, {}", port.rate));
    }
    let fix = match (&port.interface, port.is_ethernet) {
        (Some(interface), true) => format!("ip link set {interface} up; then check the cable and the switch"),
        (None, true) => "bring the port's network interface up; then check the cable and the switch".to_owned(),
        _ if port.lacks_subnet_manager() => "start a subnet manager: systemctl start opensm".to_owned(),
        _ => "check the cable and the switch".to_owned(),
    };
    let state = if port.state.is_empty() { "in an unknown state" } else { &port.state };
    let what = format!("{name} is {state}");
    if !has_rdma {
        return Finding::error("rdma-port", what)
            .effect("no RDMA over this port: traffic between hosts uses TCP")
            .fix(fix);
    }
    if port.has_link && !port.state.is_empty() && port.status != PortStatus::NoDeviceFile {
        return Finding::error("rdma-port", format!("{what}, although it has a link"))
            .effect("connections use the other ports, which may be much slower")
            .fix(format!("{fix}; or leave it out of UCX_NET_DEVICES"));
    }
    let finding =
        if is_named(evidence, port) { Finding::warning("rdma-port", what) } else { Finding::info("rdma-port", what) };
    finding.effect("connections use the other ports until it comes up").fix(format!("if it is meant to be used: {fix}"))
}

fn gids(evidence: &Evidence<'_>, device: &Device, port: &Port) -> Option<Finding> {
    if !port.is_ethernet {
        return None;
    }
    let name = format!("{}:{}", device.name, port.number);
    if port.lacks_gid() && !is_named(evidence, port) && has_port_as_fast(evidence, port) {
        return Some(
            Finding::info(
                "rdma-gid",
                format!("{name} has no GID, so RoCE is off or its interface belongs to another container"),
            )
            .effect("connections use the other ports")
            .fix("if it is meant to be used, enable RoCE and give its interface an address"),
        );
    }
    if let Some(index) = evidence.machine.env("UCX_IB_GID_INDEX").and_then(|value| value.parse::<u32>().ok()) {
        let Some(gid) = port.gids.iter().find(|gid| gid.index == index) else {
            return Some(
                Finding::error("rdma-gid", format!("UCX_IB_GID_INDEX={index}, but {name} has no GID {index}"))
                    .effect("UCX does not use the port: traffic takes another device, or TCP")
                    .fix(unset_gid(port)),
            );
        };
        if !gid.is_roce_v2 {
            return Some(
                Finding::warning("rdma-gid", format!("UCX_IB_GID_INDEX={index} selects a RoCE v1 GID of {name}"))
                    .effect("UCX cannot reach peers behind a router, or peers that use RoCE v2")
                    .fix(unset_gid(port)),
            );
        }
    }
    let v2: Vec<_> = port.gids.iter().filter(|gid| gid.is_roce_v2).collect();
    let interface = port.interface.as_deref().unwrap_or("INTERFACE");
    if v2.is_empty() {
        return Some(
            Finding::error("rdma-gid", format!("{name} has no RoCE v2 GID"))
                .effect("RoCE v1 is left, which routers and many switches do not forward")
                .fix(format!(
                    "ip addr add ADDRESS/PREFIX dev {interface}; cma_roce_mode -d {} -p {} -m 2",
                    device.name, port.number
                )),
        );
    }
    if v2.iter().all(|gid| gid.is_link_local()) {
        return Some(
            Finding::warning("rdma-gid", format!("{name} has only link-local RoCE v2 GIDs"))
                .effect("UCX cannot reach peers behind a router")
                .fix(format!("ip addr add ADDRESS/PREFIX dev {interface}")),
        );
    }
    Some(Finding::ok("rdma-gid", format!("{name} has a RoCE v2 GID with a global address")))
}

fn has_port_as_fast(evidence: &Evidence<'_>, port: &Port) -> bool {
    let mut all =
        evidence.devices.iter().filter(|device| device.other_purpose.is_none()).flat_map(|device| &device.ports);
    all.any(|other| other.status == PortStatus::Usable && !other.lacks_gid() && other.gbit_s() >= port.gbit_s())
}

fn unset_gid(port: &Port) -> String {
    match port.gids.iter().find(|gid| gid.is_roce_v2 && !gid.is_link_local()) {
        Some(gid) => format!("unset UCX_IB_GID_INDEX, or set it to {}", gid.index),
        None => "unset UCX_IB_GID_INDEX".to_owned(),
    }
}

fn mtu(evidence: &Evidence<'_>, device: &Device, port: &Port) -> Option<Finding> {
    let interface = port.interface.as_ref().filter(|_| port.is_ethernet)?;
    let mtu = evidence.machine.number(&format!("/sys/class/net/{interface}/mtu"))?;
    let packet = [4096, 2048, 1024, 512, 256].into_iter().find(|size| size + ROCE_HEADERS <= mtu).unwrap_or(256);
    let name = format!("{}:{}", device.name, port.number);
    if packet == 4096 {
        return Some(Finding::ok(
            "rdma-mtu",
            format!("{name} uses RDMA packets of 4096 bytes ({interface}: MTU {mtu})"),
        ));
    }
    Some(
        Finding::warning(
            "rdma-mtu",
            format!("{interface} has MTU {mtu}, so {name} uses RDMA packets of {packet} bytes"),
        )
        .effect(format!("large transfers need {} times as many packets as with 4096 bytes", 4096 / packet))
        .fix(format!("ip link set {interface} mtu 9000, on all hosts and switches of that network")),
    )
}

fn soft_roce(evidence: &Evidence<'_>) -> Vec<Finding> {
    let soft: Vec<&str> = evidence.devices.iter().filter(|d| d.is_rxe).map(|d| d.name.as_str()).collect();
    if soft.is_empty() {
        return Vec::new();
    }
    let names = soft.join(", ");
    let mut found = vec![
        Finding::info("soft-roce", format!("{names}: the kernel emulates this RDMA device (Soft-RoCE)"))
            .effect("slower than TCP on the same interface: use it only for tests"),
    ];
    let all = soft.len() == evidence.devices.len();
    let check = ["UCX_UD_VERBS_ETH_DGID_CHECK", "UCX_UD_ETH_DGID_CHECK"];
    let bad = match evidence.env_of(&check) {
        Some((name, value)) if is_yes(value) => Some(format!("{name}={value}")),
        Some(_) => None,
        // ucrpc sets it to n if all devices are Soft-RoCE.
        None if all => None,
        None => Some("UCX_UD_VERBS_ETH_DGID_CHECK is not n".to_owned()),
    };
    if let Some(what) = bad {
        found.push(
            Finding::error("soft-roce-ud", format!("{what}, and {names} is Soft-RoCE"))
                .effect("UCX drops every IPv4 packet of its ud transport, so connections time out")
                .fix("export UCX_UD_VERBS_ETH_DGID_CHECK=n"),
        );
    }
    let retries = ["UCX_RC_VERBS_RETRY_COUNT", "UCX_RC_RETRY_COUNT"];
    if let Some((name, value)) = evidence.env_of(&retries).filter(|(_, value)| *value == "7") {
        found.push(
            Finding::warning("soft-roce-retry", format!("{name}={value}, and {names} is Soft-RoCE"))
                .effect("Soft-RoCE takes 7 as unlimited, so it never reports a lost peer")
                .fix(format!("export {name}=6")),
        );
    }
    found
}

/// The resources of UCX that are on a device.
fn transports<'a>(evidence: &'a Evidence<'_>, device: &Device) -> Vec<&'a str> {
    let is_its = |resource: &&String| {
        let on = resource.split_once('/').map_or("", |(_, on)| on);
        on.split(':').next() == Some(device.name.as_str())
    };
    evidence.facts().iter().flat_map(|facts| &facts.resources).filter(is_its).map(String::as_str).collect()
}

/// Reports a device that UCX can use, and whether it does.
fn used(evidence: &Evidence<'_>, device: &Device, has_rdma: bool) -> Option<Finding> {
    let facts = evidence.facts().filter(|facts| facts.unusable.is_none())?;
    let transports = transports(evidence, device);
    if !transports.is_empty() {
        return Some(Finding::ok("rdma-used", format!("UCX can use {}", transports.join(", "))));
    }
    let plugins = facts.library.as_ref().map(|library| library.plugins.as_slice()).unwrap_or_default();
    let has_verbs = plugins.iter().any(|name| name == "ib" || name.starts_with("ib_"));
    let lacks_file = device.ports.iter().any(|port| port.status == PortStatus::NoDeviceFile);
    let why = if lacks_file { ", whose file in /dev/infiniband this process cannot open" } else { "" };
    let what = format!("UCX does not use {}{why}", device.name);
    let obstacle = facts.verbs_obstacles.get(&device.name).and_then(|text| text.split_once(": "));
    let what = obstacle.filter(|_| has_verbs).map_or_else(|| what.clone(), |(why, _)| format!("{what}: {why}"));
    if has_rdma {
        let finding = Finding::info("rdma-used", what).effect("traffic between hosts takes the other RDMA devices");
        let fix = obstacle.map_or("check UCX_TLS and the other findings about it", |(_, fix)| fix);
        return Some(finding.fix(format!("if it is meant to be used, {fix}")));
    }
    let finding = if !has_verbs {
        Finding::error("rdma-used", format!("{what}: this build of UCX has no RDMA support (verbs)"))
            .fix("apt-get install libucx0, or set UCRPC_UCX_LIBRARY to the UCX of the device's vendor")
    } else if let Some((_, fix)) = obstacle {
        Finding::error("rdma-used", what).fix(fix)
    } else if let Some((name, value)) = evidence.env_of(&["UCX_TLS", "UCX_NET_DEVICES", "UCX_IB_ROCE_SUBNETS"]) {
        Finding::error("rdma-used", format!("{what}; {name}={value} may be the cause")).fix(format!("unset {name}"))
    } else {
        Finding::error("rdma-used", what)
            .fix("check the other findings about the device; UCX_LOG_LEVEL=debug ucrpc doctor --json says more")
    };
    Some(finding.effect("traffic between hosts uses TCP"))
}

fn numa(evidence: &Evidence<'_>, device: &Device) -> Option<Finding> {
    let node = device.node?;
    let near = evidence.machine.cpus_of_node(node);
    let allowed = evidence.machine.cpus();
    if near.is_empty() || allowed.is_empty() {
        return None;
    }
    let usable = allowed.iter().filter(|cpu| near.contains(cpu)).count();
    if usable == allowed.len() {
        return Some(Finding::ok("numa", format!("all CPUs of this process are near {} (node {node})", device.name)));
    }
    let distance = evidence.machine.text(&format!("/sys/devices/system/node/node{node}/distance")).unwrap_or_default();
    let farthest = distance.split_whitespace().filter_map(|d| d.parse::<u32>().ok()).max().unwrap_or(0);
    let what = format!("{usable} of {} CPUs of this process are near {} (node {node})", allowed.len(), device.name);
    let finding = if usable == 0 { Finding::warning("numa", what) } else { Finding::info("numa", what) };
    Some(
        finding.effect(format!("transfers from distant CPUs are slower (distance {farthest}; a near CPU has 10)")).fix(
            format!(
                "numactl --cpunodebind={node} --membind={node} PROGRAM, or set DispatcherConfig::pin to a near CPU"
            ),
        ),
    )
}

fn pcie(evidence: &Evidence<'_>, device: &Device) -> Option<Finding> {
    let base = format!("/sys/class/infiniband/{}/device", device.name);
    let read = |name: &str| evidence.machine.text(&format!("{base}/{name}"));
    // `16.0 GT/s PCIe`.
    let speed = |text: String| text.split(' ').next()?.parse::<f64>().ok();
    let width = |text: String| text.parse::<f64>().ok();
    let now = (read("current_link_speed").and_then(speed)?, read("current_link_width").and_then(width)?);
    let most = (read("max_link_speed").and_then(speed)?, read("max_link_width").and_then(width)?);
    if now.0 * now.1 >= most.0 * most.1 {
        return Some(Finding::ok("pcie", format!("{} has its full PCIe link", device.name)));
    }
    let name = &device.name;
    let what = format!("{name} has a PCIe link of {} GT/s x{}, but supports {} GT/s x{}", now.0, now.1, most.0, most.1);
    let percent = 100.0 * now.0 * now.1 / (most.0 * most.1);
    Some(
        Finding::warning("pcie", what)
            .effect(format!("the device reaches at most {percent:.0} % of its bandwidth"))
            .fix("use another slot, or check the slot's settings in the firmware"),
    )
}
