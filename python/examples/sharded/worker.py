"""Serves a model in bfloat16, and pulls its weights from the ranks of a trainer. It prints its address."""

import argparse
import contextlib
import threading
from dataclasses import dataclass

import language_model
import shards
import torch

import ucrpc

SERVICE = "sharded.Worker"


@dataclass
class Prediction:
    step: int
    logits: torch.Tensor


class Worker:
    """It never serves a mix of two steps."""

    def __init__(self, model: torch.nn.Module):
        self._model = model
        # Tied weights have several names, and travel once.
        unique = {id(it): (name, it) for name, it in model.state_dict(keep_vars=True).items()}
        self._targets = {name: shards.Shard.of(it) for name, it in unique.values()}

        self._pulling = threading.Lock()
        self._lock = threading.Lock()
        # It is None unless all weights are of one step.
        self._step: int | None = None

    def pull(self, step: int, offers: list[shards.Offer]) -> None:
        # Planning may wait for a silent rank, and predictions go on meanwhile.
        with self._pulling, shards.planned_reads(offers, self._targets) as reads, self._lock:
            # A read that fails releases the lock, so the lock alone would let the next call see a part of each step.
            self._step = None
            for read in reads:
                read.run()
            self._step = step

    def predict(self, tokens: torch.Tensor) -> Prediction:
        with self._lock, torch.no_grad():
            if self._step is None:
                raise ucrpc.Unavailable("this worker has no whole model until a pull completes")
            return Prediction(self._step, language_model.logits(self._model, tokens))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="such as auto://127.0.0.1:8001")
    parser.add_argument("--model", help=language_model.HELP)
    parser.add_argument("--device", default="cpu", help="such as cuda:1")
    arguments = parser.parse_args()

    model = language_model.load(arguments.model).to(arguments.device, torch.bfloat16).eval()
    service = ucrpc.Service.of(Worker(model), SERVICE)
    with ucrpc.Server(arguments.address, service, workers=4) as server, contextlib.suppress(KeyboardInterrupt):
        print(server.address, flush=True)
        server.wait()


if __name__ == "__main__":
    main()
