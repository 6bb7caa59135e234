//! Describes the usable RDMA ports, so that two sides can choose among them.

use std::{net::Ipv6Addr, ops::RangeInclusive, path::Path, sync::Arc, time::Instant};

use super::{
    conf::{self, Written},
    gids::{self, GidKind, PortAddress, line},
    ports::{FRESH, States, device_of},
    verbs,
};
use crate::{error::FallbackReason, error::FallbackReasonExt, lock::Mutex, memory::per_process::PerProcess};

#[derive(Debug)]
pub(crate) struct UsablePort {
    pub(crate) address: PortAddress,
    /// How many leading bits of the GID name its subnet.
    pub(crate) prefix: u8,
    /// In Gb/s.
    pub(crate) rate: u16,
    /// The LID of its subnet manager, or 0.
    pub(crate) sm_lid: u16,
    pub(crate) numa_node: u8,
    /// The processors of that node. Empty if the kernel names none.
    pub(crate) cpus: Vec<RangeInclusive<usize>>,
}

/// The usable ports, and what the user's settings say about them.
#[derive(Debug)]
pub(crate) struct Survey {
    /// At least one, in the order in which UCX finds their devices.
    pub(crate) ports: Vec<UsablePort>,
    /// The highest rate that one of the other permitted ports shows, and at least 1. It is 0 if there is none.
    pub(crate) dormant_rate: u16,
    /// The most ports that a connection may use.
    pub(crate) width: u8,
    /// RoCE v2 must not leave a port's subnet.
    pub(crate) stays_in_subnet: bool,
}

/// A survey, or why no port is usable.
pub(crate) type Surveyed = Result<Arc<Survey>, FallbackReason>;

impl Survey {
    /// The ports now, or a moment ago. This blocks while the kernel asks each device. If a port is usable, it also loads UCX.
    pub(crate) fn take() -> Surveyed {
        static LAST: PerProcess<Mutex<Option<(Instant, Surveyed)>>> = PerProcess::new(Mutex::default);

        let mut last = LAST.get().lock();
        if let Some((_, survey)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return survey.clone();
        }

        let survey = Self::read(Path::new("/"), &conf::current(), &gids::subnets(), verbs::devices).map(Arc::new);
        *last = Some((Instant::now(), survey.clone()));
        survey
    }

    /// `listed` returns the devices of libibverbs, if they are known.
    fn read(
        root: &Path,
        settings: &Written,
        subnets: &[(Ipv6Addr, u8)],
        listed: impl FnOnce() -> Option<Vec<String>>,
    ) -> Result<Self, FallbackReason> {
        let states = States::read_own(root);
        let devices = settings.get("UCX_NET_DEVICES").map_or("", String::as_str);
        let mut names = states.usable(root, devices)?;
        names.sort_by_key(|name| name.len());

        let mut ports: Vec<_> =
            names.iter().filter_map(|name| UsablePort::read(root, name, settings, subnets)).collect();
        if ports.is_empty() {
            return Err(FallbackReason::port_down(
                names[0],
                "without a gid: check its address, UCX_IB_ROCE_SUBNETS and UCX_IB_GID_INDEX",
            ));
        }

        // UCX pairs the ports of two workers in the order of libibverbs, which is that in which the kernel has registered the devices.
        if let Some(listed) = listed() {
            let place = |port: &UsablePort| listed.iter().position(|device| device == device_of(&port.address.name));
            if ports.iter().all(|port| place(port).is_none()) {
                return Err(FallbackReason::NoDevice(verbs::no_provider(device_of(&ports[0].address.name)).into()));
            }
            ports.retain(|port| place(port).is_some());
            ports.sort_by_key(place);
        }

        let dormant = states.permitted(root, devices)?.into_iter().filter(|name| !names.contains(name));
        let dormant_rate = dormant.map(|name| gids::gbit_of(root, name).max(1)).max().unwrap_or(0);

        let is = |name, values: &[&str]| {
            conf::of_verbs(settings, name).is_some_and(|value| values.contains(&value.to_ascii_lowercase().as_str()))
        };
        let stays_in_subnet =
            is("ROCE_LOCAL_SUBNET", &["y", "yes", "on", "1"]) || is("ROCE_REACHABILITY_MODE", &["local_subnet"]);
        Ok(Self { ports, dormant_rate, width: conf::rails(settings), stays_in_subnet })
    }
}

impl UsablePort {
    fn read(root: &Path, name: &str, settings: &Written, subnets: &[(Ipv6Addr, u8)]) -> Option<Self> {
        let address = PortAddress::read(root, name, settings)?;
        let folder = gids::folder_of(root, name);
        let value = |file: &str| line(&folder.join(file)).unwrap_or_default();

        let chosen = conf::of_verbs(settings, "ROCE_SUBNET_PREFIX_LEN").filter(|bits| *bits != "auto");
        let prefix = match chosen.filter(|_| address.kind == GidKind::RoceV2) {
            Some(bits) => gids::prefix_of_gid(address.gid, bits.parse().unwrap_or(u8::MAX)),
            None => subnets.iter().find(|(gid, _)| *gid == address.gid).map_or(64, |(_, prefix)| *prefix),
        };

        // A scalable function is a child of its PCI function.
        let of_pci =
            |file: &str| ["../../device", "../../device/.."].iter().find_map(|at| line(&folder.join(at).join(file)));
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some(first.parse().ok()?..=last.parse().ok()?)
        };
        Some(Self {
            address,
            prefix,
            rate: gids::gbit_of(root, name),
            sm_lid: u16::from_str_radix(value("sm_lid").trim_start_matches("0x"), 16).unwrap_or(0),
            numa_node: of_pci("numa_node").and_then(|node| node.parse().ok()).unwrap_or(0),
            cpus: of_pci("local_cpulist").unwrap_or_default().split(',').filter_map(range).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

    #[test]
    fn ports_are_described_in_the_order_of_their_numbers() {
        let machine = Machine::mlx5(11);
        for card in [2, 3, 10] {
            machine.set_gid(&format!("mlx5_{card}"), 3, &format!("::ffff:10.0.{card}.1"), "RoCE v2");
        }
        for (file, value) in
            [("ports/1/rate", "400 Gb/sec (4X NDR)"), ("device/numa_node", "1"), ("device/local_cpulist", "8-15,24")]
        {
            machine.write(&format!("sys/class/infiniband/mlx5_10/{file}"), value);
        }

        let settings =
            [("UCX_NET_DEVICES", "^mlx5_3:1"), ("UCX_MAX_RNDV_RAILS", "4"), ("UCX_IB_ROCE_LOCAL_SUBNET", "Y")];
        let settings = Written::from(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let subnets = [("::ffff:10.0.10.1".parse().expect("an address"), 120)];
        let survey =
            Survey::read(machine.root(), &settings, &subnets, || None).expect("two have a gid and are allowed");

        let [first, last] = &survey.ports[..] else { panic!("{survey:?}") };
        assert_eq!([&first.address.name, &last.address.name], ["mlx5_2:1", "mlx5_10:1"]);
        assert_eq!((last.prefix, last.rate, last.numa_node, &last.cpus[..]), (120, 400, 1, &[8..=15, 24..=24][..]));
        assert_eq!((survey.width, survey.stays_in_subnet), (4, true));

        let names = |listed: &str| {
            let survey =
                Survey::read(machine.root(), &settings, &[], || Some(listed.split(' ').map(Into::into).collect()));
            survey.map(|survey| survey.ports.into_iter().map(|port| port.address.name).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(names("mlx5_10 mlx5_3 mlx5_2").as_deref(), Ok("mlx5_10:1 mlx5_2:1"));
        assert_eq!(names("mlx5_10").as_deref(), Ok("mlx5_10:1"));
        assert!(names("").is_err_and(|reason| reason.to_string().contains("no provider for mlx5_2")));
    }
}
