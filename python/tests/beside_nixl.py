"""ucrpc and NIXL in one process on the simulated card. `python.sh nixl` runs this in a venv that has little else."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

import ucrpc

SIZE = 1 << 20
NIXLS_UCX = "nixl_cu13.libs/libucp-"


class Agents:
    """Two agents of NIXL, of which one reads the other's memory."""

    def __init__(self) -> None:
        from nixl import nixl_agent

        self.owner, self.reader = nixl_agent("owner"), nixl_agent("reader")
        self.source, self.target = np.zeros((2, SIZE), np.uint8)
        for agent, array in (self.owner, self.source), (self.reader, self.target):
            assert agent.register_memory([(array.ctypes.data, SIZE, 0, "")], "DRAM")
        self.reader.add_remote_agent(self.owner.get_agent_metadata())

    def move(self) -> None:
        self.source[:] = np.frombuffer(os.urandom(SIZE), np.uint8)
        here, there = (
            self.reader.get_xfer_descs([(it.ctypes.data, SIZE, 0)], "DRAM") for it in (self.target, self.source)
        )
        before = card_count("read_bytes")
        transfer = self.reader.initialize_xfer("READ", here, there, "owner")
        state = self.reader.transfer(transfer)
        while state == "PROC":
            state = self.reader.check_xfer_state(transfer)
        self.reader.release_xfer_handle(transfer)
        assert state == "DONE" and (self.source == self.target).all()
        assert card_count("read_bytes") - before >= SIZE, "NIXL has not used the card"


class Calls:
    """A server and a channel to it."""

    def __init__(self) -> None:
        service = ucrpc.Service("test.Echo")

        @service.raw
        def echo(message: bytes, cx: ucrpc.Context) -> bytes:
            cx.send(attachment=cx.attachment)
            return message

        self.server = ucrpc.Server("auto://127.0.0.1:0", service)
        self.channel = ucrpc.Channel(self.server.address, timeout=60, require_rdma=True)

    def move(self) -> None:
        block = os.urandom(SIZE)
        reply = self.channel.call("test.Echo/echo", attachment=block)
        assert reply.transport == "ucx" and reply.attachment == block


def card_count(name: str) -> int:
    lines = Path(f"/proc/{os.getpid()}/card_counts").read_text().splitlines()
    return int(dict(map(str.split, lines))[name])


def start_nixl_during_our_load() -> list[Agents | Calls]:
    """Needs `stalled_load.c`, which holds our thread back just before it loads the first module of UCX."""
    with ThreadPoolExecutor() as pool:
        calls = Calls()
        first_call = pool.submit(calls.move)
        while not Path("stalled").exists():
            assert not first_call.done(), "the load has not been stalled"
            time.sleep(0.01)
        agents = Agents()
        Path("stalled").unlink()
        first_call.result()
    return [calls, agents]


def main(names: list[str]) -> None:
    """Starts the users in this order, and lets all move bytes after each start. Prints each mapped libucp."""
    users: list[Agents | Calls] = []
    for name in names:
        match name:
            case "import":
                import nixl  # noqa: F401
            case "both":
                users += start_nixl_during_our_load()
            case _:
                users.append(Agents() if name == "nixl" else Calls())
        for user in users:
            user.move()
    print(*{it for it in Path("/proc/self/maps").read_text().split() if "/libucp" in it}, sep="\n")


def run(order: str, **variables: str) -> subprocess.CompletedProcess[str]:
    # Between agents of one process, NIXL would otherwise take shared memory.
    environment = os.environ | {"UCX_TLS": "rc,ud"} | variables
    command = [sys.executable, __file__, *order.split()]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)


def libraries(order: str, **variables: str) -> list[str]:
    done = run(order, **variables)
    assert done.returncode == 0, f"exit code {done.returncode}\n{done.stdout}\n{done.stderr}"
    return [line for line in done.stdout.splitlines() if "/libucp" in line]


@pytest.fixture
def no_ucx(tmp_path: Path) -> str:
    """A search path on which the dynamic linker cannot load the system's UCX."""
    (tmp_path / "libucp.so.0").touch()
    return str(tmp_path)


def test_after_nixl_we_take_its_ucx_although_the_system_has_one() -> None:
    [only] = libraries("nixl ucrpc", LD_LIBRARY_PATH=os.environ["SYSTEM_UCX"])
    assert NIXLS_UCX in only


def test_once_nixl_is_imported_we_take_its_ucx_before_its_first_agent() -> None:
    [only] = libraries("import ucrpc nixl", LD_LIBRARY_PATH=os.environ["SYSTEM_UCX"])
    assert NIXLS_UCX in only


def test_nixl_may_start_while_we_load_the_systems_ucx(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source, stall = Path(__file__).with_name("stalled_load.c"), tmp_path / "stall.so"
    subprocess.run([os.environ.get("CC", "cc"), "-O2", "-shared", "-fPIC", source, "-ldl", "-o", stall], check=True)
    monkeypatch.chdir(tmp_path)
    preload = f"./stall.so {os.environ['LD_PRELOAD']}"
    found = libraries("both", LD_LIBRARY_PATH=os.environ["SYSTEM_UCX"], LD_PRELOAD=preload)
    assert sorted(NIXLS_UCX in it for it in found) == [False, True]


def test_before_nixl_we_keep_the_systems_ucx() -> None:
    found = libraries("ucrpc nixl", LD_LIBRARY_PATH=os.environ["SYSTEM_UCX"])
    assert sorted(NIXLS_UCX in it for it in found) == [False, True]


@pytest.mark.parametrize("order", ["ucrpc", "ucrpc nixl"])
def test_without_another_ucx_we_take_that_of_the_installed_nixl(order: str, no_ucx: str) -> None:
    [only] = libraries(order, LD_LIBRARY_PATH=no_ucx)
    assert NIXLS_UCX in only


def test_a_ucx_without_verbs_is_passed_over(tmp_path: Path) -> None:
    for library in Path(os.environ["SYSTEM_UCX"]).glob("libuc[mpst].so.0"):
        (tmp_path / library.name).write_bytes(library.read_bytes())
    # A copy without its folder of modules would still find them where it was installed.
    found = libraries("ucrpc", LD_LIBRARY_PATH=str(tmp_path), UCX_MODULE_DIR=str(tmp_path))
    assert sorted((str(tmp_path) in it, NIXLS_UCX in it) for it in found) == [(False, True), (True, False)]


def test_another_ucx_that_the_user_names_is_declined_with_the_reason() -> None:
    done = run("nixl ucrpc", UCRPC_UCX_LIBRARY=os.environ["SYSTEM_UCX"])
    assert done.returncode == 1, done.stderr
    assert "ucrpc.Unavailable" in done.stderr and "the process already has" in done.stderr


@pytest.mark.parametrize(
    ("torch", "build"), [("cuda: str = '12.8'", "cu12"), ("cuda = '13.0'", "cu13"), ("cuda = None", "cu13")]
)
def test_of_two_builds_we_take_the_one_for_torchs_cuda(
    torch: str, build: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ucrpc._core._nixl import ucx_folder

    for package in "nixl_cu12", "nixl_cu13", "torch":
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text("raise RuntimeError('must not be imported')")
    (tmp_path / "torch/version.py").write_text(f"__version__ = '2.16.0'\n{torch}\nhip = None\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert ucx_folder() == tmp_path / f"nixl_{build}.libs"


if __name__ == "__main__":
    main(sys.argv[1:])
