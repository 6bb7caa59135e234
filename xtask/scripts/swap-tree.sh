#!/bin/sh
# swap-tree.sh VERSION...: swaps tonic in tests/swap with the commands of docs/deploying.md, which also run that program.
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
files() { find . -type f -exec cksum {} + | sort; }
first_command() { cargo run --quiet --manifest-path "$root/tonic/patch/Cargo.toml"; }
is_swapped() { cargo tree --quiet --locked --prefix none --config "$1" | grep -q '^ucrpc-tonic-tunnel '; }

# small_program DEPENDENCY...: makes a program that is only resolved, and enters its folder.
small_program() {
    rm -rf "$root/target/swap/small"
    mkdir -p "$root/target/swap/small/src"
    cd "$root/target/swap/small"
    echo 'fn main() {}' >src/main.rs
    printf '%s\n' '[package]' 'name = "small"' 'edition = "2024"' '[workspace]' '[dependencies]' "$@" >Cargo.toml
}

small_program 'tonic = { version = "0.14", features = ["tls-ring"] }'
cargo generate-lockfile --quiet
cargo update --quiet tonic --precise 0.14.6
cargo update --quiet rustls --precise 0.23.43
swap=$(first_command 2>said) || fail "an old lock file does not work: $(cat said)"
for crate in 'tonic from 0.14.6' 'rustls from 0.23.43'; do
    grep -q "updated $crate" said || fail "the update of $crate is not listed: $(cat said)"
done
# An editor runs before the build.
cargo tree --quiet --locked >/dev/null
is_swapped "$swap" || fail "an old lock file gives plain tonic"
# cargo install reads the program's own lock file. It stops at the first crate here.
printf '%s\n' '#!/bin/sh' 'case "$*" in *"--crate-name ___"* | *-vV*) exec "$@" ;; esac' 'exit 1' >stop
chmod +x stop
RUSTC_WRAPPER=$PWD/stop cargo install --locked --config "$swap" --path . --root root --target-dir built 2>said || true
if ! grep -q Compiling said || grep -q 'was not used' said; then fail "cargo install does not swap: $(cat said)"; fi

small_program 'tonic = "=0.14.6"'
if first_command >/dev/null 2>said || ! grep -q '=0.14.6' said; then fail "a pinned tonic is not named: $(cat said)"; fi

small_program 'tonic = "0.13"' 'tonic-types = "0.14"'
first_command >/dev/null 2>said
grep -q 'small keeps tonic 0.13' said || fail "an older tonic is not named: $(cat said)"

# The block with the build for CI and the one for a cluster.
manual=$(sed -n '/^# CI: plain tonic/,/^```/p' "$root/docs/deploying.md" | sed -e '$d' -e "s|\.\./ucrpc|\"\$root\"|")
export root

for version; do
    cd "$root"
    rm -rf target/swap/program
    cp -pR tests/swap target/swap/program
    cd target/swap/program

    expected="log target: tonic
etcd-client: gRPC
swap-library: gRPC
vllm-proto: gRPC
log target: ucrpc_tonic
etcd-client: gRPC
swap-library: tunnel
vllm-proto: tunnel"
    [ "$version" = locked ] || cargo update --quiet
    before=$(files)

    swap=$(first_command)
    [ "$(files)" = "$before" ] || fail "the swap has changed a file of the program: run \`cargo update\` in tests/swap"
    sh -ec "$manual" >../said 2>../log || fail "the builds of docs/deploying.md fail: $(cat ../log)"
    if grep '^warning' ../log; then fail "a build warns"; fi
    [ "$(cat ../said)" = "$expected" ] || fail "the program says: $(cat ../said)"

    tree=$(cargo tree --quiet --locked)
    case $tree in *ucrpc-*) fail "the ordinary build has ucrpc" ;; esac

    [ "$(first_command)" = "$swap" ] || fail "a second run differs"
    # cargo's text would not do: it also reports waiting for a lock that another build holds.
    cargo build --quiet --release --locked --config "$swap" --message-format=json >../artifacts
    grep -q '"fresh":true' ../artifacts || fail "cargo has listed no artifact"
    if grep '"fresh":false' ../artifacts; then fail "a second run has caused a rebuild"; fi
    [ "$(files)" = "$before" ] || fail "the swapped build has changed a file of the program"
done
