"""The arrays of a message that is about to leave, and the decisions about copying them."""

from collections.abc import Mapping
from typing import Any

from .. import _native
from .._arrays import _device, _layout, _ndarrays
from .._arrays._dtypes import Array
from .._arrays._ndarrays import ArrayLike
from .._codec._stream_items import Encoded
from .._core import _metadata
from .._core._sans_io import Steps
from .._gpu import _staging


class Outgoing:
    """The arrays of a request or a response. They leave as an attachment with `parts`, or in pieces as `spans`."""

    __slots__ = ("_copies_regions", "_spans", "arrays", "is_plain", "lent")

    def __init__(self, lent: _native.Spans | None = None, copies_regions: bool = False):
        """Without `copies_regions`, the program keeps a `Region` unchanged while its arrays leave."""
        self._copies_regions = copies_regions
        self._spans: _native.Spans | None = None
        self.arrays: dict[str, Array] = {}
        self.lent: dict[str, Array] = {}
        """Those of `arrays` that `lend` has added, and that have not been copied."""
        self.is_plain = False
        """The only array is an attachment, and gets no description."""
        if lent is not None:
            self.lend(lent)

    def lend(self, spans: _native.Spans) -> None:
        """Adds arrays without a copy. The program must not change them until they have left, or `detach` has run."""
        self._spans = None if self.arrays else spans
        self.arrays |= spans.arrays
        self.lent |= spans.arrays

    def add(self, values: Mapping[str, ArrayLike]) -> None:
        """Adds arrays that the program may change at once."""
        for name, array in _ndarrays.to_arrays(values).items():
            self._put(name, _ndarrays.snapshot(array, self._copies_regions))

    def detach(self, keeps_devices: bool = False) -> None:
        """Copies the lent arrays that the program may change. A copy on a device is only queued."""
        for name, array in self.lent.copy().items():
            if not (keeps_devices and isinstance(array, _device.OnDevice)):
                self._put(name, _ndarrays.snapshot(array, self._copies_regions))

    def _put(self, name: str, array: Array) -> None:
        if array is not self.arrays.get(name):
            self.arrays[name] = array
            self.lent.pop(name, None)
            self._spans = None

    @property
    def spans(self) -> _native.Spans:
        if self._spans is None:
            self._spans = _native.Spans(self.arrays)
        return self._spans

    @property
    def is_lent(self) -> bool:
        """True if the program could still change one of the lent arrays."""
        return not all(map(_ndarrays.is_immutable, self.lent.values()))

    @property
    def on_devices(self) -> list[_device.OnDevice]:
        return _device.among(self.arrays.values())

    def prefers_loan(self, most: int) -> bool:
        """Returns true if the arrays have at most `most` bytes, and a loan would spare each of them its copy."""
        spans = self.spans
        return spans.size <= most and spans.are_packed and not any(map(_ndarrays.needs_no_snapshot, self.lent.values()))

    def to_host(self, check: _staging.Check) -> Steps[None]:
        """Replaces the tensors on a device with copies, for a message that travels whole."""
        copies = yield from _staging.to_host(list(self.arrays.values()), check)
        for name, array in zip(list(self.arrays), copies, strict=True):
            self._put(name, array)

    def parts(self, metadata: _metadata.Metadata | None) -> tuple[_metadata.Entries, list[Array | bytes]]:
        """The metadata of a message that travels whole, and the pieces of its attachment."""
        entries = _metadata.encode(metadata) if metadata else []
        if self.lent and not self.spans.are_packed:
            for name, array in self.lent.copy().items():
                self._put(name, _ndarrays.packed(array))
        if not self.arrays or (self.is_plain and len(self.arrays) == 1):
            return entries, [*self.arrays.values()]

        text, trailer = _layout.describe(self.arrays)
        entries.append((_layout.ENCODED_KEY, text.encode()))
        return entries, [*self.arrays.values(), trailer] if trailer else [*self.arrays.values()]


def item_has_devices(encoded: Encoded) -> bool:
    message = encoded[0] if type(encoded) is tuple else encoded
    return type(message) is list and bool(_device.among(message))


def item_to_host(encoded: Any, is_async: bool, check: _staging.Check = lambda: None) -> Steps[Encoded]:
    """Replaces the tensors on a device in an item of a stream with copies. Its attachment has none."""
    parts = encoded[0] if type(encoded) is tuple else encoded
    item = Outgoing(_native.Spans({str(at): it for at, it in enumerate(parts)}))
    if is_async:
        # Other tasks run meanwhile, and may change the item.
        item.detach()
    yield from item.to_host(check)
    copies = list(item.arrays.values())
    return (copies, encoded[1]) if type(encoded) is tuple else copies
