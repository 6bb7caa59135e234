"""Codes on the wire have Linux's numbers on every system."""

import errno
import subprocess
import sys

from ucrpc._core import _errno


def test_the_numbers_are_those_of_linux() -> None:
    ours = {name: number for name, number in vars(_errno).items() if name.startswith("E")}
    assert ours and ours == {name: getattr(errno, name) for name in ours}


def test_the_numbers_of_the_system_do_not_matter() -> None:
    like_macos = "import errno; errno.EAGAIN, errno.ECANCELED = 35, 89"
    program = f"{like_macos}; import ucrpc; print(ucrpc.Unavailable().code, ucrpc.Cancelled().code)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "11 125\n"
