//! The settings that UCX really uses, and the guards that depend on them.
//!
//! A setting has several names, and may come from a variable, from one of five files, or from a section of a file that
//! applies only to some processors. So UCX is asked to print its values.

use std::collections::BTreeMap;

use super::conf::memory_size;
use crate::{
    config::Lanes,
    error::{Error, ErrorKind},
};

/// Names of UCX's variables, with their values.
pub(super) type Values = BTreeMap<String, String>;

/// The beginnings of names whose values both sides must share. `UCX_TLS` and the devices may differ.
const MUST_AGREE: [&str; 2] = ["UCX_PROTO_ENABLE", "UCX_ADDRESS_VERSION"];
/// The transports that `UCX_MM_` stands for. There, different queues or segments make UCX hang or abort.
const IN_MEMORY: [&str; 3] = ["UCX_POSIX_", "UCX_SYSV_", "UCX_XPMEM_"];
const ALL_IN_MEMORY: &str = "UCX_MM_";
/// Settings with this ending must also agree, for every transport. UCX assumes that the receiver accepts segments of
/// the sender's own size, so a larger one writes beyond the receiver's buffer.
const SEGMENT_SIZE: &str = "_SEG_SIZE";
/// The endings of estimates, which UCX's own file adjusts to the processor.
const ESTIMATES: [&str; 2] = ["_OVERHEAD", "_BW"];
/// Our defaults among the settings that must agree.
pub(super) const OURS: [&str; 3] = ["UCX_MM_ERROR_HANDLING", "UCX_TCP_RX_SEG_SIZE", "UCX_TCP_TX_SEG_SIZE"];
/// The largest tcp segment, in bytes, that a UCX library with unknown settings accepts.
const TCP_SEGMENT: u64 = 64 << 10;

/// Parses settings that UCX has printed with `prefix` in place of `UCX_`.
pub(super) fn parse(printed: &str, prefix: &str) -> Values {
    let pairs = printed.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once('='));
    pairs.map(|(name, value)| (format!("UCX_{name}"), value.to_owned())).collect()
}

/// Changes printed values as `ucp_config_modify` would.
pub(super) fn modify(values: &mut Values, changes: &Values) {
    for (name, value) in changes {
        match name.strip_prefix(ALL_IN_MEMORY) {
            Some(rest) if values.contains_key(&format!("{}{rest}", IN_MEMORY[0])) => {
                for transport in IN_MEMORY {
                    values.entry(format!("{transport}{rest}")).and_modify(|old| old.clone_from(value));
                }
            }
            _ => drop(values.insert(name.clone(), value.clone())),
        }
    }
}

/// What a context tells its peers about its settings.
#[derive(Debug)]
pub(super) struct Agreement {
    /// The text that `docs/internals/wire-format.md` describes.
    pub(super) text: String,
    /// The hash of the values that must agree. Equal settings have equal hashes on any machine and in any build.
    pub(super) fingerprint: u64,
}

/// Where an [`Agreement`] comes from.
pub(super) struct Sources<'a> {
    /// The values of [`OURS`].
    pub(super) ours: &'a Values,
    /// What UCX uses.
    pub(super) used: &'a Values,
    /// What UCX would use with only our defaults.
    pub(super) usual: &'a Values,
}

impl Agreement {
    pub(super) fn new(version: (u32, u32, u32), lanes: Lanes, sources: &Sources<'_>) -> Self {
        let Sources { ours, used, usual } = *sources;
        let head = format!("ucx={}.{}", version.0, version.1);
        let is_unusual = |(name, value): &(&String, &String)| !usual.get(*name).is_some_and(|it| is_same(it, value));
        let values = ours.iter().chain(used.iter().filter(is_unusual));
        let values = words(values.filter(|(name, _)| must_agree(name, lanes)));
        let rest = format!(" lanes={} error_handling=peer{values}", if lanes == Lanes::Rdma { "rdma" } else { "all" });

        // The numbers of rails are near the beginning, which no limit cuts off.
        Self { text: format!("{head}{}{rest}", rails(used)), fingerprint: fnv1a(format!("{head}{rest}").as_bytes()) }
    }
}

fn must_agree(name: &str, lanes: Lanes) -> bool {
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let is_segment = name.starts_with("UCX_") && name.ends_with(SEGMENT_SIZE);
    let of_lanes = match lanes {
        Lanes::Rdma => is_segment && !starts(&["UCX_TCP_"]) && !starts(&IN_MEMORY),
        Lanes::All => is_segment || starts(&IN_MEMORY) || starts(&[ALL_IN_MEMORY]),
    };
    (of_lanes || starts(&MUST_AGREE)) && !ESTIMATES.iter().any(|ending| name.ends_with(ending))
}

fn is_same(one: &str, other: &str) -> bool {
    one == other || memory_size(one).is_some_and(|size| Some(size) == memory_size(other))
}

fn words<'a>(settings: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    settings.flat_map(|(name, value)| [" ", name.trim_prefix("UCX_"), "=", value]).collect()
}

/// Over how many devices UCX spreads a message. The hash leaves them out, because they may differ if the sides choose rails.
fn rails(used: &Values) -> String {
    words(["UCX_MAX_EAGER_RAILS", "UCX_MAX_RNDV_RAILS"].into_iter().filter_map(|name| used.get_key_value(name)))
}

/// Refuses settings that could harm a peer whose own settings are unknown.
///
/// # Errors
/// [`ErrorKind::Invalid`] if UCX may send larger tcp segments than it accepts by default.
pub(super) fn check_for_strangers(used: &Values, written: &Values) -> Result<(), Error> {
    for name in ["UCX_TCP_TX_SEG_SIZE", "UCX_TCP_RX_SEG_SIZE"] {
        let Some(value) = used.get(name) else { continue };
        if memory_size(value).is_none_or(|bytes| bytes > TCP_SEGMENT) {
            let value = written.get(name).filter(|written| is_same(written, value)).unwrap_or(value);
            let text =
                format!("{name}={value} would overwrite the memory of peers on ucx+cm://: set it to 64k or less");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
    }
    Ok(())
}

/// FNV-1a. A hash of the standard library would not do, because the two sides may be different builds.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str =
        "ucx=1.22 lanes=all error_handling=peer MM_ERROR_HANDLING=y TCP_RX_SEG_SIZE=64k TCP_TX_SEG_SIZE=64k";

    fn values(words: &str) -> Values {
        parse(&words.replace(' ', "\n"), "")
    }

    /// The agreement of a UCX that prints the `changed` values.
    fn agreement(lanes: Lanes, changed: &str) -> Agreement {
        let ours = values("MM_ERROR_HANDLING=y TCP_RX_SEG_SIZE=64k TCP_TX_SEG_SIZE=64k");
        let mut usual = values("PROTO_ENABLE=y POSIX_FIFO_SIZE=256 POSIX_ERROR_HANDLING=n TCP_TX_SEG_SIZE=8K");
        modify(&mut usual, &ours);
        let mut used = usual.clone();
        used.extend(values(changed));
        Agreement::new((1, 22, 0), lanes, &Sources { ours: &ours, used: &used, usual: &usual })
    }

    #[test]
    fn default_settings_give_the_documented_text_and_hash() {
        // The published test value of 64-bit FNV-1a for "a".
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        let all = agreement(Lanes::All, "TLS=tcp TCP_TX_SEG_SIZE=64K POSIX_SEND_OVERHEAD=40ns");
        assert_eq!((all.text.as_str(), all.fingerprint), (PLAIN, fnv1a(PLAIN.as_bytes())));
        let rdma = agreement(Lanes::Rdma, "MAX_RNDV_RAILS=2 MAX_EAGER_RAILS=1 POSIX_SEG_SIZE=4K");
        assert_eq!(rdma.text, "ucx=1.22 MAX_EAGER_RAILS=1 MAX_RNDV_RAILS=2 lanes=rdma error_handling=peer");
        assert_eq!(rdma.fingerprint, fnv1a(b"ucx=1.22 lanes=rdma error_handling=peer"));
    }

    #[test]
    fn another_value_changes_the_hash_and_is_named() {
        let found = agreement(Lanes::All, "POSIX_FIFO_SIZE=128");
        assert_eq!(found.fingerprint, fnv1a(format!("{PLAIN} POSIX_FIFO_SIZE=128").as_bytes()));
        assert!(found.text.ends_with(" POSIX_FIFO_SIZE=128"), "{found:?}");
    }
}
