//! Copies a large frame into a buffer, piece by piece. That takes long, so it happens outside of the pool's lock.

use std::{io, os::fd::OwnedFd, sync::Arc};

use super::{record::Use, segment::OwnSegment};

/// What happens to the sender's page tables during a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Paging {
    /// Nothing but faults changes them.
    Untouched,
    /// Each piece is mapped before its copy, and stays so.
    In,
    /// Each piece is also unmapped after its copy, so that it counts only in the resident memory of its receiver.
    InAndOut,
}

/// A frame on its way into a buffer.
pub(super) struct Filling {
    pub(super) used: Use,
    /// The pool does not count the buffer as free while this reference exists.
    segment: Arc<OwnSegment>,
    /// The descriptor of a new buffer, until the peer has it. The pages are taken from the system as the buffer is filled.
    pub(super) hidden: Option<OwnedFd>,
    paging: Paging,
    /// The next byte comes from here: the number of the part, and the place in it.
    from: (usize, usize),
    /// Bytes that are copied, of how many.
    done: usize,
    len: usize,
    /// Bytes of the buffer that have pages.
    paged: usize,
}

impl Filling {
    pub(super) fn new(
        used: Use,
        segment: Arc<OwnSegment>,
        hidden: Option<OwnedFd>,
        len: usize,
        paging: Paging,
    ) -> Self {
        let paged = if hidden.is_some() { 0 } else { segment.len() };
        Self { used, segment, hidden, paging, from: (0, 0), done: 0, len, paged }
    }

    pub(super) fn is_done(&self) -> bool {
        self.done == self.len && self.paged == self.segment.len()
    }

    /// Copies up to `most` more bytes of the numbered parts.
    ///
    /// # Errors
    /// The system gives no pages for a new buffer.
    pub(super) fn fill<'a>(&mut self, part: impl Fn(usize) -> Option<&'a [u8]>, most: usize) -> io::Result<()> {
        if let Some(fd) = self.hidden.as_ref().filter(|_| self.paged < self.segment.len()) {
            let more = most.min(self.segment.len() - self.paged);
            self.segment.take_pages(fd, self.paged..self.paged + more)?;
            self.paged += more;
        }
        let start = self.done;
        let end = start.saturating_add(most).min(self.len).min(self.paged);
        if self.paging != Paging::Untouched {
            self.segment.page_in(start..end);
        }
        while self.done < end {
            let (number, at) = self.from;
            let bytes = part(number).expect("the parts are as long as the frame");
            let piece = &bytes[at..bytes.len().min(at + end - self.done)];
            // SAFETY: the pool gives a buffer to one filling at a time, which is borrowed by `&mut`. The peer has released it, and
            // its next record about it comes after the last piece.
            unsafe { self.segment.write(self.done, piece) };
            self.done += piece.len();
            let next = at + piece.len();
            self.from = if next == bytes.len() { (number + 1, 0) } else { (number, next) };
        }
        if self.paging == Paging::InAndOut {
            self.segment.page_out(start..end);
        }
        Ok(())
    }
}
