//! What a handler that has decoded its request passes on to a call of its own.

use std::mem;

use crate::call::{CallContext, Response};
use crate::client::call::Call;

/// The metadata in which callers of gRPC and HTTP prove who they are.
const CREDENTIALS: [&str; 3] = ["authorization", "proxy-authorization", "cookie"];

/// The metadata in which Python describes the arrays of an attachment.
const ARRAYS: &str = "ucrpc-arrays";

impl<C, Req, Resp> Call<C, Req, Resp> {
    /// Passes on the attachment and the metadata of the call that a handler serves, and so its named arrays.
    ///
    /// This is for a gateway that decodes its requests. It takes the attachment out of `context`. The metadata `authorization`,
    /// `proxy-authorization` and `cookie` stay behind, and this call's own entries replace the caller's. A handler's calls inherit the
    /// deadline, the trace and the request id without this.
    ///
    /// # Panics
    ///
    /// If the method receives its attachments [on demand](crate::server::ServerBuilder::attachments_on_demand), and there is one.
    pub fn forward(mut self, context: &mut CallContext) -> Self {
        let own = mem::replace(&mut self.options.metadata, context.metadata().without(is_credential));
        let call = own.iter().fold(self, |call, (key, value)| call.metadata(key.clone(), value.clone()));
        call.attachment(context.take_attachment())
    }

    /// Sends the attachment of `response` without a copy. If it consists of Python's arrays, they keep their names, types and shapes.
    pub fn attachment_of<T>(mut self, response: &Response<T>) -> Self {
        self.options.metadata = self.options.metadata.without(|key| key == ARRAYS.as_bytes());
        let call = self.attachment(response.attachment().clone());
        match response.metadata().get_bytes(ARRAYS) {
            Some(description) => call.metadata(ARRAYS, description.clone()),
            None => call,
        }
    }
}

fn is_credential(key: &[u8]) -> bool {
    CREDENTIALS.iter().any(|name| key.eq_ignore_ascii_case(name.as_bytes()))
}
