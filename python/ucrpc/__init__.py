"""RPC with arrays over shared memory, RDMA and TCP.

`Server` and `AsyncServer` run services, and `Channel` and `AsyncChannel` call them. A service is either generated
from a `.proto` file by `python -m ucrpc.gen`, or made of functions with `Service`.

Three rules hold everywhere:

- When a call has returned or raised, its arrays are the caller's again.
- A received array is private and writable, unless you ask for a read-only view.
- No thread of the native library takes the GIL.

The log lines of the native library go to the logger "ucrpc", at the level that it had when the last server was made,
or the last channel was first used.

The first use of a name imports NumPy, asyncio and the rest of the package. `from ucrpc import Channel` does that at
once.

Nothing is ever unpickled. The manual is `docs/python.md` in the repository.
"""

from typing import TYPE_CHECKING

from . import _lazy, _native

__version__: str = _native.VERSION

if TYPE_CHECKING:
    from ._api import *  # noqa: F403
else:

    def __getattr__(name: str) -> object:
        # `from . import _native` asks here first, and must not import everything.
        if name != "__all__" and (name.startswith("_") or name not in _lazy.load().__all__):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        value = globals()[name] = getattr(_lazy.load(), name)
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *_lazy.load().__all__})
