#!/bin/sh
# valgrind.sh COMMAND...: runs a `cargo test` with the tests, and the processes that they start, under valgrind. Any error that
# valgrind.supp does not name is a failure. Without fair scheduling, a thread that polls starves the others.
set -eu
host=$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z-' 'A-Z_')
suppressions=$(cd "$(dirname "$0")" && pwd)/valgrind.supp
export "CARGO_TARGET_${host}_RUNNER=valgrind -q --fair-sched=yes --trace-children=yes --leak-check=no --error-exitcode=99 --suppressions=$suppressions"
exec "$@"
