"""The pinned memory that RDMA reads and writes directly. A transfer that gets none pays a copy, and never waits."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from .. import _native
from .._core._threads import new_lock
from ._copiers import Copier

# Two batches are on the wire, one waits for them, and the device copies one. torch rounds this up to 32 MiB.
_SLOTS = 4
_MAX_BLOCKS = 8
# A paused peer keeps the slots of its transfers even after their calls have ended.
_MAX_BLOCKS_OF_CONNECTION = 2


class Block:
    """The slots of one transfer. It keeps its memory for the next one, because pinning and registering are slow."""

    def __init__(self) -> None:
        self.memory: Any = None
        self.slots: _native.Slots | None = None
        self.connection: int | None = None
        self.is_leased = False

    def allocate(self, device: Any, copier: Copier) -> _native.Slots:
        self.memory = copier.pin(_SLOTS * _native.BATCH, device)
        self.slots = _native.Slots(self.memory.numpy())
        return self.slots

    def is_busy(self) -> bool:
        return self.is_leased or (self.slots is not None and not self.slots.are_free)


class _Pool:
    def __init__(self) -> None:
        self._lock = new_lock()
        self.blocks = [Block() for _ in range(_MAX_BLOCKS)]

    def take(self, connection: int | None) -> Block | None:
        with self._lock:
            busy = [it for it in self.blocks if it.is_busy()]
            if sum(it.connection == connection for it in busy) >= _MAX_BLOCKS_OF_CONNECTION:
                return None

            block = next((it for it in self.blocks if it not in busy), None)
            if block is not None:
                block.connection = connection
                block.is_leased = True
            return block


# The last one is in use. A forked child must neither use nor free its parent's.
_pools = [_Pool()]
os.register_at_fork(after_in_child=lambda: _pools.append(_Pool()))


@contextlib.contextmanager
def lease(batches: _native.Batches | None) -> Iterator[Block | None]:
    block = None if batches is None else _pools[-1].take(batches.connection)
    try:
        yield block
    finally:
        if block is not None:
            block.is_leased = False
