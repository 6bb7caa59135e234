"""Written against release 0ad3bee0. Never edit it. `python calls.py ADDRESS...` calls, and prints the transports."""

import sys

import numpy as np
import services

import ucrpc


def call(step, address):
    sent, own = services.new_state(step), services.new_state(-1)
    with ucrpc.Channel(address, timeout=120) as channel:
        channel.connect()
        assert channel.bind(services.load)(sent) == len(sent)
        channel.bind(services.weights, into=own)()
        assert all(np.array_equal(own[name], it) for name, it in sent.items())
        return channel.transports[0]


if __name__ == "__main__":
    print(*(call(step, address) for step, address in enumerate(sys.argv[1:], 1)))
