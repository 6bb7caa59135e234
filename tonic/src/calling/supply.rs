//! Hands the sockets of an application's connector to one channel of ucrpc.
//!
//! The transport asks for a socket on its own thread, and cannot wait. So the first one is dialled before. When a channel asks for
//! another, to move to RDMA, that attempt fails and the connector dials for the next one.

use std::io;
use std::mem;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use http::Uri;
use tokio::runtime::Handle;
use ucrpc_transport::{__private::Mutex, Dispatcher};

use super::connector::Connector;
use crate::BoxError;

/// How long a socket waits for that attempt. A server takes one that is silent for 2 s for a client of gRPC.
const FRESH: Duration = Duration::from_millis(1500);

pub(super) struct Supply {
    /// Where the first socket leads.
    pub(super) server: SocketAddr,
    state: Mutex<State>,
    connector: Connector,
    uri: Uri,
    runtime: Handle,
    timers: Dispatcher,
}

enum State {
    First(TcpStream),
    /// The next request makes the connector dial.
    Empty,
    /// It is dropped at this time.
    Spare(TcpStream, Instant),
    /// The server has not shown a tunnel yet, the connector is dialling, or attempts have become too rare to find a spare.
    Unavailable,
}

impl Supply {
    pub(super) async fn open(connector: Connector, uri: Uri, timers: Dispatcher) -> Result<Arc<Self>, BoxError> {
        let socket = connector.open(uri.clone()).await?.into_inner().into_std()?;
        let server = socket.peer_addr()?;
        let state = Mutex::new(State::First(socket));
        Ok(Arc::new(Self { server, state, connector, uri, runtime: Handle::current(), timers }))
    }

    /// The server has the tunnel.
    pub(super) fn allow_more(&self) {
        *self.state.lock() = State::Empty;
    }

    pub(super) fn take(self: &Arc<Self>) -> io::Result<OwnedFd> {
        let mut state = self.state.lock();
        match mem::replace(&mut *state, State::Unavailable) {
            State::First(socket) => return Ok(socket.into()),
            State::Spare(socket, _) => {
                *state = State::Empty;
                return Ok(socket.into());
            }
            State::Empty => drop(self.runtime.spawn(Self::refill(Arc::downgrade(self)))),
            State::Unavailable => {}
        }
        Err(io::Error::other("the connector has no socket ready"))
    }

    async fn refill(supply: Weak<Self>) -> Option<()> {
        let opening = supply.upgrade().map(|this| this.connector.open(this.uri.clone()))?;
        let socket = opening.await.ok().and_then(|socket| socket.into_inner().into_std().ok());

        let until = Instant::now() + FRESH;
        let this = supply.upgrade()?;
        *this.state.lock() = socket.map_or(State::Empty, |socket| State::Spare(socket, until));
        let stale = this.timers.sleep_until(until);
        drop(this);
        stale.await;

        let this = supply.upgrade()?;
        let mut state = this.state.lock();
        if matches!(*state, State::Spare(_, its) if its == until) {
            *state = State::Unavailable;
        }
        Some(())
    }
}
