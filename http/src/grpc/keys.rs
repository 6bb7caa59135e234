//! gRPC's grammar for the keys of metadata, which is narrower than HTTP's.
//!
//! Most implementations accept all of HTTP's keys, so an odd key is sent with a warning. Those on gRPC's C core fail the call.

use std::sync::atomic::{AtomicBool, Ordering};

use hyper::{
    HeaderMap,
    header::{HeaderName, USER_AGENT},
};

fn is_odd(key: &&HeaderName) -> bool {
    !key.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Returns true if there is an odd key. The first one of the process is logged.
pub(super) fn warn_of_odd(headers: &HeaderMap) -> bool {
    static WARNED: AtomicBool = AtomicBool::new(false);
    let Some(key) = headers.keys().find(is_odd) else { return false };
    if !WARNED.swap(true, Ordering::Relaxed) {
        ucrpc_transport::log!(warn, %key, "gRPC forbids this key of metadata: use letters, digits, '-', '_' and '.'");
    }
    true
}

/// Returns true if the client of this request fails a call whose response has an odd key.
pub(super) fn is_strict(request: &HeaderMap) -> bool {
    request.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).is_some_and(|agent| agent.contains("grpc-c/"))
}

/// Removes the odd keys from a response if its client [`is_strict`].
pub(super) fn fit(response: &mut HeaderMap, is_strict: bool) {
    if warn_of_odd(response) && is_strict {
        for key in response.keys().filter(is_odd).cloned().collect::<Vec<_>>() {
            response.remove(key);
        }
    }
}
