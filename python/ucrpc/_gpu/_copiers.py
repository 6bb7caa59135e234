"""The threads that make all calls of torch which may wait for a device, so that no loop and no dispatcher does."""

import _queue
import contextlib
import os
from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

from .. import _native
from .._arrays import _device
from .._arrays._device import torch
from .._core import _exit
from .._core._sans_io import Steps
from .._core._threads import new_lock, start_thread

T = TypeVar("T")

# Threads of the process that copy, and threads for each device that wait for its streams. Further jobs are queued.
_MAX_COPYING = 4
_MAX_WAITING = 64


def _enter(device: Any) -> None:
    """It stays the current device, because a return to the first one would make a context there."""
    torch().accelerator.set_stream(torch().accelerator.current_stream(device))


class Copier:
    """What one such thread owns. Its own streams let copies run beside the program's kernels."""

    def __init__(self) -> None:
        self._streams: dict[Any, Any] = {}
        self._buffer: Any = None

    def use(self, device: Any) -> Any:
        if device not in self._streams:
            _enter(device)
            self._streams[device] = _device.new_stream(device)
        torch().accelerator.set_stream(self._streams[device])
        return self._streams[device]

    def pin(self, size: int, device: Any) -> Any:
        self.use(device)
        return torch().empty(size, dtype=torch().uint8, device="cpu", pin_memory=True)

    def buffer(self, size: int, device: Any) -> Any:
        """Pinned memory for a batch, until the job ends. No transport gets it, so no peer can hold it."""
        if self._buffer is None:
            self._buffer = self.pin(_native.BATCH, device)
        return self._buffer[:size]

    def read(self, batch: _native.Batch, pinned: Any) -> None:
        """Copies a batch to the start of `pinned`."""
        batch.read(pinned[: len(batch)].numpy())
        with self._on_streams(batch):
            for part, start, stop, at in batch.on_devices:
                pinned[at : at + stop - start].copy_(part.source(start, stop), non_blocking=True)

    def write(self, batch: _native.Batch, pinned: Any) -> None:
        """Fills a batch from the start of `pinned`."""
        batch.write(pinned[: len(batch)].numpy())
        with self._on_streams(batch):
            for part, start, stop, at in batch.on_devices:
                part.target(start, stop).copy_(pinned[at : at + stop - start], non_blocking=True)
                part.written(stop)

    @contextlib.contextmanager
    def _on_streams(self, batch: _native.Batch) -> Iterator[None]:
        """Makes this thread's streams current on the batch's devices, and waits for them, also after an error."""
        with contextlib.ExitStack() as waits:
            for device in {part.device for part, *_ in batch.on_devices}:
                waits.callback(self.use(device).synchronize)
            yield


class Job(Generic[T]):
    def __init__(self, work: Callable[[Copier], T]):
        self._work: Callable[[Copier], T] | None = work
        self._results: list[T] = []
        self._errors: list[BaseException] = []
        self._ending, self.end = _native.pipe()

    def abandon(self) -> None:
        """It does nothing if it has not begun."""
        self._work = None

    def result(self) -> T:
        """Gives it away, because it may own a buffer."""
        if self._errors:
            raise self._errors.pop()
        return self._results.pop()

    def _run(self, copier: Copier) -> None:
        work, self._work = self._work, None
        try:
            if work is not None:
                # The tensors of a model that was made in inference mode refuse writes outside it.
                with torch().inference_mode():
                    self._results.append(work(copier))
        except BaseException as error:
            self._errors.append(error)


class _Threads:
    """They start when they are needed."""

    def __init__(self, most: int = _MAX_COPYING):
        self._most = most
        # gevent replaces the queues of the module `queue` with ones for greenlets.
        self._jobs: _queue.SimpleQueue[Job[Any]] = _queue.SimpleQueue()
        self._lock = new_lock()
        self._copiers: list[Copier] = []
        self._unfinished = 0

    def submit(self, work: Callable[[Copier], T]) -> Job[T]:
        job = Job(work)
        with self._lock:
            if len(self._copiers) < min(self._unfinished + 1, self._most):
                copier = Copier()
                start_thread("ucrpc-device", lambda: self._serve(copier))
                self._copiers.append(copier)
            self._unfinished += 1
        self._jobs.put(job)
        return job

    def _serve(self, copier: Copier) -> None:
        while True:
            job = self._jobs.get()
            with _exit.delayed():
                job._run(copier)
            with self._lock:
                self._unfinished -= 1
            job._ending.finish()
            del job


class Waiters:
    """The threads that wait for the program's kernels on one device, which must delay no copy and no other device."""

    def __init__(self, device: Any):
        self._device = device
        self._for_streams = _Threads(_MAX_WAITING)
        # On CUDA, a wait for the whole device keeps a core busy, and goes on after its call has timed out.
        self._for_device = _Threads(1)
        # These number the waits for the whole device.
        self._last_begun = 0
        self._last_ended = 0

    def for_stream(self, stream: Any) -> Job[None]:
        """Leaves out work that is queued later, such as a collective that the peer joins after this call."""
        end = _device.record_event(stream)

        def wait(copier: Copier) -> None:
            _enter(self._device)
            end.synchronize()

        return self._for_streams.submit(wait)

    def for_device(self) -> Job[None]:
        """One wait serves all jobs that were queued before it began, because a busy device makes each wait long."""
        needed = self._last_begun + 1

        def wait(copier: Copier) -> None:
            if self._last_ended < needed:
                _enter(self._device)
                self._last_begun += 1
                torch().accelerator.synchronize()
                self._last_ended = self._last_begun

        return self._for_device.submit(wait)


_copying = _Threads()
_waiting: dict[Any, Waiters] = {}
# A forked child must not free its parent's pinned memory, because that calls the driver.
_inherited: list[_Threads] = []


def run(work: Callable[[Copier], T]) -> Steps[T]:
    """Runs short work, such as the copies of one batch. Even a cancellation waits for its end."""
    job = _copying.submit(work)
    try:
        yield job.end.outlast()
    except BaseException:
        # This blocks only if nobody has awaited the step, as after Ctrl-C or the end of a loop.
        if not _exit.has_begun:
            job.end.outlast().wait()
        raise
    return job.result()


def waiters(device: Any) -> Waiters:
    return _waiting.get(device) or _waiting.setdefault(device, Waiters(device))


def _after_fork() -> None:
    global _copying
    _inherited.append(_copying)
    _copying = _Threads()
    _waiting.clear()


os.register_at_fork(after_in_child=_after_fork)
