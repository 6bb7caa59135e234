//! The reader of certificates and keys must not panic, whatever a file contains. A server reads them again while it runs.
#![no_main]

use ucrpc_transport::Tls;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    _ = Tls::from_pem(data, data);
    _ = Tls::anonymous().trust_pem(data);
});
