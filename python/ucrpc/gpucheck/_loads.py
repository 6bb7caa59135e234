"""The tensors that the report moves, the values by which it checks them, and a service that holds them."""

import functools
from collections.abc import Iterable, Iterator
from typing import Any, TypeAlias, Unpack

import torch

from .._client._async_channel import AsyncChannel
from .._client._blocking_channel import Channel
from .._payload._options import CallOptions
from .._server._blocking_server import Server
from .._server._service import Service
from ._jobs import Setup

State: TypeAlias = dict[str, torch.Tensor]

MAX_MESSAGE = 16 << 30
# The length of the pattern that fills tensors. It is prime, so a batch or a page in the wrong place has other bytes.
_PERIOD = 4_194_301


def _model() -> list[tuple[int, ...]]:
    """The shapes of a transformer with 1.5 billion parameters."""
    width, hidden, keys = 1536, 8960, 256
    attention: list[tuple[int, ...]] = [(width, width), (width,), *[(keys, width), (keys,)] * 2, (width, width)]
    layer = [*attention, (hidden, width), (hidden, width), (width, hidden), (width,), (width,)]
    return [(151_936, width), *layer * 28, (width,)]


# All tensors are of bfloat16. The adapter has the matrices of LoRA, and the pages are those of a KV cache.
_SHAPES: dict[str, list[tuple[int, ...]]] = {
    "4 KiB": [(2048,)],
    "1 MiB": [(512, 1024)],
    "64 MiB": [(8192, 4096)],
    "adapter": [(16, 1536), (1536, 16), (16, 1536), (8960, 16)] * 98,
    "pages": [(16, 8, 128)] * 4096,
    "model": _model(),
}


def shapes(is_quick: bool) -> dict[str, list[tuple[int, ...]]]:
    """The shapes of the tensors of each load."""
    return {"4 KiB": _SHAPES["4 KiB"], "pages": _SHAPES["pages"][:300]} if is_quick else _SHAPES


def size_of(load: list[tuple[int, ...]]) -> int:
    return sum(torch.Size(it).numel() for it in load) * torch.bfloat16.itemsize  # type: ignore[no-any-return]


def make(setup: Setup, load: str) -> State:
    """The pages are every second one of a cache, and all other tensors have allocations of their own."""
    sizes = shapes(setup.is_quick)[load]
    empty = functools.partial(torch.empty, dtype=torch.bfloat16, device=setup.device)
    tensors = empty((2 * len(sizes), *sizes[0]))[::2] if load == "pages" else map(empty, sizes)
    return {f"layers.{number}.weight": it for number, it in enumerate(tensors)}


def random_bytes(size: int, seed: int) -> torch.Tensor:
    """Bytes on the host that are no NaN in any dtype, because a copy need not keep the bits of those."""
    return torch.randint(1, 120, (size,), dtype=torch.uint8, generator=torch.Generator().manual_seed(seed))


def _with_pattern(tensors: Iterable[torch.Tensor], pattern: torch.Tensor) -> Iterator[tuple[Any, Any]]:
    """Pairs the parts of contiguous tensors with their bytes. `pattern` holds two periods."""
    at = 0
    for tensor in tensors:
        for part in tensor.view(-1).view(torch.uint8).split(_PERIOD):
            yield part, pattern[at : at + len(part)]
            # The extra byte makes successive parts of a whole period differ.
            at = (at + len(part) + 1) % _PERIOD


def fill(state: State, seed: int) -> None:
    device = next(iter(state.values())).device
    for part, values in _with_pattern(state.values(), random_bytes(_PERIOD, seed).repeat(2).to(device)):
        part.copy_(values)
    torch.accelerator.synchronize(device)


def holds(state: State, seed: int) -> bool:
    """Compares every byte with what `fill` writes for this seed."""
    pairs = _with_pattern(state.values(), random_bytes(_PERIOD, seed).repeat(2))
    return all(torch.equal(part.cpu(), values) for part, values in pairs)


class Engine:
    """Has tensors for each load, as an inference engine has its weights."""

    def __init__(self, states: dict[str, State]):
        self._states = states

    def put(self, load: str, state: State) -> None:
        """The values are in place when this runs."""

    def get(self, load: str) -> State:
        return self._states[load]

    def holds(self, load: str, seed: int) -> bool:
        return holds(self._states[load], seed)


def serve(states: dict[str, State], scheme: str = "auto") -> Server:
    service = Service.of(Engine(states), "gpucheck.Engine", into={"put": lambda load: {"state": states[load]}})
    return Server(f"{scheme}://127.0.0.1:0", service, max_message=MAX_MESSAGE)


def connect(address: str) -> Channel:
    channel = Channel(address, timeout=60, max_message=MAX_MESSAGE)
    channel.connect()
    return channel


def engine(channel: Channel | AsyncChannel, **options: Unpack[CallOptions]) -> Any:
    """The proxy of an `Engine`."""
    return channel.proxy(Engine, "gpucheck.Engine", **options)
