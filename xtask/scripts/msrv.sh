#!/bin/sh
# Checks the libraries with their features, the tool, the demo and xtask with the oldest Rust.
# The locked tonic needs a newer one, so tonic-features.sh checks ucrpc-tonic with an older tonic.
set -eu
cd "$(dirname "$0")/../.."
# In CI, that is the clippy of another compiler.
unset RUSTC_WORKSPACE_WRAPPER

export RUSTC="$PWD/target/tools/rust/bin/rustc"
exec target/tools/rust/bin/cargo check --locked --target-dir target/msrv -p ucrpc -p ucrpc-http -p ucrpc-cli -p demo -p xtask \
    --features ucrpc/rustls-0_23,ucrpc/tower,ucrpc-http/grpc,ucrpc-http/json
