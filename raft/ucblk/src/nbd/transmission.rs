//! The requests and replies of one connection.
//!
//! Each request runs in a task of its own, so nothing that happens to the connection drops a call of the disk. The
//! request's share of the budget travels with its reply, which bounds the queue of replies.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep, timeout};

use super::disk::{self, Disk, Failure, MAX_PIECE, Outcome};
use super::limits::{Budget, LINGER_TIME, STALL_TIME, STOP_TIME, Share, Shared};
use super::orphans::{Connection, Reader};
use super::wire::{self, Action, Operation, Request, Terms};

/// One system call fetches about 30 writes of 4 KiB. Longer payloads mostly bypass the buffer.
const READ_BUFFER: usize = 128 << 10;
/// A batch ends at this many bytes, because its shares return only when all of it is sent.
const BATCH_BYTES: usize = 1 << 20;

struct Reply {
    header: Vec<u8>,
    outcome: Outcome,
    _share: Share,
}

impl Reply {
    fn new(request: &Request, outcome: Outcome, share: Share) -> Self {
        let len: usize = outcome.iter().flatten().map(Bytes::len).sum();
        let header = request.reply_header(outcome.as_ref().err().map_or(0, Failure::number), len as u32);
        Self { header, outcome, _share: share }
    }

    fn slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        let data = self.outcome.iter().flatten().map(|piece| IoSlice::new(piece));
        std::iter::once(IoSlice::new(&self.header)).chain(data)
    }
}

/// Serves requests. Returns when the connection is closed and all its calls of the disk have ended.
pub async fn run(
    socket: impl AsyncRead + AsyncWrite,
    duplicate: Option<OwnedFd>,
    terms: Terms,
    disk: Arc<impl Disk>,
    shared: Arc<Shared>,
) {
    let source = shared.orphans.enter(duplicate);
    let connection = source.connection.clone();
    let budget = Budget::new(&shared);
    let (reader, mut writer) = tokio::io::split(socket);
    let mut reader = BufReader::with_capacity(READ_BUFFER, reader);
    let (sender, receiver) = unbounded_channel();
    let reading = async {
        tokio::select! {
            biased;
            () = shared.stopped() => {}
            result = read_requests(&mut reader, terms, &disk, &shared, &budget, source, sender) => {
                result.unwrap_or_else(|error| log_end(&error));
            }
        }
        // A client that is blocked in sending might never read its replies.
        _ = discard(&mut reader).await;
        std::future::pending().await
    };
    let written = tokio::select! {
        // Replies go first because they free memory. They cannot starve the reader, which is their only source.
        biased;
        result = write_replies(&mut writer, receiver, &shared, &connection) => result,
        never = reading => never,
    };
    match written {
        Ok(()) => {
            _ = writer.shutdown().await;
            _ = timeout(LINGER_TIME, discard(&mut reader)).await;
        }
        Err(error) => log_end(&error),
    }
    drop((reader, writer));
    budget.returned().await;
}

/// Logs why a connection ends, unless the client just left.
pub fn log_end(error: &io::Error) {
    if !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) {
        tracing::warn!("closing an NBD connection: {error}");
    }
}

async fn discard(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u64> {
    tokio::io::copy_buf(reader, &mut tokio::io::sink()).await
}

fn too_slow(what: &str) -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("the client did not {what} in {STALL_TIME:?}, and others wait for it"))
}

async fn read_requests(
    reader: &mut (impl AsyncBufRead + Unpin),
    terms: Terms,
    disk: &Arc<impl Disk>,
    shared: &Arc<Shared>,
    budget: &Budget,
    source: Reader<'_>,
    replies: UnboundedSender<Reply>,
) -> io::Result<()> {
    let size = disk.size();
    loop {
        let mut header = [0; 28];
        reader.read_exact(&mut header).await?;
        let request = wire::parse_request(&header, size, terms)?;
        match request.action {
            Action::Disconnect => return Ok(()),
            Action::Reply(error) => {
                discard(&mut (&mut *reader).take(request.payload.into())).await?;
                let outcome = if error == 0 { Ok(Vec::new()) } else { Err(Failure::Refused(error)) };
                _ = replies.send(Reply::new(&request, outcome, budget.take(0).await));
            }
            Action::Flush => {
                let outcome = disk.check().map(|()| Vec::new()).map_err(Failure::Disk);
                _ = replies.send(Reply::new(&request, outcome, budget.take(0).await));
            }
            Action::Run(operation) => {
                // This comes before the budget, which closed connections may need for their unread requests.
                source.turn().await;
                let share = budget.take(disk::cost(operation, request.len)).await;
                let payload = tokio::select! {
                    biased;
                    payload = read_payload(reader, request.payload) => payload?,
                    () = shared.stalled(&source.connection) => return Err(too_slow("send the data of a write")),
                };
                let (disk, shared, replies) = (disk.clone(), shared.clone(), replies.clone());
                let work = (!matches!(operation, Operation::Read | Operation::Map(_))).then(|| source.work.clone());
                tokio::spawn(async move {
                    let give_up = || shared.is_stopped() || replies.is_closed();
                    let outcome = disk::execute(&*disk, operation, request, payload, give_up).await;
                    drop(work);
                    if let Some(outcome) = outcome {
                        _ = replies.send(Reply::new(&request, outcome, share));
                    }
                });
            }
        }
    }
}

/// Each piece gets an allocation of exactly its size, because the disk may keep it for long.
async fn read_payload(reader: &mut (impl AsyncRead + Unpin), len: u32) -> io::Result<Vec<Bytes>> {
    let ranges = disk::cut(0, len, MAX_PIECE);
    let mut pieces = Vec::with_capacity(ranges.len());
    for (_, len) in ranges {
        let mut piece = Vec::with_capacity(len as usize).limit(len as usize);
        while piece.has_remaining_mut() {
            if reader.read_buf(&mut piece).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        pieces.push(piece.into_inner().into());
    }
    Ok(pieces)
}

/// Returns when the reader and all requests have dropped their senders, or when the client takes no more replies.
async fn write_replies(
    writer: &mut (impl AsyncWrite + Unpin),
    mut replies: UnboundedReceiver<Reply>,
    shared: &Shared,
    connection: &Connection,
) -> io::Result<()> {
    let (mut batch, mut failures, mut patience) = (Vec::new(), 0, STOP_TIME);
    while let Some(first) = replies.recv().await {
        let (mut next, mut bytes) = (Some(first), 0);
        while let Some(reply) = next {
            if let Err(failure) = &reply.outcome {
                failures += 1;
                log_failure(failure, failures);
            }
            bytes += reply.slices().map(|slice| slice.len()).sum::<usize>();
            batch.push(reply);
            next = if bytes < BATCH_BYTES { replies.try_recv().ok() } else { None };
        }
        // Only the time spent waiting for the client counts, so a slow disk does not cost it a reply.
        let mut waiting_since = None;
        let out_of_patience = async {
            shared.stopped().await;
            waiting_since = Some(Instant::now());
            sleep(patience).await;
        };
        tokio::select! {
            biased;
            result = write_batch(writer, &batch) => result?,
            () = shared.stalled(connection) => return Err(too_slow("read its replies")),
            () = out_of_patience => return Err(io::Error::other("the server stops, and the client has unread replies")),
        }
        patience = waiting_since.map_or(patience, |since| patience.saturating_sub(since.elapsed()));
        batch.clear();
    }
    Ok(())
}

/// Logs ever more rarely, so that a client cannot fill the log through one connection.
fn log_failure(failure: &Failure, count: u64) {
    match failure {
        _ if !count.is_power_of_two() => {}
        Failure::Refused(number) => tracing::warn!(count, "refused an NBD request with error {number}"),
        Failure::Disk(error) => tracing::warn!(count, "an NBD request failed: {error}"),
    }
}

async fn write_batch(writer: &mut (impl AsyncWrite + Unpin), batch: &[Reply]) -> io::Result<()> {
    let mut slices: Vec<_> = batch.iter().flat_map(Reply::slices).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match writer.write_vectored(rest).await? {
            0 => return Err(ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    Ok(())
}
