//! Whatever the variables of `srun` or `mpirun` say, they name at most one first host.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ucrpc_fuzz::launcher::variables(data));
