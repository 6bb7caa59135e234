//! Our defaults for UCX's settings. They are put into the environment before the library reads it, unless the user has
//! set them.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::Path;

/// Our default for this variable is in the environment only while the library loads. Another copy of UCX, or a child process, may
/// need its memory hooks.
pub(crate) const MEMORY_EVENTS: &str = "UCX_MEM_EVENTS";

/// Who has chosen a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Source {
    /// The user has not set the variable, so it has our default.
    OurDefault,
    /// The user has set the variable, so it was not changed.
    User,
}

/// Whether a value can still have an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Effect {
    /// The value was in the environment before the library read it.
    InTime,
    /// The library had already read its environment. The setting was changed by a function call.
    AtRunTime,
    /// The library had already read its environment, and the setting can't be changed any more.
    TooLate,
}

/// A UCX setting for which we have a default.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// The environment variable. If the user has set an alias, this is the alias.
    pub name: String,
    /// Its value.
    pub value: OsString,
    /// Who has chosen the value.
    pub source: Source,
    /// Whether the value can still have an effect.
    pub effect: Effect,
    /// The reason for our default.
    pub why: &'static str,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = match self.source {
            Source::OurDefault => "our default",
            Source::User => "user",
        };
        write!(f, "{}={} ({source}", self.name, self.value.to_string_lossy())?;
        match self.effect {
            Effect::InTime => {}
            Effect::AtRunTime => f.write_str(", set at run time")?,
            Effect::TooLate => f.write_str(", too late to have an effect")?,
        }
        write!(f, "): {}", self.why)
    }
}

/// When the library reads a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Read {
    /// While it is being loaded, in the constructor of libucs or libucm.
    Load,
    /// Like `Load`, but a function can change it later.
    LoadOrCall,
    /// When a context is made.
    Context,
}

/// One of our defaults.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Default {
    pub(crate) name: &'static str,
    pub(crate) value: &'static str,
    /// Other variables for the same setting. If the user has set one of them, the default does not apply.
    pub(crate) aliases: &'static [&'static str],
    pub(crate) read: Read,
    pub(crate) why: &'static str,
}

/// The devices that some defaults depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Devices {
    /// Whether there is an RDMA device of any kind.
    pub(crate) rdma: bool,
    /// Whether there are RDMA devices, and all of them are Soft-RoCE.
    pub(crate) only_rxe: bool,
    /// Whether there is a GPU whose memory UCX can use.
    pub(crate) gpu: bool,
}

impl Devices {
    /// Checks which devices this machine has.
    pub(crate) fn here() -> Self {
        Self::below(Path::new("/"))
    }

    fn below(root: &Path) -> Self {
        let list = |folder: &str| {
            std::fs::read_dir(root.join(folder))
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect::<Vec<_>>()
        };
        let rdma = list("sys/class/infiniband");
        // For every rxe device, and for no hardware device, the kernel stores the name of its network interface.
        let only_rxe = !rdma.is_empty() && rdma.iter().all(|device| device.join("parent").exists());
        let nvidia = list("dev").iter().any(|path| {
            path.file_name().and_then(OsStr::to_str).and_then(|name| name.strip_prefix("nvidia")).is_some_and(|rest| {
                rest == "ctl" || (!rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
            })
        });
        Self { rdma: !rdma.is_empty(), only_rxe, gpu: nvidia || root.join("dev/kfd").exists() }
    }
}

/// Returns true if this machine has an RDMA device with the kernel's driver `name`.
pub(crate) fn has_driver(name: &str) -> bool {
    let mut devices = std::fs::read_dir("/sys/class/infiniband").into_iter().flatten().flatten();
    devices.any(|device| std::fs::read_link(device.path().join("device/driver")).is_ok_and(|to| to.ends_with(name)))
}

const fn default(name: &'static str, value: &'static str, read: Read, why: &'static str) -> Default {
    Default { name, value, aliases: &[], read, why }
}

fn keepalive(devices: Devices) -> Default {
    let (value, why) = if devices.rdma {
        let why = "for keepalive UCX adds a UD lane to RC, and 1.13.1 aborts the process when that lane gets no answer; \
            ucrpc looks after its peers itself";
        ("inf", why)
    } else {
        ("1s", "only keepalive detects a dead peer on shared memory, by default every 20 s")
    };
    default("UCX_KEEPALIVE_INTERVAL", value, Read::Context, why)
}

/// Our default for a UCX variable on this machine, if the user has not set it. `None` if it is left to UCX. Use this to
/// run another UCX program with the same settings, for comparison. It reads a few folders of `/sys` and `/dev`, and
/// loads nothing.
pub fn our_default(name: &str) -> Option<&'static str> {
    defaults(Devices::here()).into_iter().find(|default| default.name == name).map(|default| default.value)
}

/// Our defaults for a machine with these devices.
pub(crate) fn defaults(devices: Devices) -> Vec<Default> {
    use Read::{Context, Load, LoadOrCall};
    let mut all = vec![
        default(
            "UCX_HANDLE_ERRORS",
            "none",
            LoadOrCall,
            "UCX must not take SIGSEGV, SIGBUS, SIGFPE and SIGILL from the process",
        ),
        default("UCX_DEBUG_SIGNO", "0", LoadOrCall, "UCX must not take SIGHUP from the process"),
        default("UCX_LOG_FILE", "stderr", Load, "UCX logs to stdout, which belongs to the program"),
        default(
            "UCX_WARN_UNUSED_ENV_VARS",
            "n",
            LoadOrCall,
            "a setting for a transport that is not built in is not a mistake",
        ),
        keepalive(devices),
        Default {
            aliases: &["UCX_POSIX_ERROR_HANDLING", "UCX_SYSV_ERROR_HANDLING", "UCX_XPMEM_ERROR_HANDLING"],
            ..default(
                "UCX_MM_ERROR_HANDLING",
                "y",
                Context,
                "without it, shared memory does not support peer failure handling",
            )
        },
        default("UCX_TCP_TX_SEG_SIZE", "64k", Context, "8k segments halve the bandwidth of tcp"),
        default(
            "UCX_TCP_RX_SEG_SIZE",
            "64k",
            Context,
            "this is UCX's default: it also limits what peers are sent, and a larger value overwrites their memory",
        ),
        default(
            "UCX_TCP_CONN_NB",
            "y",
            Context,
            "a blocking connect stops the whole thread for minutes if the network drops packets",
        ),
        Default {
            aliases: &["UCX_CM_REUSEADDR"],
            ..default("UCX_TCP_CM_REUSEADDR", "y", Context, "a server must be able to listen again on its port")
        },
        Default {
            aliases: &["UCX_CM_REUSEADDR"],
            ..default("UCX_RDMA_CM_REUSEADDR", "y", Context, "as for UCX_TCP_CM_REUSEADDR")
        },
        Default {
            aliases: &["UCX_MEM_MMAP_HOOK_MODE", "UCX_MEM_MALLOC_HOOKS", "UCX_MEM_MALLOC_RELOC"],
            ..default(
                MEMORY_EVENTS,
                "n",
                Load,
                "while it loads, UCX must not patch libc's memory calls, which other threads may be running",
            )
        },
    ];
    if devices.only_rxe {
        all.extend([
            Default {
                aliases: &["UCX_RC_RETRY_COUNT"],
                ..default(
                    "UCX_RC_VERBS_RETRY_COUNT",
                    "6",
                    Context,
                    "for Soft-RoCE, 7 means forever, and a lost peer is never reported",
                )
            },
            Default {
                aliases: &["UCX_RC_TIMEOUT"],
                ..default(
                    "UCX_RC_VERBS_TIMEOUT",
                    "200ms",
                    Context,
                    "a lost peer on Soft-RoCE is then reported in 2 s instead of 7 s",
                )
            },
            Default {
                aliases: &["UCX_UD_TIMEOUT"],
                ..default("UCX_UD_VERBS_TIMEOUT", "3s", Context, "a lost peer is reported within 3 s instead of 30 s")
            },
            Default {
                aliases: &["UCX_UD_ETH_DGID_CHECK", "UCX_IB_GID_INDEX", "UCX_UD_VERBS_GID_INDEX", "UCX_UD_GID_INDEX"],
                ..default(
                    "UCX_UD_VERBS_ETH_DGID_CHECK",
                    "n",
                    Context,
                    "Soft-RoCE does not report the address family, so UD drops all IPv4 packets",
                )
            },
        ]);
    }
    all
}

/// Returns true if `ucp_config_modify` can replace this variable, which UCX reads when it makes a context. It always can for
/// the settings of UCP itself. Before 1.17 it ignores the names of single transports, and before 1.21 every worker logs a
/// warning about each setting whose transport it does not have.
pub(crate) fn is_modifiable(name: &str, version: (u32, u32, u32)) -> bool {
    name == "UCX_KEEPALIVE_INTERVAL" || version >= (1, 21, 0)
}

/// Returns true if a context of somebody else may need a registration cache, for which UCX installs its memory hooks. Devices
/// are slow without one, and UCX 1.16 to 1.21 can crash.
pub(crate) fn others_need_hooks(devices: Devices, version: (u32, u32, u32)) -> bool {
    devices.rdma || devices.gpu || ((1, 16, 0)..(1, 22, 0)).contains(&version)
}

/// Decides the value of every setting. Keeps those that the user has set, and calls `set` with name and value for the
/// others.
///
/// `late` says that the library has already read its environment.
pub(crate) fn apply(
    defaults: &[Default],
    get: &dyn Fn(&str) -> Option<OsString>,
    set: &mut dyn FnMut(&'static str, &'static str),
    late: bool,
) -> Vec<Setting> {
    defaults
        .iter()
        .map(|default| {
            let found =
                std::iter::once(&default.name).chain(default.aliases).find_map(|name| Some((*name, get(name)?)));
            if let Some((name, value)) = found {
                return Setting {
                    name: name.into(),
                    value,
                    source: Source::User,
                    effect: Effect::InTime,
                    why: default.why,
                };
            }
            set(default.name, default.value);
            let effect = match (late, default.read) {
                (false, _) | (true, Read::Context) => Effect::InTime,
                (true, Read::Load) => Effect::TooLate,
                (true, Read::LoadOrCall) => Effect::AtRunTime,
            };
            Setting {
                name: default.name.into(),
                value: default.value.into(),
                source: Source::OurDefault,
                effect,
                why: default.why,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const NOTHING: Devices = Devices { rdma: false, only_rxe: false, gpu: false };

    /// Applies the defaults to an environment that consists of `user`. Returns the settings, and the variables that
    /// were set.
    fn run(
        devices: Devices,
        user: &[(&str, &str)],
        late: bool,
    ) -> (Vec<Setting>, BTreeMap<&'static str, &'static str>) {
        let mut set = BTreeMap::new();
        let get = |name: &str| user.iter().find(|(key, _)| *key == name).map(|(_, value)| value.into());
        let settings =
            apply(&defaults(devices), &get, &mut |name, value| assert!(set.insert(name, value).is_none()), late);
        (settings, set)
    }

    fn find<'a>(settings: &'a [Setting], name: &str) -> &'a Setting {
        settings.iter().find(|setting| setting.name == name).unwrap_or_else(|| panic!("no {name}"))
    }

    #[test]
    fn an_empty_environment_gets_all_defaults() {
        let (settings, set) = run(NOTHING, &[], false);
        assert_eq!(settings.len(), set.len());
        for setting in &settings {
            assert_eq!((setting.source, setting.effect), (Source::OurDefault, Effect::InTime));
            assert_eq!(set.get(setting.name.as_str()).copied().map(OsString::from).as_ref(), Some(&setting.value));
        }
        assert_eq!(set["UCX_HANDLE_ERRORS"], "none");
        assert_eq!(set["UCX_MEM_EVENTS"], "n");
    }

    #[test]
    fn a_default_never_replaces_a_value_alias_or_empty_value_of_the_user() {
        let user = [
            ("UCX_LOG_FILE", ""),
            ("UCX_POSIX_ERROR_HANDLING", "n"),
            ("UCX_CM_REUSEADDR", "n"),
            ("UCX_MEM_MMAP_HOOK_MODE", "reloc"),
        ];
        let (settings, set) = run(NOTHING, &user, false);
        for name in
            ["UCX_LOG_FILE", "UCX_MM_ERROR_HANDLING", "UCX_TCP_CM_REUSEADDR", "UCX_RDMA_CM_REUSEADDR", "UCX_MEM_EVENTS"]
        {
            assert!(!set.contains_key(name), "{name}");
        }
        for (name, value) in user {
            let setting = find(&settings, name);
            assert_eq!((setting.source, setting.value.as_os_str()), (Source::User, OsStr::new(value)));
        }
        assert_eq!(set["UCX_DEBUG_SIGNO"], "0");
    }

    #[test]
    fn defaults_depend_on_the_devices() {
        let names = |devices| run(devices, &[], false).1.into_keys().collect::<Vec<_>>();
        let hardware = names(Devices { rdma: true, ..NOTHING });
        assert!(hardware.contains(&MEMORY_EVENTS));
        assert!(!hardware.iter().any(|name| name.contains("VERBS")), "{hardware:?}");
        for (rdma, keepalive) in [(false, "1s"), (true, "inf")] {
            assert_eq!(run(Devices { rdma, ..NOTHING }, &[], false).1["UCX_KEEPALIVE_INTERVAL"], keepalive);
        }
        let soft = names(Devices { rdma: true, only_rxe: true, gpu: false });
        assert!(soft.contains(&"UCX_RC_VERBS_RETRY_COUNT") && soft.contains(&"UCX_UD_VERBS_ETH_DGID_CHECK"));
    }

    #[test]
    fn the_default_of_a_variable_can_be_queried() {
        assert_eq!(our_default("UCX_TCP_TX_SEG_SIZE"), Some("64k"));
        assert_eq!(our_default("UCX_TLS"), None);
    }

    #[test]
    fn settings_that_come_too_late_are_marked() {
        let (settings, _) = run(NOTHING, &[("UCX_DEBUG_SIGNO", "1")], true);
        assert_eq!(find(&settings, "UCX_HANDLE_ERRORS").effect, Effect::AtRunTime);
        assert_eq!(find(&settings, "UCX_MEM_EVENTS").effect, Effect::TooLate);
        assert_eq!(find(&settings, "UCX_KEEPALIVE_INTERVAL").effect, Effect::InTime);
        let signal = find(&settings, "UCX_DEBUG_SIGNO");
        assert_eq!((signal.source, signal.effect), (Source::User, Effect::InTime));
        assert!(find(&settings, "UCX_MEM_EVENTS").to_string().contains("too late"));
    }

    #[test]
    fn devices_are_detected_by_their_files() {
        let root = std::env::temp_dir().join(format!("ucx-sys-devices-{}", std::process::id()));
        let touch = |path: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().expect("below the root")).expect("temporary folder");
            std::fs::write(path, "").expect("temporary folder");
        };
        assert_eq!(Devices::below(&root), NOTHING);
        touch("dev/nvidia-caps/nvidia-cap1");
        touch("dev/nvidia-modeset");
        assert_eq!(Devices::below(&root), NOTHING);
        touch("sys/class/infiniband/rxe0/parent");
        assert_eq!(Devices::below(&root), Devices { rdma: true, only_rxe: true, gpu: false });
        touch("sys/class/infiniband/mlx5_0/fw_ver");
        assert_eq!(Devices::below(&root), Devices { rdma: true, only_rxe: false, gpu: false });
        touch("dev/nvidia0");
        assert_eq!(Devices::below(&root), Devices { rdma: true, only_rxe: false, gpu: true });
        std::fs::remove_dir_all(&root).expect("temporary folder");
    }
}
