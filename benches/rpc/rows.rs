//! The rows of the report, with their goals.

use std::path::PathBuf;

use measure::size_name;

use crate::{
    report::{Figure, Row},
    run::{Cores, Load, Program, Run},
};

pub(crate) const SIZES: [usize; 4] = [64, 4 << 10, 64 << 10, 1 << 20];
pub(crate) const P50: Figure = ("p50_us", " us");
pub(crate) const RATE: Figure = ("rate", "/s");
const IDLE: Figure = ("idle", " KiB");

pub(crate) const ONE: Load = Load { what: "ping", size: 64, connections: 1, in_flight: 1 };
const MANY: Load = Load { what: "rate", in_flight: 64, ..ONE };
const WIDE: Load = Load { connections: 8, in_flight: 8, ..MANY };
const IDLE_CONNECTIONS: Load = Load { what: "idle", connections: 1000, ..ONE };
const LOADS: [(&str, Figure, Load); 3] =
    [("one at a time", P50, ONE), ("64 at a time", RATE, MANY), ("8 on each of 8 connections", RATE, WIDE)];
const TRANSPORTS: [(&str, &str); 2] = [("TCP", "tcp"), ("shared memory", "shm")];

/// The executables that are measured.
pub(crate) struct Programs {
    /// That of `benches/peers`.
    pub(crate) peers: PathBuf,
    /// The `ucrpc` tool.
    pub(crate) tool: PathBuf,
    /// That of `benches/peers`, with an earlier ucrpc.
    pub(crate) before: Option<PathBuf>,
    /// One more program with the command line of `benches/peers`.
    pub(crate) other: Option<PathBuf>,
    /// A server for real traffic that speaks brpc's protocol: the path of its program, or its address.
    pub(crate) brpc: Option<String>,
}

impl Programs {
    pub(crate) fn rows(&self) -> Vec<Row> {
        let parts = [
            Self::headline,
            Self::busy_host,
            Self::features,
            Self::large,
            Self::earlier,
            Self::tuned_tcp,
            Self::tuned_shm,
            Self::growth,
            Self::waiting,
        ];
        parts.iter().flat_map(|part| part(self)).collect()
    }

    /// `LIBRARY,RUNTIME,SHAPE,TRANSPORT`, with the default settings and wherever the system runs it.
    fn plain(&self, peer: &str, load: Load) -> Run {
        Run { program: Program::Peer(self.peers.clone(), peer.to_owned()), load, cores: Cores::Any, wait: "default" }
    }

    /// ucrpc with each side on one `LocalDispatcher`. `how` is `SHAPE,TRANSPORT`.
    fn tuned(&self, how: &str, load: Load, cores: Cores, wait: &'static str) -> Run {
        Run { cores, wait, ..self.plain(&format!("ucrpc,dispatcher,{how}"), load) }
    }

    /// The programs that users write, next to other libraries on both of tokio's runtimes.
    fn headline(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (program, shape) in [("README", "bare"), ("usual", "usual")] {
            for (at, (name, figure, load)) in LOADS.into_iter().enumerate() {
                let [mut tcp, mut shm] = TRANSPORTS.map(|(transport, word)| {
                    let ours = self.plain(&format!("ucrpc,multi-thread,{shape},{word}"), load);
                    Row::new(format!("defaults: {program}, {name}, {transport}"), figure, ours)
                });
                for library in ["tarpc", "ruapc", "volo", "tonic"] {
                    for runtime in ["multi-thread", "current-thread"] {
                        let has_goal = (shape, library, runtime) == ("usual", "tarpc", "multi-thread");
                        let run = self.plain(&format!("{library},{runtime},{shape}"), load);
                        tcp = tcp.with(&format!("{library}, {runtime}"), has_goal.then_some([0.6, 4.0, 2.5][at]), run);
                    }
                }
                if shape == "bare" {
                    let perf =
                        |scheme| Run { program: Program::Perf(self.tool.clone(), scheme), ..self.plain("", load) };
                    tcp = tcp.with("capnp, current-thread", None, self.plain("capnp", load));
                    tcp = tcp.with("tuned ucrpc perf", None, perf("tcp"));
                    shm = shm.with("tuned ucrpc perf", (load == ONE).then_some(1.5), perf("auto"));
                }
                rows.extend([tcp, shm]);
            }
        }
        rows
    }

    /// The README's program while other threads keep every core busy.
    fn busy_host(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (name, figure, load) in LOADS {
            let busy = |peer: &str| Run { cores: Cores::Busy, ..self.plain(peer, load) };
            let [tcp, shm] = TRANSPORTS.map(|(transport, word)| {
                let ours = busy(&format!("ucrpc,multi-thread,bare,{word}"));
                Row::new(format!("defaults: busy host, {name}, {transport}"), figure, ours)
            });
            let tcp = tcp.with("tarpc, multi-thread", None, busy("tarpc,multi-thread"));
            rows.extend([
                tcp.with("tarpc, current-thread", (load == WIDE).then_some(1.0), busy("tarpc,current-thread")),
                shm,
            ]);
        }
        rows
    }

    /// The README's program with one thing changed.
    fn features(&self) -> Vec<Row> {
        let ours = |how: &str, load| self.plain(&format!("ucrpc,multi-thread,{how}"), load);
        let local = self.tuned("bare,ucx", ONE, Cores::Any, "default");
        let mut rows = vec![
            Row::new("defaults: one at a time, UCX", P50, ours("bare,ucx", ONE)).with("LocalDispatcher", 1.3, local),
            Row::new("defaults: 64 interactive streams, TCP", RATE, ours("stream,tcp", MANY)).with(
                "calls",
                0.8,
                ours("bare,tcp", MANY),
            ),
        ];
        for (transport, word) in TRANSPORTS {
            let name = format!("defaults: context switches, one at a time, {transport}");
            rows.push(Row::new(name, ("switches", ""), ours(&format!("bare,{word}"), ONE)).goal(0.05));

            let name = format!("defaults: 20 us of work and a call, {transport}");
            rows.push(Row::new(name, P50, ours(&format!("working,{word}"), ONE)));

            let name = format!("defaults: one at a time next to a quiet stream, {transport}");
            let row = Row::new(name, P50, ours(&format!("watching,{word}"), ONE));
            rows.push(row.with("without it", 1.3, ours(&format!("bare,{word}"), ONE)));
        }
        for ((name, figure, load), goal) in LOADS.into_iter().zip([None, Some(3.0), Some(1.0)]) {
            let [ucrpc, tarpc] =
                ["ucrpc,current-thread,bare", "tarpc,current-thread,bare"].map(|it| self.plain(it, load));
            rows.push(
                Row::new(format!("defaults: current-thread, {name}, TCP"), figure, ucrpc).with("tarpc", goal, tarpc),
            );
            for size in [64 << 10, 1 << 20] {
                let load = Load { size, ..load };
                let goal = (size == 1 << 20 && figure == RATE).then_some(1.0);
                let row =
                    Row::new(format!("defaults: {}, {name}, TCP", size_name(size)), figure, ours("bare,tcp", load));
                let row = row.with("volo, multi-thread", goal, self.plain("volo,multi-thread", load));
                rows.push(row.with("volo, current-thread", None, self.plain("volo,current-thread", load)));
            }
        }
        rows
    }

    /// A sequential program with large attachments and a concurrent server. The floors have pinned threads that spin.
    fn large(&self) -> Vec<Row> {
        const MIB: usize = 1 << 20;
        let ours = |what, size, transport: &str| {
            self.plain(&format!("store,multi-thread,concurrent,{transport}"), Load { what, size, ..ONE })
        };
        let floor = |program, size| Run { program, load: Load { size, ..ONE }, cores: Cores::Two, wait: "spin" };

        let (files, keep) = (|over| ours("files", 0, over), |over| ours("keep", MIB, over));
        let mut rows = vec![
            Row::new("large: the demo's files, shared memory", ("ms", " ms"), files("shm")).with(
                "TCP",
                0.9,
                files("tcp"),
            ),
            Row::new("large: page faults for each MiB of those files, shared memory", ("faults", ""), files("shm"))
                .goal(10.0),
            Row::new("large: storing 48 times 1 MiB, shared memory", ("put_ms", " ms"), keep("shm")).with(
                "TCP",
                None,
                keep("tcp"),
            ),
        ];
        for size in [256 << 10, MIB, 16 * MIB] {
            let [tcp, shm] = TRANSPORTS.map(|(transport, word)| {
                let name = format!("large: {} after a small call, {transport}", size_name(size));
                Row::new(name, P50, ours("mixed", size, word))
            });
            rows.push(tcp.with("bare sockets", (size == MIB).then_some(1.2), floor(Program::Sockets("tcp"), size)));
            let iceoryx2 = floor(Program::Peer(self.peers.clone(), "iceoryx2".to_owned()), size);
            rows.push(if size <= MIB { shm.with("iceoryx2", None, iceoryx2) } else { shm });
        }
        rows
    }

    /// Cases that tuning for small calls on free cores could harm. They must be no worse than with an earlier build.
    fn earlier(&self) -> Vec<Row> {
        let cases = [
            ("one at a time, one core", P50, ONE, Cores::One),
            ("64 at a time, one core", RATE, MANY, Cores::One),
            ("4 at a time", RATE, Load { in_flight: 4, ..MANY }, Cores::Any),
            ("64 KiB, one at a time", P50, Load { size: 64 << 10, ..ONE }, Cores::Any),
            ("64 KiB, 64 at a time", RATE, Load { size: 64 << 10, ..MANY }, Cores::Any),
            ("server memory per idle connection", IDLE, IDLE_CONNECTIONS, Cores::Any),
        ];
        let mut rows = Vec::new();
        for ((name, figure, load, cores), (transport, word)) in
            cases.into_iter().flat_map(|it| TRANSPORTS.map(|over| (it, over)))
        {
            let peer = format!("ucrpc,multi-thread,bare,{word}");
            let ours = Run { cores, ..self.plain(&peer, load) };
            let row = Row::new(format!("defaults: regressions, {name}, {transport}"), figure, ours.clone());
            rows.push(match self.before.clone() {
                Some(before) => row.with("before", 1.0, Run { program: Program::Peer(before, peer), ..ours }),
                None => row,
            });
        }
        rows
    }

    /// Each side has one thread, which is pinned and sleeps when it has no work.
    fn tuned_tcp(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (size, (name, figure, load)) in
            [64, 64 << 10, 1 << 20].into_iter().flat_map(|it| LOADS.map(|load| (it, load)))
        {
            let (cores, place) = if load == ONE { (Cores::One, ", one core") } else { (Cores::Two, "") };
            let ours = self.tuned("bare,tcp", Load { size, ..load }, cores, "sleep");
            let peer = |library| Run { cores, ..self.plain(library, ours.load) };
            let mut row = Row::new(format!("tuned: {}, {name}{place}, TCP", size_name(size)), figure, ours.clone());
            if size > 64 || load == ONE {
                let bare = Run { program: Program::Sockets("tcp"), ..ours.clone() };
                row = row.with("bare sockets", if load == ONE { 1.25 } else { 0.9 }, bare);
            }
            row = row.with("volo", (size > 64).then_some(1.0), peer("volo"));
            if size == 64 {
                row = row.with("tarpc", (load == WIDE).then_some(2.0), peer("tarpc"));
                row = row.with("ruapc", None, peer("ruapc"));
                row = row.with("capnp", None, peer("capnp")).with("tonic", None, peer("tonic"));
            }
            rows.push(row);
        }
        rows
    }

    /// Large payloads are attachments, which each side writes once.
    fn tuned_shm(&self) -> Vec<Row> {
        let ours = |size, cores, wait| {
            self.tuned(if size <= 4 << 10 { "bare,shm" } else { "attachment,shm" }, Load { size, ..ONE }, cores, wait)
        };
        let mut rows = Vec::new();
        for (size, goal) in SIZES.into_iter().zip([Some(1.2), None, None, Some(60.0)]) {
            let ours = ours(size, Cores::Two, "spin");
            let others = [
                ("iceoryx2", Program::Peer(self.peers.clone(), "iceoryx2".to_owned())),
                ("UCX", Program::Perftest),
                ("Unix socket", Program::Sockets("unix")),
                ("TCP socket", Program::Sockets("tcp")),
            ];
            let row = Row::new(same_host(size), P50, ours.clone()).goal(goal);
            rows.push(
                others
                    .into_iter()
                    .fold(row, |row, (name, program)| row.with(name, None, Run { program, ..ours.clone() })),
            );
        }
        for (size, goal) in [(64, 10.0), (1 << 20, 60.0)] {
            let (name, ours) = (
                format!("tuned: {}, one at a time, one core, shared memory", size_name(size)),
                ours(size, Cores::One, "sleep"),
            );
            let unix = Run { program: Program::Sockets("unix"), ..ours.clone() };
            rows.push(Row::new(name, P50, ours).goal(goal).with("Unix socket", None, unix));
        }
        let many = |wait| self.tuned("bare,shm", MANY, Cores::Two, wait);
        let row = Row::new("tuned: 64 B, 64 at a time, shared memory", RATE, many("sleep")).goal(2.5e6);
        rows.push(row.with("waiting by default", None, many("default")));
        for (name, cores, wait, goal) in [("polling", Cores::Two, "spin", 1.5), ("one core", Cores::One, "sleep", 10.0)]
        {
            let name = format!("tuned: 1 MiB that is in shared memory already, {name}");
            rows.push(Row::new(name, P50, self.tuned("block,shm", ONE, cores, wait)).goal(goal));
        }
        rows
    }

    /// What a call costs when there are more connections and callers, and what a connection costs.
    fn growth(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for ((name, word), memory) in TRANSPORTS.into_iter().zip([4.0, 16.0]) {
            let run = |load| self.tuned(&format!("bare,{word}"), load, Cores::One, "sleep");
            let in_turn = format!("tuned: 64 B, 1,000 connections in turn, one core, {name}");
            rows.extend([
                Row::new(in_turn, P50, run(Load { connections: 1000, ..ONE })).with("1 connection", 1.5, run(ONE)),
                Row::new(format!("tuned: 64 B, 64 callers, one core, {name}"), RATE, run(MANY)).with(
                    "1 caller",
                    1.0 / 1.5,
                    run(ONE),
                ),
                Row::new(format!("tuned: server memory per idle connection, {name}"), IDLE, run(IDLE_CONNECTIONS))
                    .goal(memory),
            ]);
        }
        let first = |how| self.tuned(how, Load { what: "first", ..ONE }, Cores::Two, "sleep");
        let row = Row::new("tuned: first call of a new process, auto://", P50, first("bare,auto"));
        rows.push(row.with("TCP", 1.0, first("bare,tcp")).with("UCX", None, first("bare,ucx")));
        let (name, many) =
            ("tuned: CPU time of 100,000 calls, 64 at a time", |how, cores| self.tuned(how, MANY, cores, "sleep"));
        for side in ["client", "server"] {
            rows.push(Row::new(format!("{name}, TCP, {side}"), (side, " s"), many("bare,tcp", Cores::Two)).goal(0.12));
        }
        let name = format!("{name}, one core, TCP, server that measures latencies");
        let row = Row::new(name, ("server", " s"), many("measured,tcp", Cores::One));
        rows.push(row.with("without that", 1.02, many("bare,tcp", Cores::One)));
        rows
    }

    /// The default wait policy next to `Event` and `Busy`, on machines that are short of cores.
    fn waiting(&self) -> Vec<Row> {
        let machines = [
            ("one free core", Cores::One),
            ("two cores", Cores::Two),
            ("a quota of one CPU", Cores::Quota),
            ("a busy neighbour", Cores::Neighbour),
        ];
        let one = Load { what: "rate", ..ONE };
        let loads = [
            ("TCP", "bare,tcp", one),
            ("TCP, 64 callers", "bare,tcp", MANY),
            ("TCP, 64 KiB", "bare,tcp", Load { size: 64 << 10, ..one }),
            ("shared memory", "bare,shm", one),
            ("UCX", "bare,ucx", one),
        ];
        let mut rows = Vec::new();
        for ((machine, cores), (name, how, load)) in machines.into_iter().flat_map(|it| loads.map(|load| (it, load))) {
            let run = |wait| self.tuned(how, load, cores, wait);
            let row = Row::new(format!("waiting: {machine}, {name}"), RATE, run("default"));
            let row = row.with("Event", None, run("sleep")).with("Busy", None, run("spin"));
            rows.push(match self.other.clone().filter(|_| how == "bare,tcp") {
                Some(other) => {
                    row.with("other", None, Run { program: Program::Peer(other, "other".to_owned()), ..run("") })
                }
                None => row,
            });
        }
        rows
    }
}

/// The name of a row that compares what processes on one host can use.
pub(crate) fn same_host(size: usize) -> String {
    format!("tuned: {}, one at a time, polling, shared memory", size_name(size))
}
