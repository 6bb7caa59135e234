"""A trainer updates two servers of GPT-2, which stream through FastAPI. `sh xtask/scripts/python.sh models` runs it."""

import contextlib
import http.client
import itertools
import socket
import threading
import time
from collections.abc import Iterator

import torch
import uvicorn
from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from support import PATIENCE, start_script, until
from transformers import GPT2Config, GPT2LMHeadModel

import ucrpc

NAME = "openai-community/gpt2"
# "The quick brown fox"
PROMPT = [464, 2068, 7586, 21831]
SERVE = """
    import sys, trainer, ucrpc
    engine = trainer.Engine(trainer.untrained())
    service = ucrpc.Service.of(engine, "llm.Engine", into={"load": lambda: {"state": engine.model.state_dict()}})
    with ucrpc.Server(sys.argv[1], service, workers=1) as server:
        print(server.address)
        sys.stdin.read()
"""

torch.set_num_threads(1)


def untrained():
    """A model of zeros, because random weights take long to make."""
    with torch.device("meta"):
        model = GPT2LMHeadModel(GPT2Config.from_pretrained(NAME))
    model.to_empty(device="cpu")
    model.lm_head.weight = model.transformer.wte.weight
    for tensor in model.state_dict().values():
        tensor.zero_()
    return model


class Engine:
    def __init__(self, model):
        self.model = model.eval()
        self.stopped = None

    def load(self, state: dict[str, torch.Tensor]) -> bool:
        """Copies nothing, and returns whether the tensors are the model's own."""
        return all(state[name].data_ptr() == own.data_ptr() for name, own in self.model.state_dict().items())

    def weights(self) -> dict[str, torch.Tensor]:
        return self.model.state_dict()

    def generate(self, tokens: list[int]) -> Iterator[int]:
        try:
            while True:
                with torch.no_grad():
                    output = self.model(torch.tensor([tokens]), logits_to_keep=1)
                tokens = [*tokens, int(output.logits[0, -1].argmax())]
                yield tokens[-1]
        finally:
            self.stopped = time.monotonic()

    def stopped_at(self) -> float | None:
        return self.stopped


@contextlib.contextmanager
def gateway(addresses):
    """Gives the port of an HTTP server."""
    app = FastAPI()
    engines = [ucrpc.AsyncChannel(it, timeout=PATIENCE).proxy(Engine, "llm.Engine") for it in addresses]

    @app.get("/{number}")
    async def generate(number: int):
        return StreamingResponse(f"{token}\n" async for token in engines[number].generate(PROMPT))

    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            server.should_exit = True
            thread.join()


def test_two_servers_get_gpt2_in_place_and_stream_its_tokens():
    local = Engine(GPT2LMHeadModel.from_pretrained(NAME))
    expected = list(itertools.islice(local.generate(PROMPT), 8))

    with start_script(SERVE, "auto://127.0.0.1:0") as first, start_script(SERVE, "tcp://127.0.0.1:0") as second:
        addresses = [first.address, second.address]
        channels = [ucrpc.Channel(it, timeout=PATIENCE) for it in addresses]
        channels[0].connect()
        engines = [it.proxy(Engine, "llm.Engine") for it in channels]
        loads = [ucrpc.future(it.load, local.weights()) for it in engines]
        assert [it.result() for it in loads] == [True, True]

        copy = untrained()
        channels[0].bind(engines[0].weights, into=copy.state_dict())()
        assert all(map(torch.equal, copy.state_dict().values(), local.weights().values()))

        with gateway(addresses) as port:
            for number, engine in enumerate(engines):
                with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as client:
                    client.request("GET", f"/{number}")
                    response = client.getresponse()
                    assert [int(response.readline()) for _ in expected] == expected

                left = time.monotonic()
                until(engine.stopped_at)
                delay = engine.stopped_at() - left
                print(f"server {number} has stopped {delay:.2f} s after its client left")
                assert delay < 1
