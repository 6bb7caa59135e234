"""A message with its arrays as a whole stream, so that neither side holds a copy of them.

`docs/wire-format.md` defines the format. `_binding.py` calls in this way, and `_served_pieces.py` serves.
"""

import collections
import errno
from collections.abc import Callable, Iterable, Iterator, Set

import numpy as np

from . import _arrays, _layout, _native, _targets
from ._dtypes import Array
from ._errors import ResourceExhausted, RpcError, bad_request, bad_response
from ._layout import Form, Malformed
from ._steps import Steps

# It follows the name of a method.
SUFFIX = ":pieces"

# One operation moves about so many bytes. That bounds the temporary copies of strided arrays.
_BATCH = 16 << 20
# A message of up to so many bytes is one piece.
_SINGLE = 256 << 10


def _split(array: Array) -> Iterator[Array]:
    """Views of at most a batch each, in row-major order."""
    if array.nbytes <= _BATCH:
        yield array
    elif len(array) == 1:
        yield from _split(array[0])
    else:
        yield from _split(array[: len(array) // 2])
        yield from _split(array[len(array) // 2 :])


def _batches(arrays: Iterable[Array]) -> Iterator[list[Array]]:
    batch: list[Array] = []
    size = 0
    for array in arrays:
        for part in _split(array):
            if size + part.nbytes > _BATCH:
                yield batch
                batch = []
                size = 0
            batch.append(part)
            size += part.nbytes
    if batch:
        yield batch


def _too_large(text: str) -> RpcError:
    return ResourceExhausted(text, code=errno.EMSGSIZE)


def _check_size(size: int, limit: int, whose: str, failure: Callable[[str], RpcError]) -> None:
    if size > limit:
        raise failure(f"a message has {size} bytes with its arrays, and the {whose}'s max_message is {limit}: raise it")


class Outgoing:
    """A message that is about to leave. Raises if it is above the `max_message` of the channel or the server."""

    def __init__(self, message: bytes, arrays: dict[str, Array], limit: int, whose: str):
        arrays = _arrays.to_arrays(arrays)
        self.size = len(message) + _arrays.total_bytes(arrays)
        # These are the codes of a message that travels whole.
        _check_size(self.size, limit, whose, bad_response if whose == "server" else bad_request)
        self._head = b"%b\n%b\n" % (message, _native.describe(arrays).encode())
        self._arrays = list(arrays.values())

    def send(self, sender: _native.Sender, replies: _native.Receiver | None = None) -> Steps[bool]:
        """Returns false if the peer has stopped reading, or has already replied."""
        if self.size <= _SINGLE:
            return bool((yield sender.send([self._head, *map(_arrays.packed, self._arrays)])))

        if not (yield sender.send(self._head)):
            return False
        for batch in _batches(self._arrays):
            if not (yield sender.send_pieces(list(map(_arrays.packed, batch)), replies)):
                return False
        return True


class Incoming:
    """A message whose arrays are described, and have not been read. Its steps raise `Malformed`."""

    def __init__(
        self, message: bytes, forms: dict[str, Form], size: int, unread: _native.Unread, rest: _native.Receiver
    ):
        self.message = message
        self.size = size
        self.arrays: dict[str, Array] = {}
        """Those that have been read."""
        self._forms = forms
        self._unread = unread
        self._rest = rest
        self._targets: dict[str, list[Array]] = collections.defaultdict(list)

    @staticmethod
    def begin(stream: _native.Receiver, limit: int, whose: str) -> Steps["Incoming"]:
        yield stream.ready()
        if (unread := stream.pop()) is None:
            raise Malformed("the stream has no message")

        message = unread.readline()[:-1]
        forms, length = _layout.parse(unread.readline().decode(errors="replace"))
        _check_size(len(message) + length, limit, whose, _too_large)
        return Incoming(message, forms, len(message) + length, unread, stream)

    @staticmethod
    def of_request(request: _native.Request) -> "Incoming":
        """A message that has arrived whole, so that `read` never waits."""
        unread = _native.Unread(request.attachment or b"")
        forms = _layout.forms_in(_layout.find(request.metadata), len(unread), unread.tail)
        _, nothing = _native.pipe()
        return Incoming(request.message, forms, len(unread), unread, nothing)

    def place(self, into: dict[str, Array], what: str) -> None:
        """Chooses the memory for some arrays. Raises `ValueError` unless all of it fits."""
        for path, name in _targets.match(into, self._forms, self.message, what).items():
            self._targets[name].append(into[path])

    def placed(self) -> dict[str, Array]:
        return {name: targets[0] for name, targets in self._targets.items()}

    def read_until(self, needed: Set[str]) -> Steps[None]:
        """Reads these arrays, and all before them."""
        names = list(self._forms)[len(self.arrays) :]
        while names and names[-1] not in needed:
            names.pop()

        for batch in _batches(map(self._memory_for, names)):
            buffers = [it if _arrays.is_packed(it) else np.empty(it.shape, _arrays.wire_dtype(it)) for it in batch]
            if not (yield self._rest.fill(self._unread, buffers)):
                raise Malformed("the stream ends before its arrays")
            for part, buffer in zip(batch, buffers, strict=True):
                if part is not buffer:
                    np.copyto(part, buffer)

    def _memory_for(self, name: str) -> Array:
        kind, shape, dtype, _ = self._forms[name]
        self.arrays[name] = self._targets[name][0] if name in self._targets else kind(shape, dtype)
        return self.arrays[name]

    def read(self) -> Steps[None]:
        """Reads all other arrays, and fills all targets."""
        yield from self.read_until(self._forms.keys())
        for name, targets in self._targets.items():
            for target in targets:
                if target is not self.arrays[name]:
                    np.copyto(target, self.arrays[name])
            self.arrays[name] = targets[0]

    def end(self) -> Steps[None]:
        """Waits for the end of the stream, which says whether its sender has succeeded."""
        yield self._rest.ready()
        if self._rest.pop() is not None or len(self._unread) > 0:
            raise Malformed("the stream goes on after its arrays")
