"""What only torch's code for CUDA shows. `sh xtask/scripts/python.sh cuda` runs these tests on the stand-in."""

import asyncio
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from accelerator import FIRST, LAST, another_stream, cuda_counts, long_kernel
from device_tensors import NAME, Engine, N, full, holds, serving
from support import PATIENCE, run, run_script, until

import ucrpc
from ucrpc._gpu import _copiers

counts = cuda_counts()


@pytest.fixture(autouse=True)
def no_wait_is_left():
    yield
    until(lambda: counts.waiting == 0)


def test_a_rank_stays_off_the_first_gpu():
    """A context lasts as long as its process."""
    run(sys.executable, "-m", "pytest", "--quiet", "-o", "python_functions=on_the_last_gpu", __file__)


@pytest.mark.parametrize("kind", ["plain", "workers", "async"])
def on_the_last_gpu(kind, size, monkeypatch):
    torch.cuda.set_device(LAST)
    monkeypatch.setattr("device_tensors.full", lambda value: torch.ones(N, device=LAST))
    own = torch.ones(2 * N, device=LAST)[::2]

    async def on_a_loop():
        remote = ucrpc.AsyncChannel(engine.address, timeout=PATIENCE).proxy(Engine, NAME)
        await remote.load({"w": own})
        assert len([it async for it in remote.items(own)]) == 3

    async def on_another_thread():
        await asyncio.to_thread(remote.load, {"w": own})
        await asyncio.to_thread(ucrpc.freeze, {"w": own})
        await asyncio.to_thread(asyncio.run, on_a_loop())

    with serving("tcp", kind) as (engine, channel, remote):
        remote.weights()
        remote.load({"w": torch.ones(N).pin_memory()})
        torch.cuda._sleep(50_000_000)
        remote.load({"w": own.to("cpu", non_blocking=True)})
        torch.cuda._sleep(50_000_000)
        ucrpc.future(remote.load, {"w": own.to("cpu", non_blocking=True)}).result()
        assert len(list(remote.items(own))) == 3
        # The second of these begins on the futures' thread, because it waits for the memory.
        fetches = [ucrpc.future(channel.bind(remote.weights, into={"w": own})) for _ in range(2)]
        assert all(it.result() for it in fetches)
        ucrpc.future(remote.load, {"w": own}).result()
        asyncio.run(on_another_thread())
    assert counts.contexts == 1 << LAST.index


def test_sends_behind_a_kernel_keep_no_core_busy(size):
    own = full(1)
    with serving("tcp", "async") as (_, channel, _), long_kernel():
        hurried = channel.proxy(Engine, NAME, timeout=0.1)
        for call in [
            lambda: hurried.load({"w": own}),
            lambda: ucrpc.future(hurried.load, {"w": own}).result(),
            lambda: next(hurried.items(own)),
            lambda: next(hurried.items(torch.ones(1))),
            hurried.weights,
        ]:
            # A call may time out before its wait has begun.
            before = counts.waiting
            while counts.waiting == before:
                with pytest.raises(ucrpc.DeadlineExceeded):
                    call()
        assert counts.spinning == 0


def test_receives_behind_a_kernel_share_one_core_and_two_waits(size):
    targets = [full(0) for _ in range(12)]
    with serving("tcp", "workers") as (engine, channel, remote), ThreadPoolExecutor(len(targets)) as pool:
        engine.state = {"w": torch.ones(N)}
        before = counts.device_waits
        with long_kernel():
            fetches = [pool.submit(channel.bind(remote.weights, into={"w": it})) for it in targets]
            until(lambda: counts.waiting and _copiers.waiters(FIRST)._for_device._unfinished == len(targets))
            assert counts.spinning == 1
        assert all(holds(it.result()["w"], 1) for it in fetches)
    assert counts.device_waits - before <= 2


def test_a_receive_does_not_rely_on_a_wait_that_began_before_it():
    first, second = full(0), full(5)
    with serving("tcp", "workers") as (engine, channel, remote), ThreadPoolExecutor(2) as pool:
        engine.state = {"w": torch.ones(N)}
        with long_kernel():
            fetches = [pool.submit(channel.bind(remote.weights, into={"w": first}))]
            until(lambda: counts.waiting)
            with another_stream(FIRST):
                earlier = second.clone()
            fetches.append(pool.submit(channel.bind(remote.weights, into={"w": second})))
            until(lambda: _copiers.waiters(FIRST)._for_device._unfinished == 2)
        assert all(it.result() for it in fetches)
    torch.cuda.synchronize()
    assert holds(earlier, 5)


@pytest.mark.parametrize("priority", [0, -1, -100])
def test_a_send_waits_for_no_other_stream_of_the_program(priority, size):
    own = full(1)
    with serving("tcp", "workers") as (engine, _, remote), contextlib.ExitStack() as kernels:
        engine.state = {"w": torch.zeros(N)}
        for stream in {torch.cuda.Stream(priority=priority) for _ in range(64)}:
            with torch.cuda.stream(stream):
                kernels.enter_context(long_kernel())
        remote.load({"w": own})
    assert holds(engine.state["w"], 1)


def test_a_result_leaves_during_a_capture_that_is_local_to_its_thread():
    own = full(1)
    capture = torch.cuda.graph(torch.cuda.CUDAGraph(), capture_error_mode="thread_local")
    with serving("tcp", "workers") as (_, _, remote), capture:
        own.fill_(2)
        assert holds(remote.weights()["w"], 5)


def test_a_server_and_tensors_on_the_host_do_not_start_cuda():
    """After its start, a forked child could not use it."""
    source = """
        import torch, ucrpc
        service = ucrpc.Service("test.Host")

        @service.method
        def echo(x: torch.Tensor) -> torch.Tensor:
            return x

        with ucrpc.Server("tcp://127.0.0.1:0", service) as server:
            ucrpc.Channel(server.address, timeout=60).bind(echo)(torch.ones(1))
        assert not torch.cuda.is_initialized()
    """
    run_script(source)
