"""A request of protobuf counts with the memory that it takes when it is decoded."""

from collections.abc import Iterator
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, struct_pb2
from support import PATIENCE, listen_address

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
