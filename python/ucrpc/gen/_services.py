"""The base class and the two clients of a service."""

import dataclasses

from google.protobuf.descriptor_pb2 import MethodDescriptorProto, MethodOptions, ServiceDescriptorProto

from ._names import Comments, Names, escaped, indented, snake_case

# What a client has besides the methods of its service.
_RESERVED = ("channel", "close")

# The client's way to make a call, by whether the client and the server stream.
_WAYS = {(False, False): "_call", (True, False): "_upload", (False, True): "_download", (True, True): "_exchange"}


@dataclasses.dataclass(frozen=True)
class _Method:
    declared: MethodDescriptorProto
    name: str
    constant: str
    request: str
    response: str
    docstring: list[str]


def write_service(
    full: str, service: ServiceDescriptorProto, names: Names, comments: Comments, path: tuple[int, ...]
) -> list[str]:
    stem = names.services[full]
    methods: list[_Method] = []
    lines = []
    for index, declared in enumerate(service.method):
        method = _Method(
            declared,
            escaped(snake_case(declared.name), {*_RESERVED, *(method.name for method in methods)}),
            f"_{stem}_{declared.name}",
            names.types[declared.input_type],
            names.types[declared.output_type],
            comments.docstring((*path, ServiceDescriptorProto.METHOD_FIELD_NUMBER, index)),
        )
        methods.append(method)
        flags = {
            "client_streaming": declared.client_streaming,
            "server_streaming": declared.server_streaming,
            "repeatable": declared.options.idempotency_level == MethodOptions.NO_SIDE_EFFECTS,
        }
        arguments = [f'"{full}/{declared.name}"', method.request, method.response]
        arguments += [f"{flag}=True" for flag, is_set in flags.items() if is_set]
        lines.append(f"{method.constant} = _g.Rpc({', '.join(arguments)})")

    base = comments.docstring(path, f"Derive from this to serve {full}. Handlers may be plain or async.")
    table = [f'"{method.name}": {method.constant},' for method in methods]
    base += ["", f'_service_name = "{full}"', "_service_methods = {", *indented(table), "}"]
    blocking = comments.docstring(path, f"A blocking client of {full}.")
    for_asyncio = comments.docstring(path, f"A client of {full} for asyncio.")
    for method in methods:
        base += ["", *_handler(method)]
        blocking += ["", *_caller(method, is_async=False)]
        for_asyncio += ["", *_caller(method, is_async=True)]
    lines += ["", "", f"class {stem}Base(_g.Base):", *indented(base)]
    lines += ["", "", f"class {stem}Client(_g.Client):", *indented(blocking)]
    lines += ["", "", f"class Async{stem}Client(_g.AsyncClient):", *indented(for_asyncio)]
    return ["", "", *lines]


def _handler(method: _Method) -> list[str]:
    request = f"request: {method.request}"
    if method.declared.client_streaming:
        request = f"requests: _ucrpc.Requests[{method.request}]"
    result = method.response
    if method.declared.server_streaming:
        result = f"_abc.Iterable[_g.Item[{result}]] | _abc.AsyncIterable[_g.Item[{result}]]"
    return [
        f"def {method.name}(self, {request}, cx: _ucrpc.Context, /) -> {result} | _abc.Awaitable[{result}]:",
        *indented([*method.docstring, f'raise self._not_implemented("{method.name}")']),
    ]


def _caller(method: _Method, *, is_async: bool) -> list[str]:
    declared = method.declared
    argument = "requests" if declared.client_streaming else "request"
    accepted = method.request
    if declared.client_streaming:
        item = f"_g.Item[{accepted}]"
        accepted = f"_abc.Iterable[{item}]" + (f" | _abc.AsyncIterable[{item}]" if is_async else "")
    options = "StreamOptions" if declared.server_streaming else "CallOptions"
    result = "Reply" if not declared.server_streaming else "AsyncStream" if is_async else "Stream"
    awaits = is_async and not declared.server_streaming
    parameters = f"self, {argument}: {accepted}, /, **options: _t.Unpack[_ucrpc.{options}]"
    call = f"self.{_WAYS[declared.client_streaming, declared.server_streaming]}({method.constant}, {argument}, options)"
    return [
        f"{'async ' if awaits else ''}def {method.name}({parameters}) -> _ucrpc.{result}[{method.response}]:",
        *indented([*method.docstring, f"return {'await ' if awaits else ''}{call}"]),
    ]
