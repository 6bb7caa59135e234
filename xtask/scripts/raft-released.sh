#!/bin/sh
# Builds the ucblk of the release 89063b0 from the history, as raft/target/released/89063b0/ucblk. The tests run it as a peer.
# With `--release`, it builds raft/target/released/89063b0-optimized/ucblk, with which the benchmark compares today's.
set -eu
cd "$(dirname "$0")/../.."
release=89063b0
target=${CARGO_TARGET_DIR:-$PWD/raft/target}
home=$target/released/$release
profile=dev
folder=debug
if [ "${1:-}" = --release ]; then
    home=$home-optimized
    profile=release
    folder=release
fi
test -x "$home/ucblk" && exit

rm -rf "$home"
mkdir -p "$home/source"
git archive "$release" | tar -x -C "$home/source"
# Cargo would take today's build of ucblk for the release's, because their names, versions and relative paths are equal.
# A wrapper with a path of its own keeps them apart.
wrapper=$home/rustc-wrapper
printf '#!/bin/sh\nexec "$@" -C debuginfo=0 -C strip=debuginfo\n' >"$wrapper"
chmod +x "$wrapper"

# Other people's crates come from today's build, if their features and profiles agree. `--examples` selects those of the tests.
# For the tests, the release's own ucrpc is built without optimization, which takes a fraction of the time.
set -- --profile "$profile" --config profile.dev.opt-level=1 --config 'profile.dev.package."*".codegen-units=1'
for package in ucblk ucrpc-openraft ucrpc ucrpc-rpc ucrpc-transport ucx-sys ucrpc-build; do
    set -- "$@" --config "profile.dev.package.$package.opt-level=0"
done
cd "$home/source/raft"
# Macros are not optimised, as in today's profile.
sed -i '/^opt-level = 1$/d' Cargo.toml
# These are the features that hyper adds to today's build. The lock file keeps its versions.
sed -i -e '/^\[dev-dependencies\]/a futures-core = "0.3"' \
    -e '/^\[dev-dependencies\]/a smallvec = { version = "1", features = ["const_new"] }' ucblk/Cargo.toml
sed -i 's/^tokio = { workspace = true, features = \[/&"default", /' ucblk/Cargo.toml
CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$home/out RUSTC_WORKSPACE_WRAPPER=$wrapper CARGO_INCREMENTAL=0 \
    cargo build --bins --examples "$@"
cp "$home/out/$folder/ucblk" "$home/ucblk.new"
mv "$home/ucblk.new" "$home/ucblk"
