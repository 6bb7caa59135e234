"""The exceptions of calls, and their codes on the wire."""

import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from .. import _native
from . import _errno, _metadata

if TYPE_CHECKING:
    from google.protobuf.message import Message

M = TypeVar("M", bound="Message")

# brpc's codes. The others are Linux's errno values.
BAD_REQUEST = 1003
BAD_RESPONSE = 2002
INTERNAL = 2001


class RpcError(Exception):
    """A call has failed. There is a subclass for each of gRPC's 16 kinds of error.

    A handler raises one to send its kind, message and metadata to the caller. `details` are messages of protobuf, which
    the caller reads with `detail`, as do clients in Rust and those of gRPC.
    """

    _kind: ClassVar[int] = 13
    """gRPC's number."""
    _code: ClassVar[int | None] = INTERNAL
    """`None` if brpc has no code for the kind, which then travels in the metadata."""

    message: str
    """The text for humans."""
    code: int
    """The number on the wire: one of brpc's codes, or an errno value of Linux."""
    metadata: dict[str, Any]
    """What the handler has sent with the error."""
    did_not_run: bool
    """True if no handler can have seen the call. After a timeout it is false, because nobody knows."""
    server: str | None = None
    """The address of the server that the channel has called last. `None` if it has chosen none. It is never sent on."""

    def __init__(
        self,
        message: str = "",
        *,
        code: int | None = None,
        metadata: _metadata.Metadata | None = None,
        details: Iterable["Message"] = (),
    ):
        super().__init__(message)
        self.message = str(message)
        self.code = (self._code or INTERNAL) if code is None else code
        self.metadata = _metadata.to_dict(metadata or {})
        self.did_not_run = False
        if self._code is None:
            self.metadata["grpc-status"] = str(self._kind)
        if encoded := [(it.DESCRIPTOR.full_name, it.SerializeToString()) for it in details]:
            failure = self.code, self.message, _metadata.encode(self.metadata)
            self.metadata = _metadata.decode(_native.add_details(failure, encoded))

    def detail(self, message_type: type[M]) -> M | None:
        """Returns the first detail that is a valid message of this type. A timeout or a broken connection has none."""
        from google.protobuf.message import DecodeError

        for url, value in _native.read_details(_metadata.encode(self.metadata)):
            if url.rpartition("/")[2] == message_type.DESCRIPTOR.full_name:
                with contextlib.suppress(DecodeError):
                    return message_type.FromString(value)
        return None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.message,), self.__dict__


class InvalidArgument(RpcError):
    """The request makes no sense, whatever state the server is in."""

    _kind = 3
    _code = _errno.EINVAL


class NotFound(RpcError):
    """What the request names does not exist."""

    _kind = 5
    _code = _errno.ENOENT


class AlreadyExists(RpcError):
    """What the request would create exists."""

    _kind = 6
    _code = _errno.EEXIST


class PermissionDenied(RpcError):
    """The caller may not do this."""

    _kind = 7
    _code = _errno.EPERM


class Unauthenticated(RpcError):
    """The server does not know who the caller is."""

    _kind = 16
    _code = 1004  # ERPCAUTH


class ResourceExhausted(RpcError):
    """A limit is reached, such as `max_concurrency`."""

    _kind = 8
    _code = 2004  # ELIMIT


class Unavailable(RpcError, ConnectionError):
    """The server cannot be reached, the connection has broken, or the handler cannot do this now."""

    _kind = 14
    _code = _errno.EAGAIN


class DeadlineExceeded(RpcError, TimeoutError):
    """The time for the call is over."""

    _kind = 4
    _code = 1008  # ERPCTIMEDOUT


class Cancelled(RpcError):
    """The other side has cancelled the call, or this one has closed its channel with `cancel=True`."""

    _kind = 1
    _code = _errno.ECANCELED


class Unimplemented(RpcError):
    """The server does not have this method or service."""

    _kind = 12
    _code = 1002  # ENOMETHOD


class Internal(RpcError):
    """The handler has raised another exception than an `RpcError`, or the response is malformed."""

    _kind = 13
    _code = INTERNAL


class Unknown(RpcError):
    """Nothing more is known about the error."""

    _kind = 2
    _code = None


class FailedPrecondition(RpcError):
    """The server is not in the state that the request needs."""

    _kind = 9
    _code = None


class Aborted(RpcError):
    """The call has lost against another one, as a transaction may."""

    _kind = 10
    _code = None


class OutOfRange(RpcError):
    """The request goes beyond an end, such as that of a file."""

    _kind = 11
    _code = None


class DataLoss(RpcError):
    """Data is lost or corrupt."""

    _kind = 15
    _code = None


_BY_KIND = {it._kind: it for it in RpcError.__subclasses__()}


def from_status(
    kind: int, code: int, message: str, metadata: _metadata.Entries, did_not_run: bool, server: str | None
) -> RpcError:
    """The native module calls this for each call that fails."""
    if kind == DeadlineExceeded._kind:
        # The Rust library names its own setting, which a Python program does not have.
        message = message.replace("(`ChannelBuilder::timeout`)", "(the channel's `timeout`)")
    error = _BY_KIND[kind](message, code=code, metadata=_metadata.decode(metadata))
    error.did_not_run = did_not_run
    error.server = server
    return error


def bad_request(message: str) -> RpcError:
    return InvalidArgument(message, code=BAD_REQUEST)


def bad_response(message: str) -> RpcError:
    return Internal(message, code=BAD_RESPONSE)
