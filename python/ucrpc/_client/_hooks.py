"""What a channel does in Python for each call: it renews its token, adds its metadata, and runs its interceptors."""

import dataclasses
import time
from collections.abc import Callable
from typing import Self, TypeVar

from .. import _native
from .._core import _metadata
from .._core._sans_io import Steps
from .._payload._options import CallOptions
from ._channel_options import ChannelOptions
from ._interceptors import ClientCall, ClientInterceptor, Interception

T = TypeVar("T")

# A timeout travels in milliseconds, so a token that comes sooner leaves it as it is.
_NOTICEABLE = 0.001


@dataclasses.dataclass(frozen=True, slots=True)
class Hooks:
    token: Callable[[], bytes] | None
    metadata: dict[str, str | bytes]
    interceptors: tuple[ClientInterceptor, ...]

    @classmethod
    def take(cls, options: ChannelOptions) -> Self | None:
        """Removes the options that the native module does not know. Returns `None` if calls need none of them."""
        token = options.get("credentials")
        if callable(token):
            del options["credentials"]
        else:
            token = None

        metadata = _metadata.to_dict(options.pop("metadata", None) or {})
        _metadata.encode(metadata)
        given = options.pop("interceptors", None) or ()
        if callable(given) or not all(map(callable, interceptors := tuple(given))):
            raise TypeError("interceptors must be a list of functions")
        return cls(token, metadata, interceptors) if token is not None or metadata or interceptors else None

    def credentials(self) -> bytes | None:
        """Asks for the current token. Returns `None` if the channel's credentials are not a function."""
        if self.token is None:
            return None
        if not isinstance(token := self.token(), bytes):
            raise TypeError(f"the function for credentials must return bytes, not {type(token).__name__}")
        return token

    def renew(self, channel: _native.Channel) -> None:
        if (token := self.credentials()) is not None:
            channel.set_credentials(token)

    def begin(
        self,
        channel: _native.Channel,
        method: str,
        options: CallOptions,
        default_timeout: float | None,
        is_stream: bool,
    ) -> tuple[CallOptions, Interception | None]:
        """Returns the options with which the call must start, and what must learn of its end.

        The time for the token counts against the call's timeout. `default_timeout` covers only the opening of a stream,
        so it must not become that stream's own timeout unless it is used up.
        """
        start = time.monotonic()
        self.renew(channel)
        waited = time.monotonic() - start
        call = ClientCall(self.metadata | _metadata.to_dict(options.get("metadata") or {}), options.get("timeout"))
        interception = Interception(self.interceptors, method.removeprefix("/"), call) if self.interceptors else None
        timeout = call.timeout
        if waited > _NOTICEABLE and (limit := default_timeout if timeout is None else timeout) is not None:
            is_kept = is_stream and timeout is None and waited < limit
            timeout = None if is_kept else max(limit - waited, 0.0)
        return {**options, "metadata": call.metadata, "timeout": timeout}, interception

    def around(
        self,
        channel: _native.Channel,
        method: str,
        options: CallOptions,
        start: Callable[[CallOptions], Steps[T]],
        default_timeout: float | None,
    ) -> Steps[T]:
        """Runs a call that gets one message."""
        options, interception = self.begin(channel, method, options, default_timeout, False)
        if interception is None:
            return (yield from start(options))

        try:
            result = yield from start(options)
        except GeneratorExit:
            interception.cancel()
            raise
        except BaseException as error:
            interception.end(error)
            raise
        interception.end()
        return result

    def opening(
        self,
        channel: _native.Channel,
        method: str,
        options: CallOptions,
        start: Callable[[CallOptions, Interception | None], T],
        default_timeout: float | None,
    ) -> T:
        """Makes a stream, which takes over the interception."""
        options, interception = self.begin(channel, method, options, default_timeout, True)
        if interception is None:
            return start(options, None)

        try:
            return start(options, interception)
        except Exception as error:
            interception.end(error)
            raise
        except BaseException:
            interception.cancel()
            raise
