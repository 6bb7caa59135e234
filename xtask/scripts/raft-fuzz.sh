#!/bin/sh
# raft-fuzz.sh SECONDS: runs the fuzz target of raft/ for that long. A finding is a failure, and its input stays in target/fuzz.
set -eu
cd "$(dirname "$0")/../.."
scratch=$PWD/target/fuzz/raft
mkdir -p "$scratch"
cd raft
# `--target` keeps the flags away from build scripts. The counters cover the dependencies, because serde and prost do most of the parsing.
host=$(rustc -vV | sed -n 's/^host: //p')
coverage=-Cllvm-args=-sanitizer-coverage
RUSTFLAGS="--cfg fuzzing -Copt-level=0 -Cpasses=sancov-module $coverage-level=3 $coverage-inline-8bit-counters $coverage-pc-table $coverage-trace-compares" \
    cargo build --target "$host" -p raft-fuzz --features libfuzzer
"target/$host/debug/raft-fuzz" "$scratch" -max_total_time="$1" -max_len=512 -artifact_prefix="$scratch-" 2>"$scratch.log" ||
    { cat "$scratch.log"; exit 1; }
grep 'DONE *cov: [1-9]' "$scratch.log"
