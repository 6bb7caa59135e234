"""The interceptors of a channel, for blocking calls, futures and asyncio."""

import contextvars
import dataclasses
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, TypeAlias

from .._core._errors import Cancelled

_GIVEN_UP = "the caller has given up"


@dataclasses.dataclass(slots=True)
class ClientCall:
    """A call that is about to start, as an interceptor of its channel sees it.

    An interceptor takes the method's name, such as "demo.Model/scale", and this object, and returns a context manager.
    That is entered before the call, and may change these attributes, or raise to refuse the call. It is left once, when
    the call or its whole stream has ended, and gets the call's exception. It can replace that, but not suppress it. A
    call that is interrupted, and a stream that is closed or dropped before its end, count as `Cancelled`.

    The same interceptor serves blocking channels and those for asyncio, so it is not async and should not block. It
    runs once for all attempts of a call. It has a copy of the caller's context variables, and may be left on another
    thread.
    """

    metadata: dict[str, Any]
    """What the call will send: the channel's metadata, and the call's own."""
    timeout: float | None
    """The call's option in seconds. `None` leaves it to the channel."""


ClientInterceptor: TypeAlias = Callable[[str, ClientCall], AbstractContextManager[object]]


class Interception:
    """The interceptors that one call has entered.

    The end of a `with` block leaves them. Dropping this before that, or before `end`, counts as a cancellation.
    """

    __slots__ = ("_entered", "_process", "_variables")

    def __init__(self, interceptors: Sequence[ClientInterceptor], method: str, call: ClientCall):
        # A reader and a thread that closes its stream may both end the call, and only one can pop this.
        self._entered: list[list[AbstractContextManager[object]]] = []
        self._process = os.getpid()
        # What an interceptor sets, such as the current span, must not stay set in the reader of a stream. It can be
        # reset only in the same context, and a future ends in another one.
        self._variables = contextvars.copy_context()
        if interceptors:
            self._entered.append(self._variables.run(_enter, interceptors, method.removeprefix("/"), call))

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, frames: object) -> None:
        if self._entered:
            self.end(error)

    def end(self, error: BaseException | None = None) -> None:
        """Leaves the interceptors, unless that has happened. Raises only what they raise in place of `error`."""
        try:
            managers = self._entered.pop()
        except IndexError:
            return
        if error is not None and not isinstance(error, Exception):
            error = Cancelled(_GIVEN_UP)
        # A forked child has copies of its parent's calls, which go on there.
        if self._process == os.getpid():
            self._variables.run(_leave, managers, error)

    def cancel(self) -> None:
        if self._entered:
            self.end(Cancelled(_GIVEN_UP))

    __del__ = cancel


NO_INTERCEPTION = Interception((), "", ClientCall({}, None))


def _enter(
    interceptors: Sequence[ClientInterceptor], method: str, call: ClientCall
) -> list[AbstractContextManager[object]]:
    managers: list[AbstractContextManager[object]] = []
    try:
        for interceptor in interceptors:
            manager = interceptor(method, call)
            if not (hasattr(manager, "__enter__") and hasattr(manager, "__exit__")):
                raise TypeError(
                    f"a channel's interceptor must return a context manager, not {type(manager).__name__}: "
                    "use contextlib.contextmanager, also for asyncio"
                )
            manager.__enter__()
            managers.append(manager)
    except BaseException as error:
        _leave(managers, error)
        raise
    return managers


def _leave(managers: list[AbstractContextManager[object]], error: BaseException | None) -> None:
    """Leaves the innermost first. Unlike in an `ExitStack`, none can suppress the exception."""
    details = (None, None, None) if error is None else (type(error), error, error.__traceback__)
    try:
        while managers:
            managers.pop().__exit__(*details)
    except BaseException as replacement:
        _leave(managers, replacement)
        raise
