"""One call's way through the gate of its server: when it enters and leaves, and how it waits.

A call with one response is inside from before its handler until its result has been copied or sent. A stream is inside
only while it makes an item, and leaves while it waits for its client or for an event.
"""

import asyncio
import contextlib
import math
import threading
import time
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, TypeAlias, TypeVar

from .. import _native
from .._core._errors import Unavailable
from .._core._logging import log
from .._core._reactor import call_on
from .._payload import _ownership
from ._gate import Gate, Visitor
from ._poisoning import PoisonedMemory
from ._quiet import awaits_event

T = TypeVar("T")

Pause: TypeAlias = Callable[[_native.Op, _native.Request], Awaitable[None]]
"""Blocks a thread until an operation has ended, or for a moment. Raises if the call is over."""

# The seconds after which a load on a loop looks for streams that have become quiet.
_LOOK_AGAIN = 0.05

_REMEDY = "a handler that only waits must do that inside `with cx.allow_loads():`"
_LONG_WAIT = f"%s is waiting for a call of %s, and new calls wait behind it: {_REMEDY}"


class Permit(Visitor):
    __slots__ = ("_allowing", "_gate", "_is_new", "_is_stepping", "_is_stream", "_pause")

    def __init__(self, gate: Gate, path: str, request: _native.Request, is_stream: bool, pause: Pause | None):
        """An async handler has no `pause`."""
        self.path = path
        self.request = request
        self.is_load = self.is_inside = self.is_overtaken = self.has_seen_half = False
        self.thread = threading.get_ident()
        self.since = math.inf
        self._gate = gate
        self._is_stream = is_stream
        self._pause = pause
        self._is_new = True
        # How many blocks of `allow_loads` are open.
        self._allowing = 0
        # The handler's own code may be running. On a loop, that tells it from the tasks that it has started.
        self._is_stepping = pause is not None

    def try_enter(self) -> bool:
        """Does the same as `enter` if that needs no waiting. Otherwise, `enter` must follow."""
        gate = self._gate
        if self.has_seen_half or (gate.starting and self._is_new) or not gate.try_enter(self) or gate.poisoned:
            return False
        self._begin()
        return True

    async def enter(self) -> None:
        """Waits until no load runs. Raises `Unavailable` if the arrays are not whole."""
        if self.is_inside or not self.try_enter():
            await self.acquire(is_load=False)
            try:
                self._gate.poisoned.check()
                if self.has_seen_half:
                    raise Unavailable(f"{self.path} has woken while a load wrote the server's arrays: {_REMEDY}")
            except Unavailable:
                self.leave()
                raise

    async def acquire(self, is_load: bool) -> None:
        """Waits until the call is inside, in whatever state the arrays are."""
        if not self.is_inside:
            self.is_load = is_load
            try:
                await (self._wait_on_loop() if self._pause is None else self._wait_on_thread(self._pause))
            except BaseException:
                self.leave()
                raise
        self._begin()

    def _begin(self) -> None:
        self._is_new = False
        if self._is_stream and self._pause is not None:
            self.since = time.monotonic()

    async def _wait_on_thread(self, pause: Pause) -> None:
        admitting, admitted = _native.pipe()
        self._gate.enqueue(self, admitting.finish)
        await self._until_inside(lambda: pause(admitted.ready(), self.request))

    async def _wait_on_loop(self) -> None:
        loop = asyncio.get_running_loop()
        admitted = asyncio.Event()
        starting = self._gate.starting
        has_turn = not starting
        if self._is_new:
            starting.add(self)
        try:
            self._gate.enqueue(self, lambda: call_on(loop, admitted.set))
            if self.is_load:
                await self._until_inside(lambda: _pause_on_loop(admitted))
            elif not (self.is_inside and has_turn):
                await admitted.wait()
        finally:
            starting.discard(self)

    async def _until_inside(self, pause: Callable[[], Awaitable[None]]) -> None:
        """A load lets others pass at intervals that double, so that it gets its turn however long they take."""
        patience = _ownership.PATIENCE
        due = time.monotonic() + patience
        while not self.is_inside:
            await pause()
            if self.is_load:
                self._gate.look_again()
                if time.monotonic() > due:
                    patience *= 2
                    due = time.monotonic() + patience
                    for path in self._gate.let_readers_pass(self):
                        log.warning(_LONG_WAIT, self.path, path)

    @property
    def poisoned(self) -> PoisonedMemory:
        return self._gate.poisoned

    def leave(self) -> None:
        self._gate.leave(self)

    def end_writing(self) -> None:
        self._gate.end_writing(self)

    def end_load(self) -> None:
        self._gate.end_load(self)

    async def confirm(self) -> None:
        """Raises `Unavailable` unless what the handler has just made comes from whole arrays."""
        if (self.is_overtaken or not self.is_inside) and not self._allowing:
            self.leave()
            await self.enter()

    async def next_of(self, items: AsyncIterator[T]) -> T:
        """Makes the next item of a stream. The caller leaves when it has copied that."""
        if not self._allowing or self._pause is None:
            await self.enter()
        item = await (self.run(anext(items)) if self._pause is None else anext(items))
        await self.confirm()
        return item

    @types.coroutine
    def run(self, awaitable: Awaitable[T]) -> Generator[Any, Any, T]:
        """Awaits an async handler. If it begins to wait for an event, it leaves, and is resumed only inside again."""
        steps = _awaiting(awaitable)
        error: BaseException | None = None
        while True:
            self._is_stepping = True
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                self._is_stepping = False
                error = None

            if self._allowing or (self._is_stream and awaits_event(steps)):
                self.leave()
            try:
                try:
                    yield awaited
                except (Exception, asyncio.CancelledError) as thrown:
                    error = thrown
                if not self.is_inside:
                    error = yield from self._come_back(error).__await__()
            except BaseException:
                steps.close()
                raise

    async def _come_back(self, error: BaseException | None) -> BaseException | None:
        """Enters again, and returns what to raise in the handler. It may go on after a timeout, so that waits too."""
        while not (isinstance(error, asyncio.CancelledError) and self.request.is_cancelled):
            try:
                await self.enter()
                break
            except asyncio.CancelledError as cancellation:
                error = cancellation
            except Unavailable as refusal:
                return error or refusal
        return error

    @contextlib.contextmanager
    def allow_loads(self) -> Iterator[None]:
        """Has no effect outside the handler, in a load, or in a thread or a task that the handler has started."""
        is_own = self._is_stepping and self.thread == threading.get_ident()
        if self.is_load or not is_own or not (self.is_inside or self._allowing):
            yield
            return

        self._allowing += 1
        if self._pause is not None:
            self.leave()
        goes_on = True
        try:
            yield
        except GeneratorExit:
            goes_on = False
            raise
        finally:
            self._allowing -= 1
            if goes_on and self._pause is not None and not self._allowing:
                next(self.enter().__await__(), None)


class Paced(AsyncIterator[T]):
    """The items of a stream, each of which is made inside the gate."""

    def __init__(self, items: AsyncIterator[T], permit: Permit):
        self._items = items
        self._permit = permit

    async def __anext__(self) -> T:
        return await self._permit.next_of(self._items)


async def _awaiting(awaitable: Awaitable[T]) -> T:
    return await awaitable


async def _pause_on_loop(event: asyncio.Event) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_LOOK_AGAIN):
            await event.wait()
