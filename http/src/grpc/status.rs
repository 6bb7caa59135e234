//! A call's status as gRPC's trailers.

use std::sync::atomic::{AtomicBool, Ordering};

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use ucrpc_rpc::{Code, GrpcCode, Origin, Status};

use crate::call::headers::{self, ERROR_CODE, read_metadata, write_error};

static STATUS: HeaderName = HeaderName::from_static("grpc-status");
static MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The longest text of an error on the wire, bytes.
const MAX_TEXT: usize = 4 << 10;
/// What remains of that text if the metadata alone is too long, for clients that have raised their limit.
const SHORT_TEXT: usize = 256;
/// The room for a response's metadata and an error's text, as HTTP/2 counts bytes. Clients on gRPC's C core refuse more than 8 KiB at
/// random, and lose the code with them. The rest is for the protocol's own headers.
const ROOM: usize = (8 << 10) - 256;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Adds the status to a call's other trailers. Its text gets the room that they leave.
pub(crate) fn write(result: &Result<(), Status>, trailers: &mut HeaderMap) {
    let Err(status) = result else {
        if !trailers.is_empty() {
            room_beside(trailers);
        }
        trailers.insert(&STATUS, HeaderValue::from_static("0"));
        return;
    };
    trailers.insert(&STATUS, (status.kind() as u16).into());
    write_error(status, trailers);
    let room = room_beside(trailers).map_or(SHORT_TEXT, |room| room.min(MAX_TEXT));
    if let Some(text) = escaped(status.message(), room) {
        trailers.insert(&MESSAGE, text);
    }
}

/// Returns how much of the size limit for headers or trailers `metadata` leaves free.
///
/// Returns `None` if it exceeds the limit, and logs a warning about that once per process.
pub(super) fn room_beside(metadata: &HeaderMap) -> Option<usize> {
    static WARNED: AtomicBool = AtomicBool::new(false);
    let bytes = headers::size(metadata);
    if bytes > ROOM && !WARNED.swap(true, Ordering::Relaxed) {
        ucrpc_transport::log!(
            warn,
            bytes,
            "gRPC's clients may refuse a response with more than 8 KiB of metadata: put large values into the message"
        );
    }
    ROOM.checked_sub(bytes)
}

/// As many whole characters as fit into `room` bytes.
fn escaped(text: &str, room: usize) -> Option<HeaderValue> {
    let mut out = String::new();
    for letter in text.chars() {
        let before = out.len();
        out.extend(utf8_percent_encode(letter.encode_utf8(&mut [0; 4]), ESCAPED));
        if out.len() > room {
            out.truncate(before);
            break;
        }
    }
    // HTTP/2 allows no spaces around a value.
    HeaderValue::from_str(out.trim()).ok().filter(|value| !value.is_empty())
}

/// The end of a call. `None` if these headers have no status.
pub(crate) fn read(trailers: &HeaderMap) -> Option<Result<(), Status>> {
    let code = match trailers.get(&STATUS)?.to_str().ok().and_then(|number| number.parse().ok()) {
        Some(0) => return Some(Ok(())),
        number => number.map_or(GrpcCode::Unknown, GrpcCode::from_number),
    };
    let text = trailers.get(&MESSAGE).map(|text| percent_decode(text.as_bytes()).decode_utf8_lossy().into_owned());
    let exact = trailers.get(ERROR_CODE).and_then(|number| number.to_str().ok()?.parse().ok()).map(Code::from_wire);
    let status = match exact.filter(|exact| exact.kind() == code) {
        Some(exact) => Status::new(exact, text.unwrap_or_default()),
        None => code.status(text.unwrap_or_default()),
    };
    let mut metadata = status.metadata().clone();
    // The server's error matters more than a bad entry.
    let _ = read_metadata(trailers, &mut metadata);
    // gRPC does not say whether a handler has run.
    let origin = if code == GrpcCode::Unimplemented { Origin::Server } else { Origin::Handler };
    Some(Err(status.with_all_metadata(metadata).with_origin(origin)))
}
