"""Moves a sharded model without gathering it. Copy this file into your project.

Each rank of the trainer serves the parts that it has. A worker reads the rows and columns that it needs straight into
its own tensors, a bucket at a time, and the rank casts them to the worker's dtype.
"""

import contextlib
import math
import random
import threading
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Self

import torch
from torch.distributed.tensor import DTensor

import ucrpc

SERVICE = "sharded.Rank"
# The most that one read carries. A rank holds a few buckets, and one more for each worker that is reading from it.
BUCKET_BYTES = 8 << 20
# The size of the largest dtype.
ALIGNMENT = 16
# In seconds, for connecting to a rank and for each call to it. The deadline of the whole pull may end either earlier.
READ_TIMEOUT = 60

Box = tuple[tuple[int, int], ...]
"""A start and a stop for each dimension of a whole tensor."""


@dataclass(frozen=True)
class Place:
    """Where a part lies in a whole tensor of this shape."""

    shape: tuple[int, ...]
    box: Box


@dataclass(frozen=True)
class Shard:
    """The part of a tensor that this process has. It may be a view, such as the queries in a fused projection."""

    tensor: torch.Tensor
    place: Place

    @classmethod
    def of(cls, tensor: torch.Tensor) -> Self:
        shape = tuple(tensor.shape)
        if not isinstance(tensor, DTensor):
            return cls(tensor.detach(), Place(shape, tuple((0, size) for size in shape)))

        # This is how torch.distributed.checkpoint finds the place.
        [chunk] = tensor.__create_chunk_list__()
        box = tuple((start, start + size) for start, size in zip(chunk.offsets, chunk.sizes, strict=True))
        return cls(tensor.to_local().detach(), Place(shape, box))

    def view(self, box: Box) -> torch.Tensor:
        pairs = zip(box, self.place.box, strict=True)
        return self.tensor[tuple(slice(start - origin, stop - origin) for (start, stop), (origin, _) in pairs)]


@dataclass(frozen=True)
class Offer:
    """One rank's weights of one step. Unlike a step's number, the id never comes again after a restart."""

    address: str
    id: uuid.UUID


@dataclass(frozen=True)
class Slice:
    """What a worker asks for."""

    name: str
    box: Box
    dtype: str

    @property
    def room(self) -> int:
        """The bytes that it takes in a bucket."""
        size: int = _elements(self.box) * getattr(torch, self.dtype).itemsize
        return math.ceil(size / ALIGNMENT) * ALIGNMENT


class Rank:
    """The service of each rank. All reads share a buffer, so its server must run one handler at a time."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.offers: dict[uuid.UUID, dict[str, Shard]] = {}
        self._buffers: dict[torch.device, torch.Tensor] = {}

    def places(self, offer: uuid.UUID) -> dict[str, Place]:
        with self.lock:
            return {name: it.place for name, it in self._shards(offer).items()}

    def read(self, offer: uuid.UUID, slices: list[Slice]) -> list[torch.Tensor]:
        """The offer may end while the result leaves, so that is a copy even without a cast."""
        if sum(it.room for it in slices) > BUCKET_BYTES:
            raise ucrpc.InvalidArgument("the read is too large: give the ranks and the workers the same BUCKET_BYTES")

        casts = []
        start = 0
        with self.lock:
            shards = self._shards(offer)
            for it in slices:
                part = shards[it.name].view(it.box)
                room = self._buffer(part.device)[start : start + it.room].view(getattr(torch, it.dtype))
                casts.append(room[: part.numel()].view(part.shape).copy_(part))
                start += it.room
        return casts

    def _buffer(self, device: torch.device) -> torch.Tensor:
        """New tensors for each read would fragment the heap, which would then grow with the model."""
        if device not in self._buffers:
            self._buffers[device] = torch.empty(BUCKET_BYTES, dtype=torch.uint8, device=device)
        return self._buffers[device]

    def _shards(self, offer: uuid.UUID) -> dict[str, Shard]:
        if offer not in self.offers:
            raise ucrpc.NotFound("the trainer no longer offers these weights")
        return self.offers[offer]


class Source:
    """The server of one rank. Workers must be able to reach its address as it is written."""

    def __init__(self, address: str):
        self._rank = Rank()
        self._server = ucrpc.Server(address, ucrpc.Service.of(self._rank, SERVICE))

    @contextlib.contextmanager
    def offering(self, state: Mapping[str, torch.Tensor]) -> Iterator[Offer]:
        """Workers can read the weights during this block, which must not change them."""
        offer = Offer(self._server.address, uuid.uuid4())
        shards = {name: Shard.of(it) for name, it in state.items()}
        _wait_for_gpus(shards.values())
        self._rank.offers[offer.id] = shards
        try:
            yield offer
        finally:
            with self._rank.lock:
                del self._rank.offers[offer.id]
            _wait_for_gpus(shards.values())

    def close(self) -> None:
        self._server.close()


def _wait_for_gpus(shards: Iterable[Shard]) -> None:
    """The handler's casts and the optimizer may be on different streams."""
    for device in {it.tensor.device for it in shards if it.tensor.is_cuda}:
        torch.cuda.synchronize(device)


@dataclass(frozen=True)
class Read:
    """One bucket."""

    channel: ucrpc.Channel
    offer: Offer
    slices: list[Slice]
    targets: Mapping[str, Shard]

    def run(self) -> None:
        into = {str(index): self.targets[it.name].view(it.box) for index, it in enumerate(self.slices)}
        with _naming(self.offer):
            self.channel.bind(f"{SERVICE}/read", into=into)(offer=self.offer.id, slices=self.slices)


@contextlib.contextmanager
def _naming(offer: Offer) -> Iterator[None]:
    """The worker's caller would otherwise take a rank's failure for that of the worker.

    A timeout may also be that of the whole pull, which any rank can meet, so its text does not blame this one.
    """
    try:
        yield
    except ucrpc.RpcError as error:
        prefix = "the time ran out while waiting for " if isinstance(error, ucrpc.DeadlineExceeded) else ""
        raise type(error)(f"{prefix}the rank at {offer.address}: {error.message}", code=error.code) from error


@contextlib.contextmanager
def planned_reads(offers: Iterable[Offer], targets: Mapping[str, Shard]) -> Iterator[list[Read]]:
    """The reads that fill the targets, which have the trainer's names. Its other tensors stay where they are.

    This writes nothing. It raises unless the ranks have every element of every target.
    """
    with contextlib.ExitStack() as channels:
        reads: list[Read] = []
        planned: dict[str, set[Box]] = {name: set() for name in targets}
        for offer in offers:
            channel = channels.enter_context(ucrpc.Channel(offer.address, timeout=READ_TIMEOUT))
            with _naming(offer):
                channel.connect()
                places = channel.proxy(Rank, SERVICE).places(offer.id)
            slices = _new_slices(places, targets, planned)
            reads += [Read(channel, offer, bucket, targets) for bucket in _buckets(slices)]

        for name, boxes in planned.items():
            found, needed = sum(map(_elements, boxes)), targets[name].tensor.numel()
            if found != needed:
                raise ucrpc.InvalidArgument(f"the ranks have {found} of the {needed} elements of {name!r}")

        # Otherwise all workers would read from the same rank at the same time.
        random.SystemRandom().shuffle(reads)
        yield reads


def _new_slices(places: dict[str, Place], targets: Mapping[str, Shard], planned: dict[str, set[Box]]) -> list[Slice]:
    """What one rank adds to `planned`. The parts that two ranks have of a tensor are either equal or disjoint."""
    slices = []
    for name in places.keys() & targets.keys():
        theirs, ours, tensor = places[name], targets[name].place, targets[name].tensor
        if theirs.shape != ours.shape:
            raise ucrpc.InvalidArgument(f"{name!r} has the shape {theirs.shape} in the trainer, and {ours.shape} here")

        both = tuple((max(a, c), min(b, d)) for (a, b), (c, d) in zip(theirs.box, ours.box, strict=True))
        if _elements(both) > 0 and both not in planned[name]:
            planned[name].add(both)
            dtype = str(tensor.dtype).removeprefix("torch.")
            slices += [Slice(name, box, dtype) for box in _split(both, BUCKET_BYTES // tensor.itemsize)]
    return slices


def _elements(box: Box) -> int:
    return math.prod(max(stop - start, 0) for start, stop in box)


def _split(box: Box, max_elements: int) -> Iterator[Box]:
    """Halves the outermost dimension that it can, so that the parts of a contiguous tensor stay contiguous."""
    if _elements(box) <= max_elements:
        yield box
        return

    dimension = next(index for index, (start, stop) in enumerate(box) if stop - start > 1)
    start, stop = box[dimension]
    middle = (start + stop) // 2
    for half in (start, middle), (middle, stop):
        yield from _split((*box[:dimension], half, *box[dimension + 1 :]), max_elements)


def _buckets(slices: list[Slice]) -> list[list[Slice]]:
    buckets: list[list[Slice]] = []
    left = 0
    for it in slices:
        if it.room > left:
            buckets.append([])
            left = BUCKET_BYTES
        buckets[-1].append(it)
        left -= it.room
    return buckets
