#!/bin/sh
# Explores all interleavings in the models of the queues and of shared memory. Takes a minute at most; pass a part of the tests'
# names to run only those.
set -eu
cd "$(dirname "$0")/../.."
RUSTFLAGS="${RUSTFLAGS:-} --cfg loom" CARGO_TARGET_DIR=target-loom \
    exec cargo test -p ucrpc-transport --lib --release "${1:-models::}"
