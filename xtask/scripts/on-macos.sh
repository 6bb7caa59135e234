#!/bin/sh
# On a Mac, runs the README's program, calls of all sizes with the tool, and a call in Python. The suites themselves need Linux.
set -eux
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR="$PWD/target"

sh xtask/scripts/readme-program.sh target/readme
test "$(cargo run --manifest-path target/readme/Cargo.toml)" = "1048576 bytes over tcp"

cargo check --locked --all-features -p ucrpc -p ucrpc-http -p ucrpc-names -p ucrpc-net
cargo check --locked --manifest-path raft/Cargo.toml -p ucrpc-openraft

cargo build --locked -p ucrpc-cli
target/debug/ucrpc doctor 2>&1 | grep 'needs Linux'
target/debug/ucrpc perf server --listen auto://127.0.0.1:7471 &
trap 'kill $!' EXIT
until nc -z 127.0.0.1 7471; do
    kill -0 $!
    sleep 1
done
target/debug/ucrpc perf client --addr 127.0.0.1:7471 --size 64,4k,1M --depth 8

python3 -m venv target/venv
target/venv/bin/pip install numpy ./python
awk '/^```/ { inside = $0 == "```python" && ++seen == 1; next } inside' docs/python.md >target/first.py
target/venv/bin/python target/first.py | grep -F '[2. 2. 2.]'
