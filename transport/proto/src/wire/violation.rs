//! Turns what a decoder has found into the error that ends the peer's connection.

use crate::{
    Error, ErrorKind,
    connection::{credit, order},
    handshake::hello,
    wire::{control, curve, header},
};

macro_rules! protocol_errors {
    ($($error:ty),* $(,)?) => {$(
        impl From<$error> for Error {
            #[cold]
            fn from(error: $error) -> Self {
                Self::new(ErrorKind::Protocol, error.to_string())
            }
        }
    )*};
}

protocol_errors!(
    header::HeaderError,
    control::ControlError,
    curve::CurveError,
    credit::ProtocolViolation,
    order::OrderError
);

impl From<hello::HelloError> for Error {
    #[cold]
    fn from(error: hello::HelloError) -> Self {
        let kind = match error {
            hello::HelloError::Major(_) | hello::HelloError::RequiredField(_) => ErrorKind::Version,
            _ => ErrorKind::Protocol,
        };
        Self::new(kind, error.to_string())
    }
}
