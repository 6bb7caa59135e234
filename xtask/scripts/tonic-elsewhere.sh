#!/bin/sh
# Checks that a program with ucrpc-tonic compiles for macOS and Windows, without ucrpc's core, and never without the TLS that it asks for.
set -eu
cd "$(dirname "$0")/../.."
export RUSTC="$PWD/target/tools/rust-foreign/bin/rustc" CARGO_TARGET_DIR=target/foreign
cargo=target/tools/rust-foreign/bin/cargo
# In CI, that is the clippy of another compiler, which lacks these targets.
unset RUSTC_WORKSPACE_WRAPPER

for target in aarch64-apple-darwin x86_64-pc-windows-msvc; do
    echo "tonic: $target"
    set -- --quiet --locked -p ucrpc-tonic --target "$target" --features ucrpc-axum
    "$cargo" check "$@" --example portable

    crates=$("$cargo" tree "$@" --edges normal,build --prefix none)
    if echo "$crates" | grep -v '^ucrpc-tonic ' | grep '^ucrpc'; then
        echo "these crates must be built only for Linux" >&2
        exit 1
    fi
    "$cargo" check "$@" --features ucrpc-tls 2>&1 | grep '^error: .*needs Linux'
done
