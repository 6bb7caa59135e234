"""Trains a model with FSDP2 on random tokens, and updates the workers after each step. Start it with torchrun."""

import argparse
import contextlib
import os
from typing import Any

import language_model
import shards
import torch
import torch.distributed as dist
import worker
from torch.distributed.fsdp import fully_shard

import ucrpc

# In seconds, for a whole model. The ranks go on without a worker that takes longer.
PULL_TIMEOUT = 300


class Publisher:
    """Each rank has one, and all call `publish` together."""

    def __init__(self, address: str, workers: list[str]):
        self._source = shards.Source(address)
        # A rank that waited in a collective of NCCL would hold up the casts that the workers are waiting for.
        self._group = dist.new_group(backend="gloo")
        own = workers if dist.get_rank() == 0 else []
        self.workers = {it: ucrpc.Channel(it, timeout=PULL_TIMEOUT).proxy(worker.Worker, worker.SERVICE) for it in own}

    def publish(self, step: int, model: torch.nn.Module) -> None:
        with self._source.offering(model.state_dict()) as offer:
            offers: list[Any] = [None] * dist.get_world_size()
            dist.all_gather_object(offers, offer, self._group)

            pulls = {address: ucrpc.future(it.pull, step, offers) for address, it in self.workers.items()}
            for address, pull in pulls.items():
                # After a timeout, the worker may still have got the whole step.
                error = pull.exception()
                print(f"{address} has not confirmed step {step}: {error}" if error else f"{address} serves step {step}")
            dist.barrier(self._group)

    def close(self) -> None:
        self._source.close()


def sharded_model(name: str | None, device: str) -> torch.nn.Module:
    model = language_model.load(name)
    mesh = dist.init_device_mesh(device, (dist.get_world_size(),))
    for module in [*language_model.layers(model), model]:
        fully_shard(module, mesh=mesh)
    return model


def train(model: torch.nn.Module, optimizer: torch.optim.Optimizer) -> None:
    tokens = torch.randint(100, (1, 9))
    logits = language_model.logits(model, tokens[:, :-1])
    torch.nn.functional.cross_entropy(logits[:, -1], tokens[:, -1].to(logits.device)).backward()
    optimizer.step()
    optimizer.zero_grad()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workers", nargs="+", help="the addresses of the workers")
    parser.add_argument("--listen", default="auto://127.0.0.1:0", help="where workers reach this host, with the port 0")
    parser.add_argument("--model", help=language_model.HELP)
    parser.add_argument("--device", choices=["cpu", "cuda"], default="cpu")
    parser.add_argument("--steps", type=int, default=3)
    arguments = parser.parse_args()

    if arguments.device == "cuda":
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl" if arguments.device == "cuda" else "gloo")
    model = sharded_model(arguments.model, arguments.device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.001)
    torch.manual_seed(dist.get_rank())

    with contextlib.closing(Publisher(arguments.listen, arguments.workers)) as publisher:
        for step in range(1, arguments.steps + 1):
            train(model, optimizer)
            publisher.publish(step, model)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
