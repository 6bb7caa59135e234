#!/bin/sh
# rustc with AddressSanitizer, and with the coverage counters that libFuzzer reads. asan.sh makes cargo use it for our crates.
# Stable Rust ships the sanitizer's runtime, and RUSTC_BOOTSTRAP lets it accept the option.
case "$*" in
    *"--crate-name build_script_"* | *"--crate-name ucrpc_build "* | *"--crate-name ___"* | *" -vV") exec "$@" ;;
esac
RUSTC_BOOTSTRAP=1 exec "$@" -Zsanitizer=address -Cunsafe-allow-abi-mismatch=sanitizer -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=3 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table
