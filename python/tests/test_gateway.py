"""Relays, request ids, and the operations on a cluster."""

import asyncio
import contextlib
import contextvars
import itertools
import pickle
import socket
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from google.protobuf.wrappers_pb2 import UInt32Value
from probe_rpc import Note, ProbeClient
from servers import Plain
from support import PATIENCE, listen_address, run_script, start_script, start_server, until

import ucrpc

ANYWHERE = "tcp://127.0.0.1:0"


class Worker:
    def __init__(self, name: str = "worker"):
        self.name = name
        self.has_left = threading.Event()

    def who(self) -> str:
        return self.name

    def seen(self) -> tuple[str | None, dict[str, str], str | None]:
        cx = ucrpc.context()
        return cx.request_id, dict(cx.metadata), cx.identity

    def negate(self, state: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
        return {name: -array for name, array in state.items()}

    def names(self) -> Iterator[str]:
        try:
            while True:
                yield self.name
        finally:
            self.has_left.set()


def serve(worker: Worker, address: str = ANYWHERE, **options: Any) -> ucrpc.Server:
    return ucrpc.Server(address, ucrpc.Service.of(worker, "test.Worker"), **options)


def proxy(target: str | ucrpc.Channel, **options: Any) -> Worker:
    channel = ucrpc.Channel(target, timeout=PATIENCE) if isinstance(target, str) else target
    return channel.proxy(Worker, "test.Worker", **options)


def relay(target: str, address: str = ANYWHERE, **options: Any) -> ucrpc.Server:
    return ucrpc.Server(address, fallback=ucrpc.Channel(target, timeout=PATIENCE), **options)


@contextlib.contextmanager
def cluster(*names: str) -> Iterator[dict[str, str]]:
    """Gives each worker's address by its name."""
    with contextlib.ExitStack() as stack:
        yield {name: stack.enter_context(serve(Worker(name))).address for name in names}


def test_each_kind_of_call_passes_a_relay(transport: str) -> None:
    with (
        ucrpc.Server(listen_address(transport), Plain()) as worker,
        relay(worker.address, listen_address(transport)) as gateway,
        ProbeClient(gateway.address, timeout=PATIENCE) as probe,
    ):
        sent = np.arange(12, dtype="float16").reshape(3, 4)
        reply = probe.echo(Note(text="a"), send={"k": sent}, metadata={"trace": "t"})
        assert (reply.message.text, reply.metadata["trace"]) == ("a", "t")
        np.testing.assert_array_equal(reply.arrays["k"], sent, strict=True)

        notes = [Note(number=number) for number in range(500)]
        assert list(probe.count(Note(number=500))) == notes
        assert probe.sum(notes).message.number == sum(range(500))
        assert [it.number for it in probe.double(notes)] == list(range(0, 1000, 2))
        assert 0 < probe.time_left(Note(), timeout=50).message.number <= 50_000

        with pytest.raises(ucrpc.NotFound, match="gone") as raised:
            probe.fail(Note(number=-5, text="gone"))
        assert raised.value.detail(UInt32Value) == UInt32Value(value=5)
        with pytest.raises(ucrpc.NotFound, match="late"):
            list(probe.count(Note(number=3, text="late")))


@pytest.mark.usefixtures("size")
def test_named_arrays_pass_a_relay_whole_and_in_pieces(transport: str) -> None:
    state = {f"layers.{n}": np.full((300, 1000), n, "float32") for n in range(8)}
    with (
        serve(Worker(), listen_address(transport)) as worker,
        relay(worker.address, listen_address(transport)) as gateway,
    ):
        negated = proxy(gateway.address).negate(state)
    assert negated.keys() == state.keys()
    for name, array in state.items():
        np.testing.assert_array_equal(negated[name], -array, strict=True)


def test_a_relay_tells_an_empty_file_from_a_missing_attachment(tmp_path: Path) -> None:
    files, target = ucrpc.Service("test.Files"), tmp_path / "target"

    @files.raw
    def get(attaches: bytes, cx: ucrpc.Context) -> bytes:
        if attaches:
            cx.send(attachment=b"")
        return b"text"

    target.write_bytes(b"old")
    with ucrpc.Server(ANYWHERE, files) as worker, relay(worker.address) as gateway:
        channel = ucrpc.Channel(gateway.address, timeout=PATIENCE)
        with pytest.raises(ucrpc.FailedPrecondition, match="no attachment"):
            channel.call("test.Files/get", into=ucrpc.File(target))
        assert target.read_bytes() == b"old"
        channel.call("test.Files/get", b"yes", into=ucrpc.File(target))
        assert target.read_bytes() == b""


def test_a_limit_of_the_gateways_channel_is_not_blamed_on_the_caller() -> None:
    with (
        serve(Worker("w" * (1 << 20))) as worker,
        ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(worker.address, max_message=1 << 16)) as gateway,
        pytest.raises(ucrpc.ResourceExhausted, match="a relay, as the client"),
    ):
        proxy(gateway.address).who()


def test_a_caller_that_leaves_cancels_the_worker() -> None:
    with serve(worker := Worker()) as server, relay(server.address) as gateway:
        names = proxy(gateway.address).names()
        assert next(names) == "worker"
        del names
        assert worker.has_left.wait(PATIENCE)


def test_a_gateways_idle_timeout_covers_a_worker_that_never_opens_its_stream() -> None:
    class Hung(Worker):
        def names(self) -> Iterator[str]:
            self.has_left.wait()
            return iter([])

    with (
        serve(worker := Hung()) as server,
        ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(server.address, timeout=None, idle_timeout=0.1)) as gateway,
    ):
        try:
            with pytest.raises(ucrpc.DeadlineExceeded, match="behind a relay"):
                next(proxy(gateway.address).names())
        finally:
            worker.has_left.set()


def test_a_gateways_idle_timeout_spares_a_call_in_pieces() -> None:
    class Slow(Worker):
        def negate(self, state: dict[str, np.ndarray]) -> dict[str, np.ndarray]:
            time.sleep(0.3)
            return {"count": np.array([len(state)])}

    # So many arrays travel in pieces.
    state = dict.fromkeys(map(str, range(10_001)), np.zeros(1))
    with (
        serve(Slow()) as server,
        ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(server.address, timeout=PATIENCE, idle_timeout=0.01)) as gateway,
    ):
        assert proxy(gateway.address).negate(state)["count"] == len(state)


def test_a_relay_serves_while_its_process_holds_the_gil() -> None:
    """The gateway reads its standard input through `PyDLL`, which keeps the GIL."""
    source = """
        import ctypes, sys, ucrpc
        own = ucrpc.Service("test.Own")

        @own.method
        def nothing() -> None: ...

        with ucrpc.Server("tcp://127.0.0.1:0", own, fallback=ucrpc.Channel(sys.argv[1])) as server:
            libc, line = ctypes.PyDLL(None), server.address.encode() + b"\\n"
            sys.setswitchinterval(1000)
            libc.write(1, line, len(line))
            libc.getchar()
    """
    with serve(Worker()) as worker, start_script(source, worker.address) as gateway:
        remote = proxy(gateway.address)
        assert [remote.who() for _ in range(20)] == list(itertools.islice(remote.names(), 20)) == ["worker"] * 20


def test_an_async_server_relays_beside_its_own_services() -> None:
    async def main(target: str) -> tuple[str, str]:
        own = ucrpc.Service.of(Worker("own"), "test.Own")
        async with (
            ucrpc.AsyncServer(ANYWHERE, own, fallback=ucrpc.AsyncChannel(target)) as gateway,
            ucrpc.AsyncChannel(gateway.address, timeout=PATIENCE) as channel,
        ):
            return await channel.bind("test.Own/who")(), await channel.bind("test.Worker/who")()

    with serve(Worker()) as worker:
        assert asyncio.run(main(worker.address)) == ("own", "worker")


def test_a_worker_sees_the_gateways_current_token_and_none_of_the_callers() -> None:
    def name(credentials: bytes, _: ucrpc.Context) -> str:
        return credentials.decode()

    token = [b"first"]
    with serve(Worker(), authenticator=name) as worker:
        channel = ucrpc.Channel(worker.address, credentials=lambda: token[0])
        with ucrpc.Server(ANYWHERE, fallback=channel, authenticator=name) as gateway:
            channel.close()
            caller = ucrpc.Channel(gateway.address, credentials=b"ada", timeout=PATIENCE)
            remote = proxy(caller, metadata={"authorization": "secret", "tenant": "t"}, request_id="order-17")
            assert remote.seen() == ("order-17", {"tenant": "t"}, "first")
            token[0] = b"second"
            until(lambda: remote.seen()[2] == "second")


def test_a_call_with_another_token_does_not_change_that_of_relayed_calls() -> None:
    token = contextvars.ContextVar("token", default=b"gateway")
    with serve(Worker(), authenticator=lambda credentials, _: credentials.decode()) as worker:
        channel = ucrpc.Channel(worker.address, credentials=token.get, timeout=PATIENCE)
        with ucrpc.Server(ANYWHERE, fallback=channel) as gateway:
            relayed = proxy(ucrpc.Channel(gateway.address, timeout=PATIENCE))
            token.set(b"admin")
            for _ in range(3):
                assert (proxy(channel).seen()[2], relayed.seen()[2]) == ("admin", "gateway")


def test_a_gateway_renews_its_token_in_the_context_in_which_it_was_made() -> None:
    user, number = contextvars.ContextVar("user", default=b"guest"), [1]
    user.set(b"gateway")
    with serve(Worker(), authenticator=lambda credentials, _: credentials.decode()) as worker:
        channel = ucrpc.Channel(worker.address, credentials=lambda: b"%s %d" % (user.get(), number[0]))
        with ucrpc.Server(ANYWHERE, fallback=channel) as gateway:
            relayed = proxy(ucrpc.Channel(gateway.address, timeout=PATIENCE))
            number[0] = 2
            until(lambda: relayed.seen()[2] != "gateway 1")
            assert relayed.seen()[2] == "gateway 2"


async def _admit(credentials: bytes, _: ucrpc.Context) -> str:
    return "anybody"


@pytest.mark.parametrize("options", [{}, {"authenticator": _admit}], ids=["on threads", "on a loop"])
def test_servers_with_one_fallback_relay_as_their_own_makers(options: Any) -> None:
    token = contextvars.ContextVar("token", default=b"guest")
    with serve(Worker(), authenticator=lambda credentials, _: credentials.decode()) as worker:
        channel = ucrpc.Channel(worker.address, credentials=token.get)
        token.set(b"ada")
        with ucrpc.Server(ANYWHERE, fallback=channel, **options) as of_ada:
            token.set(b"bob")
            with ucrpc.Server(ANYWHERE, fallback=channel, **options) as of_bob:
                remotes = [proxy(ucrpc.Channel(it.address, timeout=PATIENCE)) for it in (of_ada, of_bob)]
                assert [remote.seen()[2] for remote in remotes * 3] == ["ada", "bob"] * 3


def test_a_gateway_never_takes_the_token_of_its_makers_thread() -> None:
    local, number = threading.local(), [1]
    local.user = b"admin"

    def token() -> bytes:
        return b"%s %d" % (getattr(local, "user", b"gateway"), number[0])

    with serve(Worker(), authenticator=lambda credentials, _: credentials.decode()) as worker:
        with ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(worker.address, credentials=token)) as gateway:
            relayed = proxy(ucrpc.Channel(gateway.address, timeout=PATIENCE))
            assert relayed.seen()[2] == "gateway 1"
            number[0] = 2
            until(lambda: relayed.seen()[2] == "gateway 2")

        with pytest.raises(AttributeError, match="user"):
            ucrpc.Server(ANYWHERE, fallback=ucrpc.Channel(worker.address, credentials=lambda: local.user))


def test_a_gateway_whose_function_blocks_delays_no_other_ones_token() -> None:
    blocks, has_blocked, may_go, token = threading.Event(), threading.Event(), threading.Event(), [b"first"]

    def slow() -> bytes:
        if blocks.is_set():
            has_blocked.set()
            may_go.wait(2 * PATIENCE)
        return b"slow"

    with contextlib.ExitStack() as stack:
        stack.callback(may_go.set)
        worker = stack.enter_context(serve(Worker(), authenticator=lambda credentials, _: credentials.decode()))
        channels = [ucrpc.Channel(worker.address, credentials=it) for it in (slow, lambda: token[0])]
        _, quick = [stack.enter_context(ucrpc.Server(ANYWHERE, fallback=it)) for it in channels]
        blocks.set()
        assert has_blocked.wait(PATIENCE)
        token[0] = b"second"
        relayed = proxy(ucrpc.Channel(quick.address, timeout=PATIENCE))
        until(lambda: relayed.seen()[2] == "second")


def test_a_gateway_that_cannot_listen_stops_renewing_its_token() -> None:
    before = set(threading.enumerate())
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(OSError, match="in use") as raised:
            ucrpc.Server(address, fallback=ucrpc.Channel(address, credentials=lambda: b"ada"))
    until(lambda: all(it.name != "ucrpc-credentials" for it in set(threading.enumerate()) - before))
    assert raised.tb is not None, "the traceback has held the server meanwhile"


def test_other_greenlets_run_while_a_gateway_waits_for_its_first_token() -> None:
    source = """
        import gevent.monkey
        gevent.monkey.patch_all()
        import faulthandler, threading, ucrpc
        faulthandler.dump_traceback_later(60, exit=True)
        login = threading.Lock()
        def log_in():
            with login:
                gevent.sleep(0.2)
        def token():
            with login:
                return b"ada"
        gevent.spawn(log_in)
        gevent.sleep(0)
        assert login.locked()
        ucrpc.Server("tcp://127.0.0.1:0", fallback=ucrpc.Channel("tcp://127.0.0.1:1", credentials=token)).close()
    """
    run_script(source)


def test_sessions_stay_on_their_workers() -> None:
    with cluster("a", "b", "c") as workers:
        ring = ucrpc.Channel([*workers.values()], balance="c_murmurhash", timeout=PATIENCE)
        with ucrpc.Server(ANYWHERE, fallback=ring, route_by="session") as gateway:
            channel = ucrpc.Channel(gateway.address, timeout=PATIENCE)
            for session in map(str, range(30)):
                remote = proxy(channel, metadata={"session": session})
                assert remote.who() == next(remote.names()) == proxy(ring, key=session).who()
            assert {proxy(channel).who() for _ in range(200)} == workers.keys()


@pytest.mark.parametrize(
    ("of_channel", "of_server", "text"),
    [
        ({}, {"interceptors": [lambda *_: contextlib.nullcontext()]}, "bypass the interceptors"),
        ({"interceptors": [lambda *_: contextlib.nullcontext()]}, {}, "cannot have interceptors"),
        ({"metadata": {"a": "b"}}, {}, "or metadata"),
        ({}, {"route_by": "session"}, "c_murmurhash"),
        ({"balance": "c_murmurhash"}, {}, "give the server route_by"),
        ({}, {"route_by": "session", "fallback": None}, "needs fallback"),
    ],
)
def test_an_option_that_a_relay_would_ignore_is_refused(of_channel: Any, of_server: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        ucrpc.Server(ANYWHERE, **{"fallback": ucrpc.Channel("tcp://127.0.0.1:1", **of_channel), **of_server})


def test_nested_calls_inherit_the_request_id() -> None:
    with serve(Worker()) as worker:
        inner, outer = ucrpc.Channel(worker.address, timeout=PATIENCE), ucrpc.Service("test.Outer")

        @outer.method
        def ids() -> list[str | None]:
            with ucrpc.detached():
                detached = proxy(inner).seen()[0]
            later = ucrpc.future(proxy(inner).seen).result()[0]
            return [proxy(inner).seen()[0], later, proxy(inner, request_id="own").seen()[0], detached]

        with ucrpc.Server(ANYWHERE, outer) as server, ucrpc.Channel(server.address, timeout=PATIENCE) as channel:
            assert channel.bind(ids, request_id="é-17")() == ["é-17", "é-17", "own", None]
            assert channel.bind(ids)() == [None, None, "own", None]
    assert ucrpc.Context(request_id="test").request_id == "test"


def test_an_error_names_the_server_of_its_own_channel() -> None:
    with start_server("async", ANYWHERE) as worker, relay(worker.address) as gateway:
        direct, relayed = (ProbeClient(it.address, timeout=PATIENCE) for it in (worker, gateway))
        with pytest.raises(ucrpc.NotFound) as raised:
            direct.fail(Note(number=-5))
        assert raised.value.server == pickle.loads(pickle.dumps(raised.value)).server == worker.address

        streams = {
            worker.address: direct.count(Note(number=1 << 40)),
            gateway.address: relayed.count(Note(number=1 << 40)),
        }
        worker.process.kill()
        for address, stream in streams.items():
            with pytest.raises(ucrpc.Unavailable) as broken:
                all(stream)
            assert broken.value.server == address
        assert "relay" in broken.value.message
        assert worker.address.rpartition("/")[2] not in broken.value.message
    assert ucrpc.NotFound().server is None


def test_a_gateways_log_names_the_callers_method_as_text(caplog: pytest.LogCaptureFixture) -> None:
    with serve(Worker()) as worker, relay(worker.address) as gateway:
        worker.close(0)
        with pytest.raises(ucrpc.Unavailable):
            ucrpc.Channel(gateway.address, timeout=PATIENCE).call("test.Worker/who%s\nERROR")
        until(lambda: any(r"method=test.Worker/who%s\nERROR " in it and worker.address in it for it in caplog.messages))


def test_a_channel_lists_its_servers_and_calls_each(tmp_path: Path) -> None:
    with cluster("a", "b") as workers, serve(Worker("dead")) as dead:
        dead.close()
        listing = tmp_path / "servers"
        listing.write_text(f"{workers['a']} zone=a\n{workers['a']} zone=b\n{workers['b']}\n{dead.address}\n")
        channel = ucrpc.Channel(f"file://{listing}", timeout=PATIENCE)
        tags = {it.address: sorted(it.tags) for it in channel.servers()}
        assert tags == {workers["a"]: ["zone=a", "zone=b"], workers["b"]: [], dead.address: []}

        for name, address in workers.items():
            remote = proxy(channel, server=address)
            assert {remote.who() for _ in range(10)} == {next(remote.names())} == {name}
            assert proxy(channel, server=address.removeprefix("tcp://")).who() == name
        with pytest.raises(ucrpc.Unavailable) as raised:
            proxy(channel, server=dead.address).who()
        assert (raised.value.server, raised.value.did_not_run) == (dead.address, True)
        assert {it.address: it.transport for it in channel.servers()} == {
            **dict.fromkeys(tags, "tcp"),
            dead.address: None,
        }

        (tmp_path / "new").write_text(workers["b"])
        (tmp_path / "new").replace(listing)
        until(lambda: [it.address for it in channel.servers()] == [workers["b"]])
        with pytest.raises(ucrpc.Unavailable):
            proxy(channel, server=workers["a"]).who()

        for addresses in ([workers["a"]], sorted(workers.values())):
            listed = asyncio.run(ucrpc.AsyncChannel(addresses).servers())
            assert [it.address for it in listed] == addresses
            assert proxy(ucrpc.Channel(addresses, timeout=PATIENCE), server=workers["a"]).who() == "a"


def test_a_list_that_cannot_be_read_is_an_error_and_not_empty(tmp_path: Path) -> None:
    with pytest.raises(ucrpc.Unavailable, match="absent"):
        ucrpc.Channel(f"file://{tmp_path}/absent", timeout=PATIENCE).servers()


@pytest.mark.parametrize("why", ["has no server", "No such file"])
def test_a_list_that_is_out_of_date_is_an_error_until_it_is_current(tmp_path: Path, why: str) -> None:
    def publish(*addresses: str) -> None:
        (tmp_path / "new").write_text("\n".join(addresses))
        (tmp_path / "new").replace(listing)

    def listed() -> list[str] | str:
        try:
            return [it.address for it in channel.servers()]
        except ucrpc.Unavailable as error:
            return error.message

    listing = tmp_path / "servers"
    with cluster("a", "b") as workers:
        publish(workers["a"])
        channel = ucrpc.Channel(f"file://{listing}", timeout=PATIENCE)
        assert listed() == [workers["a"]]

        (publish if why == "has no server" else listing.unlink)()
        until(lambda: why in listed())
        assert proxy(channel).who() == "a"

        publish(*workers.values())
        until(lambda: listed() == sorted(workers.values()))


def test_a_gateway_has_metrics_of_its_workers_and_streams() -> None:
    def metric(name: str) -> list[str]:
        with urllib.request.urlopen(gateway.address.replace("tcp", "http") + "/metrics", timeout=PATIENCE) as reply:
            lines = reply.read().decode().splitlines()
        return [line.split()[-1] for line in lines if line.startswith(name + "{")]

    with serve(Worker()) as worker, relay(worker.address, http=True) as gateway:
        remote = proxy(gateway.address)
        assert remote.who() == "worker"
        assert metric("ucrpc_channel_servers_down") == ["0"]

        assert list(itertools.islice(remote.names(), 3)) == ["worker"] * 3
        until(lambda: metric("ucrpc_server_first_message_seconds_count") == ["1"])

        worker.close(0)

        def is_counted() -> bool:
            with pytest.raises(ucrpc.Unavailable):
                remote.who()
            return metric("ucrpc_channel_servers_down") == ["1"]

        until(is_counted)


def test_a_registration_lasts_until_it_is_closed_or_its_program_ends(etcd: str) -> None:
    name = f"etcd://{etcd}/services/llm"
    with cluster("a", "b") as workers, ucrpc.register(name, workers["a"] + " zone=a", lease=600):
        channel = ucrpc.Channel(name, timeout=PATIENCE)

        def listed() -> dict[str, list[str]]:
            return {it.address: it.tags for it in ucrpc.Channel(name, timeout=PATIENCE).servers()}

        with ucrpc.register(name, workers["b"], lease=600):
            assert listed() == {workers["a"]: ["zone=a"], workers["b"]: []}
            until(lambda: proxy(channel).who() == "b")
        until(lambda: listed().keys() == {workers["a"]})

        # Neither the dropped result nor the end of a forked child removes the entry.
        source = """
            import os, sys, ucrpc
            ucrpc.register(sys.argv[1], sys.argv[2], lease=600)
            if os.fork() == 0:
                sys.exit()
            os.wait()
            assert len(ucrpc.Channel(sys.argv[1], timeout=60).servers()) == 2
        """
        run_script(source, name, workers["b"])
        until(lambda: listed().keys() == {workers["a"]})

    with pytest.raises(OSError, match="register an address of this host"):
        ucrpc.register(name, "auto://0.0.0.0:8000")


def test_readiness_needs_the_program_and_a_whole_model() -> None:
    def is_ready() -> bool:
        try:
            with urllib.request.urlopen(server.address.replace("tcp", "http") + "/readyz", timeout=PATIENCE):
                return True
        except urllib.error.HTTPError as error:
            error.close()
            return False

    model, state = ucrpc.Service("test.Model"), np.zeros(4)

    @model.method(into=lambda: {"weights": state})
    def load(weights: np.ndarray) -> None:
        if not weights.any():
            raise ucrpc.InvalidArgument

    with ucrpc.Server(ANYWHERE, model, http=True) as server:
        push = ucrpc.Channel(server.address, timeout=PATIENCE).bind(load)
        assert is_ready()
        server.set_ready(False)
        push(np.ones(4))
        assert not is_ready()

        with pytest.raises(ucrpc.InvalidArgument):
            push(np.zeros(4))
        server.set_ready()
        assert not is_ready()
        push(np.ones(4))
        until(is_ready)
