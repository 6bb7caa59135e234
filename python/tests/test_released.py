"""Programs of releases run unchanged, and their wheels talk to today's."""

import sys
from pathlib import Path

import api
import pytest
from support import HERE, listen_address, run, start

RELEASE = "768573b6"
PROGRAMS = HERE / "released" / RELEASE
PACKAGE = HERE.parent / "target/released" / RELEASE
PYTHONS = {"today": [sys.executable], RELEASE: ["env", f"PYTHONPATH={PACKAGE}", sys.executable]}


def test_the_list_has_the_public_api() -> None:
    listed = (HERE.parent.parent / "tests/api/python.txt").read_text().splitlines()
    assert list(api.lines()) == listed, "if no program breaks, run `sh xtask/scripts/python.sh api`"


def test_the_released_wheel_is_the_one_that_runs() -> None:
    found = run(*PYTHONS[RELEASE], "-c", "import ucrpc; print(ucrpc._native.__file__)").stdout
    assert Path(found).is_relative_to(PACKAGE), "run `sh xtask/scripts/python.sh build`"


def test_the_released_program_runs(tmp_path: Path) -> None:
    run(sys.executable, "-W", "error", PROGRAMS / "program.py", cwd=tmp_path)


@pytest.mark.parametrize(("client", "server"), [("today", RELEASE), (RELEASE, "today")])
def test_the_wheels_call_each_other(client: str, server: str) -> None:
    addresses = map(listen_address, ["tcp", "unix", "shm", "auto", "ucx"])
    with start(*PYTHONS[server], PROGRAMS / "services.py", *addresses) as child:
        used = run(*PYTHONS[client], PROGRAMS / "calls.py", *child.address.split()).stdout
    assert used.split() == ["tcp", "unix", "shm", "shm", "ucx"]
