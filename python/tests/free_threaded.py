"""Needs a free-threaded interpreter. `sh xtask/scripts/python.sh free-threaded` runs these tests."""

import sys

import pytest
from support import run

CHANGES_A_LIST = """
import sys, threading, time, ucrpc

service, recent = ucrpc.Service("demo.Log", typed=True), []

@service.method
def tokens() -> list[int]:
    return recent

def produce():
    while True:
        recent.extend(range(100_000))
        time.sleep(0.005)
        recent.clear()

threading.Thread(target=produce, daemon=True).start()
with ucrpc.Server("auto://127.0.0.1:0", service) as server:
    call = ucrpc.Channel(server.address, timeout=60).bind(tokens)
    for _ in range(100):
        assert all(0 <= it < 100_000 for it in call())
print(sys._is_gil_enabled())
"""


def test_importing_the_package_switches_the_gil_on():
    program = "import sys; print(sys._is_gil_enabled()); import ucrpc; print(sys._is_gil_enabled())"
    done = run(sys.executable, "-c", program)
    assert done.stdout.split() == ["False", "True"]
    assert "to load module 'ucrpc._native'" in done.stderr


@pytest.mark.parametrize(("options", "has_gil"), [([], "True"), (["-X", "gil=0"], "False")])
def test_a_list_that_another_thread_changes_crashes_nothing(options, has_gil):
    assert run(sys.executable, *options, "-c", CHANGES_A_LIST).stdout.strip() == has_gil
