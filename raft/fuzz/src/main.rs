//! No call of a peer and no file makes a parser panic. `xtask/scripts/raft-fuzz.sh` builds and runs this.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    ucrpc_openraft::fuzz(data);
    ucblk::fuzz(data);
});
