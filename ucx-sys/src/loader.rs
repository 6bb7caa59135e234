//! Finds UCX, prepares its environment, and loads it once for the life of the process.

use crate::bindings::{UCP_LIB_ATTR_FIELD_MAX_THREAD_LEVEL, ucp_lib_attr_t, ucs_status_t, ucs_thread_mode_t};
use crate::environment;
use crate::error::Attempt;
use crate::error::LoadError;
use crate::functions::Functions;
use crate::libraries::{self, file_of};
use crate::settings::{self, Devices, Effect, MEMORY_EVENTS, Read, Setting};
use core::ffi::{CStr, c_char, c_int, c_uint, c_void};
use core::mem::ManuallyDrop;
use libloading::os::unix::Library;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The environment variable that selects the library.
const LIBRARY_VARIABLE: &str = "UCRPC_UCX_LIBRARY";
const SONAME: &str = "libucp.so.0";
/// The libraries that libucp needs, in the order in which they depend on each other.
#[cfg(not(feature = "link"))]
const SIBLINGS: [&str; 3] = ["libucm.so.0", "libucs.so.0", "libuct.so.0"];
/// The oldest version that the bindings support.
const MINIMUM: (u32, u32) = (1, 13);
/// The signals for which UCX installs handlers when it is loaded, unless told otherwise.
const SIGNALS: [c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGHUP];

/// How long another library may take from loading a wheel's UCX to starting it. Only a library that never starts it makes us wait this long.
const OTHERS_START: Duration = Duration::from_secs(1);

/// The folder that [`fall_back_to`] has named.
static FALLBACK: OnceLock<PathBuf> = OnceLock::new();

/// The loaded UCX library. All C functions are methods, under their C names.
///
/// A process has at most one, and never unloads it, because the effects of UCX's constructors can't be undone.
pub struct Ucx {
    pub(crate) functions: Functions,
    version: (u32, u32, u32),
    path: PathBuf,
    was_in_process: bool,
    settings: Vec<Setting>,
    /// Our defaults that `ucp_config_modify` can set in this version.
    modifiable: Vec<(&'static str, &'static str)>,
    missing_optional: Vec<&'static str>,
    printer: Option<Printer>,
}

/// `ucs_config_parser_print_all_opts`, and the address of `ucs_config_global_list`. Older versions lack the last
/// argument, which C's calling conventions let them ignore.
type Printer = (PrintAll, usize);
type PrintAll = unsafe extern "C" fn(*mut libc::FILE, *const c_char, c_uint, *mut c_void, *const c_char);

/// The newest version that is known to have this [`Printer`]. `ucx_info` calls it, but it is not a part of UCX's API.
const NEWEST_PRINTER: (u32, u32) = (1, 23);

impl std::fmt::Debug for Ucx {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ucx").field("version", &self.version).field("path", &self.path).finish_non_exhaustive()
    }
}

/// Loads UCX. Later calls return the result of the first one.
///
/// The library is the one that the process has already, under any name. On a host with a ConnectX card, the next choice is the one in a
/// Python wheel of which the process has loaded other libraries. The last is the `libucp.so.0` that the dynamic linker finds.
/// `UCRPC_UCX_LIBRARY` selects another. That variable may contain the path of a libucp (with libuct, libucs and libucm in the same
/// folder), the path of that folder, or `none`.
///
/// The defaults that `ucp_config_modify` can set stay out of the environment. Apply [`Ucx::defaults_to_modify`] to each context.
///
/// # Errors
///
/// [`LoadError`]: UCX is switched off, not found, too old, not valid, or in conflict with another UCX in the process.
///
/// # Thread rules
///
/// Any thread may call this, any number of times. The first call does the work, while others wait. It adds variables to
/// the environment and runs UCX's constructors. Other threads may read the environment meanwhile, also from C. If one of
/// them sets a variable at the same moment, that change may be lost. Child processes inherit the variables.
pub fn load() -> Result<&'static Ucx, &'static LoadError> {
    static UCX: OnceLock<Result<Ucx, LoadError>> = OnceLock::new();
    UCX.get_or_init(load_once).as_ref()
}

/// Names the folder of a UCX that [`load`] takes if the system has none, or none with verbs although there is an RDMA device. A UCX that
/// is in the process or in a wheel that it uses, or that the user has selected, comes first. Only the first call counts, and only before [`load`].
pub fn fall_back_to(folder: PathBuf) {
    FALLBACK.get_or_init(|| folder);
}

fn load_once() -> Result<Ucx, LoadError> {
    let choice = std::env::var_os(LIBRARY_VARIABLE).filter(|value| !value.is_empty());
    if choice.as_deref() == Some(OsStr::new("none")) {
        return Err(LoadError::Disabled);
    }
    if cfg!(any(target_os = "macos", ucrpc_portable)) {
        let attempt = Attempt { library: SONAME.into(), reason: "UCX runs only on Linux".into() };
        return Err(LoadError::NotFound { tried: vec![attempt] });
    }
    // Another thread may be starting a UCX that is in the process, and holds its locks while it waits for the linker's.
    #[cfg(all(target_os = "linux", not(feature = "link")))]
    if let Some(first) = crate::linker::exclusively(|| {
        libraries::libucs_in_process().is_none().then(|| {
            // A wheel brings its own libibverbs, with a driver only for these cards.
            let wheel = || libraries::wheel_in_use().filter(|_| settings::has_driver("mlx5_core"));
            set_up(choice.clone().or_else(|| wheel().map(PathBuf::into_os_string)).as_deref(), None)
        })
    }) {
        return first;
    }
    set_up(choice.as_deref(), libraries::libucs_in_process().as_deref())
}

/// Loads the library or folder `choice`, or else the usual one. `present` is the libucs that the process has.
fn set_up(choice: Option<&OsStr>, present: Option<&Path>) -> Result<Ucx, LoadError> {
    let was_in_process = cfg!(feature = "link") || present.is_some();
    let devices = Devices::here();
    let defaults = settings::defaults(devices);
    let mut ours = Vec::new();
    let settings = settings::apply(
        &defaults,
        &|name| std::env::var_os(name),
        &mut |name, value| ours.push((name, value)),
        was_in_process,
    );
    let is_for_contexts = |name| defaults.iter().any(|default| default.name == name && default.read == Read::Context);
    // A UCX that is in the process has read the early ones. If another thread is starting it, it would warn of them as unused.
    ours.retain(|(name, _)| !was_in_process || *name != MEMORY_EVENTS);
    let (later, early): (Vec<_>, Vec<_>) =
        ours.into_iter().partition(|(name, _)| was_in_process || is_for_contexts(*name));
    environment::change(&early, &[]);
    let take_back = || environment::change(&[], &early.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    let transient: &[&str] = if early.iter().any(|(name, _)| *name == MEMORY_EVENTS) { &[MEMORY_EVENTS] } else { &[] };
    let has_disabled_hooks = !transient.is_empty() && !was_in_process;
    let allows_hooks = |version| has_disabled_hooks && settings::others_need_hooks(devices, version);
    let mut opened = open_and_resolve(choice, present, allows_hooks);
    if let Some(folder) = FALLBACK.get().filter(|_| choice.is_none() && !was_in_process)
        && !matches!(opened, Err(LoadError::Conflict { .. }))
        && (opened.is_err() || (devices.rdma && libraries::libucs_with_verbs().is_none()))
    {
        // The system's library stays mapped, but nothing uses it, and it has no module that could clash.
        opened = open_and_resolve(Some(folder.as_os_str()), None, allows_hooks).or(opened);
    }
    let Opened { functions, version, path, printer } = opened.inspect_err(|_| take_back())?;
    let (modifiable, variables): (Vec<_>, Vec<_>) =
        later.into_iter().partition(|(name, _)| is_for_contexts(*name) && settings::is_modifiable(name, version));
    let missing_optional = functions.missing_optional();
    let ucx = Ucx { functions, version, path, was_in_process, settings, modifiable, missing_optional, printer };
    if was_in_process {
        ucx.catch_up();
    }
    environment::change(&variables, transient);
    Ok(ucx)
}

/// The beginning of `ucm_global_config_t` in `ucm/api/ucm.h`.
#[repr(C)]
struct UcmOptions {
    _log_level: c_uint,
    enable_events: c_int,
}

/// A library that was opened, with all required functions.
struct Opened {
    functions: Functions,
    version: (u32, u32, u32),
    path: PathBuf,
    printer: Option<Printer>,
}

/// Opens the library and looks up all functions. If `allows_hooks` says so for its version, the first context with a registration
/// cache may install the memory hooks that loading has left out.
fn open_and_resolve(
    choice: Option<&OsStr>,
    present: Option<&Path>,
    allows_hooks: impl Fn((u32, u32, u32)) -> bool,
) -> Result<Opened, LoadError> {
    // UCX starts threads and leaves hooks behind. After it was opened it must never be unloaded, whatever happens next.
    let library = ManuallyDrop::new(open(choice, present)?);
    let lookup = |name: &'static str| {
        // SAFETY: only the address is taken; its type is the matter of whoever uses it.
        let symbol = unsafe { library.get::<*mut c_void>(name.as_bytes()) }.ok()?;
        Some(symbol.into_raw()).filter(|address| !address.is_null())
    };
    let Some(get_version) = lookup("ucp_get_version") else {
        let library = choice.map_or_else(|| SONAME.into(), PathBuf::from);
        return Err(LoadError::MissingSymbol { library, names: vec!["ucp_get_version"] });
    };
    let path = file_of(get_version).unwrap_or_default();
    let is_ours = |libucs: &Path| libraries::libucs_of(&path).is_none_or(|ours| ours == libucs);
    let conflict = |present: &Path| Err(LoadError::Conflict { present: present.to_owned(), wanted: path.clone() });
    if let Some(other) = present.filter(|present| !is_ours(present)) {
        return conflict(other);
    }
    // SAFETY: the function has had this type since UCX 1.0.
    let version = read_version(unsafe { core::mem::transmute::<*mut c_void, GetVersion>(get_version) });
    if let Some(options) = lookup("ucm_global_opts").filter(|_| allows_hooks(version)) {
        // SAFETY: the variable is a part of libucm's API, and begins with these fields. We have just loaded the library, so
        // nobody uses it yet.
        unsafe { (*options.cast::<UcmOptions>()).enable_events = 1 };
    }
    if (version.0, version.1) < MINIMUM {
        return Err(LoadError::TooOld { found: version });
    }
    let printer = lookup("ucs_config_parser_print_all_opts").zip(lookup("ucs_config_global_list"));
    let printer = printer.filter(|_| (version.0, version.1) <= NEWEST_PRINTER).map(|(print, list)| {
        // SAFETY: the function has this type in these versions.
        (unsafe { core::mem::transmute::<*mut c_void, PrintAll>(print) }, list as usize)
    });
    let functions =
        Functions::resolve(&lookup).map_err(|names| LoadError::MissingSymbol { library: path.clone(), names })?;

    if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"libucp-")) {
        leave_out_efa(&lookup, present.is_some());
    }
    // A second UCX cannot harm ours once that has its modules. It can have come first only if we do not hold the linker's lock.
    load_modules(&lookup);
    match libraries::libucs_with_verbs() {
        Some(other) if !is_ours(&other) => conflict(&other),
        _ => Ok(Opened { functions, version, path, printer }),
    }
}

/// Finds a symbol in libucp or in the libraries that it needs.
type Lookup<'a> = &'a dyn Fn(&'static str) -> Option<*mut c_void>;

/// Keeps a wheel's UCX from loading its module for Amazon's EFA, unless there is such a device. That module mixes the wheel's libibverbs with
/// the system's, and the process then crashes at its exit. NIXL does the same before it starts UCX.
///
/// The setting has no lock. If another library has loaded this UCX, which `is_shared` says, it may be changing the setting right now. So it
/// gets some time to load the module for verbs, after which the setting does not matter.
fn leave_out_efa(lookup: Lookup<'_>, is_shared: bool) {
    let until = Instant::now() + OTHERS_START;
    while is_shared && libraries::libucs_with_verbs().is_none() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(5));
    }
    if libraries::libucs_with_verbs().is_none()
        && std::env::var_os("UCX_MODULES").is_none()
        && !settings::has_driver("efa")
        && let Some(set) = lookup("ucs_global_opts_set_value")
    {
        type Set = unsafe extern "C" fn(*const c_char, *const c_char) -> ucs_status_t;
        // SAFETY: the signature is that of `ucs/config/global_opts.h`, and UCX copies the constant C strings.
        unsafe { core::mem::transmute::<*mut c_void, Set>(set)(c"MODULES".as_ptr(), c"^efa".as_ptr()) };
    }
}

/// Has UCX load the modules of its transports, and with them its own choice of libibverbs. It would otherwise do that for its first context.
fn load_modules(lookup: Lookup<'_>) {
    type Query = unsafe extern "C" fn(*mut *mut c_void, *mut c_uint) -> ucs_status_t;
    type Release = unsafe extern "C" fn(*mut c_void);
    let Some((query, release)) = lookup("uct_query_components").zip(lookup("uct_release_component_list")) else {
        return;
    };
    let (mut components, mut count) = (core::ptr::null_mut(), 0);

    // SAFETY: the signatures are those of `uct/api/uct.h`, and the list is released once.
    unsafe {
        if core::mem::transmute::<*mut c_void, Query>(query)(&mut components, &mut count) == ucs_status_t::UCS_OK {
            core::mem::transmute::<*mut c_void, Release>(release)(components);
        }
    }
}

#[cfg(feature = "link")]
fn open(_choice: Option<&OsStr>, _present: Option<&Path>) -> Result<Library, LoadError> {
    Ok(Library::this())
}

#[cfg(not(feature = "link"))]
fn open(choice: Option<&OsStr>, present: Option<&Path>) -> Result<Library, LoadError> {
    let path = match choice {
        None => present.map(libraries::libucp_of).filter(|path| path.exists()).unwrap_or_else(|| SONAME.into()),
        Some(path) if Path::new(path).is_dir() => libraries::libucp_in(Path::new(path)),
        Some(path) => PathBuf::from(path),
    };
    let attempt = |library: &Path| {
        // SAFETY: UCX's constructors run here. They are written to run in a process at any time; what they would change
        // of it (signal handlers, libc's memory calls) the settings have switched off.
        unsafe { Library::open(Some(library), libc::RTLD_NOW | libc::RTLD_LOCAL) }
            .map_err(|error| Attempt { library: library.to_owned(), reason: reason(&error) })
    };
    // A libucp that the linker does not find by itself needs its own siblings, not those of an installed UCX with
    // another version.
    let folder = path.parent().filter(|folder| choice.is_some() && !folder.as_os_str().is_empty());
    let siblings =
        folder.into_iter().flat_map(|folder| SIBLINGS.map(|name| folder.join(name))).filter(|path| path.exists());
    // Two versions in one process would use each other's symbols.
    if let (Some(folder), Some(present)) = (folder, present)
        && present.parent().map(Path::canonicalize).and_then(Result::ok) != folder.canonicalize().ok()
    {
        return Err(LoadError::Conflict { present: present.to_owned(), wanted: path });
    }
    let mut tried = Vec::new();
    for sibling in siblings {
        match attempt(&sibling) {
            Ok(library) => std::mem::forget(library),
            Err(failed) => tried.push(failed),
        }
    }
    attempt(&path).map_err(|failed| {
        tried.push(failed);
        LoadError::NotFound { tried }
    })
}

/// The dynamic linker's error message, which libloading stores as the source.
#[cfg(not(feature = "link"))]
fn reason(error: &libloading::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

type GetVersion = unsafe extern "C" fn(*mut c_uint, *mut c_uint, *mut c_uint);

fn read_version(get_version: GetVersion) -> (u32, u32, u32) {
    let (mut major, mut minor, mut release) = (0, 0, 0);
    // SAFETY: three valid places to write to.
    unsafe { get_version(&mut major, &mut minor, &mut release) };
    (major, minor, release)
}

impl Ucx {
    /// Version of the running library: major, minor, release. It may be newer than the headers behind our types.
    pub fn version(&self) -> (u32, u32, u32) {
        self.version
    }

    /// Whether the running library has version `major.minor` or newer.
    ///
    /// Check this before using anything from [`newer`](crate::newer).
    #[inline]
    pub fn at_least(&self, major: u32, minor: u32) -> bool {
        (self.version.0, self.version.1) >= (major, minor)
    }

    /// The version as the library prints it.
    pub fn version_string(&self) -> &'static str {
        // SAFETY: the function takes nothing and returns a constant string of a library that is never unloaded.
        let version = unsafe { CStr::from_ptr(self.ucp_get_version_string()) };
        version.to_str().unwrap_or("(not UTF-8)")
    }

    /// The file from which libucp was loaded, as the dynamic linker names it. Empty if unknown.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether UCX was in the process before [`load`] was called: linked, preloaded or loaded by another library. Its
    /// constructors then ran without our defaults. [`Effect`] says which settings could still be changed.
    pub fn was_in_process(&self) -> bool {
        self.was_in_process
    }

    /// Names of optional functions that this library lacks: those newer than UCX 1.13 or outside libucp. Their methods
    /// return `None`.
    pub fn missing_optional_symbols(&self) -> &[&'static str] {
        &self.missing_optional
    }

    /// The settings for which we have a default, with their current values: ours or, if the user has set them, the
    /// user's.
    pub fn effective_defaults(&self) -> &[Setting] {
        &self.settings
    }

    /// The names and values of our defaults that are not in the environment. `ucp_config_modify` takes the names without
    /// `UCX_`.
    pub fn defaults_to_modify(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.modifiable.iter().copied().filter(|(name, _)| std::env::var_os(name).is_none())
    }

    /// Prints the settings of UCX and of the modules that it has loaded, as `ucx_info -c` does. They are read from the
    /// variables and lines of files that begin with `prefix`. Prints nothing if this version of UCX is unknown.
    ///
    /// # Safety
    ///
    /// `stream` is open, and no other thread makes UCX load a module meanwhile, as its first context does.
    #[doc(hidden)]
    pub unsafe fn print_settings(&self, stream: *mut libc::FILE, prefix: &CStr) {
        if let Some((print, list)) = self.printer {
            // SAFETY: by the contract; the list is UCX's own, and null stands for no filter.
            unsafe { print(stream, prefix.as_ptr(), crate::UCS_CONFIG_PRINT_CONFIG, list as _, core::ptr::null()) };
        }
    }

    /// The highest thread mode that the library supports (`UCS_THREAD_MODE_*`).
    ///
    /// # Errors
    ///
    /// The status of `ucp_lib_query`.
    pub fn max_thread_level(&self) -> Result<ucs_thread_mode_t, ucs_status_t> {
        let mut attr = ucp_lib_attr_t { field_mask: UCP_LIB_ATTR_FIELD_MAX_THREAD_LEVEL.into(), max_thread_level: 0 };
        // SAFETY: the structure is valid, and the mask names only the field that it has had since it exists.
        match unsafe { self.ucp_lib_query(&mut attr) } {
            ucs_status_t::UCS_OK => Ok(attr.max_thread_level),
            status => Err(status),
        }
    }

    /// Changes settings by function calls if it was too late to change them in the environment.
    fn catch_up(&self) {
        let at_run_time = |name: &str| {
            self.settings.iter().any(|setting| setting.name == name && setting.effect == Effect::AtRunTime)
        };
        // The log's stream can't be changed any more: UCX accepts LOG_FILE now, but has opened the stream in its
        // constructor.
        if at_run_time("UCX_WARN_UNUSED_ENV_VARS")
            && let Some(set) = self.ucs_global_opts_set_value()
        {
            // SAFETY: constant C strings, which UCX copies.
            unsafe { set(c"WARN_UNUSED_ENV_VARS".as_ptr(), c"n".as_ptr()) };
        }
        let Some(give_back) = self.ucs_debug_disable_signal() else {
            return;
        };
        for signal in SIGNALS {
            let variable = if signal == libc::SIGHUP { "UCX_DEBUG_SIGNO" } else { "UCX_HANDLE_ERRORS" };
            // UCX complains about signals that it has not taken, or that someone else has taken since. Leave those
            // alone.
            if at_run_time(variable) && handler_of(signal).and_then(file_of) == file_of(give_back as *mut c_void) {
                // SAFETY: takes a signal number; UCX holds this signal, so it restores the handler before its own.
                unsafe { give_back(signal) };
            }
        }
    }
}

/// The address of the handler for `signal`. `None` if the signal has the default action or is ignored.
fn handler_of(signal: c_int) -> Option<*mut c_void> {
    let mut action = core::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: with a null new action this only reads, into a place that can be written to.
    if unsafe { libc::sigaction(signal, core::ptr::null(), action.as_mut_ptr()) } != 0 {
        return None;
    }
    // SAFETY: all zero is a valid sigaction, and the call has filled it.
    let handler = unsafe { action.assume_init() }.sa_sigaction;
    (handler != libc::SIG_DFL && handler != libc::SIG_IGN).then_some(handler as *mut c_void)
}
