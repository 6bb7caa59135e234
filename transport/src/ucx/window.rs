//! Cuts the memory for a body into windows, so that its parts can be fetched at the same time.

use std::{collections::VecDeque, ptr::NonNull, sync::Arc};

use crate::buffer::Target;

/// The memory of a target that no window has got yet.
pub(crate) struct Windows {
    owner: Arc<Target>,
    rest: VecDeque<NonNull<[u8]>>,
}

/// The memory for consecutive bytes of a body. It keeps the whole target from returning to its owner.
pub(crate) struct Window {
    _owner: Arc<Target>,
    spans: Vec<NonNull<[u8]>>,
}

impl Windows {
    pub(crate) fn new(mut target: Target) -> Self {
        let rest = target.missing(usize::MAX).map(NonNull::from).collect();
        // Moving a target does not move its bytes, and nothing uses it while it is shared.
        Self { owner: Arc::new(target), rest }
    }

    /// The window for the next `len` bytes. It is shorter if the body ends before.
    pub(crate) fn next(&mut self, mut len: usize) -> Window {
        let mut spans = Vec::new();
        while let Some(span) = (len > 0).then(|| self.rest.pop_front()).flatten() {
            if span.len() > len {
                // SAFETY: `len` is within the span.
                let behind = unsafe { span.cast::<u8>().add(len) };
                self.rest.push_front(NonNull::slice_from_raw_parts(behind, span.len() - len));
            }
            spans.push(NonNull::slice_from_raw_parts(span.cast(), span.len().min(len)));
            len = len.saturating_sub(span.len());
        }
        Window { _owner: self.owner.clone(), spans }
    }

    /// Returns true if all memory has been given to windows, and they have all been dropped.
    pub(crate) fn are_done(&self) -> bool {
        self.rest.is_empty() && Arc::strong_count(&self.owner) == 1
    }

    /// The target, unless a window still has a part of it.
    pub(crate) fn into_target(self) -> Option<Target> {
        Arc::into_inner(self.owner)
    }
}

impl Window {
    pub(super) fn slices(&mut self) -> impl Iterator<Item = &mut [u8]> {
        // SAFETY: the owner keeps the buffers alive, and nobody reaches them through it while it is shared. Each byte is in one span
        // of one window, and this one is borrowed by `&mut`.
        self.spans.iter_mut().map(|span| unsafe { span.as_mut() })
    }

    pub(super) fn len(&self) -> usize {
        self.spans.iter().map(|span| span.len()).sum()
    }

    /// The memory, if it lies in one buffer.
    pub(super) fn contiguous(&mut self) -> Option<&mut [u8]> {
        if self.spans.len() == 1 { self.slices().next() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::Pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::buffer::{Buffers, RecvBuf, RecvList};

    #[test]
    fn a_list_returns_only_when_its_last_window_is_gone() {
        let (list, mut returned) = RecvList::lend([3, 0, 4, 2].map(|len| vec![0; len].into()).into());
        let mut windows = Windows::new(Target::new(Buffers::List(list), 8).expect("it fits"));
        let mut all = [2, 3, 2, 9].map(|len| windows.next(len));
        let shapes = all.each_mut().map(|window| (window.len(), window.contiguous().is_some()));
        assert_eq!(shapes, [(2, true), (3, false), (2, true), (1, true)]);
        assert!(!windows.are_done() && windows.into_target().is_none());
        let mut poll = || Pin::new(&mut returned).poll(&mut Context::from_waker(Waker::noop()));
        for (number, mut window) in (1..).zip(all) {
            assert!(poll().is_pending());
            window.slices().for_each(|slice| slice.fill(number));
        }
        let Poll::Ready(buffers) = poll() else { panic!("no window is left") };
        assert_eq!(
            buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>(),
            [&[1, 1, 2][..], &[], &[2, 2, 3, 3], &[4, 0]]
        );
    }
}
