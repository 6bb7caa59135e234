"""What the benchmarks share: their processes, and the rounds in which those take turns."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterable
from typing import Self, TypeAlias

# malloc keeps freed memory, which spares every library the page faults of large buffers.
TUNED = {"MALLOC_ARENA_MAX": "1", "MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": str(1 << 32)}

# A library and its transport.
Way: TypeAlias = tuple[str, str]


class Processes:
    """Runs copies of a script, and kills them at the end of a `with` block."""

    def __init__(self, script: str, tunes_malloc: bool = True):
        self._script = script
        self._environment = os.environ | (TUNED if tunes_malloc else {})
        self._running: list[subprocess.Popen[str]] = []

    def spawn(self, core: int | None, *arguments: str) -> subprocess.Popen[str]:
        """Starts the script on one core, or on all with `None`."""
        pinning = [] if core is None else ["taskset", "--cpu-list", str(core)]
        command = [*pinning, sys.executable, self._script, *arguments]
        pipe = subprocess.PIPE
        self._running.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=self._environment))
        return self._running[-1]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        for process in self._running:
            process.kill()
            process.wait()


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"tcp://127.0.0.1:{free.getsockname()[1]}"


def cpu_time(pid: int) -> float:
    """The CPU time of another process, from the clock that Linux derives from its id."""
    return time.clock_gettime(~pid << 3 | 2)


def take_turns(
    clients: dict[Way, subprocess.Popen[str]], cases: Iterable[str], rounds: int
) -> dict[tuple[str, str, str], list[list[float]]]:
    """Returns the figures of each round, by case, library and transport. A client answers each case with JSON."""
    results: dict[tuple[str, str, str], list[list[float]]] = {}
    # The first round connects and warms up.
    for number in range(rounds + 1):
        for case in cases:
            for way, process in clients.items():
                assert process.stdout is not None
                print(case, file=process.stdin, flush=True)
                result = json.loads(process.stdout.readline())
                results.setdefault((case, *way), []).extend([result] if number else [])
    return results
