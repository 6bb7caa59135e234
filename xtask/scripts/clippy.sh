#!/bin/sh
# Lints all targets of the workspace. If clippy is the compiler already, as in .ci/run, it is enough to build those that are left.
set -eu
export CARGO_BUILD_WARNINGS=deny
case ${RUSTC_WORKSPACE_WRAPPER:-} in
*/rustc-clippy.sh) exec cargo build --locked --workspace --all-targets ;;
*) CARGO_TARGET_DIR=target/lint exec cargo clippy --locked --workspace --all-targets ;;
esac
