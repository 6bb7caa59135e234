//! What a call of a concurrent server waits for before it can start: a worker that decompresses its message, and a place.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::decoded::weigh_queued;
use super::decompress::{self, Explain};
use super::limits::{Exceeded, Taken};
use crate::Status;
use crate::codec::CompressType;
use crate::server::method_id::MethodRef;
use crate::server::shared::ServerInner;
use crate::service::RequestLayout;

/// A call's place, and its message after decompression.
pub(in crate::server) type Prepared = (Taken, Bytes);

pub(in crate::server) type Preparing = Pin<Box<dyn Future<Output = Result<Prepared, Status>> + Send>>;

/// The request of a call that has no place.
pub(in crate::server) struct Waiting {
    server: Arc<ServerInner>,
    message: Bytes,
    /// The bytes of its attachment, metadata and ids.
    held_len: usize,
    /// What the server counts for it.
    bytes: usize,
    /// Dropped when the wait is over.
    _over: Option<oneshot::Sender<()>>,
}

/// Says that too many calls wait for a place. The protocol must take no more from this connection until `over` is ready, or else
/// refuse the call.
pub(in crate::server) struct QueueFull {
    pub(in crate::server) exceeded: Exceeded,
    pub(in crate::server) over: oneshot::Receiver<()>,
}

impl Waiting {
    pub(in crate::server) fn new(
        server: Arc<ServerInner>,
        message: Bytes,
        held_len: usize,
    ) -> (Self, Option<QueueFull>) {
        let bytes = message.len() + held_len;
        let channel = server.admission.enqueue(bytes).map(|exceeded| {
            let (tell, over) = oneshot::channel();
            (tell, QueueFull { exceeded, over })
        });
        let (tell, full) = channel.unzip();
        (Self { server, message, held_len, bytes, _over: tell }, full)
    }

    /// Decompresses the message if it is compressed `how`, and waits for a place.
    pub(in crate::server) async fn prepare(
        self,
        called: MethodRef,
        layout: Option<&'static RequestLayout>,
        how: CompressType,
        explain: Explain,
    ) -> Result<Prepared, Status> {
        let server = &self.server;
        // The permit stands for the decompressed bytes until they count with their call.
        let (message, _permit) = match how {
            CompressType::None => (self.message.clone(), None),
            _ => {
                let unpacked = decompress::on_workers(server, how, self.message.clone(), explain).await;
                unpacked.map(|(message, permit)| (message, Some(permit))).map_err(|status| server.refusal(status))?
            }
        };
        let bytes = weigh_queued(server, layout, &message).await? + self.held_len;
        let place = server.admission.wait(called.service.name, called.method, bytes).await;
        let taken = place.map_err(|exceeded| server.refused(server.admission.refusal(exceeded)))?;
        Ok((taken, message))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.server.admission.dequeue(self.bytes);
    }
}
