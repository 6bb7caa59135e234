//! The 16 kinds of error, which are gRPC's codes, and how they travel as brpc's codes.

use std::borrow::Cow;

use super::{Code, Status};

/// Names the kind of an `EINTERNAL` that stands for another one.
const KEY: &str = "grpc-status";

/// The codes of each kind that has any. The first one stands for the kind.
const CODES: [(GrpcCode, &[Code]); 11] = [
    (GrpcCode::Cancelled, &[Code::ECANCELED]),
    (GrpcCode::InvalidArgument, &[Code::EINVAL, Code::EREQUEST]),
    (GrpcCode::DeadlineExceeded, &[Code::ERPCTIMEDOUT]),
    (GrpcCode::NotFound, &[Code::ENOENT, Code::ENXIO]),
    (GrpcCode::AlreadyExists, &[Code::EEXIST]),
    (GrpcCode::PermissionDenied, &[Code::EPERM, Code::EACCES]),
    (GrpcCode::ResourceExhausted, &[Code::ELIMIT, Code::EOVERCROWDED, Code::EDQUOT, Code::EMSGSIZE, Code::ENOMEM]),
    (GrpcCode::Unimplemented, &[Code::ENOSERVICE, Code::ENOMETHOD]),
    (GrpcCode::Internal, &[Code::EINTERNAL]),
    (GrpcCode::Unavailable, &[Code::EAGAIN, Code::ELOGOFF, Code::ECLOSE, Code::ERDMA]),
    (GrpcCode::Unauthenticated, &[Code::ERPCAUTH]),
];

/// The kind of an error, with gRPC's name and number. It is the same on both sides of a call, in every protocol and in Python.
///
/// ```
/// # use ucrpc_rpc::{GrpcCode, Status};
/// let status = Status::failed_precondition("the bucket is not empty");
/// assert_eq!(status.kind(), GrpcCode::FailedPrecondition);
/// ```
///
/// brpc has no [`Code`] for `Unknown`, `FailedPrecondition`, `Aborted`, `OutOfRange` and `DataLoss`. They travel as `EINTERNAL` with
/// the metadata `grpc-status`, and load balancers do not count them against the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum GrpcCode {
    /// The caller gave up.
    Cancelled = 1,
    /// An error of which nothing more is known.
    Unknown = 2,
    /// The request makes no sense.
    InvalidArgument = 3,
    /// The time for the call is over.
    DeadlineExceeded = 4,
    /// What the request names does not exist.
    NotFound = 5,
    /// What the request would create exists.
    AlreadyExists = 6,
    /// The caller may not do this.
    PermissionDenied = 7,
    /// A limit is reached.
    ResourceExhausted = 8,
    /// The server is not in the state that the request needs.
    FailedPrecondition = 9,
    /// The call has lost against another one.
    Aborted = 10,
    /// The request goes beyond an end.
    OutOfRange = 11,
    /// The server does not have the method.
    Unimplemented = 12,
    /// The server has a defect.
    Internal = 13,
    /// Another attempt may succeed.
    Unavailable = 14,
    /// Data is lost or corrupt.
    DataLoss = 15,
    /// The server does not know who the caller is.
    Unauthenticated = 16,
}

impl GrpcCode {
    /// The code with this number. [`Self::Unknown`] if there is none.
    pub fn from_number(number: u8) -> Self {
        let all = [
            Self::Cancelled,
            Self::Unknown,
            Self::InvalidArgument,
            Self::DeadlineExceeded,
            Self::NotFound,
            Self::AlreadyExists,
            Self::PermissionDenied,
            Self::ResourceExhausted,
            Self::FailedPrecondition,
            Self::Aborted,
            Self::OutOfRange,
            Self::Unimplemented,
            Self::Internal,
            Self::Unavailable,
            Self::DataLoss,
            Self::Unauthenticated,
        ];
        all.into_iter().find(|code| *code as u8 == number).unwrap_or(Self::Unknown)
    }

    /// The [kind](Status::kind) of a status.
    pub fn of(status: &Status) -> Self {
        status.kind()
    }

    /// A status of this kind.
    pub fn status(self, message: impl Into<Cow<'static, str>>) -> Status {
        match CODES.iter().find(|(kind, _)| *kind == self) {
            Some((_, codes)) => Status::new(codes[0], message),
            None => Status::internal(message).with_metadata(KEY, (self as u8).to_string()),
        }
    }
}

impl Code {
    /// The kind of an error with this code. Broken connections are `Unavailable`, and unknown codes `Internal`.
    pub fn kind(self) -> GrpcCode {
        match CODES.iter().find(|(_, codes)| codes.contains(&self)) {
            Some((kind, _)) => *kind,
            None if self.is_retryable() => GrpcCode::Unavailable,
            None => GrpcCode::Internal,
        }
    }
}

impl Status {
    /// What has gone wrong, in gRPC's terms. [`Self::code`] is more exact about failures of the connection.
    pub fn kind(&self) -> GrpcCode {
        self.kept_kind().unwrap_or_else(|| self.code.kind())
    }

    /// The kind that the metadata names, if the code is `EINTERNAL`.
    pub(crate) fn kept_kind(&self) -> Option<GrpcCode> {
        let number = self.metadata().get(KEY).filter(|_| self.code == Code::EINTERNAL)?;
        number.parse().ok().map(GrpcCode::from_number)
    }

    /// Nothing more is known about the error.
    pub fn unknown(message: impl Into<Cow<'static, str>>) -> Self {
        GrpcCode::Unknown.status(message)
    }

    /// The server is not in the state that the request needs, so repeating it does not help until that has changed.
    pub fn failed_precondition(message: impl Into<Cow<'static, str>>) -> Self {
        GrpcCode::FailedPrecondition.status(message)
    }

    /// The call has lost against another one, as a transaction may. The caller should begin again from its first read.
    pub fn aborted(message: impl Into<Cow<'static, str>>) -> Self {
        GrpcCode::Aborted.status(message)
    }

    /// The request goes beyond an end, such as that of a file.
    pub fn out_of_range(message: impl Into<Cow<'static, str>>) -> Self {
        GrpcCode::OutOfRange.status(message)
    }

    /// Data is lost or corrupt.
    pub fn data_loss(message: impl Into<Cow<'static, str>>) -> Self {
        GrpcCode::DataLoss.status(message)
    }
}
