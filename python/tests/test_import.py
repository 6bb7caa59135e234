"""`import ucrpc` leaves the slow imports to the first use of a name."""

import pickle
from pathlib import Path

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


def test_a_generated_module_prepares_the_package_for_forks() -> None:
    run_script("import sys, probe_rpc; assert 'ucrpc._fork' in sys.modules")


def test_the_pickles_of_version_0_2_load() -> None:
    """Version 0.2.0 has pickled this dictionary. Loading it is the first use of the package."""
    source = """
        import pathlib, pickle, sys
        old = pickle.loads(pathlib.Path(sys.argv[1]).read_bytes())
        assert "ucrpc._fork" in sys.modules
        import ucrpc
        kinds = ["Channel", "AsyncChannel", "Reply", "File", "Attached", "ClientCall", "NotFound"]
        assert all(type(old[it]) is getattr(ucrpc, it) for it in kinds)
        assert old["Reply"].metadata == {"key": "value"} and old["Reply"].arrays["x"].tolist() == [1, 2]
        assert old["bfloat16"].dtype.name == "bfloat16"
        assert type(old["client"].channel) is ucrpc.Channel and old["client"].channel.stats.calls == 0

        service = ucrpc.Service("test.Sequence")
        @service.method
        def count(value: int) -> int:
            return value + int(ucrpc.context().metadata["add"])
        with ucrpc.Server("mem://pickles", service):
            assert old["Channel"].bind(count)(1) == old["proxy"].count(1) == 3
    """
    run_script(source, str(Path(__file__).with_name("version-0.2.pickle")))
