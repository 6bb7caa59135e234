"""Written against release d623b8df. Never edit it. It uses what this release has added, which is `outage_timeout`."""

import os

import calls
import services

import ucrpc

with ucrpc.Server("tcp://127.0.0.1:0", services.journal) as server:
    for outage_timeout in None, 0, 30.5, 3600:
        options: ucrpc.ChannelOptions = {"outage_timeout": outage_timeout}
        assert calls.call(server.address, **options) == "tcp"

# A server that is not there is no outage, so the call does not wait for it.
with ucrpc.Channel(f"unix://{os.getcwd()}/nobody", timeout=120, outage_timeout=600) as channel:
    try:
        channel.bind(services.double)(1)
    except ucrpc.Unavailable:
        pass
    else:
        raise AssertionError("a call without a server has succeeded")
