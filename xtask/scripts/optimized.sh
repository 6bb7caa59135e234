#!/bin/sh
# optimized.sh cargo ARGUMENTS...: runs cargo in target/optimized, with the core crates and their test programs compiled as --release
# compiles them. Other crates keep the settings of the debug build, which saves most of the time.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)
export CARGO_TARGET_DIR="$root/target/optimized"
# As a wrapper, clippy switches off the optimisations of MIR.
unset RUSTC_WORKSPACE_WRAPPER

cargo=$1
shift
for package in ucrpc-ucx-sys ucrpc-proto ucrpc-transport ucrpc-rpc ucrpc testkit; do
    for setting in opt-level=3 debug-assertions=false overflow-checks=false incremental=false codegen-units=16 debug=false; do
        set -- --config "profile.dev.package.$package.$setting" "$@"
    done
done
exec "$cargo" "$@"
