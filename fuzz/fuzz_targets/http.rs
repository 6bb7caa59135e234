//! The parsers of gRPC and its headers must not panic, and must read what they write.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_http::__private::check(data);
});
