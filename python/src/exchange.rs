//! What a call on its dispatcher shares with its handler in Python.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use ucrpc::{
    Metadata, Status, Streaming,
    raw::wire::{MessageBuf, Segments},
};

use crate::{item::Item, lock::lock};

pub(crate) enum Body {
    One(MessageBuf),
    Many(Streaming<Item>),
}

/// What travels with a response.
pub(crate) struct Extras {
    pub(crate) metadata: Metadata,
    pub(crate) attachment: Segments,
}

pub(crate) type Answer = Result<(Body, Option<Extras>), Status>;

#[derive(Default)]
struct Slot {
    answer: Option<Answer>,
    call: Option<Waker>,
}

#[derive(Default)]
pub(crate) struct Exchange {
    slot: Mutex<Slot>,
    is_answered: AtomicBool,
    is_cancelled: AtomicBool,
}

impl Exchange {
    /// Only the first answer counts.
    pub(crate) fn answer(&self, answer: Answer) {
        if self.is_answered.swap(true, Relaxed) {
            return;
        }
        let mut slot = lock(&self.slot);
        if self.is_cancelled() {
            return;
        }
        slot.answer = Some(answer);
        let call = slot.call.take();
        drop(slot);
        call.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn poll_answer(&self, cx: &Context<'_>) -> Poll<Answer> {
        let mut slot = lock(&self.slot);
        let answer = slot.answer.take();
        slot.call = answer.is_none().then(|| cx.waker().clone());
        answer.map_or(Poll::Pending, Poll::Ready)
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_answered.load(Relaxed)
    }

    /// Drops the answer, now or when it comes. The producer of its stream would otherwise wait for a reader for ever.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
        let unwanted = lock(&self.slot).answer.take();
        drop(unwanted);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Relaxed)
    }
}
