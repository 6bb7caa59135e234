"""The arrays of a message that arrives, and their way into the memory of `into`.

A whole message and one in pieces differ only in when their bytes are there.
"""

import collections
import functools
from collections.abc import Callable, Set
from typing import Any

import numpy as np

from .. import _native
from .._arrays import _device, _layout
from .._arrays._dtypes import Array
from .._arrays._layout import Malformed
from .._core._sans_io import Steps
from .._gpu import _staging
from . import _aliasing, _targets
from ._chunked import Reader


class Incoming:
    """A message whose arrays are described. Its steps raise `Malformed`."""

    def __init__(self, message: bytes, forms: _native.Forms, source: Reader | dict[str, Array]):
        """`source` has the bytes of the arrays, or views of all of them."""
        self.message = message
        self._forms = forms
        self._reader = source if isinstance(source, Reader) else None
        self.arrays: dict[str, Array] = {} if isinstance(source, Reader) else source
        """Those that have been read."""
        self.placed: dict[str, Array] = {}
        """The program's own array for each name that has a target."""
        self._targets: list[Array] = []
        self._names: list[str] = []
        """The name of each target's source."""
        self._direct: dict[str, Array] = {}
        """The target that gets an array's bytes as they arrive. Other targets get a copy afterwards."""
        self.device: Any = None
        """One of the targets' devices, or `None` if all are on the host."""
        self._repeats: dict[str, Callable[[], None]] = {}
        """Arrays whose target is tied to that of an earlier one, each with the function that notes a conflict."""
        self._overlapping: list[tuple[str, Array, Callable[[], str]]] = []
        """Targets that share memory in another way, each with the name of its source and the text of its error."""
        self._conflicts: list[str] = []
        self._failure: type[ValueError] = ValueError

    @classmethod
    def of_request(cls, request: _native.Request) -> "Incoming":
        """A request that has arrived whole, so that `read` waits only for a device."""
        unread = _native.Unread(request.attachment or b"")
        forms = _layout.forms_in(_layout.find(request.metadata), len(unread), unread.tail)
        return cls(request.message, forms, Reader(unread, _native.pipe()[1]))

    @property
    def size(self) -> int:
        return len(self.message) + self._forms.size

    def place(self, into: _native.Spans, what: str, parsed: Any = None) -> None:
        """Chooses the memory for some arrays. Raises `ValueError` unless all of it fits.

        `parsed` is the message with all its references to arrays, if the caller has parsed it already.
        """
        names = self._names = _targets.match(into, self._forms, self.message, what, parsed)
        self._targets = list(into.arrays.values())
        self._direct = dict(zip(reversed(names), reversed(self._targets), strict=True))
        self.placed = self._direct.copy()
        if on_devices := into.on_devices:
            self.device = on_devices[0].device
            self.placed = {name: _device.unwrap(it) for name, it in self.placed.items()}

        if groups := into.overlapping():
            self._failure = Malformed if what == "request" else ValueError
            sources, counts = dict(zip(into.arrays, names, strict=True)), collections.Counter(names)
            for group in groups:
                group.sort(key=lambda path: self._forms.positions[sources[path]])
                self._watch({path: (sources[path], into.arrays[path]) for path in group}, counts, what)

    def _watch(self, group: dict[str, tuple[str, Array]], counts: dict[str, int], what: str) -> None:
        """Prepares the check of targets that share memory.

        `group` has their sources' names and themselves, by their paths and in the order of the message. `counts` has
        the number of all targets for each name.
        """
        names = dict(group.values()).keys()
        is_tied = _aliasing.are_identical([target for _, target in group.values()])
        if is_tied and len(names) == 1:
            return

        has_other_targets = sum(counts[name] for name in names) > len(group)
        is_streamed = is_tied and not has_other_targets and names.isdisjoint(self.arrays.keys())
        for path, (name, target) in group.items():
            text = functools.partial(_aliasing.conflict, path, group, what)
            if not is_streamed:
                self._overlapping.append((name, target, text))
                self._direct.pop(name, None)
            elif name != next(iter(names)):
                self._repeats[name] = functools.partial(self._conflicts.append, text())

    def read_until(self, needed: Set[str]) -> Steps[None]:
        """Reads these arrays, and all before them."""
        positions = self._forms.positions
        yield from self._read_to(max([positions[name] + 1 for name in needed if name in positions], default=0))

    def _read_to(self, stop: int) -> Steps[None]:
        if self._reader is not None and stop > len(self.arrays):
            memory = self._forms.memory(len(self.arrays), stop, self._direct)
            self.arrays |= memory
            yield from self._reader.fill(_native.Spans(memory), self._repeats, self.device)

    def read(self) -> Steps[None]:
        """Reads all other arrays, and fills all targets. Raises if those that share memory have got other values."""
        yield from self._read_to(len(self._forms.positions))
        arrays = self.arrays
        staged = []
        for name, target in zip(self._names, self._targets, strict=True):
            if (source := arrays[name]) is target:
                continue
            if self.device is not None and _device.among([target, source]):
                staged.append((target, source))
            else:
                np.copyto(target, source)
        if staged:
            yield from _staging.copy([target for target, _ in staged], [source for _, source in staged])

        for name, target, text in self._overlapping:
            if not (self._conflicts or (yield from _aliasing.holds(target, arrays[name]))):
                self._conflicts.append(text())
        if self._conflicts:
            raise self._failure(self._conflicts[0])
        self.arrays = arrays | self.placed
