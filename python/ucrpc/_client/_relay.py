"""A channel as the `fallback` of a server, whose calls never reach Python."""

import contextvars

from .. import _native
from ._hooks import Hooks
from ._renewal import renew_apart


class Upstream:
    """Keeps the connections of a channel, and renews its token, for as long as a server holds this.

    With `hooks`, nobody else may use `native`, because relayed calls take whichever token it has.
    """

    def __init__(self, native: _native.Channel, hooks: Hooks | None):
        self.native = native
        self._hooks = hooks
        # The token may depend on context variables, which the thread that renews it lacks.
        self._context = contextvars.copy_context()
        if hooks is None:
            return
        if hooks.interceptors or hooks.metadata:
            raise ValueError(
                "relayed calls do not pass through Python, so the channel of a fallback cannot have interceptors or "
                "metadata"
            )
        renew_apart(self._renew)

    def _renew(self) -> bool:
        if self._hooks is not None and (token := self._context.run(self._hooks.credentials)) is not None:
            self.native.set_credentials(token)
        return True
