#!/bin/bash
# repeat.sh RUNS JOBS PROGRAM [--ignored] [FILTER]: runs each matching test of a test program RUNS times, in JOBS processes at once.
# It prints a line for each test, and the output of one of its failures. `cargo xtask stress` makes it cargo's runner.
set -euo pipefail
runs=$1 jobs=$2 program=$3
shift 3
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT

list() { "$program" --list "$@" | sed -n 's/: test$//p' | sort; }
list "$@" >"$logs/listed"
if [ "${1:-}" = --ignored ]; then
    : >"$logs/left-out"
else
    list --ignored "$@" >"$logs/left-out"
fi

status=0
while read -r name; do
    mkdir "$logs/runs"
    # Only the runs that fail keep their logs.
    # shellcheck disable=SC2016 # The inner shell expands these.
    seq "$runs" | xargs -P "$jobs" -I{} sh -c 'if "$0" --include-ignored --exact "$1" >"$2" 2>&1; then rm "$2"; fi' \
        "$program" "$name" "$logs/runs/{}"

    mapfile -t failures < <(find "$logs/runs" -type f)
    if [ ${#failures[@]} = 0 ]; then
        echo "test $name ... ok, $runs times"
    else
        echo "test $name ... FAILED, ${#failures[@]} of $runs times"
        sed 's/^/    /' "${failures[0]}"
        status=1
    fi
    rm -r "$logs/runs"
done < <(comm -23 "$logs/listed" "$logs/left-out")
exit $status
