#!/bin/sh
# Keeps the promise that the last release's documented programs still work. They come from git, so the tree has no copy of them.
# released.sh build: builds the release's tool as target/released/ucrpc, and its Rust programs against today's crates. It builds
#   tests/released/typed_streams.rs against both, next to that tool.
# released.sh rust: runs the release's examples and the Rust blocks of its manual, with the tests that it had for them.
# released.sh python: runs the Python blocks of its manual and its example for grpcio, after `python.sh build`.
# released.sh torch: runs its example with torch, after `python.sh torch`.
#
# The only changes to those programs are the patches in tests/released/upgrades. The first line of each is the title of its upgrade
# step in the changelog.
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
work=$root/target/released
programs=$work/programs
release=$(cat tests/released/commit)
# Today's lints do not apply to the release's code.
unset RUSTC_WORKSPACE_WRAPPER
export CARGO_TARGET_DIR="$work/build" CARGO_BUILD_WARNINGS=allow PYTHONDONTWRITEBYTECODE=1

unpack() { # FOLDER [PATH...]
    rm -rf "$1"
    mkdir -p "$1"
    (folder=$1 && shift && git archive "$release" -- "$@" | tar -x -C "$folder")
}

build_tool() {
    unpack "$work/source"
    # The tool serves no typed streams. A second program in its package does, and needs no other build of any dependency.
    mkdir -p "$work/source/cli/src/bin"
    cp tests/released/typed_streams.rs "$work/source/cli/src/bin"
    cp "$work/source/examples/proto/words.proto" "$work/source/cli/proto"
    sed -i 's|"proto/perf.proto"|&, "proto/words.proto"|' "$work/source/cli/build.rs"
    (cd "$work/source" && cargo build --quiet --locked -p ucrpc-cli)
    cp -f "$CARGO_TARGET_DIR/debug/ucrpc" "$CARGO_TARGET_DIR/debug/typed_streams" "$work"
}

section() { # NAME MANIFEST
    awk -v name="[$1]" '/^\[/ { inside = $0 == name } inside' "$2"
}

# The release's own manifests describe its programs. Their dependencies on ucrpc's crates lead to today's instead.
write_manifests() {
    git show "$release:Cargo.toml" >"$work/manifest"
    {
        printf '[package]\nname = "released"\nedition = "2024"\n\n[workspace]\nmembers = ["tests/manual"]\n\n'
        printf '[[example]]\nname = "typed_streams"\npath = "tests/released/typed_streams.rs"\n\n'
        printf '[dependencies]\nucrpc.workspace = true\n\n'
        for name in build-dependencies dev-dependencies; do section $name "$work/manifest"; done
        for name in workspace.package workspace.dependencies workspace.lints.rust; do section $name Cargo.toml; done
        for name in profile.dev profile.dev.build-override 'profile.dev.package."*"'; do section "$name" Cargo.toml; done
    } | sed "s|path = \"|&$root/|" >"$programs/Cargo.toml"
    sed -i "s|path = \"../../|path = \"$root/|" "$programs/tests/manual/Cargo.toml"
    cp Cargo.lock "$programs"
}

upgrade() {
    for patch in "$root"/tests/released/upgrades/*.patch; do
        [ -e "$patch" ] || continue
        title=$(head -n 1 "$patch")
        if ! sed -n '/^#* Upgrading to/,/^## /p' CHANGELOG.md | grep -qF -- "$title"; then
            echo "released: $patch must begin with the title of an upgrade step in CHANGELOG.md, and not with: $title" >&2
            exit 1
        fi
        patch --quiet --strip=1 --directory="$programs" <"$patch"
    done
}

case $1 in
build)
    build_tool
    unpack "$programs" '*.md' build.rs examples tests/examples.rs tests/manual python/examples python/tests
    write_manifests
    # The release's test looks for the examples next to itself, where cargo no longer puts them.
    sed -i "s|let built: PathBuf = .*|let built = PathBuf::from(\"$CARGO_TARGET_DIR/debug/examples\");|" "$programs/tests/examples.rs"
    # Only a fixture of the release's other tests uses these private modules.
    sed -i '/^from ucrpc import _binding, /d' "$programs/python/tests/conftest.py"
    upgrade
    cd "$programs"
    cargo test --quiet --workspace --no-run
    cp -f "$CARGO_TARGET_DIR/debug/examples/typed_streams" "$work/typed_streams_today"
    ;;
rust)
    cd "$programs"
    # Only the pages were unpacked, so their links to sources lead nowhere.
    cargo test --workspace --no-fail-fast -- --skip=all_relative_links
    ;;
python)
    cd "$programs/python/tests"
    UCRPC_PEERS=$root/python/target/debug "$root/python/target/venv/bin/pytest" --quiet --rootdir=. -c /dev/null \
        test_manual.py test_beside_grpcio.py -k 'of_the_manual or of_the_example'
    ;;
torch)
    cd "$programs/python/tests"
    ln -sfn "$root/python/target" ../target
    PYTHONPATH=$PWD/../examples/sharded "$root/python/target/torch/bin/python" -m pytest --quiet --rootdir=. -c /dev/null sharded_example.py
    ;;
*)
    echo "use build, rust, python or torch" >&2
    exit 2
    ;;
esac
