"""Runs each Python block of the manual as a program."""

import re
import sys
from pathlib import Path

import pytest
from support import HERE, run

ROOT = HERE.parent.parent


def blocks(page: str, language: str) -> list[str]:
    found = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no block of {language}"
    return found


def test_the_program_of_the_readme_prints_what_it_says(tmp_path: Path) -> None:
    [program] = blocks("README.md", "python")
    (tmp_path / "program.py").write_text(program)
    result = run(sys.executable, "-W", "error", "program.py", cwd=tmp_path)
    assert (result.stdout, result.stderr) == (program.rpartition("# ")[2], "")


@pytest.mark.parametrize("program", blocks("docs/python.md", "python"), ids=lambda program: str(len(program)))
def test_the_programs_of_the_manual_run(program: str, tmp_path: Path) -> None:
    if "store_rpc" in program:
        (tmp_path / "store.proto").write_text(blocks("docs/rpc.md", "protobuf")[0])
        run(sys.executable, "-m", "ucrpc.gen", "store.proto", cwd=tmp_path)
    (tmp_path / "program.py").write_text(program)
    assert run(sys.executable, "-W", "error", "program.py", cwd=tmp_path).stderr == ""
