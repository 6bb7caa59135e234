//! The pieces of ucrpc-tonic's tunnel: a head stays within its limit, and is the same when it is written and read again.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_tonic::__private::check_piece(data);
});
