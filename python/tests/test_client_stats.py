"""What a reply and a channel tell about calls."""

import asyncio
import contextlib
import errno
import pickle

import pytest
import servers
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import PATIENCE, listen_address, until

import ucrpc


def test_replies_and_streams_tell_their_transport(transport: str) -> None:
    async def main() -> None:
        async with AsyncProbeClient(server.address, timeout=PATIENCE) as client, client.count(Note()) as stream:
            answers = [
                await client.echo(Note()),
                await client.channel.call("probe.Probe/Echo"),
                await client.sum([]),
                stream,
            ]
            assert [(it.transport, it.attempts) for it in answers] == [(transport, 1)] * 4
            assert client.count(Note()).transport is None

    with (
        servers.start("async", listen_address(transport)) as server,
        ProbeClient(server.address, timeout=PATIENCE) as client,
    ):
        answers = [
            client.echo(Note()),
            client.echo(Note(), attachment=bytes(100_000), into=bytearray(100_000)),
            pickle.loads(pickle.dumps(client.channel.call("probe.Probe/Echo"))),
            client.sum([]),
            client.count(Note()),
        ]
        assert [(it.transport, it.attempts) for it in answers] == [(transport, 1)] * 5
        asyncio.run(main())


def test_a_reply_names_the_replica_that_has_answered(transport: str) -> None:
    with (
        ucrpc.Server(listen_address(transport), servers.Async()) as first,
        ucrpc.Server(listen_address(transport), servers.Async(), servers.control) as second,
        ProbeClient([first.address, second.address], timeout=PATIENCE) as client,
    ):
        answered: set[str | None] = set()

        def both_have_answered() -> bool:
            answered.add(client.echo(Note()).server)
            return len(answered) > 1

        until(both_have_answered)
        assert answered == {first.address, second.address}
        assert client.count(Note()).server in answered
        with ProbeClient(first.address, timeout=PATIENCE) as single:
            assert single.echo(Note()).server == first.address

        def second_has_answered() -> bool:
            with contextlib.suppress(ucrpc.Unimplemented):
                assert client.channel.call("test.Control/seen", b"{}").server == second.address
                return True
            return False

        until(second_has_answered)


def test_attempts_and_failures_are_counted() -> None:
    flaky = ucrpc.Service("test.Flaky")
    failures = [ucrpc.Unavailable("busy")] * 2

    @flaky.raw
    def get(message: bytes, cx: ucrpc.Context) -> bytes:
        if failures:
            raise failures.pop()
        return b""

    with ucrpc.Server(listen_address("tcp"), flaky, servers.Plain()) as server:
        with ucrpc.Channel(server.address, retry="retryable", timeout=PATIENCE) as channel:
            assert channel.stats == ucrpc.ChannelStats()
            assert channel.call("test.Flaky/get", repeatable=True).attempts == 3
            with pytest.raises(ucrpc.NotFound):
                ProbeClient(channel).fail(Note(number=errno.ENOENT))
            expected = ucrpc.ChannelStats(calls=2, failed=1, retries=2, connects=1)
            assert channel.stats == expected
        assert channel.stats == expected
