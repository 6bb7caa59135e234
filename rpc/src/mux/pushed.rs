//! Streams that a server opens with the response to an ordinary call.
//!
//! The request says nothing of a stream, so a call that gets none pays nothing. The method's contract says that its callers expect
//! one. The server chooses the id for both sides, from a range that neither uses otherwise.

use std::sync::Arc;

use super::core::{Owner, StreamCore, Streams};
use crate::wire::StreamSettings;
use crate::{Code, Status};

/// Other ids count from 1. At a million streams a second, they would get here after nine years.
const FIRST_ID: i64 = 1 << 48;

/// Returns true if an ordinary response with these settings opens a stream.
pub(crate) fn is_pushed(settings: &StreamSettings) -> bool {
    settings.ends && settings.stream_id >= FIRST_ID
}

impl Streams {
    /// On the server: adds a stream, whose settings go into a response.
    pub(super) fn push(self: &Arc<Self>) -> Result<Arc<StreamCore>, Status> {
        let stream_id = FIRST_ID + self.new_id();
        let client =
            StreamSettings { stream_id, need_feedback: true, writable: true, ends: true, ..StreamSettings::default() };
        self.open_as(stream_id, self.config, 0, Some(&client))
    }

    /// On the client: adds the stream of such a response. That must happen before the connection's next frame is read.
    pub(crate) fn take_pushed(self: &Arc<Self>, server: &StreamSettings) -> Result<Owner, Status> {
        if self.get(server.stream_id).is_some() {
            return Err(Status::new(Code::ERESPONSE, "the response opens a stream that is open already"));
        }

        let stream = self.open_as(server.stream_id, self.config, 0, None)?;
        stream.connect(Some(server));
        Ok(Owner(stream))
    }
}
