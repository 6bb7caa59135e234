"""`import ucrpc` leaves the slow imports to the first use of a name."""

import pickle

import pytest
from support import run_script

import ucrpc


def test_the_import_loads_no_large_library_and_lists_every_name() -> None:
    run_script("""
        import sys
        before = set(sys.modules)  # On uvloop, asyncio is there from the start.
        import ucrpc
        assert not {"asyncio", "msgspec", "numpy"} & (sys.modules.keys() - before)
        assert set(ucrpc.__all__) <= set(dir(ucrpc)) and not hasattr(ucrpc, "absent")
        from ucrpc import *
        assert NotFound is ucrpc.NotFound and NotFound.__module__ == "ucrpc"
    """)


def test_an_unpickled_channel_prepares_the_package_for_forks() -> None:
    source = """
        import pickle, sys
        channel = pickle.loads(bytes.fromhex(sys.argv[1]))
        channel._reopen()
        assert "ucrpc._fork" in sys.modules
    """
    run_script(source, pickle.dumps(ucrpc.Channel("tcp://127.0.0.1:1")).hex())


@pytest.mark.parametrize("module", ["numpy", "ucrpc._core._logging"])
def test_a_fork_waits_for_the_first_use_in_another_thread(module: str) -> None:
    source = """
        import os, signal, sys, threading, ucrpc
        importing, forking = threading.Event(), threading.Event()
        class Pause:
            def find_spec(self, name, *others):
                if name == sys.argv[1]:
                    importing.set()
                    forking.wait()
        sys.meta_path.insert(0, Pause())
        os.register_at_fork(before=forking.set)
        sys.setswitchinterval(60)

        threading.Thread(target=lambda: ucrpc.Channel).start()
        importing.wait()
        if (pid := os.fork()) == 0:
            signal.alarm(120)
            os._exit(not hasattr(sys.modules["ucrpc._api"], "Channel"))
        assert os.waitpid(pid, 0)[1] == 0
    """
    assert "Exception" not in run_script(source, module).stderr
