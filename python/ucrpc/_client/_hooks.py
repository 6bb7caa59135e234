"""What a channel does in Python for each call: it renews its token, adds its metadata, and runs its interceptors."""

import dataclasses
import time
from collections.abc import Callable
from typing import Any, Self

from .. import _native
from .._core import _metadata
from .._payload._options import CallOptions
from ._channel_options import ChannelOptions
from ._interceptors import NO_INTERCEPTION, ClientCall, ClientInterceptor, Interception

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

    def renew(self, channel: _native.Channel) -> bytes | None:
        """Returns the token for one call, and makes it the channel's."""
        if (token := self.credentials()) is not None:
            channel.set_credentials(token)
        return token

    def begin(
        self,
        channel: _native.Channel,
        method: str,
        options: CallOptions,
        default_timeout: float | None,
        is_stream: bool = False,
    ) -> tuple[CallOptions, Interception]:
        """Returns the options with which the call must start, and what must learn of its end.

        The time for the token counts against the call's timeout. `default_timeout` covers only the opening of a stream,
        so it must not become that stream's own timeout unless it is used up.
        """
        token, waited = None, 0.0
        if self.token is not None:
            start = time.monotonic()
            token = self.renew(channel)
            waited = time.monotonic() - start
        own = options.get("metadata")
        call = ClientCall(self.metadata | (_metadata.to_dict(own) if own else {}), options.get("timeout"))
        interception = Interception(self.interceptors, method, call) if self.interceptors else NO_INTERCEPTION
        timeout = call.timeout
        if waited > _NOTICEABLE and (limit := default_timeout if timeout is None else timeout) is not None:
            is_kept = is_stream and timeout is None and waited < limit
            timeout = None if is_kept else max(limit - waited, 0.0)
        hooked: Any = {**options, "metadata": call.metadata, "timeout": timeout, "_token": token}
        return hooked, interception
