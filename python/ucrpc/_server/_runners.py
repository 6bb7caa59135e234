"""How a call waits: as a task of the server's loop, or by blocking the thread of a plain handler.

The lifecycle of a handler is one coroutine, which awaits only its runner. The methods of `OnThread` block instead of
suspending, so a thread runs that coroutine to its end without a loop.
"""

import abc
import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

from .. import _native
from .._core import _sans_io
from .._core._errors import DeadlineExceeded, RpcError
from .._core._reactor import finish
from .._core._sans_io import Step, Steps, Timed
from .._payload import _ownership
from .._payload._ownership import Owner
from ._async_bridge import AsyncBridge
from ._call import check_alive
from ._permit import Pause

T = TypeVar("T")

# Seconds that a client may take for one batch of 8 MiB, even without a deadline.
_STALL = 30.0
# Nothing interrupts a thread when its call ends, so one that waits looks at the call after so many seconds.
_LOOK_AGAIN = 0.05


class Runner(abc.ABC):
    @abc.abstractmethod
    async def wait(self, step: Step) -> Any:
        """The result of an operation."""

    @abc.abstractmethod
    async def acquire(self, claim: _native.Claim, request: _native.Request, owner: Owner) -> None:
        """Returns when the call owns the memory. Raises if the call is over by then."""

    @abc.abstractmethod
    async def resolve(self, awaitable: Awaitable[T], request: _native.Request) -> T:
        """Awaits what the program has returned."""

    @abc.abstractmethod
    def adapt(
        self, manager: AbstractAsyncContextManager[T], request: _native.Request
    ) -> AbstractAsyncContextManager[T]:
        """Makes a context manager of the program fit for the lifecycle's `async with`."""

    async def transfer(self, steps: Steps[T]) -> T:
        """Moves arrays from or to a device, or the client, which must not stall."""
        return await _sans_io.run_async(steps, self._wait_for_client)

    async def _wait_for_client(self, step: Step) -> Any:
        if isinstance(step, Timed):
            return await self.wait(step)
        try:
            return await self.wait(Timed(step, _STALL))
        except TimeoutError as error:
            if isinstance(error, RpcError):
                raise
            raise DeadlineExceeded(f"the client has stalled for {_STALL} s in the middle of its arrays") from None

    host: _native.Host | None = None
    """The dispatcher, if a handler may block while it runs that."""
    pause: Pause | None = None
    """How a thread waits for its permit."""
    tasks: dict[int, asyncio.Task[None]] | None = None
    """The tasks of the running calls, by the ids of their requests. Each removes itself."""


class OnLoop(Runner):
    """The server cancels the task of a call that is over."""

    def __init__(self, tasks: dict[int, asyncio.Task[None]]):
        self.tasks = tasks

    async def wait(self, step: Step) -> Any:
        return await _sans_io.wait_on_loop(step)

    async def acquire(self, claim: _native.Claim, request: _native.Request, owner: Owner) -> None:
        if claim.is_waiting:
            warning = asyncio.get_running_loop().call_later(_ownership.PATIENCE, owner.note_long_wait)
            try:
                await finish(claim.granted())
            finally:
                warning.cancel()
        check_alive(request)

    async def resolve(self, awaitable: Awaitable[T], request: _native.Request) -> T:
        return await awaitable

    def adapt(
        self, manager: AbstractAsyncContextManager[T], request: _native.Request
    ) -> AbstractAsyncContextManager[T]:
        return manager


class OnThread(Runner):
    """`loop` gives the loop for async interceptors and `into`. With a `host`, waiting serves the connections.

    `meanwhile` runs now and then while the thread waits for a permit.
    """

    def __init__(
        self,
        loop: Callable[[], asyncio.AbstractEventLoop],
        host: _native.Host | None = None,
        meanwhile: Callable[[], None] = lambda: None,
    ):
        self._loop = loop
        self._meanwhile = meanwhile
        self.host = host
        self.pause = self._pause

    async def wait(self, step: Step) -> Any:
        return step.wait() if isinstance(step, _native.Op) else self._block(*step)

    def _block(self, op: _native.Op, seconds: float) -> Any:
        return op.wait(seconds) if self.host is None else self.host.wait(op, seconds)

    def _ends_soon(self, op: _native.Op) -> bool:
        try:
            self._block(op, _LOOK_AGAIN)
        except TimeoutError:
            return False
        return True

    async def _pause(self, op: _native.Op, request: _native.Request) -> None:
        if not self._ends_soon(op):
            self._meanwhile()
        check_alive(request)

    async def acquire(self, claim: _native.Claim, request: _native.Request, owner: Owner) -> None:
        start = time.monotonic()
        while claim.is_waiting and not self._ends_soon(claim.granted()):
            if time.monotonic() - start > _ownership.PATIENCE:
                owner.note_long_wait()
            check_alive(request)
        if self.host is not None:
            # Only the dispatcher learns of a cancellation, and it has not run during `into`.
            self.host.catch_up()
        check_alive(request)

    async def resolve(self, awaitable: Awaitable[T], request: _native.Request) -> T:
        async with self.adapt(_awaiting(awaitable), request) as result:
            return result

    def adapt(
        self, manager: AbstractAsyncContextManager[T], request: _native.Request
    ) -> AbstractAsyncContextManager[T]:
        return AsyncBridge(manager, self._loop(), request, self._ends_soon)


@contextlib.asynccontextmanager
async def _awaiting(awaitable: Awaitable[T]) -> AsyncIterator[T]:
    yield await awaitable
