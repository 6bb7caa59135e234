"""What the blocking channel and that for asyncio have in common."""

import dataclasses
import math
import os
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar, Unpack, cast

from .. import _native
from .._arrays import _device
from .._core import _errno, _logging, _sans_io
from .._core._errors import DeadlineExceeded
from .._core._sans_io import Steps
from .._gpu import _staging
from .._payload._current_call import current_request, parent
from .._payload._options import (
    CALL_OPTIONS,
    PLAIN_OPTIONS,
    CallOptions,
    Prepared,
    check_names,
    check_types,
)
from .._payload._ownership import wait_as_client
from .._payload._received import Reply, receive_response, unpack_response
from ._channel_options import ChannelOptions, ChannelSettings
from ._hooks import Hooks
from ._interceptors import NO_INTERCEPTION, Interception
from ._relay import Upstream
from ._renewal import keep_renewing
from ._stats import ChannelStats

T = TypeVar("T")

_channels: weakref.WeakSet["Caller"] = weakref.WeakSet()
# What a forked child has inherited. It must not use these channels, and need not close them.
_inherited: list[_native.Channel] = []


class Caller:
    _may_block = False
    """Its calls do not run on an event loop."""

    def __init__(self, address: str | Sequence[str], **options: Unpack[ChannelOptions]):
        check_names(options, ChannelOptions.__optional_keys__)
        if isinstance(address, Caller):
            raise TypeError(f"a client needs a channel of its own kind, not a {type(address).__name__}")
        self._hooks = Hooks.take(options)
        self._settings = ChannelSettings([address] if isinstance(address, str) else list(address), **cast(Any, options))
        check_types(self._settings, options)
        _native.Channel.check(self._settings)
        self._last_stats = ChannelStats()
        self._is_closed = False
        self._scope = _native.CancelScope()
        # The first use makes it, because children that are forked after that have no RDMA.
        self._native: _native.Channel | None = None
        _channels.add(self)

    def __getstate__(self) -> dict[str, Any]:
        """A copy has the settings, and connects at its first call."""
        return {**vars(self), "_native": None, "_scope": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._scope = _native.CancelScope()
        _channels.add(self)

    def _new_native(self) -> _native.Channel:
        if self._is_closed:
            raise ValueError("the channel is closed")
        _logging.forward()
        # If the credentials are a function, each use of the channel begins by setting them.
        return _native.Channel(self._settings, self._scope)

    def _reopen(self) -> _native.Channel:
        """Returns the native channel, which it makes if this process has none."""
        if (channel := self._native) is not None:
            return channel
        made = self._new_native()
        # Other threads have run meanwhile. They must all get the same channel, which keeps the order of their calls.
        if self._native is None and not self._is_closed:
            self._native = made
            if self._hooks is not None and self._hooks.token is not None:
                keep_renewing(self._renew_running_calls)
        return self._reopen()

    def _renew_running_calls(self) -> bool:
        """Returns false once the channel is closed."""
        if (channel := self._native) is None or self._hooks is None:
            return False
        if channel.is_busy() and (token := self._hooks.credentials()) is not None:
            channel.renew_running_calls(token)
        return True

    def _with_token(self) -> _native.Channel:
        """Returns the native channel for an operation that may connect, but is no call."""
        channel = self._reopen()
        if self._hooks is not None:
            self._hooks.renew(channel)
        return channel

    def _ucrpc_upstream(self, has_keys: bool) -> Upstream:
        """Makes this channel the `fallback` of a server."""
        is_ring = (self._settings.balance or "").startswith("c_")
        if has_keys and not is_ring:
            raise ValueError('route_by needs consistent hashing: give the channel balance="c_murmurhash"')
        if is_ring and not has_keys:
            raise ValueError('consistent hashing needs a key for each relayed call: give the server route_by="session"')
        # A function for credentials may name another user for this server, and a connection has only one.
        return Upstream(self._reopen() if self._hooks is None else self._new_native(), self._hooks)

    def _close(self, cancel: bool = False) -> None:
        self._is_closed = True
        self._last_stats = dataclasses.replace(self.stats, in_flight=0)
        self._native = None
        if cancel:
            self._scope.cancel()

    def _owning(self, into: _native.Spans, call: Steps[T], options: Prepared, is_upload: bool = False) -> Steps[T]:
        """Runs `call` while it owns the memory of `into`."""
        claim = claim_for(into, options)
        try:
            if claim.is_waiting:
                yield from self._wait_for(claim, options, is_upload)
            return (yield from call)
        finally:
            claim.release()

    def _wait_for(self, claim: _native.Claim, options: Prepared, is_upload: bool = False) -> Steps[None]:
        """Waits within the deadline of a call, and shortens the timeout in its `options` by that time."""
        waited = yield from wait_as_client(claim, current_request(), self._time_left(options, parent()), self._scope)
        options.is_late = True
        self._shorten(options, waited, is_upload)

    def _stage(
        self,
        options: Prepared,
        served: _native.Request | None,
        streams: bool = False,
        sources: Iterable[object] = (),
        into: _native.Spans | None = None,
    ) -> Steps[None]:
        """Waits for the devices of a call within its deadline, and brings its attachment to the host.

        `sources` and `into` are the arrays of a call in pieces.
        """
        start = time.monotonic()
        limit = self._time_left(options, served)

        def check() -> None:
            self._scope.check()
            if time.monotonic() - start >= limit:
                error = DeadlineExceeded("the deadline has passed while the call waited for the work on a device")
                error.did_not_run = True
                raise error

        def steps() -> Steps[None]:
            yield from _staging.wait_for_writers(sources, check)
            if options.payload is not None:
                yield from options.payload.to_host(check)
                _, options.send = options.payload.parts(None)
            if targets := into or options.into:
                yield from _staging.wait_for_readers(targets, check)

        if self._may_block and not options.is_late:
            # Later calls would overtake a future that returned before its call was queued.
            _sans_io.run(steps())
        else:
            yield from steps()
        self._shorten(options, time.monotonic() - start, streams)

    def _timeout(self, options: Prepared) -> float | None:
        return self._settings.timeout if options.timeout is None else options.timeout

    def _time_left(self, options: Prepared, served: _native.Request | None) -> float:
        limits = (self._timeout(options), None if served is None else served.time_left)
        return min((it for it in limits if it is not None), default=math.inf)

    def _shorten(self, options: Prepared, waited: float, streams: bool) -> None:
        # The channel's timeout does not limit a whole stream.
        if (timeout := self._timeout(options)) is not None and (options.timeout is not None or not streams):
            options.timeout = max(timeout - waited, 0.0)

    def _unary(
        self,
        channel: _native.Channel,
        method: str,
        request: bytes | _native.Receiver,
        options: Prepared,
        served: _native.Request | None,
    ) -> Steps[Reply[bytes]]:
        if _device.in_use and options.has_devices():
            yield from self._stage(options, served, not isinstance(request, bytes))
        return (yield from receive_response((yield channel.call(method, request, options, served)), options))

    def _exchange(self, method: str, request: bytes | _native.Receiver, options: Prepared) -> Steps[Reply[bytes]]:
        """A call that gets one message."""
        call = self._unary(self._native or self._reopen(), method, request, options, parent())
        return self._owning(options.into, call, options, not isinstance(request, bytes)) if options.into else call

    def _hooked(
        self,
        method: str,
        request: bytes | _native.Receiver,
        options: CallOptions,
        produce: Callable[[], object] | None = None,
    ) -> Steps[Reply[bytes]]:
        """Like `_exchange`, inside the channel's hooks if it has any.

        `produce` begins to fill a stream of requests. A call that is refused before does not touch their iterator.
        """
        channel, interception = self._native or self._reopen(), NO_INTERCEPTION
        if self._hooks is not None:
            timeout = self._settings.timeout if isinstance(request, bytes) else None
            options, interception = self._hooks.begin(channel, method, options, timeout)
        with interception:
            if produce is None and PLAIN_OPTIONS.issuperset(options):
                body, parts, route = yield channel.call(method, request, options, parent())
                return Reply(body, None if parts is None else unpack_response(parts, None), route)
            call = self._exchange(method, request, Prepared(options, CALL_OPTIONS))
            if produce is not None:
                produce()
            return (yield from call)

    def _opening(
        self, method: str, options: CallOptions, start: Callable[[_native.Channel, CallOptions, Interception], T]
    ) -> T:
        """Makes a stream inside the channel's hooks. The stream takes over the interception."""
        channel, interception = self._native or self._reopen(), NO_INTERCEPTION
        if self._hooks is not None:
            options, interception = self._hooks.begin(channel, method, options, self._settings.timeout, is_stream=True)
        try:
            return start(channel, options, interception)
        except BaseException as error:
            interception.end(error)
            raise

    def _has_deadline(self, options: CallOptions) -> bool:
        timeout = options.get("timeout")
        return (self._settings.timeout if timeout is None else timeout) not in (None, math.inf)

    @property
    def stats(self) -> ChannelStats:
        """The channel's counters at this moment."""
        channel = self._native
        return self._last_stats if channel is None else ChannelStats(**dict(channel.stats()))

    @property
    def transports(self) -> list[str]:
        """What each open connection runs over: "shm", "ucx", "tcp", "unix" or "mem"."""
        return [] if self._native is None else self._native.transports()


def not_a_message(message: object) -> TypeError:
    return TypeError(f"the message must be bytes, not {type(message).__name__}: arrays go into send=")


def claim_for(into: _native.Spans, options: Prepared) -> _native.Claim:
    """The caller must release it."""
    served = current_request()
    claim = _native.Claim(into, None if served is None else served.claim)
    options.claim = claim.id
    return claim


def _after_fork() -> None:
    for channel in _channels:
        if channel._native is not None:
            _inherited.append(channel._native)
            channel._native = None


os.register_at_fork(after_in_child=_after_fork)


class Producer:
    """The end of a stream of requests that the program's iterator fills."""

    def __init__(self) -> None:
        self.sender, self.messages = _native.pipe()
        self.error: Exception | None = None

    def fail(self, error: BaseException) -> None:
        if isinstance(error, Exception):
            self.error = error
        self.sender.fail((_errno.ECANCELED, f"the client's iterator has raised {type(error).__name__}", []))

    def raise_error(self) -> None:
        """If the iterator has made the call fail, its exception says more than the call's."""
        if self.error is not None:
            raise self.error from None
