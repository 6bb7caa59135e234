#!/bin/sh
# swap-tree.sh VERSION...: swaps tonic in tests/swap as docs/tonic.md says, and runs that program.
# A VERSION is `locked` for the versions of the program's lock file, or `newest`.
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
# In CI, that is clippy.
unset RUSTC_WORKSPACE_WRAPPER
export CARGO_TARGET_DIR="$root/target/swap/target"

fail() {
    echo "swap-tree: $1" >&2
    exit 1
}
locked() { awk '$1 == "name" { name = $3 } $1 == "version" && name { print name, $3 }' Cargo.lock | tr -d '"' | sort -u; }
files() { find . -type f ! -name Cargo.lock -exec cksum {} + | sort; }

for version; do
    cd "$root"
    rm -rf target/swap/program
    mkdir -p target/swap
    cp -pR tests/swap target/swap/program
    cd target/swap/program

    expected="log target: ucrpc_tonic
etcd-client: gRPC
swap-library: tunnel
vllm-proto: tunnel"
    [ "$version" = locked ] || cargo update --quiet
    cargo tree --quiet >/dev/null
    locked >../versions
    cp Cargo.lock ../plain.lock
    before=$(files)

    swap=$(cargo run --quiet --manifest-path "$root/tonic/patch/Cargo.toml")
    echo "swap-tree: $(grep '^tonic ' ../versions)"
    cargo build --quiet --config "$swap" 2>../warnings || fail "$(cat ../warnings)"
    [ ! -s ../warnings ] || fail "the swapped build warns: $(cat ../warnings)"
    said=$("$CARGO_TARGET_DIR/debug/swap-tree")
    [ "$said" = "$expected" ] || fail "the program says: $said"

    [ "$(files)" = "$before" ] || fail "the swap has changed a file of the program"
    lost=$(locked | comm -13 - ../versions)
    [ -z "$lost" ] || fail "the swap has changed the locked versions of: $lost"

    # The lock file now names the patch.
    [ "$(cargo run --quiet --manifest-path "$root/tonic/patch/Cargo.toml")" = "$swap" ] || fail "a second run differs"
    # cargo's text would not do: it also reports waiting for a lock that another build holds.
    cargo build --quiet --locked --config "$swap" --message-format=json >../artifacts
    grep -q '"fresh":true' ../artifacts || fail "cargo has listed no artifact"
    if grep '"fresh":false' ../artifacts; then fail "a second run has caused a rebuild"; fi

    cp ../plain.lock Cargo.lock
    tree=$(cargo tree --quiet --locked)
    case $tree in *ucrpc-*) fail "the ordinary build has ucrpc" ;; esac
done
