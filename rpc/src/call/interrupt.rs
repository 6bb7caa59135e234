//! Lets an interceptor end its call from outside, while the handler blocks on another thread. A leader's term does that.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::{CallContext, Extensions};
use crate::Status;

/// Why a call ends whose caller has cancelled it, or has left its stream.
pub(crate) fn given_up() -> Status {
    Status::cancelled("the caller gave up")
}

/// A future that is ready with the call's result when the call has to end.
pub type Interrupted = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Its argument says whether the call's method is declared with `stream`.
type Trigger = Arc<dyn Fn(bool) -> Interrupted + Send + Sync>;

/// What may end a call. It travels in the call's extensions, so calls without interceptors pay nothing for it.
#[derive(Clone, Default)]
pub(crate) struct Interrupts(Vec<Trigger>);

impl Interrupts {
    pub(crate) fn add(context: &mut CallContext, trigger: impl Fn(bool) -> Interrupted + Send + Sync + 'static) {
        let mut all = Self::of(context.extensions());
        all.0.push(Arc::new(trigger));
        context.extensions_mut().insert(all);
    }

    pub(crate) fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Returns `None` if nothing can interrupt the call.
    pub(crate) fn watch(&self, is_stream: bool) -> Option<Interruption> {
        (!self.0.is_empty()).then(|| Interruption(self.0.iter().map(|trigger| trigger(is_stream)).collect()))
    }
}

/// Waits for the first interrupt. After that, it stays pending.
pub(crate) struct Interruption(Vec<Interrupted>);

impl Interruption {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let first = self.0.iter_mut().map(|future| future.as_mut().poll(cx)).find(Poll::is_ready);
        first.inspect(|_| self.0.clear()).unwrap_or(Poll::Pending)
    }
}
