//! An echo of bytes, over the sockets of `ucrpc-net` or tokio.

use std::io;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    caller::{Caller, Callers, Result, ensure},
    messages::{FULL_CHECKS, message},
};
use crate::{
    job::{Client, Job, Sockets},
    workload::Op,
};

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Starts an echo server, and returns its address.
pub(super) async fn start(sockets: Sockets) -> Result<String> {
    // The two listeners have the same methods, but no trait in common.
    macro_rules! start {
        ($listener:ty) => {{
            let listener = <$listener>::bind("127.0.0.1:0").await?;
            let address = listener.local_addr()?.to_string();
            tokio::spawn(async move {
                loop {
                    let (socket, _) = listener.accept().await.expect("the server can accept a connection");
                    let _ = socket.set_nodelay(true);
                    tokio::spawn(echo(socket));
                }
            });
            Ok(address)
        }};
    }
    match sockets {
        Sockets::UcrpcNet => start!(ucrpc_net::TcpListener),
        Sockets::Tokio => start!(tokio::net::TcpListener),
    }
}

async fn echo(mut socket: impl Socket) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(256 << 10);
    while socket.read_buf(&mut buffer).await? > 0 {
        socket.write_all(&buffer).await?;
        buffer.clear();
    }
    Ok(())
}

/// Returns callers that have a socket each. They connect in their first step.
pub(super) fn callers(job: &'static Job<Client>, sockets: Sockets) -> Result<Callers> {
    let request = message(&job.workload)?.data;
    let caller = || Echoes { job, sockets, socket: None, request: request.clone(), response: vec![0; request.len()] };
    Ok((0..job.workload.callers).map(|_| Box::new(caller()) as _).collect())
}

struct Echoes {
    job: &'static Job<Client>,
    sockets: Sockets,
    socket: Option<Box<dyn Socket>>,
    request: Bytes,
    response: Vec<u8>,
}

impl Caller for Echoes {
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            let mut socket = match self.socket.take() {
                Some(socket) => socket,
                None => connect(self.sockets, &self.job.targets[0]).await?,
            };
            let is_checked = step.is_multiple_of(FULL_CHECKS);
            if is_checked {
                self.response.fill(0);
            }
            // Writing everything first would block for ever once the buffers of both directions are full.
            let (mut reader, mut writer) = tokio::io::split(&mut socket);
            try_join(writer.write_all(&self.request), reader.read_exact(&mut self.response)).await?;
            ensure(!is_checked || self.response == self.request, "an echo is wrong")?;
            self.socket = (self.job.workload.op != Op::Churn).then_some(socket);
            Ok(1)
        })
    }
}

async fn connect(sockets: Sockets, address: &str) -> io::Result<Box<dyn Socket>> {
    macro_rules! connect {
        ($stream:ty) => {{
            let socket = <$stream>::connect(address).await?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket))
        }};
    }
    match sockets {
        Sockets::UcrpcNet => connect!(ucrpc_net::TcpStream),
        Sockets::Tokio => connect!(tokio::net::TcpStream),
    }
}
