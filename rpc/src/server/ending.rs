//! The end of a call: interceptors, the log and the metrics.

use std::error::Error;
use std::iter::successors;
use std::time::{Duration, Instant};

use super::execution::handlers::Site;
use super::execution::stopwatch::Stopwatch;
use super::interceptors::Observed;
use super::method_id::MethodRef;
use super::shared::ServerInner;
use super::traced::escaped;
use crate::call::{CallContext, Deadline, MethodName, Reply, compress_early};
use crate::codec::CompressType;
use crate::shard::LocalArc;
use crate::streaming::first_message::OnFirstMessage;
use crate::{Code, Status};

/// How a call ends. An error means that there is no reply: the handler has panicked, or the server has dropped it.
pub(super) type CallResult = Result<Reply, Status>;

/// What has to happen at the end of a call.
pub(super) struct Ending {
    pub(super) called: MethodRef,
    pub(super) observed: Option<Observed>,
    /// `None` unless latencies are measured, or interceptors see the call.
    pub(super) begun: Option<Instant>,
    /// The caller's deadline. It is set together with `begun`.
    pub(super) deadline: Deadline,
}

impl Ending {
    /// Lets the stream that the handler returns record the time to its first message, if the server measures latency.
    #[inline(never)]
    pub(super) fn time_first_message(&self, server: &LocalArc<ServerInner>, context: &mut CallContext) {
        let Some(begun) = self.begun.filter(|_| server.latencies.is_some()) else { return };
        let (server, called) = (server.clone(), self.called);
        context.extensions_mut().insert(OnFirstMessage::new(move || {
            server.latencies.iter().for_each(|latencies| latencies.record_first_message(called, begun.elapsed()));
        }));
    }

    /// Runs the interceptors on the result of a call. `handler_ran` says whether its handler had started.
    #[inline(always)]
    pub(super) fn finish(&self, server: &ServerInner, result: &mut CallResult, handler_ran: bool) {
        if let (Ok(reply), Some(observed)) = (&mut *result, &self.observed) {
            observed.reply(server, reply);
        }
        if let Ok(reply) = result {
            reply.context.release_response();
        }
        match result {
            Ok(Reply { result: Err(status), context }) => {
                status.set_after_handler(handler_ran);
                self.fail(server, status, Some(context.method()));
            }
            Err(status) => {
                status.set_after_handler(handler_ran);
                self.fail(server, status, None);
            }
            Ok(_) if self.begun.is_none() => {}
            // Other protocols count a success with its `Delivery`.
            Ok(reply) => self.report(server, Ok(()), !reply.context.has_heading()),
        }
    }

    /// Reports an error, and logs its cause, which the caller does not get. `name` is the method as the caller has written it.
    #[inline(never)]
    pub(super) fn fail(&self, server: &ServerInner, status: &Status, name: Option<&MethodName>) {
        if let Some(cause) = status.source()
            && let Some(left_out) = server.failed_handlers.due(self.called)
        {
            let method = match name.filter(|name| self.called.declared().is_none() && name.len() > 0) {
                Some(name) => format!("{}/{}", escaped(&name.service), escaped(&name.method)),
                None => self.called.to_string(),
            };
            let causes: Vec<_> = successors(Some(cause), |&it| it.source()).map(ToString::to_string).collect();
            log!(warn, %method, %status, cause = %causes.join(": "), left_out, "a handler failed");
        }
        self.report(server, Err(status), true);
    }

    /// Tells the metrics and the interceptors how the call has ended.
    fn report(&self, server: &ServerInner, result: Result<(), &Status>, is_counted: bool) {
        let Some(latency) = self.begun.map(|begun| begun.elapsed()) else { return };
        if let Some(latencies) = server.latencies.as_ref().filter(|_| is_counted) {
            latencies.record(self.called, latency, result.err().map(|status| self.counted_code(status, latency)));
        }
        if let Some(observed) = &self.observed {
            observed.end(server, result, latency);
        }
    }

    #[cold]
    fn counted_code(&self, status: &Status, latency: Duration) -> Code {
        let is_given_up = status.code() == Code::ECANCELED;
        if is_given_up && self.deadline.is_expired(Instant::now() + super::metrics::latency::timeout_slack(latency)) {
            return Code::ERPCTIMEDOUT;
        }
        super::metrics::latency::counted_code(status)
    }
}

/// On a concurrent server, compresses a response in brpc's protocol on the thread that has run its handler, and as part of its
/// method's time. So a method whose responses take long to compress moves to the pool, where no connection's lock is held.
#[inline(always)]
pub(super) fn compress(server: &ServerInner, called: MethodRef, site: Site, result: &mut CallResult) {
    #[inline(never)]
    fn timed(server: &ServerInner, called: MethodRef, site: Site, reply: &mut Reply) {
        if !reply.context.has_heading() && reply.context.stream().is_none() {
            let stopwatch = Stopwatch::start(server);
            compress_early(reply);
            stopwatch.stop(server, called, site);
        }
    }
    match result {
        Ok(reply) if server.handlers.workers().is_some() && reply.context.response.compress != CompressType::None => {
            timed(server, called, site, reply);
        }
        _ => {}
    }
}

/// Why a call ends when the server's grace period is over.
pub(super) fn shut_down() -> Status {
    Status::new(Code::ELOGOFF, "the server stopped before the call ended").after_handler(true)
}

/// Why a call ends when the grace period of its old connection is over.
pub(super) fn too_old() -> Status {
    let text = "the connection reached its maximum age before the call ended: call again, or raise the server's \
                max_connection_age_grace";
    Status::new(Code::ELOGOFF, text).after_handler(true)
}
