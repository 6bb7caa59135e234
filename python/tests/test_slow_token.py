"""The function for a channel's credentials runs once for each call, within the call's timeout."""

import threading
import time

import pytest
from support import PATIENCE, listen_address

import ucrpc


@pytest.mark.parametrize("limited", ["channel", "call"])
def test_a_slow_token_uses_up_the_timeout(limited: str) -> None:
    service = ucrpc.Service("test.Store")
    events: list[str | None] = []

    @service.method
    def erase() -> None:
        events.append(ucrpc.context().identity)

    def token() -> bytes:
        if threading.current_thread() is threading.main_thread():
            events.append("asked")
            time.sleep(0.2)
        return b"ada"

    with (
        ucrpc.Server(listen_address("tcp"), service, authenticator=lambda token, _: token.decode()) as server,
        ucrpc.Channel(server.address, credentials=token, timeout=0.15 if limited == "channel" else None) as channel,
    ):
        timeout = 0.15 if limited == "call" else None
        with pytest.raises(ucrpc.DeadlineExceeded):
            channel.bind(erase, timeout=timeout)()
        with pytest.raises(ucrpc.DeadlineExceeded):
            channel.call("test.Store/erase", b"{}", timeout=timeout)
        channel.bind(erase, timeout=PATIENCE)()
    assert events == ["asked", "asked", "asked", "ada"]
