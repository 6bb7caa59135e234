//! Metadata, deadline, credentials and trace ids as headers.

use std::time::{Duration, Instant};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, general_purpose::NO_PAD},
};
use bytes::Bytes;
use hyper::{
    HeaderMap, Uri,
    header::{HeaderName, HeaderValue},
};
use ucrpc_rpc::{
    Code, Deadline, Metadata, Status,
    call::{Heading, Trace},
    server::{Calls, HeldBytes},
};

use super::SHORT;

/// The exact code of an error. This and the names that follow are brpc's.
pub(crate) const ERROR_CODE: &str = "x-bd-error-code";
pub(crate) const TRACE_ID: &str = "x-bd-trace-id";
pub(crate) const SPAN_ID: &str = "x-bd-span-id";
pub(crate) const PARENT_SPAN_ID: &str = "x-bd-parent-span-id";
pub(crate) const LOG_ID: &str = "log-id";
pub(crate) const REQUEST_ID: &str = "x-request-id";

pub(crate) const TIMEOUT: &str = "grpc-timeout";
/// The units of a timeout, in nanoseconds.
pub(crate) const UNITS: [(char, u64); 6] =
    [('n', 1), ('u', 1000), ('m', 1_000_000), ('S', 1_000_000_000), ('M', 60_000_000_000), ('H', 3_600_000_000_000)];

/// The most entries of metadata. Headers of 16 KiB hold fewer, unless they join values with commas.
const MAX_ENTRIES: usize = 512;
/// The memory that a header or an entry of metadata takes beyond its [`size`], in its list and in the allocator.
const ENTRY_MEMORY: usize = 160;

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_padding_mode(DecodePaddingMode::Indifferent));

/// Whether a header belongs to the protocol, and is no metadata in either direction.
fn is_reserved(name: &str) -> bool {
    match name {
        "grpc-status-details-bin" | "grpc-trace-bin" | "grpc-retry-pushback-ms" => false,
        "te" | "content-type" | "user-agent" | "host" | "date" | "expect" | "accept-encoding" => true,
        "content-length" | "content-encoding" | "transfer-encoding" | "trailer" => true,
        "connection" | "keep-alive" | "proxy-connection" | "upgrade" => true,
        ERROR_CODE | TRACE_ID | SPAN_ID | PARENT_SPAN_ID => true,
        _ => name.starts_with("grpc-") || name.starts_with("access-control-"),
    }
}

/// The size of headers as HTTP/2 counts it, with 32 bytes for each entry.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
}

/// The size of a request's URL and headers, which [`HEADERS`](crate::config::HEADERS) limits.
pub(crate) fn request_size(uri: &Uri, headers: &HeaderMap) -> usize {
    let url = [uri.authority().map(|host| host.as_str()), uri.path_and_query().map(|path| path.as_str())];
    url.into_iter().flatten().map(str::len).sum::<usize>() + size(headers)
}

/// Counts `copies` of a request's head of `size` bytes towards the server's `max_running_bytes`, as far as they take more than [`SHORT`].
pub(crate) fn hold(
    calls: &Calls,
    headers: &HeaderMap,
    size: usize,
    copies: usize,
) -> Result<Option<HeldBytes>, Status> {
    // Each part of a binary value becomes an entry of the metadata.
    let binary = headers.iter().filter(|(name, _)| name.as_str().ends_with("-bin"));
    let commas = binary.flat_map(|(_, value)| value.as_bytes()).filter(|byte| **byte == b',').count();
    let bytes = copies * (size + ENTRY_MEMORY * (headers.len() + commas));
    (bytes > SHORT).then(|| calls.hold_request(bytes - SHORT)).transpose()
}

/// What the headers of a request say about its call.
pub(crate) fn heading(protocol: &'static str, headers: &HeaderMap) -> Result<Heading, Status> {
    let (mut heading, mut trace) = (Heading::default(), Trace::default());
    heading.protocol = protocol;
    for (name, value) in headers {
        match name.as_str() {
            TIMEOUT => {
                let bad = || Status::new(Code::EREQUEST, "grpc-timeout needs up to 8 digits and a unit, such as 500m");
                heading.deadline = Deadline::after(Instant::now(), timeout(value).ok_or_else(bad)?);
            }
            "authorization" => heading.credentials = Some(Bytes::copy_from_slice(token(value.as_bytes()))),
            REQUEST_ID => heading.request_id = Some(String::from_utf8_lossy(value.as_bytes()).into()),
            LOG_ID => heading.log_id = id(value),
            TRACE_ID => trace.trace_id = id(value).unwrap_or(0),
            SPAN_ID => trace.span_id = id(value).unwrap_or(0),
            PARENT_SPAN_ID => trace.parent_span_id = id(value).unwrap_or(0),
            _ => {}
        }
    }
    heading.trace = Some(trace).filter(|trace| trace.trace_id != 0);
    read_metadata(headers, &mut heading.metadata).map_err(|text| Status::new(Code::EREQUEST, text))?;
    Ok(heading)
}

/// Without `Bearer `, a token looks the same to the authenticator in every protocol.
fn token(authorization: &[u8]) -> &[u8] {
    match authorization.split_first_chunk::<7>() {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"bearer ") => token,
        _ => authorization,
    }
}

/// brpc writes its ids without a sign.
fn id(value: &HeaderValue) -> Option<i64> {
    value.to_str().ok()?.parse::<u64>().ok().map(|id| id as i64)
}

pub(crate) fn timeout(value: &HeaderValue) -> Option<Duration> {
    let text = value.to_str().ok()?;
    let (digits, unit) = UNITS.iter().find_map(|(letter, unit)| Some((text.strip_suffix(*letter)?, *unit)))?;
    let is_number = digits.len() <= 8 && digits.bytes().all(|byte| byte.is_ascii_digit());
    Duration::from_nanos(unit).checked_mul(digits.parse().ok().filter(|_| is_number)?)
}

/// Adds the metadata among `headers`.
pub(crate) fn read_metadata(headers: &HeaderMap, metadata: &mut Metadata) -> Result<(), String> {
    for (name, value) in headers.iter().filter(|(name, _)| !is_reserved(name.as_str())) {
        let key = Bytes::copy_from_slice(name.as_ref());
        let mut add = |value: Vec<u8>| match metadata.len() {
            ..MAX_ENTRIES => metadata.append(key.clone(), value).map_err(|error| error.to_string()),
            _ => Err(format!("the metadata has more than {MAX_ENTRIES} entries")),
        };
        if !key.ends_with(b"-bin") {
            add(value.as_bytes().to_vec())?;
            continue;
        }
        // A proxy may have joined several values.
        for part in value.as_bytes().split(|byte| *byte == b',') {
            add(BASE64.decode(part.trim_ascii()).map_err(|_| format!("the metadata {name} is not base64"))?)?;
        }
    }
    Ok(())
}

/// Adds each entry that can be a header. The error names one that cannot.
pub(crate) fn write_metadata(metadata: &Metadata, headers: &mut HeaderMap) -> Result<(), String> {
    let mut result = Ok(());
    for (key, value) in metadata.iter() {
        if let Err(why) = write_entry(key, value, headers) {
            result = Err(format!("the metadata \"{}\" cannot be a header: {why}", key.escape_ascii()));
        }
    }
    result
}

pub(crate) fn write_entry(key: &[u8], value: &[u8], headers: &mut HeaderMap) -> Result<(), &'static str> {
    let name = HeaderName::from_bytes(key).map_err(|_| "use letters, digits, '-', '_' and '.' in its key")?;
    let value = match name.as_str() {
        name if is_reserved(name) => return Ok(()),
        name if name.ends_with("-bin") => HeaderValue::try_from(BASE64.encode(value)),
        _ => HeaderValue::from_bytes(value.trim_ascii()),
    };
    let value = value.map_err(|_| "its value is not text, so its key must end in -bin")?;
    headers.try_append(name, value).map(drop).map_err(|_| "there are too many entries")
}

/// Adds an error's exact code and its metadata.
pub(crate) fn write_error(status: &Status, headers: &mut HeaderMap) {
    headers.insert(ERROR_CODE, status.code().to_wire().into());
    if let Err(error) = write_metadata(status.metadata(), headers) {
        ucrpc_transport::log!(debug, error, "an error loses metadata");
    }
}
