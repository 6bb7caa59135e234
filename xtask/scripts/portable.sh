#!/bin/sh
# portable.sh COMMAND...: runs a command of cargo with the portable twin of the module `os`, which macOS uses.
RUSTC_WORKSPACE_WRAPPER=$(cd "$(dirname "$0")" && pwd)/rustc-portable.sh exec "$@"
