"""Does at the package's first use what a fork must not interrupt. `src/fork.rs` says why."""

import contextlib
import types

import numpy as np

from . import _native
from ._arrays import _layout
from ._client._channel_options import ChannelSettings
from ._codec import _json
from ._payload._options import CALL_OPTIONS, Prepared
from ._server._base_server import ServerSettings


def prepare() -> None:
    # PyO3 has further cells for NumPy's booleans, and for the message about an argument of the wrong type.
    for wait_for_ready in (np.True_, "neither"):
        channel = ChannelSettings([], wait_for_ready=wait_for_ready)  # type: ignore[arg-type]
        with contextlib.suppress(TypeError):
            _native.prepare_for_forks(Prepared({}, CALL_OPTIONS), channel, ServerSettings([]))

    # These values reach each name and import that the native code for JSON and arrays looks up at its first use.
    for value in (np.zeros(1, np.uint8), {"\ud800": b"\0"}):
        message, arrays = _json.encode(value)
        _native.pack(_native.Spans(arrays).arrays)
        _native.names_in(_json.parse(message))
        _json.decode(message, _layout.copies(_native.describe(arrays), _native.Unread(b"\0")))
    model = types.SimpleNamespace(__pydantic_fields_set__=set())
    _native.note_unset(model, {}, lambda kind: True)
    _native.Fields((), None, vars)(model)
