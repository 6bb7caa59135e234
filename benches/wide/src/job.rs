//! What the driver tells a child process, and what the child answers.
//!
//! A child gets its [`Role`] as JSON on the command line, and ends when its standard input does.
//!
//! - A server prints its addresses as a JSON list. It then answers each line with its CPU time so far, in seconds.
//! - A client connects, warms up and prints a line. It answers the next line with the [`Timing`] of its measurement.
//! - A program of the README prints its CPU time, and ends by itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::workload::Workload;

/// The first argument of a child. Its role follows.
pub(crate) const CHILD_FLAG: &str = "--child";

/// The file in a child's working directory that handlers and streams read.
pub(crate) const DATA_FILE: &str = "data";
/// The certificate of the authority, in a child's working directory.
pub(crate) const AUTHORITY_FILE: &str = "ca.crt";
/// The server's certificate for `localhost`, in a child's working directory.
pub(crate) const CERTIFICATE_FILE: &str = "server.crt";
/// The key of [`CERTIFICATE_FILE`].
pub(crate) const KEY_FILE: &str = "server.key";

/// What a child is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Server(Job<Server>),
    Client(Job<Client>),
    /// The program of ucrpc's README.
    UcrpcReadme,
    /// The program of ucrpc's README, written with tonic.
    TonicReadme,
}

/// The task of a server or a client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job<L> {
    pub(crate) library: L,
    pub(crate) runtime: Runtime,
    pub(crate) workload: Workload,
    /// The `HOST:PORT` of each server that this process calls. A server has one if its handler needs a backend.
    pub(crate) targets: Vec<String>,
    /// The length of the measurement.
    pub(crate) millis: u64,
}

impl<L> Job<L> {
    /// The length of the measurement.
    pub(crate) fn length(&self) -> Duration {
        Duration::from_millis(self.millis)
    }
}

/// The library of a server.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Server {
    Ucrpc,
    /// ucrpc with `concurrent(true)`.
    Concurrent,
    /// ucrpc with gRPC and JSON on its port.
    Http,
    Tonic,
    Axum,
    Sockets(Sockets),
    Python(Python),
}

/// The library of a client.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Client {
    /// ucrpc with `tcp://`.
    Tcp,
    /// ucrpc with `auto://`, which takes shared memory on one host.
    Shm,
    GrpcChannel,
    Tonic,
    /// A minimal client of HTTP/1.1.
    Json,
    Sockets(Sockets),
    Python(Python),
}

/// Whose `TcpStream` and `TcpListener` carry an echo of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Sockets {
    UcrpcNet,
    Tokio,
}

/// The library of a Python process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Python {
    /// ucrpc with a service from a `.proto` file.
    Proto,
    Grpcio,
    /// ucrpc with a service of annotated functions.
    Typed,
    /// pyzmq with pickle.
    Pyzmq,
}

/// The runtime of tokio in a Rust process.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Runtime {
    MultiThread,
    CurrentThread,
}

/// What a client has measured.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Timing {
    /// The number of calls, or of messages in streams.
    pub(crate) count: u64,
    /// The time until the last caller had finished.
    pub(crate) seconds: f64,
    /// The 99th percentile of the time of a step.
    pub(crate) p99_us: f64,
    /// The CPU time of the client's process.
    pub(crate) cpu_seconds: f64,
}
