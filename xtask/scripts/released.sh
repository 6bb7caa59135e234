#!/bin/sh
# Builds the programs of the releases that today's must get along with, from the history, into target/released/bin/COMMIT.
set -eu
cd "$(dirname "$0")/../.."
root=$PWD

# Other crates are built once, for all releases and for today, wherever their versions and features agree. That is why
# the build below names `--workspace`, and has today's profile.
export CARGO_BUILD_BUILD_DIR="$root/target"

for release in ec01c64 3d846d6 89063b0; do
    source=$root/target/released/$release
    bin=$root/target/released/bin/$release
    # Cargo does not tell a release's crates from today's, because their names, versions and relative paths are equal. It
    # would take today's build for the release's. A wrapper with a path of its own keeps them apart.
    wrapper=$source/rustc-wrapper
    if ! test -x "$wrapper"; then
        rm -rf "$source"
        mkdir -p "$source"
        git -C "$root" archive "$release" | tar -x -C "$source"
        printf '#!/bin/sh\nexec "$@" -C debuginfo=0 -C strip=debuginfo\n' >"$wrapper"
        chmod +x "$wrapper"
    fi
    cd "$source"
    program=$root/tests/two_process/released/program.rs
    cmp -s "$program" examples/program.rs || cp "$program" examples/program.rs

    RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_TARGET_DIR=$source/out CARGO_INCREMENTAL=0 \
        cargo build --locked --workspace --test two_process --bin ucrpc --example program \
        --config 'profile.dev.package."*".debug=false' --config 'profile.dev.build-override.debug="line-tables-only"' \
        --message-format=json-render-diagnostics >built.json
    mkdir -p "$bin"
    ln -f "$(sed -n 's/.*"executable":"\([^"]*\/two_process-[^"]*\)".*/\1/p' built.json)" "$bin/two_process"
    ln -f out/debug/ucrpc out/debug/examples/program "$bin"
done
