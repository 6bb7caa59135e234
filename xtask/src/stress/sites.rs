//! Finds where an unoptimised test program for x86-64 may be paused: at our calls of locks, atomics, wakers, clocks and the system.
//!
//! A disassembler would take longer than the tests. But bytes that read as a call, and lead exactly to such a function, are one.

use std::{
    collections::{BTreeMap, HashMap},
    fs, io,
    path::Path,
    process::Command,
};

use super::output::output;

/// A part of the path of those functions, and how their names begin.
const CALLEES: &[(&str, &[&str])] = &[
    ("sync::atomic::", &["load", "store", "swap", "fetch_", "compare_", "fence"]),
    ("Mutex", &["lock", "try_lock"]),
    ("RwLock", &["read", "write"]),
    ("OnceLock", &["get", "set"]),
    ("alloc::sync::", &["upgrade", "strong_count", "into_inner", "try_unwrap"]),
    ("Waker", &["wake", "register"]),
    ("Condvar", &["wait", "notify"]),
    ("std::thread::", &["spawn", "unpark"]),
    ("::sync::", &["send", "recv", "try_send", "try_recv"]),
    ("Instant", &["now", "elapsed"]),
    ("rustix::", &["read", "write", "send", "recv", "poll", "mmap", "munmap", "madvise"]),
    ("mio::", &["read", "write", "connect", "accept", "shutdown", "poll"]),
];

/// The description of each site, by its address.
pub(super) type Sites = BTreeMap<u64, String>;

struct Function<'a> {
    address: u64,
    len: usize,
    name: &'a str,
}

impl<'a> Function<'a> {
    /// Reads a line of `nm`.
    fn parse(line: &'a str) -> Option<Self> {
        let [address, len, "t" | "T" | "W", name] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self { address: hex(address)?, len: hex(len)? as usize, name })
    }

    fn is_callee(&self) -> bool {
        let (path, name) = self.name.split_at(self.name.rfind(':').map_or(0, |at| at + 1));
        CALLEES.iter().any(|(part, names)| names.iter().any(|it| name.starts_with(it)) && path.contains(part))
    }
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim_start_matches("0x"), 16).ok()
}

pub(super) fn find_sites(program: &Path) -> io::Result<Sites> {
    let symbols = output(Command::new("nm").args(["--demangle", "--print-size", "--no-sort"]).arg(program))?;
    let (callees, callers): (Vec<_>, Vec<_>) =
        symbols.lines().filter_map(Function::parse).partition(Function::is_callee);
    let mut callees: HashMap<_, _> = callees.iter().map(|it| (it.address, it.name)).collect();

    // How much higher the address of code is than its place in the file.
    let mut shift = None;
    for line in output(Command::new("readelf").args(["--segments", "--relocs", "--wide"]).arg(program))?.lines() {
        match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            ["LOAD", offset, address, .., "E", _] => shift = hex(address).zip(hex(offset)).map(|(at, from)| at - from),
            // Most calls go through a slot of the global offset table.
            [slot, _, "R_X86_64_RELATIVE", target] => {
                let name = hex(target).and_then(|target| callees.get(&target).copied());
                callees.extend(hex(slot).zip(name));
            }
            _ => {}
        }
    }
    let shift = shift.ok_or_else(|| io::Error::other("readelf shows no code"))?;

    let file = fs::read(program)?;
    let file_name = program.file_name().unwrap_or_default().to_string_lossy();
    let own_crate = format!("{}::", file_name.split('-').next().unwrap_or_default());
    let ours = ["ucrpc", "ucblk", "testkit", &own_crate];

    let mut sites = Sites::new();
    for caller in callers.iter().filter(|it| ours.iter().any(|name| it.name.trim_start_matches('<').starts_with(name)))
    {
        scan(caller, &file[(caller.address - shift) as usize..][..caller.len], &callees, &mut sites);
    }
    Ok(sites)
}

fn scan(caller: &Function<'_>, code: &[u8], callees: &HashMap<u64, &str>, sites: &mut Sites) {
    for (window, end) in code.windows(7).zip(caller.address + 7..) {
        let (before, after) = match window {
            // This prefix of a direct call could also be the last byte of the instruction before.
            [_, 0x67, 0xe8, ..] => (None, Some(end)),
            [_, _, 0xe8, ..] => (Some(end - 5), Some(end)),
            [_, 0xff, 0x15, ..] => (Some(end - 6), Some(end)),
            // A `mov` or `lea` of the address, for a call through a register.
            [0x48 | 0x4c, 0x8b | 0x8d, operands, ..] if operands & 0xc7 == 5 => (Some(end - 7), None),
            _ => continue,
        };

        let distance = i32::from_le_bytes([window[3], window[4], window[5], window[6]]);
        if let Some(callee) = callees.get(&end.wrapping_add_signed(distance.into())) {
            sites.extend(before.map(|at| (at, format!("{} before {callee}", caller.name))));
            sites.extend(after.map(|at| (at, format!("{} after {callee}", caller.name))));
        }
    }
}
