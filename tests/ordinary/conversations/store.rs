//! The server's side of a script, and the memory that both sides send from.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_core::Stream;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{StreamConfig, StreamReader, StreamWriter};
use ucrpc::{CallContext, MemoryRegion, RecvBuf, Status};

use super::history::History;
use super::plan::Act;
use crate::sides::scene::content;

/// Attachments that do not fit come from the heap.
const REGION: usize = 8 << 20;

/// What the next owner of an attachment's memory writes into it.
const REUSED: u8 = 0xee;

/// An attachment whose memory is reused as soon as ucrpc lets go of it, so that a late read gets wrong bytes.
struct Block {
    buffer: RecvBuf,
    _count: Arc<()>,
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.buffer.as_mut_slice().fill(REUSED);
    }
}

/// The server's end of the script's stream. A task reads it, and each handler first takes what is ready, as a commit would.
struct Log {
    reader: StreamReader,
    _writer: StreamWriter,
    task: Option<Waker>,
}

#[derive(Default)]
pub struct Store {
    history: Mutex<History>,
    log: Mutex<Option<Log>>,
    region: OnceLock<MemoryRegion>,
    /// Each [`Block`] has a clone.
    blocks: Arc<()>,
}

impl Store {
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub fn use_region(&self) -> &MemoryRegion {
        self.region.get_or_init(|| MemoryRegion::new(REGION).unwrap())
    }

    /// The attachment of the call with this number.
    pub fn block(&self, number: usize, len: usize) -> Bytes {
        let in_region = self.region.get().filter(|_| len > 0).and_then(|region| region.try_alloc(len).ok());
        let mut buffer = in_region.map_or_else(|| RecvBuf::from(vec![0; len]), RecvBuf::from);
        buffer.as_mut_slice().copy_from_slice(&content(number, len));
        Bytes::from_owner(Block { buffer, _count: self.blocks.clone() })
    }

    pub fn has_blocks(&self) -> bool {
        Arc::strong_count(&self.blocks) > 1
    }

    pub fn has_open_log(&self) -> bool {
        self.log.lock().unwrap().is_some()
    }

    /// Handles a call whose metadata has its number, or the one that opens the stream.
    pub fn handle(self: &Arc<Self>, cx: &mut CallContext) -> Result<(), Status> {
        let Ok(number) = cx.metadata().get("script").unwrap().parse::<usize>() else { return self.open_log(cx) };
        self.read_log(None);

        let mut history = self.history();
        history.starts.push(number);
        let ready = history.log.received;
        let call = &mut history.calls[number];
        call.runs.push(ready);
        call.has_run_after_success |= call.success().is_some();
        match call.act {
            Act::Get(_, len) => cx.set_attachment(self.block(number, len)),
            Act::Put(_, len) => call.has_wrong_bytes |= cx.take_attachment() != content(number, len),
            _ => unreachable!("only puts and gets are calls"),
        }
        Ok(())
    }

    fn open_log(self: &Arc<Self>, cx: &mut CallContext) -> Result<(), Status> {
        let (reader, writer) = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?.split();
        *self.log.lock().unwrap() = Some(Log { reader, _writer: writer, task: None });

        let store = self.clone();
        tokio::spawn(poll_fn(move |cx| if store.read_log(Some(cx.waker())) { Poll::Pending } else { Poll::Ready(()) }));
        Ok(())
    }

    /// Takes the messages that are ready, and returns true if the stream is still open. A handler passes no `task`.
    fn read_log(&self, task: Option<&Waker>) -> bool {
        let mut locked = self.log.lock().unwrap();
        let Some(log) = &mut *locked else { return false };
        // A handler takes the task's place as the stream's reader, so the task must poll again.
        if let Some(earlier) = std::mem::replace(&mut log.task, task.cloned()).filter(|_| task.is_none()) {
            earlier.wake();
        }

        let mut cx = Context::from_waker(task.unwrap_or(Waker::noop()));
        while let Poll::Ready(next) = Pin::new(&mut log.reader).poll_next(&mut cx) {
            let mut history = self.history();
            let record = &mut history.log;
            let Some(Ok(message)) = next else {
                record.end = Some(next.transpose().map(drop));
                *locked = None;
                return false;
            };
            let sent = record.sent.get(record.received).map(|len| content(record.received, *len));
            record.has_wrong_bytes |= sent != Some(message);
            record.received += 1;
        }
        true
    }
}
