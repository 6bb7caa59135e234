"""What a channel adds to each call: interceptors, default metadata and a token that changes."""

import asyncio
import contextlib
import contextvars
import errno
import pickle
import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import PATIENCE, listen_address, run_script
from test_manual import blocks

import ucrpc

ENDLESS = Note(number=1 << 60)
mirror = ucrpc.Service("test.Mirror")


@mirror.method
def metadata(x: np.ndarray[Any, Any] | None = None) -> dict[str, str]:
    return ucrpc.context().metadata


@mirror.method
def identity() -> str | None:
    return ucrpc.context().identity


@mirror.method
def traces() -> Iterator[str]:
    yield ucrpc.context().metadata["trace"]


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with ucrpc.Server(listen_address("tcp"), servers.Async(), servers.control, mirror) as server:
        yield server.address


class Recorder:
    """An interceptor that adds the metadata "trace", and notes how each call ends."""

    def __init__(self) -> None:
        self.ends: list[str] = []

    @contextlib.contextmanager
    def __call__(self, method: str, call: ucrpc.ClientCall) -> Iterator[None]:
        call.metadata["trace"] = name = method.rpartition("/")[2]
        try:
            yield
        except BaseException as error:
            self.ends.append(f"{name} {type(error).__name__}")
            raise
        self.ends.append(name)

    def take(self) -> list[str]:
        ends, self.ends = self.ends, []
        return ends


def test_an_interceptor_encloses_each_kind_of_blocking_call(address: str) -> None:
    seen = Recorder()
    with ProbeClient(address, interceptors=[seen], timeout=PATIENCE) as client:
        assert client.echo(Note()).metadata == client.channel.call("/probe.Probe/Echo").metadata == {"trace": "Echo"}
        assert ucrpc.future(client.echo, Note()).result().metadata == {"trace": "Echo"}
        assert client.sum([Note(number=2)]).message.number == 2
        with pytest.raises(ucrpc.NotFound):
            client.fail(Note(number=errno.ENOENT))
        assert seen.take() == ["Echo", "Echo", "Echo", "Sum", "Fail NotFound"]

        stream = client.count(Note(number=2))
        assert (next(stream).number, seen.ends) == (0, [])
        assert len(list(stream)) == len(list(client.double([Note()]))) == 1
        stream.close()
        assert list(client.channel.bind(traces)()) == ["traces"]
        with pytest.raises(ucrpc.NotFound):
            list(client.count(Note(number=1, text="end")))
        assert seen.take() == ["Count", "Double", "traces", "Count NotFound"]

        with client.count(ENDLESS) as closed:
            next(closed)
        assert seen.take() == ["Count Cancelled"]
        next(client.count(ENDLESS))
        with pytest.raises(ucrpc.Unimplemented):
            client.channel.stream("no.Such/stream")()
        assert seen.take() == ["Count Cancelled", "stream Unimplemented"]


def test_the_same_interceptor_encloses_each_kind_of_call_on_asyncio(address: str) -> None:
    async def main() -> None:
        async with AsyncProbeClient(address, interceptors=[seen], timeout=PATIENCE) as client:
            assert (await client.channel.call("probe.Probe/Echo")).metadata == {"trace": "Echo"}
            assert await client.channel.bind("test.Mirror/metadata")() == {"trace": "metadata"}
            assert (await client.sum([Note(number=2)])).message.number == 2
            with pytest.raises(ucrpc.NotFound):
                await client.fail(Note(number=errno.ENOENT))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.channel.bind(servers.hang)(), 0.01)
            assert seen.take() == ["Echo", "metadata", "Sum", "Fail NotFound", "hang Cancelled"]

            assert [it async for it in client.channel.bind(traces)()] == ["traces"]
            with pytest.raises(ucrpc.NotFound):
                _ = [it async for it in client.count(Note(number=1, text="end"))]
            with pytest.raises(ucrpc.Unimplemented):
                await anext(client.channel.stream("no.Such/stream")())
            assert seen.take() == ["traces", "Count NotFound", "stream Unimplemented"]

            async with client.count(ENDLESS) as stream:
                await anext(stream)
                assert seen.ends == []
            client.count(ENDLESS)
            assert seen.take() == ["Count Cancelled"] * 2

    seen = Recorder()
    asyncio.run(main())


@pytest.mark.usefixtures("size")
def test_an_interceptor_encloses_a_bound_function_once(address: str) -> None:
    seen = Recorder()
    with ucrpc.Channel(address, interceptors=[seen], timeout=PATIENCE) as channel:
        remote = channel.bind(metadata, metadata={"own": "1"})
        expected = {"own": "1", "trace": "metadata"}
        assert remote() == remote(np.ones(100_000)) == ucrpc.future(remote, np.ones(3)).result() == expected
        assert seen.ends == ["metadata"] * 3


def test_interceptors_nest_and_may_refuse_or_replace_but_not_suppress(address: str) -> None:
    @contextlib.contextmanager
    def inner(method: str, call: ucrpc.ClientCall) -> Iterator[None]:
        assert method == "probe.Probe/" + call.metadata["trace"]
        if "refuse" in call.metadata:
            raise ucrpc.PermissionDenied
        try:
            yield
        except ucrpc.NotFound as error:
            if "replace" in call.metadata:
                raise KeyError from error

    outer = Recorder()
    with ProbeClient(address, interceptors=[outer, inner], timeout=PATIENCE) as client:
        for key, expected in [("refuse", ucrpc.PermissionDenied), ("replace", KeyError), ("other", ucrpc.NotFound)]:
            with pytest.raises(expected):
                client.fail(Note(number=errno.ENOENT), metadata={key: ""})
            with pytest.raises(expected):
                list(client.count(Note(text="end"), metadata={key: ""}))
            assert outer.take() == [f"Fail {expected.__name__}", f"Count {expected.__name__}"]
        assert client.channel.stats.calls == 4


def test_an_interceptor_sets_the_timeout_and_keeps_its_variables_to_itself(address: str) -> None:
    span = contextvars.ContextVar("span", default="outside")

    @contextlib.contextmanager
    def limit(method: str, call: ucrpc.ClientCall) -> Iterator[None]:
        call.timeout = 10 * (call.timeout or 100)
        token = span.set("inside")
        yield
        span.reset(token)

    with ProbeClient(address, interceptors=[limit]) as client:
        assert 900_000 < ucrpc.future(client.time_left, Note()).result().message.number <= 1_000_000
        assert 1_900_000 < client.time_left(Note(), timeout=200).message.number <= 2_000_000
        assert [span.get() for _ in client.count(Note(number=1))] == ["outside"]


def test_a_forked_child_does_not_end_the_calls_of_its_parent(address: str) -> None:
    source = """
        import contextlib, os, sys, ucrpc
        from probe_rpc import Note, ProbeClient
        @contextlib.contextmanager
        def note(method, call):
            try:
                yield
            except ucrpc.Cancelled:
                print("cancelled", flush=True)
        stream = ProbeClient(sys.argv[1], interceptors=[note], timeout=60).count(Note(number=1 << 60))
        if os.fork() == 0:
            stream.close()
            os._exit(0)
        os.wait()
        stream.close()
    """
    assert run_script(source, address).stdout == "cancelled\n"


def test_default_metadata_yields_to_that_of_a_call(address: str) -> None:
    with ucrpc.Channel(address, metadata=[("tenant", "ada"), ("trace", "t")], timeout=PATIENCE) as channel:
        assert channel.bind(metadata, metadata={"tenant": "bob"})() == {"tenant": "bob", "trace": "t"}
        assert channel.bind(metadata)() == {"tenant": "ada", "trace": "t"}
        assert list(channel.bind(traces)()) == ["t"]
        assert pickle.loads(pickle.dumps(channel)).call("probe.Probe/Echo").metadata == {"trace": "t"}


def test_mistakes_in_these_options(address: str) -> None:
    wrong: list[dict[str, Any]] = [{"metadata": {"a": 1}}, {"interceptors": Recorder()}, {"interceptors": [1]}]
    for options in wrong:
        with pytest.raises(TypeError, match=next(iter(options))):
            ucrpc.Channel(address, **options)

    late: list[dict[str, Any]] = [{"interceptors": [lambda *_: None]}, {"credentials": lambda: "text"}]
    for options in late:
        with pytest.raises(TypeError, match="must return"):
            ucrpc.Channel(address, **options).call("probe.Probe/Echo")


def test_a_token_is_rotated_while_a_stream_goes_on(transport: str) -> None:
    token = b"first"
    with (
        ucrpc.Server(
            listen_address(transport), servers.Async(), mirror, authenticator=lambda it, _: it.decode()
        ) as server,
        ProbeClient(server.address, credentials=lambda: token, timeout=PATIENCE) as client,
    ):
        who = client.channel.bind(identity)
        assert (who(), who(), client.channel.stats.connects) == ("first", "first", 1)
        stream = client.count(Note(number=100_000))
        token = b"second"
        assert (who(), who(), client.channel.stats.connects) == ("second", "second", 2)
        assert sum(1 for _ in stream) == 100_000

        async def main() -> None:
            nonlocal token
            async with ucrpc.AsyncChannel(server.address, credentials=lambda: token, timeout=PATIENCE) as channel:
                assert await channel.bind(identity)() == "second"
                token = b"third"
                assert await channel.bind(identity)() == "third"

        asyncio.run(main())


def test_threads_that_begin_together_share_one_connection(address: str) -> None:
    def token() -> bytes:
        # Each thread is in the middle of opening the channel.
        if not vars(local):
            local.has_waited = True
            together.wait(PATIENCE)
        return b"token"

    local, together = threading.local(), threading.Barrier(4)
    with ProbeClient(address, credentials=token, timeout=PATIENCE) as client:
        threads = [threading.Thread(target=client.echo, args=(Note(),)) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert (client.channel.stats.calls, client.channel.stats.connects) == (4, 1)


def test_the_manual_s_spans_are_one_trace() -> None:
    pytest.importorskip("opentelemetry.sdk")
    [program] = [it for it in blocks("docs/python.md", "python") if "opentelemetry" in it]
    check = """
served, called = spans.get_finished_spans()
assert (served.kind, called.kind) == (trace.SpanKind.SERVER, trace.SpanKind.CLIENT)
assert (served.parent.trace_id, served.parent.span_id) == (called.context.trace_id, called.context.span_id)
"""
    run_script(program + check)


@pytest.mark.parametrize("channel_options", [{}, {"metadata": {"tenant": "ada"}}])
@pytest.mark.parametrize("arrays", [{}, {"send": {"x": np.ones(1)}}])
def test_a_plain_option_of_the_wrong_type_is_named(address: str, channel_options: Any, arrays: Any) -> None:
    wrong: Any = {"timeout": "1", "metadata": {"a": b""}, "key": 1, "server": 1, "request_id": 1, "repeatable": "no"}
    with ucrpc.Channel(address, **channel_options) as channel:
        for name, value in (wrong | {"compression": 1, "retries": 1}).items():
            with pytest.raises(TypeError, match=name):
                channel.call("probe.Probe/Echo", **{name: value}, **arrays)
        assert channel.stats.calls == 0


@pytest.mark.parametrize("x", [None, np.ones(3), np.ones(100_000)])
def test_a_bound_function_sends_what_its_metadata_has_at_each_call(address: str, x: Any) -> None:
    given = {"step": "\udcff"}
    remote = ucrpc.Channel(address, timeout=PATIENCE).bind(metadata, metadata=given)
    assert remote(x) == given
    given["step"] = "\xe4"
    assert remote(x) == given
