"""The public names of the package. `_lazy.py` imports this when a program first uses one."""

from . import _fork
from ._arrays import ArrayLike
from ._async_channel import AsyncChannel
from ._async_server import AsyncServer
from ._async_stream import AsyncStream
from ._caller import detached
from ._channel import Channel, Stream
from ._context import Context, context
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
from ._file import File
from ._futures import future
from ._interceptors import ClientCall
from ._items import Attached
from ._memory import Region, freeze
from ._native import Tls
from ._options import CallOptions, ChannelOptions, StreamOptions
from ._received import Reply
from ._requests import Requests
from ._server import Server, serve
from ._service import Method, Service
from ._serving import ServerOptions
from ._stats import ChannelStats

__all__ = [
    "Aborted",
    "AlreadyExists",
    "ArrayLike",
    "AsyncChannel",
    "AsyncServer",
    "AsyncStream",
    "Attached",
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
    "File",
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
        _exported.__module__ = "ucrpc"

_fork.prepare()
