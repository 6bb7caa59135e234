use proptest::prelude::*;

use super::{super::hardware::*, *};

/// An address with a header without options and identity, and one device with one transport.
fn small(device: &[u8], interface: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x20];
    bytes.extend([7; 8]);
    bytes.extend([0x01, LAST | device.len() as u8]);
    bytes.extend(device);
    bytes.extend([0xaa, 0xbb]);
    bytes.extend(1e-6_f32.to_le_bytes());
    bytes.extend(1e9_f32.to_le_bytes());
    bytes.extend(5e-6_f32.to_le_bytes());
    bytes.extend([0; 4]);
    bytes.push(LAST | interface.len() as u8);
    bytes.extend(interface);
    bytes
}

fn tcp() -> Vec<u8> {
    small(&[127, 0, 0, 1], &[0x12, 0x34])
}

#[test]
fn a_good_address_is_accepted_only_if_complete() {
    let good = tcp();
    let checker = Checker::new(&good, Lanes::All);
    let copy = checker.check(&good).expect("good");
    assert!(copy.starts_with(&good) && copy.len() == good.len() + PADDING);
    assert!((0..good.len()).all(|len| checker.check(&good[..len]).is_err()));
    assert!(checker.check(&[&good[..], &[0]].concat()).is_err());
    let mut negative = good.clone();
    negative[17 + 3] = 0xc0;
    assert!(checker.check(&negative).is_err());
    let mut other_version = good;
    other_version[0] = 0x60;
    assert!(checker.check(&other_version).is_err());
}

#[test]
fn rc_mlx5_is_ranked_between_rc_verbs_and_ud_once() {
    let named = |name: u16| {
        let mut bytes = small(&[1; 3], &[2]);
        bytes[9 + 2 + 3..][..2].copy_from_slice(&name.to_le_bytes());
        Figures { overhead: 40e-9, bandwidth: 1e10, latency: 600e-9 }.write(&mut bytes[9 + 2 + 3 + 2..]);
        bytes
    };
    let changed = prefer_verbs(&named(RC_MLX5));
    let figures = parse(&changed).expect("an address").entries[0].figures.expect("version 1");

    // The nanoseconds in UCX's scores for reads and for messages. They are 675 and 750 for `rc_verbs`, and 790 for messages over UD.
    let read = (600e-9 + figures.latency) / 2.0 + 40e-9;
    assert_eq!([read, read + figures.overhead].map(|time| (time * 1e9).round() as u32), [685, 760]);

    assert_ne!(prefer_verbs(&named(DC)), named(DC));
    for same in [changed.clone(), named(POSIX), named(RC_MLX5)[..30].to_vec()] {
        assert_eq!(prefer_verbs(&same), same);
    }
}

#[test]
fn no_address_is_accepted_if_our_own_has_an_unknown_format() {
    let checker = Checker::new(&[0; 40], Lanes::All);
    assert_eq!(checker.check(&tcp()).expect_err("unknown").kind(), ErrorKind::Unreachable);
}

#[test]
fn a_segment_must_be_reached_in_the_same_way_as_our_own() {
    let named = |name: u16, way: u8| {
        let mut bytes = small(&[1; 8], &[9, 9, 9, 9, 9, 9, 9, way | 3]);
        bytes[9 + 2 + 8..][..2].copy_from_slice(&name.to_le_bytes());
        bytes
    };
    let posix = |way| named(POSIX, way);
    let checker = Checker::new(&posix(0xc0), Lanes::All);
    assert!(checker.check(&posix(0xc0)).is_ok());
    // This one names a file of any process, by the process's number.
    assert!(checker.check(&posix(0x00)).is_err());
    // For another transport, the same byte is part of a random number.
    assert!(Checker::new(&named(7, 0xc0), Lanes::All).check(&named(7, 0x00)).is_ok());
}

/// An address with one device that has these transports.
fn with_transports(transports: &[(&str, &[u8])]) -> Vec<u8> {
    const FIRST_ENTRY: usize = 9 + 2 + 8;
    let mut bytes = small(&[1; 8], &[])[..FIRST_ENTRY].to_vec();
    for (index, (name, interface)) in transports.iter().enumerate() {
        let mut entry = small(&[1; 8], interface).split_off(FIRST_ENTRY);
        entry[..2].copy_from_slice(&checksum(name).to_le_bytes());
        if index + 1 < transports.len() {
            entry[2 + 16] &= !LAST;
        }
        bytes.extend(entry);
    }
    bytes
}

#[test]
fn the_id_of_a_pid_namespace_is_accepted_exactly_where_a_flag_announces_it() {
    let posix = |flags: u8, more| with_transports(&[("posix", &[&[9; 7][..], &[flags], &vec![0xf0; more]].concat())]);
    let cma = |flags: u8, more| with_transports(&[("cma", &[&[9; 3][..], &[flags], &vec![0xf0; more]].concat())]);
    let of_posix = ([posix(0xc0, 0), posix(0xd0, 8), posix(0xd0, 4)], [posix(0xd0, 0), posix(0xc0, 8), posix(0x10, 8)]);
    let of_cma = ([cma(0, 0), cma(0x80, 12), cma(0x80, 4)], [cma(0x80, 0), cma(0, 12), cma(0x80, 8)]);
    for (good, bad) in [of_posix, of_cma] {
        for checker in good.iter().map(|own| Checker::new(own, Lanes::All)) {
            assert!(good.iter().all(|address| checker.check(address).is_ok()));
            assert!(bad.iter().all(|address| checker.check(address).is_err()));
        }
    }
}

#[test]
fn memory_is_hidden_only_if_another_transport_remains() {
    assert_eq!(["posix", "cma", "sysv", "xpmem", "knem"].map(checksum), IN_MEMORY);
    let of =
        |names: &[&'static str]| with_transports(&names.iter().map(|name| (*name, &[1; 8][..])).collect::<Vec<_>>());
    let (all, local) = (of(&["self", "sysv", "tcp", "posix"]), of(&["self", "sysv"]));
    let hidden = without_memory(&all, &all).expect("tcp remains");
    let names: Vec<_> = parse(&hidden).expect("well-formed").entries.iter().map(|entry| entry.name).collect();
    assert_eq!(names, [SELF, UNKNOWN, checksum("tcp"), UNKNOWN]);
    assert_eq!([without_memory(&all, &local), without_memory(&local, &all)], [None, None]);
}

#[test]
fn rdma_device_addresses_are_checked() {
    let good = small(&[0, 7, 0], &[1, 2, 3]);
    let checker = Checker::new(&good, Lanes::Rdma);
    assert!(checker.check(&good).is_ok());
    assert!(checker.check(&small(&[0, 7], &[1, 2, 3])).is_err());
    assert!(checker.check(&small(&[0, 7, 0], &[1, 0, 0])).is_err(), "a queue pair for the network's management");
    assert!(checker.check(&small(&[0, 7, 0], &[0, 1, 0])).is_ok());
    // An unknown transport, which UCX skips.
    let mut unknown = small(&[0, 7], &[1, 2, 3, 4]);
    unknown[9 + 2 + 2] = 0xcc;
    assert!(checker.check(&unknown).is_ok());
}

#[test]
fn addresses_of_mlx5_cards_are_accepted() {
    assert_eq!([checksum("posix"), checksum("dc_mlx5")], [POSIX, DC]);
    for (what, address) in [
        ("infiniband", worker_address(1, INFINIBAND_PORT, 1, MLX5)),
        ("partitions", worker_address(8, PARTITIONED_PORT, 2, MLX5)),
        ("bonds", worker_address(8, ROCE_PORT, 2, MLX5)),
        ("most transports", worker_address(25, ROCE_PORT, 2, MLX5)),
        ("most devices", worker_address(63, ROCE_PORT, 1, &MLX5[..2])),
    ] {
        let checked = Checker::new(&address, Lanes::Rdma).check(&address);
        assert!(checked.is_ok(), "{what}: {checked:?}");
    }
}

#[test]
fn a_peer_with_one_sided_access_is_accepted() {
    let [without, with] = [MLX5, MLX5_WITH_RMA].map(|transports| worker_address(1, ROCE_PORT, 1, transports));
    assert!(Checker::new(&without, Lanes::Rdma).check(&with).is_ok());
    assert!(Checker::new(&with, Lanes::Rdma).check(&without).is_ok());
    // With the flag and without the key, UCX would read beyond the address of DC.
    let mut cut = without.clone();
    let flags = cut.len() - 3;
    cut[flags] |= DC_FLUSH_KEY;
    assert!(Checker::new(&without, Lanes::Rdma).check(&cut).is_err());
}

#[test]
fn a_peer_with_efa_is_unreachable_and_violates_no_protocol() {
    let own = worker_address(1, ROCE_PORT, 1, MLX5);
    let error = Checker::new(&own, Lanes::Rdma).check(&worker_address(4, EFA_PORT, 1, EFA)).expect_err("no support");
    assert!(error.kind() == ErrorKind::Unreachable && error.text().contains("EFA"), "{error}");
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        let checker = Checker::new(&tcp(), Lanes::All);
        let _ = checker.check(&bytes);
        let _ = ib::is_sound(&bytes);
        let _ = without_memory(&tcp(), &bytes);
    }

    #[test]
    fn a_changed_byte_never_panics(at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = tcp();
        let at = at.index(bytes.len());
        bytes[at] = to;
        let _ = Checker::new(&tcp(), Lanes::All).check(&bytes);
    }
}
