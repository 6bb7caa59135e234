//! Buffers for large frames. They are made when needed, and reused.
//!
//! The first touch of a page costs far more than a copy, so buffers are kept. Each one is a segment, because the pages of a
//! sealed segment return to the system only all together. The peer maps a buffer once. After that, each use of it is a number
//! in a record. The peer counts in its own segment how many uses it has finished: releasing takes no message, and any of its
//! threads can do it.
//!
//! An application can also send constant bytes that are in shared memory already. They get a number like a buffer.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::Arc,
};

use super::{
    constant::Constant,
    segment::{OwnSegment, PeerSegment, take_pages},
    socket::{Note, Socket},
    words::{Theirs, Word},
};
use crate::{Error, ErrorKind, Result};

/// Buffers of one direction.
pub(super) const SLOTS: usize = 256;
/// Bytes of the smallest buffer.
const SMALLEST: usize = 16 << 10;
/// How many buffers of a size take turns. With one, each side waits for the other's cache. With many, they fill the cache.
const IN_TURN: usize = 2;

/// How many of the buffers may be constant bytes of the application, which the peer's application may keep for ever.
pub(super) const CONSTANTS: usize = SLOTS / 4;

struct Buffer {
    memory: Memory,
    /// The descriptor of a new buffer, until the peer has it. The pages are taken from the system as the buffer is filled.
    hidden: Option<OwnedFd>,
    serial: u32,
    /// The number of its last use; 0 before the first.
    used: u64,
}

enum Memory {
    /// For frames that are copied into it.
    Own(OwnSegment),
    /// Of the application.
    Constant(Arc<Constant>),
}

impl Memory {
    fn len(&self) -> usize {
        match self {
            Self::Own(segment) => segment.len(),
            Self::Constant(constant) => constant.bytes().len(),
        }
    }
}

/// What the peer needs to find the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Use {
    pub(super) slot: u8,
    pub(super) serial: u32,
}

/// A frame that is copied into a buffer, piece by piece.
pub(super) struct Filling {
    slot: u8,
    used: Use,
    /// The next byte comes from here: the number of the part, and the place in it.
    from: (usize, usize),
    /// Bytes that are copied, of how many.
    done: usize,
    len: usize,
    /// Bytes of the buffer that have pages, of how many.
    paged: usize,
    size: usize,
}

impl Filling {
    pub(super) fn is_done(&self) -> bool {
        self.done == self.len && self.paged == self.size
    }
}

/// The answer to a request for a buffer.
pub(super) enum Grant {
    /// A free buffer.
    Buffer(u8),
    /// The peer holds too many.
    Full,
    /// The system has no memory or descriptor for it at the moment.
    Later(Error),
}

/// How a frame may get a buffer if no free one fits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Growth {
    /// By making another one, up to the limits.
    Add,
    /// Only in place of a free one.
    Replace,
}

pub(super) enum Choice {
    Take(u8),
    Make,
}

/// The buffers that this side writes.
pub(super) struct Pool {
    peer: Arc<PeerSegment>,
    buffers: Vec<Option<Buffer>>,
    /// How often each number was used.
    given: Vec<u64>,
    /// Bytes of all buffers for copies, and how many they may become. Constant bytes may become as many.
    total: usize,
    limit: usize,
    /// All uses so far.
    uses: u64,
    serials: u32,
    /// The last use before the last [`Pool::trim`].
    trimmed: u64,
}

impl Pool {
    pub(super) fn new(peer: Arc<PeerSegment>, limit: usize) -> Self {
        Self { peer, buffers: Vec::new(), given: Vec::new(), total: 0, limit, uses: 0, serials: 0, trimmed: 0 }
    }

    /// Bytes of the largest frame. The peer's application may keep half of our buffers for ever, so it is the other half.
    fn largest(&self) -> usize {
        self.limit / 2
    }

    /// Finds a buffer for `len` bytes, or makes one.
    ///
    /// # Errors
    /// [`ErrorKind::Limit`] if none can ever be so large; of the socket.
    pub(super) fn get(&mut self, len: usize, growth: Growth, socket: &Socket) -> Result<Grant> {
        if len > self.largest() {
            let text = format!("a frame of {len} bytes is too large for {} bytes of shared memory", self.limit);
            return Err(Error::new(ErrorKind::Limit, text));
        }
        match self.choose(len, growth) {
            None => Ok(Grant::Full),
            Some(Choice::Take(slot)) => Ok(Grant::Buffer(slot)),
            Some(Choice::Make) => self.make(self.size(len), growth, socket).or_else(|error| {
                // Any buffer will do before the frame has to wait.
                let large = |(slot, buffer): &(u8, &Buffer)| {
                    matches!(buffer.memory, Memory::Own(_)) && buffer.memory.len() >= len && self.is_free(*slot)
                };
                let other = self.buffers().find(large).map(|(slot, _)| slot);
                other.map_or_else(|| obstacle(&error), |slot| Ok(Grant::Buffer(slot)))
            }),
        }
    }

    /// Lets the peer read constant bytes of the application where they are.
    ///
    /// # Errors
    /// Of the socket.
    pub(super) fn share(&mut self, constant: &Arc<Constant>, socket: &Socket) -> Result<Grant> {
        match self.place(constant) {
            None => Ok(Grant::Full),
            Some(Choice::Take(slot)) => Ok(Grant::Buffer(slot)),
            Some(Choice::Make) => {
                let (place, serial) = (self.next_place(), self.serials.wrapping_add(1));
                match announce(place as u8, serial, constant.bytes().len(), constant.descriptor(), socket) {
                    Ok(()) => Ok(Grant::Buffer(self.add(Memory::Constant(constant.clone()), None))),
                    Err(error) => obstacle(&error),
                }
            }
        }
    }

    /// Whether the peer knows these bytes, or can get to know them. If neither, they are copied.
    pub(super) fn place(&self, constant: &Arc<Constant>) -> Option<Choice> {
        let (mut count, mut total) = (0, constant.bytes().len());
        for (slot, buffer) in self.buffers() {
            if let Memory::Constant(known) = &buffer.memory {
                if Arc::ptr_eq(known, constant) {
                    return Some(Choice::Take(slot));
                }
                (count, total) = (count + 1, total + known.bytes().len());
            }
        }
        let grows = total <= self.limit && count < CONSTANTS && self.buffers().count() < SLOTS;
        grows.then_some(Choice::Make)
    }

    /// Whether [`Pool::get`] would find or make one.
    pub(super) fn has(&self, len: usize, growth: Growth) -> bool {
        self.choose(len, growth).is_some()
    }

    /// A free buffer of about this size, if there are enough to use them in turn. Otherwise a new one; at the limit, buffers of
    /// other sizes that are free make way for it.
    fn choose(&self, len: usize, growth: Growth) -> Option<Choice> {
        let size = self.size(len);
        let own = || self.buffers().filter(|(_, buffer)| matches!(buffer.memory, Memory::Own(_)));
        let free = own().filter(|(slot, _)| self.is_free(*slot));
        let fits = |(_, buffer): &(u8, &Buffer)| (len..=4 * size).contains(&buffer.memory.len());
        let next = free.clone().filter(fits).take(IN_TURN).min_by_key(|(_, buffer)| buffer.used);
        let grows = growth == Growth::Add && self.total + size <= self.limit && self.buffers().count() < SLOTS;
        match next {
            Some((slot, _)) if !grows || own().filter(fits).count() >= IN_TURN => Some(Choice::Take(slot)),
            _ if grows => Some(Choice::Make),
            _ => {
                let free: usize = free.map(|(_, buffer)| buffer.memory.len()).sum();
                (free > 0 && self.total - free + size <= self.limit).then_some(Choice::Make)
            }
        }
    }

    fn buffers(&self) -> impl Iterator<Item = (u8, &Buffer)> + Clone {
        (0..=u8::MAX).zip(&self.buffers).filter_map(|(slot, buffer)| Some((slot, buffer.as_ref()?)))
    }

    /// Whatever the peer writes there: if it is the right number, it has no claim to the bytes any more.
    fn is_free(&self, slot: u8) -> bool {
        self.peer.load(Word::Released(slot)) == self.given[slot as usize]
    }

    /// The size of a new buffer for `len` bytes: up to an eighth more, so that frames of about one size share their buffers.
    fn size(&self, len: usize) -> usize {
        let step = (len.next_power_of_two() / 8).max(SMALLEST);
        len.next_multiple_of(step).min(self.largest())
    }

    fn make(&mut self, size: usize, growth: Growth, socket: &Socket) -> io::Result<Grant> {
        let most = if growth == Growth::Add { SLOTS } else { self.buffers().count() };
        while self.total + size > self.limit || self.buffers().count() == most {
            let idle = self.buffers().filter(|(slot, _)| self.is_free(*slot));
            match idle.min_by_key(|(_, buffer)| buffer.used).map(|(slot, _)| slot) {
                Some(slot) => self.forget(slot, socket)?,
                None => return Ok(Grant::Full),
            }
        }
        let (memory, fd) = OwnSegment::create(size)?;
        self.total += size;
        Ok(Grant::Buffer(self.add(Memory::Own(memory), Some(fd))))
    }

    fn next_place(&self) -> usize {
        self.buffers.iter().position(Option::is_none).unwrap_or(self.buffers.len())
    }

    /// Gives memory a number.
    fn add(&mut self, memory: Memory, hidden: Option<OwnedFd>) -> u8 {
        let place = self.next_place();
        if place == self.buffers.len() {
            self.buffers.push(None);
            self.given.push(0);
        }
        self.serials = self.serials.wrapping_add(1);
        self.buffers[place] = Some(Buffer { memory, hidden, serial: self.serials, used: 0 });
        place as u8
    }

    fn forget(&mut self, slot: u8, socket: &Socket) -> io::Result<()> {
        let is_known = self.buffers[slot as usize].as_ref().is_some_and(|buffer| buffer.hidden.is_none());
        if is_known && !socket.send(Note::Gone { slot }, &[])? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if let Some(Buffer { memory: Memory::Own(segment), .. }) = self.buffers[slot as usize].take() {
            self.total -= segment.len();
        }
        Ok(())
    }

    /// Begins to copy `len` bytes into a buffer that [`Pool::get`] has just granted. Nobody else gets it from now on.
    pub(super) fn begin(&mut self, slot: u8, len: usize) -> Filling {
        let used = self.refer(slot);
        let buffer = self.buffers[slot as usize].as_ref().expect("the buffer was just granted");
        let size = buffer.memory.len();
        let paged = if buffer.hidden.is_some() { 0 } else { size };
        Filling { slot, used, from: (0, 0), done: 0, len, paged, size }
    }

    /// Copies up to `most` more bytes of the numbered parts.
    ///
    /// # Errors
    /// The system has no memory at the moment.
    pub(super) fn fill<'a>(
        &mut self,
        filling: &mut Filling,
        part: impl Fn(usize) -> Option<&'a [u8]>,
        most: usize,
    ) -> io::Result<()> {
        let buffer = self.buffers[filling.slot as usize].as_ref();
        let Some(Buffer { memory: Memory::Own(segment), hidden, .. }) = buffer else {
            panic!("the buffer is being filled")
        };
        if let Some(fd) = hidden.as_ref().filter(|_| filling.paged < filling.size) {
            let more = most.min(filling.size - filling.paged);
            take_pages(fd, filling.paged, more)?;
            filling.paged += more;
        }
        let end = filling.done.saturating_add(most).min(filling.len).min(filling.paged);
        while filling.done < end {
            let (number, at) = filling.from;
            let bytes = part(number).expect("the parts are as long as the frame");
            let piece = &bytes[at..bytes.len().min(at + end - filling.done)];
            // SAFETY: the pool has its buffers for itself and is borrowed by `&mut`; the peer has released this one, and its next
            // record about it comes after the last piece.
            unsafe { segment.write(filling.done, piece) };
            filling.done += piece.len();
            let next = at + piece.len();
            filling.from = if next == bytes.len() { (number + 1, 0) } else { (number, next) };
        }
        Ok(())
    }

    /// The frame is in the buffer. Tells the peer about a new one.
    ///
    /// # Errors
    /// Of the socket.
    pub(super) fn finish(&mut self, filling: &Filling, socket: &Socket) -> io::Result<Use> {
        let buffer = self.buffers[filling.slot as usize].as_mut().expect("the buffer is being filled");
        if let Some(fd) = &buffer.hidden {
            announce(filling.slot, buffer.serial, filling.size, fd.as_fd(), socket)?;
            buffer.hidden = None;
        }
        Ok(filling.used)
    }

    /// The peer may read the buffer one more time.
    pub(super) fn refer(&mut self, slot: u8) -> Use {
        self.uses += 1;
        self.given[slot as usize] += 1;
        let buffer = self.buffers[slot as usize].as_mut().expect("the buffer was just granted");
        buffer.used = self.uses;
        Use { slot, serial: buffer.serial }
    }

    /// Gives back buffers that were not used since the last call.
    pub(super) fn trim(&mut self, socket: &Socket) {
        for slot in 0..self.buffers.len() {
            let slot = slot as u8;
            let idle = |buffer: &Buffer| buffer.used <= self.trimmed && self.is_free(slot);
            if self.buffers[slot as usize].as_ref().is_some_and(idle) && self.forget(slot, socket).is_err() {
                // The socket is full, or the connection is at its end: another time.
                return;
            }
        }
        self.trimmed = self.uses;
    }

    /// Buffers, free ones among them, and bytes of all.
    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        let free = self.buffers().filter(|(slot, _)| self.is_free(*slot)).count();
        (self.buffers().count(), free, self.total)
    }
}

/// Tells the peer about a buffer.
fn announce(slot: u8, serial: u32, len: usize, fd: BorrowedFd<'_>, socket: &Socket) -> io::Result<()> {
    let sent = socket.send(Note::Buffer { slot, serial, len: len as u64 }, &[fd])?;
    if sent { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
}

/// Whether the error is a reason to wait.
pub(super) fn obstacle(error: &io::Error) -> Result<Grant> {
    let described = Error::from_io("sharing memory for a large frame", error);
    match error.kind() {
        // The peer is dead. That is for whoever reads the socket: something may still be there to be received.
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Ok(Grant::Full),
        io::ErrorKind::OutOfMemory | io::ErrorKind::StorageFull | io::ErrorKind::WouldBlock => {
            Ok(Grant::Later(described))
        }
        _ if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => Ok(Grant::Later(described)),
        _ => Err(described),
    }
}
