"""Clusters, retries, TLS and the life of a channel."""

import asyncio
import concurrent.futures
import contextlib
import pickle
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeBase, ProbeClient
from support import PATIENCE, listen_address, run, until

import ucrpc

ANY = "tcp://127.0.0.1:0"


class Named(ProbeBase):
    def __init__(self, name: str):
        self.name = name

    def echo(self, note: Note, cx: ucrpc.Context) -> Note:
        return Note(text=cx.peer_name or self.name)


@pytest.fixture
def replicas() -> Iterator[list[ucrpc.Server]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(ucrpc.Server(ANY, Named(name))) for name in "abc"]


def reach(client: ProbeClient, names: str) -> None:
    seen = set()
    until(lambda: seen.add(client.echo(Note()).message.text) or seen == set(names))  # type: ignore[func-returns-value]


def test_a_list_and_clusters_reach_all_servers_and_avoid_a_closed_one(
    replicas: list[ucrpc.Server], tmp_path: Path
) -> None:
    addresses = [server.address for server in replicas]
    (tmp_path / "servers").write_text("\n".join(addresses))
    targets: list[Any] = [addresses, "list://" + ",".join(addresses), f"file://{tmp_path}/servers"]
    clients = [ProbeClient(target, timeout=PATIENCE, balance="rr") for target in targets]
    for client in clients:
        reach(client, "abc")
    replicas[0].close()
    for client in clients:
        reach(client, "bc")


def test_a_key_chooses_the_server(replicas: list[ucrpc.Server]) -> None:
    client = ProbeClient([server.address for server in replicas], timeout=PATIENCE, balance="c_md5")
    until(lambda: client.echo(Note(), key="warm up") and len(client.channel.transports) == 3)
    rounds = [[client.echo(Note(), key=str(key)).message.text for key in range(100)] for _ in range(2)]
    assert rounds[0] == rounds[1] and set(rounds[0]) == set("abc")


def test_retries_follow_the_policy() -> None:
    calls = []

    class Flaky(ProbeBase):
        def echo(self, note: Note, cx: ucrpc.Context) -> Note:
            calls.append(cx.arrays["x"].tobytes())
            raise ucrpc.Unavailable

    cases: list[tuple[Any, int]] = [({}, 1), ({"retry": "retryable"}, 4), ({"retry": "retryable", "attempts": 2}, 2)]
    with ucrpc.Server(ANY, Flaky()) as server:
        for options, attempts in cases:
            calls.clear()
            with pytest.raises(ucrpc.Unavailable):
                ProbeClient(server.address, timeout=PATIENCE, **options).echo(Note(), send={"x": bytearray(b"ab")})
            assert calls == [b"ab"] * attempts


def test_a_method_without_side_effects_is_hedged() -> None:
    first = threading.Lock()

    class FirstHangs(ProbeBase):
        async def echo(self, note: Note, cx: ucrpc.Context) -> Note:
            if first.acquire(blocking=False):
                await asyncio.Event().wait()
            return note

    with ucrpc.Server(ANY, FirstHangs()) as one, ucrpc.Server(ANY, FirstHangs()) as other:
        ProbeClient([one.address, other.address], timeout=PATIENCE, hedge=0.01).echo(Note())


def test_a_missing_server_is_no_outage() -> None:
    address = listen_address("unix")
    with pytest.raises(ucrpc.Unavailable):
        ProbeClient(address, timeout=PATIENCE, outage_timeout=600).echo(Note())
    with pytest.raises(ValueError):
        ucrpc.Channel(address, outage_timeout=float("nan"))


def test_without_a_server_a_call_fails_or_waits() -> None:
    address = listen_address("unix")
    with pytest.raises(ConnectionError) as failed:
        ProbeClient(address, timeout=PATIENCE).echo(Note())
    assert isinstance(failed.value, ucrpc.Unavailable) and failed.value.did_not_run
    client = ProbeClient(address, timeout=PATIENCE, wait_for_ready=True)
    with pytest.raises(TimeoutError):
        client.echo(Note(), timeout=0.05)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(client.echo, Note(number=1))
        with servers.start("plain", address):
            assert call.result().message.number == 1


def test_threads_and_loops_share_channels(transport: str) -> None:
    async def on_loop(offset: int) -> list[int]:
        replies = await asyncio.gather(*(for_asyncio.echo(Note(number=offset + index)) for index in range(300)))
        return [reply.message.number for reply in replies]

    def work(offset: int) -> bool:
        numbers = [blocking.echo(Note(number=offset + index)).message.number for index in range(300)]
        return numbers == asyncio.run(on_loop(offset)) == list(range(offset, offset + 300))

    with (
        servers.start("workers", listen_address(transport)) as server,
        concurrent.futures.ThreadPoolExecutor(4) as pool,
    ):
        blocking = ProbeClient(server.address, timeout=PATIENCE)
        for_asyncio = AsyncProbeClient(server.address, timeout=PATIENCE)
        assert all(pool.map(work, range(0, 8000, 1000)))


def test_a_task_that_only_calls_lets_others_run(child: Any) -> None:
    async def main() -> None:
        client = AsyncProbeClient(child.address, timeout=PATIENCE)
        other = asyncio.create_task(asyncio.sleep(0.2))
        while not other.done():
            await client.echo(Note())

    asyncio.run(main())


def test_closing_and_sharing(replicas: list[ucrpc.Server]) -> None:
    with ucrpc.Channel(replicas[0].address, timeout=PATIENCE) as channel:
        ProbeClient(channel).close()
        assert ProbeClient(channel).echo(Note()).message.text == "a"
        with pytest.raises(TypeError, match="give timeout to the channel"):
            ProbeClient(channel, timeout=1)
        with pytest.raises(TypeError, match="of its own kind"):
            AsyncProbeClient(channel)  # type: ignore[arg-type]
        copy = pickle.loads(pickle.dumps(ProbeClient(channel)))
    assert copy.echo(Note()).message.text == "a"
    with pytest.raises(TypeError, match="retry must be str, not int"):
        ucrpc.Channel(ANY, retry=3)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="closed"):
        channel.call("probe.Probe/Echo")


@pytest.mark.parametrize(
    ("address", "options", "text"),
    [
        ("tcp://no port", {}, "port"),
        ([], {}, "needs an address"),
        ("bogus://a:1", {}, "bogus"),
        (ANY, {"balance": "best"}, "best"),
        (ANY, {"retry": "always"}, "always"),
    ],
)
def test_mistakes_in_settings_are_named(address: Any, options: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        ucrpc.Channel(address, **options)


@pytest.mark.parametrize("scheme", ["tcp", "auto"])
def test_mutual_tls(scheme: str, tmp_path: Path) -> None:
    def certify(name: str, *more: str) -> tuple[Path, Path]:
        new = f"req -x509 -newkey ed25519 -nodes -subj /CN={name} -out {name}.crt -keyout {name}.key"
        run("openssl", *new.split(), *more, cwd=tmp_path)
        return tmp_path / f"{name}.crt", tmp_path / f"{name}.key"

    def identity(name: str) -> ucrpc.Tls:
        more = f"-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{name}"
        return ucrpc.Tls(*certify(name, *more.split()), trust=authority, expect="server")

    authority, _ = certify("ca")
    with ucrpc.Server(listen_address(scheme), Named("nobody"), tls=identity("server")) as server:
        client = ProbeClient(server.address, tls=identity("ada"), timeout=PATIENCE)
        assert client.echo(Note()).message.text == pickle.loads(pickle.dumps(client)).echo(Note()).message.text == "ada"
        for tls in (None, ucrpc.Tls(trust=authority, expect="server")):
            with pytest.raises(ucrpc.RpcError):
                ProbeClient(server.address, tls=tls, timeout=PATIENCE).echo(Note())
    with pytest.raises((OSError, ValueError), match=r"absent\.crt"):
        ucrpc.Tls(trust=tmp_path / "absent.crt")
