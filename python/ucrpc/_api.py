"""The public names of the package. `_lazy.py` imports this when a program first uses one."""

from . import _fork
from ._arrays._ndarrays import ArrayLike
from ._arrays._region import Region
from ._client._async_channel import AsyncChannel
from ._client._async_stream import AsyncStream
from ._client._blocking_channel import Channel, Stream
from ._client._channel_options import ChannelOptions
from ._client._cluster import Registration, ServerInfo, register
from ._client._interceptors import ClientCall
from ._client._stats import ChannelStats
from ._codec._method import Method
from ._codec._stream_items import Attached
from ._core import _nixl
from ._core._errors import (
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
from ._core._file import File
from ._core._futures import future
from ._native import Tls
from ._payload._current_call import detached
from ._payload._freeze import freeze
from ._payload._options import CallOptions, StreamOptions
from ._payload._received import Reply
from ._server._async_server import AsyncServer
from ._server._base_server import ServerOptions
from ._server._blocking_server import Server, serve
from ._server._context import Context, context
from ._server._requests import Requests
from ._server._service import Service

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
    "Registration",
    "Reply",
    "Requests",
    "ResourceExhausted",
    "RpcError",
    "Server",
    "ServerInfo",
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
    "register",
    "serve",
]

# Tracebacks and pickles then name the public module, so the private ones can be rearranged.
for _exported in map(globals().get, __all__):
    if isinstance(_exported, type) and issubclass(_exported, RpcError):
        _exported.__module__ = "ucrpc"

# Unpickling a channel may be the first use of the package. By this name, it runs this module, which prepares for forks.
Channel.__module__ = AsyncChannel.__module__ = "ucrpc"

_fork.prepare()
_nixl.offer_ucx()
