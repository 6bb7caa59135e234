#!/bin/sh
# run.sh FOLDER CARDS COMMAND...: builds the simulated card in FOLDER, and runs a command on a host with so many of them.
# `cargo xtask card` calls this. It exits with the command's code, or with 1 if that is 0 and the card has reported a fault.
# With CARD_MODEL=connectx, the cards are of that kind.
set -eu
here=$(dirname "$0")
CARD_BUILD=$1${CARD_MODEL:+/$CARD_MODEL} cards=$2
shift 2
sh "$here/build.sh" "$CARD_BUILD"

CARD_FABRIC=$(mktemp -d /dev/shm/ucrpc-card.XXXXXX)
trap 'rm -rf "$CARD_FABRIC"' EXIT
# The shell handles these when the command has ended, and then cleans up.
trap : HUP INT TERM
CARD_HOST=$CARD_FABRIC/host
sh "$here/plant.sh" "$CARD_HOST" "$cards"

# On a host with a card, ucrpc would otherwise make a key in the user's home.
if [ -z "${UCRPC_KEY_FILE:-}" ]; then
    UCRPC_KEY_FILE=$CARD_FABRIC/key
    (umask 077 && od -An -vtx1 -N32 /dev/urandom | tr -d ' \n' >"$UCRPC_KEY_FILE")
fi

# On AMD's processors, UCX would register all memory twice, and so change the card's counts.
export UCX_IB_PCI_RELAXED_ORDERING="${UCX_IB_PCI_RELAXED_ORDERING:-no}"

# The loader splits LD_PRELOAD at spaces, which the path of a clone may have.
ln -s "$CARD_BUILD/libcard.so" "$CARD_FABRIC"
export CARD_BUILD CARD_FABRIC CARD_HOST UCRPC_KEY_FILE
status=0
LD_PRELOAD="$CARD_FABRIC/libcard.so${LD_PRELOAD:+ $LD_PRELOAD}" "$@" || status=$?

if [ -e "$CARD_FABRIC/faults" ]; then
    echo 'card: the run had these faults:' >&2
    head -n 20 "$CARD_FABRIC/faults" >&2
    [ "$status" != 0 ] || status=1
fi
exit "$status"
