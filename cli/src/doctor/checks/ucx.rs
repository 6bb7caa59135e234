//! The UCX library: whether it works, its version and build, and its own complaints.

use super::{Evidence, Finding};
use crate::doctor::probe::{Library, Reason, ReasonKind};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(ended) = &evidence.answer().ended {
        let log = &evidence.answer().log;
        let error = log.iter().rfind(|line| line.level == "ERROR" || line.level == "FATAL");
        let error = error.map_or_else(String::new, |line| format!("; its last error: {}", line.text));
        found.push(
            Finding::error("ucx-crash", format!("a test process that uses UCX failed: {ended}{error}"))
                .effect("programs on this machine can fail in the same way")
                .fix("unset the UCX_* variables one by one; until then, UCRPC_UCX_LIBRARY=none keeps programs from using UCX"),
        );
    }
    let Some(facts) = evidence.facts() else { return found };
    if let Some(reason) = &facts.unusable {
        found.push(unusable(evidence, reason));
    }
    if let Some(library) = &facts.library {
        found.extend(about(library));
    }
    if facts.unusable.is_none() {
        let transports = facts.resources.len();
        found.push(Finding::ok("ucx-start", format!("UCX starts and offers {transports} transports and devices")));
    }
    let has_datagrams = facts.resources.iter().any(|name| name.starts_with("ud_"));
    if has_datagrams && facts.library.as_ref().is_some_and(|library| library.multi_threaded == Some(false)) {
        found.push(
            Finding::warning("ucx-threads", "this UCX was built without --enable-mt, so it does not lock its workers")
                .effect("in rare cases, a new RDMA connection makes another one lose a message, or crashes the process")
                .fix("set UCRPC_UCX_LIBRARY to a build with --enable-mt, such as conda-forge's"),
        );
    }
    if facts.loads_cuda {
        found.push(
            Finding::info("ucx-cuda", "UCX starts the CUDA driver, which ucrpc does not need")
                .effect("a child that a program forks after it has connected over RDMA cannot use CUDA")
                .fix("spawn such workers, or set UCX_MODULES=^cuda,gda unless another library needs UCX with CUDA"),
        );
    }
    found.extend(complaints(evidence));
    found
}

fn unusable(evidence: &Evidence<'_>, reason: &Reason) -> Finding {
    let machine = evidence.machine;
    let chosen = machine.env("UCRPC_UCX_LIBRARY");
    let required = machine.env("UCRPC_TRANSPORT") == Some("ucx") || chosen.is_some_and(|path| path != "none");
    let (id, fix) = match (reason.kind, chosen) {
        (ReasonKind::Disabled, _) => ("ucx-library", "unset UCRPC_UCX_LIBRARY".to_owned()),
        _ if evidence.library().is_some() => ("ucx-start", "see the other findings about UCX".to_owned()),
        _ if reason.text.contains("the process already has") => {
            ("ucx-library", "unset UCRPC_UCX_LIBRARY, or keep LD_PRELOAD from loading another UCX".to_owned())
        }
        (_, Some(path)) => {
            ("ucx-library", format!("unset UCRPC_UCX_LIBRARY, or set it to a libucp.so.0 or its directory; {path} is neither"))
        }
        (_, None) => (
            "ucx-library",
            "apt-get install libucx0 (Debian, Ubuntu 24.04) or dnf install ucx (Fedora, RHEL); Ubuntu 22.04's is too old, so \
             install ucx from conda-forge there, and set UCRPC_UCX_LIBRARY=/path/libucp.so.0"
                .to_owned(),
        ),
    };
    let is_error = required || id == "ucx-start";
    let finding =
        if is_error { Finding::error(id, reason.text.clone()) } else { Finding::warning(id, reason.text.clone()) };
    finding.effect("no RDMA: auto:// addresses use TCP between hosts, ucx:// addresses fail").fix(fix)
}

fn about(library: &Library) -> Vec<Finding> {
    let (major, minor, release) = library.version;
    let mut found = vec![Finding::ok("ucx-library", format!("UCX {major}.{minor}.{release} from {}", library.path))];
    if library.version < (1, 16, 0) {
        let effect = if library.version < (1, 14, 0) {
            "over RDMA, it registers the memory of each large message that it receives, even in a region, which slows it down"
        } else {
            "UCX may not notice that a peer on this host has died; ucrpc notices it by its own socket"
        };
        found.push(
            Finding::info("ucx-version", format!("UCX {major}.{minor} is older than 1.16"))
                .effect(effect)
                .fix("install a newer UCX on all hosts: both sides need the same major.minor version"),
        );
    } else if library.version >= (1, 24, 0) {
        found.push(
            Finding::info(
                "ucx-version",
                format!("UCX {major}.{minor} is newer than the versions that ucrpc is tested with"),
            )
            .effect("probably none; tested versions are 1.13 to 1.23"),
        );
    }
    if library.assertions == Some(true) {
        found.push(
            Finding::info("ucx-assertions", "this build of UCX checks assertions, as Debian's does")
                .effect("small messages over shared memory take 1.8 times as long; misuse aborts the process")
                .fix("set UCRPC_UCX_LIBRARY to a release build of UCX"),
        );
    }
    if !library.missing_symbols.is_empty() {
        let names = library.missing_symbols.join(", ");
        found.push(Finding::info("ucx-symbols", format!("this UCX lacks {names}")).effect("none: ucrpc does without"));
    }
    if library.was_in_process {
        found.push(
            Finding::warning("ucx-preloaded", "LD_PRELOAD or another library loads UCX before ucrpc does")
                .effect("ucrpc's defaults for signals, logging and memory hooks come too late")
                .fix("unset LD_PRELOAD, or set the variables that ucrpc doctor --all marks as too late"),
        );
    }
    found
}

/// Warnings and errors in UCX's log.
fn complaints(evidence: &Evidence<'_>) -> Vec<Finding> {
    let lines = evidence.answer().log.iter().filter(|line| line.level == "WARN" || line.level == "ERROR");
    let mut found: Vec<Finding> = Vec::new();
    let is_about_variables = |text: &str| text.starts_with("unused env") || text.starts_with("(set UCX_WARN_UNUSED");
    for line in lines.filter(|line| !is_about_variables(&line.text)) {
        let finding = complaint(evidence, &line.text, line.level == "ERROR");
        if !found.iter().any(|other| other.what == finding.what) {
            found.push(finding);
        }
    }
    found
}

/// The remedy if UCX is left without a device. It names only variables that the user has set, because ucrpc passes its own choice of
/// transports and devices to UCX, which then quotes that.
fn without_devices(evidence: &Evidence<'_>) -> String {
    let needs_gpu = evidence.machine.env("UCX_IB_GPU_DIRECT_RDMA").is_some_and(|it| it.starts_with(['y', 'Y', '1']));
    let suspects = [needs_gpu.then_some("UCX_IB_GPU_DIRECT_RDMA"), Some("UCX_TLS"), Some("UCX_NET_DEVICES")];
    let set: Vec<_> = suspects.into_iter().flatten().filter(|name| evidence.machine.env(name).is_some()).collect();
    if set.is_empty() {
        "see the other findings, and check ucx.conf; UCX_LOG_LEVEL=debug says why UCX drops a device".to_owned()
    } else {
        format!("unset {}", set.join(" "))
    }
}

fn complaint(evidence: &Evidence<'_>, text: &str, is_error: bool) -> Finding {
    const NO_START: &str = "UCX does not start: auto:// addresses use TCP, ucx:// addresses fail";
    if text.contains("Couldn't enable GPUDirect RDMA") {
        return Finding::error("ucx-gpu-direct", text)
            .effect("UCX leaves this card out")
            .fix("unset UCX_IB_GPU_DIRECT_RDMA, or load the GPU's driver; ucrpc does not need GPUDirect");
    }
    if text.starts_with("transport '") {
        return Finding::error("ucx-tls", format!("UCX_TLS: {text}"))
            .effect("UCX uses only the other transports; if there are none, it does not start")
            .fix("unset UCX_TLS, or choose from the transports above");
    }
    if text.contains("device '") && text.contains("is not available") {
        let (what, fix) = match evidence.machine.env("UCX_NET_DEVICES") {
            Some(_) => {
                (format!("UCX_NET_DEVICES: {text}"), "unset UCX_NET_DEVICES, or choose from the devices above".into())
            }
            None => (text.to_owned(), without_devices(evidence)),
        };
        return Finding::error("ucx-devices", what)
            .effect("UCX cannot reach other hosts over this device; ucrpc uses TCP instead")
            .fix(fix);
    }
    if text.starts_with("no usable transports/devices") {
        return Finding::error("ucx-start", text).effect(NO_START).fix(without_devices(evidence));
    }
    if text.starts_with("Invalid value for ") {
        return Finding::error("ucx-value", text)
            .effect(NO_START)
            .fix("correct or unset that variable; its name starts with UCX_");
    }
    let finding = if is_error { Finding::error("ucx-says", text) } else { Finding::warning("ucx-says", text) };
    finding
        .effect("unknown; this is a message of UCX")
        .fix("see docs/troubleshooting.md; UCX_LOG_LEVEL=debug says more")
}
