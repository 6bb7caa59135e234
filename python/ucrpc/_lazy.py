"""Imports the package's modules at their first use, because NumPy and asyncio take longer than all of grpcio."""

import _thread
import importlib

# Its hook for forks takes a lock that the import needs. Such hooks run in reverse order, so ours must come later.
import logging  # noqa: F401
import os
import types

# A child that is forked in the middle of an import would wait for that for ever.
_loading = _thread.RLock()
os.register_at_fork(before=_loading.acquire, after_in_parent=_loading.release, after_in_child=_loading.release)


def load() -> types.ModuleType:
    """Returns the module with the public names. Forks wait until it is complete."""
    with _loading:
        return importlib.import_module("ucrpc._api")
