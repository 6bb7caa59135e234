"""One call's way through the gate of its server: when it enters and leaves, and how it waits.

A call with one response is inside from before its interceptors until its result has been copied or sent. A stream is
inside while it makes an item, and leaves at each `yield`. Both also leave while they wait for their client or inside
`allow_loads`.
"""

import asyncio
import contextlib
import threading
import time
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, TypeAlias, TypeVar

from .. import _native
from .._core._errors import FailedPrecondition, Unavailable
from .._core._logging import log
from .._core._reactor import call_on
from .._payload import _ownership
from ._gate import Gate, Visitor
from ._poisoning import PoisonedMemory

T = TypeVar("T")

Pause: TypeAlias = Callable[[_native.Op, _native.Request], Awaitable[None]]
"""Blocks a thread until an operation has ended, or for a moment. Raises if the call is over."""

# A load on a loop looks at the clock after this many seconds.
_LOOK_AGAIN = 0.05

_REMEDY = "a handler that does not use those arrays while it waits must wait inside `with cx.allow_loads():`"
_LONG_WAIT = f"%s is waiting for a call of %s, which may be using the server's arrays, and so are new calls: {_REMEDY}"
_OWN_LOAD = "the handler of %s may be using the arrays that its call would fill: call inside `with cx.allow_loads():`"
_LEFT_EARLY = "the handler of %s has left `cx.allow_loads()` while its own load was running: wait for that call inside"
_TWO_VERSIONS = f"a load has changed the server's arrays in the middle of the requests for %s: {_REMEDY}"


class Permit(Visitor):
    __slots__ = ("_allowing", "_gate", "_is_new", "_is_stepping", "_owes_answer", "_pause", "_refusal", "_thread")

    def __init__(self, gate: Gate, path: str, request: _native.Request, pause: Pause | None):
        """An async handler has no `pause`."""
        self.path = path
        self.request = request
        self.is_load = self.is_inside = self.is_intercepted = False
        self._thread = threading.get_ident()
        self._gate = gate
        self._pause = pause
        self._is_new = True
        # The handler has read from its client's stream since its last item.
        self._owes_answer = False
        # Why the handler may not answer, even if it has caught this exception.
        self._refusal: Unavailable | None = None
        # How many blocks of `allow_loads` are open.
        self._allowing = 0
        # The handler's own code may be running. On a loop, that tells it from the tasks that it has started.
        self._is_stepping = pause is not None

    def try_enter(self) -> bool:
        """Does the same as `enter` if that needs no waiting. Otherwise, `enter` must follow."""
        gate = self._gate
        if (gate.starting and self._is_new) or not gate.try_enter(self) or gate.poisoned:
            return False
        self._is_new = False
        return True

    async def enter(self) -> None:
        """Waits until no load runs. Raises `Unavailable` if the arrays are not whole."""
        if self.is_inside or not self.try_enter():
            await self.acquire(is_load=False)
            try:
                self._gate.poisoned.check()
            except Unavailable as refusal:
                self._refusal = refusal
                self.leave()
                raise

    async def begin_interception(self) -> None:
        """Enters before the interceptors, which also see a call that `enter` will refuse."""
        self.is_intercepted = True
        if not self.try_enter():
            await self.acquire(is_load=False)

    def end_interception(self, may_load: bool) -> None:
        """The call may be outside afterwards, so `enter` must follow."""
        self._gate.end_interception(self)
        if may_load:
            self.leave()

    async def acquire(self, is_load: bool) -> None:
        """Waits until the call is inside, in whatever state the arrays are."""
        if not self.is_inside:
            self.is_load = is_load
            try:
                await (self._wait_on_loop() if self._pause is None else self._wait_on_thread(self._pause))
            except BaseException:
                self.leave()
                raise
        self._is_new = False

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
            if self.is_load and time.monotonic() > due:
                if cause := self._gate.cause_inside(self):
                    # That handler is probably waiting for this load, and both would wait until their deadlines.
                    raise FailedPrecondition(_OWN_LOAD % cause.path)
                patience *= 2
                due = time.monotonic() + patience
                for path in self._gate.break_deadlock(self):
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

    def confirm(self) -> None:
        """Raises `Unavailable` unless what the handler has just made comes from whole arrays."""
        if self._refusal is not None:
            raise self._refusal

    async def next_of(self, items: AsyncIterator[T]) -> T:
        """Makes the next item of a stream. The caller leaves when it has copied that."""
        if not self._allowing or self._pause is None:
            await self.enter()
        item = await (self.run(anext(items)) if self._pause is None else anext(items))
        self.confirm()
        self._owes_answer = False
        return item

    @types.coroutine
    def run(self, awaitable: Awaitable[T]) -> Generator[Any, Any, T]:
        """Awaits an async handler. If it waits inside `allow_loads`, it leaves, and is resumed only inside again."""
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

            if self._allowing:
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

    def _is_handler(self) -> bool:
        return self._is_stepping and self._thread == threading.get_ident()

    def _may_leave(self) -> bool:
        return self._is_handler() and not self.is_load and (self.is_inside or self._allowing > 0)

    @contextlib.contextmanager
    def awaiting_client(self) -> Iterator[None]:
        """Lets loads run, because no client may hold them up. Raises if one comes between two reads for one answer."""
        is_watched = self._may_leave() and not self._allowing
        version = self._gate.version
        with self._outside():
            yield
        if is_watched and self._owes_answer and self._gate.version != version:
            self._refusal = Unavailable(_TWO_VERSIONS % self.path)
            raise self._refusal
        self._owes_answer |= is_watched

    def allow_loads(self) -> contextlib.AbstractContextManager[None]:
        """Has no effect outside the handler, or in a thread or a task that the handler has started."""
        return self._allowing_own() if self.is_load and self._is_handler() else self._outside()

    @contextlib.contextmanager
    def _allowing_own(self) -> Iterator[None]:
        is_outermost = self._gate.allow_own_loads(self)
        try:
            yield
        finally:
            if is_outermost and not self._gate.forbid_own_loads(self):
                self._refusal = Unavailable(_LEFT_EARLY % self.path)
        self.confirm()

    @contextlib.contextmanager
    def _outside(self) -> Iterator[None]:
        if not self._may_leave():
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
