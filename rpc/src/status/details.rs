//! The typed details of an error. As in gRPC's richer error model, they are part of a `google.rpc.Status` in the metadata.

use prost::{Message, Name};
use prost_types::Any;

use super::Status;

const KEY: &str = "grpc-status-details-bin";

/// `google.rpc.Status`.
#[derive(Message)]
struct RichStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

impl Status {
    /// Adds a message that travels to the caller with the error. Clients of gRPC read it as they read their own servers' details.
    ///
    /// The text and all details share one entry of the metadata, so a detail that makes that longer than
    /// [`Metadata::MAX_ENTRY`](crate::Metadata::MAX_ENTRY) is left out, and logged. Many clients of gRPC take only 8 KiB.
    ///
    /// Generated messages get their [`Name`] from `enable_type_names` of prost's configuration.
    pub fn with_detail<T: Name>(self, detail: &T) -> Self {
        self.with_encoded_detail(&T::full_name(), detail.encode_to_vec())
    }

    /// Like [`Self::with_detail`], for a message that is already serialized. `type_name` is its full name, such as `google.rpc.RetryInfo`.
    pub fn with_encoded_detail(self, type_name: &str, value: Vec<u8>) -> Self {
        let mut details = self.details();
        details.push(Any { type_url: format!("type.googleapis.com/{type_name}"), value });
        // grpcio expects the same code and text here as in the error itself.
        let rich = RichStatus { code: self.kind() as i32, message: self.message().to_owned(), details };
        self.with_metadata(KEY, rich.encode_to_vec())
    }

    /// The first [detail](Self::with_detail) that is a valid `T`. Errors that do not come from a handler, such as a timeout, have none.
    pub fn detail<T: Name + Default>(&self) -> Option<T> {
        self.details().iter().find_map(|detail| detail.to_msg().ok())
    }

    /// All details, whatever their types.
    pub fn details(&self) -> Vec<Any> {
        let rich = self.metadata().get_bytes(KEY).and_then(|bytes| RichStatus::decode(bytes.clone()).ok());
        rich.map_or_default(|rich| rich.details)
    }
}
