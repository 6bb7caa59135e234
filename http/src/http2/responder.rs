//! The server's half of a stream.

use std::{future::poll_fn, pin::Pin, task::Poll};

use bytes::Bytes;
use h2::{Reason, SendStream, server::SendResponse};
use hyper::Response;
use ucrpc_rpc::Status;

use super::broken;

/// Sends a response. Dropping it before the end resets the stream.
pub(crate) struct Responder {
    respond: SendResponse<Bytes>,
    /// `None` before the headers.
    pub(crate) body: Option<SendStream<Bytes>>,
}

impl Responder {
    pub(super) fn new(respond: SendResponse<Bytes>) -> Self {
        Self { respond, body: None }
    }

    /// Waits for `work`, unless the client gives up.
    pub(crate) fn unless_reset<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> impl Future<Output = Result<T, Status>> {
        poll_fn(move |cx| {
            let reset = match &mut self.body {
                Some(body) => body.poll_reset(cx),
                None => self.respond.poll_reset(cx),
            };
            match reset {
                Poll::Ready(_) => Poll::Ready(Err(Status::cancelled("the caller gave up"))),
                Poll::Pending => work.as_mut().poll(cx),
            }
        })
    }

    /// Sends the headers.
    pub(crate) fn begin(&mut self, head: Response<()>, is_end: bool) -> Result<&mut SendStream<Bytes>, Status> {
        Ok(self.body.insert(self.respond.send_response(head, is_end).map_err(broken)?))
    }

    /// Tells the client that nothing has happened, so that it may send the request elsewhere.
    pub(crate) fn refuse(&mut self) {
        self.respond.send_reset(Reason::REFUSED_STREAM);
    }
}
