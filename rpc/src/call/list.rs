//! Lists of buffers that take one attachment, each buffer the bytes that follow the previous one's.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Poll, ready},
};

use bytes::Bytes;
use ucrpc_transport::{
    __private::{Mutex, RecvList, ReturnedList, gather::scatter},
    Dispatcher, RecvBuf,
};

use super::Deadline;
use crate::{Code, Status};

/// Shortens the buffers to `len` bytes in total. Fails if they have fewer.
pub(super) fn cut_to(mut list: Vec<RecvBuf>, len: usize) -> Result<Vec<RecvBuf>, Status> {
    let mut left = len;
    for buffer in &mut list {
        buffer.truncate(left);
        left -= buffer.len();
    }
    if left > 0 {
        return Err(too_long(len, len - left));
    }
    Ok(list)
}

pub(super) fn too_long(len: usize, room: usize) -> Status {
    Status::new(Code::EMSGSIZE, format!("the attachment has {len} bytes, and the list of buffers {room}"))
}

pub(super) fn fill(mut list: Vec<RecvBuf>, attachment: &[u8]) -> Vec<RecvBuf> {
    if !attachment.is_empty() {
        scatter(attachment, list.iter_mut().map(RecvBuf::as_mut_slice));
    }
    list
}

/// The caller's memory for the attachment of a response.
pub(crate) enum ResponseMemory {
    Buffer(RecvBuf),
    List(SharedList),
}

/// A caller's list, which at most one response takes. The caller keeps a clone, so that it gets the list back wherever the call's
/// options have stayed.
#[derive(Clone)]
pub(crate) struct SharedList(Arc<Mutex<State>>);

struct State {
    unused: Option<RecvList>,
    /// The deadline of the last attempt that could take the list, and a dispatcher to wait on.
    limit: Option<(Deadline, Dispatcher)>,
}

impl SharedList {
    pub(crate) fn new(buffers: Vec<RecvBuf>) -> (Self, ReturnedList) {
        let (list, returned) = RecvList::lend(buffers);
        (list.into(), returned)
    }

    pub(crate) fn set_deadline(&self, deadline: Deadline, dispatcher: &Dispatcher) {
        self.0.lock().limit = Some((deadline, dispatcher.clone()));
    }

    /// Takes the list for an attachment of `len` bytes, if it is unused and long enough.
    pub(crate) fn take(&self, len: usize) -> Option<RecvList> {
        self.0.lock().unused.take_if(|list| list.room() >= len)
    }

    /// Returns the buffers with the attachment of a response, of which they have got `listed` bytes directly.
    ///
    /// The response to another attempt may still be arriving in them. This waits for that until the deadline.
    pub(crate) async fn finish(
        self,
        mut returned: impl Future<Output = Vec<RecvBuf>> + Unpin,
        attachment: Bytes,
        listed: usize,
    ) -> Result<Vec<RecvBuf>, Status> {
        drop(self.take(0));
        let (limit, mut sleep) = (self.0.lock().limit.take(), None);
        let list = std::future::poll_fn(|cx| {
            if let Poll::Ready(list) = Pin::new(&mut returned).poll(cx) {
                return Poll::Ready(Ok(list));
            }
            let Some((Some(at), dispatcher)) = limit.as_ref().map(|(deadline, on)| (deadline.instant(), on)) else {
                return Poll::Pending;
            };
            ready!(Pin::new(sleep.get_or_insert_with(|| dispatcher.sleep_until(at))).poll(cx));
            Poll::Ready(Err(Status::new(
                Code::ERPCTIMEDOUT,
                "another attempt's response is still arriving in the list of buffers: its server may be paused, so call again with other buffers",
            )))
        });
        let len = if attachment.is_empty() { listed } else { attachment.len() };
        Ok(fill(cut_to(list.await?, len)?, &attachment))
    }
}

impl From<RecvList> for SharedList {
    fn from(list: RecvList) -> Self {
        Self(Arc::new(Mutex::new(State { unused: Some(list), limit: None })))
    }
}

impl fmt::Debug for SharedList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedList")
    }
}

#[cfg(test)]
mod tests {
    use std::{
        task::{Context, Waker},
        time::{Duration, Instant},
    };

    use ucrpc_transport::DispatcherConfig;

    use super::*;

    fn lend() -> (SharedList, ReturnedList) {
        SharedList::new(vec![vec![0; 2].into(), vec![0; 2].into()])
    }

    fn contents(list: &[RecvBuf]) -> Vec<&[u8]> {
        list.iter().map(RecvBuf::as_slice).collect()
    }

    #[tokio::test]
    async fn a_list_returns_although_a_layer_keeps_the_options() {
        let (list, returned) = lend();
        let kept = list.clone();
        assert!(kept.take(5).is_none(), "it is too short");
        let filled = list.finish(returned, Bytes::from_static(b"abc"), 0).await.unwrap();
        assert_eq!(contents(&filled), [&b"ab"[..], b"c"]);
        assert!(kept.take(0).is_none());
    }

    #[tokio::test]
    async fn the_winning_response_waits_for_the_transfer_of_another_until_the_deadline() {
        let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
        for (timeout, is_late) in [(Duration::from_secs(3600), false), (Duration::from_millis(20), true)] {
            let (list, returned) = lend();
            let mut in_transfer = list.take(4);
            list.set_deadline(Deadline::after(Instant::now(), timeout), &dispatcher);
            let mut finish = std::pin::pin!(list.finish(returned, Bytes::from_static(b"a"), 0));
            if !is_late {
                assert!(finish.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                assert!(in_transfer.take().is_some());
            }
            match finish.await {
                Ok(filled) => assert!(!is_late && contents(&filled) == [&b"a"[..], b""]),
                Err(status) => assert!(is_late && status.code() == Code::ERPCTIMEDOUT, "{status}"),
            }
        }
        dispatcher.shutdown();
    }
}
