//! Tells a client's channel how a stream of bytes has ended.

use std::sync::Arc;

use ucrpc_transport::__private::Mutex;

use crate::Status;
use crate::mux::{StreamCore, StreamEnd};

type Report = Box<dyn FnOnce(Result<(), &Status>) + Send>;

/// Reports the end of a stream when its reader has reached it, or else when both halves, which share this, are dropped.
/// If the stream is still open then, the report is dropped without being called.
pub(super) struct EndWatcher {
    stream: Arc<StreamCore>,
    /// The address that the stream's errors name.
    server: Option<Arc<str>>,
    report: Mutex<Option<Report>>,
}

impl EndWatcher {
    pub(super) fn new(stream: Arc<StreamCore>, server: Option<Arc<str>>, report: Report) -> Self {
        Self { stream, server, report: Mutex::new(Some(report)) }
    }

    /// Adds the server to an error of the stream that `this` watches, if any.
    #[cold]
    pub(super) fn locate(this: Option<&Self>, status: Status) -> Status {
        status.at(this.and_then(|this| this.server.clone()))
    }

    pub(super) fn report(&self, result: Result<(), &Status>) {
        // The application's interceptors do not run under the lock.
        let report = self.report.lock().take();
        if let Some(report) = report {
            report(result);
        }
    }
}

impl Drop for EndWatcher {
    fn drop(&mut self) {
        let end = self.stream.lock().end.clone();
        if let Some(end) = end {
            let result = result_of(&self.stream, end).map_err(|status| status.at(self.server.take()));
            self.report(result.as_ref().copied());
        }
    }
}

/// What the reader of `stream` learns at its `end`.
pub(super) fn result_of(stream: &StreamCore, end: StreamEnd) -> Result<(), Status> {
    match end {
        StreamEnd::Closed => Ok(()),
        StreamEnd::Said(last) => stream.decode_end(last).map(drop),
        StreamEnd::Broken(status) => Err(status),
    }
}
