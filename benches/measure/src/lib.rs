//! The measuring engine of `ucrpc perf`, `ucrpc press` and the benchmarks.
//!
//! It counts and times calls ([`Tally`]), reads what they cost ([`Usage`]), runs server and client as child processes ([`Pair`]),
//! and compares them in [`Rounds`]. Its baselines are bare sockets ([`Sockets`]) and UCX's own benchmark ([`Perftest`]).

#![forbid(unsafe_code)]

mod cpu;
mod machine;
mod pair;
mod perftest;
pub mod plot;
mod rounds;
mod sockets;
mod timing;
mod usage;
mod worker;

use std::collections::BTreeMap;

pub use self::{
    cpu::{Cpus, allowed_cpus, pin, raise_priority},
    machine::{COMMIT, Machine, cpu_model},
    pair::{Pair, figures},
    perftest::Perftest,
    rounds::{Case, Rounds, Sample, Side},
    sockets::{Sockets, Task, run_socket},
    timing::{RoundTrips, Tally, median},
    usage::{Usage, memory_kib},
    worker::{Worker, end_with_stdin, this_program},
};

/// What a process measured, by name. `p50_us` and `p99_us` are latencies of round trips, `mb_s` is 10^6 bytes per second one
/// way, `rate` is messages or calls per second.
pub type Figures = BTreeMap<String, f64>;

/// `64 B`, `4 KiB`, `1 MiB`.
pub fn size_name(size: usize) -> String {
    match size {
        n if n >= 1 << 20 && n % (1 << 20) == 0 => format!("{} MiB", n >> 20),
        n if n >= 1 << 10 && n % (1 << 10) == 0 => format!("{} KiB", n >> 10),
        n => format!("{n} B"),
    }
}

/// Three significant digits, and whole numbers from 100 on.
pub fn number(value: f64) -> String {
    match value.abs() {
        v if v >= 100.0 => format!("{value:.0}"),
        v if v >= 10.0 => format!("{value:.1}"),
        v if v >= 0.01 || v == 0.0 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

/// A rate with its unit: `812 k`, `1.53 M`.
pub fn rate_name(value: f64) -> String {
    match value {
        v if v >= 1e6 => format!("{:.2} M", v / 1e6),
        v if v >= 1e5 => format!("{:.0} k", v / 1e3),
        v if v >= 1e4 => format!("{:.1} k", v / 1e3),
        v => format!("{v:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_numbers_are_short() {
        assert_eq!([size_name(64), size_name(4096), size_name(1 << 20)], ["64 B", "4 KiB", "1 MiB"]);
        assert_eq!([number(1234.5), number(12.34), number(0.123)], ["1234", "12.3", "0.12"]);
    }
}
