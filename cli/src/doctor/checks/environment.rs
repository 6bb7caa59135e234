//! Environment variables and files that configure ucrpc and UCX: misspelt, conflicting, or harmful.

use ucrpc::transport::__private::has_rdma_lane;

use super::{Evidence, Finding, is_no, is_yes};

/// ucrpc's variables.
const OURS: &[&str] = &[
    "UCRPC_TRANSPORT",
    "UCRPC_UCX_LIBRARY",
    "UCRPC_KEY_FILE",
    "UCRPC_TRUST",
    "UCRPC_WAIT",
    "UCRPC_MAX_FLOWS",
    "UCRPC_REQUIRE",
    "UCRPC_BYPASS_PROXY",
];

/// Common variables of UCX, to find out what a misspelt one means.
const KNOWN: &[&str] = &[
    "UCX_TLS",
    "UCX_NET_DEVICES",
    "UCX_SHM_DEVICES",
    "UCX_LOG_LEVEL",
    "UCX_LOG_FILE",
    "UCX_HANDLE_ERRORS",
    "UCX_ERROR_SIGNALS",
    "UCX_WARN_UNUSED_ENV_VARS",
    "UCX_KEEPALIVE_INTERVAL",
    "UCX_MM_ERROR_HANDLING",
    "UCX_POSIX_ERROR_HANDLING",
    "UCX_SYSV_ERROR_HANDLING",
    "UCX_POSIX_SEG_SIZE",
    "UCX_POSIX_FIFO_SIZE",
    "UCX_TCP_TX_SEG_SIZE",
    "UCX_TCP_RX_SEG_SIZE",
    "UCX_TCP_CONN_NB",
    "UCX_TCP_CM_REUSEADDR",
    "UCX_RNDV_THRESH",
    "UCX_RNDV_SCHEME",
    "UCX_ZCOPY_THRESH",
    "UCX_IB_GID_INDEX",
    "UCX_IB_SL",
    "UCX_IB_TRAFFIC_CLASS",
    "UCX_IB_PATH_MTU",
    "UCX_RC_VERBS_TIMEOUT",
    "UCX_RC_VERBS_RETRY_COUNT",
    "UCX_RC_MLX5_TIMEOUT",
    "UCX_UD_VERBS_ETH_DGID_CHECK",
    "UCX_MAX_EAGER_LANES",
    "UCX_MAX_RNDV_LANES",
    "UCX_MAX_EAGER_RAILS",
    "UCX_MAX_RNDV_RAILS",
    "UCX_PROTO_ENABLE",
    "UCX_PROTO_INFO",
    "UCX_MEM_EVENTS",
    "UCX_MEM_MMAP_HOOK_MODE",
    "UCX_UNIFIED_MODE",
    "UCX_ADDRESS_VERSION",
    "UCX_MODULE_DIR",
    "UCX_SOCKADDR_TLS_PRIORITY",
    "UCX_STATS_DEST",
];

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut found = ours(evidence);
    found.extend(unused(evidence));
    found.extend(for_other_transports(evidence));
    let single = [peer_failure, keepalive, segments, connecting, syn_count, log_level, aliases, conf];
    found.extend(single.iter().filter_map(|check| check(evidence)));
    found
}

fn demand(evidence: &Evidence<'_>) -> Option<Finding> {
    let value = evidence.machine.env("UCRPC_REQUIRE").filter(|value| !value.is_empty())?;
    let has_rdma = evidence.facts().is_some_and(|facts| facts.resources.iter().any(|it| has_rdma_lane(it)));
    Some(match evidence.machine.env("UCRPC_TRANSPORT") {
        _ if value != "rdma" => Finding::error("ucrpc-require", format!("UCRPC_REQUIRE={value} is not rdma"))
            .effect("all channels to auto:// addresses fail")
            .fix("unset UCRPC_REQUIRE, or set it to rdma"),
        Some(other @ ("tcp" | "ucx")) => {
            Finding::error("ucrpc-require", format!("UCRPC_TRANSPORT={other} contradicts UCRPC_REQUIRE=rdma"))
                .effect("all auto:// addresses fail")
                .fix("unset one of them")
        }
        _ if has_rdma => Finding::ok("ucrpc-require", "UCRPC_REQUIRE=rdma: auto:// does not fall back to TCP"),
        _ => Finding::error("ucrpc-require", "UCRPC_REQUIRE=rdma, and this host has no usable RDMA")
            .effect("calls to other hosts fail")
            .fix("see the findings about RDMA and UCX, or unset UCRPC_REQUIRE"),
    })
}

/// `UCRPC_*`.
fn ours(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    match evidence.machine.env("UCRPC_TRANSPORT") {
        None | Some("auto") => {}
        Some("ucx") => found.push(Finding::ok("ucrpc-transport", "UCRPC_TRANSPORT=ucx: nothing falls back to TCP")),
        Some("tcp") => found.push(
            Finding::warning("ucrpc-transport", "UCRPC_TRANSPORT=tcp: auto:// addresses always use TCP")
                .effect("UCX is never used, even if it works; useful in CI")
                .fix("unset UCRPC_TRANSPORT"),
        ),
        Some(other) => found.push(
            Finding::error("ucrpc-transport", format!("UCRPC_TRANSPORT={other} is not tcp, ucx or auto"))
                .effect("all auto:// addresses fail")
                .fix("unset UCRPC_TRANSPORT, or set it to tcp, ucx or auto"),
        ),
    }
    found.extend(demand(evidence));
    if let Some(other) =
        evidence.machine.env("UCRPC_WAIT").filter(|wait| !["", "adaptive", "busy", "event"].contains(wait))
    {
        found.push(
            Finding::error("ucrpc-wait", format!("UCRPC_WAIT={other} is not adaptive, busy or event"))
                .effect("no server or channel starts on the default dispatchers")
                .fix("unset UCRPC_WAIT, or set it to adaptive, busy or event"),
        );
    }
    for (name, _) in evidence.machine.env_from("UCRPC_").filter(|(name, _)| !OURS.contains(name)) {
        // Other names belong to tests and benchmarks of this project.
        if let Some((meant, _)) = nearest(name, OURS).filter(|(_, distance)| *distance <= 4) {
            found.push(
                Finding::warning("misspelt", format!("ucrpc does not know {name}"))
                    .effect("the variable has no effect")
                    .fix(format!("did you mean {meant}? unset {name}")),
            );
        }
    }
    found
}

/// Variables that UCX's log lists as unused.
fn unused(evidence: &Evidence<'_>) -> Vec<Finding> {
    // UCX 1.13 writes "unused env variables: A,B (set ...)", and 1.22 "unused environment variables: A (maybe: C?); B".
    let words = evidence.answer().log.iter().filter_map(|line| line.text.strip_prefix("unused env")?.split_once(": "));
    let lists = words.flat_map(|(_, rest)| rest.split(';')).filter_map(|part| part.split(" (").next());
    let names = lists.flat_map(|list| list.split(','));
    // The list also has ucrpc's defaults for transports that this machine lacks. They are not the user's mistake.
    let names = names.map(str::trim).filter(|name| evidence.machine.env(name).is_some());
    let names = names.filter(|name| !is_for_other_transport(evidence, name));
    let finding = |name: &str| {
        let nearest = nearest(name, KNOWN);
        if nearest.is_some_and(|(_, distance)| distance == 0) {
            return without_effect(name);
        }
        let fix = match nearest {
            Some((meant, distance)) if distance <= 2 => format!("did you mean {meant}? unset {name}"),
            _ => format!("unset {name}; ucx_info -c -f lists all names"),
        };
        Finding::warning("misspelt", format!("UCX does not use {name}")).effect("the variable has no effect").fix(fix)
    };
    names.map(finding).collect()
}

/// Variables for transports that UCX does not have here. Its log does not list them, because ucrpc has made it read them all.
fn for_other_transports(evidence: &Evidence<'_>) -> Vec<Finding> {
    let names = evidence.machine.env_from("UCX_").map(|(name, _)| name);
    names.filter(|name| is_for_other_transport(evidence, name)).map(without_effect).collect()
}

fn is_for_other_transport(evidence: &Evidence<'_>, name: &str) -> bool {
    // The beginning of a variable's name, and those of the transports that read it.
    const READERS: [(&str, &[&str]); 7] = [
        ("UCX_TCP_", &["tcp"]),
        ("UCX_POSIX_", &["posix"]),
        ("UCX_SYSV_", &["sysv"]),
        ("UCX_RC_", &["rc_", "dc_"]),
        ("UCX_DC_", &["dc_"]),
        ("UCX_UD_", &["ud_"]),
        ("UCX_IB_", &["rc_", "dc_", "ud_", "srd"]),
    ];
    let Some(facts) = evidence.facts().filter(|facts| facts.unusable.is_none()) else { return false };
    let has = |transport: &&str| facts.resources.iter().any(|resource| resource.starts_with(transport));
    let readers = READERS.iter().find(|(prefix, _)| name.starts_with(prefix) && !name.starts_with("UCX_TCP_CM_"));
    readers.is_some_and(|(_, transports)| !transports.iter().any(has))
}

fn without_effect(name: &str) -> Finding {
    Finding::info("unused", format!("UCX does not use {name} here"))
        .effect("the variable has no effect: its transport is not in use")
        .fix(format!("unset {name}, or check UCX_TLS, UCX_NET_DEVICES and the device"))
}

fn peer_failure(evidence: &Evidence<'_>) -> Option<Finding> {
    let names =
        ["UCX_MM_ERROR_HANDLING", "UCX_POSIX_ERROR_HANDLING", "UCX_SYSV_ERROR_HANDLING", "UCX_XPMEM_ERROR_HANDLING"];
    let (name, value) = names.iter().find_map(|n| Some((*n, evidence.machine.env(n)?)).filter(|(_, v)| is_no(v)))?;
    Some(
        Finding::warning("shm-failure-handling", format!("{name}={value}"))
            .effect("ucx:// cannot use shared memory, because ucrpc must notice when a peer fails; such connections on this host use tcp")
            .fix(format!("unset {name}")),
    )
}

/// Parses a time as UCX does (`1s`, `500ms`), in seconds.
fn seconds(value: &str) -> Option<f64> {
    let digits = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: f64 = digits.parse().ok()?;
    match &value[digits.len()..] {
        "m" => Some(number * 60.0),
        "s" | "" => Some(number),
        "ms" => Some(number / 1e3),
        "us" => Some(number / 1e6),
        "ns" => Some(number / 1e9),
        _ => None,
    }
}

fn keepalive(evidence: &Evidence<'_>) -> Option<Finding> {
    let name = "UCX_KEEPALIVE_INTERVAL";
    let value = evidence.machine.env(name)?;
    let is_off = value == "inf" || seconds(value) == Some(0.0);
    if !evidence.machine.list("/sys/class/infiniband").is_empty() {
        return (!is_off).then(|| {
            Finding::warning("keepalive", format!("{name}={value} with an RDMA device"))
                .effect(
                    "UCX 1.13.1 can abort the process when RDMA packets do not reach a peer. On NVIDIA's cards, every version can \
                     corrupt its memory keys, so auto:// ignores the setting there",
                )
                .fix(format!("unset {name}; ucrpc's default with RDMA devices is inf"))
        });
    }
    if !is_off && seconds(value).is_none_or(|s| s <= 3.0) {
        return None;
    }
    Some(
        Finding::warning("keepalive", format!("{name}={value}"))
            .effect(if is_off {
                "UCX does not notice when a peer on this host dies, and operations to it never end"
            } else {
                "UCX notices late when a peer on this host dies, and holds its memory until then"
            })
            .fix(format!("unset {name}; ucrpc's default is 1s")),
    )
}

fn segments(evidence: &Evidence<'_>) -> Option<Finding> {
    let names = [
        "UCX_POSIX_SEG_SIZE",
        "UCX_SYSV_SEG_SIZE",
        "UCX_MM_SEG_SIZE",
        "UCX_POSIX_FIFO_SIZE",
        "UCX_SYSV_FIFO_SIZE",
        "UCX_MM_FIFO_SIZE",
    ];
    let (name, value) = evidence.env_of(&names)?;
    Some(
        Finding::warning("shm-segments", format!("{name}={value}"))
            .effect("connections to peers with another value use TCP; 64k segments make UCX 1.13.1 abort")
            .fix(format!("unset {name}, or set it for all processes of the cluster")),
    )
}

fn connecting(evidence: &Evidence<'_>) -> Option<Finding> {
    let name = "UCX_TCP_CONN_NB";
    let value = evidence.machine.env(name).filter(|value| is_no(value))?;
    Some(
        Finding::warning("tcp-connect", format!("{name}={value}"))
            .effect("connecting to an unreachable peer blocks a whole dispatcher for up to two minutes")
            .fix(format!("unset {name}")),
    )
}

/// While UCX 1.13.1 reads this setting, it overwrites the next one. After that it cannot create a worker with tcp.
fn syn_count(evidence: &Evidence<'_>) -> Option<Finding> {
    let name = "UCX_TCP_SYN_CNT";
    let value = evidence.machine.env(name).filter(|value| *value != "auto")?;
    evidence.library().filter(|library| library.version < (1, 14, 0))?;
    Some(
        Finding::error("tcp-syn-count", format!("{name}={value} with UCX 1.13"))
            .effect(
                "UCX fails with \"Invalid memory pool parameters\": auto:// addresses use TCP, ucx:// addresses fail",
            )
            .fix(format!("unset {name}")),
    )
}

fn log_level(evidence: &Evidence<'_>) -> Option<Finding> {
    let value = evidence.machine.env("UCX_LOG_LEVEL")?;
    let verbose = ["debug", "trace", "req", "data", "async", "func", "poll"];
    verbose.iter().any(|level| value.to_ascii_lowercase().starts_with(level)).then(|| {
        Finding::warning("log-level", format!("UCX_LOG_LEVEL={value}"))
            .effect("UCX logs so much that each message takes microseconds longer")
            .fix("unset UCX_LOG_LEVEL")
    })
}

/// Two names of one setting with different values.
fn aliases(evidence: &Evidence<'_>) -> Option<Finding> {
    let pairs = [
        ("UCX_MM_ERROR_HANDLING", "UCX_POSIX_ERROR_HANDLING"),
        ("UCX_MM_ERROR_HANDLING", "UCX_SYSV_ERROR_HANDLING"),
        ("UCX_CM_REUSEADDR", "UCX_TCP_CM_REUSEADDR"),
        ("UCX_RC_TIMEOUT", "UCX_RC_VERBS_TIMEOUT"),
        ("UCX_RC_RETRY_COUNT", "UCX_RC_VERBS_RETRY_COUNT"),
        ("UCX_UD_ETH_DGID_CHECK", "UCX_UD_VERBS_ETH_DGID_CHECK"),
    ];
    let same = |a: &str, b: &str| a == b || (is_no(a) && is_no(b)) || (is_yes(a) && is_yes(b));
    pairs.iter().find_map(|(general, special)| {
        let (a, b) = (evidence.machine.env(general)?, evidence.machine.env(special)?);
        (!same(a, b)).then(|| {
            Finding::warning("conflict", format!("{general}={a}, but {special}={b}"))
                .effect("both set the same thing, and UCX's version decides which one counts")
                .fix(format!("unset {general} {special}, or give both one value"))
        })
    })
}

/// UCX's settings file.
fn conf(evidence: &Evidence<'_>) -> Option<Finding> {
    let folders = ["UCX_CONFIG_DIR", "HOME"].iter().filter_map(|name| evidence.machine.env(name).map(str::to_owned));
    let here = evidence.machine.is_real().then(|| ".".to_owned());
    let path = folders.chain(here).map(|folder| format!("{folder}/ucx.conf")).find(|path| {
        if path.starts_with('.') { std::path::Path::new(path).exists() } else { evidence.machine.exists(path) }
    })?;
    Some(
        Finding::info("ucx-conf", format!("UCX reads settings from {path}"))
            .effect("ucrpc's own defaults override the file, and peers may not have it")
            .fix("use environment variables instead; ucrpc doctor --all lists ucrpc's defaults"),
    )
}

/// The known name that differs least from `name`, and by how many letters.
fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<(&'a str, usize)> {
    known.iter().map(|candidate| (*candidate, distance(name, candidate))).min_by_key(|(_, distance)| *distance)
}

/// How many letters must be changed, added, removed, or swapped with the next one.
fn distance(a: &str, b: &str) -> usize {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut rows: Vec<Vec<usize>> = vec![(0..=b.len()).collect()];
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let changed = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut least = changed.min(rows[i - 1][j] + 1).min(row[j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                least = least.min(rows[i - 2][j - 2] + 1);
            }
            row.push(least);
        }
        rows.push(row);
    }
    rows[a.len()][b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_name_finds_the_right_one() {
        assert_eq!(nearest("UCX_TSL", KNOWN), Some(("UCX_TLS", 1)));
        assert_eq!(nearest("UCX_NET_DEVICE", KNOWN), Some(("UCX_NET_DEVICES", 1)));
        assert_eq!(distance("", "ab"), 2);
        assert!(nearest("UCX_SOMETHING_ELSE", KNOWN).is_some_and(|(_, distance)| distance > 2));
        assert!(nearest("UCRPC_TRANPORT", OURS).is_some_and(|(meant, _)| meant == "UCRPC_TRANSPORT"));
    }

    #[test]
    fn times_are_parsed_as_ucx_does() {
        assert_eq!(seconds("20s"), Some(20.0));
        assert_eq!(seconds("500ms"), Some(0.5));
        assert_eq!(seconds("inf"), None);
    }
}
