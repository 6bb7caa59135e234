//! Counts the instructions, system calls and context switches of a call in [the program that users write](program), client and server
//! together, with valgrind.
//!
//! Without arguments it counts all [`ROWS`], and fails if one is more than [`TOLERANCE`] above its number. Lower the number
//! when a change saves instructions, and say in the commit why one has to grow. Arguments name rows, which need not be in
//! the table: `cargo run --release -p instructions -- usual/tcp/64/64`. Each row leaves a profile next to this executable,
//! for `callgrind_annotate`.
//!
//! The cost of a call depends on how many calls each thread finds when it wakes up. To make that the same on a busy machine,
//! all threads run on one CPU under `SCHED_FIFO`, where a thread runs until it sleeps. That needs root or `ulimit -r 1`.
//! The rows with the [default wait policy](Waits::Default) also get a simulated clock, which needs a C compiler.

mod blocks;
mod callers;
mod clock;
mod counting;
mod methods;
mod program;

use std::{
    collections::HashMap,
    env, fs,
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use rustix::{
    process::{Signal, getpid, kill_process},
    thread::{CpuSet, sched_getcpu, sched_setaffinity},
};
use tokio::runtime::Builder;
use ucrpc::{Bytes, DispatcherConfig, LocalDispatcher, WaitPolicy, raw::Place, transport::spawn_local};

use crate::{
    callers::call,
    counting::{CALLS, counted},
    program::{Caller, Shape},
};

/// `SHAPE/TRANSPORT/CALLS IN FLIGHT/BYTES`, and the instructions of a call. `ucx` is UCX's posix lane. `local` is
/// the bare shape without tokio: the server and the callers share one `LocalDispatcher`. `default` is the bare shape with
/// the default wait policy. `methods` calls as many methods in turn as its fifth part says.
const ROWS: [(&str, u64); 28] = [
    ("default/tcp/64/64", 6_010),
    ("default/shm/64/64", 6_280),
    ("default/ucx/64/64", 6_850),
    ("default/tcp/1/64", 10_440),
    ("default/shm/1/64", 10_510),
    ("default/ucx/1/64", 16_150),
    ("local/tcp/32/64", 5_120),
    ("local/ucx/32/64", 5_700),
    ("bare/tcp/64/64", 5_840),
    ("bare/shm/64/64", 6_080),
    ("bare/ucx/64/64", 7_330),
    ("bare/tcp/1/64", 12_230),
    ("bare/shm/1/64", 13_060),
    ("bare/ucx/1/64", 21_130),
    ("usual/tcp/64/64", 9_060),
    ("usual/shm/64/64", 9_310),
    ("usual/ucx/64/64", 10_670),
    ("usual/tcp/1/64", 16_030),
    ("usual/shm/1/64", 16_890),
    ("usual/ucx/1/64", 25_410),
    ("waiting/tcp/64/64", 8_720),
    ("stream/tcp/64/64", 7_770),
    ("burst/shm/1/64", 1_170),
    ("bare/tcp/64/4096", 12_980),
    ("attachment/tcp/64/4096", 16_330),
    ("attachment/tcp/8/16384", 20_660),
    ("methods/tcp/1/64/1", 7_280),
    ("methods/tcp/1/64/100", 7_550),
];

/// These take the place of all others under `cargo xtask card`. They need UCX 1.22, and include the instructions of the simulated card.
const CARD_ROWS: [(&str, u64); 3] =
    [("put/ucx/32/65536", 17_240), ("get/ucx/32/65536", 18_750), ("echo/ucx/32/65536", 27_460)];

/// Rows without a number: a quick call on a concurrent server is compared with the row `default` of the same run.
const CONCURRENT_ROWS: [&str; 3] = ["concurrent/tcp/64/64", "concurrent/shm/64/64", "concurrent/ucx/64/64"];

/// Rows whose fifth part is the number of the client's workers, and the rows that they are compared with. More workers, or a quiet
/// stream, may add at most [`EXTRA_EVENTS`] to a call.
const WAKE_UP_ROWS: [(&str, &str); 7] = [
    ("default/shm/1/64/2", "default/shm/1/64"),
    ("default/shm/1/64/32", "default/shm/1/64"),
    ("default/shm/64/64/2", "default/shm/64/64"),
    ("default/shm/64/64/32", "default/shm/64/64"),
    ("working/shm/1/64/2", "working/shm/1/64"),
    ("working/shm/1/64/32", "working/shm/1/64"),
    ("watching/shm/1/64", "default/shm/1/64"),
];

/// System calls, and likewise context switches.
const EXTRA_EVENTS: f64 = 0.25;

/// How much a row may grow, per cent. Small changes of the compiler and of libc stay below it.
const TOLERANCE: u64 = 3;

/// The same for streams. Their readers yield by the clock, so their batches differ between runs, and their counts by 6 %.
const STREAM_TOLERANCE: u64 = 10;

/// The argument with which this program runs itself under valgrind.
const RUN: &str = "--run";

/// With the default wait policy, the client's dispatcher may wake up for at most one in this many round trips. Without
/// borrowing, it wakes up for each of them.
const TRIPS_PER_WAKE_UP: usize = 4;

/// How the dispatchers of a row wait. Spinning would count time, and not work.
#[derive(Clone, Copy, PartialEq)]
enum Waits {
    /// They sleep at once, and no caller borrows a loop.
    Event,
    /// Callers borrow their dispatcher's loop, and yield the CPU to the server when they find no response. The server's
    /// dispatcher has the same policy without time to spin. `clock.c` keeps valgrind's slowness from changing these decisions.
    Default,
}

impl Waits {
    fn of(row: &str) -> Self {
        match row.split('/').next() {
            Some("default" | "concurrent" | "working" | "watching" | "burst") => Self::Default,
            _ => Self::Event,
        }
    }
}

/// What one call takes.
#[derive(Clone, Copy)]
struct Cost {
    instructions: u64,
    system_calls: f64,
    switches: f64,
}

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let mut rows: Vec<&str> = args.iter().map(String::as_str).collect();
    match rows[..] {
        [RUN, row] => run(row),
        [] if is_on_card() => rows.extend(CARD_ROWS.map(|(row, _)| row)),
        [] => rows.extend(
            ROWS.map(|(row, _)| row).into_iter().chain(CONCURRENT_ROWS).chain(WAKE_UP_ROWS.map(|(row, _)| row)),
        ),
        _ => {}
    }
    let is_fifo = Command::new("chrt").args(["--fifo", "1", "true"]).output().is_ok_and(|chrt| chrt.status.success());
    if !is_fifo {
        println!("`chrt --fifo 1` fails, so the counts depend on scheduling and are not checked: run this as root\n");
    }
    println!("the cost of a call, client and server together\n");
    println!("shape/transport/in flight/bytes  system calls  switches  instructions");

    let mut costs = HashMap::new();
    let mut cost_of = |row: &str| *costs.entry(row.to_owned()).or_insert_with(|| count(row, is_fifo));
    let mut has_grown = false;
    for row in rows {
        let Cost { instructions: counted, system_calls, switches } = cost_of(row);
        let tolerance = if row.starts_with("stream/") { STREAM_TOLERANCE } else { TOLERANCE };
        let known = match row.strip_prefix("concurrent/") {
            // The option may cost a quick call no more than the tolerance.
            Some(rest) => Some(cost_of(&format!("default/{rest}")).instructions),
            None => ROWS.iter().chain(&CARD_ROWS).find(|(name, _)| *name == row).map(|(_, known)| *known),
        };
        let verdict = match known {
            Some(known) if counted * 100 > known * (100 + tolerance) => {
                has_grown = true;
                format!(" of {known:>6}  GROWN")
            }
            Some(known) if counted * 100 < known * (100 - tolerance) => {
                format!(" of {known:>6}  less: lower the number in benches/instructions")
            }
            Some(known) => format!(" of {known:>6}"),
            None => String::new(),
        };
        println!("{row:<31} {system_calls:>13.2} {switches:>9.2} {counted:>13}{verdict}");

        if let Some((_, other)) = WAKE_UP_ROWS.iter().find(|(name, _)| *name == row) {
            let least = cost_of(other);
            if system_calls > least.system_calls + EXTRA_EVENTS || switches > least.switches + EXTRA_EVENTS {
                has_grown = true;
                println!(
                    "GROWN: {other} takes {:.2} system calls and {:.2} switches",
                    least.system_calls, least.switches
                );
            }
        }
    }
    println!("\nthe profiles, of {CALLS} calls each, are {}.*.callgrind", this_program());
    if has_grown || !is_fifo { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn is_on_card() -> bool {
    env::var_os("CARD_FABRIC").is_some()
}

fn this_program() -> String {
    env::current_exe().expect("this program has a path").display().to_string()
}

/// Runs a row under valgrind.
fn count(row: &str, is_fifo: bool) -> Cost {
    let profile = format!("{}.{}.callgrind", this_program(), row.replace('/', "-"));
    let mut command = Command::new(if is_fifo { "chrt" } else { "valgrind" });
    if is_fifo {
        command.args(["--fifo", "1", "valgrind"]);
    }
    command.args([
        "--quiet",
        "--vgdb=no",
        "--tool=callgrind",
        "--collect-systime=yes",
        "--dump-before=instructions::counting::mark",
    ]);
    command.arg(format!("--callgrind-out-file={profile}")).args([&this_program(), RUN, row]);
    // Callgrind counts each byte of a `rep movsb` as an instruction.
    command.env("GLIBC_TUNABLES", "glibc.cpu.x86_rep_movsb_threshold=0x10000000");
    if is_on_card() {
        command.env("UCX_TLS", "rc");
    } else {
        // A sender spins while UCX's queue is full, and by default that holds fewer messages than are in flight.
        command.env("UCX_TLS", "posix").env("UCX_POSIX_FIFO_SIZE", "256");
    }
    if Waits::of(row) == Waits::Default {
        command.env("LD_PRELOAD", clock::build());
    }
    let output =
        command.stderr(Stdio::inherit()).output().unwrap_or_else(|error| panic!("valgrind does not run: {error}"));
    assert!(output.status.success(), "{row} has failed");
    // The first dump has the start and the warm-up, and the second what happened between the marks.
    let dumps = [1, 2].map(|number| format!("{profile}.{number}"));
    let text = fs::read_to_string(&dumps[1]).expect("callgrind has seen both marks");
    dumps.iter().try_for_each(fs::remove_file).expect("the dumps can be removed");
    // A call that began before the mark has the count 0, and `callgrind_annotate` would charge its cost to the caller.
    fs::write(&profile, text.replace("\ncalls=0 ", "\ncalls=1 ")).expect("the profile can be written");

    let totals = text.lines().rev().find_map(|line| line.strip_prefix("totals: ")).expect("the profile has totals");
    let mut totals = totals.split(' ').map(|total| total.parse::<u64>().expect("a count"));
    let switches: Vec<f64> = String::from_utf8_lossy(&output.stdout).lines().flat_map(str::parse).collect();
    Cost {
        instructions: totals.next().expect("instructions come first") / CALLS as u64,
        // Zeros at the end of a line are left out.
        system_calls: totals.next().unwrap_or(0) as f64 / CALLS as f64,
        switches: (switches[1] - switches[0]) / CALLS as f64,
    }
}

/// Makes the calls of a row, and ends the process.
fn run(row: &str) -> ! {
    let [shape, transport, in_flight, size, workers] = row.split('/').chain(["1"]).take(5).collect::<Vec<_>>()[..]
    else {
        panic!("{row} is not SHAPE/TRANSPORT/CALLS IN FLIGHT/BYTES[/WORKERS], such as {}", ROWS[0].0)
    };
    let [in_flight, size, workers] =
        [in_flight, size, workers].map(|number| number.parse::<usize>().expect("a number"));
    assert_eq!(CALLS / 2 % in_flight, 0, "the calls in flight must divide {}", CALLS / 2);
    let payload = Bytes::from(vec![7; size]);
    if shape == "methods" {
        assert_eq!(in_flight, 1, "this shape has one caller");
        methods::run(transport, workers, &payload);
    }
    if let Some(verb) = blocks::Verb::named(shape) {
        blocks::run(verb, transport, in_flight, size);
    }
    if shape == "local" {
        run_on_one_thread(transport, in_flight, &payload);
    }
    let shape = if shape == "default" { Shape::Bare } else { shape.parse().expect("a shape") };
    let waits = Waits::of(row);

    // With one CPU, each of the default sets has one dispatcher.
    let mut cpu = CpuSet::new();
    cpu.set(sched_getcpu());
    sched_setaffinity(None, &cpu).expect("this thread may stay on its CPU");
    let [serving, calling] =
        [Place::process(), Place::channels()].map(|set| set.expect("the dispatchers start").any().clone());
    // All rows connect with this policy, so that the default one learns nothing from the real clock.
    serving.set_wait_policy(WaitPolicy::Event);
    calling.set_wait_policy(WaitPolicy::Event);
    if shape == Shape::Usual {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    }
    let [of_server, of_client] = [1, workers]
        .map(|count| Builder::new_multi_thread().worker_threads(count).enable_all().build().expect("a runtime"));
    let server = of_server.block_on(async { program::serve(shape, transport, None) });
    of_client.block_on(async {
        let caller = Caller::connect(shape, transport, &server.address().to_string(), None).await;
        if waits == Waits::Default {
            kill_process(getpid(), Signal::USR1).expect("the simulated clock starts");
            serving.set_wait_policy(WaitPolicy::Adaptive { spin: Duration::ZERO });
            calling.set_wait_policy(WaitPolicy::default());
        }
        let mut callers = vec![caller; in_flight];
        callers = call(callers, &payload, CALLS / 2 / in_flight).await;
        let sleeps_before = calling.stats().sleeps;
        let trips = CALLS / in_flight;
        let _connected = counted(call(callers, &payload, trips)).await;
        let wake_ups = (calling.stats().sleeps - sleeps_before) as usize;
        assert!(
            waits == Waits::Event || wake_ups <= trips / TRIPS_PER_WAKE_UP,
            "the callers have not kept the loop: its thread woke up {wake_ups} times in {trips} round trips"
        );
        std::process::exit(0)
    })
}

fn run_on_one_thread(transport: &str, in_flight: usize, payload: &Bytes) -> ! {
    let local = LocalDispatcher::new(DispatcherConfig::default().wait(WaitPolicy::Busy)).expect("a dispatcher");
    let on = local.handle();
    local.block_on(async {
        let server = program::serve(Shape::Bare, transport, Some(&on));
        let caller = Caller::connect(Shape::Bare, transport, &server.address().to_string(), Some(&on)).await;
        let make_calls = async |calls: usize| {
            let (done, mut finished) = tokio::sync::mpsc::unbounded_channel();
            for _ in 0..in_flight {
                let (mut caller, payload, done) = (caller.clone(), payload.clone(), done.clone());
                let calls = async move {
                    for _ in 0..calls / in_flight {
                        assert_eq!(caller.echo(payload.clone()).await.expect("the call succeeds"), payload.len());
                    }
                    done.send(()).expect("the main task waits");
                };
                spawn_local(calls).expect("this is the dispatcher's thread");
            }
            drop(done);
            for _ in 0..in_flight {
                finished.recv().await.expect("the caller does not panic");
            }
        };
        make_calls(CALLS / 2).await;
        counted(make_calls(CALLS)).await;
        std::process::exit(0)
    })
}
