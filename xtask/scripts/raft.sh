#!/bin/sh
# raft.sh build: lints and builds the packages in raft/, with their tests, examples, benchmarks and documentation.
# raft.sh test [ARGUMENT...]: runs all their tests. With UCRPC_LONG=1, openraft also validates its state at each access.
# raft.sh cargo ARGUMENT...: runs any other command of cargo there.
#
# Clippy runs as a part of the build, because `cargo clippy` would go through the dependencies a second time.
set -eu
scripts=$(cd "$(dirname "$0")" && pwd)
cd "$scripts/../../raft"
export RUSTC_WORKSPACE_WRAPPER="$scripts/rustc-clippy.sh"

action=$1
shift
case $action in
build)
    export CARGO_BUILD_WARNINGS=deny
    cargo fmt --check
    cargo build --locked --tests --examples --bench figures
    cargo doc --locked --no-deps
    ;;
test)
    exec cargo test ${UCRPC_LONG:+--config profile.dev.package.validit.debug-assertions=true} --no-fail-fast -- \
        --include-ignored --test-threads=4 "$@"
    ;;
cargo)
    exec cargo "$@"
    ;;
*)
    echo "use build, test or cargo" >&2
    exit 2
    ;;
esac
