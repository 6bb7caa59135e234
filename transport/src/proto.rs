//! The protocol, as pure functions of events and time.
//!
//! This module owns no descriptor, reads no clock, starts no thread and never calls UCX. The time is an argument called
//! `now`, input arrives through `on_*` methods, and output is returned. So every rule can be tested without a socket,
//! and every decoder can be fuzzed. The module is public only for tests and fuzz targets. It is not part of the crate's
//! stable interface.
//!
//! | module | job |
//! |---|---|
//! | [`header`] | the header of every native frame, and the prefix that delimits frames on a byte stream |
//! | [`batch`] | several small frames in one active message |
//! | [`part`] | one body in several active messages |
//! | [`control`] | the payloads of control frames |
//! | [`curve`] | the header of Curve's UCX messages (`ucx+cm://`) |
//! | [`hello`] | the negotiation messages |
//! | [`auth`] | the proof of a common cluster key |
//! | [`negotiate`] | which transport two sides take, and why not the other |
//! | `rails` | which RDMA ports a connection takes, and how they are proved |
//! | `silence` | when an unanswered proof counts against its path |
//! | `places` | how many proofs a server runs at once |
//! | `connection` | the state of one connection: the four rules below, together |
//! | [`credit`] | how much may be in flight |
//! | `allowance` | one check of credit and order for the frames that arrive together |
//! | [`order`] | delivery in send order when frames complete out of order |
//! | [`liveness`] | whether the peer still answers |
//! | [`lifecycle`] | closing without losing what was sent |

pub(crate) mod allowance;
pub mod auth;
pub mod batch;
pub(crate) mod connection;
pub mod control;
pub mod credit;
pub mod curve;
pub mod header;
pub mod hello;
pub mod lifecycle;
pub mod liveness;
pub mod negotiate;
pub mod order;
pub mod part;
pub(crate) mod pause;
pub(crate) mod places;
pub(crate) mod rails;
pub(crate) mod silence;
pub(crate) mod unfinished;

use crate::{Error, ErrorKind};

/// Converts protocol violations to errors, which end the peer's connection.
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

/// Shortens `text` to at most `max` bytes, at a character boundary.
fn clip(text: &str, max: usize) -> &str {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
