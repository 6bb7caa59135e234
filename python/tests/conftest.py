"""The tests run against the installed package. `xtask/scripts/python.sh` builds it and the Rust peers."""

import inspect
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ucrpc import _native
from ucrpc._client import _binding
from ucrpc._server import _chunked_calls

HERE = Path(__file__).parent

# A shell starts its background jobs with SIGINT ignored. The children that tests interrupt must not inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Test modules and child processes import the generated module, so it is made before they are collected.
_generated = tempfile.TemporaryDirectory(prefix="ucrpc-tests-")
subprocess.run([sys.executable, "-m", "ucrpc.gen", HERE / "probe.proto", "-o", _generated.name], check=True)
os.environ["HYPOTHESIS_STORAGE_DIRECTORY"] = str(HERE.parent / "target/hypothesis")
sys.path.insert(0, _generated.name)
os.environ["PYTHONPATH"] = os.pathsep.join([_generated.name, str(HERE), *filter(None, [os.environ.get("PYTHONPATH")])])

from support import PATIENCE, Child, listen_address, start_server, until  # noqa: E402


def pytest_unconfigure() -> None:
    _generated.cleanup()


def _is_repeated_on_uvloop(test: pytest.Function) -> bool:
    """True for the tests that use asyncio themselves. Of those that run over both transports, one is enough."""
    is_twin = hasattr(test, "callspec") and test.callspec.params.get("transport") == "tcp"
    return "asyncio" in inspect.getsource(test.function) and not is_twin


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if "UCRPC_UVLOOP" in os.environ and "UCRPC_LONG" not in os.environ:
        config.hook.pytest_deselected(items=[it for it in items if not _is_repeated_on_uvloop(it)])
        items[:] = filter(_is_repeated_on_uvloop, items)


@pytest.fixture(scope="module", params=["tcp", "shm"])
def transport(request: pytest.FixtureRequest) -> str:
    """The two ways in which bytes travel without UCX."""
    return str(request.param)


@pytest.fixture(params=["whole", "in pieces"])
def size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both sides of the threshold, for all calls of this process that could travel in pieces."""
    if request.param == "whole":
        return
    bind = _binding.Binding.__init__

    def bind_in_pieces(self: _binding.Binding, *arguments: Any, **options: Any) -> None:
        bind(self, *arguments, **options)
        self._chunks_from, self._may_get_huge, self._is_bare = 0, True, False

    monkeypatch.setattr(_binding.Binding, "__init__", bind_in_pieces)
    monkeypatch.setattr(_binding, "_MAX_WHOLE_ARRAYS", 0)
    monkeypatch.setattr(_native, "pack", lambda arrays: None)
    monkeypatch.setattr(
        _chunked_calls.ChunkedTransfers, "serves", lambda self, offer: offer is not _chunked_calls.Offer.NEVER
    )


@pytest.fixture
def child(transport: str) -> Iterator[Child]:
    """A server with async handlers in a process of its own, which the test may pause or kill."""
    with start_server("async", listen_address(transport)) as server:
        yield server


def _is_healthy(etcd: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{etcd}/health", timeout=PATIENCE) as response:
            return bool(json.load(response)["health"] == "true")
    except OSError:
        return False


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    """The host and port of an etcd that is ready for writes."""
    # A socket that is bound and does not listen keeps its port from others, and lets etcd have it.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{reserved.getsockname()[1]}"

        urls = [f"--{use}-client-urls=http://{place}" for use in ("listen", "advertise")]
        command = ["etcd", f"--data-dir={tmp_path}/etcd", "--listen-peer-urls=http://127.0.0.1:0", *urls]
        with subprocess.Popen(command) as process:
            try:
                until(lambda: _is_healthy(place))
                yield place
            finally:
                process.kill()
