"""Runs each part of the report in processes of its own, because a fault of CUDA outlasts the call that has met it."""

import contextlib
import dataclasses
import multiprocessing
import os
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from multiprocessing.connection import Connection
from typing import Any, NoReturn

import torch

from .._arrays import _device


class NotRun(Exception):
    """This machine lacks what the job needs, or the time is over."""


class Failed(Exception):
    """The job has found a wrong result, raised an exception, crashed or timed out."""


@dataclasses.dataclass(frozen=True)
class Setup:
    """What a process of a job knows."""

    device_index: int
    is_quick: bool
    pipe: Connection
    """Leads to the job's other process."""
    partner_pid: int | None = None

    @property
    def device(self) -> torch.device:
        return torch.device(torch.accelerator.current_accelerator().type, self.device_index)

    def need_cuda(self) -> None:
        if self.device.type != "cuda":
            raise NotRun("it needs CUDA")


@dataclasses.dataclass(frozen=True)
class Job:
    """`main` gives the results. `partner` runs in a second process until `main` has ended."""

    main: Callable[[Setup], Iterable[Any]]
    partner: Callable[[Setup], object] | None = None
    environment: Mapping[str, str] = dataclasses.field(default_factory=dict)


def _end(results: Connection, error: Exception | None) -> NoReturn:
    """Reports the outcome, and exits without the clean-up in which some of the peers wait for each other."""
    if error is not None and not isinstance(error, NotRun | Failed):
        traceback.print_exception(error)
        error = Failed(f"{type(error).__name__}: {error}".splitlines()[0])
    results.send(error)
    os._exit(0)


def _run_main(job: Job, setup: Setup, results: Connection) -> None:
    try:
        if setup.device_index > 0 and setup.device_index >= (count := torch.accelerator.device_count()):
            raise NotRun(f"it finds only {count}")
        _device.inherit(setup.device_index)
        for result in job.main(setup):
            results.send(result)
    except Exception as error:
        _end(results, error)
    _end(results, None)


def _run_partner(partner: Callable[[Setup], object], setup: Setup) -> None:
    # The main process reports a missing requirement, and notices any other end of this one.
    with contextlib.suppress(NotRun, EOFError):
        _device.inherit(setup.device_index)
        partner(setup)
    os._exit(0)


@contextlib.contextmanager
def _process(environment: Mapping[str, str], target: Callable[..., None], *arguments: object) -> Iterator[Any]:
    # A fork saves the seconds in which torch is imported, but torch reads its variables during that import.
    context: Any = multiprocessing.get_context("spawn" if environment else "forkserver")
    context.set_forkserver_preload(["torch", "ucrpc.gpucheck._report"])
    process = context.Process(target=target, args=arguments)
    before = os.environ.copy()
    os.environ.update(environment)
    try:
        process.start()
    finally:
        os.environ.clear()
        os.environ.update(before)

    try:
        yield process
    finally:
        process.kill()
        process.join()


def run(job: Job, device_index: int, is_quick: bool, seconds: float) -> Iterator[Any]:
    """Gives the job's results as they come, for at most `seconds`. Raises `NotRun` or `Failed`."""
    deadline = time.monotonic() + seconds
    results, report = multiprocessing.Pipe(duplex=False)
    ours, theirs = multiprocessing.Pipe()
    with results, contextlib.ExitStack() as stack:
        with report, ours, theirs:
            setup, pid = Setup(device_index, is_quick, theirs), None
            if job.partner is not None:
                pid = stack.enter_context(_process(job.environment, _run_partner, job.partner, setup)).pid
            setup = Setup(device_index, is_quick, ours, pid)
            main = stack.enter_context(_process(job.environment, _run_main, job, setup, report))

        while results.poll(max(deadline - time.monotonic(), 0)):
            try:
                result = results.recv()
            except EOFError:
                main.join(1)
                raise Failed(f"its process has ended with the code {main.exitcode}") from None
            if result is None:
                return
            if isinstance(result, Exception):
                raise result
            yield result
        raise Failed(f"it has not ended within {seconds:.0f} s")
