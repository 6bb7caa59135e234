//! `ucrpc press`: load on any service at a fixed rate.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use bytes::Bytes;
use measure::Usage;
use serde::Serialize;
use ucrpc::{
    Channel, Dispatcher, Metadata, Status,
    raw::{
        call::{CallOptions, Deadline, MethodName},
        client::{RawCall, RawCaller},
        wire::MessageBuf,
    },
};

use crate::{
    Done, call,
    exit::{Exit, Failure},
    measurement::{Point, json, judge},
    out::{self, Progress},
    peer::Caller,
    perf::{self, OpenLoop, Schedule, Side},
    process::{self, Interrupt},
    target::{self, Target},
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc press node7:8000 demo.Echo/Say --proto demo.proto --data '{\"text\": \"hello\"}' --rate 500
  ucrpc press tcp://node7:8000 demo.Echo/Say --raw request.bin --rate 5k --ramp 10 --json
  ucrpc press dns://echo.prod:8000 demo.Echo/Say --raw request.bin --rate 5k
  ucrpc press node7:7471 --rate 20k --seconds 30  # without a method: calls `ucrpc perf server`

Latency counts from when a call was due, so a stall of the server shows in the percentiles. \"cpu s\" is the CPU time of \
this process per 100,000 calls.

Ctrl-C prints the figures so far. Pressed again, it ends the program at once.";

/// Arguments of `press`.
#[derive(clap::Args)]
pub(crate) struct Press {
    /// The server's address, or the name of a cluster as for `ucrpc servers`
    #[arg(value_name = "ADDR", value_parser = Target::parse)]
    addr: Target,
    /// What to call
    #[arg(value_name = "PACKAGE.SERVICE/METHOD", default_value = "ucrpc.perf.Perf/Echo", value_parser = method)]
    method: (String, String),
    /// The request as JSON, @FILE to read it from a file, or - for stdin [default: an empty message]
    #[arg(short, long, value_name = "JSON", requires = "proto")]
    data: Option<String>,
    /// The .proto file that declares the method; can be repeated
    #[arg(short, long, value_name = "FILE", conflicts_with = "raw")]
    proto: Vec<PathBuf>,
    /// Where to look for imports of .proto files; can be repeated
    #[arg(short = 'I', long = "include", value_name = "DIR", requires = "proto")]
    include: Vec<PathBuf>,
    /// A file with the request as serialized bytes
    #[arg(long, value_name = "FILE")]
    raw: Option<PathBuf>,
    /// A file to send as an attachment with each request
    #[arg(long, value_name = "FILE")]
    attachment: Option<PathBuf>,
    /// Sends an attachment of this many bytes with each request, for example 64, 4k or 1M
    #[arg(long, value_name = "N", value_parser = units::size, conflicts_with = "attachment")]
    size: Option<usize>,
    /// Calls per second, for example 500 or 20k
    #[arg(long, value_name = "R", value_parser = units::rate)]
    rate: f64,
    /// Seconds in which the rate grows from a tenth to --rate. They are not counted
    #[arg(long, value_name = "S", default_value = "0", value_parser = units::seconds)]
    ramp: Duration,
    /// Seconds to measure at --rate
    #[arg(long, value_name = "S", default_value = "10", value_parser = units::seconds)]
    seconds: Duration,
    /// Calls in flight on each connection. Further calls wait, and their latency grows
    #[arg(long, value_name = "D", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    depth: u32,
    #[command(flatten)]
    caller: Caller,
    #[command(flatten)]
    side: Side,
    /// Prints one line of JSON
    #[arg(long)]
    json: bool,
}

/// Parses `package.Service/Method`.
fn method(text: &str) -> Result<(String, String), String> {
    match text.split_once('/') {
        Some((service, method)) if !service.is_empty() && !method.is_empty() && !method.contains('/') => {
            Ok((service.to_owned(), method.to_owned()))
        }
        _ => Err("write package.Service/Method".to_owned()),
    }
}

/// What `--json` prints.
#[derive(Serialize)]
struct Summary<'a> {
    method: &'a str,
    #[serde(flatten)]
    point: &'a Point,
}

/// Calls at the rate and prints the figures.
pub(crate) fn run(args: &Press) -> Done {
    perf::check_rate(args.rate, args.seconds)?;
    let (name, request) = request(args)?;
    process::raise_files();
    let interrupt = Interrupt::catch()?;
    let local = args.side.dispatcher()?;
    let dispatcher = local.handle().clone();
    local.block_on(async {
        let channels = connect(args, &dispatcher).await?;
        let (transport, fallback_reason) = perf::describe(&channels);
        let size = request.message.len() + request.attachment.len();
        let call = move |index: u64| request.call(&channels[index as usize % channels.len()]);
        let (depth, conns) = (args.depth as usize, args.side.conns as usize);
        let open = OpenLoop { dispatcher, limit: depth * conns, grace: args.side.timeout, interrupt };
        if !args.ramp.is_zero() {
            let schedule = Schedule::ramp(args.rate, args.ramp);
            open.run(schedule, Progress::over(args.ramp, "ramp"), call.clone()).await?;
        }
        let before = Usage::own();
        let schedule = Schedule::fixed(args.rate, args.seconds);
        let tally = open.run(schedule, Progress::over(args.seconds, &name), call).await?;
        let point = Point::new(size, tally, Usage::own().since(before), None);
        let point = Point { depth, conns, rate: Some(args.rate), transport, fallback_reason, ..point };
        if args.json {
            out::line(&json(&Summary { method: &name, point: &point })?)?;
        } else {
            out::line(&format!("{}\n{}", Point::row_head(), point.row()))?;
        }
        judge(&[point])
    })
}

/// Opens a channel for each connection. That of a cluster has a connection to each server.
async fn connect(args: &Press, dispatcher: &Dispatcher) -> Result<Vec<Channel>, Failure> {
    let (side, credentials, tls) = (&args.side, args.caller.credentials()?, args.side.tls.client()?);
    let name = match &args.addr {
        Target::Server(address) => {
            return side.connect(dispatcher, &address.clone().with_override()?, credentials, &tls).await;
        }
        Target::Cluster(name) => name,
    };
    let mut channels = Vec::new();
    for _ in 0..side.conns {
        let builder = target::cluster(name, credentials.clone(), tls.clone())?;
        channels.push(builder.on(dispatcher).timeout(side.timeout).connect_lazy()?);
    }
    for channel in &channels {
        target::connected(channel, name).await?;
    }
    eprintln!("{} has {} servers", args.addr, channels[0].health().len());
    Ok(channels)
}

/// The call that is made again and again.
#[derive(Clone)]
struct Request {
    method: MethodName,
    /// Bytes of the method's name, for which the message leaves room.
    name_len: usize,
    message: Bytes,
    attachment: Bytes,
    metadata: Metadata,
    timeout: Duration,
}

/// Reads the request that the options describe, and the method's full name.
fn request(args: &Press) -> Result<(String, Request), Failure> {
    let read = |file: &PathBuf| {
        std::fs::read(file)
            .map(Bytes::from)
            .map_err(|e| Failure::new(Exit::Usage, format!("cannot read {}: {e}", file.display())))
    };
    let ((service, method), message) = if args.proto.is_empty() {
        (args.method.clone(), args.raw.as_ref().map(read).transpose()?.unwrap_or_default())
    } else {
        let name = (args.method.0.as_str(), args.method.1.as_str());
        call::serialize(&args.proto, &args.include, name, &call::data(args.data.as_deref())?)?
    };
    let zeros = args.size.map(|size| Bytes::from(vec![0; size]));
    let attachment = args.attachment.as_ref().map(read).transpose()?.or(zeros).unwrap_or_default();
    let name = format!("{service}/{method}");
    let (name_len, method) = (name.len(), MethodName::new(service, method));
    let metadata = args.caller.metadata()?;
    Ok((name, Request { method, name_len, message, attachment, metadata, timeout: args.side.timeout }))
}

impl Request {
    fn call(&self, channel: &Channel) -> impl Future<Output = Result<(), Status>> + use<> {
        let mut options = CallOptions::default();
        options.attachment = self.attachment.clone().into();
        options.metadata = self.metadata.clone();
        options.deadline = Deadline::after(Instant::now(), self.timeout);
        let message = MessageBuf::copy_from_slice(&self.message, self.name_len);
        let call = channel.call(RawCall { method: self.method.clone(), message, options });
        async move { call.await.map(drop) }
    }
}
