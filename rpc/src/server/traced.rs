//! Runs a handler inside a `tracing` span, and with its caller's W3C trace context and request id.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Span};
use ucrpc_transport::__private::attempt;

use crate::call::{CallContext, Reply, TraceContext, swap_request_id};
use crate::service::{MethodId, ReplyFuture, Service};

/// What a handler gets. The steps of a call only borrow it until one takes it, because owning it would cost a copy in each.
pub(super) type Input = Option<(CallContext, Bytes)>;

/// The most characters of a caller's text in a span. Each log line of the handler repeats them.
const MAX_TEXT: usize = 128;

/// Returns false if no subscriber takes the spans of calls without a trace.
#[inline]
pub(super) fn is_on(info_spans: bool) -> bool {
    LevelFilter::current() >= if info_spans { Level::INFO } else { Level::DEBUG }
}

/// [`Service::call`]. Without a span, a trace or a request id, it adds two comparisons.
#[inline(always)]
pub(super) fn call(service: &dyn Service, id: MethodId, input: &mut Input, info_spans: bool) -> ReplyFuture {
    if is_on(info_spans) || input.as_ref().is_some_and(|(context, _)| context.is_identified()) {
        return call_in_scope(service, id, input, info_spans);
    }
    let (context, message) = input.take().expect("a call starts once");
    service.call(id, context, message)
}

#[inline(never)]
fn call_in_scope(service: &dyn Service, id: MethodId, input: &mut Input, info_spans: bool) -> ReplyFuture {
    let (context, message) = input.take().expect("a call starts once");
    let (trace, request_id) = (TraceContext::of(context.metadata()), context.shared_request_id());
    let mut scope = Scope { span: Span::none(), trace, request_id };
    attempt(|| scope.span = span_of(&context, info_spans || context.trace().is_some()));
    if scope.span.is_disabled() && scope.trace.is_none() && scope.request_id.is_none() {
        return service.call(id, context, message);
    }
    let mut handler = scope.enter(|| service.call(id, context, message));
    Box::pin(std::future::poll_fn(move |cx| {
        let polled = scope.enter(|| handler.as_mut().poll(cx));
        polled.map(|reply| scope.record(reply))
    }))
}

/// The names of the fields are OpenTelemetry's, where it has some.
fn span_of(context: &CallContext, is_info: bool) -> Span {
    let name = context.method();
    // The level of a span must be a constant.
    macro_rules! span_at {
        ($level:expr) => {
            tracing::span!(
                target: "ucrpc::call",
                parent: None,
                $level,
                "call",
                rpc.system.name = %context.protocol(),
                rpc.method = %format_args!("{}/{}", escaped(&name.service), escaped(&name.method)),
                request_id = context.request_id().map(short),
                log_id = context.log_id(),
                trace_id = context.trace_parent().map(|parent| display(format!("{:032x}", parent.trace_id))),
                rpc.status_code = Empty,
                "error.type" = Empty,
            )
        };
    }
    if is_info { span_at!(Level::INFO) } else { span_at!(Level::DEBUG) }
}

/// Escaping takes 150 instructions for each character, and names seldom need it.
pub(super) fn escaped(name: &str) -> Cow<'_, str> {
    let is_plain = name.len() <= MAX_TEXT && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'.' || c == b'_');
    if is_plain { name.into() } else { short(name).escape_debug().collect() }
}

fn short(text: &str) -> &str {
    text.char_indices().nth(MAX_TEXT).map_or(text, |(end, _)| &text[..end])
}

/// What surrounds a handler. As with log lines, a subscriber that panics does not fail the call.
struct Scope {
    span: Span,
    trace: Option<TraceContext>,
    request_id: Option<Arc<str>>,
}

impl Scope {
    /// Exchanges what nested calls inherit from this scope with the values of this thread.
    fn swap(&mut self) {
        TraceContext::swap(&mut self.trace);
        swap_request_id(&mut self.request_id);
    }

    fn enter<R>(&mut self, step: impl FnOnce() -> R) -> R {
        struct Entered<'a>(&'a mut Scope);
        impl Drop for Entered<'_> {
            fn drop(&mut self) {
                self.0.swap();
                attempt(|| _ = self.0.span.with_subscriber(|(id, subscriber)| subscriber.exit(id)));
            }
        }
        attempt(|| _ = self.span.with_subscriber(|(id, subscriber)| subscriber.enter(id)));
        self.swap();
        let _entered = Entered(self);
        step()
    }

    fn record(&self, reply: Reply) -> Reply {
        let error = reply.result.as_ref().err().map(|status| status.code().name().unwrap_or("_OTHER"));
        attempt(|| {
            self.span.record("rpc.status_code", error.unwrap_or("OK"));
            if let Some(error) = error {
                self.span.record("error.type", error);
            }
        });
        reply
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        attempt(|| self.span = Span::none());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_stays_one_short_line() {
        assert_eq!(super::escaped("a.B_1"), "a.B_1");
        assert_eq!(super::escaped("a\n\x1b[0m"), r"a\n\u{1b}[0m");
        assert_eq!(super::escaped(&"a".repeat(500)).len(), super::MAX_TEXT);
    }
}
