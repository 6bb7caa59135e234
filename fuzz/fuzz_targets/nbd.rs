//! Whatever an NBD client sends, the answers are well formed and only ranges inside the disk reach it.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_fuzz::nbd::session(data);
});
