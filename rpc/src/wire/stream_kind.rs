//! What a stream carries. Both sides must agree on it, because only the kind says where a call's request and response are.

/// What a caller expects of the stream that its call opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamKind {
    /// A stream of bytes next to an ordinary call.
    Bytes = 1,
    /// The client streams its requests, and gets one response.
    Requests = 2,
    /// The client sends one request, and the server streams its responses.
    Responses = 3,
    /// Both sides stream.
    Both = 4,
}

impl StreamKind {
    /// The only kind of stream that a method can have, if its declaration has `stream` in these places.
    pub(crate) fn of_method(client_streaming: bool, server_streaming: bool) -> Self {
        match (client_streaming, server_streaming) {
            (false, false) => Self::Bytes,
            (true, false) => Self::Requests,
            (false, true) => Self::Responses,
            (true, true) => Self::Both,
        }
    }

    pub(super) fn from_wire(number: u64) -> Option<Self> {
        [Self::Bytes, Self::Requests, Self::Responses, Self::Both].into_iter().find(|kind| *kind as u64 == number)
    }

    /// The service with which a relay asks for the kind of a method. The question's method is the `Service/Method` in question.
    pub(crate) const SERVICE: &str = "ucrpc.Kind";

    /// The error text that answers such a question.
    pub(crate) fn to_answer(self) -> String {
        format!("kind {}", self as u8)
    }

    /// The inverse of [`Self::to_answer`]. `None` for any other text.
    pub(crate) fn from_answer(text: &str) -> Option<Self> {
        Self::from_wire(text.strip_prefix("kind ")?.parse().ok()?)
    }

    /// The declaration of a method that has this kind, for error messages.
    pub(crate) fn signature(self) -> &'static str {
        match self {
            Self::Bytes => "(Request) returns (Response)",
            Self::Requests => "(stream Request) returns (Response)",
            Self::Responses => "(Request) returns (stream Response)",
            Self::Both => "(stream Request) returns (stream Response)",
        }
    }
}
