//! `ucrpc press`: load on any service at a fixed rate.

mod calls;
mod timing;

use std::{path::PathBuf, rc::Rc, time::Duration};

use bytes::Bytes;
use measure::Usage;
use serde::Serialize;
use ucrpc::{Channel, Dispatcher, raw::call::MethodName};

use self::{
    calls::{Phase, Request, Streams},
    timing::Figures,
};
use crate::{
    Done,
    call::{self, Method},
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
  ucrpc press node7:8000 llm.Model/Generate --proto llm.proto --data @prompt.json --rate 20 --seconds 60
  ucrpc press node7:7471 --rate 20k --seconds 30  # without a method: calls `ucrpc perf server`

Latency counts from when a call was due, so a stall of the server shows in the percentiles. \"cpu s\" is the CPU time of \
this process per 100,000 calls.

If the method returns a stream, a second table has the time to the first message, which also counts from when the call was due, \
the time between messages, and the messages per second of each stream from its first to its last. A higher percentile is always \
worse: 99 % of the streams reach the rate under p99. --timeout then limits the wait for each message, and streams that are still \
open that long after --seconds are cancelled. If the method takes a stream, --data has any number of JSON values, which are sent \
without pauses.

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
    /// Which sides of the method stream, if no --proto says so
    #[arg(long, value_name = "SIDES", value_enum, conflicts_with = "proto")]
    stream: Option<Streams>,
    /// Sends this many messages on a stream of requests, repeating those that are given
    #[arg(long, value_name = "N")]
    requests: Option<u32>,
    /// Cancels a stream of responses after this many messages, as a subscription needs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    responses: Option<u32>,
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
    /// Calls in flight on each connection, including open streams. Further calls wait, and their latency grows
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
    /// `null` for a method without streams.
    stream: Option<&'a Figures>,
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
        let request = Rc::new(request);
        let (depth, conns) = (args.depth as usize, args.side.conns as usize);
        let open = OpenLoop { dispatcher, limit: depth * conns, grace: args.side.timeout, interrupt };
        if !args.ramp.is_zero() {
            let schedule = Schedule::ramp(args.rate, args.ramp);
            open.run(schedule, Progress::over(args.ramp, "ramp"), Phase::new(&request, &channels)).await?;
        }
        let (phase, before) = (Phase::new(&request, &channels), Usage::own());
        let schedule = Schedule::fixed(args.rate, args.seconds);
        let tally = open.run(schedule, Progress::over(args.seconds, &name), phase.clone()).await?;
        let stream = request.streams.map(|_| phase.timings.borrow().figures(tally.elapsed));
        let point = Point::new(request.size(), tally, Usage::own().since(before), None);
        let point = Point { depth, conns, rate: Some(args.rate), transport, fallback_reason, ..point };
        if args.json {
            out::line(&json(&Summary { method: &name, point: &point, stream: stream.as_ref() })?)?;
        } else {
            out::line(&format!("{}\n{}", Point::row_head(), point.row()))?;
            stream.iter().try_for_each(|stream| out::line(&format!("\n{}", stream.text())))?;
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

/// Reads the request that the options describe, and the method's full name.
fn request(args: &Press) -> Result<(String, Request), Failure> {
    let read = |file: &PathBuf| {
        std::fs::read(file)
            .map(Bytes::from)
            .map_err(|e| Failure::new(Exit::Usage, format!("cannot read {}: {e}", file.display())))
    };
    let ((service, method), streams, messages) = if args.proto.is_empty() {
        (args.method.clone(), args.stream, vec![args.raw.as_ref().map(read).transpose()?.unwrap_or_default()])
    } else {
        let method = Method::find(&args.proto, &args.include, &args.method.0, &args.method.1)?;
        let json = call::data(args.data.as_deref())?;
        let (streams, messages) = match method.streams() {
            (false, false) => (None, vec![method.request(&json)?]),
            (false, true) => (Some(Streams::Responses), vec![method.request(&json)?]),
            (true, false) => (Some(Streams::Requests), method.requests(&json)?),
            (true, true) => (Some(Streams::Both), method.requests(&json)?),
        };
        ((method.service(), method.name()), streams, messages.into_iter().map(|message| message.0).collect())
    };
    let name = format!("{service}/{method}");
    for (option, count, side) in
        [("requests", args.requests, Streams::Requests), ("responses", args.responses, Streams::Responses)]
    {
        if count.is_some() && streams != Some(side) && streams != Some(Streams::Both) {
            let failure = Failure::usage(format!("--{option} needs a method whose {option} are a stream"));
            return Err(failure.hint(format!("--proto or --stream says which sides of {name} stream")));
        }
    }

    let zeros = args.size.map(|size| Bytes::from(vec![0; size]));
    let request = Request {
        method: MethodName::new(service, method),
        name_len: name.len(),
        streams,
        count: args.requests.filter(|_| !messages.is_empty()).unwrap_or(messages.len() as u32),
        messages,
        max_responses: args.responses,
        attachment: args.attachment.as_ref().map(read).transpose()?.or(zeros).unwrap_or_default(),
        metadata: args.caller.metadata()?,
        timeout: args.side.timeout,
    };
    Ok((name, request))
}
