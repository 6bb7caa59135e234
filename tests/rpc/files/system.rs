//! Shows a test each system call with which ucrpc's threads store a file, and lets the test fail or delay it.

use std::{
    ffi::{c_char, c_int, c_long, c_uint, c_void},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    sync::{Arc, Mutex},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Read,
    Write,
    Sync,
    Close,
    Link,
    Rename,
    SyncFolder,
}

/// It runs before the call, gets a path that leads to the call's descriptor, and returns the error that the call must give instead.
type Hook = dyn Fn(Step, &Path) -> Option<c_int> + Send + Sync;

static WATCHED: Mutex<Option<(PathBuf, Arc<Hook>)>> = Mutex::new(None);
static IS_WATCHING: AtomicBool = AtomicBool::new(false);

/// While this is set, no file system has `O_TMPFILE`.
pub static NEEDS_NAMES: AtomicBool = AtomicBool::new(false);

/// Calls `hook` for `folder` and its files, in place of any earlier hook.
pub fn watch(folder: &Path, hook: impl Fn(Step, &Path) -> Option<c_int> + Send + Sync + 'static) {
    *WATCHED.lock().unwrap() = Some((folder.canonicalize().unwrap(), Arc::new(hook)));
    IS_WATCHING.store(true, SeqCst);
}

/// Maps a file for writing.
pub fn map(file: &std::fs::File) -> memmap2::MmapMut {
    // SAFETY: the test neither shrinks the file nor writes it in another way while it is mapped.
    unsafe { memmap2::MmapMut::map_mut(file) }.unwrap()
}

fn fault(step: Step, descriptor: c_int) -> Option<c_int> {
    let mut name = [0u8; 16];
    // SAFETY: the call writes at most 16 bytes.
    let is_ours = IS_WATCHING.load(SeqCst) && unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) } == 0;
    if !is_ours || !name.starts_with(b"ucrpc-file") || IS_IN_HOOK.get() {
        return None;
    }
    let (folder, hook) = WATCHED.lock().unwrap().clone()?;
    let link = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
    let target = link.read_link().ok().filter(|target| target.starts_with(&folder))?;
    let step = match step {
        Step::Sync if target == folder => Step::SyncFolder,
        Step::Close if target == folder => return None,
        // The search for abandoned files opens them in this way, at a time of its own.
        // SAFETY: this call touches no memory.
        Step::Close if unsafe { libc::fcntl(descriptor, libc::F_GETFL) } & libc::O_NOFOLLOW != 0 => return None,
        other => other,
    };
    IS_IN_HOOK.set(true);
    let error = hook(step, &link);
    IS_IN_HOOK.set(false);
    error
}

thread_local!(static IS_IN_HOOK: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });

fn unless(error: Option<c_int>, call: impl FnOnce() -> c_long) -> c_long {
    let Some(error) = error else { return call() };
    // SAFETY: the location is this thread's.
    unsafe { *libc::__errno_location() = error };
    -1
}

/// Replaces functions of the C library. Each has the expression that decides about its error.
macro_rules! replace {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty = $call:ident($($more:expr)?), $error:expr;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $kind),*) -> $result {
            // SAFETY: the arguments are the caller's.
            unless($error, || unsafe { libc::syscall(libc::$call, $($argument),* $(, $more)?) }) as $result
        }
    )*};
}

replace! {
    pread64(file: c_int, data: *mut c_void, len: usize, at: i64) -> isize = SYS_pread64(), fault(Step::Read, file);
    pwrite64(file: c_int, data: *const c_void, len: usize, at: i64) -> isize = SYS_pwrite64(), fault(Step::Write, file);
    fsync(file: c_int) -> c_int = SYS_fsync(), fault(Step::Sync, file);
    linkat(from: c_int, old: *const c_char, to: c_int, new: *const c_char, flags: c_int) -> c_int = SYS_linkat(),
        fault(Step::Link, to);
    renameat(from: c_int, old: *const c_char, to: c_int, new: *const c_char) -> c_int = SYS_renameat2(0),
        fault(Step::Rename, to);
    openat64(folder: c_int, path: *const c_char, flags: c_int, mode: c_uint) -> c_int = SYS_openat(),
        (flags & libc::O_TMPFILE == libc::O_TMPFILE && NEEDS_NAMES.load(SeqCst)).then_some(libc::EOPNOTSUPP);
}

/// As in Linux, the descriptor is gone after an error too.
#[unsafe(no_mangle)]
unsafe extern "C" fn close(file: c_int) -> c_int {
    let error = fault(Step::Close, file);
    // SAFETY: the argument is the caller's.
    let result = unsafe { libc::syscall(libc::SYS_close, file) };
    unless(error, || result) as c_int
}
