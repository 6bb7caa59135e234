//! Limits for running calls: how many there are, and how many bytes their requests have.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::service::MethodId;
use crate::{Code, Status};

/// Running calls, by default. A waiting call takes about 1 kB in addition to its request, so this many take 130 MB.
pub(crate) const MAX_CALLS: usize = 1 << 17;

/// Bytes of the requests of running calls, by default: 1 GiB, the size of a dispatcher's receive pool. Without this
/// limit, 3.5 MB of compressed messages to waiting handlers become 2 GB.
pub(crate) const MAX_BYTES: u64 = 1 << 30;

/// One call in [`Admission::load`]. The lower bits count bytes.
const CALL: u64 = 1 << 40;

/// Admits calls up to a total number, a number for each method, and a number of bytes.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) max_calls: usize,
    pub(crate) max_bytes: u64,
    /// Running calls and the bytes of their requests in one number, so that one addition counts a call.
    load: AtomicU64,
    /// Bytes of responses that wait for clients that do not read. They may become `max_bytes`, too.
    unread: AtomicU64,
    /// The limits of single methods, and their running calls.
    methods: HashMap<(&'static str, MethodId), (usize, Arc<AtomicUsize>)>,
}

impl Default for Admission {
    fn default() -> Self {
        let (load, unread) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { max_calls: MAX_CALLS, max_bytes: MAX_BYTES, load, unread, methods: HashMap::new() }
    }
}

/// The place that a call has taken. [`Admission::leave`] frees it.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// The running calls of its method, if that has a limit.
    method: Option<Arc<AtomicUsize>>,
    bytes: u64,
}

impl Admission {
    pub(crate) fn limit_method(&mut self, service: &'static str, method: MethodId, max: usize) {
        self.methods.insert((service, method), (max, Arc::default()));
    }

    /// Admits a call whose request has `bytes`, or says which limit is reached. Each success needs a [`Self::leave`].
    #[inline(always)]
    pub(crate) fn enter(&self, service: &'static str, method: MethodId, bytes: usize) -> Result<Taken, Status> {
        let mut admitted = Taken { method: None, bytes: bytes as u64 };
        let load = self.load.fetch_add(CALL + admitted.bytes, Ordering::Relaxed);
        if load / CALL >= self.max_calls as u64 {
            self.leave(&admitted);
            return Err(too_many("calls", "max_concurrency", self.max_calls));
        }
        if load % CALL + admitted.bytes > self.max_bytes {
            self.leave(&admitted);
            return Err(self.out_of_bytes());
        }
        if self.methods.is_empty() {
            return Ok(admitted);
        }
        let Some((max, running)) = self.methods.get(&(service, method)) else { return Ok(admitted) };
        admitted.method = Some(running.clone());
        if running.fetch_add(1, Ordering::Relaxed) >= *max {
            self.leave(&admitted);
            return Err(too_many("calls of this method", "max_method_concurrency", *max));
        }
        Ok(admitted)
    }

    #[inline]
    pub(crate) fn leave(&self, admitted: &Taken) {
        self.load.fetch_sub(CALL + admitted.bytes, Ordering::Relaxed);
        if let Some(running) = &admitted.method {
            running.fetch_sub(1, Ordering::Relaxed);
        }
    }

    #[cold]
    pub(crate) fn out_of_bytes(&self) -> Status {
        Status::new(
            Code::ELIMIT,
            format!("the requests of running calls have reached the server's max_running_bytes of {}", self.max_bytes),
        )
    }

    /// Reserves bytes for a message whose length is not known yet: `most`, or all that are left.
    pub(crate) fn take_bytes(&self, most: usize) -> usize {
        let taken = |load: u64| self.max_bytes.saturating_sub(load % CALL).min(most as u64);
        let update = |load| Some(load + taken(load));
        let (Ok(before) | Err(before)) = self.load.fetch_update(Ordering::Relaxed, Ordering::Relaxed, update);
        taken(before) as usize
    }

    /// Returns bytes that [`Self::take_bytes`] reserved.
    pub(crate) fn give_bytes(&self, bytes: usize) {
        self.load.fetch_sub(bytes as u64, Ordering::Relaxed);
    }

    /// The unread responses of a connection had `before` bytes, and have `now`.
    pub(crate) fn count_unread(&self, before: usize, now: usize) {
        self.unread.fetch_add((now as u64).wrapping_sub(before as u64), Ordering::Relaxed);
    }

    /// Whether a connection with `unread` bytes may leave `more` unread. Each may have as much as all others leave, so that
    /// some clients that do not read cannot take everything.
    pub(crate) fn may_leave_unread(&self, unread: usize, more: usize) -> bool {
        let left = self.max_bytes.saturating_sub(self.unread.load(Ordering::Relaxed));
        (unread + more) as u64 <= left
    }

    /// The number of running calls.
    pub(crate) fn running(&self) -> u64 {
        self.load.load(Ordering::Relaxed) / CALL
    }

    /// Bytes of their requests, after decompression.
    pub(crate) fn bytes(&self) -> u64 {
        self.load.load(Ordering::Relaxed) % CALL
    }
}

#[cold]
fn too_many(what: &str, setting: &str, max: usize) -> Status {
    Status::new(Code::ELIMIT, format!("too many {what} are running: the server's {setting} is {max}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: MethodId = MethodId(0);

    #[test]
    fn calls_are_let_in_up_to_each_limit_and_leave_nothing_behind() {
        let mut admission = Admission { max_calls: 3, max_bytes: 100, ..Admission::default() };
        admission.limit_method("limited", METHOD, 1);
        let enter = |service, bytes| admission.enter(service, METHOD, bytes).map_err(|status| status.code());
        let first = enter("limited", 60).unwrap();
        assert_eq!(enter("limited", 0).unwrap_err(), Code::ELIMIT, "one call of this method");
        assert_eq!(enter("other", 41).unwrap_err(), Code::ELIMIT, "100 bytes in all");
        let others = [enter("other", 40).unwrap(), enter("other", 0).unwrap()];
        assert_eq!(enter("other", 0).unwrap_err(), Code::ELIMIT, "three calls in all");
        assert_eq!((admission.running(), admission.bytes()), (3, 100), "refused calls take no place");
        admission.leave(&first);
        assert_eq!(admission.take_bytes(1000), 60, "what is left");
        assert_eq!(admission.take_bytes(1), 0);
        admission.give_bytes(60);
        others.iter().for_each(|other| admission.leave(other));
        assert_eq!((admission.running(), admission.bytes()), (0, 0));
        assert_eq!(admission.take_bytes(10), 10);
    }

    #[test]
    fn a_connection_may_leave_half_of_the_rest_unread() {
        let admission = Admission { max_bytes: 100, ..Admission::default() };
        let fill = |mut unread: usize| {
            while admission.may_leave_unread(unread, 1) {
                admission.count_unread(unread, unread + 1);
                unread += 1;
            }
            unread
        };
        assert_eq!([fill(0), fill(0), fill(0)], [50, 25, 13]);
        admission.count_unread(50, 0);
        assert_eq!(fill(0), 31);
    }
}
