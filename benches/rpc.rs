//! The goals for speed: ucrpc's calls between two processes, next to other libraries and to bare sockets in the same rounds.
//!
//! `cargo bench --bench rpc -- [--rounds N] [--millis N] [--svg FOLDER] [FILTER..]`

#[path = "rpc/bare.rs"]
mod bare;
#[path = "rpc/charts.rs"]
mod charts;
#[path = "rpc/echo.rs"]
mod echo;
#[path = "rpc/pair.rs"]
mod pair;
#[path = "rpc/peers.rs"]
mod peers;
#[path = "rpc/report.rs"]
mod report;
mod util;
#[path = "rpc/waiting.rs"]
mod waiting;

use std::time::Duration;

use echo::{Load, Way};
use measure::size_name;
use pair::Mode;
use report::{Figure, Row};
use util::Options;

const SIZES: [usize; 4] = [64, 4 << 10, 64 << 10, 1 << 20];
const P50: Figure = ("p50_us", " us");
const RATE: Figure = ("rate", "/s");

/// One call at a time, both processes on one core.
const ONE: &str = "one at a time, one core";
/// 64 calls at a time on one connection, a core each, both sleeping when they have no work.
const MANY: &str = "64 at a time";
/// Calls on several connections, likewise.
const WIDE: &str = "8 on each of 8 connections";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let ["--role", role, rest @ ..] = words.as_slice() {
        if *role == "socket" {
            return measure::run_socket(rest).expect("the measurement");
        }
        measure::end_with_stdin();
        return echo::run(rest);
    }
    let options = Options::from_args();
    peers::build();
    let machine = options.start("rpc: unary echo between two processes of one host");
    println!("\"one core\" means that both processes share it; otherwise each has its own");
    println!("all sides sleep when they have no work, unless a row says \"polling\" or \"by default\"");
    let mut rows = over_tcp(options.time);
    rows.extend(on_one_host(options.time));
    rows.extend(growth(options.time));
    rows.retain(|row| options.selects(&row.name));
    report::run(&mut rows, &options);
    waiting::run(&options);
    if let Some(folder) = &options.svg {
        charts::write(folder, &rows, &machine).expect("the charts");
    }
}

/// The name of a row with 64 B.
fn small(case: &str, way: &str) -> String {
    format!("64 B, {case}, {way}")
}

/// The name of a row that compares what processes on one host can use.
fn same_host(size: usize) -> String {
    format!("{}, one at a time, polling, shared memory", size_name(size))
}

fn over_tcp(time: Duration) -> Vec<Row> {
    let mut rows = Vec::new();
    for size in [64 << 10, 1 << 20] {
        let shapes = [(ONE, 1, 1), (MANY, 1, 64), (WIDE, 8, 8)];
        for (name, connections, in_flight) in shapes {
            let load = Load { size, connections, in_flight };
            // Volo's rate, and 0.9 of the bare sockets' rate or 1.25 of their time.
            let (mode, what, figure, raw) =
                if in_flight == 1 { (Mode::OneCore, "ping", P50, 1.25) } else { (Mode::TwoCores, "rate", RATE, 0.9) };
            let ours = move || echo::measure(mode, what, Way::Tcp, load, time);
            let row = Row::new(format!("{}, {name}, TCP", size_name(size)), figure, ours)
                .with("volo", 1.0, move || peers::measure(mode, what, "volo", load, time))
                .with("bare sockets", raw, move || bare::sockets(mode, "tcp", load, time));
            rows.push(row);
        }
    }
    let cases = [
        (ONE, Mode::OneCore, "ping", P50, Load::ONE),
        (MANY, Mode::TwoCores, "rate", RATE, Load::MANY),
        (WIDE, Mode::TwoCores, "rate", RATE, Load::WIDE),
    ];
    for (name, mode, what, figure, load) in cases {
        let mut row = Row::new(small(name, "TCP"), figure, move || echo::measure(mode, what, Way::Tcp, load, time));
        if name == ONE {
            row = row.with("bare sockets", 1.25, move || bare::sockets(mode, "tcp", load, time));
        }
        for peer in peers::OVER_TCP {
            let goal = (name == WIDE && peer == "tarpc").then_some(2.0);
            row = row.with(peer, goal, move || peers::measure(mode, what, peer, load, time));
        }
        rows.push(row);
    }
    rows.extend(by_default(time));
    rows
}

/// ucrpc's default way to wait, next to sleeping at once.
fn by_default(time: Duration) -> impl Iterator<Item = Row> {
    let ours = move |mode, what, load| move || echo::measure(mode, what, Way::Tcp, load, time);
    let cases = [
        (ONE, "ping", P50, Load::ONE, [Mode::OneCoreByDefault, Mode::OneCore]),
        ("one at a time", "ping", P50, Load::ONE, [Mode::ByDefault, Mode::TwoCores]),
        (MANY, "rate", RATE, Load::MANY, [Mode::ByDefault, Mode::TwoCores]),
        (WIDE, "rate", RATE, Load::WIDE, [Mode::ByDefault, Mode::TwoCores]),
    ];
    cases.into_iter().map(move |(name, what, figure, load, [default, asleep])| {
        let row = Row::new(small(&format!("{name}, by default"), "TCP"), figure, ours(default, what, load));
        row.with("sleeping at once", None, ours(asleep, what, load))
    })
}

/// Shared memory. Large bodies are attachments, which each side writes once.
fn on_one_host(time: Duration) -> Vec<Row> {
    let ours = move |mode, what, load| move || echo::measure(mode, what, Way::SharedMemory, load, time);
    let mut rows = Vec::new();
    for size in SIZES {
        let load = Load { size, ..Load::ONE };
        let what = if size <= 4 << 10 { "ping" } else { "attach" };
        let mut row = Row::new(same_host(size), P50, ours(Mode::Spin, what, load));
        match size {
            64 => row = row.goal(1.2),
            0x10_0000 => row = row.goal(60.0),
            _ => {}
        }
        let row = row
            .with("iceoryx2", None, move || peers::measure(Mode::Spin, "ping", "iceoryx2", load, time))
            .with("UCX", None, move || bare::ucx(size, time))
            .with("Unix socket", None, move || bare::sockets(Mode::Spin, "unix", load, time))
            .with("TCP socket", None, move || bare::sockets(Mode::Spin, "tcp", load, time));
        rows.push(row);
    }
    let large = Load { size: 1 << 20, ..Load::ONE };
    let unix = move |load| move || bare::sockets(Mode::OneCore, "unix", load, time);
    rows.push(Row::new(small(ONE, "shared memory"), P50, ours(Mode::OneCore, "ping", Load::ONE)).goal(10.0).with(
        "Unix socket",
        None,
        unix(Load::ONE),
    ));
    rows.push(
        Row::new(format!("1 MiB, {ONE}, shared memory"), P50, ours(Mode::OneCore, "attach", large)).goal(60.0).with(
            "Unix socket",
            None,
            unix(large),
        ),
    );
    rows.push(Row::new(small(MANY, "shared memory"), RATE, ours(Mode::TwoCores, "rate", Load::MANY)).goal(2.5e6));
    let by_default = small(&format!("{MANY}, by default"), "shared memory");
    rows.push(Row::new(by_default, RATE, ours(Mode::ByDefault, "rate", Load::MANY)).goal(2.5e6));
    for (mode, name, goal) in [(Mode::Spin, "polling", 1.5), (Mode::OneCore, "one core", 10.0)] {
        let name = format!("1 MiB that is in shared memory already, {name}");
        rows.push(Row::new(name, P50, ours(mode, "block", Load::ONE)).goal(goal));
    }
    rows
}

/// What a call costs when there are more connections and callers, and what an idle connection costs.
fn growth(time: Duration) -> Vec<Row> {
    let mut rows = Vec::new();
    for (name, way, memory) in [("TCP", Way::Tcp, 4.0), ("shared memory", Way::SharedMemory, 16.0)] {
        let run = move |what, load| move || echo::measure(Mode::OneCore, what, way, load, time);
        let wide = Load { connections: 1000, ..Load::ONE };
        let row = Row::new(small("1,000 connections in turn, one core", name), P50, run("ping", wide));
        rows.push(row.with("1 connection", 1.5, run("ping", Load::ONE)));
        // With 64 calls at a time, each waits for the others. So this compares the time per call, not that of a call.
        let row = Row::new(small("64 callers, one core", name), RATE, run("rate", Load::MANY));
        rows.push(row.with("1 caller", 1.0 / 1.5, run("rate", Load::ONE)));
        rows.push(
            Row::new(format!("server memory per idle connection, {name}"), ("idle", " KiB"), run("idle", wide))
                .goal(memory),
        );
    }
    let first = move |way| move || echo::measure(Mode::TwoCores, "first", way, Load::ONE, time);
    rows.push(
        Row::new("first call of a new process, auto://", P50, first(Way::Auto)).with("TCP", 1.0, first(Way::Tcp)).with(
            "UCX",
            None,
            first(Way::Ucx),
        ),
    );
    for side in ["client", "server"] {
        let ours = move || echo::measure(Mode::TwoCores, "rate", Way::Tcp, Load::MANY, time);
        rows.push(
            Row::new(format!("CPU time of 100,000 calls, 64 at a time, TCP, {side}"), (side, " s"), ours).goal(0.12),
        );
    }
    let server = |way| move || echo::measure(Mode::OneCore, "rate", way, Load::MANY, time);
    let name = "CPU time of 100,000 calls, 64 at a time, one core, TCP, server that measures latencies";
    let row = Row::new(name, ("server", " s"), server(Way::MeasuredTcp));
    rows.push(row.with("without that", 1.02, server(Way::Tcp)));
    rows
}
