#!/bin/sh
# fuzz.sh SECONDS: runs each fuzz target for that long, beginning with its corpus. A finding is a failure, and its input stays in
# target/fuzz. The build is not optimised, so that it is short: use cargo-fuzz for a real search (fuzz/README.md).
# fuzz.sh build: only builds them, with the libraries of the tests.
set -eu
cd "$(dirname "$0")/../.."
targets=$(basename -s .rs fuzz/fuzz_targets/*.rs)

build() { # [WRAPPER...]
    # Naming a test gives the dependencies the features that they have in the other steps, so they are not built again.
    # shellcheck disable=SC2046,SC2086 # one word for each target
    "$@" cargo build --workspace --features ucrpc-fuzz/libfuzzer --test contract $(printf -- '--bin %s ' $targets)
}

if [ "$1" = build ]; then
    build
    exit
fi

build sh xtask/scripts/asan.sh
for target in $targets; do
    # New inputs go to a scratch corpus: what is kept is chosen by hand.
    scratch=target/fuzz/$target
    mkdir -p "$scratch"
    "target/asan/debug/$target" "$scratch" "fuzz/corpus/$target" -max_total_time="$1" -timeout=60 ${CI:+-seed=1} \
        -artifact_prefix="$scratch-" 2>"$scratch.log" || { cat "$scratch.log"; exit 1; }
    printf '%s: ' "$target"
    grep 'DONE *cov: [1-9]' "$scratch.log"
done
