//! Hosts and pods as their owners have set them up. Each gets its fastest transport, or the true reason why it has none.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use libtest_mimic::Trial;
use testkit::{
    backends::card_lane,
    child::{self, Peer, parent_line},
    hosts::{self, Link, Place, Port, Role},
};
use ucrpc::Channel;

use crate::store::{self, PATIENCE, echo_client::EchoClient, request};

type Variables<'a> = &'a [(&'a str, &'a str)];

const CASES: [(&str, fn()); 8] = [
    ("a_scalable_function_gets_rc_mlx5", subfunction),
    ("a_pod_names_its_subnet", subnets),
    ("macvlans_with_different_gid_indexes_get_a_rail", uneven),
    ("cards_that_were_registered_in_another_order_get_a_rail", order),
    ("the_functions_of_other_pods_cost_little", functions),
    ("a_missing_provider_is_named", no_provider),
    ("a_card_without_a_provider_is_passed_over", one_provider),
    ("partition_keys_are_named", partitions),
];

/// Who chooses the ports. UCX would ask the real kernel for a route to each planted address.
const CHOOSERS: [Variables<'_>; 2] = [&[], &[("UCRPC_RAILS", "ucx"), ("UCX_IB_ROCE_REACHABILITY_MODE", "all")]];

pub fn trials() -> Vec<Trial> {
    // The system's UCX is too old for some of the settings.
    let suits = card_lane().contains("mlx5") && std::env::var_os("UCRPC_UCX_LIBRARY").is_some();
    CASES.iter().map(|(name, _)| child::trial(format!("setups/{name}"), &[]).with_ignored_flag(!suits)).collect()
}

pub fn run(case: &str) {
    CASES.iter().find(|(name, _)| *name == case).expect("a case").1();
}

fn in_fabric(name: &str) -> PathBuf {
    PathBuf::from(std::env::var_os("CARD_FABRIC").expect("the card")).join(name)
}

/// The planted hosts of a client and of its server.
struct Pair([PathBuf; 2]);

impl Pair {
    fn of(ports: impl Fn(u8) -> Vec<Port>) -> Self {
        Self([1, 2].map(|number| {
            let root = in_fabric(&format!("node{number}"));
            hosts::plant_connectx(&root, number, &ports(number));
            root
        }))
    }

    fn infiniband() -> Self {
        Self::of(|number| hosts::plain(Place { number, of: 2 }))
    }

    fn set(&self, side: usize, device: &str, file: &str, text: &str) {
        let path = self.0[side].join(format!("sys/class/infiniband/{device}/ports/1/{file}"));
        fs::create_dir_all(path.parent().expect("a port")).expect("a folder");
        fs::write(path, text).expect("a planted port");
    }

    /// Starts the client and the server, both with these variables.
    fn start(&self, variables: Variables<'_>) -> Connected {
        let start = |side: usize, group| {
            let [host, log] = [&self.0[side], &self.0[side].join("log")].map(|path| path.display().to_string());
            let opened = format!("{host}/opened");
            let own = [("CARD_HOST", &*host), ("UCX_LOG_FILE", &log), ("CARD_OPENED", &opened)];
            Peer::start_with(group, "serve", &[&own, variables].concat())
        };
        let mut server = start(1, "store");
        Connected { address: server.read_address(), client: start(0, "setups-client"), _server: server }
    }

    /// The lanes of a first connection, or its reason for TCP.
    fn path(&self, variables: Variables<'_>) -> String {
        self.start(variables).connect()
    }

    /// Checks that a connection takes only this port, and that neither UCX nor ucrpc complains.
    #[track_caller]
    fn assert_takes(&self, variables: Variables<'_>, port: &str) {
        let path = self.path(variables);
        assert!(path.starts_with(&format!("ucx (rc_mlx5/{port}")), "{variables:?}: {path}");

        let logs = [self.0[0].join("log"), self.0[1].join("log"), in_fabric("log")];
        let logs = logs.map(|file| fs::read_to_string(file).unwrap_or_default()).concat();
        assert!(!["ERROR", "WARN", "no packet"].iter().any(|word| logs.contains(word)), "{variables:?}: {logs}");
    }
}

struct Connected {
    client: Peer,
    _server: Peer,
    address: String,
}

impl Connected {
    /// Opens another channel, and returns its path.
    fn connect(&mut self) -> String {
        self.client.write_line(&self.address);
        self.client.read_line()
    }
}

/// Calls each address that its parent names, and prints the path.
pub async fn run_client() {
    tracing_subscriber::fmt().with_ansi(false).with_writer(fs::File::create(in_fabric("log")).expect("a file")).init();
    let mut clients = Vec::new();
    while let Some(address) = tokio::task::spawn_blocking(parent_line).await.expect("no panic") {
        let channel = Channel::builder(address).transport(store::connection(PATIENCE / 6)).timeout(PATIENCE);
        let client = EchoClient::new(channel.connect().await.expect("a connection"));
        client.caller().connected().await.expect("a connection");
        client.echo(request("")).attachment(vec![1; 64 << 10]).await.expect("a call");
        println!("{}", store::path(&client));
        clients.push(client);
    }
}

fn subfunction() {
    let pair = Pair::of(|number| hosts::plain(Place { number, of: 2 })[..1].to_vec());
    for host in &pair.0 {
        let link = host.join("sys/class/infiniband/mlx5_0/device");
        let function = fs::canonicalize(&link).expect("a pci function").join("mlx5_core.sf.2");
        fs::create_dir(&function).expect("a folder");
        symlink("../../../../bus/auxiliary/drivers/mlx5_core.sf", function.join("driver")).expect("a link");
        fs::remove_file(&link).expect("a link");
        symlink(function, link).expect("a link");
    }
    pair.assert_takes(&[], "mlx5_0");
}

/// The other port has no address in the subnet. On the client, it has no macvlan either.
fn subnets() {
    let pair = Pair::of(|number| hosts::pod(number, &[4 * (number - 1), 4 * number]));
    for chooser in CHOOSERS {
        pair.assert_takes(&[chooser, &[("UCX_IB_ROCE_SUBNETS", "10.1.0.0/16")]].concat(), "mlx5_1");
    }
}

fn uneven() {
    let pair = Pair::of(|number| hosts::pod(number, &[4, 8]));
    for chooser in CHOOSERS {
        pair.assert_takes(chooser, "mlx5_");
    }
}

/// libibverbs lists the client's second card first, and the rails do not meet.
fn order() {
    let pair = Pair::of(|number| {
        let mut ports = hosts::pod(number, &[0, 0]);
        ports.rotate_left(number.into());
        ports
    });
    pair.assert_takes(&[], "mlx5_");
}

/// Reading the state of a port asks the card's firmware.
fn functions() {
    const OTHERS: usize = 64;
    let pair = Pair::of(|number| {
        let own = hosts::pod(number, &[0, 0]);
        let other =
            |index| Port { name: format!("vf{index}:1"), link: Link::Plain, role: Role::Withheld, ..own[0].clone() };
        own.iter().cloned().chain((0..OTHERS).map(other)).collect()
    });

    for chooser in CHOOSERS {
        let mut connected = pair.start(chooser);
        connected.connect();
        // What the first connection has learned about the ports must expire.
        std::thread::sleep(std::time::Duration::from_millis(200));
        let list = pair.0[1].join("opened");
        fs::write(&list, "").expect("a file");
        assert!(connected.connect().starts_with("ucx (rc_mlx5"));

        let opened = fs::read_to_string(list).expect("a file");
        // A dispatcher asks all ports once, when it starts UCX.
        let is_foreign_state =
            |line: &str| line.contains("/vf") && line.ends_with("/state") && !line.starts_with("ucrpc-ucx-start");
        assert!(
            (1..20 * OTHERS).contains(&opened.lines().count()) && !opened.lines().any(is_foreign_state),
            "{opened}"
        );
    }
}

fn no_provider() {
    let pair = Pair::infiniband();
    ["mlx5_0", "mlx5_1"].into_iter().for_each(|card| pair.set(1, card, "no_provider", "1"));
    for chooser in CHOOSERS {
        let path = pair.path(chooser);
        assert!(path.contains("the peer has no ucx: no rdma: libibverbs has no provider for mlx5_0"), "{path}");
    }
}

fn one_provider() {
    let pair = Pair::infiniband();
    pair.set(0, "mlx5_0", "no_provider", "1");
    pair.assert_takes(&[], "mlx5_1");
}

fn partitions() {
    let pair = Pair::infiniband();
    for (keys, words) in [(["0x8013", "0x8012"], "0x8012 and 0x8013 differ"), (["0x0012"; 2], "limited members")] {
        for (side, card) in [0, 1].into_iter().flat_map(|side| [(side, "mlx5_0"), (side, "mlx5_1")]) {
            pair.set(side, card, "pkeys/0", keys[side]);
        }
        for chooser in CHOOSERS {
            let path = pair.path(chooser);
            assert!(path.starts_with("tcp") && path.contains(words) && path.contains("UCX_IB_PKEY"), "{path}");
        }
    }
}
