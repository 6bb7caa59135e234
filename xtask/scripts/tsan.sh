#!/bin/sh
# tsan.sh COMMAND...: runs a `cargo test` under ThreadSanitizer. The standard library is not instrumented, so the sanitizer
# cannot see its mutexes, and reports the test harness. Therefore only a report that names a file of the queues is a failure.
set -eu
reports=$(mktemp -d)
trap 'rm -rf "$reports"' EXIT
host=$(rustc -vV | sed -n 's/^host: //p')
RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Zsanitizer=thread -Cunsafe-allow-abi-mismatch=sanitizer' CARGO_TARGET_DIR=target/tsan \
    CARGO_BUILD_TARGET=$host TSAN_OPTIONS="exitcode=0 log_path=$reports/tsan" "$@"
find "$reports" -type f -exec cat {} + | awk '
    BEGIN { RS = "==================\n" }
    /WARNING: ThreadSanitizer/ && /src\/queue\/(list|mpsc|ring|wake)\.rs/ { print; found = 1 }
    END { exit found }'
