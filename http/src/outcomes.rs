//! Errors that only gRPC's codes tell apart. They are `EINTERNAL` with the metadata `grpc-status`.

use ucrpc_rpc::Code;

/// gRPC's names from the code 1 on, with the HTTP status that `google/rpc/code.proto` gives each.
const GRPC: [(&str, u16); 16] = [
    ("CANCELLED", 499),
    ("UNKNOWN", 500),
    ("INVALID_ARGUMENT", 400),
    ("DEADLINE_EXCEEDED", 504),
    ("NOT_FOUND", 404),
    ("ALREADY_EXISTS", 409),
    ("PERMISSION_DENIED", 403),
    ("RESOURCE_EXHAUSTED", 429),
    ("FAILED_PRECONDITION", 400),
    ("ABORTED", 409),
    ("OUT_OF_RANGE", 400),
    ("UNIMPLEMENTED", 501),
    ("INTERNAL", 500),
    ("UNAVAILABLE", 503),
    ("DATA_LOSS", 500),
    ("UNAUTHENTICATED", 401),
];

/// The name and the HTTP status of one of gRPC's codes.
pub(crate) fn of_grpc(number: i32) -> Option<(&'static str, u16)> {
    GRPC.get(usize::try_from(number).ok()?.checked_sub(1)?).copied()
}

/// gRPC's name for a key of [`ErrorCounts`](ucrpc_rpc::server::ErrorCounts), if it stands for one of gRPC's codes.
pub(crate) fn grpc_name(counted: Code) -> Option<&'static str> {
    of_grpc(counted.to_wire().checked_sub(Code::EINTERNAL.to_wire() * 1000)?).map(|(name, _)| name)
}

/// `OUT_OF_RANGE` becomes `out of range`.
pub(crate) fn in_words(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', " ")
}
