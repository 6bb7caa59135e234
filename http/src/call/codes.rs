//! ucrpc's error codes in gRPC and in HTTP.

use ucrpc_rpc::Code;

/// A code of gRPC, an HTTP status, and the codes that become them. A client takes the first code of the first row that
/// fits.
pub(crate) type Row = (u8, u16, &'static [Code]);

pub(crate) const ROWS: &[Row] = &[
    (1, 500, &[Code::ECANCELED]),
    (3, 400, &[Code::EINVAL, Code::EREQUEST]),
    (4, 504, &[Code::ERPCTIMEDOUT]),
    (5, 404, &[Code::ENOENT, Code::ENXIO]),
    (6, 409, &[Code::EEXIST]),
    (7, 403, &[Code::EPERM, Code::EACCES]),
    (8, 503, &[Code::ELIMIT, Code::EOVERCROWDED, Code::EDQUOT]),
    (8, 413, &[Code::EMSGSIZE]),
    (12, 404, &[Code::ENOSERVICE, Code::ENOMETHOD]),
    (16, 401, &[Code::ERPCAUTH]),
    UNAVAILABLE,
    INTERNAL,
];

/// Also for the other codes after which another attempt may succeed, such as broken connections behind a gateway.
const UNAVAILABLE: Row = (14, 503, &[Code::EAGAIN, Code::ELOGOFF]);
/// Also for all other codes.
const INTERNAL: Row = (13, 500, &[Code::EINTERNAL]);

pub(crate) fn row(code: Code) -> Row {
    let listed = ROWS.iter().find(|(_, _, codes)| codes.contains(&code));
    listed.copied().unwrap_or(if code.is_retryable() { UNAVAILABLE } else { INTERNAL })
}
