"""Runs the example's `train.py` with the same arguments, and compares the workers with the gathered model at each step.

It prints how much memory each rank has needed to publish. With FATAL_STEP, rank 1 dies while the first worker pulls
that step, and the others are not told of it.
"""

import ctypes
import itertools
import os
import re
import signal
import sys
from pathlib import Path

import language_model
import shards
import torch
import torch.distributed as dist
import train

TOKENS = torch.arange(8)[None]
MODEL = sys.argv[sys.argv.index("--model") + 1] if "--model" in sys.argv else None


def mebibytes(name):
    return int(re.search(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())[1]) >> 10


def die_in_the_first_read():
    shards.Shard.view = lambda *_: os.kill(os.getpid(), signal.SIGKILL)


class CheckingPublisher(train.Publisher):
    def publish(self, step, model):
        if os.environ.get("FATAL_STEP") == str(step):
            self.workers = dict(itertools.islice(self.workers.items(), 1))
            if dist.get_rank() == 1:
                die_in_the_first_read()

        # What training has freed would otherwise hide the growth. The 5 resets the peak.
        ctypes.CDLL(None).malloc_trim(0)
        Path("/proc/self/clear_refs").write_text("5")
        before = mebibytes("VmRSS")
        super().publish(step, model)
        print(f"rank {dist.get_rank()} has grown by {mebibytes('VmHWM') - before} MiB")

        state = {name: it.full_tensor().bfloat16() for name, it in model.state_dict().items()}
        if self.workers:
            self.compare(step, state)

    @torch.no_grad()
    def compare(self, step, state):
        cast = language_model.load(MODEL).bfloat16().eval()
        untrained = language_model.logits(cast, TOKENS)
        cast.load_state_dict(state)
        expected = language_model.logits(cast, TOKENS)
        assert not torch.equal(expected, untrained)

        for worker in self.workers.values():
            prediction = worker.predict(TOKENS)
            assert prediction.step == step and torch.equal(prediction.logits, expected)
        print(f"the logits of step {step} are equal")


train.Publisher = CheckingPublisher
train.main()
