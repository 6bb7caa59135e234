"""The model that the trainer and the workers share."""

import torch
from torch import nn

HELP = "a causal language model of Hugging Face, or its folder; the default is tiny and needs no download"


def load(name: str | None) -> nn.Module:
    """In float32, on the host."""
    if name is not None:
        from transformers import AutoModelForCausalLM

        return AutoModelForCausalLM.from_pretrained(name).float()

    # All ranks must begin with the same weights.
    torch.manual_seed(0)
    embedding, head = nn.Embedding(101, 32), nn.Linear(32, 101, bias=False)
    head.weight = embedding.weight
    layer = nn.TransformerEncoderLayer(32, nhead=4, dim_feedforward=64, batch_first=True)
    return nn.Sequential(embedding, nn.TransformerEncoder(layer, num_layers=2), head)


def layers(model: nn.Module) -> list[nn.Module]:
    return list(next(it for it in model.modules() if isinstance(it, nn.ModuleList)))


def logits(model: nn.Module, tokens: torch.Tensor) -> torch.Tensor:
    output = model(tokens.to(next(model.parameters()).device))
    return output if isinstance(output, torch.Tensor) else output.logits
