#!/bin/sh
# Builds the ucblk of each release that releases.sh chooses, as raft/target/released/COMMIT/ucblk. The tests run them as peers.
# With `--release`, it builds raft/target/released/d623b8df-optimized/ucblk, with which the benchmark compares today's.
# A release never changes, so its program is kept in the user's cache for other clones.
set -eu
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-$PWD/raft/target}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/ucrpc/released
releases=$(sh xtask/scripts/releases.sh raft/ucblk)
suffix=
profile=dev
folder=debug
if [ "${1:-}" = --release ]; then
    releases=d623b8df
    suffix=-optimized
    profile=release
    folder=release
fi

# Builds $release in $home.
build() (
    rm -rf "$home"
    mkdir -p "$home/source"
    git archive "$release" | tar -x -C "$home/source"
    profiles=$(sed -n '/^\[profile/,$p' raft/Cargo.toml)
    cd "$home/source/raft"

    # Cargo would take today's build of ucblk for the release's if their names, versions and relative paths are equal.
    # A wrapper with a path of its own keeps them apart.
    wrapper=$home/rustc-wrapper
    printf '#!/bin/sh\nexec "$@" -C debuginfo=0 -C strip=debuginfo\n' >"$wrapper"
    chmod +x "$wrapper"

    # Other people's crates come from today's build, if their features and profiles agree. `--examples` selects those of the tests.
    sed -i '/^\[profile/,$d' Cargo.toml
    echo "$profiles" >>Cargo.toml
    if [ "$release" = 89063b0 ]; then
        # These are the features that hyper adds to today's build. The lock file keeps its versions.
        sed -i -e '/^\[dev-dependencies\]/a futures-core = "0.3"' \
            -e '/^\[dev-dependencies\]/a smallvec = { version = "1", features = ["const_new"] }' ucblk/Cargo.toml
        sed -i 's/^tokio = { workspace = true, features = \[/&"default", /' ucblk/Cargo.toml
    fi

    CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$home/out RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_INCREMENTAL=0 \
        cargo build --bins --examples --profile "$profile"
)

# An interrupted or concurrent run never leaves half of a program.
place() { # FROM TO
    mkdir -p "$(dirname "$2")"
    cp "$1" "$2.$$"
    mv "$2.$$" "$2"
}

for release in $releases; do
    home=$target/released/$release$suffix
    cached=$cache/$release/ucblk$suffix
    # A cache from another system may have a program that does not run here.
    if ! "$cached" --help >/dev/null 2>&1; then
        build
        place "$home/out/$folder/ucblk" "$cached"
    fi
    place "$cached" "$home/ucblk"
done
