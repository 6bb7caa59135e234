"""Addresses and child processes."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

HERE = Path(__file__).parent

# For whatever must not take long. It is reached only if a test fails.
PATIENCE = 60.0
_RUN_TIME = 5 * PATIENCE

# The package under test has the code for macOS, so it has neither shared memory nor UCX.
IS_PORTABLE = "UCRPC_PORTABLE" in os.environ

_sockets = tempfile.TemporaryDirectory(prefix="ucrpc-")


def listen_address(transport: str) -> str:
    if transport in ("tcp", "auto", "ucx", "ucx+cm"):
        return f"{transport}://127.0.0.1:0"
    name = f"ucrpc-{uuid.uuid4().hex[:12]}"
    return f"mem://{name}" if transport == "mem" else f"{transport}://{_sockets.name}/{name}"


def rust_program(name: str) -> Path:
    path = Path(os.environ.get("UCRPC_PEERS", HERE.parent / "target/debug")) / name
    assert path.exists(), f"{path} is missing: run `cargo build -p ucrpc-python-peer` in python/"
    return path


def until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end, "it has not happened"
        time.sleep(0.005)


class Child:
    """A process whose first line of output is its address."""

    def __init__(self, process: subprocess.Popen[str]):
        self.process = process
        self.address = self.line()

    def line(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, f"the child has ended with {self.process.wait()}"
        return line.strip()

    def pause(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def start(*command: str | Path) -> Iterator[Child]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Child(process)
        finally:
            process.kill()


def start_server(kind: str, address: str) -> contextlib.AbstractContextManager[Child]:
    if kind == "rust":
        return start(rust_program("peer"), "serve", address)
    return start(sys.executable, HERE / "servers.py", kind, address)


def start_script(source: str, *arguments: str) -> contextlib.AbstractContextManager[Child]:
    return start(sys.executable, "-u", "-c", textwrap.dedent(source), *arguments)


def run(
    *command: str | Path, cwd: Path | None = None, timeout: float | None = _RUN_TIME
) -> subprocess.CompletedProcess[str]:
    """Runs a program that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, cwd=cwd, check=False)
    assert done.returncode == 0, f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done


def run_script(source: str, *arguments: str, timeout: float | None = _RUN_TIME) -> subprocess.CompletedProcess[str]:
    return run(sys.executable, "-c", textwrap.dedent(source), *arguments, timeout=timeout)
