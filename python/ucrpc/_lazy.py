"""Imports the package's modules at their first use, because NumPy and asyncio take longer than all of grpcio.

That first use is a public name, or a class that a pickle names.
"""

import _thread
import importlib

# Its hook for forks takes a lock that the import needs. Such hooks run in reverse order, so ours must come later.
import logging  # noqa: F401
import os
import sys
import types

# A child that is forked in the middle of an import would wait for that for ever.
_loading = _thread.RLock()
os.register_at_fork(before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_loading.release)


def load() -> types.ModuleType:
    """Returns the module with the public names. Forks wait until it is complete."""
    with _loading:
        return importlib.import_module("ucrpc._api")


# The classes that the pickles of version 0.2 name, each with the module that has it now.
_IN_OLD_PICKLES = {
    "_async_channel": {"AsyncChannel": "_client._async_channel"},
    "_binding": {"Proxy": "_client._binding"},
    "_channel": {"Channel": "_client._blocking_channel"},
    "_dlpack": {"ExtendedArray": "_arrays._dlpack"},
    "_file": {"File": "_core._file"},
    "_hooks": {"Hooks": "_client._hooks"},
    "_interceptors": {"ClientCall": "_client._interceptors"},
    "_items": {"Attached": "_codec._stream_items"},
    "_options": {"ChannelSettings": "_client._channel_options"},
    "_received": {"Contents": "_payload._received", "Reply": "_payload._received"},
    "_stats": {"ChannelStats": "_client._stats"},
}


def _alias(old: str, homes: dict[str, str]) -> None:
    """Lets `pickle` find these classes, which it looks up by way of `sys.modules`."""

    def find(name: str) -> object:
        if name not in homes:
            raise AttributeError(f"module 'ucrpc.{old}' has no attribute {name!r}")
        load()
        return getattr(sys.modules[f"ucrpc.{homes[name]}"], name)

    module = sys.modules[f"ucrpc.{old}"] = types.ModuleType(f"ucrpc.{old}")
    vars(module)["__getattr__"] = find


for _entry in _IN_OLD_PICKLES.items():
    _alias(*_entry)
