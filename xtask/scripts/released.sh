#!/bin/sh
# Builds the programs of the releases that today's must get along with, from the history, into target/released/bin/COMMIT.
# With UCRPC_RELEASED_SHORT set, as in CI, it builds only the oldest and the newest release.
# A release never changes, so all clones share its programs through ~/.cache/ucrpc/released.
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
program=$root/tests/two_process/released/program.rs

# Other crates are built once, for all releases and for today, wherever their versions and features agree. That is why
# the build below names `--workspace`, and has today's profile.
export CARGO_BUILD_BUILD_DIR="$root/target"

# build COMMIT FOLDER
build() {
    source=$root/target/released/$1
    # Cargo does not tell the crates of two releases apart if their names, versions and relative paths are equal. It
    # would take one build for the other. A wrapper with a path of its own keeps them apart.
    wrapper=$source/rustc-wrapper
    if ! test -x "$wrapper"; then
        rm -rf "$source"
        mkdir -p "$source"
        git -C "$root" archive "$1" | tar -x -C "$source"
        printf '#!/bin/sh\nexec "$@" -C debuginfo=0 -C strip=debuginfo\n' >"$wrapper"
        chmod +x "$wrapper"
    fi
    cd "$source"
    cmp -s "$program" examples/program.rs || cp "$program" examples/program.rs

    RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_TARGET_DIR=$source/out CARGO_INCREMENTAL=0 \
        CARGO_PROFILE_DEV_BUILD_OVERRIDE_DEBUG=${CARGO_PROFILE_DEV_BUILD_OVERRIDE_DEBUG:-line-tables-only} \
        cargo build --locked --workspace --test two_process --bin ucrpc --example program \
        --config 'profile.dev.package."*".debug=false' --message-format=json-render-diagnostics >built.json

    # The folder appears whole or not at all, also if another clone builds it at the same time.
    mkdir -p "$2.$$"
    cp "$(sed -n 's/.*"executable":"\([^"]*\/two_process-[^"]*\)".*/\1/p' built.json)" "$2.$$/two_process"
    cp out/debug/ucrpc out/debug/examples/program "$2.$$"
    mv -T "$2.$$" "$2" || rm -r "$2.$$"
}

releases=$(cat tests/released/commits)
[ -z "${UCRPC_RELEASED_SHORT+set}" ] || releases=$(sed -n '1p;$p' tests/released/commits)
key=$(rustc -vV | cat - "$program" xtask/scripts/released.sh | sha256sum | cut -c1-16)

for release in $releases; do
    cached=${XDG_CACHE_HOME:-$HOME/.cache}/ucrpc/released/$release/peers-$key
    test -d "$cached" || build "$release" "$cached"
    mkdir -p "$root/target/released/bin/$release"
    cp -f "$cached"/* "$root/target/released/bin/$release"
done
