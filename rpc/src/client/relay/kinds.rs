//! Asks a relay's workers which sides of a method stream, because a request of gRPC does not say.
//!
//! The question is a call to a service that nobody has, so it runs no method. ucrpc's servers refuse it with the kind as the error's
//! text, and other servers just refuse it.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{Mutex, should_log};

use super::errors::for_caller;
use crate::call::{MethodName, RawMessage};
use crate::client::call::Call;
use crate::client::channel::Channel;
use crate::wire::StreamKind;
use crate::{Code, GrpcCode, Origin, Status};

/// How long an answer is used. After that, workers may have been upgraded, and know a method that they lacked.
const LIFETIME: Duration = Duration::from_secs(10);

/// The most methods that a relay remembers. Callers choose the names, so it forgets all of them when there are more.
const MAX_METHODS: usize = 1024;

/// The workers' answers, and when each has come. `None` means that they do not declare the method.
#[derive(Default)]
pub(super) struct Kinds(Mutex<HashMap<MethodName, (Option<StreamKind>, Instant)>>);

impl Kinds {
    /// Returns a recent answer, or asks one of the `workers`.
    pub(super) async fn find(&self, workers: &Channel, method: &MethodName) -> Result<Option<StreamKind>, Status> {
        let known = self.0.lock().get(method).copied();
        if let Some((kind, _)) = known.filter(|(_, at)| at.elapsed() < LIFETIME) {
            return Ok(kind);
        }

        let kind = ask(workers, method).await?;
        let mut all = self.0.lock();
        if all.len() >= MAX_METHODS {
            all.clear();
        }
        all.insert(method.clone(), (kind, Instant::now()));
        Ok(kind)
    }
}

async fn ask(workers: &Channel, method: &MethodName) -> Result<Option<StreamKind>, Status> {
    let question = MethodName::new(StreamKind::SERVICE, format!("{}/{}", method.service, method.method));
    let call = Call::<_, _, RawMessage>::new(workers.clone(), question, RawMessage::default());
    let Err(status) = call.repeatable(true).request_code(fastrand::u32(..)).await else { return Ok(None) };

    let is_answer = matches!(status.origin(), Origin::Server | Origin::Handler);
    if is_answer && status.kind() != GrpcCode::Unavailable && status.code() != Code::ERPCAUTH {
        return Ok(StreamKind::from_answer(status.message()).filter(|_| status.code() == Code::ENOSERVICE));
    }
    // The caller's call never starts, so the server does not log it.
    if should_log((module_path!(), status.server())) {
        log!(warn, %status, server = status.server(), "a relay cannot ask its server for the kind of a method");
    }
    Err(for_caller(status.unstarted(true)))
}
