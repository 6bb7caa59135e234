//! The attachment of a request, which may still be at the client, and the lists of buffers that take attachments.

use bytes::Bytes;
use ucrpc_transport::{
    PendingBody, RecvBuf,
    gather::{Memory, scatter},
};

use crate::{Code, Status};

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
        match self {
            Self::Here(bytes) if !bytes.is_empty() => Self::Short(bytes),
            other => other,
        }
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
    pub(super) async fn receive_list(&mut self, list: BufferList) -> Result<Vec<RecvBuf>, Status> {
        let len = self.len();
        let list = list.cut_to(len)?;
        // The transports receive into contiguous memory. The application's own buffers bound its length.
        let whole = match std::mem::take(self) {
            Self::Here(bytes) | Self::Short(bytes) => bytes,
            Self::AtClient(body) => {
                let buffer = match Memory::new(len) {
                    Memory::Own(buf) => RecvBuf::Bytes(buf),
                    Memory::Pool(buf) => RecvBuf::Pool(buf),
                };
                body.fetch(buffer).await?.freeze()
            }
        };
        Ok(list.fill(&whole))
    }
}

/// Buffers that take one attachment, each the part that follows the previous one's.
pub(crate) struct BufferList(Vec<RecvBuf>);

impl BufferList {
    pub(crate) fn new(buffers: Vec<impl Into<RecvBuf>>) -> Self {
        Self(buffers.into_iter().map(Into::into).collect())
    }

    /// Shortens the buffers to `len` bytes in total. Fails if they have fewer.
    pub(crate) fn cut_to(mut self, len: usize) -> Result<Self, Status> {
        let mut left = len;
        for buffer in &mut self.0 {
            buffer.truncate(left);
            left -= buffer.len();
        }
        if left > 0 {
            let text = format!("the attachment has {len} bytes, and the list of buffers {}", len - left);
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        Ok(self)
    }

    pub(crate) fn fill(mut self, attachment: &[u8]) -> Vec<RecvBuf> {
        scatter(attachment, self.0.iter_mut().map(RecvBuf::as_mut_slice));
        self.0
    }
}

/// Short attachments cause this panic, too. Otherwise only a large one would reveal the mistake.
#[cold]
fn wrong_way() -> ! {
    panic!("this method receives its attachments on demand: use `receive_attachment`")
}
