//! The sending half of a call's stream. It takes the request out of h2 when the call ends.
//!
//! h2 keeps the data of a stream that was only dropped until it can write again, which a server that hangs never allows. An explicit
//! reset frees the data at once, but only if the stream is open: otherwise h2 keeps the data, and even sends it later. So h2 gets no
//! more than [`EAGER`] bytes before it has opened the stream, and only an open stream with data is reset explicitly.
//!
//! h2 does not report when it has written something. It does drop the bytes then, so their owners stand in for that report.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Either, select},
};
use h2::{
    Reason, SendStream,
    client::{ResponseFuture, SendRequest},
};
use hyper::{
    Request,
    header::{self, HeaderValue},
};
use tokio::sync::oneshot;
use ucrpc_rpc::{Code, Status};
use ucrpc_transport::{__private::ProtocolWaker, Dispatcher};

use super::backlog::Permit;
use crate::{
    grpc::messages,
    http2::{broken, room},
};

/// The longest request that h2 gets together with its headers, in bytes. That saves spawning a task.
const EAGER: usize = 64 << 10;

pub(super) struct Outflow {
    stream: SendStream<Bytes>,
    protocol: Arc<ProtocolWaker>,
    /// Alive while h2 has the stream's headers. HPACK's table keeps those of one stream for longer, so only its end proves something.
    headers: Weak<Permit>,
    /// Flow control has given the stream room, so it is open.
    has_had_room: bool,
    /// The last piece of each message holds a clone while h2 has it.
    unsent: Arc<()>,
    is_finished: bool,
    /// The reason of the reset, if the call ends before all its requests have left.
    reset: Reason,
}

/// Keeps an [`Outflow`] until its call ends.
#[expect(dead_code, reason = "the fields only act when they are dropped")]
pub(super) enum Sending {
    Done(Outflow),
    /// A task is sending. It ends when this is dropped, and leaves the outflow here when it has finished.
    InTask(oneshot::Receiver<Outflow>),
}

/// Bytes that keep `T` alive.
struct Tracked<T> {
    bytes: Bytes,
    _tracker: Arc<T>,
}

impl<T> AsRef<[u8]> for Tracked<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn tracked<T: Send + Sync + 'static>(bytes: Bytes, tracker: Arc<T>) -> Bytes {
    Bytes::from_owner(Tracked { bytes, _tracker: tracker })
}

impl Outflow {
    /// Gives h2 the headers of a new stream. They hold `permit` until they have been written.
    pub(super) fn open(
        requests: &mut SendRequest<Bytes>,
        protocol: Arc<ProtocolWaker>,
        mut head: Request<()>,
        permit: Permit,
    ) -> Result<(ResponseFuture, Self), Status> {
        let permit = Arc::new(permit);
        let headers = Arc::downgrade(&permit);
        let trailers = HeaderValue::from_maybe_shared(tracked(Bytes::from_static(b"trailers"), permit));
        let trailers = trailers.map_err(|_| Code::EINTERNAL)?;
        head.headers_mut()
            .try_insert(header::TE, trailers)
            .map_err(|_| Status::invalid_argument("too much metadata"))?;
        let (response, stream) = requests.send_request(head, false).map_err(broken)?;
        let unsent = Arc::default();
        let reset = Reason::CANCEL;
        Ok((response, Self { stream, protocol, headers, has_had_room: false, unsent, is_finished: false, reset }))
    }

    /// Prepares for a stream of requests. tonic's handlers take `CANCEL` for the regular end of such a stream, and would accept half
    /// an upload, so one that breaks off gets another reason.
    pub(super) fn for_upload(mut self) -> Self {
        self.reset = Reason::INTERNAL_ERROR;
        self
    }

    /// Sends the only message of a call, whether or not the caller is polled. If that fails, the response says why.
    pub(super) fn send_only(mut self, pieces: Vec<Bytes>, dispatcher: &Dispatcher) -> Sending {
        if pieces.iter().map(Bytes::len).sum::<usize>() <= EAGER {
            let _ = self.queue(pieces, true);
            return Sending::Done(self);
        }
        let (keep, kept) = oneshot::channel();
        dispatcher.spawn_task(move || {
            while_wanted(keep, async move {
                let _ = self.send(pieces, true).await;
                Some(self)
            })
        });
        Sending::InTask(kept)
    }

    /// Waits until the server has room for more, and then gives h2 the pieces.
    pub(super) async fn send(&mut self, pieces: Vec<Bytes>, is_end: bool) -> Result<(), Status> {
        // There mostly is room, and a wait would cost more than the message.
        if room(&mut self.stream).now_or_never().transpose()?.is_none() {
            self.protocol.wait(pin!(room(&mut self.stream))).await?;
        }
        self.has_had_room = true;
        self.queue(pieces, is_end)
    }

    fn queue(&mut self, mut pieces: Vec<Bytes>, is_end: bool) -> Result<(), Status> {
        if let Some(last) = pieces.last_mut() {
            *last = tracked(std::mem::take(last), self.unsent.clone());
        }
        messages::send(&mut self.stream, pieces, is_end)?;
        self.is_finished = is_end;
        Ok(())
    }

    /// Ends a stream of requests, unless the stream has failed.
    pub(super) fn finish(&mut self) {
        self.is_finished = self.stream.send_data(Bytes::new(), true).is_ok();
    }

    /// Waits until the server has reset the stream, or the connection has ended.
    pub(super) async fn failed(&mut self) {
        let _ = poll_fn(|cx| self.stream.poll_reset(cx)).await;
    }
}

impl Drop for Outflow {
    fn drop(&mut self) {
        let is_open = self.has_had_room || self.headers.strong_count() == 0;
        // Without a reset, a server might wait for the rest of the requests, as long as the caller keeps the response.
        if !self.is_finished || (is_open && Arc::strong_count(&self.unsent) > 1) {
            self.stream.send_reset(self.reset);
        }
    }
}

/// Runs `sending` until the receiver of `keep` is dropped, and leaves the outflow with that receiver.
pub(super) async fn while_wanted(mut keep: oneshot::Sender<Outflow>, sending: impl Future<Output = Option<Outflow>>) {
    let outflow = match select(pin!(keep.closed()), pin!(sending)).await {
        Either::Left(_) => None,
        Either::Right((outflow, _)) => outflow,
    };
    if let Some(outflow) = outflow {
        drop(keep.send(outflow));
    }
}
