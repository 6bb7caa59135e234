//! Whatever is read from a list of servers can be written and read again.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_fuzz::names::server_list(data);
});
