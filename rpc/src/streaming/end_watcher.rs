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
    report: Mutex<Option<Report>>,
}

impl EndWatcher {
    pub(super) fn new(stream: Arc<StreamCore>, report: Report) -> Self {
        Self { stream, report: Mutex::new(Some(report)) }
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
            self.report(result_of(&self.stream, end).as_ref().copied());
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
