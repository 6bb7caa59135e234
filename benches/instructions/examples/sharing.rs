//! Counts the writes of a server's call to cache lines that another dispatcher writes to as well.
//!
//! `UCX_TLS=posix cargo run --release -p instructions --example sharing [SHAPE/TRANSPORT/CALLS IN FLIGHT]...`
//!
//! Such writes cost little on two cores and much on sixty, so no timing here would show them. A server with default limits runs under
//! valgrind's tool lackey, which logs each access to memory. This process calls two of its dispatchers, and reads the log.

#[path = "../src/callers.rs"]
mod callers;
#[path = "../src/clock.rs"]
mod clock;
#[path = "../src/program.rs"]
mod program;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    env, fs,
    io::{self, BufRead, BufReader},
    ops::Range,
    path::Path,
    process::{Command, ExitCode, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Runtime;
use ucrpc::Bytes;

use crate::{
    callers::call,
    program::{Caller, Shape},
};

/// The rows, and the most shared writes of a call. With one call in flight, they include those that a batch of calls makes only once.
/// Entering tokio's runtime makes two, and the usual program's own interceptor and mutex make six. Over UCX, a few calls take a
/// mutex of the C library.
const ROWS: [(&str, f64); 4] = [("bare/tcp/1", 2.1), ("bare/shm/1", 2.1), ("bare/ucx/1", 2.9), ("usual/tcp/1", 8.1)];

/// A server gives each of its first connections to another dispatcher, if it has a core for each.
const CHANNELS: usize = 2;

/// How many calls of each channel are counted. As many come first, to fill the caches and pools.
const CALLS: usize = 256;

/// Up to this many writes by one instruction do not make a line shared. Otherwise, a single wait for the usual program's
/// mutex would count against all calls, because the other thread then writes to the memory that they reuse.
const RARE_WRITES: u64 = 3;

const CACHE_LINE: u64 = 64;

/// Where valgrind loads the program. `addr2line` needs addresses without it.
const LOAD_ADDRESS: u64 = 0x10_8000;

/// The argument with which this program runs itself under valgrind.
const SERVE: &str = "--serve";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let rows = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [SERVE, row] => return serve(&Row::parse(row)),
        [] => ROWS.map(|(row, _)| row).to_vec(),
        rows => rows.to_vec(),
    };
    println!("shape/transport/in flight   writes of a call   shared ones");
    let per_call = |count: u64| count as f64 / (CHANNELS * CALLS) as f64;
    let mut has_passed = true;
    for row in rows {
        let mut writes = trace(row);
        let dispatchers = writes.busy_threads();
        assert_eq!(dispatchers.len(), CHANNELS, "each channel needs a dispatcher, and so a core, of its own");
        writes.retain(|writer| dispatchers.contains(&writer.thread));
        let shared = writes.shared();
        let all = per_call(writes.all());
        let sum = per_call(shared.values().sum());
        println!("{row:<27} {all:>16.0} {sum:>13.3}");
        let is_within = ROWS.iter().find(|(name, _)| *name == row).map(|(_, limit)| sum < *limit);
        has_passed &= is_within != Some(false);
        if is_within != Some(true) {
            for (instruction, count) in shared {
                println!("  {:.3} by the instruction at {:#x}", per_call(count), instruction - LOAD_ADDRESS);
            }
        }
    }
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

struct Row<'a> {
    shape: Shape,
    transport: &'a str,
    in_flight: usize,
}

impl<'a> Row<'a> {
    fn parse(row: &'a str) -> Self {
        let [shape, transport, in_flight] = row.split('/').collect::<Vec<_>>()[..] else {
            panic!("{row} is not SHAPE/TRANSPORT/CALLS IN FLIGHT, such as {}", ROWS[0].0)
        };
        let in_flight = in_flight.parse().expect("a number");
        assert_eq!(CALLS % in_flight, 0, "the calls in flight must divide {CALLS}");
        Self { shape: shape.parse().expect("a shape"), transport, in_flight }
    }
}

/// Prints the server's address, and serves until the input ends.
fn serve(row: &Row<'_>) -> ExitCode {
    let runtime = Runtime::new().expect("a runtime");
    let _entered = runtime.enter();
    let server = program::serve(row.shape, row.transport, None);
    println!("{}", server.address());
    io::copy(&mut io::stdin(), &mut io::sink()).expect("the input can be read");
    std::process::exit(0)
}

/// Makes the calls of a row, and returns what the server has written meanwhile.
fn trace(name: &str) -> Writes {
    let clock = clock::build();
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--vgdb=no", "--tool=lackey", "--trace-mem=yes", "--trace-sched=yes"]);
    command.arg(env::current_exe().expect("this program has a path")).args([SERVE, name]);
    // Spinning would fill the log. By the real clock, the server would be overloaded and end each turn after a few calls.
    command.env("UCRPC_WAIT", "event").env("LD_PRELOAD", &clock);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut server = command.spawn().expect("valgrind runs");
    let log = BufReader::new(server.stderr.take().expect("it is piped"));
    let mut output = BufReader::new(server.stdout.take().expect("it is piped")).lines();
    let is_counting = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| Writes::read(log, &is_counting));
        // The server ends when this is dropped, also by a panic.
        let input = server.stdin.take();
        let address = output.next().expect("the server starts").expect("an address");
        let of_clock = code_of(&clock, server.id());
        Runtime::new().expect("a runtime").block_on(async {
            let row = Row::parse(name);
            let mut callers = Vec::new();
            for _ in 0..CHANNELS {
                callers.extend(vec![Caller::connect(row.shape, row.transport, &address, None).await; row.in_flight]);
            }
            kill_process(Pid::from_child(&server), Signal::USR1).expect("the simulated clock starts");
            let payload = Bytes::from_static(&[7; 64]);
            let callers = call(callers, &payload, CALLS / row.in_flight).await;
            is_counting.store(true, Relaxed);
            let _connected = call(callers, &payload, CALLS / row.in_flight).await;
            is_counting.store(false, Relaxed);
        });
        drop(input);
        assert!(server.wait().expect("it has started").success(), "the server has failed");
        let mut writes = reader.join().expect("the log can be read");
        // All threads advance the simulated clock.
        writes.retain(|writer| !of_clock.contains(&writer.instruction));
        writes
    })
}

/// The addresses of a library's instructions in a process.
fn code_of(library: &Path, process: u32) -> Range<u64> {
    let maps = fs::read_to_string(format!("/proc/{process}/maps")).expect("the process runs");
    let name = library.display().to_string();
    let line = maps.lines().find(|line| line.contains(" r-xp ") && line.ends_with(&name)).expect("it is loaded");
    let mut addresses = line.split(['-', ' ']).map_while(|word| u64::from_str_radix(word, 16).ok());
    let start = addresses.next().expect("a start");
    start..addresses.next().expect("an end")
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Writer {
    thread: u32,
    instruction: u64,
}

/// For each cache line, how often each writer has written to it.
#[derive(Default)]
struct Writes(HashMap<u64, HashMap<Writer, u64>>);

impl Writes {
    /// Lackey has a line for each instruction, load, store and modification. Valgrind adds one whenever another thread runs.
    fn read(log: impl BufRead, is_counting: &AtomicBool) -> Self {
        let address = |access: &str| u64::from_str_radix(access.split_once(',')?.0, 16).ok();
        let mut writes = Self::default();
        let mut writer = Writer::default();
        for line in log.lines().map(|line| line.expect("the log is text")) {
            if let Some(instruction) = line.strip_prefix("I  ").and_then(address) {
                writer.instruction = instruction;
            } else if let Some(written) = line.strip_prefix(" S ").or(line.strip_prefix(" M ")).and_then(address) {
                if is_counting.load(Relaxed) {
                    *writes.0.entry(written / CACHE_LINE).or_default().entry(writer).or_default() += 1;
                }
            } else if let Some((start, _)) = line.split_once("]:  acquired lock") {
                writer.thread = start.rsplit('[').next().and_then(|id| id.parse().ok()).expect("a thread's number");
            }
        }
        writes
    }

    fn all(&self) -> u64 {
        self.0.values().flat_map(HashMap::values).sum()
    }

    fn retain(&mut self, keep: impl Fn(&Writer) -> bool) {
        self.0.values_mut().for_each(|line| line.retain(|writer, _| keep(writer)));
    }

    /// The threads that have made at least half of a channel's share of the writes.
    fn busy_threads(&self) -> HashSet<u32> {
        let mut of_threads = HashMap::<u32, u64>::new();
        for (writer, count) in self.0.values().flatten() {
            *of_threads.entry(writer.thread).or_default() += count;
        }
        let least = self.all() / CHANNELS as u64 / 2;
        of_threads.into_iter().filter(|(_, count)| *count >= least).map(|(thread, _)| thread).collect()
    }

    /// How often each instruction has written to a line that more than one thread writes to.
    fn shared(&self) -> BTreeMap<u64, u64> {
        let is_shared = |line: &&HashMap<Writer, u64>| {
            let mut threads = line.iter().filter(|(_, count)| **count > RARE_WRITES).map(|(writer, _)| writer.thread);
            let first = threads.next();
            threads.any(|thread| Some(thread) != first)
        };
        let mut of_instructions = BTreeMap::new();
        for (writer, count) in self.0.values().filter(is_shared).flatten() {
            *of_instructions.entry(writer.instruction).or_default() += count;
        }
        of_instructions
    }
}
