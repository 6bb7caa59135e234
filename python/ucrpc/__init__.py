"""RPC with arrays over shared memory, RDMA and TCP.

`Server` and `AsyncServer` run services, and `Channel` and `AsyncChannel` call them. A service is either generated
from a `.proto` file by `python -m ucrpc.gen`, or made of functions with `Service`.

Three rules hold everywhere:

- When a call has returned or raised, its arrays are the caller's again.
- A received array is private and writable, unless you ask for a read-only view.
- No thread of the native library takes the GIL.

The log lines of the native library go to the logger "ucrpc", at the level that it had when the last server was made,
or the last channel was first used.

Nothing is ever unpickled. The manual is `docs/python.md` in the repository.
"""

from . import _fork, _native
from ._arrays import ArrayLike
from ._async_channel import AsyncChannel
from ._async_server import AsyncServer
from ._async_stream import AsyncStream
from ._caller import detached
from ._channel import Channel, Stream
from ._context import Context, Requests, context
from ._errors import (
    Aborted,
    AlreadyExists,
    Cancelled,
    DataLoss,
    DeadlineExceeded,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    OutOfRange,
    PermissionDenied,
    ResourceExhausted,
    RpcError,
    Unauthenticated,
    Unavailable,
    Unimplemented,
    Unknown,
)
from ._futures import future
from ._interceptors import ClientCall
from ._memory import Region, freeze
from ._native import Tls
from ._options import CallOptions, ChannelOptions, StreamOptions
from ._received import Reply
from ._server import Server, serve
from ._service import Method, Service
from ._serving import ServerOptions
from ._stats import ChannelStats

__version__: str = _native.VERSION

__all__ = [
    "Aborted",
    "AlreadyExists",
    "ArrayLike",
    "AsyncChannel",
    "AsyncServer",
    "AsyncStream",
    "CallOptions",
    "Cancelled",
    "Channel",
    "ChannelOptions",
    "ChannelStats",
    "ClientCall",
    "Context",
    "DataLoss",
    "DeadlineExceeded",
    "FailedPrecondition",
    "Internal",
    "InvalidArgument",
    "Method",
    "NotFound",
    "OutOfRange",
    "PermissionDenied",
    "Region",
    "Reply",
    "Requests",
    "ResourceExhausted",
    "RpcError",
    "Server",
    "ServerOptions",
    "Service",
    "Stream",
    "StreamOptions",
    "Tls",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "Unknown",
    "context",
    "detached",
    "freeze",
    "future",
    "serve",
]

# Tracebacks and pickles then name the public module, so the private ones can be rearranged.
for _exported in map(globals().get, __all__):
    if isinstance(_exported, type) and issubclass(_exported, RpcError):
        _exported.__module__ = __name__

_fork.prepare()
