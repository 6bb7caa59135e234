#!/bin/sh
# As RUSTC_WORKSPACE_WRAPPER, it lints a workspace's own crates while they are built. Clippy generates slower code than rustc, so
# the step `instructions` fails with it.

# Optimising the transport's library takes a minute, and saves up to a fifth of the suites' CPU time. A profile in Cargo.toml would
# also optimise its unit tests, and would slow down each rebuild of a developer.
case "${CARGO_CRATE_NAME:-} $*" in
*opt-level=* | *debug-assertions=*) ;;
"ucrpc_proto "*"--crate-type lib "* | "ucrpc_transport "*"--crate-type lib "*)
    set -- "$@" -C opt-level=1 -C debug-assertions=on -C codegen-units=1
    ;;
esac

exec clippy-driver "$@" -D warnings
