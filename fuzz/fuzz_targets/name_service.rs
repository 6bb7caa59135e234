//! The parsers of etcd, Consul and Nacos must not panic, whatever the bytes are.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = ucrpc_fuzz::names::name_service(data);
});
