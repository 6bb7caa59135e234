//! The peer's buffers on the receiving side: mapped once, and lent to the application or copied out.
//!
//! The peer writes to a buffer again when we have released it, and a forked child would see that. So a buffer that was lent during a
//! fork is released only when that child has ended too. It counts as lent until then.
//!
//! Children can thus hold up to half of a connection's buffers, and the connection then copies what it receives.
//! Copying everything at the fork instead would make starting a program take seconds.

use std::{
    mem::{self, MaybeUninit},
    os::fd::OwnedFd,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::{Bytes, BytesMut};

use super::{
    pieces::{Asked, MAX_ASKED},
    pool::SLOTS,
    record::Use,
    segment::{self, PeerSegment},
    sides::Sides,
    sleep::{Caller, News},
    words,
};
use crate::{
    Error, ErrorKind, Result,
    memory::{
        LARGE, PAGE, Pool,
        budget::{LENT_MAPPINGS, LENT_SLACK, MAPPINGS, Share},
        counters,
        fork::Inheritable,
        keep,
    },
    queue::Process,
};

/// A buffer of the peer.
struct Mapped {
    /// `None` if the bytes come as [pieces](super::pieces).
    memory: Option<PeerSegment>,
    len: usize,
    serial: u32,
    /// Set when the application first gets bytes of it.
    lent: OnceLock<Share>,
}

impl Mapped {
    /// Returns true if the process can afford that the application keeps this mapping.
    fn may_be_kept(&self) -> bool {
        let first_loan = || LENT_MAPPINGS.take(1).filter(|_| !MAPPINGS.is_exceeded());
        self.lent.get().is_some() || first_loan().map(|share| self.lent.set(share)).is_some()
    }
}

/// The weight of all buffers that are lent to the application.
#[derive(Default)]
struct LentWeight(AtomicUsize);

#[cfg(all(debug_assertions, not(test)))]
impl Drop for LentWeight {
    fn drop(&mut self) {
        let left = *self.0.get_mut();
        assert!(left == 0 || std::thread::panicking(), "loans have not returned a weight of {left}");
    }
}

/// All buffers of the peer.
pub(super) struct Loans {
    sides: Arc<Sides>,
    mapped: Vec<Option<Arc<Mapped>>>,
    /// Bytes of the buffers that the peer writes again and again, and of the constant ones. The limit is for each.
    total: [usize; 2],
    limit: usize,
    /// How much is lent to the application, and how much may be.
    lent: Arc<LentWeight>,
    process: Process,
}

impl Loans {
    pub(super) fn new(sides: Arc<Sides>, limit: usize) -> Self {
        Self { sides, mapped: Vec::new(), total: [0; 2], limit, lent: Arc::default(), process: Process::this() }
    }

    /// The peer has made a buffer. Without `fd`, or if that cannot be mapped, its bytes have to be asked for.
    ///
    /// # Errors
    /// If the peer has no right to this buffer, or to one of this size.
    pub(super) fn add(&mut self, slot: u8, serial: u32, len: u64, fd: Option<OwnedFd>) -> Result<()> {
        let place = slot as usize;
        let constant = fd.as_ref().is_some_and(segment::is_constant);
        let total = &mut self.total[usize::from(constant)];
        // A buffer that is not mapped takes nothing here, and may be of either kind.
        let room = if fd.is_some() { self.limit - *total } else { self.limit };
        let len = usize::try_from(len).ok().filter(|len| (1..=room).contains(len));
        let len = len.ok_or_else(|| violation("makes us map more than we allow"))?;
        if self.mapped.len() <= place {
            self.mapped.resize_with(place + 1, || None);
        }
        if self.mapped[place].is_some() {
            return Err(violation("gives one number to two buffers"));
        }
        let opened = match fd {
            Some(fd) if self.sides.may_map() => PeerSegment::open_filled(fd, len).map(Some),
            Some(fd) => segment::checked(fd, len).map(|_| None),
            None => Ok(None),
        };
        let memory = match opened {
            Err(error) if error.kind() != ErrorKind::Protocol => None,
            opened => opened?,
        };
        // The peer has the descriptor, too. It would be counted as one kind and given back as the other.
        if memory.as_ref().is_some_and(|memory| memory.is_constant() != constant) {
            return Err(violation("seals a buffer after sending it"));
        }
        *total += memory.as_ref().map_or(0, PeerSegment::len);
        self.mapped[place] = Some(Arc::new(Mapped { memory, len, serial, lent: OnceLock::new() }));
        self.sides.report_mappings();
        Ok(())
    }

    /// The peer has freed a buffer.
    pub(super) fn remove(&mut self, slot: u8) -> Result<()> {
        let mapped = self.mapped.get_mut(slot as usize).and_then(Option::take);
        let mapped = mapped.ok_or_else(|| violation("lets go of a buffer that it does not have"))?;
        if let Some(memory) = &mapped.memory {
            self.total[usize::from(memory.is_constant())] -= memory.len();
        }
        // An honest peer waits until we are done with it. A hostile one could make us hold more and more.
        if Arc::strong_count(&mapped) > 1 {
            return Err(violation("lets go of a buffer that we still read"));
        }
        Ok(())
    }

    /// Whether the buffer has come.
    pub(super) fn knows(&self, of: Use) -> bool {
        self.find(of).is_some()
    }

    fn find(&self, of: Use) -> Option<&Arc<Mapped>> {
        self.mapped.get(of.slot as usize)?.as_ref().filter(|mapped| mapped.serial == of.serial)
    }

    /// `len` bytes of a buffer, from `at` on, as two parts.
    pub(super) fn take(&self, of: Use, at: u64, len: u64, head: u32) -> Result<(Shared, Shared)> {
        let mapped = self.find(of).ok_or_else(|| violation("names a buffer that it has not made"))?;
        let inside = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let (head, at, len) = (head as usize, inside(at), inside(len));
        if at > mapped.len || len > mapped.len - at || head > len {
            return Err(violation("names bytes that are not in its buffer"));
        }
        if len > self.sides.largest_received.load(Ordering::Relaxed) {
            self.sides.largest_received.store(len, Ordering::Relaxed);
        }

        let loan = Loan {
            mapped: Some(mapped.clone()),
            of,
            trusted: self.sides.trusted,
            sides: Arc::downgrade(&self.sides),
            lent: self.lent.clone(),
            weight: 0.into(),
            used: len,
            slack: OnceLock::new(),
            inheritable: OnceLock::new(),
            limit: self.limit / 2,
            process: self.process,
        };
        let loan = Arc::new(loan);
        Ok((Shared { loan: loan.clone(), at, len: head }, Shared { loan, at: at + head, len: len - head }))
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.mapped.iter().flatten().count(), self.lent.0.load(Ordering::Relaxed))
    }
}

/// One use of a buffer. The peer may write to it again when this is dropped.
struct Loan {
    /// Taken only in `drop`.
    mapped: Option<Arc<Mapped>>,
    of: Use,
    trusted: bool,
    /// Ends with the connection. After that nobody waits for the bytes, and they must not keep the descriptors open.
    sides: Weak<Sides>,
    lent: Arc<LentWeight>,
    /// Its bytes in `lent`. 0 until the application has it.
    weight: AtomicUsize,
    /// How many bytes of the buffer the frame takes.
    used: usize,
    /// The other bytes of the buffer. They count once the application has it.
    slack: OnceLock<Share>,
    inheritable: OnceLock<Inheritable>,
    limit: usize,
    process: Process,
}

impl Loan {
    fn mapped(&self) -> &Mapped {
        self.mapped.as_ref().expect("taken only in drop")
    }

    fn memory(&self) -> &PeerSegment {
        self.mapped().memory.as_ref().expect("bytes that are not mapped are neither lent nor copied")
    }

    fn is_mapped(&self) -> bool {
        self.mapped().memory.is_some()
    }

    /// Counts it as lent, unless that would leave the peer too few buffers to go on, or exceed a budget of the process. The
    /// peer never waits for a constant one.
    fn lend(&self) -> bool {
        if !self.is_mapped() {
            return false;
        }
        if self.memory().is_constant() {
            return self.mapped().may_be_kept() || refuse();
        }
        if !self.trusted || !self.process.is_this() {
            return false;
        }
        if self.weight.load(Ordering::Relaxed) > 0 {
            return true;
        }
        let unused = self.memory().len() - self.used;
        let Some(slack) = LENT_SLACK.take(unused).filter(|_| self.mapped().may_be_kept()) else { return refuse() };
        // This comes before the limit is checked, because it releases the buffers of children that have ended.
        let Some(inheritable) = Inheritable::new() else { return false };
        // Half of the bytes, and half of the numbers.
        let weight = self.memory().len().max(self.limit.div_ceil(SLOTS / 2));
        let fits = self.lent.0.fetch_add(weight, Ordering::Relaxed) + weight <= self.limit;
        if !fits {
            self.lent.0.fetch_sub(weight, Ordering::Relaxed);
            return refuse();
        }
        let _ = self.inheritable.set(inheritable);
        if self.weight.swap(weight, Ordering::Relaxed) > 0 {
            // Head and body were lent by two threads at once.
            self.lent.0.fetch_sub(weight, Ordering::Relaxed);
        }
        let _ = self.slack.set(slack);
        true
    }
}

/// Counts a loan that would exceed a limit, and returns false.
#[cold]
fn refuse() -> bool {
    counters().shm_refused_loans.add_shared(1);
    false
}

impl Drop for Loan {
    fn drop(&mut self) {
        if !self.process.is_this() {
            // A forked child has copies of our references. Those of its parent are still in use, so its count never returns to 0.
            mem::forget(self.lent.clone());
            return;
        }
        // Do this first: the peer may free the buffer as soon as it knows.
        self.mapped = None;

        let (lent, weight) = (self.lent.clone(), *self.weight.get_mut());
        let (sides, slot) = (mem::take(&mut self.sides), self.of.slot);
        let release = move || {
            lent.0.fetch_sub(weight, Ordering::Relaxed);
            let Some(sides) = sides.upgrade() else { return };
            words::release(&sides.mine, slot);
            if Caller::default().must_ring(&sides.peer, News::Room) {
                sides.ring();
            }
        };
        match self.inheritable.take() {
            Some(inheritable) => inheritable.release(release),
            None => release(),
        }
    }
}

/// Bytes in a buffer of the peer. They count against no quota until they are copied.
pub struct Shared {
    loan: Arc<Loan>,
    at: usize,
    len: usize,
}

impl Shared {
    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns false if they can only be [pulled](super::Reader::pull). That takes a peer with which the handshake has agreed on it.
    pub(crate) fn is_mapped(&self) -> bool {
        self.loan.is_mapped()
    }

    /// Keeps only the first `len` bytes.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// The next request for the bytes from `at` on.
    pub(super) fn range_from(&self, at: usize) -> Asked {
        Asked { slot: self.loan.of.slot, at: (self.at + at) as u64, len: (self.len - at).min(MAX_ASKED) as u32 }
    }

    /// Returns true if they are a body that must be copied in order to begin on a page. Constant bytes are read where they are.
    pub(crate) fn is_misaligned(&self) -> bool {
        let is_constant = self.is_mapped() && self.loan.memory().is_constant();
        keep::is_whole_pages(self.len as u64) && !self.at.is_multiple_of(PAGE) && !is_constant
    }

    /// Copies the bytes to the beginning of `into`.
    ///
    /// # Panics
    /// If `into` is shorter.
    pub fn copy_to(&self, into: &mut [u8]) {
        self.copy_from(0, &mut into[..self.len]);
    }

    /// Copies the bytes from `at` on, as many as `into` has.
    ///
    /// # Panics
    /// If there are not so many.
    pub fn copy_from(&self, at: usize, into: &mut [u8]) {
        assert!(at <= self.len && into.len() <= self.len - at);
        // SAFETY: initialised bytes may be seen as perhaps uninitialised; `read` writes only initialised ones.
        let into = unsafe { &mut *(std::ptr::from_mut(into) as *mut [MaybeUninit<u8>]) };
        self.loan.memory().read(self.at + at, into);
    }

    /// A copy in memory of its own.
    #[must_use]
    pub fn copy(&self) -> Bytes {
        if let Some(mut copy) = (self.len >= LARGE).then(|| Pool::uncounted(self.len)).flatten() {
            self.copy_to(&mut copy);
            return copy.freeze();
        }
        let mut copy = BytesMut::with_capacity(self.len);
        self.loan.memory().read(self.at, &mut copy.spare_capacity_mut()[..self.len]);
        // SAFETY: `read` has initialised them.
        unsafe { copy.set_len(self.len) };
        copy.freeze()
    }

    /// Lends the bytes in place, if they are constant or the peer is trusted, and the application does not hold too many
    /// already.
    ///
    /// A trusted peer has promised not to write to them until the last reference is dropped. Nothing can enforce this. So only a
    /// process of the same user is trusted, which could write to all of our memory anyway.
    ///
    /// # Errors
    /// Returns the bytes, which must be copied then.
    pub fn lend(self) -> Result<Bytes, Self> {
        if !self.loan.lend() {
            return Err(self);
        }
        Ok(Bytes::from_owner(Lent(self)))
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Shared({} bytes)", self.len)
    }
}

struct Lent(Shared);

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: only `lend` makes this. The bytes are constant, or a trusted peer's, who writes to them after `Loan::drop`.
        unsafe { self.0.loan.memory().trusted(self.0.at, self.0.len) }
    }
}

#[cold]
fn violation(what: &str) -> Error {
    Error::new(ErrorKind::Protocol, format!("the peer {what} (shared memory)"))
}
