//! A call's status as gRPC's trailers.

use std::sync::atomic::{AtomicBool, Ordering};

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use ucrpc_rpc::{
    __private::{DETAILS_KEY, details_with_text},
    Code, GrpcCode, Origin, Status,
};

use crate::call::headers::{self, ERROR_CODE, read_metadata, write_entry, write_error};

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
    let has_details = replace_details(status, "", trailers);
    let text = fitting(status.message(), room_beside(trailers).unwrap_or(SHORT_TEXT), has_details);
    if !text.is_empty()
        && let Ok(escaped) = HeaderValue::try_from(utf8_percent_encode(text, ESCAPED).to_string())
    {
        trailers.insert(&MESSAGE, escaped);
        replace_details(status, text, trailers);
    }
}

/// Makes the details of `status` repeat this `text`. Returns false if it has none.
fn replace_details(status: &Status, text: &str, trailers: &mut HeaderMap) -> bool {
    details_with_text(status, text).is_some_and(|details| {
        trailers.remove(DETAILS_KEY);
        write_entry(DETAILS_KEY.as_bytes(), &details, trailers).is_ok()
    })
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

/// As many whole characters as fit into `room` bytes when they are escaped. If the text `is_repeated` in the details, it also takes room
/// there, in base64.
fn fitting(text: &str, room: usize, is_repeated: bool) -> &str {
    let mut escaped = 0;
    let excess = text.char_indices().find(|(at, letter)| {
        escaped += utf8_percent_encode(letter.encode_utf8(&mut [0; 4]), ESCAPED).map(str::len).sum::<usize>();
        let copy = if is_repeated { (at + letter.len_utf8()).div_ceil(3) * 4 } else { 0 };
        escaped > MAX_TEXT || escaped + copy > room
    });
    // HTTP/2 allows no spaces around a value.
    text[..excess.map_or(text.len(), |(at, _)| at)].trim_matches(' ')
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_repeat_the_text_that_is_sent_and_both_fit() {
        for text in ["short", "", " ", " spaces around ", &"д".repeat(700), &"in a frame\n".repeat(4000)] {
            for size in [1, 5000] {
                let status = Status::not_found(text.to_owned()).with_detail(&vec![7_u8; size]);
                let mut trailers = HeaderMap::new();
                write(&Err(status.clone()), &mut trailers);
                let arrived = read(&trailers).unwrap().unwrap_err();
                let expected = details_with_text(&status, arrived.message()).unwrap();
                assert_eq!(arrived.metadata().get_bytes(DETAILS_KEY).unwrap(), &expected);
                assert!(
                    text.trim().starts_with(arrived.message()) && arrived.message().len() >= text.trim().len().min(200)
                );
                assert!(headers::size(&trailers) < 8 << 10);
            }
        }
    }
}
