//! Cuts the memory for a body into windows, so that its parts can be fetched at the same time.

use std::{collections::VecDeque, ptr::NonNull, sync::Arc};

use crate::{buffer::Target, memory::gather::copy_across};

/// The memory of a target that no window has got yet.
pub(crate) struct Windows {
    owner: Arc<Target>,
    is_pinned: bool,
    /// It is empty from the beginning if the application has taken the memory back.
    rest: VecDeque<NonNull<[u8]>>,
    left: usize,
}

/// The memory for consecutive bytes of a body. It keeps the whole target from returning to its owner, if that [is pinned](Target::pin).
pub(crate) struct Window {
    owner: Arc<Target>,
    is_pinned: bool,
    spans: Vec<NonNull<[u8]>>,
    len: usize,
}

impl Windows {
    pub(crate) fn new(mut target: Target) -> Self {
        let (is_pinned, left) = (target.pin(), target.left());
        let rest = target.missing().slices(usize::MAX).map(NonNull::from).collect();
        // Moving a target does not move its bytes, and nothing uses it while it is shared.
        Self { owner: Arc::new(target), is_pinned, rest, left }
    }

    /// The window for the next `len` bytes. It is shorter if the body ends before.
    pub(crate) fn next(&mut self, len: usize) -> Window {
        let len = len.min(self.left);
        self.left -= len;
        let (mut spans, mut needed) = (Vec::new(), len);
        while let Some(span) = (needed > 0).then(|| self.rest.pop_front()).flatten() {
            if span.len() > needed {
                // The application may have freed the memory, so the pointer need not be inside an allocation.
                let behind = span.cast::<u8>().map_addr(|start| start.saturating_add(needed));
                self.rest.push_front(NonNull::slice_from_raw_parts(behind, span.len() - needed));
            }
            spans.push(NonNull::slice_from_raw_parts(span.cast(), span.len().min(needed)));
            needed = needed.saturating_sub(span.len());
        }
        Window { owner: self.owner.clone(), is_pinned: self.is_pinned, spans, len }
    }

    /// Returns true if all memory has been given to windows, and they have all been dropped.
    pub(crate) fn are_done(&self) -> bool {
        self.left == 0 && Arc::strong_count(&self.owner) == 1
    }

    /// The target, unless a window still has a part of it.
    pub(crate) fn into_target(self) -> Option<Target> {
        Arc::into_inner(self.owner)
    }
}

impl Window {
    /// Copies the window's bytes into it, unless the application has taken the memory back.
    pub(crate) fn fill(&mut self, bytes: &[u8]) {
        self.owner.while_lent(|| {
            // SAFETY: the owner still has the buffers, and nobody reaches them through it while it is shared. Each byte is in one span
            // of one window, and this one is borrowed by `&mut`.
            copy_across(bytes, self.spans.iter_mut().map(|span| unsafe { span.as_mut() }));
        });
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory, if it lies in one buffer, and UCX may write to it.
    pub(super) fn contiguous(&mut self) -> Option<&mut [u8]> {
        let ([span], true) = (&mut self.spans[..], self.is_pinned) else { return None };
        // SAFETY: as in `fill`. A pinned owner has its buffers for as long as it lives.
        Some(unsafe { span.as_mut() })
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
            window.fill(&[number; 3]);
        }
        let Poll::Ready(buffers) = poll() else { panic!("no window is left") };
        assert_eq!(
            buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>(),
            [&[1, 1, 2][..], &[], &[2, 2, 3, 3], &[4, 0]]
        );
    }

    #[test]
    fn a_list_that_is_taken_back_gets_no_more_bytes() {
        let (list, mut returned) = RecvList::lend_revocably(vec![vec![0; 6].into()]);
        let mut windows = Windows::new(Target::new(Buffers::List(list), 6).expect("it fits"));
        let [mut early, mut late] = [2, 2].map(|len| windows.next(len));
        assert!(early.contiguous().is_none());
        early.fill(&[1; 2]);
        returned.take_back();
        let Poll::Ready(buffers) = Pin::new(&mut returned).poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("ucx has no pointer to it")
        };
        late.fill(&[2; 2]);
        assert_eq!(buffers[0].as_slice(), [1, 1, 0, 0, 0, 0]);
        drop((buffers, early, late));
        windows.next(2).fill(&[3; 2]);
        assert!(windows.are_done());
    }
}
