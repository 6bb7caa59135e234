//! The address of a port of an InfiniBand or RoCE device, in UCX's format.
//!
//! The first byte contains flags that say which fields follow. For RoCE, that is a GID (16 bytes); for InfiniBand, a
//! LID (2), perhaps with a GUID (8) and a subnet (2 or 8). Then there may be the MTU (1), the index of a GID (1) and a
//! partition key (2). UCX reads the fields by their flags and does not check the length.

const GID_INDEX: u8 = 1 << 0;
const PATH_MTU: u8 = 1 << 1;
const PARTITION: u8 = 1 << 2;
const ETHERNET: u8 = 1 << 3;
const SUBNET16: u8 = 1 << 4;
const SUBNET64: u8 = 1 << 5;
const GUID: u8 = 1 << 6;

/// The flags contain RoCE's version, starting at this bit. 3 means "any", with which UCX checks nothing more.
const ROCE_VERSION: u32 = 5;
const ROCE_ANY: u8 = 3;
/// The first LID that stands for a multicast group.
const MULTICAST_LID: u16 = 0xc000;
/// The codes for MTUs from 256 to 4096 bytes.
const MTUS: std::ops::RangeInclusive<u8> = 1..=5;

/// Whether UCX can safely use this device address.
pub(super) fn is_sound(address: &[u8]) -> bool {
    let Some((&flags, mut rest)) = address.split_first() else { return false };
    let mut take = |count: usize| {
        let (taken, left) = rest.split_at_checked(count)?;
        rest = left;
        Some(taken)
    };
    let mut fields = || {
        let place = if flags & ETHERNET != 0 {
            flags >> ROCE_VERSION < ROCE_ANY && is_one_machine(take(16)?)
        } else {
            let lid = u16::from_le_bytes(*take(2)?.first_chunk()?);
            take(if flags & GUID != 0 { 8 } else { 0 })?;
            take(if flags & SUBNET16 != 0 { 2 } else { 0 })?;
            take(if flags & SUBNET64 != 0 { 8 } else { 0 })?;
            (1..MULTICAST_LID).contains(&lid) && flags & (SUBNET16 | SUBNET64) != SUBNET16 | SUBNET64
        };
        let mtu = flags & PATH_MTU == 0 || MTUS.contains(&take(1)?[0]);
        take(if flags & PARTITION != 0 { 2 } else { 0 })?;
        // With a GID index, the peer would choose which of our addresses we send from.
        Some(place && mtu && flags & GID_INDEX == 0)
    };
    fields() == Some(true) && rest.is_empty()
}

/// The partition key of a port whose address names none.
const DEFAULT_KEY: u16 = 0xffff;
/// The bit of a partition key that makes a port a full member.
const FULL_MEMBER: u16 = 0x8000;

pub(super) fn is_infiniband(address: &[u8]) -> bool {
    membership(address).is_some()
}

/// The partition key and the subnet of an InfiniBand port. The subnet is empty for the default prefix.
fn membership(address: &[u8]) -> Option<(u16, &[u8])> {
    let flags = *address.first().filter(|flags| **flags & ETHERNET == 0 && is_sound(address))?;
    let len_if = |flag, len| if flags & flag != 0 { len } else { 0 };
    let subnet = address.get(3 + len_if(GUID, 8)..)?.get(..len_if(SUBNET16, 2) + len_if(SUBNET64, 8))?;
    Some((if flags & PARTITION != 0 { u16::from_le_bytes(*address.last_chunk()?) } else { DEFAULT_KEY }, subnet))
}

/// Why UCX's `uct_ib_iface_dev_addr_is_reachable` refuses two InfiniBand ports, in words that are true on both sides.
pub(super) fn separation(one: &[u8], other: &[u8]) -> Option<String> {
    let ((key, subnet), (other_key, other_subnet)) = (membership(one)?, membership(other)?);
    let why = if (key ^ other_key) & !FULL_MEMBER != 0 {
        "differ"
    } else if (key | other_key) & FULL_MEMBER == 0 {
        "make both only limited members"
    } else {
        return (subnet != other_subnet).then(|| "the InfiniBand ports have different subnet prefixes".into());
    };
    let low = key.min(other_key);
    let high = key.max(other_key);
    Some(format!(
        "the ports' partition keys {low:#06x} and {high:#06x} {why}: set UCX_IB_PKEY on both sides to a partition that they share, \
         and of which one is a full member"
    ))
}

/// Returns true if the port is neither RoCE nor has a LID. That is how UCX describes EFA.
pub(super) fn lacks_lid(address: &[u8]) -> bool {
    matches!(address, [flags, 0, 0, ..] if flags & ETHERNET == 0)
}

/// Whether an interface address names no queue pair (3 bytes), or one that programs use. The first two belong to the
/// management of the network.
pub(super) fn is_ordinary(interface: &[u8]) -> bool {
    interface.first_chunk().is_none_or(|[low, rest @ ..]: &[u8; 3]| *low > 1 || *rest != [0; 2])
}

/// Whether a GID identifies exactly one machine, and not this one. UCX aborts if the second half is zero.
fn is_one_machine(gid: &[u8]) -> bool {
    let Ok(bytes) = <[u8; 16]>::try_from(gid) else { return false };
    let ip = std::net::Ipv6Addr::from(bytes).to_canonical();
    !ip.is_multicast() && !ip.is_loopback() && bytes[8..] != [0; 8]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roce(version: u8, gid: &str, rest: &[u8], flags: u8) -> Vec<u8> {
        let gid: std::net::Ipv6Addr = gid.parse().expect("an address");
        [&[ETHERNET | version << ROCE_VERSION | flags][..], &gid.octets(), rest].concat()
    }

    #[test]
    fn addresses_of_real_devices_are_accepted() {
        for good in [
            roce(2, "::ffff:10.0.0.7", &[], 0),
            roce(2, "fe80::5054:ff:fe12:3456", &[3], SUBNET16 | PATH_MTU),
            roce(0, "fe80::1", &[4, 0x01, 0x80], PATH_MTU | PARTITION),
            vec![0, 7, 0],
            [&[SUBNET64 | GUID][..], &[7, 0], &[9; 16]].concat(),
            [&[SUBNET16 | PATH_MTU][..], &[7, 0], &[9; 2], &[5]].concat(),
        ] {
            assert!(is_sound(&good), "{good:02x?}");
            assert!(!is_sound(&good[..good.len() - 1]), "cut: {good:02x?}");
            assert!(!is_sound(&[&good[..], &[0]].concat()), "longer: {good:02x?}");
        }
    }

    #[test]
    fn ports_are_apart_for_the_reasons_that_ucx_has() {
        let port = |key: u16| [&[PARTITION, 7, 0][..], &key.to_le_bytes()].concat();
        let why = |one: &[u8], other: &[u8]| separation(one, other).unwrap_or_default();
        assert!(why(&port(0x8013), &port(0x8012)).contains("0x8012 and 0x8013 differ"));
        assert!(why(&[0, 7, 0], &port(0x8012)).contains("0x8012 and 0xffff differ"));
        assert!(why(&port(0x12), &port(0x12)).contains("limited members"));
        assert!(why(&[0, 7, 0], &[SUBNET16, 7, 0, 1, 0]).contains("subnet prefixes"));
        assert_eq!(why(&port(0x12), &port(0x8012)) + &why(&roce(2, "fe80::1", &[], 0), &port(1)), "");
    }

    #[test]
    fn addresses_that_would_crash_ucx_are_refused() {
        for (what, bad) in [
            ("no address", vec![]),
            ("any version", roce(3, "::ffff:10.0.0.7", &[], 0)),
            ("a group", roce(2, "ff02::1", &[], 0)),
            ("an ipv4 group", roce(2, "::ffff:224.0.0.1", &[], 0)),
            ("loopback", roce(2, "::ffff:127.0.0.1", &[], 0)),
            ("an empty half", roce(2, "fd00::", &[], 0)),
            ("an unknown mtu", roce(2, "::ffff:10.0.0.7", &[6], PATH_MTU)),
            ("a source of its choice", roce(2, "::ffff:10.0.0.7", &[1], GID_INDEX)),
            ("a multicast lid", vec![0, 0, 0xc0]),
            ("two subnets", [&[SUBNET16 | SUBNET64][..], &[7, 0], &[9; 10]].concat()),
        ] {
            assert!(!is_sound(&bad), "{what}: {bad:02x?}");
        }
    }
}
