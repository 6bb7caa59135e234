//! Runs code while no other thread can load a library.
//!
//! The modules of a UCX find each other by name, and the dynamic linker gives them the first library of that name in the process. If
//! another thread loads a second UCX between our look at the process and our last module, our modules register with that copy, and both
//! crash. The linker has a lock that rules this out, but no function to take it. It holds that lock while it runs a library's
//! constructors. So this module loads a library from memory that has no code, and whose only constructor is a function of ours.

use core::cell::Cell;
use core::mem::offset_of;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::OpenOptionsExt;

use libc::{Elf64_Ehdr, Elf64_Phdr};

const DT_STRTAB: u64 = 5;
const DT_SYMTAB: u64 = 6;
const DT_INIT_ARRAY: u64 = 25;
const DT_INIT_ARRAYSZ: u64 = 27;

/// Every supported page size divides this.
const ALIGNMENT: u64 = 64 << 10;

thread_local! {
    /// The `&mut dyn FnMut()` that [`constructor`] calls.
    static WORK: Cell<*mut ()> = const { Cell::new(core::ptr::null_mut()) };
}

/// Runs `work` with the dynamic linker's lock, or without it in a sandbox that allows no file in memory or hides `/proc`. `work` may load
/// libraries. It must not wait for another thread, which may need that lock, and a panic in it aborts the process.
pub(crate) fn exclusively<T>(work: impl FnOnce() -> T) -> T {
    let (mut work, mut result) = (Some(work), None);
    let mut once = || {
        if let Some(work) = work.take() {
            result = Some(work());
        }
    };
    let mut once: &mut dyn FnMut() = &mut once;
    WORK.set((&raw mut once).cast());
    // A seccomp filter may kill the process for `memfd_create`, as systemd's manual suggests next to `MemoryDenyWriteExecute`.
    _ = unnamed_file().and_then(load_from).or_else(|| memfd().and_then(load_from));
    WORK.set(core::ptr::null_mut());
    once();
    result.expect("the work has run in the constructor, or just now")
}

extern "C" fn constructor() {
    // SAFETY: the pointer is null, or `exclusively` is further up this thread's stack and does not use the closure meanwhile.
    if let Some(work) = unsafe { WORK.get().cast::<&mut dyn FnMut()>().as_mut() } {
        work();
    }
}

fn unnamed_file() -> Option<File> {
    File::options().write(true).custom_flags(libc::O_TMPFILE | libc::O_EXCL).mode(0o600).open("/dev/shm").ok()
}

fn memfd() -> Option<File> {
    // SAFETY: the name is a C string. The system call is older than glibc's wrapper.
    let descriptor = unsafe { libc::syscall(libc::SYS_memfd_create, c"ucrpc-linker-lock".as_ptr(), libc::MFD_CLOEXEC) };
    // SAFETY: the descriptor is new, so nothing else owns it.
    (descriptor >= 0).then(|| unsafe { File::from_raw_fd(descriptor as libc::c_int) })
}

/// Writes an [`Image`] to an empty `file`, and loads and unloads it. `None` if that is not possible.
fn load_from(mut file: File) -> Option<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the place can be written to.
    unsafe { libc::getrlimit(libc::RLIMIT_FSIZE, &mut limit) };
    // A write beyond `ulimit -f` would end the process with SIGXFSZ.
    let image = Image::new().filter(|_| limit.rlim_cur >= size_of::<Image>() as libc::rlim_t)?;
    // SAFETY: the image consists of integers without padding.
    file.write_all(unsafe { core::slice::from_raw_parts((&raw const image).cast(), size_of::<Image>()) }).ok()?;
    // A debugger opens this path too, and `/proc/self` would lead it to a descriptor of its own.
    let path = std::fs::canonicalize("/proc/self").ok()?.join(format!("fd/{}", file.as_raw_fd()));
    // SAFETY: the library runs nothing but `constructor`, and nothing refers to it afterwards.
    unsafe { libloading::os::unix::Library::open(Some(path), libc::RTLD_NOW | libc::RTLD_LOCAL) }.ok().map(drop)
}

/// A whole shared library, whose addresses are its offsets. No part of it is executable.
#[repr(C)]
struct Image {
    header: Elf64_Ehdr,
    segments: [Elf64_Phdr; 3],
    /// Tags and their values.
    dynamic: [[u64; 2]; 5],
    /// The empty first symbol, which also serves as the empty table of strings.
    symbols: [u64; 3],
    /// No relocation applies to this, so the linker calls the address as it stands.
    constructors: [u64; 1],
}

impl Image {
    fn new() -> Option<Self> {
        let segment = |p_type, offset: usize, size: usize, p_align| {
            let (at, size) = (offset as u64, size as u64);
            let p_flags = libc::PF_R | libc::PF_W;
            Elf64_Phdr {
                p_type,
                p_flags,
                p_offset: at,
                p_vaddr: at,
                p_paddr: at,
                p_filesz: size,
                p_memsz: size,
                p_align,
            }
        };
        let [symbols, constructors] = [offset_of!(Self, symbols), offset_of!(Self, constructors)].map(|at| at as u64);
        Some(Self {
            header: Elf64_Ehdr {
                e_type: libc::ET_DYN,
                e_entry: 0,
                e_phoff: offset_of!(Self, segments) as u64,
                e_phnum: 3,
                e_shoff: 0,
                e_shnum: 0,
                e_shstrndx: 0,
                ..header_of_libc()?
            },
            segments: [
                segment(libc::PT_LOAD, 0, size_of::<Self>(), ALIGNMENT),
                segment(libc::PT_DYNAMIC, offset_of!(Self, dynamic), size_of::<[[u64; 2]; 5]>(), 8),
                // Without this, the linker would make all stacks executable.
                segment(libc::PT_GNU_STACK, 0, 0, 16),
            ],
            dynamic: [
                [DT_STRTAB, symbols],
                [DT_SYMTAB, symbols],
                [DT_INIT_ARRAY, constructors],
                [DT_INIT_ARRAYSZ, 8],
                [0, 0],
            ],
            symbols: [0; 3],
            constructors: [constructor as *const () as u64],
        })
    }
}

/// The ELF header of the C library, which names this machine's architecture and ABI.
fn header_of_libc() -> Option<Elf64_Ehdr> {
    let mut info = core::mem::MaybeUninit::<libc::Dl_info>::zeroed();
    // SAFETY: any address may be asked about, and all zero is a valid `Dl_info`. A loaded file begins with its header.
    unsafe {
        libc::dladdr(libc::getpid as *const libc::c_void, info.as_mut_ptr());
        info.assume_init().dli_fbase.cast::<Elf64_Ehdr>().as_ref().copied()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    /// Has a seccomp filter answer a system call of this thread, and of those that it starts, with `action`.
    fn filter(call: libc::c_long, action: u32) {
        let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut steps = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            step(libc::BPF_JMP | libc::BPF_JEQ, 1, call as u32),
            step(libc::BPF_RET, 0, action),
            step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        // SAFETY: the kernel copies the program, which lives until the call has returned.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64), 0);
            assert_eq!(libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program), 0);
        }
    }

    #[test]
    fn a_filter_that_kills_for_memfd_create_leaves_the_process_and_the_lock() {
        let filtered = std::thread::spawn(|| {
            filter(libc::SYS_memfd_create, libc::SECCOMP_RET_KILL_PROCESS);
            other_threads_load_no_library_meanwhile();
        });
        assert!(filtered.join().is_ok());
    }

    #[test]
    fn a_memfd_serves_without_dev_shm() {
        assert_eq!(super::memfd().and_then(super::load_from), Some(()));
    }

    #[test]
    fn other_threads_load_no_library_meanwhile() {
        // SAFETY: the C library is loaded already, so no code runs.
        let load = || unsafe { libloading::os::unix::Library::new("libc.so.6") }.is_ok();
        let ((go, begins), (done, ends)) = (mpsc::channel(), mpsc::channel());
        let other = std::thread::spawn(move || begins.recv().map(|()| done.send(load())));

        let early = super::exclusively(|| {
            go.send(()).ok();
            (load(), ends.recv_timeout(Duration::from_millis(500)).ok())
        });
        assert_eq!((early, ends.recv()), ((true, None), Ok(true)));
        assert_eq!(other.join().ok(), Some(Ok(Ok(()))));
    }
}
