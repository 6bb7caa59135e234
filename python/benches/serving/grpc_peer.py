"""Single methods of `wide.proto` over grpcio."""

from collections.abc import Callable
from typing import Any

import grpc
from wide.proto_grpcio import METHODS, SERVICE


def listen(server: Any, name: str, function: Callable[..., Any]) -> str:
    """Gives a server one handler and a port, and returns its address."""
    shape, request, response = METHODS[name]
    handler = getattr(grpc, f"{shape}_rpc_method_handler")(function, request.FromString, response.SerializeToString)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, {name: handler})])
    return f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"


def method(channel: Any, name: str) -> Any:
    shape, request, response = METHODS[name]
    return getattr(channel, shape)(f"/{SERVICE}/{name}", request.SerializeToString, response.FromString)
