"""Real models from Hugging Face. `sh xtask/scripts/python.sh models` runs these tests, which download 640 MB."""

import json
import zlib

import numpy as np
import onnxruntime
import pytest
from huggingface_hub import hf_hub_download
from safetensors.numpy import load_file
from support import PATIENCE, run, rust_program, start_script
from tokenizers import Tokenizer

import ucrpc

SERVE = """
    import sys, models, ucrpc
    with ucrpc.Server(sys.argv[1], getattr(models, sys.argv[2])(), workers=1) as server:
        print(server.address)
        sys.stdin.read()
"""


def gpt2():
    return load_file(hf_hub_download("openai-community/gpt2", "model.safetensors"))


def weights_service():
    service = ucrpc.Service("models.Weights")
    weights = ucrpc.freeze(gpt2())

    @service.method
    def get():
        return weights

    return service


def encoder():
    name = "Xenova/all-MiniLM-L6-v2"
    tokenizer = Tokenizer.from_file(hf_hub_download(name, "tokenizer.json"))
    session = onnxruntime.InferenceSession(hf_hub_download(name, "onnx/model.onnx"))

    def embed(texts: list[str]) -> np.ndarray:
        encoded = tokenizer.encode_batch(texts)
        ids = np.array([text.ids for text in encoded])
        mask = np.array([text.attention_mask for text in encoded])
        hidden = session.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": ids * 0})[0]
        return ((hidden * mask[..., None]).sum(1) / mask.sum(1, keepdims=True)).astype(np.float32)

    return embed


def encoder_service():
    service = ucrpc.Service("models.Encoder")
    service.method(encoder())
    return service


@pytest.mark.parametrize(("scheme", "expected"), [("auto", "shm"), ("tcp", "tcp"), ("ucx", "ucx")])
def test_gpt2_arrives_in_the_callers_arrays(scheme, expected):
    originals = gpt2()
    own = {name: np.zeros_like(array) for name, array in originals.items()}
    with start_script(SERVE, f"{scheme}://127.0.0.1:0", "weights_service") as server:
        channel = ucrpc.Channel(server.address, timeout=PATIENCE)
        channel.connect()
        channel.bind("models.Weights/get", into=own)()
        assert channel.transports[-1] == expected
    assert len(own) == 160
    assert all(zlib.crc32(own[name]) == zlib.crc32(array) for name, array in originals.items())


def test_python_and_rust_get_the_embeddings_of_a_local_run():
    texts = ["Arrays travel over shared memory.", "The cat sleeps."]
    local = encoder()
    with start_script(SERVE, "auto://127.0.0.1:0", "encoder_service") as server:
        remote = ucrpc.Channel(server.address, timeout=PATIENCE).bind("models.Encoder/embed")
        assert np.array_equal(remote(texts=texts), local(texts))
        from_rust = json.loads(run(rust_program("peer"), "embed", server.address, texts[0]).stdout)
        assert np.array_equal(np.array([from_rust], np.float32), local(texts[:1]))
