#!/bin/sh
# Checks the code for other systems, without their SDKs. So it leaves out TLS, whose C code on-macos.sh compiles on a Mac.
set -eu
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR=target/foreign

CARGO_BUILD_WARNINGS=deny cargo check --quiet --locked --target aarch64-apple-darwin -p ucrpc -p ucrpc-http -p ucrpc-names -p ucrpc-net

# For Windows, the core gives one error, which points to WSL 2.
errors=$(cargo check --quiet --locked --target x86_64-pc-windows-msvc --keep-going -p ucrpc-rpc 2>&1 |
    grep '^error' | grep -v 'script logged errors')
echo "$errors"
test "$(echo "$errors" | wc -l)" = 1
echo "$errors" | grep -q 'WSL 2'

# A program with ucrpc-tonic compiles for both, without ucrpc's core, and never without the TLS that it asks for.
for target in aarch64-apple-darwin x86_64-pc-windows-msvc; do
    echo "tonic: $target"
    set -- --quiet --locked -p ucrpc-tonic --target "$target" --features ucrpc-axum
    cargo check "$@" --example portable

    crates=$(cargo tree "$@" --edges normal,build --prefix none)
    if echo "$crates" | grep -v '^ucrpc-tonic ' | grep '^ucrpc'; then
        echo "these crates must be built only for Linux" >&2
        exit 1
    fi
    cargo check "$@" --features ucrpc-tls 2>&1 | grep '^error: .*needs Linux'
done
