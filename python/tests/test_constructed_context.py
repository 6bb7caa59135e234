"""A `Context` that a test constructs, to call a handler without a server."""

import numpy as np
import pytest
import servers
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address

import ucrpc


def test_a_handler_reads_it_and_the_test_reads_the_response() -> None:
    sent = np.arange(6).reshape(2, 3)
    cx = ucrpc.Context(metadata={"trace": "t"}, send={"x": sent.T})
    assert servers.Plain().echo(Note(text="a"), cx) == Note(text="a")
    assert (cx.sent.metadata, cx.sent.arrays["x"].tolist()) == ({"trace": "t"}, sent.T.tolist())

    cx = ucrpc.Context(attachment=b"abc", identity="ada", timeout=1000)
    cx.send(attachment=cx.attachment[1:])
    assert (cx.sent.attachment.tobytes(), cx.identity, cx.cancelled) == (b"bc", "ada", False)
    assert 900_000 < servers.Plain().time_left(Note(), cx).number <= 1_000_000


def test_its_defaults_and_a_deadline_that_has_passed() -> None:
    cx = ucrpc.Context()
    assert (cx.metadata, cx.arrays, cx.attachment.tobytes(), cx.sent.attachment.tobytes()) == ({}, {}, b"", b"")
    assert (cx.time_left, cx.identity, cx.peer_address, cx.peer_name) == (None,) * 4
    assert not (cx.cancelled or cx.stopping or cx.has_written)
    assert ucrpc.Context(timeout=0).cancelled


def test_inside_its_block_it_is_the_current_one() -> None:
    with (
        servers.start("plain", listen_address("tcp")) as server,
        ProbeClient(server.address, timeout=10 * PATIENCE) as client,
    ):
        with ucrpc.Context(timeout=PATIENCE) as cx:
            assert ucrpc.context() is cx
            assert client.time_left(Note()).message.number <= 1000 * PATIENCE
        with pytest.raises(LookupError):
            ucrpc.context()
