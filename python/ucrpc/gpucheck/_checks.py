"""Programs whose results must be right. The first line of each docstring is a line of the report."""

import asyncio
import contextlib
import functools
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch

from .._client._async_channel import AsyncChannel
from .._client._blocking_channel import Channel
from .._core._errors import DeadlineExceeded, RpcError
from .._core._futures import future
from .._server._blocking_server import Server
from .._server._service import Service
from . import _loads
from ._jobs import Failed, Job, NotRun, Setup
from ._loads import State

CHECKS: dict[str, tuple[str, Job]] = {}
"""The description and the job of each check, by its name."""

Check = Callable[[Setup], None]

# A GPU's clock has between one and two of these in a second.
_GIGACYCLE = 1 << 30
_DTYPES = (
    "bool int8 uint16 int32 int64 float16 bfloat16 float32 float64 complex64 float8_e4m3fn float8_e5m2 float8_e8m0fnu"
)
_LAYOUTS: dict[str, Callable[[Any], Any]] = {
    "contiguous": lambda it: it,
    "transposed": lambda it: it.transpose(0, 2),
    "sliced": lambda it: it[::3, 1::2, 5:],
    "scalar": lambda it: it[1, 2, 3],
    "empty": lambda it: it[:0],
}


def _without_results(check: Check, setup: Setup) -> tuple[()]:
    check(setup)
    return ()


def _check(partner: Check | None = None, **environment: str) -> Callable[[Check], Check]:
    def register(check: Check) -> Check:
        job = Job(functools.partial(_without_results, check), partner, environment)
        CHECKS[check.__name__.replace("_", "-")] = (check.__doc__ or "").partition("\n")[0], job
        return check

    return register


def _expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failed(otherwise)


def _equals(tensor: torch.Tensor, value: float) -> bool:
    return bool((tensor.cpu() == value).all())


def _bits(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.cpu().clone(memory_format=torch.contiguous_format).reshape(-1).view(torch.uint8)


def _keep_busy(setup: Setup, cycles: int = _GIGACYCLE // 8) -> None:
    """Makes the next work of the current stream late."""
    if setup.device.type == "cuda":
        torch.cuda._sleep(cycles)


def _another_stream(setup: Setup) -> Any:
    """A context manager."""
    return torch.cuda.stream(torch.cuda.Stream()) if setup.device.type == "cuda" else torch.Stream(setup.device)


def _lengths(setup: Setup) -> list[int]:
    """Numbers of floats that travel in one message, and in pieces."""
    return [16, 1 << 18] if setup.is_quick else [16, 1 << 18, 1 << 25]


def same(state: State) -> State:
    return state


@contextlib.contextmanager
def _serving(handler: Callable[..., Any] = same, scheme: str = "auto") -> Iterator[Callable[..., Any]]:
    """Serves the handler in this process. Gives `Channel.bind` for its method, which takes the options of calls."""
    service = Service("gpucheck.Check")
    method = service.method(handler)
    server = Server(f"{scheme}://127.0.0.1:0", service, max_message=_loads.MAX_MESSAGE)
    with server, _loads.connect(server.address) as channel:
        yield functools.partial(channel.bind, method)


@_check()
def forms(setup: Setup) -> None:
    """Each dtype and layout keeps its bits in both directions."""
    shape = (7, 6, 9) if setup.is_quick else (61, 50, 47)
    expected, sent, got = {}, {}, {}
    for seed, name in enumerate(it for it in _DTYPES.split() if hasattr(torch, it)):
        dtype = getattr(torch, name)
        raw = _loads.random_bytes(torch.Size(shape).numel() * dtype.itemsize, seed)
        on_host = (raw % 2 if name == "bool" else raw).view(dtype).view(shape)
        for layout, view in _LAYOUTS.items():
            key = f"{name} {layout}"
            expected[key], sent[key] = view(on_host), view(on_host.to(setup.device))

    for scheme in ("auto", "tcp"):
        for key, it in expected.items():
            zeros = torch.zeros(*shape[:-1], shape[-1] * it.itemsize, dtype=torch.uint8).view(it.dtype)
            got[key] = _LAYOUTS[key.split()[1]](zeros.to(setup.device))
        with _serving(scheme=scheme) as echo:
            echo(into=got)(sent)
        wrong = [key for key, it in expected.items() if not torch.equal(_bits(it), _bits(got[key]))]
        _expect(not wrong, f"over {scheme}://, these have other bits: {', '.join(wrong)}")


@_check()
def huge(setup: Setup) -> None:
    """A tensor with more than 2**32 elements arrives whole."""
    length = (1 << 32) + 77
    setup.need_cuda()
    if setup.is_quick or torch.cuda.mem_get_info()[0] < 3 * length:
        raise NotRun("it needs 13 GB on the GPU, and is not quick")

    sent, got = ({"x": torch.empty(length, dtype=torch.uint8, device=setup.device)} for _ in range(2))
    _loads.fill(sent, 1)
    with _loads.serve({"huge": got}) as server, _loads.connect(server.address) as channel:
        _loads.engine(channel).put("huge", sent)
    _expect(_loads.holds(got, 1), "it has other bytes")


@_check()
def late_kernels(setup: Setup) -> None:
    """A send sees what its stream has queued, and a receive overwrites nothing that another stream still reads."""
    with _serving() as echo:
        for length in _lengths(setup):
            for stream in (contextlib.nullcontext(), _another_stream(setup)):
                sent, got = (torch.full((length,), it).to(setup.device) for it in (0.0, 5.0))
                with _another_stream(setup):
                    _keep_busy(setup, _GIGACYCLE // 4)
                    earlier = got.clone()
                with stream:
                    _keep_busy(setup)
                    echo(into={"x": got})({"x": sent.fill_(7)})
                _expect(_equals(got, 7), f"{length} floats have left before their kernel had run")
                torch.accelerator.synchronize()
                _expect(_equals(earlier, 5), f"{length} floats were overwritten before a kernel had read them")


@_check(PYTORCH_CUDA_ALLOC_CONF="expandable_segments:True")
def expandable_segments(setup: Setup) -> None:
    """The checks of forms and of late kernels also pass with that setting of torch's allocator."""
    setup.need_cuda()
    forms(setup)
    late_kernels(setup)
    if not all(it["is_expandable"] for it in torch.cuda.memory_snapshot()):
        raise NotRun("torch has ignored the setting")


@_check()
def pinned(setup: Setup) -> None:
    """The result of x.to("cpu", non_blocking=True) leaves when it is filled, and a pinned `into` waits too."""

    def late(length: int, value: int) -> torch.Tensor:
        on_device = torch.empty(length, device=setup.device).fill_(value)
        # The first allocation of pinned memory may wait for the GPU, which would hide a fault.
        torch.zeros(length, pin_memory=True)
        _keep_busy(setup)
        return on_device.to("cpu", non_blocking=True)

    with _serving() as echo, _serving(late) as result:
        for length in _lengths(setup):
            _expect(_equals(echo()({"x": late(length, 1)})["x"], 1), "an argument has left too early")
            call = future(echo(), {"x": late(length, 2)})
            _expect(_equals(call.result()["x"], 2), "the argument of a future has left too early")
            _expect(_equals(result()(length, 3), 3), "a handler's result has left too early")
            _expect(_equals(echo()({"x": late(length, 4).numpy()})["x"], 4), "a view of NumPy has left too early")

            target = torch.full((length,), 5.0).pin_memory()
            _keep_busy(setup)
            copy = target.to(setup.device, non_blocking=True)
            echo(into={"x": target})({"x": torch.full((length,), 6.0)})
            _expect(_equals(copy, 5), "a receive has overwritten pinned memory that a copy was yet to read")


@_check()
def gradients(setup: Setup) -> None:
    """Parameters and outputs that require a gradient travel as their values."""
    weight = torch.nn.Parameter(torch.full((8,), 3.0).to(setup.device))

    def forward(state: State) -> State:
        return {"sent": state["weight"], "output": weight.clone()}

    with _serving(forward) as method:
        got = method()({"weight": weight})
    _expect(all(_equals(it, 3) for it in got.values()), "they have other values")


@_check()
def second_gpu(setup: Setup) -> None:
    """A handler has the device of the thread that has made its server, and no further GPU gets a context."""
    setup.need_cuda()
    count = torch.accelerator.device_count()
    if count < 2:
        raise NotRun("it needs two GPUs")
    torch.accelerator.set_device_index(index := setup.device_index or count - 1)
    before = [torch._C._cuda_hasPrimaryContext(it) for it in range(count)]

    def moved(x: torch.Tensor) -> tuple[int, torch.Tensor]:
        return (x := x.to("cuda")).device.index, x

    with _serving(moved) as method:
        seen, _ = method()(torch.ones(4).to("cuda"))
    _expect(seen == index, f"the handler has used GPU {seen} instead of {index}")
    _expect(before == [torch._C._cuda_hasPrimaryContext(it) for it in range(count)], "another GPU has a context")


@_check()
def long_kernel(setup: Setup) -> None:
    """Behind a long kernel, calls keep their timeouts, and the event loop runs."""
    setup.need_cuda()
    on_device, on_host = torch.ones(16).to(setup.device), torch.ones(16).pin_memory()

    async def call(address: str) -> None:
        async with AsyncChannel(address, timeout=60) as channel:
            await _loads.engine(channel).put("x", {"x": on_device})
            _keep_busy(setup, 4 * _GIGACYCLE)
            end = torch.cuda.current_stream().record_event()
            for sent, into in [(on_device, None), (on_host, None), (torch.ones(16), {"x": on_device})]:
                with contextlib.suppress(DeadlineExceeded):
                    await _loads.engine(channel, timeout=0.05, into=into).put("x", {"x": sent})
                    raise Failed("a call has not waited for the kernel")
            _expect(not end.query(), "a call has outlasted the kernel")

    with _loads.serve({"x": {"x": torch.zeros(16)}}) as server:
        asyncio.run(call(server.address))


@_check()
def capture(setup: Setup) -> None:
    """A handler returns a tensor while another thread captures a CUDA graph in the mode "thread_local"."""
    setup.need_cuda()
    result, scratch = (torch.full((1 << 16,), 4.0).to(setup.device) for _ in range(2))
    graph = torch.cuda.graph(torch.cuda.CUDAGraph(), capture_error_mode="thread_local")
    with _loads.serve({"x": {"x": result}}) as server, _loads.connect(server.address) as channel, graph:
        scratch.fill_(1)
        got = _loads.engine(channel).get("x")
    _expect(_equals(got["x"], 4), "it has other values")


@_check()
def gpu_memory(setup: Setup) -> None:
    """A transfer of strided tensors takes at most 32 MiB of the GPU's memory, and gives that back."""
    setup.need_cuda()
    rows = 64 if setup.is_quick else 16_384
    sent, got = ({"x": torch.empty(rows, 8192, device=setup.device).fill_(it).T} for it in (1, 0))
    torch.cuda.reset_peak_memory_stats()
    before = torch.cuda.memory_allocated()
    with _loads.serve({"x": sent}) as server, _loads.connect(server.address) as channel:
        _loads.engine(channel, into=got).get("x")

    extra = torch.cuda.max_memory_allocated() - before
    _expect(extra <= 32 << 20, f"it has taken {extra >> 20} MiB")
    _expect(torch.cuda.memory_allocated() == before, "some memory has not come back")
    _expect(_equals(got["x"], 1), "it has other values")


def _serve_pages(setup: Setup) -> None:
    with _loads.serve({"pages": _loads.make(setup, "pages")}) as server:
        setup.pipe.send(server.address)
        setup.pipe.recv()


def _signal_partner(setup: Setup, number: signal.Signals) -> None:
    assert setup.partner_pid is not None
    os.kill(setup.partner_pid, number)


@_check(_serve_pages)
def paused_peer(setup: Setup) -> None:
    """Every byte is right if the receiver or the sender is paused again and again."""
    sent, got, is_done = _loads.make(setup, "pages"), _loads.make(setup, "pages"), threading.Event()
    channel = _loads.connect(setup.pipe.recv())

    def pause() -> None:
        while not is_done.wait(0.02):
            _signal_partner(setup, signal.SIGSTOP)
            time.sleep(0.02)
            _signal_partner(setup, signal.SIGCONT)

    (pausing := threading.Thread(target=pause, daemon=True)).start()
    for seed in range(1 if setup.is_quick else 3):
        _loads.fill(sent, seed)
        _loads.engine(channel).put("pages", sent)
        _loads.engine(channel, into=got).get("pages")
        _expect(_loads.holds(got, seed), "the pages have come back with other bytes")
    is_done.set()
    pausing.join()


def _outlive_partner(setup: Setup, call: Callable[[Channel, State], object]) -> None:
    """Repeats the call until the partner is killed in the middle of one."""
    own, other = _loads.make(setup, "pages"), _loads.make(setup, "pages")
    call(channel := _loads.connect(setup.pipe.recv()), own)
    threading.Timer(0.3, _signal_partner, [setup, signal.SIGKILL]).start()
    with contextlib.suppress(RpcError):
        while True:
            call(channel, own)

    _loads.fill(own, 1)
    with _loads.serve({"pages": other}) as server, _loads.connect(server.address) as channel:
        _loads.engine(channel).put("pages", own)
    _expect(_loads.holds(own, 1), "the failed call has written its tensors after its end")
    _expect(_loads.holds(other, 1), "the next call has moved other bytes")


@_check(_serve_pages)
def killed_receiver(setup: Setup) -> None:
    """If the receiver is killed during a load, the call fails, and the next one is right."""
    _outlive_partner(setup, lambda channel, own: _loads.engine(channel).put("pages", own))


@_check(_serve_pages)
def killed_sender(setup: Setup) -> None:
    """If the sender is killed during a load, the call fails, and writes nothing afterwards."""
    _outlive_partner(setup, lambda channel, own: _loads.engine(channel, into=own).get("pages"))
