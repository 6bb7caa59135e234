"""The options of calls, their form for the native module, and the checks that channels and servers also use."""

import dataclasses
import inspect
from collections.abc import Mapping
from typing import Any, Literal, TypedDict

import numpy as np

from .. import _native
from .._arrays import _device, _layout
from .._arrays._dtypes import Array
from .._arrays._ndarrays import ArrayLike, to_spans
from .._core import _metadata
from .._core._file import File
from ._outgoing import Outgoing
from ._targets import to_buffer, to_targets

# Rust's default of 64 MiB would not fit the embedding matrix of a small model.
MAX_MESSAGE = 1 << 30

# Shorter attachments are copied into the caller's arrays after their description has been checked.
_DIRECT_FROM = 64 << 10

# What to write in place of the -1 that means no limit in grpcio.
_INSTEAD_OF_NO_LIMIT = {
    "max_message": "messages always have a limit, so write a number of bytes, such as max_message=64 << 30",
    "max_concurrency": "write a number of calls, or max_concurrency=None for the default of 131,072",
    "max_streams": "write a number of streams, or max_streams=None for the default of 10,000",
    "attempts": "write a number, such as attempts=4, or wait for the server with wait_for_ready=True",
}


class StreamOptions(TypedDict, total=False):
    """The keyword arguments of a call that returns a stream.

    `timeout`: Seconds until the call fails, including connecting, retries and the whole stream. `None` leaves it to the
      channel, and `math.inf` lifts the channel's limit.

    `idle_timeout`: Seconds for which the reader of a stream waits for one item. The stream then fails with
      `DeadlineExceeded`, which counts as a failure of its server. `None` leaves it to the channel, and `math.inf` lifts
      the channel's limit. It does not apply to calls that return one message.

    `metadata`: What the handler gets as `Context.metadata`: a mapping, or a list of pairs with distinct keys. Values
      are strings, or `bytes` if the key ends in "-bin".

    `send`: What the handler gets as `Context.arrays`. Do not change the arrays until the call has returned or raised.
      Send dtypes of less than a byte as a view of `uint8`. New arrays arrive little-endian. The names and shapes in one
      message may take 8 MiB.

    `attachment`: What the handler gets as `Context.attachment`: the bytes of one buffer or `File`, without a name or a
      dtype. Do not change them until the call has returned or raised. A call has either this or `send`.

    `compression`: Compresses the request's message with "gzip", "lz4", "snappy" or "zlib". Arrays, attachments and the
      messages of a stream are not compressed.

    `checksum`: `True` protects the request's message and its arrays or attachment with CRC-32C. "message" protects only
      the message, for brpc up to 1.17. The messages of a stream are not covered, so such a call never travels in
      pieces, and must have less than 2 GiB.

    `key`: With consistent hashing, calls with the same key go to the same server.

    `server`: The call goes to this server of the channel's list, and to no other. `Channel.servers` has the addresses.
      If the list lacks it, the call fails with `Unavailable`.

    `request_id`: What the handler gets as `Context.request_id`. By default, a handler's calls inherit its own.

    `repeatable`: The handler may run twice, so the call may be hedged, and repeated after a broken connection.
    """

    timeout: float | None
    idle_timeout: float | None
    metadata: _metadata.Metadata | None
    send: Mapping[str, ArrayLike] | None
    attachment: ArrayLike | File | None
    compression: Literal["gzip", "lz4", "snappy", "zlib"] | None
    checksum: bool | Literal["message"]
    key: str | bytes | None
    server: str | None
    request_id: str | None
    repeatable: bool | None


class CallOptions(StreamOptions, total=False):
    """The keyword arguments of a call that returns one message. It also takes those of `StreamOptions`.

    `into`: Receives the response's arrays with these names, whose dtypes and shapes must match, or it raises
      `ValueError`. Do not use the arrays until the call has returned or raised. After an exception, their content is
      arbitrary. If another call of this process receives into any of these bytes, this one waits within its deadline
      before it is sent. `Service.method` says which calls share the memory of a handler instead. A server that stores
      arrays must also keep the metadata `ucrpc-arrays`. Without it, the bytes fill only an `into` of one array, whose
      dtype and shape nothing can check. In place of a dictionary, a contiguous buffer receives the bytes of the
      response's attachment. It may be longer than those, and `Reply.attachment` is then the part that was filled. A
      `File` receives them too, and `Reply.written` is then their number.

    `lend`: `ucrpc.future` reads the arguments' arrays during the call instead of copying them first. Do not change them
      until the future is done. Calls that wait never make that copy.
    """

    into: Mapping[str, ArrayLike] | ArrayLike | File | None
    lend: bool


def check_names(options: Mapping[str, object], known: frozenset[str]) -> None:
    if not options.keys() <= known:
        names = ", ".join(sorted(known - _TOKEN))
        raise TypeError(f"unknown option {min(options.keys() - known)!r}: there are {names}")


def check_types(settings: Any, options: Mapping[str, object]) -> None:
    """Compares options with the fields of the dataclass that they have filled, and refuses negative limits."""
    for field in dataclasses.fields(settings):
        if field.name in options:
            kind: Any = field.type
            # An integer also stands for a float.
            if not isinstance(value := options[field.name], kind) and not (
                type(value) is int and isinstance(0.0, kind)
            ):
                raise TypeError(f"{field.name} must be {inspect.formatannotation(kind)}, not {type(value).__name__}")
            if field.name in _INSTEAD_OF_NO_LIMIT and isinstance(value, int) and value < 0:
                raise ValueError(f"{field.name} cannot be {value}: {_INSTEAD_OF_NO_LIMIT[field.name]}")


def check_no_arrays(arrays: object) -> None:
    """Raises if a message with an attachment also has `arrays`."""
    if arrays:
        raise ValueError("a message has either arrays or an attachment: send the attachment as one of the arrays")


class Prepared:
    """The options of one call. `is_deferred` says that it starts after the caller has got its arrays back."""

    __slots__ = (
        "_expected",
        "claim",
        "given",
        "has_buffer",
        "into",
        "is_late",
        "is_lent",
        "metadata",
        "payload",
        "send",
        "source_file",
        "target_file",
        "targets",
        "timeout",
    )

    def __init__(
        self, options: CallOptions, known: frozenset[str], is_deferred: bool = False, payload: Outgoing | None = None
    ):
        """`payload` has the arrays of a bound function's arguments."""
        check_names(options, known)
        self.given = options
        self.timeout = options.get("timeout")
        self.is_late = False
        """The call has waited before. If it is a future, it now runs on their common loop, which it must not block."""

        self.source_file: _native.OpenFile | None = None
        self.target_file: _native.OpenTarget | None = None
        send = options.get("send")
        if (attachment := options.get("attachment")) is not None:
            check_no_arrays(send)
            if not isinstance(attachment, File):
                send = {_layout.PLAIN: attachment}
            elif is_deferred:
                send = {_layout.PLAIN: attachment._read_now()}
            else:
                self.source_file = attachment._for_reading()
        if send is not None:
            payload = Outgoing(to_spans(send), copies_regions=is_deferred)
            payload.is_plain = attachment is not None
            if is_deferred:
                payload.detach()

        self.payload, metadata = payload, options.get("metadata")
        self.send: list[Array | bytes]
        if payload is None:
            self.metadata, self.send, self.is_lent = _metadata.encode(metadata) if metadata else [], [], False
        else:
            self.metadata, self.send = payload.parts(metadata)
            self.is_lent = payload.is_lent

        self._expected = ("", b"")
        self.into: _native.Spans | None = None
        self.targets: list[Array] = []
        self.claim: int | None = None
        self.has_buffer = False
        """`into` is one buffer for an attachment of any length that fits."""
        if (into := options.get("into")) is None:
            return
        if type(into) is dict or isinstance(into, Mapping):
            self.receive_into(to_targets(into))
        elif isinstance(into, File):
            self.target_file = into._for_writing()
        else:
            self.has_buffer = True
            self.receive_into(to_buffer(into))

    def receive_into(self, into: _native.Spans) -> None:
        self.into = into
        if into.size >= _DIRECT_FROM and into.are_packed:
            self.targets = list(into.arrays.values())
            self._expected = _layout.describe(into.arrays)
            if trailer := self._expected[1]:
                self.targets.append(np.empty(len(trailer), np.uint8))

    def has_devices(self) -> bool:
        """If so, the call needs `Caller._stage` and `receive_response`."""
        return bool(_device.among(self.send) or (self.into and self.into.are_shared_with_device))

    def has_landed(self, description: str | None, length: int) -> bool:
        """Returns true if the bytes that have arrived in the targets are exactly the arrays of `into`."""
        text, trailer = self._expected
        if description != text or length != sum([target.nbytes for target in self.targets]):
            return False
        return not trailer or self.targets[-1].tobytes() == trailer


# A channel's hooks add this, because another thread may replace the channel's token before the call starts.
_TOKEN = frozenset({"_token"})
CALL_OPTIONS = CallOptions.__optional_keys__ | _TOKEN
STREAM_OPTIONS = StreamOptions.__optional_keys__ | _TOKEN
# A bound function has no such options, because its arguments are what it sends.
PAYLOAD_OPTIONS = frozenset({"attachment", "send"})
# The native module takes a dictionary with only these options in place of a `Prepared`.
PLAIN_OPTIONS = CALL_OPTIONS - PAYLOAD_OPTIONS - {"into"}
