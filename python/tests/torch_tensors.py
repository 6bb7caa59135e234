"""What the manual says about torch. `sh xtask/scripts/python.sh models` runs these tests, and installs torch."""

import os
from collections.abc import Iterator

import pydantic
import pytest
import torch
from probe_rpc import Note, ProbeClient
from support import PATIENCE, listen_address, start_script, start_server
from test_manual import blocks
from torch.distributed.fsdp import fully_shard

import ucrpc
from ucrpc._arrays import _dtypes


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


def sharded():
    """A slice of a weight of FSDP2."""
    if not torch.distributed.is_initialized():
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"
        torch.distributed.init_process_group("gloo", rank=0, world_size=1, store=torch.distributed.HashStore())
    return fully_shard(torch.nn.Linear(4, 12)).state_dict()["weight"].cpu().chunk(3)[1]


def freed():
    """As FSDP leaves the parameters that it has gathered."""
    whole = torch.ones(8)
    part = whole[2:]
    whole.untyped_storage().resize_(0)
    return part


@pytest.mark.parametrize("make", [sharded, freed])
def test_a_tensor_without_storage_is_refused(client, make):
    with pytest.raises(TypeError, match=r"full_tensor\(\)"):
        echo(client, make())
    with pytest.raises(TypeError, match=r"full_tensor\(\)"):
        echo(client, torch.ones(4), into={"x": make()})


_of_the_manual = {"__name__": __name__}
exec(blocks("docs/python.md", "python,torch")[0], _of_the_manual)
OptimizerState = _of_the_manual["OptimizerState"]


class Run:
    def __init__(self, seed):
        torch.manual_seed(seed)
        self.model = torch.nn.Sequential(torch.nn.Linear(8, 32), torch.nn.GELU(), torch.nn.Linear(32, 1))
        self.optimizer = torch.optim.Adam(self.model.parameters(), lr=0.01 * seed)

    def adopt(self, model: dict[str, torch.Tensor], optimizer: OptimizerState) -> None:
        self.optimizer.load_state_dict(optimizer)

    def train(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        self.optimizer.zero_grad()
        (self.model(x) - x.sum(1, keepdim=True)).square().mean().backward()
        self.optimizer.step()
        return self.model.state_dict()


def test_a_training_run_moves_to_another_process():
    source = """
        import sys, torch_tensors, ucrpc
        run = torch_tensors.Run(2)
        service = ucrpc.Service.of(run, "test.Run", into={"adopt": lambda: {"model": run.model.state_dict()}})
        with ucrpc.Server("auto://127.0.0.1:0", service) as server:
            print(server.address)
            sys.stdin.read()
    """
    stayed = Run(1)
    for batch in torch.randn(5, 16, 8):
        stayed.train(batch)

    with start_script(source) as child:
        moved = ucrpc.Channel(child.address, timeout=PATIENCE).proxy(Run, "test.Run")
        moved.adopt(stayed.model.state_dict(), stayed.optimizer.state_dict())
        for batch in torch.randn(5, 16, 8):
            assert all(map(same, moved.train(batch).values(), stayed.train(batch).values()))


@pytest.mark.parametrize(
    ("tensor", "text"),
    [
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
