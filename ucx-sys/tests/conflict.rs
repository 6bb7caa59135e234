//! The process already has another UCX than `UCRPC_UCX_LIBRARY` names.
#![cfg(not(feature = "link"))]
mod util;

use ucx_sys::LoadError;

#[test]
fn two_versions_in_one_process_are_refused() {
    util::load_libucs();
    util::set("UCRPC_UCX_LIBRARY", "/nonexistent/folder/libucp.so.0");
    let error = ucx_sys::load().expect_err("another one is there");
    let LoadError::Conflict { present, .. } = error else { panic!("{error:?}") };
    assert!(present.to_string_lossy().contains("libucs.so"), "{}", present.display());
    assert!(std::env::var_os("UCX_HANDLE_ERRORS").is_none());
}
