//! `ucrpc perf client`.

use std::{path::PathBuf, time::Duration};

use ucrpc::{Address, raw::streaming::StreamConfig};

use super::{Side, check_rate, child, idle, session::Session};
use crate::{
    Done,
    exit::Failure,
    measurement::{Load, Mode, Point, address, json, judge, size},
    out, plot,
    process::{self, Interrupt},
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc perf client --addr node7:7471                             # latency of small calls
  ucrpc perf client --addr tcp://node7:7471 --depth 64 --conns 8  # throughput
  ucrpc perf client --addr node7:7471 --rate 20k --seconds 30     # latency at a fixed load
  ucrpc perf client --addr node7:7471 --mode pingpong             # the transport without RPC
  ucrpc perf client --addr node7:7471 --idle 1000                 # memory of idle connections
  ucrpc perf client --addr ucx://node7:7471 --size 64,4k,64k,1M --wait busy --svg perf.svg

Start `ucrpc perf server` on the other machine first. An address without a scheme uses UCX if both sides have it, and \
TCP otherwise.

calls/s counts round trips. MB/s is payload in one direction, in 10^6 bytes. \"cpu s\" and \"server\" are the CPU \
seconds of this process and of the server per 100,000 calls.

With --rate, latency counts from when a call was due, so a stall of the server shows in the percentiles. Ctrl-C then \
prints the figures so far.";

/// Arguments of `perf client`.
#[derive(clap::Args)]
pub(crate) struct Client {
    /// The server's address
    #[arg(long, value_name = "ADDR", default_value = "auto://127.0.0.1:7471", value_parser = address)]
    addr: Address,
    /// Payload sizes in bytes, for example 64, 4k or 1M
    #[arg(long, value_name = "N[,N..]", value_delimiter = ',', default_value = "64", value_parser = size)]
    size: Vec<usize>,
    /// What to measure
    #[arg(long, value_enum, default_value = "echo")]
    mode: Mode,
    /// Calls or messages in flight on each connection
    #[arg(long, value_name = "D", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    depth: u32,
    /// Seconds to measure each size
    #[arg(long, value_name = "S", default_value = "5", value_parser = units::seconds)]
    seconds: Duration,
    /// Seconds to run before that without counting
    #[arg(long, value_name = "S", default_value = "0.5", value_parser = units::seconds)]
    warmup: Duration,
    /// Makes this many calls per second, however slow the server is
    #[arg(long, value_name = "R", value_parser = units::rate)]
    rate: Option<f64>,
    #[command(flatten)]
    side: Side,
    /// Opens N more connections, leaves them idle for --seconds, and reports their memory on both sides. Start a new
    /// server for this: one that has run before may reuse memory
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=60_000), conflicts_with_all = ["rate", "svg", "csv"])]
    idle: Option<u32>,
    /// Prints one line of JSON for each size
    #[arg(long, conflicts_with = "csv")]
    json: bool,
    /// Prints comma-separated values
    #[arg(long)]
    csv: bool,
    /// Draws latency and throughput by message size into this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Reads what to measure from standard input, for `perf compare`
    #[arg(long, hide = true)]
    child: bool,
}

/// Connects, measures, prints.
pub(crate) fn run(args: &Client) -> Done {
    if args.seconds.is_zero() {
        return Err(Failure::usage("--seconds must be more than 0"));
    }
    let longest = StreamConfig::default().max_message;
    if args.mode == Mode::Stream && args.size.iter().any(|size| *size > longest) {
        let text = format!("a message on a stream can have at most {}", units::size_name(longest));
        return Err(Failure::usage(text));
    }
    if let Some(rate) = args.rate {
        if !args.mode.is_unary() {
            return Err(Failure::usage(format!("--rate does not work with --mode {}", args.mode.name()))
                .hint("--rate needs single calls: --mode echo, attachment or oneway"));
        }
        check_rate(rate, args.seconds)?;
    }
    let interrupt = if args.rate.is_some() { Interrupt::catch()? } else { Interrupt::default() };
    process::raise_files();
    let address = args.addr.clone().with_override()?;
    let local = args.side.dispatcher()?;
    let handle = local.handle().clone();
    local.block_on(async {
        let mut session = Session::open(&handle, &address, &args.side, interrupt.clone()).await?;
        if args.child {
            return child::obey(session).await;
        }
        if let Some(count) = args.idle {
            return idle::run(&session, count, args.seconds, args.json).await;
        }
        let points = measure_all(args, &mut session, &interrupt).await?;
        session.close().await?;
        if let Some(file) = &args.svg {
            plot::points(file, &points, &args.addr.to_string())?;
        }
        judge(&points)
    })
}

async fn measure_all(args: &Client, session: &mut Session, interrupt: &Interrupt) -> Result<Vec<Point>, Failure> {
    let mut points = Vec::new();
    for size in &args.size {
        let load = Load {
            mode: args.mode,
            size: *size,
            depth: args.depth as usize,
            time: args.seconds,
            warmup: args.warmup,
            rate: args.rate,
            protocol: None,
        };
        let point = session.measure(&load).await?;
        if points.is_empty() && !args.json {
            out::line(&if args.csv { Point::CSV_HEAD.to_owned() } else { Point::row_head() })?;
        }
        out::line(&match (args.json, args.csv) {
            (true, _) => json(&point)?,
            (_, true) => point.csv(),
            _ => point.row(),
        })?;
        points.push(point);
        if interrupt.came() {
            break;
        }
    }
    Ok(points)
}
