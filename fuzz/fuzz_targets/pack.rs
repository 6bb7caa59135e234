//! The decoder of packs of messages must not panic, whatever the bytes are.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ucrpc_fuzz::rpc::pack(data));
