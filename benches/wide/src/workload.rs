//! What the processes of a row do, whichever library they use, and how its sizes are drawn.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// A drawn number is at least this multiple of the nominal one, and less than twice as much.
const SMALLEST_FACTOR: f64 = 0.7;
/// A connection of ucrpc has at most 1,024 streams by default.
const MOST_STREAMS: usize = 1000;

/// What a caller does in one step.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Makes one call, whose response equals its request.
    Echo,
    /// Reads a whole stream from the server.
    Down,
    /// Sends a whole stream to the server.
    Up,
    /// Sends a whole stream, and reads its echo at the same time.
    Both,
    /// Sends one message on a stream that stays open, and waits for its echo.
    PingPong,
    /// Connects, makes one call, and closes the connection.
    Churn,
    /// Calls all servers at once, and takes each response.
    FanOut,
    /// Calls all servers at once. ucrpc merges the responses, and tonic takes each.
    Merge,
    /// Does nothing for `length`, after a pause of `settle`. Each millisecond counts as a call, so only the CPU time matters.
    Wait { settle: Duration, length: Duration },
}

/// What a message consists of. Only Python's typed calls have the kinds from `Dicts` on.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Bytes,
    Text,
    /// Nested messages, or dataclasses in Python's typed calls.
    Records,
    Floats,
    /// Byte strings of [`Workload::blob_len`] each.
    Blobs,
    Dicts,
    /// Models of pydantic.
    Models,
    /// Short strings of ASCII.
    Words,
    /// Strings with accents and a newline.
    Lines,
    /// Short lists of integers.
    Lists,
    /// The `float32` of one NumPy array.
    Array,
    /// Small NumPy arrays in a dictionary.
    Arrays,
}

/// Where the messages of a stream come from.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    /// An iterator has them all ready.
    Iterator,
    /// A task sends them through a channel. This also holds for the following sources.
    Task,
    /// The task reads them from a file.
    File,
    /// The task sleeps before each one.
    Paced,
    /// The task never sends one.
    Quiet,
}

/// What a handler does before it answers.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Work {
    Nothing,
    /// Sleeps for a millisecond.
    Timer,
    /// Reads a file with `tokio::fs`, and returns its content.
    File,
    /// Asks another task.
    Actor,
    /// Asks another process over a pooled socket, as a database driver does.
    Socket,
    /// Forwards the call to another server of the same library.
    Proxy,
    /// Fails with "not found".
    Fail,
}

/// What both sides apply to each request and response.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Codec {
    Gzip,
    Snappy,
    Lz4,
    Checksum,
}

/// How ucrpc chooses among several servers. tonic has only one way.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Balance {
    P2c,
    Turns,
    Random,
    Ring,
}

/// The load of one row. `python/benches/wide/job.py` reads the fields that Python's rows use.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Workload {
    pub(crate) op: Op,
    pub(crate) kind: Kind,
    /// The number of bytes, records or other items in a message.
    pub(crate) len: usize,
    /// The length of each item of [`Kind::Blobs`].
    pub(crate) blob_len: usize,
    /// The number of messages in a stream.
    pub(crate) messages: usize,
    pub(crate) source: Source,
    pub(crate) work: Work,
    /// The length of the file for [`Work::File`] and [`Source::File`].
    pub(crate) file_len: usize,
    /// The number of callers on each connection. Each makes its steps back to back.
    pub(crate) callers: usize,
    /// The number of connections that have callers.
    pub(crate) connections: usize,
    /// The number of further connections, which make one call before the measurement.
    pub(crate) idle_connections: usize,
    /// The number of streams that stay open on each connection without a message.
    pub(crate) quiet_streams: usize,
    /// The number of servers, which share one process.
    pub(crate) servers: usize,
    pub(crate) balance: Balance,
    pub(crate) codec: Option<Codec>,
    pub(crate) tls: bool,
    /// Whether calls have metadata, which the server checks.
    pub(crate) metadata: bool,
    /// Whether the callers are futures of `block_on`, as in a `#[tokio::main]` that spawns nothing.
    pub(crate) from_main: bool,
    /// Whether Python's client and server use asyncio.
    pub(crate) asyncio: bool,
}

impl Workload {
    /// One caller that echoes a message with `len` items of `kind`.
    pub(crate) const fn echo(kind: Kind, len: usize) -> Self {
        Self {
            op: Op::Echo,
            kind,
            len,
            blob_len: 0,
            messages: 0,
            source: Source::Iterator,
            work: Work::Nothing,
            file_len: 0,
            callers: 1,
            connections: 1,
            idle_connections: 0,
            quiet_streams: 0,
            servers: 1,
            balance: Balance::P2c,
            codec: None,
            tls: false,
            metadata: false,
            from_main: false,
            asyncio: false,
        }
    }

    /// Returns this workload with `callers` on each connection.
    pub(crate) const fn times(self, callers: usize) -> Self {
        Self { callers, ..self }
    }

    /// Multiplies each size and count by a random factor of its own. Rounding leaves 0 and 1 as they are.
    pub(crate) fn drawn(mut self, random: &mut fastrand::Rng) -> Self {
        for (_, number) in self.numbers() {
            *number = (*number as f64 * SMALLEST_FACTOR * random.f64().exp2()).round() as usize;
        }
        self.quiet_streams = self.quiet_streams.min(MOST_STREAMS);
        if self.source == Source::File {
            self.file_len = self.len * self.messages;
        }
        self
    }

    /// The sizes and counts, with their names.
    fn numbers(&mut self) -> [(&'static str, &mut usize); 9] {
        [
            ("len", &mut self.len),
            ("blob_len", &mut self.blob_len),
            ("messages", &mut self.messages),
            ("file_len", &mut self.file_len),
            ("callers", &mut self.callers),
            ("connections", &mut self.connections),
            ("idle_connections", &mut self.idle_connections),
            ("quiet_streams", &mut self.quiet_streams),
            ("servers", &mut self.servers),
        ]
    }
}

/// Shows the sizes and counts above 1, as in `len=71 callers=13`.
impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut copy = *self;
        let shown = copy.numbers().into_iter().filter(|(_, number)| **number > 1);
        f.write_str(&shown.map(|(name, number)| format!("{name}={number}")).collect::<Vec<_>>().join(" "))
    }
}
