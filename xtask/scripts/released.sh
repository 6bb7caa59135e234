#!/bin/sh
# Builds the programs of the releases that today's must get along with, from the history, into target/released/bin/COMMIT.
# It builds those that UCRPC_RELEASES names, or else all. With the argument `test`, it then runs the tests that need them.
# A release never changes, so all clones share its programs through ~/.cache/ucrpc/released.
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
program=$root/tests/two_process/released/program.rs
tonic_program=$root/tests/released/b3e077ae/src/bin/tonic-program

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
    if ! grep -qF '[profile.dev.build-override]' Cargo.toml; then
        printf '\n[profile.dev.build-override]\ndebug = "line-tables-only"\n' >>Cargo.toml
    fi
    cmp -s "$program" examples/program.rs || cp "$program" examples/program.rs
    with_tonic=
    if test -d tonic; then
        with_tonic=1
        mkdir -p tests/interop/tonic/examples
        cp -R "$tonic_program" tests/interop/tonic/examples
    fi

    RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_TARGET_DIR=$source/out CARGO_INCREMENTAL=0 \
        cargo build --locked --workspace --test two_process --bin ucrpc --example program ${with_tonic:+--example tonic-program} \
        --config 'profile.dev.package."*".debug=false' --message-format=json-render-diagnostics >built.json

    # The folder appears whole or not at all, also if another clone builds it at the same time.
    mkdir -p "$2.$$"
    cp "$(sed -n 's/.*"executable":"\([^"]*\/two_process-[^"]*\)".*/\1/p' built.json)" "$2.$$/two_process"
    cp out/debug/ucrpc out/debug/examples/program ${with_tonic:+out/debug/examples/tonic-program} "$2.$$"
    mv -T "$2.$$" "$2" || rm -r "$2.$$"
}

releases=$(UCRPC_LONG=1 sh xtask/scripts/releases.sh)
key=$(rustc -vV | cat - "$program" xtask/scripts/released.sh | sha256sum | cut -c1-16)

for release in $releases; do
    cached=${XDG_CACHE_HOME:-$HOME/.cache}/ucrpc/released/$release/peers-$key
    test -d "$cached" || build "$release" "$cached"
    mkdir -p "$root/target/released/bin/$release"
    cp -f "$cached"/* "$root/target/released/bin/$release"
done

if [ "${1:-}" = test ]; then
    cd "$root"
    unset CARGO_BUILD_BUILD_DIR
    cargo test --workspace --test two_process -- --ignored released
    cargo test --workspace --test released -- --ignored
fi
