#!/bin/sh
# raft.sh build: lints and builds the packages in raft/, with their tests, examples and benchmarks.
# raft.sh describe: checks their documentation, and writes rustdoc's description of each library to raft/target/api/doc.
# raft.sh test [ARGUMENT...]: runs all their tests. With UCRPC_LONG=1, openraft also validates its state at each access.
# raft.sh cargo ARGUMENT...: runs any other command of cargo there.
#
# All of them use one build of the dependencies, which `cargo clippy` and `cargo doc` would go through a second time.
set -eu
scripts=$(cd "$(dirname "$0")" && pwd)
cd "$scripts/../../raft"
export RUSTC_WORKSPACE_WRAPPER="$scripts/rustc-clippy.sh"

action=$1
shift
case $action in
build)
    cargo fmt --check
    cargo build --locked --tests --examples --bench figures
    ;;
describe)
    unset CARGO_TARGET_DIR
    rm -rf target/api/doc
    RUSTDOC=$scripts/rustdoc-instead-of-tests.sh RUSTDOCFLAGS='-D warnings --out-dir target/api/doc' cargo test --quiet --doc
    ;;
test)
    UCRPC_RELEASES=$(sh "$scripts/releases.sh")
    export UCRPC_RELEASES
    exec cargo test ${UCRPC_LONG:+--config profile.dev.package.validit.debug-assertions=true} --no-fail-fast -- \
        --include-ignored --test-threads=4 "$@"
    ;;
cargo)
    exec cargo "$@"
    ;;
*)
    echo "use build, describe, test or cargo" >&2
    exit 2
    ;;
esac
