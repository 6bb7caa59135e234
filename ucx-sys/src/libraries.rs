//! Finds the libraries of a UCX in a folder or in the process, also under the names that a Python wheel has given them.
//!
//! A wheel adds a hash to the names of the four main libraries, as in `libucp-3dbab496.so.0.0.0`. Its modules keep their usual names. So
//! in a process with two copies, the dynamic linker gives the first module for verbs to the other copy's modules too, which then crash.

use core::ffi::{CStr, c_void};
use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A function that every libucs has.
const IN_LIBUCS: &CStr = c"ucs_status_string";

/// The name of a library without hash and version, such as `libucp`.
pub(crate) fn stem(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()?.split_once(".so")?.0.split('-').next()
}

/// The libucp in `folder`. If there is none, this returns the path that it would usually have.
#[cfg(not(feature = "link"))]
pub(crate) fn libucp_in(folder: &Path) -> PathBuf {
    let usual = folder.join("libucp.so.0");
    if usual.exists() {
        return usual;
    }
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|path| stem(path) == Some("libucp")).min().unwrap_or(usual)
}

/// The libucs of the UCX that the process has already. Among several, it is the one whose module for verbs was loaded first.
pub(crate) fn libucs_in_process() -> Option<PathBuf> {
    libucs_with_verbs()
        .or_else(|| libucs_of(Path::new("libucs.so.0")))
        .or_else(|| mapped_libucp().iter().find_map(|libucp| libucs_of(libucp)))
}

/// The libucs of the first module for verbs that the process has loaded.
pub(crate) fn libucs_with_verbs() -> Option<PathBuf> {
    libucs_of(Path::new("libuct_ib.so.0"))
}

/// The libucp that belongs to a loaded `libucs`.
#[cfg(not(feature = "link"))]
pub(crate) fn libucp_of(libucs: &Path) -> PathBuf {
    let mapped = mapped_libucp().into_iter().find(|libucp| libucs_of(libucp).as_deref() == Some(libucs));
    mapped.unwrap_or_else(|| libucp_in(libucs.parent().unwrap_or(libucs)))
}

/// The folder of a wheel's libraries that has a UCX with verbs, and from which the process has loaded something. Importing NIXL does that,
/// long before its first agent loads UCX.
#[cfg(all(target_os = "linux", not(feature = "link")))]
pub(crate) fn wheel_in_use() -> Option<PathBuf> {
    let files = mapped_files();
    let mut folders: Vec<_> = files.iter().filter_map(|file| file.parent()).collect();
    folders.dedup();
    let is_of_wheel = |folder: &&Path| folder.extension().is_some_and(|extension| extension == "libs");
    let has_verbs = |folder: &&Path| folder.join("ucx/libuct_ib.so.0.0.0").exists() && libucp_in(folder).exists();
    folders.into_iter().filter(is_of_wheel).find(has_verbs).map(Path::to_owned)
}

fn mapped_libucp() -> Vec<PathBuf> {
    mapped_files().into_iter().filter(|path| stem(path) == Some("libucp")).collect()
}

fn mapped_files() -> Vec<PathBuf> {
    let maps = std::fs::read("/proc/self/maps").unwrap_or_default();
    let paths = maps.split(|byte| *byte == b'\n').filter_map(|line| Some(&line[memchr::memchr(b'/', line)?..]));
    paths.map(|path| PathBuf::from(OsStr::from_bytes(path))).collect()
}

/// The libucs that `library` is or uses. `None` if that library is not loaded.
pub(crate) fn libucs_of(library: &Path) -> Option<PathBuf> {
    let name = CString::new(library.as_os_str().as_bytes()).ok()?;
    // SAFETY: the name ends with zero. With RTLD_NOLOAD, nothing is loaded and no code runs.
    let handle = unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) };
    if handle.is_null() {
        return None;
    }
    // SAFETY: the handle is from `dlopen`, and only the symbol's address is used.
    let path = file_of(unsafe { libc::dlsym(handle, IN_LIBUCS.as_ptr()) });
    // SAFETY: gives back the reference that `dlopen` took.
    unsafe { libc::dlclose(handle) };
    path
}

/// The file that contains the code at `address`.
pub(crate) fn file_of(address: *mut c_void) -> Option<PathBuf> {
    let mut info = core::mem::MaybeUninit::<libc::Dl_info>::zeroed();
    // SAFETY: any address may be asked about, and the place can be written to.
    let found = unsafe { libc::dladdr(address, info.as_mut_ptr()) };
    // SAFETY: all zero is a valid Dl_info, and dladdr wrote nothing else than valid ones.
    let info = unsafe { info.assume_init() };
    if found == 0 || info.dli_fname.is_null() {
        return None;
    }
    // SAFETY: dladdr gives a C string that lives as long as the library is loaded.
    let name = unsafe { CStr::from_ptr(info.dli_fname) };
    Some(PathBuf::from(OsStr::from_bytes(name.to_bytes())))
}
