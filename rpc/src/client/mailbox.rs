//! Where the answer to an attempt waits for its caller.
//!
//! Each attempt has a mailbox of its own, so polling a call touches nothing that other calls use.

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use ucrpc_transport::lock::Mutex;

use crate::Status;
use crate::call::Decoded;

/// How many empty mailboxes a thread keeps for its next calls.
const SPARES: usize = 128;

thread_local!(static SPARE: RefCell<Vec<Mailbox>> = const { RefCell::new(Vec::new()) });

/// The answer to an attempt.
#[derive(Debug)]
pub(super) enum Answer {
    /// Decoded by the reader.
    Decoded(Result<Decoded, Status>),
    /// A head and a body, compressed or with a checksum. The caller decodes them on its own thread.
    Packed(Bytes, Bytes),
    /// The connection ended.
    Lost(Status),
}

/// What a caller finds.
pub(super) enum Mail {
    /// With the bytes of its frame.
    Answer(Answer, u64),
    /// The timer has fired, perhaps for an earlier attempt that had this mailbox.
    Reminder,
    Nothing,
}

/// The caller has one handle. The table of its connection has the other, and gives it to whoever ends the attempt.
#[derive(Clone, Default)]
pub(super) struct Mailbox(Arc<Mutex<Content>>);

#[derive(Default)]
struct Content {
    answer: Option<Answer>,
    bytes: u64,
    has_reminder: bool,
    waker: Option<Waker>,
}

impl Mailbox {
    #[inline]
    pub(super) fn new() -> Self {
        SPARE.try_with(|spare| spare.borrow_mut().pop()).ok().flatten().unwrap_or_default()
    }

    /// Leaves the mailbox to a later attempt. Its answer must have been taken, because then no other one can arrive.
    #[inline]
    pub(super) fn recycle(self) {
        _ = SPARE.try_with(|spare| {
            let spare = &mut *spare.borrow_mut();
            if spare.len() < SPARES {
                spare.push(self);
            }
        });
    }

    /// Leaves the answer, which came in a frame of so many bytes, and wakes the caller.
    #[inline]
    pub(super) fn deliver(self, answer: Answer, bytes: u64) {
        let mut content = self.0.lock();
        // It was `None`. An assignment would move the answer once more, around a call of the destructor.
        std::mem::forget(content.answer.replace(answer));
        content.bytes = bytes;
        let waker = content.waker.take();
        drop(content);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Wakes the caller without an answer.
    pub(super) fn remind(self) {
        let mut content = self.0.lock();
        content.has_reminder = true;
        let waker = content.waker.take();
        drop(content);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Takes what has come. Without an answer, this also registers the caller.
    #[inline]
    pub(super) fn poll(&self, cx: &Context<'_>) -> Mail {
        let content = &mut *self.0.lock();
        if let Some(answer) = content.answer.take() {
            return Mail::Answer(answer, content.bytes);
        }
        match &mut content.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            None => content.waker = Some(cx.waker().clone()),
        }
        if std::mem::take(&mut content.has_reminder) { Mail::Reminder } else { Mail::Nothing }
    }

    /// Returns true if there is no answer yet. The caller is running, and so need not be woken.
    #[inline]
    pub(super) fn is_awaited_in_place(&self) -> bool {
        let mut content = self.0.lock();
        content.waker = None;
        content.answer.is_none()
    }
}
