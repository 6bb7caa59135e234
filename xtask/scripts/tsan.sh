#!/bin/sh
# tsan.sh COMMAND...: runs a `cargo test` under ThreadSanitizer, and any report is a failure. It builds the standard library too,
# because the sanitizer would otherwise miss its locks and report races that do not exist.
set -eu
unset RUSTC_WORKSPACE_WRAPPER
host=$(rustc -vV | sed -n 's/^host: //p')
export RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=thread CARGO_UNSTABLE_BUILD_STD=std CARGO_PROFILE_DEV_DEBUG=line-tables-only
export CARGO_TARGET_DIR=target/tsan CARGO_BUILD_TARGET="$host" TSAN_OPTIONS=halt_on_error=1
exec "$@"
