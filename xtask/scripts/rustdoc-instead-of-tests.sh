#!/bin/sh
# As RUSTDOC of `cargo test --doc`, it describes each published library instead of testing it. Only that command of cargo gives rustdoc the
# dependencies that were built for the tests.
case ${CARGO_PKG_NAME:-} in released* | testkit | *-fuzz | *-interop) exit ;; esac

for argument; do
    shift
    [ "$argument" = --test ] || set -- "$@" "$argument"
done

# The hidden items are promised too.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --document-hidden-items
