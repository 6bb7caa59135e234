"""`python device_model.py ADDRESS LAYERS` sends a model from a device to that of another process, and gets it back.

It prints the costs for each side, and fails if a byte is wrong or the host memory grows by more than 200 MiB. On the
simulated card, it also limits the copies and the trips. 12 layers make 395 MiB.
"""

import functools
import itertools
import os
import re
import subprocess
import sys
from pathlib import Path

import accelerator
import torch

import ucrpc

LAYER = [(896, 896), (128, 896), (128, 896), (896, 896), (4864, 896), (4864, 896), (896, 4864), (896,), (896,)]
SHAPES = [(32000, 896), *LAYER * int(sys.argv[2])]
IS_ON_CARD = "CARD_FABRIC" in os.environ

model = {f"w{at}": torch.empty(it, dtype=torch.int16, device=accelerator.FIRST) for at, it in enumerate(SHAPES)}
size = sum(it.nbytes for it in model.values())
service = ucrpc.Service("test.Model", typed=True)


@service.method(into=lambda: {"state": model})
def load(state: dict[str, torch.Tensor]) -> None:
    pass


@service.method
def weights() -> dict[str, torch.Tensor]:
    return model


def chunks(first):
    """Each with its value. Without `first`, all bytes are 0xc5, whose copies the card counts."""
    values = itertools.repeat(0xC5C5 - (1 << 16)) if first is None else itertools.count(first)
    return zip([chunk for it in model.values() for chunk in it.view(-1).split(300_001)], values, strict=False)


def fill(first):
    for chunk, value in chunks(first):
        chunk.fill_(value)
    torch.accelerator.synchronize()


@service.method
def holds(first: int | None) -> bool:
    return all((chunk.cpu().numpy() == value).all() for chunk, value in chunks(first))


def numbers_in(file):
    text = Path(f"/proc/{os.getpid()}/{file}").read_text()
    return {name: int(number) for name, number in re.findall(r"(\w+):?\s+(\d+)", text)}


@service.method
def counts() -> dict[str, int]:
    found = numbers_in("card_counts") if IS_ON_CARD else {}
    growth = (numbers_in("status")["VmHWM"] - resident) >> 10
    return found | {"growth": growth, "pageable": accelerator.pageable_bytes() or 0}


def measure(title, transfer, channel):
    sides = {"client": counts, "server": channel.bind(counts)}
    before = [side() for side in sides.values()]
    transfer()

    for (name, side), first in zip(sides.items(), before, strict=True):
        now = side()
        print(f"{title} of {size >> 20} MiB, {name}: has grown by {now['growth']} MiB")
        assert now["growth"] <= 200
        if IS_ON_CARD:
            spent = {key: now[key] - first[key] for key in now}
            copies = (spent["copied_bytes"] + spent["pageable"]) / size
            print(f"    {copies:.3f} copies, {spent['trips']} trips, {spent['registrations']} registrations")
            # Even batches that do not overlap take less than a trip for each MiB.
            assert copies < 0.15 and 0 < spent["trips"] <= size >> 20


def check(channel):
    channel.connect()
    send = functools.partial(channel.bind(load), model)
    fetch = channel.bind(weights, into=model)

    # The first round also gets the pinned memory registered.
    for first, run in [(1, lambda title, transfer, channel: transfer()), (None, measure)]:
        fill(first)
        run("load", send, channel)
        assert channel.bind(holds)(first)

        fill(0)
        run("fetch", fetch, channel)
        assert holds(first)


fill(0)
resident = numbers_in("status")["VmRSS"]
if sys.argv[3:] == ["serve"]:
    with ucrpc.Server(sys.argv[1], service, max_message=2 * size) as server:
        print(server.address, flush=True)
        sys.stdin.read()
else:
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, *sys.argv, "serve"], stdin=pipe, stdout=pipe, text=True) as child:
        check(ucrpc.Channel(child.stdout.readline().strip(), timeout=240, max_message=2 * size))
