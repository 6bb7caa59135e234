//! Frames of the transport, without RPC.
//!
//! The first frame of a connection tells the server what to do: return each frame ([`ECHO`]), or receive them and return only
//! [`END`] ([`SINK`]).

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ucrpc::transport::{
    Body, Connection, ConnectionConfig, Dispatcher, ErrorKind, Frame, Listener, Result, spawn_local,
};

use super::run::{Flight, Run};
use crate::exit::Failure;

/// Up to this size, all bytes are in the frame's head. Larger frames have them in the body. RPC does the same.
const HEAD: usize = 4 << 10;
/// Asks the server to return each frame.
const ECHO: &[u8] = b"ucrpc perf: echo";
/// Asks the server to receive frames.
const SINK: &[u8] = b"ucrpc perf: sink";
/// Asks the server to answer when it has received everything. Data cannot look like this: all its bytes are [`FILL`].
const END: &[u8] = b"ucrpc perf: end?";
/// The bytes of messages.
pub(crate) const FILL: u8 = 7;

/// How long a peer may be paused or starved of CPU time. Channels and servers wait as long by default, but plain connections do not.
pub(crate) const PAUSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves connections until the listener fails.
pub(crate) async fn serve(mut listener: Listener) {
    loop {
        match listener.accept().await {
            Ok(connection) => {
                if let Err(error) = spawn_local(async { serve_one(connection).await.unwrap_or(()) }) {
                    crate::out::note(format_args!("ucrpc: {error}"));
                }
            }
            Err(error) => {
                return crate::out::note(format_args!(
                    "ucrpc: measurements without RPC are no longer possible: {error}"
                ));
            }
        }
    }
}

async fn serve_one(mut connection: Connection) -> Result<()> {
    let first = connection.recv().await?;
    let echo = first.head == ECHO;
    loop {
        let frame = connection.recv().await?;
        if echo || frame.head == END {
            connection.send(frame).await?;
        }
    }
}

/// A connection to such a server.
pub(crate) struct Wire {
    connection: Connection,
}

impl Wire {
    /// Opens one for ping-pong, or for frames one way.
    pub(crate) async fn open(
        dispatcher: &Dispatcher,
        address: &ucrpc::Address,
        config: ConnectionConfig,
        one_way: bool,
    ) -> Result<Self> {
        let connection = dispatcher.connect(address, config).await?;
        connection.send(Bytes::from_static(if one_way { SINK } else { ECHO })).await?;
        Ok(Self { connection })
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Sends frames there and back until the run is over, `depth` at a time.
    pub(crate) async fn pingpong(mut self, run: Rc<Run>, payload: Bytes, depth: usize) -> Result<Self, Failure> {
        if depth == 1 {
            let mut start = Instant::now();
            loop {
                self.connection.send(frame(&payload)).await?;
                let back = self.connection.recv().await?;
                debug_assert_eq!(back.len(), payload.len() as u64);
                let now = Instant::now();
                if !run.done(start, now) {
                    return Ok(self);
                }
                start = now;
            }
        }
        let flight = Rc::new(Flight::new(depth));
        let sender = self.connection.sender();
        let (writer_flight, writer_run) = (flight.clone(), run.clone());
        spawn_local(async move {
            while writer_flight.launch(&writer_run).await {
                if sender.send(frame(&payload)).await.is_err() {
                    // The reader gets the same error.
                    break;
                }
            }
        })?;
        while flight.is_in_progress().await {
            self.connection.recv().await?;
            flight.land(&run);
        }
        Ok(self)
    }

    /// Sends frames one way for `time`. Returns their number when the server has received them all.
    pub(crate) async fn send(mut self, payload: Bytes, time: Duration) -> Result<(Self, u64), Failure> {
        // Reading the clock takes as long as sending a small frame.
        let every = if payload.len() <= HEAD { 64 } else { 1 };
        let start = Instant::now();
        let mut sent = 0;
        loop {
            for _ in 0..every {
                self.connection.send(frame(&payload)).await?;
            }
            sent += every;
            if start.elapsed() >= time {
                break;
            }
        }
        self.connection.send(Bytes::from_static(END)).await?;
        self.connection.recv().await?;
        Ok((self, sent))
    }

    /// Closes it. It is not an error if the server was faster.
    pub(crate) async fn close(self) -> Result<()> {
        match self.connection.close().await {
            Err(error) if !matches!(error.kind(), ErrorKind::PeerClosed | ErrorKind::Closed) => Err(error),
            _ => Ok(()),
        }
    }
}

fn frame(payload: &Bytes) -> Frame {
    if payload.len() <= HEAD { payload.clone().into() } else { Frame::new("", Body::Bytes(payload.clone())) }
}
