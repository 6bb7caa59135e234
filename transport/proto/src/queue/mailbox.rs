//! Passes one value from any thread to a task that waits for it, without a lock.
//!
//! It differs from other one-shot channels in two ways. The sender can wake the receiver without a value, which a timer needs. And a
//! [`Mailbox`] is used again for the next value, so a call allocates nothing and changes no reference count.
//!
//! One atomic byte says who may use the other fields, and who frees them:
//!
//! | state | the waker belongs to | the value belongs to | next |
//! |---|---|---|---|
//! | [`EMPTY`], [`REMINDED`] | the receiver | the sender | either side changes the state |
//! | [`WAITING`] | whoever changes the state | the sender | either side changes it |
//! | [`WAKING`] | the sender | the sender | the sender changes it, or the receiver leaves |
//! | [`SENT`] | the receiver | the receiver | the sender is gone, and the receiver owns the mailbox |
//! | [`CLOSED`] | the sender | the sender | the receiver is gone, and the sender owns the mailbox |

use std::{
    fmt,
    mem::ManuallyDrop,
    ptr::NonNull,
    task::{Context, Waker},
};

use super::primitive::{AtomicU8, Ordering::*, UnsafeCell};

const EMPTY: u8 = 0;
/// The sender has asked for a poll that has not happened yet.
const REMINDED: u8 = 1;
/// The mailbox has a waker.
const WAITING: u8 = 2;
/// The sender is taking the waker out.
const WAKING: u8 = 3;
const SENT: u8 = 4;
const CLOSED: u8 = 5;

struct Cells<T> {
    state: AtomicU8,
    waker: UnsafeCell<Option<Waker>>,
    value: UnsafeCell<Option<T>>,
}

impl<T> Cells<T> {
    /// # Safety
    /// The waker must belong to the caller.
    #[inline]
    unsafe fn replace_waker(&self, new: Option<Waker>) -> Option<Waker> {
        // SAFETY: the caller guarantees that nobody else uses this cell.
        self.waker.with_mut(|waker| unsafe { waker.replace(new) })
    }

    /// Sets a state for the sender, and takes the waker. Fails if the receiver is gone.
    ///
    /// # Safety
    /// The caller must be the sender of these cells. After it has set [`SENT`], the receiver may free them at once. That is why this
    /// takes no reference to them.
    #[inline]
    unsafe fn signal(this: NonNull<Self>, next: u8) -> Result<Option<Waker>, Option<Waker>> {
        // SAFETY: the cells live until the sender has set `SENT` or seen `CLOSED`, and it does not use the state after that.
        let state = unsafe { &(*this.as_ptr()).state };
        let step = |now| (now != CLOSED).then_some(if now == WAITING { WAKING } else { next });
        if state.try_update(AcqRel, Acquire, step).map_err(|_| None)? != WAITING {
            return Ok(None);
        }
        // SAFETY: the state is `WAKING` or `CLOSED`. In both, the cells live and the waker belongs to the sender.
        let waker = unsafe { this.as_ref().replace_waker(None) };
        match state.compare_exchange(WAKING, next, AcqRel, Acquire) {
            Ok(_) => Ok(waker),
            Err(_) => Err(waker),
        }
    }
}

/// A mailbox that nobody else uses. It has the last value that was sent, until that is taken.
pub struct Mailbox<T>(Box<Cells<T>>);

/// Sends the value. If it is dropped instead, the receiver gets a mailbox without one.
pub struct Sender<T>(NonNull<Cells<T>>);

/// Waits for the value.
pub struct Receiver<T>(NonNull<Cells<T>>);

/// What a receiver finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mail {
    /// The sender is done: see [`Receiver::into_mailbox`].
    Sent,
    /// The sender has called [`Sender::remind`].
    Reminder,
    /// Nothing has happened.
    Nothing,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        let (waker, value) = (UnsafeCell::new(None), UnsafeCell::new(None));
        Self(Box::new(Cells { state: AtomicU8::new(EMPTY), waker, value }))
    }
}

impl<T> Mailbox<T> {
    /// Prepares the mailbox for a value. One that is still in it is dropped.
    #[inline]
    #[must_use]
    pub fn open(mut self) -> (Sender<T>, Receiver<T>) {
        *self.value() = None;
        self.0.state.store(EMPTY, Relaxed);
        let cells = NonNull::from(Box::leak(self.0));
        (Sender(cells), Receiver(cells))
    }

    /// The value that was sent.
    #[inline]
    pub fn value(&mut self) -> &mut Option<T> {
        // SAFETY: the box is the only way to the cell, and it stays borrowed for as long as the result lives.
        self.0.value.with_mut(|value| unsafe { &mut *value })
    }
}

impl<T> Sender<T> {
    /// Leaves the value, and wakes the receiver. If that is gone, the value is dropped.
    #[inline]
    pub fn send(self, value: T) {
        self.send_with(value, Waker::wake);
    }

    /// Does the same, but leaves it to `wake` to wake the receiver.
    #[inline]
    pub fn send_with(self, value: T, wake: impl FnOnce(Waker)) {
        // SAFETY: the cells live, and the value belongs to the sender, until `finish`. `open` has left `None`, which needs no drop.
        unsafe { self.0.as_ref().value.with_mut(|cell| cell.write(Some(value))) };
        Self::finish(self.into_cells(), wake);
    }

    #[inline]
    fn into_cells(self) -> NonNull<Cells<T>> {
        ManuallyDrop::new(self).0
    }

    /// Ends the sender that had these cells.
    fn finish(cells: NonNull<Cells<T>>, wake: impl FnOnce(Waker)) {
        // SAFETY: this is the last act of the sender.
        match unsafe { Cells::signal(cells, SENT) } {
            Ok(Some(waker)) => wake(waker),
            Ok(None) => {}
            // SAFETY: the receiver has set `CLOSED`, and so left the box from `open` to the sender.
            Err(_) => drop(unsafe { Box::from_raw(cells.as_ptr()) }),
        }
    }

    /// Lets the next poll return [`Mail::Reminder`]. Returns the waker, so that the caller can release its locks before it wakes that.
    #[must_use]
    pub fn remind(&mut self) -> Option<Waker> {
        // SAFETY: this is the sender.
        let (Ok(waker) | Err(waker)) = unsafe { Cells::signal(self.0, REMINDED) };
        waker
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        Self::finish(self.0, Waker::wake);
    }
}

impl<T> Receiver<T> {
    #[inline]
    fn cells(&self) -> &Cells<T> {
        // SAFETY: the cells live until the receiver has set `CLOSED`, or has freed them itself.
        unsafe { self.0.as_ref() }
    }

    /// Returns what has happened since the last poll. Unless the sender is done, the task is woken by the next thing that happens.
    #[inline]
    pub fn poll(&mut self, cx: &Context<'_>) -> Mail {
        match self.cells().state.load(Acquire) {
            SENT => Mail::Sent,
            // SAFETY: the state is `EMPTY`.
            EMPTY if unsafe { self.publish(cx.waker()) } => Mail::Nothing,
            _ => self.register(cx.waker()),
        }
    }

    /// Leaves a waker for the sender. Returns false if the state has changed.
    ///
    /// # Safety
    /// The last state that the receiver has seen must be [`EMPTY`].
    #[inline]
    unsafe fn publish(&mut self, waker: &Waker) -> bool {
        let cells = self.cells();
        // SAFETY: the waker belongs to the receiver in that state, and in all that the sender can change it to.
        drop(unsafe { cells.replace_waker(Some(waker.clone())) });
        let is_published = cells.state.compare_exchange(EMPTY, WAITING, Release, Relaxed).is_ok();
        if !is_published {
            // SAFETY: the state has not been `WAITING`, so the waker still belongs to the receiver.
            drop(unsafe { cells.replace_waker(None) });
        }
        is_published
    }

    #[inline(never)]
    fn register(&mut self, waker: &Waker) -> Mail {
        let mut mail = Mail::Nothing;
        loop {
            match self.cells().state.load(Acquire) {
                SENT => return Mail::Sent,
                // SAFETY: the state is `EMPTY`.
                EMPTY if unsafe { self.publish(waker) } => return mail,
                EMPTY => {}
                REMINDED => {
                    _ = self.cells().state.compare_exchange(REMINDED, EMPTY, Acquire, Relaxed);
                    mail = Mail::Reminder;
                }
                WAITING => self.unregister(),
                _ => {
                    // The sender may be taking the waker of another task. Waiting for it here would be a lock.
                    waker.wake_by_ref();
                    return mail;
                }
            }
        }
    }

    fn unregister(&self) {
        let cells = self.cells();
        if cells.state.compare_exchange(WAITING, EMPTY, Acquire, Relaxed).is_ok() {
            // SAFETY: only one thread makes this change, and thereby gets the waker. The next one comes from `publish`, which
            // cannot begin while the receiver is borrowed.
            drop(unsafe { cells.replace_waker(None) });
        }
    }

    /// Returns true if the sender is not done yet. The task is running, so nothing wakes it until its next [poll](Self::poll).
    #[inline]
    #[must_use]
    pub fn is_awaited_in_place(&self) -> bool {
        let state = self.cells().state.load(Relaxed);
        if state == WAITING {
            self.unregister();
        }
        state != SENT
    }

    /// Returns the mailbox if the sender is done, and otherwise gives up waiting.
    #[inline]
    #[must_use]
    pub fn into_mailbox(self) -> Option<Mailbox<T>> {
        ManuallyDrop::new(self).leave()
    }

    /// Ends the receiver, which must not be used again.
    #[inline]
    fn leave(&mut self) -> Option<Mailbox<T>> {
        // SAFETY: the cells live until the swap. The reference to the state is not used after that.
        let state = unsafe { &(*self.0.as_ptr()).state };
        let is_sent = state.load(Acquire) == SENT || state.swap(CLOSED, AcqRel) == SENT;
        // SAFETY: the sender has set `SENT`, and so left the box from `open` to the receiver.
        is_sent.then(|| Mailbox(unsafe { Box::from_raw(self.0.as_ptr()) }))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        drop(self.leave());
    }
}

macro_rules! thread_safe {
    ($($name:ident),*) => {$(
        // SAFETY: the state gives each cell to one thread at a time, so values are moved and never shared.
        unsafe impl<T: Send> Send for $name<T> {}
        // SAFETY: a shared reference reaches only the state, and a waker that it has won by changing the state.
        unsafe impl<T: Send> Sync for $name<T> {}

        impl<T> fmt::Debug for $name<T> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

thread_safe!(Mailbox, Sender, Receiver);

#[cfg(all(test, not(loom)))]
mod tests {
    use std::{
        sync::{Arc, atomic::AtomicUsize},
        task::Wake,
    };

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    /// What a mailbox should do on one thread.
    #[derive(Default)]
    struct Oracle {
        is_registered: bool,
        is_reminded: bool,
        has_value: bool,
        wakes: usize,
    }

    impl Oracle {
        fn signal(&mut self) {
            self.wakes += usize::from(std::mem::take(&mut self.is_registered));
        }

        fn poll(&mut self, is_sent: bool) -> Mail {
            if is_sent {
                return Mail::Sent;
            }
            self.is_registered = true;
            if std::mem::take(&mut self.is_reminded) { Mail::Reminder } else { Mail::Nothing }
        }
    }

    #[test]
    fn random_operations_agree_with_an_oracle() {
        let (mut random, value) = (fastrand::Rng::with_seed(1), Arc::new(()));
        let mut spare: Option<Mailbox<Arc<()>>> = None;
        for _ in 0..if cfg!(miri) { 50 } else { 20_000 } {
            let (wakes, mut oracle) = (Arc::<Wakes>::default(), Oracle::default());
            let (waker, (sender, mut receiver)) = (Waker::from(wakes.clone()), spare.take().unwrap_or_default().open());
            assert_eq!(Arc::strong_count(&value), 1, "an earlier value is left");
            let mut sender = Some(sender);
            for _ in 0..random.usize(..8) {
                match (random.u8(..8), &mut sender) {
                    (0, Some(_)) => {
                        oracle.has_value = random.bool();
                        sender.take().filter(|_| oracle.has_value).into_iter().for_each(|it| it.send(value.clone()));
                        oracle.signal();
                    }
                    (1 | 2, Some(sender)) => {
                        sender.remind().into_iter().for_each(Waker::wake);
                        oracle.is_reminded = true;
                        oracle.signal();
                    }
                    (3, _) => {
                        assert_eq!(receiver.is_awaited_in_place(), sender.is_some());
                        oracle.is_registered = false;
                    }
                    _ => assert_eq!(receiver.poll(&Context::from_waker(&waker)), oracle.poll(sender.is_none())),
                }
            }
            spare = receiver.into_mailbox();
            let has_value = spare.as_mut().map(|mailbox| mailbox.value().is_some());
            assert_eq!(has_value, sender.is_none().then_some(oracle.has_value));
            sender.into_iter().for_each(|late| late.send(value.clone()));
            assert_eq!(wakes.0.load(Relaxed), oracle.wakes, "only a receiver that waits is woken");
            assert_eq!(Arc::strong_count(&wakes), 2, "a waker is left");
        }
    }
}
