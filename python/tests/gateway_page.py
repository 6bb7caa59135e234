"""Runs the programs of docs/gateway.md as a cluster, behind its gateway in Python and behind the Rust example."""

import contextlib
import re
import sys
from pathlib import Path

import pytest
from support import HERE, PATIENCE, Child, run, start, until

ROOT = HERE.parent.parent
PAGE = (ROOT / "docs/gateway.md").read_text()


def test_the_example_has_the_relay_of_the_page() -> None:
    [line] = re.findall(r"^let relay = .*", PAGE, re.MULTILINE)
    assert line in (ROOT / "examples/gateway.rs").read_text()


@pytest.mark.parametrize("gateway", [(sys.executable, "gateway.py"), (ROOT / "target/debug/examples/gateway",)])
def test_sessions_stick_and_all_workers_get_the_weights(
    gateway: tuple[str | Path, ...], etcd: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for program, file in re.findall(r"^```python\n(# (\S+).*?)^```", PAGE, re.MULTILINE | re.DOTALL):
        Path(file).write_text(program)
    name = f"etcd://{etcd}/services/llm"

    with contextlib.ExitStack() as stack:

        def launch(*command: str | Path) -> tuple[str, Child]:
            child = stack.enter_context(start(*command, "auto://127.0.0.1:0", name))
            return child.address.removeprefix("listening "), child

        workers = dict(launch(sys.executable, "worker.py") for _ in range(2))
        address, _ = launch(*gateway)

        def worker_of(session: int, version: int) -> str:
            tokens = run(sys.executable, "client.py", address, str(session)).stdout.splitlines()
            worker = tokens[0].split()[-1]
            assert tokens == [f"{word} v{version} {version} {worker}" for word in ("to", "be")]
            return worker

        sessions: dict[str, int] = {}
        numbers = iter(range(1000))
        until(lambda: sessions.update({worker_of(session := next(numbers), 0): session}) or len(sessions) == 2)
        assert sessions.keys() == workers.keys()

        run(sys.executable, "trainer.py", name, "7")
        assert all(worker_of(session, 7) == worker for worker, session in sessions.items())

        leaving, staying = workers
        workers[leaving].process.terminate()
        assert workers[leaving].process.wait(PATIENCE) == 0
        assert worker_of(sessions[leaving], 7) == staying
