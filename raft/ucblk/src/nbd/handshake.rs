//! The exchange of options that precedes the requests.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::limits::MAX_OPTIONS;
use super::wire::{self, Export, Next, Terms};

/// Returns the terms if the client selected the disk. It reads no byte beyond the last option.
pub async fn negotiate(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    export: Export<'_>,
) -> io::Result<Option<Terms>> {
    socket.write_all(wire::GREETING).await?;
    let padding = wire::parse_client_flags(socket.read_u32().await?)?;
    let mut terms = Terms::default();
    for _ in 0..MAX_OPTIONS {
        let mut header = [0; 16];
        socket.read_exact(&mut header).await?;
        let (option, len) = wire::parse_option(&header)?;
        let mut data = vec![0; len];
        socket.read_exact(&mut data).await?;
        let (answer, next) = export.answer(option, &data, padding, &mut terms)?;
        let sent = socket.write_all(&answer).await;
        match next {
            Next::Option => sent?,
            Next::Transmission => return sent.map(|()| Some(terms)),
            // A client that aborts need not wait for the answer.
            Next::Close => return Ok(None),
        }
    }
    Err(io::Error::other(format!("the client selected no export in {MAX_OPTIONS} options")))
}
