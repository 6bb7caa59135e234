"""Chunked transfer: a message with its arrays as a whole stream, so that neither side holds a copy of them.

The manual calls this a call "in pieces", and `docs/internals/wire-format.md` defines the format. `_client/_binding.py`
makes such calls, and `_server/_chunked_calls.py` serves them.

These calls have a method of their own, so a server that does not know them refuses the call before any handler runs.
They change retries and keep the handler's thread, so only typed services and a `max_message` of 2 GiB or more use
them. Their batches stay in that stream, because further calls could reach another server, or be refused by one that
is full or stopping.
"""

import collections
import functools
import math
from collections.abc import Callable, Set

import numpy as np

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._arrays._cursor import Cursor, Filled
from .._arrays._dtypes import Array
from .._arrays._layout import Form, Malformed
from .._core import _errno
from .._core._errors import ResourceExhausted, RpcError, bad_request, bad_response
from .._core._sans_io import Steps
from .._gpu import _staging
from . import _aliasing, _targets

# It follows the name of a method.
SUFFIX = ":pieces"

# One operation moves so many bytes. Over UCX, they are one message if the value has at least as many.
_BATCH = _native.BATCH
# A message of up to so many bytes is one piece.
_SINGLE = 256 << 10
# A message may exceed `max_message` by this many bytes, as a frame may, so that arrays of exactly that size fit.
_ALLOWANCE = 64 << 10


def _too_large(text: str) -> RpcError:
    return ResourceExhausted(text, code=_errno.EMSGSIZE)


def _check_size(size: int, limit: int, whose: str, failure: Callable[[str], RpcError]) -> None:
    if size > limit + _ALLOWANCE:
        raise failure(f"a message has {size} bytes with its arrays, and the {whose}'s max_message is {limit}: raise it")


class Outgoing:
    """A message that is about to leave. Raises if it is above the `max_message` of the channel or the server."""

    def __init__(self, message: bytes, arrays: dict[str, Array], limit: int, whose: str):
        arrays = _ndarrays.to_arrays(arrays)
        self.size = len(message) + _ndarrays.total_bytes(arrays)
        # These are the codes of a message that travels whole.
        _check_size(self.size, limit, whose, bad_response if whose == "server" else bad_request)
        self._head = b"%b\n%b\n" % (message, _native.describe(arrays).encode())
        self.arrays = list(arrays.values())

    def send(
        self, sender: _native.Sender, batches: _native.Batches | None, replies: _native.Receiver | None = None
    ) -> Steps[bool]:
        """Returns false if the peer has stopped reading, or has already replied. The caller has waited for devices."""
        device = _staging.device_of(self.arrays)
        if self.size <= _SINGLE and device is None:
            return bool((yield sender.send([self._head, *map(_ndarrays.packed, self.arrays)])))

        if self.size < _BATCH:
            batches = None
        if batches is not None:
            batches.want()
        if not (yield sender.send(self._head)):
            return False

        cursor = Cursor(self.arrays, _BATCH)
        if device is not None:
            return (yield from _staging.send(cursor, device, sender, batches, replies))
        for spans in cursor:
            buffers = [part.source(start, stop) for part, start, stop in spans]
            if not (yield sender.send_pieces(buffers, batches is not None, replies)):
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
        self._batches: _native.Batches | None = None
        """If it is set, the sender waits until the first read has offered them."""
        self._targets: dict[str, list[Array]] = collections.defaultdict(list)
        self._repeats: dict[str, Filled] = {}
        """Arrays whose target is tied to that of an earlier one."""
        self._overlapping: dict[str, list[tuple[Array, Callable[[], str]]]] = {}
        """Arrays whose targets share memory in another way, with the text of each target's error."""
        self._conflicts: list[str] = []
        self._failure: type[ValueError] = ValueError

    @staticmethod
    def begin(stream: _native.Receiver, batches: _native.Batches | None, limit: int, whose: str) -> Steps["Incoming"]:
        if batches is not None:
            batches.hold()
        yield stream.ready()
        if (unread := stream.pop()) is None:
            raise Malformed("the stream has no message")

        message = unread.read_message()[:-1]
        forms, length = _layout.parse(unread.readline().decode(errors="replace"))
        _check_size(len(message) + length, limit, whose, _too_large)
        incoming = Incoming(message, forms, len(message) + length, unread, stream)
        if length >= _BATCH:
            incoming._batches = batches
        elif batches is not None:
            batches.release(False)
        return incoming

    @staticmethod
    def of_request(request: _native.Request) -> "Incoming":
        """A message that has arrived whole, so that `read` waits only for a device."""
        unread = _native.Unread(request.attachment or b"")
        forms = _layout.forms_in(_layout.find(request.metadata), len(unread), unread.tail)
        _, nothing = _native.pipe()
        return Incoming(request.message, forms, len(unread), unread, nothing)

    def place(self, into: dict[str, Array], what: str) -> None:
        """Chooses the memory for some arrays. Raises `ValueError` unless all of it fits."""
        names = _targets.match(into, self._forms, self.message, what)
        for path, name in names.items():
            self._targets[name].append(into[path])

        if groups := _aliasing.groups(into):
            self._failure = Malformed if what == "request" else ValueError
            positions = {name: at for at, name in enumerate(self._forms)}
            for group in groups:
                group.sort(key=lambda path: positions[names[path]])
                self._watch(group, into, names, what)

    def _watch(self, group: list[str], into: dict[str, Array], names: dict[str, str], what: str) -> None:
        """Prepares the check of targets that share memory. `group` has their paths in the order of the message."""
        sources = {names[path] for path in group}
        has_other_targets = sum(len(self._targets[name]) for name in sources) > len(group)
        is_tied = _aliasing.are_identical([into[path] for path in group])
        if is_tied and len(sources) == 1:
            return

        is_streamed = is_tied and not has_other_targets and sources.isdisjoint(self.arrays)
        for path in group:
            name = names[path]
            text = functools.partial(_aliasing.conflict, path, group, what)
            if not is_streamed:
                self._overlapping.setdefault(name, []).append((into[path], text))
            elif name != names[group[0]]:
                self._repeats[name] = Filled(into[path], functools.partial(self._conflicts.append, text()))

    def placed(self) -> dict[str, Array]:
        return {name: _device.unwrap(targets[0]) for name, targets in self._targets.items()}

    def has_devices(self) -> bool:
        return _device.in_use and any(map(_device.among, self._targets.values()))

    def read_until(self, needed: Set[str]) -> Steps[None]:
        """Reads these arrays, and all before them."""
        names = list(self._forms)[len(self.arrays) :]
        while names and names[-1] not in needed:
            names.pop()
        if not names:
            return

        cursor = Cursor(map(self._memory_for, names), _BATCH)
        device = _staging.device_of(targets[0] for targets in self._targets.values())
        if device is None:
            is_whole = yield from self._fill(cursor)
        else:
            size = sum(math.prod(self._forms[name].shape) * self._forms[name].dtype.itemsize for name in names)
            is_whole = yield from _staging.receive(cursor, size, device, self._unread, self._rest, self._batches)
        if not is_whole:
            raise Malformed("the stream ends before its arrays")

    def _fill(self, cursor: Cursor) -> Steps[bool]:
        if self._batches is not None:
            self._batches.release(True)

        for spans in cursor:
            if not (yield self._rest.fill(self._unread, [part.target(start, stop) for part, start, stop in spans])):
                return False
            for part, _, stop in spans:
                part.written(stop)
        return True

    def _memory_for(self, name: str) -> Array | Filled:
        kind, shape, dtype, _ = self._forms[name]
        is_in_place = name in self._targets and name not in self._overlapping
        self.arrays[name] = self._targets[name][0] if is_in_place else kind(shape, dtype)
        return self._repeats.get(name, self.arrays[name])

    def read(self) -> Steps[None]:
        """Reads all other arrays, and fills all targets. Raises if those that share memory have got other values."""
        yield from self.read_until(self._forms.keys())
        sources = {name: self.arrays[name] for name in self._overlapping}
        for name, targets in self._targets.items():
            source = self.arrays[name]
            for target in targets:
                if target is source:
                    continue
                if _device.among([target, source]):
                    yield from _staging.copy([target], [source])
                else:
                    np.copyto(target, source)
            self.arrays[name] = _device.unwrap(targets[0])

        for name, watched in self._overlapping.items():
            for target, text in watched:
                if not (self._conflicts or (yield from _aliasing.holds(target, sources[name]))):
                    self._conflicts.append(text())
        if self._conflicts:
            raise self._failure(self._conflicts[0])

    def discard_unread(self) -> None:
        self._unread.clear()

    def end(self) -> Steps[None]:
        """Waits for the end of the stream, which says whether its sender has succeeded."""
        yield self._rest.ready()
        if self._rest.pop() is not None or len(self._unread) > 0:
            raise Malformed("the stream goes on after its arrays")
