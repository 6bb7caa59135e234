//! Loading UCX leaves the list of variables intact that C code on another thread may be reading.
#![cfg(not(feature = "link"))]
mod util;

use std::ffi::{CStr, CString, c_char};

unsafe extern "C" {
    static mut environ: *const *const c_char;
}

/// The entries of a list of variables, as `getenv` walks through them.
fn entries(list: *const *const c_char) -> Vec<CString> {
    // SAFETY: the list was the environment, which ends with a null pointer. The test is about its staying valid.
    let entries = (0..).map(|at| unsafe { *list.add(at) }).take_while(|entry| !entry.is_null());
    // SAFETY: every entry is a C string.
    entries.map(|entry| unsafe { CStr::from_ptr(entry) }.to_owned()).collect()
}

#[test]
fn a_reader_of_the_old_environment_is_not_disturbed() {
    // From here on, libc owns the list, and `setenv` would extend or free it.
    util::set("UCX_TLS", "tcp");
    // SAFETY: this is the only test of its process, so nobody writes the pointer meanwhile.
    let list = unsafe { environ };
    let before = entries(list);

    let ucx = ucx_sys::load().expect("UCX is installed");
    assert_eq!(std::env::var("UCX_HANDLE_ERRORS").as_deref(), Ok("none"));
    assert_eq!(std::env::var_os("UCX_MEM_EVENTS"), None, "another copy of UCX would get no hooks");
    assert!(ucx.defaults_to_modify().any(|(name, _)| name == "UCX_KEEPALIVE_INTERVAL"));
    assert!(ucx.defaults_to_modify().all(|(name, _)| std::env::var_os(name).is_none()));
    assert_eq!(entries(list), before);

    // libc's own functions go on working with the new list.
    util::set("UCX_TLS", "self");
    util::set("UCX_LOG_LEVEL", "error");
    for (name, value) in [("UCX_TLS", "self"), ("UCX_LOG_LEVEL", "error"), ("UCX_HANDLE_ERRORS", "none")] {
        assert_eq!(std::env::var(name).as_deref(), Ok(value));
    }
}
