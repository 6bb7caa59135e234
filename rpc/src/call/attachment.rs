//! The attachment of a request, which may still be at the client.

use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{
    __private::{Patience, RecvList},
    PendingBody, RecvBuf,
};

use super::list::{cut_to, fill};
use crate::{Code, Status};

/// How long a connection waits for a handler that has neither asked for its attachment nor awaited anything, because it waits for a
/// thread or for its place, or computes. A busy runtime starts a task well within this time, and a longer wait costs more than a copy.
const START_PATIENCE: Duration = Duration::from_millis(50);

/// The attachment of a request, as its handler sees it.
#[derive(Debug)]
pub(crate) enum Attachment {
    Here(Bytes),
    /// As `Here`, for a method that receives attachments on demand. This one was too short to be left at the client.
    Short(Bytes),
    AtClient(PendingBody),
}

impl Default for Attachment {
    fn default() -> Self {
        Self::Here(Bytes::new())
    }
}

impl Attachment {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Here(bytes) | Self::Short(bytes) => bytes.len(),
            Self::AtClient(body) => usize::try_from(body.len()).unwrap_or(usize::MAX),
        }
    }

    /// The bytes that have arrived.
    pub(crate) fn arrived(&self) -> &[u8] {
        match self {
            Self::Here(bytes) | Self::Short(bytes) => bytes,
            Self::AtClient(_) => &[],
        }
    }

    /// For a method that receives attachments on demand.
    pub(crate) fn on_demand(self) -> Self {
        self.patience().inspect(|patience| patience.end(START_PATIENCE));
        match self {
            Self::Here(bytes) if !bytes.is_empty() => Self::Short(bytes),
            other => other,
        }
    }

    /// Limits how long the connection waits for the handler, if the attachment is still at the client.
    pub(crate) fn patience(&self) -> Option<Patience> {
        if let Self::AtClient(body) = self { Some(Patience::of(body)) } else { None }
    }

    /// The bytes, for a method that does not receive them on demand.
    pub(super) fn get(&self) -> &Bytes {
        match self {
            Self::Here(bytes) => bytes,
            Self::Short(_) | Self::AtClient(_) => wrong_way(),
        }
    }

    pub(super) fn take(&mut self) -> Bytes {
        match self {
            Self::Here(bytes) => std::mem::take(bytes),
            Self::Short(_) | Self::AtClient(_) => wrong_way(),
        }
    }

    /// Puts the attachment into `buffer`, and shortens that.
    pub(super) async fn receive(&mut self, mut buffer: RecvBuf) -> Result<RecvBuf, Status> {
        let len = self.len();
        if buffer.len() < len {
            let text = format!("the attachment has {len} bytes, and the buffer {}", buffer.len());
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        match std::mem::replace(self, Self::Here(Bytes::new())) {
            Self::AtClient(body) => Ok(body.fetch(buffer).await?),
            Self::Here(bytes) | Self::Short(bytes) => {
                buffer.truncate(len);
                buffer.as_mut_slice().copy_from_slice(&bytes);
                Ok(buffer)
            }
        }
    }

    /// Puts the attachment into the buffers of `list`, and shortens those.
    pub(super) async fn receive_list(&mut self, list: Vec<RecvBuf>) -> Result<Vec<RecvBuf>, Status> {
        let list = cut_to(list, self.len())?;
        match std::mem::take(self) {
            Self::Here(bytes) | Self::Short(bytes) => Ok(fill(list, &bytes)),
            Self::AtClient(body) => {
                let (list, returned) = RecvList::lend(list);
                body.fetch_list(list).await?;
                Ok(returned.await)
            }
        }
    }
}

/// Short attachments cause this panic, too. Otherwise only a large one would reveal the mistake.
#[cold]
fn wrong_way() -> ! {
    panic!("this method receives its attachments on demand: use `receive_attachment`")
}
