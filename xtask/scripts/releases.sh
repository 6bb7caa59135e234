#!/bin/sh
# releases.sh [FOLDER]: prints the releases whose processes the tests run, or those of them that have this folder.
#
# These are the newest and one older one, so that CI's time does not grow with their number. The hash of the commit's files chooses
# the older one, so all get their turn, and a failure can be repeated. UCRPC_LONG=1 chooses all, and UCRPC_RELEASES those that it names.
set -eu
cd "$(dirname "$0")/../.."
commits=tests/released/commits

if [ -n "${UCRPC_RELEASES:-}" ]; then
    chosen=$UCRPC_RELEASES
elif [ -n "${UCRPC_LONG:-}" ]; then
    chosen=$(cat $commits)
else
    tree=$(git rev-parse 'HEAD^{tree}')
    number=0x$(printf %.7s "$tree")
    older=$((number % ($(wc -l <$commits) - 1) + 1))
    chosen=$(sed -n "${older}p;\$p" $commits)
fi

for release in $chosen; do
    grep -qxF "$release" $commits || { echo "$release is no release: see $commits" >&2; exit 2; }
    found=$(git ls-tree --name-only "$release" "${1:-Cargo.toml}")
    [ -z "$found" ] || echo "$release"
done
