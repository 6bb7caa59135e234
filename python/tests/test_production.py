"""Authenticators, interceptors, pages for operators, and gRPC."""

import contextlib
import errno
import http.client
from collections.abc import Iterator
from typing import Any

import grpc  # type: ignore[import-untyped, unused-ignore]
import pytest
import servers
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address, until

import ucrpc

KINDS = pytest.mark.parametrize("kind", ["plain", "workers", "async"])

who = ucrpc.Service("test.Who", typed=True)


@who.method
def identity() -> str | None:
    return ucrpc.context().identity


def authenticate(credentials: bytes, cx: ucrpc.Context) -> Any:
    if not credentials:
        raise ucrpc.Unauthenticated("no token")
    return {b"good": "ada", b"false": False, b"none": None, b"empty": ""}[credentials]


async def authenticate_on_loop(credentials: bytes, cx: ucrpc.Context) -> Any:
    return authenticate(credentials, cx)


def start(kind: str, transport: str = "tcp", **options: Any) -> ucrpc.Server:
    return ucrpc.Server(
        listen_address(transport),
        servers.Async() if kind == "async" else servers.Plain(),
        who,
        workers=int(kind == "workers"),
        authenticator=authenticate_on_loop if kind == "async" else authenticate,
        **options,
    )


def connect(server: ucrpc.Server, credentials: bytes | None = b"good") -> ProbeClient:
    return ProbeClient(server.address, credentials=credentials, timeout=PATIENCE)


def get(server: ucrpc.Server, path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(server.address.removeprefix("tcp://"))) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@KINDS
def test_only_a_client_with_a_name_is_admitted(kind: str, transport: str) -> None:
    with start(kind, transport) as server:
        for credentials in (None, b"false", b"none", b"empty", b"secret"):
            with pytest.raises(ucrpc.Unauthenticated) as refused:
                connect(server, credentials).echo(Note())
            assert "secret" not in str(refused.value)
        assert connect(server).channel.bind(identity)() == "ada"


def test_an_authenticator_may_be_an_object_with_an_async_call() -> None:
    class Authenticator:
        async def __call__(self, credentials: bytes, cx: ucrpc.Context) -> str:
            return credentials.decode()

    with ucrpc.Server(listen_address("tcp"), who, authenticator=Authenticator()) as server:
        assert connect(server).channel.bind(identity)() == "good"


@KINDS
def test_interceptors_enclose_calls_and_whole_streams(kind: str) -> None:
    ended = []

    @contextlib.contextmanager
    def audit(method: str, cx: ucrpc.Context) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            ended.append(type(error).__name__)
            if "suppress" not in cx.metadata:
                raise
        else:
            ended.append(f"{cx.identity} {method}")

    @contextlib.contextmanager
    def guard(method: str, cx: ucrpc.Context) -> Iterator[None]:
        if method.endswith("/Fail"):
            raise ucrpc.PermissionDenied
        yield

    with start(kind, interceptors=[audit, guard]) as server, connect(server) as client:
        client.echo(Note())
        with pytest.raises(ucrpc.PermissionDenied):
            client.fail(Note())
        with pytest.raises(ucrpc.NotFound):
            list(client.count(Note(number=2, text="end")))
        assert ended == ["ada probe.Probe/Echo", "PermissionDenied", "NotFound"]

        client.count(Note(number=1 << 60)).close()
        until(lambda: ended[-1].startswith("Cancelled"))

        with pytest.raises(ucrpc.Internal):
            list(client.count(Note(number=2, text="end"), metadata={"suppress": ""}))
        with pytest.raises(ucrpc.Internal):
            client.fail(Note(number=errno.ENOENT), metadata={"suppress": ""})


@KINDS
def test_health_metrics_and_status(kind: str) -> None:
    with start(kind, http=True) as server:
        connect(server).echo(Note())
        assert get(server, "/health")[0] == 200 != get(server, "/connections")[0]
        until(lambda: "Echo" in get(server, "/metrics")[1])
    with start(kind, pages=True) as server:
        connect(server).echo(Note())
        until(lambda: "Echo" in get(server, "/status")[1])


@KINDS
def test_grpcio_calls_all_kinds_of_methods(kind: str) -> None:
    def call(shape: str, method: str, request: Any, token: str = "good") -> Any:
        stub = getattr(channel, shape)(f"/probe.Probe/{method}", Note.SerializeToString, Note.FromString)
        return stub(request, timeout=PATIENCE, metadata=[("authorization", f"Bearer {token}")])

    notes = [Note(number=0), Note(number=1)]
    with (
        start(kind, grpc=True) as server,
        grpc.insecure_channel(server.address.replace("tcp://", "ipv4:"), [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        assert call("unary_unary", "Echo", notes[1]) == notes[1]
        assert list(call("unary_stream", "Count", Note(number=2))) == notes
        assert call("stream_unary", "Sum", iter(notes)).number == 1
        assert [it.number for it in call("stream_stream", "Double", iter(notes))] == [0, 2]
        with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
            call("unary_unary", "Fail", Note(number=errno.ENOENT))
        for number in range(1, 17):
            with pytest.raises(grpc.RpcError) as failed:
                call("unary_unary", "Fail", Note(number=-number))
            details = dict(failed.value.trailing_metadata())["grpc-status-details-bin"]
            assert failed.value.code().value[0] == number
            assert details.startswith(bytes([8, number])) and b"/google.protobuf.UInt32Value" in details
        with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
            call("unary_unary", "Echo", Note(), token="false")
        assert get(server, "/health")[0] == 200 != get(server, "/status")[0]
