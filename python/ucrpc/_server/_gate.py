"""Keeps the handlers of a server and its loads apart. `_permit` is one call's side of this.

A *load* is a call that receives into the server's own arrays, unless partial writes are harmless. It runs alone. All
other calls are *readers*, and run side by side. Calls enter in the order of their arrival, with two exceptions:

- A call that a running handler has made passes those that wait, because they may be waiting for that handler.
- A load that has waited for long lets the readers behind it pass. They may be such calls, which have come by a way that
  does not show their origin.

A load waits for every reader that is inside. Reading an array leaves no trace, so a handler that waits for an event
looks exactly like one that has read half of its result and waits for a device. Only `allow_loads` tells them apart.
That includes a handler which has made the load itself, because it may go on reading while the load runs. If that is the
handler of a load, `allow_loads` lets in only its own loads, because its work on the arrays is not done.
"""

import weakref
from collections.abc import Callable
from typing import Protocol

from .. import _native
from .._core._threads import new_lock
from ._poisoning import PoisonedMemory


class Readiness(Protocol):
    def set_ready(self, is_ready: bool) -> None: ...


class Visitor:
    """A call as the gate sees it. Only the gate changes these attributes while the call is inside."""

    __slots__ = ("is_inside", "is_intercepted", "is_load", "path", "request")

    path: str
    request: _native.Request
    is_load: bool
    is_inside: bool
    is_intercepted: bool
    """Its interceptors have not let it through yet."""


class Gate:
    """Any thread may use it."""

    def __init__(self) -> None:
        self.poisoned = PoisonedMemory()
        self.servers: weakref.WeakSet[Readiness] = weakref.WeakSet()
        self.version = 0
        """The number of loads that have entered."""
        self._lock = new_lock()
        self._readers: set[Visitor] = set()
        # Each load after the first is a call that the one before has made.
        self._loads: list[Visitor] = []
        # Those among them whose handlers are inside `allow_loads`.
        self._allowing: set[Visitor] = set()
        self._writer: Visitor | None = None
        # The calls that wait, each with the function that wakes it. Those of running handlers have their own queue.
        self._queue: dict[Visitor, Callable[[], object]] = {}
        self._nested: dict[Visitor, Callable[[], object]] = {}
        self._reported: set[str] = set()
        self.starting: set[Visitor] = set()
        """The async calls that have waited, and whose tasks have not gone on yet. New calls must not pass them."""

    def try_enter(self, reader: Visitor) -> bool:
        with self._lock:
            if self._loads or self._queue or self._nested:
                return False
            self._readers.add(reader)
            reader.is_inside = True
            return True

    def enqueue(self, visitor: Visitor, wake: Callable[[], object]) -> None:
        """Calls `wake`, with the gate's lock, as soon as `visitor` is inside. That may be now."""
        request = visitor.request
        with self._lock:
            inside = (it for group in (self._loads, self._readers) for it in group)
            is_nested = request.has_caller and any(request.is_caused_by(it.request) for it in inside)
            (self._nested if is_nested else self._queue)[visitor] = wake
            self._advance()

    def leave(self, visitor: Visitor) -> None:
        """Also gives up a place in the queue."""
        with self._lock:
            if visitor.is_load and visitor.is_inside:
                self._end_load(visitor)
            self._readers.discard(visitor)
            visitor.is_inside = False
            if self._queue or self._nested:
                self._queue.pop(visitor, None)
                self._nested.pop(visitor, None)
                self._advance()

    def end_interception(self, reader: Visitor) -> None:
        """From now on, `break_deadlock` does not put the reader out."""
        with self._lock:
            reader.is_intercepted = False

    def end_writing(self, load: Visitor) -> None:
        """Notes that a load has all its arrays, so that the calls of its handler may enter."""
        with self._lock:
            self._end_writing(load)
            self._advance()

    def end_load(self, load: Visitor) -> None:
        """Makes a reader of a load whose handler has ended, so that its result can still be read from the arrays."""
        for server in list(self.servers):
            server.set_ready(not self.poisoned)
        with self._lock:
            if load.is_load and load.is_inside:
                self._end_load(load)
                self._readers.add(load)
                self._advance()

    def running_load(self) -> _native.Request | None:
        """The load whose own calls may enter now."""
        with self._lock:
            return self._loads[-1].request if self._loads and self._writer is None else None

    def allow_own_loads(self, load: Visitor) -> bool:
        """Returns false if they were allowed already."""
        with self._lock:
            is_new = load not in self._allowing
            self._allowing.add(load)
            self._advance()
            return is_new

    def forbid_own_loads(self, load: Visitor) -> bool:
        """Returns false if one of them is still running."""
        with self._lock:
            self._allowing.discard(load)
            return load not in self._loads[:-1]

    def cause_inside(self, load: Visitor) -> Visitor | None:
        """The call that has made this load and still keeps it out, if there is one."""
        with self._lock:
            others = self._readers.union(self._loads) - self._allowing
            causes = (it for it in others if load.request.is_caused_by(it.request))
            return None if load.is_inside else next(causes, None)

    def break_deadlock(self, load: Visitor) -> set[str]:
        """Removes what may be waiting for a load that has waited for long. Returns the new ones of its obstacles.

        That is the readers behind it, and those that are held up by a lock which its own interceptors have taken.
        """
        with self._lock:
            # The readers that pass below have not kept it waiting.
            obstacles = {it.path for it in self._loads or self._readers}
            if not self._loads and load is next(iter(self._nested or self._queue), None):
                if all(it.is_intercepted for it in self._readers):
                    for reader in self._readers:
                        reader.is_inside = reader.is_intercepted = False
                    self._readers.clear()
                    self._advance()
                else:
                    for reader in [it for it in self._queue if not it.is_load]:
                        self._admit(reader, self._queue)
            paths = set() if load.is_inside else obstacles - self._reported
            self._reported |= paths
            return paths

    def _end_writing(self, load: Visitor) -> None:
        if self._writer is load:
            self._writer = None

    def _end_load(self, load: Visitor) -> None:
        self._end_writing(load)
        self._loads.remove(load)
        load.is_load = False

    def _advance(self) -> None:
        for visitor in list(self._nested):
            if self._is_free_for(visitor):
                self._admit(visitor, self._nested)
        while self._queue and not self._nested and self._is_free_for(first := next(iter(self._queue))):
            self._admit(first, self._queue)

    def _is_free_for(self, visitor: Visitor) -> bool:
        if self._loads and (self._writer is not None or not visitor.request.is_caused_by(self._loads[-1].request)):
            return False
        return not visitor.is_load or (not self._readers and self._allowing.issuperset(self._loads))

    def _admit(self, visitor: Visitor, queue: dict[Visitor, Callable[[], object]]) -> None:
        if visitor.is_load:
            self.version += 1
            self._loads.append(visitor)
            self._writer = visitor
        else:
            self._readers.add(visitor)
        visitor.is_inside = True
        queue.pop(visitor)()
