"""Runs the chosen jobs within the time limit, and prints their results."""

import importlib.metadata
import os
import platform
import re
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

import torch

from . import _checks, _figures, _jobs, _loads, _ways
from ._jobs import Failed, Job, NotRun, Setup

NAMES = [*_checks.CHECKS, "small-result", *_figures.ROWS]

# With the start and the end of the processes, the command stays below ten minutes.
_TOTAL_SECONDS = 570
_JOB_SECONDS = 120
# A job with less time than this does not start.
_MIN_SECONDS = 20
_NAME_WIDTH = max(map(len, NAMES)) + 2
_CELL_WIDTH = 11


def _describe_machine(setup: Setup) -> Iterator[str]:
    if not torch.accelerator.is_available():
        raise NotRun("it finds none, so check the driver and that this is torch's build for GPUs")
    if setup.device.type == "cuda":
        version = Path("/proc/driver/nvidia/version")
        driver = re.search(r"\d+\.\d+[.\d]*", version.read_text()) if version.exists() else None
        name = torch.cuda.get_device_name(setup.device)
        yield f"{name}, driver {driver[0] if driver else 'unknown'}, CUDA {torch.version.cuda}"
    yield f"device {setup.device} of {torch.accelerator.device_count()}, {os.cpu_count()} CPUs, {platform.platform()}"
    yield f"ucrpc {importlib.metadata.version('ucrpc')}, torch {torch.__version__}, Python {platform.python_version()}"


def _two_digits(number: float) -> str:
    return f"{float(f'{number:.2g}'):,g}"


def _print_row(name: str, cells: list[str], note: str = "") -> None:
    row = name.ljust(_NAME_WIDTH) + "".join(it.rjust(_CELL_WIDTH) for it in cells)
    print(f"{row}{'  ' if cells else ''}{note}".rstrip(), flush=True)


class Report:
    def __init__(self, device_index: int, is_quick: bool):
        self._device_index = device_index
        self._is_quick = is_quick
        self._deadline = time.monotonic() + _TOTAL_SECONDS
        self._failed: list[str] = []
        self._not_run: list[str] = []
        self._is_late = False

    def _run(self, name: str, job: Job) -> tuple[list[Any], str]:
        """The job's results, and why it has not given all of them. That text is empty after a success."""
        results: list[Any] = []
        try:
            if (left := self._deadline - time.monotonic()) < _MIN_SECONDS:
                self._is_late = True
                raise NotRun("the time is over")
            for result in _jobs.run(job, self._device_index, self._is_quick, min(left, _JOB_SECONDS)):
                results.append(result)
        except NotRun as reason:
            self._not_run.append(name)
            return results, f"NOT RUN: {reason}"
        except Failed as reason:
            self._failed.append(name)
            return results, f"FAILED: {reason}"
        return results, ""

    def _print_checks(self, names: list[str]) -> None:
        for name in names:
            description, job = _checks.CHECKS[name]
            _print_row(name, [], self._run(name, job)[1] or f"ok: {description}")

    def _print_small_result(self, names: list[str]) -> None:
        figures, problem = self._run(names[0], _figures.SMALL_RESULT)
        times = ", and ".join(f"{_two_digits(seconds * 1e6)} µs {place}" for place, seconds in figures)
        _print_row(names[0], [], problem or f"a call whose handler returns 3 KiB takes {times}")

    def _print_table(self, names: list[str]) -> None:
        loads = _loads.shapes(self._is_quick)
        sizes = {load: _loads.size_of(it) for load, it in loads.items()}
        largest = max(sizes, key=sizes.__getitem__)
        print("Milliseconds until the tensors of another process hold the values, and of plain copies of as many bytes")
        _print_row("", [*loads, "GB/s of"])
        _print_row("tensors", [*(f"{len(it):,}" for it in loads.values()), largest])
        _print_row("MB", [_two_digits(it / 1e6) for it in sizes.values()])
        for name in names:
            figures, problem = self._run(name, _figures.ROWS[name])
            cells = [_two_digits(seconds * 1e3) for _, seconds in figures]
            if not problem:
                cells.append(_two_digits(sizes[largest] / dict(figures)[largest] / 1e9))
            _print_row(name, cells, problem)

    def print(self, chosen: Collection[str]) -> int:
        """Returns the command's exit code."""
        lines, problem = self._run("machine", Job(_describe_machine))
        if problem:
            print(f"torch cannot use the GPU with the number {self._device_index}. {problem}")
            return 2
        print(*lines, sep="\n", flush=True)

        sections: list[tuple[Collection[str], Callable[[list[str]], None]]] = [
            (_checks.CHECKS, self._print_checks),
            (["small-result"], self._print_small_result),
            (_figures.ROWS, self._print_table),
        ]
        for members, print_section in sections:
            if names := [it for it in members if it in chosen]:
                print()
                print_section(names)

        print(f"\nFailed: {', '.join(self._failed) or 'none'}. Not run: {', '.join(self._not_run) or 'none'}.")
        return 1 if set(self._failed) - _ways.PEERS.keys() else 2 if self._is_late else 0
