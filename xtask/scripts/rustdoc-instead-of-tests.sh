#!/bin/sh
# As RUSTDOC of `cargo test --doc`, it describes each library instead of testing it. Only that command of cargo gives rustdoc the
# dependencies that were built for the tests.
for argument; do
    shift
    [ "$argument" = --test ] || set -- "$@" "$argument"
done
exec "$(dirname "$0")/rustdoc-json.sh" "$@"
