//! Which programs the sides of a row run.

use crate::job::{
    Client, Python,
    Runtime::{self, CurrentThread, MultiThread},
    Server, Sockets,
};

/// A way to use ucrpc's own protocol from Rust.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Way {
    Tcp,
    Shm,
    /// TCP to a server with `concurrent(true)`.
    Concurrent,
}

/// An interface of ucrpc, together with its peer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Family {
    /// ucrpc in each of these ways, against tonic.
    Native(&'static [Way]),
    /// ucrpc with a codec, against ucrpc without it.
    Codec,
    /// ucrpc's gRPC server against tonic's, both with tonic's client.
    GrpcServer,
    /// `GrpcChannel` against tonic's client, both with tonic's server.
    GrpcChannel,
    /// ucrpc's JSON against axum, both with the same client.
    Json,
    /// The sockets of `ucrpc-net` against tokio's.
    Net,
    /// Python's generated services against grpcio.
    PythonProto,
    /// Python's typed services against pyzmq.
    PythonTyped,
    /// The README's program from start to exit, against one with tonic.
    Readme,
    /// `import ucrpc` against `import grpc`.
    Import,
}

/// One side of a comparison.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Side {
    pub(super) name: &'static str,
    pub(super) plan: Plan,
}

/// What a measurement starts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Plan {
    Calls(Pairing),
    UcrpcReadme,
    TonicReadme,
    /// An interpreter that imports this module and exits.
    Import(&'static str),
}

/// A client and its server.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Pairing {
    pub(super) client: (Client, Runtime),
    pub(super) server: (Server, Runtime),
    /// Whether the codec of the row's workload is left out.
    pub(super) without_codec: bool,
}

impl Family {
    pub(super) fn needs_python(self) -> bool {
        matches!(self, Self::PythonProto | Self::PythonTyped | Self::Import)
    }

    /// Our sides, each of which makes one comparison.
    pub(super) fn ours(self) -> Vec<Side> {
        let side = match self {
            Self::Native(ways) => return ways.iter().copied().map(native).collect(),
            Self::Codec => native(Way::Tcp),
            Self::GrpcServer => self.calls("grpc", Client::Tonic, Server::Http, MultiThread),
            Self::GrpcChannel => self.calls("grpc", Client::GrpcChannel, Server::Tonic, MultiThread),
            Self::Json => self.calls("json", Client::Json, Server::Http, MultiThread),
            Self::Net => self.sockets("net", Sockets::UcrpcNet, MultiThread),
            Self::PythonProto => self.python("shm", Python::Proto),
            Self::PythonTyped => self.python("shm", Python::Typed),
            Self::Readme => Side { name: "ucrpc", plan: Plan::UcrpcReadme },
            Self::Import => Side { name: "ucrpc", plan: Plan::Import("ucrpc") },
        };
        vec![side]
    }

    /// The forms of the peer, of which the fastest counts.
    pub(super) fn peers(self) -> Vec<Side> {
        match self {
            Self::Native(_) | Self::GrpcServer | Self::GrpcChannel => vec![
                self.calls("tonic", Client::Tonic, Server::Tonic, MultiThread),
                self.calls("tonic, one thread", Client::Tonic, Server::Tonic, CurrentThread),
            ],
            Self::Json => vec![
                self.calls("axum", Client::Json, Server::Axum, MultiThread),
                self.calls("axum, one thread", Client::Json, Server::Axum, CurrentThread),
            ],
            Self::Net => vec![
                self.sockets("tokio", Sockets::Tokio, MultiThread),
                self.sockets("tokio, one thread", Sockets::Tokio, CurrentThread),
            ],
            Self::Codec => {
                let (client, server) = ((Client::Tcp, MultiThread), (Server::Ucrpc, MultiThread));
                vec![Side { name: "ucrpc", plan: Plan::Calls(Pairing { client, server, without_codec: true }) }]
            }
            Self::PythonProto => vec![self.python("grpcio", Python::Grpcio)],
            Self::PythonTyped => vec![self.python("pyzmq", Python::Pyzmq)],
            Self::Readme => vec![Side { name: "tonic", plan: Plan::TonicReadme }],
            Self::Import => vec![Side { name: "grpcio", plan: Plan::Import("grpc") }],
        }
    }

    /// A side on `runtime`. A half that all sides of the family share always has one thread, which leaves the other half more room.
    fn calls(self, name: &'static str, client: Client, server: Server, runtime: Runtime) -> Side {
        let client = (client, if matches!(self, Self::GrpcServer | Self::Json) { CurrentThread } else { runtime });
        let server = (server, if self == Self::GrpcChannel { CurrentThread } else { runtime });
        Side { name, plan: Plan::Calls(Pairing { client, server, without_codec: false }) }
    }

    fn sockets(self, name: &'static str, sockets: Sockets, runtime: Runtime) -> Side {
        self.calls(name, Client::Sockets(sockets), Server::Sockets(sockets), runtime)
    }

    fn python(self, name: &'static str, library: Python) -> Side {
        self.calls(name, Client::Python(library), Server::Python(library), MultiThread)
    }
}

fn native(way: Way) -> Side {
    let (name, client, server) = match way {
        Way::Tcp => ("tcp", Client::Tcp, Server::Ucrpc),
        Way::Shm => ("shm", Client::Shm, Server::Ucrpc),
        Way::Concurrent => ("tcp, concurrent", Client::Tcp, Server::Concurrent),
    };
    Family::Native(&[]).calls(name, client, server, MultiThread)
}
