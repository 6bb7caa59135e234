//! Marks the calls that count.

use std::fs;

/// How many calls are counted. Half as many come first, to fill the caches and pools.
pub(crate) const CALLS: usize = 2048;

/// Runs the calls that count, and prints the context switches of all threads before and after them.
pub(crate) async fn counted<T>(calls: impl Future<Output = T>) -> T {
    println!("{}", context_switches());
    mark();
    let output = calls.await;
    mark();
    println!("{}", context_switches());
    output
}

fn context_switches() -> u64 {
    let mut sum = 0;
    for thread in fs::read_dir("/proc/self/task").expect("/proc is mounted").flatten() {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        for (_, count) in status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:")) {
            sum += count.trim().parse::<u64>().expect("a count");
        }
    }
    sum
}

/// Callgrind writes a profile, and starts a new one, whenever this is called.
#[inline(never)]
fn mark() {
    std::hint::black_box("mark");
}
