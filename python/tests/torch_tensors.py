"""What the manual says about torch. `sh xtask/scripts/python.sh models` runs these tests, and installs torch."""

from collections.abc import Iterator

import pydantic
import pytest
import torch
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address, start_server

import ucrpc
from ucrpc import _dtypes


@pytest.fixture(scope="module")
def client(transport: str) -> Iterator[ProbeClient]:
    with start_server("async", listen_address(transport)) as server:
        yield ProbeClient(server.address, timeout=PATIENCE)


def echo(client, tensor, **options):
    return client.echo(Note(), send={"x": tensor}, **options).arrays["x"]


def same(left, right):
    as_bytes = [tensor.resolve_neg().contiguous().reshape(-1).view(torch.uint8) for tensor in (left, right)]
    return left.dtype == right.dtype and left.shape == right.shape and torch.equal(*as_bytes)


@pytest.mark.parametrize("name", [name for name in _dtypes.STANDARD | _dtypes.EXTENDED if hasattr(torch, name)])
@pytest.mark.parametrize("shape", [(), (0, 3), (2, 3), (300, 400)], ids=str)
def test_tensors_travel_and_are_filled(client, name, shape):
    whole = (100 * torch.rand(shape)).to(getattr(torch, name))
    for sent in (whole, whole.t()):
        assert same(torch.from_dlpack(echo(client, sent)), sent)
        target = torch.zeros_like(sent)
        echo(client, sent, into={"x": target})
        assert same(target, sent)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_torch_writes_to_a_received_array_in_place(client, dtype):
    reply = client.echo(Note(), send={"x": torch.ones(1 << 20, dtype=dtype)})
    torch.from_dlpack(reply.arrays["x"]).zero_()
    assert not reply.arrays["x"].any() and reply.views["x"].all()


def test_a_module_receives_its_weights():
    source = torch.nn.Sequential(torch.nn.Linear(300, 300), torch.nn.BatchNorm1d(300)).eval()
    target = torch.nn.Sequential(torch.nn.Linear(300, 300), torch.nn.BatchNorm1d(300)).eval()
    weights = ucrpc.freeze(source.state_dict())
    service = ucrpc.Service("test.Weights")

    @service.method
    def get():
        return weights

    with ucrpc.Server(listen_address("shm"), service) as server:
        ucrpc.Channel(server.address, timeout=PATIENCE).bind(get, into=target.state_dict())()
    x = torch.rand(2, 300)
    assert torch.equal(target(x), source(x))


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_typed_service_gets_and_returns_tensors(dtype):
    class Batch(pydantic.BaseModel, arbitrary_types_allowed=True):
        rows: list[torch.Tensor]

    service = ucrpc.Service("test.Tensors", typed=True)

    @service.method
    def spread(x: torch.Tensor, batch: Batch) -> dict[str, torch.Tensor]:
        return {"x": x.std(), "rows": torch.stack(batch.rows)}

    x = torch.arange(6, dtype=dtype)
    target = torch.zeros(2, 6, dtype=dtype)
    with ucrpc.Server(listen_address("shm"), service) as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).bind(spread, into={"rows": target})
        result = remote(x, Batch(rows=[x, x]))
    assert all(same(result[name], tensor) for name, tensor in spread(x, Batch(rows=[x, x])).items())
    assert result["rows"].data_ptr() == target.data_ptr()


def test_a_tensor_lies_in_a_region(client):
    page = torch.from_dlpack(ucrpc.Region(1 << 20).empty((256, 256), "bfloat16"))
    echo(client, torch.ones_like(page), into={"x": page})
    assert page.all()


@pytest.mark.parametrize(
    ("tensor", "text"),
    [
        (torch.ones(2, requires_grad=True), "detach"),
        (torch.ones(2, dtype=torch.complex64).conj(), "conjugate"),
        (torch.ones(2, dtype=torch.complex64).conj().imag, "resolve_neg"),
        (torch.ones(2).to_sparse(), "strided"),
        (torch.ones(2, device="meta"), "meta"),
        (torch.empty(2, dtype=torch.float4_e2m1fn_x2), "as uint8"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_tensors_that_are_not_plain_memory_are_refused(client, tensor, text):
    with pytest.raises(TypeError, match=f"array 'x'.*{text}"):
        echo(client, tensor)
