//! The JSON converter must not panic in either direction, and must read what it writes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_fuzz::json::check(data);
});
