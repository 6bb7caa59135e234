#!/bin/sh
# Builds for other systems on Linux, without Apple's SDK.
# foreign.sh link: links the README's program for macOS.
# foreign.sh check: checks the other crates for macOS, with TLS.
# foreign.sh windows: checks that the core gives one error for Windows, which points to WSL 2.
set -eu
cd "$(dirname "$0")/../.."
mac=aarch64-apple-darwin
cargo=$PWD/target/tools/rust-foreign/bin/cargo
export RUSTC="$PWD/target/tools/rust-foreign/bin/rustc" CARGO_TARGET_DIR="$PWD/target/foreign"
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_BUILD_OVERRIDE_DEBUG=false
export CC_aarch64_apple_darwin="$PWD/xtask/scripts/zig-macos.sh" AR_aarch64_apple_darwin="$PWD/target/tools/zig/bin/zig ar"
export CARGO_TARGET_AARCH64_APPLE_DARWIN_LINKER="$CC_aarch64_apple_darwin" CARGO_TARGET_AARCH64_APPLE_DARWIN_RUSTFLAGS=-Dwarnings
# Otherwise the compilers look for Xcode.
export SDKROOT="$CARGO_TARGET_DIR"
# In CI, that is the clippy of another compiler, which lacks these targets.
unset RUSTC_WORKSPACE_WRAPPER
mkdir -p "$SDKROOT"

check() { "$cargo" check --quiet --locked "$@"; }

case $1 in
link)
    sh xtask/scripts/readme-program.sh target/foreign/readme
    "$cargo" build --quiet --target $mac --manifest-path target/foreign/readme/Cargo.toml
    ;;
check)
    check --target $mac --all-features -p ucrpc -p ucrpc-http -p ucrpc-names -p ucrpc-net -p ucrpc-cli
    check --target $mac --manifest-path python/Cargo.toml -p ucrpc-python
    check --target $mac --manifest-path raft/Cargo.toml -p ucrpc-openraft
    ;;
windows)
    errors=$(check --target x86_64-pc-windows-msvc --keep-going -p ucrpc-rpc 2>&1 | grep '^error' | grep -v 'script logged errors')
    echo "$errors"
    test "$(echo "$errors" | wc -l)" = 1
    echo "$errors" | grep -q 'WSL 2'
    ;;
*)
    echo "use link, check or windows" >&2
    exit 2
    ;;
esac
