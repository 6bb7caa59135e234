//! `ucrpc call`: makes one call, with its request as JSON or as bytes.

mod schema;
mod serialized;

use std::{
    io::{Read, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use ucrpc::{
    Address, Channel, Code, Deadline, Origin, Response, Status, Streaming,
    raw::{
        call::{CallStats, MethodName, RawResponse},
        client::{Call, RawCaller},
    },
};

pub(crate) use self::{schema::Method, serialized::Serialized};
use crate::{
    Done,
    exit::{Exit, Failure, NO_UCX},
    out,
    peer::{self, Caller},
    target::{self, Target},
    tls::TlsArgs,
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc call node7:8000 demo.Echo/Say --proto demo.proto --data '{\"text\": \"hello\"}'
  ucrpc call ucx://node7:8000 Echo/Say --proto api/demo.proto -I api --data @request.json
  ucrpc call node7:8000 store.Blob/Put --proto store.proto --attachment picture.jpg
  ucrpc call node7:8000 store.Blob/Get --proto store.proto --attachment-out picture.jpg
  ucrpc call unix:///run/app.sock demo.Echo/Say --raw request.bin > response.bin
  ucrpc call node7:8000 store.Blob/List --proto store.proto | jq .name

JSON follows protobuf's rules: bytes are base64, 64-bit numbers can be strings, enums are names. The response goes to \
stdout, everything else to stderr. A failed call is not repeated.

If the method returns a stream, each message is one line. If it takes a stream, --data has any number of JSON values, one \
after the other.

Exit codes:
  0  the call succeeded
  1  any other failure, for example a timeout or an unreadable file
  2  wrong arguments, .proto file or JSON
  3  cannot reach the server
  4  lost the connection to the server
  5  the address is ucx://, and UCX does not work
  6  the server returned an error";

/// Arguments of `ucrpc call`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The server's address: node7:8000, ucx://node7:8000, tcp://node7:8000, unix:///path. Or the name of a cluster, as for `ucrpc servers`
    #[arg(value_name = "ADDR", value_parser = Target::parse)]
    address: Target,
    /// What to call: package.Service/Method. The package is optional with --proto
    #[arg(value_name = "SERVICE/METHOD")]
    method: String,
    /// The request as JSON, @FILE to read it from a file, or - for stdin [default: {}]
    #[arg(short, long, value_name = "JSON", conflicts_with = "raw")]
    data: Option<String>,
    /// The .proto file that declares the method; can be repeated
    #[arg(short, long, value_name = "FILE")]
    proto: Vec<PathBuf>,
    /// Where to look for imports of .proto files; can be repeated
    #[arg(short = 'I', long = "include", value_name = "DIR", requires = "proto")]
    include: Vec<PathBuf>,
    /// A file with the request as serialized bytes, or - for stdin. The response is printed as bytes, too
    #[arg(long, value_name = "FILE", conflicts_with = "proto")]
    raw: Option<PathBuf>,
    /// A file to send as an attachment, or - for stdin
    #[arg(short, long, value_name = "FILE")]
    attachment: Option<PathBuf>,
    /// Where to write the response's attachment, or - to print it instead of the message
    #[arg(long, value_name = "FILE")]
    attachment_out: Option<PathBuf>,
    /// Seconds until the call fails, or 500ms [default: 5; a stream that has begun may take any time]
    #[arg(short, long, value_name = "SECONDS", value_parser = timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    caller: Caller,
    #[command(flatten)]
    tls: TlsArgs,
    /// Prints the latency, the transport and the response's metadata to stderr
    #[arg(short, long)]
    stats: bool,
}

/// The default of `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);

fn timeout(text: &str) -> Result<Duration, String> {
    match units::duration(text) {
        Some(duration) if duration.is_zero() => Err("must be more than 0".to_owned()),
        duration => duration.ok_or_else(|| "write seconds, for example 0.5".to_owned()),
    }
}

/// Makes the call and prints the response.
pub(crate) fn run(args: &Args) -> Done {
    let stdin_readers = [&args.raw, &args.attachment].into_iter().flatten().filter(|path| is_dash(path)).count();
    if stdin_readers + usize::from(args.data.as_deref() == Some("-")) > 1 {
        return Err(Failure::usage("only one of --data, --raw and --attachment can read stdin"));
    }
    let (service, method) =
        args.method.rsplit_once('/').filter(|(s, m)| !s.is_empty() && !m.is_empty()).ok_or_else(|| {
            Failure::usage(format!("{} is not SERVICE/METHOD", args.method)).hint("for example demo.Echo/Say")
        })?;
    if let Some(path) = &args.raw {
        let request = Serialized(read(path)?);
        let response = unary(args, MethodName::new(service.to_owned(), method.to_owned()), request)?;
        return finish(args, &response.raw, |out| out.write_all(&response.message.0));
    }
    if args.proto.is_empty() {
        return Err(Failure::usage("the method's types are unknown")
            .hint("--proto FILE names the file that declares the method; --raw FILE sends serialized bytes"));
    }
    let method = Method::find(&args.proto, &args.include, service, method)?;
    let (name, json) = (MethodName::new(method.service(), method.name()), data(args.data.as_deref())?);
    let (takes_stream, returns_stream) = method.streams();
    match (takes_stream, returns_stream) {
        (false, false) => one(args, &method, unary(args, name, method.request(&json)?)?),
        (true, false) => {
            let (_, call) = prepare::<_, Serialized>(args, name, requests(&method, &json)?, false)?;
            one(args, &method, call.blocking().map_err(|status| failed(args, &status))?)
        }
        (false, true) => {
            let (channel, call) = prepare::<_, Streaming<Serialized>>(args, name, method.request(&json)?, true)?;
            lines(args, &method, &channel, call.blocking())
        }
        (true, true) => {
            let requests = requests(&method, &json)?;
            let (channel, call) = prepare::<_, Streaming<Serialized>>(args, name, requests, true)?;
            lines(args, &method, &channel, call.blocking())
        }
    }
}

fn requests(method: &Method, json: &str) -> Result<Streaming<Serialized>, Failure> {
    Ok(Streaming::iter(method.requests(json)?.into_iter().map(Ok)))
}

/// Prints the only response.
fn one(args: &Args, method: &Method, response: Response<Serialized>) -> Done {
    let json = method.response(&response.message.0)?;
    finish(args, &response.raw, |out| writeln!(out, "{json}"))
}

/// Prints each response of a stream as it arrives.
fn lines(args: &Args, method: &Method, channel: &Channel, responses: Result<Streaming<Serialized>, Status>) -> Done {
    let mut responses = responses.map_err(|status| failed(args, &status))?;
    while let Some(response) = channel.block_on(responses.next()) {
        out::line(&method.response(&response.map_err(|status| failed(args, &status))?.0)?)?;
    }
    responses.response().map_or(Ok(()), |opening| finish(args, opening, |_| Ok(())))
}

/// The request's JSON, as `--data` gives it.
pub(crate) fn data(given: Option<&str>) -> Result<String, Failure> {
    let (text, name) = match given {
        None => return Ok("{}".to_owned()),
        Some("-") => (read(Path::new("-"))?, "stdin"),
        Some(text) => match text.strip_prefix('@') {
            Some(path) => (read(Path::new(path))?, path),
            None => return Ok(text.to_owned()),
        },
    };
    String::from_utf8(peer::without_mark(&text).to_vec())
        .map_err(|_| Failure::usage(format!("{name} is not UTF-8, so it is not JSON")))
}

fn is_dash(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn read(path: &Path) -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    let done = if is_dash(path) {
        std::io::stdin().read_to_end(&mut bytes).map(drop)
    } else {
        std::fs::read(path).map(|read| bytes = read)
    };
    match done {
        Ok(()) => Ok(bytes.into()),
        Err(error) => Err(Failure::new(Exit::Failed, format!("cannot read {}: {error}", path.display()))),
    }
}

/// Connects, and prepares a call as the command line describes it.
fn prepare<Req, Resp>(
    args: &Args,
    method: MethodName,
    request: Req,
    returns_stream: bool,
) -> Result<(Channel, Call<Channel, Req, Resp>), Failure> {
    let limit = args.timeout.unwrap_or(TIMEOUT);
    let deadline = Deadline::after(Instant::now(), limit);
    let (tls, credentials) = (args.tls.client()?, args.caller.credentials()?);
    let channel = match &args.address {
        Target::Server(address) => {
            let address = address.clone().with_override()?;
            let channel = peer::channel(&address, credentials, tls.clone()).timeout(limit).connect_lazy()?;
            channel.block_on(peer::connected(&channel, &address, tls, |status| unreachable(&address, &status)))?;
            channel
        }
        Target::Cluster(name) => {
            let channel = target::cluster(name, credentials, tls)?.timeout(limit).connect_lazy()?;
            channel.block_on(target::connected(&channel, name))?;
            channel
        }
    };
    let mut call = Call::new(channel.clone(), method, request).all_metadata(args.caller.metadata()?);
    if let Some(path) = &args.attachment {
        call = call.attachment(read(path)?);
    }
    // Without a deadline, the channel's timeout limits only how long it takes to open the stream.
    if !returns_stream || args.timeout.is_some() {
        call = call.deadline(deadline);
    }
    Ok((channel, call))
}

fn unary(args: &Args, method: MethodName, request: Serialized) -> Result<Response<Serialized>, Failure> {
    let (_, call) = prepare::<_, Serialized>(args, method, request, false)?;
    call.blocking().map_err(|status| failed(args, &status))
}

/// Explains why the connection could not be opened.
fn unreachable(address: &Address, status: &Status) -> Failure {
    let failure = match status.code() {
        Code::ERDMA => Failure::new(Exit::NoUcx, status.message().to_owned()).hint(NO_UCX),
        Code::EINVAL => Failure::usage(status.message().to_owned()),
        Code::EPROTO => Failure::new(Exit::Failed, status.to_string()).hint("check that it is a ucrpc server"),
        _ => Failure::new(Exit::Unreachable, status.to_string())
            .hint("check that the server runs, and the port; ucrpc doctor --peer ADDR says more"),
    };
    failure.while_doing(format!("connecting to {address}"))
}

/// Explains why the call failed on an open connection.
fn failed(args: &Args, status: &Status) -> Failure {
    let took = status.stats().map(|stats| stats.latency).unwrap_or_default();
    let text = |what: &str| format!("{what}: {}", out::visible(&status.to_string()));
    let is_answer = matches!(status.origin(), Origin::Server | Origin::Handler);
    // The server has the same deadline, and its answer may come a moment before this side gives up.
    let is_over = took >= args.timeout.unwrap_or(TIMEOUT) / 10 * 9;
    match status.code() {
        // On tcp://, only the first call shows that the server refuses this client.
        _ if !is_answer && status.message().contains("TLS") => {
            Failure::new(Exit::Unreachable, status.to_string()).hint(crate::tls::HINT)
        }
        Code::ERPCTIMEDOUT if !is_answer || is_over => Failure::new(
            Exit::Failed,
            text(&format!("no response within {} s", args.timeout.unwrap_or(TIMEOUT).as_secs_f64())),
        )
        .hint("--timeout SECONDS sets another limit"),
        Code::EFAILEDSOCKET | Code::EEOF | Code::ECLOSE | Code::ECONNRESET | Code::ECONNABORTED | Code::EPIPE
            if !is_answer =>
        {
            Failure::new(Exit::Lost, text("lost the connection")).hint("the server may have run the call")
        }
        Code::EMSGSIZE if !is_answer => Failure::new(Exit::Failed, text("the request is too large")),
        _ if !is_answer => Failure::new(Exit::Failed, status.to_string()),
        code => {
            if args.stats {
                eprintln!("answered in {:.1} us", took.as_secs_f64() * 1e6);
            }
            let name = code.name().map_or_else(String::new, |name| format!("{name} "));
            let failure = Failure::new(
                Exit::Bad,
                format!("the server returned {name}({}): {}", code.to_wire(), out::visible(status.message())),
            );
            match code {
                Code::ENOSERVICE | Code::ENOMETHOD => failure.hint("compare the name with the server's .proto file"),
                Code::EREQUEST => failure.hint("check that the server uses the same .proto file"),
                Code::ELIMIT | Code::ELOGOFF => failure.hint("the server is busy or is shutting down; try again later"),
                _ => failure,
            }
        }
    }
}

/// Prints a response.
fn finish(args: &Args, response: &RawResponse, print: impl FnOnce(&mut dyn Write) -> std::io::Result<()>) -> Done {
    let mut out = std::io::stdout().lock();
    let attachment = &response.attachment;
    match &args.attachment_out {
        Some(path) if is_dash(path) => out.write_all(attachment)?,
        other => {
            if let Some(path) = other {
                std::fs::write(path, attachment)
                    .map_err(|e| Failure::new(Exit::Failed, format!("cannot write {}: {e}", path.display())))?;
            } else if !attachment.is_empty() {
                eprintln!(
                    "the response has an attachment of {} bytes; --attachment-out FILE saves it",
                    attachment.len()
                );
            }
            print(&mut out)?;
        }
    }
    out.flush()?;
    if args.stats {
        eprintln!("{}", stats(&response.stats));
        for (key, value) in response.metadata.iter() {
            eprintln!(
                "{}={}",
                out::visible(&String::from_utf8_lossy(key)),
                out::visible(&String::from_utf8_lossy(value))
            );
        }
    }
    Ok(())
}

fn stats(stats: &CallStats) -> String {
    let CallStats { latency, bytes_sent, bytes_received, transport, .. } = stats;
    let us = latency.as_secs_f64() * 1e6;
    format!("over {transport} in {us:.1} us, {bytes_sent} bytes sent, {bytes_received} received")
}
