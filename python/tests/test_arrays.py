"""Arrays of every form, and bad ones from programs and from peers."""

import array
import ctypes
import json
import os
import pickle
from collections.abc import Iterator
from typing import Any

import ml_dtypes
import numpy as np
import pytest
import servers
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address

import ucrpc
from ucrpc._arrays import _dtypes
from ucrpc._payload._options import CALL_OPTIONS, Prepared

# Above this size, arrays arrive in the caller's memory before their description is checked.
LARGE = 100_000

liar = ucrpc.Service("test.Liar")


@liar.raw
def answer(description: bytes, cx: ucrpc.Context) -> bytes:
    """Answers with 8 bytes and any description, or none."""
    cx._request.reply(b"", ([(b"ucrpc-arrays", description)] if description else [], [bytes(range(8))]))
    return b""


@liar.raw
def plain(message: bytes, cx: ucrpc.Context) -> bytes:
    """Answers with the message as an attachment without a description."""
    cx._request.reply(b"", ([], [message]))
    return b""


@pytest.fixture(scope="module")
def client(transport: str) -> Iterator[ProbeClient]:
    with (
        ucrpc.Server(listen_address(transport), servers.Plain(), liar) as server,
        ProbeClient(server.address, timeout=PATIENCE) as client,
    ):
        yield client


def echo(client: ProbeClient, value: Any, **options: Any) -> Any:
    return client.echo(Note(), send={"x": value}, **options).arrays["x"]


class Tensor:
    """Has nothing but DLPack, like a tensor of torch."""

    def __init__(self, array: Any, device: int = 1):
        self.array = array
        self.device = device

    def __dlpack__(self, **options: Any) -> Any:
        return self.array.__dlpack__(**options)

    def __dlpack_device__(self) -> tuple[int, int]:
        return self.device, 0


class OldTensor(Tensor):
    def __dlpack__(self) -> Any:  # type: ignore[override]
        return self.array.__dlpack__()


@pytest.mark.parametrize("name", [*_dtypes.STANDARD, *_dtypes.EXTENDED])
def test_each_dtype_travels_as_an_array_and_through_dlpack(client: ProbeClient, name: str) -> None:
    sent = np.arange(6).reshape(2, 3).astype(getattr(ml_dtypes, name, name))
    received = echo(client, sent)
    assert (received.dtype, received.shape, received.tobytes()) == (sent.dtype, sent.shape, sent.tobytes())
    assert isinstance(received[1].max(), np.generic)
    for tensor in (Tensor(received.T), OldTensor(received.T)):
        again = echo(client, tensor)
        assert (again.dtype, again.tobytes()) == (sent.dtype, sent.T.tobytes())
    received[...] = 0
    echo(client, sent, into={"x": Tensor(received)})
    assert received.tobytes() == sent.tobytes()


ODD = {
    "strided": np.arange(4 * LARGE)[::2],
    "reversed": np.arange(9)[::-1],
    "fortran": np.asfortranarray(np.arange(float(LARGE)).reshape(100, -1)),
    "broadcast": np.broadcast_to(np.arange(3), (4, 3)),
    "empty": np.empty((3, 0, 2), "int16"),
    "no dimensions": np.array(2.5),
    "scalar": np.int32(7),
    "big-endian": np.arange(LARGE, dtype=">i4"),
    "unaligned": np.frombuffer(bytes(range(17)), "int32", 4, 1),
    "bytes": b"abc",
    "bytearray": bytearray(b"abc"),
    "memoryview": memoryview(b"abcdef")[::2],
    "array": array.array("d", [1, 2]),
    "ctypes": (ctypes.c_int16 * 2)(1, 2),
}


@pytest.mark.parametrize("name", ODD)
def test_unusual_arrays_just_work(client: ProbeClient, name: str) -> None:
    value: Any = ODD[name]
    expected = np.asarray(value if isinstance(value, np.ndarray | np.generic) else memoryview(value))
    received = echo(client, value)
    assert isinstance(received, np.ndarray) and received.shape == expected.shape and np.array_equal(received, expected)
    assert received.flags.writeable and received.flags.aligned and received.dtype.isnative
    # The target has the same byte order and layout.
    target = np.zeros_like(expected)
    echo(client, value, into={"x": target})
    assert np.array_equal(target, expected)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (np.array([object()]), "dtype object"),
        (np.array(["text"]), "dtype <U4"),
        (np.zeros(1, "i4,f4"), "cannot travel"),
        (np.zeros(1, "datetime64[s]"), "cannot travel"),
        (np.ma.masked_array([1], [True]), "mask"),
        (Tensor(np.zeros(1), device=2), "GPU"),
        (Tensor(np.zeros(1, ">i4")), "the tensor cannot travel"),
        ([1, 2], "list has neither"),
        ("text", "str has neither"),
    ],
)
def test_what_cannot_travel_is_refused(client: ProbeClient, value: Any, text: str) -> None:
    with pytest.raises(TypeError, match=f"array 'x'.*{text}"):
        echo(client, value)
    with pytest.raises(TypeError, match=f"array 'x'.*{text}"):
        echo(client, b"", into={"x": value})


def test_mistakes_in_options_are_named(client: ProbeClient) -> None:
    cases: list[tuple[Any, type[Exception], str]] = [
        ({"send": np.zeros(3)}, TypeError, "arrays have names"),
        ({"send": {1: b""}}, TypeError, "must be a str"),
        ({"send": {"x" * (8 << 20): b""}}, ValueError, "several calls"),
        ({"into": {"x": b"abc"}}, ValueError, "read-only"),
        ({"into": {"x": np.lib.stride_tricks.as_strided(np.zeros(1), (6,), (0,))}}, ValueError, "expanded"),
        ({"metadata": {"a": 1}}, TypeError, "str to str"),
        ({"metadata": {"a": "b" * 40_000}}, ValueError, "longer than"),
        ({"timeout": float("nan")}, ValueError, "NaN"),
        ({"timout": 1}, TypeError, "unknown option 'timout'"),
    ]
    for options, kind, text in cases:
        with pytest.raises(kind, match=text):
            client.echo(Note(), **options)


@pytest.mark.parametrize("length", [4, LARGE])
def test_into_checks_names_dtypes_and_shapes(client: ProbeClient, length: int) -> None:
    sent = np.ones(length, "float32")
    for target in (np.empty(length, "int32"), np.empty((2, length // 2), "float32"), sent[1:] + 0, np.tile(sent, 2)):
        with pytest.raises(ValueError, match=rf"but the response has float32 with shape \({length},\)"):
            echo(client, sent, into={"x": target})
    with pytest.raises(ValueError, match=r"'y', but the response has only \['x'\]"):
        echo(client, sent, into={"y": sent.copy()})
    with pytest.raises(ValueError, match=r"has only \[\]"):
        client.echo(Note(), into={"x": sent})


@pytest.mark.parametrize("length", [4, LARGE])
def test_into_may_have_another_order_a_subset_or_shared_memory(client: ProbeClient, length: int) -> None:
    sent = {"a": np.arange(length), "b": -np.arange(length + 1.0), "c": np.arange(length)}
    for names in ("cba", "b", "ac"):
        into = {name: np.zeros_like(sent[name]) for name in names}
        received = client.echo(Note(), send=sent, into=into).arrays
        assert all(np.array_equal(received[name], sent[name]) for name in sent)
        assert all(received[name] is into[name] for name in names)
    tied = np.zeros(length, int)
    client.echo(Note(), send=sent, into={"a": tied, "b": np.empty(length + 1), "c": tied})
    assert np.array_equal(echo(client, tied, into={"x": tied}), sent["a"])


def test_thousands_of_tensors_arrive_in_any_order(client: ProbeClient) -> None:
    sent = {f"model.experts.{number}.weight": np.full(8, number) for number in range(2304)}
    for names in (list(sent), list(sent)[::-1], list(sent)[1:], []):
        into = {name: np.zeros(8, int) for name in names}
        received = client.echo(Note(), send=sent, into=into).arrays | into
        assert [received[name].tobytes() for name in sent] == [it.tobytes() for it in sent.values()]


@pytest.mark.parametrize("workers", [0, 1])
def test_a_large_max_message_has_room(transport: str, workers: int) -> None:
    """The short form only shows that the dispatchers for such messages work."""
    size = 1100 << 20 if os.environ.get("UCRPC_LONG") else LARGE
    service = ucrpc.Service("test.Large")

    @service.raw
    def mirror(message: bytes, cx: ucrpc.Context) -> bytes:
        cx.send(cx.views)
        return b""

    with ucrpc.Server(listen_address(transport), service, workers=workers, max_message=2000 << 20) as server:
        channel = ucrpc.Channel(server.address, timeout=5 * PATIENCE, max_message=2000 << 20)
        assert channel.call("test.Large/mirror", send={"x": bytes(size)}).views["x"].size == size


def test_arrays_are_private_and_views_are_read_only(client: ProbeClient) -> None:
    reply = client.echo(Note(), send={"x": np.ones(LARGE)})
    # torch writes through DLPack, whatever the flags say.
    ctypes.memset(np.from_dlpack(reply.arrays["x"]).ctypes.data, 0, 8 * LARGE)
    assert not reply.arrays["x"].any() and reply.views["x"].all()
    with pytest.raises(ValueError, match="WRITEABLE"):
        reply.views["x"].flags.writeable = True


def test_a_buffer_is_released_when_the_call_has_returned(client: ProbeClient) -> None:
    sent = bytearray(LARGE)
    target = bytearray(LARGE)
    client.echo(Note(), send={"x": sent}, into={"x": target})
    sent.clear()
    target.clear()


def test_a_handler_may_change_an_array_after_send(transport: str) -> None:
    service = ucrpc.Service("test.Changer")

    @service.raw
    def get(message: bytes, cx: ucrpc.Context) -> bytes:
        state = np.ones(LARGE)
        view = state.view()
        view.flags.writeable = False
        # A large array that multiprocessing has delivered is writable, although its memory belongs to `bytes`.
        unpickled = pickle.loads(pickle.dumps(state, protocol=4))
        cx.send({"state": state, "view": view, "unpickled": np.broadcast_to(unpickled, LARGE)})
        state[:] = 0
        unpickled[:] = 0
        return b""

    with ucrpc.Server(listen_address(transport), service) as server, ucrpc.Channel(server.address) as channel:
        assert all(array.all() for array in channel.call("test.Changer/get", timeout=PATIENCE).arrays.values())


def test_frozen_arrays_and_regions(client: ProbeClient) -> None:
    originals = {"a": np.arange(3, dtype="int8"), "b": np.arange(LARGE, dtype=">f8")[::2], "c": np.empty(0)}
    frozen = ucrpc.freeze(originals)
    assert all(array.flags.aligned and not array.flags.writeable for array in frozen.values())
    received = client.echo(Note(), send=frozen).arrays
    assert all(np.array_equal(received[name], originals[name]) for name in originals)

    region = ucrpc.Region(2 << 20)
    page = region.empty((512, 1024), "bfloat16")
    other = region.empty((512, 1024), "bfloat16")
    page[...] = 3
    assert (echo(client, page, into={"x": other}) == 3).all()
    with pytest.raises(MemoryError, match="no room"):
        region.empty(1)
    del page
    assert region.empty(1 << 20, np.uint8).shape == (1 << 20,)


WRONG = [
    "{",
    "{}",
    "[" * 20_000,
    "[1]",
    "0",
    "8",
    "9",
    "²",
    "9" * 5000,
    '[["x","uint8",[7]]]',
    '[["x","uint8",[9]]]',
    '[["x","object",[1]]]',
    '[["x","O",[1]]]',
    '[["x","uint8",[-8]]]',
    '[["x","uint8",[8.0]]]',
    '[["x","uint8",[true,8]]]',
    '[["x","uint8",[4]],["x","uint8",[4]]]',
    '[["x","uint8",[8]],["y","uint8",[0,4611686018427387904,4611686018427387904]]]',
    '[["x","uint8",[8,4294967296,4294967296]]]',
    json.dumps([["x", "uint8", [8] + [1] * 64]]),
]


@pytest.mark.parametrize("description", WRONG, ids=lambda text: text[:50])
def test_a_wrong_description_fails_one_call(client: ProbeClient, description: str) -> None:
    with pytest.raises(ucrpc.Internal, match="array"):
        client.channel.call("test.Liar/answer", description.encode())
    request = Prepared({}, CALL_OPTIONS)
    request.metadata = [(b"ucrpc-arrays", description.encode())]
    request.send = [bytes(8)]
    with pytest.raises(ucrpc.InvalidArgument, match="array"):
        client.channel._reopen().call("probe.Probe/Echo", b"", request, None).wait()
    assert echo(client, b"a") == ord("a")


def test_an_attachment_without_a_description(client: ProbeClient) -> None:
    assert client.channel.call("test.Liar/answer").arrays["attachment"].tobytes() == bytes(range(8))


@pytest.mark.parametrize("length", [8, LARGE])
def test_plain_bytes_fill_one_array_and_never_several(client: ProbeClient, length: int) -> None:
    def receive(**into: Any) -> None:
        client.channel.call("test.Liar/plain", b"\1\2" * (length // 2), into=into)

    target = np.zeros(length // 2, "uint16")
    receive(x=target)
    assert (target == 0x201).all()
    with pytest.raises(ValueError, match=f"{length} bytes without the metadata ucrpc-arrays.*has 2 with {length}"):
        receive(a=target[:1], b=target[1:])
    with pytest.raises(ValueError, match=f"has 1 with {length - 2} bytes"):
        receive(x=target[1:])
