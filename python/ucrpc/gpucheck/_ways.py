"""The ways in which tensors get from the GPU memory of one process into that of another."""

import abc
import functools
import importlib
import importlib.util
import os
import socket
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.multiprocessing  # It lets a pipe carry tensors as handles of CUDA IPC.

from . import _loads
from ._jobs import NotRun, Setup


class Way(abc.ABC):
    """Each of the two processes has an instance, with its own tensors for every load."""

    def __init__(self, setup: Setup):
        self.check_requirements(setup)
        self.setup = setup
        self.pipe = setup.pipe
        self.states = {load: _loads.make(setup, load) for load in _loads.shapes(setup.is_quick)}
        self.tensors = {load: list(state.values()) for load, state in self.states.items()}

    def check_requirements(self, setup: Setup) -> None:
        """Raises `NotRun` if something is missing."""
        setup.need_cuda()

    @abc.abstractmethod
    def open(self, is_sender: bool) -> None:
        """Connects the two processes. It is not timed."""

    @abc.abstractmethod
    def send(self, load: str) -> None:
        """Returns when the receiver's tensors hold the values."""

    def receive(self, load: str) -> None:
        """The receiver's part of `with_receiver`."""
        raise NotImplementedError

    def with_receiver(self, load: str, work: Callable[[], object]) -> None:
        """Runs `work` here and `receive` in the other process, and waits for both."""
        self.pipe.send((load, None))
        work()
        self.pipe.recv()


class Ucrpc(Way):
    """The program of the manual."""

    scheme = "auto"

    def check_requirements(self, setup: Setup) -> None:
        """Any accelerator will do."""

    def open(self, is_sender: bool) -> None:
        if is_sender:
            self._engine = _loads.engine(_loads.connect(self.pipe.recv()))
        else:
            self._server = _loads.serve(self.states, self.scheme)
            self.pipe.send(self._server.address)

    def send(self, load: str) -> None:
        self._engine.put(load, self.states[load])


class UcrpcTcp(Ucrpc):
    scheme = "tcp"


class TorchIpc(Way):
    """torch.multiprocessing sends a handle for each tensor, and the receiver copies."""

    def open(self, is_sender: bool) -> None:
        """The pipe is all that it needs."""

    def send(self, load: str) -> None:
        self.with_receiver(load, lambda: self.pipe.send(self.tensors[load]))

    def receive(self, load: str) -> None:
        torch._foreach_copy_(self.tensors[load], self.pipe.recv())
        torch.cuda.synchronize()


class TorchBucket(Way):
    """What trainers write by hand: one buffer that torch shares once, which kernels fill and empty."""

    # The number of its elements. They make 512 MiB, which holds the largest tensor of any load.
    _CAPACITY = 256 << 20

    def open(self, is_sender: bool) -> None:
        if is_sender:
            self._buffer = torch.empty(self._CAPACITY, dtype=torch.bfloat16, device=self.setup.device)
            self.pipe.send(self._buffer)
        else:
            self._buffer = self.pipe.recv()

    def _buckets(self, load: str) -> Iterator[tuple[list[torch.Tensor], torch.Tensor]]:
        """Groups of flat tensors, each with its part of the buffer."""
        bucket: list[torch.Tensor] = []
        used = 0
        for tensor in self.tensors[load]:
            if used + tensor.numel() > self._CAPACITY:
                yield bucket, self._buffer[:used]
                bucket, used = [], 0
            bucket.append(tensor.view(-1))
            used += tensor.numel()
        yield bucket, self._buffer[:used]

    def send(self, load: str) -> None:
        def fill_buckets() -> None:
            for bucket, place in self._buckets(load):
                torch.cat(bucket, out=place)
                torch.cuda.synchronize()
                self.pipe.send(None)
                self.pipe.recv()

        self.with_receiver(load, fill_buckets)

    def receive(self, load: str) -> None:
        for bucket, place in self._buckets(load):
            parts = place.split([it.numel() for it in bucket])
            self.pipe.recv()
            torch._foreach_copy_(bucket, parts)
            torch.cuda.synchronize()
            self.pipe.send(None)


class _Distributed(Way):
    """A way of torch.distributed, in which the sender has rank 1."""

    def check_requirements(self, setup: Setup) -> None:
        setup.need_cuda()
        if not torch.distributed.is_available():
            raise NotRun("this torch has no torch.distributed")

    def meeting_point(self, is_sender: bool) -> str:
        os.environ["GLOO_SOCKET_IFNAME"] = os.environ["TP_SOCKET_IFNAME"] = "lo"
        if is_sender:
            return str(self.pipe.recv())
        with socket.create_server(("127.0.0.1", 0)) as unused:
            address = f"tcp://127.0.0.1:{unused.getsockname()[1]}"
        self.pipe.send(address)
        return address


class Gloo(_Distributed):
    """One broadcast for each tensor, all of which are in flight together."""

    def open(self, is_sender: bool) -> None:
        address = self.meeting_point(is_sender)
        torch.distributed.init_process_group("gloo", init_method=address, rank=int(is_sender), world_size=2)

    def send(self, load: str) -> None:
        self.with_receiver(load, functools.partial(self.receive, load))

    def receive(self, load: str) -> None:
        for work in [torch.distributed.broadcast(it, src=1, async_op=True) for it in self.tensors[load]]:
            work.wait()
        torch.cuda.synchronize()


class TorchRpc(_Distributed):
    """torch.distributed.rpc with a device map, so that TensorPipe keeps the tensors on the GPU."""

    _receiver: "TorchRpc"

    def open(self, is_sender: bool) -> None:
        TorchRpc._receiver = self
        self._rpc = importlib.import_module("torch.distributed.rpc")
        rank, index = int(is_sender), self.setup.device_index
        options = self._rpc.TensorPipeRpcBackendOptions(init_method=self.meeting_point(is_sender))
        options.set_device_map(f"rank{1 - rank}", {index: index})
        self._rpc.init_rpc(f"rank{rank}", rank=rank, world_size=2, rpc_backend_options=options)

    def send(self, load: str) -> None:
        # It would send the whole cache with its pages, so they are gathered into one tensor.
        tensors = torch.stack(self.tensors[load]) if load == "pages" else self.tensors[load]
        self._rpc.rpc_sync("rank0", _store, (load, tensors))


def _store(load: str, tensors: Any) -> None:
    receiver = TorchRpc._receiver
    torch._foreach_copy_(receiver.tensors[load], list(tensors))
    torch.cuda.synchronize(receiver.setup.device)


class Nixl(Way):
    """Both sides register their tensors, and the writes are prepared once. A message follows each write."""

    def check_requirements(self, setup: Setup) -> None:
        setup.need_cuda()
        self._package = f"nixl_cu{str(torch.version.cuda).partition('.')[0]}"
        if importlib.util.find_spec(self._package) is None:
            raise NotRun("NIXL is not installed")

    def open(self, is_sender: bool) -> None:
        api, index = importlib.import_module(f"{self._package}._api"), self.setup.device_index
        agent = self._agent = api.nixl_agent(f"rank{int(is_sender)}", api.nixl_agent_config(backends=["UCX"]))
        storages = [it.untyped_storage() for tensors in self.tensors.values() for it in tensors]
        agent.register_memory(sorted({(it.data_ptr(), it.nbytes(), index, "") for it in storages}), "VRAM")
        places = {load: [(it.data_ptr(), it.nbytes, index) for it in each] for load, each in self.tensors.items()}
        if not is_sender:
            self.pipe.send((agent.get_agent_metadata(), places))
            return

        metadata, targets = self.pipe.recv()
        peer = agent.add_remote_agent(metadata)
        self._writes = {
            load: agent.initialize_xfer(
                "WRITE", *(agent.get_xfer_descs(it[load], "VRAM") for it in (places, targets)), peer
            )
            for load in places
        }

    def send(self, load: str) -> None:
        state = self._agent.transfer(self._writes[load])
        while state == "PROC":
            state = self._agent.check_xfer_state(self._writes[load])
        if state != "DONE":
            raise RuntimeError(f"the transfer has ended in the state {state}")
        self.with_receiver(load, lambda: None)

    def receive(self, load: str) -> None:
        """The bytes are there already."""


OURS: dict[str, type[Way]] = {"ucrpc": Ucrpc, "ucrpc-tcp": UcrpcTcp}
PEERS: dict[str, type[Way]] = {
    "torch-ipc": TorchIpc,
    "torch-bucket": TorchBucket,
    "torch-rpc": TorchRpc,
    "gloo": Gloo,
    "nixl": Nixl,
}
