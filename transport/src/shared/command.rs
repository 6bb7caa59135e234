//! Commands that the application's handles send to a dispatcher.

use std::{net::SocketAddr, pin::Pin, sync::Arc};

use bytes::Bytes;

use crate::{
    Address, Error,
    event::poller::Key,
    plan::{FetchReply, PendingId},
    shared::{
        connection::{self, DriverHalf},
        dispatcher::SleepState,
        listener::{CmListen, ListenReply, ListenSocket, ListenerShared},
        placed::Placed,
    },
    tcp,
};

pub(crate) type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// A command for a dispatcher.
pub(crate) enum Command {
    /// Open a connection. Try the addresses in order.
    Connect { half: Box<DriverHalf>, address: Address, resolved: Vec<SocketAddr> },
    /// Serve a listener whose socket is already bound.
    Listen { listener: Arc<ListenerShared>, socket: ListenSocket },
    /// Listen with UCX's connection manager, and send back the result.
    ListenCm { ask: Box<CmListen>, reply: ListenReply },
    /// Stop listening.
    Unlisten { listener: Arc<ListenerShared> },
    /// Take no new clients, and finish with those that have connected.
    Drain { listener: Arc<ListenerShared> },
    /// Accept again, since the listener has room.
    ResumeAccept { listener: Arc<ListenerShared> },
    /// Close some of this dispatcher's handshakes, because the listener is full of them.
    MakeWay { listener: Arc<ListenerShared> },
    /// Close idle connections, because the process has run out of descriptors. With `anyone`, include those that have
    /// been used.
    GiveWay { anyone: bool },
    /// Serve a socket that another dispatcher accepted for this one.
    Adopt { listener: Arc<ListenerShared>, stream: tcp::Stream, ahead: Bytes, placed: Placed },
    /// Go on opening a connection, because a step of its TLS handshake is done.
    Handshake { connection: Key },
    /// Take the UCX worker that another thread has started.
    WorkerStarted,
    /// Watch the new readiness pipes of a connection.
    Pipe { shared: Arc<connection::Shared> },
    /// Fetch or refuse an announced body.
    Fetch { connection: Key, id: PendingId, reply: FetchReply },
    /// Run a local task.
    Spawn(Box<dyn FnOnce() -> LocalFuture + Send>),
    /// Set a timer.
    Sleep(Arc<SleepState>),
    /// Cancel a timer.
    CancelSleep(Arc<SleepState>),
    /// The process ends: do what must be done, and keep still.
    Exit,
}

impl Command {
    /// Reports an error for a command that will not be executed, because the dispatcher has stopped.
    pub(crate) fn reject(self, error: &Error) {
        match self {
            Self::Connect { half, .. } => half.shared.finish(error.clone()),
            Self::Fetch { mut reply, .. } => reply.done.fail(error.clone()),
            Self::Listen { listener, .. } => listener.close(error.clone()),
            Self::Adopt { listener, .. } => listener.handshake_over(),
            Self::Sleep(state) => state.fire(),
            // Dropping the reply reports the error.
            Self::ListenCm { .. }
            | Self::Unlisten { .. }
            | Self::Drain { .. }
            | Self::ResumeAccept { .. }
            | Self::MakeWay { .. }
            | Self::GiveWay { .. }
            | Self::Handshake { .. }
            | Self::WorkerStarted
            | Self::Pipe { .. }
            | Self::CancelSleep(_)
            | Self::Exit
            | Self::Spawn(_) => {}
        }
    }
}
