#!/bin/sh
# As RUSTC_WORKSPACE_WRAPPER, it makes cargo keep the mutated crates apart from the real ones in a shared build folder.
# A mutation may leave code unused, which is no error here.
exec "$@" --cap-lints allow
