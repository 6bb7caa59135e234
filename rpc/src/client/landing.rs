//! Makes sure that a call with `receive_into` succeeds only with its attachment in that buffer, whoever has carried the call.

use bytes::Bytes;
use ucrpc_transport::__private::Lender;

use crate::call::CallOptions;
use crate::{Code, Status};

/// The buffer of a call, which its attempts borrow.
#[derive(Debug)]
pub(super) struct Landing {
    lender: Lender,
    /// The address of the buffer's first byte.
    start: usize,
    len: usize,
}

impl Landing {
    /// `None` if the call has no buffer.
    #[inline(always)]
    pub(super) fn of(options: &mut CallOptions) -> Option<Box<Self>> {
        if options.is_bare() { None } else { Self::lend(options) }
    }

    #[inline(never)]
    fn lend(options: &mut CallOptions) -> Option<Box<Self>> {
        let buf = options.receive_into.take()?;
        let start = buf.as_ptr().addr();
        let len = buf.len();
        let (lender, borrowed) = Lender::lend(buf);
        options.receive_into = Some(borrowed);
        Some(Box::new(Self { lender, start, len }))
    }

    /// Copies an attachment that has arrived elsewhere into the buffer. The call must have given that up.
    pub(super) fn settle(&self, attachment: &mut Bytes) -> Result<(), Status> {
        let len = attachment.len();
        if len == 0 || attachment.as_ptr().addr() == self.start {
            return Ok(());
        }
        if len > self.len {
            let text = format!(
                "the attachment has {len} bytes, and the buffer of `receive_into` {}: make that larger, or leave it out",
                self.len
            );
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        let text =
            "an earlier attempt of the call has kept the buffer of `receive_into`: call again with another buffer";
        let mut buf = self.lender.take_back().ok_or_else(|| Status::new(Code::ERESPONSE, text))?;
        buf.truncate(len);
        buf.as_mut_slice().copy_from_slice(attachment);
        *attachment = buf.freeze();
        Ok(())
    }
}
