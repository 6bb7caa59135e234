//! Where the answer to an attempt waits for its caller.
//!
//! Each attempt has a mailbox of its own, so polling a call takes no lock, and touches nothing that other calls use.

use bytes::Bytes;
use ucrpc_transport::__private;

use crate::Status;
use crate::call::Decoded;
use crate::mux::Owner;

/// The answer to an attempt.
// A tag of its own is quicker to read than one that hides in a field.
#[derive(Debug)]
#[repr(u64)]
pub(super) enum Answer {
    /// The message of a response that has nothing else.
    Plain(Bytes),
    /// Decoded by the reader.
    Decoded(Result<Decoded, Status>),
    /// A head and a body, compressed or with a checksum. The caller decodes them on its own thread.
    Packed(Bytes, Bytes),
    /// The same, and the stream that the server has pushed with it.
    Pushed(Bytes, Bytes, Owner),
    /// The connection ended.
    Lost(Status),
}

/// An answer, with the bytes of its frame.
pub(super) type Delivery = (Answer, u64);

/// A call has it between two attempts, and then leaves it to the next call.
pub(super) type Mailbox = __private::Mailbox<Delivery>;

/// The table of a connection has it, and gives it to whoever ends the attempt.
pub(super) type MailSender = __private::MailSender<Delivery>;

pub(super) type MailReceiver = __private::MailReceiver<Delivery>;
