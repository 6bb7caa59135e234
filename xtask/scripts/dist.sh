#!/bin/bash
# Makes the files of a release for this host's architecture in target/dist, and checks them. It publishes nothing.
# `cargo xtask dist` installs the C compiler and runs it. That comes with an old glibc, so no container is needed.
set -euo pipefail
cd "$(dirname "$0")/../.."
architecture=$(uname -m)
glibc=2.28
root=$PWD
work=$root/target/dist-build
out=$work/files
version=$(sed -n '/^\[workspace.package\]/,$ s/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)

fail() {
    echo "dist: $1" >&2
    exit 1
}

if [ -n "${UCRPC_TAG:-}" ] && [ "$UCRPC_TAG" != "v$version" ]; then
    fail "the tag is $UCRPC_TAG, but Cargo.toml has the version $version"
fi

git diff --quiet HEAD || fail "a release is made from a commit, so commit or stash your changes"

# The build takes long. In a checkout of its own, all files come from one commit, whatever happens in this one.
enter_checkout() {
    # In a git hook, these would direct the commands below to the user's checkout.
    unset GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE
    git init --quiet "$work/source"
    cd "$work/source"
    git fetch --quiet --depth 1 "$root" HEAD
    git checkout --quiet --force --detach FETCH_HEAD
    git clean --quiet -dfx
}

use_gcc() { # ARCHITECTURE
    local tools=$root/target/tools/gcc-dist/bin/$1-conda-linux-gnu target=$1_unknown_linux_gnu
    export "CC_$target=$tools-gcc" "AR_$target=$tools-ar" "CARGO_TARGET_${target^^}_LINKER=$tools-gcc"
    # The specs of conda-forge would make each file search the compiler's folder for libraries.
    export "CARGO_TARGET_${target^^}_RUSTFLAGS=-Clink-arg=-specs=builtin.specs"
}

check_linking() { # FILE
    local newest dynamic remedy="remove linker flags from cargo's configuration, or delete target/tools/gcc-dist to reinstall it"
    newest=$(readelf --version-info "$1" | grep -o 'GLIBC_[0-9.]*' | cat - <(echo "GLIBC_$glibc") | sort -V | tail -n 1)
    [ "$newest" = "GLIBC_$glibc" ] || fail "$1 needs $newest; $remedy"

    dynamic=$(readelf --dynamic "$1")
    [[ $dynamic != *'PATH)'* ]] || fail "$1 has an RPATH or a RUNPATH; $remedy"
    # pthread_exit unwinds with libgcc_s, and crashes in the frames of a file with another unwinder, such as zig's.
    # CPython ends daemon threads that way.
    [[ $dynamic == *libgcc_s.so.1* ]] || fail "$1 does not use the system's unwinder; $remedy"
}

notices() { # PACKAGE TARGET FOLDER
    bash "$work/source/xtask/scripts/notices.sh" "$1" "$2" >"$3/LICENSE-THIRD-PARTY"
    cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" "$3/LICENSE-RUST.html"
}

crates() {
    sh xtask/scripts/package.sh
    # A lock file would need the other crates in a registry.
    (cd raft && cargo package --quiet --no-verify --exclude-lockfile -p ucrpc-openraft --target-dir "$work")
    cp target/package/*.crate "$work/package/ucrpc-openraft-$version.crate" "$out"
}

# The wheels are built from the unpacked source distribution, which proves that it is complete.
sdist() {
    (cd python && maturin sdist --out "$out")
    mkdir "$work/sdist"
    # With the archive's fixed dates, cargo would take an earlier build for a current one.
    tar --extract --touch --file "$out/ucrpc-$version.tar.gz" --strip-components 1 -C "$work/sdist"
    # The README of the crate ucrpc has taken the place of the package's.
    cp python/README.md "$work/sdist"
    # Otherwise, maturin would heed the rules of the enclosing repository, which ignores target/.
    git init --quiet "$work/sdist"
}

wheel() { # ARCHITECTURE
    local target=$1-unknown-linux-gnu platform=manylinux_${glibc/./_}
    (cd python && notices ucrpc-python "$target" "$work/sdist")
    (cd "$work/sdist" && maturin build --release --compatibility "$platform" --target "$target" --target-dir "$work" --out "$out")
    python3 -m zipfile --extract "$out"/*"${platform}_$1.whl" "$work/archives/wheel-$1"
    check_linking "$work/archives/wheel-$1/ucrpc/_native.abi3.so"
    auditwheel show "$out"/*"${platform}_$1.whl" | tr '\n' ' ' | grep -Eo "platform tag: +\"manylinux_2_(17|2[0-8])_$1\""
}

archive() { # ARCHITECTURE WORKSPACE PACKAGE PROGRAM
    local target=$1-unknown-linux-gnu name=$4-$version-$1-linux
    (cd "$2" && cargo build --locked --release --target "$target" --target-dir "$work" -p "$3" --bin "$4")
    check_linking "$work/$target/release/$4"

    local folder=$work/archives/$name
    mkdir -p "$folder"
    cp -r ./*.md LICENSE-* docs "$work/$target/release/$4" "$folder"
    # These parts of the manual lie next to their code.
    cp --parents raft/ucblk/FORMAT.md raft/ucblk/benches/README.md python/benches/README.md "$folder"
    git rev-parse HEAD >"$folder/COMMIT"
    (cd "$2" && notices "$3" "$target" "$folder")
    tar --create --gzip --file "$out/$name.tar.gz" --owner=0 --group=0 -C "$work/archives" "$name"
}

# Runs the package's tests on the wheel, because CI's is neither optimised nor linked like this one.
test_wheel() ( # ARCHITECTURE
    cd python/tests
    cargo build --quiet --locked --target-dir "$work" -p ucrpc-python-peer
    python3 -m venv --clear "$work/tests"
    "$work/tests/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt "$out"/*"$1.whl"
    UCRPC_PEERS=$work/debug "$work/tests/bin/pytest" --quiet
)

# Uses the files as somebody without Rust would.
try() (
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    cd "$folder"
    python3 -m venv .
    awk '/^```python/ { inside = 1; next } inside && /^```/ { exit } inside' "$work/source/docs/python.md" >first.py
    PATH=$folder/bin pip install --quiet --disable-pip-version-check --only-binary :all: "$out"/*"$1.whl"
    PATH=$folder/bin python first.py | grep -F '[2. 2. 2.]'

    for file in "$out"/*"$1-linux.tar.gz"; do
        tar --extract --file "$file" --strip-components 1 -C bin
    done
    PATH=$folder/bin ucblk --version | grep -F "$version"
    commit=$(cut -c -12 bin/COMMIT)
    PATH=$folder/bin ucrpc --version | grep -Fx "commit $commit"
    PATH=$folder/bin ucrpc perf compare --quick
)

rm -rf target/dist "$out" "$work/sdist" "$work/archives"
mkdir -p "$out"
enter_checkout
test -x "$work/venv/bin/pip" || python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check -r xtask/scripts/dist-requirements.txt
export PATH=$work/venv/bin:$PATH
unset CARGO RUSTC CARGO_TARGET_DIR RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

crates
sdist
use_gcc "$architecture"
wheel "$architecture"
test_wheel "$architecture"
archive "$architecture" . ucrpc-cli ucrpc
archive "$architecture" raft ucblk ucblk
try "$architecture"
twine check --strict "$out"/*.whl "$out/ucrpc-$version.tar.gz"

# The folder gets its name only when all is there.
(cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$out"
mv "$out" "$root/target/dist"
cat "$root/target/dist/SHA256SUMS"
