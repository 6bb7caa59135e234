"""Written against release 0ad3bee0. Never edit it. With `tensors.py`, it uses all that this release has added."""

import calls
import services

import ucrpc

with ucrpc.Server("ucx://127.0.0.1:0", services.engine) as server:
    assert calls.call(7, server.address) == "ucx"
