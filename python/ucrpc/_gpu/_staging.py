"""Moves tensors between a device and the host, a batch at a time, through pinned memory.

A call first waits for the program's work on the device, which its deadline or a cancellation can interrupt. After that,
each copy is one step that is never left unfinished, while the transport moves the batches before or after it.
"""

import contextlib
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, TypeAlias

import numpy as np

from .. import _native
from .._arrays import _device
from .._arrays._cursor import walk
from .._arrays._dtypes import Array
from .._core._sans_io import Steps, Timed
from . import _copiers, _pinned
from ._copiers import Copier

Check: TypeAlias = Callable[[], None]
"""Raises if the call is over."""

# Seconds between two checks during a wait.
_LOOK_AGAIN = 0.01


def wait_for_writers(sources: Iterable[object], check: Check) -> Steps[None]:
    """Waits for what the streams have queued on which the program has passed these tensors."""
    streams = {stream for it in _device.among(sources) for stream in it.streams}
    yield from _wait([_copiers.waiters(it.device).for_stream(it) for it in streams], check)


def wait_for_readers(targets: _native.Spans, check: Check) -> Steps[None]:
    """Waits for whole devices, because nobody knows which streams still use these tensors or this pinned memory."""
    devices = {it.device for it in targets.on_devices}.union(_device.started_devices() if targets.has_pinned else ())
    yield from _wait([_copiers.waiters(it).for_device() for it in devices], check)


def _wait(jobs: list[_copiers.Job[None]], check: Check) -> Steps[None]:
    try:
        for job in jobs:
            while not (yield from _ends_within(job.end, _LOOK_AGAIN)):
                check()
            job.result()
    finally:
        for job in jobs:
            job.abandon()


def _ends_within(event: _native.Receiver, seconds: float) -> Steps[bool]:
    try:
        yield Timed(event.ready(), seconds)
    except TimeoutError:
        return False
    return True


def device_of(arrays: Iterable[object]) -> Any:
    """One of their devices, or `None` if all are on the host."""
    found = _device.among(arrays)
    return found[0].device if found else None


def copy(targets: Sequence[Any], sources: Sequence[Any], check: Check = lambda: None) -> Steps[None]:
    """Copies arrays to others of the same forms. Some must be on a device, for which the caller has waited."""
    device = device_of([*targets, *sources])
    for to, of in zip(walk(targets, _native.BATCH), walk(sources, _native.BATCH), strict=True):
        check()
        yield from _copiers.run(partial(_copy, to, of, device))


def _copy(targets: _native.Batch, sources: _native.Batch, device: Any, copier: Copier) -> None:
    buffer = copier.buffer(len(sources), device)
    copier.read(sources, buffer)
    copier.write(targets, buffer)


def to_host(arrays: Sequence[Any], check: Check = lambda: None) -> Steps[list[Any]]:
    """Replaces the tensors on a device with copies, for a message that travels whole."""
    sources = _device.among(arrays)
    yield from wait_for_writers(sources, check)
    copies: list[Array] = [np.empty(it.shape, it.dtype) for it in sources]
    yield from copy(copies, sources, check)

    replacements = iter(copies)
    return [next(replacements) if isinstance(it, _device.OnDevice) else it for it in arrays]


def _slots_of(block: _pinned.Block, device: Any) -> Steps[_native.Slots]:
    return block.slots or (yield from _copiers.run(partial(block.allocate, device)))


def send(
    cursor: _native.Cursor,
    device: Any,
    sender: _native.Sender,
    batches: _native.Batches | None,
    replies: _native.Receiver | None,
) -> Steps[bool]:
    """Returns false if the peer has stopped reading, or has already replied."""
    with _pinned.lease(batches) as block:
        for batch in cursor:
            pieces: _native.Unread | None
            if block is None:
                pieces = yield from _copiers.run(partial(_read_and_copy, batch, device, batches is not None))
            else:
                pieces = yield from _read_to_slot(batch, device, block, replies)

            if pieces is None or not (yield sender.forward(pieces, replies)):
                return False
    return True


def _read_and_copy(batch: _native.Batch, device: Any, as_batch: bool, copier: Copier) -> _native.Unread:
    buffer = copier.buffer(len(batch), device)
    copier.read(batch, buffer)
    return _native.copy_pieces(buffer.numpy(), as_batch)


def _read_to_slot(
    batch: _native.Batch, device: Any, block: _pinned.Block, replies: _native.Receiver | None
) -> Steps[_native.Unread | None]:
    slots = yield from _slots_of(block, device)
    slot: _native.Slot | None = yield slots.take(replies)
    if slot is None:
        return None

    try:
        yield from _copiers.run(lambda copier: copier.read(batch, block.memory[slot.offset :]))
        return slot.freeze(len(batch))
    finally:
        slot.release()


def receive(
    cursor: _native.Cursor,
    size: int,
    device: Any,
    unread: _native.Unread,
    rest: _native.Receiver,
    batches: _native.Batches | None,
) -> Steps[bool]:
    """Fills `size` bytes from `unread` and then from `rest`. Returns false if that ends before."""
    with _pinned.lease(batches) as block, contextlib.ExitStack() as stack:
        if batches is not None:
            if block is not None:
                slots = yield from _slots_of(block, device)
                stack.callback(batches.leave_slots)
                slots.receive(batches)
            batches.release(True)

        while size > 0:
            pieces: _native.Unread | None = yield rest.gather(unread, min(size, cursor.batch))
            if pieces is None:
                return False

            size -= len(pieces)
            try:
                yield from _copiers.run(partial(_write, cursor.take(len(pieces)), pieces, device, block))
            finally:
                pieces.clear()
    return True


def _write(
    batch: _native.Batch, pieces: _native.Unread, device: Any, block: _pinned.Block | None, copier: Copier
) -> None:
    if block is not None and block.slots is not None and (offset := block.slots.offset_of(pieces)) is not None:
        pinned = block.memory[offset:]
    else:
        pinned = copier.buffer(len(pieces), device)
        pieces.read_into(pinned.numpy())
    copier.write(batch, pinned)
