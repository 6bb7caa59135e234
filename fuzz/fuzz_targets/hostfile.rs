//! Whatever a host file says, it stands for a bounded number of addresses.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ucrpc_fuzz::hostfile::line(data));
