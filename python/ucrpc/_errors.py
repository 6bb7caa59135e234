"""The exceptions of calls, and their codes on the wire."""

from collections.abc import Mapping
from typing import Any, ClassVar

from . import _errno, _metadata

# brpc's codes. The others are Linux's errno values.
BAD_REQUEST = 1003
BAD_RESPONSE = 2002
INTERNAL = 2001

# What a server of release 0.1 answers to a message with packed values.
_OLD_SERVER = "the message is not valid JSON: 'utf-8' codec can't decode byte 0xff in position 0:"
# In a call in pieces, such a server takes a newline among the packed values for the start of the description.
_OLD_SERVER_IN_PIECES = "the description of the arrays is no JSON list"


class RpcError(Exception):
    """A call has failed. A handler raises one to send its code, message and metadata to the caller."""

    _codes: ClassVar[tuple[int, ...]] = (INTERNAL,)

    message: str
    """The text for humans."""
    code: int
    """The number on the wire: one of brpc's codes, or an errno value of Linux."""
    metadata: dict[str, str]
    """What the handler has sent with the error."""
    did_not_run: bool
    """True if no handler can have seen the call. After a timeout it is false, because nobody knows."""

    def __init__(self, message: str = "", *, code: int | None = None, metadata: Mapping[str, str] | None = None):
        super().__init__(message)
        self.message = str(message)
        self.code = self._codes[0] if code is None else code
        self.metadata = dict(metadata or {})
        self.did_not_run = False

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.message,), self.__dict__


class InvalidArgument(RpcError):
    """The request makes no sense, whatever state the server is in."""

    _codes = (_errno.EINVAL, BAD_REQUEST)


class NotFound(RpcError):
    """What the request names does not exist."""

    _codes = (_errno.ENOENT,)


class AlreadyExists(RpcError):
    """What the request would create exists."""

    _codes = (_errno.EEXIST,)


class PermissionDenied(RpcError):
    """The caller may not do this."""

    _codes = (_errno.EPERM, _errno.EACCES)


class Unauthenticated(RpcError):
    """The server does not know who the caller is."""

    _codes = (1004,)  # ERPCAUTH


class ResourceExhausted(RpcError):
    """A limit is reached, such as `max_concurrency`."""

    _codes = (2004, 1011, _errno.EMSGSIZE, _errno.EDQUOT, _errno.ENOMEM)  # ELIMIT, EOVERCROWDED


class Unavailable(RpcError, ConnectionError):
    """The server cannot be reached, the connection has broken, or the handler cannot do this now."""

    _codes = (
        _errno.EAGAIN,
        _errno.EPIPE,
        _errno.ENODATA,
        _errno.ENETUNREACH,
        _errno.ECONNABORTED,
        _errno.ECONNRESET,
        _errno.ENOTCONN,
        _errno.ETIMEDOUT,
        _errno.ECONNREFUSED,
        _errno.EHOSTDOWN,
        _errno.EHOSTUNREACH,
        1009,  # EFAILEDSOCKET
        1014,  # EEOF
        2003,  # ELOGOFF
        2005,  # ECLOSE
    )


class DeadlineExceeded(RpcError, TimeoutError):
    """The time for the call is over."""

    _codes = (1008,)  # ERPCTIMEDOUT


class Cancelled(RpcError):
    """The other side has cancelled the call, or this one has closed its channel with `cancel=True`."""

    _codes = (_errno.ECANCELED,)


class Unimplemented(RpcError):
    """The server does not have this method or service."""

    _codes = (1002, 1001)  # ENOMETHOD, ENOSERVICE


class Internal(RpcError):
    """The handler has raised another exception than an `RpcError`, or the response is malformed."""

    _codes = (INTERNAL, BAD_RESPONSE)


_BY_CODE = {code: kind for kind in RpcError.__subclasses__() for code in kind._codes}


def from_status(code: int, message: str, metadata: _metadata.Entries, did_not_run: bool) -> RpcError:
    """The native module calls this for each call that fails."""
    if code in DeadlineExceeded._codes:
        # The Rust library names its own setting, which a Python program does not have.
        message = message.replace("(`ChannelBuilder::timeout`)", "(the channel's `timeout`)")
    if code == BAD_REQUEST and message.startswith(_OLD_SERVER):
        message = "the server cannot read this call's packed values: upgrade it to ucrpc 0.2"
    elif code == BAD_REQUEST and message == _OLD_SERVER_IN_PIECES:
        message += ": if the server has ucrpc 0.1, which cannot read packed values, upgrade it to ucrpc 0.2"
    error = _BY_CODE.get(code, RpcError)(message, code=code, metadata=_metadata.decode(metadata))
    error.did_not_run = did_not_run
    return error


def bad_request(message: str) -> RpcError:
    return InvalidArgument(message, code=BAD_REQUEST)


def bad_response(message: str) -> RpcError:
    return Internal(message, code=BAD_RESPONSE)
