#!/bin/sh
# asan.sh COMMAND...: runs a command of cargo with the workspace's own crates under AddressSanitizer. Other crates come from the
# usual debug build. UCX is not instrumented either, but the sanitizer sees all that it allocates, frees and copies with libc.
set -eu
scripts=$(cd "$(dirname "$0")" && pwd)
export RUSTC_WORKSPACE_WRAPPER="$scripts/rustc-asan.sh"
export CARGO_TARGET_DIR="$scripts/../../target/asan" CARGO_BUILD_BUILD_DIR="$scripts/../../target"

# Reports go to files, because a test that expects the end of a peer would not notice that the sanitizer has ended it.
reports=$(mktemp -d)
trap 'rm -rf "$reports"' EXIT
# UCX has a handler of its own for SIGSEGV.
export ASAN_OPTIONS="detect_leaks=1:handle_segv=0:log_path=$reports/asan"
export LSAN_OPTIONS="suppressions=$scripts/lsan-ucx.supp:print_suppressions=0"
export UCRPC_SANITIZED=1

status=0
"$@" || status=$?
find "$reports" -type f -exec cat {} + >&2
if grep -rq 'ERROR: ' "$reports"; then exit 1; fi
exit "$status"
