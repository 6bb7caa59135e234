//! The process-wide state of UCX: one context for each set of transports.

use std::{collections::BTreeSet, ffi::CString, mem, path::Path, ptr, sync::OnceLock, time::Instant};

use ucx_sys::{self as sys, Ucx, ucp_context_h};

use super::{
    conf::{self, memory_size},
    inspect::{self, UcxResource},
    lanes,
    ports::Ports,
    queues::Queues,
    registry::{Needs, Registry},
    status,
};
use crate::{
    config::Lanes,
    error::{Error, ErrorKind, FallbackReason},
    memory::locked::Budget,
};

/// Settings that must have the same value on both sides, given by the beginnings of their names. `UCX_TLS` and the
/// devices may differ.
const MUST_AGREE: [&str; 5] =
    ["UCX_PROTO_ENABLE", "UCX_UNIFIED_MODE", "UCX_ADDRESS_VERSION", "UCX_MAX_EAGER_LANES", "UCX_MAX_RNDV_LANES"];
/// The same for shared memory. There, different queues or segments make UCX hang or abort.
const MUST_AGREE_IN_MEMORY: [&str; 4] = ["UCX_MM_", "UCX_POSIX_", "UCX_SYSV_", "UCX_XPMEM_"];
/// Settings with this ending must also agree, for every transport. UCX assumes that the receiver accepts segments of
/// the sender's own size, so a larger one writes beyond the receiver's buffer.
const SEGMENT_SIZE: &str = "_SEG_SIZE";
/// The largest tcp segment, in bytes, that a UCX library with unknown settings accepts.
const TCP_SEGMENT: u64 = 64 << 10;

/// UCX's process-wide state for one set of transports. It is never destroyed.
pub(crate) struct Context {
    pub(super) ucx: &'static Ucx,
    pub(super) handle: ucp_context_h,
    settings: String,
    fingerprint: u64,
    registry: Option<Registry>,
    over_memory: bool,
    over_sockets: bool,
    ports: Ports,
}

// SAFETY: made with `mt_workers_shared`, so UCX locks what workers of several threads share; the rest never changes.
unsafe impl Send for Context {}
// SAFETY: as above.
unsafe impl Sync for Context {}

static CONTEXTS: [OnceLock<Result<Context, FallbackReason>>; 2] = [OnceLock::new(), OnceLock::new()];

impl Context {
    /// The context for `lanes`. It is made on first use.
    ///
    /// # Errors
    /// Why UCX is not available. This does not change during the life of the process.
    pub(crate) fn get(lanes: Lanes) -> Result<&'static Self, &'static FallbackReason> {
        CONTEXTS[lanes as usize].get_or_init(|| Self::make(lanes)).as_ref()
    }

    /// What [`get`](Self::get) returned, if somebody has called it for `lanes`.
    pub(super) fn made(lanes: Lanes) -> Option<Result<&'static Self, &'static FallbackReason>> {
        CONTEXTS[lanes as usize].get().map(Result::as_ref)
    }

    fn make(lanes: Lanes) -> Result<Self, FallbackReason> {
        let root = Path::new("/");
        let tls = match lanes {
            // Decide this before loading the library, which logs an error if there is no device.
            Lanes::Rdma => Some(lanes::rdma_only(root, std::env::var("UCX_TLS").ok().as_deref())?),
            Lanes::All => None,
        };
        let ucx = sys::load().map_err(lanes::not_loaded)?;
        let mem_events = std::env::var("UCX_MEM_EVENTS").unwrap_or_default();
        if crashes(ucx.version(), &mem_events) {
            let (major, minor, _) = ucx.version();
            let text = format!("ucx {major}.{minor} crashes with UCX_MEM_EVENTS={mem_events}: set it to y");
            return Err(FallbackReason::NoLibrary(text.into()));
        }
        let mut chosen = conf::settings(Path::new(ucx.path()));
        chosen.extend(
            std::env::vars_os()
                .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))),
        );
        let allowed = tls.as_ref().or_else(|| chosen.get("UCX_TLS")).map_or("", String::as_str);
        let devices = lanes::rdma_devices(root, allowed);
        let budget = Budget::of_process().filter(|_| devices > 0);
        if let Some(text) = budget.and_then(Budget::refusal) {
            return Err(FallbackReason::NoLibrary(text.into()));
        }
        let queues = Queues::new(&chosen, allowed, budget.map(|budget| budget.limit() / devices));
        let failed = |error: Error| FallbackReason::NoLibrary(error.to_string().into());
        let changes = tls.as_deref().map(|tls| ("TLS", tls)).into_iter().chain(queues.ours());
        let (handle, rails) = init(ucx, changes).map_err(failed)?;
        let resources = inspect::resources_of(ucx, handle);
        if let (Lanes::Rdma, Some(other)) = (lanes, resources.iter().find(|r| !lanes::is_rdma(&r.transport))) {
            // Peers could then reach more than the RDMA device.
            let text = format!("ucx uses {other} although it was told to use rdma only");
            return Err(FallbackReason::NoLibrary(text.into()));
        }
        let settings = settings(ucx.version(), lanes, chosen.into_iter());
        // Version 0.1.0 does not know about rails, and must get the same fingerprint. So they are only in the text, near its
        // beginning, which no limit cuts off.
        let (fingerprint, settings) =
            (fnv1a(settings.as_bytes()), settings.replacen(" lanes=", &format!("{rails} lanes="), 1));
        let over_memory = resources.iter().any(|resource| super::over_memory(&resource.transport));
        let over_sockets = resources.iter().any(|resource| resource.transport == "tcp");
        let registry =
            needs(root, &resources, &queues).map(|needs| Registry::new(ucx, handle, needs, Budget::of_process()));
        let registry = registry.transpose().map_err(failed)?;
        let ports = Ports::new(root, resources.into_iter().map(|resource| resource.device));
        Ok(Self { ucx, handle, settings, fingerprint, registry, over_memory, over_sockets, ports })
    }

    /// Registers memory with the context's RDMA devices. `None` if it has none.
    pub(crate) fn registry(&self) -> Option<&Registry> {
        self.registry.as_ref()
    }

    /// Checks whether UCX can be used for new connections now.
    ///
    /// # Errors
    /// [`FallbackReason::Unreachable`] while a port of an RDMA device that UCX uses is down or missing.
    pub(crate) fn check_ports(&self, now: Instant) -> Result<(), FallbackReason> {
        self.ports.trouble(now).map_or(Ok(()), |text| Err(FallbackReason::Unreachable(text.into())))
    }

    /// Whether the context has shared-memory transports.
    pub(crate) fn has_memory(&self) -> bool {
        self.over_memory
    }

    /// Whether messages may come through sockets.
    pub(crate) fn has_sockets(&self) -> bool {
        self.over_sockets
    }

    /// Version of the running library: major, minor, release.
    pub(crate) fn version(&self) -> (u32, u32, u32) {
        self.ucx.version()
    }

    /// A hash of [`settings`](Self::settings) without the rails. Equal settings have equal hashes on any machine and in any build.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// The settings that must agree with a peer's, as text.
    pub(crate) fn settings(&self) -> &str {
        &self.settings
    }
}

/// Whether UCX would crash with these settings. UCX 1.16 and 1.19 dereference a null registration cache
/// (`ucp_request_memh_invalidate`) when an endpoint ends while a rendezvous send is pending, and without memory events
/// that cache does not exist. 1.13 and 1.22 do not crash. The versions between were not tried.
fn crashes(version: (u32, u32, u32), mem_events: &str) -> bool {
    let off = ["n", "no", "off", "0"].contains(&mem_events.to_ascii_lowercase().as_str());
    off && (16..22).contains(&version.1) && version.0 == 1
}

/// Starts UCX with these names and values changed in its configuration. Also returns its [`rails`].
fn init<'a>(
    ucx: &'static Ucx,
    changes: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(ucp_context_h, String), Error> {
    let mut config = ptr::null_mut();
    // SAFETY: no prefix, no file, a place to write to.
    let status = unsafe { ucx.ucp_config_read(ptr::null(), ptr::null(), &mut config) };
    status::check(ucx, "reading the configuration of ucx", status)?;
    for (name, value) in changes {
        let (Ok(c_name), Ok(c_value)) = (CString::new(name), CString::new(value)) else { continue };
        // SAFETY: the configuration was read above; both texts end with zero and are copied.
        let status = unsafe { ucx.ucp_config_modify(config, c_name.as_ptr(), c_value.as_ptr()) };
        // A build of UCX without verbs may not know the settings of their queues, and does not need them.
        if let (Err(error), "TLS") = (status::check(ucx, "choosing the transports of ucx", status), name) {
            // SAFETY: released once, and not used after.
            unsafe { ucx.ucp_config_release(config) };
            return Err(error);
        }
    }
    // SAFETY: the configuration was read above, and the stream is open.
    let print = |stream| unsafe { ucx.ucp_config_print(config, stream, c"".as_ptr(), sys::UCS_CONFIG_PRINT_CONFIG) };
    let rails = rails(&inspect::printed(print));
    // SAFETY: integers, pointers and optional functions: zero is valid.
    let mut params: sys::ucp_params_t = unsafe { mem::zeroed() };
    params.field_mask =
        u64::from(sys::UCP_PARAM_FIELD_FEATURES | sys::UCP_PARAM_FIELD_MT_WORKERS_SHARED | sys::UCP_PARAM_FIELD_NAME);
    params.features = u64::from(sys::UCP_FEATURE_AM | sys::UCP_FEATURE_WAKEUP);
    params.mt_workers_shared = 1;
    params.name = c"ucrpc".as_ptr();
    let mut handle = ptr::null_mut();
    // SAFETY: valid parameters and configuration, a place to write to; the configuration is released once.
    let status = unsafe {
        let status = ucx.ucp_init(&params, config, &mut handle);
        ucx.ucp_config_release(config);
        status
    };
    status::check(ucx, "starting ucx", status)?;
    Ok((handle, rails))
}

/// Over how many devices UCX spreads a message, from its printed configuration. Only UCX knows: the settings have two names each,
/// and its own files set them for some processors.
fn rails(configuration: &str) -> String {
    let is_about_rails = |line: &&str| line.starts_with("MAX_EAGER_RAILS=") || line.starts_with("MAX_RNDV_RAILS=");
    let settings = configuration.lines().filter_map(|line| line.strip_prefix("UCX_"));
    settings.filter(is_about_rails).flat_map(|setting| [" ", setting]).collect()
}

fn settings(version: (u32, u32, u32), lanes: Lanes, environment: impl Iterator<Item = (String, String)>) -> String {
    let (memory, of) = match lanes {
        Lanes::Rdma => (&[][..], "rdma"),
        Lanes::All => (&MUST_AGREE_IN_MEMORY[..], "all"),
    };
    let matters = |name: &str| {
        let is_segment = name.starts_with("UCX_") && name.ends_with(SEGMENT_SIZE);
        let concerns = lanes == Lanes::All || !name.starts_with("UCX_TCP_");
        MUST_AGREE.iter().chain(memory).any(|prefix| name.starts_with(prefix)) || is_segment && concerns
    };
    let mut agree: Vec<_> = environment.filter(|(name, _)| matters(name)).collect();
    agree.sort();
    let mut printed = format!("ucx={}.{} lanes={of} error_handling=peer", version.0, version.1);
    for (name, value) in agree {
        printed.extend([" ", name.strip_prefix("UCX_").unwrap_or(&name), "=", &value]);
    }
    printed
}

/// Refuses settings that could harm a peer whose own settings are unknown.
///
/// # Errors
/// [`ErrorKind::Invalid`] if UCX may send larger tcp segments than it accepts by default.
pub(super) fn check_for_strangers() -> Result<(), Error> {
    for name in ["UCX_TCP_TX_SEG_SIZE", "UCX_TCP_RX_SEG_SIZE"] {
        let Ok(value) = std::env::var(name) else { continue };
        if memory_size(&value).is_none_or(|bytes| bytes > TCP_SEGMENT) {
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

/// What memory must be registered for. `None` if no resource is on an RDMA device.
fn needs(root: &Path, resources: &[UcxResource], queues: &Queues) -> Option<Needs> {
    let device = |resource: &UcxResource| {
        let (name, _port) = resource.device.split_once(':')?;
        Some(root.join("sys/class/infiniband").join(name)).filter(|path| path.exists())
    };
    let devices = resources.iter().filter_map(device).collect::<BTreeSet<_>>().len() as u64;
    let on_devices = resources.iter().filter(|resource| device(resource).is_some());
    let worker_size = queues.worker_size(on_devices.map(|resource| (&*resource.transport, &*resource.device)));
    (devices > 0).then(|| Needs { devices, worker_size, for_eager: !queues.copy_eager_messages() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_must_agree_are_listed_in_a_fixed_order() {
        let env = [
            ("UCX_TLS", "tcp"),
            ("UCX_SYSV_X", "2"),
            ("UCX_TCP_RX_SEG_SIZE", "64k"),
            ("UCX_RC_VERBS_SEG_SIZE", "8k"),
            ("HOME", "/"),
            ("UCX_MM_ERROR_HANDLING", "y"),
        ];
        let pairs = |env: &[(&str, &str)]| {
            env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect::<Vec<_>>()
        };
        let printed = settings((1, 13, 1), Lanes::All, pairs(&env).into_iter());
        assert_eq!(
            printed,
            "ucx=1.13 lanes=all error_handling=peer MM_ERROR_HANDLING=y RC_VERBS_SEG_SIZE=8k SYSV_X=2 TCP_RX_SEG_SIZE=64k"
        );
        let rdma = settings((1, 13, 1), Lanes::Rdma, pairs(&env).into_iter());
        assert_eq!(rdma, "ucx=1.13 lanes=rdma error_handling=peer RC_VERBS_SEG_SIZE=8k");
        let mut other = env;
        other.reverse();
        assert_eq!(settings((1, 13, 9), Lanes::All, pairs(&other).into_iter()), printed);
        // The published test value of 64-bit FNV-1a for "a".
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
    }

    #[test]
    fn crashing_versions_are_recognised() {
        assert!(crashes((1, 16, 0), "n") && crashes((1, 19, 0), "No"));
        assert!(!crashes((1, 19, 0), "y") && !crashes((1, 19, 0), ""));
        assert!(!crashes((1, 13, 1), "n") && !crashes((1, 22, 0), "n"));
    }
}
