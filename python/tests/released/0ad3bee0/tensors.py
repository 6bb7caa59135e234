"""Written against release 0ad3bee0. Never edit it. `main` sends and receives torch's tensors on a device."""

from collections.abc import Iterator

import torch

import ucrpc

State = dict[str, torch.Tensor]


def main(device, address):
    def new_state(value):
        return {
            "weight": torch.full((300, 700), value, dtype=torch.float32).to(device),
            "bias": torch.full((300,), value, dtype=torch.bfloat16).to(device),
            "step": torch.tensor([value]),
        }

    def holds(state, value):
        return len(state) == 3 and all((it.cpu() == value).all() for it in state.values())

    served = new_state(0)
    service = ucrpc.Service("depot.Engine", typed=True)

    @service.method(into=lambda: {"state": served})
    def load(state: State) -> bool:
        return state["weight"].data_ptr() == served["weight"].data_ptr()

    @service.method
    async def weights() -> State:
        return served

    @service.method
    def multiples(x: torch.Tensor) -> Iterator[torch.Tensor]:
        assert x.is_cpu
        return ((x * n).to(device) for n in range(3))

    with ucrpc.Server(address, service) as server, ucrpc.Channel(server.address, timeout=120) as channel:
        assert channel.bind(load)(new_state(1))
        assert holds(served, 1)
        assert ucrpc.future(channel.bind(load), new_state(2)).result()

        own = new_state(0)
        channel.bind(weights, into=own)()
        assert holds(own, 2)

        # Without `into`, tensors arrive on the host.
        fetched = channel.bind(weights)()
        assert holds(fetched, 2) and all(it.is_cpu for it in fetched.values())
        items = channel.bind(multiples)(torch.ones(2).to(device))
        assert [it.tolist() for it in items] == [[0, 0], [1, 1], [2, 2]]
