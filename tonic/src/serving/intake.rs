//! Gives ucrpc's server the accepted sockets that are meant for it.
//!
//! It peeks at the first bytes of each socket, so gRPC clients never pass through ucrpc. With ucrpc's TLS those bytes say nothing.
//! ucrpc then gets all sockets, and hands the gRPC clients back.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tonic::transport::server::Connected;
use ucrpc_rpc::__private::tunnel::{adopt, timers};
use ucrpc_rpc::server::ServerBuilder;
use ucrpc_transport::{Dispatcher, log};

use super::addresses::{Addresses, Leased};
use crate::BoxError;
use crate::clock::within;

/// The first bytes of ucrpc's handshake, and of a call without one. A client writes them at once.
const MAGICS: [&[u8]; 2] = [b"UCRP", b"PRPC"];

/// A client that is silent for so long goes to tonic, whose limits then apply to it.
const SILENCE: Duration = Duration::from_secs(2);

type Plain = mpsc::UnboundedSender<Leased<TcpStream>>;

/// Dropping it stops the server gracefully.
pub(super) struct Intake {
    server: Weak<ucrpc_rpc::Server>,
    timers: Dispatcher,
    /// Takes the other sockets. `None` if ucrpc gets all.
    plain: Option<Plain>,
    addresses: Addresses,
    /// The sockets whose first bytes have not come yet.
    sorting: JoinSet<()>,
    _running: oneshot::Sender<()>,
}

impl Intake {
    /// Also returns the task that owns the server, and ends when that has stopped.
    pub(super) fn start(
        builder: ServerBuilder,
        plain: Option<Plain>,
        addresses: Addresses,
    ) -> Result<(Self, JoinHandle<()>), BoxError> {
        let server = Arc::new(builder.start()?);
        let (running, stopped) = oneshot::channel();
        let this = Self {
            server: Arc::downgrade(&server),
            timers: timers(&server),
            plain,
            addresses,
            sorting: JoinSet::new(),
            _running: running,
        };

        let owner = tokio::spawn(async move {
            _ = stopped.await;
            server.shutdown(Duration::MAX).await;
        });
        Ok((this, owner))
    }

    pub(super) fn accept(&mut self, socket: TcpStream) {
        let server = self.server.clone();
        let timers = self.timers.clone();
        let plain = self.plain.clone();
        let addresses = self.addresses.clone();

        while self.sorting.try_join_next().is_some() {}
        self.sorting.spawn(async move {
            match plain {
                Some(plain) if !is_ucrpc(&socket, &timers).await => {
                    _ = plain.send(Leased { lease: addresses.lease(socket.connect_info()), socket });
                }
                _ => {
                    let Some(server) = server.upgrade() else { return };
                    if let Err(error) = socket.into_std().and_then(|socket| Ok(adopt(&server, socket)?)) {
                        log!(debug, "cannot accept a connection: {error}");
                    }
                }
            }
        });
    }

    /// Waits until each socket has gone to its server.
    pub(super) async fn finish(&mut self) {
        while self.sorting.join_next().await.is_some() {}
    }
}

async fn is_ucrpc(socket: &TcpStream, timers: &Dispatcher) -> bool {
    let mut first = [0; 4];
    let peeked = within(timers, SILENCE, socket.peek(&mut first)).await;
    matches!(peeked, Some(Ok(len)) if MAGICS.contains(&&first[..len]))
}
