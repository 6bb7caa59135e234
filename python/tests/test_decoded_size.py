"""A request of protobuf or JSON counts with the memory that it takes when it is decoded."""

import dataclasses
import threading
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
from google.protobuf import descriptor_pb2, struct_pb2
from support import PATIENCE, listen_address, until

import ucrpc
from ucrpc.generated import Base, Rpc

Files = descriptor_pb2.FileDescriptorSet


class Store(Base):
    _service_name = "test.Store"
    _service_methods = {  # noqa: RUF012
        "put": Rpc("test.Store/Put", Files, struct_pb2.Value),
        "put_all": Rpc("test.Store/PutAll", Files, struct_pb2.Value, client_streaming=True),
    }

    def put(self, request: Any, cx: ucrpc.Context) -> Any:
        return struct_pb2.Value(number_value=len(request.file))

    def put_all(self, requests: Iterator[Any], cx: ucrpc.Context) -> Any:
        return struct_pb2.Value(number_value=sum(len(it.file) for it in requests))


@pytest.mark.parametrize("streams", [False, True])
def test_a_short_request_of_many_empty_records_is_refused_before_it_is_decoded(streams: bool) -> None:
    def put(request: bytes) -> float:
        reply = channel.upload("test.Store/PutAll", [request]) if streams else channel.call("test.Store/Put", request)
        return struct_pb2.Value.FromString(reply.message).number_value

    empty = b"\x0a\x00"
    with (
        ucrpc.Server(listen_address("tcp"), Store(), max_message=16 << 20) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as channel,
    ):
        assert put(empty * 200_000) == 200_000
        assert put(Files(file=[descriptor_pb2.FileDescriptorProto(name="a" * (7 << 20))]).SerializeToString()) == 1
        with pytest.raises(ucrpc.ResourceExhausted, match="when it is decoded"):
            put(empty * 6_000_000)


Row: Any = dataclasses.make_dataclass("Row", [(f"field{it}", int, 0) for it in range(150)])


class Table:
    def __init__(self) -> None:
        self.holding: list[int] = []
        self.released = threading.Event()

    def put(self, rows: list[Row], text: str = "", numbers: list[int] | None = None) -> int:
        return len(rows)

    def load(self, rows: list[Row], state: Any = None) -> int:
        return len(rows)

    def put_all(self, batches: Iterator[list[Row]], rows: list[Row] | None = None) -> int:
        return sum(map(len, batches))

    def hold(self, rows: list[Row | None], padding: Any) -> None:
        self.holding.append(0)
        assert self.released.wait(PATIENCE)


def test_json_counts_with_the_classes_that_it_becomes() -> None:
    table = Table()
    service = ucrpc.Service.of(table, "test.Table", into={"load": lambda: {"state": np.zeros(1)}})
    with (
        ucrpc.Server(listen_address("tcp"), service, workers=4, max_message=256 << 20) as server,
        ucrpc.Channel(server.address, timeout=PATIENCE) as channel,
    ):
        remote: Any = channel.proxy(Table, "test.Table")
        many: list[Any] = [{}] * 60_000
        packed = b"\xff%b%b" % ((40 << 20).to_bytes(8, "little"), bytes(40 << 20))
        for call in (
            lambda: remote.put(many),
            lambda: remote.load(many),
            lambda: remote.put_all([many]),
            lambda: remote.put_all([], many),
            lambda: channel.call("test.Table/put", packed + b'{"numbers":{"$bytes":["list[int]",0,41943040]}}'),
        ):
            with pytest.raises(ucrpc.ResourceExhausted, match="when it is decoded"):
                call()

        assert remote.put(many[:6000]) == remote.put_all([many[:6000]]) == 6000
        assert remote.put([], "a" * (40 << 20), list(range(100))) == 0
        assert channel.bind("test.Table/put")(rows=[], text='\\"{[\\' * 400_000) == 0

        calls = [ucrpc.future(remote.hold, [], many[:45_000]) for _ in range(2)]
        until(lambda: len(table.holding) == 2)
        with pytest.raises(ucrpc.ResourceExhausted, match="try again later"):
            remote.hold([], many[:45_000])
        table.released.set()
        assert [it.result() for it in calls] == [None, None]
