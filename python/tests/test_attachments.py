"""Plain bytes next to a message, binary metadata, and the compression and checksum of a request."""

import array
import asyncio
import contextlib
import mmap
import pickle
import socket
import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
from probe_rpc import AsyncProbeClient, Note, ProbeClient
from support import PATIENCE, listen_address, start_server

import ucrpc

# Above 64 KiB, an attachment arrives in the caller's memory without a copy.
LENGTHS = pytest.mark.parametrize("length", [0, 5, 3000, 300_001])

files = ucrpc.Service("test.Files")


@files.raw
def reverse(message: bytes, cx: ucrpc.Context) -> bytes:
    cx.send(attachment=bytes(cx.attachment)[::-1], metadata=cx.metadata)
    return str(np.frombuffer(cx.attachment, np.uint8).ctypes.data % 16).encode()


@files.raw
def refuse(message: bytes, cx: ucrpc.Context) -> bytes:
    raise ucrpc.NotFound("gone", metadata=cx.metadata)


@files.method
def total(x: np.ndarray[Any, Any]) -> int:
    return int(x.sum())


@pytest.fixture(scope="module")
def rust(transport: str) -> Iterator[ProbeClient]:
    """Its method `echo` returns the attachment and the metadata as they are."""
    with start_server("rust", listen_address(transport)) as server, ProbeClient(server.address, timeout=PATIENCE) as it:
        yield it


@pytest.fixture(scope="module")
def channel(transport: str) -> Iterator[ucrpc.Channel]:
    with (
        ucrpc.Server(listen_address(transport), files) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as it,
    ):
        yield it


def noise(length: int) -> bytes:
    return np.random.default_rng(length).bytes(length)


@LENGTHS
def test_an_attachment_travels_both_ways(rust: ProbeClient, channel: ucrpc.Channel, length: int) -> None:
    reply = rust.echo(Note(), attachment=noise(length))
    assert (reply.attachment.tobytes(), reply.attachment.readonly) == (noise(length), True)
    assert reply.views["attachment"].tobytes() == reply.arrays["attachment"].tobytes() == noise(length)
    assert channel.call("test.Files/reverse", attachment=bytearray(noise(length))).attachment == noise(length)[::-1]


def test_an_attachment_has_no_description(rust: ProbeClient) -> None:
    assert rust.echo(Note(), attachment=np.ones((2, 2), "float32")).views["attachment"].shape == (16,)
    cx = ucrpc.Context()
    cx.send(attachment=b"abc")
    assert (cx._call.parts() or [None])[0] == []


def test_an_empty_attachment_fills_an_empty_array(rust: ProbeClient) -> None:
    assert rust.echo(Note(), into={"attachment": bytearray()}).attachment.tobytes() == b""
    with pytest.raises(ValueError, match="attachment"):
        rust.echo(Note(), into={"attachment": bytearray(1)})
    with pytest.raises(KeyError):
        rust.echo(Note()).views["other"]


@pytest.mark.parametrize("length", [8, 1000, 9000, 100_008])
def test_an_attachment_is_aligned_behind_any_message(rust: ProbeClient, channel: ucrpc.Channel, length: int) -> None:
    for size in range(1, 17):
        first, second = (rust.echo(Note(text="x" * size), attachment=noise(length)) for _ in range(2))
        assert np.frombuffer(first.attachment, np.uint8).ctypes.data % 16 == 0
        assert second.views["attachment"].ctypes.data % 16 == 0
        assert first.attachment == second.attachment.tobytes() == noise(length)
        assert channel.call("test.Files/reverse", b"x" * size, attachment=noise(length)).message == b"0"


@LENGTHS
@pytest.mark.parametrize("spare", [0, 7, 100_000])
def test_a_buffer_receives_an_attachment_that_fits(rust: ProbeClient, length: int, spare: int) -> None:
    buffer = bytearray(b"\xff" * (length + spare))
    reply = rust.echo(Note(), attachment=noise(length), into=buffer)
    assert buffer == noise(length) + b"\xff" * spare
    assert reply.attachment.tobytes() == noise(length)


@pytest.mark.parametrize("length", [5, 300_001])
def test_a_buffer_that_is_too_short_fails_the_call(rust: ProbeClient, length: int) -> None:
    with pytest.raises(ValueError, match=f"has {length} bytes, but into has only {length - 1}"):
        rust.echo(Note(), attachment=noise(length), into=bytearray(length - 1))


def test_asyncio_receives_into_a_buffer_of_any_dtype(rust: ProbeClient) -> None:
    async def main() -> None:
        async with AsyncProbeClient(rust.channel._settings.addresses, timeout=PATIENCE) as client:
            await client.echo(Note(), attachment=sent, into=target)

    sent = np.arange(60_000.0).reshape(3, -1)
    target = np.zeros_like(sent)
    asyncio.run(main())
    assert np.array_equal(target, sent)


def test_mistakes_with_attachments(rust: ProbeClient, channel: ucrpc.Channel) -> None:
    with pytest.raises(ValueError, match="either arrays or an attachment"):
        rust.echo(Note(), attachment=b"", send={"x": b"x"})
    with pytest.raises(ValueError, match="2 arrays"):
        _ = rust.echo(Note(), send={"x": b"x", "y": b"y"}).attachment
    with pytest.raises(ValueError, match="read-only"):
        rust.echo(Note(), into=b"abc")
    with pytest.raises(ValueError, match="contiguous"):
        rust.echo(Note(), into=np.zeros(8)[::2])
    with pytest.raises(TypeError, match="unknown option 'attachment'"):
        channel.bind(total, attachment=b"")

    plain, named = ucrpc.Context(), ucrpc.Context()
    plain.send(attachment=b"x")
    named.send({"x": b"x"})
    with pytest.raises(ValueError, match="either arrays or an attachment"):
        plain.send({"x": b"x"})
    with pytest.raises(ValueError, match="either arrays or an attachment"):
        named.send(attachment=b"x")


@pytest.mark.parametrize("length", [100, 300_000])
@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("view", [memoryview, lambda it: np.frombuffer(it, np.uint8)])
def test_a_kept_reply_lets_its_mapping_close(rust: ProbeClient, length: int, is_named: bool, view: Any) -> None:
    def receive(target: Any) -> ucrpc.Reply[Note]:
        return rust.echo(Note(), attachment=noise(length), into={"attachment": target} if is_named else target)

    with mmap.mmap(-1, length) as whole, mmap.mmap(-1, length + 3) as part:
        replies = [receive(whole), receive(view(part)[3:])]
        for reply in replies:
            assert reply.attachment == reply.arrays["attachment"].tobytes() == noise(length)
            assert pickle.loads(pickle.dumps(reply)).attachment.tobytes() == noise(length)

        # A view that the program holds must not dangle.
        held = replies[0].views["attachment"]
        with pytest.raises(BufferError):
            whole.close()
        del held

    assert "attachment" in repr(replies[0])
    with pytest.raises(ValueError, match="closed"):
        _ = replies[0].attachment


def test_a_kept_reply_lets_its_buffers_grow(rust: ProbeClient) -> None:
    first, second = bytearray(2), array.array("i", [0, 0])
    reply = rust.echo(Note(), send={"a": b"ab", "b": np.array([1, 2], "int32")}, into={"a": first, "b": second})
    first.extend(bytes(100_000))
    second.extend(range(100_000))
    assert (reply.arrays["a"].tobytes(), reply.views["b"].tolist()) == (b"ab", [1, 2])


def test_binary_metadata_is_bytes(rust: ProbeClient, channel: ucrpc.Channel) -> None:
    sent: dict[str, str | bytes] = {"key-bin": b"\xff\x00", "ascii-bin": b"abc", "text": "héllo"}
    assert rust.echo(Note(), metadata=sent).metadata == sent
    assert channel.call("test.Files/reverse", metadata=list(sent.items())).metadata == sent
    with pytest.raises(ucrpc.NotFound) as failed:
        channel.call("test.Files/refuse", metadata=sent)
    assert failed.value.metadata == sent
    with pytest.raises(TypeError, match="-bin"):
        rust.echo(Note(), metadata={"key": b"\xff"})


class Relay:
    """Passes one connection on. It counts the client's bytes, and turns its "<good>" into "<evil>"."""

    def __init__(self, listener: socket.socket, server: str):
        self.address = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        self.sent = 0
        threading.Thread(target=self._run, args=(listener, int(server.rpartition(":")[2])), daemon=True).start()

    def _run(self, listener: socket.socket, port: int) -> None:
        with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as server:
            threading.Thread(target=self._answer, args=(server, client), daemon=True).start()
            with contextlib.suppress(OSError):
                while data := client.recv(1 << 20):
                    self.sent += len(data)
                    server.sendall(data.replace(b"<good>", b"<evil>"))

    def _answer(self, server: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(1 << 20):
                client.sendall(data)


@pytest.fixture
def relayed() -> Iterator[tuple[ProbeClient, Relay]]:
    with start_server("rust", listen_address("tcp")) as server, socket.create_server(("127.0.0.1", 0)) as listener:
        relay = Relay(listener, server.address)
        with ProbeClient(relay.address, timeout=PATIENCE) as client:
            yield client, relay


def test_compression_shortens_a_request(relayed: tuple[ProbeClient, Relay]) -> None:
    client, relay = relayed
    note = Note(text="a" * 100_000)
    for name in ("gzip", "lz4", "snappy", "zlib"):
        assert client.echo(note, compression=name).message == note
    assert relay.sent < 20_000
    client.echo(note, compression=None)
    assert relay.sent > 100_000
    with pytest.raises(ValueError, match="snappy"):
        client.echo(note, compression="zip")  # type: ignore[arg-type]


def test_a_checksum_finds_changed_bytes(relayed: tuple[ProbeClient, Relay]) -> None:
    client, _ = relayed
    assert client.echo(Note(text="<good>"), checksum=False).message.text == "<evil>"
    assert client.echo(Note(), attachment=b"<good>", checksum="message").attachment.tobytes() == b"<evil>"
    assert client.echo(Note(), attachment=bytearray(noise(300_000)), checksum=True).attachment == noise(300_000)
    with pytest.raises(ucrpc.RpcError, match="checksum"):
        client.echo(Note(text="<good>"), checksum="message")
    with pytest.raises(ucrpc.RpcError, match="checksum"):
        client.echo(Note(), attachment=b"<good>", checksum=True)
    with pytest.raises(ValueError, match="checksum"):
        client.echo(Note(), checksum="md5")  # type: ignore[arg-type]


def test_a_call_with_a_checksum_does_not_travel_in_pieces(
    channel: ucrpc.Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ucrpc._client._binding._MAX_WHOLE_ARRAYS", 0)
    monkeypatch.setattr("ucrpc._client._binding.Binding._chunked", lambda *_: pytest.fail("it is in pieces"))
    assert channel.bind(total, checksum=True, compression="lz4")(np.ones(100_000)) == 100_000
