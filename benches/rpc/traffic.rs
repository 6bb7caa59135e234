//! The rows with real traffic, and their sides. `benches/peers/src/mix.rs` defines the loads.

use std::path::PathBuf;

use crate::{
    report::{Figure, Row},
    rows::{ONE, P50, Programs, RATE},
    run::{Cores, Program, Run, Server},
    util::Options,
};

const P90: Figure = ("p90_us", " us");
const P999: Figure = ("p999_us", " us");

/// The name of each load, its number unless the command line has another one, and the figure by which the sides are compared.
const LOADS: [(&str, u32, Figure); 11] = [
    ("paced", 1000, P50),
    ("slow", 5000, P90),
    ("blocked", 5000, P90),
    ("rare", 5000, P999),
    ("apart", 5000, P90),
    ("compute", 200, RATE),
    ("joined", 200, RATE),
    ("put", 2000, P90),
    ("get", 2000, P90),
    ("upload", 4, P90),
    ("download", 4, P90),
];

/// Other ways in which ucrpc's client can send the heavy calls. Their sides run only if `--sides` names them.
const LAYOUTS: [&str; 3] = ["two", "many", "streams"];

/// A client and its server.
struct Side {
    name: String,
    /// A build of `benches/peers`.
    file: PathBuf,
    /// Its argument `PEER` as the client.
    client: String,
    server: Server,
}

/// The rows that the command line selects. A word such as `slow:300` selects that load, with that number.
pub(crate) fn rows(programs: &Programs, options: &Options) -> Vec<Row> {
    let all = sides(programs);
    let names: Vec<&str> = all.iter().map(|side| side.name.as_str()).collect();
    let named = |name: &String| {
        all.iter().find(|side| side.name == *name).unwrap_or_else(|| panic!("the side {name} is none of {names:?}"))
    };
    let usual = all.iter().filter(|side| !LAYOUTS.iter().any(|layout| side.name.ends_with(layout)));
    let sides: Vec<&Side> =
        if options.sides.is_empty() { usual.collect() } else { options.sides.iter().map(named).collect() };
    let mut rows = Vec::new();
    for (name, number, figure) in LOADS {
        let is_this_load = |word: &&String| word.split_once(':').is_some_and(|(load, n)| load == name && !n.is_empty());
        let mut mixes: Vec<String> = options.filters.iter().filter(is_this_load).cloned().collect();
        let usual = format!("{name}:{number}");
        if mixes.is_empty() && options.selects(&format!("traffic: {usual}")) {
            mixes.push(usual);
        }
        for mix in mixes {
            let row = Row::without_sides(format!("traffic: {mix}"), figure);
            rows.push(sides.iter().fold(row, |row, side| row.with(&side.name, None, side.run(&mix))));
        }
    }
    rows
}

/// All sides that can be measured.
fn sides(programs: &Programs) -> Vec<Side> {
    let ucrpc = |shape: &str, transport: &str| format!("ucrpc,multi-thread,{shape},{transport}");
    let side = |name: &str, client: &str, server| Side {
        name: name.to_owned(),
        file: programs.peers.clone(),
        client: client.to_owned(),
        server,
    };
    let mut sides = Vec::new();
    for transport in ["tcp", "shm", "ucx", "grpc"] {
        let client = if transport == "grpc" { "tonic,multi-thread".to_owned() } else { ucrpc("bare", transport) };
        let server = |shape| Server::Peer(ucrpc(shape, transport));
        sides.push(side(&format!("{transport}+concurrent"), &client, server("concurrent")));
        sides.push(side(transport, &client, server("bare")));
        for layout in LAYOUTS.iter().filter(|_| transport != "grpc") {
            let client = format!("{client},{layout}");
            sides.push(side(&format!("{transport}+concurrent+{layout}"), &client, server("concurrent")));
            sides.push(side(&format!("{transport}+{layout}"), &client, server("bare")));
        }
        if let Some(file) = programs.before.clone() {
            let concurrent = side(&format!("{transport}+concurrent+before"), &client, server("concurrent"));
            sides.push(Side { file: file.clone(), ..concurrent });
            sides.push(Side { file, ..side(&format!("{transport}+before"), &client, server("bare")) });
        }
    }
    for library in ["tonic", "tarpc"] {
        let peer = format!("{library},multi-thread");
        sides.push(side(library, &peer, Server::Peer(peer.clone())));
    }
    if let Some(brpc) = programs.brpc.clone() {
        let server = if brpc.starts_with("tcp://") { Server::Running(brpc) } else { Server::Program(brpc.into()) };
        sides.push(side("brpc", &ucrpc("bare", "tcp"), server));
    }
    sides
}

impl Side {
    /// With the default settings, and wherever the system runs it. The mix takes the place of an echo's load.
    fn run(&self, mix: &str) -> Run {
        let Self { file, client, server, .. } = self;
        let program = Program::Traffic {
            file: file.clone(),
            client: client.clone(),
            server: server.clone(),
            mix: mix.to_owned(),
        };
        Run { program, load: ONE, cores: Cores::Any, wait: "default" }
    }
}
