//! Buffers that the application lends for an attachment, and can take back while it arrives.

use std::fmt;

use bytes::Bytes;
use ucrpc_transport::{
    __private::{RecvList, ReturnedList},
    RecvBuf,
};

use super::attachment::Attachment;
use super::list::{SharedList, too_long};
use super::options::CallOptions;
use super::response::RawResponse;
use crate::{Code, Status};

/// Buffers for one attachment, which their owner can take back at any time. They are filled one after the other.
///
/// With `receive_into` and `receive_into_list`, a transfer keeps its buffers until it has ended, which a paused peer can delay for
/// minutes. Use a loan if the memory must be free when a call has ended, for example because it belongs to a caller in another language.
///
/// ```
/// use ucrpc_rpc::call::{RawMessage, RecvLoan};
/// use ucrpc_rpc::{Channel, Status, client::Call};
/// use ucrpc_transport::RecvBuf;
///
/// /// Returns the buffers after a failure, too.
/// async fn get(call: Call<Channel, RawMessage, RawMessage>, into: Vec<RecvBuf>) -> (Vec<RecvBuf>, Option<Status>) {
///     let mut loan = RecvLoan::new(into);
///     let filled = match call.receive_into_loan(&loan).await {
///         Ok(mut response) => loan.finish(&mut response.raw).await,
///         Err(status) => Err(status),
///     };
///     match filled {
///         Ok(buffers) => (buffers, None),
///         Err(status) => (loan.take_back().await, Some(status)),
///     }
/// }
/// ```
///
/// # Copies
///
/// A loan takes the same copies as [a list](crate::client::Call::receive_into_list). In addition, UCX cannot stop a transfer, so it
/// receives into ucrpc's memory first, unless a buffer lies in a [`MemoryRegion`](ucrpc_transport::MemoryRegion).
pub struct RecvLoan {
    list: SharedList,
    returned: ReturnedList,
    /// Bytes of all buffers that the loan has.
    room: usize,
}

impl RecvLoan {
    /// Lends these buffers.
    pub fn new(buffers: Vec<RecvBuf>) -> Self {
        let (list, returned) = RecvList::lend_revocably(buffers);
        Self { room: list.room(), list: list.into(), returned }
    }

    /// Lets the attachment of a raw call's response arrive in the buffers. Pass that response to [`finish`](Self::finish). A typed call
    /// has [`receive_into_loan`](crate::client::Call::receive_into_loan).
    pub fn lend_to(&self, options: &mut CallOptions) {
        options.receive_into_list = Some(self.list.clone());
    }

    /// Returns the buffers with the attachment of `response`, each shortened to the bytes that it got. If the attachment has arrived
    /// elsewhere, this copies it and removes it from the response. The loan is empty afterwards.
    ///
    /// # Errors
    ///
    /// [`Code::EMSGSIZE`] if the attachment is longer than all buffers together. It then stays in the response.
    /// [`Code::ERPCTIMEDOUT`] if, at the call's deadline, UCX is still transferring the response to another attempt into a region.
    /// After both, the loan still has its buffers.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the loan keeps its buffers, and the response its attachment.
    pub async fn finish(&mut self, response: &mut RawResponse) -> Result<Vec<RecvBuf>, Status> {
        let buffers = self.fill(response.attachment.clone(), response.listed as usize).await?;
        response.attachment = Bytes::new();
        Ok(buffers)
    }

    /// Ends the loan, and returns the buffers at their full lengths. They may hold a part of an attachment, whose rest is discarded when it
    /// arrives. Dropping the loan does the same, and drops the buffers.
    ///
    /// The work is done when this function returns, on any thread and even if the dispatcher does not run. The only exception is
    /// a loan with memory of a region that UCX is transferring. The future then waits until that transfer has stopped, which takes as
    /// long as the peer is paused.
    pub fn take_back(self) -> impl Future<Output = Vec<RecvBuf>> + Send + Unpin {
        self.returned.take_back();
        self.returned
    }

    /// Receives the attachment of a request.
    pub(super) async fn receive(&mut self, attachment: &mut Attachment) -> Result<Vec<RecvBuf>, Status> {
        let len = attachment.len();
        self.check_room(len)?;
        match std::mem::take(attachment) {
            Attachment::Here(bytes) | Attachment::Short(bytes) => self.fill(bytes, 0).await,
            Attachment::AtClient(body) => {
                let used = || Status::new(Code::EINVAL, "the loan was used for another attachment: make a new one");
                body.fetch_list(self.list.take(len).ok_or_else(used)?).await?;
                self.fill(Bytes::new(), len).await
            }
        }
    }

    /// As [`SharedList::finish`], but stops the transfer of another attempt where that is possible.
    async fn fill(&mut self, attachment: Bytes, listed: usize) -> Result<Vec<RecvBuf>, Status> {
        self.check_room(attachment.len().max(listed))?;
        self.returned.take_back();
        let buffers = self.list.clone().finish(&mut self.returned, attachment, listed).await?;
        self.room = 0;
        Ok(buffers)
    }

    fn check_room(&self, len: usize) -> Result<(), Status> {
        if len > self.room { Err(too_long(len, self.room)) } else { Ok(()) }
    }
}

impl fmt::Debug for RecvLoan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecvLoan({} bytes)", self.room)
    }
}
