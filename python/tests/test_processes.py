"""Signals, exits, forks, the GIL and leaks. Each case runs in a process of its own."""

import os
import signal
import sys
from pathlib import Path

import pytest
import servers
from probe_rpc import Note, ProbeClient
from support import PATIENCE, Child, listen_address, run, run_script, start_script, start_server, until

import ucrpc


def test_ctrl_c_interrupts_a_call_and_cancels_its_handler(child: Child) -> None:
    source = """
        import sys, servers, ucrpc
        channel = ucrpc.Channel(sys.argv[1], timeout=None)
        print("calling")
        try:
            channel.bind(servers.hang)()
        except KeyboardInterrupt:
            print("interrupted")
        sys.stdin.read()
    """
    with start_script(source, child.address) as caller, ucrpc.Channel(child.address, timeout=PATIENCE) as channel:
        seen = channel.bind(servers.seen)
        until(lambda: seen() == ["started"])
        caller.process.send_signal(signal.SIGINT)
        assert caller.line() == "interrupted"
        until(lambda: seen() == ["started", "cancelled"])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("moment", ["starting", "serving"])
def test_serve_lets_a_running_call_end(number: int, moment: str) -> None:
    source = """
        import os, sys, threading, time, ucrpc
        signalled, start = threading.Event(), ucrpc.Server.__init__
        if sys.argv[2] == "starting":
            def start_slowly(*arguments):
                start(*arguments)
                signalled.wait()
            ucrpc.Server.__init__ = start_slowly
        service = ucrpc.Service("test.Slow")
        @service.method
        def work(number: int) -> str:
            os.kill(os.getpid(), number)
            signalled.set()
            while not ucrpc.context().stopping:
                time.sleep(0.005)
            time.sleep(0.1)
            return "done"
        print(sys.argv[1])
        ucrpc.serve(sys.argv[1], service)
    """
    with start_script(source, listen_address("unix"), moment) as server:
        channel = ucrpc.Channel(server.address, wait_for_ready=True, timeout=PATIENCE)
        assert channel.bind("test.Slow/work")(number=int(number)) == "done"
        assert server.process.wait(PATIENCE) == 0


@pytest.mark.parametrize("kind", ["plain", "workers", "async"])
def test_a_program_exits_cleanly_with_calls_in_flight(transport: str, kind: str) -> None:
    source = """
        import asyncio, contextlib, sys, threading, numpy as np, servers, ucrpc
        from probe_rpc import AsyncProbeClient, Note, ProbeClient
        server = servers.start(*sys.argv[1:])
        running = threading.Semaphore(0)

        def call():
            client, x = ProbeClient(server.address), np.ones(50_000)
            while True:
                with contextlib.suppress(ucrpc.RpcError):
                    client.echo(Note(), send={"x": x}, into={"x": x.copy()})
                    running.release()

        async def stream():
            with contextlib.suppress(ucrpc.RpcError):
                async for _ in AsyncProbeClient(server.address, timeout=None).count(Note(number=1 << 60)):
                    running.release()

        for target in (call, call, lambda: asyncio.run(stream())):
            threading.Thread(target=target, daemon=True).start()
        for _ in range(50):
            running.acquire()
    """
    for _ in range(20 if os.environ.get("UCRPC_LONG") else 1):
        assert run_script(source, kind, listen_address(transport)).stderr == ""


@pytest.mark.parametrize("place", ["encoder", "loop"])
def test_the_exit_does_not_unwind_a_daemon_thread_through_native_frames(place: str) -> None:
    source = """
        import asyncio, collections, os, sys, threading, time, types, ucrpc
        inside = threading.Event()

        def stay(*_):
            inside.set()
            while True:
                time.sleep(0.001)

        class Value(list):
            __iter__ = stay
        value = collections.ChainMap(Value())

        service = ucrpc.Service("test.Slow")
        @service.method
        def work(value):
            time.sleep(0.2)
        server = ucrpc.Server("tcp://127.0.0.1:0", service)

        async def call():
            await ucrpc.AsyncChannel(server.address).bind(work)(value if sys.argv[1] == "encoder" else 1)
            # The native module has resumed this task.
            stay()

        thread = threading.Thread(target=lambda: asyncio.run(call()), daemon=True)
        thread.start()
        assert inside.wait(30)

        task = f"/proc/self/task/{thread.native_id}"
        class Check:
            def __del__(self, task=task, sleep=time.sleep, access=os.access, write=os.write):
                sleep(0.2)
                write(1, b"parked" if access(task, 0) else b"unwound")

        sys.modules["last"] = types.ModuleType("last")
        sys.modules["last"].check = Check()
    """
    assert run_script(source, place).stdout == "parked"


def test_a_handler_that_never_returns_does_not_prevent_the_exit() -> None:
    run_script("""
        import threading, ucrpc
        service, started = ucrpc.Service("test.Stuck"), threading.Event()
        @service.method
        def stick():
            started.set()
            threading.Event().wait()
        server = ucrpc.Server("tcp://127.0.0.1:0", service)
        threading.Thread(target=ucrpc.Channel(server.address, timeout=None).bind(stick), daemon=True).start()
        started.wait()
        threading.excepthook = lambda _: None
    """)


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_multiprocessing(child: Child, method: str, tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text("""
import multiprocessing, sys, numpy as np, ucrpc
from probe_rpc import Note, ProbeClient

# A forked child inherits this client while it is connected.
client = ProbeClient(sys.argv[1], timeout=60)

def work(number, client=client):
    if number < 0:
        client.fail(Note(text="gone", number=2))
    reply = client.echo(Note(number=number), send={"x": np.full(50_000, number)})
    return reply.message, int(reply.arrays["x"].sum())

if __name__ == "__main__":
    work(0)
    with multiprocessing.get_context(sys.argv[2]).Pool(2) as pool:
        assert pool.map(work, range(8)) == [work(number) for number in range(8)]
        assert pool.apply(work, (3, client)) == work(3)
        try:
            pool.apply(work, (-1,))
        except ucrpc.NotFound as error:
            print(error, error.metadata)
""")
    assert run(sys.executable, program, child.address, method).stdout == "gone {'hint': 'try later'}\n"


def test_an_inherited_stream_raises_and_stays_with_the_parent(child: Child) -> None:
    source = """
        import os, signal, sys, ucrpc
        from probe_rpc import Note, ProbeClient
        stream = ProbeClient(sys.argv[1], timeout=60).count(Note(number=100))
        if (pid := os.fork()) == 0:
            signal.alarm(60)
            try:
                with stream:
                    next(stream)
            except ucrpc.Unavailable:
                os._exit(0)
            os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0 and len(list(stream)) == 100
    """
    run_script(source, child.address)


def test_channels_and_servers_work_under_gevent() -> None:
    source = """
        import gevent.monkey
        gevent.monkey.patch_all()
        import faulthandler, servers
        from probe_rpc import Note, ProbeClient
        faulthandler.dump_traceback_later(60, exit=True)
        for kind in ("plain", "workers", "async"):
            with servers.start(kind, "tcp://127.0.0.1:0") as server, ProbeClient(server.address, timeout=60) as client:
                assert gevent.spawn(client.echo, Note(number=1)).get().message.number == 1
                assert list(client.double([Note(number=1)])) == [Note(number=2)]
    """
    run_script(source)


def test_servers_with_a_loop_leave_no_descriptors_under_gevent() -> None:
    """asyncio's loop gives its thread a hub. uvloop must get none, because it would never run a deferred `os.close`."""
    source = """
        import gevent.monkey
        gevent.monkey.patch_all()
        import faulthandler, gc, os, servers, support
        faulthandler.dump_traceback_later(2 * support.PATIENCE, exit=True)
        def count():
            gc.collect()
            return len(os.listdir("/dev/fd"))
        servers.start("async", "tcp://127.0.0.1:0").close()
        before = count()
        for _ in range(10):
            servers.start("async", "tcp://127.0.0.1:0").close()
        support.until(lambda: count() <= before)
    """
    run_script(source)


def test_forks_under_load(child: Child) -> None:
    source = """
        import os, sys, threading, numpy as np
        from probe_rpc import Note, ProbeClient
        client, x = ProbeClient(sys.argv[1], timeout=60), np.ones(20_000)
        def call():
            while True:
                client.echo(Note(), send={"x": x})
        threading.Thread(target=call, daemon=True).start()
        for _ in range(300 if os.environ.get("UCRPC_LONG") else 20):
            if (pid := os.fork()) == 0:
                sys.exit(0 if client.echo(Note(), send={"x": x}).arrays["x"].all() else 1)
            assert os.waitpid(pid, 0)[1] == 0
    """
    run_script(source, child.address)


@pytest.mark.parametrize("use", ["blocking", "asyncio", "serving", "mistakes"])
def test_forks_while_another_thread_uses_ucrpc_for_the_first_time(transport: str, use: str) -> None:
    """The process forks whenever that thread releases the GIL. Each child needs all that the thread initialises."""
    source = """
        import asyncio, contextlib, os, signal, sys, threading, time, numpy as np, ucrpc, servers, support
        from probe_rpc import AsyncProbeClient, Note, ProbeClient
        address, transport, use = sys.argv[1:]
        send = {"x": np.ones(20_000)}
        def blocking(address=address):
            assert ProbeClient(address, timeout=60).echo(Note(), send=send).arrays["x"].all()
        async def on_loop():
            await asyncio.gather(*(AsyncProbeClient(address, timeout=60).echo(Note(), send=send) for _ in range(2)))
        def serving():
            with servers.start("plain", support.listen_address(transport)) as server:
                blocking(server.address)
        def mistakes():
            for options in [{"timeout": "soon"}, {"key": 1}, {"repeatable": 1}, {"repeatable": np.True_}]:
                with contextlib.suppress(TypeError, ucrpc.Unimplemented):
                    ucrpc.Channel(address, timeout=60).call("no.Such/method", **options)
        first = {"asyncio": lambda: asyncio.run(on_loop())}.get(use) or globals()[use]
        sys.setswitchinterval(60)
        thread, children = threading.Thread(target=first), []
        thread.start()
        while thread.is_alive() and len(children) < 40:
            if (pid := os.fork()) == 0:
                signal.alarm(120)
                first()
                os._exit(0)
            children.append(pid)
            time.sleep(0.0002)
        assert [os.waitpid(pid, 0)[1] for pid in children] == [0] * len(children)
    """
    with start_server("async", listen_address(transport)) as server:
        run_script(source, server.address, transport, use)


@pytest.mark.parametrize("kind", ["plain", "workers", "async"])
def test_a_server_forks_and_dies(transport: str, kind: str) -> None:
    source = """
        import os, signal, sys, ucrpc
        def fork_and_die():
            if os.fork() == 0:
                sys.stdin.read()
                os._exit(0)
            os.kill(os.getpid(), signal.SIGKILL)
        async def on_loop():
            fork_and_die()
        on_loop.__name__ = "fork_and_die"
        service = ucrpc.Service("test.Mortal")
        service.method(on_loop if sys.argv[1] == "async" else fork_and_die)
        server = ucrpc.Server(sys.argv[2], service, workers=int(sys.argv[1] == "workers"))
        print(server.address)
        server.wait()
    """
    with start_script(source, kind, listen_address(transport)) as server:
        with pytest.raises(ucrpc.Unavailable):
            ucrpc.Channel(server.address, timeout=PATIENCE).bind("test.Mortal/fork_and_die")()
        server.process.wait()
        with servers.start("plain", server.address), ProbeClient(server.address, timeout=PATIENCE) as client:
            client.echo(Note())


def test_a_child_keeps_what_its_parent_has_received(child: Child) -> None:
    source = """
        import os, sys, numpy as np
        from probe_rpc import Note, ProbeClient
        client = ProbeClient(sys.argv[1], timeout=60)
        reply = client.echo(Note(), send={"x": np.full(200_000, 1)})
        kept = [reply.arrays["x"], reply.views["x"]]
        reader, writer = os.pipe()
        if (pid := os.fork()) == 0:
            os.read(reader, 1)
            sys.exit(0 if all((array == 1).all() for array in kept) else 1)
        del reply, kept
        for _ in range(20):
            client.echo(Note(), send={"x": np.full(200_000, 2)})
        os.write(writer, b"x")
        assert os.waitpid(pid, 0)[1] == 0
    """
    run_script(source, child.address)


def test_the_threads_of_ucrpc_work_while_python_keeps_the_gil() -> None:
    source = """
        import ctypes, logging, ucrpc
        logging.getLogger("ucrpc").setLevel(1)
        logging.getLogger("ucrpc").propagate = False
        service = ucrpc.Service("test.Greedy")
        @service.raw
        def send(message, cx):
            cx.send({"x": bytes(1 << 20)})
            return b""
        @service.raw
        def keep_gil(message, cx):
            ctypes.PyDLL(None).pause()
        server = ucrpc.Server("auto://127.0.0.1:0", service, workers=1, max_concurrency=1)
        print(server.address)
        server.wait()
    """
    with start_script(source) as server, ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
        kept = channel.call("test.Greedy/send").views
        with pytest.raises(ucrpc.DeadlineExceeded):
            channel.call("test.Greedy/keep_gil", timeout=2)
        del kept
        # Accepting, cancelling, logging, refusing and dropping Python's buffers all happen without the GIL.
        with pytest.raises(ucrpc.Unimplemented):
            ucrpc.Channel(server.address, timeout=PATIENCE).call("test.Greedy/other")


LEAK_CASES = [("shm", "async"), *([("tcp", "plain"), ("tcp", "workers")] if os.environ.get("UCRPC_LONG") else [])]


@pytest.mark.parametrize(("transport", "kind"), LEAK_CASES)
def test_memory_and_descriptors_do_not_grow_with_the_calls(transport: str, kind: str) -> None:
    source = """
        import asyncio, contextlib, faulthandler, os, sys, numpy as np, ucrpc
        from probe_rpc import AsyncProbeClient, Note, ProbeClient
        address, server, kind = sys.argv[1:]
        blocking = ProbeClient(address, timeout=60)
        for_asyncio = AsyncProbeClient(address, timeout=60)
        x = np.ones(9000)

        async def hundred():
            await asyncio.gather(*(for_asyncio.echo(Note()) for _ in range(95)))
            await for_asyncio.echo(Note(), send={"x": x})
            blocking.echo(Note(), send={"x": x}, into={"x": x.copy()})
            blocking.echo(Note(), metadata={"trace": "t"})
            list(blocking.count(Note(number=2)))
            with contextlib.suppress(ucrpc.NotFound):
                blocking.fail(Note(number=2))

        def usage(pid):
            status = dict(line.split(":", 1) for line in open(f"/proc/{pid}/status"))
            return np.array([int(status["RssAnon"].split()[0]), len(os.listdir(f"/proc/{pid}/fd"))])

        async def repeat(times):
            for _ in range(times):
                # Only a round that hangs ends the child, however long all of them take.
                faulthandler.dump_traceback_later(120, exit=True)
                await hundred()

        async def main():
            await repeat(100)
            before = [usage(os.getpid()), usage(server)]
            await repeat(1000 if os.environ.get("UCRPC_LONG") else 100)
            for kilobytes, descriptors in np.subtract([usage(os.getpid()), usage(server)], before):
                # This notices a leak of 260 bytes a call, and in the long run the smallest allocation.
                assert kilobytes < 2500 and descriptors <= 0, (kilobytes, descriptors)

        asyncio.run(main())
    """
    with start_server(kind, listen_address(transport)) as server:
        run_script(source, server.address, str(server.process.pid), kind, timeout=None)


def test_servers_channels_and_loops_leave_nothing_behind() -> None:
    run_script("""
        import asyncio, gc, os, threading, servers, support
        from probe_rpc import AsyncProbeClient, Note
        def use():
            for kind in ("plain", "workers", "async"):
                with servers.start(kind, "tcp://127.0.0.1:0") as server:
                    asyncio.run(AsyncProbeClient(server.address, timeout=60).echo(Note()))
        def usage():
            gc.collect()
            return len(os.listdir("/proc/self/fd")), threading.active_count()
        use()
        descriptors, threads = usage()
        for _ in range(10):
            use()
        support.until(lambda: usage()[0] <= descriptors and usage()[1] <= threads)
    """)
