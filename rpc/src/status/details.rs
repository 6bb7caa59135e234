//! The typed details of an error. As in gRPC's richer error model, they are part of a `google.rpc.Status` in the metadata.

use prost::{Message, Name};
use prost_types::Any;

use super::Status;

/// The key of the details in an error's metadata.
pub const KEY: &str = "grpc-status-details-bin";

/// The bytes of an error's text that its details repeat at most, so that a long text does not displace them.
const MAX_TEXT: usize = 4 << 10;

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
    /// All details share one entry of the metadata with up to 4 KiB of the text. A detail that makes that longer than
    /// [`Metadata::MAX_ENTRY`](crate::Metadata::MAX_ENTRY) is left out and logged, and the caller finds the name of its type in the entry
    /// `ucrpc-omitted`. Many clients of gRPC take only 8 KiB.
    ///
    /// Generated messages get their [`Name`] from `enable_type_names` of prost's configuration.
    pub fn with_detail<T: Name>(self, detail: &T) -> Self {
        self.with_encoded_detail(&T::full_name(), detail.encode_to_vec())
    }

    /// Like [`Self::with_detail`], for a message that is already serialized. `type_name` is its full name, such as `google.rpc.RetryInfo`.
    pub fn with_encoded_detail(self, type_name: &str, value: Vec<u8>) -> Self {
        let mut details = self.details();
        details.push(Any { type_url: format!("type.googleapis.com/{type_name}"), value });
        let text = self.message();
        let message = text[..text.floor_char_boundary(MAX_TEXT)].to_owned();
        let rich = RichStatus { code: self.kind() as i32, message, details };
        self.with_entry(KEY.into(), rich.encode_to_vec().into(), type_name.as_bytes())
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

/// The value for [`KEY`] that repeats the kind of `status` and this `text`. `None` if the error has no details.
///
/// grpcio raises an exception unless both equal what the trailers say, where a text may be trimmed or cut.
pub fn with_text(status: &Status, text: &str) -> Option<Vec<u8>> {
    let details = Some(status.details()).filter(|details| !details.is_empty())?;
    Some(RichStatus { code: status.kind() as i32, message: text.to_owned(), details }.encode_to_vec())
}
