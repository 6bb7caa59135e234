//! Waiting for what no event announces, such as a counter of another thread.

use std::{
    fmt::Debug,
    task::Poll,
    time::{Duration, Instant},
};

/// The timeout of calls in tests that do not test one. A call may wait during its whole case, so this is nearly the time after which
/// a suite ends the case. It only serves to name the call that hangs.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(140);

/// Blocks this thread until `check` holds, for up to 20 seconds.
#[track_caller]
pub fn eventually<C: Check>(what: &str, check: impl FnMut() -> C) -> C::Value {
    Wait::up_to(Duration::from_secs(20)).blocking(what, check)
}

/// Suspends a task of tokio until `check` holds, for up to 100 seconds.
pub async fn until<C: Check>(what: &str, check: impl FnMut() -> C) -> C::Value {
    Wait::up_to(Duration::from_secs(100)).every(Duration::from_millis(2)).until(what, check).await
}

/// How long and how often to check a condition, where [`eventually`] and [`until`] do not fit.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    limit: Duration,
    pause: Duration,
}

impl Wait {
    /// Checks every millisecond, and fails the test after `limit`.
    pub const fn up_to(limit: Duration) -> Self {
        Self { limit, pause: Duration::from_millis(1) }
    }

    /// Sets the pause between two checks, for those that are expensive.
    pub const fn every(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Blocks this thread until `check` holds.
    #[track_caller]
    pub fn blocking<C: Check>(self, what: &str, mut check: impl FnMut() -> C) -> C::Value {
        let began = Instant::now();
        loop {
            if let Some(value) = self.judge(what, began, check()) {
                return value;
            }
            std::thread::sleep(self.pause);
        }
    }

    /// Suspends a task of tokio until `check` holds.
    pub async fn until<C: Check>(self, what: &str, mut check: impl FnMut() -> C) -> C::Value {
        let began = Instant::now();
        loop {
            if let Some(value) = self.judge(what, began, check()) {
                return value;
            }
            tokio::time::sleep(self.pause).await;
        }
    }

    /// Like [`Self::until`], for a check that awaits something, such as a call. The compiler often cannot prove that this
    /// future is `Send`, which is why `until` does not use it.
    pub async fn asking<C: Check>(self, what: &str, mut check: impl AsyncFnMut() -> C) -> C::Value {
        let began = Instant::now();
        loop {
            if let Some(value) = self.judge(what, began, check().await) {
                return value;
            }
            tokio::time::sleep(self.pause).await;
        }
    }

    #[track_caller]
    fn judge<C: Check>(self, what: &str, began: Instant, check: C) -> Option<C::Value> {
        match check.into_result() {
            Ok(value) => Some(value),
            Err(_) if began.elapsed() < self.limit => None,
            Err(found) => panic!("not within {:?}: {what} (the last check gave {found:?})", self.limit),
        }
    }
}

/// What a condition returns: a `bool`, an `Option` with the value to wait for, or a `Result` that also has a state to print on failure.
pub trait Check {
    type Value;

    fn into_result(self) -> Result<Self::Value, impl Debug>;
}

impl Check for bool {
    type Value = ();

    fn into_result(self) -> Result<(), impl Debug> {
        if self { Ok(()) } else { Err(false) }
    }
}

impl<T> Check for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self.ok_or(None::<()>)
    }
}

impl<T, E: Debug> Check for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, impl Debug> {
        self
    }
}

/// A condition that prints `state` if it never holds.
pub fn holds<S: Debug>(condition: bool, state: impl FnOnce() -> S) -> Result<(), Box<S>> {
    if condition { Ok(()) } else { Err(Box::new(state())) }
}

/// Is pending once, and wakes its task at once.
pub async fn yield_once() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
